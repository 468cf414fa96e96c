//! The inputs and outputs of a [`super::SharePartition`].

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{RetryPolicy, ShareAction, ShareResponse, Subscription, WorkerId};
use crate::disk::DiskLevel;
use crate::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use crate::metadata::{Image, Topic};
use crate::partition::operation::{
    Fetch, FetchPartition, FetchedPartition, PartitionDescription, Publish,
};
use crate::producer::Voids;
use crate::rejection::Rejection;
pub use crate::share_settings::ShareSettings;
use crate::time::{Monotonic, Now};

/// The context of one call to a share partition.
#[derive(Debug)]
pub struct ShareContext<'a> {
    /// The current time.
    pub now: Now,
    /// The limits.
    pub settings: &'a ShareSettings,
    /// The cluster metadata.
    pub image: &'a Image,
    /// The retry log.
    pub log: PartitionId,
    /// The subscription that owns it.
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
    /// The free space for the retry log and its dead letters.
    pub space: Space,
    /// Whether many appends are uncommitted.
    pub has_backlog: bool,
    /// Whether this call may claim its worker for a suspect.
    pub may_claim: bool,
    /// Whether this call may start to read ahead. The logs of a core take turns when their buffers fill its memory.
    pub may_read: bool,
    /// Whether workers are fetching from any log of the subscription on this core, so that read messages will be needed.
    pub has_workers: bool,
    /// The requested actions, in order.
    pub effects: &'a mut Vec<ShareEffect>,
}

/// The free space of the drives to which a share partition writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Space {
    /// The level of the leader's own drive.
    pub level: DiskLevel,
    /// The free bytes of that drive while it is full.
    pub reserve_bytes: u64,
    /// Whether so little of that reserve is left that it is kept for settlements and deletions.
    pub is_exhausted: bool,
    /// If a drive of the retry log is nearly low, the bytes that it has left above the low threshold.
    pub log_spare_bytes: Option<u64>,
    /// The same for the drives of the dead-letter topic.
    pub dead_letter_spare_bytes: Option<u64>,
}

impl<'a> ShareContext<'a> {
    /// Whether the writes that can wait, such as copies of messages and redrives, must wait.
    pub(super) fn is_congested(&self) -> bool {
        self.has_backlog || self.space.is_exhausted
    }

    /// Whether `bytes` may be written again in order to truncate the retry log. On a full drive, they must leave room for settlements.
    pub(super) fn may_reclaim(&self, bytes: u64) -> bool {
        let space = &self.space;
        !self.has_backlog && (space.level != DiskLevel::Full || bytes < space.reserve_bytes / 2)
    }

    /// The partition whose messages the retry log delivers.
    pub(super) fn source(&self) -> PartitionId {
        let topic = self.subscription.source;
        PartitionId { topic, ..self.log }
    }

    pub(super) fn source_topic(&self) -> Option<&'a Topic> {
        self.image.topic(self.subscription.source)
    }

    pub(super) fn is_source_compacted(&self) -> bool {
        self.source_topic()
            .is_some_and(|topic| topic.settings.is_compacted())
    }

    pub(super) fn call(&mut self, token: CallToken, target: PartitionId, request: ShareCall) {
        self.effects.push(ShareEffect::Call(token, target, request));
    }

    /// Sends a request to another retry log of the subscription.
    pub(super) fn ask(&mut self, token: CallToken, partition: PartitionIndex, action: ShareAction) {
        let topic = self.log.topic;
        self.call(
            token,
            PartitionId { topic, partition },
            ShareCall::Share(action),
        );
    }

    /// A lower bound for the numbers that the retry log issues. After an accepted data loss in that log,
    /// it exceeds the lost numbers, which receipts and dead letters still carry.
    pub(super) fn sequence_floor(&self) -> u64 {
        let log = self.image.partition(self.log);
        let loss_epoch = log.and_then(|log| log.loss_epoch);
        loss_epoch.map_or(0, |epoch| u64::from(epoch.get()) << 32)
    }
}

/// Correlates a call with its response. Chosen by the share partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
    /// Asks the source for its offsets without a message below this one.
    FindVoids(Offset),
    /// Makes the source refuse publishes for a few seconds, on behalf of this retry topic.
    RefusePublishes(TopicId),
    /// An operation on another retry log of the group.
    Share(ShareAction),
}

/// A fetch from one partition that does not wait for data.
pub(super) fn single_fetch(
    partition: PartitionId,
    offset: Offset,
    bytes_max: usize,
    wait_until: Monotonic,
) -> Fetch {
    let part = FetchPartition {
        partition,
        offset,
        bytes_max,
        leader_epoch: None,
        last_fetched_epoch: None,
        skips_deleted: false,
    };
    Fetch {
        partitions: [part].into(),
        bytes_max,
        wait_until,
        ..Fetch::default()
    }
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
    /// Response to [`ShareCall::FindVoids`].
    Voids(Voids),
    /// Response to [`ShareCall::RefusePublishes`].
    Refusing,
    /// Response to [`ShareCall::Share`].
    Share(Box<ShareResponse>),
}

/// The response of another retry log, unless the call has failed.
pub(super) fn share_response(result: CallResult) -> Option<ShareResponse> {
    match result {
        Ok(CallResponse::Share(response)) => Some(*response),
        _ => None,
    }
}

/// The response to a [`ShareCall`], or its error.
pub type CallResult = Result<CallResponse, Rejection>;

/// An action that a share partition requests.
#[derive(Debug)]
pub enum ShareEffect {
    /// Appends one record batch to the retry log, at the next offsets. If the append fails, the share
    /// partition is dropped and loaded again. The number is its uncompressed size.
    Append(Bytes, usize),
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
    /// Nothing is being read, and no buffered message can be leased.
    Idle,
    /// Buffered messages can be leased.
    Ready,
    /// Content is being read or decoded.
    Loading,
    /// The needed content exceeds [`ShareContext::content_bytes_max`].
    AwaitingMemory,
}
