//! Resets a follower's log to an empty log at the leader's log start offset.
//!
//! 1. Wait for in-flight I/O, then write the new producer snapshot next to the old files.
//! 2. Write the state with the new log start, epoch history and checkpoint, and a flag (the intent)
//!    that invalidates all other files.
//! 3. Remove the old files and create the first segment.
//! 4. Clear the intent.
//!
//! Step 2 is the commit point. A crash before it leaves the old log. After it, recovery completes
//! the reset.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;

use super::checkpoint::Checkpointer;
use super::cursor::Cursor;
use super::seal::encode_producers;
use super::segment::Segment;
use super::segment_set::{SegmentSet, Swap};
use super::state::Checkpoint;
use super::state_file::StateFile;
use super::store::Store;
use super::task::Task;
use super::truncation::TruncationStatus;
use super::{DiskQueue, LogProgress};
use crate::{EpochStart, LogStart};

/// A reset in progress.
#[derive(Debug)]
pub(super) struct Reset {
    start: LogStart,
    history: Vec<EpochStart>,
    snapshot: Bytes,
    append_time_ms: u64,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Waiting for in-flight I/O.
    Draining,
    WritingSnapshot,
    /// Waiting for the intent to become durable before removing these files.
    WritingIntent(Vec<LogFile>),
    Removing,
    /// The first segment is being created.
    Creating,
    /// Writing the state that clears the intent.
    ClearingIntent,
}

impl Reset {
    /// See [`super::Log::reset`] for the arguments.
    pub fn start(
        start: LogStart,
        history: &[EpochStart],
        snapshot: Bytes,
        append_time_ms: u64,
        state: &mut StateFile,
    ) -> Self {
        let is_in_order = history.is_sorted_by(|previous, next| {
            previous.epoch < next.epoch && previous.first_offset <= next.first_offset
        });
        assert!(is_in_order, "epoch history is out of order");
        let promised = state.latest().promised;
        let is_in_bounds = start.epoch.is_none_or(|epoch| epoch <= promised)
            && history
                .last()
                .is_none_or(|last| last.first_offset <= start.offset && last.epoch <= promised);
        assert!(
            is_in_bounds,
            "epoch history exceeds the log start or the promised epoch"
        );
        state.mark_dirty();
        Self {
            start,
            history: history.to_vec(),
            snapshot,
            append_time_ms,
            step: Step::Draining,
        }
    }

    /// Whether the intent is durable or being written.
    pub fn is_irreversible(&self) -> bool {
        !matches!(self.step, Step::Draining | Step::WritingSnapshot)
    }

    /// Takes the next step, once the request or state update of the previous step is durable.
    pub fn advance(
        &mut self,
        checkpointer: &mut Checkpointer,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> TruncationStatus {
        let is_busy = store.io.any(Task::blocks_truncation) || store.segments.swap != Swap::None;
        if !store.state.allows_changes() || is_busy {
            return TruncationStatus::Pending;
        }
        let base = self.start.offset;
        match &mut self.step {
            Step::Draining if !self.snapshot.is_empty() => {
                let file = LogFile::Producers(base);
                if store.state.latest().checkpoint.snapshot_file() == Some(file) {
                    // The old log must stop referencing the file before it is overwritten.
                    // Otherwise a crash would combine the old batches with the new producer table.
                    checkpointer.rewind(false, store);
                    store.obsolete.keep(file);
                } else {
                    let content = encode_producers(base, &self.snapshot);
                    store.io.replace(queue, Task::StartSnapshot, file, content);
                    self.step = Step::WritingSnapshot;
                }
            }
            Step::Draining | Step::WritingSnapshot => {
                assert!(checkpointer.is_idle(), "checkpoint during a reset");
                *checkpointer = Checkpointer::default();
                self.step = Step::WritingIntent(self.record_intent(store));
                return TruncationStatus::Discarded(Cursor::start_of(Offset::ZERO));
            }
            Step::WritingIntent(obsolete) => {
                let files = core::mem::take(obsolete);
                store.io.remove(queue, Task::Truncate, files);
                self.step = Step::Removing;
            }
            Step::Removing => {
                let first = store
                    .segments
                    .flushing()
                    .expect("log has no active segment");
                first.create_file(&mut store.io, queue);
                self.step = Step::Creating;
            }
            Step::Creating => {
                store.state.clear_intent();
                self.step = Step::ClearingIntent;
            }
            Step::ClearingIntent => {
                assert_eq!(store.segments.end(), base, "wrong log end after a reset");
                store.status.report(LogProgress::Reset(base));
                return TruncationStatus::Done;
            }
        }
        TruncationStatus::Pending
    }

    /// Resets the log in memory, records the intent in the state, and returns the old files.
    fn record_intent(&self, store: &mut Store) -> Vec<LogFile> {
        let checkpoint = Checkpoint {
            has_snapshot: !self.snapshot.is_empty(),
            ..Checkpoint::start_of(self.start.offset, self.append_time_ms)
        };
        let mut obsolete = store.obsolete.take();
        obsolete.extend(store.state.latest().checkpoint.snapshot_file());
        obsolete.retain(|file| Some(*file) != checkpoint.snapshot_file());
        for segment in store.segments.iter() {
            obsolete.extend(Segment::files(segment.base()));
        }
        store.segments = SegmentSet::new(&checkpoint, &[]);
        store.segments.roll();
        store
            .state
            .begin_reset(self.start, &self.history, checkpoint);
        obsolete
    }
}
