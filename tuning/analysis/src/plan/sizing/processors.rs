//! Core, broker and memory requirements.

use corelog_tuning::quantity::{Unit, pluralize};

use super::cost::{INSTRUCTION_S, RecordCost};
use super::{divide_by_rate, round_up};
use crate::plan::capacity::{Capacity, Caveats, ClusterCapacity, bound};
use crate::plan::item::{Bound, Estimate, PlanItem};
use crate::plan::{Demand, Hardware, Section};

/// Per-core memory for consumer group state, in addition to `memory_bytes_per_core`.
const GROUP_BYTES_PER_CORE: f64 = 268_435_456.0;

/// Computes the number of brokers and cores, and their total memory.
pub fn processors(
    demand: &Demand,
    capacity: &Capacity,
    hardware: &Hardware,
    cost: &RecordCost,
) -> Section {
    const PER_ZONE: &str =
        "ceil(peak_records_per_s * (1 + headroom) / core_records_per_s / broker_cores / zones)";
    const CORES: &str = "brokers_per_zone * zones * broker_cores";
    const MEMORY: &str = "cores * (memory_bytes_per_core + group_bytes_per_core)";
    let title = "Cores and memory";
    let zones = f64::from(demand.replicas);
    let (per_zone, cores) = match &capacity.brokers {
        Ok(brokers) => {
            let measured_cores = f64::from(brokers.count * brokers.cores);
            let peak = demand.peak_records_per_s * (1.0 + demand.headroom);
            let exact_cores = divide_by_rate(peak * measured_cores, brokers.records_per_s);
            let broker_cores = f64::from(brokers.cores);
            let per_zone = exact_cores.map(|cores| round_up(cores / broker_cores / zones));
            let Caveats { bound, notes } = scaling_bound(demand, brokers, per_zone.median * zones);
            let core_rate = brokers.records_per_s.median / measured_cores;
            let brokers_item = PlanItem::new("brokers_per_zone", Unit::Count, per_zone, PER_ZONE)
                .with_input(
                    "peak_records_per_s",
                    demand.peak_records_per_s,
                    Unit::CountPerS,
                )
                .with_input("headroom", demand.headroom, Unit::Count)
                .with_input("core_records_per_s", core_rate, Unit::CountPerS)
                .with_input("broker_cores", broker_cores, Unit::Count)
                .with_input("zones", zones, Unit::Count)
                .limited_by(&brokers.limited_by)
                .with_bound(bound)
                .with_notes(notes);
            let cores = per_zone.map(|brokers| brokers * zones * broker_cores);
            let cores_item = PlanItem::new("cores", Unit::Count, cores, CORES)
                .with_input("brokers_per_zone", per_zone.median, Unit::Count)
                .with_input("zones", zones, Unit::Count)
                .with_input("broker_cores", broker_cores, Unit::Count)
                .limited_by(&brokers.limited_by)
                .with_bound(bound);
            (brokers_item, cores_item)
        }
        Err(_) if !capacity.is_calibrated => from_cost(demand, hardware, cost),
        Err(reason) => (
            PlanItem::unknown("brokers_per_zone", Unit::Count, reason, PER_ZONE),
            PlanItem::unknown("cores", Unit::Count, reason, CORES),
        ),
    };
    let per_core = hardware.memory_bytes_per_core + GROUP_BYTES_PER_CORE;
    let memory = match cores.value {
        Some(count) => PlanItem::new(
            "memory_bytes",
            Unit::Bytes,
            Estimate::exact(count.0 * per_core),
            MEMORY,
        )
        .with_input("cores", count.0, Unit::Count)
        .with_input(
            "memory_bytes_per_core",
            hardware.memory_bytes_per_core,
            Unit::Bytes,
        )
        .with_input("group_bytes_per_core", GROUP_BYTES_PER_CORE, Unit::Bytes)
        .with_bound(cores.bound),
        None => PlanItem::unknown(
            "memory_bytes",
            Unit::Bytes,
            "requires the core count",
            MEMORY,
        ),
    };
    Section {
        title,
        items: vec![per_zone, cores, memory],
    }
}

/// Projects the brokers per zone and the cores from the counted cost of a record.
fn from_cost(demand: &Demand, hardware: &Hardware, cost: &RecordCost) -> (PlanItem, PlanItem) {
    const CORES: &str = "zones * ceil(peak_records_per_s * (1 + headroom) * record_instructions / core_instructions_per_s)";
    let zones = f64::from(demand.replicas);
    let broker_cores = f64::from(hardware.broker_cores);
    let peak = demand.peak_records_per_s * (1.0 + demand.headroom);
    let zone_cores = round_up(peak * cost.instructions() * INSTRUCTION_S).max(1.0);
    let note = "projected from the counted cost of a record; pass --calibration for your hardware";
    let cores = PlanItem::new(
        "cores",
        Unit::Count,
        Estimate::exact(zones * zone_cores),
        CORES,
    )
    .with_input("zones", zones, Unit::Count)
    .with_input(
        "peak_records_per_s",
        demand.peak_records_per_s,
        Unit::CountPerS,
    )
    .with_input("headroom", demand.headroom, Unit::Count)
    .with_input("record_instructions", cost.instructions(), Unit::Count)
    .with_input(
        "core_instructions_per_s",
        1.0 / INSTRUCTION_S,
        Unit::CountPerS,
    )
    .with_bound(Bound::Approximate)
    .with_notes([note.to_owned()]);
    let estimate = Estimate::exact(round_up(zone_cores / broker_cores));
    let per_zone = PlanItem::new(
        "brokers_per_zone",
        Unit::Count,
        estimate,
        "ceil(cores / zones / broker_cores)",
    )
    .with_input("cores", zones * zone_cores, Unit::Count)
    .with_input("zones", zones, Unit::Count)
    .with_input("broker_cores", broker_cores, Unit::Count)
    .with_bound(Bound::Approximate);
    (per_zone, cores)
}

/// Returns the bound and caveats for a broker count, which may exceed the measured cluster size.
fn scaling_bound(demand: &Demand, measured: &ClusterCapacity, brokers: f64) -> Caveats {
    let Caveats { bound, mut notes } = bound(
        measured.measured_replicas,
        demand.replicas,
        &measured.limited_by,
    );
    if measured.has_small_batches {
        let note = "measured with many keys and one record per batch: larger batches need fewer";
        notes.push(note.to_owned());
    }
    if brokers <= f64::from(measured.count) {
        return Caveats { bound, notes };
    }
    notes.push(format!(
        "{}, with {} each; larger clusters may not scale linearly, so more may be needed",
        pluralize(
            measured.count.into(),
            "broker was measured",
            "brokers were measured"
        ),
        pluralize(measured.cores.into(), "core", "cores")
    ));
    Caveats {
        bound: bound.combine(Bound::AtLeast),
        notes,
    }
}
