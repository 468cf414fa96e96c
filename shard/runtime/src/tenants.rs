//! Attributes the CPU time of a core to tenants.
//!
//! A task starts as a system task, and [`assign`] moves it to a tenant. The scheduler reads the
//! monotonic clock once per poll, which needs no system call. The measured time therefore includes
//! any time for which the kernel preempted the thread.

use corelog_base::fairness::{QueueUsage, Share};
use corelog_base::ids::TenantId;

use crate::running_task::{count_entries, is_yield_due};
use crate::tasks::{self, Yield};

pub use crate::running_task::{ENTRIES_PER_POLL, assign, charge_to, current};

/// The time for which a tenant's tasks ran on this core since the previous call, in nanoseconds.
pub fn take_cpu_ns(tenant: TenantId) -> u64 {
    tasks::with_run_queue(|queue| queue.take_cpu_ns(tenant)).unwrap_or(0)
}

/// Each tenant with the nanoseconds charged to it on this core and its number of waiting tasks.
pub fn usage() -> Vec<QueueUsage> {
    tasks::with_run_queue(|queue| queue.usage()).unwrap_or_default()
}

/// Records that a system task has work for a tenant. Returns whether several tenants use this core.
pub fn record_activity(share: Share) -> bool {
    tasks::with_run_queue(|queue| queue.record_activity(share)).unwrap_or(false)
}

/// Yields if the running task has used its time slice. A loop that handles requests calls this for each
/// of them, because they may all be ready. CPU time counts toward a quota only once the poll has ended.
#[inline(always)]
pub fn yield_if_due() -> Yield {
    Yield {
        is_due: is_yield_due(),
    }
}

/// Counts one entry of a request, and yields after [`ENTRIES_PER_POLL`] of them. It also yields
/// without contention, because the core notices another tenant only between polls.
#[inline]
pub fn consume_budget() -> Yield {
    consume_entries(1)
}

/// Like [`consume_budget`], for work that costs as much as `count` entries.
#[inline]
pub fn consume_entries(count: usize) -> Yield {
    Yield {
        is_due: count_entries(count),
    }
}

/// Like [`consume_budget`], for work on `bytes` of data. A kibibyte counts as one entry.
#[inline]
pub fn consume_bytes(bytes: usize) -> Yield {
    consume_entries(1 + (bytes >> 10))
}

/// Like [`Vec::retain`], calling [`consume_budget`] for each item.
pub async fn retain_yielding<T>(items: &mut Vec<T>, mut keep: impl FnMut(&T) -> bool) {
    for item in std::mem::take(items) {
        consume_budget().await;
        if keep(&item) {
            items.push(item);
        }
    }
}

/// Collects a lazy iterator, calling [`consume_budget`] for each item.
pub async fn collect_yielding<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut collected = Vec::with_capacity(items.size_hint().0);
    for item in items {
        collected.push(item);
        consume_budget().await;
    }
    collected
}
