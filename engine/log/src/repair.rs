//! Repairs corrupt batches with copies from other replicas.
//!
//! 1. An active segment is closed first, so that appends do not write its blocks.
//! 2. The segment is validated from its start, and the first corrupt batch is requested
//!    ([`Repairer::awaited_batch`]).
//! 3. The copy is written in place ([`Repairer::apply`]), and validation continues.
//!
//! If the corrupt batch starts below the log start, its size is unknown and no replica serves it. The
//! repair then finds the next intact batch, restores the retained batches before that one from last
//! to first, and overwrites the rest with a [`placeholder`].
//!
//! Invariants:
//! 1. Only committed batches are repaired. They are byte-identical on all replicas, so the copy
//!    fits exactly.
//! 2. Other data in the same blocks is written back unchanged.
//! 3. No repair write is in flight while a truncation or reset modifies the log's files.
//! 4. A placeholder covers only offsets below the durable log start.

use alloc::boxed::Box;

use bytes::Bytes;
use corelog_base::ids::Offset;
use corelog_base::limits::{BATCH_BYTES_MAX, BLOCK_BYTES, SCAN_READ_BYTES};
use corelog_batch::{BatchHeader, HEADER_BYTES};

use super::batch_check::{BatchCheck, check_batch, next_offset};
use super::cursor::{Chunk, Cursor};
use super::io::Reply;
use super::placeholder::{find_intact, placeholder};
use super::progress::LogResult;
use super::store::Store;
use super::task::Task;
use super::{DiskQueue, LogProgress};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Repairs one segment at a time. If a repair is abandoned, the next read of the corrupt data
/// triggers another one.
#[derive(Debug, Default)]
pub(super) struct Repairer {
    current: Option<Box<Repair>>,
}

#[derive(Debug)]
struct Repair {
    /// The next batch to validate.
    cursor: Cursor,
    /// Distinguishes this repair's read from the read of a canceled repair.
    is_reading: bool,
    step: Step,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Validating batches, with this read size in bytes.
    Checking(usize),
    /// The next batch is corrupt and starts below the log start. Searching for an intact one.
    Searching,
    /// A copy has been requested: of the batch that ends at this location, or else of the next batch.
    AwaitingBatch(Option<Cursor>),
    /// The batch for this location is known. The blocks that it overlaps are read first.
    Received(Bytes, Cursor),
    /// Writing the blocks of the batch at this location, up to this file position.
    Writing(Cursor, u64),
}

impl Repairer {
    /// Starts repairing the segment at `base`. Returns false if that is not possible now.
    pub fn start(&mut self, base: Offset, store: &mut Store) -> bool {
        if !store.status.is_ready() || self.current.is_some() || store.segments.get(base).is_none()
        {
            return false;
        }
        match store.segments.active() {
            Some(active) if active.base() == base && active.is_empty() => return false,
            Some(active) if active.base() == base => store.roll(),
            _ => {}
        }
        self.current = Some(Box::new(Repair {
            cursor: Cursor::start_of(base),
            is_reading: false,
            step: Step::Checking(SCAN_READ_BYTES),
        }));
        true
    }

    /// An offset of the batch that must be fetched from another replica.
    pub fn awaited_batch(&self) -> Option<Offset> {
        let repair = self.current.as_ref()?;
        match repair.step {
            Step::AwaitingBatch(None) => Some(repair.cursor.offset),
            Step::AwaitingBatch(Some(intact)) => Some(Offset(intact.offset.get() - 1)),
            _ => None,
        }
    }

    /// Whether the segment is in use. Waiting for another replica does not delay retention.
    pub fn pins(&self, base: Offset) -> bool {
        let repair = self.current.as_ref();
        repair.is_some_and(|repair| repair.cursor.base == base) && self.awaited_batch().is_none()
    }

    pub fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    pub fn cancel(&mut self) {
        self.current = None;
    }

    /// Accepts `batch` if it is a valid copy of the awaited batch.
    pub fn apply(&mut self, batch: Bytes, store: &Store) -> bool {
        if let Some(repair) = &mut self.current
            && store.segments.get(repair.cursor.base).is_some()
            && let Some(at) = repair.location_of(&batch)
            && let BatchCheck::Valid(header, batch_bytes) =
                check_batch(&batch, at.offset, store.state.latest().epoch_at(at.offset))
            && let end = store.segments.durable_end_of(at.base)
            && batch_bytes == batch.len()
            && at.position + batch_bytes as u64 <= end.position
            && next_offset(&header) <= end.offset
        {
            repair.step = Step::Received(batch, at);
            return true;
        }
        false
    }

