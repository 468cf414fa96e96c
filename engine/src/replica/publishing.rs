//! Publishes of one partition: from the producer table to the wait for the watermark.
//!
//! Invariant: waiting publishes stand in order of their end; each is answered once, when the watermark passes
//! its own end and `min.insync.replicas` is met, or when the replica can no longer keep that promise.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Replica, Role};
use crate::identity::{Offset, ProducerId};
use crate::limits::{PUBLISHES_WAITING_PER_PARTITION_MAX, STAGED_BYTES_PER_PARTITION_MAX};
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::{Image, TimestampType};
use crate::producer::{BatchStart, RememberedBatch, Verdict};
use crate::publish::VerifiedBatches;
use crate::rejection::Rejection;
use crate::replication::leading::Leading;
use crate::replication::rules::{Rule, holds};
use crate::request::{Durability, Published, RequestId};
use crate::time::{Monotonic, Now};

/// Who hears of a publish's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A client's request.
    Request(RequestId),
    /// A client's request that also waits for `min.insync.replicas`.
    InSyncRequest(RequestId),
    /// The group coordinator of this partition, which gave this token.
    Coordinator(u64),
}

/// A publish that is appended, or a repeat of one, and not committed yet.
#[derive(Clone, Copy, Debug)]
pub struct WaitingPublish {
    /// The watermark must reach this.
    pub end: Offset,
    /// When it was taken.
    pub taken_at: Monotonic,
    /// Then the outcome is unknown to the asker.
    pub deadline: Monotonic,
    /// Who waits.
    pub waiter: Waiter,
    /// The batch, if its producer says who it is.
    pub start: Option<BatchStart>,
    /// The answer.
    pub published: Published,
}

impl WaitingPublish {
    fn needs_min_insync(&self) -> bool {
        matches!(self.waiter, Waiter::InSyncRequest(_))
    }
}

/// What becomes of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placed {
    /// Appended; this many bytes went to the tail.
    Appended {
        /// Bytes put into the tail.
        tail_bytes: usize,
    },
    /// A repeat that waits for its original to be committed, or of one that is.
    Repeat,
}

impl Replica {
    fn check_appendable(&self) -> Result<(), Rejection> {
        match self.log.phase() {
            LogPhase::Ready if self.is_fenced() => Err(Rejection::NotLeader),
            LogPhase::Ready => Ok(()),
            LogPhase::Failed | LogPhase::Corrupt => Err(Rejection::StorageError),
            LogPhase::Removed => Err(Rejection::UnknownTopicOrPartition),
            LogPhase::Recovering | LogPhase::Cutting | LogPhase::Stopping | LogPhase::Stopped => {
                Err(Rejection::NotLeader)
            }
        }
    }

    /// Whether an acknowledgement would mean what the topic promises. Where a partition was recovered with a single
    /// voter it would not, until another one has caught up.
    fn check_contract(&self) -> Result<(), Rejection> {
        let is_shared = self.leading().is_some_and(Leading::has_other_voters);
        match self.durability {
            Durability::TwoZones if !is_shared => Err(Rejection::NotEnoughReplicas),
            _ => Ok(()),
        }
    }

    /// Whether a publish is committed but still waits, which only `min.insync.replicas` causes.
    pub fn has_committed_waiting(&self) -> bool {
        self.publishes
            .front()
            .is_some_and(|it| it.end <= self.watermark())
    }

    /// The number of replicas that `min.insync.replicas` requires, if a commit requires fewer.
    fn required_replicas(&self) -> Option<(&Leading, usize)> {
        let leading = self.leading()?;
        Some((leading, leading.required_above_quorum(self.min_insync)?))
    }

    /// Whether enough replicas are in sync for `min.insync.replicas`. Replicas on fenced brokers are not.
    pub fn has_min_insync(&self, image: &Image, now: Monotonic) -> bool {
        let Some((leading, required)) = self.required_replicas() else {
            return true;
        };
        let partition = image.partition(self.partition);
        let brokers = leading
            .current_followers(now)
            .filter_map(|follower| image.broker(partition?.replica_of(follower.log_id)?.broker));
        1 + brokers.filter(|broker| !broker.fenced).count() >= required
    }

    /// The leader of an epoch appends only as long as that is its own promised epoch.
    fn is_fenced(&self) -> bool {
        let is_bound = self.log.promised() > self.epoch && holds(Rule::BoundLeader);
        is_bound || self.log.epoch() > Some(self.epoch)
    }

    fn check_room(&self, bytes: usize) -> Result<(), Rejection> {
        let staged = self.log.staged_bytes() + bytes as u64;
        let full = staged > STAGED_BYTES_PER_PARTITION_MAX as u64
            || self.publishes.len() >= PUBLISHES_WAITING_PER_PARTITION_MAX;
        if full {
            Err(Rejection::Overloaded)
        } else {
            Ok(())
        }
    }

