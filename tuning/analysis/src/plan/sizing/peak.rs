//! The consumer backlog caused by the daily peak.

use corelog_tuning::quantity::Unit;

use crate::plan::demand::DAY_S;
use crate::plan::item::{Estimate, PlanItem};
use crate::plan::{Demand, Section};

/// Computes the backlog size, the time to drain it and the maximum age of an unread record.
pub fn peak(demand: &Demand) -> Section {
    const DRAIN: &str = "backlog_records / (catch_up_records_per_s - steady_records_per_s)";
    const OLDEST: &str = "backlog_records / min(peak_records_per_s, catch_up_records_per_s)";
    if demand.consumer_groups == 0 {
        let none = |name, unit| {
            PlanItem::new(
                name,
                unit,
                Estimate::exact(0.0),
                "0 without consumer groups",
            )
        };
        let items = vec![
            none("peak_backlog_bytes", Unit::Bytes),
            none("drain_s", Unit::Seconds),
            none("oldest_unread_s", Unit::Seconds),
        ];
        return Section {
            title: "Peak",
            items,
        };
    }
    let lag_growth_per_s =
        (demand.peak_records_per_s - demand.peak_consumed_records_per_s).max(0.0);
    let backlog = lag_growth_per_s * demand.peak_s;
    let bytes = PlanItem::new(
        "peak_backlog_bytes",
        Unit::Bytes,
        Estimate::exact(backlog * demand.record_bytes),
        "(peak_records_per_s - peak_consumed_records_per_s) * peak_s * record_bytes",
    )
    .with_input(
        "peak_records_per_s",
        demand.peak_records_per_s,
        Unit::CountPerS,
    )
    .with_input(
        "peak_consumed_records_per_s",
        demand.peak_consumed_records_per_s,
        Unit::CountPerS,
    )
    .with_input("peak_s", demand.peak_s, Unit::Seconds)
    .with_input("record_bytes", demand.record_bytes, Unit::Bytes);
    // Producers keep publishing, so only consumption above the steady rate reduces the backlog.
    let drain_per_s = demand.catch_up_records_per_s - demand.steady_records_per_s;
    let (drain, oldest) = if backlog == 0.0 {
        (Estimate::exact(0.0), Estimate::exact(0.0))
    } else if drain_per_s <= 0.0 {
        let reason =
            "the catch-up rate does not exceed the steady rate, so consumers never catch up";
        let unknown = |name, formula| PlanItem::unknown(name, Unit::Seconds, reason, formula);
        let items = vec![
            bytes,
            unknown("drain_s", DRAIN),
            unknown("oldest_unread_s", OLDEST),
        ];
        return Section {
            title: "Peak",
            items,
        };
    } else {
        // The last record of the peak waits longest, because the entire backlog precedes it.
        let slowest = demand.peak_records_per_s.min(demand.catch_up_records_per_s);
        (
            Estimate::exact(backlog / drain_per_s),
            Estimate::exact(backlog / slowest),
        )
    };
    let overlaps_next_peak = demand.peak_s + drain.median > DAY_S;
    let expires_unread = oldest.median > demand.retention_s;
    let drain = PlanItem::new("drain_s", Unit::Seconds, drain, DRAIN)
        .with_input("backlog_records", backlog, Unit::Count)
        .with_input(
            "catch_up_records_per_s",
            demand.catch_up_records_per_s,
            Unit::CountPerS,
        )
        .with_input(
            "steady_records_per_s",
            demand.steady_records_per_s,
            Unit::CountPerS,
        )
        .with_notes(
            overlaps_next_peak
                .then(|| "the backlog is not drained before the next daily peak".to_owned()),
        );
    let oldest = PlanItem::new("oldest_unread_s", Unit::Seconds, oldest, OLDEST)
        .with_input("backlog_records", backlog, Unit::Count)
        .with_input(
            "peak_records_per_s",
            demand.peak_records_per_s,
            Unit::CountPerS,
        )
        .with_input(
            "catch_up_records_per_s",
            demand.catch_up_records_per_s,
            Unit::CountPerS,
        )
        .with_notes(expires_unread.then(|| {
            "records are deleted before they are read; increase the retention or the consumption rate".to_owned()
        }));
    Section {
        title: "Peak",
        items: vec![bytes, drain, oldest],
    }
}
