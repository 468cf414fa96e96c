//! The cluster time, which a broker uses in place of its system clock for everything that stamps, releases, expires or deletes.
//!
//! It is derived in two stages. Each broker first compares its system clock with its monotonic clock, and ignores a step for
//! [`STEP_HOLD_MS`]. The result is its *steady clock*. The brokers then exchange their steady clocks with the health poll.
//! If a minority of these is wrong, the true time lies between the latest time that a majority has reached and the earliest
//! time that a majority has not passed. The cluster time runs on the monotonic clock, and is moved only to stay in that range.
//!
//! Invariants:
//! 1. The clocks of a minority of the responding brokers never move the cluster time away from those of the others.
//! 2. While a majority of the voters does not respond, nothing but the monotonic clock moves the cluster time.
//! 3. For [`EXPIRY_DELAY_MS`] after a forward step of the system clock, the step makes nothing expire. This protects a
//!    standalone broker, and a cluster whose time source is wrong.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::ids::BrokerId;
use crate::metadata::commit_quorum;
use crate::mutations::{Rule, holds};
use crate::time::{CLOCK_TOLERANCE_MS, ClusterTime, Monotonic, Now, Wall};

/// How long a step of the system clock is ignored, in milliseconds. If it is undone by then, it has had no effect.
pub const STEP_HOLD_MS: u64 = 10 * 60_000;

/// How long a forward step does not count toward the age of data, in milliseconds.
pub const EXPIRY_DELAY_MS: u64 = 24 * 3_600_000;

/// The age at which the reading of another broker's clock is discarded, in milliseconds.
const READING_MS_MAX: u64 = 3_000;

/// The largest uncertainty with which a broker starts while others are missing, in milliseconds.
const START_UNCERTAINTY_MS_MAX: u64 = 60_000;

/// The clocks of a broker at the time of its response to a poll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClockReport {
    /// Its steady clock.
    #[n(0)]
    pub steady: Wall,
    /// Its cluster time, or `None` while it is starting.
    #[n(1)]
    pub cluster: Option<Wall>,
}

/// How the system clock of a broker relates to the cluster time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClockStatus {
    /// The milliseconds by which the system clock is ahead. Zero within [`CLOCK_TOLERANCE_MS`].
    #[n(0)]
    pub skew_ms: i64,
    /// See [`Now::expiry_lag_ms`].
    #[n(1)]
    pub expiry_lag_ms: u64,
}

/// The reading of another broker's clock. Like all offsets here, these are relative to the local monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    /// The offset of the steady clock. It is a range because the response was made at some point during the round trip.
    steady: OffsetRange,
    cluster_offset_ms: Option<i64>,
    received_at: Monotonic,
}

#[derive(Clone, Copy, Debug)]
struct OffsetRange {
    earliest_ms: i64,
    latest_ms: i64,
}

/// The cluster time from before a forward step (invariant 3).
#[derive(Clone, Copy, Debug)]
struct BeforeStep {
    offset_ms: i64,
    until: Monotonic,
}

/// One broker's estimate of the cluster time.
#[derive(Debug)]
pub struct ClusterClock {
    local: BrokerId,
    system_offset_ms: i64,
    steady_offset_ms: i64,
    /// When the system clock began to differ from the steady clock.
    stepped_at: Option<Monotonic>,
    before_step: Option<BeforeStep>,
    /// `None` until enough brokers have responded.
    cluster_offset_ms: Option<i64>,
    readings: BTreeMap<BrokerId, Reading>,
}

impl ClusterClock {
    /// Creates the clock of broker `local`, given its system clock. It has no time before [`Self::update`].
    pub fn new(local: BrokerId, system: Now) -> Self {
        let offset_ms = system.wall.offset_from(system.monotonic);
        Self {
            local,
            system_offset_ms: offset_ms,
            steady_offset_ms: offset_ms,
            stepped_at: None,
            before_step: None,
            cluster_offset_ms: None,
            readings: BTreeMap::new(),
        }
    }

    /// The response to another broker's poll.
    pub fn report(&self, now: Monotonic) -> ClockReport {
        let at = |offset_ms| Wall::at_offset(now, offset_ms);
        ClockReport {
            steady: at(self.steady_offset_ms),
            cluster: self.cluster_offset_ms.map(at),
        }
    }

