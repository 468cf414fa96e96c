//! Which topics and groups retention waits for.

use corelog_base::ids::TopicId;

use crate::{FeatureLevel, Image, Setting, Topic, TopicSettings};

/// The retention of a default dead-letter topic: 14 days.
pub const DEAD_LETTER_RETENTION_MS: u64 = 14 * 24 * 3_600_000;

impl Image {
    /// Whether `retention.ms` waits for groups in a topic with these settings.
    pub fn retention_waits(&self, settings: &TopicSettings) -> bool {
        self.feature_level >= FeatureLevel::V0_2 && settings.waits_for_groups()
    }

    /// Whether a reset of a group in this topic yields a position that holds nothing, because the topic is a mirror.
    pub fn marks_copied_positions(&self, topic: TopicId) -> bool {
        (self.topic(topic)).is_some_and(|topic| topic.settings.mirror_source().is_some())
    }

    /// Whether a group has left it to its topics whether their retention waits for it.
    pub fn group_may_hold(&self, tenant: &str, group: &str) -> bool {
        self.registry
            .tenant_named(tenant)
            .is_some_and(|tenant| self.group_config(tenant.id, group).retention_wait())
    }

    /// Whether retention will wait from [`FeatureLevel::V0_2`] on for a group's messages in `topic`, and for their dead letters.
    pub fn waits_after_upgrade(&self, tenant: &str, group: &str, topic: &str) -> (bool, bool) {
        let Some(source) = self.topic_named(tenant, topic) else {
            return (false, false);
        };
        let retry_topic = self.retry_topic(group, source.id);
        let policy = retry_topic.and_then(|topic| self.retry_policy(topic.id));
        let target = policy.and_then(|policy| self.topic_named(tenant, &policy.dead_letter_topic));
        (
            source.settings.waits_for_groups() && source.settings.retention().ms.is_some(),
            target.is_some_and(|topic| {
                topic.settings.waits_for_groups() || topic.settings_after_upgrade().is_some()
            }),
        )
    }
}

impl Topic {
    /// The settings that the topic has from [`FeatureLevel::V0_2`] on, if they differ. The dead-letter topics of 0.1.0 set
    /// `retention.ms`, which would keep them from waiting. One whose retention was lowered since keeps that limit.
    pub(crate) fn settings_after_upgrade(&self) -> Option<TopicSettings> {
        let settings = &self.settings;
        let is_dead_letter_topic = self.name.contains(".dlq")
            && settings.timestamp_after_max_ms() == i64::MAX
            && (settings.retention_ms).is_none_or(|ms| ms >= DEAD_LETTER_RETENTION_MS);
        let wait = [(Setting::RetentionWait.name().into(), Some("true".into()))];
        let (changed, _) = is_dead_letter_topic
            .then(|| settings.with_configs(&wait))?
            .ok()?;
        Some(changed)
    }
}
