//! Serves the fetches of one connection in proportion to their data, and not to the cores that own their partitions.
//!
//! A consumer repeats nearly the same fetch. The core of its connection therefore remembers which partitions it has read to
//! the end. Their owners watch them, and report new records as [`Change`]s. A fetch reads only the partitions that are
//! new, have another offset or have changed, and waits on the core of the connection. That core also adds up the sizes
//! of all partitions, so that the minimum size of a fetch applies to its whole response.
//!
//! Invariants:
//! 1. A partition is left unread only while its owner watches it from the requested offset. All watches expire together.
//! 2. A fetch that reaches its deadline reads all partitions. Only its caller can end it without records before that.
//! 3. Reads do not wait, and one round of them is in flight at a time.

#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use bytes::Bytes;
use hashbrown::HashMap;

use crate::ids::{CoreIndex, Offset, PartitionId};
use crate::invariants::invariant;
use crate::rejection::Rejection;
use crate::request::{
    Change, Fetch, FetchPartition, FetchRejection, Fetched, RequestResult, Response, Watcher,
    WatcherId,
};
use crate::time::Monotonic;

/// An upper bound of the memory for one partition, in bytes.
pub const PARTITION_BYTES: usize =
    size_of::<Slot>() + 2 * size_of::<(PartitionId, usize)>() + size_of::<usize>();

/// All partitions are read again after this many milliseconds. That bounds the effect of a lost change, the age of the offsets
/// in a response, and the time for which the watches of a closed connection remain.
pub const WATCH_MS: u64 = 5_000;

/// A fetch of at most this many partitions on one core costs less if it waits on that core.
const PARKED_PARTITIONS_MAX: usize = 16;

/// The result for one partition.
pub type PartitionResult = Result<Fetched, FetchRejection>;

/// What the caller of [`FetchInterest::next`] must do.
#[derive(Debug)]
pub enum Next {
    /// Send each fetch to its core, and pass all responses to [`FetchInterest::on_response`].
    Read(Vec<(CoreIndex, Fetch)>),
    /// Wait until [`FetchInterest::on_changes`] returns true, or until this time.
    Wait(Monotonic),
    /// Respond with [`FetchInterest::finish`].
    Respond,
    /// Let the owners serve the fetch, because a partition cannot be watched. Its data may be loading from the object store.
    Park,
}

/// The partitions that one connection reads.
#[derive(Debug)]
pub struct FetchInterest {
    id: WatcherId,
    /// The current or last fetch, without its partitions.
    fetch: Option<Fetch>,
    slots: Vec<Slot>,
    slot_indexes: HashMap<PartitionId, usize, ahash::RandomState>,
    /// The slots of the current fetch, in its order.
    order: Vec<usize>,
    /// Counts fetches and their rounds of reads.
    round: u32,
    phase: Phase,
    /// What all cores together may read, if it exceeds the limit of the fetch.
    read_bytes_max: usize,
    /// When the watches expire.
    expires_at: Monotonic,
    /// The sum of [`Slot::unread_bytes`].
    unread_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Starting,
    Reading { reads_all: bool },
    Waiting,
}

#[derive(Debug)]
struct Slot {
    requested: FetchPartition,
    core: CoreIndex,
    /// The round of the last fetch with this partition.
    requested_in: u32,
    /// The round of the last read. Changes from the watches of earlier ones are obsolete.
    read_in: u32,
    /// The offset from which its owner watches it.
    watch: Option<Offset>,
    /// The size of the records at the requested offset that `result` lacks.
    unread_bytes: usize,
    result: PartitionResult,
}

impl FetchInterest {
    /// Creates the state of a new connection. `seed` must be unknown to clients.
    pub fn new(id: WatcherId, seed: u64) -> Self {
        Self {
            id,
            fetch: None,
            slots: Vec::new(),
            slot_indexes: HashMap::with_hasher(ahash::RandomState::with_seeds(seed, 2, 3, 4)),
            order: Vec::new(),
            round: 0,
            phase: Phase::Idle,
            read_bytes_max: 0,
            expires_at: Monotonic::default(),
            unread_bytes: 0,
        }
    }

    /// Lets all cores together read this many bytes, so that a single partition with a backlog can fill a response. The caller
    /// must apply the limit of the fetch to the results.
    pub fn allow_reads_of(&mut self, bytes: usize) {
        self.read_bytes_max = bytes;
    }

    /// Whether a fetch whose partitions have these owners gains from watches.
    pub fn is_useful(cores: &[CoreIndex]) -> bool {
        cores.len() > PARKED_PARTITIONS_MAX || cores.iter().any(|core| *core != cores[0])
    }

