//! The CPU time that one core needs to receive, verify, append and send a record, with a checksum
//! and a memory copy as baselines.

use serde::{Deserialize, Serialize};

/// A stage of batch processing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Reads the batch from a connection into an owned buffer.
    Receive,
    /// Validates the checksum, structure and records, as for every publish.
    Verify,
    /// Assigns offsets, writes the batch durably and handles the completion.
    Append,
    /// Sends the batch to a consumer from memory.
    Send,
    /// Baseline: computes the CRC-32C of the batch.
    Checksum,
    /// Baseline: copies the batch.
    Copy,
}

impl Stage {
    /// All stages, with the baselines last.
    pub const ALL: [Self; 6] = [
        Self::Receive,
        Self::Verify,
        Self::Append,
        Self::Send,
        Self::Checksum,
        Self::Copy,
    ];

    /// The stages of the publish path.
    const PUBLISH: [Self; 3] = [Self::Receive, Self::Verify, Self::Append];

    /// The display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Receive => "receive",
            Self::Verify => "verify",
            Self::Append => "append",
            Self::Send => "send",
            Self::Checksum => "checksum",
            Self::Copy => "copy",
        }
    }
}

/// A combination of record size and batch size to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreCell {
    /// Size of each record value, in bytes.
    pub record_bytes: usize,
    /// Maximum batch size, in bytes. A batch always holds at least one record.
    pub batch_bytes: usize,
}

/// The parameters of a CPU cost benchmark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorePlan {
    /// The combinations to measure.
    pub cells: Vec<CoreCell>,
    /// Measurement time per stage and combination, in milliseconds.
    pub stage_ms: u64,
}

impl CorePlan {
    /// Covers records of 100, 1,000 and 10,000 bytes in batches of 10 kB, 100 kB and 1 MB, and
    /// takes about `seconds` in total.
    pub fn standard(seconds: u64) -> Self {
        let cells = [100, 1_000, 10_000].into_iter().flat_map(|record_bytes| {
            [10_000, 100_000, 1_000_000].map(|batch_bytes| CoreCell {
                record_bytes,
                batch_bytes,
            })
        });
        let cells: Vec<CoreCell> = cells.collect();
        let steps = (cells.len() * Stage::ALL.len()) as u64;
        Self {
            stage_ms: (seconds.max(1) * 1_000 / steps).max(10),
            cells,
        }
    }
}

/// The CPU time that a stage used to process a number of batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuUsage {
    /// CPU time in nanoseconds.
    pub cpu_ns: u64,
    /// Number of batches processed.
    pub batches: u64,
}

/// The CPU cost of one stage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageCost {
    /// The measured stage.
    pub stage: Stage,
    /// CPU time per record, in nanoseconds.
    pub ns_per_record: f64,
    /// CPU time per batch byte, in nanoseconds.
    pub ns_per_byte: f64,
}

/// The CPU costs for one combination of record size and batch size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CoreMeasurement {
    /// Size of each record value, in bytes.
    pub record_bytes: usize,
    /// Total batch size, in bytes.
    pub batch_bytes: usize,
    /// Number of records per batch.
    pub records_per_batch: usize,
    /// The cost of each stage.
    pub costs: Vec<StageCost>,
    /// Records per second that one core could process if it only received, verified and appended
    /// them.
    pub publish_records_per_s: f64,
}

impl CoreMeasurement {
    /// Computes per-record and per-byte costs from the CPU usage of each stage.
    pub fn new(
        record_bytes: usize,
        batch_bytes: usize,
        records_per_batch: usize,
        usage: &[(Stage, CpuUsage)],
    ) -> Self {
        let costs = usage.iter().map(|(stage, usage)| {
            let ns_per_batch = usage.cpu_ns as f64 / usage.batches.max(1) as f64;
            StageCost {
                stage: *stage,
                ns_per_record: ns_per_batch / records_per_batch.max(1) as f64,
                ns_per_byte: ns_per_batch / batch_bytes.max(1) as f64,
            }
        });
        let costs: Vec<StageCost> = costs.collect();
        let publish = costs
            .iter()
            .filter(|cost| Stage::PUBLISH.contains(&cost.stage));
        let publish_ns: f64 = publish.map(|cost| cost.ns_per_record).sum();
        Self {
            record_bytes,
            batch_bytes,
            records_per_batch,
            costs,
            publish_records_per_s: 1e9 / publish_ns.max(1.0),
        }
    }

    /// Returns the cost of `stage`, if it was measured.
    pub fn cost(&self, stage: Stage) -> Option<&StageCost> {
        self.costs.iter().find(|cost| cost.stage == stage)
    }
}

/// The results of a CPU cost benchmark.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CoreReport {
    /// One measurement per combination, in plan order. Incomplete if the benchmark was interrupted.
    pub measurements: Vec<CoreMeasurement>,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_normalized_per_record_and_byte() {
        let usage = |cpu_ns| CpuUsage {
            cpu_ns,
            batches: 10,
        };
        let measurement = CoreMeasurement::new(
            100,
            10_000,
            50,
            &[
                (Stage::Receive, usage(100_000)),
                (Stage::Verify, usage(200_000)),
                (Stage::Append, usage(200_000)),
                (Stage::Send, usage(900_000)),
                (Stage::Copy, CpuUsage::default()),
            ],
        );
        let receive = measurement.cost(Stage::Receive).unwrap();
        assert!((receive.ns_per_record - 200.0).abs() < 1e-9);
        assert!((receive.ns_per_byte - 1.0).abs() < 1e-9);
        // 200 + 400 + 400 ns per record. Sending is not part of the publish path.
        assert!((measurement.publish_records_per_s - 1e6).abs() < 1e-3);
        assert!(measurement.cost(Stage::Copy).unwrap().ns_per_byte.abs() < 1e-9);
        assert_eq!(measurement.cost(Stage::Checksum), None);
    }

    #[test]
    fn standard_plan_fits_duration() {
        let plan = CorePlan::standard(54);
        assert_eq!(plan.stage_ms, 1_000);
        assert_eq!(plan.cells.len(), 9);
    }
}
