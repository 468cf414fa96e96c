//! `GET /v1/cluster/health`: one status for the whole cluster, with the problems that caused it.

use std::collections::BTreeMap;

use corelog_api::cluster::{self as api, HealthStatus};
use corelog_engine::controller::TopicLimits;
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::{Image, Setting, Topic, VoterSet, commit_quorum, qualified_name};

use super::HttpResponse;
use super::cluster::count_partitions;
use super::drives::drive_problem;

/// Describes the loss of the quorum. `None` while there is a controller.
pub fn quorum_problem(view: &ClusterView) -> Option<String> {
    view.controller.is_none().then(|| match view.voters.len() {
        0 => String::from("no controller: the state of the quorum is unknown"),
        voters => format!(
            "no controller: quorum lost ({} of {voters} voters reachable)",
            view.reachable_voters
        ),
    })
}

/// Maximum number of partitions listed in one problem.
const NAMED_PARTITIONS_MAX: usize = 10;

/// Maximum number of lossy links that are named.
const NAMED_LINKS_MAX: usize = 10;

/// Maximum number of topics listed in one problem.
const NAMED_TOPICS_MAX: usize = 100;

/// The reason why a partition rejects `acks=all` publishes, if it does.
fn outage_reason(
    image: &Image,
    view: &ClusterView,
    topic: &Topic,
    id: PartitionId,
) -> Option<&'static str> {
    let partition = topic.partition(id.partition)?;
    let Some(leader) = view.active_leader(image, id, partition) else {
        return (!view.is_changing_leader(image, id, partition)).then_some("leaderless");
    };
    let voters = || partition.voters(VoterSet::Established);
    let in_sync = voters().filter(|voter| view.is_in_sync(image, id, partition, voter));
    let min_insync = topic.settings.integer(Setting::MinInsyncReplicas) as usize;
    if view.disk_levels.get(&leader) == Some(&DiskLevel::Full) {
        Some("led by a broker with a full disk")
    } else if voters().count() < topic.settings.durability.min_replicas() {
        Some("below the replicas that corelog.durability requires")
    } else {
        (in_sync.count() < min_insync.min(voters().count())).then_some("below min.insync.replicas")
    }
}

/// The partitions that reject publishes for one reason.
#[derive(Default)]
struct Outage {
    count: usize,
    /// The first [`NAMED_PARTITIONS_MAX`] of them.
    names: Vec<String>,
}

/// Collects the problems of the cluster, as observed by one broker.
#[derive(Debug)]
pub struct ClusterHealth {
    status: HealthStatus,
    broker_id: u32,
    controller_id: Option<u32>,
    problems: Vec<String>,
}

impl ClusterHealth {
    /// The response of a broker that has no metadata yet.
    pub fn unavailable(broker: BrokerId, problem: &str) -> Self {
        Self {
            status: HealthStatus::Unavailable,
            broker_id: broker.get(),
            controller_id: None,
            problems: vec![problem.to_owned()],
        }
    }

    /// The health of the cluster as observed by `broker`.
    pub fn evaluate(broker: BrokerId, image: &Image, view: &ClusterView) -> Self {
        let mut health = Self {
            status: HealthStatus::Healthy,
            broker_id: broker.get(),
            controller_id: view.controller.map(BrokerId::get),
            problems: Vec::new(),
        };
        if let Some(problem) = quorum_problem(view) {
            health.add(HealthStatus::Unavailable, problem);
        }
        health.check_brokers(image, view);
        // A broker that is down explains a weak quorum, and has the remedy.
        if health.problems.is_empty() {
            health.check_voters(image, view);
        }
        for (id, hazard) in &view.hazards {
            health.add(HealthStatus::Degraded, format!("broker {id} {hazard}"));
        }
        health.check_drives(view);
        health.check_vitals(view);
        health.check_partitions(image, view);
        health.check_topics(image);
        health.check_replicas_per_core(image);
        health
    }

    fn add(&mut self, status: HealthStatus, problem: String) {
        self.status = self.status.max(status);
        self.problems.push(problem);
    }

    fn check_brokers(&mut self, image: &Image, view: &ClusterView) {
        for (id, broker) in image
            .brokers()
            .filter(|(_, broker)| !broker.is_decommissioned())
        {
            if let Some(problem) = view
                .sickness(id)
                .filter(|_| !view.unreachable.contains(&id))
            {
                self.add(HealthStatus::Degraded, problem);
                // A lack of space needs a remedy of its own.
                if view.disk_levels.get(&id) <= Some(&DiskLevel::Normal) {
                    continue;
                }
            }
            let problem = match view.disk_levels.get(&id) {
                _ if broker.fenced => "is down",
                _ if broker.stopping => "is stopping",
                _ if view.unreachable.contains(&id) => "is unreachable",
                _ if view.stalled.contains(&id) => "has a core that does not respond",
                Some(DiskLevel::Full) => "has a full disk",
                Some(DiskLevel::Low) => "is low on disk space",
                Some(DiskLevel::Normal) | None => continue,
            };
            self.add(HealthStatus::Degraded, format!("broker {id} {problem}"));
        }
    }

