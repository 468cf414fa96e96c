//! Builds the charts of a calibration report.

use std::collections::BTreeMap;

use corelog_tuning::calibration::{Calibration, Cell, Run, Workload};
use corelog_tuning::quantity::{Unit, format_number, pluralize};

use super::axis::{Axis, Tick};
use super::chart::{Chart, Point, SERIES_MAX, Series};
use crate::search::is_disturbed;

/// Runs whose offered rates differ by at most this fraction share a point. Each search starts from
/// an earlier result, so rates rarely repeat exactly.
const RATE_TOLERANCE: f64 = 0.03;

/// Returns one parameter of a workload.
type Dimension = fn(&Workload) -> u64;
/// A percentile label and an accessor for its ack latency, in microseconds.
type Percentile = (&'static str, fn(&Run) -> u64);

/// Runs with nearly the same offered rate.
struct RateGroup<'a> {
    /// Their mean rate, in records per second.
    rate: f64,
    runs: Vec<&'a Run>,
}

/// Plots latency against rate for the fastest cell of each record size.
pub fn latencies(calibration: &Calibration) -> Vec<Chart> {
    let sizes = sizes(calibration.cells.iter());
    let best = sizes.iter().filter_map(|size| {
        let cells = calibration
            .cells
            .iter()
            .filter(|cell| cell.workload.record_bytes == *size);
        cells.max_by(|left, right| {
            left.records_per_s
                .median
                .total_cmp(&right.records_per_s.median)
        })
    });
    best.filter_map(|cell| latency(cell, calibration.target_ack_p99_us))
        .collect()
}

fn latency(cell: &Cell, target_us: u64) -> Option<Chart> {
    let rates = group_by_rate(&cell.runs);
    if rates.len() < 2 {
        return None;
    }
    let percentiles: [Percentile; 3] = [
        ("p50", |run| run.ack_p50_us),
        ("p99", |run| run.ack_p99_us),
        ("p99.9", |run| run.ack_p999_us),
    ];
    let series = percentiles.map(|(name, latency_us)| {
        let points = rates.iter().map(|RateGroup { rate, runs }| {
            let mut latencies: Vec<u64> = runs.iter().map(|run| latency_us(run)).collect();
            latencies.sort_unstable();
            let ms = |us: Option<&u64>| us.map_or(0.0, |us| *us as f64 / 1e3);
            let median = ms(latencies.get(latencies.len() / 2));
            let run_count = pluralize(runs.len() as u64, "run", "runs");
            Point {
                x: *rate,
                y: median,
                range: (runs.len() > 1).then(|| ms(latencies.first())..=ms(latencies.last())),
                tooltip: format!(
                    "{} ms at {} records/s ({run_count})",
                    format_number(median),
                    format_number(*rate)
                ),
            }
        });
        Series {
            name: name.to_owned(),
            points: points.collect(),
        }
    });
    let rate_values: Vec<f64> = rates.iter().map(|group| group.rate).collect();
    let target_ms = target_us as f64 / 1e3;
    let latency_values = series
        .iter()
        .flat_map(|series| series.points.iter().map(|point| point.y));
    let latency_values: Vec<f64> = latency_values.chain([target_ms]).collect();
    Some(Chart {
        title: format!(
            "Latency by rate, records of {}",
            Unit::Bytes.format(cell.workload.record_bytes as f64)
        ),
        subtitle: describe_dimensions(
            &cell.workload,
            &["batch", "producers", "keys", "partitions"],
        ) + &omitted_runs_note(&cell.runs, &rates),
        x: Axis::linear_fitted("offered records/s", &rate_values, format_compact),
        y: Axis::logarithmic("ack latency (ms)", &latency_values, format_number),
        series: series.into(),
        reference_line: Some(Tick {
            value: target_ms,
            label: format!("p99 target: {} ms", format_number(target_ms)),
        }),
    })
}

