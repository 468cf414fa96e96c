//! One compaction pass over the log of one replica.
//!
//! 1. Map each key from the clean offset to its latest offset. If the map fills up, the pass ends there,
//!    and another one is queued.
//! 2. From the log start, check each segment until a batch must change. Skip it if none does.
//! 3. Otherwise rewrite the segment, and append its successors while they fit.
//! 4. Record the new clean offset.
//!
//! Invariants:
//! 1. At most one read or yield is in flight.
//! 2. A step does about [`STEP_BYTES`] of work, and copies at most one more batch.
//! 3. Segments are replaced oldest first, so a marker outlives the aborted records before it.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;
use corelog_batch::compaction::{
    BatchFilter, Filtered, empty_batch, is_placeholder, placeholder, without_producer,
    without_transaction,
};
use corelog_batch::{BatchHeader, Batches, RecordRef};

use super::key_map::KeyMap;
use crate::context::Context;
use crate::ids::{Offset, PartitionId, ProducerId};
use crate::limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, COMPACTION_IO_BYTES};
use crate::log::{
    BatchChunks, ClosedSegment, LogError, LogPhase, MERGED_OFFSETS_MAX, ReadId, ReadStatus,
    RewriteStatus,
};
use crate::mutations::{Rule, holds};
use crate::partition::store::Store;
use crate::partition::{PartitionEvent, Replica};
use crate::producer::{Voids, batch_producer};
use crate::report::Report;

/// The work of one step, in bytes. A publish waits for several steps, and each key in one is a cache miss.
const STEP_BYTES: isize = 12 << 10;
/// The cost of a batch in addition to that of its records, in bytes.
const BATCH_COST_BYTES: usize = 128;
/// Segments are merged only within this fraction of `retention.ms`, because the result expires with the last of them.
const RETENTION_WINDOWS: u64 = 8;

/// The state of a pass after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PassStatus {
    /// A read, a yield or a write is in flight.
    Waiting,
    /// The pass is between two batches, and can be set aside.
    Paused,
    /// The pass has completed, failed or been interrupted.
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Mapping,
    Checking,
    /// Writing the replacement of the run that starts with this segment.
    Writing(ClosedSegment),
    Swapping,
}

/// A batch whose records are being filtered.
#[derive(Debug)]
struct Filtering {
    header: BatchHeader,
    batch: Bytes,
    filter: BatchFilter,
}

#[derive(Debug)]
pub(crate) struct Pass {
    partition: PartitionId,
    generation: u64,
    /// The old and the new clean offset.
    dirty: core::ops::Range<Offset>,
    /// Tombstones and markers below this offset are removed.
    expired_end: Offset,
    map: KeyMap,
    /// Whether `dirty` has a tombstone or a marker.
    has_tombstones: bool,
    /// Whether a batch was kept whole because its rewritten form is too large.
    is_incomplete: bool,
    /// The clean offset that the pass reaches unless the map fills up.
    goal: Offset,
    /// The remaining segments. The first is being checked or written.
    segments: VecDeque<ClosedSegment>,
    stage: Stage,
    /// The end of the last batch that was taken from `input`.
    next: Offset,
    reading: Option<ReadId>,
    read_error: Option<LogError>,
    input: Batches,
    filter: Option<Filtering>,
    /// The size of the run's new segment without placeholders, and the number of records that it lacks.
    run_bytes: u64,
    run_removed: u64,
    /// The offsets below `voids_end` that have no message once the pass has ended.
    voids: Voids,
    voids_end: Offset,
}

