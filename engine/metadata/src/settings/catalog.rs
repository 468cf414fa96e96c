//! The table of topic settings, whose rows [`super::row`] explains, and the domains of all settings.
//!
//! Names, types and defaults are those of Apache Kafka 4.4, except for the default of `retention.ms` and the settings that start with `corelog.`.
//!
//! Invariants:
//! 1. The settings up to [`Setting::SegmentMs`] keep their order: it numbers the bits of the stored form.
//! 2. Normalizing a normalized value does not change it.
//! 3. New settings are appended.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::ids;
use corelog_base::limits::{
    BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, DELAY_MS_MAX, LEASE_MS, SEGMENT_BYTES_DEFAULT,
    SETTING_VALUE_BYTES_MAX, TIMESTAMP_AHEAD_MS_DEFAULT,
};
use corelog_base::rejection::DetailedRejection;
use corelog_batch::{Codec, payload::parse_hex};

use self::Domain::{
    Choice, Disabled, EnabledFlag, Flag, Integer, LogFilter, Policies, Ratio, Replicas,
    StartPosition, Text, TopicId, TopicName, Zone,
};
use super::row::{Value, rows};
use super::{
    AfterLastAttempt, CleanupPolicy, Contract, Durability, NEW_TOPIC_RETENTION_MS, OnGap,
    ReplicaList, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SEGMENT_MS_DEFAULT, SettingKind,
    TimestampType, TopicSettings, invalid,
};
use crate::STRING_BYTES_MAX;
use crate::topic_name::check_topic_name;