fn open_loop_runs(runs: &[Run]) -> impl Iterator<Item = &Run> {
    runs.iter().filter(|run| run.scheduled_records_per_s > 0.0)
}

/// Describes how many open-loop runs are not plotted.
fn omitted_runs_note(runs: &[Run], rates: &[RateGroup<'_>]) -> String {
    let plotted: usize = rates.iter().map(|group| group.runs.len()).sum();
    match open_loop_runs(runs).count() - plotted {
        0 => String::new(),
        disturbed => format!(
            "; excludes {} disturbed by other processes",
            pluralize(disturbed as u64, "run", "runs")
        ),
    }
}

/// Groups open-loop runs by offered rate. Closed-loop runs are excluded because queuing dominates
/// their latency. Disturbed runs are excluded unless there are no others.
fn group_by_rate(runs: &[Run]) -> Vec<RateGroup<'_>> {
    let mut sorted: Vec<&Run> = open_loop_runs(runs)
        .filter(|run| !is_disturbed(run))
        .collect();
    if sorted.is_empty() {
        sorted = open_loop_runs(runs).collect();
    }
    sorted.sort_by(|left, right| {
        left.scheduled_records_per_s
            .total_cmp(&right.scheduled_records_per_s)
    });
    let rate = |run: &Run| run.scheduled_records_per_s;
    let mut rates: Vec<RateGroup<'_>> = Vec::new();
    for run in sorted {
        match rates.last_mut() {
            // Until all runs are grouped, a group has the rate of its first run.
            Some(group) if rate(run) <= group.rate * (1.0 + RATE_TOLERANCE) => group.runs.push(run),
            _ => rates.push(RateGroup {
                rate: rate(run),
                runs: vec![run],
            }),
        }
    }
    for group in &mut rates {
        let sum: f64 = group.runs.iter().copied().map(rate).sum();
        group.rate = sum / group.runs.len() as f64;
    }
    rates
}

/// Plots throughput and CPU cost by batch size, and throughput by partition count.
pub fn throughput(calibration: &Calibration) -> Vec<Chart> {
    let batch: Dimension = |workload| workload.batch_bytes;
    let partitions: Dimension = |workload| workload.partitions.into();
    let batch_cells = comparable_cells(&calibration.cells, batch, partitions);
    let partition_cells = comparable_cells(&calibration.cells, partitions, batch);
    let mut charts = Vec::new();
    if let Some(first) = batch_cells.first() {
        let values: Vec<f64> = batch_cells
            .iter()
            .map(|cell| batch(&cell.workload) as f64)
            .collect();
        let axis = Axis::logarithmic_at_values("maximum batch size", &values, |value| {
            Unit::Bytes.format(value)
        });
        let subtitle = describe_dimensions(&first.workload, &["producers", "keys", "partitions"]);
        charts.push(throughput_chart(
            "Throughput by batch size",
            subtitle.clone(),
            axis.clone(),
            &batch_cells,
            batch,
        ));
        charts.push(cpu_chart(subtitle, axis, &batch_cells, batch));
    }
    if let Some(first) = partition_cells.first() {
        let values: Vec<f64> = partition_cells
            .iter()
            .map(|cell| partitions(&cell.workload) as f64)
            .collect();
        let axis = Axis::logarithmic_at_values("partitions", &values, format_number);
        let subtitle = describe_dimensions(&first.workload, &["batch", "producers", "keys"]);
        charts.push(throughput_chart(
            "Throughput by partition count",
            subtitle,
            axis,
            &partition_cells,
            partitions,
        ));
    }
    charts
}

