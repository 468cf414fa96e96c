//! The state of a share session (KIP-932): its partitions and its unacknowledged deliveries.
//!
//! A Kafka acknowledgment names only offsets, so the session supplies their lease.
//!
//! Invariants:
//! 1. A session has at most one unacknowledged delivery of an offset, even after its lease has ended. A
//!    late acknowledgment therefore cannot settle a redelivery.
//! 2. While it has such an expired delivery, a session acquires nothing. Once it has no others, it
//!    must be closed, which makes the client discard its late acknowledgments.
//! 3. A session has at most [`PARTITIONS_MAX`] partitions and [`UNACKNOWLEDGED_MAX`] messages.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Range;
use std::rc::Rc;

use corelog_engine::ids::{Offset, PartitionId, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{Holder, LeaseId, Leased, Outcome, Settled, Settlement};
use corelog_engine::time::Monotonic;
use corelog_wire::ShareFetchRequest;

use super::share_fetch::{PartitionKey, requested_partitions};
use super::share_pace::{Pace, Round};

/// Maximum number of partitions in a session.
pub const PARTITIONS_MAX: usize = 10_000;

/// Maximum number of unacknowledged messages in a session.
pub const UNACKNOWLEDGED_MAX: u32 = 16_384;

/// What the messages of a lease have in common.
#[derive(Clone, Debug)]
struct Terms {
    key: PartitionKey,
    log: PartitionId,
    id: LeaseId,
    expires: Monotonic,
    /// Shared by the leases of one fetch.
    round: Rc<Cell<Round>>,
}

/// The unacknowledged messages of a lease that have the same deadline. A partial renewal splits it.
#[derive(Debug)]
struct Lease {
    terms: Terms,
    /// Ascending and without overlap.
    offsets: Vec<Range<u64>>,
}

impl Lease {
    /// Removes the offsets that are within the ascending `ranges`, and passes each part to `removed` with its range.
    fn remove<'a, T>(
        &mut self,
        mut ranges: &'a [(Range<u64>, T)],
        mut removed: impl FnMut(&Terms, Range<u64>, &'a T),
    ) {
        let mut kept = Vec::new();
        for Range { mut start, end } in take(&mut self.offsets) {
            while start < end {
                // The next range is usually near, but a request may have thousands for other leases in between.
                let is_passed = |(range, _): &(Range<u64>, T)| range.end <= start;
                let near = ranges.iter().take(4).position(|next| !is_passed(next));
                ranges = &ranges[near.unwrap_or_else(|| ranges.partition_point(is_passed))..];
                let Some((range, value)) = ranges.first().filter(|(range, _)| range.start < end)
                else {
                    kept.push(start..end);
                    break;
                };
                if start < range.start {
                    kept.push(start..range.start);
                }
                removed(
                    &self.terms,
                    start.max(range.start)..end.min(range.end),
                    value,
                );
                start = range.end;
            }
        }
        self.offsets = kept;
    }
}

/// Consecutive messages of one lease that are out of the session while a request settles them.
#[derive(Clone, Debug)]
pub struct Delivery {
    terms: Terms,
    offsets: Range<u64>,
    /// The new lease duration, if the request renews them.
    renewed_ms: Option<u32>,
}

impl Delivery {
    fn new(terms: &Terms, offsets: Range<u64>, renewed_ms: Option<u32>) -> Self {
        Self {
            terms: terms.clone(),
            offsets,
            renewed_ms,
        }
    }

    /// The source partition.
    pub fn key(&self) -> PartitionKey {
        self.terms.key
    }

    /// The retry log that leased them.
    pub fn log(&self) -> PartitionId {
        self.terms.log
    }

    /// The number of messages.
    pub fn count(&self) -> u32 {
        count(&self.offsets)
    }

    /// Each message as a delivery of its own.
    pub fn split(&self) -> impl Iterator<Item = Self> {
        let offsets = self.offsets.clone();
        offsets.map(|offset| Self::new(&self.terms, offset..offset + 1, self.renewed_ms))
    }

    /// The settlement of exactly this delivery.
    pub fn settlement(&self, outcome: Outcome) -> Settlement {
        Settlement {
            holder: Holder::Receipt(self.terms.id),
            first: Offset(self.offsets.start),
            count: self.count(),
            outcome,
        }
    }

    /// Returns the delivery if the client may acknowledge it again: after a renewal, or after an error that it can retry.
    pub fn after(mut self, result: Result<Settled, Rejection>, now: Monotonic) -> Option<Self> {
        self.terms.expires = match (result, self.renewed_ms) {
            (Ok(_) | Err(Rejection::StaleReceipt | Rejection::MessageLost), None) => return None,
            (Ok(_), Some(lease_ms)) => now.plus_ms(lease_ms.into()),
            (Err(Rejection::StaleReceipt), Some(_)) => now,
            (Err(_), _) => self.terms.expires,
        };
        Some(self)
    }
}

/// The state of one share session.
#[derive(Debug, Default)]
pub struct ShareSession {
    next_epoch: i32,
    partitions: BTreeSet<PartitionKey>,
    /// No list and no lease is empty.
    leases: BTreeMap<PartitionKey, Vec<Lease>>,
    /// The number of messages in `leases`.
    unacknowledged: u32,
    last_delivery: Monotonic,
    pace: Pace,
}

impl ShareSession {
    /// Opens a session with the [`Self::pace`] of the member's previous one.
    pub fn open(mut pace: Pace, now: Monotonic) -> Self {
        if let Some((round, expires)) = pace.abandoned.take()
            && expires <= now
        {
            pace.observe(round, now);
        }
        Self {
            pace,
            ..Self::default()
        }
    }

    /// What the member's next session starts with, if this one ends now.
    pub fn pace(&self) -> Pace {
        let oldest = self.terms().min_by_key(|terms| terms.expires);
        let mut pace = self.pace;
        pace.abandoned = oldest.map(|terms| (terms.round.get(), terms.expires));
        pace
    }

    /// Advances the epoch. Returns `false` if `epoch` is not the expected one.
    pub fn advance(&mut self, epoch: i32) -> bool {
        let is_expected = epoch == self.next_epoch;
        if is_expected {
            self.next_epoch = epoch.checked_add(1).unwrap_or(1);
        }
        is_expected
    }

    /// Adds and removes partitions. Returns `false` if there are too many, and the session must be closed.
    pub fn update_partitions(&mut self, request: &ShareFetchRequest) -> bool {
        self.partitions
            .extend(requested_partitions(&request.topics).map(|(key, _)| key));
        for topic in &request.forgotten_topics_data {
            for index in &topic.partitions {
                self.partitions.remove(&(TopicId(topic.topic_id.0), *index));
            }
        }
        self.partitions.len() <= PARTITIONS_MAX
    }

    /// The partitions to fetch from.
    pub fn partitions(&self) -> &BTreeSet<PartitionKey> {
        &self.partitions
    }

    fn terms(&self) -> impl Iterator<Item = &Terms> {
        self.leases.values().flatten().map(|lease| &lease.terms)
    }

    /// The partitions that have unacknowledged messages.
    pub fn leased_partitions(&self) -> impl Iterator<Item = PartitionKey> {
        self.leases.keys().copied()
    }

    /// The retry log and the leases of each partition that has unacknowledged messages.
    pub fn lease_ids(&self) -> BTreeMap<(PartitionKey, PartitionId), BTreeSet<LeaseId>> {
        let mut leases: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for terms in self.terms() {
            let ids = leases.entry((terms.key, terms.log)).or_default();
            ids.insert(terms.id);
        }
        leases
    }

    /// The source partitions that the client still fetches from and of which it holds a running lease, each with the end of its
    /// last lease.
    pub fn held_partitions(
        &self,
        now: Monotonic,
    ) -> impl Iterator<Item = (PartitionKey, Monotonic)> {
        self.leases.iter().filter_map(move |(key, leases)| {
            let until = leases.iter().map(|lease| lease.terms.expires).max()?;
            (until > now && self.partitions.contains(key)).then_some((*key, until))
        })
    }

    /// An estimate of the session's memory, for half-full tree nodes.
    pub fn memory_bytes(&self) -> usize {
        let leases = self.leases.values().map(|leases| {
            let ranges: usize = leases.iter().map(|lease| lease.offsets.capacity()).sum();
            2 * size_of::<(PartitionKey, Vec<Lease>)>()
                + leases.capacity() * size_of::<Lease>()
                + leases.len() * 2 * size_of::<Round>()
                + ranges * size_of::<Range<u64>>()
        });
        1_024 + 2 * self.partitions.len() * size_of::<PartitionKey>() + leases.sum::<usize>()
    }

    /// The number of messages that the next fetch may acquire.
    pub fn capacity(&self, now: Monotonic) -> u32 {
        if self.terms().any(|terms| terms.expires <= now) {
            return 0;
        }
        let free = UNACKNOWLEDGED_MAX.saturating_sub(self.unacknowledged);
        free.min(self.pace.limit.unwrap_or(free))
    }

    /// Whether only expired deliveries remain (invariant 2).
    pub fn is_expired(&self, now: Monotonic) -> bool {
        !self.leases.is_empty() && self.terms().all(|terms| terms.expires <= now)
    }

    /// Shortens the wait of a fetch while messages are unacknowledged. franz-go fetches ahead and sends
    /// no acknowledgment until that fetch completes, although the next message of a key depends on it.
    /// The wait at most doubles the processing time so far, and leaves time to renew the leases.
    pub fn limit_wait(&self, wait_until: Monotonic, now: Monotonic) -> Monotonic {
        let Some(expires) = self
            .terms()
            .map(|terms| terms.expires)
            .filter(|expiry| *expiry > now)
            .min()
        else {
            return wait_until;
        };
        let wait_ms = now
            .ms_since(self.last_delivery)
            .min(expires.ms_since(now) / 2);
        wait_until.min(now.plus_ms(wait_ms.max(1)))
    }

    /// Records new leases. Returns `false`, and records none, if one repeats an unacknowledged message.
    pub fn deliver(
        &mut self,
        leases: &[(PartitionKey, PartitionId, &Leased)],
        lease_ms: u32,
        now: Monotonic,
    ) -> bool {
        // A reset can make a message available before its lease ends here. The earlier delivery then counts as expired.
        let mut repeated = Vec::new();
        for (key, _, leased) in leases {
            if self.leases.contains_key(key) {
                let ranges = Vec::from_iter(offsets(leased).map(|offsets| (offsets, ())));
                self.remove(*key, &ranges, |terms, offsets, ()| {
                    let mut earlier = Delivery::new(terms, offsets, None);
                    earlier.terms.expires = now;
                    repeated.push(earlier);
                });
            }
        }
        if !repeated.is_empty() {
            self.restore(repeated);
            return false;
        }
        let ranges = leases.iter().flat_map(|(.., leased)| &leased.ranges);
        let round = Rc::new(Cell::new(Round {
            started_at: now,
            lease_ms,
            count: ranges.map(|range| range.count).sum(),
            acknowledged: 0,
        }));
        for &(key, log, leased) in leases {
            if !leased.ranges.is_empty() {
                let terms = Terms {
                    key,
                    log,
                    id: leased.lease,
                    expires: now.plus_ms(lease_ms.into()),
                    round: Rc::clone(&round),
                };
                self.insert(terms, offsets(leased).collect());
                self.last_delivery = now;
            }
        }
        self.check_invariants();
        true
    }

    /// Removes the deliveries within the ascending `ranges`, and returns them in the order of their offsets, in which a run
    /// must be settled. [`Self::restore`] those that remain [after](Delivery::after) their settlement before the next call to
    /// [`Self::deliver`].
    pub fn take<'a>(
        &mut self,
        key: PartitionKey,
        ranges: &'a [(Range<u64>, Outcome)],
        now: Monotonic,
    ) -> Vec<(Delivery, &'a Outcome)> {
        let mut taken = Vec::with_capacity(ranges.len().min(self.unacknowledged as usize));
        self.remove(key, ranges, |terms, offsets, outcome| {
            let renewed_ms = match outcome {
                Outcome::Extend(lease_ms) => Some(*lease_ms),
                _ => None,
            };
            taken.push((Delivery::new(terms, offsets, renewed_ms), outcome));
        });
        // The pace changes before the settlement, because the same request may acquire records.
        for lease in taken.chunk_by(|(a, _), (b, _)| Rc::ptr_eq(&a.terms.round, &b.terms.round)) {
            let shared = &lease[0].0.terms.round;
            let mut round = shared.get();
            let remaining = round.count - round.acknowledged;
            let count: u32 = lease.iter().map(|(delivery, _)| delivery.count()).sum();
            round.acknowledged += count.min(remaining);
            shared.set(round);
            let is_late = lease.iter().any(|(taken, _)| taken.terms.expires <= now);
            if is_late || (1..=count).contains(&remaining) {
                self.pace.observe(round, now);
            }
        }
        taken.sort_by_key(|(delivery, _)| delivery.offsets.start);
        taken
    }

    /// Puts deliveries back that the client may acknowledge again.
    pub fn restore(&mut self, mut deliveries: Vec<Delivery>) {
        let lease = |Delivery { terms, .. }: &Delivery| (terms.log, terms.id, terms.expires);
        deliveries.sort_by_key(|delivery| (lease(delivery), delivery.offsets.start));
        for parts in deliveries.chunk_by(|a, b| lease(a) == lease(b)) {
            let offsets = parts.iter().map(|part| part.offsets.clone());
            self.insert(parts[0].terms.clone(), offsets.collect());
        }
        self.check_invariants();
    }

    fn insert(&mut self, terms: Terms, offsets: Vec<Range<u64>>) {
        self.unacknowledged += offsets.iter().map(count).sum::<u32>();
        let leases = self.leases.entry(terms.key).or_default();
        leases.push(Lease { terms, offsets });
    }

    /// Applies [`Lease::remove`] to the leases of a partition.
    fn remove<'a, T>(
        &mut self,
        key: PartitionKey,
        ranges: &'a [(Range<u64>, T)],
        mut removed: impl FnMut(&Terms, Range<u64>, &'a T),
    ) {
        let (Some(leases), Some((first, _)), Some((last, _))) =
            (self.leases.get_mut(&key), ranges.first(), ranges.last())
        else {
            return;
        };
        leases.retain_mut(|lease| {
            let held = lease.offsets[0].start..lease.offsets[lease.offsets.len() - 1].end;
            if held.start < last.end && first.start < held.end {
                lease.remove(ranges, |terms, offsets, value| {
                    self.unacknowledged -= count(&offsets);
                    removed(terms, offsets, value);
                });
            }
            !lease.offsets.is_empty()
        });
        if leases.is_empty() {
            self.leases.remove(&key);
        }
    }

    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let mut total = 0;
        for leases in self.leases.values() {
            let mut ranges = Vec::from_iter(leases.iter().flat_map(|lease| &lease.offsets));
            ranges.sort_by_key(|range| range.start);
            for [earlier, later] in ranges.array_windows() {
                assert!(
                    earlier.end <= later.start,
                    "invariant 1: {earlier:?} overlaps {later:?}"
                );
            }
            total += ranges.into_iter().map(count).sum::<u32>();
        }
        assert_eq!(total, self.unacknowledged);
    }
}

fn offsets(leased: &Leased) -> impl Iterator<Item = Range<u64>> {
    let ranges = leased.ranges.iter();
    ranges.map(|range| range.first.get()..range.first.get().saturating_add(range.count.into()))
}

fn count(offsets: &Range<u64>) -> u32 {
    (offsets.end - offsets.start) as u32
}
