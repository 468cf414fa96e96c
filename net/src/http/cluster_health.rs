//! `GET /v1/cluster/health`: one status for the whole cluster, with the problems that caused it.

use corelog_engine::disk::DiskLevel;
use corelog_engine::health::ClusterView;
use corelog_engine::identity::BrokerId;
use corelog_engine::metadata::{Image, Setting, VoterSet};
use serde::Serialize;

use super::Answer;
use super::cluster::PartitionSums;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Healthy,
    Degraded,
    Unavailable,
}

/// The response body.
#[derive(Debug, Serialize)]
pub struct ClusterHealth {
    status: Status,
    broker_id: u32,
    controller_id: Option<u32>,
    problems: Vec<String>,
}

/// Describes the loss of the quorum. `None` while there is a controller.
pub fn quorum_problem(view: &ClusterView) -> Option<String> {
    view.controller.is_none().then(|| match view.voters {
        0 => String::from("no controller: the state of the quorum is unknown"),
        voters => format!(
            "no controller: quorum lost ({} of {voters} voters reachable)",
            view.reachable_voters
        ),
    })
}

/// The number of partitions that have a leader but reject `acks=all` publishes.
fn below_min_insync(image: &Image, view: &ClusterView) -> u64 {
    let mut count = 0;
    for topic in image.topics() {
        let min_insync = topic.settings.integer(Setting::MinInsyncReplicas) as usize;
        for (id, partition) in topic.iter() {
            let voters = partition.voters(VoterSet::Established);
            let required = min_insync.min(voters.clone().count());
            let in_sync = voters.filter(|voter| view.is_in_sync(image, id, partition, voter));
            count += u64::from(
                in_sync.count() < required && view.active_leader(image, id, partition).is_some(),
            );
        }
    }
    count
}

impl ClusterHealth {
    /// The response of a broker that has no metadata yet.
    pub fn unavailable(broker: BrokerId, problem: &str) -> Self {
        Self {
            status: Status::Unavailable,
            broker_id: broker.get(),
            controller_id: None,
            problems: vec![problem.to_owned()],
        }
    }

    /// The health of the cluster as observed by `broker`.
    pub fn of(broker: BrokerId, image: &Image, view: &ClusterView) -> Self {
        let mut health = Self {
            status: Status::Healthy,
            broker_id: broker.get(),
            controller_id: view.controller.map(BrokerId::get),
            problems: Vec::new(),
        };
        if let Some(problem) = quorum_problem(view) {
            health.add(Status::Unavailable, problem);
        }
        health.check_brokers(image, view);
        health.check_partitions(image, view);
        health
    }

    fn add(&mut self, status: Status, problem: String) {
        self.status = self.status.max(status);
        self.problems.push(problem);
    }

    fn check_brokers(&mut self, image: &Image, view: &ClusterView) {
        for (id, broker) in image.brokers().filter(|(_, broker)| !broker.has_left()) {
            let problem = match view.disk_levels.get(&id) {
                _ if broker.fenced => "is down",
                _ if view.unreachable.contains(&id) => "is unreachable",
                _ if view.stalled.contains(&id) => "has a core that does not respond",
                Some(DiskLevel::Full) => "has a full disk",
                Some(DiskLevel::Low) => "is low on disk space",
                Some(DiskLevel::Normal) | None => continue,
            };
            self.add(Status::Degraded, format!("broker {id} {problem}"));
        }
    }

    fn check_partitions(&mut self, image: &Image, view: &ClusterView) {
        let sums = PartitionSums::of(image, view);
        let read_only = image
            .partitions()
            .filter_map(|(id, partition)| view.active_leader(image, id, partition))
            .filter(|leader| view.disk_levels.get(leader) == Some(&DiskLevel::Full));
        for (status, count, state) in [
            (Status::Unavailable, sums.leaderless, "leaderless"),
            (
                Status::Unavailable,
                read_only.count() as u64,
                "led by a broker with a full disk",
            ),
            (
                Status::Unavailable,
                below_min_insync(image, view),
                "below min.insync.replicas",
            ),
            (Status::Degraded, sums.under_replicated, "under-replicated"),
        ] {
            if count > 0 {
                self.add(
                    status,
                    format!("{count} of {} partitions {state}", sums.partitions),
                );
            }
        }
    }

    /// 200 if the cluster is healthy or degraded, 503 if it is unavailable.
    pub fn response(&self) -> Answer {
        match self.status {
            Status::Healthy | Status::Degraded => Answer::json(200, self),
            Status::Unavailable => Answer::json(503, self),
        }
    }
}
