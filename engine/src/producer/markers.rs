//! A transaction as its participants see it: the writes that name it, and the marker that ends it.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::transaction::EndMarker;
use minicbor::{Decode, Encode};

use crate::ids::{Offset, Producer, ProducerId, TransactionSerial};

/// A partition with this many aborted ranges in its local log accepts no new transaction.
pub const ABORTED_MAX: usize = 250_000;

/// The two forms of Kafka's transaction protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Protocol {
    /// The producer adds partitions and groups explicitly, and keeps its epoch (KIP-98).
    #[n(0)]
    V1,
    /// The first write adds its partition or group, and each transaction has an epoch of its own (KIP-890).
    #[n(1)]
    V2,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// Its records and offsets are discarded.
    #[n(0)]
    Abort,
    /// Its records and offsets take effect.
    #[n(1)]
    Commit,
}

/// Names the transaction of a write. The tenant is that of the topic or group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TransactionRef {
    /// The transactional id.
    #[n(0)]
    pub id: String,
    /// The protocol of the request.
    #[n(1)]
    pub protocol: Protocol,
}

/// The end of a transaction in one participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Marker {
    /// The producer.
    #[n(0)]
    pub producer: Producer,
    /// The transaction. `None` aborts any open transaction of the producer, on an administrator's request.
    #[n(1)]
    pub serial: Option<TransactionSerial>,
    /// The outcome.
    #[n(2)]
    pub outcome: Outcome,
}

/// A transaction that has records in a partition and no marker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OpenTransaction {
    /// The producer.
    #[n(0)]
    pub producer: Producer,
    /// The offset of its first record.
    #[n(1)]
    pub first_offset: Offset,
}

/// In a fetch response, the producer's records from this offset to its next marker are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AbortedTransaction {
    /// The producer.
    #[n(0)]
    pub producer: ProducerId,
    /// The base offset of the transaction's first batch in the response.
    #[n(1)]
    pub first_offset: Offset,
}

/// Lists the aborted transactions of a fetch response. Deriving the list from the batches keeps it consistent with them,
/// whichever markers compaction or retention has removed.
pub fn aborted_in(
    chunks: &[Bytes],
    is_aborted: impl Fn(ProducerId, Offset) -> bool,
) -> Vec<AbortedTransaction> {
    let mut aborted = Vec::new();
    let mut started = alloc::collections::BTreeSet::new();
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

pub(super) fn has_transactional_records(header: &corelog_batch::BatchHeader) -> bool {
    header.attributes.is_transactional()
        && !header.attributes.is_control()
        && header.record_count > 0
}
