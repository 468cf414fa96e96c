//! Validates a calibration by predicting unmeasured workloads and then running them.
//!
//! The performance of disks and virtual machines drifts from hour to hour, which the model cannot
//! predict. Each validation workload therefore runs with the nearest calibrated workload as a
//! control. If the controls show significant drift, the predictions are scaled by it.

use corelog_tuning::calibration::{CELLS_MIN, Calibration, Interval, Workload};
use serde::Serialize;

use crate::prediction::{Prediction, PredictionError, predict};
use crate::search::interval_of;

/// The default number of rate searches per workload.
pub const REPETITIONS: u32 = 5;
/// Maximum relative error between the measured median and the prediction.
pub const RELATIVE_ERROR_MAX: f64 = 0.15;
/// Position of each validation workload in the measured range, on a log scale: record size, batch
/// size, producers and partitions. The last element is a fraction of the highest key count.
const POSITIONS: [[f64; 5]; 3] = [
    [0.25, 0.75, 0.5, 0.5, 0.0],
    [0.6, 0.4, 0.8, 0.7, 0.8],
    [0.75, 0.85, 0.3, 0.3, 0.0],
];

/// The record size and the records per batch of each validation workload with many keys.
const KEYED_BATCHES: [(u64, u64); 3] = [(400, 1), (1_000, 4), (2_000, 8)];

/// Number of standard errors above which a change counts as drift instead of noise.
const DRIFT_STANDARD_ERRORS_MIN: f64 = 2.0;

/// An unmeasured workload and the prediction to validate.
#[derive(Clone, Debug, PartialEq)]
pub struct ValidationCase {
    /// The workload to run.
    pub workload: Workload,
    /// The prediction for the workload and its control.
    pub predicted: Prediction,
}

/// The predicted and measured rates of a validation workload.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ValidationResult {
    /// The workload that was run.
    #[serde(flatten)]
    pub workload: Workload,
    /// The predicted rate, in records per second.
    pub predicted: Interval,
    /// Ratio of current throughput to throughput at calibration time. It is 1 unless the drift is
    /// significant.
    pub speed_factor: f64,
    /// The highest rate that each search found, in records per second.
    pub measured: Vec<f64>,
    /// The median of the measured rates.
    pub median: f64,
    /// Relative error of the median against the drift-adjusted prediction.
    pub relative_error: f64,
    /// Whether the median is within the drift-adjusted prediction interval.
    pub is_in_interval: bool,
    /// Whether the relative error is at most [`RELATIVE_ERROR_MAX`].
    pub is_close: bool,
}

/// The highest sustained rates of a validation workload and its control, in records per second.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MeasuredRates {
    /// One rate per search of the validation workload.
    pub measured: Vec<f64>,
    /// One rate per search of the nearest calibrated workload.
    pub nearest: Vec<f64>,
}

/// Compares predictions with the measured rates.
pub fn evaluate(cases: Vec<(ValidationCase, MeasuredRates)>) -> Vec<ValidationResult> {
    let ratios = cases
        .iter()
        .map(|(case, rates)| median(&rates.nearest) / case.predicted.nearest_records_per_s);
    let drift = drift(ratios);
    let results = cases
        .into_iter()
        .map(|(case, rates)| ValidationResult::new(case, rates.measured, drift));
    results.collect()
}

/// Estimates drift from the ratios of current to calibrated rates. Each ratio includes search and
/// model error, so a single ratio is not sufficient evidence.
fn drift(ratios: impl Iterator<Item = f64>) -> f64 {
    let logarithms: Vec<f64> = ratios
        .filter(|ratio| ratio.is_finite() && *ratio > 0.0)
        .map(f64::ln)
        .collect();
    if logarithms.len() < 2 {
        return 1.0;
    }
    let count = logarithms.len() as f64;
    let mean = logarithms.iter().sum::<f64>() / count;
    let squares: f64 = logarithms
        .iter()
        .map(|logarithm| (logarithm - mean).powi(2))
        .sum();
    let standard_error = (squares / (count - 1.0) / count).sqrt();
    if mean.abs() > DRIFT_STANDARD_ERRORS_MIN * standard_error {
        mean.exp()
    } else {
        1.0
    }
}

fn median(rates: &[f64]) -> f64 {
    interval_of(rates).map_or(0.0, |interval| interval.median)
}

