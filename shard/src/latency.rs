//! The latency histograms of one core.
//!
//! A core records the requests of its own connections. Histograms for every tenant on every core would take gigabytes, so a
//! core that has [`LOCAL_TENANTS_MAX`] of them sends the samples of further tenants to each tenant's [`home_core`].
//! Its first few tenants have histograms that are precise enough to be parts of the core's sum, and are recorded only there.
//!
//! Invariants:
//! 1. The stages of a sample add up to its total.
//! 2. No count decreases while its tenant exists, so that clients can subtract two reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use corelog_engine::ids::TenantId;
use corelog_engine::request::StageTimes;
use corelog_net::operations::performance::{Histogram, PublishLatency};

/// From this number of tenants, a core adds only those whose home it is. Each takes 15 KB.
const LOCAL_TENANTS_MAX: usize = 64;

/// The number of tenants whose histograms have [`CORE_DIGITS`].
const PRECISE_TENANTS_MAX: usize = 4;

/// Longer times are counted in the bucket of this one, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

/// The significant decimal digits of a core's own histograms, which take 20 KB each.
const CORE_DIGITS: u8 = 2;
/// The same for the histograms of a tenant.
const TENANT_DIGITS: u8 = 1;

/// The index of the core that always accepts the samples of a tenant.
pub(crate) fn home_core(tenant: TenantId, cores: usize) -> usize {
    tenant.get() as usize % cores
}

/// The latency of one acknowledged request.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The time from its arrival to its acknowledgment, in microseconds.
    pub total_us: u64,
    /// The times of its slowest batch.
    pub stages: StageTimes,
}

/// The histograms that a core reports.
#[derive(Clone, Debug)]
pub enum Selection {
    /// The sum of all tenants. For each of the listed ones, also its total, and its stages without their buckets.
    Broker(Arc<[TenantId]>),
    /// The publishes of one tenant.
    Tenant(TenantId),
}

/// The histograms of a [`Selection`].
#[derive(Clone, Debug, Default)]
pub struct LatencyReport {
    /// The publishes.
    pub publish: PublishLatency,
    /// The fetches.
    pub fetch: Histogram,
    /// The listed tenants that have samples.
    pub tenants: BTreeMap<TenantId, PublishLatency>,
}

impl LatencyReport {
    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.publish.merge(&other.publish);
        self.fetch.merge(&other.fetch);
        for (tenant, latency) in &other.tenants {
            self.tenants.entry(*tenant).or_default().merge(latency);
        }
    }
}

/// Recording allocates only for the first sample of a tenant.
pub struct Latencies {
    precise: Vec<(TenantId, PublishRecorder)>,
    /// The sum of the core's publishes that are not in `precise`.
    publishes: PublishRecorder,
    fetches: Recorder,
    tenants: BTreeMap<TenantId, Box<PublishRecorder>>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            precise: Vec::new(),
            publishes: PublishRecorder::new(CORE_DIGITS),
            fetches: Recorder::new(CORE_DIGITS),
            tenants: BTreeMap::new(),
        }
    }
}

impl Latencies {
    /// Records the duration of a fetch.
    pub fn record_fetch(&mut self, duration_us: u64) {
        self.fetches.record(duration_us);
    }

    /// Adds a sample to the sum of all tenants. Returns whether that has also recorded it for its tenant.
    pub fn record_publish(&mut self, tenant: TenantId, sample: Sample) -> bool {
        let known = self.precise.iter().position(|(known, _)| *known == tenant);
        let index = known.unwrap_or(self.precise.len());
        if index == PRECISE_TENANTS_MAX {
            self.publishes.record(sample);
            return false;
        }
        if known.is_none() {
            self.precise
                .push((tenant, PublishRecorder::new(CORE_DIGITS)));
        }
        self.precise[index].1.record(sample);
        true
    }

    /// Whether this core records the samples of `tenant` even if it is not its home.
    pub(crate) fn has_room_for(&self, tenant: TenantId) -> bool {
        self.tenants.len() < LOCAL_TENANTS_MAX || self.tenants.contains_key(&tenant)
    }

