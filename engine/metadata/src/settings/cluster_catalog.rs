//! The table of cluster settings. A row has these parts:
//!
//! | part | meaning |
//! | --- | --- |
//! | the comment, on one line | the description in the reference, in `--help` and in both APIs |
//! | `Variant(key: type)` | a field of [`Config`], which `corelog serve` also takes as a TOML key, a flag and a variable |
//! | `Variant("key")` | a setting that only has stored values, which are read from [`ClusterConfig`](super::ClusterConfig) |
//! | `= domain` | the valid values and the default |
//! | `Cluster` or `Broker` | whether the stored value is equal on all brokers, or a broker can have its own |
//! | `kafka "name"` | the name of Kafka's equivalent broker setting, if there is one |
//!
//! Values are validated when a record is applied, so a new setting or a wider range requires a new feature level.

use alloc::string::{String, ToString};

use corelog_base::limits::{METADATA_BYTES_MAX, TOPIC_PARTITIONS_MAX};

use super::catalog::{INT_MAX, int, long};
use super::row::rows;
use super::{Domain, GroupSetting, Setting};
use crate::REPLICAS_MAX;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
const YEAR_MS: i64 = 365 * DAY_MS;

/// The narrowest level at which a value can be stored.
enum Scope {
    Cluster,
    Broker,
}

