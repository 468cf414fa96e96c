//! Measures the sustainable throughput of real brokers. `corelog_analysis::search`
//! selects the runs, and this module executes them.

mod cluster;
mod measurement;
mod usage;

use std::time::Instant;

use corelog_analysis::search::settings::{TRIAL_WORKLOAD, next_trial, select_settings};
use corelog_analysis::search::{Grid, best_run, summarize_runs};
use corelog_analysis::validation::{MeasuredRates, ValidationCase, ValidationResult, evaluate};
use corelog_cluster::TemporaryClusterOptions;
use corelog_tools::{Error, StopRequest};
use corelog_tuning::calibration::{Calibration, Cell, Trial, Workload};
use indicatif::ProgressBar;

pub use self::cluster::ExistingCluster;
use self::measurement::Measurement;
use crate::generators::Generators;
use crate::publish::Rate;

/// Average number of runs per search.
const RUNS_PER_SEARCH: u32 = 4;
/// Minimum warm-up, in seconds.
const WARM_UP_S_MIN: u64 = 1;
/// That minimum for workloads with many keys. Their records first fill the journal, and a shorter run of small records
/// would end before the broker has to write them to their segments.
const JOURNAL_WARM_UP_S_MIN: u64 = 3;

/// The brokers to measure.
#[derive(Clone, Debug)]
pub enum Target {
    /// Brokers that are started on this machine, with their disk and cores.
    Temporary(TemporaryClusterOptions),
    /// A running cluster, whose settings stay as they are.
    Existing(Box<ExistingCluster>),
}

/// The conditions of all runs.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The brokers.
    pub target: Target,
    /// The threads and the hosts that send the load.
    pub generators: Generators,
    /// The measured part of a run, in seconds. The warm-up takes at least half as long.
    pub run_s: u64,
}

impl Setup {
    /// The warm-up of a run, in seconds. A high latency target extends it.
    pub fn warm_up_s(&self, workload: &Workload) -> u64 {
        let min = if workload.has_many_keys() {
            JOURNAL_WARM_UP_S_MIN
        } else {
            WARM_UP_S_MIN
        };
        min.max(self.run_s / 2)
    }
}

/// State shared by the two phases of a calibration: tuning settings and measuring workloads.
pub struct Calibrator<'a> {
    /// The brokers and the load generators.
    pub setup: Setup,
    /// Counts the runs.
    pub bar: &'a ProgressBar,
    /// No search starts after this time.
    pub deadline: Option<Instant>,
    /// Interrupts the current run.
    pub stop: StopRequest,
    /// Stores the calibration after each result.
    pub save: &'a dyn Fn(&Calibration) -> Result<(), String>,
    /// Reports a skipped workload.
    pub warn: &'a dyn Fn(&str),
}

