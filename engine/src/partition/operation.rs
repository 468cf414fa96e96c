//! The requests to the leader of a partition, and their responses.
//!
//! Brokers forward them to peers that may run the previous version, so changes must follow the rules of
//! [`crate::encoding`].

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use super::readers::ReaderId;
use crate::batch_validation::VerifiedBatches;
use crate::encoding::byte_strings;
use crate::ids::{BrokerId, CoreIndex, LeaderEpoch, Offset, PartitionId};
use crate::log::EpochEnd;
use crate::metadata::{Durability, Isolation, OffsetQuery};
use crate::producer::{AbortedTransaction, RepeatedRecord, TransactionRef};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// One partition's part of a publish.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Publish {
    /// The target partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The producer's batches, validated on the core that received them.
    #[n(1)]
    pub batches: VerifiedBatches,
    /// The current leader epoch according to the client, if provided.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// When the request times out. Its outcome is then unknown.
    #[n(3)]
    pub deadline: Monotonic,
    /// Whether an earlier batch of this producer was rejected before it reached this core and has
    /// not been resent ([`crate::producer::RejectedBatches`]). A broker that repeats a batch sets it too, because it cannot know.
    #[cbor(n(6), skip_if = "corelog_base::encoding::is_false")]
    pub follows_rejected: bool,
    /// Set for `acks=0` and `acks=1`, to which `min.insync.replicas` does not apply. A majority is still required.
    /// Not serialized, because Kafka requests are never forwarded.
    #[cbor(skip)]
    pub ignores_min_insync: bool,
    /// The transaction of a transactional batch.
    #[n(4)]
    pub transaction: Option<alloc::boxed::Box<TransactionRef>>,
    /// Set by the partition's core once the coordinator has confirmed the transaction.
    #[cbor(skip)]
    pub serial: Option<crate::ids::TransactionSerial>,
    /// `None` if the topic had no key routing on the core that received the publish.
    #[n(5)]
    pub key_check: Option<crate::metadata::slots::KeyCheck>,
}

/// The acknowledgment of a stored publish.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Published {
    /// The offset of the first record. For a duplicate, the offset of the original.
    #[n(0)]
    pub first_offset: Offset,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// The broker's append time if the topic uses `LogAppendTime`.
    #[n(2)]
    pub append_time_ms: Option<u64>,
    /// The leader epoch in which the records were appended.
    #[n(3)]
    pub leader_epoch: LeaderEpoch,
    /// The durability that the acknowledgment guarantees.
    #[n(4)]
    pub durability: Durability,
    /// Whether the batch was a duplicate of one already stored.
    #[n(5)]
    pub is_duplicate: bool,
    /// What the publish waited for.
    #[n(6)]
    pub stages: StageTimes,
    /// The records that the deduplication window has left out, by ascending index. The others keep their offsets.
    #[cbor(n(7), skip_if = "Vec::is_empty")]
    pub repeated: Vec<RepeatedRecord>,
}

/// What a publish waited for on its leader's core, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StageTimes {
    /// From its departure for the core to the planned end of its commit window.
    #[n(0)]
    pub collection_us: u32,
    /// From the append to the completion of the leader's write, or to the commit if the followers were faster.
    #[n(1)]
    pub disk_us: u32,
    /// From then to the acknowledgment.
    #[n(2)]
    pub replication_us: u32,
}

impl StageTimes {
    /// The time of all stages.
    pub fn sum_us(&self) -> u64 {
        u64::from(self.collection_us) + u64::from(self.disk_us) + u64::from(self.replication_us)
    }

    pub(crate) fn elapsed_us(from: Monotonic, until: Monotonic) -> u32 {
        u32::try_from(until.0.saturating_sub(from.0)).unwrap_or(u32::MAX)
    }
}

/// A read over partitions of one core.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Fetch {
    /// The partitions, in the order in which they are served. The caller rotates the order between
    /// requests.
    #[n(0)]
    pub partitions: Vec<FetchPartition>,
    /// The fetch completes as soon as this many bytes are available. 0 and 1 both mean any data.
    #[n(1)]
    pub bytes_min: usize,
    /// Maximum total size of the batches. The first batch is returned even if it is larger.
    #[n(2)]
    pub bytes_max: usize,
    /// When the fetch completes regardless of the available data.
    #[n(3)]
    pub wait_until: Monotonic,
    /// The consumer's zone, if it can be redirected to a replica in that zone (KIP-392). Not
    /// serialized, because the leader must serve a forwarded fetch.
    #[cbor(skip)]
    pub client_zone: Option<String>,
    /// Which records are readable.
    #[cbor(n(4), skip_if = "Isolation::is_uncommitted")]
    pub isolation: Isolation,
    /// The client, if it may be a member of a consumer group.
    #[n(5)]
    pub reader: Option<ReaderId>,
    /// Makes the fetch respond without waiting, and watch the partitions that it reads to the end. Never forwarded.
    #[cbor(skip)]
    pub watcher: Option<Watcher>,
    /// Identifies a consumer that repeats this fetch. The partitions may then belong to any cores of the broker, and the
    /// shard remembers which of them have no new records.
    #[n(6)]
    pub session: Option<u64>,
}

