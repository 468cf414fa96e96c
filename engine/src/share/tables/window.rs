//! The messages that are about to be delivered, are leased, or have just failed. Each has a row, whatever the order of its topic.
//!
//! The rows that are leased on the same terms share a *grant*. An extension of some of them moves those to a new grant.
//!
//! Invariants:
//! 1. An ordered row is in one queue of its key, a leased one belongs to its grant, and an unordered one that is pending is ready.
//! 2. `counts` equals its recomputed value.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::hint::black_box;
use core::iter::from_fn;
use core::ops::Range;

use corelog_base::paged_map::PagedMap;
use hashbrown::HashMap;

use super::entry::{FailedDelivery, KeyHash, Lease, Origin, Phase, Row};
use super::offsets::Offsets;
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::time::Monotonic;

/// The estimated memory of a key, of a grant, and of the references to a row.
const KEY_BYTES: usize = 160;
const GRANT_BYTES: usize = 240;
const REFERENCE_BYTES: usize = 24;

/// The classes of rows: all, those whose content is only in the source, the pending ones with and without an order, and the ready ones.
const ALL: usize = 0;
const UNPARKED: usize = 1;
const QUEUED: usize = 2;
const UNORDERED: usize = 3;
const READY: usize = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Status {
    /// It waits for an earlier message of its key.
    #[default]
    Waiting,
    /// It can be leased in this turn.
    Ready(u64),
    /// It belongs to this grant.
    Leased(u64),
    Failed,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    row: Row,
    status: Status,
    /// Whether this is not the first delivery.
    is_repeated: bool,
}

impl Slot {
    fn is_pending(&self) -> bool {
        matches!(self.status, Status::Waiting | Status::Ready(_))
    }

    fn classes(&self) -> [bool; 5] {
        let is_ready = matches!(self.status, Status::Ready(_));
        let is_ordered = self.row.key.is_ordered();
        [
            true,
            !self.row.is_parked(),
            self.is_pending() && is_ordered,
            is_ready && !is_ordered,
            is_ready,
        ]
    }
}

/// The ascending offsets of one key.
#[derive(Debug, Default)]
struct Queues {
    pending: VecDeque<u64>,
    /// Leased or failed.
    outstanding: VecDeque<u64>,
}

#[derive(Debug)]
struct Grant {
    lease: Lease,
    /// Includes the rows that have left the grant.
    offsets: Vec<u64>,
    rows: usize,
}

#[derive(Debug)]
pub struct Window {
    slots: PagedMap<Slot, 5>,
    keys: HashMap<KeyHash, Queues, ahash::RandomState>,
    /// The turn and the offset of each ordered row that is ready, and of some that were.
    turns: VecDeque<(u64, u64)>,
    /// The turns of ordered rows are even, and those of unordered ones odd.
    last_turn: u64,
    grants: BTreeMap<u64, Grant>,
    deadlines: BTreeSet<(Monotonic, u64)>,
    /// The failures of the messages without a copy, and of those with one.
    failures: [BTreeMap<u64, FailedDelivery>; 2],
    pub counts: WindowCounts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowCounts {
    /// Messages without a parked copy.
    pub messages: u64,
    pub bytes: u64,
    /// Deliveries of parked copies.
    pub parked: u64,
    /// Those of them that are not first deliveries.
    pub repeated: u64,
    /// Those of them that are first deliveries of delayed messages.
    pub delayed: u64,
    /// Ordered messages that are pending.
    pub queued: u64,
    pub ready: u64,
    pub ready_bytes: u64,
    pub leased: u64,
    pub failed: u64,
    /// Outstanding messages that follow another of their key.
    pub followers: u64,
    /// The memory of the failures and of the offsets in grants.
    extra_bytes: usize,
}

impl WindowCounts {
    /// Adds a row if `sign` is 1, and subtracts it if `sign` is -1.
    fn add(&mut self, slot: &Slot, sign: i64) {
        let add = |sum: &mut u64, amount: u32| {
            *sum = sum.wrapping_add_signed(sign * i64::from(amount));
        };
        let row = &slot.row;
        match slot.status {
            Status::Waiting => {}
            Status::Ready(_) => {
                add(&mut self.ready, 1);
                add(&mut self.ready_bytes, row.bytes);
            }
            Status::Leased(_) => add(&mut self.leased, 1),
            Status::Failed => add(&mut self.failed, 1),
        }
        let is_queued = slot.is_pending() && row.key.is_ordered();
        add(&mut self.queued, is_queued.into());
        if row.is_parked() {
            add(&mut self.parked, 1);
            add(&mut self.repeated, slot.is_repeated.into());
            add(&mut self.delayed, (row.origin == Origin::Delayed).into());
        } else {
            add(&mut self.messages, 1);
            add(&mut self.bytes, row.bytes);
        }
    }
}

impl Default for Window {
    fn default() -> Self {
        Self {
            slots: PagedMap::default(),
            // Fixed seeds are safe because keys are hashed with a secret.
            keys: HashMap::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4)),
            turns: VecDeque::new(),
            last_turn: 0,
            grants: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            failures: Default::default(),
            counts: WindowCounts::default(),
        }
    }
}

