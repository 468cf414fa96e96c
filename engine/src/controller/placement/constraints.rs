//! The conditions that a broker must meet to get another replica of a partition.
//!
//! Invariants:
//! 1. A successor is placed in the zone of the replica it replaces, or in a zone without a replica
//!    of the partition. Only the successor of a voter that shares its zone may go to any zone.
//! 2. An additional replica shares a zone only where the image allows that of voters.

use alloc::format;
use alloc::string::ToString;

use super::occupancy::{Host, Occupancy};
use crate::health::SpaceShortage;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Partition, Replica, VoterSet};
use crate::rejection::{DetailedRejection, Rejection};

/// Which limit of replicas applies to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Only `partitions_per_broker_max`, so that a full cluster can still be repaired.
    Required,
    /// The limits for new partitions, which leave the reserves for dead letters.
    Optional,
}

/// Why a broker cannot get a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    HasReplica,
    SharedZone,
    Unavailable,
    ReplicaLimit,
    Space(SpaceShortage),
}

impl Obstacle {
    /// The error for an operator who has named `broker`. It has the code `invalid`, unless only space is missing.
    pub fn reject(
        self,
        id: PartitionId,
        broker: BrokerId,
        invalid: Rejection,
    ) -> DetailedRejection {
        let reason = match self {
            Self::HasReplica => "the broker already has one".to_string(),
            Self::SharedZone => "its zone already has one".to_string(),
            Self::Unavailable => "the broker is down or cordoned".to_string(),
            Self::ReplicaLimit => "the broker has reached its partition limit".to_string(),
            Self::Space(shortage) => shortage.to_string(),
        };
        let (rejection, remedy) = match self {
            Self::Space(_) => (Rejection::PolicyViolation, "free space or choose"),
            _ => (invalid, "choose"),
        };
        let detail = format!(
            "cannot place a replica of {id} on broker {broker}: {reason}; {remedy} another broker"
        );
        DetailedRejection::new(rejection, detail)
    }
}

/// A replica that a partition should get.
#[derive(Clone, Copy, Debug)]
pub struct Vacancy<'p> {
    pub id: PartitionId,
    pub partition: &'p Partition,
    /// `None` if the replica raises the replication factor.
    pub replaced: Option<&'p Replica>,
    pub need: Need,
}

impl<'p> Vacancy<'p> {
    /// The required successor of `replaced`.
    pub fn successor(id: PartitionId, partition: &'p Partition, replaced: &'p Replica) -> Self {
        Self {
            replaced: Some(replaced),
            ..Self::additional(id, partition)
        }
    }

    /// A required replica that raises the replication factor.
    pub fn additional(id: PartitionId, partition: &'p Partition) -> Self {
        Self {
            id,
            partition,
            replaced: None,
            need: Need::Required,
        }
    }

    /// The replicas beside which the new one will be. A learner is replaced together with the voter that it was to replace.
    pub(super) fn others(self) -> impl Iterator<Item = &'p Replica> + Clone {
        self.partition.replicas.iter().filter(move |other| {
            let is_replaced = self.replaced.is_some_and(|replaced| {
                other.log_id == replaced.log_id || Some(other.log_id) == replaced.replaces
            });
            !is_replaced && (other.votes.any() || !other.marked_lost)
        })
    }
}

