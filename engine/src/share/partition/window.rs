//! The messages that are about to be delivered, are leased, or have just failed.
//!
//! Invariants:
//! 1. Runs do not overlap.
//! 2. Every index entry refers to the first offset of a run, and only pending runs are ready.
//! 3. `counts` equals its recomputed value.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use super::entry::{FailedDelivery, KeyHash, Lease, Phase, Run};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::time::Monotonic;

/// The estimated memory of a run and its index entries.
const RUN_BYTES: usize = 300;

/// Where the content of a message is read from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Source,
    RetryLog,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LeasedRun<'a> {
    pub first: u64,
    pub run: &'a Run,
    pub lease: Lease,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FailedRun<'a> {
    pub first: u64,
    pub run: &'a Run,
    pub delivery: &'a FailedDelivery,
}

#[derive(Debug)]
struct Slot {
    run: Run,
    /// The position in [`Window::ready`], if the run can be leased.
    position: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// The runs by their first offset.
    runs: BTreeMap<u64, Slot>,
    /// The position and the first offset of each run that can be leased.
    ready: BTreeSet<(u64, u64)>,
    last_position: u64,
    deadlines: BTreeSet<(Monotonic, u64)>,
    failed_parked: BTreeSet<u64>,
    failed_unparked: BTreeSet<u64>,
    unparked: BTreeSet<u64>,
    /// The pending messages that are ordered.
    pending: BTreeSet<u64>,
    /// The same messages by key.
    queues: BTreeSet<(KeyHash, u64)>,
    /// The leased or failed messages of each key.
    outstanding: BTreeSet<(KeyHash, u64)>,
    counts: WindowCounts,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WindowCounts {
    /// Messages without a parked copy.
    pub messages: u64,
    pub bytes: u64,
    /// Deliveries of parked copies.
    pub parked: u64,
    /// Those of them that are not first deliveries.
    pub repeated: u64,
    /// Those of them that are first deliveries of delayed messages.
    pub delayed: u64,
    pub ready: u64,
    pub ready_bytes: u64,
    pub leased: u64,
    pub failed: u64,
    failure_bytes: u64,
}

impl Window {
    pub fn counts(&self) -> &WindowCounts {
        &self.counts
    }

    pub fn memory_bytes(&self) -> usize {
        self.runs.len() * RUN_BYTES + self.counts.failure_bytes as usize
    }

    /// The run that contains `offset`, and its first offset.
    pub fn find(&self, offset: u64) -> Option<(u64, &Run)> {
        // An ordered message is a run of its own, and an exact lookup is cheaper than a range.
        if let Some(Slot { run, .. }) = self.runs.get(&offset) {
            return Some((offset, run));
        }
        let (&first, Slot { run, .. }) = self.runs.range(..=offset).next_back()?;
        (offset < run.end(first)).then_some((first, run))
    }

    /// The first run that starts at or after `offset`.
    pub fn next(&self, offset: u64) -> Option<(u64, &Run)> {
        let (&first, Slot { run, .. }) = self.runs.range(offset..).next()?;
        Some((first, run))
    }

    /// The first run whose content is only in the source.
    pub fn first_unparked(&self) -> Option<(u64, &Run)> {
        self.find(*self.unparked.first()?)
    }

    /// The end offset of the last run.
    pub fn end(&self) -> u64 {
        self.runs
            .last_key_value()
            .map_or(0, |(first, Slot { run, .. })| run.end(*first))
    }

    /// The number of messages below `offset` that have no parked copy.
    pub fn messages_below(&self, offset: u64) -> u64 {
        let runs = self
            .unparked
            .range(..offset)
            .filter_map(|first| self.find(*first));
        runs.map(|(first, run)| run.end(first).min(offset) - first)
            .sum()
    }

