//! The cluster time, which a broker uses in place of its system clock for everything that stamps, releases, expires or deletes.
//!
//! It is derived in two stages. Each broker first compares its system clock with its monotonic clock, and ignores a step for
//! [`STEP_HOLD_MS`]. The result is its *steady clock*. The brokers then exchange their steady clocks with the health poll.
//! If a minority of these is wrong, the true time lies between the latest time that a majority has reached and the earliest
//! time that a majority has not passed. The cluster time runs on the monotonic clock, and is moved only to stay in that range.
//!
//! The monotonic clock stops while a machine sleeps. The steady clock counts that time at once, because it is no step. The cluster
//! time follows if a majority has slept or has kept running, like any other correction.
//!
//! Invariants:
//! 1. The clocks of a minority of the responding brokers never move the cluster time away from those of the others.
//! 2. While a majority of the voters does not respond, nothing but the monotonic clock moves the cluster time.
//! 3. For [`EXPIRY_DELAY_MS`] after a forward step of the cluster time, the step makes nothing expire, also on a broker that
//!    starts later. This protects a standalone broker, and a cluster whose time source is or was wrong.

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
    /// See [`Now::expiry_lag_ms`].
    #[n(2)]
    pub expiry_lag_ms: u64,
    /// The milliseconds until that lag ends.
    #[n(3)]
    pub lag_remaining_ms: u64,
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
    before_step: Option<BeforeStep>,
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
    /// When the broker started, or noticed that its machine had slept.
    awake_since: Monotonic,
    /// The total time for which the machine has slept.
    slept_ms: u64,
    /// See [`ClusterTime::slept_ms`].
    confirmed_slept_ms: u64,
    /// The offset at which the clock would have shown the last time of use at the start, if it was earlier.
    last_use_offset_ms: Option<i64>,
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
    ///
    /// `last_used` is a time at which the data directory is known to have been in use.
    pub fn new(local: BrokerId, system: Now, last_used: Wall) -> Self {
        let offset_ms = system.wall.offset_from(system.monotonic);
        Self {
            local,
            awake_since: system.monotonic,
            slept_ms: 0,
            confirmed_slept_ms: 0,
            last_use_offset_ms: (last_used > system.wall)
                .then(|| last_used.offset_from(system.monotonic)),
            system_offset_ms: offset_ms,
            steady_offset_ms: offset_ms,
            stepped_at: None,
            before_step: None,
            cluster_offset_ms: None,
            readings: BTreeMap::new(),
        }
    }

    /// Takes the total time for which the machine has slept. It must precede each report, observation and update.
    pub fn observe_sleep(&mut self, slept_ms: u64, now: Monotonic) {
        let added_ms = slept_ms.saturating_sub(self.slept_ms);
        if added_ms <= CLOCK_TOLERANCE_MS {
            return;
        }
        self.slept_ms = slept_ms;
        self.awake_since = now;
        self.steady_offset_ms = self.steady_offset_ms.saturating_add_unsigned(added_ms);
        // They would confirm the time from before the sleep.
        self.readings.clear();
    }

    /// The response to another broker's poll.
    pub fn report(&self, now: Monotonic) -> ClockReport {
        let at = |offset_ms| Wall::at_offset(now, offset_ms);
        ClockReport {
            steady: at(self.steady_offset_ms),
            cluster: self.cluster_offset_ms.map(at),
            expiry_lag_ms: self.status().expiry_lag_ms,
            lag_remaining_ms: self
                .before_step
                .map_or(0, |before| before.until.ms_since(now)),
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
        // The response may be from before a sleep.
        if sent_at < self.awake_since {
            return;
        }
        let cluster_offset_ms = report.cluster.map(|time| time.offset_from(received_at));
        let before_step = match cluster_offset_ms {
            Some(offset_ms) if report.expiry_lag_ms > 0 => Some(BeforeStep {
                offset_ms: offset_ms.saturating_sub_unsigned(report.expiry_lag_ms),
                until: received_at.plus_ms(report.lag_remaining_ms.min(EXPIRY_DELAY_MS)),
            }),
            _ => None,
        };
        let reading = Reading {
            steady: OffsetRange {
                earliest_ms: report.steady.offset_from(received_at),
                latest_ms: report.steady.offset_from(sent_at.min(received_at)),
            },
            cluster_offset_ms,
            before_step,
            received_at,
        };
        self.readings.insert(peer, reading);
    }

    /// Recomputes the time from the system clock and the recent responses.
    ///
    /// `voters` are those of the controller quorum, and `members` is the number of all brokers.
    pub fn update(&mut self, system: Now, voters: &BTreeSet<BrokerId>, members: usize) {
        let now = system.monotonic;
        self.system_offset_ms = system.wall.offset_from(now);
        self.update_steady_clock(now);
        self.before_step.take_if(|before| before.until <= now);
        self.readings
            .retain(|_, reading| now.ms_since(reading.received_at) < READING_MS_MAX);
        if self.cluster_offset_ms.is_none() {
            self.adopt_time_of_peers();
        }
        let responds = |id: &&BrokerId| **id == self.local || self.readings.contains_key(id);
        let responding = voters.iter().filter(responds).count();
        if responding < commit_quorum(voters.len()) {
            // Invariant 2.
            return;
        }
        // The only voter is a quorum by itself, but the other brokers may know better.
        let has_just_woken = now.ms_since(self.awake_since) < READING_MS_MAX;
        if members > 1 && self.readings.is_empty() && has_just_woken {
            return;
        }
        self.confirmed_slept_ms = self.slept_ms;
        let range = self.majority_range();
        if let Some(offset_ms) = self.cluster_offset_ms {
            return self.move_into(range, offset_ms, now);
        }
        if range.latest_ms.abs_diff(range.earliest_ms) <= START_UNCERTAINTY_MS_MAX {
            let offset_ms = self.steady_offset_ms;
            self.cluster_offset_ms = Some(offset_ms.clamp(range.earliest_ms, range.latest_ms));
        } else if responding == voters.len() {
            // No missing voter could settle the contradiction. The earlier time deletes less.
            self.cluster_offset_ms = Some(range.earliest_ms);
        }
    }

    /// A starting broker cannot tell which of two clocks is right, but a broker that has been running can.
    fn adopt_time_of_peers(&mut self) {
        let peers = self.readings.values();
        self.cluster_offset_ms = peers.clone().find_map(|peer| peer.cluster_offset_ms);
        self.before_step = peers
            .filter_map(|peer| peer.before_step)
            .min_by_key(|before| before.offset_ms);
    }

    fn move_into(&mut self, range: OffsetRange, old_ms: i64, now: Monotonic) {
        let new_ms = old_ms.clamp(range.earliest_ms, range.latest_ms);
        self.cluster_offset_ms = Some(new_ms);
        // Invariant 3.
        if beyond_tolerance(new_ms.saturating_sub(old_ms)) > 0 {
            self.before_step = Some(BeforeStep {
                offset_ms: self
                    .before_step
                    .map_or(old_ms, |before| before.offset_ms.min(old_ms)),
                until: now.plus_ms(EXPIRY_DELAY_MS),
            });
        }
    }

    fn update_steady_clock(&mut self, now: Monotonic) {
        let system_ms = self.system_offset_ms;
        let is_near = |offset_ms: i64| offset_ms.abs_diff(system_ms) <= CLOCK_TOLERANCE_MS;
        // A machine can boot with a clock that is far behind. Records that got its time would expire too early.
        let has_caught_up = self
            .last_use_offset_ms
            .take_if(|last_ms| *last_ms <= system_ms)
            .is_some();
        // A step to the cluster time is a correction too.
        let is_correction = has_caught_up || self.cluster_offset_ms.is_none_or(is_near);
        if !is_correction && !is_near(self.steady_offset_ms) {
            let stepped_at = *self.stepped_at.get_or_insert(now);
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
                slept_ms: self.slept_ms,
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
            slept_ms: self.confirmed_slept_ms,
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
        voters: u32,
        last_used: Wall,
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
                voters: errors_ms.len() as u32,
                last_used: Wall(0),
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
            let clock =
                ClusterClock::new(BrokerId(index as u32), self.system(index), self.last_used);
            self.brokers[index].clock = Some(clock);
        }

        /// Suspends a machine once. Its system clock advances by the time that it measures.
        fn sleep(&mut self, index: usize, measured_ms: i64) {
            let broker = &mut self.brokers[index];
            broker.error_ms += measured_ms;
            let clock = broker.clock.as_mut().unwrap();
            clock.observe_sleep(measured_ms as u64, self.now);
        }

        fn confirmed_slept_ms(&self, index: usize) -> i64 {
            let clock = self.brokers[index].clock.as_ref().unwrap();
            clock.time().unwrap().slept_ms as i64
        }

        fn run_for_ms(&mut self, ms: u64) {
            let end = self.now.plus_ms(ms);
            while self.now < end {
                self.now = self.now.plus_ms(1_000);
                (0..self.brokers.len()).for_each(|index| self.poll(index));
            }
        }

        fn poll(&mut self, index: usize) {
            let Some(mut clock) = self.brokers[index].clock.take() else {
                return;
            };
            for (id, peer) in (0..).map(BrokerId).zip(&self.brokers) {
                if let Some(peer) = &peer.clock {
                    clock.observe(id, peer.report(self.now), self.now, self.now);
                }
            }
            self.brokers[index].clock = Some(clock);
            self.update(index);
        }

        fn update(&mut self, index: usize) {
            let system = self.system(index);
            let voters = (0..self.voters).map(BrokerId).collect();
            let members = self.brokers.len();
            let clock = self.brokers[index].clock.as_mut().unwrap();
            clock.update(system, &voters, members);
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
            cluster.run_for_ms(EXPIRY_DELAY_MS - STEP_HOLD_MS);
            assert_eq!(cluster.errors_ms(0), Some((TWO_DAYS_MS, 0)));
            cluster.run_for_ms(STEP_HOLD_MS);
            assert_eq!(cluster.errors_ms(0), Some((TWO_DAYS_MS, TWO_DAYS_MS)));
        }
    }

    #[test]
    fn sleep_of_all_brokers_counts_at_the_next_poll_and_expires_nothing() {
        for size in [1, 3] {
            let mut cluster = Cluster::started(&alloc::vec![0; size]);
            (0..size).for_each(|index| cluster.sleep(index, TWO_DAYS_MS));
            assert_eq!(cluster.confirmed_slept_ms(0), 0);
            cluster.run_for_ms(1_000);
            for index in 0..size {
                assert_eq!(cluster.errors_ms(index), Some((TWO_DAYS_MS, 0)));
                assert_eq!(cluster.confirmed_slept_ms(index), TWO_DAYS_MS);
            }
        }
    }

    #[test]
    fn wrongly_measured_sleep_of_a_minority_has_no_effect() {
        for (size, voters, is_alone) in [(3, 3, false), (3, 3, true), (2, 1, false)] {
            let mut cluster = Cluster::started(&alloc::vec![0; size]);
            cluster.voters = voters;
            if is_alone {
                cluster.brokers.truncate(1);
            }
            cluster.sleep(0, TWO_DAYS_MS);
            cluster.update(0);
            cluster.assert_right();
            cluster.run_for_ms(2 * STEP_HOLD_MS);
            cluster.assert_right();
            assert_eq!(cluster.skew_ms(0), TWO_DAYS_MS);
            assert_eq!(cluster.confirmed_slept_ms(0) == 0, is_alone);
        }
    }

    #[test]
    fn only_voter_that_restarts_ahead_takes_the_time_of_the_other_broker() {
        for is_other_restarted in [false, true] {
            let mut cluster = Cluster::started(&[0, 0]);
            cluster.voters = 1;
            cluster.brokers[0].error_ms = TWO_DAYS_MS;
            cluster.start(0);
            if is_other_restarted {
                cluster.start(1);
            }
            cluster.update(0);
            cluster.run_for_ms(1_000);
            cluster.assert_right();
            assert_eq!(cluster.skew_ms(0), TWO_DAYS_MS);
        }
    }

    #[test]
    fn correction_by_joining_brokers_expires_nothing_for_a_day() {
        let mut cluster = Cluster::new(&[-TWO_DAYS_MS, 0, 0]);
        cluster.voters = 1;
        for index in [0, 1, 2, 0, 1, 2] {
            cluster.start(index);
            cluster.run_for_ms(2 * READING_MS_MAX);
        }
        for index in 0..3 {
            assert_eq!(cluster.errors_ms(index), Some((0, -TWO_DAYS_MS)));
        }
        cluster.run_for_ms(EXPIRY_DELAY_MS);
        cluster.assert_right();
    }

    #[test]
    fn correction_of_a_clock_that_started_before_the_last_use_is_adopted_at_once() {
        let mut cluster = Cluster::new(&[-TWO_DAYS_MS]);
        cluster.last_used = Wall::at_offset(cluster.now, START_MS - 60_000);
        cluster.start(0);
        cluster.run_for_ms(1_000);
        cluster.brokers[0].error_ms = 0;
        cluster.run_for_ms(1_000);
        assert_eq!(cluster.errors_ms(0), Some((0, -TWO_DAYS_MS)));
    }

    #[test]
    fn slow_response_and_extreme_values_do_not_move_the_time() {
        let mut cluster = Cluster::started(&[0, 0, 0]);
        cluster.run_for_ms(2_000);
        let system = cluster.system(0);
        let sent_at = Monotonic(system.monotonic.0 - 2_000_000);
        let clock = cluster.brokers[0].clock.as_mut().unwrap();
        let report = |steady| ClockReport {
            steady,
            cluster: Some(steady),
            expiry_lag_ms: u64::MAX,
            lag_remaining_ms: u64::MAX,
        };
        let slow = report(Wall(system.wall.0 - 2_000));
        for extreme in [Wall(0), Wall(u64::MAX)] {
            clock.observe(BrokerId(1), slow, sent_at, system.monotonic);
            clock.observe(BrokerId(2), report(extreme), sent_at, system.monotonic);
            clock.update(system, &(0..3).map(BrokerId).collect(), 3);
            assert_eq!(clock.time().unwrap().offset_ms, START_MS);
        }
    }
}