impl ValidationResult {
    fn new(case: ValidationCase, measured: Vec<f64>, drift: f64) -> Self {
        let median = median(&measured);
        let predicted = case.predicted.records_per_s;
        let relative_error = median / (predicted.median * drift) - 1.0;
        let interval = predicted.low * drift..=predicted.high * drift;
        Self {
            workload: case.workload,
            predicted,
            speed_factor: drift,
            measured,
            median,
            relative_error,
            is_in_interval: interval.contains(&median),
            is_close: relative_error.abs() <= RELATIVE_ERROR_MAX,
        }
    }

    /// Whether the prediction passed validation.
    pub fn passed(&self) -> bool {
        self.is_in_interval && self.is_close
    }
}

/// Returns three workloads that are within the measured range but not on the grid, and three more if the
/// workloads with many keys were measured.
///
/// # Errors
/// Fails if the measured range does not contain the workloads or the calibration has too few
/// cells.
pub fn validation_cases(calibration: &Calibration) -> Result<Vec<ValidationCase>, PredictionError> {
    let grid = calibration.grid_cells().count();
    let keyed = calibration.keyed_cells().count();
    let mut workloads = Vec::new();
    if grid >= CELLS_MIN {
        workloads.extend(workloads_between_grid_cells(calibration));
    }
    if keyed >= CELLS_MIN
        && let Some(cell) = calibration.keyed_cells().next()
    {
        let with_batches = |(bytes, records)| cell.workload.with_batches(bytes, records);
        workloads.extend(KEYED_BATCHES.map(with_batches));
    }
    if workloads.is_empty() {
        return Err(PredictionError::TooFewCells(grid.max(keyed)));
    }
    let cases = workloads.into_iter().map(|workload| {
        let predicted = predict(calibration, &workload)?;
        Ok(ValidationCase {
            workload,
            predicted,
        })
    });
    cases.collect()
}