    /// The first offset of the last run that overlaps `range`.
    pub fn overlap(&self, range: &Range<u64>) -> Option<u64> {
        let (&first, Slot { run, .. }) = self.runs.range(..range.end).next_back()?;
        (run.end(first) > range.start).then_some(first)
    }

    /// The runs that can be leased, in delivery order.
    pub fn ready(&self) -> impl DoubleEndedIterator<Item = (u64, &Run)> {
        self.ready.iter().filter_map(|(_, first)| self.find(*first))
    }

    pub fn is_ready(&self, first: u64) -> bool {
        let slot = self.runs.get(&first);
        slot.is_some_and(|slot| slot.position.is_some())
    }

    /// The key of the message at `offset`, or [`KeyHash::UNORDERED`] if there is none.
    pub fn key_at(&self, offset: u64) -> KeyHash {
        self.find(offset)
            .map_or(KeyHash::UNORDERED, |(_, run)| run.key)
    }

    /// The first ordered message at or after `offset` that is pending.
    pub fn next_pending(&self, offset: u64) -> Option<u64> {
        self.pending.range(offset..).next().copied()
    }

    /// The number of ordered messages that are pending.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The leased runs, by deadline.
    pub fn leased(&self) -> impl Iterator<Item = LeasedRun<'_>> {
        let deadlines = self.deadlines.iter();
        deadlines.filter_map(|(_, first)| self.leased_at(*first))
    }

