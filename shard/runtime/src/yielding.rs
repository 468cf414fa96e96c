//! Decides when a busy core yields its CPU to the kernel's workers.
//!
//! Without FUA, a durable write is completed by a kernel worker that is bound to one CPU and must be woken up to three times.
//! If a core keeps that CPU busy, each wakeup can wait for the next scheduler tick (`docs/decisions.md`).
//!
//! Invariants:
//! 1. Long yields, which give the CPU to another busy thread, take about 1% of a core's time.

/// The time for which a core runs tasks between two yields, in nanoseconds.
const RUN_NS: u64 = 100_000;
/// A yield that takes longer has run more than the completion of a write, in nanoseconds.
const SHORT_YIELD_NS_MAX: u64 = 250_000;
/// A long yield is paid for with a pause of this many times its duration.
const PAUSE_FACTOR: u64 = 100;
/// Pauses are first taken from up to this much past time, in nanoseconds, because a hypervisor also prolongs a yield now and then.
const CREDIT_NS_MAX: u64 = 2_000_000_000;
/// The longest pause, in nanoseconds. The process may have been stopped during the yield.
const PAUSE_NS_MAX: u64 = 1_000_000_000;

/// The yields of one core. All times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub(super) struct YieldSchedule {
    run_ns: u64,
    paused_until_ns: u64,
}

impl YieldSchedule {
    /// Records that tasks have run from `start_ns` to `end_ns`, and returns whether a yield is due.
    pub fn record_run(&mut self, start_ns: u64, end_ns: u64) -> bool {
        self.run_ns += end_ns - start_ns;
        self.run_ns >= RUN_NS && end_ns >= self.paused_until_ns
    }

    /// Records a yield.
    pub fn record_yield(&mut self, start_ns: u64, end_ns: u64) {
        self.run_ns = 0;
        let yield_ns = end_ns - start_ns;
        if yield_ns > SHORT_YIELD_NS_MAX {
            let from_ns = self
                .paused_until_ns
                .max(end_ns.saturating_sub(CREDIT_NS_MAX));
            self.paused_until_ns = (from_ns + yield_ns * PAUSE_FACTOR).min(end_ns + PAUSE_NS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of yields in ten seconds of tasks that take 20 µs, if each yield takes `yield_ns`.
    fn count_yields(yield_ns: u64) -> u64 {
        let mut schedule = YieldSchedule::default();
        let mut now_ns = 0;
        let mut yields = 0;
        for _ in 0..500_000 {
            now_ns += 20_000;
            if schedule.record_run(now_ns - 20_000, now_ns) {
                schedule.record_yield(now_ns, now_ns + yield_ns);
                now_ns += yield_ns;
                yields += 1;
            }
        }
        yields
    }

    #[test]
    fn core_keeps_yielding_to_kernel_workers() {
        assert_eq!(count_yields(60_000), 100_000);
    }

    #[test]
    fn busy_thread_gets_a_hundredth_of_the_time() {
        let yielded_ms = count_yields(4_000_000) * 4;
        assert!((100..=104).contains(&yielded_ms), "{yielded_ms}");
    }

    #[test]
    fn single_long_yield_causes_no_pause() {
        let mut schedule = YieldSchedule::default();
        let now_ns = 5_000_000_000;
        schedule.record_yield(now_ns - 6_000_000, now_ns);
        assert!(schedule.record_run(now_ns, now_ns + RUN_NS));
    }

    #[test]
    fn core_yields_again_a_second_after_it_was_stopped() {
        assert_eq!(count_yields(60_000_000_000), 10);
    }
}