    /// Records the response of another member to a poll that was sent at `sent_at`.
    pub fn observe(
        &mut self,
        peer: BrokerId,
        report: ClockReport,
        sent_at: Monotonic,
        received_at: Monotonic,
    ) {
        let reading = Reading {
            steady: OffsetRange {
                earliest_ms: report.steady.offset_from(received_at),
                latest_ms: report.steady.offset_from(sent_at.min(received_at)),
            },
            cluster_offset_ms: report.cluster.map(|time| time.offset_from(received_at)),
            received_at,
        };
        self.readings.insert(peer, reading);
    }

    /// Recomputes the time from the system clock and the recent responses. `voters` are those of the controller quorum.
    pub fn update(&mut self, system: Now, voters: &BTreeSet<BrokerId>) {
        let now = system.monotonic;
        self.system_offset_ms = system.wall.offset_from(now);
        self.update_steady_clock(now);
        self.readings
            .retain(|_, reading| now.ms_since(reading.received_at) < READING_MS_MAX);
        let responds = |id: &&BrokerId| **id == self.local || self.readings.contains_key(id);
        let responding = voters.iter().filter(responds).count();
        let range = (responding >= commit_quorum(voters.len())).then(|| self.majority_range());
        let mut peers = self.readings.values();
        // A starting broker cannot tell which of two clocks is right, but a broker that has been running can.
        let known_ms = self
            .cluster_offset_ms
            .or_else(|| peers.find_map(|reading| reading.cluster_offset_ms));
        let Some(range) = range else {
            // Invariant 2.
            self.cluster_offset_ms = known_ms;
            return;
        };
        let is_narrow = range.latest_ms.abs_diff(range.earliest_ms) <= START_UNCERTAINTY_MS_MAX;
        let can_start = is_narrow || responding == voters.len();
        self.cluster_offset_ms = known_ms
            .or(can_start.then_some(self.steady_offset_ms))
            .map(|offset_ms| offset_ms.clamp(range.earliest_ms, range.latest_ms));
    }

    fn update_steady_clock(&mut self, now: Monotonic) {
        self.before_step.take_if(|before| before.until <= now);
        let system_ms = self.system_offset_ms;
        let is_near = |offset_ms: i64| offset_ms.abs_diff(system_ms) <= CLOCK_TOLERANCE_MS;
        // A step to the cluster time is the correction of a wrong clock.
        if let Some(cluster_ms) = self.cluster_offset_ms
            && !is_near(cluster_ms)
            && !is_near(self.steady_offset_ms)
        {
            let stepped_at = *self.stepped_at.get_or_insert(now);
            if system_ms > cluster_ms {
                self.before_step = Some(BeforeStep {
                    offset_ms: self
                        .before_step
                        .map_or(cluster_ms, |before| before.offset_ms.min(cluster_ms)),
                    until: stepped_at.plus_ms(EXPIRY_DELAY_MS),
                });
            }
            if now.ms_since(stepped_at) < STEP_HOLD_MS {
                return;
            }
        }
        self.stepped_at = None;
        self.steady_offset_ms = system_ms;
    }

    /// The range that contains the true time if only a minority of the responding brokers is wrong (invariant 1).
    fn majority_range(&self) -> OffsetRange {
        let local = OffsetRange {
            earliest_ms: self.steady_offset_ms,
            latest_ms: self.steady_offset_ms,
        };
        let peers = self.readings.values().map(|reading| reading.steady);
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) = peers
            .chain([local])
            .map(|range| (range.earliest_ms, range.latest_ms))
            .unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        let majority = commit_quorum(earliest.len());
        let range = OffsetRange {
            earliest_ms: earliest[earliest.len() - majority],
            latest_ms: latest[majority - 1],
        };
        // Two majorities share a clock.
        assert!(range.earliest_ms <= range.latest_ms, "{range:?}");
        range
    }

    /// The cluster time. `None` while too few brokers have responded since the start, or their clocks contradict each other.
    pub fn time(&self) -> Option<ClusterTime> {
        if !holds(Rule::MajorityTime) {
            return Some(ClusterTime {
                offset_ms: self.system_offset_ms,
                expiry_lag_ms: 0,
            });
        }
        let offset_ms = self.cluster_offset_ms?;
        let before_ms = self
            .before_step
            .map_or(offset_ms, |before| before.offset_ms);
        let lag_ms = beyond_tolerance(offset_ms.saturating_sub(before_ms));
        Some(ClusterTime {
            offset_ms,
            expiry_lag_ms: u64::try_from(lag_ms).unwrap_or(0),
        })
    }

    /// The status at the last update.
    pub fn status(&self) -> ClockStatus {
        self.time()
            .map_or_else(ClockStatus::default, |time| ClockStatus {
                skew_ms: beyond_tolerance(self.system_offset_ms.saturating_sub(time.offset_ms)),
                expiry_lag_ms: time.expiry_lag_ms,
            })
    }

    /// The milliseconds by which the clock of each responding broker is ahead of the local one.
    pub fn differences_ms(&self) -> BTreeMap<u32, i64> {
        let ahead_ms = |reading: &Reading| {
            let offset_ms = reading.steady.earliest_ms;
            offset_ms.saturating_sub(self.steady_offset_ms)
        };
        let readings = self.readings.iter();
        readings
            .map(|(id, reading)| (id.get(), ahead_ms(reading)))
            .collect()
    }
}

