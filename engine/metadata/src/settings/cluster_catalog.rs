//! The name, valid values, default and description of every cluster setting.
//!
//! A setting that `corelog serve` also has uses the same key and default. Values are validated when a record is applied, so a
//! new setting or a wider range requires a new feature level.

use corelog_base::limits::{
    BROKER_PARTITIONS_MAX, GROUP_MEMBERS_MAX, GROUPS_PER_CORE_MAX, METADATA_BYTES_MAX,
    TOPIC_PARTITIONS_MAX, TOPICS_MAX,
};

use super::catalog::{INT_MAX, int, long, settings};
use super::{Domain, GroupSetting, Setting};
use crate::REPLICAS_MAX;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
const YEAR_MS: i64 = 365 * DAY_MS;

settings! {
    /// A setting that is stored in the metadata and takes effect without a restart.
    ClusterSetting:
    AutoCreateTopics, "auto_create_topics", Domain::EnabledFlag,
        "Whether a topic is created when a client first refers to it.";
    DefaultPartitions, "default_partitions", int(1, TOPIC_PARTITIONS_MAX as i64, 1),
        "Partitions of a new topic.";
    DefaultReplicationFactor, "default_replication_factor", int(1, REPLICAS_MAX as i64, -1),
        "Replicas of each partition of a new topic; -1 for one per zone, or one per broker in a single zone, up to three.";
    DefaultRetentionMs, "default_retention_ms", Setting::RetentionMs.domain(),
        "retention.ms of a new topic; -1 for no limit.";
    DefaultRetentionBytes, "default_retention_bytes", long(-1, -1),
        "retention.bytes of a new topic; -1 for no limit.";
    DefaultSegmentBytes, "default_segment_bytes", Setting::SegmentBytes.domain(),
        "segment.bytes of a new topic.";
    DefaultSegmentMs, "default_segment_ms", Setting::SegmentMs.domain(),
        "segment.ms of a new topic.";
    DefaultMaxMessageBytes, "default_max_message_bytes", Setting::MaxMessageBytes.domain(),
        "max.message.bytes of a new topic.";
    DefaultTimestampType, "default_timestamp_type", Setting::TimestampType.domain(),
        "message.timestamp.type of a new topic.";
    DefaultMinInsyncReplicas, "default_min_insync_replicas", Setting::MinInsyncReplicas.domain(),
        "min.insync.replicas of a new topic.";
    DefaultCompressionType, "default_compression_type", Setting::CompressionType.domain(),
        "compression.type of a new topic.";
    TopicsMax, "topics_max", int(0, INT_MAX, TOPICS_MAX as i64),
        "Maximum number of topics in the cluster.";
    PartitionsPerTopicMax, "partitions_per_topic_max", int(1, TOPIC_PARTITIONS_MAX as i64, TOPIC_PARTITIONS_MAX as i64),
        "Maximum partitions of one topic.";
    PartitionsPerBrokerMax, "partitions_per_broker_max", int(1, INT_MAX, BROKER_PARTITIONS_MAX as i64),
        "Maximum partition replicas on one broker. A tenth is reserved for dead letters and repairs.";
    MetadataBytesMax, "metadata_bytes_max", int(64 << 10, METADATA_BYTES_MAX as i64, METADATA_BYTES_MAX as i64),
        "Size of the metadata in bytes above which no topics, partitions or subscriptions are added.";
    GroupsPerCoreMax, "groups_per_core_max", int(1, INT_MAX, GROUPS_PER_CORE_MAX as i64),
        "Maximum groups that one core coordinates.";
    MembersPerGroupMax, "members_per_group_max", int(1, INT_MAX, GROUP_MEMBERS_MAX as i64),
        "Maximum members of one group.";
    OffsetsPerGroupMax, "offsets_per_group_max", int(1, INT_MAX, 100_000),
        "Maximum partitions for which one group stores committed offsets.";
    GroupSessionTimeoutMs, "group_session_timeout_ms", GroupSetting::ConsumerSessionTimeoutMs.domain(),
        "Milliseconds that a KIP-848 consumer or a share consumer stays in its group without a heartbeat.";
    ColocateRetryLogs, "colocate_retry_logs", Domain::EnabledFlag,
        "Whether the retry logs of share groups are kept on the leader and core of their source partitions.";
    BalanceReplicas, "balance_replicas", Domain::EnabledFlag,
        "Whether replicas move automatically to even out cores, drives and brokers.";
    ReplicaCopyRate, "replica_copy_bytes_per_s", long(1, 256 << 20),
        "Bytes per second at which each broker sends, and at which it receives, the logs of replicas that move or are added.";
    ReplicaReplacementDelayMs, "replica_replacement_delay_ms", int(10_000, YEAR_MS, 30 * MINUTE_MS),
        "Milliseconds for which a broker must be down before other brokers replace its replicas.";
    CoordinatorZone, "coordinator_zone", Domain::Zone,
        "The zone that coordinates groups and transactions whenever it can. If empty, coordinators are spread over all zones.";
    ControllerVoters, "controller_voters", Domain::Choice(&["3", "5"]),
        "Brokers that vote in the controller quorum. Three tolerate the failure of one, and five of two.";
    DemoteSickBrokers, "demote_sick_brokers", Domain::EnabledFlag,
        "Whether leaders move away from a broker with a hung or slow disk, stalling cores or a lossy network.";
    DemotionRecoveryMs, "demotion_recovery_ms", int(1_000, DAY_MS, 30_000),
        "Milliseconds for which a demoted broker must be healthy before it leads again. Each relapse doubles it, up to 32 times this value.";
    ControlLeaseMs, "control_lease_ms", int(10_000, YEAR_MS, 10 * MINUTE_MS),
        "Milliseconds for which a leader accepts publishes without contact with the controller.";
    ProducerHorizonMs, "producer_horizon_ms", int(1_000, 7 * DAY_MS, 15 * MINUTE_MS),
        "Milliseconds after its last append for which the retries of an idempotent producer are always deduplicated.";
    ObjectUrlTtlMs, "object_url_ttl_ms", int(100, 7 * DAY_MS, 15 * MINUTE_MS),
        "Lifetime of upload sessions and of upload and download URLs, in milliseconds.";
    ObjectGraceMs, "object_grace_ms", int(100, YEAR_MS, 60 * MINUTE_MS),
        "Milliseconds for which a large payload is kept after its last reference. Must exceed object_url_ttl_ms.";
    ObjectSweepIntervalMs, "object_sweep_interval_ms", int(100, YEAR_MS, DAY_MS),
        "Milliseconds between the listings of the store that delete orphaned objects. Applies after the next listing.";
    RemoteUploadRate, "remote_upload_bytes_per_s_per_core", long(0, 0),
        "Bytes per second at which each core uploads segments; 0 for no limit.";
    CompactionRate, "compaction_bytes_per_s_per_core", long(0, 128 << 20),
        "Bytes per second that each core reads, examines and writes for compaction; 0 for no limit.";
    ScrubRate, "scrub_bytes_per_s_per_core", long(0, 4 << 20),
        "Bytes per second at which each core checks closed segments for corruption; 0 disables the checks.";
    ScrubIntervalMs, "scrub_interval_ms", int(100, YEAR_MS, DAY_MS),
        "Minimum milliseconds between the starts of two passes over the closed segments.";
    LeaderThrottledRate, "leader.replication.throttled.rate", long(1, i64::MAX),
        "Bytes per second at which a broker sends copies of throttled replicas (KIP-73).";
    FollowerThrottledRate, "follower.replication.throttled.rate", long(1, i64::MAX),
        "Bytes per second at which a broker receives copies of throttled replicas (KIP-73).";
    LogDirThrottledRate, "replica.alter.log.dirs.io.max.bytes.per.second", long(1, i64::MAX),
        "Bytes per second at which a broker copies closed segments to each of its drives (KIP-113).";
    LogLevel, "log_level", Domain::LogFilter,
        "The log filter, such as debug or info,openraft=warn. It replaces CORELOG_LOG.";
}

