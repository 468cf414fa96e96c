//! Read-only requests that a partition's leader evaluates from memory. The core checks leadership and the leases first.

use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use super::Replica;
use super::hold::Obstacle;
use super::mirror::MirrorPosition;
use super::readers::RecentStarts;
use crate::context::Environment;
use crate::ids::{Offset, TopicId};
use crate::load::HotKey;
use crate::metadata::placement::RecentConflict;
use crate::producer::{ActiveProducer, OpenTransaction, RecentMessage, Voids};
use crate::request_table::{RetrySafety, Rules, requests};
use crate::tenant::TopicAccess;

requests! {
    /// A query of one partition.
    #[derive(Copy)]
    pub enum Query: Rules<TopicAccess>;
    /// The response to a [`Query`].
    pub enum QueryResponse;

    /// All tracked producers, ordered by id (KIP-664).
    #[n(0)]
    DescribeProducers -> Vec<ActiveProducer> {
        access: TopicAccess::Read,
        retry: RetrySafety::ReadOnly,
    }

    /// The transactions that have no marker yet, ordered by producer id (KIP-664).
    #[n(1)]
    DescribeOpenTransactions -> Vec<OpenTransaction> {
        access: TopicAccess::Read,
        retry: RetrySafety::ReadOnly,
    }

    /// The hot keys of the last measurement window, the hottest first.
    #[n(2)]
    DescribeHotKeys -> Vec<HotKey> {
        access: TopicAccess::Read,
        retry: RetrySafety::ReadOnly,
    }

    /// The offsets and the mirrored source, or `None` until the leader knows its high watermark.
    #[n(3)]
    DescribeMirror -> Option<MirrorPosition> {
        access: TopicAccess::Describe,
        retry: RetrySafety::ReadOnly,
    }

    /// The latest publish that was rejected for its partitioner.
    #[n(4)]
    DescribeConflict -> Option<RecentConflict> {
        access: TopicAccess::Describe,
        retry: RetrySafety::ReadOnly,
    }

    /// Where clients have recently started to read, oldest first.
    #[n(5)]
    DescribeReaders -> RecentStarts {
        access: TopicAccess::Read,
        retry: RetrySafety::ReadOnly,
    }

    /// The partition's own messages in its deduplication window that are below an offset.
    #[n(6)]
    ListRecentMessages(#[n(0)] end: Offset) -> RecentMessageList {
        access: TopicAccess::Read,
        retry: RetrySafety::ReadOnly,
    }

    /// The lowest and the highest possible end of the records that were appended before a time, in milliseconds since the Unix epoch.
    #[n(7)]
    FindAppendedBefore(#[n(0)] time_ms: u64) -> (Offset, Offset) {
        access: TopicAccess::Describe,
        retry: RetrySafety::ReadOnly,
    }

    /// The group whose data the partition holds, for the error of a refused publish.
    #[n(8)]
    DescribeObstacle -> Option<Obstacle> {
        access: TopicAccess::Write,
        retry: RetrySafety::ReadOnly,
    }

    /// Stops expiry for a few seconds, and returns the first offset that a new subscription can rely on. It needs feature level 3.
    #[n(9)]
    PauseExpiry -> Offset {
        access: TopicAccess::Read,
        retry: RetrySafety::ReadOnly,
    }

    /// The offsets without a message below an offset, including deleted ones. It needs feature level 3.
    #[n(12)]
    FindVoids(#[n(0)] end: Offset) -> Voids {
        access: TopicAccess::Describe,
        retry: RetrySafety::ReadOnly,
    }

    /// Refuses publishes for a few seconds, because the group of this retry topic sets aside more than the drives can take. It needs
    /// feature level 7.
    #[n(13)]
    RefusePublishes(#[n(0)] holder: TopicId) -> () {
        access: TopicAccess::AlterConfigs,
        retry: RetrySafety::ReadOnly,
    }
}

/// The response to [`Query::ListRecentMessages`].
#[derive(Clone, Debug, Encode, Decode)]
pub struct RecentMessageList {
    /// The messages, in offset order.
    #[n(0)]
    pub messages: Vec<RecentMessage>,
    /// The list is complete and committed up to this offset.
    #[n(1)]
    pub high_watermark: Offset,
}

impl Query {
    pub(crate) fn evaluate(self, leader: &mut Replica, env: &Environment) -> QueryResponse {
        let now = env.now.monotonic;
        match self {
            Self::DescribeProducers => {
                QueryResponse::DescribeProducers(leader.producers().active().collect())
            }
            Self::DescribeOpenTransactions => {
                let open = leader.producers().transactions().open();
                QueryResponse::DescribeOpenTransactions(open.collect())
            }
            Self::DescribeHotKeys => {
                QueryResponse::DescribeHotKeys(leader.store.meter.hot_keys().to_vec())
            }
            Self::ListRecentMessages(end) => QueryResponse::ListRecentMessages(RecentMessageList {
                messages: leader
                    .producers()
                    .recent()
                    .below(leader.partition().partition, end),
                high_watermark: leader.high_watermark(),
            }),
            Self::FindAppendedBefore(time_ms) => {
                QueryResponse::FindAppendedBefore(leader.log().appended_before(time_ms))
            }
            Self::DescribeObstacle => QueryResponse::DescribeObstacle(leader.store.obstacle(env)),
            Self::RefusePublishes(holder) => {
                leader.store.refuse_publishes(holder, now);
                QueryResponse::RefusePublishes(())
            }
            Self::PauseExpiry => QueryResponse::PauseExpiry(leader.pause_expiry(now)),
            Self::FindVoids(end) => {
                let voids = leader.producers().transactions().voids();
                QueryResponse::FindVoids(voids.within(Offset::ZERO..end))
            }
            Self::DescribeMirror => QueryResponse::DescribeMirror(leader.mirror_position()),
            Self::DescribeConflict => QueryResponse::DescribeConflict(leader.recent_conflict),
            Self::DescribeReaders => {
                QueryResponse::DescribeReaders(leader.readers.starts(leader.store.log_start(), now))
            }
        }
    }
}
