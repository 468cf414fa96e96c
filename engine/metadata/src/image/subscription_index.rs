//! The index of a tenant's subscriptions ([`crate::subscriptions`]).

use alloc::collections::BTreeMap;
use alloc::string::String;

use corelog_base::ids::TopicId;

use crate::share::Subscription;

/// A tenant's retry topics by group and source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubscriptionIndex {
    pub by_group: BTreeMap<String, BTreeMap<TopicId, TopicId>>,
}

impl SubscriptionIndex {
    pub(crate) fn insert(&mut self, subscription: &Subscription, retry_topic: TopicId) {
        let sources = self.by_group.entry(subscription.group.clone()).or_default();
        sources.insert(subscription.source, retry_topic);
    }

    pub(crate) fn remove(&mut self, subscription: &Subscription) {
        if let Some(sources) = self.by_group.get_mut(&subscription.group) {
            sources.remove(&subscription.source);
            if sources.is_empty() {
                self.by_group.remove(&subscription.group);
            }
        }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &TopicId> {
        self.by_group.values().flat_map(BTreeMap::values)
    }
}
