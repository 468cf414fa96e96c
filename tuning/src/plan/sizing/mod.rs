//! The sizing formulas of a capacity plan.

mod keys;
mod network;
mod partitions;
mod peak;
mod processors;
mod storage;

pub use self::keys::key_utilization;
pub use self::network::network;
pub use self::partitions::partitions;
pub use self::peak::peak;
pub use self::processors::processors;
pub use self::storage::{disks, object_storage};
use super::Demand;
use super::item::Estimate;
use crate::calibration::Interval;

/// Rounds up to an integer, ignoring floating-point rounding error.
fn round_up(value: f64) -> f64 {
    (value * (1.0 - 1e-12)).ceil()
}

/// Divides `amount` by a rate interval. The highest rate yields the lowest estimate.
fn divide_by_rate(amount: f64, rate: Interval) -> Estimate {
    Estimate {
        median: amount / rate.median,
        low: amount / rate.high,
        high: amount / rate.low,
    }
}

/// Returns the name, publish rate and total read rate of the peak and catch-up phases, in bytes per
/// second.
fn phases(demand: &Demand) -> [(&'static str, f64, f64); 2] {
    let groups = f64::from(demand.consumer_groups) * demand.record_bytes;
    // Without a backlog, consumers cannot read faster than the publish rate.
    let read_in_peak = demand
        .peak_consumed_records_per_s
        .min(demand.peak_records_per_s);
    let falls_behind = demand.peak_consumed_records_per_s < demand.peak_records_per_s;
    let end_to_end_latency = if falls_behind {
        demand.catch_up_records_per_s
    } else {
        demand.steady_records_per_s
    };
    [
        ("the peak", demand.peak_bytes_per_s(), read_in_peak * groups),
        (
            "catching up after the peak",
            demand.steady_bytes_per_s(),
            end_to_end_latency * groups,
        ),
    ]
}

/// Returns the phase that maximizes `load`.
fn busiest_phase(demand: &Demand, load: impl Fn(f64, f64) -> f64) -> (&'static str, f64, f64) {
    let [peak, after] = phases(demand);
    if load(after.1, after.2) > load(peak.1, peak.2) {
        after
    } else {
        peak
    }
}