pub(super) const INT_MAX: i64 = i32::MAX as i64;
const LOG_LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The valid values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Domain {
    /// `true` or `false`, the default.
    Flag,
    /// `true`, the default, or `false`.
    EnabledFlag,
    /// A list of log levels, each with an optional `module=` prefix; `info` by default.
    LogFilter,
    /// `false` only, for the given reason.
    Disabled(&'static str),
    /// One of these names. The first is the default.
    Choice(&'static [&'static str]),
    /// An integer.
    Integer {
        /// The smallest value.
        min: i64,
        /// The largest value.
        max: i64,
        /// The default, which is valid even outside the range.
        default: i64,
    },
    /// A number from 0 to 1; 0.5 by default.
    Ratio,
    /// A list of cleanup policies; `delete` by default.
    Policies,
    /// `*` or a list of `partition:broker` pairs; empty by default.
    Replicas,
    /// The name of a topic that is not internal; empty by default.
    TopicName,
    /// The id of a topic, as 32 hexadecimal digits; empty by default. As a mirror source, all zeros make a topic read-only.
    TopicId,
    /// `latest`, the default, `earliest`, or `by_duration:` and an ISO 8601 duration.
    StartPosition,
    /// The name of a zone; empty by default.
    Zone,
    /// Any short text, with this default.
    Text(&'static str),
}

pub(super) const fn int(min: i64, max: i64, default: i64) -> Domain {
    Integer { min, max, default }
}

pub(super) const fn long(min: i64, default: i64) -> Domain {
    int(min, i64::MAX, default)
}

rows! {
    /// A topic setting.
    Setting in TopicSettings;
    /// delete applies the retention settings, and compact keeps the latest record of each key. A topic can have both; an empty list keeps all records.
    CleanupPolicy("cleanup.policy") = Policies, get cleanup_policy: CleanupPolicy;
    /// Where an acknowledged record is stored: one-disk (one broker), two-brokers or two-zones. Defaults to the strongest that the replicas allow.
    Durability("corelog.durability") = Choice(Durability::NAMES), field durability: Durability;
    /// Which messages wait for a failed one in a share group: none, those of its key, or all of its partition. With version, none wait and each carries a version. A group can set its own, and a new group keeps key order if neither is set. Any value but none checks the partition of each key, and keeps its order when partitions are added.
    Order("corelog.order") = Choice(Contract::NAMES), field order: Contract;
    /// Maps keys to partitions: murmur2 (Java), crc32 (librdkafka), fnv1a (sarama), auto (whichever of these the producers use), client (unchecked) or routed (movable slots, fixed at creation). Defaults to auto with an order or version contract.
    Partitioner("corelog.partitioner") = Choice(&["murmur2", "crc32", "fnv1a", "auto", "client", "routed"]);
    /// Largest record batch in bytes, after compression. At most 32 MiB.
    MaxMessageBytes("max.message.bytes") = int(0, BATCH_BYTES_MAX as i64, BATCH_BYTES_DEFAULT as i64), field max_message_bytes: u32;
    /// CreateTime keeps the producer's timestamps; LogAppendTime replaces them with the broker's.
    TimestampType("message.timestamp.type") = Choice(TimestampType::NAMES), field timestamp_type: TimestampType;
    /// Partition size in bytes above which the oldest segments are deleted; -1 for no limit.
    RetentionBytes("retention.bytes") = long(i64::MIN, -1), field retention_bytes: Option<u64>;
    /// Age in milliseconds, by append time, at which segments are deleted; -1 for no limit.
    RetentionMs("retention.ms") = long(-1, NEW_TOPIC_RETENTION_MS as i64), field retention_ms: Option<u64>;
    /// Size in bytes at which a segment rolls. A larger batch gets its own segment.
    SegmentBytes("segment.bytes") = int(SEGMENT_BYTES_MIN as i64, SEGMENT_BYTES_MAX as i64, SEGMENT_BYTES_DEFAULT as i64), field segment_bytes: u64;
    /// Age in milliseconds at which a segment rolls.
    SegmentMs("segment.ms") = long(1, SEGMENT_MS_DEFAULT as i64), field segment_ms: u64;
    /// Level at which the broker compresses with gzip: 1 to 9, or -1 for level 6.
    GzipLevel("compression.gzip.level") = int(1, 9, -1), get gzip_level: i32;
    /// No effect: the broker's LZ4 encoder has one level.
    Lz4Level("compression.lz4.level") = int(1, 17, 9);
    /// Codec of stored batches: uncompressed, gzip, snappy, lz4 or zstd. producer stores batches as they arrive.
    CompressionType("compression.type") = Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]), get codec: Option<Codec>;
    /// Level at which the broker compresses with zstd. Levels 20 to 22 act as 19 to bound memory use.
    ZstdLevel("compression.zstd.level") = int(-131_072, 22, 3), get zstd_level: i32;
    /// Milliseconds for which a compacted topic keeps a tombstone or transaction marker after all replicas have compacted it.
    DeleteRetentionMs("delete.retention.ms") = long(0, 86_400_000), get delete_retention_ms: u64;
    /// No effect: any topic can be a dead-letter topic.
    DeadMessageQueue("errors.deadletterqueue.group.enable") = Flag;
    /// No effect: an expired segment is deleted when its last read completes.
    FileDeleteDelayMs("file.delete.delay.ms") = long(0, 60_000);
    /// No effect: every batch is synced before it is acknowledged.
    FlushMessages("flush.messages") = long(1, i64::MAX);
    /// No effect: every batch is synced before it is acknowledged.
    FlushMs("flush.ms") = long(0, i64::MAX);
    /// New replicas, as partition:broker pairs or *, that are copied at their broker's follower.replication.throttled.rate.
    FollowerThrottledReplicas("follower.replication.throttled.replicas") = Replicas, get throttled_followers: ReplicaList<'_>;
    /// No effect: the index interval is 16 KiB.
    IndexIntervalBytes("index.interval.bytes") = int(0, INT_MAX, 4_096);
    /// Leaders, as partition:broker pairs or *, that send copies at their broker's leader.replication.throttled.rate.
    LeaderThrottledReplicas("leader.replication.throttled.replicas") = Replicas, get throttled_leaders: ReplicaList<'_>;
    /// Local size of a tiered partition in bytes above which uploaded segments are deleted locally; -2 for retention.bytes.
    LocalRetentionBytes("local.retention.bytes") = long(-2, -2), get local_retention_bytes: i64;
    /// Age in milliseconds at which uploaded segments of a tiered topic are deleted locally; -2 for retention.ms.
    LocalRetentionMs("local.retention.ms") = long(-2, -2), get local_retention_ms: i64;
    /// Milliseconds after its append at which a record of a compacted topic is due for compaction.
    MaxCompactionLagMs("max.compaction.lag.ms") = long(1, i64::MAX), get max_compaction_lag_ms: u64;
    /// Largest record of a compressed batch in bytes, after decompression.
    MaxDecompressedBytes("max.decompressed.message.bytes") = int(1, INT_MAX - 8, INT_MAX - 8), get max_decompressed_bytes: usize;
    /// Milliseconds by which a CreateTime timestamp may be ahead of the broker's clock.
    TimestampAfterMaxMs("message.timestamp.after.max.ms") = long(0, TIMESTAMP_AHEAD_MS_DEFAULT as i64), get timestamp_after_max_ms: i64;
    /// Milliseconds by which a CreateTime timestamp may be behind the broker's clock.
    TimestampBeforeMaxMs("message.timestamp.before.max.ms") = long(0, i64::MAX), get timestamp_before_max_ms: i64;
    /// Fraction of a compacted log that must be uncompacted before compaction starts.
    MinCleanableDirtyRatio("min.cleanable.dirty.ratio") = Ratio, get min_dirty_ratio: f64;
    /// Milliseconds after its append during which a record is not compacted.
    MinCompactionLagMs("min.compaction.lag.ms") = long(0, 0), get min_compaction_lag_ms: u64;
    /// Replicas that must store an acks=all publish, capped at the replication factor. A majority is always required.
    MinInsyncReplicas("min.insync.replicas") = int(1, INT_MAX, 1), get min_insync_replicas: usize;
    /// No effect: the broker manages preallocation.
    Preallocate("preallocate") = Flag;
    /// No effect: a segment is uploaded as soon as it is closed and committed.
    RemoteCopyLagBytes("remote.copy.lag.bytes") = long(-1, -1);
    /// No effect: a segment is uploaded as soon as it is closed and committed.
    RemoteCopyLagMs("remote.copy.lag.ms") = long(-1, 0);
    /// Stops the uploads of a tiered topic. Its remote segments remain readable.
    RemoteCopyDisable("remote.log.copy.disable") = Flag, get is_remote_copy_disabled: bool;
    /// Permits setting remote.storage.enable to false, which deletes the remote segments.
    RemoteDeleteOnDisable("remote.log.delete.on.disable") = Flag, get deletes_remote_on_disable: bool;
    /// Copies closed segments to the object store. The retention settings then cover both tiers.
    RemoteStorage("remote.storage.enable") = Flag, get is_tiered: bool;
    /// No effect: an index grows with its segment.
    SegmentIndexBytes("segment.index.bytes") = int(4, INT_MAX, 10 << 20);
    /// Each segment rolls up to this many milliseconds before segment.ms, so that partitions roll at different times.
    SegmentJitterMs("segment.jitter.ms") = long(0, 0), get segment_jitter_ms: u64;
    /// Must be false: only an operator can accept the loss of acknowledged records.
    UncleanElection("unclean.leader.election.enable") = Disabled("an unclean election can lose acknowledged records; use `corelog cluster unsafe-recover` to accept a loss");
    /// Whether the messages that wait for a failed one pause until its dead letter is redriven or skipped, or continue. Applies only to a group whose order is key or partition.
    AfterLastAttempt("corelog.after_last_attempt") = Choice(AfterLastAttempt::NAMES), get after_last_attempt: AfterLastAttempt;
    /// Deliveries of a message, including the first, after which it is dead-lettered.
    RetryMaxAttempts("corelog.retry.max.attempts") = int(1, 1_000, 10), get retry_max_attempts: u32;
    /// Backoff in milliseconds after the first failure. It doubles with each attempt, and jitter shortens it by up to half.
    RetryBackoffMs("corelog.retry.backoff.ms") = int(0, DELAY_MS_MAX as i64, 1_000), get retry_backoff_ms: u64;
    /// Longest backoff in milliseconds.
    RetryBackoffMaxMs("corelog.retry.backoff.max.ms") = int(0, DELAY_MS_MAX as i64, 300_000), get retry_backoff_max_ms: u64;
    /// Milliseconds after its first delivery during which a message may be retried; -1 for no limit.
    RetryDeadlineMs("corelog.retry.deadline.ms") = int(1, DELAY_MS_MAX as i64, -1), get retry_deadline_ms: Option<u64>;
    /// Maximum total duration of a lease in milliseconds, including extensions.
    LeaseMaxMs("corelog.lease.max.ms") = int(*LEASE_MS.start() as i64, DELAY_MS_MAX as i64, 12 * 3_600_000), get lease_max_ms: u64;
    /// Dead letters per group, partition and minute at which delivery pauses; -1 for no limit.
    DeadLettersPerMinuteMax("corelog.dead_letter.max.per.minute") = int(1, 1_000_000, -1), get dead_letters_per_minute_max: Option<u32>;
    /// Payload size in bytes, such as 262144, above which a raw HTTP publish, the command line and the Rust client use the object store. Kafka consumers then receive a reference. -1 keeps every payload in the log, up to max.message.bytes.
    InlineMaxBytes("corelog.inline.max.bytes") = int(0, BATCH_BYTES_MAX as i64, -1), get inline_bytes_max: Option<usize>;
    /// The id of the topic in another cluster that this topic mirrors. If set, the topic rejects publishes. Managed by corelog mirror.
    MirrorSource("corelog.mirror.source") = TopicId, get mirror_source: Option<ids::TopicId>;
    /// The zone that leads the partitions whenever it has a replica that can. If empty, leaders are spread over all zones.
    LeaderZone("corelog.leader.zone") = Zone, get leader_zone: Option<&str>;
    /// Whether an ordered share group waits for an operator or continues when retention has deleted messages that it had not received.
    OnGap("corelog.on_gap") = Choice(OnGap::NAMES), get on_gap: OnGap;
    /// Milliseconds for which a share group backs off while nearly all messages fail, before attempts count again; 0 turns this off.
    OutageMaxMs("corelog.outage.max.ms") = int(0, DELAY_MS_MAX as i64, 3_600_000), get outage_max_ms: u64;
    /// Milliseconds during which a message with the key and the message id of a stored one is acknowledged, but not stored again; 0 turns this off. Requires a corelog.order other than none.
    DeduplicationWindowMs("corelog.deduplication.window.ms") = int(0, 7 * 86_400_000, 0), get deduplication_window_ms: u64;
    /// Whether retention.ms waits for the messages that a group has not finished, and for open dead letters. Defaults to false if the topic is created with retention.ms, or that is shortened.
    RetentionWait("corelog.retention.wait") = EnabledFlag, if_set retention_wait: bool;
}

