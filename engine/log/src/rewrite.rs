//! Replaces a run of closed segments with one segment that covers the same offsets. Compaction and
//! the repair of a compacted log supply its batches.
//!
//! 1. Write the batches to a staged segment, and truncate it to their length, which also syncs it.
//! 2. Write its staged seal, which names the offsets. This is the commit point.
//! 3. Wait for the reads of the old segments, and rename the staged segment to the first of them.
//! 4. Remove the other segments, rename the seal, and write the indexes.
//!
//! After a crash, recovery removes a staged segment that has no seal, and otherwise repeats steps 3
//! and 4. A failure before the commit point cancels only the rewrite, and a later one stops the log.
//!
//! Invariants:
//! 1. A log has at most one rewrite, with at most one request in flight.
//! 2. The run is below the checkpoint's segment, so the recovery scan never reads it.
//! 3. A staged seal exists only while its segment is complete, under either name.
//! 4. No truncation or reset changes the log during a swap (steps 2 to 4).
//! 5. The new segment has no offset gaps. Adjacent placeholders of one leader epoch are merged.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::BytesMut;
use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::{LeaderEpoch, Offset, Position};
use corelog_base::limits::{
    BATCH_BYTES_MAX, BLOCK_BYTES, COMPACTION_IO_BYTES, INDEX_INTERVAL_BYTES,
};
use corelog_base::mutations::{Rule, holds};
use corelog_batch::compaction::{empty_batch, is_placeholder, placeholder};
use corelog_batch::{BatchHeader, NO_LEADER_EPOCH, NO_TIMESTAMP};

use super::batch_check::next_offset;
use super::cursor::Cursor;
use super::index::SparseIndex;
use super::io::LogIo;
use super::progress::LogResult;
use super::reader::Reader;
use super::seal::Seal;
use super::segment::Segment;
use super::segment_set::Swap;
use super::store::Store;
use super::task::Task;
use super::{DiskQueue, LogError, LogProgress};

/// Maximum number of offsets in a merged placeholder or a merged segment. Indexes count them in 32 bits.
pub const MERGED_OFFSETS_MAX: u64 = 1 << 30;

/// The state of a log's rewrite, as seen by the caller that supplies the batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewriteStatus {
    /// No rewrite is in progress. The last one, if any, succeeded or was canceled.
    Idle,
    /// No rewrite is in progress, and the last one failed.
    Failed(LogError),
    /// The rewrite accepts a batch or the commit.
    Accepting,
    /// The caller must wait for [`LogProgress::RewriteAdvanced`].
    Busy,
}

#[derive(Debug, Default)]
pub(super) struct Rewriter {
    current: Option<Box<Rewrite>>,
    error: Option<Box<LogError>>,
    /// The number of cancellations.
    generation: u64,
}

/// A placeholder that is not encoded yet.
#[derive(Clone, Copy, Debug)]
struct Gap {
    end: Offset,
    epoch: i32,
}

#[derive(Debug)]
struct Rewrite {
    /// The end of the batches that were encoded.
    cursor: Cursor,
    /// A placeholder at `cursor` that may still grow.
    gap: Option<Gap>,
    /// The bytes before `cursor` that are not written yet.
    buffer: BytesMut,
    crc: u32,
    index: SparseIndex,
    phase: Phase,
    /// The remaining steps. A step that is in flight has been removed.
    steps: VecDeque<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Filling,
    /// All batches are known, and the last ones are being written.
    Finishing,
    /// The staged seal is being written.
    Committing,
    Swapping,
    /// The segment is in place. Its index files can be rebuilt, so failures are ignored.
    Indexing,
    /// The staged seal may exist, and must be removed before its segment (invariant 3).
    Reverting,
    /// The staged segment is being removed. Recovery or the next rewrite repeats a failed removal.
    Discarding,
}

#[derive(Debug)]
enum Step {
    Submit(DiskRequest),
    Enter(Phase),
    /// Block new reads of the old segments, and wait for those in flight.
    Drain,
    /// Replace the segments in memory.
    Install(Seal),
}

impl Rewriter {
    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    pub fn pins(&self, base: Offset) -> bool {
        self.current
            .as_ref()
            .is_some_and(|rewrite| rewrite.cursor.base == base)
    }

