//! Group settings, which can be set before the group exists.
//!
//! All settings of Apache Kafka 4.4 (KIP-848, KIP-932, KIP-1071, KIP-1191) exist with its names and wider ranges.
//! The defaults are the same, except for `share.delivery.count.limit`, `share.auto.offset.reset` and `share.isolation.level`.
//! Values are validated when a record is applied, so changing a range requires a new feature level.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::limits::{LEASE_MS, SESSION_TIMEOUT_MS};
use corelog_base::rejection::DetailedRejection;
use minicbor::{Decode, Decoder, Encode, decode};

use super::catalog::{INT_MAX, int, long, settings};
use super::{Domain, Setting, SettingDescription, invalid};
use crate::{FeatureLevel, GroupType, Isolation, OffsetQuery};

const SESSION_TIMEOUT: Domain = int(
    *SESSION_TIMEOUT_MS.start() as i64,
    *SESSION_TIMEOUT_MS.end() as i64,
    45_000,
);
const HEARTBEAT_INTERVAL: Domain = int(50, 600_000, 5_000);

settings! {
    /// A group setting.
    GroupSetting:
    ConsumerHeartbeatIntervalMs, "consumer.heartbeat.interval.ms", HEARTBEAT_INTERVAL,
        "Milliseconds between the heartbeats of a member that uses the consumer protocol.";
    ConsumerSessionTimeoutMs, "consumer.session.timeout.ms", SESSION_TIMEOUT,
        "Milliseconds without a heartbeat after which a member that uses the consumer protocol is removed.";
    DeadLettersPerMinuteMax, "corelog.dead_letter.max.per.minute", Setting::DeadLettersPerMinuteMax.domain(),
        "If set, overrides the topic's limit on dead letters per partition and minute.";
    DeadLetterTopic, "corelog.dead_letter.topic", Domain::TopicName,
        "An existing topic for the group's dead letters. By default, the broker creates TOPIC.GROUP.dlq.";
    LeaseMaxMs, "corelog.lease.max.ms", Setting::LeaseMaxMs.domain(),
        "If set, overrides the topic's maximum total duration of a lease.";
    OutageMaxMs, "corelog.outage.max.ms", Setting::OutageMaxMs.domain(),
        "If set, overrides how long the group backs off while nearly all messages fail.";
    Paused, "corelog.paused", Domain::Flag,
        "If true, a share group leases no messages. Its workers can still settle those that they hold.";
    RetryBackoffMaxMs, "corelog.retry.backoff.max.ms", Setting::RetryBackoffMaxMs.domain(),
        "If set, overrides the topic's longest backoff.";
    RetryBackoffMs, "corelog.retry.backoff.ms", Setting::RetryBackoffMs.domain(),
        "If set, overrides the topic's first backoff.";
    RetryDeadlineMs, "corelog.retry.deadline.ms", Setting::RetryDeadlineMs.domain(),
        "If set, overrides the topic's retry deadline.";
    RetryMaxAttempts, "corelog.retry.max.attempts", Setting::RetryMaxAttempts.domain(),
        "If set, overrides the topic's maximum number of deliveries.";
    RunMaxLength, "corelog.run.max.length", int(1, 10_000, 1),
        "The most consecutive messages of one ordered key in a fetch of a Kafka share consumer. Above 1, the consumer must stop a key at its first failure.";
    AutoOffsetReset, "share.auto.offset.reset", Domain::StartPosition,
        "Where a share group starts to read a topic: latest, earliest, or a time in the past such as by_duration:PT1H.";
    DeliveryCountLimit, "share.delivery.count.limit", Setting::RetryMaxAttempts.domain(),
        "Kafka's name for corelog.retry.max.attempts, which takes precedence if the group sets both.";
    ShareHeartbeatIntervalMs, "share.heartbeat.interval.ms", HEARTBEAT_INTERVAL,
        "Milliseconds between the heartbeats of a share consumer.";
    IsolationLevel, "share.isolation.level", Domain::Choice(&["read_committed", "read_uncommitted"]),
        "With read_committed, a share group waits for open transactions and skips aborted ones.";
    RecordLockDurationMs, "share.record.lock.duration.ms", int(*LEASE_MS.start() as i64, *LEASE_MS.end() as i64, 30_000),
        "The lease duration in milliseconds for clients that do not choose one.";
    ShareSessionTimeoutMs, "share.session.timeout.ms", SESSION_TIMEOUT,
        "Milliseconds without a heartbeat after which a share consumer is removed.";
    ConsumerAssignmentIntervalMs, "consumer.assignment.interval.ms", int(0, INT_MAX, 1_000),
        "No effect: the pause between assignments follows the size of the group.";
    ConsumerAssignorOffload, "consumer.assignor.offload.enable", Domain::EnabledFlag,
        "No effect: the coordinator computes assignments itself.";
    DeadLetterCopyRecord, "errors.deadletterqueue.copy.record.enable", Domain::Flag,
        "No effect: a dead letter always includes the original record.";
    KafkaDeadLetterTopic, "errors.deadletterqueue.topic.name", Domain::TopicName,
        "Kafka's name for corelog.dead_letter.topic. If the group sets both, they must be equal.";
    ShareAssignmentIntervalMs, "share.assignment.interval.ms", int(0, INT_MAX, 1_000),
        "No effect: every share consumer is assigned all partitions.";
    ShareAssignorOffload, "share.assignor.offload.enable", Domain::EnabledFlag,
        "No effect: the coordinator computes assignments itself.";
    RecordLocksMax, "share.partition.max.record.locks", int(100, INT_MAX, 2_000),
        "No effect: the broker's own limits on delivery state apply.";
    RenewAcknowledge, "share.renew.acknowledge.enable", Domain::EnabledFlag,
        "No effect: a lease can be renewed until corelog.lease.max.ms.";
    StreamsRecoveryLag, "streams.acceptable.recovery.lag", long(0, 10_000),
        "No effect: streams groups are not supported.";
    StreamsAssignmentIntervalMs, "streams.assignment.interval.ms", int(0, INT_MAX, 1_000),
        "No effect: streams groups are not supported.";
    StreamsAssignor, "streams.assignor.name", Domain::Text("sticky"),
        "No effect: streams groups are not supported.";
    StreamsAssignorOffload, "streams.assignor.offload.enable", Domain::EnabledFlag,
        "No effect: streams groups are not supported.";
    StreamsHeartbeatIntervalMs, "streams.heartbeat.interval.ms", int(1, INT_MAX, 5_000),
        "No effect: streams groups are not supported.";
    StreamsRebalanceDelayMs, "streams.initial.rebalance.delay.ms", int(0, INT_MAX, 3_000),
        "No effect: streams groups are not supported.";
    StreamsStandbyReplicas, "streams.num.standby.replicas", int(0, INT_MAX, 0),
        "No effect: streams groups are not supported.";
    StreamsWarmupReplicas, "streams.num.warmup.replicas", int(0, INT_MAX, 2),
        "No effect: streams groups are not supported.";
    StreamsRackTags, "streams.rack.aware.assignment.tags", Domain::Text(""),
        "No effect: streams groups are not supported.";
    StreamsSessionTimeoutMs, "streams.session.timeout.ms", int(1, INT_MAX, 45_000),
        "No effect: streams groups are not supported.";
    StreamsTaskOffsetIntervalMs, "streams.task.offset.interval.ms", int(1, INT_MAX, 60_000),
        "No effect: streams groups are not supported.";
    RetentionWait, Setting::RetentionWait.name(), Domain::EnabledFlag,
        "If false, retention waits neither for the group's unfinished messages nor for its dead letters.";
}

