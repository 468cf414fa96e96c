//! Chooses the broker for a replica that must move or be added, by the cost that a rebalance minimizes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::group::{Group, Member};
use super::model::PartitionUsage;
use crate::controller::retry_logs::source_of;
use crate::controller::view::View;
use crate::ids::{BrokerId, PartitionId};

/// The brokers of the last model, with the replicas that were placed since.
#[derive(Clone, Debug, Default)]
pub(in crate::controller) struct Targets {
    usage: PartitionUsage,
    brokers: BTreeMap<BrokerId, Member>,
    /// The bytes that must still leave each full broker.
    excess_bytes: BTreeMap<BrokerId, u64>,
}

impl Targets {
    pub(super) fn new(
        usage: PartitionUsage,
        members: &BTreeMap<BrokerId, Member>,
        excess_bytes: BTreeMap<BrokerId, u64>,
    ) -> Self {
        let brokers = members.iter().map(|(id, member)| (*id, member.summary(0)));
        Self {
            usage,
            brokers: brokers.collect(),
            excess_bytes,
        }
    }

    pub(super) fn usage(&self) -> &PartitionUsage {
        &self.usage
    }

    /// The best of the `candidates`, which are brokers with their current numbers of replicas. The first one wins a tie.
    /// Returns `None` if the model does not cover the partition or one of the brokers.
    pub fn choose(
        &self,
        id: PartitionId,
        candidates: &[(BrokerId, u32)],
        view: &View<'_>,
    ) -> Option<BrokerId> {
        if view.settings.config.colocate_retry_logs
            && let Some(source) = source_of(view.image, id)
        {
            let mut brokers = candidates.iter().map(|(broker, _)| *broker);
            return brokers.find(|broker| view.image.replica(source, *broker).is_some());
        }
        if view.image.topic(id.topic)?.is_cluster_wide() {
            return None;
        }
        let members: Option<Vec<Member>> = candidates
            .iter()
            .map(|(broker, replicas)| Some(self.brokers.get(broker)?.summary(*replicas)))
            .collect();
        Group::new(members?, 0.0).best_target(self.usage.get(id))
    }

    /// The disk space that `broker` lacks for a replica of a partition. Zero if it fits, or if its free space is unknown.
    pub fn missing_bytes(&self, id: PartitionId, broker: BrokerId) -> u64 {
        self.missing_bytes_for_all([id], broker)
    }

    /// Like [`Self::missing_bytes`], for a replica of each of the `partitions`.
    pub fn missing_bytes_for_all(
        &self,
        partitions: impl IntoIterator<Item = PartitionId>,
        broker: BrokerId,
    ) -> u64 {
        let sizes = partitions.into_iter().map(|id| self.usage.get(id).bytes);
        match self.brokers.get(&broker) {
            Some(member) if member.has_reported_disks() => {
                member.missing_bytes(sizes.fold(0, u64::saturating_add))
            }
            // The broker has just started, or has missed a poll. If it is short of space, the copy pauses there.
            _ => 0,
        }
    }

    /// Whether the broker's disk is full, and the replicas that are leaving it do not free enough.
    pub fn must_shed(&self, broker: BrokerId) -> bool {
        self.excess_bytes
            .get(&broker)
            .is_some_and(|bytes| *bytes > 0)
    }

    pub fn on_leaving(&mut self, id: PartitionId, broker: BrokerId) {
        if let Some(excess) = self.excess_bytes.get_mut(&broker) {
            *excess = excess.saturating_sub(self.usage.get(id).bytes);
        }
    }

    pub fn on_placed(&mut self, id: PartitionId, broker: BrokerId) {
        if let Some(member) = self.brokers.get_mut(&broker) {
            member.reserve(self.usage.get(id));
        }
    }
}
