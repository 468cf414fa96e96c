//! Transactions: atomic writes to several partitions and groups (KIP-98, KIP-447, KIP-890).
//!
//! The *coordinator* of a transactional id leads a partition of an internal topic. It records the *participants* of a
//! transaction, decides the outcome, and then writes a *marker* to each participant. Every replica derives a
//! [`TransactionTable`] from its log. `docs/decisions/0018-transactions.md` gives the reasons for the design.
//!
//! Invariants:
//! 1. A participant stores a write only after the coordinator has committed it as a participant, and only before the
//!    marker of that transaction. Every stored write is therefore followed by its marker.
//! 2. The outcome is committed before the first marker is sent, and never changes.
//! 3. A transaction starts only after all markers of its predecessor are committed.
//! 4. A marker ends only the transaction with its serial number, however late it arrives.
//! 5. A fenced producer changes nothing.

mod coordinator;
mod journal;
mod operation;
mod table;

use alloc::vec::Vec;
use core::num::NonZeroU32;

use bytes::Bytes;
use corelog_batch::transaction::EndMarker;

pub(crate) use self::coordinator::Coordinator;
pub use self::operation::*;
pub use self::table::TransactionTable;
use crate::ids::{
    Offset, PartitionId, PartitionIndex, Producer, ProducerEpoch, ProducerId, TenantId,
};
use crate::metadata::Image;

/// The number of partitions of the coordinators' topic.
pub const COORDINATOR_PARTITIONS: u32 = 16;
/// Maximum length of a transactional id, in bytes.
pub const ID_BYTES_MAX: usize = 1_024;
/// Maximum transaction timeout in milliseconds. It is the default timeout of Flink's Kafka sink, whereas Kafka's default
/// limit is 15 minutes.
pub const TIMEOUT_MS_MAX: u32 = 3_600_000;
/// Maximum number of participants of one transaction.
pub const PARTICIPANTS_MAX: usize = 10_000;
/// Maximum number of ids in the response to [`ListTransactions`].
pub const LISTED_MAX: usize = 1_000;
/// A partition with this many aborted ranges in its local log accepts no new transaction.
pub const ABORTED_MAX: usize = 250_000;

/// The transaction counters of one core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounters {
    /// Transactions that this core's coordinators have decided to commit.
    pub committed: u64,
    /// Transactions that they have decided to abort, for any reason.
    pub aborted: u64,
    /// Transactions aborted by their timeout.
    pub timed_out: u64,
    /// Transactions aborted because a new producer took over their id.
    pub fenced: u64,
    /// Transactional ids removed after seven idle days.
    pub ids_expired: u64,
    /// Markers that a participant did not acknowledge, and that are sent again.
    pub marker_retries: u64,
    /// Markers appended to the partitions that this core leads.
    pub markers: u64,
    /// Markers that those partitions already had.
    pub duplicate_markers: u64,
}

/// Whether `id` can be a transactional id.
pub fn is_valid_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
}

/// The partition that coordinates a transactional id, or `None` before its topic is created.
pub fn coordinator_of(image: &Image, tenant: TenantId, id: &str) -> Option<PartitionId> {
    let hash =
        corelog_batch::partition_for_key(id.as_bytes(), NonZeroU32::new(COORDINATOR_PARTITIONS)?);
    Some(PartitionId {
        topic: image.transactions_topic()?.id,
        partition: PartitionIndex(hash.wrapping_add(tenant.get()) % COORDINATOR_PARTITIONS),
    })
}

/// Whether the producer's successor gets a new id. The last epochs are reserved for fencing.
pub fn needs_unused_id(producer: Producer) -> bool {
    producer.epoch.get() >= ProducerEpoch::MAX.get() - 2
}

/// Lists the aborted transactions of a fetch response. Deriving the list from the batches keeps it consistent with them,
/// whichever markers compaction or retention has removed.
pub fn aborted_in(
    chunks: &[Bytes],
    is_aborted: impl Fn(ProducerId, Offset) -> bool,
) -> Vec<AbortedTransaction> {
    let (mut aborted, mut started) = (Vec::new(), alloc::collections::BTreeSet::new());
    for (header, batch) in chunks
        .iter()
        .cloned()
        .flat_map(corelog_batch::batches)
        .flatten()
    {
        let producer = ProducerId(header.producer_id as u64);
        let first_offset = Offset::from_wire(header.base_offset).unwrap_or_default();
        if EndMarker::parse(&header, &batch).is_some() {
            started.remove(&producer);
        } else if has_transactional_records(&header)
            && started.insert(producer)
            && is_aborted(producer, first_offset)
        {
            aborted.push(AbortedTransaction {
                producer,
                first_offset,
            });
        }
    }
    aborted
}

fn has_transactional_records(header: &corelog_batch::BatchHeader) -> bool {
    header.attributes.is_transactional()
        && !header.attributes.is_control()
        && header.record_count > 0
}
