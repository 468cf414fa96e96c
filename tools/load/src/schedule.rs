//! The send schedule of producers.
//!
//! The schedule is open-loop: it advances regardless of broker progress, and any delay in sending a
//! record counts as latency. Times are seconds since the start of the load on this host.

use serde::{Deserialize, Serialize};

/// The bits of a sequence that count the records within their phase.
const INDEX_BITS: u32 = 48;
/// The number of phases that the other bits distinguish.
pub const PHASES_MAX: usize = 1 << (u64::BITS - INDEX_BITS);

/// The target publish rate.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Rate {
    /// As fast as the producers' limits on pending records allow.
    Max,
    /// Records per second.
    RecordsPerS(f64),
}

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

/// The load of one phase.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rates {
    /// The total rate of the producers.
    pub publish: Rate,
    /// The number of producers that share it. The others are idle.
    pub producers: u32,
    /// The limit of each group, in records per second. Groups without one read as fast as they can.
    pub read: Vec<Option<f64>>,
}

/// A record's place in the schedule of its producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    pub phase: usize,
    /// The number of earlier records in the phase.
    pub index: u64,
}

impl Slot {
    /// The sequence in the record, from which a consumer derives its send time.
    pub fn sequence(self) -> u64 {
        ((self.phase as u64) << INDEX_BITS) | self.index
    }

    pub fn from_sequence(sequence: u64) -> Self {
        Self {
            phase: (sequence >> INDEX_BITS) as usize,
            index: sequence % (1 << INDEX_BITS),
        }
    }
}

/// What one producer does in one phase.
enum Duty {
    Idle,
    Paced(Pace),
    Unthrottled,
}

#[derive(Debug)]
struct Period {
    start_s: f64,
    rates: Rates,
}

impl Period {
    fn duty(&self, producer: u32) -> Duty {
        let producers = self.rates.producers;
        match self.rates.publish {
            _ if producer >= producers => Duty::Idle,
            Rate::Max => Duty::Unthrottled,
            Rate::RecordsPerS(rate) if rate > 0.0 => Duty::Paced(Pace {
                records_per_s: rate / f64::from(producers),
                stagger: f64::from(producer + 1) / f64::from(producers),
            }),
            Rate::RecordsPerS(_) => Duty::Idle,
        }
    }
}

/// The phases that have begun. They determine the send time of every record.
#[derive(Debug, Default)]
pub struct Timetable {
    periods: Vec<Period>,
}

impl Timetable {
    /// Ends the current phase and begins the next. Overdue records keep their phase and their send times.
    pub fn begin(&mut self, start_s: f64, rates: Rates) {
        self.periods.push(Period { start_s, rates });
    }

    /// The number of phases that have begun.
    pub fn phases(&self) -> usize {
        self.periods.len()
    }

    /// The limit of a group in the current phase, in records per second.
    pub fn read_limit(&self, group: usize) -> Option<f64> {
        *self.periods.last()?.rates.read.get(group)?
    }

    /// Whether the phase of `slot` is the current one, and has no records for the producer.
    pub fn is_idle(&self, producer: u32, slot: Slot) -> bool {
        let current = &self.periods[slot.phase.min(self.phases())..];
        matches!(current, [period] if matches!(period.duty(producer), Duty::Idle))
    }

    /// The send time of a record, or `None` if its phase has no schedule.
    pub fn due_s(&self, producer: u32, slot: Slot) -> Option<f64> {
        let period = self.periods.get(slot.phase)?;
        match period.duty(producer) {
            Duty::Paced(pace) => Some(period.start_s + pace.due_s(slot.index)),
            Duty::Idle | Duty::Unthrottled => None,
        }
    }

    /// Moves `slot` out of phases that have ended without further records, and returns whether its record is due.
    pub fn advance(&self, producer: u32, slot: &mut Slot, now_s: f64) -> bool {
        while slot.index >= self.due_records(producer, slot.phase, now_s) {
            if slot.phase + 1 >= self.phases() {
                let duty = self.periods.last().map(|period| period.duty(producer));
                return matches!(duty, Some(Duty::Unthrottled));
            }
            *slot = Slot {
                phase: slot.phase + 1,
                index: 0,
            };
        }
        true
    }

    /// The number of records from `slot` on whose send time has passed.
    pub fn overdue(&self, producer: u32, slot: Slot, now_s: f64) -> u64 {
        let due = |phase| self.due_records(producer, phase, now_s);
        let later: u64 = (slot.phase + 1..self.phases()).map(due).sum();
        due(slot.phase).saturating_sub(slot.index) + later
    }

    /// The number of records of a phase whose send time has passed.
    pub fn due_records(&self, producer: u32, phase: usize, now_s: f64) -> u64 {
        let Some(period) = self.periods.get(phase) else {
            return 0;
        };
        let next = self.periods.get(phase + 1);
        let end_s = next.map_or(now_s, |next| next.start_s);
        match period.duty(producer) {
            Duty::Paced(pace) => pace.due_by(end_s - period.start_s),
            Duty::Idle | Duty::Unthrottled => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timetable(producers: u32, phases: &[(f64, Rate)]) -> Timetable {
        let mut timetable = Timetable::default();
        for &(start_s, publish) in phases {
            let rates = Rates {
                publish,
                producers,
                read: Vec::new(),
            };
            timetable.begin(start_s, rates);
        }
        timetable
    }

    fn slot(phase: usize, index: u64) -> Slot {
        Slot { phase, index }
    }

    #[test]
    fn rate_change_preserves_overdue_send_times() {
        let phases = [
            (0.0, Rate::RecordsPerS(10.0)),
            (10.0, Rate::RecordsPerS(1_000.0)),
        ];
        let first = timetable(1, &phases[..1]);
        assert!(!first.advance(0, &mut slot(0, 0), 0.05) && first.advance(0, &mut slot(0, 0), 0.1));
        let both = timetable(1, &phases);
        assert_eq!(both.overdue(0, slot(0, 7), 10.5), 93 + 500);
        for (mut next, expected, due_s) in [
            (slot(0, 99), slot(0, 99), 10.0),
            (slot(0, 100), slot(1, 0), 10.001),
        ] {
            assert!(both.advance(0, &mut next, 10.5));
            assert_eq!(Slot::from_sequence(next.sequence()), expected);
            assert_eq!(both.due_s(0, next), Some(due_s));
        }
    }

    #[test]
    fn unthrottled_phase_leaves_no_overdue_records() {
        let phases = [(0.0, Rate::Max), (5.0, Rate::RecordsPerS(0.0))];
        let mut next = slot(0, 1_234);
        assert!(timetable(1, &phases[..1]).advance(0, &mut next, 0.0));
        let both = timetable(1, &phases);
        assert_eq!(both.due_s(0, next), None);
        assert!(!both.is_idle(0, next));
        assert!(!both.advance(0, &mut next, 6.0));
        assert!(both.is_idle(0, next));
    }

    #[test]
    fn producers_with_equal_rates_are_staggered() {
        let timetable = timetable(4, &[(0.0, Rate::RecordsPerS(4.0))]);
        let due = [0, 1, 2, 3, 4].map(|producer| timetable.due_s(producer, slot(0, 0)));
        assert_eq!(due, [Some(0.25), Some(0.5), Some(0.75), Some(1.0), None]);
    }
}
