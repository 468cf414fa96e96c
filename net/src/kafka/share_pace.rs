//! Adapts the fetches of a share session to its consumer: how many records it gets, and how long it waits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::replace;

use corelog_engine::share::SessionId;
use corelog_engine::time::Monotonic;

/// One round raises a limit by at most this factor.
const GROWTH_FACTOR_MAX: u32 = 4;

/// Maximum number of members in [`SavedPaces`].
const SAVED_MAX: usize = 16_384;

/// The early responses that a session may get beyond one for each of its partitions.
const EXTRA_EARLY_RESPONSES: usize = 2;

/// The consumer's progress with the records of one fetch. A renewal counts as an acknowledgment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub started_at: Monotonic,
    pub lease_ms: u32,
    pub count: u32,
    pub acknowledged: u32,
}

/// What a broker knows about the speed of a consumer.
///
/// A consumer that works in parallel takes as long for few records as for many, so only an expired lease lowers its limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// The most records of a fetch. `None` until a lease has expired.
    pub(super) limit: Option<u32>,
    /// The records of the last round that finished in time, if it took over half of its lease.
    slow_count: u32,
    /// A round that the previous session left unfinished, and the end of its lease.
    pub(super) abandoned: Option<(Round, Monotonic)>,
}

impl Pace {
    /// Adjusts the limit to a round that has finished or expired.
    pub(super) fn observe(&mut self, round: Round, now: Monotonic) {
        let elapsed_ms = now.ms_since(round.started_at).max(1);
        let lease_ms = u64::from(round.lease_ms);
        let count = round.acknowledged;
        // A quarter of the lease leaves room for the consumer's sessions on other brokers.
        let safe = u64::from(count) * (lease_ms / 4) / elapsed_ms;
        let safe = safe.min(u64::from(count * GROWTH_FACTOR_MAX)) as u32;
        if elapsed_ms >= lease_ms {
            self.limit = Some(safe.max(1));
            return;
        }
        let proven = if elapsed_ms < lease_ms / 2 {
            self.slow_count = 0;
            safe.max(count + count.div_ceil(8))
        } else {
            // If fewer records are no faster than those before the expiry, the consumer works in parallel.
            replace(&mut self.slow_count, count)
        };
        self.limit = self.limit.map(|limit| limit.max(proven));
    }
}

/// The paces of the members of one core between their sessions. An expiry ends a session.
#[derive(Debug, Default)]
pub struct SavedPaces(RefCell<BTreeMap<SessionId, Pace>>);

impl SavedPaces {
    /// Keeps the pace of a session that has ended, if it can limit the next one. A full table forgets an arbitrary member.
    pub fn save(&self, member: SessionId, pace: Pace) {
        if pace.limit.is_some() || pace.abandoned.is_some() {
            let mut paces = self.0.borrow_mut();
            if paces.len() == SAVED_MAX {
                paces.pop_first();
            }
            paces.insert(member, pace);
        }
    }

    /// Removes the pace of a member that opens a session.
    pub fn take(&self, member: SessionId) -> Pace {
        let mut paces = self.0.borrow_mut();
        paces.remove(&member).unwrap_or_default()
    }
}

/// Limits how often a fetch ends early because other brokers have messages for its member.
///
/// A consumer that asks the brokers in turn asks each at most once for each of its partitions. If it gets no lease in that time,
/// it cannot take those messages, and more early responses would be a busy loop.
#[derive(Debug, Default)]
pub struct EarlyResponses {
    leased_at_ms: u64,
    count: usize,
}

impl EarlyResponses {
    /// Whether a fetch of `partitions` may end early, given the Unix time of the member's latest lease. If not, it must wait in full.
    pub fn try_take(&mut self, leased_at_ms: u64, partitions: usize) -> bool {
        if leased_at_ms > self.leased_at_ms {
            self.leased_at_ms = leased_at_ms;
            self.count = 0;
        }
        let is_allowed = self.count < partitions + EXTRA_EARLY_RESPONSES;
        self.count = if is_allowed { self.count + 1 } else { 0 };
        is_allowed
    }
}
