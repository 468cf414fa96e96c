//! Predicts the throughput of unmeasured workloads from a calibration.
//!
//! A prediction combines a fitted cost model with the residuals of nearby cells. Leave-one-out
//! cross-validation estimates the prediction error, which widens the interval. The model does not
//! extrapolate beyond the measured range or to core counts other than that of
//! [`corelog_tuning::calibration::Brokers`].

mod cost_model;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::ops::RangeInclusive;

use corelog_tuning::calibration::{
    BATCH_HEADER_BYTES, CELLS_MIN, Calibration, Cell, Interval, KEY_BYTES, RECORD_OVERHEAD_BYTES,
    Workload,
};
use corelog_tuning::quantity::pluralize;

use self::cost_model::{CostModel, Observation};

/// Lower bound on the reported relative error. The model is additive, whereas the real bottleneck
/// changes between cells.
const ERROR_MIN: f64 = 0.12;

/// The predicted throughput of a workload on the calibrated brokers.
#[derive(Clone, Debug, PartialEq)]
pub struct Prediction {
    /// The highest rate that meets the latency target.
    pub records_per_s: Interval,
    /// The most similar measured workload.
    pub nearest: Workload,
    /// The modeled rate of `nearest`, in records per second. Unlike the measured rate, it excludes
    /// transient stalls.
    pub nearest_records_per_s: f64,
    /// The bottleneck of `nearest`: `disk`, `cores`, `generator` or `latency`.
    pub limited_by: String,
}

/// The reason why a workload cannot be predicted.
#[derive(Clone, Debug, PartialEq)]
pub enum PredictionError {
    /// The calibration has fewer than [`CELLS_MIN`] usable cells.
    TooFewCells(usize),
    /// A workload parameter is outside the measured range.
    OutOfRange {
        /// The display name of the parameter.
        dimension: &'static str,
        /// The requested value.
        requested: f64,
        /// The minimum and maximum measured values.
        measured: RangeInclusive<f64>,
    },
}

impl fmt::Display for PredictionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewCells(cells) => write!(
                f,
                "the calibration has {}, but a prediction requires {CELLS_MIN}; resume it with \
                 `corelog tune calibrate`",
                pluralize(*cells as u64, "cell", "cells")
            ),
            Self::OutOfRange {
                dimension,
                requested,
                measured,
            } => write!(
                f,
                "{dimension}: {} is outside the measured range of {} to {}",
                format_value(*requested),
                format_value(*measured.start()),
                format_value(*measured.end())
            ),
        }
    }
}

impl std::error::Error for PredictionError {}

fn format_value(value: f64) -> String {
    if value.is_infinite() {
        String::from("no keys (uniform over partitions)")
    } else {
        format!("{value:.0}")
    }
}

/// Predicts the highest rate at which `workload` meets the latency target on the calibrated
/// brokers.
///
/// # Errors
/// Fails if the workload is outside the measured range or the calibration has too few cells.
pub fn predict(
    calibration: &Calibration,
    workload: &Workload,
) -> Result<Prediction, PredictionError> {
    if let Some(cell) = calibration
        .cells
        .iter()
        .find(|cell| cell.workload == *workload)
    {
        return Ok(Prediction {
            records_per_s: cell.records_per_s,
            nearest: cell.workload,
            nearest_records_per_s: cell.records_per_s.median,
            limited_by: cell.limited_by.clone(),
        });
    }
    let cells: Vec<&Cell> = if workload.has_many_keys() {
        calibration.keyed_cells().collect()
    } else {
        calibration.grid_cells().collect()
    };
    let observations: Vec<Observation> = cells.iter().copied().filter_map(observation).collect();
    if observations.len() < CELLS_MIN {
        return Err(PredictionError::TooFewCells(observations.len()));
    }
    check_range(&cells, workload)?;
    let model = CostModel::fit(&observations);
    let point = Point::from_workload(workload);
    let median = model.records_per_s(&point);
    let error = model.error().max(ERROR_MIN).max(repetition_error(&cells));
    let nearest = cells.iter().min_by(|left, right| {
        let distance = |cell: &Cell| model.distance(&point, &Point::from_workload(&cell.workload));
        distance(left).total_cmp(&distance(right))
    });
    let nearest = nearest.ok_or(PredictionError::TooFewCells(0))?;
    Ok(Prediction {
        records_per_s: Interval {
            median,
            low: median / (1.0 + error),
            high: median * (1.0 + error),
        },
        nearest: nearest.workload,
        nearest_records_per_s: model.records_per_s(&Point::from_workload(&nearest.workload)),
        limited_by: nearest.limited_by.clone(),
    })
}

