//! Bounds the memory that the producer tables of one core use together.
//!
//! The budget counts entries, one for each producer and partition, on leaders and followers alike. From three
//! quarters of the capacity on, idle entries are evicted, oldest first, and only partitions below an equal share of
//! the capacity admit new producers. A flood on one partition therefore does not lock producers out of the others.
//!
//! Invariants:
//! 1. An entry that was active within the horizon is never chosen for eviction.
//! 2. No producer is admitted at or above the capacity. A follower cannot reject the producers that its leader
//!    admitted, so replication can exceed it (`docs/limits.md`).
//! 3. In a cluster with several tenants, a tenant admits no producer once it holds [`TENANT_FREE_RATIO`] times the free
//!    capacity, however many partitions it has. The same holds for recent messages and the capacity that they share.
//! 4. The totals and the indexes by age and by topic agree with `tables`.

use alloc::collections::{BTreeMap, BTreeSet};

use super::ProducerTable;
use super::eviction::Oldest;
use super::recent::MESSAGES_PER_ENTRY;
use crate::ids::{PartitionId, PartitionIndex, TopicId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::{PRODUCERS_PER_PARTITION_MAX, RECENT_MESSAGES_PER_PARTITION_MAX};
use crate::time::{Monotonic, Now};

/// Estimated memory of one entry, in bytes: five batches, and slots in a half-full B-tree and in the eviction order.
pub const ENTRY_BYTES: usize = 320;

/// Limits one tenant to seven eighths of the capacity, the next to seven eighths of the remainder, and so on.
const TENANT_FREE_RATIO: usize = 7;

/// What the budget knows about a table.
#[derive(Clone, Copy, Debug)]
struct TableUsage {
    entries: usize,
    /// The part of `entries` that transactions take.
    transaction_entries: usize,
    /// The part of `entries` that recent messages take.
    message_entries: usize,
    /// A lower bound of [`ProducerTable::oldest`].
    oldest: Oldest,
}

/// Decides which producers are admitted and which are evicted.
#[derive(Debug)]
pub struct ProducerBudget {
    horizon_ms: u64,
    capacity: usize,
    used: usize,
    /// The tables that are not empty.
    tables: BTreeMap<PartitionId, TableUsage>,
    /// The part of `used` that transactions take.
    transactions_used: usize,
    /// The part of `used` that recent messages take.
    messages_used: usize,
    by_age: BTreeSet<(Oldest, PartitionId)>,
    /// The number of entries of each topic that has any.
    by_topic: BTreeMap<TopicId, usize>,
    /// Smallest difference between the wall clock and the monotonic clock, in the previous and the current window.
    clock_offsets_ms: [i128; 2],
    window_end: Monotonic,
}

/// The memory of a core's producer state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerMemory {
    /// The bytes in use.
    pub used_bytes: usize,
    /// The limit, in bytes.
    pub limit_bytes: usize,
}

impl ProducerBudget {
    /// Creates an empty budget of `memory_bytes` for all producer tables. A producer is not evicted for `horizon_ms` after its
    /// last append.
    pub fn new(memory_bytes: usize, horizon_ms: u64) -> Self {
        Self {
            horizon_ms,
            capacity: (memory_bytes / ENTRY_BYTES).max(1),
            used: 0,
            tables: BTreeMap::new(),
            transactions_used: 0,
            messages_used: 0,
            by_age: BTreeSet::new(),
            by_topic: BTreeMap::new(),
            clock_offsets_ms: [i128::MAX; 2],
            window_end: Monotonic::default(),
        }
    }

    /// Changes the time for which a producer is not evicted, in milliseconds.
    pub fn set_horizon(&mut self, horizon_ms: u64) {
        self.horizon_ms = horizon_ms;
    }

    /// The memory in use and its limit.
    pub fn memory(&self) -> ProducerMemory {
        ProducerMemory {
            used_bytes: self.used * ENTRY_BYTES,
            limit_bytes: self.capacity * ENTRY_BYTES,
        }
    }

