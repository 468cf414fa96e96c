//! Rejects a mirror's writes to groups once the role of their topic has changed (`docs/mirror.md`).
//!
//! A switchover freezes the target, and then writes every offset again with the fence of a frozen topic.
//!
//! Invariants:
//! 1. The core that performs a write checks its fence immediately before. A core's metadata only advances, so it performs no
//!    write with an older fence after one with a newer fence, however long the sender has stalled.
//! 2. A change of the metadata is checked against the image from which its records are derived.

use std::rc::Rc;

use corelog_batch::payload::parse_hex;
use corelog_engine::ids::TopicId;
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_runtime::tenants::consume_budget;

use super::Service;
use super::catalog::named_topic_error;

impl Service {
    /// The service whose requests fail unless each named topic has this `corelog.mirror.source`. An empty value is no condition.
    ///
    /// # Errors
    /// [`Rejection::MirrorConflict`] if a topic has another source or none, or the error of its lookup.
    pub async fn fenced(&self, sources: Vec<(&str, &str)>) -> Result<Self, DetailedRejection> {
        if sources.iter().all(|(_, source)| source.is_empty()) {
            return Ok(self.clone());
        }
        self.refresh_metadata().await?;
        let mut topics = Vec::new();
        for (name, source) in sources.into_iter().filter(|(_, source)| !source.is_empty()) {
            consume_budget().await;
            let (id, actual) = self.catalog(|catalog| {
                let topic = catalog.topic_for(TopicAccess::Read, name);
                let topic = topic.map_err(|rejection| named_topic_error(name, rejection))?;
                Ok::<_, DetailedRejection>((topic.id, topic.settings.mirror_source()))
            })?;
            let source = parse_hex(source)
                .map(TopicId)
                .filter(|source| Some(*source) == actual);
            let conflict = || {
                let detail =
                    format!("topic {name} does not mirror this source; it may have been promoted");
                DetailedRejection::new(Rejection::MirrorConflict, detail)
            };
            topics.push((id, source.ok_or_else(conflict)?));
        }
        // The fence is checked for every request that it covers.
        topics.sort_unstable();
        topics.dedup();
        Ok(self.clone().with_fence(MirrorFence(topics)))
    }

    pub(crate) fn with_fence(self, fence: MirrorFence) -> Self {
        Self {
            fence: Some(Rc::new(fence)),
            ..self
        }
    }
}
