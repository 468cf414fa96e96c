//! A replica's log, and the in-memory state that must change together with it: the producer table,
//! the tail cache and the high watermark. Appends, truncations and resets update all of them.
//!
//! Invariants:
//! 1. Only offsets that the log has, or has deleted, are committed.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::{BatchHeader, SlotTable};

use super::protocol::progress::LeaderOffsets;
use super::protocol::validation::{LeaderMessage, StoredBatch};
use super::protocol::{PeerBody, PeerMessage};
use super::tail_cache::TailCache;
use super::tiering::{ProposedStart, Tiering};
use super::{NOT_IN_METADATA, PartitionEvent, encode_producers};
use crate::batch_validation::VerifiedBatches;
use crate::context::{Context, Environment, Memory, PartitionEffect};
use crate::disk::DiskLevel;
use crate::disk::{DiskResult, OperationId};
use crate::drive::DriveIndex;
use crate::ids::{BrokerId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::invariants::{Checker, invariant};
use crate::load::{LoadMeter, Traffic};
use crate::log::{
    DiskQueue, EpochStart, Log, LogFloor, LogPhase, LogProgress, Preceding, Recovered,
};
use crate::metadata::{Partition, RemoteLog, TimestampType, Topic};
use crate::mutations::{Rule, holds};
use crate::producer::{ProducerTable, SnapshotError, TransactionTable};
use crate::time::Monotonic;

/// On a low or full drive, a retry log that is truncated rolls a segment above this size, in bytes.
const SHORT_SEGMENT_BYTES: u64 = 256 << 10;

/// The highest offset below which this log was known to be committed, and the epoch in which that
/// was learned.
#[derive(Clone, Copy, Debug, Default)]
struct TruncationFloor {
    end: Offset,
    epoch: LeaderEpoch,
}

impl TruncationFloor {
    /// Records that all offsets below `end` are committed as of `epoch`.
    fn advance(&mut self, end: Offset, epoch: LeaderEpoch) {
        if end > self.end {
            *self = Self { end, epoch };
        }
    }
}

/// Whether the log may be truncated at an offset.
pub(super) enum TruncationDecision {
    /// Truncation is allowed.
    Truncate,
    /// The offset is below the log start, so the whole log must be reset.
    Reset,
    /// The decision depends on a metadata record that has not arrived yet.
    Defer,
    /// Truncation would remove committed records.
    Forbidden,
}

/// The data of a replica, which outlives its roles.
#[derive(Debug)]
pub(crate) struct Store {
    pub(super) partition: PartitionId,
    pub(super) log: Log,
    pub(crate) drive: DriveIndex,
    /// The epoch that the replica leads, or the newest one that it has seen.
    pub(super) epoch: LeaderEpoch,
    producers: ProducerTable,
    /// The topic's `corelog.deduplication.window.ms`.
    pub(crate) deduplication_window_ms: u64,
    /// A table of the topic, from which the window takes the slots of keys. Those are the same in every slot epoch.
    slot_table: Option<Arc<SlotTable>>,
    /// Batches that recovery scans above the producer snapshot, before that snapshot is available.
    scanned_producers: ProducerTable,
    /// The transactions of the snapshot and the scanned batches, once recovery has found a batch that affects them.
    scanned_transactions: Option<Box<TransactionTable>>,
    /// The producer table to install when the pending log reset completes.
    reset_producers: Option<ProducerTable>,
    /// The target of a truncation that has not removed a batch yet, and may still be abandoned for lack of space.
    truncation_target: Option<Offset>,
    tail: TailCache,
    is_initialized: bool,
    /// All records below this offset are known to be committed. Unused when unreplicated.
    committed: Offset,
    /// The log start offset requested by the leader or by DeleteRecords, which may not be durable
    /// yet.
    requested_start: Offset,
    /// The replica stopped permanently because a leader required truncation of committed records.
    is_marked_corrupt: bool,
    /// Records below this point must never be truncated.
    truncation_floor: TruncationFloor,
    /// Whether records are committed once they are durable locally.
    is_unreplicated: bool,
    /// A copy of the metadata, unless the partition has never been tiered.
    pub(super) tiering: Option<Box<Tiering>>,
    pub(super) proposed_start: ProposedStart,
    pub(super) hold: Option<Box<super::hold::Hold>>,
    /// Until then, retention that waits for groups deletes nothing.
    pub(super) expires_from: Monotonic,
    pub(super) refusal: Option<Box<super::hold::Refusal>>,
    /// When the local log start offset last advanced.
    pub(super) start_changed_at: Monotonic,
    pub(crate) meter: LoadMeter,
    /// The total of the appends as the leader.
    pub(super) ingress: Traffic,
}

impl Store {
    pub fn new(partition: PartitionId, log: Log, epoch: LeaderEpoch, is_initialized: bool) -> Self {
        Self {
            partition,
            log,
            drive: DriveIndex::default(),
            epoch,
            producers: ProducerTable::default(),
            deduplication_window_ms: 0,
            slot_table: None,
            scanned_producers: ProducerTable::default(),
            scanned_transactions: None,
            reset_producers: None,
            truncation_target: None,
            tail: TailCache::default(),
            is_initialized,
            committed: Offset::ZERO,
            requested_start: Offset::ZERO,
            is_marked_corrupt: false,
            truncation_floor: TruncationFloor::default(),
            is_unreplicated: false,
            tiering: None,
            proposed_start: Default::default(),
            hold: None,
            refusal: None,
            expires_from: Monotonic::default(),
            start_changed_at: Monotonic::default(),
            meter: LoadMeter::default(),
            ingress: Traffic::default(),
        }
    }

    pub(super) fn metadata<'a>(&self, env: &'a Environment) -> &'a Partition {
        env.image.partition(self.partition).expect(NOT_IN_METADATA)
    }

    /// The broker of another replica of the partition, unless that broker is fenced.
    pub(super) fn live_broker_of(&self, log_id: LogId, env: &Environment) -> Option<BrokerId> {
        let broker = self.metadata(env).replica_of(log_id)?.broker;
        (!env.image.broker(broker)?.fenced).then_some(broker)
    }

    pub(super) fn notify(&self, event: PartitionEvent, cx: &mut Context) {
        cx.scheduler.notify(self.partition, event);
    }

    /// Sends a message to another replica of the partition, if that replica is in the metadata.
    pub(super) fn send(&self, to: LogId, body: PeerBody, cx: &mut Context) {
        if let Some(recipient) = self.metadata(cx.env).replica_of(to) {
            cx.emit(PartitionEffect::Send {
                broker: recipient.broker,
                core: recipient.core,
                message: PeerMessage {
                    partition: self.partition,
                    from: self.log.log_id(),
                    to,
                    body,
                },
            });
        }
    }

    pub(super) fn is_assigned_leader(&self, env: &Environment) -> bool {
        self.metadata(env).is_led_by(self.log.log_id())
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.log.phase(), LogPhase::Failed | LogPhase::Corrupt)
    }

    pub(super) fn is_initialized(&self) -> bool {
        self.is_initialized
    }

    pub(super) fn is_marked_corrupt(&self) -> bool {
        self.is_marked_corrupt
    }

    pub(super) fn committed(&self) -> Offset {
        self.committed
    }

    /// A response to a message from this time or later proves that the follower has stored the log start offset. The margin
    /// covers timestamps that were advanced to keep them distinct.
    pub(super) fn start_confirmable_at(&self) -> Monotonic {
        self.start_changed_at.plus_ms(10)
    }

    pub(super) fn has_pending_start(&self) -> bool {
        self.log.start() < self.requested_start
    }

    /// The offset below which every record is committed, as far as this replica knows.
    pub fn high_watermark(&self) -> Offset {
        if !self.is_unreplicated {
            // A reset empties the log before it completes and updates `committed`.
            self.committed.min(self.log.end()).max(self.log.start())
        } else if self.is_initialized {
            self.log.durable_end()
        } else {
            self.log.start()
        }
    }

    /// The end of the records that are both durable and committed, if any are known to be.
    pub(crate) fn floor(&self) -> Option<LogFloor> {
        let TruncationFloor { end, epoch } = if self.is_unreplicated {
            TruncationFloor {
                end: self.high_watermark(),
                epoch: self.epoch,
            }
        } else {
            self.truncation_floor
        };
        let end = end.min(self.log.durable_end());
        // The offsets of a log mean nothing unless it has recovered, and may be about to fall while it is truncated.
        let is_settled = self.log.is_initialized()
            && matches!(self.log.phase(), LogPhase::Ready | LogPhase::Stopped);
        let log_id = self.log.log_id();
        (is_settled && end > Offset::ZERO).then_some(LogFloor { log_id, epoch, end })
    }

    /// Advances the high watermark of a leader.
    pub(super) fn commit(&mut self, end: Offset) {
        invariant!(
            1,
            end <= self.log.end(),
            "partition {} commits offset {end}, but ends at {}",
            self.partition,
            self.log.end()
        );
        self.committed = self.committed.max(end);
        self.truncation_floor.advance(self.committed, self.epoch);
    }

    /// Advances the high watermark of a follower to the minimum of the leader's high watermark, the
    /// durable end offset and the match offset.
    pub(super) fn commit_matched(&mut self, leader: Offset, matched: Offset, epoch: LeaderEpoch) {
        let limit = if holds(Rule::MatchedHighWatermark) {
            leader.min(matched)
        } else {
            leader
        };
        self.committed = self.committed.max(limit.min(self.log.durable_end()));
        self.truncation_floor.advance(leader.min(matched), epoch);
    }

    /// Whether the log should not grow. A learner stops earlier than a voter, so that no copy fills a drive.
    pub(crate) fn lacks_space(&self, env: &Environment) -> bool {
        match env.drive(self.drive).level {
            DiskLevel::Normal => false,
            DiskLevel::Low => {
                let own = self.metadata(env).replica_of(self.log.log_id());
                own.is_some_and(|own| !own.votes.any())
            }
            DiskLevel::Full => true,
        }
    }

    pub(super) fn set_unreplicated(&mut self, is_unreplicated: bool) {
        self.is_unreplicated = is_unreplicated;
    }

    /// Carries the high watermark over a role change.
    pub(super) fn preserve_high_watermark(&mut self) {
        self.committed = self.high_watermark();
        self.truncation_floor.advance(self.committed, self.epoch);
    }

    /// The offsets that follower progress is compared against.
    pub(super) fn leader_offsets(&self) -> LeaderOffsets {
        LeaderOffsets {
            start: self.log.start(),
            end: self.log.end(),
            high_watermark: self.high_watermark(),
        }
    }

    /// The leader's own contribution to the quorum. `None` until the epoch entry is durable and the
    /// metadata marks the log as initialized, because losing the log before that would go
    /// undetected.
    pub(super) fn local_match_offset(&self) -> Option<Offset> {
        let has_entry =
            self.log.durable_epoch() == Some(self.epoch) || !holds(Rule::EntryBeforeCommit);
        (self.is_initialized && has_entry).then(|| self.log.durable_end())
    }

    /// The durable promised epoch and the durable end offset.
    pub(super) fn durable_state(&self) -> (LeaderEpoch, Offset) {
        let promised = if holds(Rule::DurablePromise) {
            self.log.durable_promise()
        } else {
            self.log.promised()
        };
        let end = if holds(Rule::DurableAcknowledgement) {
            self.log.durable_end()
        } else {
            self.log.end()
        };
        (promised, end)
    }

    /// Pairs `offset` with the epoch of the record before it.
    pub(super) fn preceding(&self, offset: Offset) -> Preceding {
        let last = offset.get().checked_sub(1).map(Offset);
        let epoch = last.and_then(|last| self.log.epoch_of(last));
        Preceding { offset, epoch }
    }

    /// Promises `epoch`. A log without files keeps the promise in memory, which is safe because it
    /// reports nothing until it is initialized.
    pub(super) fn make_promise(&mut self, epoch: LeaderEpoch, queue: &mut dyn DiskQueue) {
        self.log.adopt_promise(epoch);
        if self.log.promised() < epoch {
            self.log.promise(epoch, queue);
        }
    }

    pub(super) fn tail(&self) -> &TailCache {
        &self.tail
    }

    /// Evicts cached batches that end at or before `end`.
    pub(crate) fn evict_tail(&mut self, end: Offset, memory: &mut Memory) {
        self.tail.evict(end, memory);
    }

    pub(super) fn clear_tail(&mut self, memory: &mut Memory) {
        self.tail.truncate(Offset::ZERO, memory);
    }

    pub fn producers(&self) -> &ProducerTable {
        &self.producers
    }

    /// The producer table, for eviction and for the messages of sources.
    pub(crate) fn producers_mut(&mut self) -> &mut ProducerTable {
        &mut self.producers
    }

    /// Appends as the leader. Returns the offsets, and the append time if the batches carry it.
    pub(super) fn append(
        &mut self,
        mut batches: VerifiedBatches,
        timestamp_type: TimestampType,
        cx: &mut Context,
    ) -> (Range<Offset>, Option<u64>) {
        let records = batches.record_count();
        let bytes = batches.bytes().len() as u64;
        cx.counters.records_in += records;
        cx.counters.bytes_in += bytes;
        self.ingress.add(Traffic { records, bytes });
        let meter = &mut self.meter;
        let image = &cx.env.image;
        let topic = self.partition.topic;
        meter.record(records, batches.bytes().len(), cx.now);
        let has_user_keys = || image.topic(topic).is_some_and(|topic| !topic.internal);
        meter.sample_keys(&batches, has_user_keys, cx.key_sampling, cx.now);
        let now = cx.env.now;
        // An earlier append of this step has scheduled the poll.
        if !self.tail.has_new_bytes() {
            cx.scheduler.schedule_poll(self.partition);
        }
        if self.log.epoch() != Some(self.epoch) {
            self.log.begin_epoch(self.epoch, cx.disk_without_poll());
        }
        let append_time_ms = self.log.last_append_ms().max(now.wall.0);
        let uses_append_time =
            timestamp_type == TimestampType::LogAppendTime && batches.mirror_source().is_none();
        if uses_append_time {
            batches = batches.with_append_time(append_time_ms);
        }
        let mut first = self.log.end();
        for batch in batches.batches() {
            self.producers
                .record(&batch.header, first, self.epoch, append_time_ms);
            let bytes = &batches.bytes()[batch.start..batch.end];
            self.producers
                .transactions_mut()
                .record(&batch.header, bytes, first);
            if self.deduplication_window_ms > 0 {
                self.producers.record_messages(
                    &batch.header,
                    bytes,
                    first,
                    now.wall.0,
                    self.slot_table.as_deref(),
                );
            }
            first = first.plus(u64::from(batch.header.last_offset_delta.unsigned_abs()) + 1);
        }
        let appended = self.log.append(batches.into_buffer(), self.epoch, now);
        assert_eq!(
            appended.end_offset, first,
            "the log and the producer table assigned different offsets"
        );
        self.note_segment_start(appended.first_offset);
        let mut first = appended.first_offset;
        let mut rest = appended.bytes;

        for batch in appended.batches {
            let end = first.plus(u64::from(batch.header.last_offset_delta.unsigned_abs()) + 1);
            let bytes = rest.split_to(batch.end - batch.start);
            self.tail.push(first, end, bytes, cx.memory);
            first = end;
        }
        assert!(
            first == appended.end_offset && rest.is_empty(),
            "the tail cache does not end at the log end offset"
        );

        let append_time_ms = uses_append_time.then_some(append_time_ms);
        (appended.first_offset..appended.end_offset, append_time_ms)
    }

    /// Tells the summary of the voids if the append at `first` has started a segment.
    fn note_segment_start(&mut self, first: Offset) {
        let voids = self.producers.transactions_mut().voids_mut();
        if !voids.is_empty() && self.log.starts_segment(first) {
            voids.end_segment(first);
        }
    }

    /// The end and the size of the batches that have entered the tail cache since the previous call, if there are any.
    pub(crate) fn take_cached(&mut self) -> Option<(Offset, usize)> {
        let bytes = self.tail.take_new_bytes();
        (bytes > 0).then(|| (self.log.end(), bytes))
    }

    /// Applies the topic's deduplication window.
    pub(super) fn configure_window(&mut self, topic: &Topic) {
        self.deduplication_window_ms = topic.settings.deduplication_window_ms();
        self.slot_table = topic.slot_map.as_ref().map(|map| map.routing().table);
    }

    /// `window_start` is that of the leader, which can learn of a deduplication window before this replica does.
    pub(super) fn append_as_follower(
        &mut self,
        batches: impl Iterator<Item = StoredBatch>,
        append_time_ms: u64,
        window_start: Offset,
        cx: &mut Context,
    ) {
        let now = cx.env.now;
        cx.scheduler.schedule_poll(self.partition);
        for batch in batches {
            self.producers
                .replay(&batch.header, batch.first, batch.epoch, append_time_ms);
            self.producers
                .transactions_mut()
                .record(&batch.header, &batch.bytes, batch.first);
            let is_recent = self.deduplication_window_ms > 0 || batch.end > window_start;
            if is_recent && holds(Rule::RecentMessagesReplicated) {
                let appended_ms = append_time_ms.min(now.wall.0);
                self.producers.record_messages(
                    &batch.header,
                    &batch.bytes,
                    batch.first,
                    appended_ms,
                    self.slot_table.as_deref(),
                );
            }

            let records = batch.header.record_count.unsigned_abs().into();
            self.meter.record(records, batch.bytes.len(), cx.now);
            let staged =
                self.log
                    .append_replicated(&batch.header, batch.bytes, append_time_ms, now);
            self.note_segment_start(batch.first);
            self.tail.push(batch.first, batch.end, staged, cx.memory);
        }
    }

    /// Advances the log start offset to `start`, unless that was already requested. Does nothing if
    /// `start` is above the durable end offset, so the caller must retry.
    pub(super) fn advance_log_start(&mut self, start: Offset, cx: &mut Context) {
        let current = self.log.start().max(self.requested_start);
        let may_move = self.log.phase() == LogPhase::Ready && start <= self.log.durable_end();
        if start > current && may_move {
            self.requested_start = start;
            self.delete_before(start, cx);
        }
    }

    /// Decides whether the records at and above `to` may be removed.
    pub(super) fn check_truncation(
        &self,
        to: Offset,
        match_offset: Offset,
        epoch: LeaderEpoch,
        metadata: &Partition,
    ) -> TruncationDecision {
        let is_above_start = to >= self.log.start().max(self.requested_start);
        if is_above_start && !holds(Rule::LateAppendNeverTruncates) {
            return TruncationDecision::Truncate;
        }
        let is_durable = to < self.log.durable_end();
        // Records below the log start are only assumed to match, which an unsafe recovery invalidates.
        let is_matched = is_durable && to.max(self.log.start()) < match_offset;
        if is_above_start && (!is_durable || to >= self.truncation_floor.end.max(match_offset)) {
            return TruncationDecision::Truncate;
        }
        if metadata.leader_epoch < epoch {
            return TruncationDecision::Defer;
        }
        let is_loss_accepted = metadata
            .loss_epoch
            .is_some_and(|lost_in| lost_in > self.truncation_floor.epoch);
        if !is_loss_accepted || is_matched {
            TruncationDecision::Forbidden
        } else if is_above_start {
            TruncationDecision::Truncate
        } else {
            TruncationDecision::Reset
        }
    }

    /// Stops the replica, because the leader of `epoch` requires the removal of committed records.
    pub(super) fn reject_truncation(&mut self, to: Offset, epoch: LeaderEpoch) {
        let floor = self.truncation_floor.end;
        let reason = format!(
            "epoch {epoch} requires truncation at offset {to}, but offsets below {floor} are committed"
        );
        self.log.mark_corrupt(to, &reason);
        self.is_marked_corrupt = true;
    }

    /// Starts to remove the batch that contains `to`, and all later ones.
    pub(super) fn truncate(&mut self, to: Offset, cx: &mut Context) {
        let producers_at = |offset| encode_producers(&self.producers.as_of(offset));
        self.log.truncate(to, producers_at, cx.disk(self.partition));
        self.truncation_target = Some(to);
        self.follow_truncation(cx.memory);
    }

    /// Truncates the in-memory state as soon as the log has dropped the batches.
    fn follow_truncation(&mut self, memory: &mut Memory) {
        if let Some(to) = self.truncation_target.take_if(|to| self.log.end() <= *to) {
            self.truncate_memory_state(to, memory);
        }
    }

    /// Truncates in-memory state to the new log `end`, which may be rounded down to a batch
    /// boundary.
    pub(super) fn truncate_memory_state(&mut self, end: Offset, memory: &mut Memory) {
        if holds(Rule::ProducersTruncated) {
            self.producers.truncate(end);
        }
        self.committed = self.committed.min(end);
        self.truncation_floor.end = self.truncation_floor.end.min(end);
        self.tail.truncate(end, memory);
    }

    pub(super) fn reset_log(&mut self, message: &LeaderMessage, queue: &mut dyn DiskQueue) {
        let producers = message.reset.clone().unwrap_or_default();
        let snapshot = encode_producers(&producers);
        self.reset_producers = Some(producers);
        let start = message.log_start_offset;
        let time_ms = message.append_time_ms;
        self.log
            .reset(start, &message.history, snapshot, time_ms, queue);
    }

    /// Resets the log of a future leader of `epoch` to an empty one that follows the remote log.
    pub(super) fn reset_to_remote_end(
        &mut self,
        remote: &RemoteLog,
        epoch: LeaderEpoch,
        cx: &mut Context,
    ) {
        self.clear_tail(cx.memory);
        let now_ms = cx.env.now.wall.0;
        let queue = cx.disk(self.partition);
        self.make_promise(epoch, queue);
        self.reset_producers = Some(ProducerTable::default());
        let offset = remote.end;
        let epoch = Some(remote.end_epoch.unwrap_or_default());
        let entry = epoch.map(|epoch| EpochStart {
            epoch,
            first_offset: offset,
        });
        let start = Preceding { offset, epoch };
        self.log
            .reset(start, entry.as_slice(), Bytes::new(), now_ms, queue);
    }

    pub(super) fn is_resetting(&self) -> bool {
        self.reset_producers.is_some()
    }

    /// Handles a completed reset to an empty log at `start`.
    pub(super) fn on_reset(&mut self, start: Offset) {
        self.producers = self.reset_producers.take().unwrap_or_default();
        self.committed = start;
        self.requested_start = start;
        let epoch = self.log.promised();
        self.truncation_floor = TruncationFloor { end: start, epoch };
    }

    /// Abandons a reset or truncation that ran out of disk space. The old log remains, and the
    /// leader retries. Returns whether there was one.
    pub(super) fn on_disk_full(&mut self) -> bool {
        // Otherwise a different operation ran out of space, and this one is still in progress.
        self.log.phase() == LogPhase::Ready
            && (self.reset_producers.take().is_some() || self.truncation_target.take().is_some())
    }

    /// Passes an I/O completion to the log and returns the resulting progress.
    pub(super) fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        cx: &mut Context,
    ) -> Vec<LogProgress> {
        let now = cx.env.now;
        let scanned = &mut self.scanned_producers;
        // The append time of a scanned batch is unknown. Overestimate it so that the producer does
        // not expire early.
        let last_append_ms = self.log.last_append_ms().max(now.wall.0);
        let deduplicates = self.deduplication_window_ms > 0;
        let slot_table = self.slot_table.as_deref();
        let snapshot = self.log.recovering_snapshot();
        let transactions = &mut self.scanned_transactions;
        let mut on_scanned = |header: &BatchHeader, batch: &[u8]| {
            if let Some(first) = Offset::from_wire(header.base_offset) {
                if TransactionTable::is_affected_by(header) {
                    // `finish_recovery` reports a snapshot that cannot be decoded.
                    let restore = || ProducerTable::restore(snapshot.as_ref()?).ok();
                    let initial = || {
                        Box::new(core::mem::take(
                            restore().unwrap_or_default().transactions_mut(),
                        ))
                    };
                    transactions
                        .get_or_insert_with(initial)
                        .record(header, batch, first);
                }
                let epoch = LeaderEpoch::from_wire(header.leader_epoch).unwrap_or(self.epoch);
                scanned.replay(header, first, epoch, last_append_ms);
                if deduplicates {
                    scanned.record_messages(header, batch, first, now.wall.0, slot_table);
                }
            }
        };
        let disk = cx.disk_without_poll();
        let mut progress = Vec::new();
        self.log
            .on_disk(operation, result, now, &mut on_scanned, disk, &mut progress);
        self.follow_truncation(cx.memory);
        progress
    }

    /// Starts the write of the step's appends, and collects the progress that needed no disk I/O.
    pub(crate) fn poll(&mut self, progress: &mut Vec<LogProgress>, cx: &mut Context) {
        self.log.flush(cx.disk_without_poll());
        self.log.drain_progress(progress);
    }

    pub(crate) fn delete_before(&mut self, offset: Offset, cx: &mut Context) {
        self.log.delete_before(offset, cx.disk(self.partition));
        // Only whole segments free space, so a retry log that is short of it lets its next truncation pass this one.
        let drive = cx.env.drive(self.drive);
        if drive.level != DiskLevel::Normal
            && !drive.is_exhausted()
            && (cx.env.image.topic(self.partition.topic)).is_some_and(Topic::is_retry_topic)
        {
            (self.log).roll_above(SHORT_SEGMENT_BYTES, cx.disk(self.partition));
        }
    }

    /// Builds the producer table from the recovered snapshot and the batches scanned above it.
    ///
    /// # Errors
    /// If the snapshot has a valid checksum but this build cannot decode it. The log then stops,
    /// reports the cause and rejects requests.
    pub(super) fn finish_recovery(&mut self, recovered: &Recovered) -> Result<(), SnapshotError> {
        let snapshot = recovered.producers_snapshot.clone().unwrap_or_default();
        let mut table = if snapshot.is_empty() {
            ProducerTable::default()
        } else {
            ProducerTable::restore(&snapshot)
                .inspect_err(|error| self.log.reject_snapshot(recovered.snapshot_offset, error))?
        };
        table.merge(core::mem::take(&mut self.scanned_producers));
        if let Some(transactions) = self.scanned_transactions.take() {
            *table.transactions_mut() = *transactions;
        }
        table.truncate(recovered.end);
        self.producers = table;
        Ok(())
    }

    pub(super) fn refresh_initialized(&mut self, env: &Environment) {
        let assigned = self.metadata(env).replica_of(self.log.log_id());
        self.is_initialized |= assigned.is_some_and(|replica| replica.initialized);
    }

    /// Encodes the producer table for a checkpoint at the log end. An empty table yields no bytes.
    fn producers_snapshot(&mut self) -> Bytes {
        self.producers.mark_checkpointed();
        self.prune_transactions();
        encode_producers(&self.producers)
    }

    /// Drops the state of transactions that neither a truncation nor a read can need.
    pub(super) fn prune_transactions(&mut self) {
        let start = self.log.start();
        let start_of_both_tiers = self.log_start();
        let high_watermark = self.high_watermark();
        let transactions = self.producers.transactions_mut();
        transactions.settle(high_watermark);
        transactions.voids_mut().set_log_start(start_of_both_tiers);
        transactions.forget_aborted_below(start);
    }

    pub(crate) fn checkpoint_if_due(&mut self, cx: &mut Context) {
        let has_new_producers = self.producers.is_snapshot_due() && self.log.can_checkpoint();
        if self.log.checkpoint_due() || has_new_producers {
            let snapshot = self.producers_snapshot();
            self.log.checkpoint(snapshot, cx.disk(self.partition));
        }
    }

    /// Starts a clean shutdown of the log.
    pub(super) fn stop(&mut self, cx: &mut Context) {
        // Include a recovering log, which would otherwise become ready later and never be stopped.
        if let LogPhase::Ready | LogPhase::Truncating | LogPhase::Recovering = self.log.phase() {
            let snapshot = self.producers_snapshot();
            self.log.stop(snapshot, cx.disk(self.partition));
        }
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        self.log.check_invariants(checker);
        self.producers.check_invariants(checker);
        self.tail.check_invariants(&self.log, checker);
        if self.log.phase() == LogPhase::Ready {
            let committed = self.committed;
            let start = self.log.start();
            let end = self.log.end();
            invariant!(
                1,
                committed <= end.max(start),
                "partition {} has offsets {start}..{end}, but has committed {committed}",
                self.partition
            );
        }
    }
}
