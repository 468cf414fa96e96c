//! The names of topics whose creation was refused. Such a topic is not created automatically, because it would get the
//! defaults instead of the requested settings. MirrorMaker, for one, logs the refusal and then publishes to the topic.
//!
//! Only a checksum of each name is stored. A collision merely keeps another topic from being created automatically.

use corelog_base::ids::TenantId;

use crate::Image;

/// The most refused names of one tenant. The oldest is forgotten first.
pub const REFUSED_TOPICS_MAX: usize = 10_000;

fn checksum(name: &str) -> u32 {
    crc32c::crc32c(name.as_bytes())
}

impl Image {
    /// Whether a creation of the topic was refused, and none has succeeded since.
    pub fn is_topic_refused(&self, tenant: TenantId, name: &str) -> bool {
        let refused = self.refused_topics.get(&tenant);
        refused.is_some_and(|refused| refused.contains(&checksum(name)))
    }

    pub(crate) fn add_refused_topic(&mut self, tenant: TenantId, name: &str) {
        // The tenant may have been deleted, or the topic created, since the refusal.
        let owner = self.registry.tenant(tenant);
        let is_missing = owner.is_some_and(|owner| self.topic_named(&owner.name, name).is_none());
        if !is_missing || self.is_topic_refused(tenant, name) {
            return;
        }
        let refused = self.refused_topics.entry(tenant).or_default();
        if refused.len() >= REFUSED_TOPICS_MAX {
            refused.remove(0);
        }
        refused.push(checksum(name));
    }

    pub(crate) fn remove_refused_topic(&mut self, tenant: TenantId, name: &str) {
        let Some(refused) = self.refused_topics.get_mut(&tenant) else {
            return;
        };
        let created = checksum(name);
        refused.retain(|other| *other != created);
        if refused.is_empty() {
            self.refused_topics.remove(&tenant);
        }
    }
}
