//! Large payloads: upload sessions, pins and garbage collection.
//!
//! The *catalog* is an internal replicated topic with the state of every object, so one log orders a pin against the
//! expiry and the deletion of its object. A partition's leader pins the objects of a batch before it appends the batch.
//! Retry logs need no pins of their own, because the catalog asks them before it deletes an object.
//!
//! Invariants:
//! 1. A client's reference is appended only if its object exists, has that size and digest, and belongs to the topic.
//! 2. A reference is appended only after its pin is committed, and only in the leader epoch that the pin names.
//! 3. An object is deleted only after no replica can serve a reference to it and no retry log holds one, both before and
//!    after the grace period. The decision is committed first, and no pin is accepted after it.
//! 4. Every other object is deleted eventually, unless the catalog has lost committed entries since it was created.

mod calls;
mod catalog;
mod collector;
mod operation;
mod opt_in;
mod probes;
mod table;

use alloc::format;
use alloc::string::String;

pub use corelog_batch::payload::{ObjectId, PAYLOAD_BYTES_MAX, PayloadRef};

pub(crate) use self::calls::{CallResponse, CatalogCall};
pub(crate) use self::catalog::Catalog;
pub use self::operation::*;
use crate::ids::{LeaderEpoch, PartitionId, PartitionIndex, TenantId};
use crate::metadata::Image;

type StateContext<'a> = crate::state_log::StateContext<'a, Catalog>;

/// The number of partitions of the catalog.
pub const CATALOG_PARTITIONS: u32 = 8;

/// The partition of the catalog for a new session with this random number, or `None` before the catalog is created.
pub fn catalog_for(image: &Image, nonce: u64) -> Option<PartitionId> {
    let topic = image.objects_topic()?;
    Some(PartitionId {
        topic: topic.id,
        partition: PartitionIndex((nonce % u64::from(CATALOG_PARTITIONS)) as u32),
    })
}

/// The partition of the catalog that has an object, or `None` before the catalog is created.
pub fn catalog_of(image: &Image, id: ObjectId) -> Option<PartitionId> {
    catalog_for(image, id.0[0].into())
}

/// The path of a payload in the store. `tenant` is the owner of the log that refers to it.
pub fn payload_path(tenant: TenantId, id: ObjectId) -> String {
    let partition = PartitionIndex(u32::from(id.0[0]) % CATALOG_PARTITIONS);
    format!("{}{tenant}/{id}", payload_prefix(partition))
}

/// The directory with the payloads of one partition of the catalog.
pub fn payload_prefix(partition: PartitionIndex) -> String {
    format!("payloads/{partition}/")
}

/// An id consists of the catalog's partition, three bytes of its topic id, its leader epoch and a random number.
fn new_id(catalog: PartitionId, epoch: LeaderEpoch, nonce: u64) -> ObjectId {
    let mut id = catalog.topic.0;
    id[0] = catalog.partition.0 as u8;
    id[4..8].copy_from_slice(&epoch.0.to_be_bytes());
    id[8..].copy_from_slice(&nonce.to_be_bytes());
    ObjectId(id)
}

/// The leader epoch in which `catalog` issued the id, or `None` if another one did.
fn issuing_epoch(id: ObjectId, catalog: PartitionId) -> Option<LeaderEpoch> {
    let [_, _, _, _, a, b, c, d, ..] = id.0;
    let is_own = id.0[..4] == new_id(catalog, LeaderEpoch::ZERO, 0).0[..4];
    is_own.then_some(LeaderEpoch(u32::from_be_bytes([a, b, c, d])))
}

/// For `with`: an object id.
mod object_id {
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::ObjectId;

    pub fn encode<C, W: Write>(
        id: &ObjectId,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), Error<W::Error>> {
        encoder.bytes(&id.0)?.ok()
    }

    pub fn decode<C>(
        decoder: &mut Decoder<'_>,
        cx: &mut C,
    ) -> Result<ObjectId, minicbor::decode::Error> {
        minicbor::bytes::decode(decoder, cx).map(ObjectId)
    }
}

/// Replays a batch of the catalog's log into an empty state with room for one object.
#[doc(hidden)]
pub fn replay_for_tests(
    header: &corelog_batch::BatchHeader,
    batch: &[u8],
) -> Result<(), alloc::string::String> {
    table::Table::new(1).replay(header, batch).map(drop)
}