impl Calibrator<'_> {
    fn should_stop(&self) -> bool {
        self.stop.is_requested()
            || self
                .deadline
                .is_some_and(|deadline| Instant::now() >= deadline)
    }

    fn start(&self, count: u32, settings: &[(&str, u64)]) -> Result<Measurement<'_>, Error> {
        Measurement::start(count, &self.setup, settings, &self.stop, self.bar)
    }

    /// Tries candidate values, each on newly started brokers, until all settings are chosen.
    ///
    /// # Errors
    /// Fails if a broker, the load generator or `save` fails.
    pub fn choose_settings(&self, calibration: &mut Calibration) -> Result<(), Error> {
        while let Some((tunable, value)) = next_trial(&calibration.serve.trials) {
            if self.should_stop() {
                return Ok(());
            }
            self.bar
                .set_message(format!("{} = {value}", tunable.setting));
            let mut settings = calibration.serve.values();
            settings.retain(|(name, _)| *name != tunable.setting);
            settings.push((tunable.setting, value));
            let mut measurement = self.start(calibration.brokers.count, &settings)?;
            let run = measurement.run(&TRIAL_WORKLOAD, Rate::Max, tunable.in_flight)?;
            let Some(run) = run else { return Ok(()) };
            let mut trials = std::mem::take(&mut calibration.serve.trials);
            let is_same =
                |trial: &&mut Trial| trial.setting == tunable.setting && trial.value == value;
            match trials.iter_mut().find(is_same) {
                Some(trial) => trial.runs.push(run),
                None => trials.push(Trial {
                    setting: tunable.setting.to_owned(),
                    value,
                    runs: vec![run],
                }),
            }
            calibration.serve = select_settings(trials);
            (self.save)(calibration).map_err(Error::Failed)?;
        }
        Ok(())
    }

    /// Searches for the highest rate of each workload until the results are precise enough. Returns
    /// `false` if stopped early.
    ///
    /// # Errors
    /// Fails if a broker, the load generator or `save` fails.
    pub fn measure(&self, calibration: &mut Calibration, mut grid: Grid) -> Result<bool, Error> {
        if self.should_stop() {
            return Ok(false);
        }
        let mut measurement = self.start(calibration.brokers.count, &calibration.serve.values())?;
        let target_us = calibration.target_ack_p99_us;
        while let Some(workload) = grid.next(&calibration.cells) {
            if self.should_stop() {
                return Ok(false);
            }
            self.bar
                .set_length(self.bar.position() + grid.runs_left(&calibration.cells).ceil() as u64);
            self.bar.set_message(workload.to_string());
            let index = calibration
                .cells
                .iter()
                .position(|cell| cell.workload == workload);
            let existing = index.and_then(|index| calibration.cells.get(index));
            let start = existing.map(|cell| cell.records_per_s.median);
            let repetition = existing.map_or(0, Cell::repetitions) + 1;
            let mut runs = existing.map_or_else(Vec::new, |cell| cell.runs.clone());
            let new_runs = measurement.search(&workload, start, repetition, target_us)?;
            let Some(new_runs) = new_runs else {
                return Ok(false);
            };
            runs.extend(new_runs);
            match (
                summarize_runs(workload, runs, target_us),
                index.and_then(|index| calibration.cells.get_mut(index)),
            ) {
                (Some(cell), Some(existing)) => *existing = cell,
                (Some(cell), None) => calibration.cells.push(cell),
                (None, _) => {
                    (self.warn)(&format!(
                        "skipped because no rate met the latency target: {workload}"
                    ));
                    grid.workloads.retain(|candidate| *candidate != workload);
                }
            }
            calibration
                .brokers
                .durability
                .clone_from(&measurement.durability);
            (self.save)(calibration).map_err(Error::Failed)?;
        }
        Ok(true)
    }
}

/// Measures the workloads in `checks` and compares their rates with the predictions.
///
/// # Errors
/// Fails if a broker or the load generator fails, or if `stop` is requested.
pub fn validate(
    calibration: &Calibration,
    checks: Vec<ValidationCase>,
    setup: &Setup,
    repetitions: u32,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<Vec<ValidationResult>, Error> {
    // Each check searches its own workload and the nearest calibrated workload.
    let searches = repetitions * checks.len() as u32 * 2;
    bar.set_length(u64::from(searches * RUNS_PER_SEARCH));
    let target_us = calibration.target_ack_p99_us;
    let count = calibration.brokers.count;
    let settings = calibration.serve.values();
    let mut measurement = Measurement::start(count, setup, &settings, stop, bar)?;
    let mut samples = vec![MeasuredRates::default(); checks.len()];
    // Interleave the checks so that drift in machine performance affects them equally.
    for repetition in 1..=repetitions {
        for (check, samples) in checks.iter().zip(&mut samples) {
            let ValidationCase {
                workload,
                predicted,
            } = check;
            let expected = predicted.records_per_s.median;
            let nearest_expected = predicted.nearest_records_per_s;
            let targets = [
                (workload, expected, &mut samples.measured),
                (&predicted.nearest, nearest_expected, &mut samples.nearest),
            ];
            for (workload, expected, rates) in targets {
                bar.set_message(workload.to_string());
                let start = rates.last().copied().unwrap_or(expected);
                let search = measurement.search(workload, Some(start), repetition, target_us);
                let Some(runs) = search? else {
                    return Err(Error::new("interrupted before all workloads were measured"));
                };
                let best = best_run(&runs, target_us);
                rates.push(best.map_or(0.0, |run| run.scheduled_records_per_s));
            }
        }
    }
    bar.finish_and_clear();
    Ok(evaluate(checks.into_iter().zip(samples).collect()))
}