    /// Accounts for changes to a table.
    pub fn track(&mut self, partition: PartitionId, table: &ProducerTable) {
        let Some(oldest) = table.oldest() else {
            return self.release(partition);
        };
        let known = self.tables.get(&partition);
        let message_entries = table.recent().entries();
        let is_current = |known: &TableUsage| {
            (known.entries, known.message_entries) == (table.entries(), message_entries)
                && known.oldest <= oldest
        };
        if known.is_some_and(is_current) {
            return;
        }
        self.release(partition);
        let usage = TableUsage {
            entries: table.entries(),
            transaction_entries: table.transactions().entries(),
            message_entries,
            oldest,
        };
        self.messages_used += message_entries;
        self.transactions_used += usage.transaction_entries;
        self.tables.insert(partition, usage);
        self.by_age.insert((oldest, partition));
        self.used += table.entries();
        *self.by_topic.entry(partition.topic).or_default() += table.entries();
    }

    /// Stops accounting for a table.
    pub fn release(&mut self, partition: PartitionId) {
        if let Some(usage) = self.tables.remove(&partition) {
            self.transactions_used -= usage.transaction_entries;
            self.messages_used -= usage.message_entries;
            self.by_age.remove(&(usage.oldest, partition));
            self.used -= usage.entries;
            let entries = self.by_topic.entry(partition.topic).or_default();
            *entries -= usage.entries;
            if *entries == 0 {
                self.by_topic.remove(&partition.topic);
            }
        }
    }

    /// Returns the append time before which producers are idle.
    ///
    /// A forward step of the wall clock would make every producer look idle, so it is ignored for at least one horizon.
    pub fn idle_before_ms(&mut self, now: Now) -> u64 {
        let monotonic_ms = i128::from(now.monotonic.0 / 1_000);
        let offset_ms = i128::from(now.wall.0) - monotonic_ms;
        let [previous, current] = &mut self.clock_offsets_ms;
        if now.monotonic >= self.window_end {
            self.window_end = now.monotonic.plus_ms(self.horizon_ms);
            *previous = core::mem::replace(current, offset_ms);
        }
        *current = offset_ms.min(*current);
        let wall_ms = monotonic_ms + (*previous).min(*current);
        u64::try_from(wall_ms - i128::from(self.horizon_ms)).unwrap_or(0)
    }

    /// Returns the partition to evict from, if memory is short and it may have an idle producer.
    pub fn eviction_candidate(&self, idle_before_ms: u64) -> Option<PartitionId> {
        let &(oldest, partition) = self.by_age.first()?;
        (self.is_under_pressure() && oldest.is_idle(idle_before_ms)).then_some(partition)
    }

    /// Whether `table` may grow by one producer, on a core that hosts `replicas` replicas.
    pub fn admits(&self, table: &ProducerTable, replicas: usize) -> bool {
        let share = self.capacity.div_ceil(replicas.max(1));
        self.used < self.capacity
            && table.len() < PRODUCERS_PER_PARTITION_MAX
            && (!self.is_under_pressure() || table.len() < share)
    }

    /// Whether the transactions of `table` may grow. Those of all tables can take five eighths of the capacity.
    pub fn admits_transaction(&self, table: &ProducerTable, replicas: usize) -> bool {
        self.transactions_used < self.capacity / 2
            || table.transactions().entries() <= self.capacity / replicas.max(1) / 8
    }

    /// Whether `table` may remember `count` more messages. Those of all tables can take half of the capacity, of which
    /// a quarter is kept for the tables that have less than an equal share of it. The rest requires `admits_tenant`.
    pub fn admits_messages(
        &self,
        table: &ProducerTable,
        count: usize,
        replicas: usize,
        admits_tenant: impl FnOnce() -> bool,
    ) -> bool {
        let added = count.div_ceil(MESSAGES_PER_ENTRY);
        let eighth = self.capacity / 8;
        let has_memory = table.recent().entries() + added <= eighth / replicas.max(1)
            || (self.messages_used + added <= 3 * eighth && admits_tenant());
        count == 0
            || (has_memory && table.recent().len() + count <= RECENT_MESSAGES_PER_PARTITION_MAX)
    }

