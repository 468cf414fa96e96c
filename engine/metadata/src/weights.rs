//! The weights with which tenants share the resources of a core.

use corelog_base::fairness::Share;
use corelog_base::ids::TopicId;

use crate::image::Image;
use crate::tenant::Tenant;

impl Tenant {
    /// The tenant's share of a saturated resource.
    pub fn share(&self) -> Share {
        Share {
            tenant: self.id,
            weight: self.weight,
        }
    }
}

impl Image {
    /// The share of a topic's tenant, or [`Share::SYSTEM`] if the topic is cluster-wide or deleted.
    pub fn share_of_topic(&self, topic: TopicId) -> Share {
        let topic = self.topic(topic).filter(|topic| !topic.is_cluster_wide());
        let tenant = topic.and_then(|topic| self.registry().tenant_named(&topic.tenant));
        tenant.map_or(Share::SYSTEM, Tenant::share)
    }

    /// Whether the cluster has a tenant besides `default`. If not, no capacity needs to stay free.
    #[inline]
    pub fn has_several_tenants(&self) -> bool {
        self.registry().tenants().nth(1).is_some()
    }
}
