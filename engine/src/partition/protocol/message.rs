//! Messages between replicas, and between a replica and the controller.
//!
//! Messages may be lost, delayed, duplicated or reordered, and none depends on the delivery of
//! another. Required messages are resent until a response or the metadata confirms them.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex,
    TopicId,
};
use crate::log::{BatchChunks, EpochStart, LogStart, Preceding};
use crate::time::Monotonic;

/// A message between the cores that own two replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The partition, identified by its unique topic ID.
    pub partition: PartitionId,
    /// The sender's log ID.
    pub from: LogId,
    /// The recipient's log ID. A replacement log with a different ID ignores the message.
    pub to: LogId,
    /// The payload.
    pub body: PeerBody,
}

impl PeerMessage {
    /// Wraps a message that concerns no partition. The ids of the partition and the logs are zero.
    pub fn of_link(message: LinkMessage) -> Self {
        Self {
            partition: PartitionId {
                topic: TopicId::ZERO,
                partition: PartitionIndex::ZERO,
            },
            from: LogId::ZERO,
            to: LogId::ZERO,
            body: PeerBody::Link(message),
        }
    }
}

/// The payload of a [`PeerMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerBody {
    /// From the leader: batches to append, or a heartbeat if there are none.
    Append(Append),
    /// From a follower: its durable match offset.
    Acknowledge(Acknowledge),
    /// From a follower: it lacks the record preceding the append.
    Diverge(Diverge),
    /// From a replica that has promised a newer epoch: the leader must step down.
    StaleEpoch {
        /// The promised epoch.
        promised: LeaderEpoch,
    },
    /// From any replica: a request for a committed batch that is corrupt on its disk.
    RepairRequest {
        /// The batch's first offset.
        offset: Offset,
    },
    /// The response to a repair request.
    RepairResponse {
        /// The complete batch, as stored in the log.
        batch: bytes::Bytes,
    },
    /// From the leader: the follower must reset its log, which ends or diverges below the leader's
    /// log start offset.
    Reset(Reset),
    /// Between the leader and the followers of a compacted partition, periodically.
    Compaction(CompactionProgress),
    /// From any replica: a request for committed batches, with which it rewrites a corrupt segment.
    CopyRequest {
        /// An offset of the first batch.
        offset: Offset,
    },
    /// The response to a copy request, or a compacted replica's empty response to a repair request.
    CopyResponse {
        /// The sender's clean offset.
        clean_offset: Offset,
        /// Complete, consecutive batches, without aborted records and transactional flags.
        batches: bytes::Bytes,
    },
    /// From the leader, instead of a heartbeat: a request to rely on the link's heartbeats.
    Quiesce(Quiesce),
    /// From a follower that agrees: the request, with the generation of the follower's core.
    Quiesced(Quiesce),
    /// Between two cores: a heartbeat for all their quiesced partitions, or its response.
    Link(LinkMessage),
}

/// A core of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CoreAddress {
    /// The broker.
    pub broker: BrokerId,
    /// The index of the core.
    pub core: CoreIndex,
}

/// The state in which a leader and a follower stop their heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quiesce {
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// The log start offset.
    pub start: Offset,
    /// The log end offset, which is also the high watermark and the follower's durable end offset.
    pub end: Offset,
    /// The generation of the sender's core.
    pub generation: u64,
    /// As in [`Append`].
    pub sent_at: Monotonic,
}

/// A heartbeat of a link, or its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkMessage {
    /// The sender.
    pub from: CoreAddress,
    /// The sender's generation. Every replica that has quiesced in it still has its role.
    pub generation: u64,
    /// The send time of the heartbeat, on its sender's clock.
    pub sent_at: Monotonic,
    /// In a response, the generation of the heartbeat.
    pub responds_to: Option<u64>,
}

/// How far the replicas of a partition have been compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionProgress {
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// The sender's durable clean offset, or its log start offset if that is higher.
    pub clean_offset: Offset,
    /// The offset that the recipient should compact up to, because another replica has.
    pub target: Offset,
    /// From the leader: the lowest clean offset of all replicas.
    pub horizon: Offset,
}

/// Batches from the leader of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// The record preceding the first batch. In a heartbeat, the record preceding the next offset
    /// to send.
    pub preceding: Preceding,
    /// The leader's epoch history, starting at the preceding record's epoch. The whole history is
    /// sent until the follower has acknowledged the leader's epoch. It lacks the entries that the
    /// leader has evicted.
    pub history: Vec<EpochStart>,
    /// An upper bound on the append time of the last batch, in milliseconds.
    pub append_time_ms: u64,
    /// The offset at which the leader's deduplication window starts.
    pub window_start: Offset,
    /// The start of the leader's log.
    pub log_start_offset: LogStart,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The send time on the leader's clock, which the response echoes.
    pub sent_at: Monotonic,
    /// Complete, consecutive batches.
    pub batches: BatchChunks,
}