    /// Whether `table` may remember the marker of another producer that has written nothing to it. Only such markers count,
    /// because they expire within two horizons, whereas aborted ranges could delay a marker indefinitely. Together they
    /// stay below the half of the capacity from which [`Self::admits_transaction`] rejects.
    pub fn admits_marker(&self, table: &ProducerTable, replicas: usize) -> bool {
        let markers = table.transactions().markers().saturating_sub(table.len());
        markers < PRODUCERS_PER_PARTITION_MAX / 2
            && (self.transactions_used < self.capacity / 4
                || markers <= self.capacity / replicas.max(1))
    }

    /// Whether the tenant that owns `topics` may add a producer (invariant 3).
    pub fn admits_tenant(&self, topics: impl Iterator<Item = TopicId>) -> bool {
        let limit = self.capacity.saturating_sub(self.used) * TENANT_FREE_RATIO;
        self.used < limit
            || topics
                .filter_map(|id| self.by_topic.get(&id))
                .sum::<usize>()
                < limit
    }

    /// Whether the tenant that owns `topics` may remember more messages (invariant 3).
    pub fn admits_tenant_messages(&self, topics: impl Iterator<Item = TopicId>) -> bool {
        let shared = 3 * (self.capacity / 8);
        let limit = shared.saturating_sub(self.messages_used) * TENANT_FREE_RATIO;
        let entries_of = |topic: TopicId| {
            let partition = PartitionIndex(0);
            let tables = self.tables.range(PartitionId { topic, partition }..);
            tables
                .take_while(|(id, _)| id.topic == topic)
                .map(|(_, usage)| usage.message_entries)
                .sum::<usize>()
        };
        self.messages_used < limit || topics.map(entries_of).sum::<usize>() < limit
    }

    fn is_under_pressure(&self) -> bool {
        self.used >= self.capacity - self.capacity / 4
    }

    pub(crate) fn check_invariants(&self, checker: &mut Checker) {
        let mut used = 0;
        let mut transactions_used = 0;
        let mut messages_used = 0;
        for (partition, usage) in checker.walk(&self.tables) {
            let is_indexed = self.by_age.contains(&(usage.oldest, *partition));
            invariant!(
                4,
                is_indexed,
                "the index by age lacks {usage:?} of partition {partition}"
            );
            used += usage.entries;
            transactions_used += usage.transaction_entries;
            messages_used += usage.message_entries;
        }
        invariant_eq!(4, self.by_age.len(), self.tables.len());
        invariant_eq!(4, self.used, used);
        invariant_eq!(4, self.messages_used, messages_used);
        invariant_eq!(4, self.transactions_used, transactions_used);
        invariant_eq!(4, self.by_topic.values().sum::<usize>(), used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Wall;

    #[test]
    fn forward_clock_step_is_ignored_for_one_horizon() {
        let mut budget = ProducerBudget::new(128 << 20, 1_000);
        let mut cutoff = |elapsed_ms: u64, step_ms: u64| {
            budget.idle_before_ms(Now::new(
                Monotonic(0).plus_ms(elapsed_ms),
                Wall(50_000 + elapsed_ms + step_ms),
            ))
        };
        assert_eq!(cutoff(0, 0), 49_000);
        assert_eq!(cutoff(999, 0), 49_999);
        assert_eq!(cutoff(1_000, 900_000), 50_000);
        assert_eq!(cutoff(1_999, 900_000), 50_999);
        assert_eq!(cutoff(2_000, 900_000), 951_000);
    }
}
