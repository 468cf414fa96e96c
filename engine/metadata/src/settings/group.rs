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

use super::catalog::{INT_MAX, int, long};
use super::row::{Value, rows};
use super::{Contract, Domain, Setting, SettingDescription, invalid};
use crate::{FeatureLevel, GroupType, Isolation, OffsetQuery};

const SESSION_TIMEOUT: Domain = int(
    *SESSION_TIMEOUT_MS.start() as i64,
    *SESSION_TIMEOUT_MS.end() as i64,
    45_000,
);
const HEARTBEAT_INTERVAL: Domain = int(50, 600_000, 5_000);

rows! {
    /// A group setting.
    GroupSetting in GroupConfig;
    /// Milliseconds between the heartbeats of a member that uses the consumer protocol.
    ConsumerHeartbeatIntervalMs("consumer.heartbeat.interval.ms") = HEARTBEAT_INTERVAL, if_set consumer_heartbeat_ms: u32;
    /// Milliseconds without a heartbeat after which a member that uses the consumer protocol is removed.
    ConsumerSessionTimeoutMs("consumer.session.timeout.ms") = SESSION_TIMEOUT, if_set consumer_session_ms: u32;
    /// If set, overrides the topic's limit on dead letters per partition and minute.
    DeadLettersPerMinuteMax("corelog.dead_letter.max.per.minute") = Setting::DeadLettersPerMinuteMax.domain(), if_set dead_letters_per_minute_max: Option<u32>;
    /// An existing topic for the group's dead letters. By default, the broker creates TOPIC.GROUP.dlq.
    DeadLetterTopic("corelog.dead_letter.topic") = Domain::TopicName, get corelog_dead_letter_topic: Option<&str>;
    /// If set, overrides the topic's maximum total duration of a lease.
    LeaseMaxMs("corelog.lease.max.ms") = Setting::LeaseMaxMs.domain(), if_set lease_max_ms: u64;
    /// If set, overrides how long the group backs off while nearly all messages fail.
    OutageMaxMs("corelog.outage.max.ms") = Setting::OutageMaxMs.domain(), if_set outage_max_ms: u64;
    /// If true, a share group leases no messages. Its workers can still settle those that they hold.
    Paused("corelog.paused") = Domain::Flag, get is_paused: bool;
    /// If set, overrides the topic's longest backoff.
    RetryBackoffMaxMs("corelog.retry.backoff.max.ms") = Setting::RetryBackoffMaxMs.domain(), if_set retry_backoff_max_ms: u64;
    /// If set, overrides the topic's first backoff.
    RetryBackoffMs("corelog.retry.backoff.ms") = Setting::RetryBackoffMs.domain(), if_set retry_backoff_ms: u64;
    /// If set, overrides the topic's retry deadline.
    RetryDeadlineMs("corelog.retry.deadline.ms") = Setting::RetryDeadlineMs.domain(), if_set retry_deadline_ms: Option<u64>;
    /// If set, overrides the topic's maximum number of deliveries.
    RetryMaxAttempts("corelog.retry.max.attempts") = Setting::RetryMaxAttempts.domain(), if_set retry_max_attempts: u32;
    /// The most consecutive messages of one ordered key in a fetch of a Kafka share consumer. Above 1, the consumer must stop a key at its first failure.
    RunMaxLength("corelog.run.max.length") = int(1, 10_000, 1), get run_max: u32;
    /// Where a share group starts to read a topic: latest, earliest, or a time in the past such as by_duration:PT1H.
    AutoOffsetReset("share.auto.offset.reset") = Domain::StartPosition, get start_position: StartPosition;
    /// Kafka's name for corelog.retry.max.attempts, which takes precedence if the group sets both.
    DeliveryCountLimit("share.delivery.count.limit") = Setting::RetryMaxAttempts.domain(), if_set delivery_count_limit: u32;
    /// Milliseconds between the heartbeats of a share consumer.
    ShareHeartbeatIntervalMs("share.heartbeat.interval.ms") = HEARTBEAT_INTERVAL, if_set share_heartbeat_ms: u32;
    /// With read_committed, a share group waits for open transactions and skips aborted ones.
    IsolationLevel("share.isolation.level") = Domain::Choice(Isolation::NAMES), at_level isolation: Isolation;
    /// The lease duration in milliseconds for clients that do not choose one.
    RecordLockDurationMs("share.record.lock.duration.ms") = int(*LEASE_MS.start() as i64, *LEASE_MS.end() as i64, 30_000), get lease_ms: u32;
    /// Milliseconds without a heartbeat after which a share consumer is removed.
    ShareSessionTimeoutMs("share.session.timeout.ms") = SESSION_TIMEOUT, if_set share_session_ms: u32;
    /// No effect: the pause between assignments follows the size of the group.
    ConsumerAssignmentIntervalMs("consumer.assignment.interval.ms") = int(0, INT_MAX, 1_000);
    /// No effect: the coordinator computes assignments itself.
    ConsumerAssignorOffload("consumer.assignor.offload.enable") = Domain::EnabledFlag;
    /// No effect: a dead letter always includes the original record.
    DeadLetterCopyRecord("errors.deadletterqueue.copy.record.enable") = Domain::Flag;
    /// Kafka's name for corelog.dead_letter.topic. If the group sets both, they must be equal.
    KafkaDeadLetterTopic("errors.deadletterqueue.topic.name") = Domain::TopicName, get kafka_dead_letter_topic: Option<&str>;
    /// No effect: every share consumer is assigned all partitions.
    ShareAssignmentIntervalMs("share.assignment.interval.ms") = int(0, INT_MAX, 1_000);
    /// No effect: the coordinator computes assignments itself.
    ShareAssignorOffload("share.assignor.offload.enable") = Domain::EnabledFlag;
    /// No effect: the broker's own limits on delivery state apply.
    RecordLocksMax("share.partition.max.record.locks") = int(100, INT_MAX, 2_000);
    /// No effect: a lease can be renewed until corelog.lease.max.ms.
    RenewAcknowledge("share.renew.acknowledge.enable") = Domain::EnabledFlag;
    /// No effect: streams groups are not supported.
    StreamsRecoveryLag("streams.acceptable.recovery.lag") = long(0, 10_000);
    /// No effect: streams groups are not supported.
    StreamsAssignmentIntervalMs("streams.assignment.interval.ms") = int(0, INT_MAX, 1_000);
    /// No effect: streams groups are not supported.
    StreamsAssignor("streams.assignor.name") = Domain::Text("sticky");
    /// No effect: streams groups are not supported.
    StreamsAssignorOffload("streams.assignor.offload.enable") = Domain::EnabledFlag;
    /// No effect: streams groups are not supported.
    StreamsHeartbeatIntervalMs("streams.heartbeat.interval.ms") = int(1, INT_MAX, 5_000);
    /// No effect: streams groups are not supported.
    StreamsRebalanceDelayMs("streams.initial.rebalance.delay.ms") = int(0, INT_MAX, 3_000);
    /// No effect: streams groups are not supported.
    StreamsStandbyReplicas("streams.num.standby.replicas") = int(0, INT_MAX, 0);
    /// No effect: streams groups are not supported.
    StreamsWarmupReplicas("streams.num.warmup.replicas") = int(0, INT_MAX, 2);
    /// No effect: streams groups are not supported.
    StreamsRackTags("streams.rack.aware.assignment.tags") = Domain::Text("");
    /// No effect: streams groups are not supported.
    StreamsSessionTimeoutMs("streams.session.timeout.ms") = int(1, INT_MAX, 45_000);
    /// No effect: streams groups are not supported.
    StreamsTaskOffsetIntervalMs("streams.task.offset.interval.ms") = int(1, INT_MAX, 60_000);
    /// If false, retention waits neither for the group's unfinished messages nor for its dead letters.
    RetentionWait(Setting::RetentionWait.name()) = Domain::EnabledFlag, get retention_wait: bool;
    /// Which messages wait for a failed one in this share group. With auto, the topic's corelog.order applies if it is set, and otherwise key, or none for a group that a Kafka share consumer has started.
    Order(Setting::Order.name()) = Domain::Choice(&["auto", "none", "version", "key", "partition"]), get order_name: &str;
}

