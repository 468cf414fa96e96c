//! A model of the cost per record, fitted to the calibration cells.
//!
//! The time that a record occupies the bottleneck resource is a sum of non-negative terms: costs
//! per batch, per record and per byte, and the serialized work of each producer and partition,
//! which both wait for disk flushes. Capacity is the reciprocal of that time.

use super::{Point, quantile};

/// Number of cost terms.
const TERMS: usize = 6;
type Costs = [f64; TERMS];

/// Candidate subsets of the terms. Larger subsets fit better but may overfit.
const TERM_SETS: [&[usize]; 4] = [
    &[0, 1, 2],
    &[0, 1, 2, 3],
    &[0, 1, 2, 4, 5],
    &[0, 1, 2, 3, 4, 5],
];
/// Candidate Gaussian kernel bandwidths for the residual correction, as fractions of the measured
/// range. Zero disables the correction.
const BANDWIDTHS: [f64; 4] = [0.0, 0.2, 0.4, 0.8];
/// Rounds of iteratively reweighted least squares, which reduces the weight of outliers.
const REWEIGHTING_ROUNDS: usize = 6;
/// Iterations of coordinate descent. Each iteration updates every term once.
const DESCENT_ITERATIONS: usize = 400;
/// Minimum relative residual of an outlier.
const OUTLIER_MIN: f64 = 0.05;
/// Weight of a zero residual in the kernel average, which shrinks the correction toward zero.
const PRIOR_WEIGHT: f64 = 0.2;

/// Inflates the cross-validation error, which is optimistic because the same cells select the
/// model.
const SELECTION_BIAS_FACTOR: f64 = 1.5;

/// One measured cell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub point: Point,
    pub records_per_s: f64,
}

/// How far the costs miss one cell.
#[derive(Clone, Copy, Debug)]
struct Residual {
    point: Point,
    /// The log ratio of the measured rate to the modeled rate.
    log_ratio: f64,
}

/// The parameters of a model, and their result in the cross-validation.
#[derive(Clone, Copy)]
struct Candidate {
    terms: &'static [usize],
    bandwidth: f64,
    loss: f64,
    error: f64,
}

/// The fitted costs and their residuals.
#[derive(Clone, Debug)]
pub(super) struct CostModel {
    costs: Costs,
    bandwidth: f64,
    residuals: Vec<Residual>,
    scale: Scale,
    error: f64,
}

impl CostModel {
    /// Fits the model with the lowest leave-one-out cross-validation error.
    pub fn fit(observations: &[Observation]) -> Self {
        let scale = Scale::from_observations(observations);
        let mut best: Option<Candidate> = None;
        for terms in TERM_SETS {
            // Validation requires at least one more cell than there are terms.
            if terms.len() >= observations.len() && terms.len() > 3 {
                continue;
            }
            let folds: Vec<_> = (0..observations.len())
                .map(|index| {
                    let mut training = observations.to_vec();
                    let held_out = training.remove(index);
                    (held_out, Self::fit_terms(&training, terms, scale))
                })
                .collect();
            for bandwidth in BANDWIDTHS {
                let errors: Vec<f64> = folds
                    .iter()
                    .map(|(held_out, model)| {
                        let predicted = Self {
                            bandwidth,
                            ..model.clone()
                        }
                        .records_per_s(&held_out.point);
                        (predicted / held_out.records_per_s).ln().abs()
                    })
                    .collect();
                // Cap each error so that one cell disturbed by another process cannot determine the
                // model.
                let loss = errors.iter().map(|error| error.min(0.5)).sum::<f64>();
                if best.is_none_or(|best| loss < best.loss * 0.95) {
                    let p90_error = quantile(errors, 0.9).exp_m1();
                    best = Some(Candidate {
                        terms,
                        bandwidth,
                        loss,
                        error: p90_error * SELECTION_BIAS_FACTOR,
                    });
                }
            }
        }
        let best = best.unwrap_or(Candidate {
            terms: TERM_SETS[0],
            bandwidth: 0.0,
            loss: 0.0,
            error: 1.0,
        });
        Self {
            bandwidth: best.bandwidth,
            error: best.error,
            ..Self::fit_terms(observations, best.terms, scale)
        }
    }

    fn fit_terms(observations: &[Observation], terms: &[usize], scale: Scale) -> Self {
        let costs = fit_costs(observations, terms);
        let mut residuals: Vec<Residual> = observations
            .iter()
            .map(|observation| Residual {
                point: observation.point,
                log_ratio: (observation.records_per_s * time_s(&costs, &observation.point)).ln(),
            })
            .collect();
        // Clamp the residuals to limit the influence of an outlier on nearby predictions.
        let median_residual = quantile(
            residuals
                .iter()
                .map(|residual| residual.log_ratio.abs())
                .collect(),
            0.5,
        );
        let limit = (4.0 * median_residual).max(OUTLIER_MIN);
        for residual in &mut residuals {
            residual.log_ratio = residual.log_ratio.clamp(-limit, limit);
        }
        Self {
            costs,
            bandwidth: 0.0,
            residuals,
            scale,
            error: 0.0,
        }
    }

