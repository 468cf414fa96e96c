//! The sentences with which a plan starts.

use corelog_tuning::quantity::{Unit, format_number, pluralize};

use super::{Demand, Hardware, Section, find_item};

/// Describes the cluster, what determines its size, and the caveats of its core count.
pub(super) fn conclude(
    demand: &Demand,
    hardware: &Hardware,
    partitions: f64,
    sections: &[Section],
) -> Vec<String> {
    let item = |name| find_item(sections, name);
    let value = |name| {
        item(name)
            .and_then(|item| item.value)
            .map(|amount| amount.0)
    };
    let counted = |count: f64, noun: &str| pluralize(count as u64, noun, &format!("{noun}s"));
    let mut sentences = Vec::new();
    if let Some(brokers) = value("brokers") {
        let parts = [
            value("cores_per_broker").map(|cores| counted(cores, "core")),
            value("drives_per_broker").map(|drives| counted(drives, "drive")),
            value("memory_bytes_per_broker")
                .map(|bytes| format!("{} of memory", Unit::Bytes.format(bytes))),
            value("broker_network_bytes_per_s")
                .map(|rate| format!("{} Gbit/s", format_number((rate * 8.0 / 1e9).ceil()))),
        ];
        let brokers = counted(brokers, "broker");
        let zones = counted(demand.replicas.into(), "zone");
        let count = counted(partitions, "partition");
        let unknown =
            item("partitions").filter(|item| item.value.is_none() && demand.partitions.is_none());
        sentences.push(match unknown {
            Some(_) => format!("Use {brokers} in {zones}."),
            None => format!("Use {brokers} in {zones}, and {count}."),
        });
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        sentences.push(format!("Each broker needs: {}.", parts.join(", ")));
        if let Some(item) = unknown {
            let reason = item.notes.join("; ");
            sentences.push(format!("This assumes {count}: {reason}."));
        }
    } else {
        sentences
            .push("The calibration does not tell how many brokers this workload needs.".to_owned());
    }
    if let (Some(drives), Some(bytes), Some(rate)) = (
        item("disks"),
        hardware.disk_bytes,
        hardware.disk_bytes_per_s,
    ) {
        let reason = match drives.limited_by.as_deref() {
            Some("bytes") => "the retention",
            _ => "the throughput",
        };
        sentences.push(format!(
            "Drives: {reason} requires {}, each with {} and {}.",
            drives.value_text(),
            Unit::Bytes.format(bytes),
            Unit::BytesPerS.format(rate)
        ));
    }
    let caveats = ["brokers_per_zone", "cores"]
        .into_iter()
        .filter_map(item)
        .flat_map(|item| &item.notes);
    sentences.extend(caveats.map(|note| format!("Cores: {note}.")));
    sentences.dedup();
    let zone_cores = value("cores").unwrap_or(0.0) / f64::from(demand.replicas);
    let needed = zone_cores.max(value("partitions_min").unwrap_or(0.0));
    if partitions < needed {
        sentences.push(format!(
            "Too few partitions: the peak needs at least {}.",
            format_number(needed)
        ));
    }
    sentences
}
