//! Calibrates simulated brokers of known capacity, with noise, disk stalls and throughput collapse
//! under overload.

#![allow(clippy::unwrap_used, clippy::panic)]

use corelog_tuning::calibration::{Cell, Run, ServeSettings, Trial, Utilization, Workload};

use super::grid::is_tight;
use super::settings::{TUNABLES, next_trial, select_settings, trials_left};
use super::*;

const TARGET_US: u64 = 50_000;
/// Duration of a simulated run including warm-up, in seconds.
const RUN_S: f64 = 2.0;

/// Brokers with a known capacity, in records per second.
pub(crate) struct SimulatedBrokers {
    pub capacity: f64,
    /// The fraction of the capacity achieved under overload.
    pub overload_fraction: f64,
    /// Maximum relative variation of the capacity between runs.
    pub noise: f64,
    /// The percentage of runs that stall briefly.
    pub stall_percent: f64,
    pub rng: Box<dyn FnMut() -> f64>,
}

impl SimulatedBrokers {
    pub fn new(capacity: f64) -> Self {
        Self {
            capacity,
            overload_fraction: 1.0,
            noise: 0.0,
            stall_percent: 0.0,
            rng: Box::new(uniform_rng(capacity as u64)),
        }
    }

    fn run(&mut self, scheduled: f64, repetition: u32) -> Run {
        let capacity = self.capacity * (1.0 + self.noise * (2.0 * (self.rng)() - 1.0));
        let is_stalled = (self.rng)() * 100.0 < self.stall_percent;
        let is_overloaded = scheduled > capacity;
        let late_s = (scheduled / capacity - 1.0).max(0.0) * RUN_S;
        let stall_us = if is_stalled { 80_000 } else { 0 };
        let records_per_s = match () {
            () if scheduled <= 0.0 => capacity,
            () if is_overloaded => capacity * self.overload_fraction,
            () => scheduled,
        };
        Run {
            repetition,
            scheduled_records_per_s: scheduled,
            records_per_s,
            ack_p50_us: 2_000,
            ack_p99_us: 5_000 + stall_us + (late_s * 1e6) as u64,
            ..Run::default()
        }
    }

    /// Performs one rate search and returns its runs.
    pub fn search(&mut self, start: Option<f64>, repetition: u32) -> Vec<Run> {
        let mut runs = Vec::new();
        loop {
            let scheduled = match next_run(start, &runs, TARGET_US) {
                NextRun::Saturated => 0.0,
                NextRun::Scheduled(rate) => rate,
                NextRun::Done => return runs,
            };
            runs.push(self.run(scheduled, repetition));
        }
    }

    fn find_rate(&mut self, start: Option<f64>) -> (f64, usize) {
        let runs = self.search(start, 1);
        let best = best_run(&runs, TARGET_US).unwrap();
        (best.scheduled_records_per_s, runs.len())
    }
}

