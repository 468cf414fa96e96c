//! The part of a log's interface that compaction and repair by segment use.

use alloc::vec::Vec;

use corelog_base::disk::DiskRequest;
use corelog_base::ids::Offset;
use corelog_batch::BatchHeader;

use crate::reader::{ReadMode, ReadRequest};
use crate::state::Compacted;
use crate::task::Task;
use crate::{BatchChunks, DiskQueue, Log, ReadStatus, RewriteStatus, retention};

/// Maximum number of seals that a log reads at a time.
const SEAL_READS_MAX: usize = 16;

/// A segment that accepts no more batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    /// The first offset.
    pub base: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// The size of its batches, in bytes.
    pub bytes: u64,
    /// The time of the last append, in milliseconds since the Unix epoch.
    pub last_append_ms: u64,
}

impl Log {
    /// Whether the log may contain batches that compaction has changed, here or on another replica.
    pub fn is_compacted(&self) -> bool {
        self.store.state.latest().compacted.is_some()
    }

    /// The offset below which no record is aborted or superseded by another one below it. It is at
    /// least the log start, and may not be durable yet.
    pub fn clean_offset(&self) -> Offset {
        self.store.state.latest().clean_offset().max(self.start())
    }

    /// The part of [`Log::clean_offset`] that survives a crash.
    pub fn durable_clean_offset(&self) -> Offset {
        let durable = self.store.state.durable().clean_offset;
        durable.max(self.start()).min(self.clean_offset())
    }

    /// The part of `clean_offset` that other replicas may rely on, which ends where a pass had to keep superseded records.
    pub fn reliable(&self, clean_offset: Offset) -> Offset {
        let incomplete_from = self
            .compacted()
            .and_then(|compacted| compacted.incomplete_from);
        incomplete_from.map_or(clean_offset, |offset| {
            offset.max(self.start()).min(clean_offset)
        })
    }

    /// The progress of compaction.
    pub fn compacted(&self) -> Option<&Compacted> {
        self.store.state.latest().compacted.as_deref()
    }

    /// Durably records the result of a compaction pass.
    pub fn set_compacted(&mut self, compacted: Compacted, queue: &mut dyn DiskQueue) {
        self.store.status.assert_ready("record a compaction");
        assert!(
            compacted.clean_offset <= self.durable_end(),
            "clean offset is past the log end"
        );
        self.store.state.set_compacted(compacted);
        self.advance(queue);
    }

    /// The offset below which segments can be rewritten.
    pub fn rewritable_end(&self) -> Offset {
        // A checkpoint does not wait for the seal of a corrupt segment.
        let end = self.store.rewritable_end();
        self.sealer.segment().map_or(end, |base| base.min(end))
    }

    /// Rolls the active segment or makes a checkpoint due, so that [`Log::rewritable_end`] reaches `end`.
    pub fn close_below(&mut self, end: Offset, queue: &mut dyn DiskQueue) {
        self.store.status.assert_ready("close a segment");
        let Some(active) = self.store.segments.active() else {
            return;
        };
        if active.base() < end && !active.is_empty() {
            self.store.roll();
        } else if self.store.state.latest().checkpoint.segment < end && self.checkpointer.is_idle()
        {
            self.store.state.mark_dirty();
            self.checkpointer.on_segment_sealed();
        }
        self.advance(queue);
    }

    /// The segments from the log start to [`Log::rewritable_end`]. Returns `None` while their seals are being read.
    pub fn closed_segments(&mut self, queue: &mut dyn DiskQueue) -> Option<Vec<ClosedSegment>> {
        let offsets = self.start()..self.rewritable_end();
        let store = &mut self.store;
        let pairs = store.segments.iter().zip(store.segments.iter().skip(1));
        let mut closed = Vec::new();
        let mut unread = 0;
        for (segment, next) in
            pairs.filter(|(_, next)| offsets.start < next.base() && next.base() <= offsets.end)
        {
            let base = segment.base();
            let end = next.base();
            let bytes = segment.bytes();
            match segment.last_append_ms() {
                Some(last_append_ms) => closed.push(ClosedSegment {
                    base,
                    end,
                    bytes,
                    last_append_ms,
                }),
                None if unread < SEAL_READS_MAX => {
                    unread += 1;
                    retention::read_seal(base, &mut store.io, queue);
                }
                None => {}
            }
        }
        (unread == 0).then_some(closed)
    }

    /// Like [`Log::read`], with low priority.
    pub fn read_in_background(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
        queue: &mut dyn DiskQueue,
    ) -> ReadStatus<BatchChunks> {
        self.start_read(
            ReadRequest::new(offset, bytes_max, up_to, ReadMode::Background),
            queue,
        )
    }

    /// Reports `RewriteAdvanced` in a later step, so that the caller can interrupt a long computation.
    pub fn yield_rewrite(&mut self, queue: &mut dyn DiskQueue) {
        let partition = self.partition();
        self.store
            .io
            .submit(queue, Task::RewriteYield, DiskRequest::Yield { partition });
    }

    /// Whether [`Log::yield_rewrite`] is in progress.
    pub fn is_yielding(&self) -> bool {
        self.store.io.is_running(Task::RewriteYield)
    }

    /// A number that changes when a truncation, reset, stop or [`Log::cancel_rewrite`] invalidates
    /// the rewrite in progress and everything that its caller has read.
    pub fn rewrite_generation(&self) -> u64 {
        self.rewriter.generation()
    }

    /// The state of the current rewrite. It is busy during a repair.
    pub fn rewrite_status(&self) -> RewriteStatus {
        // An in-place repair writes to the old file.
        if self.repairer.is_idle() {
            self.rewriter.status()
        } else {
            RewriteStatus::Busy
        }
    }

    /// Starts to write the replacement of the segment at `base` and any number of its successors.
    ///
    /// # Panics
    /// If the phase is not `Ready`, a rewrite or repair is in progress, or the segment cannot be rewritten.
    pub fn start_rewrite(&mut self, base: Offset, queue: &mut dyn DiskQueue) {
        self.store.status.assert_ready("rewrite a segment");
        assert!(
            self.repairer.is_idle() && self.store.segments[base].base() < self.rewritable_end(),
            "segment {base} cannot be rewritten"
        );
        self.rewriter.start(base, &mut self.store);
        self.advance(queue);
    }

    /// Adds the next batch of the new segment, which must be verified. Offsets below the log start may be
    /// skipped, and a placeholder may overlap earlier batches. Returns false if the batch does not fit.
    ///
    /// # Panics
    /// If the status is not [`RewriteStatus::Accepting`].
    pub fn rewrite_batch(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        queue: &mut dyn DiskQueue,
    ) -> bool {
        let fits = self.rewriter.push(header, batch, &self.store);
        if self.rewriter.status() == RewriteStatus::Busy {
            self.advance(queue);
        }
        fits
    }

    /// Replaces the segments that the new one covers, and reports `Rewritten`. It inherits their last append time.
    ///
    /// # Panics
    /// If the status is not [`RewriteStatus::Accepting`], or the batches do not end where a rewritable segment does.
    pub fn commit_rewrite(&mut self, queue: &mut dyn DiskQueue) {
        self.rewriter.commit(&self.store);
        self.advance(queue);
    }

    /// Abandons the rewrite unless its swap has started, and changes [`Log::rewrite_generation`].
    pub fn cancel_rewrite(&mut self, queue: &mut dyn DiskQueue) {
        self.rewriter.cancel(&self.store.io);
        self.advance(queue);
    }
}