fn workloads_between_grid_cells(calibration: &Calibration) -> [Workload; 3] {
    let interpolate = |dimension: fn(&Workload) -> f64, position: f64| {
        let values = calibration
            .grid_cells()
            .map(|cell| dimension(&cell.workload));
        let (min, max) = values.fold((f64::INFINITY, 0.0_f64), |(min, max), value| {
            (min.min(value), max.max(value))
        });
        (min * (max / min).powf(position)).round()
    };
    let keys = calibration.grid_cells().map(|cell| cell.workload.keys);
    let keys_max = keys.max().unwrap_or(0) as f64;
    POSITIONS.map(|[record, batch, producers, partitions, keys]| Workload {
        record_bytes: interpolate(|workload| workload.record_bytes as f64, record) as u64,
        batch_bytes: interpolate(|workload| workload.batch_bytes as f64, batch) as u64,
        producers: interpolate(|workload| f64::from(workload.producers), producers) as u32,
        keys: (keys_max * keys).round() as u64,
        partitions: interpolate(|workload| f64::from(workload.partitions), partitions) as u32,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::prediction::tests::{calibration, cell, true_capacity};
    use crate::search::Grid;
    use crate::search::tests::{SimulatedBrokers, measure, uniform_rng};

    /// Simulates a machine with noise and occasional disk stalls. `drift` scales its capacity.
    fn machine(seed: u64, drift: f64) -> impl FnMut(&Workload) -> SimulatedBrokers {
        let mut run = seed * 1_000;
        move |workload| {
            run += 1;
            SimulatedBrokers {
                noise: 0.04,
                stall_percent: 3.0,
                rng: Box::new(uniform_rng(run)),
                ..SimulatedBrokers::new(true_capacity(workload) * drift)
            }
        }
    }

    #[test]
    fn keyed_grid_loads_every_core_and_predicts_other_batches() {
        assert_eq!(Grid::keyed(3, true).workloads[0], Workload::MANY_KEYS);
        let grid = Grid::keyed(9 * 64, false);
        let first = grid.workloads[0];
        assert_eq!((first.partitions, first.producers), (1_152, 576));
        let exact = |workload: &Workload| cell(*workload, true_capacity(workload));
        let calibration = calibration(grid.workloads.iter().map(exact).collect());
        let cases = validation_cases(&calibration).unwrap();
        assert_eq!(cases.len(), 3);
        for case in cases {
            assert!(!grid.workloads.contains(&case.workload));
            let error = case.predicted.records_per_s.median / true_capacity(&case.workload) - 1.0;
            assert!(error.abs() <= RELATIVE_ERROR_MAX, "{error}: {case:?}");
        }
    }

    #[test]
    fn validation_workloads_are_in_range_and_off_grid() {
        for grid in [Grid::quick(), Grid::full()] {
            let mut cells = Vec::new();
            measure(&grid, &mut cells, grid.workloads.len(), machine(1, 1.0));
            let cases = validation_cases(&calibration(cells)).unwrap();
            assert_eq!(cases.len(), 3);
            for case in cases {
                let workload = case.workload;
                assert!(!grid.workloads.contains(&workload), "{workload}");
                let nearest = case.predicted.nearest;
                assert!(grid.workloads.contains(&nearest), "{workload}");
            }
        }
    }

    /// Returns the passed and total prediction counts on a noisy machine whose capacity is scaled
    /// by `drift` after calibration.
    fn count_passed(drift: f64) -> (usize, usize) {
        let mut passed = 0;
        let mut total = 0;
        for seed in 0..10 {
            let mut cells = Vec::new();
            measure(&Grid::full(), &mut cells, 1_000, machine(seed, 1.0));
            let mut machine = machine(seed + 100, drift);
            let mut cases = Vec::new();
            for case in validation_cases(&calibration(cells)).unwrap() {
                let mut search = |workload: &Workload, start| {
                    let runs = machine(workload).search(Some(start), 1);
                    let measured = crate::search::best_run(&runs, 50_000);
                    measured.unwrap().scheduled_records_per_s
                };
                let mut search_all =
                    |workload, start| (0..5).map(|_| search(workload, start)).collect::<Vec<_>>();
                let predicted = &case.predicted;
                let measured = MeasuredRates {
                    nearest: search_all(&predicted.nearest, predicted.nearest_records_per_s),
                    measured: search_all(&case.workload, predicted.records_per_s.median),
                };
                cases.push((case, measured));
            }
            let results = evaluate(cases);
            passed += results.iter().filter(|result| result.passed()).count();
            total += results.len();
        }
        (passed, total)
    }

    #[test]
    fn predictions_pass_despite_noise_and_drift() {
        for drift in [1.0, 0.6] {
            let (passed, total) = count_passed(drift);
            assert!(
                passed * 100 >= total * 90,
                "{passed} of {total} passed with drift {drift}"
            );
        }
    }

    #[test]
    fn drift_requires_consistent_ratios() {
        let drift_of = |ratios: &[f64]| drift(ratios.iter().copied());
        assert_eq!(drift_of(&[0.88, 0.96, 1.02]), 1.0);
        assert!((0.55..0.65).contains(&drift_of(&[0.55, 0.6, 0.66])));
        assert_eq!(drift_of(&[0.5, 0.0, f64::NAN]), 1.0);
        assert_eq!(drift_of(&[]), 1.0);
    }

    /// A stall during calibration does not recur during validation.
    #[test]
    fn stalled_cell_does_not_skew_drift() {
        let mut cells = Vec::new();
        measure(&Grid::full(), &mut cells, 1_000, machine(1, 1.0));
        let case = validation_cases(&calibration(cells.clone()))
            .unwrap()
            .swap_remove(0);
        let nearest = case.predicted.nearest;
        let stalled = cells.iter_mut().find(|cell| cell.workload == nearest);
        stalled.unwrap().records_per_s.median /= 5.0;
        let case = validation_cases(&calibration(cells))
            .unwrap()
            .swap_remove(0);
        assert_eq!(case.predicted.nearest, nearest);
        let ratio = true_capacity(&nearest) / case.predicted.nearest_records_per_s;
        assert!((0.7..1.5).contains(&ratio), "{ratio}");
    }

    #[test]
    fn inaccurate_prediction_fails_validation() {
        let workload = Grid::full().workloads[0];
        let case = ValidationCase {
            workload,
            predicted: Prediction {
                records_per_s: Interval {
                    median: 1_000.0,
                    low: 800.0,
                    high: 1_200.0,
                },
                nearest: workload,
                nearest_records_per_s: 500.0,
                limited_by: String::new(),
            },
        };
        let result_for = |rate| ValidationResult::new(case.clone(), vec![rate, 0.0, 5_000.0], 1.0);
        assert!(result_for(900.0).passed() && result_for(1_140.0).passed());
        let far = result_for(1_180.0);
        assert!(far.is_in_interval && !far.is_close && !far.passed());
    }
}
