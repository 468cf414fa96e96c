//! Answers "can this broker be stopped now?" for the health check, `cluster wait`, `cluster drain` and the console.
//!
//! A broker can be stopped if it can start again, and if the controller quorum and each of its partitions have all their other
//! members. A partition that is configured with too few replicas to outlast a stop does not count, because waiting would not help.

use std::collections::{BTreeMap, BTreeSet};

use corelog_api::cluster::SurvivedFailure;
use corelog_engine::controller::missing_replicas;
use corelog_engine::disk::DiskLevel;
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::{
    FAULT_TOLERANT_REPLICAS, Image, Partition, Topic, VoterSet, commit_quorum, qualified_name,
};

/// Maximum number of partitions listed in one problem.
const NAMED_PARTITIONS_MAX: usize = 10;

/// Describes the loss of the quorum. `None` while there is a controller.
pub fn quorum_problem(view: &ClusterView) -> Option<String> {
    view.controller.is_none().then(|| match view.voters.len() {
        0 => String::from("no controller: the state of the quorum is unknown"),
        voters if view.reachable_voters > voters / 2 => format!("no controller: {} of {voters} voters are reachable, but have elected none; check their disks and load", view.reachable_voters),
voters => format!("no controller: quorum lost ({} of {voters} voters reachable)",
            view.reachable_voters
        ),
    })
}

/// All topics, with those of users first, so that a [`PartitionSample`] has names that an operator knows.
pub(super) fn user_topics_first(image: &Image) -> impl Iterator<Item = &Topic> {
    // To the broker, MirrorMaker's topics are ordinary ones.
    let is_internal = |topic: &&Topic| topic.internal || topic.name.ends_with(".internal");
    let users = image.topics().filter(move |topic| !is_internal(topic));
    users.chain(image.topics().filter(is_internal))
}

/// Counts partitions, and keeps the first of them for a message.
#[derive(Debug, Default)]
pub(super) struct PartitionSample {
    pub count: u64,
    pub first: Vec<PartitionId>,
}

impl PartitionSample {
    pub fn add(&mut self, id: PartitionId) {
        self.count += 1;
        if self.first.len() < NAMED_PARTITIONS_MAX {
            self.first.push(id);
        }
    }

    /// A list such as `orders-0, orders-1, ...`.
    pub fn names(&self, image: &Image) -> String {
        let name = |id: &PartitionId| {
            let topic = image.topic(id.topic)?;
            Some(format!("{}-{}", qualified_name(topic), id.partition))
        };
        let mut names = Vec::from_iter(self.first.iter().filter_map(name));
        if self.count > names.len() as u64 {
            names.push(String::from("..."));
        }
        names.join(", ")
    }
}

/// Why a broker cannot do its part of a commit, in words that continue "broker N".
pub(super) fn broker_outage(
    image: &Image,
    view: &ClusterView,
    id: BrokerId,
) -> Option<&'static str> {
    let broker = image.broker(id)?;
    if broker.fenced {
        Some("is down")
    } else if broker.stopping {
        Some("is stopping")
    } else if view.unreachable.contains(&id) {
        Some("is unreachable")
    } else if view.stalled.contains(&id) {
        Some("has a core that does not respond")
    } else if view.disk_levels.get(&id) == Some(&DiskLevel::Full) {
        Some("has a full disk")
    } else {
        None
    }
}

/// Why a partition cannot spare a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Weakness {
    /// The replica on this broker cannot take part in a commit.
    Replica(BrokerId, &'static str),
    /// A condition of the whole partition.
    Partition(&'static str),
}

/// The failures and stops that the cluster can tolerate at present.
#[derive(Debug)]
pub struct Redundancy<'a> {
    image: &'a Image,
    view: &'a ClusterView,
    survives: SurvivedFailure,
    /// The partitions that need each broker, by cause.
    needed: BTreeMap<BrokerId, BTreeMap<Weakness, PartitionSample>>,
}

impl<'a> Redundancy<'a> {
    /// Examines the controller quorum and every partition.
    pub fn evaluate(image: &'a Image, view: &'a ClusterView) -> Self {
        let mut redundancy = Self {
            image,
            view,
            survives: SurvivedFailure::Zone,
            needed: BTreeMap::new(),
        };
        let voters = view.voters.iter().copied();
        let reachable = Vec::from_iter(voters.filter(|id| !view.unreachable.contains(id)));
        redundancy.require(&reachable, commit_quorum(view.voters.len()));
        let growing = BTreeSet::from_iter(missing_replicas(image));
        for topic in user_topics_first(image) {
            let is_raised = image.replication_target(topic.id).is_some();
            for (id, partition) in topic.iter() {
                redundancy.examine(topic, id, partition, is_raised || growing.contains(&id));
            }
        }
        redundancy
    }

