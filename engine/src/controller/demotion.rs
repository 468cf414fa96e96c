//! Demotes brokers that run much worse than those of the other zones (`docs/operations.md`, "Sick brokers").
//! In a cluster with one zone, each broker counts as a zone.
//!
//! A broker's typical measurement is compared with the high measurements of the others, so noise that affects all brokers
//! demotes none. A standby controller collects the same evidence, because the sick broker may be the active controller. If
//! that one's disk hangs, its proposal blocks its Raft log, and the voters elect a successor that repeats the proposal.
//!
//! A leader commits without the follower behind a single lossy link, and so does the controller. Once the third replica fails,
//! either end needs the link. Moving leaders therefore helps only where `min.insync.replicas` requires all running voters.
//!
//! Invariants:
//! 1. The demoted brokers are in one zone. The image enforces this when it applies a record.
//! 2. A broker is demoted only while two other zones are up. Otherwise commits would wait for it wherever the leader is.
//!    Both must report, except that one working disk is enough to show that another hangs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::settings::ControllerSettings;
use crate::disk::DiskLevel;
use crate::ids::BrokerId;
use crate::metadata::{
    ClusterSetting, DemotionCause, FailureDomain, Image, MetadataRecord, VoterSet,
};
use crate::time::Monotonic;
use crate::vitals::{
    ClusterVitals, LOSS_PERMILLE, Link, LossyLinks, SLOW_DISK_MS, Vitals, is_outlier,
    loss_of_most_links,
};

/// Each lossy link can cost a pass over the partitions.
const EXAMINED_LINKS_MAX: usize = 8;

// Smaller measurements are healthy, however fast the other brokers are.
const HUNG_DISK_MS: u32 = 2_000;
const STALL_MS: u32 = 100;

/// How long a symptom must last before the broker is demoted.
const CONFIRMATION_MS: u64 = 3_000;

/// How often relapses can double the recovery time.
const RECOVERY_DOUBLINGS_MAX: u32 = 5;

/// A demotion within this time of the end of the previous one is a relapse.
const RELAPSE_MS: u64 = 10 * 60_000;

/// What the reports have shown about one broker.
#[derive(Debug, Default)]
struct Evidence {
    /// Each current symptom, and when it began.
    symptoms: BTreeMap<DemotionCause, Monotonic>,
    healthy_since: Option<Monotonic>,
    /// Without a current report, the demotion neither begins nor ends.
    is_reporting: bool,
    is_demoted: bool,
    restored_at: Option<Monotonic>,
    relapses: u32,
    has_full_disk: bool,
    /// Whether it has a symptom other than being the end of a lossy link.
    is_at_fault: bool,
}

impl Evidence {
    fn update(&mut self, symptoms: &[DemotionCause], is_demoted: bool, now: Monotonic) {
        match (
            core::mem::replace(&mut self.is_demoted, is_demoted),
            is_demoted,
        ) {
            (false, true) => {
                let is_relapse = self
                    .restored_at
                    .is_some_and(|at| now.ms_since(at) < RELAPSE_MS);
                self.relapses = if is_relapse {
                    RECOVERY_DOUBLINGS_MAX.min(self.relapses + 1)
                } else {
                    0
                };
                self.healthy_since = None;
            }
            (true, false) => self.restored_at = Some(now),
            _ => {}
        }
        self.symptoms.retain(|cause, _| symptoms.contains(cause));
        for cause in symptoms {
            self.symptoms.entry(*cause).or_insert(now);
        }
        self.healthy_since = symptoms
            .is_empty()
            .then(|| self.healthy_since.unwrap_or(now));
    }

    /// The demotion that should replace `current`.
    fn verdict(
        &self,
        current: Option<DemotionCause>,
        recovery_ms: u64,
        now: Monotonic,
    ) -> Option<DemotionCause> {
        if !self.is_reporting {
            return current;
        }
        let recovery_ms = recovery_ms << self.relapses;
        if self
            .healthy_since
            .is_some_and(|since| now.ms_since(since) >= recovery_ms)
        {
            return None;
        }
        let confirmed = self.symptoms.iter().find(|(cause, since)| {
            current == Some(**cause) || now.ms_since(**since) >= CONFIRMATION_MS
        });
        match (confirmed, current) {
            (Some((cause, _)), _) => Some(*cause),
            // The broker regains its session at once, and its leaders after the recovery time.
            (None, Some(DemotionCause::HungDisk)) => Some(DemotionCause::SlowDisk),
            (None, _) => current,
        }
    }
}

/// The measurements of the brokers outside one zone. Each is `None` if too few of them report (invariant 2).
struct Baseline {
    /// Excludes the disks that cannot be measured.
    measured_disk_ms: Option<u32>,
    disk_ms: Option<u32>,
    read_ms: Option<u32>,
    stall_ms: Option<u32>,
    loss_permille: Option<u32>,
}