    /// The estimated 90th percentile of the relative prediction error.
    pub fn error(&self) -> f64 {
        self.error
    }

    /// The rate that the limiting resource allows.
    pub fn records_per_s(&self, point: &Point) -> f64 {
        self.correction(point).exp() / time_s(&self.costs, point)
    }

    /// The distance between two workloads, normalized to the measured range.
    pub fn distance(&self, left: &Point, right: &Point) -> f64 {
        self.scale.distance(left, right)
    }

    fn correction(&self, point: &Point) -> f64 {
        if self.bandwidth <= 0.0 {
            return 0.0;
        }
        let mut weights = PRIOR_WEIGHT;
        let mut sum = 0.0;
        for residual in &self.residuals {
            let distance = self.distance(point, &residual.point) / self.bandwidth;
            let weight = (-distance * distance / 2.0).exp();
            weights += weight;
            sum += weight * residual.log_ratio;
        }
        sum / weights
    }
}

/// Returns the multiplier of each cost term for one record.
fn features(point: &Point) -> Costs {
    let batches_per_record = 1.0 / point.batch_records;
    [
        batches_per_record,
        1.0,
        point.record_bytes,
        batches_per_record / point.producers,
        batches_per_record / point.partitions,
        point.record_bytes / point.partitions,
    ]
}

fn time_s(costs: &Costs, point: &Point) -> f64 {
    let terms = costs.iter().zip(features(point));
    let time_s: f64 = terms.map(|(cost, feature)| cost * feature).sum();
    time_s.max(1e-12)
}

/// Finds the costs that minimize the relative error, giving outliers less weight.
fn fit_costs(observations: &[Observation], terms: &[usize]) -> Costs {
    let rows: Vec<Costs> = observations
        .iter()
        .map(|observation| {
            features(&observation.point).map(|feature| feature * observation.records_per_s)
        })
        .collect();
    let mut weights = vec![1.0; rows.len()];
    let mut costs = [0.0; TERMS];
    for _ in 0..REWEIGHTING_ROUNDS {
        costs = coordinate_descent(&rows, &weights, terms);
        let residuals: Vec<f64> = rows.iter().map(|row| dot(row, &costs) - 1.0).collect();
        let median_residual = quantile(
            residuals.iter().map(|residual| residual.abs()).collect(),
            0.5,
        );
        let threshold = (2.0 * median_residual).max(OUTLIER_MIN);
        weights = residuals
            .iter()
            .map(|residual| (threshold / residual.abs().max(f64::MIN_POSITIVE)).min(1.0))
            .collect();
    }
    costs
}

fn dot(left: &Costs, right: &Costs) -> f64 {
    left.iter()
        .zip(right)
        .map(|(left, right)| left * right)
        .sum()
}

/// Solves weighted non-negative least squares by optimizing one term at a time.
fn coordinate_descent(rows: &[Costs], weights: &[f64], terms: &[usize]) -> Costs {
    let weighted = || rows.iter().zip(weights);
    let product = |first: usize, other: usize| -> f64 {
        weighted()
            .map(|(row, weight)| weight * row[first] * row[other])
            .sum()
    };
    let mut products = [[0.0; TERMS]; TERMS];
    let mut targets = [0.0; TERMS];
    for &term in terms {
        targets[term] = weighted().map(|(row, weight)| weight * row[term]).sum();
        for &other in terms {
            products[term][other] = product(term, other);
        }
    }
    let mut costs = [0.0; TERMS];
    for _ in 0..DESCENT_ITERATIONS {
        for &term in terms {
            let diagonal = products[term][term];
            if diagonal <= 0.0 {
                continue;
            }
            let off_diagonal = dot(&products[term], &costs) - diagonal * costs[term];
            costs[term] = ((targets[term] - off_diagonal) / diagonal).max(0.0);
        }
    }
    costs
}

/// The width of the measured range in each dimension, on a log scale.
#[derive(Clone, Copy, Debug)]
struct Scale([f64; 4]);

impl Scale {
    fn from_observations(observations: &[Observation]) -> Self {
        let mut lengths = [0.0; 4];
        for (index, length) in lengths.iter_mut().enumerate() {
            let coordinates = observations
                .iter()
                .map(|observation| log_coordinates(&observation.point)[index]);
            let (min, max) = coordinates.fold(
                (f64::INFINITY, f64::NEG_INFINITY),
                |(min, max), coordinate| (min.min(coordinate), max.max(coordinate)),
            );
            *length = (max - min).max(0.1);
        }
        Self(lengths)
    }

    fn distance(&self, left: &Point, right: &Point) -> f64 {
        let coordinates = log_coordinates(left)
            .into_iter()
            .zip(log_coordinates(right))
            .zip(self.0);
        let squares = coordinates.map(|((left, right), length)| ((left - right) / length).powi(2));
        squares.sum::<f64>().sqrt()
    }
}

fn log_coordinates(point: &Point) -> [f64; 4] {
    [
        point.record_bytes.max(1.0).ln(),
        point.batch_records.ln(),
        point.producers.ln(),
        point.partitions.ln(),
    ]
}