    /// Repairs, moves and a restart with fewer cores can take a broker beyond the limit that applies to new partitions.
    fn check_replicas_per_core(&mut self, image: &Image) {
        let limits = TopicLimits {
            uses_reserve: true,
            ..TopicLimits::default()
        };
        for (id, broker) in image.brokers().filter(|(_, broker)| broker.cores() > 0) {
            let limit = limits.of_cores(broker.cores());
            if broker.replica_count() <= limit {
                continue;
            }
            let replicated = image.partitions().filter(|(_, partition)| {
                partition.replicas.len() > 1 && partition.replica_on(id).is_some()
            });
            let count = replicated.count();
            if count > limit as usize {
                let problem = format!(
                    "broker {id} has {count} replicated partitions, but its cores support {limit}, so a failover can take \
                     minutes; delete topics or groups, move replicas, or add cores"
                );
                self.add(HealthStatus::Degraded, problem);
            }
        }
    }

    fn check_drives(&mut self, view: &ClusterView) {
        for (id, drives) in &view.drives {
            for drive in drives {
                if let Some(problem) = drive_problem(drive, drives.len() == 1) {
                    let problem = format!("drive {} of broker {id} {problem}", drive.path);
                    self.add(HealthStatus::Degraded, problem);
                }
            }
        }
    }

    fn check_vitals(&mut self, view: &ClusterView) {
        for link in view.lossy_links.iter().take(NAMED_LINKS_MAX) {
            let (first, second) = (link.from.min(link.to), link.from.max(link.to));
            self.add(
                HealthStatus::Degraded,
                format!("the link between brokers {first} and {second} loses packets"),
            );
        }
        for (id, index) in &view.slow_drives {
            if let Some(drive) = view.drives_of(*id).get(index.get()) {
                self.add(
                    HealthStatus::Degraded,
                    format!("broker {id} has a slow drive: {}", drive.path),
                );
            }
        }
    }

    /// Reports a quorum that would not survive a restart or a zone failure, although the cluster is large enough.
    fn check_voters(&mut self, image: &Image, view: &ClusterView) {
        let staying = || image.brokers().filter(|(_, broker)| !broker.draining);
        let (voters, reachable) = (view.voters.len(), view.reachable_voters);
        let quorum = commit_quorum(voters);
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        for (id, broker) in staying() {
            *zones.entry(&broker.zone).or_default() += usize::from(view.voters.contains(&id));
        }
        let essential = zones.iter().find(|(_, votes)| voters - **votes < quorum);
        let problem = if staying().count() >= 3 && reachable <= quorum {
            format!(
                "the restart of a voter would lose the controller quorum ({reachable} of {voters} voters reachable)"
            )
        } else if let Some((zone, votes)) = essential.filter(|_| zones.len() >= 3) {
            format!(
                "the loss of zone {zone} would lose the controller quorum ({votes} of {voters} voters are there)"
            )
        } else {
            return;
        };
        self.add(HealthStatus::Degraded, problem);
    }

    fn check_partitions(&mut self, image: &Image, view: &ClusterView) {
        let counts = count_partitions(image, view);
        let total = counts.partitions;
        let mut outages: BTreeMap<&str, Outage> = BTreeMap::new();
        for topic in image.topics() {
            for (id, _) in topic.iter() {
                let Some(reason) = outage_reason(image, view, topic, id) else {
                    continue;
                };
                let Outage { count, names } = outages.entry(reason).or_default();
                *count += 1;
                if names.len() < NAMED_PARTITIONS_MAX {
                    names.push(format!("{}-{}", qualified_name(topic), id.partition));
                }
            }
        }
        for (reason, Outage { count, names }) in outages {
            let more = if count > names.len() { ", ..." } else { "" };
            let names = names.join(", ");
            self.add(
                HealthStatus::Unavailable,
                format!("{count} of {total} partitions {reason}: {names}{more}"),
            );
        }
        if let count @ 1.. = counts.under_replicated {
            self.add(
                HealthStatus::Degraded,
                format!("{count} of {total} partitions under-replicated"),
            );
        }
    }

    fn check_topics(&mut self, image: &Image) {
        let mut topics = image.unreplicated_topics();
        let names = Vec::from_iter(topics.by_ref().take(NAMED_TOPICS_MAX).map(qualified_name));
        if names.is_empty() {
            return;
        }
        let more = match topics.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let problem = format!(
            "topics with one replica in a cluster of {} zones: {}{more}; run `corelog cluster raise-replication`, \
             or set corelog.durability=one-disk to keep one",
            image.zone_count(),
            names.join(", ")
        );
        self.add(HealthStatus::Degraded, problem);
    }

    /// 200 if the cluster is healthy or degraded, 503 if it is unavailable.
    pub fn response(self) -> HttpResponse {
        let status = match self.status {
            HealthStatus::Healthy | HealthStatus::Degraded => 200,
            HealthStatus::Unavailable => 503,
        };
        let health = api::ClusterHealth {
            status: self.status.into(),
            broker_id: self.broker_id,
            controller_id: self.controller_id,
            problems: self.problems,
        };
        HttpResponse::json(status, &health)
    }
}