impl Pass {
    /// Starts the pass that is due on `replica`, if any.
    pub fn start(replica: &mut Replica, map_bytes: usize, cx: &mut Context) -> Option<Self> {
        let plan = replica.plan_compaction(cx)?;
        let mut compacted = replica.log().compacted().cloned().unwrap_or_default();
        if compacted.goal < plan.end {
            compacted.goal = plan.end;
            replica
                .store
                .log
                .set_compacted(compacted, cx.disk(replica.store.partition));
        }
        let log = replica.log();
        let settings = &cx.env.settings;
        let secret = core::array::from_fn(|at| settings.incarnation.0[at] ^ log.log_id().0[at]);
        Some(Self {
            partition: replica.partition(),
            generation: log.rewrite_generation(),
            dirty: log.clean_offset()..plan.end,
            expired_end: plan.expired_end,
            map: KeyMap::new(log.clean_offset(), map_bytes, &secret),
            has_tombstones: false,
            is_incomplete: false,
            goal: plan.end,
            segments: plan.segments.into(),
            stage: Stage::Mapping,
            next: log.clean_offset(),
            reading: None,
            read_error: None,
            input: corelog_batch::batches(Bytes::new()),
            filter: None,
            run_bytes: 0,
            run_removed: 0,
            voids: Voids::default(),
            voids_end: log.start(),
        })
    }

    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    pub fn owns_read(&self, read: ReadId) -> bool {
        self.reading == Some(read)
    }

    /// Handles the result of the pass's read, and returns its size in bytes.
    pub fn on_read(&mut self, result: Result<BatchChunks, LogError>, cx: &mut Context) -> usize {
        self.reading = None;
        // A read of a closed segment returns one chunk.
        let chunk = result.map(|chunks| chunks.into_iter().next().unwrap_or_default());
        let chunk = chunk
            .map_err(|error| self.read_error = Some(error))
            .unwrap_or_default();
        cx.counters.compaction.bytes_read += chunk.len() as u64;
        self.input = corelog_batch::batches(chunk);
        self.input.rest().len()
    }

    /// Takes one step, which ends after the current batch if `pauses` is set. Also returns its work in bytes.
    pub fn advance(
        &mut self,
        replica: &mut Replica,
        pauses: bool,
        cx: &mut Context,
    ) -> (PassStatus, usize) {
        let log = replica.log();
        if self.reading.is_some() || (log.is_yielding() && log.phase() == LogPhase::Ready) {
            return (PassStatus::Waiting, 0);
        } else if log.rewrite_generation() != self.generation || log.phase() != LogPhase::Ready {
            return (PassStatus::Ended, 0);
        }
        let mut budget = STEP_BYTES;
        let status = self.run(&mut replica.store, pauses, &mut budget, cx);
        match &status {
            Ok(PassStatus::Waiting | PassStatus::Paused) => {}
            Ok(PassStatus::Ended) => self.finish(replica, cx),
            Err(reason) => {
                replica.store.log.cancel_rewrite(cx.disk(self.partition));
                replica.compaction.back_off(cx.now);
                cx.counters.compaction.failures += 1;
                cx.report(Report::CompactionFailed(self.partition, reason.clone()));
            }
        }
        (
            status.unwrap_or(PassStatus::Ended),
            STEP_BYTES.abs_diff(budget),
        )
    }

    fn run(
        &mut self,
        store: &mut Store,
        pauses: bool,
        budget: &mut isize,
        cx: &mut Context,
    ) -> Result<PassStatus, String> {
        if let Some(error) = self.read_error.take() {
            return Err(error.to_string());
        }
        while self.reading.is_none() {
            match (self.stage, store.log.rewrite_status()) {
                (_, RewriteStatus::Busy) => break,
                (Stage::Writing(_) | Stage::Swapping, RewriteStatus::Failed(error)) => {
                    return Err(error.to_string());
                }
                (Stage::Swapping, _) => {
                    cx.counters.compaction.records_removed += self.run_removed;
                    self.enter(Stage::Checking);
                }
                _ => {}
            }
            let Some(&segment) = self
                .segments
                .front()
                .filter(|segment| segment.base < self.dirty.end)
            else {
                return Ok(PassStatus::Ended);
            };
            let limit = match self.stage {
                Stage::Mapping => self.dirty.end,
                Stage::Checking => self.dirty.end.min(segment.end),
                Stage::Writing(_) | Stage::Swapping => segment.end,
            };
            if *budget <= 0 {
                store.log.yield_rewrite(cx.disk_without_poll());
                break;
            } else if self.filter.is_some() {
                self.advance_filter(store, budget, cx)?;
            } else if pauses {
                return Ok(PassStatus::Paused);
            } else if self.next >= limit {
                *budget = budget.saturating_sub_unsigned(BATCH_COST_BYTES);
                self.end_segment(segment, store, cx);
            } else if let Some(batch) = self.input.next() {
                let (header, batch) = batch.map_err(|error| error.to_string())?;
                *budget = budget.saturating_sub_unsigned(BATCH_COST_BYTES);
                self.next = Offset(header.next_offset().unsigned_abs());
                self.start_batch(header, batch, store, budget, cx)?;
            } else {
                self.read(limit, store, cx)?;
            }
        }
        Ok(PassStatus::Waiting)
    }