impl Occupancy<'_> {
    /// Checks all conditions. Space comes last, so [`Obstacle::Space`] means that the others are met.
    pub fn check(&self, vacancy: Vacancy<'_>, broker: BrokerId) -> Result<(), Obstacle> {
        if vacancy.partition.replica_on(broker).is_some() {
            return Err(Obstacle::HasReplica);
        }
        let is_spread = match vacancy.replaced {
            Some(replaced) => self.may_succeed_in_zone(vacancy, replaced, broker),
            None => self
                .replica_in_the_way(vacancy, broker)
                .is_none_or(|other| self.is_abandoned(other)),
        };
        if !is_spread {
            return Err(Obstacle::SharedZone);
        }
        self.check_broker(vacancy.id, broker, vacancy.need)
    }

    /// Checks the conditions that do not depend on the partition's other replicas.
    pub fn check_broker(
        &self,
        id: PartitionId,
        broker: BrokerId,
        need: Need,
    ) -> Result<(), Obstacle> {
        if !self.accepts_replicas(broker) {
            return Err(Obstacle::Unavailable);
        }
        if !self.has_room(broker, need) {
            return Err(Obstacle::ReplicaLimit);
        }
        let missing_bytes = self.missing_bytes(&[id], broker);
        if missing_bytes == 0 || self.is_cluster_wide(id) {
            return Ok(());
        }
        Err(Obstacle::Space(SpaceShortage {
            broker,
            missing_bytes,
        }))
    }

    /// Whether the broker is up and not cordoned.
    pub fn accepts_replicas(&self, broker: BrokerId) -> bool {
        let host = self.hosts.get(&broker);
        host.is_some_and(|host| host.is_up && !host.info.is_cordoned())
    }

    /// Whether the broker is below its limit of replicas.
    pub fn has_room(&self, broker: BrokerId, need: Need) -> bool {
        self.hosts.get(&broker).is_some_and(|host| match need {
            Need::Required => host.replicas.total < self.limits.partitions_per_broker_max,
            Need::Optional => !self.is_full(host),
        })
    }

    /// Whether a new replicated partition would exceed a limit of this broker.
    pub(super) fn is_full(&self, host: &Host<'_>) -> bool {
        host.replicas.total >= self.limits.lowest(host.info.cores(), true).replicas()
    }

    /// The disk space that `broker` lacks for a replica of each of the `partitions`, beside the copies in progress.
    pub fn missing_bytes(&self, partitions: &[PartitionId], broker: BrokerId) -> u64 {
        match self.hosts.get(&broker).and_then(|host| host.measured) {
            Some(measured) if measured.disk.capacity_bytes > 0 => {
                let sizes = partitions
                    .iter()
                    .map(|id| self.sizes.of_partition(*id).bytes);
                measured.missing_bytes(sizes.fold(0, u64::saturating_add))
            }
            // The broker has just started, or has missed a poll. If it is short of space, the copy pauses there.
            _ => 0,
        }
    }

    /// Whether the partition belongs to the coordinators. Their logs are small and all groups depend on them, so they are
    /// placed by count, and even without space.
    pub(super) fn is_cluster_wide(&self, id: PartitionId) -> bool {
        let topic = self.image.topic(id.topic);
        topic.is_some_and(|topic| topic.is_cluster_wide())
    }

    /// See invariant 1.
    fn may_succeed_in_zone(
        &self,
        vacancy: Vacancy<'_>,
        replaced: &Replica,
        broker: BrokerId,
    ) -> bool {
        let image = self.image;
        let zone = image.zone_of(broker);
        if vacancy
            .others()
            .all(|other| image.zone_of(other.broker) != zone)
        {
            return true;
        }
        let voters = vacancy.partition.voting_brokers(VoterSet::Established);
        if !replaced.votes.any() && replaced.replaces.is_none() {
            // The learner raises the replication factor, which may already have reached the number of zones.
            return voters.count() >= image.zone_count();
        }
        let staying = vacancy.others().filter(|other| other.votes.established);
        image.shared_zones(staying.map(|voter| voter.broker)) < image.shared_zones(voters)
    }

    /// The replica that must be removed before the partition gets an additional one on `broker` (invariant 2).
    pub fn replica_in_the_way<'p>(
        &self,
        vacancy: Vacancy<'p>,
        broker: BrokerId,
    ) -> Option<&'p Replica> {
        let image = self.image;
        let replicas = || vacancy.partition.replicas.iter();
        let in_zone =
            replicas().find(|other| image.zone_of(other.broker) == image.zone_of(broker))?;
        let mut next = vacancy.partition.target_brokers();
        next.push(broker);
        let may_share_zone = image.shared_zones(next.iter().copied()) > 0
            && image.allows_voters(vacancy.id.topic, vacancy.partition, &next);
        if may_share_zone {
            replicas().find(|other| other.broker == broker)
        } else {
            Some(in_zone)
        }
    }

    /// Whether the replica is a learner on a failed broker that replaces no voter, as `unsafe-recover` leaves them.
    pub fn is_abandoned(&self, replica: &Replica) -> bool {
        let is_up = self
            .hosts
            .get(&replica.broker)
            .is_some_and(|host| host.is_up);
        !replica.votes.any() && replica.replaces.is_none() && !is_up
    }
}
