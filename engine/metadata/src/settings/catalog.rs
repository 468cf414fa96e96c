//! The name, valid values, default and description of every topic setting.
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

use corelog_base::limits::{
    BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, DELAY_MS_MAX, LEASE_MS, SEGMENT_BYTES_DEFAULT,
    SETTING_VALUE_BYTES_MAX, TIMESTAMP_AHEAD_MS_DEFAULT,
};
use corelog_batch::payload::parse_hex;

use self::Domain::{
    Choice, Disabled, EnabledFlag, Flag, Integer, LogFilter, Policies, Ratio, Replicas,
    StartPosition, Text, TopicId, TopicName, Zone,
};
use super::group::start_position;
use super::{
    NEW_TOPIC_RETENTION_MS, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SEGMENT_MS_DEFAULT, SettingKind,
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
    /// The id of a topic, as 32 hexadecimal digits; empty by default.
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

macro_rules! settings {
    ($(#[$doc:meta])* $type:ident: $($variant:ident, $name:expr, $domain:expr, $text:literal;)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $type {
            $(#[doc = $text] $variant,)*
        }

        impl $type {
            /// All settings.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The configuration key.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The setting with the given key.
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|setting| setting.name() == name)
            }

            /// The type reported by DescribeConfigs.
            pub const fn kind(self) -> super::SettingKind {
                self.domain().kind()
            }

            /// The valid values.
            pub const fn domain(self) -> Domain {
                match self { $(Self::$variant => $domain,)* }
            }

            /// The description shown to administrators.
            pub const fn documentation(self) -> &'static str {
                match self { $(Self::$variant => $text.trim_ascii_start(),)* }
            }
        }
    };
}

pub(super) use settings;