    /// Starts a fetch, whose partitions belong to `cores`. Returns false if it names a partition twice, and must be parked.
    pub fn begin(&mut self, mut fetch: Fetch, cores: &[CoreIndex]) -> bool {
        let partitions = core::mem::take(&mut fetch.partitions);
        let has_same_options = self.fetch.as_ref().is_some_and(|last| {
            (
                last.bytes_min,
                last.isolation,
                last.reader,
                &last.client_zone,
            ) == (
                fetch.bytes_min,
                fetch.isolation,
                fetch.reader,
                &fetch.client_zone,
            )
        });
        if !has_same_options || self.phase != Phase::Idle {
            self.clear();
        }
        self.round = self.round.wrapping_add(1);
        self.order.clear();
        for (requested, &core) in partitions.iter().zip(cores) {
            let index = *self
                .slot_indexes
                .entry(requested.partition)
                .or_insert(self.slots.len());
            match self.slots.get_mut(index) {
                None => self.slots.push(Slot::new(*requested, core, self.round)),
                Some(slot) if slot.requested_in == self.round => {
                    self.clear();
                    return false;
                }
                Some(slot) => {
                    let is_same = (slot.requested, slot.core) == (*requested, core);
                    slot.watch.take_if(|_| !is_same);
                    slot.requested = *requested;
                    slot.core = core;
                    slot.requested_in = self.round;
                }
            }
            self.order.push(index);
        }
        if self.slots.len() > partitions.len() {
            self.drop_other_partitions(&partitions);
        }
        self.fetch = Some(fetch);
        self.phase = Phase::Starting;
        true
    }

    /// Forgets all partitions, and frees their memory.
    pub fn clear(&mut self) {
        self.slots = Vec::new();
        self.order = Vec::new();
        self.phase = Phase::Idle;
        self.slot_indexes.clear();
        self.slot_indexes.shrink_to_fit();
        self.unread_bytes = 0;
    }

    fn drop_other_partitions(&mut self, requested: &[FetchPartition]) {
        self.slots.retain(|slot| slot.requested_in == self.round);
        self.slots.shrink_to(2 * requested.len());
        self.slot_indexes.clear();
        self.slot_indexes.shrink_to(requested.len());
        self.slot_indexes.extend(
            self.slots
                .iter()
                .map(|slot| slot.requested.partition)
                .zip(0..),
        );
        self.order = requested
            .iter()
            .map(|entry| self.slot_indexes[&entry.partition])
            .collect();
        self.count_unread_bytes();
    }

    fn count_unread_bytes(&mut self) {
        let sizes = self.slots.iter().map(|slot| slot.unread_bytes);
        self.unread_bytes = sizes.fold(0, usize::saturating_add);
    }

    fn current(&self) -> &Fetch {
        self.fetch.as_ref().expect("no fetch has begun")
    }

    fn has_enough_unread(&self) -> bool {
        self.unread_bytes >= self.current().bytes_min.max(1)
    }

    /// Decides what the current fetch does next.
    ///
    /// # Panics
    /// If no fetch has begun.
    pub fn next(&mut self, now: Monotonic) -> Next {
        invariant!(3, self.phase != Phase::Idle, "no fetch has begun");
        let is_due = now >= self.current().wait_until;
        if let Phase::Reading { reads_all } = self.phase {
            if self.has_response() || (is_due && reads_all) {
                return Next::Respond;
            }
            if self.slots.iter().any(|slot| slot.watch.is_none()) {
                self.clear();
                return Next::Park;
            }
            // Holding the batches during the wait would need memory that nothing has reserved.
            self.slots.iter_mut().for_each(Slot::drop_batches);
            self.count_unread_bytes();
        }
        let is_unknown = |slot: &Slot| slot.watch.is_none();
        let has_unknown = self.phase == Phase::Starting && self.slots.iter().any(is_unknown);
        let has_expired = now >= self.expires_at;
        if has_expired {
            self.expires_at = now.plus_ms(WATCH_MS);
        }
        if is_due || has_expired || has_unknown || self.has_enough_unread() {
            return self.read(now, |slot| {
                is_due || has_expired || is_unknown(slot) || slot.unread_bytes > 0
            });
        }
        self.phase = Phase::Waiting;
        Next::Wait(self.expires_at.min(self.current().wait_until))
    }

    /// Whether the results have enough records, or anything else that waiting cannot improve.
    fn has_response(&self) -> bool {
        let mut bytes = 0;
        for slot in &self.slots {
            let is_final = match &slot.result {
                Ok(fetched) => {
                    bytes += total_bytes(&fetched.batches);
                    // A limit has cut off the records of a partition that is not watched.
                    fetched.needs_client_action()
                        || (slot.watch.is_none() && !fetched.batches.is_empty())
                }
                Err(error) => error.ends_wait(),
            };
            if is_final {
                return true;
            }
        }
        bytes >= self.current().bytes_min.max(1)
    }