impl GroupSetting {
    /// Whether the value is the topic to which the broker copies the group's dead letters.
    pub fn names_dead_letter_topic(self) -> bool {
        matches!(self, Self::DeadLetterTopic | Self::KafkaDeadLetterTopic)
    }

    /// All brokers must agree on a default, so those of version 0.1.0 apply until the upgrade is finalized.
    fn default_value(self, level: FeatureLevel) -> String {
        match self {
            Self::AutoOffsetReset if level < FeatureLevel::V0_2 => "latest".into(),
            Self::IsolationLevel if level < FeatureLevel::V0_2 => "read_uncommitted".into(),
            _ => self.domain().default_value(),
        }
    }
}

/// The explicitly set settings of a group, as normalized values by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
#[cbor(transparent)]
pub struct GroupConfig(BTreeMap<String, String>);

impl<C> Decode<'_, C> for GroupConfig {
    fn decode(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Self, decode::Error> {
        let mut config = Self::default();
        for entry in decoder.map_iter::<&str, &str>()? {
            let (name, value) = entry?;
            config
                .set(name, Some(value))
                .map_err(decode::Error::message)?;
        }
        Ok(config)
    }
}

impl GroupConfig {
    pub(crate) const EMPTY: &'static Self = &Self(BTreeMap::new());