    pub fn status(&self) -> RewriteStatus {
        match (&self.current, &self.error) {
            (Some(rewrite), _)
                if rewrite.phase == Phase::Filling
                    && rewrite.buffer.len() < COMPACTION_IO_BYTES =>
            {
                RewriteStatus::Accepting
            }
            (Some(_), _) => RewriteStatus::Busy,
            (None, Some(error)) => RewriteStatus::Failed(LogError::clone(error)),
            (None, None) => RewriteStatus::Idle,
        }
    }

    /// Starts a run with the segment at `base`.
    pub fn start(&mut self, base: Offset, store: &mut Store) {
        assert!(self.is_idle(), "invariant 1: concurrent rewrites");
        store.state.mark_compacted();
        store.state.mark_dirty();
        let file = store.io.file(LogFile::StagedSegment(base));
        self.error = None;
        self.current = Some(Box::new(Rewrite {
            cursor: Cursor::start_of(base),
            gap: None,
            buffer: BytesMut::new(),
            crc: 0,
            index: SparseIndex::new(base),
            phase: Phase::Filling,
            steps: [Step::Submit(DiskRequest::Create {
                file,
                zeroed_bytes: 0,
            })]
            .into(),
        }));
    }

    /// Appends a verified batch. Offsets below the log start may be skipped, and a placeholder may
    /// overlap earlier batches. Returns false if the batch does not fit.
    pub fn push(&mut self, header: &BatchHeader, batch: &[u8], store: &Store) -> bool {
        let rewrite = self
            .current
            .as_mut()
            .filter(|rewrite| rewrite.phase == Phase::Filling);
        let rewrite = rewrite.expect("no rewrite accepts batches");
        let state = store.state.latest();
        let first = Offset(header.base_offset.unsigned_abs());
        let end = next_offset(header);
        let is_continuous = if is_placeholder(header) {
            (first..end).contains(&rewrite.end())
        } else {
            first == rewrite.end()
        };
        let fits = (is_continuous || (rewrite.end() < first && first <= state.start))
            && end.get() - rewrite.cursor.base.get() <= u64::from(u32::MAX)
            && rewrite.cursor.position + 2 * BATCH_BYTES_MAX as u64 <= u64::from(u32::MAX)
            && batch.len() <= BATCH_BYTES_MAX;
        if !fits {
            return false;
        }
        while rewrite.end() < first {
            let epoch = state.epoch_at(rewrite.end());
            let epoch = epoch.map_or(NO_LEADER_EPOCH, LeaderEpoch::to_wire);
            let to = first.min(rewrite.end().plus(MERGED_OFFSETS_MAX));
            // These offsets may belong to several epochs, so no later placeholder extends this one.
            rewrite.extend_gap(to, epoch);
            rewrite.close_gap();
        }
        if is_placeholder(header) {
            rewrite.extend_gap(end, header.leader_epoch);
        } else {
            rewrite.close_gap();
            rewrite.encode(header, batch);
        }
        true
    }

    /// Completes the run, which must end where a closed segment does.
    pub fn commit(&mut self, store: &Store) {
        let rewrite = self
            .current
            .as_mut()
            .filter(|rewrite| rewrite.phase == Phase::Filling);
        let rewrite = rewrite.expect("no rewrite to commit");
        let segments = &store.segments;
        let io = &store.io;
        rewrite.close_gap();
        let Cursor {
            base,
            offset: end,
            position,
        } = rewrite.cursor;
        assert!(
            base < end && end <= store.rewritable_end() && segments.get(end).is_some(),
            "invariant 2: offsets {base} to {end} are not a run of closed segments"
        );
        let run = Vec::from_iter(
            segments
                .iter()
                .filter(|segment| (base..end).contains(&segment.base())),
        );
        let last_append_ms = run.last().and_then(|segment| segment.last_append_ms());
        let seal = Seal {
            base,
            end,
            length_bytes: position,
            crc: rewrite.crc,
            last_append_ms: last_append_ms.unwrap_or(segments.last_append_ms()),
            max_timestamp_ms: rewrite.index.max_timestamp_ms().max(NO_TIMESTAMP),
        };
        let replace = |file, content| {
            Step::Submit(DiskRequest::Replace {
                file: io.file(file),
                content,
            })
        };
        let file = io.file(LogFile::StagedSegment(base));
        let length_bytes = position;
        let (offsets, times) = rewrite.index.encode(position);
        let write = (!rewrite.buffer.is_empty()).then(|| rewrite.write(rewrite.buffer.len(), io));
        let [unindex, rename, remove, rename_seal] =
            swap_requests(base, run.iter().map(|segment| segment.base()), io).map(Step::Submit);
        let trim = Step::Submit(DiskRequest::Truncate { file, length_bytes });
        let install = Step::Install(seal);
        let commit = replace(LogFile::StagedSeal(base), seal.encode());
        rewrite.phase = Phase::Finishing;
        let steps = &mut rewrite.steps;
        steps.extend(write.map(Step::Submit));
        steps.extend([trim, Step::Enter(Phase::Committing)]);
        let swap = Step::Enter(Phase::Swapping);
        if holds(Rule::SwapCommitted) {
            steps.extend([commit, swap, unindex, Step::Drain, rename, install, remove])
        } else {
            let early = removal([LogFile::Segment(base)], io);
            steps.extend([
                swap,
                unindex,
                Step::Drain,
                early,
                remove,
                rename,
                install,
                commit,
            ]);
        }
        steps.extend([rename_seal, Step::Enter(Phase::Indexing)]);
        steps.push_back(replace(LogFile::OffsetIndex(base), offsets));
        steps.push_back(replace(LogFile::TimeIndex(base), times));
    }

