//! The workloads of a calibration and the number of repetitions of each.

use std::ops::RangeInclusive;

use corelog_tuning::calibration::{Cell, Interval, Run, Workload};

use super::rate::best_run;

/// Record sizes, from a sensor reading to a document.
const RECORD_BYTES: [u64; 3] = [100, 1_000, 10_000];
/// Batch sizes, from the Kafka client default to bulk loading.
const BATCH_BYTES: [u64; 3] = [16_000, 100_000, 500_000];
/// Combinations of producer, key and partition counts. They cover both per-partition and per-core
/// capacity.
const TOPOLOGIES: [Topology; 4] = [
    Topology {
        producers: 4,
        keys: 0,
        partitions: 1,
    },
    Topology {
        producers: 16,
        keys: 0,
        partitions: 8,
    },
    Topology {
        producers: 4,
        keys: 50,
        partitions: 8,
    },
    Topology {
        producers: 16,
        keys: 0,
        partitions: 1,
    },
];
/// The record size and the records per batch of each workload with many keys. Together they separate the costs of a
/// batch, a record and a byte. The cross-validation leaves out one at a time, so each cost must dominate at least two of
/// them. Otherwise it measures the error of an extrapolation, which no prediction makes.
const KEYED_BATCHES: [(u64, u64); 7] = [
    (1_000, 1),
    (100, 1),
    (4_000, 1),
    (100, 4),
    (100, 16),
    (1_000, 16),
    (4_000, 16),
];
/// The partitions that each core leads in these workloads. With only one, an uneven placement would leave cores idle.
const PARTITIONS_PER_CORE: u32 = 2;
/// With this many keys, a partition is very unlikely to have none.
const KEYS_PER_PARTITION: u64 = 15;
/// Searches per cell. A cell stops before the maximum once its interval is tight.
const REPETITIONS: RangeInclusive<u32> = 3..=5;
/// Maximum relative half-width of a tight interval.
const TIGHT_HALF_WIDTH: f64 = 0.1;
/// The relative standard deviation assumed for a single sample.
const SINGLE_SAMPLE_DEVIATION: f64 = 0.1;
/// Minimum relative half-width of an interval, which is the resolution of the rate search.
const HALF_WIDTH_MIN: f64 = 0.03;
/// Average number of runs per search. The first search of a workload needs one more.
const RUNS_PER_SEARCH: f64 = 3.5;

#[derive(Clone, Copy)]
struct Topology {
    producers: u32,
    keys: u64,
    partitions: u32,
}

/// The set of workloads to calibrate.
#[derive(Clone, Debug, PartialEq)]
pub struct Grid {
    /// The workloads, in measurement order.
    pub workloads: Vec<Workload>,
    /// Minimum and maximum number of rate searches per workload.
    pub repetitions: RangeInclusive<u32>,
}

impl Grid {
    /// Every combination of record size and batch size, in four topologies, and the keyed workloads.
    pub fn full() -> Self {
        let workloads = TOPOLOGIES.into_iter().flat_map(|topology| {
            let records = RECORD_BYTES.into_iter();
            records
                .flat_map(move |record| BATCH_BYTES.map(|batch| workload(record, batch, topology)))
        });
        Self {
            workloads: workloads.chain(Workload::KEYED).collect(),
            repetitions: REPETITIONS,
        }
    }

    /// The corners and center of the full grid, in two topologies, and the keyed workloads, with two
    /// searches each.
    pub fn quick() -> Self {
        let [small, middle, large] = RECORD_BYTES;
        let [short, medium, long] = BATCH_BYTES;
        let corners = [(small, short), (small, long), (large, short), (large, long)];
        let corners = corners.into_iter().chain([(middle, medium)]);
        let topology = |topology| {
            let corners = corners.clone();
            corners.map(move |(record, batch)| workload(record, batch, topology))
        };
        let [single_partition, multi_partition, ..] = TOPOLOGIES;
        Self {
            workloads: topology(single_partition)
                .chain(topology(multi_partition))
                .chain(Workload::KEYED)
                .collect(),
            repetitions: 2..=2,
        }
    }

    /// Workloads with many keys that give each of a cluster's `cores` partitions and a connection, and the workload with
    /// one key. A quick grid searches each once.
    pub fn keyed(cores: u32, is_quick: bool) -> Self {
        let smallest = Workload::MANY_KEYS;
        let partitions = smallest.partitions.max(cores * PARTITIONS_PER_CORE);
        let spread = Workload {
            producers: smallest.producers.max(cores),
            keys: smallest
                .keys
                .max(u64::from(partitions) * KEYS_PER_PARTITION),
            partitions,
            ..smallest
        };
        let workloads = KEYED_BATCHES.map(|(bytes, records)| spread.with_batches(bytes, records));
        Self {
            workloads: workloads.into_iter().chain([Workload::HOT_KEY]).collect(),
            repetitions: if is_quick { 1..=1 } else { REPETITIONS },
        }
    }

