//! Checkpoints and clean shutdown.
//!
//! 1. Wait until all earlier records are durable and all earlier segments are closed.
//! 2. Write the producer snapshot and the index files.
//! 3. Write the state slot that references them.
//! 4. Remove the previous snapshot.
//!
//! Step 3 is the commit point. After a crash before it, recovery scans from the previous checkpoint
//! and removes the new snapshot. After a later crash, recovery removes the previous snapshot.

use alloc::boxed::Box;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::limits::SCAN_READ_BYTES;

use super::appender::SegmentAppender;
use super::seal::encode_producers;
use super::state::Checkpoint;
use super::state_file::StateFile;
use super::store::Store;
use super::task::Task;
use super::{DiskQueue, LogPhase, LogProgress, LogSettings, Recovered};

/// Decides when a checkpoint is due, and writes one at a time.
#[derive(Debug, Default)]
pub(super) struct Checkpointer {
    pending: Option<Box<PendingCheckpoint>>,
    bytes_since_checkpoint: u64,
    /// A checkpoint is due regardless of the bytes appended.
    is_requested: bool,
    /// The checkpoint's producer snapshot is corrupt or missing. The next checkpoint rewrites it.
    is_snapshot_lost: bool,
}

#[derive(Debug)]
struct PendingCheckpoint {
    checkpoint: Checkpoint,
    snapshot: Bytes,
    is_stop: bool,
    step: Step,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Waiting,
    WritingFiles,
    WritingState {
        version: u64,
        /// The producer snapshot that this checkpoint replaces.
        replaced: Option<LogFile>,
    },
}

impl Checkpointer {
    pub fn on_recovered(&mut self, recovered: &Recovered) {
        self.bytes_since_checkpoint = recovered.scanned_bytes;
        self.is_snapshot_lost = recovered.snapshot_lost.is_some();
    }

    pub fn on_appended(&mut self, batch: &Bytes) {
        self.bytes_since_checkpoint += batch.len() as u64;
    }

    /// Makes a checkpoint due, because retention cannot remove a segment until one has passed it.
    pub fn on_segment_sealed(&mut self) {
        self.is_requested = true;
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    pub fn is_due(&self, settings: &LogSettings) -> bool {
        self.bytes_since_checkpoint >= settings.checkpoint_bytes
            || self.is_requested
            || self.is_snapshot_lost
    }

    /// Starts a checkpoint at the log end, if the log has a segment.
    pub fn start(&mut self, snapshot: Bytes, store: &mut Store) {
        assert!(self.is_idle(), "a checkpoint is already in progress");
        // The log may still have its clean-shutdown mark, which would block the write of the new snapshot.
        if self.is_snapshot_lost {
            store.state.mark_dirty();
        }
        if let Some(active) = store.segments.active() {
            let checkpoint = Checkpoint {
                offset: active.end().offset,
                segment: active.base(),
                position: active.end().position,
                crc: active.crc(),
                last_append_ms: store.segments.last_append_ms(),
                first_append_ms: active.first_append_ms().unwrap_or(0),
                has_snapshot: !snapshot.is_empty(),
            };
            self.bytes_since_checkpoint = 0;
            self.is_requested = false;
            self.pending = Some(Box::new(PendingCheckpoint {
                checkpoint,
                snapshot,
                is_stop: store.status.phase() == LogPhase::Stopping,
                step: Step::Waiting,
            }));
        }
    }

    /// Replaces any pending checkpoint with the final one of a stopping log. Without a `snapshot`
    /// none is written, and the next startup scans the log.
    pub fn stop(&mut self, snapshot: Option<Bytes>, store: &mut Store) {
        self.pending = None;
        // Even a log that is unchanged since its last clean shutdown needs a checkpoint to replace the snapshot.
        if self.is_snapshot_lost {
            store.state.mark_dirty();
        }
        if !store.state.latest().clean
            && let Some(snapshot) = snapshot
        {
            self.start(snapshot, store);
        }
    }

    /// The segment whose index must be loaded before the checkpoint can write it.
    pub fn awaited_index(&self, store: &Store) -> Option<Offset> {
        let pending = self.pending.as_ref()?;
        let is_needed = pending.step == Step::Waiting && pending.needs_index_file(store);
        is_needed.then_some(pending.checkpoint.segment)
    }

    /// Advances the pending checkpoint, if any. `is_sealing` delays the checkpoint of a shutdown.
    pub fn advance(&mut self, is_sealing: bool, store: &mut Store, queue: &mut dyn DiskQueue) {
        while let Some(pending) = &mut self.pending {
            match pending.step {
                // Without space to seal the earlier segments, stop uncleanly.
                Step::Waiting if pending.is_stop && store.io.is_backing_off() => {
                    self.pending = None
                }
                Step::Waiting if pending.may_write(is_sealing, store) => {
                    pending.write_files(self.is_snapshot_lost, store, queue);
                }
                Step::WritingFiles if !store.io.is_running(Task::CheckpointFile) => {
                    pending.commit(self.is_snapshot_lost, &mut store.state);
                    store.flush_state(queue);
                }
                Step::WritingState { version, replaced } if store.state.is_durable(version) => {
                    let offset = pending.checkpoint.offset;
                    // Until this state was durable, a crash would have made recovery load the previous snapshot.
                    store.obsolete.extend(replaced);
                    store.status.report(LogProgress::Checkpointed(offset));
                    self.is_snapshot_lost = false;
                    self.pending = None;
                }
                _ => break,
            }
        }
    }

    /// Keeps the previous checkpoint because a file could not be written. A shutdown continues
    /// without the clean-shutdown mark.
    pub fn on_failed(&mut self, store: &mut Store) {
        self.abort(store);
        self.is_requested = true;
    }

    /// Aborts the pending checkpoint, if any, and queues the unreferenced snapshot for removal.
    ///
    /// If the new state is already being written, the unreferenced snapshot is the previous one.
    /// The caller must not remove files until that state is durable.
    pub fn abort(&mut self, store: &mut Store) {
        let unreferenced = self.pending.take().and_then(|pending| match pending.step {
            Step::WritingState { replaced, .. } => replaced,
            _ if pending.is_new_offset(&store.state) => pending.checkpoint.snapshot_file(),
            // The previous checkpoint still references the snapshot at this offset.
            _ => None,
        });
        store.obsolete.extend(unreferenced);
    }

    /// Rewinds the checkpoint to the first segment, whose snapshot is durable if `has_snapshot`. The old snapshot
    /// is queued for removal, and the caller must ensure that the state is durable first.
    pub fn rewind(&mut self, has_snapshot: bool, store: &mut Store) {
        assert!(self.is_idle(), "rewind during a checkpoint");
        let old = store.state.latest().checkpoint;
        store.obsolete.extend(old.snapshot_file());
        // Forces a new snapshot even if the next checkpoint has the same offset.
        self.is_snapshot_lost |= old.has_snapshot;
        self.is_requested = true;
        let first = store.segments.first_base().unwrap_or(old.segment);
        let checkpoint = Checkpoint {
            has_snapshot,
            ..Checkpoint::start_of(first, store.segments.last_append_ms())
        };
        store.state.set_checkpoint(checkpoint, false);
        // If a segment were cut first, a crash would leave a log that ends below its checkpoint, which recovery treats
        // as data loss.
        store.state.barrier();
    }
}

impl PendingCheckpoint {
    fn is_new_offset(&self, state: &StateFile) -> bool {
        self.checkpoint.offset != state.latest().checkpoint.offset
    }