/// A follower's acknowledgment of the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledge {
    /// The epoch, which the follower has promised durably.
    pub epoch: LeaderEpoch,
    /// The follower's newest durable epoch entry. The acknowledgment counts toward a commit only if
    /// this equals `epoch`.
    pub history_epoch: Option<LeaderEpoch>,
    /// The minimum of the follower's durable end offset and match offset.
    pub end: Offset,
    /// The send time of the newest applied append, on the leader's clock.
    pub sent_at: Monotonic,
    /// Whether consumers fetch from the follower, so that it needs each new high watermark promptly.
    pub has_consumers: bool,
    /// Whether further batches would go into the reserve of the follower's disk.
    pub lacks_space: bool,
}

/// A follower's rejection of an append whose preceding record is not in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diverge {
    /// The append's epoch.
    pub epoch: LeaderEpoch,
    /// The follower's newest epoch at or below that of the *preceding* record, if any.
    pub last_epoch: Option<LeaderEpoch>,
    /// The end offset of that epoch in the follower's log.
    pub end: Offset,
    /// The append's preceding offset, which identifies stale responses.
    pub rejected_offset: Offset,
    /// As in [`Acknowledge`].
    pub sent_at: Monotonic,
    /// As in [`Acknowledge`]. A new leader starts to send batches after this response.
    pub lacks_space: bool,
}

/// Instructs a follower to replace its log with an empty one at the leader's log start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reset {
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// The new log start.
    pub log_start_offset: LogStart,
    /// The leader's newest epoch entry at or below the new log start.
    pub history: Vec<EpochStart>,
    /// The producer snapshot at the new log start. Empty if there are no producers.
    pub producers: bytes::Bytes,
    /// An upper bound on the append time of the last batch before the new log start, in
    /// milliseconds.
    pub append_time_ms: u64,
    /// As in [`Append`].
    pub sent_at: Monotonic,
}

/// A report from a replica to the controller. It is resent until the metadata reflects it or it no
/// longer applies.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicaReport {
    /// The replica has promised an election's epoch.
    #[n(0)]
    Promised(#[n(0)] Promised),
    /// The leader's epoch entry is committed, so its voters become the established set.
    #[n(1)]
    Established {
        /// The epoch.
        #[n(0)]
        epoch: LeaderEpoch,
    },
    /// The leader could not commit for `commit_timeout`, or its disk is full.
    #[n(2)]
    Stuck {
        /// The epoch.
        #[n(0)]
        epoch: LeaderEpoch,
    },
    /// The leader stepped down because its log was reopened or it saw a newer epoch. It will not
    /// lead this epoch again.
    #[n(3)]
    Resigned {
        /// The epoch.
        #[n(0)]
        epoch: LeaderEpoch,
    },
    /// From the leader: a learner has reached the high watermark and is keeping up. While a reassignment removes a
    /// replica, the leader also reports this of each voter that stays.
    #[n(4)]
    CaughtUp {
        /// The leader's epoch.
        #[n(0)]
        epoch: LeaderEpoch,
        /// The learner's log ID.
        #[n(1)]
        learner: LogId,
    },
    /// A log lost a promise or acknowledged records. Sent by its own broker after durably
    /// discarding it, or by the leader that detected the loss.
    #[n(5)]
    LogLost {
        /// The ID of the lost log.
        #[n(0)]
        log_id: LogId,
    },
    /// The files of a partition's only voter are missing, or a replica's drive has failed. The disk may return, so
    /// the report ends with the incarnation.
    #[n(45)]
    LogMissing {
        /// The incarnation of the reporting broker.
        #[n(0)]
        incarnation: IncarnationId,
    },
    /// The leader has stopped accepting publishes, and `to` has its entire log.
    #[n(6)]
    HandoverReady {
        /// The leader's epoch.
        #[n(0)]
        epoch: LeaderEpoch,
        /// The next leader.
        #[n(1)]
        to: LogId,
    },
    /// The leader is about to close for a move to another drive.
    #[n(46)]
    HandoverWanted {
        /// The leader's epoch.
        #[n(0)]
        epoch: LeaderEpoch,
    },
}

/// A replica's response to an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Promised {
    /// The epoch that the log has promised, durably.
    #[n(0)]
    pub epoch: LeaderEpoch,
    /// The responding broker incarnation. A later incarnation must promise again.
    #[n(1)]
    pub incarnation: IncarnationId,
    /// The newest durable entry of the log's history.
    #[n(2)]
    pub history_epoch: Option<LeaderEpoch>,
    /// The log end offset. The whole log is durable, and no write is in flight.
    #[n(3)]
    pub durable_end: Offset,
    /// The durable log start offset.
    #[n(4)]
    pub log_start: Offset,
}

/// A request from the controller to a replica that is not recorded in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ControlRequest {
    /// Pause publishes for up to the handover timeout, so that `to` can catch up. Before an election that
    /// only changes the voters, `to` is the leader itself.
    #[n(0)]
    Handover {
        /// The leader's epoch.
        #[n(0)]
        epoch: LeaderEpoch,
        /// The next leader.
        #[n(1)]
        to: LogId,
    },
    /// Move a follower to this core of its broker.
    #[n(1)]
    MoveToCore(#[n(0)] CoreIndex),
}
