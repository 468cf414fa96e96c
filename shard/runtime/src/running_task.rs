//! The state of the task that the scheduler is polling: its tenant, its time slice and its work so far.

use std::cell::Cell;

use corelog_base::fairness::{Share, TimeSlice};

use crate::clock;

/// The number of request entries after which [`crate::tenants::consume_budget`] yields.
pub const ENTRIES_PER_POLL: usize = 256;

/// Without contention, a time slice is long enough for this many steps of a task, such as reads, which then need not read the clock.
const UNTIMED_CHECKS: u32 = 4;

thread_local! {
    /// The owner of the running task.
    static OWNER: Cell<Share> = const { Cell::new(Share::SYSTEM) };
    /// The argument of [`charge_to`] during this poll.
    static PAYER: Cell<Option<Share>> = const { Cell::new(None) };
    /// The time slice of the running task, unless it is a background task.
    static SLICE: Cell<Option<TimeSlice>> = const { Cell::new(None) };
    /// The entries counted in the current poll.
    static ENTRIES: Cell<usize> = const { Cell::new(0) };
    /// The calls of [`is_yield_due`] in the current poll.
    static CHECKS: Cell<u32> = const { Cell::new(0) };
    /// Whether the current poll ends at the end of a stage.
    pub(super) static HAS_ENDED_STAGE: Cell<bool> = const { Cell::new(false) };
}

/// Moves the running task to a tenant, starting with the current poll. Tasks that it spawns do not
/// inherit the tenant.
#[inline]
pub fn assign(share: Share) {
    OWNER.set(share);
}

/// The owner of the running task.
#[inline]
pub fn current() -> Share {
    OWNER.get()
}

/// Charges the current poll to a tenant's share of the core, but not to its [`crate::tenants::take_cpu_ns`]. The
/// task keeps its owner.
pub fn charge_to(share: Share) {
    PAYER.set(Some(share));
}

/// Whether the running task competes with those of other tenants.
#[inline]
pub(super) fn is_contended() -> bool {
    SLICE.get().is_some_and(|slice| slice.is_contended)
}

/// Whether the running task should yield before its next step.
#[inline]
pub(super) fn is_yield_due() -> bool {
    let checks = CHECKS.replace(CHECKS.get().saturating_add(1));
    (checks >= UNTIMED_CHECKS || is_contended()) && has_slice_ended()
}

pub(super) fn has_slice_ended() -> bool {
    SLICE
        .get()
        .is_some_and(|slice| clock::monotonic_ns() >= slice.end_ns)
}

/// Polls a task of `owner`. Returns its new owner, and the share that it passed to [`charge_to`].
pub(super) fn run_as(
    owner: Share,
    slice: TimeSlice,
    poll: impl FnOnce() -> bool,
) -> (Share, Option<Share>) {
    OWNER.set(owner);
    PAYER.set(None);
    ENTRIES.set(0);
    CHECKS.set(0);
    HAS_ENDED_STAGE.set(false);
    clock::POLL_START_NS.set(Some(slice.start_ns));
    SLICE.set(Some(slice));
    poll();
    SLICE.set(None);
    clock::POLL_START_NS.set(None);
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
