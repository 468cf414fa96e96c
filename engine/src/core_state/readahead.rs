//! Readahead for consumers that are catching up.
//!
//! A consumer that reads from disk usually requests the following range next. Reading that range
//! while the response is in transit overlaps disk and network I/O. Only committed records are read,
//! so only compaction makes an entry stale.
//!
//! Invariants:
//! 1. An entry's bytes are reserved in the core's budget from the start of the read until it is
//!    served or evicted. An in-flight read cannot be evicted, because its buffer is still in use.
//! 2. There are at most [`READAHEAD_RANGES_MAX`] entries. The oldest is evicted for a new entry or
//!    for a request that needs the memory. Unused entries expire after [`READAHEAD_TTL_MS`].

use alloc::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use crate::context::{Context, Memory};
use crate::ids::{Offset, PartitionId};
use crate::invariants::invariant;
use crate::limits::READAHEAD_RANGES_MAX;
use crate::log::{BatchChunks, LogError, ReadId, ReadStatus};
use crate::partition::Replica;
use crate::time::Monotonic;

/// Lifetime of an unused entry, in milliseconds.
const READAHEAD_TTL_MS: u64 = 1_000;

/// An in-flight or completed readahead.
#[derive(Debug)]
struct Entry {
    status: ReadStatus<BatchChunks>,
    bytes_max: usize,
    created_at: Monotonic,
}

impl Entry {
    fn is_ready(&self) -> bool {
        matches!(self.status, ReadStatus::Ready(_))
    }
}

/// Where a read starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    partition: PartitionId,
    offset: Offset,
}

/// A read, and the part of the core's memory budget that its owner must release.
#[derive(Debug)]
pub(super) struct ReservedRead {
    pub status: ReadStatus<BatchChunks>,
    pub reserved_bytes: usize,
}

/// The readahead entries of one core.
#[derive(Debug, Default)]
pub(super) struct Readahead {
    entries: BTreeMap<Key, Entry>,
}

impl Readahead {
    /// Claims the entry that starts at `offset`, if it fits in `bytes_max`.
    pub fn take(
        &mut self,
        partition: PartitionId,
        offset: Offset,
        bytes_max: usize,
    ) -> Option<ReservedRead> {
        let key = Key { partition, offset };
        if self.entries.get(&key)?.bytes_max > bytes_max {
            return None;
        }
        self.entries.remove(&key).map(|entry| ReservedRead {
            status: entry.status,
            reserved_bytes: entry.bytes_max,
        })
    }

    /// Reads the range that follows `served`, if it is not cached and the budget allows.
    pub fn start(
        &mut self,
        replica: &mut Replica,
        served: &[Bytes],
        bytes_max: usize,
        cx: &mut Context,
    ) {
        // The copies in a retry log are read in no particular order.
        let is_retry_log = cx
            .env
            .image
            .subscription(replica.partition().topic)
            .is_some();
        if cx.env.is_stopping || is_retry_log {
            return;
        }
        let Some(next) = end_offset(served) else {
            return;
        };
        let key = Key {
            partition: replica.partition(),
            offset: next,
        };
        let high_watermark = replica.high_watermark();
        let is_useful = replica.store.can_read_committed(next)
            && replica.read_tail(next, 1, high_watermark).is_none()
            && !self.entries.contains_key(&key);
        if is_useful
            && (self.entries.len() < READAHEAD_RANGES_MAX || self.evict_oldest(cx.memory))
            && cx.memory.budget.reserve(bytes_max).is_ok()
        {
            let entry = Entry {
                status: replica.store.read_committed(next, bytes_max, cx),
                bytes_max,
                created_at: cx.now,
            };
            self.entries.insert(key, entry);
        }
    }

    pub fn reserved_bytes(&self) -> usize {
        self.entries.values().map(|entry| entry.bytes_max).sum()
    }

    pub fn is_reading(&self) -> bool {
        !self.entries.values().all(Entry::is_ready)
    }

    pub fn owns_read(&self, partition: PartitionId, read: ReadId) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|(key, entry)| {
            key.partition == partition && entry.status == ReadStatus::Pending(read)
        })
    }

    /// Handles a completed readahead. Errors are dropped, since a fetch of the range will hit and
    /// report them.
    pub fn on_read(
        &mut self,
        partition: PartitionId,
        read: ReadId,
        result: Result<BatchChunks, LogError>,
        memory: &mut Memory,
    ) {
        let mut entries = self.entries.iter_mut();
        let (&key, entry) = entries
            .find(|(key, entry)| {
                key.partition == partition && entry.status == ReadStatus::Pending(read)
            })
            .expect("unknown readahead");
        match result {
            Ok(chunks) if !chunks.is_empty() => entry.status = ReadStatus::Ready(chunks),
            _ => self.evict_if(memory, |other, _| other == key),
        }
    }

    pub fn expire(&mut self, cx: &mut Context) {
        self.evict_if(cx.memory, |_, entry| {
            entry.is_ready() && cx.now >= entry.created_at.plus_ms(READAHEAD_TTL_MS)
        });
    }

    /// Drops the completed entries of a log whose segments were replaced. A read in flight returns the new batches.
    pub fn on_rewritten(&mut self, partition: PartitionId, memory: &mut Memory) {
        self.evict_if(memory, |key, entry| {
            key.partition == partition && entry.is_ready()
        });
    }

    /// Drops all entries of a closed replica, which no longer reports completed reads.
    pub fn on_closed(&mut self, partition: PartitionId, memory: &mut Memory) {
        self.evict_if(memory, |key, _| key.partition == partition);
    }

    /// Evicts the oldest completed entry. Returns `false` if there is none.
    pub fn evict_oldest(&mut self, memory: &mut Memory) -> bool {
        let ready = self.entries.iter().filter(|(_, entry)| entry.is_ready());
        let Some((&oldest, _)) = ready.min_by_key(|(_, entry)| entry.created_at) else {
            return false;
        };
        self.evict_if(memory, |key, _| key == oldest);
        true
    }

    fn evict_if(&mut self, memory: &mut Memory, matches: impl Fn(Key, &Entry) -> bool) {
        for (_, entry) in self
            .entries
            .extract_if(.., |key, entry| matches(*key, entry))
        {
            memory.budget.release(entry.bytes_max);
        }
    }

    pub fn check_invariants(&self) {
        invariant!(
            2,
            self.entries.len() <= READAHEAD_RANGES_MAX,
            "there are {} entries",
            self.entries.len()
        );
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
