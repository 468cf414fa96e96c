//! Compares two calibrations to find differences that exceed run-to-run variation.

use corelog_tuning::calibration::{Calibration, Cell, Interval, Workload};

/// A workload that both calibrations measured.
#[derive(Clone, Copy, Debug)]
pub struct Pair<'a> {
    /// The shared workload.
    pub workload: &'a Workload,
    /// The result in the reported calibration.
    pub this: &'a Cell,
    /// The result in the baseline calibration.
    pub other: &'a Cell,
    /// The ratio of the reported rate to the baseline rate.
    pub ratio: Interval,
    /// Whether the difference is significant.
    pub verdict: Verdict,
}

/// The result of comparing two intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The reported interval is entirely above the baseline interval.
    Faster,
    /// The reported interval is entirely below the baseline interval.
    Slower,
    /// The intervals overlap, so a repetition could reverse the difference.
    NoDifference,
}

/// Pairs the workloads that both calibrations measured, in the order of `this`.
pub fn pairs<'a>(this: &'a Calibration, other: &'a Calibration) -> Vec<Pair<'a>> {
    let pairs = this.cells.iter().filter_map(|cell| {
        let counterpart = other
            .cells
            .iter()
            .find(|candidate| candidate.workload == cell.workload)?;
        Some(pair(cell, counterpart))
    });
    pairs.collect()
}

fn pair<'a>(this: &'a Cell, other: &'a Cell) -> Pair<'a> {
    let this_rate = this.records_per_s;
    let other_rate = other.records_per_s;
    let verdict = if this_rate.low > other_rate.high {
        Verdict::Faster
    } else if this_rate.high < other_rate.low {
        Verdict::Slower
    } else {
        Verdict::NoDifference
    };
    let ratio = Interval {
        median: this_rate.median / other_rate.median,
        low: this_rate.low / other_rate.high,
        high: this_rate.high / other_rate.low,
    };
    Pair {
        workload: &this.workload,
        this,
        other,
        ratio,
        verdict,
    }
}

/// Lists the test conditions that differ between the calibrations and may explain different rates.
pub fn differing_conditions(this: &Calibration, other: &Calibration) -> Vec<&'static str> {
    let conditions = [
        ("machine", this.machine != other.machine),
        ("broker configuration", this.brokers != other.brokers),
        (
            "corelog version",
            this.corelog_version != other.corelog_version,
        ),
        (
            "ack latency target",
            this.target_ack_p99_us != other.target_ack_p99_us,
        ),
    ];
    conditions
        .into_iter()
        .filter_map(|(name, differs)| differs.then_some(name))
        .collect()
}