    /// Returns the next workload to search, or `None` when the calibration is complete. Workloads
    /// are searched round-robin, so that machine drift widens every interval instead of biasing one
    /// workload.
    pub fn next(&self, cells: &[Cell]) -> Option<Workload> {
        let (min, max) = self.repetitions.clone().into_inner();
        let pending = self.workloads.iter().filter_map(|workload| {
            let cell = cells.iter().find(|cell| cell.workload == *workload);
            let completed = cell.map_or(0, Cell::repetitions);
            let has_converged =
                completed >= min && cell.is_some_and(|cell| is_tight(&cell.records_per_s));
            (completed < max && !has_converged).then_some((completed, workload))
        });
        pending
            .min_by_key(|(completed, _)| *completed)
            .map(|(_, workload)| *workload)
    }

    /// Estimates the number of remaining runs.
    pub fn runs_left(&self, cells: &[Cell]) -> f64 {
        let remaining = self.workloads.iter().map(|workload| {
            let cell = cells.iter().find(|cell| cell.workload == *workload);
            let completed = cell.map_or(0, Cell::repetitions);
            let first = if completed == 0 { 1.0 } else { 0.0 };
            first + f64::from(self.repetitions.start().saturating_sub(completed)) * RUNS_PER_SEARCH
        });
        remaining.sum()
    }
}

fn workload(
    record_bytes: u64,
    batch_bytes: u64,
    Topology {
        producers,
        keys,
        partitions,
    }: Topology,
) -> Workload {
    Workload {
        record_bytes,
        batch_bytes,
        producers,
        keys,
        partitions,
    }
}

/// Summarizes the runs of a workload. Returns `None` if no rate met the latency target.
pub fn summarize_runs(workload: Workload, runs: Vec<Run>, target_ack_p99_us: u64) -> Option<Cell> {
    let searches = runs.chunk_by(|run, next| run.repetition == next.repetition);
    let mut best_runs: Vec<&Run> = searches
        .filter_map(|search| best_run(search, target_ack_p99_us))
        .collect();
    let rate = |run: &Run| run.scheduled_records_per_s;
    best_runs.sort_by(|run, other| rate(run).total_cmp(&rate(other)));
    let middle = **best_runs.get(best_runs.len() / 2)?;
    let rates: Vec<f64> = best_runs.into_iter().map(rate).collect();
    Some(Cell {
        workload,
        records_per_s: interval_of(&rates)?,
        ack_p50_us: middle.ack_p50_us,
        ack_p99_us: middle.ack_p99_us,
        broker_cpu_s_per_gb: middle.broker_cpu_s_per_gb,
        limited_by: bottleneck(&middle).to_owned(),
        runs,
    })
}

/// Identifies the resource that limited a run.
fn bottleneck(run: &Run) -> &'static str {
    let busy = &run.utilization;
    match () {
        () if busy.generator > 0.9 => "generator",
        () if busy.cores > 0.9 => "cores",
        () if busy.disk > 0.8 => "disk",
        () => "latency",
    }
}

/// Returns the median of `values` and a prediction interval for the median of five further
/// samples, or `None` if `values` is empty.
pub fn interval_of(values: &[f64]) -> Option<Interval> {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let middle = *values.get(values.len() / 2)?;
    let median = match values.len() % 2 {
        0 => (middle + values.get(values.len() / 2 - 1)?) / 2.0,
        _ => middle,
    };
    // With enough samples, drop the one farthest from the median as a possible outlier.
    if let [first, .., last] = *values
        && values.len() >= 5
    {
        let farthest = if median - first > last - median {
            0
        } else {
            values.len() - 1
        };
        values.remove(farthest);
    }
    let deviation = deviation(&values).unwrap_or(SINGLE_SAMPLE_DEVIATION * median);
    let count = values.len() as f64;
    // The standard error of the median of n samples is 1.25 / sqrt(n) standard deviations.
    let standard_error = 1.25 * deviation * (1.0 / count + 1.0 / 5.0).sqrt();
    let half_width = (2.0 * standard_error).max(HALF_WIDTH_MIN * median);
    Some(Interval {
        median,
        // Keep the lower bound positive, because capacity is never zero.
        low: (median - half_width).max(median / 10.0),
        high: median + half_width,
    })
}

/// Whether the interval is narrow enough to need no more repetitions.
pub fn is_tight(interval: &Interval) -> bool {
    interval.high - interval.low <= 2.0 * TIGHT_HALF_WIDTH * interval.median
}

/// Estimates the standard deviation from the range of a small sorted sample. Returns `None` for
/// fewer than two values.
fn deviation(sorted: &[f64]) -> Option<f64> {
    /// The expected range of two to five normal samples, in standard deviations. Larger samples use
    /// the last value.
    const D2: [f64; 4] = [1.128, 1.693, 2.059, 2.326];
    let [first, .., last] = sorted else {
        return None;
    };
    let d2 = D2.get(sorted.len() - 2).or(D2.last())?;
    Some((last - first) / d2)
}
