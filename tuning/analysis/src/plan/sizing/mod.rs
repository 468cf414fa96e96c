//! The sizing formulas of a capacity plan.

mod brokers;
mod cost;
mod keys;
mod network;
mod partitions;
mod peak;
mod processors;
mod storage;

pub use self::brokers::brokers;
pub use self::cost::RecordCost;
pub use self::keys::key_utilization;
pub use self::network::network;
pub use self::partitions::partitions;
pub use self::peak::peak;
pub use self::processors::processors;
pub use self::storage::{disks, object_storage};
use corelog_tuning::calibration::Interval;

use super::Demand;
use super::item::Estimate;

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

/// The traffic during one part of the day, in bytes per second.
#[derive(Clone, Copy)]
struct Phase {
    name: &'static str,
    published: f64,
    /// The total of all consumer groups.
    read: f64,
}

/// Returns the peak and the catch-up after it.
fn phases(demand: &Demand) -> [Phase; 2] {
    let groups = f64::from(demand.consumer_groups) * demand.record_bytes;
    // Without a backlog, consumers cannot read faster than the publish rate.
    let read_in_peak = demand
        .peak_consumed_records_per_s
        .min(demand.peak_records_per_s);
    let falls_behind = demand.peak_consumed_records_per_s < demand.peak_records_per_s;
    let read_after_peak = if falls_behind {
        demand.catch_up_records_per_s
    } else {
        demand.steady_records_per_s
    };
    [
        Phase {
            name: "the peak",
            published: demand.peak_bytes_per_s(),
            read: read_in_peak * groups,
        },
        Phase {
            name: "catching up after the peak",
            published: demand.steady_bytes_per_s(),
            read: read_after_peak * groups,
        },
    ]
}

/// Returns the phase that maximizes `load`.
fn busiest_phase(demand: &Demand, load: impl Fn(Phase) -> f64) -> Phase {
    let [peak, after] = phases(demand);
    if load(after) > load(peak) {
        after
    } else {
        peak
    }
}
