//! The limit on the rate of a single key.

use corelog_tuning::calibration::Interval;
use corelog_tuning::quantity::{Unit, format_number};

use super::divide_by_rate;
use crate::plan::Demand;
use crate::plan::capacity::{Capacity, PartitionCapacity};
use crate::plan::item::PlanItem;

/// The fraction of one partition that the busiest key uses, or `None` if its rate is unknown. With a
/// known number of keys, the busiest has at least the average rate.
///
/// # Errors
/// Fails if the key exceeds the capacity of a partition, or if its rate cannot be checked.
pub fn key_utilization(demand: &Demand, capacity: &Capacity) -> Result<Option<PlanItem>, String> {
    let keys = capacity.profile.keys.filter(|keys| *keys > 0);
    let average = keys.map(|keys| demand.peak_records_per_s / keys as f64);
    let rates = demand.key_records_per_s.into_iter().chain(average);
    let Some(rate) = rates.reduce(f64::max) else {
        return Ok(None);
    };
    let partition = capacity.partition.as_ref();
    let partition =
        partition.map_err(|reason| format!("cannot check the rate of one key: {reason}"))?;
    let Some(limit) = key_limit(demand, partition) else {
        return Ok(None);
    };
    if rate > limit.median {
        return Err(format!(
            "one key receives {} records per second at the peak, but a partition sustains {}; more \
             partitions do not help, because a key maps to one partition: split the key or lower its rate",
            format_number(rate),
            format_number(limit.median)
        ));
    }
    let formula = "key_records_per_s / partition_records_per_s";
    let note = (rate * (1.0 + demand.headroom) > limit.median)
        .then(|| "the busiest key leaves its partition less than the required headroom".to_owned());
    let item = PlanItem::new(
        "key_utilization",
        Unit::Count,
        divide_by_rate(rate, limit),
        formula,
    )
    .with_input("key_records_per_s", rate, Unit::CountPerS)
    .with_input("partition_records_per_s", limit.median, Unit::CountPerS)
    .with_bound(partition.bound)
    .with_notes(note);
    Ok(Some(item))
}

/// In records per second. Without a measurement of one key, the tighter limit of the partition applies.
fn key_limit(demand: &Demand, partition: &PartitionCapacity) -> Option<Interval> {
    let by_bytes = partition.bytes_per_s.map(|rate| Interval {
        median: rate.median / demand.record_bytes,
        low: rate.low / demand.record_bytes,
        high: rate.high / demand.record_bytes,
    });
    let limits = partition.records_per_s.into_iter().chain(by_bytes);
    let tighter = limits.min_by(|left, right| left.median.total_cmp(&right.median));
    partition.key_records_per_s.or(tighter)
}
