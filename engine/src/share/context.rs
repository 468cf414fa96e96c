//! The inputs and outputs of a [`super::SharePartition`].

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{RetryPolicy, ShareAction, ShareResponse, Subscription, WorkerId};
use crate::ids::PartitionId;
use crate::metadata::Image;
use crate::partition::operation::{Fetch, FetchedPartition, PartitionDescription, Publish};
use crate::rejection::Rejection;
use crate::time::Now;

/// The limits of share groups on one core.
#[derive(Clone, Debug)]
pub struct ShareSettings {
    /// Memory for the state and the buffered messages of all retry logs, in bytes.
    pub memory_bytes: usize,
    /// Maximum number of source messages that are ready, leased or queued behind their key. This and
    /// the following limits apply to each partition, and must be positive.
    pub window_messages_max: usize,
    /// Maximum number of queued messages of one key. Later ones are read from the source again.
    pub key_queue_max: usize,
    /// The number of messages to keep ready, unless leases are larger.
    pub ready_messages: usize,
    /// No new messages are read at this number of parked messages and backlogged keys.
    pub parked_max: usize,
    /// No new messages are read at this number of unpublished dead letters.
    pub dead_letters_pending_max: usize,
    /// Redrives pause while this many redriven messages wait for a worker.
    pub redriven_ready_max: usize,
    /// The number of settled ranges for which a repeated settlement is reported as a duplicate.
    pub recent_settlements_max: usize,
    /// The number of offsets for which dead letters of a consumer group are deduplicated.
    pub reported_offsets_max: usize,
    /// The number of unfinished keys that the sources of an added partition hand over at once. With more, the partition
    /// asks for this many of its own keys at a time.
    pub handover_keys_max: usize,
    /// Maximum memory for message content, in bytes.
    pub buffer_bytes: usize,
    /// Maximum size of a read, in bytes.
    pub read_bytes: usize,
    /// Maximum number of concurrent reads of parked messages.
    pub copy_reads_max: usize,
    /// The size at which a batch of the retry log is closed, in bytes.
    pub append_bytes: usize,
    /// Minimum growth of the retry log between snapshots, in bytes.
    pub snapshot_bytes: u64,
    /// The data that one activity processes before it yields, in bytes.
    pub work_bytes: usize,
    /// The number of source records that one transition examines.
    pub scan_records: usize,
    /// Reads stop and buffers are released this long after the last fetch. Must exceed one second.
    pub idle_ms: u64,
    /// How long a read waits for new source records.
    pub source_wait_ms: u64,
    /// The delay after a failed read.
    pub read_backoff_ms: u64,
}

impl Default for ShareSettings {
    fn default() -> Self {
        Self {
            memory_bytes: 256 << 20,
            window_messages_max: 1 << 17,
            key_queue_max: 32,
            ready_messages: 256,
            parked_max: 1 << 22,
            dead_letters_pending_max: 100_000,
            redriven_ready_max: 1_024,
            recent_settlements_max: 4_096,
            reported_offsets_max: 16_384,
            handover_keys_max: 1_024,
            buffer_bytes: 16 << 20,
            read_bytes: 1 << 20,
            copy_reads_max: 32,
            append_bytes: 16 << 10,
            snapshot_bytes: 4 << 20,
            work_bytes: 256 << 10,
            scan_records: 512,
            idle_ms: 5_000,
            source_wait_ms: 1_000,
            read_backoff_ms: 50,
        }
    }
}