    /// Whether rebuilding the index after a restart would take more than one read.
    fn needs_index_file(&self, store: &Store) -> bool {
        self.checkpoint.position > SCAN_READ_BYTES as u64
            && self.is_new_offset(&store.state)
            && store.segments.is_open(self.checkpoint.segment)
    }

    fn may_write(&self, is_sealing: bool, store: &Store) -> bool {
        let segments = &store.segments;
        let base = self.checkpoint.segment;
        let offset = self.checkpoint.offset;
        let closing = segments.first_closing();
        let appender = segments.appender(base);
        let is_quiescent = !is_sealing
            && store.obsolete.is_idle()
            && segments.appenders().len() == 1
            && segments.appenders().all(SegmentAppender::is_flushed);
        // Completions of a superseded checkpoint must not be attributed to this one.
        let has_conflicting_io = store.io.is_running(Task::CheckpointFile)
            || store.obsolete.is_removing(LogFile::Producers(offset));
        store.state.allows_changes()
            && !has_conflicting_io
            && segments.durable_end() >= offset
            && closing.is_none_or(|closing| closing.base() >= base)
            && appender.is_none_or(SegmentAppender::is_created)
            && (!self.is_stop || is_quiescent)
            && (!self.needs_index_file(store) || segments[base].index().is_some())
    }

    fn write_files(
        &mut self,
        is_snapshot_lost: bool,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) {
        let task = Task::CheckpointFile;
        let base = self.checkpoint.segment;
        if let Some(file) = self.checkpoint.snapshot_file()
            && (self.is_new_offset(&store.state) || is_snapshot_lost)
        {
            // A checkpoint at the same offset that ran out of space may have queued this file for
            // removal.
            store.obsolete.keep(file);
            let content = encode_producers(self.checkpoint.offset, &self.snapshot);
            store.io.replace(queue, task, file, content);
        }
        if self.needs_index_file(store) {
            let index = store.segments[base].index().expect("index is not loaded");
            let (offsets, times) = index.encode(self.checkpoint.position);
            let io = &mut store.io;
            io.replace(queue, task, LogFile::OffsetIndex(base), offsets);
            io.replace(queue, task, LogFile::TimeIndex(base), times);
        }
        self.step = Step::WritingFiles;
    }

    fn commit(&mut self, is_snapshot_lost: bool, state: &mut StateFile) {
        let old = state.latest().checkpoint;
        let is_new_offset = self.is_new_offset(state);
        // The snapshot of an offset is written once, unless it is lost.
        if !is_new_offset && !is_snapshot_lost {
            self.checkpoint.has_snapshot = old.has_snapshot;
        }
        self.step = Step::WritingState {
            version: state.set_checkpoint(self.checkpoint, self.is_stop),
            replaced: if is_new_offset {
                old.snapshot_file()
            } else {
                None
            },
        };
    }
}