/// Returns a deterministic generator of uniform values from 0 to 1.
pub(crate) fn uniform_rng(seed: u64) -> impl FnMut() -> f64 {
    let mut state = seed;
    move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[test]
fn search_converges_quickly_from_any_start() {
    for capacity in [50.0, 3_000.0, 40_000.0, 2_500_000.0] {
        for start in [None, Some(0.2), Some(0.9), Some(1.0), Some(1.3), Some(8.0)] {
            for overload_fraction in [1.0, 0.9, 0.1] {
                let mut brokers = SimulatedBrokers {
                    overload_fraction,
                    ..SimulatedBrokers::new(capacity)
                };
                let (rate, runs) = brokers.find_rate(start.map(|ratio| ratio * capacity));
                let ratio = rate / capacity;
                let case = format!(
                    "capacity {capacity}, start {start:?}, overload {overload_fraction}: ratio \
                 {ratio} in {runs} runs"
                );
                assert!((0.93..1.04).contains(&ratio), "{case}");
                assert!(runs <= 10, "{case}");
            }
        }
    }
}

#[test]
fn disk_stall_barely_lowers_result() {
    let mut low = 0;
    for seed in 0..200 {
        let mut brokers = SimulatedBrokers {
            noise: 0.05,
            stall_percent: 10.0,
            ..SimulatedBrokers::new(100_000.0 + f64::from(seed))
        };
        let (rate, _) = brokers.find_rate(Some(95_000.0));
        low += usize::from(rate < 85_000.0);
    }
    assert!(low <= 10, "{low} of 200 searches ended far too low");
}

#[test]
fn search_terminates_when_no_rate_meets_target() {
    let mut brokers = SimulatedBrokers {
        stall_percent: 100.0,
        ..SimulatedBrokers::new(1_000_000.0)
    };
    let runs = brokers.search(None, 1);
    assert!(runs.len() < 20 && best_run(&runs, TARGET_US).is_none());
    assert_eq!(summarize_runs(workload(8), runs, TARGET_US), None);
}

#[test]
fn disturbed_runs_count_after_retry_limit() {
    let mut disturbed = SimulatedBrokers::new(1_000.0).run(900.0, 1);
    disturbed.ack_p99_us = 90_000;
    disturbed.utilization = Utilization {
        others: 0.5,
        ..Utilization::default()
    };
    let start = Some(900.0);
    assert_eq!(
        next_run(start, &[disturbed], TARGET_US),
        NextRun::Scheduled(900.0)
    );
    assert_eq!(
        next_run(start, &[disturbed; 2], TARGET_US),
        NextRun::Scheduled(900.0)
    );
    let NextRun::Scheduled(lower) = next_run(start, &[disturbed; 3], TARGET_US) else {
        panic!("expected another scheduled run");
    };
    assert!(lower < 900.0);
}

fn workload(partitions: u32) -> Workload {
    Workload {
        record_bytes: 1_000,
        batch_bytes: 100_000,
        producers: 8,
        keys: 0,
        partitions,
    }
}

/// Searches until the grid is complete or `searches_max` is reached. Returns the number of
/// searches.
pub(crate) fn measure(
    grid: &Grid,
    cells: &mut Vec<Cell>,
    searches_max: usize,
    mut brokers: impl FnMut(&Workload) -> SimulatedBrokers,
) -> usize {
    for completed in 0..searches_max {
        let Some(workload) = grid.next(cells) else {
            return completed;
        };
        let index = cells.iter().position(|cell| cell.workload == workload);
        let previous = index.map(|index| cells.swap_remove(index));
        let start = previous.as_ref().map(|cell| cell.records_per_s.median);
        let repetition = previous.as_ref().map_or(0, Cell::repetitions) + 1;
        let mut runs = previous.map_or_else(Vec::new, |cell| cell.runs);
        runs.extend(brokers(&workload).search(start, repetition));
        cells.push(summarize_runs(workload, runs, TARGET_US).unwrap());
    }
    searches_max
}

/// Brokers that sustain 100 MB/s for every workload.
fn steady(noise: f64) -> impl FnMut(&Workload) -> SimulatedBrokers {
    let mut seed = 0;
    move |workload| {
        seed += 1;
        SimulatedBrokers {
            noise,
            rng: Box::new(uniform_rng(seed)),
            ..SimulatedBrokers::new(1e8 / workload.record_bytes as f64)
        }
    }
}

#[test]
fn workloads_are_searched_round_robin() {
    let grid = Grid::full();
    let mut cells = Vec::new();
    measure(&grid, &mut cells, grid.workloads.len(), steady(0.02));
    assert_eq!(cells.len(), grid.workloads.len());
    assert!(cells.iter().all(|cell| cell.repetitions() == 1));
}

#[test]
fn noisy_brokers_get_more_repetitions() {
    let grid = Grid::full();
    let searches = |noise| {
        let mut cells = Vec::new();
        let completed = measure(&grid, &mut cells, 10_000, steady(noise));
        assert!(grid.next(&cells).is_none() && grid.runs_left(&cells) == 0.0);
        completed
    };
    let min = grid.workloads.len() * *grid.repetitions.start() as usize;
    assert!(searches(0.01) < min * 5 / 4);
    assert!(searches(0.4) > min * 5 / 4);
}

#[test]
fn interrupted_calibration_resumes() {
    let grid = Grid::quick();
    let mut uninterrupted = Vec::new();
    let mut resumed = Vec::new();
    let searches = measure(&grid, &mut uninterrupted, 10_000, steady(0.0));
    let mut resumed_searches = 0;
    while measure(&grid, &mut resumed, 3, steady(0.0)) == 3 {
        resumed_searches += 3;
    }
    assert!(resumed_searches <= searches && uninterrupted.len() == resumed.len());
}

#[test]
fn quick_grid_is_subset_of_full_grid() {
    let quick = Grid::quick();
    let full = Grid::full();
    assert!(
        quick
            .workloads
            .iter()
            .all(|workload| full.workloads.contains(workload))
    );
}

#[test]
fn interval_is_tight_and_covers_future_median() {
    let mut rng = uniform_rng(5);
    // The sum of twelve uniform values is approximately normal.
    let mut value = || 100.0 + 4.0 * ((0..12).map(|_| rng()).sum::<f64>() - 6.0);
    let mut inside = 0;
    let mut tight = 0;
    for _ in 0..1_000 {
        let known: Vec<f64> = (0..4).map(|_| value()).collect();
        let mut further: Vec<f64> = (0..5).map(|_| value()).collect();
        further.sort_by(f64::total_cmp);
        let interval = interval_of(&known).unwrap();
        inside += usize::from((interval.low..=interval.high).contains(&further[2]));
        tight += usize::from(is_tight(&interval));
    }
    assert!(inside > 850 && tight > 850, "{inside} {tight}");
    let outlier = interval_of(&[100.0, 101.0, 99.0, 100.0, 30.0]).unwrap();
    assert!(is_tight(&outlier), "{outlier:?}");
}

/// Runs all setting trials. `capacity` returns the throughput for a setting and value.
fn run_trials(capacity: impl Fn(&str, u64) -> f64, noise: f64) -> ServeSettings {
    let mut trials: Vec<Trial> = Vec::new();
    let mut rng = uniform_rng(3);
    let mut remaining = trials_left(&trials);
    while let Some((tunable, value)) = next_trial(&trials) {
        let run = Run {
            records_per_s: capacity(tunable.setting, value) * (1.0 + noise * (2.0 * rng() - 1.0)),
            ..Run::default()
        };
        let is_same = |trial: &&mut Trial| trial.setting == tunable.setting && trial.value == value;
        match trials.iter_mut().find(is_same) {
            Some(trial) => trial.runs.push(run),
            None => trials.push(Trial {
                setting: tunable.setting.to_owned(),
                value,
                runs: vec![run],
            }),
        }
        remaining -= 1;
        assert_eq!(trials_left(&trials), remaining);
    }
    select_settings(trials)
}

#[test]
fn setting_changes_only_if_gain_exceeds_noise() {
    let settings = run_trials(|_, _| 1_000.0, 0.05);
    // The larger cache is preferred as long as it costs nothing.
    assert_eq!(
        settings.values(),
        [("tail_cache_bytes_per_core", 512 << 20)]
    );
    let better = |setting: &str, value| match (setting, value) {
        ("writes_in_flight_per_partition", 8) => 1_300.0,
        ("write_coalesce_bytes", 65_536) => 1_040.0,
        ("tail_cache_bytes_per_core", 0x2000_0000) => 700.0,
        _ => 1_000.0,
    };
    let settings = run_trials(better, 0.05);
    assert_eq!(settings.values(), [("writes_in_flight_per_partition", 8)]);
}

#[test]
fn candidates_include_default() {
    for tunable in TUNABLES {
        assert!(tunable.values.contains(&tunable.default), "{tunable:?}");
    }
}
