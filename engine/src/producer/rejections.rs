//! Tracks rejected batches so that later batches of the same producer cannot overtake them.
//!
//! A partition accepts any sequence from an unknown producer, because it may have evicted the
//! producer's state. A producer has several batches in flight. If the first is rejected for a
//! transient reason, such as a missing leader or a full queue, the second could be accepted and
//! stored ahead of it. The component that rejects a batch therefore records it and rejects later
//! batches as out of order, so the producer resends them in order.
//!
//! librdkafka responds to an out-of-order error by raising its epoch, after which a resent batch is no
//! longer recognized as a duplicate. A leader change must not cause that, so the batches in flight
//! behind one that was *redirected* with [`Rejection::NotLeader`] are redirected too.
//!
//! Only retriable errors are recorded, because after any other error the producer continues without
//! the batch. The state is local to the process, and the earlier batch may have gone to another
//! broker. In a cluster, an unknown producer that does not start at sequence zero is therefore
//! rejected once. Kafka clients resend their oldest unacknowledged batch first, so a batch that
//! arrives again has no predecessor.
//!
//! Requiring sequence zero, as Kafka does for an empty partition (KAFKA-15591), would stop the
//! producers that have expired or whose topic was recreated: librdkafka treats that error as fatal.
//!
//! Invariants:
//! 1. The number of entries never exceeds the capacity. At capacity, the oldest rejection is
//!    evicted, except those that await a resend. While all of them do, no entry is added.
//! 2. A producer that abandons a batch is blocked for at most [`REJECTION_TTL_MS`]. A conforming
//!    producer bumps its epoch in that case, which unblocks it immediately.

use alloc::collections::BTreeMap;
use core::num::NonZeroU32;

use corelog_batch::BatchHeader;

use super::{batch_producer, sequence_range};
use crate::ids::{Producer, ProducerEpoch, ProducerId, Sequence};
use crate::limits::REJECTED_BATCHES_PER_CONNECTION_MAX;
use crate::rejection::{Rejection, SequenceGap};
use crate::time::Monotonic;

/// How long a rejected batch is tracked, in milliseconds. Equals the default `delivery.timeout.ms`
/// of Kafka producers.
pub const REJECTION_TTL_MS: u64 = 120_000;

/// How long a batch that must be resent is protected from eviction, in milliseconds. Producers that
/// take turns could otherwise evict each other's entries forever.
const RESEND_WAIT_MS: u64 = 5_000;

/// How long after a redirect the producer's later batches count as in flight behind it, in milliseconds. After that, the
/// producer may have abandoned the redirected batch, and must learn of the gap.
const REDIRECT_MS: u64 = 5_000;

/// Sequences wrap, so half of the sequence space counts as ahead of a given sequence and half as
/// behind it.
const HALF_SEQUENCE_SPACE: u32 = 1 << 30;

/// The producer and base sequence of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchStart {
    /// The producer id and epoch.
    pub producer: Producer,
    /// The sequence of the first record.
    pub sequence: Sequence,
}

impl BatchStart {
    /// Returns `None` for a batch without a producer id.
    #[inline]
    pub fn from_header(header: &BatchHeader) -> Option<Self> {
        let producer = batch_producer(header)?;
        let (sequence, _) = sequence_range(header);
        Some(Self { producer, sequence })
    }

    /// The error for this batch if it is out of order. See [`SequenceGap::expected`].
    pub fn out_of_order(self, expected: Option<Sequence>) -> Rejection {
        Rejection::OutOfOrderSequence(Some(SequenceGap {
            producer: self.producer,
            actual: self.sequence,
            expected,
        }))
    }
}

#[derive(Clone, Copy, Debug)]
struct RejectedBatch {
    epoch: ProducerEpoch,
    /// The earliest rejected sequence.
    sequence: Sequence,
    rejected_at: Monotonic,
    protected_until: Monotonic,
    /// Until when later batches are redirected.
    redirects_until: Monotonic,
}

/// The earliest rejected batch of each producer and partition. `P` is the caller's partition key.
#[derive(Debug)]
pub struct RejectedBatches<P> {
    entries: BTreeMap<(P, ProducerId), RejectedBatch>,
    count_max: usize,
}

