//! Decides how long a core collects small publishes before it handles them in one step.
//!
//! Publishes that share a step also share replication writes, journal writes and wakeups. Waiting helps only if clients keep
//! sending in the meantime. Clients that wait for their responses stop sending, so a window would only lower their rate.
//! The window is therefore tried periodically, and kept while its second half receives a part of the publishes.
//!
//! Invariant: no publish waits longer than the configured width.

use crate::time::Monotonic;

/// The interval between trials of the window, in milliseconds.
const TRIAL_INTERVAL_MS: u64 = 1_000;
/// The window is kept while at least one in this many publishes arrives in its second half.
const LATE_ONE_IN: usize = 4;
/// The credit with which a trial starts, in windows that fall short of [`LATE_ONE_IN`].
const TRIAL_CREDIT: u32 = 2;
/// The most credit that a window in use can save up.
const CREDIT_MAX: u32 = 16;

/// The commit window of one core.
#[derive(Debug)]
pub struct CommitWindow {
    width_us: u64,
    /// The start of the second half of the open window.
    midpoint: Option<Monotonic>,
    /// The publishes in the first and the second half.
    arrivals: [usize; 2],
    /// Zero while the window is not in use.
    credit: u32,
    next_trial: Monotonic,
}

impl CommitWindow {
    /// Creates a window of `width_us` microseconds. Zero disables it.
    pub fn new(width_us: u64) -> Self {
        Self {
            width_us,
            midpoint: None,
            arrivals: [0; 2],
            credit: 0,
            next_trial: Monotonic::default(),
        }
    }

    /// Opens a window, and returns its width in microseconds. It is zero unless `is_busy`, which means that many
    /// partitions receive small writes.
    pub fn open(&mut self, is_busy: bool, now: Monotonic) -> u64 {
        if is_busy && self.credit == 0 && now >= self.next_trial {
            self.credit = TRIAL_CREDIT;
        }
        let width_us = if is_busy && self.credit > 0 {
            self.width_us
        } else {
            0
        };
        self.midpoint = (width_us > 0).then_some(Monotonic(now.0 + width_us / 2));
        self.arrivals = [0; 2];
        width_us
    }

    /// Counts a publish that joins the window.
    pub fn record(&mut self, now: Monotonic) {
        self.arrivals[usize::from(Some(now) >= self.midpoint)] += 1;
    }

    /// Closes a window that has lasted its whole width.
    pub fn close(&mut self, now: Monotonic) {
        let [early, late] = self.arrivals;
        if self.midpoint.take().is_some() {
            self.credit = if late * LATE_ONE_IN >= early + late {
                (self.credit + 1).min(CREDIT_MAX)
            } else {
                self.credit - 1
            };
            self.next_trial = now.plus_ms(TRIAL_INTERVAL_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of two seconds that is spent in windows, in percent, if the first `active_us` of each have publishes.
    fn waiting_percent(
        window: &mut CommitWindow,
        now: &mut Monotonic,
        is_busy: bool,
        active_us: u64,
    ) -> u64 {
        let (end, mut waited_us) = (now.plus_ms(2_000), 0);
        while *now < end {
            let width_us = window.open(is_busy, *now);
            for at in (0..=width_us.min(active_us)).step_by(100) {
                window.record(Monotonic(now.0 + at));
            }
            waited_us += width_us;
            now.0 += width_us + 100;
            window.close(*now);
        }
        waited_us / 20_000
    }

    #[test]
    fn window_is_used_only_while_publishes_keep_arriving() {
        let (window, now) = (&mut CommitWindow::new(4_000), &mut Monotonic(0));
        assert_eq!(waiting_percent(window, now, false, 4_000), 0);
        assert_eq!(waiting_percent(window, now, true, 1_000), 0);
        assert!(waiting_percent(window, now, true, 4_000) > 50);
        assert!(waiting_percent(window, now, true, 4_000) > 95);
        assert!(waiting_percent(window, now, true, 1_000) < 5);
        assert_eq!(
            waiting_percent(&mut CommitWindow::new(0), now, true, 4_000),
            0
        );
    }
}
