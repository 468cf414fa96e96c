//! Readahead for consumers that are catching up.
//!
//! A consumer that reads from disk usually requests the following range next. Reading that range
//! while the response is in transit overlaps disk and network I/O. Only committed records are read,
//! so entries never become stale.
//!
//! Invariants:
//! 1. An entry's bytes are reserved in the core's budget from the start of the read until it is
//!    served or evicted.
//! 2. There are at most [`READAHEAD_RANGES_MAX`] entries. The oldest is evicted for a new entry or
//!    for a request that needs the memory. Unused entries expire after [`READAHEAD_TTL_MS`].

use alloc::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::fetch::Slot;
use super::{CoreState, ReadPurpose};
use crate::effect::Effects;
use crate::ids::{Offset, PartitionId};
use crate::limits::READAHEAD_RANGES_MAX;
use crate::log::{BatchChunks, LogError, ReadId, ReadStatus};
use crate::partition::queue;
use crate::request::RequestId;
use crate::time::{Monotonic, Now};

/// Lifetime of an unused entry, in milliseconds.
const READAHEAD_TTL_MS: u64 = 1_000;

/// An in-flight or completed readahead.
#[derive(Debug)]
struct Entry {
    state: EntryState,
    bytes_max: usize,
    created_at: Monotonic,
}

#[derive(Debug)]
enum EntryState {
    Pending(ReadId),
    Ready(BatchChunks),
}

/// The readahead entries of one core, by partition and start offset.
#[derive(Debug, Default)]
pub(super) struct ReadaheadCache {
    entries: BTreeMap<(PartitionId, Offset), Entry>,
}

/// A readahead entry claimed by a fetch.
pub(super) enum ReadaheadHit {
    /// The read has completed with these batches.
    Ready(BatchChunks),
    /// The read is in flight and will fill the fetch's slot.
    Pending(Slot),
}

impl CoreState {
    /// Claims the entry for `offset` if it fits in `bytes_max`. An in-flight read is transferred to
    /// the fetch.
    pub(super) fn take_readahead(
        &mut self,
        (id, index): (RequestId, usize),
        partition: PartitionId,
        offset: Offset,
        bytes_max: usize,
    ) -> Option<ReadaheadHit> {
        let key = (partition, offset);
        if self.readahead.entries.get(&key)?.bytes_max > bytes_max {
            return None;
        }
        let entry = self.readahead.entries.remove(&key)?;
        match entry.state {
            EntryState::Ready(chunks) => {
                self.budget.release(entry.bytes_max);
                Some(ReadaheadHit::Ready(chunks))
            }
            EntryState::Pending(read) => {
                let purpose = ReadPurpose::Fetch(id, index, entry.bytes_max);
                self.reads.insert((partition, read), purpose);
                Some(ReadaheadHit::Pending(Slot::Pending))
            }
        }
    }

    /// Reads the range that follows `served`, if it is not cached and the budget allows.
    pub(super) fn read_ahead(
        &mut self,
        partition: PartitionId,
        served: &[Bytes],
        bytes_max: usize,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(next) = end_offset(served) else {
            return;
        };
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        let high_watermark = replica.high_watermark();
        let is_useful = next < high_watermark
            && next >= replica.log.start()
            && replica.check_readable().is_ok()
            && replica.read_tail(next, 1, high_watermark).is_none()
            && !self.readahead.entries.contains_key(&(partition, next));
        if !is_useful || self.stopping {
            return;
        }
        if self.readahead.entries.len() >= READAHEAD_RANGES_MAX {
            self.evict_oldest_readahead();
        }
        if self.budget.reserve(bytes_max).is_err() {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return self.budget.release(bytes_max);
        };
        let mut disk = queue(&mut self.operations, effects);
        let state = match replica
            .log
            .read_bounded(next, bytes_max, high_watermark, &mut disk)
        {
            ReadStatus::Ready(chunks) => EntryState::Ready(chunks),
            ReadStatus::Pending(read) => {
                let purpose = ReadPurpose::Readahead(next);
                self.reads.insert((partition, read), purpose);
                EntryState::Pending(read)
            }
        };
        self.logs_to_poll.insert(partition);
        let entry = Entry {
            state,
            bytes_max,
            created_at: now.monotonic,
        };
        self.readahead.entries.insert((partition, next), entry);
    }

    /// Bytes of the memory budget reserved for readahead.
    pub fn readahead_bytes(&self) -> usize {
        let entries = self.readahead.entries.values();
        entries.map(|entry| entry.bytes_max).sum()
    }

    /// Handles a completed readahead. Errors are dropped, since a fetch of the range will hit and
    /// report them.
    pub(super) fn on_readahead(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        result: Result<BatchChunks, LogError>,
    ) {
        let key = (partition, offset);
        match (result, self.readahead.entries.get_mut(&key)) {
            (Ok(chunks), Some(entry)) if !chunks.is_empty() => {
                entry.state = EntryState::Ready(chunks);
            }
            _ => self.evict_readahead(key),
        }
    }

    /// Evicts expired entries and those of removed partitions.
    pub(super) fn expire_readahead(&mut self, now: Now) {
        let is_expired =
            |entry: &Entry| now.monotonic >= entry.created_at.plus_ms(READAHEAD_TTL_MS);
        let expired: alloc::vec::Vec<_> = self
            .readahead
            .entries
            .iter()
            .filter(|((partition, _), entry)| {
                is_expired(entry) || !self.replicas.contains_key(partition)
            })
            .map(|(key, _)| *key)
            .collect();
        expired
            .into_iter()
            .for_each(|key| self.evict_readahead(key));
    }

    /// Evicts the oldest entry. Returns `false` if there is none.
    pub(super) fn evict_oldest_readahead(&mut self) -> bool {
        let entries = self.readahead.entries.iter();
        let oldest = entries.min_by_key(|(_, entry)| entry.created_at);
        let oldest = oldest.map(|(key, _)| *key);
        oldest.into_iter().for_each(|key| self.evict_readahead(key));
        oldest.is_some()
    }

    fn evict_readahead(&mut self, key: (PartitionId, Offset)) {
        if let Some(entry) = self.readahead.entries.remove(&key) {
            self.budget.release(entry.bytes_max);
        }
    }
}

/// The offset after the last record in `batches`, which must be whole batches.
fn end_offset(batches: &[Bytes]) -> Option<Offset> {
    let mut rest = batches.last()?.clone();
    loop {
        let header = BatchHeader::parse(&rest).ok()?;
        let batch_bytes = header.batch_bytes();
        if batch_bytes >= rest.len() {
            let records = u64::from(header.last_offset_delta.unsigned_abs()) + 1;
            return Some(Offset::from_wire(header.base_offset)?.plus(records));
        }
        rest = rest.slice(batch_bytes..);
    }
}