    /// The explicitly set values by name.
    pub fn values(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// The value of a setting, if it is set.
    pub fn value(&self, setting: GroupSetting) -> Option<&str> {
        self.0.get(setting.name()).map(String::as_str)
    }

    /// The value or the default of a setting, in a cluster at `level`.
    fn effective(&self, setting: GroupSetting, level: FeatureLevel) -> String {
        let explicit = self.value(setting).map(String::from);
        explicit.unwrap_or_else(|| setting.default_value(level))
    }

    /// Sets a setting to the value that it has at `level`, so that a later default does not change it.
    pub(crate) fn pin(&mut self, setting: GroupSetting, level: FeatureLevel) {
        let value = self.effective(setting, level);
        self.0.insert(setting.name().into(), value);
    }

    /// The records that a share group receives.
    pub fn isolation(&self, level: FeatureLevel) -> Isolation {
        match &*self.effective(GroupSetting::IsolationLevel, level) {
            "read_uncommitted" => Isolation::ReadUncommitted,
            _ => Isolation::ReadCommitted,
        }
    }

    /// The value of an integer setting, if it is set.
    pub fn explicit(&self, setting: GroupSetting) -> Option<i64> {
        self.value(setting)?.parse().ok()
    }

    /// The value or the default of an integer setting.
    ///
    /// # Panics
    /// If `setting` is not an integer.
    pub fn integer(&self, setting: GroupSetting) -> i64 {
        let Domain::Integer { default, .. } = setting.domain() else {
            unreachable!("{} is not an integer", setting.name());
        };
        self.explicit(setting).unwrap_or(default)
    }

    /// The lease duration for clients that do not choose one.
    pub fn lease_ms(&self) -> u32 {
        self.integer(GroupSetting::RecordLockDurationMs) as u32
    }

    /// The most consecutive messages of one ordered key that a Kafka share consumer acquires at once.
    pub fn run_max(&self) -> u32 {
        self.integer(GroupSetting::RunMaxLength) as u32
    }

    /// The configured dead-letter topic.
    pub fn dead_letter_topic(&self) -> Option<&str> {
        self.topic(GroupSetting::DeadLetterTopic)
            .or_else(|| self.topic(GroupSetting::KafkaDeadLetterTopic))
    }

    fn topic(&self, setting: GroupSetting) -> Option<&str> {
        self.value(setting).filter(|name| !name.is_empty())
    }

    /// The start of a subscription that is created at `now_ms`, in milliseconds since the Unix epoch.
    pub fn start(&self, now_ms: u64, level: FeatureLevel) -> OffsetQuery {
        let value = self.effective(GroupSetting::AutoOffsetReset, level);
        start_position(&value, now_ms).expect("a stored start position is invalid")
    }

    /// The configured session timeout of the members of a group of this type.
    pub fn session_timeout_ms(&self, group_type: GroupType) -> Option<u32> {
        let setting = match group_type {
            GroupType::Share => GroupSetting::ShareSessionTimeoutMs,
            GroupType::Classic | GroupType::Consumer => GroupSetting::ConsumerSessionTimeoutMs,
        };
        self.explicit(setting)?.try_into().ok()
    }

    /// The configured heartbeat interval of the members of a group of this type.
    pub fn heartbeat_interval_ms(&self, group_type: GroupType) -> Option<u32> {
        let setting = match group_type {
            GroupType::Share => GroupSetting::ShareHeartbeatIntervalMs,
            GroupType::Classic | GroupType::Consumer => GroupSetting::ConsumerHeartbeatIntervalMs,
        };
        self.explicit(setting)?.try_into().ok()
    }

    /// Describes all settings, sorted by name.
    pub fn describe(&self, level: FeatureLevel) -> Vec<SettingDescription> {
        let describe = |&setting: &GroupSetting| SettingDescription {
            name: setting.name(),
            value: self.effective(setting, level),
            is_default: self.value(setting).is_none(),
            read_only: false,
            kind: setting.kind(),
            documentation: setting.documentation(),
        };
        let mut settings = Vec::from_iter(GroupSetting::ALL.iter().map(describe));
        settings.sort_by_key(|setting| setting.name);
        settings
    }

    /// Returns these settings with `values` applied. `None` restores the default.
    pub(crate) fn with_values(
        &self,
        values: &[(String, Option<String>)],
    ) -> Result<Self, DetailedRejection> {
        let mut config = self.clone();
        for (index, (name, value)) in values.iter().enumerate() {
            if values.iter().take(index).any(|(other, _)| other == name) {
                return Err(invalid(name, "is given twice"));
            }
            config.set(name, value.as_deref())?;
        }
        // With a precedence, a reset of one name would redirect the dead letters without an authorization.
        if let Some(topic) = config.topic(GroupSetting::DeadLetterTopic)
            && let Some(other) = config.topic(GroupSetting::KafkaDeadLetterTopic)
            && topic != other
        {
            let conflict = format!(
                "({other}) differs from corelog.dead_letter.topic ({topic}); set only one of them"
            );
            return Err(invalid(
                GroupSetting::KafkaDeadLetterTopic.name(),
                &conflict,
            ));
        }
        for (heartbeat, session) in [
            (
                GroupSetting::ConsumerHeartbeatIntervalMs,
                GroupSetting::ConsumerSessionTimeoutMs,
            ),
            (
                GroupSetting::ShareHeartbeatIntervalMs,
                GroupSetting::ShareSessionTimeoutMs,
            ),
        ] {
            let heartbeat_ms = config.integer(heartbeat);
            let session_ms = config.integer(session);
            if heartbeat_ms >= session_ms {
                let conflict = format!(
                    "({heartbeat_ms}) must be less than {} ({session_ms})",
                    session.name()
                );
                return Err(invalid(heartbeat.name(), &conflict));
            }
        }
        Ok(config)
    }

    fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), DetailedRejection> {
        let Some(domain) = GroupSetting::named(name).map(GroupSetting::domain) else {
            let names =
                Vec::from_iter(GroupSetting::ALL.iter().map(|setting| setting.name())).join(", ");
            return Err(invalid(
                name,
                &format!("is not a group setting; the settings are {names}"),
            ));
        };
        let Some(value) = value else {
            self.0.remove(name);
            return Ok(());
        };
        let normalized = domain.normalize(value).ok_or_else(|| {
            invalid(
                name,
                &format!("is \"{value:.100}\" but must be {}", domain.requirement()),
            )
        })?;
        self.0.insert(name.into(), normalized);
        Ok(())
    }
}

