//! Subscriptions and group settings in the image.
//!
//! A subscription is stored in its retry topic. A record that changes or deletes a source topic
//! also changes or deletes its retry topics.
//!
//! Invariants:
//! 1. A retry topic's source exists and is not internal. Both have the same tenant, partition count,
//!    durability and `min.insync.replicas`.
//! 2. A group has at most one subscription to a topic, and none to its configured dead-letter topic.
//! 3. The number of subscriptions and of configured groups is limited for each tenant.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::{PartitionId, TenantId, TopicId};
use corelog_base::rejection::{DetailedRejection, Rejection};

use super::topic_name::{dead_letter_names, retry_topic_name};
use super::{GroupConfig, GroupConfigChange, Image, STRING_BYTES_MAX, Topic, TopicSettings};
use crate::image::SubscriptionIndex;
use crate::order::OrderSource;
use crate::settings::OnGap;
use crate::share::{RetryPolicy, Subscription, SubscriptionKind};
use crate::tenant::Quota;

pub use crate::share::TOPIC_SUBSCRIPTIONS_MAX;

/// Maximum subscriptions of one tenant.
pub const TENANT_SUBSCRIPTIONS_MAX: usize = 4_000;

/// Maximum groups with settings in one tenant. An upgrade can add its existing share groups beyond that.
pub const TENANT_GROUP_CONFIGS_MAX: usize = 4_000;

/// A tenant may have this many retry logs for each partition of its quota.
const RETRY_LOGS_PER_QUOTA_PARTITION: u64 = 8;

impl Image {
    /// The subscription that owns a retry topic, or `None` for any other topic.
    pub fn subscription(&self, retry_topic: TopicId) -> Option<&Subscription> {
        self.topic(retry_topic)?.subscription.as_deref()
    }

    /// The retry topic of a group's subscription to `source`.
    pub fn retry_topic(&self, group: &str, source: TopicId) -> Option<&Topic> {
        let index = self.subscription_index(&self.topic(source)?.tenant)?;
        self.topic(*index.by_group.get(group)?.get(&source)?)
    }