/// Identifies a connection of this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId {
    /// The core that serves the connection.
    pub core: CoreIndex,
    /// Unique on that core.
    pub number: u64,
}

impl WatcherId {
    pub(crate) const MIN: Self = Self {
        core: CoreIndex(0),
        number: 0,
    };
    pub(crate) const MAX: Self = Self {
        core: CoreIndex(u16::MAX),
        number: u64::MAX,
    };
}

/// A connection that wants to be told about new records.
#[derive(Clone, Copy, Debug)]
pub struct Watcher {
    /// The connection. A new watch replaces its earlier one on the same partition.
    pub id: WatcherId,
    /// A number that each [`Change`] repeats.
    pub round: u32,
    /// When the watches expire.
    pub until: Monotonic,
}

/// A change of a watched partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The partition.
    pub partition: PartitionId,
    /// [`Watcher::round`].
    pub round: u32,
    /// The size of the new records. It is at least the minimum size of the fetch if the partition must be read again for
    /// another reason.
    pub bytes: usize,
}

/// One partition of a [`Fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FetchPartition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The fetch offset. The entire batch that contains it is returned.
    #[n(1)]
    pub offset: Offset,
    /// Maximum number of bytes from this partition, or [`Self::PARTIAL`].
    #[n(2)]
    pub bytes_max: usize,
    /// The current leader epoch according to the client, if provided (KIP-320).
    #[n(3)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the last record that the caller fetched, for divergence detection (KIP-595).
    #[n(4)]
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// Whether an offset below the log start stands for the log start, instead of being an error.
    #[cbor(n(5), skip_if = "crate::encoding::is_false")]
    pub skips_deleted: bool,
}

impl FetchPartition {
    /// The `bytes_max` of a reader that counts records, and so may use only a part of the response and ask for the rest
    /// again. Only the limit of the whole fetch applies. A Kafka client cannot send this value.
    pub const PARTIAL: usize = u32::MAX as usize;

    /// Whether the size limit is [`Self::PARTIAL`].
    pub fn is_partial(&self) -> bool {
        self.bytes_max == Self::PARTIAL
    }
}

/// One partition of a fetch response.
#[derive(Clone, Debug, Encode, Decode)]
pub struct FetchedPartition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The records or an error.
    #[n(1)]
    pub result: Result<Fetched, FetchRejection>,
    /// The offset from which new records are reported to the fetch's [`Watcher`], if they are.
    #[cbor(skip)]
    pub watched_from: Option<Offset>,
}

/// Records of one partition.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Fetched {
    /// The high watermark: the first offset that is not yet readable.
    #[n(0)]
    pub high_watermark: Offset,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// Complete batches in offset order, sharing the underlying buffers.
    #[cbor(n(2), with = "byte_strings")]
    pub batches: Vec<Bytes>,
    /// The point at which the caller's log diverges from this one. If set, `batches` is empty.
    #[n(3)]
    pub diverging: Option<EpochEnd>,
    /// A broker in the consumer's zone that has the requested records. If set, `batches` is empty.
    #[cbor(skip)]
    pub preferred_replica: Option<BrokerId>,
    /// The last stable offset, if it is below the high watermark.
    #[n(4)]
    pub last_stable_offset: Option<Offset>,
    /// The aborted transactions of `batches`, in offset order. Empty unless the fetch is `read_committed`.
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub aborted: Vec<AbortedTransaction>,
}

impl Fetched {
    /// Whether the client must truncate its log or fetch from another replica.
    pub fn needs_client_action(&self) -> bool {
        self.diverging.is_some() || self.preferred_replica.is_some()
    }

    /// The last stable offset.
    pub fn stable_end(&self) -> Offset {
        self.last_stable_offset.unwrap_or(self.high_watermark)
    }

    /// The offset that follows the last batch, if there is one.
    pub fn next_offset(&self) -> Option<Offset> {
        let last = corelog_batch::batches(self.batches.last()?.clone()).last()?;
        Offset::from_wire(last.ok()?.0.next_offset())
    }

    /// Whether the batches end before the readable records do.
    pub fn is_cut_off(&self, isolation: Isolation) -> bool {
        self.next_offset()
            .is_some_and(|next| next < self.readable_end(isolation))
    }

    /// The offset up to which a reader with this isolation may read.
    pub fn readable_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadCommitted => self.stable_end(),
            Isolation::ReadUncommitted => self.high_watermark,
        }
    }

    /// The filter that hides the markers and the aborted batches of this response.
    pub fn visibility(&self) -> corelog_batch::transaction::Visibility {
        let aborted = self.aborted.iter().map(|transaction| {
            (
                transaction.producer.get() as i64,
                transaction.first_offset.to_wire(),
            )
        });
        corelog_batch::transaction::Visibility::new(aborted)
    }
}