    /// Lowers [`Self::survives`] for a group whose `working` members include `required` that it needs.
    fn require(&mut self, working: &[BrokerId], required: usize) {
        let spare = working.len().saturating_sub(required);
        let in_zone_of = |id: &BrokerId| {
            let zones = working.iter().map(|other| self.image.zone_of(*other));
            zones
                .filter(|zone| *zone == self.image.zone_of(*id))
                .count()
        };
        let survives = if spare == 0 {
            SurvivedFailure::Nothing
        } else if working.iter().any(|id| in_zone_of(id) > spare) {
            SurvivedFailure::Broker
        } else {
            SurvivedFailure::Zone
        };
        self.survives = self.survives.min(survives);
    }

    fn examine(&mut self, topic: &Topic, id: PartitionId, partition: &Partition, is_growing: bool) {
        let image = self.image;
        let view = self.view;
        let mut weaknesses = Vec::new();
        let mut working = Vec::new();
        for voter in partition.voters(VoterSet::Established) {
            let broker = voter.broker;
            if let Some(outage) = broker_outage(image, view, broker) {
                weaknesses.push(Weakness::Replica(broker, outage));
            } else if view.has_hung_disk(broker) {
                weaknesses.push(Weakness::Replica(broker, "has a hung disk"));
            } else if !view.is_in_sync(image, id, partition, voter) {
                weaknesses.push(Weakness::Replica(broker, "is out of sync"));
            } else {
                working.push(broker);
                if view.behind.contains(&broker) {
                    weaknesses.push(Weakness::Replica(broker, "is catching up"));
                }
            }
        }
        let voters = partition.voters(VoterSet::Established).count();
        let min_insync = topic.settings.min_insync_replicas();
        self.require(&working, commit_quorum(voters).max(min_insync.min(voters)));
        if view.is_changing_leader(image, id, partition) {
            weaknesses.push(Weakness::Partition("a leader transfer is unfinished"));
        } else if view.active_leader(image, id, partition).is_none() {
            weaknesses.push(Weakness::Partition("a leader is missing"));
        }
        if is_growing || voters < partition.replication_factor() {
            weaknesses.push(Weakness::Partition("replicas are being added"));
        }
        for weakness in weaknesses {
            for replica in partition
                .replicas
                .iter()
                .filter(|replica| replica.votes.any())
            {
                if !matches!(weakness, Weakness::Replica(weak, _) if weak == replica.broker) {
                    let causes = self.needed.entry(replica.broker).or_default();
                    causes.entry(weakness).or_default().add(id);
                }
            }
        }
    }

    /// The largest further failure that would stop no writes.
    pub fn survives(&self) -> SurvivedFailure {
        self.survives
    }

    /// The reasons not to stop a broker now.
    pub fn stop_blockers(&self, broker: BrokerId) -> Vec<String> {
        let mut blockers = Vec::from_iter(self.quorum_blocker(broker));
        let hazards = self.view.hazards.iter().filter(|(id, _)| *id == broker);
        blockers.extend(hazards.map(|(_, hazard)| format!("broker {broker} {hazard}")));
        for (weakness, sample) in self.needed.get(&broker).into_iter().flatten() {
            let cause = match weakness {
                Weakness::Replica(other, state) => format!("broker {other} {state}"),
                Weakness::Partition(state) => String::from(*state),
            };
            let count = sample.count;
            let names = sample.names(self.image);
            blockers.push(format!(
                "{cause}, which affects {count} of its partitions: {names}"
            ));
        }
        blockers
    }

    fn quorum_blocker(&self, broker: BrokerId) -> Option<String> {
        let view = self.view;
        if view.controller.is_none() {
            return quorum_problem(view);
        }
        let staying = self
            .image
            .brokers()
            .filter(|(_, broker)| !broker.is_decommissioning());
        let voters = view.voters.len();
        let reachable = view.reachable_voters;
        let is_essential = view.voters.contains(&broker)
            && !view.unreachable.contains(&broker)
            && reachable <= commit_quorum(voters);
        (is_essential && staying.count() >= FAULT_TOLERANT_REPLICAS).then(|| {
            format!(
                "the controller quorum needs its vote ({reachable} of {voters} voters reachable)"
            )
        })
    }
}