    /// The retry topics of a group, ordered by the id of their source.
    pub fn retry_topics_of<'a>(
        &'a self,
        tenant: &str,
        group: &str,
    ) -> impl Iterator<Item = &'a Topic> + use<'a> {
        let sources = self
            .subscription_index(tenant)
            .and_then(|index| index.by_group.get(group));
        sources
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter_map(|id| self.topic(*id))
    }

    /// The retry topics of all subscriptions to `source`, ordered by group.
    pub fn retry_topics_on(&self, source: TopicId) -> impl Iterator<Item = &Topic> {
        let index = self
            .topic(source)
            .and_then(|topic| self.subscription_index(&topic.tenant));
        let groups = index.into_iter().flat_map(|index| index.by_group.values());
        groups.filter_map(move |sources| self.topic(*sources.get(&source)?))
    }

    /// The retry logs of the share groups that read `source`.
    pub fn share_logs_of(&self, source: PartitionId) -> impl Iterator<Item = PartitionId> {
        let reads_source = |topic: &&Topic| {
            let subscription = topic.subscription.as_ref();
            subscription.is_some_and(|subscription| subscription.kind == SubscriptionKind::Share)
        };
        let topics = self.retry_topics_on(source.topic).filter(reads_source);
        topics.map(move |topic| PartitionId {
            topic: topic.id,
            ..source
        })
    }

    /// The retry topics of a tenant, ordered by group.
    pub fn retry_topics_in(&self, tenant: &str) -> impl Iterator<Item = &Topic> {
        let index = self.subscription_index(tenant);
        index
            .into_iter()
            .flat_map(SubscriptionIndex::ids)
            .filter_map(|id| self.topic(*id))
    }

    /// All retry topics, ordered by tenant and group.
    pub fn retry_topics(&self) -> impl Iterator<Item = &Topic> {
        let ids = self
            .tenants
            .values()
            .flat_map(|tenant| tenant.subscriptions.ids());
        ids.filter_map(|id| self.topic(*id))
    }

    fn subscription_index(&self, tenant: &str) -> Option<&SubscriptionIndex> {
        self.tenants.get(tenant).map(|names| &names.subscriptions)
    }

    /// A group's settings, which are empty if none were set.
    pub fn group_config(&self, tenant: TenantId, group: &str) -> &GroupConfig {
        let config = self
            .group_configs
            .get(&tenant)
            .and_then(|configs| configs.get(group));
        config.unwrap_or(GroupConfig::EMPTY)
    }

    /// The groups of a tenant that have settings, ordered by name.
    pub fn configured_groups(&self, tenant: TenantId) -> impl Iterator<Item = &String> {
        self.group_configs
            .get(&tenant)
            .into_iter()
            .flat_map(BTreeMap::keys)
    }

    /// The effective settings of the subscription that owns a retry topic.
    pub fn retry_policy(&self, retry_topic: TopicId) -> Option<RetryPolicy> {
        let (_, source, config) = self.subscription_settings(retry_topic)?;
        self.retry_policy_under(retry_topic, &source.settings, config)
    }

    /// Like [`Self::retry_policy`], if the source had the settings `topic`, and the group had `config`.
    pub fn retry_policy_under(
        &self,
        retry_topic: TopicId,
        topic: &TopicSettings,
        config: &GroupConfig,
    ) -> Option<RetryPolicy> {
        let subscription = self.subscription(retry_topic)?;
        let source = self.topic(subscription.source)?;
        let order = subscription.order(topic, config);
        let attempts_max = config
            .retry_max_attempts()
            .or(config.delivery_count_limit());
        Some(RetryPolicy {
            contract: order.contract,
            pauses_after_last_attempt: order.pauses_after_last_attempt,
            delay_holds_key: order.source != OrderSource::Default,
            waits_at_gap: topic.on_gap() == OnGap::Wait,
            outage_ms_max: config.outage_max_ms().unwrap_or(topic.outage_max_ms()),
            is_paused: config.is_paused(),
            attempts_max: attempts_max.unwrap_or(topic.retry_max_attempts()),
            backoff_ms: config
                .retry_backoff_ms()
                .unwrap_or(topic.retry_backoff_ms()),
            backoff_max_ms: config
                .retry_backoff_max_ms()
                .unwrap_or(topic.retry_backoff_max_ms()),
            deadline_ms: config
                .retry_deadline_ms()
                .unwrap_or(topic.retry_deadline_ms()),
            lease_ms: config.lease_ms(),
            lease_total_ms_max: config.lease_max_ms().unwrap_or(topic.lease_max_ms()),
            dead_letters_per_minute_max: config
                .dead_letters_per_minute_max()
                .unwrap_or(topic.dead_letters_per_minute_max()),
            dead_letter_topic: match config.dead_letter_topic() {
                Some(name) => name.into(),
                None => self.default_dead_letter_topic(source, &subscription.group),
            },
            creates_dead_letter_topic: config.dead_letter_topic().is_none(),
            isolation: config.isolation(self.feature_level),
        })
    }

    /// The existing topics that may have dead letters of a retry topic: the former ones, and then the current one.
    pub fn dead_letter_topics(&self, retry_topic: &Topic) -> Vec<TopicId> {
        let policy = self.retry_policy(retry_topic.id);
        let current = policy
            .and_then(|policy| self.topic_named(&retry_topic.tenant, &policy.dead_letter_topic))
            .map(|topic| topic.id);
        let subscription = retry_topic.subscription.iter();
        let former =
            subscription.flat_map(|found| found.former_dead_letter_topics.iter().flatten());
        let former = former.filter(|id| Some(**id) != current && self.topic(**id).is_some());
        former.copied().chain(current).collect()
    }

    /// An existing topic is preferred, so the name does not change when a colliding topic is deleted.
    fn default_dead_letter_topic(&self, source: &Topic, group: &str) -> String {
        let (plain, hashed) = dead_letter_names(&source.name, group);
        let exists = |name: &str| self.topic_named(&source.tenant, name).is_some();
        let collides = |name: &str| self.colliding_topic(&source.tenant, name).is_some();
        let usable = plain.filter(|plain| exists(plain) || !(exists(&hashed) || collides(plain)));
        usable.unwrap_or(hashed)
    }

    /// Checks that `group` can add a subscription to `source`.
    pub fn check_subscription(&self, group: &str, source: &Topic) -> Result<(), DetailedRejection> {
        check_group_id(group)?;
        if source.internal {
            let detail = format!("cannot subscribe to internal topic {}", source.name);
            return Err(DetailedRejection::new(Rejection::InvalidTopic, detail));
        }
        let tenant = self.resolve_tenant(&source.tenant, None)?;
        if self.group_config(tenant, group).dead_letter_topic() == Some(source.name.as_str()) {
            return Err(dead_letter_loop(group, source));
        }
        let count = self.retry_topics_on(source.id).count();
        check_count(
            "subscriptions to the topic",
            count + 1,
            TOPIC_SUBSCRIPTIONS_MAX,
        )?;
        let count = self.retry_topics_in(&source.tenant).count();
        check_count(
            "subscriptions in the tenant",
            count + 1,
            TENANT_SUBSCRIPTIONS_MAX,
        )?;
        self.check_retry_logs(&source.tenant, source.partitions.len())
    }

    fn check_retry_logs(&self, tenant: &str, added: usize) -> Result<(), DetailedRejection> {
        if added == 0 {
            return Ok(());
        }
        let quotas = self
            .registry
            .tenant_named(tenant)
            .map(|tenant| &tenant.quotas);
        let Some(quota) = quotas.and_then(|quotas| quotas.get(&Quota::Partitions)) else {
            return Ok(());
        };
        let used: usize = self
            .retry_topics_in(tenant)
            .map(|topic| topic.partitions.len())
            .sum();
        let max = quota.saturating_mul(RETRY_LOGS_PER_QUOTA_PARTITION);
        check_count(
            "retry logs under the tenant's partitions quota",
            used + added,
            max as usize,
        )
    }

    /// Checks that the subscriptions to `source` permit new settings and `added` more partitions.
    pub fn check_source_change(
        &self,
        source: &Topic,
        settings: &TopicSettings,
        added: usize,
    ) -> Result<(), DetailedRejection> {
        let count = self.retry_topics_on(source.id).count();
        for retry_topic in self.retry_topics_on(source.id) {
            if let Some((subscription, _, config)) = self.subscription_settings(retry_topic.id) {
                let order = |settings| subscription.order(settings, config);
                source.check_order_change(order(&source.settings), order(settings))?;
            }
        }
        if settings.is_compacted() && !source.settings.is_compacted() {
            let mut policies = self
                .retry_topics_in(&source.tenant)
                .filter_map(|retry_topic| self.retry_policy(retry_topic.id));
            if policies.any(|policy| policy.dead_letter_topic == source.name) {
                return Err(compacted_dead_letters(source));
            }
        }
        self.check_retry_logs(&source.tenant, count * added)
    }

    /// Checks that no group names `topic` as its dead-letter topic, even before it subscribes. This applies only to
    /// proposals.
    pub fn check_may_compact(&self, topic: &Topic) -> Result<(), DetailedRejection> {
        let tenant = self.registry.tenant_named(&topic.tenant);
        let groups = tenant.and_then(|tenant| self.group_configs.get(&tenant.id));
        let mut configs = groups.into_iter().flat_map(BTreeMap::values);
        if configs.any(|config| config.dead_letter_topic() == Some(topic.name.as_str())) {
            return Err(compacted_dead_letters(topic));
        }
        Ok(())
    }

    /// Whether `topic` and its source satisfy invariant 1, and its name is the one that invariant 2 relies on.
    pub(super) fn is_valid_retry_topic(&self, topic: &Topic, subscription: &Subscription) -> bool {
        self.topic(subscription.source).is_some_and(|source| {
            topic.internal
                && !source.internal
                && topic.tenant == source.tenant
                && topic.partitions.len() == source.partitions.len()
                && topic.name == retry_topic_name(&source.name, &subscription.group)
        })
    }

    /// The settings that a group has after `change`.
    pub fn changed_group_config(
        &self,
        change: &GroupConfigChange,
    ) -> Result<GroupConfig, DetailedRejection> {
        check_group_id(&change.group)?;
        let tenant = self
            .registry
            .tenant(change.tenant)
            .ok_or(Rejection::UnknownTenant)?;
        let current = self.group_config(tenant.id, &change.group);
        let base = if change.replaces {
            GroupConfig::EMPTY
        } else {
            current
        };
        let config = base.with_values(&change.values)?;
        if let Some(topic) = config
            .dead_letter_topic()
            .and_then(|name| self.topic_named(&tenant.name, name))
            && self.retry_topic(&change.group, topic.id).is_some()
        {
            return Err(dead_letter_loop(&change.group, topic));
        }
        if let Some(topic) = config
            .dead_letter_topic()
            .and_then(|name| self.topic_named(&tenant.name, name))
            && topic.settings.is_compacted()
        {
            return Err(compacted_dead_letters(topic));
        }
        for retry_topic in self.retry_topics_of(&tenant.name, &change.group) {
            if let Some((subscription, source, _)) = self.subscription_settings(retry_topic.id) {
                let order = |config| subscription.order(&source.settings, config);
                source.check_order_change(order(current), order(&config))?;
            }
        }
        if current.values().is_empty() && !config.values().is_empty() {
            let count = self.group_configs.get(&tenant.id).map_or(0, BTreeMap::len);
            check_count(
                "groups with settings in the tenant",
                count + 1,
                TENANT_GROUP_CONFIGS_MAX,
            )?;
        }
        Ok(config)
    }
}

