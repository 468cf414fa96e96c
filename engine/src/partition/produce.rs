//! Publishes to one partition: sequence checks, the append, and the wait for the commit.
//!
//! Invariants:
//! 1. Pending publishes are ordered by end offset. Each completes exactly once, when the high watermark reaches
//!    its end offset and `min.insync.replicas` is met, or when the replica can no longer commit it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::leader::LeaderState;
use super::store::Store;
use super::{PartitionEvent, Role};
use crate::batch_validation::VerifiedBatches;
use crate::context::{Acknowledgment, Context, Environment};
use crate::ids::{Offset, PartitionId, RequestId, TopicId};
use crate::invariants::{Checker, invariant};
use crate::limits::{PUBLISHES_WAITING_PER_PARTITION_MAX, STAGED_BYTES_PER_PARTITION_MAX};
use crate::metadata::{Durability, TimestampType, TopicSettings};
use crate::mutations::{Rule, holds};
use crate::partition::operation::{Published, StageTimes};
use crate::producer::{BatchMetadata, BatchStart, RepeatedRecord, SequenceCheck};
use crate::rejection::{Rejection, ReplicaCount};
use crate::time::Monotonic;

/// The recipient of a publish's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A client's request.
    Request(RequestId),
    /// A client's request that also waits for `min.insync.replicas`.
    InSyncRequest(RequestId),
    /// The host of an internal log, which also waits for `min.insync.replicas`.
    StateLog,
}

/// An appended or duplicate publish that is waiting to be committed.
#[derive(Debug)]
pub(super) struct PendingPublish {
    /// The offset that the high watermark must reach.
    end: Offset,
    /// When the publish was accepted.
    accepted_at: Monotonic,
    /// When it became durable on this replica.
    durable_at: Option<Monotonic>,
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
        matches!(self.waiter, Waiter::InSyncRequest(_) | Waiter::StateLog)
    }

    fn acknowledgment(&self, now: Monotonic) -> Published {
        let durable_at = self.durable_at.unwrap_or(now);
        let stages = StageTimes {
            collection_us: 0,
            disk_us: StageTimes::elapsed_us(self.accepted_at, durable_at),
            replication_us: StageTimes::elapsed_us(durable_at, now),
        };
        Published {
            stages,
            ..self.published.clone()
        }
    }

    fn complete(&self, partition: PartitionId, outcome: Result<(), Rejection>, cx: &mut Context) {
        // The producer may have later batches in flight, and they must not overtake the retry of this one.
        if let (Some(start), Err(rejection)) = (self.start, outcome) {
            let event = PartitionEvent::BatchFailed(start, rejection);
            cx.scheduler.notify(partition, event);
        }
        match self.waiter {
            Waiter::Request(id) | Waiter::InSyncRequest(id) => {
                let response = match outcome {
                    Ok(()) => {
                        cx.copies.on_committed(self.accepted_at, cx.now);
                        Ok(Acknowledgment::Published(self.acknowledgment(cx.now)))
                    }
                    // Other replicas may still commit the batch.
                    Err(Rejection::NotLeader) => Err(Rejection::NotEnoughReplicasAfterAppend),
                    Err(rejection) => Err(rejection),
                };
                cx.acknowledge(id, response);
            }
            Waiter::StateLog => cx.scheduler.notify(
                partition,
                PartitionEvent::StateLogAppend(outcome.map(|()| self.end)),
            ),
        }
    }
}

/// The pending publishes of a replica, and the topic settings that apply to them.
#[derive(Debug)]
pub(super) struct Publishes {
    pending: VecDeque<PendingPublish>,
    timestamp_type: TimestampType,
    durability: Durability,
    min_insync: usize,
    mirror_source: Option<TopicId>,
}

impl Publishes {
    pub fn new(settings: &TopicSettings) -> Self {
        Self {
            pending: VecDeque::new(),
            timestamp_type: settings.timestamp_type,
            durability: settings.durability,
            min_insync: settings.min_insync_replicas(),
            mirror_source: settings.mirror_source(),
        }
    }

    pub fn mirror_source(&self) -> Option<TopicId> {
        self.mirror_source
    }

    /// Applies changed topic settings.
    pub fn configure(&mut self, settings: &TopicSettings) {
        let pending = core::mem::take(&mut self.pending);
        *self = Self::new(settings);
        self.pending = pending;
    }

