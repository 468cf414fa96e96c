//! The latencies, the resource usage and the diagnostics of the broker that responds.
//!
//! All values accumulate from the start of the broker. For an interval, subtract an earlier response of the same broker.
//! For a cluster, merge the differences of its brokers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::parameter::Query;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub struct LatencyQuery {
    /// The default is all tenants for operators and monitors, and the user's own tenant for others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

impl Query for LatencyQuery {}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Latency {
    pub broker_id: u32,
    /// Null for the sum of all tenants.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub tenant: Option<String>,
    pub publish: PublishLatency,
    /// The time of fetches, without their wait for new records. Empty for a single tenant.
    pub fetch: Histogram,
}

/// One sample for each acknowledged request. Its stages are those of its slowest batch, and add up to its total.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishLatency {
    /// From the arrival of the request to its acknowledgment.
    pub total: Histogram,
    /// Receiving, validating and forwarding the request, and its waits for memory, cores and earlier requests.
    pub queue: Histogram,
    /// The wait for other publishes in the commit window.
    pub collection: Histogram,
    /// The leader's durable write.
    pub disk: Histogram,
    /// The remaining wait for followers, which write at the same time as the leader.
    pub replication: Histogram,
}

impl PublishLatency {
    /// The stages with their names, in the order in which a request passes them.
    pub fn stages(&self) -> [(&'static str, &Histogram); 4] {
        [
            ("queue", &self.queue),
            ("collection", &self.collection),
            ("disk", &self.disk),
            ("replication", &self.replication),
        ]
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.total.merge(&other.total);
        self.queue.merge(&other.queue);
        self.collection.merge(&other.collection);
        self.disk.merge(&other.disk);
        self.replication.merge(&other.replication);
    }

    /// See [`Histogram::since`].
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let difference = || {
            Some(Self {
                total: self.total.checked_sub(&earlier.total)?,
                queue: self.queue.checked_sub(&earlier.queue)?,
                collection: self.collection.checked_sub(&earlier.collection)?,
                disk: self.disk.checked_sub(&earlier.disk)?,
                replication: self.replication.checked_sub(&earlier.replication)?,
            })
        };
        difference().unwrap_or_else(|| self.clone())
    }
}

/// The buckets of an HdrHistogram that have samples. A bucket is at most 1% wide, or 7% for a single tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Histogram {
    /// The exact sum of the samples.
    pub sum_us: u64,
    /// Pairs of an inclusive upper bound in microseconds and the number of samples in that bucket, in ascending order.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub buckets: Vec<(u64, u64)>,
}

impl Histogram {
    /// The number of samples.
    pub fn count(&self) -> u64 {
        let counts = self.buckets.iter().map(|(_, count)| *count);
        counts.fold(0, u64::saturating_add)
    }

    /// The mean, or `None` without samples.
    pub fn mean_us(&self) -> Option<u64> {
        self.sum_us.checked_div(self.count())
    }

    /// The upper bound of the bucket that holds `quantile` (0 to 1), or `None` without samples.
    pub fn quantile_us(&self, quantile: f64) -> Option<u64> {
        let mut remaining = (quantile * self.count() as f64).ceil() as u64;
        self.buckets.iter().find_map(|&(bound_us, count)| {
            remaining = remaining.saturating_sub(count);
            (remaining == 0).then_some(bound_us)
        })
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        self.buckets.extend(&other.buckets);
        // The stable sort merges two sorted runs in linear time.
        self.buckets.sort_by_key(|(bound_us, _)| *bound_us);
        self.buckets.dedup_by(|(bound_us, count), (kept_us, kept)| {
            if bound_us == kept_us {
                *kept = kept.saturating_add(*count);
            }
            bound_us == kept_us
        });
    }

    /// The samples that were added after `earlier`. If any count has fallen, the broker has restarted, and all are new.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.checked_sub(earlier).unwrap_or_else(|| self.clone())
    }

    fn checked_sub(&self, earlier: &Self) -> Option<Self> {
        let mut buckets = self.buckets.clone();
        for (earlier_us, earlier_count) in &earlier.buckets {
            let index = buckets.binary_search_by_key(earlier_us, |(bound_us, _)| *bound_us);
            let (_, count) = buckets.get_mut(index.ok()?)?;
            *count = count.checked_sub(*earlier_count)?;
        }
        buckets.retain(|(_, count)| *count > 0);
        let sum_us = self.sum_us.checked_sub(earlier.sum_us)?;
        Some(Self { sum_us, buckets })
    }
}