impl Window {
    pub fn memory_bytes(&self) -> usize {
        self.slots.memory_bytes()
            + self.keys.len() * KEY_BYTES
            + self.grants.len() * GRANT_BYTES
            + self.counts.queued as usize * REFERENCE_BYTES
            + self.counts.extra_bytes
    }

    pub fn get(&self, offset: u64) -> Option<Row> {
        self.slots.get(offset).map(|slot| slot.row)
    }

    /// The row at `offset` and its lease, if it is leased.
    pub fn leased_at(&self, offset: u64) -> Option<(Row, &Lease)> {
        let slot = self.slots.get(offset)?;
        match slot.status {
            Status::Leased(grant) => Some((slot.row, &self.grants[&grant].lease)),
            _ => None,
        }
    }

    pub fn failure_at(&self, offset: u64) -> Option<&FailedDelivery> {
        self.failures.iter().find_map(|failed| failed.get(&offset))
    }

    pub fn is_pending(&self, offset: u64) -> bool {
        self.slots.get(offset).is_some_and(Slot::is_pending)
    }

    /// The phase of a row that exists.
    pub fn phase(&self, offset: u64) -> Phase {
        match (self.leased_at(offset), self.failure_at(offset)) {
            (Some((_, lease)), _) => Phase::Leased(*lease),
            (_, Some(delivery)) => Phase::Failed(Box::new(delivery.clone())),
            _ => Phase::Pending,
        }
    }

    fn class(&self, class: usize, from: u64) -> impl Iterator<Item = (u64, Row)> {
        let slots = self.slots.iter(class, from);
        slots.map(|(offset, slot)| (offset, slot.row))
    }

    pub fn rows_from(&self, offset: u64) -> impl Iterator<Item = (u64, Row)> {
        self.class(ALL, offset)
    }

    /// The rows whose content is only in the source.
    pub fn unparked(&self) -> impl Iterator<Item = (u64, Row)> {
        self.class(UNPARKED, 0)
    }

    /// The first ordered message at or after `offset` that is pending.
    pub fn next_queued(&self, offset: u64) -> Option<u64> {
        self.class(QUEUED, offset).next().map(|(next, _)| next)
    }

    pub fn end(&self) -> u64 {
        self.slots.last_key().map_or(0, |last| last + 1)
    }

    pub fn overlaps(&self, offsets: &Range<u64>) -> bool {
        let next = self.rows_from(offsets.start).next();
        next.is_some_and(|(offset, _)| offset < offsets.end)
    }

    /// The rows that can be leased, in delivery order. Keys take turns, because offset order would let the backlog of one
    /// starve the others. Unordered messages are in offset order.
    pub fn ready(&self) -> impl Iterator<Item = (u64, Row)> {
        let turns = self.turns.iter();
        let ordered = turns.filter_map(|&(turn, offset)| {
            let slot = self.slots.get(offset)?;
            (slot.status == Status::Ready(turn)).then_some((turn, offset, slot.row))
        });
        let mut ordered = ordered.peekable();
        let mut unordered = self.slots.iter(UNORDERED, 0).peekable();
        from_fn(move || {
            let next_turn = ordered.peek().map_or(u64::MAX, |next| next.0);
            let is_earlier =
                |slot: &Slot| matches!(slot.status, Status::Ready(turn) if turn < next_turn);
            match unordered.next_if(|(_, slot)| is_earlier(slot)) {
                Some((offset, slot)) => Some((offset, slot.row)),
                None => ordered.next().map(|(_, offset, row)| (offset, row)),
            }
        })
    }