impl<P: Ord + Clone> RejectedBatches<P> {
    /// Creates a tracker for at most `count_max` pairs of producer and partition.
    pub fn new(count_max: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            count_max,
        }
    }

    /// Whether no rejection is tracked, which is the common case.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Records a rejected batch. Only the producer's earliest batch is kept, with the time of its
    /// latest rejection. Later batches do not extend its expiry, because the producer may have
    /// abandoned it.
    pub fn record(&mut self, partition: P, start: BatchStart, now: Monotonic) {
        let key = (partition, start.producer.id);
        let existing = self.entries.get(&key);
        let is_new = existing.is_none();
        let protected_until = existing.map(|existing| existing.protected_until);
        let keep_existing = existing.is_some_and(|existing| {
            !existing.is_expired(now)
                && (existing.epoch > start.producer.epoch
                    || existing.epoch == start.producer.epoch && existing.is_before(start.sequence))
        });
        if keep_existing {
            return;
        }
        if is_new && self.entries.len() >= self.count_max {
            self.evict(now);
            if self.entries.len() >= self.count_max {
                return;
            }
        }
        let rejected = RejectedBatch {
            epoch: start.producer.epoch,
            sequence: start.sequence,
            rejected_at: now,
            protected_until: protected_until.unwrap_or_default(),
            redirects_until: Monotonic::default(),
        };
        self.entries.insert(key, rejected);
    }

    /// Like [`Self::record`], for a batch that was rejected with [`Rejection::NotLeader`].
    pub fn record_redirect(&mut self, partition: P, start: BatchStart, now: Monotonic) {
        self.record(partition.clone(), start, now);
        if let Some(rejected) = self.entries.get_mut(&(partition, start.producer.id)) {
            rejected.redirects_until = now.plus_ms(REDIRECT_MS);
        }
    }

    /// Whether this batch is probably in flight behind one that was redirected.
    pub fn follows_redirect(&self, partition: P, start: BatchStart, now: Monotonic) -> bool {
        let rejected = self.entries.get(&(partition.clone(), start.producer.id));
        rejected.is_some_and(|rejected| now < rejected.redirects_until)
            && self.has_earlier(partition, start, now)
    }

    /// Records a batch that is accepted only when it [is resent](Self::is_resent). Other rejections
    /// are not protected from eviction, because producers that keep failing would occupy every entry.
    pub fn await_resend(&mut self, partition: P, start: BatchStart, now: Monotonic) {
        self.record(partition.clone(), start, now);
        if let Some(rejected) = self.entries.get_mut(&(partition, start.producer.id)) {
            rejected.protected_until = now.plus_ms(RESEND_WAIT_MS);
        }
    }

    /// Whether an earlier batch of the same producer was rejected and has not been accepted since.
    pub fn has_earlier(&self, partition: P, start: BatchStart, now: Monotonic) -> bool {
        let rejected = self.entries.get(&(partition, start.producer.id));
        rejected.is_some_and(|rejected| {
            !rejected.is_expired(now)
                && rejected.epoch == start.producer.epoch
                && rejected.is_before(start.sequence)
        })
    }

    /// Whether this batch is the producer's earliest rejected one.
    pub fn is_resent(&self, partition: P, start: BatchStart, now: Monotonic) -> bool {
        let rejected = self.entries.get(&(partition, start.producer.id));
        rejected.is_some_and(|rejected| {
            !rejected.is_expired(now)
                && rejected.epoch == start.producer.epoch
                && rejected.sequence == start.sequence
        })
    }

    /// Removes a producer's entry after a batch that was not blocked has been accepted.
    pub fn remove(&mut self, partition: P, producer: ProducerId) {
        self.entries.remove(&(partition, producer));
    }

    fn evict(&mut self, now: Monotonic) {
        self.entries.retain(|_, rejected| !rejected.is_expired(now));
        let oldest = self
            .entries
            .iter()
            .filter(|(_, rejected)| rejected.protected_until <= now)
            .min_by_key(|(_, rejected)| rejected.rejected_at);
        if let Some(key) = oldest.map(|(key, _)| key.clone())
            && self.entries.len() >= self.count_max
        {
            self.entries.remove(&key);
        }
    }
}