    /// Takes the next step, once no repair request is in flight.
    pub fn advance(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) {
        while let Some(repair) = &mut self.current
            && !store.io.is_running(Task::RepairRead)
            && !store.io.is_running(Task::RepairWrite)
        {
            let cursor = repair.cursor;
            let base = repair.cursor.base;
            if store.segments.get(base).is_none() {
                assert!(!self.pins(base), "segment {base} was removed during repair");
                return self.cancel();
            }
            if !store.segments.is_closed(base) || !store.status.is_ready() {
                return;
            }
            let end = store.segments.durable_end_of(base);
            let io = &mut store.io;
            match repair.step {
                Step::AwaitingBatch(_) => return,
                Step::Checking(_) if cursor.position >= end.position => {
                    if base < store.state.log_start().offset {
                        // Index entries may point into a placeholder.
                        store.segments[base].distrust_index_file();
                        store.segments.reject_index(base);
                    }
                    store.status.report(LogProgress::Repaired(base));
                    self.current = None;
                }
                Step::Checking(_) if cursor.offset >= end.offset => {
                    // A crash left zero padding after the last batch.
                    store.segments[base].trim(cursor.position, None);
                    io.truncate(queue, Task::RepairWrite, base, cursor.position);
                }
                Step::Checking(length) => {
                    let length = cursor.clamp_length(length, end.position);
                    io.read_at(queue, Task::RepairRead, cursor, length);
                    repair.is_reading = true;
                }
                Step::Searching => {
                    let length = BATCH_BYTES_MAX + SCAN_READ_BYTES;
                    let length = cursor.clamp_length(length, end.position);
                    io.read_at(queue, Task::RepairRead, cursor, length);
                    repair.is_reading = true;
                }
                Step::Received(..) if !store.state.allows_changes() => {
                    store.state.mark_dirty();
                    return store.flush_state(queue);
                }
                Step::Received(ref batch, Cursor { position, .. }) => {
                    let from = position - position % BLOCK;
                    let to = (position + batch.len() as u64).next_multiple_of(BLOCK);
                    let length = (to.min(end.position) - from) as usize;
                    io.read(queue, Task::RepairRead, cursor.file(), from, length);
                    repair.is_reading = true;
                }
                Step::Writing(written, file_end) => {
                    if file_end > end.position {
                        io.truncate(queue, Task::RepairWrite, base, end.position);
                    }
                    let next = if written == cursor {
                        // Verify the write by reading it back.
                        Some(Step::Checking(SCAN_READ_BYTES))
                    } else {
                        repair.replace_before(written, store)
                    };
                    let Some(next) = next else {
                        return self.cancel();
                    };
                    repair.step = next;
                }
            }
        }
    }

    /// Handles the read of a chunk to validate, or of the blocks around the corrupt batch.
    pub fn on_read(
        &mut self,
        result: LogResult<Reply>,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) {
        let Some(repair) = self.current.as_mut().filter(|repair| repair.is_reading) else {
            return; // A truncation or reset canceled the repair.
        };
        repair.is_reading = false;
        let Ok(chunk) = result.map(Reply::into_chunk) else {
            return self.cancel();
        };
        repair.step = match &repair.step {
            Step::Checking(_) => repair.check(&chunk, store),
            Step::Searching => {
                let end = store.segments.durable_end_of(repair.cursor.base);
                let intact = find_intact(&chunk, repair.cursor, end);
                match intact.and_then(|intact| repair.replace_before(intact, store)) {
                    Some(step) => step,
                    None => return self.cancel(),
                }
            }
            Step::Received(batch, at) => {
                let blocks = chunk.bytes;
                let from = chunk.position;
                let start = (at.position - from) as usize;
                let end = start + batch.len();
                if chunk.is_end_of_file || end > blocks.len() || !store.status.is_ready() {
                    return self.cancel();
                }
                let parts = alloc::vec![blocks.slice(..start), batch.clone(), blocks.slice(end..)];
                let file = repair.cursor.file();
                store.io.write(queue, Task::RepairWrite, file, from, parts);
                Step::Writing(*at, (from + blocks.len() as u64).next_multiple_of(BLOCK))
            }
            step => unreachable!("repair read completed in step {step:?}"),
        };
    }
}

impl Repair {
    /// Where a received batch belongs, if it is the awaited one.
    fn location_of(&self, batch: &[u8]) -> Option<Cursor> {
        let corrupt = self.cursor;
        let header = BatchHeader::parse(batch).ok()?;
        let offset = Offset::from_wire(header.base_offset)?;
        match self.step {
            Step::AwaitingBatch(_) if offset == corrupt.offset => Some(corrupt),
            Step::AwaitingBatch(Some(intact)) => {
                let position = intact.position.checked_sub(batch.len() as u64)?;
                let fits = offset > corrupt.offset
                    && header.next_offset() == intact.offset.to_wire()
                    && position >= corrupt.position + HEADER_BYTES as u64;
                fits.then_some(Cursor::new(corrupt.base, offset, position))
            }
            _ => None,
        }
    }

    /// The next step for a corrupt range that starts below the log start and ends at `intact`.
    fn replace_before(&self, intact: Cursor, store: &mut Store) -> Option<Step> {
        let corrupt = self.cursor;
        if intact.offset > store.state.log_start().offset {
            store
                .status
                .report(LogProgress::RepairNeeded(corrupt.offset));
            return Some(Step::AwaitingBatch(Some(intact)));
        }
        let batch = placeholder(
            corrupt,
            intact,
            store.state.latest().epoch_at(corrupt.offset),
        )?;
        Some(Step::Received(batch, corrupt))
    }

    /// Advances to the first corrupt batch or to the end of the chunk.
    fn check(&mut self, chunk: &Chunk, store: &mut Store) -> Step {
        let end = store.segments.durable_end_of(self.cursor.base);
        while self.cursor.offset < end.offset {
            let offset = self.cursor.offset;
            let epoch = store.state.latest().epoch_at(offset);
            match chunk.check(self.cursor, epoch, end.position) {
                BatchCheck::Valid(header, _) => self.cursor.skip(&header),
                BatchCheck::Incomplete(bytes) => return Step::Checking(bytes.max(SCAN_READ_BYTES)),
                BatchCheck::Invalid(_) if offset < store.state.log_start().offset => {
                    return Step::Searching;
                }
                BatchCheck::Invalid(_) => {
                    store.status.report(LogProgress::RepairNeeded(offset));
                    return Step::AwaitingBatch(None);
                }
            }
        }
        Step::Checking(SCAN_READ_BYTES)
    }
}
