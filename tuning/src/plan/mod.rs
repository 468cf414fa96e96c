//! Capacity planning for `tune plan`: sizes a cluster from a workload and measurements.
//!
//! Each plan item includes its formula, inputs and limiting factor. Measurement intervals propagate
//! to the results as ranges. If a required measurement is missing, the item has no value and a note
//! names the measurement.

mod capacity;
mod demand;
mod item;
pub mod quantity;
mod sizing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

pub use self::capacity::{Capacity, ClusterCapacity, PartitionCapacity, ProducerProfile};
pub use self::demand::Demand;
pub use self::item::{Bound, Estimate, Input, PlanItem};
use self::quantity::Amount;
use crate::bounds::require_positive;

/// The known hardware parameters of the planned cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hardware {
    /// Capacity of one disk, in bytes.
    pub disk_bytes: Option<f64>,
    /// Durable write throughput of one disk, in bytes per second.
    pub disk_bytes_per_s: Option<f64>,
    /// Memory per core in bytes, as in the broker configuration.
    pub memory_bytes_per_core: f64,
}

/// A group of related plan items.
#[derive(Clone, Debug, Serialize)]
pub struct Section {
    /// The section heading.
    pub title: &'static str,
    /// The items, in display order.
    pub items: Vec<PlanItem>,
}

/// A capacity plan. It serializes as an object with one key per item, plus the workload and the
/// derivations.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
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
        let disk_values = [
            ("disk size", hardware.disk_bytes),
            ("disk throughput", hardware.disk_bytes_per_s),
        ];
        let partition_rates = capacity.partition.iter().flat_map(|partition| {
            let rates = [partition.bytes_per_s, partition.records_per_s];
            rates.map(|rate| ("partition throughput", rate.map(|rate| rate.low)))
        });
        for (name, value) in disk_values.into_iter().chain(partition_rates) {
            value.map_or(Ok(()), |value| require_positive(name, value))?;
        }
        let mut partitions = sizing::partitions(&demand, capacity);
        let key = sizing::key_utilization(&demand, capacity)?;
        partitions.items.extend(key);
        let sections = vec![
            partitions,
            sizing::processors(&demand, capacity, hardware),
            sizing::disks(&demand, hardware),
            sizing::network(&demand),
            sizing::peak(&demand),
            sizing::object_storage(&demand),
        ];
        let items = sections.iter().flat_map(|section| &section.items);
        Ok(Self {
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