/// Plots throughput by core count for two calibrations with the same number of brokers and
/// different core counts.
pub fn cores(this: &Calibration, other: &Calibration) -> Option<Chart> {
    let cores = |calibration: &Calibration| {
        f64::from(calibration.brokers.count) * f64::from(calibration.brokers.cores)
    };
    if cores(this) == cores(other) || this.brokers.count != other.brokers.count {
        return None;
    }
    let pairs = this.cells.iter().filter_map(|cell| {
        let counterpart = other
            .cells
            .iter()
            .find(|item| item.workload == cell.workload)?;
        Some((cell, counterpart))
    });
    // Use one workload per record size, so that each line connects comparable points.
    let mut best: BTreeMap<u64, (&Cell, &Cell)> = BTreeMap::new();
    for (cell, counterpart) in pairs {
        let entry = best
            .entry(cell.workload.record_bytes)
            .or_insert((cell, counterpart));
        let (fastest, _) = *entry;
        if cell.records_per_s.median > fastest.records_per_s.median {
            *entry = (cell, counterpart);
        }
    }
    let sizes = sizes(best.values().map(|(cell, _)| *cell));
    let series: Vec<Series> = sizes
        .iter()
        .filter_map(|size| {
            let (cell, counterpart) = best.get(size)?;
            let mut points = vec![
                rate_point(cores(this), cell),
                rate_point(cores(other), counterpart),
            ];
            points.sort_by(|item, other| item.x.total_cmp(&other.x));
            Some(Series {
                name: Unit::Bytes.format(*size as f64),
                points,
            })
        })
        .collect();
    let values = y_values(&series);
    (!series.is_empty()).then(|| Chart {
        title: "Throughput by core count".to_owned(),
        subtitle: "one line per record size; total cores of all brokers".to_owned(),
        x: Axis::logarithmic_at_values("cores", &[cores(this), cores(other)], format_number),
        y: Axis::linear("payload MB/s", &values, format_number),
        series,
        reference_line: None,
    })
}

fn throughput_chart(
    title: &str,
    subtitle: String,
    x: Axis,
    cells: &[&Cell],
    dimension: Dimension,
) -> Chart {
    let series = series_by_record_size(cells, |cell| {
        rate_point(dimension(&cell.workload) as f64, cell)
    });
    Chart {
        title: title.to_owned(),
        subtitle: format!("one line per record size; {subtitle}"),
        x,
        y: Axis::linear("payload MB/s", &y_values(&series), format_number),
        series,
        reference_line: None,
    }
}

fn cpu_chart(subtitle: String, x: Axis, cells: &[&Cell], dimension: Dimension) -> Chart {
    let series = series_by_record_size(cells, |cell| Point {
        x: dimension(&cell.workload) as f64,
        y: cell.broker_cpu_s_per_gb,
        range: None,
        tooltip: format!(
            "{} s per GB, {}",
            format_number(cell.broker_cpu_s_per_gb),
            workload_text(&cell.workload)
        ),
    });
    Chart {
        title: "CPU cost by batch size".to_owned(),
        subtitle: format!("one line per record size; {subtitle}"),
        x,
        y: Axis::linear("CPU seconds per GB", &y_values(&series), format_number),
        series,
        reference_line: None,
    }
}

fn rate_point(x: f64, cell: &Cell) -> Point {
    let mb_per_s = |records_per_s: f64| records_per_s * cell.workload.record_bytes as f64 / 1e6;
    let rate = cell.records_per_s;
    Point {
        x,
        y: mb_per_s(rate.median),
        range: Some(mb_per_s(rate.low)..=mb_per_s(rate.high)),
        tooltip: format!(
            "{} MB/s ({}..{}), {} records/s, {}",
            format_number(mb_per_s(rate.median)),
            format_number(mb_per_s(rate.low)),
            format_number(mb_per_s(rate.high)),
            format_number(rate.median),
            workload_text(&cell.workload)
        ),
    }
}

