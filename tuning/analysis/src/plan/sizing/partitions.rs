//! Partition count requirements.

use corelog_tuning::quantity::Unit;

use super::{divide_by_rate, round_up};
use crate::plan::capacity::{Capacity, PartitionCapacity};
use crate::plan::item::{Estimate, PlanItem};
use crate::plan::{Demand, Section};

/// Computes the number of partitions needed at the peak rate.
pub fn partitions(demand: &Demand, capacity: &Capacity) -> Section {
    const MINIMUM: &str = "max(partitions_by_bytes, partitions_by_records)";
    const WITH_HEADROOM: &str = "ceil(partitions_unrounded * (1 + headroom))";
    const POWER_OF_TWO: &str = "next power of two from partitions_with_headroom";
    let title = "Partitions";
    let capacity = match &capacity.partition {
        Ok(capacity) => capacity,
        Err(reason) => {
            let unknown = |name, formula| PlanItem::unknown(name, Unit::Count, reason, formula);
            let items = vec![
                unknown("partitions_min", MINIMUM),
                unknown("partitions_with_headroom", WITH_HEADROOM),
                unknown("partitions", POWER_OF_TWO),
            ];
            return Section { title, items };
        }
    };
    let PartitionCounts {
        by_bytes,
        by_records,
        unrounded,
    } = unrounded_partitions(demand, capacity);
    let mut items = Vec::new();
    if let (Some(estimate), Some(rate)) = (by_bytes, capacity.bytes_per_s) {
        let formula = "ceil(peak_bytes_per_s / partition_bytes_per_s)";
        let item = PlanItem::new(
            "partitions_by_bytes",
            Unit::Count,
            estimate.map(round_up),
            formula,
        );
        let item = item.with_input(
            "peak_bytes_per_s",
            demand.peak_bytes_per_s(),
            Unit::BytesPerS,
        );
        items.push(item.with_input("partition_bytes_per_s", rate.median, Unit::BytesPerS));
    }
    if let (Some(estimate), Some(rate)) = (by_records, capacity.records_per_s) {
        let formula = "ceil(peak_records_per_s / partition_records_per_s)";
        let item = PlanItem::new(
            "partitions_by_records",
            Unit::Count,
            estimate.map(round_up),
            formula,
        );
        let item = item.with_input(
            "peak_records_per_s",
            demand.peak_records_per_s,
            Unit::CountPerS,
        );
        items.push(item.with_input("partition_records_per_s", rate.median, Unit::CountPerS));
    }
    let median = |estimate: Option<Estimate>| estimate.map_or(0.0, |estimate| estimate.median);
    let limited_by = capacity.limited_by.clone().unwrap_or_else(|| {
        let is_bytes = median(by_bytes) > median(by_records);
        let is_both = median(by_bytes) == median(by_records);
        let name = if is_both {
            "both bytes and records"
        } else if is_bytes {
            "bytes"
        } else {
            "records"
        };
        name.to_owned()
    });
    let min = unrounded.map(round_up);
    let mut item =
        PlanItem::new("partitions_min", Unit::Count, min, MINIMUM).limited_by(&limited_by);
    for (name, estimate) in [
        ("partitions_by_bytes", by_bytes),
        ("partitions_by_records", by_records),
    ] {
        if let Some(estimate) = estimate {
            item = item.with_input(name, round_up(estimate.median), Unit::Count);
        }
    }
    items.push(item.with_notes(capacity.notes.clone()));
    let with_headroom = unrounded.map(|partitions| round_up(partitions * (1.0 + demand.headroom)));
    items.push(
        PlanItem::new(
            "partitions_with_headroom",
            Unit::Count,
            with_headroom,
            WITH_HEADROOM,
        )
        .with_input("partitions_unrounded", unrounded.median, Unit::Count)
        .with_input("headroom", demand.headroom, Unit::Count)
        .limited_by(&limited_by),
    );
    items.push(
        PlanItem::new(
            "partitions",
            Unit::Count,
            with_headroom.map(next_power_of_two),
            POWER_OF_TWO,
        )
        .with_input(
            "partitions_with_headroom",
            with_headroom.median,
            Unit::Count,
        )
        .limited_by(&limited_by),
    );
    let items = items
        .into_iter()
        .map(|item| item.with_bound(capacity.bound));
    Section {
        title,
        items: items.collect(),
    }
}

/// The fractional numbers of partitions that the peak needs.
struct PartitionCounts {
    by_bytes: Option<Estimate>,
    by_records: Option<Estimate>,
    /// The larger of the two.
    unrounded: Estimate,
}

fn unrounded_partitions(demand: &Demand, capacity: &PartitionCapacity) -> PartitionCounts {
    let by_bytes = capacity
        .bytes_per_s
        .map(|rate| divide_by_rate(demand.peak_bytes_per_s(), rate));
    let by_records = capacity
        .records_per_s
        .map(|rate| divide_by_rate(demand.peak_records_per_s, rate));
    let zero = Estimate::exact(0.0);
    let bytes = by_bytes.unwrap_or(zero);
    let records = by_records.unwrap_or(zero);
    let unrounded = Estimate {
        median: bytes.median.max(records.median),
        low: bytes.low.max(records.low),
        high: bytes.high.max(records.high),
    };
    PartitionCounts {
        by_bytes,
        by_records,
        unrounded,
    }
}

fn next_power_of_two(value: f64) -> f64 {
    value.max(1.0).log2().ceil().exp2()
}
