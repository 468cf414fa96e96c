//! The read path: batch reads, timestamp lookups, and the index loads on which both depend.
//!
//! Invariants:
//! 1. The segment of every operation exists. Retention respects [`Reader::pins`], and a truncation
//!    or reset calls [`Reader::cancel_from`].
//!    A rewrite blocks new requests for its segments, and waits for [`Reader::is_reading`].
//! 2. A read or lookup is reported at most once. Completions for a canceled one are ignored.

mod batch_reads;
mod index_loader;
mod time_lookup;
mod time_scan;

pub use time_scan::BlockScan;

pub(super) use batch_reads::{ReadMode, ReadRequest};

use alloc::vec::Vec;
use core::ops::Range;

use batch_reads::BatchReads;
use corelog_base::disk::{DiskError, directory_path};
use corelog_base::ids::Offset;
use index_loader::IndexLoader;
use time_lookup::TimeLookups;

use super::cursor::Cursor;
use super::io::Reply;
use super::progress::LogResult;
use super::status::Status;
use super::store::Store;
use super::task::Task;
use super::{BatchChunks, DiskQueue, LogError, ReadId, ReadStatus, TimeQuery};

#[derive(Debug, Default)]
pub(super) struct Reader {
    reads: BatchReads,
    lookups: TimeLookups,
    index_loader: IndexLoader,
}

/// A result that other parts of the log must act on. All others go directly to the log's owner.
#[derive(Debug)]
pub(super) enum ReaderEvent {
    /// The result of [`Reader::locate`].
    Located(Cursor),
    /// The index of the segment with this base offset cannot be loaded or rebuilt.
    IndexUnavailable(Offset),
}

impl Reader {
    /// Serves a read from the staged batches, or else queues it for [`Reader::advance`].
    pub fn read(&mut self, request: ReadRequest, store: &mut Store) -> ReadStatus<BatchChunks> {
        let ReadRequest { offset, up_to, .. } = request;
        assert!(
            offset >= store.state.log_start().offset,
            "read at offset {offset} is below the log start"
        );
        assert!(
            up_to <= store.segments.end(),
            "read up to offset {up_to} is past the log end"
        );
        if offset >= up_to {
            ReadStatus::Ready(BatchChunks::new())
        } else if offset >= store.segments.durable_end() {
            ReadStatus::Ready(request.read_staged(&store.segments))
        } else {
            ReadStatus::Pending(self.reads.start(request, store))
        }
    }

    /// Starts locating the durable batch that contains `offset`, for a truncation.
    pub fn locate(&mut self, offset: Offset, store: &mut Store) {
        let request = ReadRequest::new(offset, 1, store.segments.durable_end(), ReadMode::Locate);
        self.reads.start(request, store);
    }

    /// Starts a timestamp lookup. Returns `None` if there are no records below `up_to`.
    pub fn find(&mut self, query: TimeQuery, up_to: Offset, store: &mut Store) -> Option<ReadId> {
        self.lookups.start(query, up_to, store)
    }

    /// Issues the pending requests. Also loads the indexes that a segment close and a checkpoint
    /// are waiting for, after those that clients are waiting for.
    pub fn advance(
        &mut self,
        closing: Option<Offset>,
        checkpoint: Option<Offset>,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) {
        let has_work = !self.reads.is_empty()
            || !self.lookups.is_empty()
            || self.index_loader.segment().is_some();
        if !has_work && closing.or(checkpoint).is_none() {
            return;
        }
        let load_index = |reader: &mut Self, store: &mut Store, queue: &mut dyn DiskQueue| {
            let reads = reader.reads.awaited_indexes();
            let lookups = reader.lookups.awaited_indexes();
            let awaited = reads.chain(lookups).chain(closing).chain(checkpoint);
            let swap = store.segments.swap;
            let awaited = awaited.filter(|base| !swap.blocks(*base));
            reader.index_loader.advance(awaited, closing, store, queue);
        };
        load_index(self, store, queue);
        self.reads.advance(store, queue);
        self.lookups.advance(store, queue);
        // A lookup may have reached a segment whose index is not loaded.
        load_index(self, store, queue);
        if store.status.is_terminal() {
            self.fail_blocked(store);
        }
    }

    /// Fails the operations that wait for the swap of a failed log, which only recovery completes.
    fn fail_blocked(&mut self, store: &mut Store) {
        let awaited = self
            .reads
            .awaited_indexes()
            .chain(self.lookups.awaited_indexes());
        for base in Vec::from_iter(awaited.filter(|base| store.segments.swap.blocks(*base))) {
            let error = LogError::Disk {
                operation: "read",
                path: directory_path(&store.io.partition()),
                error: DiskError::Failed("the replacement of a segment was interrupted".into()),
            };
            // The log has already failed, so no truncation waits for a result.
            let _ = self.reads.fail_waiting(base, &error, &mut store.status);
            self.lookups.fail_waiting(base, &error, &mut store.status);
        }
    }

    /// Whether an operation depends on file positions in the segments with these base offsets.
    pub fn is_reading(&self, bases: &Range<Offset>) -> bool {
        let mut used = (self.reads.planned_segments())
            .chain(self.lookups.planned_segments())
            .chain(self.index_loader.segment());
        used.any(|base| bases.contains(&base))
    }

    /// Directs the operations that wait for the segments with these base offsets to their replacement.
    pub fn on_replaced(&mut self, bases: &Range<Offset>) {
        assert!(
            !self.is_reading(bases),
            "invariant 1: segments {bases:?} are in use"
        );
        self.reads.on_replaced(bases);
        self.lookups.on_replaced(bases);
    }

    /// Handles a completion. Fails only if [`Reader::locate`] does, which is fatal to the log.
    pub fn on_disk(
        &mut self,
        task: Task,
        result: LogResult<Reply>,
        store: &mut Store,
    ) -> LogResult<Option<ReaderEvent>> {
        let chunk = || result.map(Reply::into_chunk);
        match task {
            Task::Read(id) | Task::BackgroundRead(id) => {
                let located = self.reads.on_read(id, chunk(), store)?;
                return Ok(located.map(ReaderEvent::Located));
            }
            Task::Lookup(id) => self.lookups.resume(id, Some(chunk()), store),
            // A yield performs no I/O, so its result is irrelevant.
            Task::LookupYield(id) => self.lookups.resume(id, None, store),
            Task::LoadIndex => {
                if let Some((base, error)) = self.index_loader.on_read(chunk(), store) {
                    let located = self.reads.fail_waiting(base, &error, &mut store.status);
                    self.lookups.fail_waiting(base, &error, &mut store.status);
                    return located.map(|()| Some(ReaderEvent::IndexUnavailable(base)));
                }
            }
            _ => unreachable!("{task:?} is not a task of the reader"),
        }
        Ok(None)
    }

    /// Whether a read, lookup or index load is using the segment at `base`.
    pub fn pins(&self, base: Offset) -> bool {
        self.reads.pins(base) || self.lookups.pins(base) || self.index_loader.pins(base)
    }

    pub fn on_segment_removed(&mut self, base: Offset) {
        assert!(!self.pins(base), "invariant 1: segment {base} is in use");
        self.reads.evict_cursors(base);
    }

    /// Fails the reads and lookups of records from `end`, to which the log was truncated.
    pub fn cancel_from(&mut self, end: Cursor, status: &mut Status) {
        self.index_loader.cancel_from(end.base);
        self.reads.cancel_from(end.offset, status);
        self.lookups.cancel_from(end.offset, status);
    }
}