impl Baseline {
    fn outside(zone: FailureDomain<'_>, image: &Image, reports: &ClusterVitals) -> Self {
        let mut live_zones = BTreeSet::new();
        let mut reporting_zones = BTreeSet::new();
        let mut others = BTreeMap::new();
        for (id, broker) in image
            .brokers()
            .filter(|(id, _)| image.failure_domain(*id) != zone)
        {
            if let Some(vitals) = reports.get(&id) {
                reporting_zones.insert(image.failure_domain(id));
                others.insert(id, vitals);
            }
            if !broker.fenced || reports.contains_key(&id) {
                live_zones.insert(image.failure_domain(id));
            }
        }
        let vitals = || others.values();
        let links = vitals().flat_map(|vitals| &vitals.loss_permille);
        let links = links.filter(|(peer, _)| others.contains_key(*peer));
        let disks = vitals().map(|vitals| {
            (!vitals.has_failed_probe).then_some(vitals.disk_ms.high.max(vitals.disk_pending_ms))
        });
        let reads = vitals().map(|vitals| vitals.read_ms.map_or(u32::MAX, |ms| ms.high));
        let measured_disks = disks.clone().flatten();
        let shows_hangs = live_zones.len() >= 2 && measured_disks.clone().next().is_some();
        let is_complete = reporting_zones.len() >= 2;
        Self {
            measured_disk_ms: shows_hangs.then(|| upper_median(measured_disks)),
            // A disk that cannot be measured may be just as slow.
            disk_ms: is_complete.then(|| upper_median(disks.map(|ms| ms.unwrap_or(u32::MAX)))),
            read_ms: is_complete.then(|| upper_median(reads)),
            stall_ms: is_complete
                .then(|| upper_median(vitals().map(|vitals| vitals.stall_ms.high))),
            loss_permille: is_complete.then(|| upper_median(links.map(|(_, loss)| loss.high))),
        }
    }

    /// The symptoms of a broker. One that is demoted must get below half of the threshold of its cause.
    fn symptoms(
        &self,
        vitals: &Vitals,
        loss_permille: u32,
        demotion: Option<DemotionCause>,
    ) -> Vec<DemotionCause> {
        let checks = [
            (
                DemotionCause::HungDisk,
                vitals.disk_pending_ms,
                self.measured_disk_ms,
                HUNG_DISK_MS,
            ),
            (
                DemotionCause::StalledCore,
                vitals.stall_ms.typical,
                self.stall_ms,
                STALL_MS,
            ),
            (
                DemotionCause::SlowDisk,
                vitals.disk_ms.typical,
                self.disk_ms,
                SLOW_DISK_MS,
            ),
            // A broker whose reads hang still stores records and metadata, so it keeps its session.
            (
                DemotionCause::SlowDisk,
                vitals.read_ms.unwrap_or_default().typical,
                self.read_ms,
                SLOW_DISK_MS,
            ),
            (
                DemotionCause::LossyNetwork,
                loss_permille,
                self.loss_permille,
                LOSS_PERMILLE,
            ),
        ];
        let failed = checks
            .into_iter()
            .filter_map(|(cause, own, others, floor)| {
                is_outlier(own, others?, floor, demotion == Some(cause)).then_some(cause)
            });
        failed.collect()
    }
}

fn upper_median(values: impl Iterator<Item = u32>) -> u32 {
    let mut values: Vec<u32> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}

/// Whether publishes wait for the link in a partition that a third broker could lead.
fn delays_publishes(link: Link, image: &Image, reports: &ClusterVitals) -> bool {
    let is_end = |broker| broker == link.from || broker == link.to;
    image.topics().any(|topic| {
        let min_insync = topic.settings.min_insync_replicas();
        min_insync > 2
            && topic.iter().any(|(_, partition)| {
                let voters = partition
                    .voters(VoterSet::Established)
                    .map(|voter| voter.broker);
                let running = voters.filter(|broker| reports.contains_key(broker));
                (3..=min_insync).contains(&running.clone().count())
                    && running.filter(|broker| is_end(*broker)).count() == 2
            })
    })
}

/// One end of each link that delays publishes: the one that is demoted anyway, has more lossy links, or sends the lost segments.
fn ends_to_demote(
    links: &LossyLinks,
    image: &Image,
    reports: &ClusterVitals,
) -> BTreeSet<BrokerId> {
    let rank = |end: &BrokerId| {
        let is_demoted = image
            .broker(*end)
            .is_some_and(|broker| broker.demotion.is_some());
        let own = links
            .iter()
            .filter(|link| [link.from, link.to].contains(end));
        (is_demoted, own.count())
    };
    links
        .iter()
        .take(EXAMINED_LINKS_MAX)
        .filter(|link| delays_publishes(*link, image, reports))
        .map(|link| core::cmp::max_by_key(link.to, link.from, rank))
        .collect()
}