    /// The same rows in offset order.
    pub fn oldest_ready(&self) -> impl Iterator<Item = (u64, Row)> {
        self.class(READY, 0)
    }

    /// Reads the queues of these keys and their next rows. Payloads keep evicting them from the CPU's caches, and the misses of a
    /// short loop overlap, unlike those of the changes that follow.
    pub fn prefetch(&self, keys: impl Iterator<Item = KeyHash>) {
        let keys = Vec::from_iter(keys.filter(|key| key.is_ordered()));
        let queues = Vec::from_iter(keys.iter().filter_map(|key| self.keys.get(key)));
        let fronts = queues
            .iter()
            .flat_map(|queues| [queues.pending.front(), queues.outstanding.front()]);
        let offsets = Vec::from_iter(fronts.flatten().copied());
        black_box(
            offsets
                .iter()
                .filter(|offset| self.is_pending(**offset))
                .count(),
        );
    }

    pub fn is_ready(&self, offset: u64) -> bool {
        let slot = self.slots.get(offset);
        slot.is_some_and(|slot| matches!(slot.status, Status::Ready(_)))
    }

    /// The terms of the leased rows, by deadline.
    pub fn leases(&self) -> impl Iterator<Item = &Lease> {
        let deadlines = self.deadlines.iter();
        deadlines.map(|(_, grant)| &self.grants[grant].lease)
    }

    /// The leases that are selected, each with the rows that have its terms.
    pub fn grants(&self, is_selected: impl Fn(&Lease) -> bool) -> Vec<(Lease, Offsets)> {
        let selected = self
            .grants
            .iter()
            .filter(|(_, grant)| is_selected(&grant.lease));
        let with_rows = selected.map(|(id, grant)| {
            let status = |offset: &u64| self.slots.get(*offset).map(|slot| slot.status);
            let mut offsets = grant.offsets.clone();
            offsets.retain(|offset| status(offset) == Some(Status::Leased(*id)));
            offsets.sort_unstable();
            offsets.dedup();
            (grant.lease, offsets.into_iter().collect())
        });
        with_rows.collect()
    }

    /// The ascending offsets of the rows whose lease `is_selected`.
    pub fn leased_offsets(&self, is_selected: impl Fn(&Lease) -> bool) -> Vec<u64> {
        let grants = self.grants(is_selected);
        let mut offsets = Vec::from_iter(grants.iter().flat_map(|(_, offsets)| offsets.iter()));
        offsets.sort_unstable();
        offsets
    }

    /// The failures of the messages that have a copy, or of those that have none.
    pub fn failed(&self, is_parked: bool) -> &BTreeMap<u64, FailedDelivery> {
        &self.failures[usize::from(is_parked)]
    }

    /// The offsets of the pending messages of `key`, from `offset`.
    pub fn queue(&self, key: KeyHash, offset: u64) -> impl ExactSizeIterator<Item = u64> {
        tail(self.keys.get(&key).map(|queues| &queues.pending), offset)
    }

    /// The same for the leased and failed messages.
    pub fn outstanding(&self, key: KeyHash, offset: u64) -> impl Iterator<Item = u64> {
        tail(
            self.keys.get(&key).map(|queues| &queues.outstanding),
            offset,
        )
    }

    /// The newest outstanding message of `key` below `offset`.
    pub fn predecessor(&self, key: KeyHash, offset: u64) -> Option<u64> {
        let queue = &self.keys.get(&key)?.outstanding;
        let index = queue.partition_point(|earlier| *earlier < offset);
        Some(queue[index.checked_sub(1)?])
    }

