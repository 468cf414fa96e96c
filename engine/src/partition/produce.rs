//! Publishes to one partition: sequence checks, the append, and the wait for the commit.
//!
//! Invariant: pending publishes are ordered by end offset. Each completes exactly once, when the
//! high watermark reaches its end offset and `min.insync.replicas` is met, or when the replica can
//! no longer commit it.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::protocol::leader::LeaderState;
use super::protocol::mutations::{Rule, holds};
use super::{PartitionEvent, Replica, Role};
use crate::batch_validation::VerifiedBatches;
use crate::context::{Context, Environment};
use crate::group::AppendToken;
use crate::ids::{Offset, PartitionId};
use crate::limits::{PUBLISHES_WAITING_PER_PARTITION_MAX, STAGED_BYTES_PER_PARTITION_MAX};
use crate::log::LogPhase;
use crate::metadata::TimestampType;
use crate::producer::{BatchMetadata, BatchStart, SequenceCheck};
use crate::rejection::{Rejection, ReplicaCount};
use crate::request::{Durability, Publish, Published, RequestId, Response};
use crate::time::Monotonic;

/// The recipient of a publish's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A client's request.
    Request(RequestId),
    /// A client's request that also waits for `min.insync.replicas`.
    InSyncRequest(RequestId),
    /// The partition's group coordinator, with its append token.
    Coordinator(AppendToken),
}

/// An appended or duplicate publish that is waiting to be committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingPublish {
    /// The offset that the high watermark must reach.
    end: Offset,
    /// When the publish was accepted.
    accepted_at: Monotonic,
    /// When the publish times out with an unknown outcome.
    deadline: Monotonic,
    /// The recipient of the result.
    waiter: Waiter,
    /// The producer and first sequence, if the producer is idempotent.
    start: Option<BatchStart>,
    /// The response to send on success.
    published: Published,
}

impl PendingPublish {
    fn needs_min_insync(&self) -> bool {
        matches!(self.waiter, Waiter::InSyncRequest(_))
    }

    fn complete(&self, partition: PartitionId, outcome: Result<(), Rejection>, cx: &mut Context) {
        if let (Some(start), Err(rejection)) = (self.start, outcome) {
            let event = PartitionEvent::BatchFailed(start, rejection);
            cx.scheduler.notify(partition, event);
        }
        match self.waiter {
            Waiter::Request(id) | Waiter::InSyncRequest(id) => {
                let response = match outcome {
                    Ok(()) => {
                        cx.counters
                            .publish_latencies
                            .record(self.accepted_at, cx.now);
                        Ok(Response::Published(self.published))
                    }
                    // Other replicas may still commit the batch.
                    Err(Rejection::NotLeader) => Err(Rejection::NotEnoughReplicasAfterAppend),
                    Err(rejection) => Err(rejection),
                };
                cx.reply(id, response);
            }
            Waiter::Coordinator(token) => {
                let outcome = outcome.map(|()| self.published.first_offset);
                let event = PartitionEvent::CoordinatorAppend(token, outcome);
                cx.scheduler.notify(partition, event);
            }
        }
    }
}

impl Replica {
    /// Checks leadership, the leases and `min.insync.replicas` for a client's publish.
    pub(crate) fn check_publish(
        &self,
        publish: &Publish,
        env: &Environment,
    ) -> Result<(), Rejection> {
        self.check_leader()?;
        self.check_epoch(publish.leader_epoch)?;
        self.check_control_lease(env)?;
        match publish.ignores_min_insync {
            true => Ok(()),
            false => self.check_min_insync(env),
        }
    }

    fn check_appendable(&self) -> Result<(), Rejection> {
        match self.log.phase() {
            LogPhase::Ready if self.is_fenced() => Err(Rejection::NotLeader),
            LogPhase::Ready => Ok(()),
            LogPhase::Failed | LogPhase::Corrupt => Err(Rejection::StorageError),
            LogPhase::Removed => Err(Rejection::UnknownTopicOrPartition),
            LogPhase::Recovering
            | LogPhase::Truncating
            | LogPhase::Stopping
            | LogPhase::Stopped => Err(Rejection::NotLeader),
        }
    }

    /// Checks that an acknowledgment would meet the topic's durability. After recovery with a
    /// single voter it would not, until another voter has caught up.
    fn check_durability(&self) -> Result<(), Rejection> {
        match self.durability {
            Durability::TwoZones if !self.leads_other_voters() => ReplicaCount::check(1, 2),
            _ => Ok(()),
        }
    }

    /// Whether a publish is committed but still waits, which only `min.insync.replicas` causes.
    pub(super) fn has_committed_waiting(&self) -> bool {
        self.publishes
            .front()
            .is_some_and(|it| it.end <= self.high_watermark())
    }

    /// The number of replicas that `min.insync.replicas` requires, if a commit requires fewer.
    fn required_replicas(&self) -> Option<(&LeaderState, usize)> {
        let leader = self.leader_state()?;
        Some((leader, leader.required_above_quorum(self.min_insync)?))
    }