    /// Abandons a rewrite that has not reached its commit point.
    pub fn cancel(&mut self, io: &LogIo) {
        self.generation += 1;
        if let Some(rewrite) = &mut self.current
            && matches!(rewrite.phase, Phase::Filling | Phase::Finishing)
        {
            rewrite.discard(io);
        }
    }

    /// Handles the result of a request. A returned error is fatal.
    pub fn on_disk(&mut self, result: LogResult, store: &mut Store) -> LogResult {
        let rewrite = self.current.as_mut().expect("no rewrite in progress");
        store.status.report(LogProgress::RewriteAdvanced);
        let Err(error) = result else {
            return Ok(());
        };
        match rewrite.phase {
            Phase::Swapping | Phase::Reverting => return Err(error),
            Phase::Indexing | Phase::Discarding => return Ok(()),
            Phase::Filling | Phase::Finishing => rewrite.discard(&store.io),
            Phase::Committing => {
                rewrite.discard(&store.io);
                rewrite.phase = Phase::Reverting;
                let seal = LogFile::StagedSeal(rewrite.cursor.base);
                rewrite.steps.push_front(Step::Enter(Phase::Discarding));
                rewrite.steps.push_front(removal([seal], &store.io));
            }
        }
        self.error = Some(Box::new(error));
        Ok(())
    }

    /// Takes the next step, once the previous request has completed.
    pub fn advance(&mut self, reader: &mut Reader, store: &mut Store, queue: &mut dyn DiskQueue) {
        while let Some(rewrite) = &mut self.current
            && !store
                .io
                .any(|task| matches!(task, Task::Rewrite | Task::Swap))
            && store.state.allows_changes()
            && let staged = LogFile::StagedSegment(rewrite.cursor.base)
            && !store.obsolete.is_removing(staged)
        {
            // Recovery may have queued an abandoned file with this name.
            store.obsolete.keep(staged);
            let offsets = rewrite.cursor.base..rewrite.cursor.offset;
            match rewrite.steps.pop_front() {
                // Reads may be waiting for a request of the swap.
                Some(Step::Submit(request)) if rewrite.phase == Phase::Swapping => {
                    store.io.submit(queue, Task::Swap, request)
                }
                Some(Step::Submit(request)) => store.io.submit(queue, Task::Rewrite, request),
                // The goal of the compaction must be durable before any of its results.
                Some(step @ Step::Enter(Phase::Committing)) if !store.state.is_settled() => {
                    return rewrite.steps.push_front(step);
                }
                Some(Step::Enter(phase)) => {
                    rewrite.phase = phase;
                    if phase == Phase::Committing {
                        store.segments.swap = Swap::Pending;
                    }
                }
                Some(Step::Drain) => {
                    store.segments.swap = Swap::Blocking(offsets.start, offsets.end);
                    if reader.is_reading(&offsets) {
                        return rewrite.steps.push_front(Step::Drain);
                    }
                }
                Some(Step::Install(seal)) => {
                    let index = core::mem::replace(&mut rewrite.index, SparseIndex::new(seal.base));
                    store.segments.replace(Segment::sealed(seal), seal.end);
                    store.segments.install_index(
                        seal.base,
                        index,
                        false,
                        store.settings.cached_indexes_max,
                    );
                    store.segments.swap = Swap::Pending;
                    reader.on_replaced(&offsets);
                    store.status.report(LogProgress::Rewritten(seal.end));
                }
                None if rewrite.phase != Phase::Filling => {
                    store.segments.swap = Swap::None;
                    self.current = None;
                    store.status.report(LogProgress::RewriteAdvanced);
                }
                None if rewrite.buffer.len() < COMPACTION_IO_BYTES => return,
                None => {
                    let request = rewrite.write(COMPACTION_IO_BYTES, &store.io);
                    store.io.submit(queue, Task::Rewrite, request);
                }
            }
        }
    }
}

