//! Network bandwidth requirements.

use corelog_tuning::quantity::Unit;

use super::{Phase, busiest_phase};
use crate::plan::item::{Estimate, PlanItem};
use crate::plan::{Demand, Section};

/// Computes the producer, replication, consumer and per-zone bandwidth.
pub fn network(demand: &Demand) -> Section {
    let replicas = f64::from(demand.replicas);
    let published = demand.peak_bytes_per_s();
    let from_producers = PlanItem::new(
        "network_in_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(published),
        "peak_records_per_s * record_bytes",
    )
    .with_input(
        "peak_records_per_s",
        demand.peak_records_per_s,
        Unit::CountPerS,
    )
    .with_input("record_bytes", demand.record_bytes, Unit::Bytes);
    let between_zones = PlanItem::new(
        "network_replication_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(published * (replicas - 1.0)),
        "network_in_bytes_per_s * (replicas - 1)",
    )
    .with_input("network_in_bytes_per_s", published, Unit::BytesPerS)
    .with_input("replicas", replicas, Unit::Count);
    let Phase {
        name: phase, read, ..
    } = busiest_phase(demand, |phase| phase.read);
    let groups = f64::from(demand.consumer_groups);
    let to_consumers = PlanItem::new(
        "network_consumers_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(read),
        "group_read_bytes_per_s * consumer_groups",
    )
    .with_input(
        "group_read_bytes_per_s",
        read / groups.max(1.0),
        Unit::BytesPerS,
    )
    .with_input("consumer_groups", groups, Unit::Count)
    .limited_by(phase);
    let sent_copies = replicas - 1.0 + demand.uploads();
    // Leaders are spread evenly, so all zones send and receive the same amount.
    let Phase {
        name: phase,
        published,
        read,
    } = busiest_phase(demand, |phase| phase.published * sent_copies + phase.read);
    let outbound = PlanItem::new(
        "network_out_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(published * sent_copies + read),
        match demand.local_retention_s {
            // The leaders also upload every record.
            Some(_) => "published * replicas + read",
            None => "published * (replicas - 1) + read",
        },
    )
    .with_input("published", published, Unit::BytesPerS)
    .with_input("replicas", replicas, Unit::Count)
    .with_input("read", read, Unit::BytesPerS)
    .limited_by(phase);
    let received = demand.peak_bytes_per_s() * (replicas + demand.uploads());
    let sent = published * sent_copies + read;
    let per_zone = PlanItem::new(
        "zone_network_bytes_per_s",
        Unit::BytesPerS,
        Estimate::exact(received.max(sent) / replicas),
        "max(received, sent) / zones",
    )
    .with_input("received", received, Unit::BytesPerS)
    .with_input("sent", sent, Unit::BytesPerS)
    .with_input("zones", replicas, Unit::Count)
    .limited_by(if received >= sent {
        "inbound traffic"
    } else {
        "outbound traffic"
    });
    Section {
        title: "Network",
        items: vec![
            from_producers,
            between_zones,
            to_consumers,
            outbound,
            per_zone,
        ],
    }
}
