//! Crash-safe truncation of the log.
//!
//! 1. Locate the first batch to remove, and wait for in-flight writes.
//! 2. Durably record the target offset (the intent) in the state file, with the adjusted checkpoint
//!    and epoch history.
//! 3. Remove the later segments, then truncate the target segment.
//! 4. Clear the intent. If a crash occurs first, recovery completes the truncation.
//!
//! A producer snapshot above the target covers removed batches. In that case the checkpoint is
//! rewound to the oldest segment, and recovery rebuilds the producer table from the remaining
//! batches. A snapshot of that offset has the producers of the deleted segments. It is written
//! before step 2, and the truncation is abandoned if there is no space for it.
//!
//! A crash before step 2 is durable leaves the old log. After that, the removed batches may still
//! be on disk with valid checksums, and the intent stops the recovery scan before them.
//!
//! Invariants:
//! 1. A segment is shortened only to the target of the intent.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::invariants::invariant_eq;
use corelog_base::mutations::{Rule, holds};

use super::checkpoint::Checkpointer;
use super::cursor::Cursor;
use super::reader::Reader;
use super::seal::encode_producers;
use super::segment_set::Swap;
use super::store::Store;
use super::task::Task;
use super::{DiskQueue, LogProgress};

/// The outcome of one step of a truncation or reset.
#[derive(Debug)]
pub(super) enum TruncationStatus {
    Pending,
    /// The batches from this location were removed in memory. The caller must cancel the operations
    /// that use them.
    Discarded(Cursor),
    /// The change is durable and has been reported.
    Done,
}

/// A truncation in progress.
#[derive(Debug)]
pub(super) struct Truncation {
    /// Target of a further truncation that was requested during this one.
    next: Option<Offset>,
    /// The durable log end that was reached before such a further truncation began.
    pub reached: Option<Offset>,
    /// The producer table at the base of the first segment. Empty if there are no producers.
    snapshot: Bytes,
    is_snapshot_issued: bool,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Waiting for the swap of a rewrite, which moves the batch that contains this offset.
    Deferred(Offset),
    /// Reading the segment to find the position of the batch.
    Locating,
    /// Waiting for in-flight I/O.
    Draining(Cursor),
    /// Waiting for the state version with the intent before removing these files.
    WritingIntent(u64, Vec<LogFile>),
    Removing,
    Truncating,
    /// Waiting for the state version that clears the intent.
    ClearingIntent(u64),
}

impl Truncation {
    /// Starts removing the batch that contains `to`, and all later batches.
    pub fn start(to: Offset, snapshot: Bytes, reader: &mut Reader, store: &mut Store) -> Self {
        Self {
            next: None,
            reached: None,
            snapshot,
            is_snapshot_issued: false,
            step: Self::first_step(to, reader, store),
        }
    }

    fn first_step(to: Offset, reader: &mut Reader, store: &mut Store) -> Step {
        if store.segments.swap != Swap::None {
            Step::Deferred(to)
        } else if to < store.segments.durable_end() {
            reader.locate(to, store);
            Step::Locating
        } else {
            let batch = store.segments.staged().find(|batch| to < batch.end_offset);
            Step::Draining(batch.expect("truncation past the log end").start)
        }
    }

    /// Whether the snapshot must be written before the log is truncated to `end`.
    fn needs_snapshot(&self, end: Offset, store: &Store) -> bool {
        store.state.latest().checkpoint.offset > end
            && !self.snapshot.is_empty()
            && !self.is_snapshot_issued
            && holds(Rule::SnapshotBeforeTruncation)
    }

    fn write_snapshot(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) {
        store.state.mark_dirty();
        if store.state.allows_changes() {
            let base = store.segments.first_base().expect("log has no segment");
            let file = LogFile::Producers(base);
            let content = encode_producers(base, &self.snapshot);
            store.obsolete.keep(file);
            store.io.replace(queue, Task::StartSnapshot, file, content);
            self.is_snapshot_issued = true;
        }
    }

    /// Requests a further truncation, which is reported together with this one.
    pub fn lower_target(&mut self, to: Offset) {
        self.next = Some(self.next.map_or(to, |next| next.min(to)));
    }

    /// Records the position of the first batch to remove.
    pub fn on_located(&mut self, cursor: Cursor) {
        assert!(matches!(self.step, Step::Locating), "batch located twice");
        self.step = Step::Draining(cursor);
    }

    /// Takes the next step, once the request of the previous step has completed.
    pub fn advance(
        &mut self,
        reader: &mut Reader,
        checkpointer: &mut Checkpointer,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> TruncationStatus {
        if store.io.any(Task::blocks_truncation) || store.segments.swap != Swap::None {
            return TruncationStatus::Pending;
        }
        let active = store.segments.active().expect("log has no active segment");
        let end = active.end();
        let has_file = active.is_created();
        match self.step {
            Step::Deferred(to) => {
                self.step = Self::first_step(to, reader, store);
                return self.advance(reader, checkpointer, store, queue);
            }
            Step::Draining(to) if self.needs_snapshot(to.offset, store) => {
                self.write_snapshot(store, queue)
            }
            Step::Draining(to) => {
                let obsolete = store.segments.truncate(to);
                if store.state.latest().checkpoint.offset > to.offset {
                    checkpointer.rewind(self.is_snapshot_issued, store);
                }
                self.step = Step::WritingIntent(store.state.begin_truncation(to.offset), obsolete);
                return TruncationStatus::Discarded(to);
            }
            Step::WritingIntent(version, ref mut obsolete) if store.state.is_durable(version) => {
                let files = core::mem::take(obsolete);
                store.io.remove(queue, Task::Truncate, files);
                self.step = Step::Removing;
            }
            Step::Removing if has_file => {
                invariant_eq!(1, store.state.latest().truncate_to, Some(end.offset));
                store
                    .io
                    .truncate(queue, Task::Truncate, end.base, end.position);
                self.step = Step::Truncating;
            }
            Step::Removing | Step::Truncating => {
                self.step = Step::ClearingIntent(store.state.clear_intent());
            }
            Step::ClearingIntent(version) if store.state.is_durable(version) => {
                if let Some(to) = self.next.take().filter(|to| *to < end.offset) {
                    self.reached = Some(end.offset);
                    self.step = Self::first_step(to, reader, store);
                    return self.advance(reader, checkpointer, store, queue);
                }
                store.status.report(LogProgress::Truncated(end.offset));
                return TruncationStatus::Done;
            }
            Step::Locating | Step::WritingIntent(..) | Step::ClearingIntent(_) => {}
        }
        TruncationStatus::Pending
    }
}