macro_rules! cluster_settings {
    ($(
        #[doc = $text:literal]
        $variant:ident($($key:literal)? $($field:ident: $type:ty)?) = $domain:expr, $scope:ident $(, kafka $kafka:literal)?;
    )*) => {
        rows! {
            /// A setting that is stored in the metadata and takes effect without a restart.
            ClusterSetting in Config;
            $(#[doc = $text] $variant($(stringify!($field))? $($key)?) = $domain $(, field $field: $type)?;)*
        }

        impl ClusterSetting {
            const fn scope(self) -> Scope {
                match self { $(Self::$variant => Scope::$scope,)* }
            }

            /// The name in the Kafka API: that of Kafka's equivalent broker setting, or otherwise the key.
            pub const fn kafka_name(self) -> &'static str {
                match self {
                    $($(Self::$variant => $kafka,)?)*
                    _ => self.name(),
                }
            }
        }

        /// The cluster settings that a broker can also be started with. [`Config::with_stored`] derives the effective values.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct Config {
            $($(#[doc = $text] pub $field: $type,)?)*
        }

        impl Default for Config {
            fn default() -> Self {
                Self { $($($field: ClusterSetting::$variant.domain().read(None),)?)* }
            }
        }

        impl Config {
            /// The value of `setting` as text, or `None` if it has no field.
            pub fn get(&self, setting: ClusterSetting) -> Option<String> {
                match setting {
                    $($(ClusterSetting::$variant => Some(self.$field.to_string()),)?)*
                    _ => None,
                }
            }

            /// Assigns a normalized value to the field of `setting`, if it has one.
            pub(super) fn assign(&mut self, setting: ClusterSetting, value: &str) {
                match setting {
                    $($(ClusterSetting::$variant => self.$field = setting.domain().read(Some(value)),)?)*
                    _ => {}
                }
            }
        }
    };
}

cluster_settings! {
    /// Whether a topic is created when a Kafka client first refers to it. `corelog dev` turns this on.
    AutoCreateTopics(auto_create_topics: bool) = Domain::Flag, Cluster, kafka "auto.create.topics.enable";
    /// Partitions of a new topic.
    DefaultPartitions(default_partitions: u32) = int(1, TOPIC_PARTITIONS_MAX as i64, 1), Cluster, kafka "num.partitions";
    /// Replicas of each partition of a new topic; -1 for one per zone, or one per broker in a single zone, up to three.
    DefaultReplicationFactor("default_replication_factor") = int(1, REPLICAS_MAX as i64, -1), Cluster, kafka "default.replication.factor";
    /// retention.ms of a new topic; -1 for no limit.
    DefaultRetentionMs("default_retention_ms") = Setting::RetentionMs.domain(), Cluster, kafka "log.retention.ms";
    /// retention.bytes of a new topic; -1 for no limit.
    DefaultRetentionBytes("default_retention_bytes") = long(-1, -1), Cluster, kafka "log.retention.bytes";
    /// segment.bytes of a new topic.
    DefaultSegmentBytes("default_segment_bytes") = Setting::SegmentBytes.domain(), Cluster, kafka "log.segment.bytes";
    /// segment.ms of a new topic.
    DefaultSegmentMs("default_segment_ms") = Setting::SegmentMs.domain(), Cluster, kafka "log.roll.ms";
    /// max.message.bytes of a new topic.
    DefaultMaxMessageBytes("default_max_message_bytes") = Setting::MaxMessageBytes.domain(), Cluster, kafka "message.max.bytes";
    /// message.timestamp.type of a new topic.
    DefaultTimestampType("default_timestamp_type") = Setting::TimestampType.domain(), Cluster, kafka "log.message.timestamp.type";
    /// min.insync.replicas of a new topic.
    DefaultMinInsyncReplicas("default_min_insync_replicas") = Setting::MinInsyncReplicas.domain(), Cluster, kafka "min.insync.replicas";
    /// compression.type of a new topic.
    DefaultCompressionType("default_compression_type") = Setting::CompressionType.domain(), Cluster, kafka "compression.type";
    /// Maximum number of topics in the cluster.
    TopicsMax(topics_max: u32) = int(0, INT_MAX, 100_000), Cluster;
    /// Maximum partitions of one topic.
    PartitionsPerTopicMax(partitions_per_topic_max: u32) = int(1, TOPIC_PARTITIONS_MAX as i64, TOPIC_PARTITIONS_MAX as i64), Cluster;
    /// Maximum partition replicas on one broker, including those for group offsets. A tenth is reserved for dead letters and repairs. A broker with 12,000 replicas per core also gets no new replicated partitions.
    PartitionsPerBrokerMax(partitions_per_broker_max: u32) = int(1, INT_MAX, 100_000), Cluster;
    /// Size of the metadata in bytes above which no topics, partitions or subscriptions are added.
    MetadataBytesMax(metadata_bytes_max: usize) = int(64 << 10, METADATA_BYTES_MAX as i64, METADATA_BYTES_MAX as i64), Cluster;
    /// Maximum groups that one core coordinates.
    GroupsPerCoreMax(groups_per_core_max: usize) = int(1, INT_MAX, 100_000), Cluster;
    /// Maximum members of one group.
    MembersPerGroupMax(members_per_group_max: usize) = int(1, INT_MAX, 10_000), Cluster, kafka "group.max.size";
    /// Maximum partitions for which one group stores committed offsets.
    OffsetsPerGroupMax(offsets_per_group_max: usize) = int(1, INT_MAX, 100_000), Cluster;
    /// Milliseconds that a KIP-848 consumer or a share consumer stays in its group without a heartbeat.
    GroupSessionTimeoutMs(group_session_timeout_ms: u32) = GroupSetting::ConsumerSessionTimeoutMs.domain(), Cluster, kafka "group.consumer.session.timeout.ms";
    /// Whether the retry logs of share groups are kept on the leader and core of their source partitions.
    ColocateRetryLogs(colocate_retry_logs: bool) = Domain::EnabledFlag, Cluster;
    /// Whether replicas move automatically to even out cores, drives and brokers.
    BalanceReplicas(balance_replicas: bool) = Domain::EnabledFlag, Cluster;
    /// Bytes per second at which each broker sends, and at which it receives, the logs of replicas that move or are added.
    ReplicaCopyRate("replica_copy_bytes_per_s") = long(1, 256 << 20), Broker;
    /// Milliseconds for which a broker must be down before other brokers replace its replicas.
    ReplicaReplacementDelayMs(replica_replacement_delay_ms: u64) = int(10_000, YEAR_MS, 30 * MINUTE_MS), Cluster;
    /// The zone that coordinates groups and transactions whenever it can. If empty, coordinators are spread over all zones.
    CoordinatorZone("coordinator_zone") = Domain::Zone, Cluster;
    /// Brokers that vote in the controller quorum. Three tolerate the failure of one, and five of two.
    ControllerVoters("controller_voters") = Domain::Choice(&["3", "5"]), Cluster;
    /// Whether leaders move away from a broker with a hung or slow disk, stalling cores or a lossy network.
    DemoteSickBrokers("demote_sick_brokers") = Domain::EnabledFlag, Cluster;
    /// Milliseconds for which a demoted broker must be healthy before it leads again. Each relapse doubles it, up to 32 times this value.
    DemotionRecoveryMs(demotion_recovery_ms: u64) = int(1_000, DAY_MS, 30_000), Cluster;
    /// Milliseconds for which a leader accepts publishes without contact with the controller. Has no effect on a standalone broker.
    ControlLeaseMs(control_lease_ms: u64) = int(10_000, YEAR_MS, 10 * MINUTE_MS), Cluster;
    /// Milliseconds after its last append for which the retries of an idempotent producer are always deduplicated.
    ProducerHorizonMs(producer_horizon_ms: u64) = int(1_000, 7 * DAY_MS, 15 * MINUTE_MS), Cluster;
    // S3 rejects presigned URLs with a lifetime above seven days.
    /// Lifetime of upload sessions and of upload and download URLs, in milliseconds.
    ObjectUrlTtlMs(object_url_ttl_ms: u64) = int(100, 7 * DAY_MS, 15 * MINUTE_MS), Cluster;
    /// Milliseconds for which a large payload is kept after its last reference. Must exceed object_url_ttl_ms.
    ObjectGraceMs(object_grace_ms: u64) = int(100, YEAR_MS, 60 * MINUTE_MS), Cluster;
    /// Milliseconds between the listings of the store that delete orphaned objects. Applies after the next listing.
    ObjectSweepIntervalMs(object_sweep_interval_ms: u64) = int(100, YEAR_MS, DAY_MS), Cluster;
    /// Bytes per second at which each core uploads segments; 0 for no limit.
    RemoteUploadRate(remote_upload_bytes_per_s_per_core: u64) = long(0, 0), Broker;
    /// Bytes per second that each core reads, examines and writes for compaction; 0 for no limit.
    CompactionRate(compaction_bytes_per_s_per_core: u64) = long(0, 128 << 20), Broker;
    /// Bytes per second at which each core checks closed segments for corruption; 0 disables the checks.
    ScrubRate(scrub_bytes_per_s_per_core: u64) = long(0, 4 << 20), Broker;
    /// Minimum milliseconds between the starts of two passes over the closed segments.
    ScrubIntervalMs(scrub_interval_ms: u64) = int(100, YEAR_MS, DAY_MS), Broker;
    /// Bytes per second at which a broker sends copies of throttled replicas (KIP-73).
    LeaderThrottledRate("leader.replication.throttled.rate") = long(1, i64::MAX), Broker;
    /// Bytes per second at which a broker receives copies of throttled replicas (KIP-73).
    FollowerThrottledRate("follower.replication.throttled.rate") = long(1, i64::MAX), Broker;
    /// Bytes per second at which a broker copies closed segments to each of its drives (KIP-113).
    LogDirThrottledRate("replica.alter.log.dirs.io.max.bytes.per.second") = long(1, i64::MAX), Broker;
    /// The log filter, such as debug or info,openraft=warn. It replaces CORELOG_LOG.
    LogLevel("log_level") = Domain::LogFilter, Broker;
}

impl ClusterSetting {
    /// Whether a broker can have its own value. All other settings are equal on all brokers.
    pub const fn is_per_broker(self) -> bool {
        matches!(self.scope(), Scope::Broker)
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
