//! Decides when a worker may start a handler: at a limited rate, and only for probes while the handler is unavailable.

use std::num::NonZeroU32;

/// How long unused permits accumulate, in milliseconds. This covers the round trip of the fetch that uses them.
const BURST_MS: u64 = 100;
/// The credit for one start. A rate per second thus earns its own number in each millisecond.
const START_CREDIT: u64 = 1_000;
/// The first and the longest interval between probes, in milliseconds.
const PROBE_INTERVAL_MS_MIN: u64 = 100;
const PROBE_INTERVAL_MS_MAX: u64 = 1_000;

/// `Id` identifies one call of the handler.
#[derive(Debug)]
pub(super) struct Pace<Id> {
    rate: Option<Rate>,
    suspension: Option<Suspension<Id>>,
}

/// A token bucket that had `credit` at `at_ms`.
#[derive(Debug)]
struct Rate {
    per_second: u64,
    credit: u64,
    at_ms: u64,
}

impl Rate {
    fn credit_at(&self, now_ms: u64) -> u64 {
        let earned = (now_ms - self.at_ms).saturating_mul(self.per_second);
        (self.credit.saturating_add(earned)).min(START_CREDIT + BURST_MS * self.per_second)
    }

    fn next_permit_at_ms(&self) -> u64 {
        self.at_ms + (START_CREDIT.saturating_sub(self.credit)).div_ceil(self.per_second)
    }
}

#[derive(Debug)]
struct Suspension<Id> {
    reason: String,
    interval_ms: u64,
    next_probe_at_ms: u64,
    /// The running probes. A probe does not wait for the previous one, which may be slow.
    probes: Vec<Id>,
}

impl<Id: PartialEq> Pace<Id> {
    pub fn new() -> Self {
        Self {
            rate: None,
            suspension: None,
        }
    }

    pub fn limit_rate(&mut self, per_second: NonZeroU32) {
        self.rate = Some(Rate {
            per_second: per_second.get().into(),
            credit: START_CREDIT,
            at_ms: 0,
        });
    }

    pub fn is_limited(&self) -> bool {
        self.rate.is_some() || self.suspension.is_some()
    }

    pub fn stall_reason(&self) -> Option<&str> {
        Some(&self.suspension.as_ref()?.reason)
    }

    /// The number of handlers that may start now.
    pub fn permits(&self, now_ms: u64) -> usize {
        let by_rate = self.rate.as_ref().map_or(usize::MAX, |rate| {
            (rate.credit_at(now_ms) / START_CREDIT) as usize
        });
        match &self.suspension {
            Some(suspension) => by_rate.min((suspension.next_probe_at_ms <= now_ms).into()),
            None => by_rate,
        }
    }

    /// When there will be a permit, or `u64::MAX` if there already is one.
    pub fn wake_at_ms(&self, now_ms: u64) -> u64 {
        let probe_at_ms = (self.suspension.as_ref()).map(|suspension| suspension.next_probe_at_ms);
        let at_ms = probe_at_ms.max(self.rate.as_ref().map(Rate::next_permit_at_ms));
        at_ms.filter(|at_ms| *at_ms > now_ms).unwrap_or(u64::MAX)
    }

    /// Uses a permit.
    pub fn on_started(&mut self, id: Id, now_ms: u64) {
        debug_assert!(self.permits(now_ms) > 0, "a start needs a permit");
        if let Some(rate) = &mut self.rate {
            (rate.credit, rate.at_ms) = (rate.credit_at(now_ms) - START_CREDIT, now_ms);
        }
        if let Some(suspension) = &mut self.suspension {
            suspension.interval_ms = (suspension.interval_ms * 2).min(PROBE_INTERVAL_MS_MAX);
            suspension.next_probe_at_ms = now_ms + suspension.interval_ms;
            suspension.probes.push(id);
        }
    }

    /// Records a call that found the handler unavailable.
    pub fn suspend(&mut self, id: Id, reason: &str, now_ms: u64) {
        let suspension = self.suspension.get_or_insert_with(|| Suspension {
            reason: String::new(),
            interval_ms: PROBE_INTERVAL_MS_MIN,
            next_probe_at_ms: now_ms + PROBE_INTERVAL_MS_MIN,
            probes: Vec::new(),
        });
        reason.clone_into(&mut suspension.reason);
        suspension.probes.retain(|probe| *probe != id);
    }

    /// Records any other result. Only a probe ends a suspension, because a system that stops may still finish earlier calls.
    pub fn on_finished(&mut self, id: Id) {
        self.suspension
            .take_if(|suspension| suspension.probes.contains(&id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a handler whenever the pace allows it, and returns the times.
    fn starts(pace: &mut Pace<u64>, mut now_ms: u64, end_ms: u64) -> Vec<u64> {
        let mut times = Vec::new();
        while now_ms < end_ms {
            if pace.permits(now_ms) > 0 {
                pace.on_started(now_ms, now_ms);
                times.push(now_ms);
            } else {
                now_ms = pace.wake_at_ms(now_ms);
            }
        }
        times
    }

    #[test]
    fn rate_is_kept_and_a_pause_earns_only_a_short_burst() {
        for per_second in [1, 3, 50, 7_000] {
            let mut pace = Pace::new();
            pace.limit_rate(NonZeroU32::MIN.saturating_add(per_second - 1));
            let count = starts(&mut pace, 0, 10_001).len();
            assert_eq!(count, 10 * per_second as usize + 1);
            assert_eq!(pace.permits(3_600_000), per_second as usize / 10 + 1);
        }
    }

    #[test]
    fn unavailable_handler_gets_only_probes_until_one_has_another_result() {
        let mut pace = Pace::new();
        pace.suspend(0, "down", 0);
        assert_eq!(starts(&mut pace, 0, 3_000), [100, 300, 700, 1_500, 2_500]);
        pace.suspend(100, "still down", 3_000);
        // This call began before the suspension.
        pace.on_finished(1);
        assert_eq!(pace.stall_reason(), Some("still down"));
        assert_eq!((pace.permits(3_000), pace.permits(60_000)), (0, 1));
        pace.on_finished(2_500);
        assert_eq!(
            (pace.stall_reason(), pace.permits(3_000)),
            (None, usize::MAX)
        );
    }
}