    /// Checks `min.insync.replicas`. Replicas on fenced brokers are not in sync.
    fn check_min_insync(&self, env: &Environment) -> Result<(), Rejection> {
        let Some((leader, required)) = self.required_replicas() else {
            return Ok(());
        };
        let in_sync = leader.in_sync_followers(env.now.monotonic);
        let live = in_sync.filter_map(|follower| self.live_broker_of(follower.log_id, env));
        ReplicaCount::check(1 + live.count(), required)
    }

    /// A leader may only append while its epoch is its newest promised epoch.
    fn is_fenced(&self) -> bool {
        let has_newer_promise = self.log.promised() > self.epoch && holds(Rule::FencedLeader);
        has_newer_promise || self.log.epoch() > Some(self.epoch)
    }

    fn check_capacity(&self, bytes: usize) -> Result<(), Rejection> {
        let staged = self.log.staged_bytes() + bytes as u64;
        let full = staged > STAGED_BYTES_PER_PARTITION_MAX as u64
            || self.publishes.len() >= PUBLISHES_WAITING_PER_PARTITION_MAX;
        if full {
            Err(Rejection::Overloaded)
        } else {
            Ok(())
        }
    }

    /// Appends `batches` unless they are a duplicate. `waiter` gets its response once they are
    /// committed.
    ///
    /// # Errors
    /// If the replica cannot accept writes, is overloaded, or rejects the producer's epoch or
    /// sequence. The log and the producer table are then unchanged.
    pub(crate) fn append_as_leader(
        &mut self,
        batches: VerifiedBatches,
        waiter: Waiter,
        deadline: Monotonic,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        self.check_appendable()?;
        self.check_leader()?;
        self.check_durability()?;
        let leader = self.leader_state();
        if leader.is_some_and(|state| state.is_handing_over(cx.now)) {
            return Err(Rejection::NotLeader);
        }
        let start = batches.start();
        let (end, published) = match self.check_sequence(&batches, cx)? {
            Some(original) => {
                cx.counters.duplicate_publishes += 1;
                (original.end_offset(), self.duplicate_response(original))
            }
            None => {
                self.check_capacity(batches.bytes().len())?;
                let published = self.append(batches, cx);
                (self.log.end(), published)
            }
        };
        let pending = PendingPublish {
            end,
            accepted_at: cx.now,
            deadline,
            waiter,
            start,
            published,
        };
        let index = self.publishes.partition_point(|it| it.end <= end);
        self.publishes.insert(index, pending);
        if !self.is_unreplicated() {
            cx.scheduler.mark_dirty(self.partition);
        }
        cx.scheduler.set_waiting(self.partition, true);
        cx.peer_reads.on_publish(cx.now);
        cx.counters.publishes += 1;
        Ok(())
    }

    /// Returns the original batch if this is a duplicate. An idempotent producer must send one
    /// batch per publish, so that the result applies to the whole publish.
    fn check_sequence(
        &self,
        batches: &VerifiedBatches,
        cx: &mut Context,
    ) -> Result<Option<BatchMetadata>, Rejection> {
        let [only] = batches.batches() else {
            let anonymous = |header| self.producers.check(header) == SequenceCheck::NoProducerId;
            let all_anonymous = batches
                .batches()
                .iter()
                .all(|batch| anonymous(&batch.header));
            return if all_anonymous {
                Ok(None)
            } else {
                Err(Rejection::InvalidRecord)
            };
        };
        match self.producers.check(&only.header) {
            SequenceCheck::NoProducerId | SequenceCheck::Next => Ok(None),
            SequenceCheck::UnknownProducer => {
                cx.counters.unknown_producers += 1;
                Ok(None)
            }
            SequenceCheck::Duplicate(original) => Ok(Some(original)),
            // The original is somewhere below this offset and may not be committed yet.
            SequenceCheck::OldDuplicate { below } if below > self.high_watermark() => {
                Err(Rejection::OffsetNotAvailable)
            }
            SequenceCheck::OldDuplicate { .. } => Err(Rejection::DuplicateSequence),
            SequenceCheck::SequenceLost => Err(Rejection::UnknownProducer),
            SequenceCheck::Gap | SequenceCheck::Fenced => {
                Err(self.producers.sequence_error(&only.header))
            }
        }
    }

    fn append(&mut self, batches: VerifiedBatches, cx: &mut Context) -> Published {
        cx.counters.records_in += batches.record_count();
        cx.counters.bytes_in += batches.bytes().len() as u64;
        let (now, queue) = (cx.env.now, cx.disk(self.partition));
        if self.log.epoch() != Some(self.epoch) {
            self.log.begin_epoch(self.epoch, queue);
        }
        let append_time_ms = self.log.last_append_ms().max(now.wall.0);
        let uses_append_time = self.timestamp_type == TimestampType::LogAppendTime;
        let batches = if uses_append_time {
            batches.with_append_time(append_time_ms)
        } else {
            batches
        };
        let mut first = self.log.end();
        for batch in batches.batches() {
            self.producers
                .record(&batch.header, first, self.epoch, append_time_ms);
            first = first.plus(u64::from(batch.header.last_offset_delta.unsigned_abs()) + 1);
        }
        let appended = self.log.append(batches, self.epoch, now, queue);
        assert_eq!(
            appended.end_offset, first,
            "the log and the producer table assigned different offsets"
        );
        self.cache_batches(appended.first_offset, appended.batches, cx);
        Published {
            first_offset: appended.first_offset,
            log_start_offset: self.log.start(),
            append_time_ms: uses_append_time.then_some(append_time_ms),
            leader_epoch: self.epoch,
            durability: self.durability,
            is_duplicate: false,
        }
    }