/// Parses a value of `share.auto.offset.reset` (KIP-1106).
pub(super) fn start_position(value: &str, now_ms: u64) -> Option<OffsetQuery> {
    match value {
        "latest" => Some(OffsetQuery::Latest),
        "earliest" => Some(OffsetQuery::Earliest),
        _ if value.len() > 64 => None,
        _ => {
            let age_ms = duration_ms(&value.strip_prefix("by_duration:")?.to_ascii_uppercase())?;
            Some(OffsetQuery::AtOrAfterMs(now_ms.saturating_sub(age_ms)))
        }
    }
}

/// Parses an ISO 8601 duration of the form `PnDTnHnMn.nS`.
fn duration_ms(text: &str) -> Option<u64> {
    let text = text
        .strip_prefix('P')
        .filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let sum = |mut rest: &str, units: &[(char, f64)]| {
        let mut total = 0.0_f64;
        for &(unit, unit_ms) in units {
            if let Some((number, tail)) = rest.split_once(unit) {
                let is_decimal = number
                    .bytes()
                    .all(|byte| byte.is_ascii_digit() || byte == b'.');
                if !is_decimal {
                    return None;
                }
                total += number.parse::<f64>().ok()? * unit_ms;
                rest = tail;
            }
        }
        rest.is_empty().then_some(total)
    };
    let time_ms = sum(time, &[('H', 3_600_000.0), ('M', 60_000.0), ('S', 1_000.0)])?;
    Some((sum(date, &[('D', 86_400_000.0)])? + time_ms) as u64)
}