impl ClusterSetting {
    /// Whether a broker can have its own value. All other settings are equal on all brokers.
    pub const fn is_per_broker(self) -> bool {
        matches!(
            self,
            Self::RemoteUploadRate
                | Self::CompactionRate
                | Self::ScrubRate
                | Self::ScrubIntervalMs
                | Self::ReplicaCopyRate
                | Self::LeaderThrottledRate
                | Self::FollowerThrottledRate
                | Self::LogDirThrottledRate
                | Self::LogLevel
        )
    }

    /// The name in the Kafka API: that of Kafka's equivalent broker setting, or otherwise the key.
    pub const fn kafka_name(self) -> &'static str {
        match self {
            Self::AutoCreateTopics => "auto.create.topics.enable",
            Self::DefaultPartitions => "num.partitions",
            Self::DefaultReplicationFactor => "default.replication.factor",
            Self::DefaultRetentionMs => "log.retention.ms",
            Self::DefaultRetentionBytes => "log.retention.bytes",
            Self::DefaultSegmentBytes => "log.segment.bytes",
            Self::DefaultSegmentMs => "log.roll.ms",
            Self::DefaultMaxMessageBytes => "message.max.bytes",
            Self::DefaultTimestampType => "log.message.timestamp.type",
            Self::DefaultMinInsyncReplicas => "min.insync.replicas",
            Self::DefaultCompressionType => "compression.type",
            Self::MembersPerGroupMax => "group.max.size",
            Self::GroupSessionTimeoutMs => "group.consumer.session.timeout.ms",
            _ => self.name(),
        }
    }

    /// The topic setting whose default this is.
    pub const fn topic_setting(self) -> Option<Setting> {
        Some(match self {
            Self::DefaultRetentionMs => Setting::RetentionMs,
            Self::DefaultRetentionBytes => Setting::RetentionBytes,
            Self::DefaultSegmentBytes => Setting::SegmentBytes,
            Self::DefaultSegmentMs => Setting::SegmentMs,
            Self::DefaultMaxMessageBytes => Setting::MaxMessageBytes,
            Self::DefaultTimestampType => Setting::TimestampType,
            Self::DefaultMinInsyncReplicas => Setting::MinInsyncReplicas,
            Self::DefaultCompressionType => Setting::CompressionType,
            _ => return None,
        })
    }
}
