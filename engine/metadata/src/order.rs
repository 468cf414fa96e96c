//! The order in which a share group receives the messages of a topic.
//!
//! The group's own `corelog.order` applies, or else that of the topic. If neither is set, the subscription has a default.
//!
//! Invariants:
//! 1. A default that is decided never changes, and a group's later subscriptions get the same.
//! 2. After a cutover, the order of a subscription does not change. Its retry logs rely on each other's order, and would not change
//!    it at the same time.

use alloc::format;

use corelog_base::ids::TopicId;
use corelog_base::rejection::{DetailedRejection, Rejection};

use crate::settings::{AfterLastAttempt, Contract};
use crate::share::{DefaultOrder, Subscription, SubscriptionKind};
use crate::{FeatureLevel, GroupConfig, Image, Setting, Topic, TopicSettings};

/// Where the order of a subscription comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderSource {
    /// The group's `corelog.order`.
    Group,
    /// The topic's `corelog.order`.
    Topic,
    /// The subscription's [`DefaultOrder`].
    Default,
}

/// The effective order of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOrder {
    /// The messages that wait for a failed one.
    pub contract: Contract,
    /// Who has chosen that.
    pub source: OrderSource,
    /// Whether they also wait for its dead letter. Never set without an ordered contract.
    pub pauses_after_last_attempt: bool,
}

impl Subscription {
    /// The order under these settings of its topic and its group.
    pub fn order(&self, topic: &TopicSettings, group: &GroupConfig) -> GroupOrder {
        let own = group.order();
        let (contract, source) = match own.filter(|_| self.kind != SubscriptionKind::Consumer) {
            Some(contract) => (contract, OrderSource::Group),
            None if topic.explicit.contains(Setting::Order) || topic.has_key_contract() => {
                (topic.contract(), OrderSource::Topic)
            }
            None => match self.default_order {
                DefaultOrder::Unordered => (Contract::DeadLetter, OrderSource::Default),
                DefaultOrder::Key | DefaultOrder::Undecided => {
                    (Contract::PauseKey, OrderSource::Default)
                }
            },
        };
        GroupOrder {
            contract,
            source,
            pauses_after_last_attempt: contract.is_ordered()
                && topic.after_last_attempt() == AfterLastAttempt::Pause,
        }
    }
}

impl Topic {
    /// Whether a cutover has moved keys to added partitions.
    pub fn has_cutover(&self) -> bool {
        self.slot_map.as_ref().is_some_and(|map| map.epoch() > 0)
    }

    /// Checks that a subscription to this topic can change from `old` to `new` (invariant 2).
    pub(crate) fn check_order_change(
        &self,
        old: GroupOrder,
        new: GroupOrder,
    ) -> Result<(), DetailedRejection> {
        let (old, new) = (old.contract, new.contract);
        if old == new || !(old.is_ordered() || new.is_ordered()) || !self.has_cutover() {
            return Ok(());
        }
        let detail = format!(
            "cannot change corelog.order from {} to {} for a group that has delivery state for topic {}, because its keys \
             have moved in a cutover; let the group finish, delete it with `corelog group delete`, and retry",
            old.name(),
            new.name(),
            self.name,
        );
        Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
    }
}

impl Image {
    /// The subscription that owns a retry topic, with its source and the settings of its group.
    pub fn subscription_settings(
        &self,
        retry_topic: TopicId,
    ) -> Option<(&Subscription, &Topic, &GroupConfig)> {
        let subscription = self.subscription(retry_topic)?;
        let source = self.topic(subscription.source)?;
        let tenant = self.registry.tenant_named(&source.tenant)?;
        let config = self.group_config(tenant.id, &subscription.group);
        Some((subscription, source, config))
    }

    /// The order of the subscription that owns a retry topic.
    pub fn group_order(&self, retry_topic: TopicId) -> Option<GroupOrder> {
        let (subscription, source, config) = self.subscription_settings(retry_topic)?;
        Some(subscription.order(&source.settings, config))
    }

    /// The default of a group's new subscription, whose first client wants `wanted` (invariant 1).
    pub fn default_order(&self, tenant: &str, group: &str, wanted: DefaultOrder) -> DefaultOrder {
        if self.feature_level < FeatureLevel::V0_3 {
            return DefaultOrder::Unordered;
        }
        self.retry_topics_of(tenant, group)
            .filter_map(|retry_topic| retry_topic.subscription.as_deref())
            .filter(|subscription| subscription.kind != SubscriptionKind::Consumer)
            .map(|subscription| subscription.default_order)
            .find(|order| *order != DefaultOrder::Undecided)
            .unwrap_or(wanted)
    }
}