/// The evidence about every registered broker.
#[derive(Debug, Default)]
pub(super) struct Demotions {
    brokers: BTreeMap<BrokerId, Evidence>,
    links: LossyLinks,
    next_proposal_at: Monotonic,
}

impl Demotions {
    /// The records that change the demotions, unless an earlier proposal may still be in flight.
    pub(super) fn next_proposal(
        &mut self,
        image: &Image,
        settings: &ControllerSettings,
        now: Monotonic,
    ) -> Option<Vec<MetadataRecord>> {
        let wanted = self.wanted(image, settings.config.demotion_recovery_ms, now);
        let records = changes(image, &wanted);
        if records.is_empty() || now < self.next_proposal_at {
            return None;
        }
        self.next_proposal_at = now.plus_ms(settings.proposal_ms);
        Some(records)
    }

    /// Records the current reports. Returns the brokers whose disks are no longer full.
    pub(super) fn observe(
        &mut self,
        image: &Image,
        reports: &ClusterVitals,
        now: Monotonic,
    ) -> Vec<BrokerId> {
        self.links.observe(reports);
        let link_ends = ends_to_demote(&self.links, image, reports);
        let mut baselines = BTreeMap::new();
        let mut with_space = Vec::new();
        for (id, broker) in image.brokers() {
            let evidence = self.brokers.entry(id).or_default();
            evidence.is_reporting = reports.contains_key(&id);
            let Some(vitals) = reports.get(&id) else {
                evidence.healthy_since = None;
                continue;
            };
            let baseline = baselines
                .entry(image.failure_domain(id))
                .or_insert_with_key(|zone| Baseline::outside(*zone, image, reports));
            let mut symptoms =
                baseline.symptoms(vitals, loss_of_most_links(id, reports), broker.demotion);
            // Whatever has happened to the others since, this broker cannot serve until several writes complete in time.
            if has_hung_disk(image, id) && vitals.disk_ms.high >= HUNG_DISK_MS / 2 {
                symptoms.push(DemotionCause::HungDisk);
            }
            evidence.is_at_fault = !symptoms.is_empty();
            if link_ends.contains(&id) && baseline.loss_permille.is_some() {
                symptoms.push(DemotionCause::LossyNetwork);
            }
            let is_full = vitals.disk_level == DiskLevel::Full;
            if core::mem::replace(&mut evidence.has_full_disk, is_full) && !is_full {
                with_space.push(id);
            }
            evidence.update(&symptoms, broker.demotion.is_some(), now);
        }
        with_space
    }

    /// The demotions that the evidence calls for, in the zone that needs them most (invariant 1).
    fn wanted(
        &self,
        image: &Image,
        recovery_ms: u64,
        now: Monotonic,
    ) -> BTreeMap<BrokerId, DemotionCause> {
        if !image.config().flag(ClusterSetting::DemoteSickBrokers) {
            return BTreeMap::new();
        }
        let sick = || {
            image.brokers().filter_map(|(id, broker)| {
                Some((
                    id,
                    broker,
                    self.brokers
                        .get(&id)?
                        .verdict(broker.demotion, recovery_ms, now)?,
                ))
            })
        };
        // A zone keeps its demotions while it has symptoms, unless a disk hangs in another, which stops partitions.
        let worst = sick().max_by_key(|(id, broker, cause)| {
            let evidence = &self.brokers[id];
            let has_symptoms = evidence.is_reporting && !evidence.symptoms.is_empty();
            (
                has_symptoms,
                has_symptoms && evidence.is_at_fault,
                *cause == DemotionCause::HungDisk,
                broker.demotion.is_some(),
            )
        });
        let zone = worst.map(|(id, ..)| image.failure_domain(id));
        let in_zone = sick().filter(|(id, ..)| Some(image.failure_domain(*id)) == zone);
        in_zone.map(|(id, _, cause)| (id, cause)).collect()
    }
}

/// The records that leave exactly the `wanted` brokers demoted. Those that end a demotion come first.
fn changes(image: &Image, wanted: &BTreeMap<BrokerId, DemotionCause>) -> Vec<MetadataRecord> {
    let mut brokers: Vec<_> = image.brokers().collect();
    brokers.sort_by_key(|(id, _)| wanted.contains_key(id));
    let records = brokers.into_iter().filter_map(|(id, broker)| {
        let cause = wanted.get(&id).copied();
        (cause != broker.demotion).then_some(MetadataRecord::BrokerDemoted {
            broker: id,
            incarnation: broker.incarnation?,
            cause,
        })
    });
    records.collect()
}

/// Whether the broker is demoted for a hung disk. Its heartbeats then renew no session.
pub(super) fn has_hung_disk(image: &Image, id: BrokerId) -> bool {
    image.broker(id).and_then(|broker| broker.demotion) == Some(DemotionCause::HungDisk)
}
