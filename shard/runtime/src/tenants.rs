//! Attributes the CPU time of a core to tenants.
//!
//! A task starts as a system task, and [`assign`] moves it to a tenant. The scheduler reads the
//! monotonic clock once per poll, which needs no system call. The measured time therefore includes
//! any time for which the kernel preempted the thread.

use std::cell::Cell;

use corelog_base::fairness::{QueueUsage, Share};
use corelog_base::ids::TenantId;

use crate::{clock, tasks};

/// The number of request entries after which [`consume_budget`] yields.
pub const ENTRIES_PER_POLL: usize = 256;

thread_local! {
    /// The owner of the running task.
    static OWNER: Cell<Share> = const { Cell::new(Share::SYSTEM) };
    /// The argument of [`charge_to`] during this poll.
    static PAYER: Cell<Option<Share>> = const { Cell::new(None) };
    /// The end of the running task's time slice, if it has one.
    static SLICE_END_NS: Cell<Option<u64>> = const { Cell::new(None) };
    /// The calls to [`consume_budget`] in the current poll.
    static ENTRIES: Cell<usize> = const { Cell::new(0) };
}

/// Moves the running task to a tenant, starting with the current poll. Tasks that it spawns do not
/// inherit the tenant.
pub fn assign(share: Share) {
    OWNER.set(share);
}

/// The owner of the running task.
pub fn current() -> Share {
    OWNER.get()
}

/// Charges the current poll to a tenant's share of the core, but not to its [`take_cpu_ns`]. The
/// task keeps its owner.
pub fn charge_to(share: Share) {
    PAYER.set(Some(share));
}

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

/// Yields if several tenants use this core and the running task has used its time slice.
pub async fn yield_if_due() {
    if is_yield_due() {
        tasks::yield_now().await;
    }
}

/// Counts one entry of a request, and yields after [`ENTRIES_PER_POLL`] of them. It also yields
/// without contention, because the core notices another tenant only between polls.
pub async fn consume_budget() {
    consume_entries(1).await;
}

/// Like [`consume_budget`], for work that costs as much as `count` entries.
pub async fn consume_entries(count: usize) {
    ENTRIES.set(ENTRIES.get().saturating_add(count));
    if ENTRIES.get() > ENTRIES_PER_POLL {
        ENTRIES.set(0);
        tasks::yield_now().await;
    }
}

/// Like [`consume_budget`], for work on `bytes` of data. A kibibyte counts as one entry.
pub async fn consume_bytes(bytes: usize) {
    consume_entries(1 + (bytes >> 10)).await;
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

pub(super) fn is_yield_due() -> bool {
    SLICE_END_NS
        .get()
        .is_some_and(|end_ns| clock::monotonic_ns() >= end_ns)
}

/// Polls a task of `owner`. Returns its new owner, and the share that it passed to [`charge_to`].
pub(super) fn run_as(
    owner: Share,
    slice_end_ns: Option<u64>,
    poll: impl FnOnce() -> bool,
) -> (Share, Option<Share>) {
    OWNER.set(owner);
    PAYER.set(None);
    ENTRIES.set(0);
    SLICE_END_NS.set(slice_end_ns);
    poll();
    SLICE_END_NS.set(None);
    (OWNER.replace(Share::SYSTEM), PAYER.get())
}