/// A fetch error for one partition, with the readable offset range.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FetchRejection {
    /// The error.
    #[n(0)]
    pub rejection: Rejection,
    /// The oldest retained offset, if known.
    #[n(1)]
    pub log_start_offset: Option<Offset>,
    /// The high watermark, if known.
    #[n(2)]
    pub high_watermark: Option<Offset>,
}

impl FetchRejection {
    /// Whether a fetch returns this error without waiting. Otherwise its client would repeat the fetch in a tight loop.
    pub fn ends_wait(&self) -> bool {
        !matches!(
            self.rejection,
            Rejection::ObjectStoreUnavailable | Rejection::ObjectLost
        )
    }
}

/// The error for a partition whose offsets are unknown.
impl From<Rejection> for FetchRejection {
    fn from(rejection: Rejection) -> Self {
        Self {
            rejection,
            log_start_offset: None,
            high_watermark: None,
        }
    }
}

/// Looks up one offset of one partition.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FindOffset {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The offset to look up.
    #[n(1)]
    pub query: OffsetQuery,
    /// The current leader epoch according to the client, if provided.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// Which records are readable.
    #[cbor(n(3), skip_if = "Isolation::is_uncommitted")]
    pub isolation: Isolation,
    /// The client, if it may be a member of a consumer group.
    #[n(4)]
    pub reader: Option<ReaderId>,
}

/// The response to [`FindOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FoundOffset {
    /// The offset, or `None` if no record matches the timestamp.
    #[n(0)]
    pub offset: Option<Offset>,
    /// The record's timestamp, for lookups by timestamp.
    #[n(1)]
    pub timestamp_ms: Option<u64>,
    /// The record's leader epoch.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
}

/// Looks up the end offset of a partition's leader epoch (KIP-101, KIP-320).
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FindEpochEnd {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The epoch to look up.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// The current leader epoch according to the client, if provided.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The offsets and size of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PartitionDescription {
    /// The current leader epoch.
    #[n(0)]
    pub leader_epoch: LeaderEpoch,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// The first offset not yet readable.
    #[n(2)]
    pub high_watermark: Offset,
    /// The log end offset, including uncommitted records.
    #[n(3)]
    pub log_end_offset: Offset,
    /// The size of the local log in bytes, excluding preallocated space.
    #[n(4)]
    pub log_bytes: u64,
    /// The remote tier, if the partition is tiered.
    #[n(5)]
    pub remote: Option<RemoteDescription>,
    /// The last stable offset, if it is below the high watermark.
    #[n(6)]
    pub last_stable_offset: Option<Offset>,
    /// The progress of compaction, if the partition is or was compacted.
    #[n(7)]
    pub compaction: Option<crate::partition::compaction::CompactionDescription>,
    /// The number of offsets directly below the log start that are known to have had no message.
    #[n(8)]
    pub deleted_voids: u64,
    /// The expired segments for which retention waits. Only the leader knows them.
    #[n(9)]
    pub held: Option<crate::partition::hold::HeldData>,
}

impl PartitionDescription {
    /// The last stable offset.
    pub fn stable_end(&self) -> Offset {
        self.last_stable_offset.unwrap_or(self.high_watermark)
    }
}

/// The remote tier of a partition. It has the offsets from the log start offset to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RemoteDescription {
    /// The oldest offset of the local tier.
    #[n(0)]
    pub local_start: Offset,
    /// The first offset that is not uploaded yet.
    #[n(1)]
    pub end: Offset,
    /// The size of the remote segments, in bytes.
    #[n(2)]
    pub bytes: u64,
    /// The size of the closed segments that wait for their upload, in bytes.
    #[n(3)]
    pub pending_bytes: u64,
    /// The time of the last append to the oldest of them, in milliseconds since the Unix epoch, if known.
    #[n(4)]
    pub pending_since_ms: Option<u64>,
}

/// Enforces the size limit of a fetch response that is assembled from several cores (KIP-74).
#[derive(Debug)]
pub struct ResponseLimit {
    bytes_max: usize,
    bytes: usize,
}

impl ResponseLimit {
    /// A limit of `bytes_max` bytes of batches.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
        }
    }

    /// The size of the batches that were kept.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops a partition's batches if they do not fit. The first non-empty partition is always kept, so that a consumer
    /// makes progress.
    pub fn apply(&mut self, fetched: &mut Fetched) {
        let total = self.bytes + fetched.batches.iter().map(Bytes::len).sum::<usize>();
        if self.bytes == 0 || total <= self.bytes_max {
            self.bytes = total;
        } else {
            fetched.batches.clear();
            fetched.aborted.clear();
        }
    }
}
