//! What replicas say to each other, and to the control plane.
//!
//! Messages may be lost, late, doubled and out of order; none rests on another having arrived. What must
//! arrive is said again until the metadata, or the other side's answer, shows that it did.

use alloc::vec::Vec;

use crate::identity::{LeaderEpoch, LogId, Offset, PartitionId, ProcessId};
use crate::log::Pieces;
use crate::time::Monotonic;

/// From the core that owns one replica to the core that owns another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The partition, with its topic's incarnation.
    pub partition: PartitionId,
    /// The log that says it.
    pub from: LogId,
    /// The log that it is for. Another one in its place does not take it.
    pub to: LogId,
    /// What is said.
    pub body: PeerBody,
}

/// What one replica says to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerBody {
    /// From the leader: batches, or a heartbeat without any.
    Append(Append),
    /// From a follower: how far it holds the leader's log durably.
    Acknowledge(Acknowledge),
    /// From a follower: it does not hold what precedes the append.
    Diverge(Diverge),
    /// From anyone who has promised a newer epoch than the message's: the sender's time is over.
    Stale {
        /// The epoch promised.
        promised: LeaderEpoch,
    },
    /// From anyone: the committed batch that begins here has rotted on its disk.
    BatchWanted {
        /// The batch's first offset.
        offset: Offset,
    },
    /// To whoever wants it: a committed batch as it stands in the log.
    BatchCopy {
        /// The whole batch.
        batch: bytes::Bytes,
    },
    /// From the leader: the follower's log ends, or agrees, only below the leader's log start, and begins
    /// anew there.
    Restart(Restart),
}

/// The record before a log's, or an append's, first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preceding {
    /// The first offset behind it.
    pub offset: Offset,
    /// Its epoch; `None` at the very beginning, where there is no record before.
    pub epoch: Option<LeaderEpoch>,
}

/// Where the retained log begins: the oldest offset, and the epoch of the record before it.
pub type LogStart = Preceding;

/// An entry of the epoch history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The log's end when it began.
    pub first_offset: Offset,
}

/// Batches from the leader of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// What precedes the first batch in the leader's log; without batches, where that log ends.
    pub preceding: Preceding,
    /// The leader's history, from the entry of the preceding epoch on. Until the follower has acknowledged
    /// the leader's own epoch it is the whole history.
    pub history: Vec<EpochStart>,
    /// Append time of the last batch here, or of a later one, in milliseconds.
    pub append_time_ms: u64,
    /// Where the leader's log begins.
    pub log_start: LogStart,
    /// The leader's commit watermark.
    pub watermark: Offset,
    /// When it was sent, by the leader's clock; comes back with the answer.
    pub sent_at: Monotonic,
    /// Whole batches, one behind the other.
    pub batches: Pieces,
}

/// How far a follower holds the log of the epoch's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledge {
    /// The epoch, which the follower has promised durably.
    pub epoch: LeaderEpoch,
    /// Its newest durable history entry. Nothing counts towards a commit before this is `epoch`.
    pub history_epoch: Option<LeaderEpoch>,
    /// The smaller of its durable end and its agreed end.
    pub end: Offset,
    /// When the newest append that it has heard was sent, by the leader's clock.
    pub sent_at: Monotonic,
}

/// A follower's log leaves the leader's before the append's preceding record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diverge {
    /// The append's epoch.
    pub epoch: LeaderEpoch,
    /// The follower's newest epoch that is not newer than the *preceding* one; `None` if it has none.
    pub last_epoch: Option<LeaderEpoch>,
    /// Where that epoch ends in the follower's log.
    pub end: Offset,
    /// The append's preceding offset, so that late answers are known as such.
    pub refused: Offset,
    /// As in [`Acknowledge`].
    pub sent_at: Monotonic,
}

/// A log that begins anew where the leader's begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restart {
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
    /// Where the log begins.
    pub log_start: LogStart,
    /// The leader's history at and below that point: its newest entry there.
    pub history: Vec<EpochStart>,
    /// The producer table as it stands at that point; empty bytes for an empty one.
    pub producers: bytes::Bytes,
    /// Append time of the last batch before that point, in milliseconds; later than true where unknown.
    pub append_time_ms: u64,
    /// As in [`Append`].
    pub sent_at: Monotonic,
}

/// What a replica tells whoever leads the control plane. It is said again until the metadata shows that it
/// was heard, or that it no longer matters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaReport {
    /// An election's epoch is promised.
    Promised(Promised),
    /// The leader's entry is committed: its voters are the established ones.
    Established {
        /// The epoch.
        epoch: LeaderEpoch,
    },
    /// The leader could not commit for `commit_timeout`, or its disk is full.
    Stuck {
        /// The epoch.
        epoch: LeaderEpoch,
    },
    /// The leader's log had to be opened again, or a newer epoch was heard of: it does not lead this one again.
    LeftOffice {
        /// The epoch.
        epoch: LeaderEpoch,
    },
    /// A learner holds the log up to the watermark and follows live. From the leader.
    CaughtUp {
        /// The leader's epoch.
        epoch: LeaderEpoch,
        /// The learner's log.
        learner: LogId,
    },
    /// A log has forgotten what it had promised or acknowledged: its own broker found that out, and has thrown
    /// the log away durably, or the leader did.
    Forgot {
        /// The log.
        log_id: LogId,
    },
    /// The leader has stopped taking batches, and `to` holds all of its log.
    HandoverReady {
        /// The leader's epoch.
        epoch: LeaderEpoch,
        /// Who is to lead next.
        to: LogId,
    },
}

/// The answer of one log to an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promised {
    /// The epoch that the log has promised, durably.
    pub epoch: LeaderEpoch,
    /// The process that answers; a later one of the same broker has to promise again.
    pub process: ProcessId,
    /// The newest durable entry of the log's history.
    pub history_epoch: Option<LeaderEpoch>,
    /// Where the log ends; all of it is durable, and nothing is in flight.
    pub durable_end: Offset,
}

/// What the control plane asks of a replica, beside what the metadata says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlRequest {
    /// Stop taking batches for as long as a planned move of the leader may take, until `to` holds everything.
    HandOver {
        /// The leader's epoch.
        epoch: LeaderEpoch,
        /// Who is to lead next.
        to: LogId,
    },
}