/// The median relative half-width of the cells' intervals.
fn repetition_error(cells: &[&Cell]) -> f64 {
    let widths = cells.iter().map(|cell| {
        let Interval { median, low, high } = cell.records_per_s;
        (high - low) / 2.0 / median.max(f64::MIN_POSITIVE)
    });
    quantile(widths.collect(), 0.5)
}

fn check_range(cells: &[&Cell], workload: &Workload) -> Result<(), PredictionError> {
    type Accessor = fn(&Workload) -> f64;
    let dimensions: [(&'static str, Accessor); 6] = [
        ("record size in bytes", |load| load.record_bytes as f64),
        ("batch size in bytes", |load| load.batch_bytes as f64),
        ("records per batch", |load| {
            Point::from_workload(load).batch_records
        }),
        ("producers", |load| f64::from(load.producers)),
        ("partitions", |load| f64::from(load.partitions)),
        ("active partitions", |load| {
            Point::from_workload(load).partitions
        }),
    ];
    for (dimension, value_of) in dimensions {
        let measured = cells.iter().map(|cell| value_of(&cell.workload));
        let (min, max) = measured.fold((f64::INFINITY, 0.0_f64), |(min, max), value| {
            (min.min(value), max.max(value))
        });
        let requested = value_of(workload);
        // The tolerance only absorbs floating-point rounding error.
        if requested < min * (1.0 - 1e-9) || requested > max * (1.0 + 1e-9) {
            return Err(PredictionError::OutOfRange {
                dimension,
                requested,
                measured: min..=max,
            });
        }
    }
    Ok(())
}

fn observation(cell: &Cell) -> Option<Observation> {
    let records_per_s = cell.records_per_s.median;
    (records_per_s.is_finite() && records_per_s > 0.0).then(|| Observation {
        point: Point::from_workload(&cell.workload),
        records_per_s,
    })
}

/// The workload parameters that determine the cost per record.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Point {
    record_bytes: f64,
    batch_records: f64,
    producers: f64,
    /// Expected number of partitions that receive records. With few keys, some partitions stay
    /// idle.
    partitions: f64,
}

impl Point {
    fn from_workload(workload: &Workload) -> Self {
        let payload_bytes = workload.batch_bytes.saturating_sub(BATCH_HEADER_BYTES);
        let key_bytes = KEY_BYTES * u64::from(workload.keys > 0);
        let record_bytes = workload.record_bytes + key_bytes + RECORD_OVERHEAD_BYTES;
        let batch_records = payload_bytes / record_bytes;
        let partitions = f64::from(workload.partitions.max(1));
        let idle_fraction = match workload.keys {
            0 => 0.0,
            keys => (1.0 - 1.0 / partitions).powf(keys as f64),
        };
        Self {
            record_bytes: workload.record_bytes as f64,
            batch_records: batch_records.max(1) as f64,
            producers: f64::from(workload.producers.max(1)),
            partitions: (partitions * (1.0 - idle_fraction)).max(1.0),
        }
    }
}

/// Returns the quantile at `fraction`, or 0 if `values` is empty.
fn quantile(mut values: Vec<f64>, fraction: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    let last = values.len().saturating_sub(1);
    let index = (last as f64 * fraction).round() as usize;
    values.get(index).copied().unwrap_or(0.0)
}