    fn read(&mut self, now: Monotonic, is_needed: impl Fn(&Slot) -> bool) -> Next {
        self.round = self.round.wrapping_add(1);
        let fetch = self.fetch.as_ref().expect("no fetch has begun");
        let watcher = Watcher {
            id: self.id,
            round: self.round,
            until: self.expires_at,
        };
        let mut reads: Vec<(CoreIndex, Fetch)> = Vec::new();
        let mut reads_all = true;
        for &index in &self.order {
            let slot = &mut self.slots[index];
            if !is_needed(slot) {
                reads_all = false;
                continue;
            }
            slot.read_in = self.round;
            slot.watch = None;
            slot.unread_bytes = 0;
            slot.result = Err(Rejection::NotLeader.into());
            let position = reads
                .iter()
                .position(|(core, _)| *core == slot.core)
                .unwrap_or_else(|| {
                    reads.push((
                        slot.core,
                        Fetch {
                            wait_until: now,
                            watcher: Some(watcher),
                            ..fetch.clone()
                        },
                    ));
                    reads.len() - 1
                });
            reads[position].1.partitions.push(slot.requested);
        }
        // Cores apply their limits independently, so each gets an equal share.
        let total = fetch.bytes_max.max(self.read_bytes_max);
        let bytes_max = fetch.bytes_max.min(total.div_ceil(reads.len().max(1)));
        reads
            .iter_mut()
            .for_each(|(_, read)| read.bytes_max = bytes_max);
        self.unread_bytes = 0;
        self.phase = Phase::Reading { reads_all };
        Next::Read(reads)
    }

    /// Handles the response to the read that was sent to `core`.
    pub fn on_response(&mut self, core: CoreIndex, response: RequestResult) {
        let parts = match response {
            Ok(Response::Fetched(parts)) => parts,
            other => {
                let error = other.err().unwrap_or(Rejection::NotLeader).into();
                let read = self
                    .slots
                    .iter_mut()
                    .filter(|slot| (slot.core, slot.read_in) == (core, self.round));
                return read.for_each(|slot| slot.result = Err(error));
            }
        };
        for part in parts {
            let slot = &mut self.slots[self.slot_indexes[&part.partition]];
            slot.watch = part.watched_from;
            slot.result = part.result;
        }
    }

    /// Records what the owners have reported, also between fetches. Returns whether a waiting fetch can continue.
    pub fn on_changes(&mut self, changes: &[Change]) -> bool {
        for change in changes {
            if let Some(&index) = self.slot_indexes.get(&change.partition)
                && let slot = &mut self.slots[index]
                && slot.read_in == change.round
            {
                slot.unread_bytes = slot.unread_bytes.saturating_add(change.bytes);
                self.unread_bytes = self.unread_bytes.saturating_add(change.bytes);
            }
        }
        self.phase == Phase::Waiting && self.has_enough_unread()
    }

    /// Ends the current fetch, and returns the results of its partitions in order. Their total size may exceed the limit by one
    /// batch per core.
    pub fn finish(&mut self) -> impl Iterator<Item = PartitionResult> {
        self.phase = Phase::Idle;
        self.order
            .iter()
            .map(|index| self.slots[*index].take_result())
    }
}

impl Slot {
    fn new(requested: FetchPartition, core: CoreIndex, round: u32) -> Self {
        Self {
            requested,
            core,
            requested_in: round,
            read_in: round,
            watch: None,
            unread_bytes: 0,
            result: Err(Rejection::NotLeader.into()),
        }
    }

    fn drop_batches(&mut self) {
        if let Ok(fetched) = &mut self.result {
            self.unread_bytes = self
                .unread_bytes
                .saturating_add(total_bytes(&fetched.batches));
            fetched.batches = Vec::new();
            fetched.aborted = Vec::new();
        }
    }

    /// Keeps the offsets of the result, and expects the next fetch to continue after its batches.
    fn take_result(&mut self) -> PartitionResult {
        let fetched = self.result.as_mut().map_err(|error| *error)?;
        if !fetched.batches.is_empty()
            && let Some(offset) = self.watch
        {
            self.requested.offset = offset;
            self.requested.skips_deleted = false;
        }
        Ok(Fetched {
            batches: core::mem::take(&mut fetched.batches),
            aborted: core::mem::take(&mut fetched.aborted),
            ..*fetched
        })
    }
}

/// The size of fetched batches, in bytes.
pub fn total_bytes(chunks: &[Bytes]) -> usize {
    chunks.iter().map(Bytes::len).sum()
}
