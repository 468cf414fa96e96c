//! Publishes to one partition: sequence checks, the append, and the wait for the commit.
//!
//! Invariant: pending publishes are ordered by end offset. Each completes exactly once, when the
//! high watermark reaches its end offset and `min.insync.replicas` is met, or when the replica can
//! no longer commit it.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Replica, Role};
use crate::batch_validation::VerifiedBatches;
use crate::ids::{Offset, ProducerId};
use crate::limits::{PUBLISHES_WAITING_PER_PARTITION_MAX, STAGED_BYTES_PER_PARTITION_MAX};
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::{Image, TimestampType};
use crate::partition::protocol::leader::LeaderState;
use crate::partition::protocol::mutations::{Rule, holds};
use crate::producer::{BatchMetadata, BatchStart, SequenceCheck};
use crate::rejection::{Rejection, ReplicaCount};
use crate::request::{Durability, Published, RequestId};
use crate::time::{Monotonic, Now};

/// The recipient of a publish's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A client's request.
    Request(RequestId),
    /// A client's request that also waits for `min.insync.replicas`.
    InSyncRequest(RequestId),
    /// The partition's group coordinator, with its append token.
    Coordinator(u64),
}

/// An appended or duplicate publish that is waiting to be committed.
#[derive(Clone, Copy, Debug)]
pub struct PendingPublish {
    /// The offset that the high watermark must reach.
    pub end: Offset,
    /// When the publish was accepted.
    pub accepted_at: Monotonic,
    /// When the publish times out with an unknown outcome.
    pub deadline: Monotonic,
    /// The recipient of the result.
    pub waiter: Waiter,
    /// The producer and first sequence, if the producer is idempotent.
    pub start: Option<BatchStart>,
    /// The response to send on success.
    pub published: Published,
}

impl PendingPublish {
    fn needs_min_insync(&self) -> bool {
        matches!(self.waiter, Waiter::InSyncRequest(_))
    }
}

/// The outcome of an accepted publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The batches were appended.
    Appended {
        /// Bytes added to the tail cache.
        tail_bytes: usize,
    },
    /// The batch is a duplicate. It completes once the original is committed.
    Duplicate,
}