    /// The run that contains `offset`, if it is leased.
    pub fn leased_at(&self, offset: u64) -> Option<LeasedRun<'_>> {
        let (first, run) = self.find(offset)?;
        match run.phase {
            Phase::Leased(lease) => Some(LeasedRun { first, run, lease }),
            _ => None,
        }
    }

    /// The failed runs that have their content in `origin`, by offset.
    pub fn failed(&self, origin: Origin) -> impl Iterator<Item = FailedRun<'_>> {
        let offsets = match origin {
            Origin::Source => &self.failed_unparked,
            Origin::RetryLog => &self.failed_parked,
        };
        let runs = offsets.iter().filter_map(|offset| self.find(*offset));
        runs.filter_map(|(first, run)| match &run.phase {
            Phase::Failed(delivery) => Some(FailedRun {
                first,
                run,
                delivery,
            }),
            _ => None,
        })
    }

    /// Whether a failed message at these offsets has its content only in the source.
    pub fn has_failed_without_copy(&self, offsets: &Range<u64>) -> bool {
        if offsets.is_empty() {
            return false;
        }
        let start = self
            .find(offsets.start)
            .map_or(offsets.start, |(first, _)| first);
        let mut failed = self.failed_unparked.range(start..offsets.end);
        failed.next().is_some()
    }

    /// The offsets of the pending messages of `key`.
    pub fn queue(&self, key: KeyHash) -> impl Iterator<Item = u64> {
        self.queues
            .range((key, 0)..=(key, u64::MAX))
            .map(|(_, offset)| *offset)
    }

    /// Like [`Self::queue`], for the messages after `offset`.
    pub fn queue_after(&self, key: KeyHash, offset: u64) -> impl Iterator<Item = u64> {
        self.queues
            .range((key, offset + 1)..=(key, u64::MAX))
            .map(|(_, later)| *later)
    }

    /// The leased messages of `key` at or after `offset`.
    pub fn leased_from(&self, key: KeyHash, offset: u64) -> impl Iterator<Item = LeasedRun<'_>> {
        let offsets = self.outstanding.range((key, offset)..=(key, u64::MAX));
        offsets.filter_map(|(_, first)| self.leased_at(*first))
    }

    /// The offset of the oldest leased or failed message of `key`.
    pub fn outstanding(&self, key: KeyHash) -> Option<u64> {
        let mut offsets = self.outstanding.range((key, 0)..=(key, u64::MAX));
        offsets.next().map(|(_, offset)| *offset)
    }

    /// The lowest key above `after`.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let indexes = [&self.queues, &self.outstanding].into_iter();
        let rows = indexes.filter_map(|index| index.range((after, u64::MAX)..).next());
        rows.map(|(key, _)| *key).min()
    }

    pub fn put(&mut self, first: u64, run: Run) {
        let old = self.take(first);
        let position = match run.phase {
            Phase::Pending => old.as_ref().and_then(|slot| slot.position),
            _ => None,
        };
        self.remove_rest(first..run.end(first), old);
        self.insert(first, run, position);
    }

    /// Removes offsets, and splits the runs at both ends.
    pub fn remove(&mut self, range: Range<u64>) {
        let old = self.take(range.start);
        self.remove_rest(range, old);
    }

    /// Continues a removal after the run that starts at `range.start`, if there was one, has been taken.
    fn remove_rest(&mut self, range: Range<u64>, taken: Option<Slot>) {
        match taken {
            Some(slot) if slot.run.end(range.start) == range.end => return,
            Some(slot) => self.insert(range.start, slot.run, slot.position),
            None => {}
        }
        while let Some(first) = self.overlap(&range)
            && let Some(Slot { run, position }) = self.take(first)
        {
            for rest in [first..range.start, range.end..run.end(first)] {
                if !rest.is_empty() {
                    let part = run.with((rest.end - rest.start) as u32, run.phase.clone());
                    self.insert(rest.start, part, position);
                }
            }
        }
    }

    /// Adds a pending run to the ready queue, or removes it. Keys are served first in, first out,
    /// because offset order would let the backlog of one key starve the others.
    pub fn set_ready(&mut self, first: u64, is_ready: bool) {
        let Some(Slot { run, position }) = self.runs.get_mut(&first) else {
            return;
        };
        if !matches!(run.phase, Phase::Pending) || position.is_some() == is_ready {
            return;
        }
        self.last_position += u64::from(run.key.is_ordered());
        let counts = &mut self.counts;
        if let Some(old) = position.take() {
            self.ready.remove(&(old, first));
            counts.ready -= u64::from(run.count);
            counts.ready_bytes = counts.ready_bytes.wrapping_sub(run.bytes());
        } else {
            *position = Some(self.last_position);
            self.ready.insert((self.last_position, first));
            counts.ready += u64::from(run.count);
            counts.ready_bytes = counts.ready_bytes.wrapping_add(run.bytes());
        }
    }

    /// Gives every lease its full duration, because the previous leader's clock is unknown.
    pub fn restart_leases(&mut self, now: Monotonic) {
        let restarted = self.leased().map(
            |LeasedRun {
                 first,
                 run,
                 mut lease,
             }| {
                lease.deadline = now.plus_ms(lease.duration_ms.into());
                (first, run.with(run.count, Phase::Leased(lease)))
            },
        );
        for (first, run) in Vec::from_iter(restarted) {
            self.put(first, run);
        }
    }

    fn insert(&mut self, first: u64, run: Run, position: Option<u64>) {
        self.index(first, &run, position, true);
        let replaced = self.runs.insert(first, Slot { run, position });
        assert!(replaced.is_none(), "runs overlap at offset {first}");
    }

    fn take(&mut self, first: u64) -> Option<Slot> {
        let slot = self.runs.remove(&first)?;
        self.index(first, &slot.run, slot.position, false);
        Some(slot)
    }

    /// Adds a run to the indexes and counts, or removes it from them.
    fn index(&mut self, first: u64, run: &Run, position: Option<u64>, is_added: bool) {
        fn update<T: Ord>(set: &mut BTreeSet<T>, item: T, is_added: bool) {
            let is_changed = if is_added {
                set.insert(item)
            } else {
                set.remove(&item)
            };
            assert!(is_changed, "an index of the window is inconsistent");
        }
        // Sizes come from the disk, so their sum must not panic.
        let add = |sum: &mut u64, amount: u64| {
            *sum = sum.wrapping_add(if is_added {
                amount
            } else {
                amount.wrapping_neg()
            });
        };
        let counts = &mut self.counts;
        let count = u64::from(run.count);
        if let Some(position) = position {
            update(&mut self.ready, (position, first), is_added);
            add(&mut counts.ready, count);
            add(&mut counts.ready_bytes, run.bytes());
        }
        let (keys, attempt) = match &run.phase {
            Phase::Pending => (&mut self.queues, 0),
            Phase::Leased(lease) => {
                update(&mut self.deadlines, (lease.deadline, first), is_added);
                add(&mut counts.leased, count);
                (&mut self.outstanding, lease.attempt)
            }
            Phase::Failed(delivery) => {
                let failed = if run.is_parked {
                    &mut self.failed_parked
                } else {
                    &mut self.failed_unparked
                };
                update(failed, first, is_added);
                add(&mut counts.failed, count);
                let bytes = size_of::<FailedDelivery>() + delivery.failure.error.len();
                add(&mut counts.failure_bytes, bytes as u64);
                (&mut self.outstanding, delivery.lease.attempt)
            }
        };
        if run.key.is_ordered() {
            update(keys, (run.key, first), is_added);
            if matches!(run.phase, Phase::Pending) {
                update(&mut self.pending, first, is_added);
            }
        }
        if run.is_parked {
            add(&mut counts.parked, 1);
            add(&mut counts.repeated, u64::from(attempt > 1));
            add(&mut counts.delayed, u64::from(run.is_delayed));
        } else {
            update(&mut self.unparked, first, is_added);
            add(&mut counts.messages, count);
            add(&mut counts.bytes, run.bytes());
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let mut end = 0;
        let mut ready = 0;
        let mut leased = 0;
        let mut failed = 0;
        let mut messages = 0;
        for (&first, Slot { run, position }) in checker.walk(&self.runs) {
            invariant!(
                1,
                end <= first,
                "a run starts at offset {first}, but its predecessor ends at {end}"
            );
            end = run.end(first);
            let count = u64::from(run.count);
            match run.phase {
                Phase::Pending => {}
                Phase::Leased(_) => leased += count,
                Phase::Failed(_) => failed += count,
            }
            if position.is_some() {
                invariant!(
                    2,
                    matches!(run.phase, Phase::Pending),
                    "the run at offset {first} is ready but not pending"
                );
                ready += count;
            }
            if !run.is_parked {
                messages += count;
            }
        }
        invariant_eq!(3, self.counts.ready, ready);
        invariant_eq!(3, self.counts.leased, leased);
        invariant_eq!(3, self.counts.failed, failed);
        invariant_eq!(3, self.counts.messages, messages);

        for (position, first) in &self.ready {
            invariant_eq!(
                2,
                self.runs.get(first).and_then(|slot| slot.position),
                Some(*position)
            );
        }
        let by_deadline = self.deadlines.iter().map(|(_, first)| first);
        let by_key = self
            .queues
            .iter()
            .chain(&self.outstanding)
            .map(|(_, first)| first);
        let by_offset = [
            &self.failed_parked,
            &self.failed_unparked,
            &self.unparked,
            &self.pending,
        ]
        .into_iter()
        .flatten();
        for first in by_deadline.chain(by_key).chain(by_offset) {
            invariant!(
                2,
                self.runs.contains_key(first),
                "no run starts at the indexed offset {first}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "invariant 1 of corelog_engine::share::partition::window"]
    fn overlapping_runs_violate_an_invariant() {
        let run = Run {
            count: 10,
            key: KeyHash::UNORDERED,
            message_bytes: 1,
            timestamp_ms: 0,
            is_parked: false,
            is_delayed: false,
            phase: Phase::Pending,
        };
        let mut window = Window::default();
        window.put(0, run.clone());
        window.insert(9, run, None);
        window.check_invariants(&mut Checker::default());
    }
}
