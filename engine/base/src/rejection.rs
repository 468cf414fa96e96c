//! Expected request errors. Each has one Kafka error code, HTTP status, metric label and retry
//! class.
//!
//! A variant that reports a failed comparison carries the compared values, or `None` if they are
//! unknown. The values are plain numbers, so a rejection is `Copy` and never allocates. The API
//! that reports the error formats them and adds the topic and partition.

mod detailed;
mod values;

use alloc::string::{String, ToString};
use core::fmt;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::partitioner::PartitionerConflict;

pub use detailed::DetailedRejection;
pub use values::{
    CommitBound, GroupKind, GroupLimit, OffsetRange, QuotaUse, ReplicaCount, RequiredRole,
    SequenceGap, StaleEpoch, StaleGeneration,
};

/// Whether, and when, the same request may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Not without changing the request.
    Never,
    /// After refreshing metadata or finding the coordinator again.
    AfterRefresh,
    /// After a backoff, unchanged.
    Later,
}

macro_rules! rejections {
    ($($(#[$doc:meta])* $name:ident $(($values:ty))?, $code:literal, $status:literal, $label:literal, $retry:ident, $text:literal;)*) => {
        /// An expected error for a request or for part of one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rejection {
            $($(#[$doc])* $name $((Option<$values>))?,)*
        }

        impl Rejection {
            /// All variants, without values, for metrics and reference documentation.
            pub const ALL: &'static [Self] = &[$(Self::$name $((None::<$values>))?,)*];

            /// The index in [`Rejection::ALL`], for arrays of counters. It does not depend on the values.
            pub const fn index(self) -> usize {
                enum Index { $($name,)* }
                match self { $(Self::$name { .. } => Index::$name as usize,)* }
            }

            /// The error message with the values, if the rejection has any.
            pub fn detail(self) -> Option<String> {
                match self {
                    $($(Self::$name(Some(values)) => Some(<$values>::to_string(&values)),)?)*
                    _ => None,
                }
            }

            fn encode_values<W: encode::Write>(self, encoder: &mut Encoder<W>) -> Result<(), encode::Error<W::Error>> {
                match self {
                    $($(Self::$name(values) => encoder.encode::<Option<$values>>(values)?.ok(),)?)*
                    _ => encoder.null()?.ok(),
                }
            }

            fn decode_values(self, decoder: &mut Decoder<'_>) -> Result<Self, decode::Error> {
                match self {
                    $($(Self::$name(_) => decoder.decode::<Option<$values>>().map(Self::$name),)?)*
                    _ => decoder.skip().map(|()| self),
                }
            }

            /// The Kafka error code.
            pub const fn kafka_code(self) -> i16 {
                match self { $(Self::$name { .. } => $code,)* }
            }

            /// The HTTP status.
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$name { .. } => $status,)* }
            }

            /// The metric label, and the `type` of an HTTP error body.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$name { .. } => $label,)* }
            }

            /// The retry class.
            pub const fn retry(self) -> Retry {
                match self { $(Self::$name { .. } => Retry::$retry,)* }
            }

            /// A one-sentence description of the error and its remedy.
            pub const fn text(self) -> &'static str {
                match self { $(Self::$name { .. } => $text,)* }
            }
        }
    };
}

