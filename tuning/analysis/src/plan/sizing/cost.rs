//! What a keyed record costs each of its replicas.
//!
//! The constants are fitted to the counts in `docs/performance.md` ("Cost of a request" and "Cost of a record"). A producer sends
//! one batch per partition and interval, and a core handles all batches of a partition and interval in one step and one write.

use corelog_tuning::calibration::{BATCH_HEADER_BYTES, KEY_BYTES, RECORD_OVERHEAD_BYTES};
use corelog_tuning::quantity::Unit;

use crate::plan::item::{Bound, Estimate, PlanItem};
use crate::plan::{ProducerProfile, Section};

/// The linger time of producers, which is also about the period of a core's commit windows, in seconds.
const INTERVAL_S: f64 = 0.005;

/// The instructions that copy, checksum and scan a record of up to [`COUNTED_RECORD_BYTES`]. They are assumed to grow with a larger one.
const RECORD_INSTRUCTIONS: f64 = 750.0;
const COUNTED_RECORD_BYTES: f64 = 1_000.0;
const BATCH_INSTRUCTIONS: f64 = 8_000.0;
const STEP_INSTRUCTIONS: f64 = 31_500.0;
/// The CPU time of real brokers for each counted instruction, including the kernel, in seconds. It is from the slice with a
/// consumer group (`docs/performance.md`, "The slice").
pub(super) const INSTRUCTION_S: f64 = 1.35e-9;

/// Up to this size, a write goes to the journal first, and later to its segment.
const JOURNALED_BYTES_MAX: f64 = 24.0 * 1024.0;
/// A direct write starts and ends in the middle of a block, and so covers one more on average.
const BLOCK_BYTES: f64 = 4_096.0;

/// How many records share the work of a batch and of a step.
#[derive(Clone, Copy, Debug)]
pub struct RecordCost {
    record_bytes: f64,
    batch_records: f64,
    step_records: f64,
}

impl RecordCost {
    /// Without a batch size or a number of producers in `profile`, each batch has one record.
    pub fn new(
        records_per_s: f64,
        record_bytes: f64,
        partitions: f64,
        profile: ProducerProfile,
    ) -> Self {
        let interval_records = records_per_s * INTERVAL_S / partitions;
        let lingered = profile
            .producers
            .map(|producers| nonempty_mean(interval_records / f64::from(producers.max(1))));
        let full = profile
            .batch_bytes
            .map(|bytes| (bytes as f64 / record_bytes).floor().max(1.0));
        let batch_records = lingered
            .into_iter()
            .chain(full)
            .reduce(f64::min)
            .unwrap_or(1.0);
        Self {
            record_bytes,
            batch_records,
            step_records: nonempty_mean(interval_records).max(batch_records),
        }
    }

    /// The instructions of a broker in user space, as the mean of a leader and two followers.
    pub fn instructions(&self) -> f64 {
        self.record_instructions()
            + BATCH_INSTRUCTIONS / self.batch_records
            + STEP_INSTRUCTIONS / self.step_records
    }

    /// The bytes that reach the drive for each byte of a record's value.
    pub fn written_bytes_per_byte(&self) -> f64 {
        let written_bytes = if self.is_journaled() {
            2.0 * self.stored_bytes()
        } else {
            self.stored_bytes() + BLOCK_BYTES / self.step_records
        };
        written_bytes / self.record_bytes
    }