    pub fn durability(&self) -> Durability {
        self.durability
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Checks that an acknowledgment would meet the topic's durability. After recovery with a
    /// single voter it would not, until another voter has caught up.
    pub fn check_durability(&self, role: &Role) -> Result<(), Rejection> {
        match self.durability {
            Durability::TwoBrokers | Durability::TwoZones if !role.leads_other_voters() => {
                ReplicaCount::check(1, 2)
            }
            _ => Ok(()),
        }
    }

    /// Whether a publish is committed but still waits. Between steps, only `min.insync.replicas` causes that.
    pub fn has_committed_waiting(&self, store: &Store) -> bool {
        self.pending
            .front()
            .is_some_and(|publish| publish.end <= store.high_watermark())
    }

    /// The number of replicas that `min.insync.replicas` requires, if a commit requires fewer.
    fn required_replicas<'a>(&self, role: &'a Role) -> Option<(&'a LeaderState, usize)> {
        let leader = role.leader()?;
        Some((leader, leader.required_above_quorum(self.min_insync)?))
    }

    /// Checks `min.insync.replicas`. Replicas on fenced brokers are not in sync.
    #[inline]
    pub fn check_min_insync(
        &self,
        store: &Store,
        role: &Role,
        env: &Environment,
    ) -> Result<(), Rejection> {
        let Some((leader, required)) = self.required_replicas(role) else {
            return Ok(());
        };
        let in_sync = leader.in_sync_followers(env);
        let live = in_sync.filter_map(|follower| store.live_broker_of(follower.log_id, env));
        ReplicaCount::check(1 + live.count(), required)
    }

    /// Appends `batches` without the `repeated` records unless they are a duplicate, and queues the response.
    pub fn accept(
        &mut self,
        store: &mut Store,
        mut batches: VerifiedBatches,
        repeated: Vec<RepeatedRecord>,
        waiter: Waiter,
        deadline: Monotonic,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        let start = batches.start();
        let original = check_sequence(store, &batches, cx)?;
        // An idempotent producer needs its sequences in the log, even if none of the records is new.
        let is_repetition = start.is_none() && repeated.len() as u64 == batches.record_count();
        let is_full = self.pending.len() >= PUBLISHES_WAITING_PER_PARTITION_MAX;
        let (first_offset, end, append_time_ms) = match (original, repeated.first()) {
            // The producer has retried after a timeout or a lost response. The original may not be committed yet, so
            // the retry waits for the same offset.
            (Some(original), _) => {
                cx.counters.duplicate_publishes += 1;
                (original.first_offset, original.end_offset(), None)
            }
            _ if is_full => return Err(Rejection::Overloaded),
            // The same holds for repeated messages. Those of a source are below its cutover offset, which is committed.
            (None, Some(first)) if is_repetition => {
                let own = repeated
                    .iter()
                    .filter(|record| record.partition == store.partition.partition);
                let end = own.map(|record| record.offset.plus(1)).max();
                (first.offset, end.unwrap_or(Offset::ZERO), None)
            }
            (None, _) => {
                let staged = store.log.staged_bytes() + batches.bytes().len() as u64;
                if staged > STAGED_BYTES_PER_PARTITION_MAX as u64 {
                    return Err(Rejection::Overloaded);
                }
                if !repeated.is_empty() {
                    batches = batches.without(&repeated)?;
                }
                let (offsets, append_time_ms) = store.append(batches, self.timestamp_type, cx);
                (offsets.start, offsets.end, append_time_ms)
            }
        };
        if original.is_none() {
            cx.counters.duplicate_messages += repeated.len() as u64;
        }
        let published = Published {
            first_offset,
            log_start_offset: store.log_start(),
            append_time_ms,
            leader_epoch: original.map_or(store.epoch, |original| original.leader_epoch),
            durability: self.durability,
            is_duplicate: original.is_some(),
            stages: Default::default(),
            repeated,
        };
        let pending = PendingPublish {
            end,
            accepted_at: cx.now,
            durable_at: (end <= store.log.durable_end()).then_some(cx.now),
            deadline,
            waiter,
            start,
            published,
        };
        // A duplicate ends where its original does, which can be before the publishes that are already waiting.
        if self.pending.back().is_none_or(|last| last.end <= end) {
            self.pending.push_back(pending);
        } else {
            let index = self.pending.partition_point(|publish| publish.end <= end);
            self.pending.insert(index, pending);
        }
        Ok(())
    }

