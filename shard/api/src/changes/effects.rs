//! What a new value of each setting and quota can give up. The matches have no wildcard, so that a new one does not compile
//! without a declaration.
#![deny(clippy::wildcard_enum_match_arm)]
#![allow(clippy::match_same_arms, reason = "each arm has its own reason")]

use corelog_engine::metadata::{ClusterSetting, GroupSetting, Setting};
use corelog_engine::tenant::Quota;

/// Selects what a preview compares and counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    None,
    /// Which messages are kept, and whether they wait for groups.
    Retention,
    /// How long compaction spares a replaced record or a tombstone.
    Compaction,
    /// Which messages share groups receive, and in which order.
    Delivery,
    /// Whether the topic still receives the records of another cluster.
    Mirror,
    /// When abandoned groups give way.
    Limit,
}

pub(super) const fn of_topic_setting(setting: Setting) -> Effect {
    use Setting::*;
    match setting {
        CleanupPolicy | RetentionBytes | RetentionMs | RetentionWait | RemoteStorage => {
            Effect::Retention
        }
        DeleteRetentionMs | MinCompactionLagMs => Effect::Compaction,
        Order | AfterLastAttempt | OnGap => Effect::Delivery,
        MirrorSource => Effect::Mirror,
        // These apply only to later publishes. The controller refuses a partitioner that would move checked keys.
        Durability
        | MinInsyncReplicas
        | Partitioner
        | MaxMessageBytes
        | MaxDecompressedBytes
        | InlineMaxBytes
        | TimestampType
        | TimestampAfterMaxMs
        | TimestampBeforeMaxMs
        | CompressionType
        | GzipLevel
        | ZstdLevel
        | DeduplicationWindowMs => Effect::None,
        // A message may become a dead letter sooner, which keeps it.
        RetryMaxAttempts
        | RetryBackoffMs
        | RetryBackoffMaxMs
        | RetryDeadlineMs
        | LeaseMaxMs
        | DeadLettersPerMinuteMax
        | OutageMaxMs => Effect::None,
        // These decide where messages are stored, and when the other settings are applied.
        SegmentBytes
        | SegmentMs
        | SegmentJitterMs
        | MaxCompactionLagMs
        | MinCleanableDirtyRatio
        | LocalRetentionBytes
        | LocalRetentionMs
        | RemoteCopyDisable
        | RemoteDeleteOnDisable
        | LeaderZone
        | FollowerThrottledReplicas
        | LeaderThrottledReplicas => Effect::None,
        // These have no effect.
        Lz4Level | DeadMessageQueue | FileDeleteDelayMs | FlushMessages | FlushMs
        | IndexIntervalBytes | Preallocate | RemoteCopyLagBytes | RemoteCopyLagMs
        | SegmentIndexBytes | UncleanElection => Effect::None,
    }
}

pub(super) const fn of_group_setting(setting: GroupSetting) -> Effect {
    use GroupSetting::*;
    match setting {
        RetentionWait => Effect::Retention,
        IsolationLevel | Order => Effect::Delivery,
        // A message may become a dead letter sooner, and the dead letters in the former topic stay redrivable.
        RetryMaxAttempts
        | DeliveryCountLimit
        | RetryBackoffMs
        | RetryBackoffMaxMs
        | RetryDeadlineMs
        | LeaseMaxMs
        | RecordLockDurationMs
        | DeadLettersPerMinuteMax
        | OutageMaxMs
        | DeadLetterTopic
        | KafkaDeadLetterTopic => Effect::None,
        // These decide when and to whom messages are delivered, and where a later subscription starts.
        Paused
        | RunMaxLength
        | AutoOffsetReset
        | ConsumerHeartbeatIntervalMs
        | ConsumerSessionTimeoutMs
        | ShareHeartbeatIntervalMs
        | ShareSessionTimeoutMs => Effect::None,
        // These have no effect.
        ConsumerAssignmentIntervalMs
        | ConsumerAssignorOffload
        | DeadLetterCopyRecord
        | ShareAssignmentIntervalMs
        | ShareAssignorOffload
        | RecordLocksMax
        | RenewAcknowledge
        | StreamsRecoveryLag
        | StreamsAssignmentIntervalMs
        | StreamsAssignor
        | StreamsAssignorOffload
        | StreamsHeartbeatIntervalMs
        | StreamsRebalanceDelayMs
        | StreamsStandbyReplicas
        | StreamsWarmupReplicas
        | StreamsRackTags
        | StreamsSessionTimeoutMs
        | StreamsTaskOffsetIntervalMs => Effect::None,
    }
}

pub(super) const fn of_cluster_setting(setting: ClusterSetting) -> Effect {
    use ClusterSetting::*;
    match setting {
        GroupsPerCoreMax | OffsetsPerGroupMax => Effect::Limit,
        // A topic keeps the defaults with which it was created.
        AutoCreateTopics
        | DefaultPartitions
        | DefaultReplicationFactor
        | DefaultRetentionMs
        | DefaultRetentionBytes
        | DefaultSegmentBytes
        | DefaultSegmentMs
        | DefaultMaxMessageBytes
        | DefaultTimestampType
        | DefaultMinInsyncReplicas
        | DefaultCompressionType => Effect::None,
        // These only refuse what would exceed them.
        TopicsMax
        | PartitionsPerTopicMax
        | PartitionsPerBrokerMax
        | MetadataBytesMax
        | MembersPerGroupMax => Effect::None,
        // These concern the requests in flight, and objects to which no message refers.
        GroupSessionTimeoutMs
        | ControlLeaseMs
        | ProducerHorizonMs
        | ObjectUrlTtlMs
        | ObjectGraceMs
        | ObjectSweepIntervalMs => Effect::None,
        // These decide where replicas and leaders are, and how fast background work runs.
        ColocateRetryLogs
        | BalanceReplicas
        | ReplicaCopyRate
        | ReplicaReplacementDelayMs
        | CoordinatorZone
        | ControllerVoters
        | DemoteSickBrokers
        | DemotionRecoveryMs
        | RemoteUploadRate
        | CompactionRate
        | ScrubRate
        | ScrubIntervalMs
        | LeaderThrottledRate
        | FollowerThrottledRate
        | LogDirThrottledRate
        | LogLevel => Effect::None,
    }
}

pub(super) const fn of_quota(quota: Quota) -> Effect {
    use Quota::*;
    match quota {
        StoredBytes | TieredBytes | PayloadBytes => Effect::Limit,
        // These only delay or refuse requests.
        IngressMessagesPerS | IngressBytesPerS | EgressBytesPerS | RequestCpuPercent
        | ProducerIdsPerS | BurstMs | Partitions | Groups | Connections | InFlightRequests
        | UploadBytesPerS | DownloadBytesPerS => Effect::None,
    }
}
