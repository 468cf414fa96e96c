//! The send schedule of a producer.
//!
//! The schedule is open-loop: it advances regardless of broker progress, and any delay in sending a
//! record counts as latency.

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
    records_per_s: Option<f64>,
    /// Index of the period's first record.
    first_record: u64,
}

/// The schedule of one producer. Records are numbered from 0 across all phases.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// This producer's offset within the send interval, in `(0, 1]`. It prevents producers with the
    /// same rate from sending simultaneously.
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
        let was_unthrottled = self
            .periods
            .last()
            .is_some_and(|last| last.records_per_s.is_none());
        // Overdue records keep their original send times.
        let first_record = if was_unthrottled {
            sent
        } else {
            self.due_by(at_s)
        };
        self.periods.push(RatePeriod {
            phase,
            start_s: at_s,
            records_per_s,
            first_record,
        });
    }

    /// Returns the number of records due by `at_s`, or `u64::MAX` while unthrottled.
    pub fn due_by(&self, at_s: f64) -> u64 {
        let Some(last) = self.periods.last() else {
            return 0;
        };
        let Some(rate) = last.records_per_s else {
            return u64::MAX;
        };
        let due = (at_s - last.start_s) * rate + 1.0 - self.stagger;
        last.first_record + due.max(0.0) as u64
    }

    /// Returns the send time of a record, or `None` if its period is unthrottled or paused.
    pub fn send_time(&self, record: u64) -> Option<SendTime> {
        let period = self
            .periods
            .iter()
            .rev()
            .find(|period| period.first_record <= record)?;
        let rate = period.records_per_s.filter(|rate| *rate > 0.0)?;
        let intervals = (record - period.first_record) as f64 + self.stagger;
        Some(SendTime {
            phase: period.phase,
            at_s: period.start_s + intervals / rate,
        })
    }
}
