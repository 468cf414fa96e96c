//! The disk benchmark: durable appends to initialized extents, and reads, by block size and queue
//! depth.

use corelog_tuning::latency::Latencies;
use serde::{Deserialize, Serialize};

/// A combination of block size and queue depth to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskCell {
    /// Size of each write or read, in bytes.
    pub block_bytes: usize,
    /// Queue depth.
    pub in_flight: usize,
}

/// The parameters of a disk benchmark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskPlan {
    /// The combinations to measure, for both appends and reads.
    pub cells: Vec<DiskCell>,
    /// Measurement time per combination, in milliseconds.
    pub cell_ms: u64,
    /// Size of the test file, in bytes. Appends wrap around and overwrite initialized extents.
    pub file_bytes: u64,
}

impl DiskPlan {
    /// Covers 4 KiB, 64 KiB and 1 MiB blocks at queue depths 1 and 4, and takes about `seconds` in
    /// total.
    pub fn standard(seconds: u64) -> Self {
        let sizes = [4 << 10, 64 << 10, 1 << 20];
        let cells = sizes.into_iter().flat_map(|block_bytes| {
            [1, 4].map(|in_flight| DiskCell {
                block_bytes,
                in_flight,
            })
        });
        let cells: Vec<DiskCell> = cells.collect();
        let steps = 2 * cells.len() as u64;
        Self {
            cell_ms: (seconds.max(1) * 1_000 / steps).max(100),
            cells,
            file_bytes: 512 << 20,
        }
    }
}

/// The result for one combination.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskMeasurement {
    /// Size of each write or read, in bytes.
    pub block_bytes: usize,
    /// Queue depth.
    pub in_flight: usize,
    /// Throughput, in 10^6 bytes per second.
    pub mb_per_s: f64,
    /// Median latency of one write or read, in microseconds.
    pub p50_us: u64,
    /// p99 latency, in microseconds.
    pub p99_us: u64,
}

impl DiskMeasurement {
    /// Summarizes the operations in `latencies`, which completed within `elapsed_us`.
    pub fn new(cell: DiskCell, latencies: &Latencies, elapsed_us: u64) -> Self {
        let bytes = latencies.count() as f64 * cell.block_bytes as f64;
        Self {
            block_bytes: cell.block_bytes,
            in_flight: cell.in_flight,
            mb_per_s: bytes / elapsed_us.max(1) as f64,
            p50_us: latencies.at_quantile(0.5),
            p99_us: latencies.at_quantile(0.99),
        }
    }
}

/// The results of a disk benchmark.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskReport {
    /// Durable appends (direct, each write on stable storage when it completes).
    pub append: Vec<DiskMeasurement>,
    /// Direct reads, which bypass the page cache.
    pub read: Vec<DiskMeasurement>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_plan_fits_duration() {
        let plan = DiskPlan::standard(12);
        assert_eq!(plan.cells.len(), 6);
        assert_eq!(plan.cell_ms * 12, 12_000);
    }

    #[test]
    fn throughput_uses_decimal_megabytes() {
        let mut latencies = Latencies::new();
        (0..1_000).for_each(|_| latencies.record(500));
        let measurement = DiskMeasurement::new(
            DiskCell {
                block_bytes: 1_000_000,
                in_flight: 1,
            },
            &latencies,
            1_000_000,
        );
        assert!((measurement.mb_per_s - 1_000.0).abs() < 1e-9);
    }
}
