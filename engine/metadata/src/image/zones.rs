//! The spread of a partition's voters over the zones.
//!
//! Invariants:
//! 1. The voters of a partition are on different brokers, and in different zones if its durability is `two-zones`.
//! 2. A change of the voters makes more of them share a zone only if the cluster has too few zones.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::ids::{BrokerId, TopicId};

use super::{Broker, Image, Partition};
use crate::votes::VoterSet;
use crate::{Durability, REPLICAS_MAX};

/// The fewest replicas that tolerate the loss of one. With two, a publish needs both.
pub const FAULT_TOLERANT_REPLICAS: usize = 3;

/// A group of brokers that may fail together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureDomain<'a> {
    /// A zone of a cluster with several.
    Zone(&'a str),
    /// A broker of a cluster with one zone.
    Broker(BrokerId),
}

impl Image {
    fn staying_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers
            .values()
            .filter(|broker| !broker.is_decommissioning())
    }

    /// The number of zones with a broker that is not being decommissioned.
    pub fn zone_count(&self) -> usize {
        BTreeSet::from_iter(self.staying_brokers().map(|broker| &broker.zone)).len()
    }

    /// The number of zones or, if there is only one, of brokers. Those that are being decommissioned do not count.
    pub fn failure_domain_count(&self) -> usize {
        match self.zone_count() {
            0 | 1 => self.staying_brokers().count(),
            zones => zones,
        }
    }

    /// The failure domain of a broker.
    pub fn failure_domain(&self, id: BrokerId) -> FailureDomain<'_> {
        let zone = self.zone_of(id).unwrap_or_default();
        if self.staying_brokers().any(|other| other.zone != zone) {
            FailureDomain::Zone(zone)
        } else {
            FailureDomain::Broker(id)
        }
    }

    /// The zone of a broker, if it is registered.
    pub fn zone_of(&self, id: BrokerId) -> Option<&str> {
        Some(&self.broker(id)?.zone)
    }

    /// The number of `brokers` whose zone has an earlier one of them.
    pub fn shared_zones(&self, brokers: impl Iterator<Item = BrokerId> + Clone) -> usize {
        duplicates(brokers.map(|id| self.zone_of(id)))
    }

    /// Whether two established voters of a partition are in one zone.
    pub fn has_shared_zone(&self, partition: &Partition) -> bool {
        self.shared_zones(partition.voting_brokers(VoterSet::Established)) > 0
    }

    /// Whether a topic with this durability may get more replicas than there are zones.
    fn may_share_zones(&self, durability: Durability) -> bool {
        match durability {
            Durability::TwoZones => false,
            Durability::TwoBrokers => true,
            // Replicated topics have this durability too, such as the offsets topic, which the first broker creates.
            Durability::OneDisk => self.zone_count() < FAULT_TOLERANT_REPLICAS,
        }
    }

    /// The replication factor to which a topic with this durability can be raised.
    pub fn replicas_max(&self, durability: Durability) -> usize {
        let places = if self.may_share_zones(durability) {
            self.staying_brokers().count()
        } else {
            self.zone_count()
        };
        places.min(REPLICAS_MAX)
    }

    /// Whether the voters of a partition of `topic` may change to the brokers `next` (invariants 1 and 2).
    pub fn allows_voters(&self, topic: TopicId, partition: &Partition, next: &[BrokerId]) -> bool {
        let brokers = next.iter().copied();
        duplicates(brokers.clone()) == 0
            && brokers.clone().all(|id| self.broker(id).is_some())
            && self.allows_sharing(topic, partition, next.len(), self.shared_zones(brokers))
    }

    fn allows_sharing(
        &self,
        topic: TopicId,
        partition: &Partition,
        voters: usize,
        shared: usize,
    ) -> bool {
        if shared == 0 {
            return true;
        }
        let durability = self.topic(topic).map(|topic| topic.settings.durability);
        let Some(durability) = durability.filter(|level| *level != Durability::TwoZones) else {
            return false;
        };
        shared <= self.shared_zones(partition.voting_brokers(VoterSet::Established))
            || (self.may_share_zones(durability)
                && shared <= voters.saturating_sub(self.zone_count()))
    }

    /// Whether the voters of a partition of `topic` would still be allowed if `broker` were in `zone`.
    pub(crate) fn allows_zone_change(
        &self,
        topic: TopicId,
        partition: &Partition,
        broker: BrokerId,
        zone: &str,
    ) -> bool {
        let zone_of = |id| {
            if id == broker {
                Some(zone)
            } else {
                self.zone_of(id)
            }
        };
        VOTER_SETS.into_iter().all(|set| {
            let zones = partition.voting_brokers(set).map(zone_of);
            self.allows_sharing(topic, partition, zones.clone().count(), duplicates(zones))
        })
    }

    /// Whether each voter of every set has a zone of its own, as the durability `two-zones` requires.
    pub fn spans_zones(&self, partition: &Partition) -> bool {
        let is_spread = |set| self.shared_zones(partition.voting_brokers(set)) == 0;
        VOTER_SETS.into_iter().all(is_spread)
    }

    /// Keeps the first of the `items` on each broker. Unless the voters of `partition` share a zone, keeps only one in each zone.
    pub fn retain_distinct<T>(
        &self,
        partition: &Partition,
        items: &mut Vec<T>,
        broker_of: impl Fn(&T) -> BrokerId,
    ) {
        let is_shared = self.has_shared_zone(partition);
        let mut places = BTreeSet::new();
        items.retain(|item| {
            let broker = broker_of(item);
            places.insert((self.zone_of(broker), is_shared.then_some(broker)))
        });
    }
}

const VOTER_SETS: [VoterSet; 3] = [VoterSet::Established, VoterSet::Assigned, VoterSet::Elected];

impl Partition {
    /// The brokers of the voters in a set.
    pub fn voting_brokers(&self, set: VoterSet) -> impl Iterator<Item = BrokerId> + Clone {
        self.voters(set).map(|voter| voter.broker)
    }
}

/// The number of items that equal an earlier one. It does not allocate, because the controller's scan calls it for every partition.
fn duplicates<T: PartialEq>(items: impl Iterator<Item = T> + Clone) -> usize {
    let indexed = items.clone().enumerate();
    indexed
        .filter(|(index, item)| items.clone().take(*index).any(|earlier| earlier == *item))
        .count()
}
