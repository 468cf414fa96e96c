//! Disk and object storage requirements.

use corelog_tuning::quantity::Unit;

use super::{Phase, RecordCost, busiest_phase, round_up};
use crate::plan::demand::DAY_S;
use crate::plan::item::{Bound, Estimate, PlanItem};
use crate::plan::{Demand, Hardware, Section};

/// Allows 20% extra space for expired segments that await deletion.
const DELETION_OVERHEAD_FACTOR: f64 = 1.2;

/// The size of the objects into which brokers divide a segment.
const PART_BYTES: f64 = 8.0 * 1024.0 * 1024.0;

/// Computes the required disk capacity, throughput and count. `cost` takes a rate in records per second.
pub fn disks(demand: &Demand, hardware: &Hardware, cost: impl Fn(f64) -> RecordCost) -> Section {
    const DISKS: &str = "zones * ceil(max(disk_bytes / disk_capacity_bytes, disk_bytes_per_s / disk_throughput_bytes_per_s) / zones)";
    let replicas = f64::from(demand.replicas);
    let bytes_per_day = demand.steady_bytes_per_s() * DAY_S;
    let logical = PlanItem::new(
        "logical_bytes_per_day",
        Unit::Bytes,
        Estimate::exact(bytes_per_day),
        "steady_bytes_per_s * day_s",
    )
    .with_input(
        "steady_bytes_per_s",
        demand.steady_bytes_per_s(),
        Unit::BytesPerS,
    )
    .with_input("day_s", DAY_S, Unit::Seconds);
    let replicated = PlanItem::new(
        "replicated_bytes_per_day",
        Unit::Bytes,
        Estimate::exact(bytes_per_day * replicas),
        "logical_bytes_per_day * replicas",
    )
    .with_input("logical_bytes_per_day", bytes_per_day, Unit::Bytes)
    .with_input("replicas", replicas, Unit::Count);
    let with_peak = retained("logical_bytes_per_day_with_peak", demand, DAY_S);
    let local_s = demand.local_retention_s.unwrap_or(demand.retention_s);
    let outage = outage(demand);
    let outage_bytes = outage
        .as_ref()
        .and_then(|outage| outage.value)
        .map_or(0.0, |bytes| bytes.0);
    let retained = retained("retained_bytes", demand, local_s);
    let retained_bytes = retained.value.map_or(0.0, |value| value.0);
    let bytes = (retained_bytes + outage_bytes) * replicas * DELETION_OVERHEAD_FACTOR;
    let size = PlanItem::new(
        "disk_bytes",
        Unit::Bytes,
        Estimate::exact(bytes),
        match outage {
            Some(_) => "(retained_bytes + store_outage_bytes) * replicas * deletion_overhead",
            None => "retained_bytes * replicas * deletion_overhead",
        },
    )
    .with_input("retained_bytes", retained_bytes, Unit::Bytes)
    .with_input("replicas", replicas, Unit::Count)
    .with_input("deletion_overhead", DELETION_OVERHEAD_FACTOR, Unit::Count);
    let size = match outage {
        Some(_) => size.with_input("store_outage_bytes", outage_bytes, Unit::Bytes),
        None => size,
    };
    let written = |published: f64| cost(published / demand.record_bytes).written_bytes_per_byte();
    let traffic = |published: f64| published * (replicas * written(published) + demand.uploads());
    let Phase {
        name: phase,
        published,
        read,
    } = busiest_phase(demand, |phase| traffic(phase.published) + phase.read);
    let bytes_per_s = traffic(published) + read;
    let speed = PlanItem::new(
        "disk_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(bytes_per_s),
        match outage {
            Some(_) => "published * (replicas * written_bytes_per_byte + 1) + read",
            None => "published * replicas * written_bytes_per_byte + read",
        },
    )
    .with_input("published", published, Unit::BytesPerS)
    .with_input("replicas", replicas, Unit::Count)
    .with_input("written_bytes_per_byte", written(published), Unit::Count)
    .with_input("read", read, Unit::BytesPerS)
    .limited_by(phase);
    let by_size = hardware.disk_bytes.map(|per_disk| bytes / per_disk);
    let by_speed = hardware
        .disk_bytes_per_s
        .map(|per_disk| bytes_per_s / per_disk);
    let disks = match (by_size, by_speed) {
        (None, None) => {
            let reason = "pass --disk-bytes and --disk-mb-per-s for one disk (`corelog tune disk` measures \
             its throughput)";
            PlanItem::unknown("disks", Unit::Count, reason, DISKS)
        }
        _ => {
            let size = by_size.unwrap_or(0.0);
            let speed = by_speed.unwrap_or(0.0);
            let count = replicas * round_up(size.max(speed) / replicas);
            let is_known = by_size.is_some() && by_speed.is_some();
            let mut item = PlanItem::new("disks", Unit::Count, Estimate::exact(count), DISKS)
                .with_input("zones", replicas, Unit::Count)
                .with_input("disk_bytes", bytes, Unit::Bytes)
                .with_input("disk_bytes_per_s", bytes_per_s, Unit::BytesPerS)
                .limited_by(if size > speed { "bytes" } else { "throughput" })
                .with_bound(if is_known {
                    Bound::Exact
                } else {
                    Bound::AtLeast
                });
            if let Some(per_disk) = hardware.disk_bytes {
                item = item.with_input("disk_capacity_bytes", per_disk, Unit::Bytes);
            }
            if let Some(per_disk) = hardware.disk_bytes_per_s {
                item = item.with_input("disk_throughput_bytes_per_s", per_disk, Unit::BytesPerS);
            }
            item
        }
    };
    Section {
        title: "Disks",
        items: [logical, replicated, with_peak, retained]
            .into_iter()
            .chain(outage)
            .chain([size, speed, disks])
            .collect(),
    }
}