    fn duplicate_response(&self, original: BatchMetadata) -> Published {
        Published {
            first_offset: original.first_offset,
            log_start_offset: self.log.start(),
            append_time_ms: None,
            leader_epoch: original.leader_epoch,
            durability: self.durability,
            is_duplicate: true,
        }
    }

    fn cache_batches(&mut self, mut first: Offset, batches: Vec<Bytes>, cx: &mut Context) {
        let mut tail_bytes = 0;
        for bytes in batches {
            let header = BatchHeader::parse(&bytes).expect("an appended batch is invalid");
            let end = first.plus(u64::from(header.last_offset_delta.unsigned_abs()) + 1);
            tail_bytes += bytes.len();
            self.tail.push(first, end, bytes, cx.memory);
            first = end;
        }
        assert_eq!(
            first,
            self.log.end(),
            "the tail cache does not end at the log end offset"
        );
        self.notify_cached(tail_bytes, cx);
    }

    /// Announces the batches that were just appended to the tail cache.
    pub(super) fn notify_cached(&self, bytes: usize, cx: &mut Context) {
        if bytes > 0 {
            let end = self.log.end();
            self.notify(PartitionEvent::Cached { end, bytes }, cx);
        }
    }

    /// Removes the next committed publish that can be acknowledged. Returns `None` on a follower.
    fn next_committed(&mut self) -> Option<PendingPublish> {
        let high_watermark = self.high_watermark();
        let front = self.publishes.front()?;
        let is_leader = !matches!(self.role, Role::Follower(_)) || !holds(Rule::OwnBatch);
        if front.end > high_watermark || !is_leader {
            return None;
        }
        let Some((leader, required)) = self.required_replicas() else {
            return self.publishes.pop_front();
        };
        let replicated = leader.end_replicated_to(required, self.local_match_offset());
        let mut committed = self
            .publishes
            .iter()
            .take_while(|it| it.end <= high_watermark);
        let index =
            committed.position(|it| !it.needs_min_insync() || Some(it.end) <= replicated)?;
        self.publishes.remove(index)
    }

    /// Completes committed publishes and wakes parked fetches.
    pub(super) fn on_high_watermark(&mut self, cx: &mut Context) {
        self.complete_committed(cx);
        self.notify(PartitionEvent::HighWatermark, cx);
    }

    pub(crate) fn complete_committed(&mut self, cx: &mut Context) {
        while let Some(pending) = self.next_committed() {
            pending.complete(self.partition, Ok(()), cx);
        }
        self.clear_waiting_if_idle(cx);
    }

    /// Completes publishes that waited for more replicas than the quorum, and fails them if too few
    /// replicas are in sync.
    pub(super) fn resolve_min_insync_waiters(&mut self, cx: &mut Context) {
        self.complete_committed(cx);
        if self.check_min_insync(cx.env).is_err() {
            let rejection = Rejection::NotEnoughReplicasAfterAppend;
            self.reject_publishes(PendingPublish::needs_min_insync, rejection, cx);
        }
    }

    /// Fails the publishes whose deadline has passed.
    pub(super) fn expire_publishes(&mut self, cx: &mut Context) {
        let (now, pending) = (cx.now, self.publishes.len());
        self.reject_publishes(|it| it.deadline <= now, Rejection::RequestTimedOut, cx);
        cx.counters.publish_timeouts += (pending - self.publishes.len()) as u64;
    }

    /// Fails all pending publishes and deletions, because the replica can no longer commit them.
    pub(super) fn reject_pending(&mut self, rejection: Rejection, cx: &mut Context) {
        self.reject_deletions(rejection, cx);
        self.reject_publishes(|_| true, rejection, cx);
        self.clear_waiting_if_idle(cx);
    }

    fn reject_publishes(
        &mut self,
        matches: impl Fn(&PendingPublish) -> bool,
        rejection: Rejection,
        cx: &mut Context,
    ) {
        for pending in self.publishes.iter().filter(|it| matches(it)) {
            pending.complete(self.partition, Err(rejection), cx);
        }
        self.publishes.retain(|it| !matches(it));
    }

    pub(super) fn clear_waiting_if_idle(&self, cx: &mut Context) {
        if self.publishes.is_empty() && self.deletions.is_empty() {
            cx.scheduler.set_waiting(self.partition, false);
        }
    }
}