impl Domain {
    pub(super) const fn kind(self) -> SettingKind {
        match self {
            Flag | EnabledFlag | Disabled(_) => SettingKind::Boolean,
            Choice(_) | LogFilter | TopicId | TopicName | StartPosition | Text(_) | Zone => {
                SettingKind::String
            }
            Integer { max, .. } if max > INT_MAX => SettingKind::Long,
            Integer { .. } => SettingKind::Int,
            Ratio => SettingKind::Double,
            Policies | Replicas => SettingKind::List,
        }
    }

    /// The text of a normalized value, or of the default.
    pub(super) fn text(self, stored: Option<&str>) -> String {
        match (self, stored) {
            (Integer { default, .. }, None) => default.to_string(),
            _ => stored.unwrap_or_else(|| self.default_text()).into(),
        }
    }

    pub(super) fn default_text(self) -> &'static str {
        match self {
            Flag | Disabled(_) => "false",
            EnabledFlag => "true",
            LogFilter => "info",
            Choice(names) => names[0],
            Integer { .. } => unreachable!("the default of {self:?} is a number"),
            Ratio => "0.5",
            Policies => "delete",
            Replicas | TopicId | TopicName | Zone => "",
            Text(default) => default,
            StartPosition => "earliest",
        }
    }

    /// The canonical spelling of `value`, or an error that names the setting.
    pub fn validate(self, name: &str, value: &str) -> Result<String, DetailedRejection> {
        self.normalize(value)
            .ok_or_else(|| self.reject(name, value))
    }

    /// Truncates the value, which is client input and may be as long as a frame.
    pub(super) fn reject(self, name: &str, value: &str) -> DetailedRejection {
        let reason = format!("is \"{value:.100}\" but must be {}", self.requirement());
        invalid(name, &reason)
    }

    fn normalize(self, value: &str) -> Option<String> {
        if value.len() > SETTING_VALUE_BYTES_MAX {
            return None;
        }
        let value = value.trim();
        match self {
            Flag if value.eq_ignore_ascii_case("true") => Some("true".into()),
            Flag | Disabled(_) => value.eq_ignore_ascii_case("false").then(|| "false".into()),
            EnabledFlag => Flag.normalize(value),
            LogFilter => normalize_log_filter(value),
            Choice(names) => names.contains(&value).then(|| value.into()),
            Integer { min, max, default } => {
                let number: i64 = value.parse().ok()?;
                ((min..=max).contains(&number) || number == default).then(|| number.to_string())
            }
            TopicName if crate::topic_name::is_reserved(value) => None,
            TopicName => {
                (value.is_empty() || check_topic_name(value).is_ok()).then(|| value.into())
            }
            TopicId => (value.is_empty() || parse_hex::<16>(value).is_some())
                .then(|| value.to_ascii_lowercase()),
            Text(_) | Zone => (value.len() <= crate::STRING_BYTES_MAX).then(|| value.into()),
            StartPosition => super::group::StartPosition::from_text(value).map(|_| value.into()),
            Ratio => {
                let ratio: f64 = value.parse().ok()?;
                (0.0..=1.0).contains(&ratio).then(|| format!("{ratio:?}"))
            }
            Policies if value.is_empty() => Some(String::new()),
            Policies => {
                let mut policies = Vec::new();
                for policy in value.split(',').map(str::trim) {
                    if !matches!(policy, "compact" | "delete") {
                        return None;
                    } else if !policies.contains(&policy) {
                        policies.push(policy);
                    }
                }
                Some(policies.join(","))
            }
            Replicas => {
                let is_id = |id: &str| id.parse::<u32>().is_ok();
                let is_pair = |pair: &&str| {
                    pair.split_once(':')
                        .is_some_and(|(partition, broker)| is_id(partition) && is_id(broker))
                };
                let pairs: Vec<&str> = list_items(value).collect();
                (value == "*" || pairs.iter().all(is_pair)).then(|| pairs.join(","))
            }
        }
    }

    /// Completes the error message "... must be".
    fn requirement(self) -> String {
        match self {
            Flag | EnabledFlag => "true or false".into(),
            LogFilter => format!(
                "a level ({}) or a list such as info,openraft=warn of at most {STRING_BYTES_MAX} bytes",
                LOG_LEVELS.join(", ")
            ),
            Disabled(reason) => format!("false ({reason})"),
            Choice(names) => names.join(" or "),
            Integer { min, max, default } => {
                format!("an integer from {min} to {max} (default: {default})")
            }
            TopicId => "the id of a topic as 32 hexadecimal digits, or empty".into(),
            TopicName => "the name of a topic that is not internal".into(),
            StartPosition => {
                "latest, earliest or an ISO 8601 duration such as by_duration:PT1H".into()
            }
            Text(_) => format!("at most {STRING_BYTES_MAX} bytes long"),
            Zone => "the name of a zone, or empty".into(),
            Ratio => "a number from 0 to 1".into(),
            Policies => "delete, compact, both separated by a comma, or empty".into(),
            Replicas => format!(
                "* or a list of partition:broker pairs of at most {SETTING_VALUE_BYTES_MAX} bytes"
            ),
        }
    }
}

fn normalize_log_filter(filter: &str) -> Option<String> {
    let is_module_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"_:".contains(&byte);
    let is_valid = |directive: &&str| match directive.split_once('=') {
        Some((module, level)) => {
            !module.is_empty() && module.bytes().all(is_module_byte) && LOG_LEVELS.contains(&level)
        }
        None => LOG_LEVELS.contains(directive),
    };
    let filter = filter.to_ascii_lowercase();
    let directives: Vec<&str> = list_items(&filter).collect();
    (filter.len() <= STRING_BYTES_MAX && !directives.is_empty() && directives.iter().all(is_valid))
        .then(|| directives.join(","))
}

/// The non-empty items of a comma-separated list.
pub(super) fn list_items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}