impl Replica {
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
        let has_other_voters = self
            .leader_state()
            .is_some_and(LeaderState::has_other_voters);
        match self.durability {
            Durability::TwoZones if !has_other_voters => ReplicaCount::check(1, 2),
            _ => Ok(()),
        }
    }

    /// Whether a publish is committed but still waits, which only `min.insync.replicas` causes.
    pub fn has_committed_waiting(&self) -> bool {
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
    ///
    /// # Errors
    /// [`Rejection::NotEnoughReplicas`].
    pub fn check_min_insync(&self, image: &Image, now: Monotonic) -> Result<(), Rejection> {
        let Some((leader, required)) = self.required_replicas() else {
            return Ok(());
        };
        let partition = image.partition(self.partition);
        let brokers = leader
            .in_sync_followers(now)
            .filter_map(|follower| image.broker(partition?.replica_of(follower.log_id)?.broker));
        ReplicaCount::check(
            1 + brokers.filter(|broker| !broker.fenced).count(),
            required,
        )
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
    pub fn append_as_leader(
        &mut self,
        batches: VerifiedBatches,
        waiter: Waiter,
        deadline: Monotonic,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> Result<AppendOutcome, Rejection> {
        self.check_appendable()?;
        self.check_durability()?;
        let leader = self.leader_state();
        if leader.is_some_and(|state| state.is_handing_over(now.monotonic)) {
            return Err(Rejection::NotLeader);
        }
        match self.check_sequence(&batches)? {
            Some(original) => {
                let start = batches.start();
                self.wait_for_original(original, start, waiter, deadline, now.monotonic);
                Ok(AppendOutcome::Duplicate)
            }
            None => {
                self.check_capacity(batches.bytes().len())?;
                Ok(self.append(batches, waiter, deadline, now, queue))
            }
        }
    }

    /// Returns the original batch if this is a duplicate. An idempotent producer must send one
    /// batch per publish, so that the result applies to the whole publish.
    fn check_sequence(
        &mut self,
        batches: &VerifiedBatches,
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
                self.unknown_producers += 1;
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

    /// Whether the producer is in the producer table.
    pub fn knows_producer(&self, producer: ProducerId) -> bool {
        self.producers.contains(producer)
    }

    fn append(
        &mut self,
        batches: VerifiedBatches,
        waiter: Waiter,
        deadline: Monotonic,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> AppendOutcome {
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
        let start = batches.start();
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
        let tail_bytes = self.cache_batches(appended.first_offset, appended.batches);
        self.add_pending(PendingPublish {
            end: appended.end_offset,
            accepted_at: now.monotonic,
            deadline,
            waiter,
            start,
            published: Published {
                first_offset: appended.first_offset,
                log_start_offset: self.log.start(),
                append_time_ms: uses_append_time.then_some(append_time_ms),
                leader_epoch: self.epoch,
                durability: self.durability,
                is_duplicate: false,
            },
        });
        AppendOutcome::Appended { tail_bytes }
    }

    fn wait_for_original(
        &mut self,
        original: BatchMetadata,
        start: Option<BatchStart>,
        waiter: Waiter,
        deadline: Monotonic,
        accepted_at: Monotonic,
    ) {
        self.add_pending(PendingPublish {
            end: original.end_offset(),
            accepted_at,
            deadline,
            waiter,
            start,
            published: Published {
                first_offset: original.first_offset,
                log_start_offset: self.log.start(),
                append_time_ms: None,
                leader_epoch: original.leader_epoch,
                durability: self.durability,
                is_duplicate: true,
            },
        });
    }

    fn add_pending(&mut self, publish: PendingPublish) {
        let index = self
            .publishes
            .partition_point(|pending| pending.end <= publish.end);
        self.publishes.insert(index, publish);
    }

    fn cache_batches(&mut self, mut first: Offset, batches: Vec<Bytes>) -> usize {
        let mut tail_bytes = 0;
        for bytes in batches {
            let Ok(header) = corelog_batch::BatchHeader::parse(&bytes) else {
                continue;
            };
            let end = first.plus(u64::from(header.last_offset_delta.unsigned_abs()) + 1);
            tail_bytes += bytes.len();
            self.tail.push(first, end, bytes);
            first = end;
        }
        assert_eq!(
            first,
            self.log.end(),
            "the tail cache does not end at the log end offset"
        );
        tail_bytes
    }

    /// Removes the next committed publish that can be acknowledged. Returns `None` on a follower.
    pub fn next_committed(&mut self) -> Option<PendingPublish> {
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

    /// Removes the publishes whose deadline has passed.
    pub fn take_expired(&mut self, now: Monotonic) -> Vec<PendingPublish> {
        self.take_pending_if(|pending| pending.deadline <= now)
    }

    /// Removes the publishes that wait for `min.insync.replicas`.
    pub fn take_waiting_for_min_insync(&mut self) -> Vec<PendingPublish> {
        self.take_pending_if(PendingPublish::needs_min_insync)
    }

    fn take_pending_if(
        &mut self,
        matches: impl Fn(&PendingPublish) -> bool,
    ) -> Vec<PendingPublish> {
        let taken = self.publishes.iter().copied().filter(&matches).collect();
        self.publishes.retain(|pending| !matches(pending));
        taken
    }

    /// Removes all pending publishes, for a replica that can no longer commit them.
    pub fn take_all_pending(&mut self) -> Vec<PendingPublish> {
        core::mem::take(&mut self.publishes).into()
    }

    /// The number of pending publishes.
    pub fn pending_publishes(&self) -> usize {
        self.publishes.len()
    }
}