    /// Notes the time for the publishes that a write up to `end` has made durable.
    pub fn on_durable(&mut self, end: Offset, now: Monotonic) {
        let durable = self.pending.partition_point(|publish| publish.end <= end);
        let newest_first = self.pending.range_mut(..durable).rev();
        for publish in newest_first.take_while(|publish| publish.durable_at.is_none()) {
            publish.durable_at = Some(now);
        }
    }

    /// Completes the committed publishes that can be acknowledged. Does nothing on a follower.
    pub fn complete(&mut self, store: &Store, role: &Role, cx: &mut Context) {
        if role.follower().is_some() && holds(Rule::OwnBatch) {
            return;
        }
        let end = store.high_watermark();
        let replicated = match self.required_replicas(role) {
            Some((leader, voters)) => leader.end_replicated_to(voters, store.local_match_offset()),
            None => Some(end),
        };
        let mut index = 0;
        while let Some(pending) = self.pending.get(index).filter(|publish| publish.end <= end) {
            // A later publish with `acks=1` must not wait behind one that needs a lagging follower.
            if pending.needs_min_insync() && replicated.is_none_or(|up_to| pending.end > up_to) {
                index += 1;
            } else {
                pending.complete(store.partition, Ok(()), cx);
                match index {
                    0 => self.pending.pop_front(),
                    _ => self.pending.remove(index),
                };
            }
        }
    }

    /// Fails the publishes that wait for more replicas than the quorum, if too few are in sync.
    pub fn enforce_min_insync(&mut self, store: &Store, role: &Role, cx: &mut Context) {
        if self.check_min_insync(store, role, cx.env).is_err() {
            let rejection = Rejection::NotEnoughReplicasAfterAppend;
            self.reject(store, PendingPublish::needs_min_insync, rejection, cx);
        }
    }

    /// Fails the publishes whose deadline has passed.
    pub fn expire(&mut self, store: &Store, cx: &mut Context) {
        let now = cx.now;
        let pending = self.pending.len();
        let is_expired = |publish: &PendingPublish| publish.deadline <= now;
        self.reject(store, is_expired, Rejection::RequestTimedOut, cx);
        cx.counters.publish_timeouts += (pending - self.pending.len()) as u64;
    }

    pub fn reject(
        &mut self,
        store: &Store,
        matches: impl Fn(&PendingPublish) -> bool,
        rejection: Rejection,
        cx: &mut Context,
    ) {
        for pending in self.pending.iter().filter(|publish| matches(publish)) {
            pending.complete(store.partition, Err(rejection), cx);
        }
        self.pending.retain(|publish| !matches(publish));
    }

    pub fn check_invariants(&self, role: &Role, checker: &mut Checker) {
        let ends = checker.walk(&self.pending).map(|publish| publish.end);
        invariant!(
            1,
            ends.is_sorted(),
            "the pending publishes are {:?}",
            self.pending
        );
        invariant!(
            1,
            self.is_empty() || role.follower().is_none(),
            "a follower has {} pending publishes",
            self.pending.len()
        );
    }
}

/// Returns the original batch if this is a duplicate. An idempotent producer must send one
/// batch per publish, so that the result applies to the whole publish.
fn check_sequence(
    store: &Store,
    batches: &VerifiedBatches,
    cx: &mut Context,
) -> Result<Option<BatchMetadata>, Rejection> {
    let [only] = batches.batches() else {
        let anonymous = |header| store.producers().check(header) == SequenceCheck::NoProducerId;
        let is_valid = batches
            .batches()
            .iter()
            .all(|batch| anonymous(&batch.header));
        return is_valid.then_some(None).ok_or(Rejection::InvalidRecord);
    };
    match store.producers().check(&only.header) {
        SequenceCheck::NoProducerId | SequenceCheck::Next => Ok(None),
        SequenceCheck::UnknownProducer => {
            cx.counters.unknown_producers += 1;
            Ok(None)
        }
        SequenceCheck::Duplicate(original) => Ok(Some(original)),
        // The original is somewhere below this offset and may not be committed yet.
        SequenceCheck::OldDuplicate { below } if below > store.high_watermark() => {
            Err(Rejection::OffsetNotAvailable)
        }
        SequenceCheck::OldDuplicate { .. } => Err(Rejection::DuplicateSequence),
        // A truncation has made the producer's next sequence unknown, so accepting the batch could store it twice.
        SequenceCheck::SequenceLost => Err(Rejection::UnknownProducer),
        SequenceCheck::Gap | SequenceCheck::Fenced => {
            Err(store.producers().sequence_error(&only.header))
        }
    }
}