impl GroupSetting {
    /// The lowest feature level at which every broker knows this setting.
    pub(crate) fn min_feature_level(self) -> FeatureLevel {
        match self {
            Self::Order => FeatureLevel::V0_3,
            Self::RetentionWait => FeatureLevel::V0_2,
            _ => FeatureLevel::INITIAL,
        }
    }

    /// Whether the value is the topic to which the broker copies the group's dead letters.
    pub fn names_dead_letter_topic(self) -> bool {
        matches!(self, Self::DeadLetterTopic | Self::KafkaDeadLetterTopic)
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

    fn stored(&self, setting: GroupSetting) -> Option<&str> {
        self.0.get(setting.name()).map(String::as_str)
    }

    /// The groups of version 0.1.0 rely on its default isolation level, which the finalization of the upgrade stores for them.
    fn stored_at(&self, setting: GroupSetting, level: FeatureLevel) -> Option<&str> {
        let is_pinned = setting == GroupSetting::IsolationLevel && level < FeatureLevel::V0_2;
        let pinned = is_pinned.then_some(Isolation::ReadUncommitted.name());
        self.stored(setting).or(pinned)
    }

    /// Sets a setting to the value that it has at `level`, so that a later default does not change it.
    pub(crate) fn pin(&mut self, setting: GroupSetting, level: FeatureLevel) {
        let value = setting.domain().text(self.stored_at(setting, level));
        self.0.insert(setting.name().into(), value);
    }

    /// The group's own order, unless that is `auto`.
    pub fn order(&self) -> Option<Contract> {
        Contract::from_text(self.order_name())
    }

    /// The configured dead-letter topic.
    pub fn dead_letter_topic(&self) -> Option<&str> {
        self.corelog_dead_letter_topic()
            .or_else(|| self.kafka_dead_letter_topic())
    }

    /// The start of a subscription that is created at `now_ms`, in milliseconds since the Unix epoch.
    pub fn start(&self, now_ms: u64) -> OffsetQuery {
        match self.start_position() {
            StartPosition::Latest => OffsetQuery::Latest,
            StartPosition::Earliest => OffsetQuery::Earliest,
            StartPosition::AgeMs(ms) => OffsetQuery::AtOrAfterMs(now_ms.saturating_sub(ms)),
        }
    }

    /// The configured session timeout of the members of a group of this type.
    pub fn session_timeout_ms(&self, group_type: GroupType) -> Option<u32> {
        match group_type {
            GroupType::Share => self.share_session_ms(),
            GroupType::Classic | GroupType::Consumer => self.consumer_session_ms(),
        }
    }

    /// The configured heartbeat interval of the members of a group of this type.
    pub fn heartbeat_interval_ms(&self, group_type: GroupType) -> Option<u32> {
        match group_type {
            GroupType::Share => self.share_heartbeat_ms(),
            GroupType::Classic | GroupType::Consumer => self.consumer_heartbeat_ms(),
        }
    }

    /// Describes all settings, sorted by name.
    pub fn describe(&self, level: FeatureLevel) -> Vec<SettingDescription> {
        let describe = |&setting: &GroupSetting| SettingDescription {
            name: setting.name(),
            value: setting.domain().text(self.stored_at(setting, level)),
            is_default: self.stored(setting).is_none(),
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
        use GroupSetting::*;
        let mut config = self.clone();
        for (index, (name, value)) in values.iter().enumerate() {
            if values.iter().take(index).any(|(other, _)| other == name) {
                return Err(invalid(name, "is given twice"));
            }
            config.set(name, value.as_deref())?;
        }
        // With a precedence, a reset of one name would redirect the dead letters without an authorization.
        if let Some(topic) = config.corelog_dead_letter_topic()
            && let Some(other) = config.kafka_dead_letter_topic()
            && topic != other
        {
            let conflict = format!(
                "({other}) differs from corelog.dead_letter.topic ({topic}); set only one of them"
            );
            return Err(invalid(KafkaDeadLetterTopic.name(), &conflict));
        }
        for (heartbeat, session) in [
            (ConsumerHeartbeatIntervalMs, ConsumerSessionTimeoutMs),
            (ShareHeartbeatIntervalMs, ShareSessionTimeoutMs),
        ] {
            let heartbeat_ms: u32 = heartbeat.domain().read(config.stored(heartbeat));
            let session_ms: u32 = session.domain().read(config.stored(session));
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
            let names = Vec::from_iter(GroupSetting::ALL.iter().map(|setting| setting.name()));
            let names = names.join(", ");
            let reason = format!("is not a group setting; the settings are {names}");
            return Err(invalid(name, &reason));
        };
        match value {
            Some(value) => self.0.insert(name.into(), domain.validate(name, value)?),
            None => self.0.remove(name),
        };
        Ok(())
    }
}

/// The value of `share.auto.offset.reset` (KIP-1106).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartPosition {
    /// After the newest message.
    Latest,
    /// At the oldest message.
    Earliest,
    /// This many milliseconds before the subscription is created.
    AgeMs(u64),
}

impl Value<'_> for StartPosition {
    fn from_text(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            _ if text.len() > 64 => None,
            _ => duration_ms(&text.strip_prefix("by_duration:")?.to_ascii_uppercase())
                .map(Self::AgeMs),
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
