//! Orders the producers of a table by their last append, and evicts the idle ones.
//!
//! Invariants:
//! 1. The order has the current key of every producer that is not an outbox, and no other entries.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::order::{AppendOrder, LastAppend};
use super::{BatchMetadata, ProducerState, ProducerTable};
use crate::ids::{Offset, ProducerId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::PRODUCERS_PER_PARTITION_MAX;
use crate::time::Monotonic;

/// Minimum number of new producers that makes a snapshot due.
const SNAPSHOT_ADDED_MIN: usize = 64;

/// Minimum number of new recent messages that makes a snapshot due.
const SNAPSHOT_ADDED_MESSAGES_MIN: usize = 1_024;

/// The eviction order of a table. It is derived state and not part of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Recency {
    /// Excludes dead-letter outboxes.
    order: AppendOrder,
    /// Batches below this offset have been in the log for a whole horizon of monotonic time.
    idle_below: Offset,
    /// The next value of `idle_below`, and when it applies.
    next_idle_below: Offset,
    next_idle_at: Monotonic,
}

impl Recency {
    pub(super) fn insert(&mut self, id: ProducerId, state: &ProducerState) {
        if !id.is_outbox() {
            self.order.insert(key(id, state));
        }
    }

    pub(super) fn remove(&mut self, id: ProducerId, state: &ProducerState) {
        self.order.remove(key(id, state));
    }

    pub(super) fn check_invariants(
        &self,
        producers: &BTreeMap<ProducerId, ProducerState>,
        checker: &mut Checker,
    ) {
        let mut evictable = 0;
        for (id, state) in checker.walk(producers).filter(|(id, _)| !id.is_outbox()) {
            let key = key(*id, state);
            invariant!(1, self.order.contains(key), "the order lacks {key:?}");
            evictable += 1;
        }
        invariant_eq!(1, self.order.len(), evictable);
        self.order.check_invariants(checker);
    }
}

fn key(id: ProducerId, state: &ProducerState) -> LastAppend {
    let end = state.batches.back().map(BatchMetadata::end_offset);
    LastAppend {
        appended_ms: state.appended_ms,
        end: end.unwrap_or_default(),
        producer: id,
    }
}

/// The least recently active producer of a table. Tables are evicted from in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Oldest {
    /// [`ProducerTable::tick`] has found it idle.
    Idle,
    /// The time of its last append, in milliseconds since the Unix epoch.
    AppendedAt(u64),
    /// Outboxes and recent messages are never idle, but they count toward the budget.
    OnlyOutboxes,
}

impl Oldest {
    pub(super) fn is_idle(self, idle_before_ms: u64) -> bool {
        match self {
            Self::Idle => true,
            Self::AppendedAt(ms) => ms < idle_before_ms,
            Self::OnlyOutboxes => false,
        }
    }
}

impl ProducerTable {
    /// `None` if the table is empty.
    pub(super) fn oldest(&self) -> Option<Oldest> {
        let Some(LastAppend {
            appended_ms, end, ..
        }) = self.recency.order.first()
        else {
            return (!self.is_empty()).then_some(Oldest::OnlyOutboxes);
        };
        let idle_below = self.recency.idle_below;
        let is_idle = idle_below > Offset::ZERO && end <= idle_below;
        Some(if is_idle {
            Oldest::Idle
        } else {
            Oldest::AppendedAt(appended_ms)
        })
    }

    /// Measures idleness on the monotonic clock as well. Append time never decreases, so after a wall clock has been
    /// far ahead, no producer would become idle by append time alone.
    pub fn tick(&mut self, log_end_offset: Offset, now: Monotonic, horizon_ms: u64) {
        if now >= self.recency.next_idle_at {
            let offset = self.recency.next_idle_below;
            self.recency.idle_below = offset;
            self.recency.next_idle_below = log_end_offset;
            self.recency.next_idle_at = now.plus_ms(horizon_ms);
            self.transactions
                .forget_markers(offset, |id| self.producers.contains_key(&id));
        }
    }

    /// Evicts the least recently active producer if it is idle. Returns whether it did.
    pub fn evict_idle(&mut self, idle_before_ms: u64) -> bool {
        let is_idle = self
            .oldest()
            .is_some_and(|oldest| oldest.is_idle(idle_before_ms));
        if is_idle {
            self.evict_oldest();
        }
        is_idle
    }

