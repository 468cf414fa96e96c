//! Divides the cluster's requirements among its brokers.

use corelog_tuning::quantity::Unit;

use super::round_up;
use crate::plan::item::{Estimate, PlanItem};
use crate::plan::{Demand, Hardware, Section, find_item};

const BROKERS: &str = "zones * max(brokers_per_zone, ceil(disks / zones / broker_drives))";

/// One requirement of a broker, and the item that has its total.
struct Part {
    name: &'static str,
    total: &'static str,
    formula: &'static str,
}

const PARTS: [Part; 2] = [
    Part {
        name: "cores_per_broker",
        total: "cores",
        formula: "ceil(cores / brokers)",
    },
    Part {
        name: "drives_per_broker",
        total: "disks",
        formula: "ceil(disks / brokers)",
    },
];

/// Computes the number of brokers that has room for both the cores and the drives of `totals`, and what each one needs.
pub fn brokers(demand: &Demand, hardware: &Hardware, totals: &[Section]) -> Section {
    let title = "Brokers";
    let known = |name| {
        let item = find_item(totals, name)?;
        Some((item.value?.0, item.bound))
    };
    let Some((by_cores, bound)) = known("brokers_per_zone") else {
        let unknown = PlanItem::unknown("brokers", Unit::Count, "requires the core count", BROKERS);
        return Section {
            title,
            items: vec![unknown],
        };
    };
    let zones = f64::from(demand.replicas);
    let broker_drives = f64::from(hardware.broker_drives);
    let (disks, _) = known("disks").unwrap_or_default();
    let by_drives = round_up(disks / zones / broker_drives);
    let per_zone = by_cores.max(by_drives);
    let count = zones * per_zone;
    let brokers = PlanItem::new("brokers", Unit::Count, Estimate::exact(count), BROKERS)
        .with_input("zones", zones, Unit::Count)
        .with_input("brokers_per_zone", by_cores, Unit::Count)
        .with_input("disks", disks, Unit::Count)
        .with_input("broker_drives", broker_drives, Unit::Count);
    let mut items = vec![if by_drives > by_cores {
        brokers.limited_by("drives")
    } else {
        brokers.limited_by("cores").with_bound(bound)
    }];
    for part in PARTS {
        items.extend(known(part.total).map(|(total, bound)| {
            let estimate = Estimate::exact(round_up(total / count));
            PlanItem::new(part.name, Unit::Count, estimate, part.formula)
                .with_input(part.total, total, Unit::Count)
                .with_input("brokers", count, Unit::Count)
                .with_bound(bound)
        }));
    }
    items.extend(
        known("memory_bytes")
            .zip(known("cores"))
            .map(|((memory, bound), (cores, _))| {
                let broker_cores = round_up(cores / count);
                let estimate = Estimate::exact(memory / cores * broker_cores);
                PlanItem::new(
                    "memory_bytes_per_broker",
                    Unit::Bytes,
                    estimate,
                    "memory_bytes / cores * cores_per_broker",
                )
                .with_input("memory_bytes", memory, Unit::Bytes)
                .with_input("cores", cores, Unit::Count)
                .with_input("cores_per_broker", broker_cores, Unit::Count)
                .with_bound(bound)
            }),
    );
    items.extend(known("zone_network_bytes_per_s").map(|(rate, _)| {
        let formula = "zone_network_bytes_per_s * (1 + headroom) * zones / brokers";
        PlanItem::new(
            "broker_network_bytes_per_s",
            Unit::BytesPerS,
            Estimate::exact(rate * (1.0 + demand.headroom) / per_zone),
            formula,
        )
        .with_input("zone_network_bytes_per_s", rate, Unit::BytesPerS)
        .with_input("headroom", demand.headroom, Unit::Count)
        .with_input("zones", zones, Unit::Count)
        .with_input("brokers", count, Unit::Count)
    }));
    Section { title, items }
}
