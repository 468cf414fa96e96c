//! Changes of the order of the source topic while share groups read it. Each broker learns of a change at its own time, so
//! each delivery records the order that its broker had.

use corelog_delivery_checker::{Order, OrderChanges};
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::Topic;
use corelog_engine::share::Contract;

use super::plan::order_of;
use crate::cluster::requests::PendingRequest;
use crate::cluster::world::World;
use crate::features::Feature;

impl World {
    /// Adapts the policies of the existing and the future histories to a new contract.
    pub(in crate::cluster) fn record_contract_change(&mut self, old: Feature, new: Feature) {
        let old = order_of(old);
        let new = order_of(new);
        if old == new {
            return;
        }
        self.shares.has_changed_key_order |= [old, new].contains(&Order::Key);
        let now_us = self.now_us;
        let histories = self.shares.logs.values_mut();
        let policies = histories.map(|observed| &mut observed.history.policy);
        for policy in policies.chain([&mut self.plan.delivery.policy]) {
            let first_us = policy.order_changes.map(|changes| changes.first_us);
            policy.order_changes = Some(OrderChanges {
                first_us: first_us.unwrap_or(now_us),
                strictest: policy.strictest_order().max(new),
            });
            policy.order = policy.order.min(new);
            if new == Order::Unordered {
                policy.has_versions = true;
                policy.may_omit_versions = true;
            }
        }
    }

    /// Whether workers may lease runs. The history groups a lease into runs by the strictest order, which would make them
    /// process unrelated messages one by one.
    pub(super) fn allows_runs(&self) -> bool {
        let changes = self.plan.delivery.policy.order_changes;
        changes.is_none_or(|changes| changes.strictest == order_of(self.current_contract()))
    }

    /// The source topic of a retry log, according to one core.
    pub(super) fn source_on(
        &self,
        broker: BrokerId,
        core: usize,
        log: PartitionId,
    ) -> Option<&Topic> {
        let image = self.broker(broker).running_cores().get(core)?.state.image();
        image.topic(image.subscription(log.topic)?.source)
    }

    /// The order that the leases of a fetch certainly have, given the topic's `revision` on its core when it was sent.
    pub(super) fn promised_order(&self, pending: &PendingRequest, revision: Option<u64>) -> Order {
        let policy = &self.plan.delivery.policy;
        let source = self.source_on(pending.broker, pending.core, pending.partition);
        let unchanged = source.filter(|source| Some(source.revision) == revision);
        match unchanged.map(|source| source.settings.contract()) {
            // A partition with paused keys first finishes the messages that it has read in key order.
            Some(Contract::PausePartition) if !self.shares.has_changed_key_order => {
                Order::Partition
            }
            Some(Contract::PauseKey | Contract::PausePartition) => Order::Key,
            _ => policy.order,
        }
    }
}