    /// Shows both costs with their formulas.
    pub fn section(&self) -> Section {
        let instructions = PlanItem::new(
            "record_instructions",
            Unit::Count,
            Estimate::exact(self.instructions()),
            "per_record + per_batch / batch_records + per_step / step_records",
        )
        .with_input("per_record", self.record_instructions(), Unit::Count)
        .with_input("per_batch", BATCH_INSTRUCTIONS, Unit::Count)
        .with_input("batch_records", self.batch_records, Unit::Count)
        .with_input("per_step", STEP_INSTRUCTIONS, Unit::Count)
        .with_input("step_records", self.step_records, Unit::Count);
        let written = |formula| {
            let estimate = Estimate::exact(self.written_bytes_per_byte());
            PlanItem::new("written_bytes_per_byte", Unit::Count, estimate, formula)
                .with_input("stored_bytes", self.stored_bytes(), Unit::Bytes)
                .with_input("record_bytes", self.record_bytes, Unit::Bytes)
        };
        let written = if self.is_journaled() {
            let note = "writes of up to 24 KiB use the journal, which writes each byte twice";
            written("2 * stored_bytes / record_bytes").with_notes([note.to_owned()])
        } else {
            written("(stored_bytes + block_bytes / step_records) / record_bytes")
                .with_input("block_bytes", BLOCK_BYTES, Unit::Bytes)
                .with_input("step_records", self.step_records, Unit::Count)
        };
        let items = [instructions, written].map(|item| item.with_bound(Bound::Approximate));
        Section {
            title: "Cost of a record at the peak, per replica",
            items: items.into(),
        }
    }

    fn record_instructions(&self) -> f64 {
        RECORD_INSTRUCTIONS * (self.record_bytes / COUNTED_RECORD_BYTES).max(1.0)
    }

    fn stored_bytes(&self) -> f64 {
        let header_bytes = BATCH_HEADER_BYTES as f64 / self.batch_records;
        self.record_bytes + (KEY_BYTES + RECORD_OVERHEAD_BYTES) as f64 + header_bytes
    }

    fn is_journaled(&self) -> bool {
        self.stored_bytes() * self.step_records <= JOURNALED_BYTES_MAX
    }
}

/// The mean number of Poisson arrivals in the intervals that have any, from the `mean` of all intervals.
fn nonempty_mean(mean: f64) -> f64 {
    (mean / -(-mean).exp_m1()).max(1.0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn cost(records_per_s: f64, partitions: f64, producers: u32) -> RecordCost {
        let profile = ProducerProfile {
            producers: Some(producers),
            ..ProducerProfile::default()
        };
        RecordCost::new(records_per_s, 1_000.0, partitions, profile)
    }

    #[test]
    fn written_bytes_are_within_15_percent_of_the_published_counts() {
        let document = include_str!("../../../../../docs/performance.md");
        let is_row = |line: &&str| line.starts_with("| 9 × 8 |") || line.starts_with("| 3 × 64 |");
        let rows: Vec<&str> = document.lines().filter(is_row).collect();
        assert!(!rows.is_empty());
        for row in rows {
            let column = |index| -> f64 {
                let mut words = row.split('|').nth(index).unwrap().split_whitespace();
                words.next().unwrap().replace(',', "").parse().unwrap()
            };
            let planned =
                cost(column(2) * 1e6, column(3), column(4) as u32).written_bytes_per_byte();
            assert!((planned / column(6) - 1.0).abs() < 0.15, "{planned}: {row}");
        }
    }

    #[test]
    fn instructions_agree_with_the_published_counts_of_a_request() {
        let document = include_str!("../../../../../docs/performance.md");
        // A request has two batches of two records. With 128 partitions, each batch has a write of its own.
        let shared = 2.0 * BATCH_INSTRUCTIONS + 4.0 * RECORD_INSTRUCTIONS;
        for (name, planned) in [
            ("| Produce, leader and follower |", shared),
            (
                "| the same with 128 partitions |",
                shared + 2.0 * STEP_INSTRUCTIONS,
            ),
        ] {
            let row = document.lines().find_map(|line| line.strip_prefix(name));
            let (counts, _) = row.unwrap().split_once('|').unwrap();
            let (leader, follower) = counts.split_once("and").unwrap();
            let parse = |text: &str| text.trim().replace(',', "").parse::<f64>().unwrap();
            let counted = (parse(leader) + 2.0 * parse(follower)) / 3.0;
            assert!((planned / counted - 1.0).abs() < 0.05, "{name} {planned}");
        }
    }

    #[test]
    fn records_share_the_instructions_of_batches_and_steps() {
        for (rate, producers, counted) in [
            (1e6, 16, 4_550.0),
            (1e6, 400, 9_200.0),
            (10.0, 16, 40_250.0),
        ] {
            let planned = cost(rate, 128.0, producers).instructions();
            assert!((planned / counted - 1.0).abs() < 0.02, "{planned}");
        }
    }
}