impl RejectedBatch {
    fn is_expired(&self, now: Monotonic) -> bool {
        self.rejected_at.plus_ms(REJECTION_TTL_MS) <= now
    }

    fn is_before(&self, sequence: Sequence) -> bool {
        (1..HALF_SEQUENCE_SPACE).contains(&self.sequence.distance_to(sequence))
    }
}

/// Preserves producer order when a connection rejects a batch before it reaches the owning core,
/// which therefore cannot record it. `P` identifies a partition as the client named it, because
/// the topic may be unknown. The key is built lazily, so the common case does not clone a name.
#[derive(Debug)]
pub struct ConnectionOrder<P>(RejectedBatches<P>);

impl<P: Ord + Clone> Default for ConnectionOrder<P> {
    fn default() -> Self {
        Self(RejectedBatches::new(REJECTED_BATCHES_PER_CONNECTION_MAX))
    }
}

/// A batch between [`ConnectionOrder::begin`] and [`ConnectionOrder::finish`].
#[derive(Clone, Copy, Debug)]
pub struct Submission {
    start: Option<BatchStart>,
    /// The number of its sequences, unless it has none or they are invalid.
    count: Option<NonZeroU32>,
    received_at: Monotonic,
    /// The value for [`crate::partition::operation::Publish::follows_rejected`].
    pub follows_rejected: bool,
}

impl Submission {
    /// Whether the batch has a producer id.
    #[inline]
    pub fn is_idempotent(&self) -> bool {
        self.start.is_some()
    }

    /// The first sequence of the batch, and the number of its sequences.
    #[inline]
    pub fn sequences(&self) -> Option<(BatchStart, NonZeroU32)> {
        self.start.zip(self.count)
    }
}

impl<P: Ord + Clone> ConnectionOrder<P> {
    /// Looks up the first batch in `records`. It need not be validated, because a forged header
    /// affects only this connection.
    pub fn begin(
        &self,
        partition: impl FnOnce() -> P,
        records: &[u8],
        now: Monotonic,
    ) -> Submission {
        let header = BatchHeader::parse(records).ok();
        let start = header.as_ref().and_then(BatchStart::from_header);
        let has_earlier = |start| self.0.has_earlier(partition(), start, now);
        let count = header
            .filter(|header| header.base_sequence >= 0)
            .and_then(|header| NonZeroU32::new(u32::try_from(header.record_count).ok()?));
        Submission {
            start,
            count,
            received_at: now,
            follows_rejected: !self.0.is_empty() && start.is_some_and(has_earlier),
        }
    }

