//! Decides how long a core collects small publishes before it handles them in one step.
//!
//! Publishes that share a step also share disk writes, replication messages and wakeups. Waiting helps only if requests
//! arrive at a high rate, and keep arriving in the meantime. Clients that wait for their responses stop sending, so a window
//! would only lower their rate. The window is therefore tried periodically, and kept while its second half receives a part
//! of the publishes.
//!
//! Invariants:
//! 1. No window is wider than the configured width.
//! 2. Requests that are sent one at a time never open a window.

use crate::time::Monotonic;

/// The interval between trials of the window, in milliseconds.
const TRIAL_INTERVAL_MS: u64 = 1_000;
/// A window opens only if the previous period had this many requests per width.
const REQUESTS_MIN: u64 = 3;
/// The window is kept while at least one in this many publishes arrives in its second half.
const LATE_ONE_IN: usize = 4;
/// The credit with which a trial starts, in windows that fall short of [`LATE_ONE_IN`].
const TRIAL_CREDIT: u32 = 2;
/// The most credit that a window in use can save up.
const CREDIT_MAX: u32 = 16;

/// The commit window of one tenant on one core.
#[derive(Debug)]
pub(super) struct CommitWindow {
    width_us: u64,
    period: Period,
    /// Whether the requests of the previous period would have gained from a window.
    was_busy: bool,
    /// The start of the second half of the open window.
    midpoint: Option<Monotonic>,
    early_publishes: usize,
    late_publishes: usize,
    /// Zero while the window is not in use.
    credit: u32,
    next_trial: Monotonic,
}

/// The arrivals within one width. The period lasts until the next arrival.
#[derive(Debug, Default)]
struct Period {
    start: Monotonic,
    requests: u64,
    /// Whether a request arrived before an earlier one had its response.
    has_overlap: bool,
}

impl CommitWindow {
    /// Creates a window of `width_us` microseconds. Zero disables it.
    pub fn new(width_us: u64) -> Self {
        Self {
            width_us,
            period: Period::default(),
            was_busy: false,
            midpoint: None,
            early_publishes: 0,
            late_publishes: 0,
            credit: 0,
            next_trial: Monotonic::default(),
        }
    }

    /// Measures the arrival rate. `overlaps` means that an earlier request has no response yet.
    pub fn observe(&mut self, overlaps: bool, at: Monotonic) {
        let elapsed_us = at.0.saturating_sub(self.period.start.0);
        if elapsed_us >= self.width_us {
            // The count alone would not do, because three requests fit into a width if they are just under half of it apart.
            self.was_busy = elapsed_us < 2 * self.width_us
                && self.period.requests * self.width_us >= REQUESTS_MIN * elapsed_us
                && self.period.has_overlap;
            self.period = Period {
                start: at,
                ..Period::default()
            };
        }
        self.period.requests += 1;
        self.period.has_overlap |= overlaps;
    }

    /// The start of the latest period with a request.
    pub fn active_at(&self) -> Monotonic {
        self.period.start
    }

    /// Opens a window for a request that arrived `at` this time. Returns its end, or `None` if the request should not wait.
    pub fn open(&mut self, at: Monotonic) -> Option<Monotonic> {
        if self.was_busy && self.credit == 0 && at >= self.next_trial {
            self.credit = TRIAL_CREDIT;
        }
        let is_used = self.was_busy && self.credit > 0;
        self.midpoint = is_used.then_some(Monotonic(at.0 + self.width_us / 2));
        self.early_publishes = 0;
        self.late_publishes = 0;
        is_used.then_some(Monotonic(at.0 + self.width_us))
    }

    /// Counts publishes that join the window.
    pub fn record(&mut self, publishes: usize, at: Monotonic) {
        if self.midpoint.is_none_or(|midpoint| at >= midpoint) {
            self.late_publishes += publishes;
        } else {
            self.early_publishes += publishes;
        }
    }

    /// Closes a window that has lasted its whole width.
    pub fn close(&mut self) {
        let Some(midpoint) = self.midpoint.take() else {
            return;
        };
        self.credit =
            if self.late_publishes * LATE_ONE_IN >= self.early_publishes + self.late_publishes {
                (self.credit + 1).min(CREDIT_MAX)
            } else {
                self.credit - 1
            };
        self.next_trial = midpoint.plus_ms(TRIAL_INTERVAL_MS);
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BinaryHeap;
    use core::cmp::Reverse;

    use super::*;

    const RESPONSE_US: u64 = 600;

    /// How clients choose the time of their next request.
    #[derive(Clone, Copy)]
    enum Clients {
        /// This many clients send as soon as they have their response.
        Waiting(u64),
        /// A request arrives after each interval of this many microseconds.
        Paced(u64),
    }

    fn waiting_percent(width_us: u64, clients: Clients) -> f64 {
        waiting_percent_with(width_us, RESPONSE_US, clients)
    }

    /// The share of the requests in four seconds that wait in a window, in percent. A step responds after `response_us`.
    fn waiting_percent_with(width_us: u64, response_us: u64, clients: Clients) -> f64 {
        let mut window = CommitWindow::new(width_us);
        let mut arrivals: BinaryHeap<Reverse<u64>> = match clients {
            Clients::Waiting(count) => (0..count).map(|index| Reverse(index * 50)).collect(),
            Clients::Paced(interval_us) => (0..4_000_000 / interval_us)
                .map(|index| Reverse(index * interval_us))
                .collect(),
        };
        let mut open_until = None;
        let mut answered_at = 0;
        let mut requests = 0;
        let mut waiting = 0;
        while let Some(Reverse(at_us)) = arrivals.pop().filter(|at| at.0 < 4_000_000) {
            let at = Monotonic(at_us);
            if open_until.take_if(|until| *until <= at).is_some() {
                window.close();
            }
            window.observe(at_us < answered_at, at);
            open_until = open_until.or_else(|| window.open(at));
            window.record(1, at);
            requests += 1;
            waiting += u32::from(open_until.is_some());
            answered_at = open_until.unwrap_or(at).0 + response_us;
            if let Clients::Waiting(_) = clients {
                arrivals.push(Reverse(answered_at));
            }
        }
        100.0 * f64::from(waiting) / f64::from(requests)
    }

    #[test]
    fn requests_that_keep_arriving_are_collected() {
        assert!(waiting_percent(4_000, Clients::Paced(300)) > 99.0);
        assert_eq!(waiting_percent(0, Clients::Paced(300)), 0.0);
    }

    #[test]
    fn lone_and_infrequent_requests_never_wait() {
        assert_eq!(waiting_percent(4_000, Clients::Waiting(1)), 0.0);
        assert_eq!(waiting_percent(4_000, Clients::Paced(3_000)), 0.0);
    }

    #[test]
    fn two_requests_per_window_do_not_wait_although_they_overlap() {
        let percent = |interval_us| waiting_percent_with(4_000, 2_500, Clients::Paced(interval_us));
        assert_eq!(percent(1_990), 0.0);
        assert!(percent(1_300) > 99.0);
    }

    #[test]
    fn clients_that_wait_for_their_responses_see_only_trials() {
        let percent = waiting_percent(4_000, Clients::Waiting(8));
        assert!(percent > 0.0 && percent < 1.0, "{percent}");
    }
}