/// What a bug report needs to know about a broker. It contains no credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Diagnostics {
    pub broker_id: u32,
    pub version: String,
    /// The settings that are read only at startup, with their values as in a configuration file.
    pub settings: BTreeMap<String, String>,
    /// The last 256 KiB of the log at the level `info` and above, the oldest line first.
    pub log: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Resources {
    pub broker_id: u32,
    /// The broker's monotonic clock. Only differences have a meaning.
    pub clock_us: u64,
    /// Empty if the kernel does not name it.
    pub cpu_model: String,
    /// The logical CPUs of the host.
    pub cpus: u32,
    /// The memory of the host.
    pub memory_bytes: u64,
    pub kernel: String,
    /// The time for which tasks on the host have waited for a CPU. Null if the kernel has no pressure stall information.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub cpu_pressure_us: Option<u64>,
    /// The time for which the hypervisor has withheld the average CPU of the host.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub steal_us: Option<u64>,
    pub cores: Vec<CoreUsage>,
    pub drives: Vec<DriveUsage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CoreUsage {
    pub core: u16,
    /// The CPU time of the core's thread, including busy polling.
    pub busy_us: u64,
    /// The size of the batches that the core has appended as a leader.
    pub published_bytes: u64,
    /// Everything that it has written for all its replicas, including the journal, padding and preallocation.
    pub written_bytes: u64,
    /// The number of these writes.
    pub writes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriveUsage {
    /// The data directory.
    pub path: String,
    /// The name of the block device, such as `nvme0n1`. Null if the file system has none.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub device: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub model: Option<String>,
    /// What this broker has written to the drive.
    pub written_bytes: u64,
    /// The time for which the device had requests of any process in flight. An SSD that is always busy may still accept more.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub busy_us: Option<u64>,
}

impl Resources {
    /// The fraction of the time since `earlier` for which each core was busy, from 0 to 1.
    pub fn core_utilization(&self, earlier: &Self) -> Vec<f64> {
        let cores = self.cores.iter().zip(&earlier.cores);
        cores
            .map(|(core, before)| self.fraction(earlier, core.busy_us, before.busy_us))
            .collect()
    }

    /// The same for each drive, or `None` for one without a block device.
    pub fn drive_utilization(&self, earlier: &Self) -> Vec<Option<f64>> {
        let drives = self.drives.iter().zip(&earlier.drives);
        drives
            .map(|(drive, before)| Some(self.fraction(earlier, drive.busy_us?, before.busy_us?)))
            .collect()
    }

    /// The fraction of the time since `earlier` for which tasks on the host waited for a CPU.
    pub fn cpu_pressure(&self, earlier: &Self) -> Option<f64> {
        Some(self.fraction(earlier, self.cpu_pressure_us?, earlier.cpu_pressure_us?))
    }

    /// The fraction of the host's CPU time since `earlier` that the hypervisor withheld.
    pub fn steal(&self, earlier: &Self) -> Option<f64> {
        Some(self.fraction(earlier, self.steal_us?, earlier.steal_us?))
    }

    /// The bytes that all cores have written.
    pub fn written_bytes(&self) -> u64 {
        self.cores.iter().map(|core| core.written_bytes).sum()
    }

    fn fraction(&self, earlier: &Self, busy_us: u64, earlier_busy_us: u64) -> f64 {
        let elapsed_us = self.clock_us.saturating_sub(earlier.clock_us).max(1);
        (busy_us.saturating_sub(earlier_busy_us) as f64 / elapsed_us as f64).min(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(buckets: &[(u64, u64)]) -> Histogram {
        Histogram {
            sum_us: buckets.iter().map(|(bound, count)| bound * count).sum(),
            buckets: buckets.to_vec(),
        }
    }

    #[test]
    fn subtraction_undoes_a_merge_and_detects_a_restart() {
        let first = histogram(&[(10, 5), (30, 1)]);
        let second = histogram(&[(10, 2), (20, 4)]);
        let mut both = first.clone();
        both.merge(&second);
        assert_eq!(both, histogram(&[(10, 7), (20, 4), (30, 1)]));
        assert_eq!(both.since(&first), second);
        assert_eq!(second.since(&first), second);
    }

    #[test]
    fn quantile_is_the_bound_of_its_bucket() {
        let samples = histogram(&[(10, 99), (500, 1)]);
        let quantiles = [0.0, 0.99, 0.999, 1.0].map(|quantile| samples.quantile_us(quantile));
        assert_eq!(quantiles, [10, 10, 500, 500].map(Some));
        assert_eq!(Histogram::default().quantile_us(0.5), None);
    }
}