    /// Adds a sample to a tenant. Its first one drops the tenants that no longer exist.
    pub fn record_for_tenant(
        &mut self,
        tenant: TenantId,
        sample: Sample,
        exists: impl Fn(TenantId) -> bool,
    ) {
        if let Some(recorder) = self.tenants.get_mut(&tenant) {
            return recorder.record(sample);
        }
        self.tenants.retain(|known, _| exists(*known));
        for (_, deleted) in self.precise.extract_if(.., |(known, _)| !exists(*known)) {
            self.publishes.add(deleted);
        }
        let mut recorder = Box::new(PublishRecorder::new(TENANT_DIGITS));
        recorder.record(sample);
        self.tenants.insert(tenant, recorder);
    }

    /// The histograms that `selection` names.
    pub fn report(&self, selection: &Selection) -> LatencyReport {
        let of_tenant = |tenant: &TenantId, stage: fn(&Recorder) -> Histogram| {
            let precise = self
                .precise
                .iter()
                .filter(|(known, _)| known == tenant)
                .map(|(_, recorder)| recorder);
            sum(
                precise.chain(self.tenants.get(tenant).map(Box::as_ref)),
                stage,
            )
        };
        match selection {
            Selection::Broker(listed) => LatencyReport {
                publish: sum(
                    self.precise
                        .iter()
                        .map(|(_, recorder)| recorder)
                        .chain([&self.publishes]),
                    Recorder::histogram,
                )
                .unwrap_or_default(),
                fetch: self.fetches.histogram(),
                tenants: listed
                    .iter()
                    .filter_map(|tenant| Some((*tenant, of_tenant(tenant, Recorder::sum)?)))
                    .collect(),
            },
            Selection::Tenant(tenant) => LatencyReport {
                publish: of_tenant(tenant, Recorder::histogram).unwrap_or_default(),
                ..LatencyReport::default()
            },
        }
    }
}

/// Merges the reports of recorders, if there are any.
fn sum<'a>(
    recorders: impl Iterator<Item = &'a PublishRecorder>,
    stage: fn(&Recorder) -> Histogram,
) -> Option<PublishLatency> {
    recorders
        .map(|recorder| recorder.report(stage))
        .reduce(|mut sum, report| {
            sum.merge(&report);
            sum
        })
}

struct PublishRecorder {
    total: Recorder,
    queue: Recorder,
    collection: Recorder,
    disk: Recorder,
    replication: Recorder,
}

impl PublishRecorder {
    fn new(digits: u8) -> Self {
        Self {
            total: Recorder::new(digits),
            queue: Recorder::new(digits),
            collection: Recorder::new(digits),
            disk: Recorder::new(digits),
            replication: Recorder::new(digits),
        }
    }

    fn record(&mut self, Sample { total_us, stages }: Sample) {
        // Invariant 1 must hold if the commit window ended early, or if another broker measured the stages.
        let mut remaining_us = total_us;
        for (recorder, stage_us) in [
            (&mut self.disk, stages.disk_us),
            (&mut self.replication, stages.replication_us),
            (&mut self.collection, stages.collection_us),
        ] {
            let stage_us = remaining_us.min(stage_us.into());
            recorder.record(stage_us);
            remaining_us -= stage_us;
        }
        self.queue.record(remaining_us);
        self.total.record(total_us);
    }

    fn add(&mut self, other: Self) {
        self.total.add(other.total);
        self.queue.add(other.queue);
        self.collection.add(other.collection);
        self.disk.add(other.disk);
        self.replication.add(other.replication);
    }

    fn report(&self, stage: fn(&Recorder) -> Histogram) -> PublishLatency {
        PublishLatency {
            total: self.total.histogram(),
            queue: stage(&self.queue),
            collection: stage(&self.collection),
            disk: stage(&self.disk),
            replication: stage(&self.replication),
        }
    }
}

struct Recorder {
    counts: hdrhistogram::Histogram<u64>,
    /// The latest duration, and how often it has occurred in a row. It is not in `counts` yet. The publishes of one step have
    /// the same times for most stages.
    run: (u64, u64),
    sum_us: u64,
}

impl Recorder {
    fn new(digits: u8) -> Self {
        let counts = hdrhistogram::Histogram::new_with_max(LATENCY_US_MAX, digits);
        Self {
            counts: counts.expect("the bounds of the histogram are invalid"),
            run: (0, 0),
            sum_us: 0,
        }
    }

