//! Tests predictions against a synthetic machine with a known capacity function.

#![allow(clippy::unwrap_used, clippy::panic)]

use corelog_tuning::calibration::{Brokers, CALIBRATION_FORMAT, Machine, ServeSettings};

use super::*;

/// Models separate core, disk and producer costs. The largest cost is the bottleneck.
pub(crate) fn true_capacity(workload: &Workload) -> f64 {
    let point = Point::from_workload(workload);
    let records = point.batch_records;
    let bytes = point.record_bytes;
    let core = 25e-6 / records + 0.2e-6 + 0.9e-9 * bytes;
    let disk = 60e-6 / records / point.partitions + 1.8e-9 * bytes;
    let producer = (400e-6 / records + 1e-9 * bytes) / 4.0 / point.producers;
    // A smooth maximum, so that two similar costs both contribute.
    let combined = core.powi(6) + disk.powi(6) + producer.powi(6);
    1.0 / combined.powf(1.0 / 6.0)
}

/// Returns a deterministic generator of uniform values from 0 to 1.
fn uniform_rng(seed: u64) -> impl FnMut() -> f64 {
    let mut state = seed;
    move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 11) as f64 / (1_u64 << 53) as f64
    }
}

pub(crate) fn cell(workload: Workload, records_per_s: f64) -> Cell {
    Cell {
        workload,
        records_per_s: Interval {
            median: records_per_s,
            low: records_per_s * 0.97,
            high: records_per_s * 1.03,
        },
        ack_p50_us: 1_000,
        ack_p99_us: 9_000,
        broker_cpu_s_per_gb: 1.0,
        limited_by: String::from("disk"),
        runs: Vec::new(),
    }
}

pub(crate) fn calibration(cells: Vec<Cell>) -> Calibration {
    Calibration {
        format: CALIBRATION_FORMAT,
        created_at: String::from("2026-12-19T08:30:00Z"),
        corelog_version: String::from("0.1.0"),
        target_ack_p99_us: 50_000,
        machine: Machine::default(),
        brokers: Brokers {
            count: 1,
            cores: 1,
            durability: String::new(),
            cluster_id: None,
        },
        serve: ServeSettings::default(),
        cells,
    }
}

fn grid() -> Vec<Workload> {
    let mut grid = Vec::new();
    for record_bytes in [100, 1_000, 10_000] {
        for batch_bytes in [16_000, 128_000, 512_000] {
            for (producers, partitions) in [(2, 1), (2, 8), (8, 1), (8, 8)] {
                grid.push(Workload {
                    record_bytes,
                    batch_bytes,
                    producers,
                    keys: 0,
                    partitions,
                });
            }
        }
    }
    grid
}

/// Returns random workloads between the grid points.
fn off_grid_workloads(seed: u64, count: usize) -> Vec<Workload> {
    let mut rng = uniform_rng(seed);
    let mut log_uniform = |low: f64, high: f64| (low * (high / low).powf(rng())).round() as u64;
    let mut workloads = Vec::new();
    while workloads.len() < count {
        let workload = Workload {
            record_bytes: log_uniform(120.0, 9_000.0),
            batch_bytes: log_uniform(18_000.0, 500_000.0),
            producers: log_uniform(2.0, 8.0) as u32,
            keys: 0,
            partitions: log_uniform(1.0, 8.0) as u32,
        };
        workloads.push(workload);
    }
    workloads
}

#[test]
fn off_grid_predictions_are_within_15_percent_and_interval() {
    let mut rng = uniform_rng(7);
    let cells = grid().into_iter().map(|workload| {
        let noise = 0.95 + 0.1 * rng();
        cell(workload, true_capacity(&workload) * noise)
    });
    let calibration = calibration(cells.collect());
    let mut close = 0;
    let mut inside = 0;
    let mut total = 0;
    for workload in off_grid_workloads(3, 200) {
        let Ok(predicted) = predict(&calibration, &workload) else {
            continue;
        };
        let rate = predicted.records_per_s;
        let truth = true_capacity(&workload);
        total += 1;
        close += usize::from((rate.median / truth - 1.0).abs() <= 0.15);
        inside += usize::from((rate.low..=rate.high).contains(&truth));
    }
    assert!(total > 100, "{total}");
    assert!(close * 100 >= total * 90, "{close} of {total} within 15%");
    assert!(
        inside * 100 >= total * 85,
        "{inside} of {total} within the interval"
    );
}

#[test]
fn noisy_keyed_cells_give_a_usable_interval() {
    let rate = |workload: &Workload| {
        let point = Point::from_workload(workload);
        1.0 / (8e-6 / point.batch_records + 0.3e-6 + 5e-9 * point.record_bytes)
    };
    let workload = Workload::MANY_KEYS.with_batches(400, 4);
    let mut rng = uniform_rng(11);
    for _ in 0..20 {
        let measured = crate::search::Grid::keyed(3, true).workloads.into_iter();
        let cells = measured.map(|workload| cell(workload, rate(&workload) * (0.8 + 0.4 * rng())));
        let prediction = predict(&calibration(cells.collect()), &workload).unwrap();
        let interval = prediction.records_per_s;
        assert!(interval.high < 2.0 * interval.median, "{interval:?}");
    }
}

#[test]
fn outlier_does_not_affect_distant_predictions() {
    let cells = grid().into_iter().enumerate().map(|(index, workload)| {
        let factor = if index == 9 { 0.3 } else { 1.0 };
        cell(workload, true_capacity(&workload) * factor)
    });
    let calibration = calibration(cells.collect());
    let far = Workload {
        record_bytes: 5_000,
        batch_bytes: 300_000,
        producers: 8,
        keys: 0,
        partitions: 8,
    };
    let predicted = predict(&calibration, &far).unwrap().records_per_s.median;
    assert!(
        (predicted / true_capacity(&far) - 1.0).abs() < 0.15,
        "{predicted}"
    );
}

#[test]
fn rejects_workloads_outside_measured_range() {
    let cells = grid()
        .into_iter()
        .map(|workload| cell(workload, true_capacity(&workload)));
    let calibration = calibration(cells.collect());
    let inside = Workload {
        record_bytes: 500,
        batch_bytes: 50_000,
        producers: 4,
        keys: 0,
        partitions: 4,
    };
    assert!(predict(&calibration, &inside).is_ok());
    for outside in [
        Workload {
            record_bytes: 50,
            ..inside
        },
        Workload {
            record_bytes: 20_000,
            ..inside
        },
        Workload {
            batch_bytes: 1_000_000,
            ..inside
        },
        Workload {
            producers: 9,
            ..inside
        },
        Workload {
            partitions: 16,
            ..inside
        },
    ] {
        let error = predict(&calibration, &outside).unwrap_err();
        assert!(
            error.to_string().contains("outside the measured range"),
            "{error}"
        );
    }
}

#[test]
fn sparse_calibration_predicts_only_measured_cells() {
    let measured = grid()[0];
    let sparse = calibration(vec![cell(measured, 1_000.0)]);
    let prediction = predict(&sparse, &measured).unwrap();
    assert_eq!(prediction.records_per_s.median, 1_000.0);
    let other = Workload {
        producers: 1,
        ..measured
    };
    assert_eq!(
        predict(&sparse, &other),
        Err(PredictionError::TooFewCells(1))
    );
}