settings! {
    /// A topic setting.
    Setting:
    CleanupPolicy, "cleanup.policy", Policies,
        "delete applies the retention settings, and compact keeps the latest record of each key. A topic can have both; an empty list keeps all records.";
    Durability, "corelog.durability", Choice(&["one-disk", "two-brokers", "two-zones"]),
        "Where an acknowledged record is stored: one-disk (one broker), two-brokers or two-zones. Defaults to the strongest that the replicas allow.";
    Order, "corelog.order", Choice(&["none", "version", "key", "partition"]),
        "Which messages wait for a failed one in a share group: none, those of its key, or all of its partition. With version, none wait and each carries a version. Any value but none keeps the order of each key when partitions are added.";
    Partitioner, "corelog.partitioner", Choice(&["murmur2", "crc32", "fnv1a", "auto", "client", "routed"]),
        "Maps keys to partitions: murmur2 (Java), crc32 (librdkafka), fnv1a (sarama), auto (whichever of these the producers use), client (unchecked) or routed (movable slots, fixed at creation). Defaults to auto with an order or version contract.";
    MaxMessageBytes, "max.message.bytes", int(0, BATCH_BYTES_MAX as i64, BATCH_BYTES_DEFAULT as i64),
        "Largest record batch in bytes, after compression. At most 32 MiB.";
    TimestampType, "message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]),
        "CreateTime keeps the producer's timestamps; LogAppendTime replaces them with the broker's.";
    RetentionBytes, "retention.bytes", long(i64::MIN, -1),
        "Partition size in bytes above which the oldest segments are deleted; -1 for no limit.";
    RetentionMs, "retention.ms", long(-1, NEW_TOPIC_RETENTION_MS as i64),
        "Age in milliseconds, by append time, at which segments are deleted; -1 for no limit.";
    SegmentBytes, "segment.bytes", int(SEGMENT_BYTES_MIN as i64, SEGMENT_BYTES_MAX as i64, SEGMENT_BYTES_DEFAULT as i64),
        "Size in bytes at which a segment rolls. A larger batch gets its own segment.";
    SegmentMs, "segment.ms", long(1, SEGMENT_MS_DEFAULT as i64),
        "Age in milliseconds at which a segment rolls.";
    GzipLevel, "compression.gzip.level", int(1, 9, -1),
        "Level at which the broker compresses with gzip: 1 to 9, or -1 for level 6.";
    Lz4Level, "compression.lz4.level", int(1, 17, 9),
        "No effect: the broker's LZ4 encoder has one level.";
    CompressionType, "compression.type", Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "Codec of stored batches: uncompressed, gzip, snappy, lz4 or zstd. producer stores batches as they arrive.";
    ZstdLevel, "compression.zstd.level", int(-131_072, 22, 3),
        "Level at which the broker compresses with zstd. Levels 20 to 22 act as 19 to bound memory use.";
    DeleteRetentionMs, "delete.retention.ms", long(0, 86_400_000),
        "Milliseconds for which a compacted topic keeps a tombstone or transaction marker after all replicas have compacted it.";
    DeadMessageQueue, "errors.deadletterqueue.group.enable", Flag,
        "No effect: any topic can be a dead-letter topic.";
    FileDeleteDelayMs, "file.delete.delay.ms", long(0, 60_000),
        "No effect: an expired segment is deleted when its last read completes.";
    FlushMessages, "flush.messages", long(1, i64::MAX),
        "No effect: every batch is synced before it is acknowledged.";
    FlushMs, "flush.ms", long(0, i64::MAX),
        "No effect: every batch is synced before it is acknowledged.";
    FollowerThrottledReplicas, "follower.replication.throttled.replicas", Replicas,
        "New replicas, as partition:broker pairs or *, that are copied at their broker's follower.replication.throttled.rate.";
    IndexIntervalBytes, "index.interval.bytes", int(0, INT_MAX, 4_096),
        "No effect: the index interval is 16 KiB.";
    LeaderThrottledReplicas, "leader.replication.throttled.replicas", Replicas,
        "Leaders, as partition:broker pairs or *, that send copies at their broker's leader.replication.throttled.rate.";
    LocalRetentionBytes, "local.retention.bytes", long(-2, -2),
        "Local size of a tiered partition in bytes above which uploaded segments are deleted locally; -2 for retention.bytes.";
    LocalRetentionMs, "local.retention.ms", long(-2, -2),
        "Age in milliseconds at which uploaded segments of a tiered topic are deleted locally; -2 for retention.ms.";
    MaxCompactionLagMs, "max.compaction.lag.ms", long(1, i64::MAX),
        "Milliseconds after its append at which a record of a compacted topic is due for compaction.";
    MaxDecompressedBytes, "max.decompressed.message.bytes", int(1, INT_MAX - 8, INT_MAX - 8),
        "Largest record of a compressed batch in bytes, after decompression.";
    TimestampAfterMaxMs, "message.timestamp.after.max.ms", long(0, TIMESTAMP_AHEAD_MS_DEFAULT as i64),
        "Milliseconds by which a CreateTime timestamp may be ahead of the broker's clock.";
    TimestampBeforeMaxMs, "message.timestamp.before.max.ms", long(0, i64::MAX),
        "Milliseconds by which a CreateTime timestamp may be behind the broker's clock.";
    MinCleanableDirtyRatio, "min.cleanable.dirty.ratio", Ratio,
        "Fraction of a compacted log that must be uncompacted before compaction starts.";
    MinCompactionLagMs, "min.compaction.lag.ms", long(0, 0),
        "Milliseconds after its append during which a record is not compacted.";
    MinInsyncReplicas, "min.insync.replicas", int(1, INT_MAX, 1),
        "Replicas that must store an acks=all publish, capped at the replication factor. A majority is always required.";
    Preallocate, "preallocate", Flag,
        "No effect: the broker manages preallocation.";
    RemoteCopyLagBytes, "remote.copy.lag.bytes", long(-1, -1),
        "No effect: a segment is uploaded as soon as it is closed and committed.";
    RemoteCopyLagMs, "remote.copy.lag.ms", long(-1, 0),
        "No effect: a segment is uploaded as soon as it is closed and committed.";
    RemoteCopyDisable, "remote.log.copy.disable", Flag,
        "Stops the uploads of a tiered topic. Its remote segments remain readable.";
    RemoteDeleteOnDisable, "remote.log.delete.on.disable", Flag,
        "Permits setting remote.storage.enable to false, which deletes the remote segments.";
    RemoteStorage, "remote.storage.enable", Flag,
        "Copies closed segments to the object store. The retention settings then cover both tiers.";
    SegmentIndexBytes, "segment.index.bytes", int(4, INT_MAX, 10 << 20),
        "No effect: an index grows with its segment.";
    SegmentJitterMs, "segment.jitter.ms", long(0, 0),
        "Each segment rolls up to this many milliseconds before segment.ms, so that partitions roll at different times.";
    UncleanElection, "unclean.leader.election.enable", Disabled("an unclean election can lose acknowledged records; use `corelog cluster unsafe-recover` to accept a loss"),
        "Must be false: only an operator can accept the loss of acknowledged records.";
    AfterLastAttempt, "corelog.after_last_attempt", Choice(&["pause", "continue"]),
        "Whether the messages that wait for a failed one pause until its dead letter is redriven or skipped, or continue. Applies only if corelog.order is key or partition.";
    RetryMaxAttempts, "corelog.retry.max.attempts", int(1, 1_000, 10),
        "Deliveries of a message, including the first, after which it is dead-lettered.";
    RetryBackoffMs, "corelog.retry.backoff.ms", int(0, DELAY_MS_MAX as i64, 1_000),
        "Backoff in milliseconds after the first failure. It doubles with each attempt, and jitter shortens it by up to half.";
    RetryBackoffMaxMs, "corelog.retry.backoff.max.ms", int(0, DELAY_MS_MAX as i64, 300_000),
        "Longest backoff in milliseconds.";
    RetryDeadlineMs, "corelog.retry.deadline.ms", int(1, DELAY_MS_MAX as i64, -1),
        "Milliseconds after its first delivery during which a message may be retried; -1 for no limit.";
    LeaseMaxMs, "corelog.lease.max.ms", int(*LEASE_MS.start() as i64, DELAY_MS_MAX as i64, 12 * 3_600_000),
        "Maximum total duration of a lease in milliseconds, including extensions.";
    DeadLettersPerMinuteMax, "corelog.dead_letter.max.per.minute", int(1, 1_000_000, -1),
        "Dead letters per group, partition and minute at which delivery pauses; -1 for no limit.";
    InlineMaxBytes, "corelog.inline.max.bytes", int(0, BATCH_BYTES_MAX as i64, -1),
        "Payload size in bytes, such as 262144, above which a raw HTTP publish, the command line and the Rust client use the object store. Kafka consumers then receive a reference. -1 keeps every payload in the log, up to max.message.bytes.";
    MirrorSource, "corelog.mirror.source", TopicId,
        "The id of the topic in another cluster that this topic mirrors. If set, the topic rejects publishes. Managed by corelog mirror.";
    LeaderZone, "corelog.leader.zone", Zone,
        "The zone that leads the partitions whenever it has a replica that can. If empty, leaders are spread over all zones.";
    OnGap, "corelog.on_gap", Choice(&["wait", "continue"]),
        "Whether an ordered share group waits for an operator or continues when retention has deleted messages that it had not received.";
    OutageMaxMs, "corelog.outage.max.ms", int(0, DELAY_MS_MAX as i64, 3_600_000),
        "Milliseconds for which a share group backs off while nearly all messages fail, before attempts count again; 0 turns this off.";
    DeduplicationWindowMs, "corelog.deduplication.window.ms", int(0, 7 * 86_400_000, 0),
        "Milliseconds during which a message with the key and the message id of a stored one is acknowledged, but not stored again; 0 turns this off. Requires a corelog.order other than none.";
    RetentionWait, "corelog.retention.wait", EnabledFlag,
        "Whether retention.ms waits for the messages that a group has not finished, and for open dead letters. Defaults to false if the topic sets retention.ms.";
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

    pub(super) fn default_value(self) -> String {
        match self {
            Flag | Disabled(_) => "false".into(),
            EnabledFlag => "true".into(),
            LogFilter => "info".into(),
            Choice(names) => names[0].into(),
            Integer { default, .. } => default.to_string(),
            Ratio => "0.5".into(),
            Policies => "delete".into(),
            Replicas | TopicId | TopicName | Zone => String::new(),
            Text(default) => default.into(),
            StartPosition => "earliest".into(),
        }
    }

    /// The canonical spelling of `value`, or `None` if it is invalid.
    pub(super) fn normalize(self, value: &str) -> Option<String> {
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
            StartPosition => start_position(value, 0).map(|_| value.into()),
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
    pub(super) fn requirement(self) -> String {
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