rejections! {
    /// The offset is below the log start offset or past the end of the log.
    OffsetOutOfRange(OffsetRange), 1, 416, "offset_out_of_range", Never, "the offset is outside the partition's retained range; reset to a valid offset";
    /// A batch has an invalid checksum or structure.
    CorruptMessage, 2, 400, "corrupt_message", Never, "the batch has an invalid checksum or length";
    /// No such topic or partition.
    UnknownTopicOrPartition, 3, 404, "unknown_topic_or_partition", AfterRefresh, "no such topic or partition; create it, or refresh metadata";
    /// This replica is not, or not yet, the partition leader.
    NotLeader, 6, 503, "not_leader_or_follower", AfterRefresh, "this broker is not the partition leader; refresh metadata and retry";
    /// The request timed out, and its outcome is unknown.
    RequestTimedOut, 7, 504, "request_timed_out", Later, "the request timed out; a publish may or may not have been stored";
    /// A batch or record exceeds the size limit.
    MessageTooLarge, 10, 413, "message_too_large", Never, "the batch exceeds the topic's max.message.bytes; raise that, or set corelog.inline.max.bytes on the topic so that larger payloads go to the object store (not from Kafka producers, or in JSON)";
    /// The metadata of a committed offset exceeds the size limit.
    OffsetMetadataTooLarge, 12, 413, "offset_metadata_too_large", Never, "the metadata of a committed offset exceeds 4096 bytes, or that of all offsets of the group exceeds 16 MiB; commit less metadata";
    /// The coordinator is still replaying its log.
    CoordinatorLoading, 14, 503, "coordinator_load_in_progress", Later, "the group's coordinator is loading; try again shortly";
    /// The coordinator is temporarily unavailable.
    CoordinatorUnavailable, 15, 503, "coordinator_not_available", AfterRefresh, "the group's coordinator is not available; try again shortly";
    /// Another core or broker coordinates this group.
    NotCoordinator, 16, 503, "not_coordinator", AfterRefresh, "this broker is not the group's coordinator; look up the coordinator again";
    /// The topic name is invalid, or the request would modify an internal topic.
    InvalidTopic, 17, 400, "invalid_topic", Never, "a topic name must be 1 to 249 characters from a-z A-Z 0-9 . _ - and not . or ..; internal \
     topics are read-only";
    /// The request exceeds a size limit.
    RecordListTooLarge, 18, 413, "record_list_too_large", Never, "the request exceeds the batch limit or the broker's memory_bytes_per_core; send smaller \
     requests";
    /// The partition has fewer in-sync replicas than the topic requires.
    NotEnoughReplicas(ReplicaCount), 19, 503, "not_enough_replicas", Later, "the partition has too few in-sync replicas for the topic's min.insync.replicas or corelog.durability; retry when replicas have caught up";
    /// The records were appended locally, but the leader changed or a replica fell out of sync
    /// before they were sufficiently replicated.
    NotEnoughReplicasAfterAppend, 20, 503, "not_enough_replicas_after_append", Later, "the partition's leader changed or a replica fell out of sync before enough replicas had \
     the records; they may or may not be stored";
    /// An acks value other than -1, 0 and 1.
    InvalidRequiredAcks, 21, 400, "invalid_required_acks", Never, "acks must be -1 (all), 0 or 1";
    /// The member's generation is not the current one.
    IllegalGeneration(StaleGeneration), 22, 409, "illegal_generation", Never, "the generation is not the group's current generation; rejoin the group";
    /// Members of a group share no protocol.
    InconsistentGroupProtocol, 23, 409, "inconsistent_group_protocol", Never, "the member has no protocol in common with the group";
    /// An empty or oversize group id.
    InvalidGroupId, 24, 400, "invalid_group_id", Never, "a group id must be 1 to 1024 bytes long";
    /// The member is not in the group.
    UnknownMember, 25, 404, "unknown_member_id", Never, "the member id is unknown; rejoin the group";
    /// A session timeout outside the limits.
    InvalidSessionTimeout, 26, 400, "invalid_session_timeout", Never, "the session timeout must be between 500 ms and 30 min";
    /// The group is rebalancing.
    RebalanceInProgress, 27, 409, "rebalance_in_progress", Never, "the group is rebalancing; rejoin the group";
    /// The principal is not authorized for this topic operation.
    TopicAuthorizationFailed, 29, 403, "topic_authorization_failed", Never, "the principal is not authorized for this topic operation";
    /// The principal is not authorized to access this group.
    GroupAuthorizationFailed, 30, 403, "group_authorization_failed", Never, "the principal is not authorized to access the group";
    /// The principal is not authorized for this cluster or tenant operation.
    ClusterAuthorizationFailed(RequiredRole), 31, 403, "cluster_authorization_failed", Never, "the principal is not authorized for this cluster or tenant operation";
    /// The broker's users and ACLs may be out of date, or the session was revoked during the request. Kafka clients retry LEADER_NOT_AVAILABLE.
    CredentialsStale, 5, 503, "credentials_stale", AfterRefresh, "the broker cannot confirm the principal's permissions because the credentials have changed or its metadata may be out of date; retry, or use another broker";
    /// A record timestamp is outside the allowed range.
    InvalidTimestamp, 32, 400, "invalid_timestamp", Never, "a record's timestamp is outside the topic's message.timestamp.before.max.ms or message.timestamp.after.max.ms";
    /// The SASL mechanism is not supported.
    UnsupportedSaslMechanism, 33, 400, "unsupported_sasl_mechanism", Never, "the SASL mechanism is not supported";
    /// The request version is not supported.
    UnsupportedVersion, 35, 400, "unsupported_version", Never, "the request version is not supported";
    /// The topic already exists.
    TopicAlreadyExists, 36, 409, "topic_already_exists", Never, "a topic with this name already exists";
    /// A partition count outside the limits.
    InvalidPartitions, 37, 400, "invalid_partitions", Never, "the partition count is out of range";
    /// More replicas than brokers.
    InvalidReplicationFactor, 38, 400, "invalid_replication_factor", Never, "the replication factor must be between 1 and the number of brokers";
    /// The replica assignment is invalid.
    InvalidReplicaAssignment, 39, 400, "invalid_replica_assignment", Never, "the replica assignment contains unknown brokers or omits partitions";
    /// This broker is not the controller.
    NotController, 41, 503, "not_controller", AfterRefresh, "this broker is not the controller; send the request to the current controller";
    /// A configuration key or value is invalid.
    InvalidConfig, 40, 400, "invalid_config", Never, "a configuration key is unknown or its value is invalid";
    /// The request is inconsistent or violates the protocol.
    InvalidRequest, 42, 400, "invalid_request", Never, "the request is inconsistent or violates the protocol";
    /// The message format is not supported.
    UnsupportedForMessageFormat, 43, 400, "unsupported_for_message_format", Never, "only record batch format v2 is supported";
    /// Low disk space or a capacity limit forbids the request.
    PolicyViolation, 44, 507, "policy_violation", Later, "disk space is low or a capacity limit is reached; delete topics or lower their retention limits";
    /// A gap in a producer's sequence.
    OutOfOrderSequence(SequenceGap), 45, 409, "out_of_order_sequence_number", Never, "the producer's sequence number is out of order";
    /// A duplicate that is older than the tracked batches. It is stored, but its offset is unknown.
    DuplicateSequence, 46, 409, "duplicate_sequence_number", Never, "the batch is a duplicate; its original offset is no longer tracked";
    /// An older producer epoch.
    InvalidProducerEpoch(StaleEpoch), 47, 409, "invalid_producer_epoch", Never, "a newer epoch of this producer exists";
    /// The transaction is not in a state that allows the request.
    InvalidTxnState, 48, 409, "invalid_txn_state", Never, "the transaction is not in a state that allows this request; abort it and start a new one";
    /// The producer id does not belong to the transactional id.
    InvalidProducerIdMapping, 49, 409, "invalid_producer_id_mapping", Never, "the transactional id has expired or has another producer id; initialize the producer again";
    /// A transaction timeout is outside the limits.
    InvalidTransactionTimeout, 50, 400, "invalid_transaction_timeout", Never, "the transaction timeout must be between 1 ms and 1 h";
    /// The markers of the previous transaction are still being written.
    ConcurrentTransactions, 51, 503, "concurrent_transactions", Later, "the previous transaction of this id has not reached all its partitions yet; try again shortly";
    /// The principal is not authorized to use the transactional id, or a transactional batch has none.
    TransactionalIdAuthorizationFailed, 53, 403, "transactional_id_authorization_failed", Never, "the principal is not authorized to use the transactional id, or a transactional batch was sent without one";
    /// An open transaction may still change the requested offsets (KIP-447).
    UnstableOffsetCommit, 88, 503, "unstable_offset_commit", Later, "an open transaction has committed offsets for this partition; try again shortly";
    /// No such transactional id.
    TransactionalIdNotFound, 105, 404, "transactional_id_not_found", Never, "no such transactional id";
    /// A coordinator or a partition has reached a limit on transactions.
    TooManyTransactions, 44, 409, "too_many_transactions", Never, "the number of transactional ids, of partitions in a transaction or of aborted transactions in a partition is at its limit; reuse ids, use smaller transactions or lower the retention";
    /// The coordinator has not confirmed a transaction's first write to a partition. Nothing was appended.
    TransactionUnverified, 19, 503, "transaction_unverified", Later, "the transaction's coordinator has not confirmed the write; retry after a backoff";
    /// The log has stopped after a disk error or corruption.
    StorageError, 56, 503, "storage_error", AfterRefresh, "the partition's log is stopped after a disk error or corruption; see the broker's log";
    /// The client's credentials are missing or invalid.
    AuthenticationFailed, 58, 401, "authentication_failed", Never, "authentication failed";
    /// The partition has no state for the producer id.
    UnknownProducer, 59, 409, "unknown_producer_id", Never, "the producer id is unknown; request a new producer id";
    /// The group has members.
    NonEmptyGroup, 68, 409, "non_empty_group", Never, "the group has members, leased messages or an HTTP worker that is fetching; stop its consumers and workers first, and wait until `corelog group describe` lists none, which takes 45 s for an HTTP worker";
    /// No such group.
    GroupIdNotFound, 69, 404, "group_id_not_found", Never, "no such group";
    /// No such fetch session.
    FetchSessionIdNotFound, 70, 404, "fetch_session_id_not_found", AfterRefresh, "no such fetch session";
    /// The fetch session epoch is not the expected one.
    InvalidFetchSessionEpoch, 71, 409, "invalid_fetch_session_epoch", AfterRefresh, "the fetch session epoch is invalid";
    /// The client's leader epoch is older.
    FencedLeaderEpoch, 74, 409, "fenced_leader_epoch", AfterRefresh, "the request's leader epoch is older than the broker's";
    /// The client's leader epoch is newer.
    UnknownLeaderEpoch, 75, 503, "unknown_leader_epoch", AfterRefresh, "the request's leader epoch is newer than the broker's";
    /// The request version does not support the codec.
    UnsupportedCompressionType, 76, 400, "unsupported_compression_type", Never, "zstd needs newer produce and fetch versions";
    /// The follower has not caught up to this offset.
    OffsetNotAvailable, 78, 503, "offset_not_available", Later, "the offset is not committed yet; try again shortly";
    /// A new member must rejoin with its assigned member id (KIP-394).
    MemberIdRequired, 79, 409, "member_id_required", Never, "rejoin the group with the assigned member id";
    /// The group has reached its limit on members, their metadata or their partitions.
    GroupFull(GroupLimit), 81, 409, "group_max_size_reached", Never, "the group has reached its maximum size; remove members or use another group";
    /// Another member has taken over this group instance id.
    FencedInstanceId, 82, 409, "fenced_instance_id", Never, "another member has taken over this group instance id";
    /// The offsets cannot be deleted because the group is subscribed to the topic.
    GroupSubscribedToTopic, 86, 409, "group_subscribed_to_topic", Never, "the group is subscribed to this topic; unsubscribe its members before deleting the offsets";
    /// A record failed validation.
    InvalidRecord, 87, 400, "invalid_record", Never, "a record failed validation";
    /// A queue or memory budget is full.
    Overloaded, 89, 429, "throttling_quota_exceeded", Later, "the broker is overloaded; retry after a backoff";
    /// The memory for producer state is full of active producers. Kafka producers retry NOT_ENOUGH_REPLICAS, whereas
    /// some fail on THROTTLING_QUOTA_EXCEEDED.
    TooManyProducers, 19, 429, "too_many_producers", Later, "too many active producers to admit a new one; retry later, reuse producers, or raise producer_state_bytes_per_core";
    /// The tenant has reached its quota of stored bytes, partitions or groups. Kafka clients report
    /// POLICY_VIOLATION to the application, whereas a retriable code would end in a timeout.
    QuotaExceeded(QuotaUse), 44, 409, "quota_exceeded", Never, "the request would exceed a quota of the tenant; reduce the usage or raise the quota";
    /// The tenant has reached a rate quota, or its quota of connections or in-flight requests.
    Throttled(QuotaUse), 89, 429, "throttled", Later, "the tenant has reached a quota; retry after a backoff";
    /// A newer incarnation of the producer exists.
    ProducerFenced, 90, 409, "producer_fenced", Never, "a newer incarnation of this producer exists";
    /// No such tenant.
    UnknownTenant, 91, 404, "unknown_tenant", Never, "no such tenant";
    /// No such user or credential.
    UnknownUser, 91, 404, "unknown_user", Never, "no such user or credential";
    /// The tenant already exists.
    TenantAlreadyExists, 92, 409, "tenant_already_exists", Never, "a tenant with this name already exists";
    /// The user already exists, possibly in another tenant.
    UserAlreadyExists, 92, 409, "user_already_exists", Never, "a user with this name already exists; user names are unique in the cluster";
    /// A user name or a credential is invalid.
    UnacceptableCredential, 93, 400, "unacceptable_credential", Never, "the user name or the credential is invalid";
    /// The tenant to delete has topics.
    TenantNotEmpty, 44, 409, "tenant_not_empty", Never, "the tenant has topics; delete them first";
    /// The change would leave no operator who can authenticate.
    LastOperator, 44, 409, "last_operator", Never, "the change would lock out the last operator; create another operator first";
    /// The number of tenants, users, ACLs, replicas, subscriptions or redrives is at its limit.
    MetadataLimitReached, 44, 409, "metadata_limit_reached", Never, "the number of tenants, users, ACLs, replicas, subscriptions or redrives is at its limit; delete unused ones";
    /// No topic has this id.
    UnknownTopicId, 100, 404, "unknown_topic_id", AfterRefresh, "no topic has that id; refresh metadata";
    /// The topic name and topic id do not match.
    InconsistentTopicId, 103, 409, "inconsistent_topic_id", AfterRefresh, "the topic was deleted and recreated; refresh metadata";
    /// A heartbeat has an epoch that is not the member's (KIP-848).
    FencedMemberEpoch, 110, 409, "fenced_member_epoch", Never, "the member epoch is not current; give up all partitions and rejoin with epoch 0";
    /// A member that has not left holds the group instance id.
    UnreleasedInstanceId, 111, 409, "unreleased_instance_id", Never, "another member still uses this group instance id; stop it, or wait until its session expires";
    /// The coordinator has no assignor with this name.
    UnsupportedAssignor, 112, 400, "unsupported_assignor", Never, "group.remote.assignor must be uniform or range";
    /// An offset commit or fetch has an epoch that is not the member's (KIP-848).
    StaleMemberEpoch, 113, 409, "stale_member_epoch", Never, "the member epoch is not current; retry with the epoch of the next heartbeat response";
    /// A subscription pattern is malformed or too large.
    InvalidRegularExpression, 128, 400, "invalid_regular_expression", Never, "the subscription pattern must be an RE2 expression of at most 4096 bytes, without Unicode classes or large repetition counts";
    /// The disk is full.
    StorageFull, 56, 507, "storage_full", Later, "the broker's disk is full; publishes are rejected until space is freed";
    /// The disk is nearly full, and the tenant exceeds a quota. Kafka producers retry NOT_ENOUGH_REPLICAS.
    DiskPressure, 19, 507, "disk_pressure", Later, "a broker's disk is nearly full, and the tenant exceeds an ingress quota or 90% of stored_bytes; publish more slowly or delete data";
    /// An offset commit is past the end of the log. Returned over HTTP and to the native client.
    CommitPastEnd(CommitBound), 1, 409, "commit_past_end", Never, "the offset to commit is past the end of the partition";
    /// The connection has no share session for the member.
    ShareSessionNotFound, 122, 409, "share_session_not_found", AfterRefresh, "the share session does not exist on this connection, or was closed because its leases expired; open a new one";
    /// A request of a share session is out of sequence.
    InvalidShareSessionEpoch, 123, 409, "invalid_share_session_epoch", AfterRefresh, "the share session epoch is not the next one; open a new session with ShareFetch";
    /// A share session cannot be opened or extended.
    ShareSessionLimitReached, 133, 429, "share_session_limit_reached", Later, "the connection has too many share sessions, the session has too many partitions, or session memory is exhausted";
    /// The delivery is no longer leased to the caller.
    StaleReceipt, 121, 409, "stale_receipt", Never, "the delivery is no longer leased to this worker because it expired, was settled or was reset; discard the receipt";
    /// A nack ended the lease, but the source had removed the message.
    MessageLost, 121, 409, "message_lost", Never, "the message can be neither retried nor dead-lettered, because the topic removed it during the lease; save or publish it again if it is needed";
    /// The broker did not issue the receipt to this group.
    InvalidReceipt, 42, 400, "invalid_receipt", Never, "the receipt was not issued to this group; send it exactly as it was fetched";
    /// A delay is malformed or too long.
    InvalidDelay, 87, 400, "invalid_delay", Never, "a delay must be at most 30 days and at most 90% of the topic's retention.ms, a delayed record smaller than 31 MiB, and corelog.delay-ms and corelog.deliver-at must be decimal milliseconds; shorten the delay, or raise retention.ms";
    /// A lease duration is outside the limits.
    InvalidLease, 42, 400, "invalid_lease", Never, "lease_ms must be between 100 ms and 1 h";
    /// The lease cannot be extended any further.
    LeaseLimitReached, 121, 409, "lease_limit_reached", Never, "the lease has reached its maximum total duration; settle the message, or raise corelog.lease.max.ms";
    /// The operation belongs to the other type of group. Kafka reports this as GROUP_ID_NOT_FOUND.
    WrongGroupType(GroupKind), 69, 409, "wrong_group_type", Never, "a group is either a consumer group or a share group, and this request is for the other type; use another group id";
    /// No failed message blocks the key or partition.
    NotPaused, 42, 409, "not_paused", Never, "no failed or delayed message blocks this key or partition; list the paused keys, or name the offset of a delayed message";
    /// The group has no redrive with this id.
    UnknownRedrive, 42, 404, "unknown_redrive", Never, "no such redrive; list the group's redrives";
    /// The message to skip is being processed.
    MessageLeased, 42, 409, "message_leased", Later, "a worker holds the failed message; retry after it is settled or its lease has expired";
    /// An earlier message of the same run is still leased.
    SettledOutOfOrder, 121, 409, "settled_out_of_order", Never, "an earlier message of the same key is still leased; settle the messages of a key in the order of their offsets";
    /// A payload exceeds the limit for large payloads, or the size of its upload session.
    PayloadTooLarge, 10, 413, "payload_too_large", Never, "the payload exceeds 100 MiB, or the size that its upload session declared";
    /// An uploaded body is shorter than declared or has another digest.
    PayloadMismatch, 87, 400, "payload_mismatch", Never, "the body does not have the size and SHA-256 digest of its upload session; upload the declared content";
    /// The topic has no such upload session or payload.
    UnknownUpload, 87, 404, "unknown_upload", Never, "no such upload or payload in this topic; open an upload session for the topic";
    /// The upload session has expired.
    UploadExpired, 87, 410, "upload_expired", Never, "the upload session has expired; open a new one and upload the payload again";
    /// The payload of an upload session is not in the store.
    UploadIncomplete, 87, 409, "upload_incomplete", Never, "the payload has not been uploaded; PUT it to the URL of its session before publishing it";
    /// A request to the object store failed. Kafka producers and consumers retry KAFKA_STORAGE_ERROR.
    ObjectStoreUnavailable, 56, 503, "object_store_unavailable", Later, "the object store is unavailable; retry after a backoff, and see the broker's log";
    /// An object that a log or a manifest refers to is missing, truncated or corrupt.
    ObjectLost, 56, 502, "object_lost", Later, "an object is missing or corrupt in the object store; run `corelog store check`, and restore the object from a backup of the bucket";
    /// The cluster has no object store.
    ObjectStoreNotConfigured, 44, 501, "object_store_not_configured", Never, "large payloads and tiered storage need an object store; set object_store_url on every broker";
    /// The catalog of objects is full.
    TooManyObjects, 44, 409, "too_many_objects", Never, "the number of upload sessions and large payloads is at its limit; lower the retention of their topics";
    /// The objects of a publish could not be pinned. Nothing was appended.
    CatalogUnavailable, 19, 503, "object_catalog_unavailable", Later, "the catalog of large payloads has no leader or is loading; retry after a backoff";
    /// Disk space is low and the partition has segments that are not uploaded yet.
    UploadBacklog, 19, 507, "upload_backlog", Later, "the broker is low on disk space and the partition's segments are waiting for their upload; check the object store, or publish more slowly";
    /// A drive is nearly low on space, and retention waits for a group in the partition. Nothing was appended.
    RetentionHeld, 19, 507, "retention_held", Later, "disk space is running out, and a group holds messages of the topic that it has not finished; `corelog attention` names the group and the command that releases them";
    /// DeleteRecords on a topic whose only cleanup policy is `compact`.
    TopicCompacted, 44, 409, "topic_compacted", Never, "records cannot be deleted from a topic with cleanup.policy=compact; publish tombstones, or set it to compact,delete";
    /// A cutover is moving slots to or from the partition. Nothing was appended.
    SlotPaused, 19, 503, "slot_paused", Later, "the topic is moving key slots to new partitions; retry after a backoff";
    /// A key belongs to another partition. Of the errors of a publish, only this and the next have its Kafka code, which clients do not retry.
    WrongPartition, 37, 409, "wrong_partition", Never, "a key belongs to another partition, so the batch was not stored; refresh the metadata, and use the topic's corelog.partitioner";
    /// The producer places keys with another partitioner than the topic. Nothing was appended.
    PartitionerConflict(PartitionerConflict), 37, 409, "partitioner_conflict", Never, "the producer places keys with another partitioner than the topic, so the batch was not stored; use the partitioner that `corelog topic describe` shows";
    /// The topic's candidate partitioners could not be narrowed in time. Nothing was appended.
    PartitionerUndecided, 19, 503, "partitioner_undecided", Later, "the topic could not record which partitioner its producers use, because the controller is unavailable; retry after a backoff";
    /// The partition cannot remember more messages without forgetting some before their window ends. Nothing was appended.
    DeduplicationWindowFull, 19, 429, "deduplication_window_full", Later, "the partition cannot remember more messages for corelog.deduplication.window.ms; retry later, shorten the window, add partitions, or raise producer_state_bytes_per_core";
    /// A transactional batch for a topic with a deduplication window, in which an aborted message would suppress its repetition.
    TransactionNotDeduplicated, 44, 409, "transaction_not_deduplicated", Never, "a topic with corelog.deduplication.window.ms accepts no transactions; publish without one, or set the window to 0";
    /// The topic is a mirror, or is frozen for a switchover. Nothing was appended.
    TopicReadOnly, 44, 409, "topic_read_only", Never, "the topic is read-only because corelog.mirror.source is set; use the primary cluster, or promote the topic with corelog mirror";
    /// A mirror's request names another source than the topic's, or does not continue its log.
    MirrorConflict, 42, 409, "mirror_conflict", Never, "the topic does not mirror this source, or the batches do not start at its log end offset; describe the topic and continue from there";
    /// The topic was modified after the client read it.
    TopicChanged, 42, 412, "topic_changed", AfterRefresh, "the topic was modified after it was read; read it again and retry";
    /// An HTTP publish to an ordered topic has a failed message that this one must follow. Nothing was appended.
    EarlierMessageFailed, 45, 409, "earlier_message_failed", Never, "the topic is ordered, and an earlier message of the request with this key or partition has failed; publish this one again after that one";
    /// The deletion of the topic would lose dead letters that a group can still redrive.
    TopicHasDeadLetters, 44, 409, "topic_has_dead_letters", Never, "the topic has dead letters that a group can still redrive; redrive or discard them first";
}