fn check_group_id(group: &str) -> Result<(), Rejection> {
    match group.len() {
        1..=STRING_BYTES_MAX => Ok(()),
        _ => Err(Rejection::InvalidGroupId),
    }
}

fn check_count(items: &str, count: usize, max: usize) -> Result<(), DetailedRejection> {
    if count <= max {
        return Ok(());
    }
    let detail =
        format!("there would be {count} {items}, and the limit is {max}; delete unused groups");
    Err(DetailedRejection::new(
        Rejection::MetadataLimitReached,
        detail,
    ))
}

fn dead_letter_loop(group: &str, topic: &Topic) -> DetailedRejection {
    let detail = format!(
        "group {group} cannot both consume topic {} and use it as corelog.dead_letter.topic; choose another topic",
        topic.name
    );
    DetailedRejection::new(Rejection::InvalidConfig, detail)
}

/// Does not name the group, which the author of a topic change may not be allowed to describe.
fn compacted_dead_letters(topic: &Topic) -> DetailedRejection {
    let detail = format!(
        "topic {} cannot both be compacted and store the dead letters of a group, because compaction would \
         remove some of them; choose another corelog.dead_letter.topic or cleanup.policy",
        topic.name
    );
    DetailedRejection::new(Rejection::InvalidConfig, detail)
}