fn series_by_record_size(cells: &[&Cell], point: impl Fn(&Cell) -> Point) -> Vec<Series> {
    let sizes = sizes(cells.iter().copied());
    let series = sizes.iter().map(|size| {
        let matching = cells
            .iter()
            .filter(|cell| cell.workload.record_bytes == *size);
        let mut points: Vec<Point> = matching.map(|cell| point(cell)).collect();
        points.sort_by(|left, right| left.x.total_cmp(&right.x));
        Series {
            name: Unit::Bytes.format(*size as f64),
            points,
        }
    });
    series.collect()
}

pub fn y_values(series: &[Series]) -> Vec<f64> {
    let points = series.iter().flat_map(|series| &series.points);
    points
        .map(|point| point.range.as_ref().map_or(point.y, |range| *range.end()))
        .collect()
}

/// Returns the record sizes in ascending order. If there are more than [`SERIES_MAX`], returns an
/// evenly spaced subset that includes both extremes.
fn sizes<'a>(cells: impl Iterator<Item = &'a Cell>) -> Vec<u64> {
    let mut sizes: Vec<u64> = cells.map(|cell| cell.workload.record_bytes).collect();
    sizes.sort_unstable();
    sizes.dedup();
    if sizes.len() <= SERIES_MAX {
        return sizes;
    }
    let last = sizes.len() - 1;
    (0..SERIES_MAX)
        .filter_map(|index| sizes.get(index * last / (SERIES_MAX - 1)).copied())
        .collect()
}

/// Returns the largest group of cells that differ only in `dimension` and record size. Ties go to
/// the group with the highest throughput.
fn comparable_cells(
    cells: &[Cell],
    dimension: Dimension,
    other_dimension: Dimension,
) -> Vec<&Cell> {
    let mut groups = BTreeMap::<_, Vec<&Cell>>::new();
    for cell in cells {
        let workload = &cell.workload;
        let shared = (workload.producers, workload.keys, other_dimension(workload));
        groups.entry(shared).or_default().push(cell);
    }
    let plottable_groups = groups.into_values().map(|group| {
        let has_neighbor = |cell: &&Cell| {
            let is_neighbor = |other: &&Cell| {
                other.workload.record_bytes == cell.workload.record_bytes
                    && dimension(&other.workload) != dimension(&cell.workload)
            };
            group.iter().any(is_neighbor)
        };
        group
            .iter()
            .copied()
            .filter(has_neighbor)
            .collect::<Vec<_>>()
    });
    let max_throughput = |cells: &Vec<&Cell>| {
        let rates = cells
            .iter()
            .map(|cell| cell.records_per_s.median * cell.workload.record_bytes as f64);
        rates.fold(0.0, f64::max)
    };
    let best = plottable_groups.max_by(|left, other| {
        left.len()
            .cmp(&other.len())
            .then(max_throughput(left).total_cmp(&max_throughput(other)))
    });
    best.unwrap_or_default()
}

/// Formats a workload for display.
pub fn workload_text(workload: &Workload) -> String {
    let size = Unit::Bytes.format(workload.record_bytes as f64);
    format!(
        "records of {size}, {}",
        describe_dimensions(workload, &["batch", "producers", "keys", "partitions"])
    )
}

fn describe_dimensions(workload: &Workload, dimensions: &[&str]) -> String {
    let descriptions = dimensions.iter().map(|dimension| match *dimension {
        "batch" => format!(
            "batches of {}",
            Unit::Bytes.format(workload.batch_bytes as f64)
        ),
        "producers" => pluralize(workload.producers.into(), "producer", "producers"),
        "keys" => pluralize(workload.keys, "key", "keys"),
        _ => pluralize(workload.partitions.into(), "partition", "partitions"),
    });
    descriptions.collect::<Vec<_>>().join(", ")
}

/// Formats a count for an axis label: `250k`, `1.5M`.
pub fn format_compact(value: f64) -> String {
    match value {
        large if large >= 1e6 => format!("{}M", format_number(large / 1e6)),
        large if large >= 1e3 => format!("{}k", format_number(large / 1e3)),
        small => format_number(small),
    }
}