impl Rejection {
    /// Whether a client resends the same request. This includes [`Rejection::CorruptMessage`],
    /// because the batch may have been corrupted in transit.
    pub fn is_retriable(self) -> bool {
        self.retry() != Retry::Never || self == Self::CorruptMessage
    }
}

/// Encodes the label, the Kafka error code and the values. The peer may have different variants.
impl<C> Encode<C> for Rejection {
    fn encode<W: encode::Write>(
        &self,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        encoder
            .array(3)?
            .str(self.label())?
            .i16(self.kafka_code())?;
        self.encode_values(encoder)
    }
}

/// An unknown label becomes the rejection with the same Kafka error code. If there is none, it
/// becomes [`Rejection::RequestTimedOut`], which makes no claim about the outcome of the request.
impl<C> Decode<'_, C> for Rejection {
    fn decode(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Self, decode::Error> {
        if decoder.array()? != Some(3) {
            return Err(decode::Error::message("a rejection must have three fields"));
        }
        let label = decoder.str()?;
        let code = decoder.i16()?;
        if let Some(known) = Self::ALL
            .iter()
            .find(|rejection| rejection.label() == label)
        {
            return known.decode_values(decoder);
        }
        decoder.skip()?;
        let similar = Self::ALL
            .iter()
            .find(|rejection| rejection.kafka_code() == code);
        Ok(similar.copied().unwrap_or(Self::RequestTimedOut))
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.detail().as_deref().unwrap_or(self.text()))
    }
}