    /// Starts a stage at the beginning of the first remaining segment.
    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.next = self
            .segments
            .front()
            .map_or(self.next, |segment| segment.base);
        self.input = corelog_batch::batches(Bytes::new());
        self.filter = None;
    }

    fn read(&mut self, limit: Offset, store: &mut Store, cx: &mut Context) -> Result<(), String> {
        self.next = self.next.max(store.log.start());
        let disk = cx.disk(self.partition);
        if self.next < limit {
            let up_to = self.segments.back().map_or(limit, |segment| segment.end);
            match store
                .log
                .read_in_background(self.next, COMPACTION_IO_BYTES, up_to, disk)
            {
                ReadStatus::Pending(read) => self.reading = Some(read),
                ReadStatus::Ready(_) => {
                    return Err(format!("offset {} is not in a closed segment", self.next));
                }
            }
        } else if let Stage::Writing(_) = self.stage {
            // The whole run has been deleted.
            store.log.cancel_rewrite(disk);
            self.generation = store.log.rewrite_generation();
            self.enter(Stage::Checking);
        }
        Ok(())
    }

    fn end_segment(&mut self, segment: ClosedSegment, store: &mut Store, cx: &mut Context) {
        if self.stage != Stage::Mapping {
            self.add_voids_before(segment.end);
            self.voids.end_segment(segment.end);
        }
        match self.stage {
            Stage::Mapping => self.enter(Stage::Checking),
            Stage::Checking => {
                // Copying a large segment to merge it with a small one would repeat in every pass.
                let next = self.mergeable(segment, segment.bytes, store);
                if segment.end > store.log.start()
                    && next.is_some_and(|next| segment.bytes <= 2 * next.bytes)
                {
                    return self.start_run(store, cx);
                }
                self.segments.pop_front();
                self.enter(Stage::Checking);
            }
            Stage::Writing(first) => {
                let continues = self.mergeable(first, self.run_bytes, store).is_some();
                self.segments.pop_front();
                if !continues {
                    store.log.commit_rewrite(cx.disk(self.partition));
                    self.stage = Stage::Swapping;
                }
            }
            Stage::Swapping => unreachable!("no segment is read during a swap"),
        }
    }

    /// The next segment, if it can join a run of `bytes` that starts with `first`.
    fn mergeable(&self, first: ClosedSegment, bytes: u64, store: &Store) -> Option<ClosedSegment> {
        let settings = store.log.settings();
        let window_ms = settings
            .retention_ms
            .map_or(u64::MAX, |ms| (ms / RETENTION_WINDOWS).max(1));
        self.segments.get(1).copied().filter(|next| {
            next.base < self.dirty.end
                && bytes + next.bytes <= settings.segment_bytes_max
                && next.end.get() - first.base.get() <= MERGED_OFFSETS_MAX
                && next.last_append_ms / window_ms == first.last_append_ms / window_ms
        })
    }

    /// Starts to rewrite the segment that is being checked, unless it has been deleted.
    fn start_run(&mut self, store: &mut Store, cx: &mut Context) {
        let first = self.segments[0];
        if first.end <= store.log.start() {
            return self.enter(Stage::Checking);
        }
        store.log.start_rewrite(first.base, cx.disk(self.partition));
        self.run_bytes = 0;
        self.run_removed = 0;
        self.enter(Stage::Writing(first));
    }

    /// Decides the outcome for a whole batch, or starts to filter its records.
    fn start_batch(
        &mut self,
        header: BatchHeader,
        batch: Bytes,
        store: &mut Store,
        budget: &mut isize,
        cx: &mut Context,
    ) -> Result<(), String> {
        let first = Offset(header.base_offset.unsigned_abs());
        let attributes = header.attributes;
        let producer = ProducerId(header.producer_id as u64);
        let transactions = store.producers().transactions();
        let outcome = if first >= self.dirty.end || is_placeholder(&header) {
            Filtered::Unchanged
        } else if attributes.is_control() {
            self.has_tombstones |= self.stage == Stage::Mapping;
            if first < self.expired_end && !transactions.is_last_marker(producer, first) {
                Filtered::Empty
            } else {
                Filtered::Unchanged
            }
        } else if header.record_count == 0
            || (attributes.is_transactional()
                && transactions.is_aborted(producer, first)
                && holds(Rule::AbortedRemoved))
        {
            Filtered::Empty
        } else {
            let filter = BatchFilter::new(&batch, BATCH_DECOMPRESSED_BYTES_MAX);
            self.filter = Some(Filtering {
                header,
                batch,
                filter: filter.map_err(|error| undecodable(&header, error))?,
            });
            return Ok(());
        };
        self.finish_batch(header, batch, outcome, store, budget, cx)
    }

    fn advance_filter(
        &mut self,
        store: &mut Store,
        budget: &mut isize,
        cx: &mut Context,
    ) -> Result<(), String> {
        let Filtering {
            header,
            batch,
            mut filter,
        } = self.filter.take().expect("no batch is being filtered");
        let mut growth_bytes = 0;
        let mut must_change = false;
        let outcome = filter.advance(budget, |record| {
            let offset = Offset(record.offset(&header).unsigned_abs());
            if self.stage == Stage::Mapping {
                growth_bytes += self.map_record(record, offset);
                return true;
            }
            let is_retained = self.retains(record, offset);
            if is_retained {
                self.add_voids_before(offset);
                self.voids_end = self.voids_end.max(offset.plus(1));
            }
            let is_checking = self.stage == Stage::Checking;
            must_change |= is_checking && !is_retained;
            is_retained || is_checking
        });
        *budget = budget.saturating_sub_unsigned(growth_bytes);
        match outcome.map_err(|error| undecodable(&header, error))? {
            _ if must_change => self.start_run(store, cx),
            Some(outcome) => self.finish_batch(header, batch, outcome, store, budget, cx)?,
            None => {
                self.filter = Some(Filtering {
                    header,
                    batch,
                    filter,
                })
            }
        }
        Ok(())
    }

    /// Records that no message remains between the last retained one and `end`. A segment that is read again adds nothing.
    fn add_voids_before(&mut self, end: Offset) {
        self.voids.add(self.voids_end..end);
        self.voids_end = self.voids_end.max(end);
    }

    /// Returns the bytes that the map moved to grow.
    fn map_record(&mut self, record: &RecordRef<'_>, offset: Offset) -> usize {
        let key = match record.key {
            Some(key) if self.dirty.contains(&offset) => key,
            _ => return 0,
        };
        self.has_tombstones |= record.value.is_none();
        self.map.insert(key, offset).unwrap_or_else(|| {
            self.dirty.end = offset;
            0
        })
    }

    /// As in Kafka, a record without a key is removed.
    fn retains(&self, record: &RecordRef<'_>, offset: Offset) -> bool {
        let is_expired = record.value.is_none() && offset < self.expired_end;
        let is_latest = |key| self.map.get(key).is_none_or(|latest| latest <= offset);
        offset >= self.dirty.end || (!is_expired && record.key.is_some_and(is_latest))
    }

    fn finish_batch(
        &mut self,
        source: BatchHeader,
        batch: Bytes,
        outcome: Filtered,
        store: &mut Store,
        budget: &mut isize,
        cx: &mut Context,
    ) -> Result<(), String> {
        let keeps_header = || {
            store
                .producers()
                .needs_batch(&source, store.high_watermark())
                && holds(Rule::ProducerBatchKept)
        };
        let mut output = match outcome {
            _ if self.stage == Stage::Mapping => return Ok(()),
            Filtered::Unchanged => batch.clone(),
            Filtered::Changed(changed) if changed.len() > BATCH_BYTES_MAX => {
                self.is_incomplete = true;
                let reason = format!(
                    "the batch at offset {} is too large after recompression; it is kept, and so are later tombstones",
                    source.base_offset
                );
                cx.report(Report::CompactionFailed(self.partition, reason));
                batch.clone()
            }
            Filtered::Changed(changed) => changed,
            Filtered::Empty if keeps_header() => empty_batch(&source),
            Filtered::Empty => empty_batch(&placeholder(
                source.base_offset,
                source.last_offset_delta,
                source.leader_epoch,
            )),
        };
        let parse =
            |batch: &[u8]| BatchHeader::parse(batch).map_err(|error| undecodable(&source, error));
        let mut header = parse(&output)?;
        let is_covered = header.base_offset < self.dirty.end.to_wire();
        if is_covered
            && batch_producer(&header)
                .is_some_and(|producer| !store.producers().contains(producer.id))
        {
            // The producer's later batches may be gone, so a replica that copies this one would expect an old sequence.
            output = without_producer(header, &output);
            header = parse(&output)?;
        } else if is_covered && has_transaction(&header) {
            // The transaction is committed. A replica that copies the batch must not wait for its marker.
            output = without_transaction(header, &output);
            header = parse(&output)?;
        }
        if self.stage == Stage::Checking {
            if header != source {
                self.start_run(store, cx);
            }
            return Ok(());
        }
        if !store
            .log
            .rewrite_batch(&header, &output, cx.disk_without_poll())
        {
            return Err(format!(
                "the batch at offset {} exceeds the size limit of a segment",
                source.base_offset
            ));
        }
        let bytes = if is_placeholder(&header) {
            0
        } else {
            output.len()
        };
        *budget = budget.saturating_sub_unsigned(bytes);
        cx.counters.compaction.bytes_written += bytes as u64;
        self.run_bytes += bytes as u64;
        self.run_removed += u64::from(source.record_count.abs_diff(header.record_count));
        Ok(())
    }

    fn finish(&self, replica: &mut Replica, cx: &mut Context) {
        let mut compacted = replica.log().compacted().cloned().unwrap_or_default();
        compacted.clean_offset = compacted.clean_offset.max(self.dirty.end);
        compacted
            .tombstones
            .retain(|pass| pass.end > self.expired_end);
        if self.has_tombstones {
            compacted.add_tombstones();
        }
        if self.is_incomplete {
            compacted.incomplete_from.get_or_insert(self.dirty.start);
        }
        replica
            .store
            .log
            .set_compacted(compacted, cx.disk(self.partition));
        // The pass has skipped the records that retention deleted while it ran.
        let examined = replica.log().start()..self.dirty.end.min(self.voids_end);
        let transactions = replica.store.producers_mut().transactions_mut();
        transactions.voids_mut().replace(examined, &self.voids);
        replica.compaction.end_backoff();
        cx.counters.compaction.passes += 1;
        if self.dirty.end < self.goal {
            cx.counters.compaction.full_maps += 1;
            replica.store.notify(PartitionEvent::CompactionDue, cx);
        }
    }
}

/// Whether the batch has the records of a transaction.
pub(super) fn has_transaction(header: &BatchHeader) -> bool {
    header.attributes.is_transactional() && !header.attributes.is_control()
}

fn undecodable(header: &BatchHeader, error: corelog_batch::BatchError) -> String {
    format!(
        "failed to process the batch at offset {}: {error}",
        header.base_offset
    )
}
