//! Producer id allocation for InitProducerId (KIP-98, KIP-360).
//!
//! A broker reserves a block of ids with one metadata record and issues them from memory. A restart
//! discards the rest of the block.
//!
//! Invariants:
//! 1. A block or an epoch is used only after its record has been applied. Of two conflicting
//!    records only the first applies, so the cluster never issues the same id and epoch twice.
//! 2. Each block starts at or after the end of the previous one.

use alloc::vec::Vec;
use core::ops::Range;

use crate::controller::{bump_producer_epoch, grant_producer_ids};
use crate::ids::{BrokerId, Producer, ProducerEpoch, ProducerId, RandomId, TenantId};
use crate::limits::{PRODUCER_ID_BLOCK, PRODUCER_ID_SPREAD};
use crate::metadata::{Image, MetadataRecord};
use crate::rejection::DetailedRejection;

/// A range of producer ids that one metadata record reserves.
#[derive(Debug)]
pub struct ProducerIdBlock(Range<u64>);

/// Issues producer ids for one broker incarnation.
#[derive(Debug, Default)]
pub struct ProducerIdAllocator {
    unused: Range<u64>,
}

impl ProducerIdAllocator {
    /// Returns the next epoch of `previous` and the records that issue it. Returns `None` if the
    /// producer needs a new id: its epochs are exhausted or no longer tracked, or its id was
    /// issued to another tenant or by an earlier cluster at the same address.
    pub fn plan_epoch_bump(
        image: &Image,
        tenant: TenantId,
        previous: Producer,
    ) -> (Vec<MetadataRecord>, Option<Producer>) {
        let bumped = bump_producer_epoch(image, tenant, previous).unwrap_or(None);
        let record = |bumped| MetadataRecord::ProducerEpochBumped(tenant, bumped);
        (Vec::from_iter(bumped.map(record)), bumped)
    }

    /// Returns the next free block and the records that reserve it for `broker`.
    ///
    /// # Errors
    /// If the broker is unknown or the ids are exhausted.
    pub fn plan_block(
        image: &Image,
        broker: BrokerId,
    ) -> Result<(Vec<MetadataRecord>, ProducerIdBlock), DetailedRejection> {
        let count = PRODUCER_ID_BLOCK * PRODUCER_ID_SPREAD;
        let records = grant_producer_ids(image, broker, count)?;
        let first = image.next_producer_id().get();
        Ok((records, ProducerIdBlock(first..first + count)))
    }

    /// Continues with a block whose records have been applied (invariant 1).
    ///
    /// # Panics
    /// If the block violates invariant 2.
    pub fn refill(&mut self, ProducerIdBlock(block): ProducerIdBlock) {
        assert!(
            block.start >= self.unused.end,
            "producer ids {block:?} were already reserved"
        );
        self.unused = block;
    }

    /// Issues a new id, picked at random from the next [`PRODUCER_ID_SPREAD`] ids. Returns `None`
    /// if the allocator needs a block. [`Image::tag_producer_id`] assigns the id to a tenant.
    pub fn allocate(&mut self, random_id: RandomId<'_>) -> Option<Producer> {
        if self.unused.is_empty() {
            return None;
        }
        let random = u128::from_le_bytes(random_id()) as u64;
        let id = ProducerId(self.unused.start + random % PRODUCER_ID_SPREAD);
        self.unused.start += PRODUCER_ID_SPREAD;
        Some(Producer {
            id,
            epoch: ProducerEpoch::ZERO,
        })
    }
}