    #[inline(always)]
    fn record(&mut self, duration_us: u64) {
        if self.run.0 != duration_us {
            self.end_run();
        }
        self.run = (duration_us, self.run.1 + 1);
        self.sum_us = self.sum_us.saturating_add(duration_us);
    }

    #[inline(always)]
    fn end_run(&mut self) {
        let (duration_us, count) = std::mem::take(&mut self.run);
        if count > 0 {
            self.counts
                .saturating_record_n(duration_us.min(LATENCY_US_MAX), count);
        }
    }

    fn add(&mut self, mut other: Self) {
        other.end_run();
        self.counts += &other.counts;
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    fn histogram(&self) -> Histogram {
        let buckets = self.counts.iter_recorded();
        let mut buckets = Vec::from_iter(
            buckets.map(|bucket| (bucket.value_iterated_to(), bucket.count_at_value())),
        );
        let (duration_us, count) = self.run;
        let bound_us = self
            .counts
            .highest_equivalent(duration_us.min(LATENCY_US_MAX));
        match buckets.binary_search_by_key(&bound_us, |(bound_us, _)| *bound_us) {
            Ok(index) => buckets[index].1 += count,
            Err(index) if count > 0 => buckets.insert(index, (bound_us, count)),
            Err(_) => {}
        }
        Histogram {
            sum_us: self.sum_us,
            buckets,
        }
    }

    fn sum(&self) -> Histogram {
        Histogram {
            sum_us: self.sum_us,
            buckets: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(total_us: u64) -> Sample {
        let stages = StageTimes {
            collection_us: 4_000,
            disk_us: 700,
            replication_us: 0,
        };
        Sample { total_us, stages }
    }

    #[test]
    fn stages_add_up_to_the_total() {
        for (total_us, expected_us) in
            [(49_000, [44_300, 4_000, 700, 0]), (1_000, [0, 300, 700, 0])]
        {
            let mut latencies = Latencies::default();
            latencies.record_publish(TenantId(0), sample(total_us));
            let publish = latencies.report(&Selection::Broker([].into())).publish;
            let means = publish.stages().map(|(_, stage)| stage.mean_us());
            assert_eq!(means, expected_us.map(Some));
            let p99_us = publish.total.quantile_us(0.99).unwrap();
            assert!((total_us..total_us * 101 / 100).contains(&p99_us));
        }
    }

    #[test]
    fn sum_counts_each_sample_once_and_keeps_those_of_deleted_tenants() {
        let mut latencies = Latencies::default();
        let total_us =
            |latencies: &Latencies, selection| latencies.report(&selection).publish.total.sum_us;
        for tenant in (0..8).map(TenantId) {
            if !latencies.record_publish(tenant, sample(1_000)) {
                latencies.record_for_tenant(tenant, sample(1_000), |_| true);
            }
            // As from another core.
            latencies.record_for_tenant(tenant, sample(500), |_| true);
            assert_eq!(total_us(&latencies, Selection::Tenant(tenant)), 1_500);
        }
        latencies.record_for_tenant(TenantId(9), sample(500), |_| false);
        assert_eq!(total_us(&latencies, Selection::Tenant(TenantId(0))), 0);
        assert_eq!(total_us(&latencies, Selection::Broker([].into())), 8_000);
    }

    #[test]
    fn core_keeps_a_bounded_number_of_existing_tenants() {
        let mut latencies = Latencies::default();
        for tenant in (0..1_000).map(TenantId) {
            if latencies.has_room_for(tenant) {
                latencies.record_for_tenant(tenant, sample(u64::MAX), |_| true);
            }
        }
        assert_eq!(latencies.tenants.len(), LOCAL_TENANTS_MAX);
        assert!(latencies.has_room_for(TenantId(3)));
        let buckets = latencies.tenants[&TenantId(3)]
            .total
            .counts
            .distinct_values();
        assert!(5 * buckets * size_of::<u64>() <= 15_000, "{buckets}");
        latencies.record_for_tenant(TenantId(999), sample(1), |tenant| tenant == TenantId(3));
        assert_eq!(latencies.tenants.len(), 2);
    }
}