    /// The oldest pending message of `key`, unless one is outstanding.
    pub fn head(&self, key: KeyHash) -> Option<u64> {
        let queues = self.keys.get(&key)?;
        let oldest = queues.pending.front().copied();
        oldest.filter(|_| queues.outstanding.is_empty())
    }

    /// The ordered keys, in an order on which no decision may depend.
    pub fn keys(&self) -> impl Iterator<Item = KeyHash> {
        self.keys.keys().copied()
    }

    /// Adds or replaces a row. An ordered one then waits for [`Self::set_ready`], unless it is unchanged.
    pub(super) fn put(&mut self, offset: u64, row: Row, phase: &Phase) {
        let old = self.slots.get(offset).filter(|slot| slot.row == row);
        let (status, attempt) = match (phase, old.map(|slot| slot.status)) {
            // A snapshot writes rows again, which must keep their turns and their grants.
            (Phase::Pending, Some(Status::Waiting | Status::Ready(_))) => return,
            (Phase::Leased(lease), Some(Status::Leased(id)))
                if self.grants[&id].lease == *lease =>
            {
                return;
            }
            (Phase::Pending, _) if row.key.is_ordered() => (Status::Waiting, 0),
            (Phase::Pending, _) => (Status::Ready(self.last_turn + 1), 0),
            (Phase::Leased(lease), _) => (Status::Leased(self.join(lease, offset)), lease.attempt),
            (Phase::Failed(delivery), _) => (Status::Failed, delivery.lease.attempt),
        };
        let slot = Slot {
            row,
            status,
            is_repeated: attempt > 1,
        };
        let is_pending = slot.is_pending();
        self.counts.add(&slot, 1);
        if row.key.is_ordered() {
            let queues = self.keys.entry(row.key).or_default();
            self.counts.followers += u64::from(!is_pending && !queues.outstanding.is_empty());
            let queue = if is_pending {
                &mut queues.pending
            } else {
                &mut queues.outstanding
            };
            match queue.back() {
                Some(last) if *last > offset => {
                    queue.insert(queue.partition_point(|earlier| *earlier < offset), offset)
                }
                _ => queue.push_back(offset),
            }
        }
        if let Some(old) = self.slots.set(offset, slot, slot.classes()) {
            self.release(offset, &old);
        }
        if let Phase::Failed(delivery) = phase {
            self.counts.extra_bytes += failure_bytes(delivery);
            self.failures[usize::from(row.is_parked())].insert(offset, (**delivery).clone());
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if let Some(old) = self.slots.set(offset, Slot::default(), [false; 5]) {
            self.release(offset, &old);
        }
    }

    /// Adds a row to the latest grant if that has the same terms, and otherwise to a new one.
    fn join(&mut self, lease: &Lease, offset: u64) -> u64 {
        let id = match self.grants.last_key_value() {
            Some((id, grant)) if grant.lease == *lease => *id,
            latest => latest.map_or(0, |(id, _)| id + 1),
        };
        let grant = self.grants.entry(id).or_insert_with(|| {
            self.deadlines.insert((lease.deadline, id));
            Grant {
                lease: *lease,
                offsets: Vec::new(),
                rows: 0,
            }
        });
        grant.offsets.push(offset);
        grant.rows += 1;
        self.counts.extra_bytes += REFERENCE_BYTES;
        id
    }

    /// Removes the references to a row that has been replaced or removed.
    fn release(&mut self, offset: u64, old: &Slot) {
        self.counts.add(old, -1);
        match old.status {
            Status::Waiting | Status::Ready(_) => {}
            Status::Leased(id) => {
                let grant = self.grants.get_mut(&id).expect("a leased row has no grant");
                grant.rows -= 1;
                if grant.rows == 0 {
                    self.counts.extra_bytes -= grant.offsets.len() * REFERENCE_BYTES;
                    self.deadlines.remove(&(grant.lease.deadline, id));
                    self.grants.remove(&id);
                }
            }
            Status::Failed => {
                let delivery = self.failures[usize::from(old.row.is_parked())].remove(&offset);
                self.counts.extra_bytes -= delivery.as_ref().map_or(0, failure_bytes);
            }
        }
        if !old.row.key.is_ordered() {
            return;
        }
        let queues = self.keys.get_mut(&old.row.key).expect("a row has no key");
        let is_pending = old.is_pending();
        let queue = if is_pending {
            &mut queues.pending
        } else {
            &mut queues.outstanding
        };
        if queue.pop_front_if(|first| *first == offset).is_none() {
            queue.remove(queue.binary_search(&offset).expect("a row is not queued"));
        }
        self.counts.followers -= u64::from(!is_pending && !queue.is_empty());
        if queues.pending.is_empty() && queues.outstanding.is_empty() {
            self.keys.remove(&old.row.key);
        }
    }

    /// Gives the pending row of the ordered `key` at `offset` the next turn, or takes its turn away.
    pub(super) fn set_ready(&mut self, key: KeyHash, offset: u64, is_ready: bool) {
        let Some(&slot) = self.slots.get(offset).filter(|slot| slot.row.key == key) else {
            return;
        };
        let status = match slot.status {
            Status::Waiting if is_ready => {
                self.last_turn += 2;
                self.turns.push_back((self.last_turn, offset));
                Status::Ready(self.last_turn)
            }
            Status::Ready(_) if !is_ready => Status::Waiting,
            _ => return,
        };
        let changed = Slot { status, ..slot };
        self.counts.add(&slot, -1);
        self.counts.add(&changed, 1);
        self.slots.set(offset, changed, changed.classes());
    }

    /// Drops the turns that have ended, and returns memory that a backlog has left.
    pub(super) fn tidy(&mut self) {
        let has_ended = |(turn, offset): &mut (u64, u64)| {
            let slot = self.slots.get(*offset);
            slot.is_none_or(|slot| slot.status != Status::Ready(*turn))
        };
        while self.turns.pop_front_if(has_ended).is_some() {}
        if self.turns.len() as u64 > 2 * self.counts.ready + 64 {
            self.turns.retain_mut(|entry| !has_ended(entry));
        }
        if self.keys.capacity() > 8 * self.keys.len() + 64 {
            self.keys.shrink_to(2 * self.keys.len());
            self.turns.shrink_to(2 * self.turns.len());
        }
    }

    /// Gives every lease its full duration, because the previous leader's clock is unknown.
    pub(super) fn restart_leases(&mut self, now: Monotonic) {
        self.deadlines.clear();
        for (id, Grant { lease, .. }) in &mut self.grants {
            lease.deadline = now.plus_ms(lease.duration_ms.into());
            self.deadlines.insert((lease.deadline, *id));
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.slots.check_invariants(checker);
        let mut counts = WindowCounts {
            extra_bytes: self.counts.extra_bytes,
            ..WindowCounts::default()
        };
        for (offset, slot) in self.slots.iter(ALL, 0) {
            checker.count(1);
            counts.add(slot, 1);
            let key = slot.row.key;
            let is_indexed = match slot.status {
                _ if !key.is_ordered() => slot.status != Status::Waiting,
                Status::Waiting | Status::Ready(_) => {
                    self.queue(key, offset).next() == Some(offset)
                }
                _ => self.outstanding(key, offset).next() == Some(offset),
            };
            invariant!(1, is_indexed, "{slot:?} at offset {offset} is not indexed");
            counts.followers +=
                u64::from(!slot.is_pending() && self.predecessor(key, offset).is_some());
        }
        invariant_eq!(2, self.counts, counts);
        invariant_eq!(1, self.ready().count() as u64, counts.ready);
        let granted: usize = self.grants.values().map(|grant| grant.rows).sum();
        invariant_eq!(1, granted as u64, counts.leased);
    }
}

fn tail(queue: Option<&VecDeque<u64>>, from: u64) -> impl ExactSizeIterator<Item = u64> {
    let rest = queue.map(|queue| queue.range(queue.partition_point(|offset| *offset < from)..));
    rest.unwrap_or_default().copied()
}

fn failure_bytes(delivery: &FailedDelivery) -> usize {
    2 * size_of::<FailedDelivery>() + delivery.failure.error.len()
}