    /// Records that the batch was rejected or, if `rejection` is `None`, sent to the owning core.
    pub fn finish(
        &mut self,
        partition: impl FnOnce() -> P,
        submission: Submission,
        rejection: Option<Rejection>,
    ) {
        match (submission.start, rejection) {
            (Some(start), Some(rejection)) if rejection.is_retriable() => {
                self.0.record(partition(), start, submission.received_at);
            }
            (Some(start), None) if !self.0.is_empty() && !submission.follows_rejected => {
                self.0.remove(partition(), start.producer.id);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Monotonic = Monotonic(0);

    fn start(id: u64, epoch: u16, sequence: u32) -> BatchStart {
        BatchStart {
            producer: Producer {
                id: ProducerId(id),
                epoch: ProducerEpoch(epoch),
            },
            sequence: Sequence(sequence),
        }
    }

    #[test]
    fn earliest_rejected_batch_blocks_later_batches() {
        let mut rejected = RejectedBatches::new(8);
        rejected.record('p', start(7, 0, 5), NOW);
        rejected.record('p', start(7, 0, 3), NOW);
        rejected.record('p', start(7, 0, 9), NOW);
        assert!(rejected.has_earlier('p', start(7, 0, 4), NOW));
        assert!(!rejected.has_earlier('p', start(7, 0, 3), NOW));
        assert!(!rejected.has_earlier('q', start(7, 0, 4), NOW));
        assert!(!rejected.has_earlier('p', start(8, 0, 4), NOW));
        rejected.remove('p', ProducerId(7));
        assert!(rejected.is_empty());
    }

    #[test]
    fn connection_flags_batches_until_the_rejected_one_is_resent() {
        let mut order = ConnectionOrder::default();
        for (sequence, rejection, is_flagged) in [
            (0, Some(Rejection::InvalidRecord), false),
            (1, Some(Rejection::Overloaded), false),
            (2, None, true),
            (3, None, true),
            (1, None, false),
            (2, None, false),
        ] {
            let records = crate::producer::tests::encoded_header(7, 0, sequence, 1);
            let submission = order.begin(|| 'p', &records, NOW);
            assert_eq!(submission.follows_rejected, is_flagged, "{sequence}");
            order.finish(|| 'p', submission, rejection);
        }
    }

    #[test]
    fn sequences_wrap() {
        let mut rejected = RejectedBatches::new(8);
        rejected.record('p', start(7, 0, i32::MAX as u32), NOW);
        assert!(rejected.has_earlier('p', start(7, 0, 0), NOW));
        assert!(!rejected.has_earlier('p', start(7, 0, i32::MAX as u32 - 1), NOW));
    }

    #[test]
    fn new_epoch_or_expiry_unblocks_producer() {
        let mut rejected = RejectedBatches::new(8);
        rejected.record('p', start(7, 0, 3), NOW);
        assert!(!rejected.has_earlier('p', start(7, 1, 4), NOW));
        let late = NOW.plus_ms(REJECTION_TTL_MS);
        assert!(!rejected.has_earlier('p', start(7, 0, 4), late));
        // A rejection in an older epoch does not affect a newer epoch.
        rejected.record('p', start(7, 1, 6), NOW);
        rejected.record('p', start(7, 0, 1), NOW);
        assert!(!rejected.has_earlier('p', start(7, 1, 6), NOW));
        assert!(rejected.has_earlier('p', start(7, 1, 7), NOW));
    }

    #[test]
    fn later_batches_do_not_extend_expiry() {
        let mut rejected = RejectedBatches::new(8);
        rejected.record('p', start(7, 0, 3), NOW);
        rejected.record('p', start(7, 0, 4), NOW.plus_ms(REJECTION_TTL_MS - 1));
        assert!(!rejected.has_earlier('p', start(7, 0, 5), NOW.plus_ms(REJECTION_TTL_MS)));
        // An expired entry is replaced when a later batch is rejected.
        rejected.record('p', start(7, 0, 500), NOW.plus_ms(2 * REJECTION_TTL_MS));
        assert!(!rejected.has_earlier('p', start(7, 0, 500), NOW.plus_ms(2 * REJECTION_TTL_MS)));
    }

    #[test]
    fn producers_beyond_the_capacity_are_admitted_in_turn() {
        let mut rejected = RejectedBatches::new(2);
        let mut waiting = alloc::vec::Vec::from_iter((0..5).map(|id| start(id, 0, 9)));
        for round in 0..4 {
            let now = NOW.plus_ms(100 * round);
            waiting.retain(|batch| {
                let is_admitted = rejected.is_resent('p', *batch, now);
                if is_admitted {
                    rejected.remove('p', batch.producer.id);
                } else {
                    rejected.await_resend('p', *batch, now);
                }
                !is_admitted
            });
        }
        assert_eq!(waiting, []);
    }

    #[test]
    fn producers_that_keep_failing_do_not_block_a_resend() {
        let mut rejected = RejectedBatches::new(2);
        let first = start(7, 0, 9);
        for id in 0..4 {
            rejected.record('q', start(id, 0, 0), NOW);
        }
        rejected.await_resend('p', first, NOW);
        rejected.record('p', first, NOW);
        let later = NOW.plus_ms(100);
        for id in 0..4 {
            rejected.record('q', start(id, 0, 0), later);
        }
        assert!(rejected.is_resent('p', first, later));
    }

    #[test]
    fn oldest_entry_is_evicted_at_capacity() {
        let mut rejected = RejectedBatches::new(2);
        for id in 0..3 {
            rejected.record('p', start(id, 0, 0), NOW.plus_ms(id));
        }
        let blocked: alloc::vec::Vec<bool> = (0..3)
            .map(|id| rejected.has_earlier('p', start(id, 0, 1), NOW.plus_ms(3)))
            .collect();
        assert_eq!(blocked, [false, true, true]);
    }
}