/// Computes the additional local data at the end of an outage of the store, before replication. Local retention continues
/// to delete the uploaded segments, so only a longer outage needs space.
fn outage(demand: &Demand) -> Option<PlanItem> {
    let bytes = |seconds| {
        retained("", demand, seconds)
            .value
            .map_or(0.0, |bytes| bytes.0)
    };
    let local = bytes(demand.local_retention_s?);
    let unsent = bytes(demand.store_outage_s);
    let excess = Estimate::exact((unsent - local).max(0.0));
    let item = PlanItem::new(
        "store_outage_bytes",
        Unit::Bytes,
        excess,
        "max(published_in_outage - retained_bytes, 0)",
    );
    Some(
        item.with_input("published_in_outage", unsent, Unit::Bytes)
            .with_input("retained_bytes", local, Unit::Bytes),
    )
}

/// Computes the retained bytes before replication: the steady volume plus the excess from peaks.
fn retained(name: &'static str, demand: &Demand, retention_s: f64) -> PlanItem {
    // With one peak per day, this is the maximum number of peaks in a retention window.
    let peaks = (retention_s / DAY_S).ceil();
    let peak_s = demand.peak_s.min(retention_s);
    let steady = demand.steady_bytes_per_s() * retention_s;
    let peak_excess = (demand.peak_bytes_per_s() - demand.steady_bytes_per_s()) * peak_s * peaks;
    let formula = "steady_bytes_per_s * retention_s + (peak_bytes_per_s - steady_bytes_per_s) * peak_s * peaks";
    PlanItem::new(
        name,
        Unit::Bytes,
        Estimate::exact(steady + peak_excess),
        formula,
    )
    .with_input(
        "steady_bytes_per_s",
        demand.steady_bytes_per_s(),
        Unit::BytesPerS,
    )
    .with_input("retention_s", retention_s, Unit::Seconds)
    .with_input(
        "peak_bytes_per_s",
        demand.peak_bytes_per_s(),
        Unit::BytesPerS,
    )
    .with_input("peak_s", peak_s, Unit::Seconds)
    .with_input("peaks", peaks, Unit::Count)
}

/// Computes the capacity, bandwidth and request rate of the remote tier.
pub fn object_storage(demand: &Demand) -> Section {
    let note = "applies only with tiered storage; pass --local-retention to plan both tiers";
    let retained = retained("object_storage_bytes", demand, demand.retention_s)
        .with_notes(demand.local_retention_s.is_none().then(|| note.to_owned()));
    let upload = PlanItem::new(
        "object_storage_in_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(demand.peak_bytes_per_s()),
        "peak_records_per_s * record_bytes",
    )
    .with_input(
        "peak_records_per_s",
        demand.peak_records_per_s,
        Unit::CountPerS,
    )
    .with_input("record_bytes", demand.record_bytes, Unit::Bytes);
    let verification = PlanItem::new(
        "object_storage_out_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(demand.peak_bytes_per_s()),
        "object_storage_in_bytes_per_s",
    )
    .with_notes(Some(
        "brokers read each upload back; consumers of remote records add to this".to_owned(),
    ));
    let requests = PlanItem::new(
        "object_storage_requests_per_s",
        Unit::CountPerS,
        Estimate::exact(2.0 * demand.peak_bytes_per_s() / PART_BYTES),
        "2 * object_storage_in_bytes_per_s / part_bytes",
    )
    .with_input("part_bytes", PART_BYTES, Unit::Bytes)
    .with_notes(Some("one PUT and one GET per part; each segment adds about eight requests, and a replay one GET per MiB".to_owned()));
    let tiered = [verification, requests].map(|item| {
        item.with_input(
            "object_storage_in_bytes_per_s",
            demand.peak_bytes_per_s(),
            Unit::BytesPerS,
        )
        .with_bound(Bound::AtLeast)
    });
    let mut items = vec![retained, upload];
    if demand.local_retention_s.is_some() {
        items.extend(tiered);
    }
    Section {
        title: "Object storage",
        items,
    }
}
