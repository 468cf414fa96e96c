//! Cluster health as observed by one broker.
//!
//! The metadata image cannot describe every outage: it stops changing when the controller quorum is lost, and it
//! does not record follower lag. Brokers therefore poll each other for a [`BrokerHealth`], and a [`HealthTracker`]
//! combines the responses into a [`ClusterView`], which is read together with the image.
//!
//! Invariants:
//! 1. A view is used for reporting only. No commit, election or routing decision depends on it.
//! 2. A leader's report applies only to the leader epoch in which it was made.
//! 3. The tracker holds one entry per current member of the cluster.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::disk::DiskLevel;
use crate::ids::{BrokerId, LeaderEpoch, LogId, PartitionId};
use crate::metadata::{Image, Partition, Replica, VoterSet, commit_quorum};
use crate::time::Monotonic;

/// A broker or controller that has not responded for this long is unreachable, in milliseconds. It exceeds the
/// duration of a controller election, so a failover does not make the remaining brokers unready.
pub const CONTACT_TIMEOUT_MS: u64 = 3_000;

/// A leader's report on a partition that is unavailable or has lagging followers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DegradedPartition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The epoch of the reporting leader.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// False if the leader's log has failed or one of its leases has expired.
    #[n(2)]
    pub is_available: bool,
    /// The replicas that are not in sync.
    #[n(3)]
    pub lagging: Vec<LogId>,
}

/// The state that a broker, or one of its cores, reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BrokerHealth {
    /// Free space in the data directory.
    #[n(0)]
    pub disk_level: DiskLevel,
    /// Whether a core failed to report in time.
    #[n(1)]
    pub has_stalled_core: bool,
    /// At most one entry per partition that the broker leads. Healthy partitions are omitted.
    #[n(2)]
    pub degraded: Vec<DegradedPartition>,
}

/// A response received from a broker.
#[derive(Debug)]
pub enum Observation {
    /// The response to a session heartbeat.
    Heartbeat {
        /// Whether the broker responded as the active controller.
        is_controller: bool,
    },
    /// The response to a health request.
    Health(BrokerHealth),
}

#[derive(Debug)]
struct Member {
    is_voter: bool,
    last_contact: Monotonic,
    health: BrokerHealth,
}

/// The latest response of a broker that called itself the controller.
#[derive(Clone, Copy, Debug)]
struct ControllerContact {
    broker: BrokerId,
    at: Monotonic,
}

/// Tracks the latest response of every broker.
#[derive(Debug)]
pub struct HealthTracker {
    local: BrokerId,
    members: BTreeMap<BrokerId, Member>,
    controller: Option<ControllerContact>,
}

impl HealthTracker {
    /// Creates the tracker of broker `local`, with no members and no controller.
    pub fn new(local: BrokerId) -> Self {
        Self {
            local,
            members: BTreeMap::new(),
            controller: None,
        }
    }

    /// Replaces the membership, given as `(broker, is_voter)`. A new member is reachable until it first times out.
    pub fn set_members(
        &mut self,
        members: impl IntoIterator<Item = (BrokerId, bool)>,
        now: Monotonic,
    ) {
        let mut previous = core::mem::take(&mut self.members);
        for (id, is_voter) in members {
            let (last_contact, health) = match previous.remove(&id) {
                Some(member) => (member.last_contact, member.health),
                None => (now, BrokerHealth::default()),
            };
            self.members.insert(
                id,
                Member {
                    is_voter,
                    last_contact,
                    health,
                },
            );
        }
    }

    /// Records a response. Returns whether it differs from the previous state, so that a new view is due.
    pub fn observe(&mut self, from: BrokerId, observation: Observation, now: Monotonic) -> bool {
        let Some(member) = self.members.get_mut(&from) else {
            return false;
        };
        let has_returned = !is_recent(member.last_contact, now);
        member.last_contact = now;
        let has_changed = match observation {
            Observation::Heartbeat {
                is_controller: false,
            } => false,
            Observation::Heartbeat {
                is_controller: true,
            } => {
                let previous = self.controller.replace(ControllerContact {
                    broker: from,
                    at: now,
                });
                previous.is_none_or(|contact| contact.broker != from || !is_recent(contact.at, now))
            }
            Observation::Health(health) => {
                core::mem::replace(&mut member.health, health) != member.health
            }
        };
        has_returned || has_changed
    }

