//! The state of the task that the scheduler is polling: its tenant, its time slice and its work so far.

use std::cell::Cell;

use corelog_base::fairness::Share;

use crate::clock;

/// The number of request entries after which [`crate::tenants::consume_budget`] yields.
pub const ENTRIES_PER_POLL: usize = 256;

thread_local! {
    /// The owner of the running task.
    static OWNER: Cell<Share> = const { Cell::new(Share::SYSTEM) };
    /// The argument of [`charge_to`] during this poll.
    static PAYER: Cell<Option<Share>> = const { Cell::new(None) };
    /// The end of the running task's time slice, if it has one.
    static SLICE_END_NS: Cell<Option<u64>> = const { Cell::new(None) };
    /// The entries counted in the current poll.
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

/// Charges the current poll to a tenant's share of the core, but not to its [`crate::tenants::take_cpu_ns`]. The
/// task keeps its owner.
pub fn charge_to(share: Share) {
    PAYER.set(Some(share));
}

pub(super) fn has_time_slice() -> bool {
    SLICE_END_NS.get().is_some()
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

/// Counts `count` entries. Returns whether the poll has exceeded [`ENTRIES_PER_POLL`], and then restarts the count.
#[inline]
pub(super) fn count_entries(count: usize) -> bool {
    let entries = ENTRIES.get().saturating_add(count);
    let is_exceeded = entries > ENTRIES_PER_POLL;
    ENTRIES.set(if is_exceeded { 0 } else { entries });
    is_exceeded
}