impl Rewrite {
    fn end(&self) -> Offset {
        self.gap.map_or(self.cursor.offset, |gap| gap.end)
    }

    fn extend_gap(&mut self, end: Offset, epoch: i32) {
        let is_too_long = end.get() - self.cursor.offset.get() > MERGED_OFFSETS_MAX;
        if is_too_long
            || self
                .gap
                .is_some_and(|gap| gap.epoch != epoch && holds(Rule::PlaceholderOfEpoch))
        {
            self.close_gap();
        }
        self.gap = Some(Gap { end, epoch });
    }

    fn close_gap(&mut self) {
        if let Some(Gap { end, epoch }) = self.gap.take() {
            let first = self.cursor.offset;
            let header = placeholder(first.to_wire(), (end.get() - first.get() - 1) as i32, epoch);
            self.encode(&header, &empty_batch(&header));
        }
    }

    fn encode(&mut self, header: &BatchHeader, batch: &[u8]) {
        assert_eq!(
            header.base_offset,
            self.cursor.offset.to_wire(),
            "invariant 5: offset gap"
        );
        assert_eq!(
            header.batch_bytes(),
            batch.len(),
            "batch has the wrong length"
        );
        let at = self.cursor;
        self.index.add_batch(
            at.offset,
            at.position,
            header.max_timestamp_ms,
            INDEX_INTERVAL_BYTES,
        );
        self.crc = crc32c::crc32c_append(self.crc, batch);
        self.buffer.extend_from_slice(batch);
        self.cursor.skip(header);
    }

    /// The request that writes the first `bytes` of the buffer.
    fn write(&mut self, bytes: usize, io: &LogIo) -> DiskRequest {
        const _: () = assert!(COMPACTION_IO_BYTES.is_multiple_of(BLOCK_BYTES));
        DiskRequest::Write {
            file: io.file(LogFile::StagedSegment(self.cursor.base)),
            position: Position(self.cursor.position - self.buffer.len() as u64),
            parts: alloc::vec![self.buffer.split_to(bytes).freeze()],
        }
    }

    fn discard(&mut self, io: &LogIo) {
        self.phase = Phase::Discarding;
        self.steps = [removal([LogFile::StagedSegment(self.cursor.base)], io)].into();
    }
}

fn removal(files: impl Into<Vec<LogFile>>, io: &LogIo) -> Step {
    let partition = io.partition();
    let files = files.into();
    Step::Submit(DiskRequest::Remove { partition, files })
}

/// The requests that replace the segments of `run` with the committed staged segment at `base`.
/// The first one also makes the staged seal durable, in case a killed process did not sync it.
pub(super) fn swap_requests(
    base: Offset,
    run: impl Iterator<Item = Offset>,
    io: &LogIo,
) -> [DiskRequest; 4] {
    let partition = io.partition();
    let remove = |files| DiskRequest::Remove { partition, files };
    let rename = |from, to| DiskRequest::Rename {
        file: io.file(from),
        to,
    };
    [
        remove(alloc::vec![
            LogFile::OffsetIndex(base),
            LogFile::TimeIndex(base)
        ]),
        rename(LogFile::StagedSegment(base), LogFile::Segment(base)),
        remove(
            run.filter(|other| *other != base)
                .flat_map(Segment::files)
                .collect(),
        ),
        rename(LogFile::StagedSeal(base), LogFile::Seal(base)),
    ]
}
