//! The send schedule of a producer.
//!
//! The schedule is open-loop: it advances regardless of broker progress, and any delay in sending a
//! record counts as latency.

/// Evenly spaced send times. Times are seconds since the first interval began.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    pub records_per_s: f64,
    /// The producer's offset within the send interval, in `(0, 1]`. It prevents producers with the
    /// same rate from sending simultaneously.
    pub stagger: f64,
}

impl Pace {
    /// When the record with this index is due. The rate must not be zero.
    pub fn due_s(self, record: u64) -> f64 {
        (record as f64 + self.stagger) / self.records_per_s
    }

    /// The number of records that are due by `elapsed_s`.
    pub fn due_by(self, elapsed_s: f64) -> u64 {
        (elapsed_s * self.records_per_s + 1.0 - self.stagger).max(0.0) as u64
    }
}

/// The scheduled send time of a record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SendTime {
    /// The phase that scheduled the record.
    pub phase: usize,
    /// Seconds since the start of the run.
    pub at_s: f64,
}

/// A period with a constant rate.
#[derive(Clone, Copy, Debug)]
struct RatePeriod {
    phase: usize,
    start_s: f64,
    /// `None` means unthrottled.
    pace: Option<Pace>,
    /// Index of the period's first record.
    first_record: u64,
}

/// The schedule of one producer. Records are numbered from 0 across all phases.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// See [`Pace::stagger`].
    stagger: f64,
    periods: Vec<RatePeriod>,
}

impl Schedule {
    /// Creates an empty schedule for producer `index` of `producers`.
    pub fn new(index: u32, producers: u32) -> Self {
        Self {
            stagger: f64::from(index + 1) / f64::from(producers.max(1)),
            periods: Vec::new(),
        }
    }

    /// Changes the rate at `at_s`. `None` means unthrottled. `sent` is the number of records sent
    /// so far.
    pub fn set_rate(&mut self, phase: usize, at_s: f64, records_per_s: Option<f64>, sent: u64) {
        let was_unthrottled = self.periods.last().is_some_and(|last| last.pace.is_none());
        // Overdue records keep their original send times.
        let first_record = if was_unthrottled {
            sent
        } else {
            self.due_by(at_s)
        };
        self.periods.push(RatePeriod {
            phase,
            start_s: at_s,
            pace: records_per_s.map(|records_per_s| Pace {
                records_per_s,
                stagger: self.stagger,
            }),
            first_record,
        });
    }

    /// Returns the number of records due by `at_s`, or `u64::MAX` while unthrottled.
    pub fn due_by(&self, at_s: f64) -> u64 {
        let Some(last) = self.periods.last() else {
            return 0;
        };
        let Some(pace) = last.pace else {
            return u64::MAX;
        };
        last.first_record + pace.due_by(at_s - last.start_s)
    }

    /// Returns the send time of a record, or `None` if its period is unthrottled or paused.
    pub fn send_time(&self, record: u64) -> Option<SendTime> {
        let period = self
            .periods
            .iter()
            .rev()
            .find(|period| period.first_record <= record)?;
        let pace = period.pace.filter(|pace| pace.records_per_s > 0.0)?;
        Some(SendTime {
            phase: period.phase,
            at_s: period.start_s + pace.due_s(record - period.first_record),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_change_preserves_overdue_send_times() {
        let mut schedule = Schedule::new(0, 1);
        schedule.set_rate(0, 0.0, Some(10.0), 0);
        assert_eq!((schedule.due_by(0.05), schedule.due_by(0.1)), (0, 1));
        schedule.set_rate(1, 10.0, Some(1_000.0), 7);
        assert_eq!(schedule.due_by(10.5), 100 + 500);
        let late = schedule.send_time(99).unwrap();
        assert_eq!((late.phase, late.at_s), (0, 10.0));
        let first = schedule.send_time(100).unwrap();
        assert_eq!((first.phase, first.at_s), (1, 10.001));
    }

    #[test]
    fn rate_after_unthrottled_period_starts_at_first_unsent_record() {
        let mut schedule = Schedule::new(0, 1);
        schedule.set_rate(0, 0.0, None, 0);
        assert_eq!(schedule.due_by(0.0), u64::MAX);
        schedule.set_rate(1, 5.0, Some(0.0), 1_234);
        schedule.set_rate(1, 6.0, Some(2.0), 1_234);
        assert_eq!(schedule.send_time(1_233), None);
        assert_eq!(schedule.send_time(1_234).unwrap().at_s, 6.5);
        assert_eq!(schedule.due_by(7.0), 1_236);
    }

    #[test]
    fn producers_with_equal_rates_are_staggered() {
        let due = |index| {
            let mut schedule = Schedule::new(index, 4);
            schedule.set_rate(0, 0.0, Some(1.0), 0);
            schedule.send_time(0).unwrap().at_s
        };
        assert_eq!([0, 1, 2, 3].map(due), [0.25, 0.5, 0.75, 1.0]);
    }
}
