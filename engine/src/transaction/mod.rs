//! Transactions: atomic writes to several partitions and groups (KIP-98, KIP-447, KIP-890).
//!
//! The *coordinator* of a transactional id leads a partition of an internal topic. It records the *participants* of a
//! transaction, decides the outcome, and then writes a *marker* to each participant. Every replica derives a
//! [`TransactionTable`] from its log. `docs/decisions.md` gives the reasons for the design.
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

use core::num::NonZeroU32;

pub(crate) use self::coordinator::{Coordinator, MarkerCall};
pub use self::operation::*;
pub use crate::context::TransactionCounters;
pub use crate::group::request::TransactionalCommit;
use crate::ids::{PartitionId, PartitionIndex, Producer, ProducerEpoch, TenantId};
use crate::metadata::Image;
pub use crate::producer::{
    ABORTED_MAX, AbortedTransaction, Marker, OpenTransaction, Outcome, Protocol, TransactionRef,
    TransactionTable, aborted_in,
};

/// Maximum length of a transactional id, in bytes.
pub const ID_BYTES_MAX: usize = 1_024;
/// Maximum transaction timeout in milliseconds. It is the default timeout of Flink's Kafka sink, whereas Kafka's default
/// limit is 15 minutes.
pub const TIMEOUT_MS_MAX: u32 = 3_600_000;
/// Maximum number of participants of one transaction.
pub const PARTICIPANTS_MAX: usize = 10_000;
/// Maximum number of ids in the response to [`ListTransactions`].
pub const LISTED_MAX: usize = 1_000;
/// Whether `id` can be a transactional id.
pub fn is_valid_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
}

/// The partition that coordinates a transactional id, or `None` before its topic is created.
pub fn coordinator_of(image: &Image, tenant: TenantId, id: &str) -> Option<PartitionId> {
    let topic = image.transactions_topic()?;
    let partitions = NonZeroU32::new(topic.partition_count())?;
    let hash = corelog_batch::partition_for_key(id.as_bytes(), partitions);
    Some(PartitionId {
        topic: topic.id,
        partition: PartitionIndex(hash.wrapping_add(tenant.get()) % partitions),
    })
}

/// Replays a batch of the transaction log into an empty state.
#[doc(hidden)]
pub fn replay_for_tests(
    header: &corelog_batch::BatchHeader,
    batch: &[u8],
) -> Result<(), alloc::string::String> {
    journal::Journal::new().replay(header, batch).map(drop)
}

/// Whether the producer's successor gets a new id. The last epochs are reserved for fencing.
pub fn needs_unused_id(producer: Producer) -> bool {
    producer.epoch.get() >= ProducerEpoch::MAX.get() - 2
}