    /// Removes the producers whose last append was before `before_ms`. Returns their number.
    pub fn expire(&mut self, before_ms: u64) -> u64 {
        let mut expired = 0;
        while (self.recency.order.first()).is_some_and(|oldest| oldest.appended_ms < before_ms) {
            self.evict_oldest();
            expired += 1;
        }
        expired
    }

    /// Like [`ProducerTable::expire`], for the dead-letter outboxes whose batches are all below `log_start`.
    pub fn expire_outboxes(&mut self, before_ms: u64, log_start: Offset) -> u64 {
        let keys = self
            .producers
            .range(ProducerId::OUTBOXES)
            .map(|(id, state)| key(*id, state));
        let expired: Vec<_> = keys
            .filter(|last| last.appended_ms < before_ms && last.end <= log_start)
            .collect();
        for last in &expired {
            self.producers.remove(&last.producer);
        }
        expired.len() as u64
    }

    /// Whether the log may have dead letters. An outbox is kept until its batches are deleted.
    pub fn has_outboxes(&self) -> bool {
        self.producers.range(ProducerId::OUTBOXES).next().is_some()
    }

    /// An upper bound of the append time of all batches below `end`, if the table has one.
    pub fn append_time_bound_ms(&self, end: Offset) -> Option<u64> {
        let newest_first = self.recency.order.iter().rev();
        let earliest = newest_first.take_while(|last| last.end >= end).last();
        earliest.map(|last| last.appended_ms)
    }

    /// Whether enough producers were added to justify a checkpoint. Recovery treats every producer above the
    /// checkpoint as active, and too many of them would throttle new producers after a crash. Likewise, it restarts the
    /// deduplication window of every message above the checkpoint.
    pub fn is_snapshot_due(&self) -> bool {
        self.added >= SNAPSHOT_ADDED_MIN.max(self.len() / 4)
            || self.added_messages >= SNAPSHOT_ADDED_MESSAGES_MIN.max(self.recent.len() / 4)
    }

    /// Records that a checkpoint contains the current table.
    pub fn mark_checkpointed(&mut self) {
        self.added = 0;
        self.added_messages = 0;
    }

    /// Enforces the format limit during replication and recovery. The leader admitted the newest producer only while
    /// fewer than this many were active, so the oldest one is idle.
    pub(super) fn trim(&mut self) {
        for _ in PRODUCERS_PER_PARTITION_MAX..self.len() {
            self.evict_oldest();
        }
        // Only outboxes remain, and the leader has expired the oldest.
        while self.len() > PRODUCERS_PER_PARTITION_MAX
            && let Some(LastAppend { producer: id, .. }) = self
                .producers
                .iter()
                .map(|(id, state)| key(*id, state))
                .min()
        {
            self.producers.remove(&id);
        }
    }

    /// Lowers the append times that recovery overestimated to that of a later batch, so that the eviction order
    /// remains the order of the log.
    pub(super) fn cap_append_times(&mut self, later_ms: u64) {
        if self
            .recency
            .order
            .last()
            .is_none_or(|last| last.appended_ms <= later_ms)
        {
            return;
        }
        // Removing those of the same time as well lets all be inserted at the end.
        let newest_first = self.recency.order.iter().rev().copied();
        let mut moved =
            Vec::from_iter(newest_first.take_while(|last| last.appended_ms >= later_ms));
        for last in &mut moved {
            self.recency.order.remove(*last);
            last.appended_ms = later_ms;
            self.producers
                .entry(last.producer)
                .and_modify(|state| state.appended_ms = later_ms);
        }
        moved.sort_unstable();
        moved
            .into_iter()
            .for_each(|last| self.recency.order.insert(last));
    }

    /// Rebuilds the order after a bulk change.
    pub(super) fn reindex(&mut self) {
        let keys = self.producers.iter().map(|(id, state)| key(*id, state));
        self.recency = Recency {
            order: keys.filter(|key| !key.producer.is_outbox()).collect(),
            ..Recency::default()
        };
    }

    fn evict_oldest(&mut self) {
        let outboxes = self.producers.range(ProducerId::OUTBOXES).count();
        assert_eq!(self.recency.order.len() + outboxes, self.producers.len());
        if let Some(oldest) = self.recency.order.first() {
            self.recency.order.remove(oldest);
            self.producers.remove(&oldest.producer);
        }
    }
}
