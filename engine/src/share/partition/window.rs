//! The messages that are about to be delivered, are leased, or have just failed.
//!
//! Invariants:
//! 1. Runs do not overlap.
//! 2. Every index entry refers to the first offset of a run, and only pending runs are ready.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use super::entry::{FailedDelivery, KeyHash, Lease, Phase, Run};
use crate::time::Monotonic;

/// The estimated memory of a run and its index entries.
const RUN_BYTES: usize = 280;

/// Where the content of a message is read from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Source,
    RetryLog,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Each run, with its position in `ready` if it can be leased.
    runs: BTreeMap<u64, (Run, Option<u64>)>,
    ready: BTreeSet<(u64, u64)>,
    last_position: u64,
    deadlines: BTreeSet<(Monotonic, u64)>,
    failed_parked: BTreeSet<u64>,
    failed_unparked: BTreeSet<u64>,
    unparked: BTreeSet<u64>,
    /// The pending messages of each key.
    queues: BTreeSet<(KeyHash, u64)>,
    /// The leased or failed message of each key.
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
        let (&first, (run, _)) = self.runs.range(..=offset).next_back()?;
        (offset < run.end(first)).then_some((first, run))
    }

    /// The first run that starts at or after `offset`.
    pub fn next(&self, offset: u64) -> Option<(u64, &Run)> {
        let (&first, (run, _)) = self.runs.range(offset..).next()?;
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
            .map_or(0, |(first, (run, _))| run.end(*first))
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
        let (&first, (run, _)) = self.runs.range(..range.end).next_back()?;
        (run.end(first) > range.start).then_some(first)
    }

    /// The runs that can be leased, in delivery order.
    pub fn ready(&self) -> impl Iterator<Item = (u64, &Run)> {
        self.ready.iter().filter_map(|entry| self.find(entry.1))
    }

    /// The leased runs, by deadline.
    pub fn leased(&self) -> impl Iterator<Item = (u64, &Run, Lease)> {
        let runs = self.deadlines.iter().filter_map(|entry| self.find(entry.1));
        runs.filter_map(|(first, run)| match run.phase {
            Phase::Leased(lease) => Some((first, run, lease)),
            _ => None,
        })
    }

    /// The failed runs that have their content in `origin`, by offset.
    pub fn failed(&self, origin: Origin) -> impl Iterator<Item = (u64, &Run, &FailedDelivery)> {
        let offsets = match origin {
            Origin::Source => &self.failed_unparked,
            Origin::RetryLog => &self.failed_parked,
        };
        let runs = offsets.iter().filter_map(|offset| self.find(*offset));
        runs.filter_map(|(first, run)| match &run.phase {
            Phase::Failed(delivery) => Some((first, run, &**delivery)),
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
            .map(|entry| entry.1)
    }

    /// The offset of the leased or failed message of `key`.
    pub fn outstanding(&self, key: KeyHash) -> Option<u64> {
        let mut offsets = self.outstanding.range((key, 0)..=(key, u64::MAX));
        offsets.next().map(|entry| entry.1)
    }

    /// The lowest key above `after`.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let indexes = [&self.queues, &self.outstanding].into_iter();
        let rows = indexes.filter_map(|index| index.range((after, u64::MAX)..).next());
        rows.map(|(key, _)| *key).min()
    }

    pub fn put(&mut self, first: u64, run: Run) {
        let position = self.runs.get(&first).and_then(|existing| existing.1);
        let position = position.filter(|_| matches!(run.phase, Phase::Pending));
        self.remove(first..run.end(first));
        self.insert(first, run, position);
    }

    /// Removes offsets, and splits the runs at both ends.
    pub fn remove(&mut self, range: Range<u64>) {
        while let Some(first) = self.overlap(&range)
            && let Some((run, position)) = self.take(first)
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
        if let Some((run, position)) = self.runs.get(&first)
            && matches!(run.phase, Phase::Pending)
            && position.is_some() != is_ready
            && let Some((run, _)) = self.take(first)
        {
            self.last_position += u64::from(run.key.is_ordered());
            self.insert(first, run, is_ready.then_some(self.last_position));
        }
    }

    /// Gives every lease its full duration, because the previous leader's clock is unknown.
    pub fn restart_leases(&mut self, now: Monotonic) {
        let restarted = self.leased().map(|(first, run, mut lease)| {
            lease.deadline = now.plus_ms(lease.duration_ms.into());
            (first, run.with(run.count, Phase::Leased(lease)))
        });
        for (first, run) in Vec::from_iter(restarted) {
            self.put(first, run);
        }
    }

    fn insert(&mut self, first: u64, run: Run, position: Option<u64>) {
        self.index(first, &run, position, true);
        let replaced = self.runs.insert(first, (run, position));
        assert!(replaced.is_none(), "runs overlap at offset {first}");
    }

    fn take(&mut self, first: u64) -> Option<(Run, Option<u64>)> {
        let (run, position) = self.runs.remove(&first)?;
        self.index(first, &run, position, false);
        Some((run, position))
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
        let (counts, count) = (&mut self.counts, u64::from(run.count));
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
        }
        if run.is_parked {
            add(&mut counts.parked, 1);
            add(&mut counts.delayed, u64::from(attempt == 1));
        } else {
            update(&mut self.unparked, first, is_added);
            add(&mut counts.messages, count);
            add(&mut counts.bytes, run.bytes());
        }
    }
}