    /// Appends `batches`, or recognizes them as a repeat; `waiter` is answered when the watermark
    /// passes them.
    ///
    /// # Errors
    /// The refusal; nothing has changed then.
    pub fn place(
        &mut self,
        batches: VerifiedBatches,
        waiter: Waiter,
        deadline: Monotonic,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> Result<Placed, Rejection> {
        self.check_appendable()?;
        self.check_contract()?;
        let leading = self.leading();
        if leading.is_some_and(|own| own.is_handing_over(now.monotonic)) {
            return Err(Rejection::NotLeader);
        }
        match self.judge(&batches)? {
            Some(original) => {
                let start = batches.start();
                self.wait_for_original(original, start, waiter, deadline, now.monotonic);
                Ok(Placed::Repeat)
            }
            None => {
                self.check_room(batches.bytes().len())?;
                Ok(self.append(batches, waiter, deadline, now, queue))
            }
        }
    }

    /// `Some`: a repeat of this. A producer's batches come one in each publish, so that a refusal
    /// or a repeat concerns the whole of it.
    fn judge(&mut self, batches: &VerifiedBatches) -> Result<Option<RememberedBatch>, Rejection> {
        let [only] = batches.batches() else {
            let anonymous = |header| self.producers.check(header) == Verdict::Anonymous;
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
            Verdict::Anonymous | Verdict::Next => Ok(None),
            Verdict::Unknown => {
                self.unknown_producers += 1;
                Ok(None)
            }
            Verdict::Repeat(original) => Ok(Some(original)),
            // It lies below this offset, and may still be lost with it.
            Verdict::OldRepeat { below } if below > self.watermark() => {
                Err(Rejection::OffsetNotAvailable)
            }
            Verdict::OldRepeat { .. } => Err(Rejection::DuplicateSequence),
            Verdict::SequenceLost => Err(Rejection::UnknownProducer),
            Verdict::Gap => Err(Rejection::OutOfOrderSequence),
            Verdict::Fenced => Err(Rejection::InvalidProducerEpoch),
        }
    }

    /// Whether the table knows the producer of this batch.
    pub fn knows_producer(&self, producer: ProducerId) -> bool {
        self.producers.knows(producer)
    }

    fn append(
        &mut self,
        batches: VerifiedBatches,
        waiter: Waiter,
        deadline: Monotonic,
        now: Now,
        queue: &mut DiskQueue<'_>,
    ) -> Placed {
        if self.log.epoch() != Some(self.epoch) {
            self.log.begin_epoch(self.epoch, queue);
        }
        let append_time_ms = self.log.last_append_ms().max(now.wall.0);
        let stamped = self.timestamp_type == TimestampType::LogAppendTime;
        let batches = if stamped {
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
            "the log counts its offsets otherwise"
        );
        let tail_bytes = self.remember_tail(appended.first_offset, appended.batches);
        self.wait(WaitingPublish {
            end: appended.end_offset,
            taken_at: now.monotonic,
            deadline,
            waiter,
            start,
            published: Published {
                first_offset: appended.first_offset,
                log_start: self.log.start(),
                append_time_ms: stamped.then_some(append_time_ms),
                leader_epoch: self.epoch,
                durability: self.durability,
                repeat: false,
            },
        });
        Placed::Appended { tail_bytes }
    }

    fn wait_for_original(
        &mut self,
        original: RememberedBatch,
        start: Option<BatchStart>,
        waiter: Waiter,
        deadline: Monotonic,
        taken_at: Monotonic,
    ) {
        self.wait(WaitingPublish {
            end: original.end_offset(),
            taken_at,
            deadline,
            waiter,
            start,
            published: Published {
                first_offset: original.first_offset,
                log_start: self.log.start(),
                append_time_ms: None,
                leader_epoch: original.leader_epoch,
                durability: self.durability,
                repeat: true,
            },
        });
    }

    fn wait(&mut self, publish: WaitingPublish) {
        let place = self
            .publishes
            .partition_point(|waiting| waiting.end <= publish.end);
        self.publishes.insert(place, publish);
    }

    fn remember_tail(&mut self, mut first: Offset, batches: Vec<Bytes>) -> usize {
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
            "the tail does not end where the log ends"
        );
        tail_bytes
    }

    /// The next publish whose wait is over because the watermark has passed it, on the leader in office.
    pub fn next_committed(&mut self) -> Option<WaitingPublish> {
        let watermark = self.watermark();
        let front = self.publishes.front()?;
        let is_in_office = !matches!(self.role, Role::Following(_)) || !holds(Rule::OwnBatch);
        if front.end > watermark || !is_in_office {
            return None;
        }
        let Some((leading, required)) = self.required_replicas() else {
            return self.publishes.pop_front();
        };
        let replicated = leading.end_held_by(required, self.own_end());
        let mut committed = self.publishes.iter().take_while(|it| it.end <= watermark);
        let index =
            committed.position(|it| !it.needs_min_insync() || Some(it.end) <= replicated)?;
        self.publishes.remove(index)
    }

    /// Takes out the publishes whose deadline has passed.
    pub fn take_overdue(&mut self, now: Monotonic) -> Vec<WaitingPublish> {
        self.take_waiting_if(|waiting| waiting.deadline <= now)
    }

    /// Removes the publishes that wait for `min.insync.replicas`.
    pub fn take_waiting_for_min_insync(&mut self) -> Vec<WaitingPublish> {
        self.take_waiting_if(WaitingPublish::needs_min_insync)
    }

    fn take_waiting_if(
        &mut self,
        matches: impl Fn(&WaitingPublish) -> bool,
    ) -> Vec<WaitingPublish> {
        let taken = self.publishes.iter().copied().filter(&matches).collect();
        self.publishes.retain(|waiting| !matches(waiting));
        taken
    }

    /// Takes out every waiting publish: the replica can no longer keep its promise.
    pub fn take_all_waiting(&mut self) -> Vec<WaitingPublish> {
        core::mem::take(&mut self.publishes).into()
    }

    /// How many publishes wait.
    pub fn waiting(&self) -> usize {
        self.publishes.len()
    }
}
