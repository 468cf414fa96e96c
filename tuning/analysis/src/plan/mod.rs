//! Capacity planning for `tune plan`: sizes a cluster from a workload and measurements.
//!
//! Each plan item includes its formula, inputs and limiting factor. Measurement intervals propagate
//! to the results as ranges. If a required measurement is missing, the item has no value and a note
//! names the measurement.

mod capacity;
mod conclusion;
mod demand;
mod item;
mod sizing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use corelog_tuning::bounds::require_positive;
use corelog_tuning::quantity::Amount;
use serde::Serialize;

pub use self::capacity::{Capacity, ClusterCapacity, PartitionCapacity, ProducerProfile};
pub use self::demand::Demand;
pub use self::item::{Bound, Estimate, Input, PlanItem};
use self::sizing::RecordCost;

/// The partition count that is assumed if the capacity of a partition is unknown.
const ASSUMED_PARTITIONS: f64 = 128.0;

/// The known hardware parameters of the planned cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hardware {
    /// Capacity of one disk, in bytes.
    pub disk_bytes: Option<f64>,
    /// Durable write throughput of one disk, in bytes per second.
    pub disk_bytes_per_s: Option<f64>,
    /// Memory per core in bytes, as in the broker configuration.
    pub memory_bytes_per_core: f64,
    /// The most cores that a broker can have. A calibration replaces this with the cores of its brokers.
    pub broker_cores: u32,
    /// The most drives that a broker can have.
    pub broker_drives: u32,
}

/// A group of related plan items.
#[derive(Clone, Debug, Serialize)]
pub struct Section {
    /// The section heading.
    pub title: &'static str,
    /// The items, in display order.
    pub items: Vec<PlanItem>,
}

impl Section {
    fn value(&self, name: &str) -> Option<f64> {
        Some(find_item(std::slice::from_ref(self), name)?.value?.0)
    }
}

fn find_item<'a>(sections: &'a [Section], name: &str) -> Option<&'a PlanItem> {
    let mut items = sections.iter().flat_map(|section| &section.items);
    items.find(|item| item.name == name)
}

/// A capacity plan. It serializes as an object with one key per item, plus the workload and the
/// derivations.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// The cluster to build, in a few sentences.
    pub conclusion: Vec<String>,
    /// The partition count on which the costs are based. Unless the workload fixes it, every core has a replica.
    pub planned_partitions: u64,
    /// Item values by name. `None` means that the value cannot be estimated.
    #[serde(flatten)]
    values: BTreeMap<&'static str, Option<Amount>>,
    /// The required workload.
    pub workload: Demand,
    /// The derivation of each item.
    pub sections: Vec<Section>,
}

impl Plan {
    /// Sizes a cluster for `demand`.
    ///
    /// # Errors
    /// Fails if the demand, the partition capacity or the hardware parameters are invalid, or if one
    /// key exceeds the capacity of a partition.
    pub fn new(demand: Demand, capacity: &Capacity, hardware: &Hardware) -> Result<Self, String> {
        demand.validate()?;
        let hardware_values = [
            ("disk size", hardware.disk_bytes),
            ("disk throughput", hardware.disk_bytes_per_s),
            ("cores per broker", Some(hardware.broker_cores.into())),
            ("drives per broker", Some(hardware.broker_drives.into())),
        ];
        let partition_rates = capacity.partition.iter().flat_map(|partition| {
            let rates = [partition.bytes_per_s, partition.records_per_s];
            rates.map(|rate| ("partition throughput", rate.map(|rate| rate.low)))
        });
        for (name, value) in hardware_values.into_iter().chain(partition_rates) {
            value.map_or(Ok(()), |value| require_positive(name, value))?;
        }
        let mut partitions = sizing::partitions(&demand, capacity);
        let key = sizing::key_utilization(&demand, capacity)?;
        partitions.items.extend(key);
        let cost =
            |rate, count| RecordCost::new(rate, demand.record_bytes, count, capacity.profile);
        let peak_cost = |count| cost(demand.peak_records_per_s, count);
        let processors = |count| sizing::processors(&demand, capacity, hardware, &peak_cost(count));
        let zone_cores =
            |count| processors(count).value("cores").unwrap_or(0.0) / f64::from(demand.replicas);
        let fixed = demand.partitions.map(f64::from);
        let mut count = fixed
            .or(partitions.value("partitions"))
            .unwrap_or(ASSUMED_PARTITIONS);
        // More partitions need more cores, but only until each record has its own step.
        while fixed.is_none() && count < zone_cores(count) {
            count *= 2.0;
        }
        let mut sections = vec![
            partitions,
            peak_cost(count).section(),
            processors(count),
            sizing::disks(&demand, hardware, |rate| cost(rate, count)),
            sizing::network(&demand),
            sizing::peak(&demand),
            sizing::object_storage(&demand),
        ];
        sections.insert(0, sizing::brokers(&demand, hardware, &sections));
        let items = sections.iter().flat_map(|section| &section.items);
        Ok(Self {
            conclusion: conclusion::conclude(&demand, hardware, count, &sections),
            planned_partitions: count as u64,
            values: items.map(|item| (item.name, item.value)).collect(),
            workload: demand,
            sections,
        })
    }

    /// Returns the value of an item, or `None` if the item does not exist or cannot be estimated.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.values
            .get(name)
            .copied()
            .flatten()
            .map(|value| value.0)
    }
}