fn beyond_tolerance(difference_ms: i64) -> i64 {
    if difference_ms.unsigned_abs() > CLOCK_TOLERANCE_MS {
        difference_ms
    } else {
        0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const START_MS: i64 = 1_700_000_000_000;
    const TWO_DAYS_MS: i64 = 2 * 86_400_000;

    struct TestBroker {
        error_ms: i64,
        clock: Option<ClusterClock>,
    }

    struct Cluster {
        now: Monotonic,
        brokers: Vec<TestBroker>,
    }

    impl Cluster {
        /// Stopped voters whose system clocks have these errors.
        fn new(errors_ms: &[i64]) -> Self {
            let stopped = |error_ms: &i64| TestBroker {
                error_ms: *error_ms,
                clock: None,
            };
            Self {
                now: Monotonic(5_000_000),
                brokers: errors_ms.iter().map(stopped).collect(),
            }
        }

        fn started(errors_ms: &[i64]) -> Self {
            let mut cluster = Self::new(errors_ms);
            (0..errors_ms.len()).for_each(|index| cluster.start(index));
            cluster.run_for_ms(1_000);
            cluster
        }

        fn system(&self, index: usize) -> Now {
            let offset_ms = START_MS + self.brokers[index].error_ms;
            Now::new(self.now, Wall::at_offset(self.now, offset_ms))
        }

        fn start(&mut self, index: usize) {
            let clock = ClusterClock::new(BrokerId(index as u32), self.system(index));
            self.brokers[index].clock = Some(clock);
        }

        fn run_for_ms(&mut self, ms: u64) {
            let end = self.now.plus_ms(ms);
            while self.now < end {
                self.now = self.now.plus_ms(1_000);
                (0..self.brokers.len()).for_each(|index| self.poll(index));
            }
        }

        fn poll(&mut self, index: usize) {
            let system = self.system(index);
            let Some(mut clock) = self.brokers[index].clock.take() else {
                return;
            };
            for (id, peer) in (0..).map(BrokerId).zip(&self.brokers) {
                if let Some(peer) = &peer.clock {
                    clock.observe(id, peer.report(self.now), self.now, self.now);
                }
            }
            let voters = (0..self.brokers.len() as u32).map(BrokerId).collect();
            clock.update(system, &voters);
            self.brokers[index].clock = Some(clock);
        }

        /// The errors of the time and of the expiry time that the cores of a broker use.
        fn errors_ms(&self, index: usize) -> Option<(i64, i64)> {
            let time = self.brokers[index].clock.as_ref()?.time()?;
            let now = time.correct(self.system(index));
            let error_ms = |now: Now| now.wall.offset_from(self.now) - START_MS;
            Some((error_ms(now), error_ms(now.for_expiry())))
        }

        fn skew_ms(&self, index: usize) -> i64 {
            self.brokers[index].clock.as_ref().unwrap().status().skew_ms
        }

        #[track_caller]
        fn assert_right(&self) {
            for index in 0..self.brokers.len() {
                if self.brokers[index].clock.is_some() {
                    assert_eq!(self.errors_ms(index), Some((0, 0)), "broker {index}");
                }
            }
        }
    }

    #[test]
    fn minority_of_wrong_clocks_has_no_effect_and_is_reported() {
        for size in 3..=9 {
            for error_ms in [TWO_DAYS_MS, -TWO_DAYS_MS] {
                let mut cluster = Cluster::started(&alloc::vec![0; size]);
                let minority = 0..(size - 1) / 2;
                for new_error_ms in [error_ms, 0] {
                    for index in minority.clone() {
                        cluster.brokers[index].error_ms = new_error_ms;
                    }
                    // The cores notice a step before the next poll does.
                    cluster.assert_right();
                    for ms in [1_000, 2 * STEP_HOLD_MS] {
                        cluster.run_for_ms(ms);
                        cluster.assert_right();
                        assert_eq!(cluster.skew_ms(0), new_error_ms);
                        assert_eq!(cluster.skew_ms(size - 1), 0);
                    }
                }
            }
        }
    }

    #[test]
    fn wrong_clock_has_no_effect_while_other_brokers_are_down_or_restart() {
        let mut cluster = Cluster::started(&[TWO_DAYS_MS, 0, 0]);
        cluster.assert_right();
        cluster.brokers[2].clock = None;
        for restarted in [0, 1] {
            cluster.run_for_ms(2 * STEP_HOLD_MS);
            cluster.start(restarted);
            cluster.run_for_ms(1_000);
            cluster.assert_right();
        }
        cluster.brokers[1].clock = None;
        cluster.run_for_ms(2 * STEP_HOLD_MS);
        cluster.assert_right();
    }

    #[test]
    fn starting_brokers_with_contradicting_clocks_wait_for_a_third_or_a_correction() {
        for has_third in [true, false] {
            let mut cluster = Cluster::new(&[-TWO_DAYS_MS, 0, 0]);
            cluster.start(0);
            cluster.start(1);
            cluster.run_for_ms(5_000);
            assert_eq!([cluster.errors_ms(0), cluster.errors_ms(1)], [None, None]);
            if has_third {
                cluster.start(2);
            } else {
                cluster.brokers[0].error_ms = 0;
            }
            cluster.run_for_ms(2_000);
            cluster.assert_right();
        }
    }

    #[test]
    fn short_step_of_all_clocks_leaves_no_mark() {
        for size in [1, 3] {
            let mut cluster = Cluster::started(&alloc::vec![0; size]);
            for error_ms in [TWO_DAYS_MS, 0, -TWO_DAYS_MS, 0] {
                for broker in &mut cluster.brokers {
                    broker.error_ms = error_ms;
                }
                cluster.run_for_ms(STEP_HOLD_MS / 2);
                cluster.assert_right();
                assert_eq!(cluster.skew_ms(0), error_ms);
            }
        }
    }

    #[test]
    fn lasting_step_of_all_clocks_is_adopted_and_expires_nothing_for_a_day() {
        for size in [1, 3] {
            let mut cluster = Cluster::started(&alloc::vec![0; size]);
            for broker in &mut cluster.brokers {
                broker.error_ms = TWO_DAYS_MS;
            }
            cluster.run_for_ms(STEP_HOLD_MS + 3_000);
            assert_eq!(cluster.errors_ms(0), Some((TWO_DAYS_MS, 0)));
            assert_eq!(cluster.skew_ms(0), 0);
            cluster.run_for_ms(EXPIRY_DELAY_MS - 2 * STEP_HOLD_MS);
            assert_eq!(cluster.errors_ms(0), Some((TWO_DAYS_MS, 0)));
            cluster.run_for_ms(STEP_HOLD_MS);
            assert_eq!(cluster.errors_ms(0), Some((TWO_DAYS_MS, TWO_DAYS_MS)));
        }
    }

    #[test]
    fn slow_response_and_extreme_values_do_not_move_the_time() {
        let mut cluster = Cluster::started(&[0, 0, 0]);
        let system = cluster.system(0);
        let sent_at = Monotonic(system.monotonic.0 - 2_000_000);
        let clock = cluster.brokers[0].clock.as_mut().unwrap();
        let report = |steady| ClockReport {
            steady,
            cluster: Some(steady),
        };
        let slow = report(Wall(system.wall.0 - 2_000));
        for extreme in [Wall(0), Wall(u64::MAX)] {
            clock.observe(BrokerId(1), slow, sent_at, system.monotonic);
            clock.observe(BrokerId(2), report(extreme), sent_at, system.monotonic);
            clock.update(system, &(0..3).map(BrokerId).collect());
            assert_eq!(clock.time().unwrap().offset_ms, START_MS);
        }
    }
}