/// The context of one call to a share partition.
#[derive(Debug)]
pub struct ShareContext<'a> {
    /// The current time.
    pub now: Now,
    /// The limits.
    pub settings: &'a ShareSettings,
    /// The cluster metadata.
    pub image: &'a Image,
    /// The subscription that owns the retry log.
    pub subscription: &'a Subscription,
    /// Its current policy.
    pub policy: &'a RetryPolicy,
    /// Above this size, the partition takes on no new messages. It still finishes those that it has.
    pub memory_bytes_max: usize,
    /// Above this size of buffered content, the partition releases all of it, and pauses its reads.
    /// `usize::MAX` ends the pause.
    pub content_bytes_max: usize,
    /// Whether the retry logs of this core have used the space that the tenant's quota of stored bytes leaves them.
    pub is_over_quota: bool,
    /// Whether the disk is full or many appends are uncommitted. Writes that can wait, such as copies
    /// of delayed messages and redrives, must then wait.
    pub is_congested: bool,
    /// Whether this call may claim its worker for a suspect.
    pub may_claim: bool,
    /// The requested actions, in order.
    pub effects: &'a mut Vec<ShareEffect>,
}

impl ShareContext<'_> {
    pub(super) fn is_source_compacted(&self) -> bool {
        let source = self.image.topic(self.subscription.source);
        source.is_some_and(|topic| topic.settings.is_compacted())
    }

    /// A lower bound for the numbers that a retry log issues. After an accepted data loss in that log,
    /// it exceeds the lost numbers, which receipts and dead letters still carry.
    pub(super) fn sequence_floor(&self, log: PartitionId) -> u64 {
        let loss_epoch = self
            .image
            .partition(log)
            .and_then(|partition| partition.loss_epoch);
        loss_epoch.map_or(0, |epoch| u64::from(epoch.get()) << 32)
    }
}

/// Correlates a call with its response. Chosen by the share partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallToken(pub u64);

/// A request of a share partition to the leader of a partition.
#[derive(Clone, Debug)]
pub enum ShareCall {
    /// Reads the source, a dead-letter topic or the retry log itself.
    Fetch(Fetch),
    /// Publishes dead letters.
    Publish(Publish),
    /// Asks for the offsets of the source.
    DescribePartition,
    /// An operation on another retry log of the group.
    Share(ShareAction),
}

/// The response to a [`ShareCall`].
#[derive(Clone, Debug)]
pub enum CallResponse {
    /// Response to [`ShareCall::Fetch`].
    Fetched(Vec<FetchedPartition>),
    /// Response to [`ShareCall::Publish`].
    Published,
    /// Response to [`ShareCall::DescribePartition`].
    Partition(PartitionDescription),
    /// Response to [`ShareCall::Share`].
    Share(Box<ShareResponse>),
}

/// The response to a [`ShareCall`], or its error.
pub type CallResult = Result<CallResponse, Rejection>;

/// An action that a share partition requests.
#[derive(Debug)]
pub enum ShareEffect {
    /// Appends one record batch to the retry log, at the next offsets. If the append fails, the share
    /// partition is dropped and loaded again.
    Append(Bytes),
    /// Sends a request to the leader of a partition. Exactly one response follows, possibly an error.
    /// A publish, or a request to the retry log itself, first waits until all earlier transitions
    /// are committed.
    Call(CallToken, PartitionId, ShareCall),
    /// Creates the default dead-letter topic. There is no response, and the request may be lost.
    CreateDeadLetterTopic,
}

/// The fetch that a lease is part of.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recipient {
    /// The client, if it may also hold the messages of other fetches.
    pub worker: Option<WorkerId>,
    /// The number of the fetch's other retry logs on this core.
    pub other_logs: u32,
    /// The fetch's limit on this core, in messages.
    pub messages_max: u32,
    /// Whether the response also has messages of other cores.
    pub spans_cores: bool,
}

/// Whether a share partition has messages to lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// About this many messages can be leased now.
    Ready(u32),
    /// Suspects can be leased now, in a response of at most this many messages.
    Suspects(u32),
    /// The next message can be leased now, but must be delivered alone.
    Isolated,
    /// A read that does not wait for new records is in progress, and may provide messages.
    Reading,
    /// No message can be leased.
    Empty,
}

/// The state of a share partition's buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// No read is needed now.
    Loaded,
    /// Content is being read or decoded.
    Loading,
    /// The needed content exceeds [`ShareContext::content_bytes_max`].
    AwaitingMemory,
}