    /// Returns the state of the cluster at `now`.
    pub fn view(&self, now: Monotonic) -> ClusterView {
        let mut view = ClusterView::default();
        for (&id, member) in &self.members {
            let is_reachable = id == self.local || is_recent(member.last_contact, now);
            view.voters += usize::from(member.is_voter);
            view.reachable_voters += usize::from(member.is_voter && is_reachable);
            if !is_reachable {
                view.unreachable.insert(id);
            }
        }
        // An isolated controller keeps responding to its own heartbeats until it steps down.
        let has_majority = view.reachable_voters >= commit_quorum(view.voters);
        view.controller = self
            .controller
            .filter(|contact| {
                is_recent(contact.at, now) && (contact.broker != self.local || has_majority)
            })
            .map(|contact| contact.broker);
        for (&id, Member { health, .. }) in &self.members {
            // With a controller, the image is more recent than the last report of an unreachable broker.
            if view.controller.is_some() && view.unreachable.contains(&id) {
                continue;
            }
            view.disk_levels.insert(id, health.disk_level);
            view.stalled.extend(health.has_stalled_core.then_some(id));
            for report in &health.degraded {
                view.degraded
                    .insert((report.partition, report.epoch), report.clone());
            }
        }
        view
    }
}

fn is_recent(contact: Monotonic, now: Monotonic) -> bool {
    now.ms_since(contact) < CONTACT_TIMEOUT_MS
}

/// The observed state of the cluster. The default has no controller and adds nothing to the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The active controller. `None` if the quorum is lost or this broker cannot reach it.
    pub controller: Option<BrokerId>,
    /// The number of voters in the controller quorum.
    pub voters: usize,
    /// The number of voters that respond, including this broker if it is one.
    pub reachable_voters: usize,
    /// The brokers that do not respond to this broker.
    pub unreachable: BTreeSet<BrokerId>,
    /// The brokers with a core that does not respond.
    pub stalled: BTreeSet<BrokerId>,
    /// The disk level that each broker reported.
    pub disk_levels: BTreeMap<BrokerId, DiskLevel>,
    degraded: BTreeMap<(PartitionId, LeaderEpoch), DegradedPartition>,
}

impl ClusterView {
    /// Whether a broker is running. The controller decides this; without one, the broker must also be reachable.
    pub fn is_online(&self, image: &Image, broker: BrokerId) -> bool {
        image.broker(broker).is_some_and(|known| !known.fenced)
            && (self.controller.is_some() || !self.unreachable.contains(&broker))
    }

    /// Whether `replica` of partition `id` is an online voter that its leader does not report as lagging.
    pub fn is_in_sync(
        &self,
        image: &Image,
        id: PartitionId,
        partition: &Partition,
        replica: &Replica,
    ) -> bool {
        let report = self.degraded.get(&(id, partition.leader_epoch));
        replica.votes.established
            && !replica.marked_lost
            && self.is_online(image, replica.broker)
            && report.is_none_or(|report| !report.lagging.contains(&replica.log_id))
    }

    /// The leader of partition `id`, if it is online, holds its leases and has enough online voters to commit.
    pub fn active_leader(
        &self,
        image: &Image,
        id: PartitionId,
        partition: &Partition,
    ) -> Option<BrokerId> {
        let leader = image.active_leader(partition)?.broker;
        let voters = partition.voters(VoterSet::Elected);
        let quorum = commit_quorum(voters.clone().count());
        let online =
            voters.filter(|voter| !voter.marked_lost && self.is_online(image, voter.broker));
        let report = self.degraded.get(&(id, partition.leader_epoch));
        let is_active = self.is_online(image, leader)
            && online.count() >= quorum
            && report.is_none_or(|report| report.is_available);
        is_active.then_some(leader)
    }
}
