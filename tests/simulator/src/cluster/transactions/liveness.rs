//! The liveness phase of transactions and compaction. The remaining producers must commit, abandoned
//! transactions must time out, and every replica must remove its obsolete records.

use std::collections::BTreeMap;

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::request::Response;

use super::{COMPLETION, DURABILITY, KEPT_SEQUENCES};
use crate::cluster::clients::{Client, SCENARIO_CLIENT};
use crate::cluster::objects::is_upload_error;
use crate::cluster::producers::is_sequence_error;
use crate::cluster::requests::Outcome;
use crate::cluster::world::{INVARIANT_LIVENESS, World};
use crate::violation::{CheckResult, ensure};

impl World {
    /// Starts the liveness phase of the producers.
    pub(in crate::cluster) fn clear_producer_faults(&mut self) {
        self.transactions.liveness_us = self.now_us;
        self.stop_some_producers();
    }

    /// Waits until every transaction has ended, and checks that the committed ones are complete.
    pub(in crate::cluster) fn drain_transactions(&mut self) -> CheckResult {
        if !self.plan.transactions.is_enabled() {
            return Ok(());
        }
        self.poll(|world| world.check_producers_finished())?;
        let since_us = self.now_us;
        self.poll(|world| {
            for id in 0..world.plan.transactions.ids {
                if world.transactions.stable_us[id] <= since_us {
                    world.fetch_offset(SCENARIO_CLIENT, id, true);
                    ensure(false, COMPLETION, || {
                        format!("id {id} has a pending offset; {}", world.describe_state())
                    })?;
                }
            }
            let mut replicas = world.running_replicas().into_iter();
            replicas.try_for_each(|(id, partition)| world.check_decided(id, partition))
        })?;
        for (id, partition) in self.running_replicas() {
            self.check_stored_records(id, partition)?;
        }
        let mut committed = self
            .transactions
            .all
            .iter()
            .filter(|transaction| transaction.is_committed());
        committed.try_for_each(|transaction| {
            let mut batches = transaction.batches.iter();
            let is_stored = batches.all(|batch| self.ledger.sent(*batch).offset.is_some());
            ensure(is_stored, DURABILITY, || format!("{transaction:?}"))
        })
    }

    fn check_producers_finished(&self) -> CheckResult {
        for (index, client) in self.clients.all.iter().enumerate() {
            let Client::Instance(instance) = client else {
                continue;
            };
            let has_committed = instance.committed_us > self.transactions.liveness_us;
            let is_finished = (has_committed || !instance.is_running())
                && instance.is_idle()
                && self
                    .requests
                    .values()
                    .all(|request| request.client != index);
            ensure(is_finished, INVARIANT_LIVENESS, || {
                format!("{instance:?} does not commit; {}", self.describe_state())
            })?;
        }
        Ok(())
    }

    /// The replicas of user partitions that are in the metadata, not lost, and on a running broker.
    fn running_replicas(&self) -> Vec<(BrokerId, PartitionId)> {
        let image = &self.consensus.image;
        let all = self.user_partitions().into_iter().flat_map(|partition| {
            let replicas = image
                .partition(partition)
                .into_iter()
                .flat_map(|partition| &partition.replicas);
            let replicas = replicas
                .filter(|replica| !replica.marked_lost && self.broker(replica.broker).is_up());
            replicas.map(move |replica| (replica.broker, partition))
        });
        all.collect()
    }

    fn check_decided(&self, id: BrokerId, partition: PartitionId) -> CheckResult {
        let offsets = self
            .broker(id)
            .replica(partition)
            .map(|replica| replica.1.describe());
        let committed = self.invariants.committed_end(partition);
        let is_stable = offsets.is_some_and(|offsets| {
            offsets.stable_end() == offsets.log_end_offset
                && offsets.log_end_offset.get() >= committed
        });
        ensure(is_stable, COMPLETION, || {
            format!(
                "{partition} on broker {id}: {offsets:?}; {}",
                self.describe_state()
            )
        })
    }

    /// Checks that all replicas compact the records that exist now, and still recognize retries after a restart.
    pub(in crate::cluster) fn drain_compaction(&mut self) -> CheckResult {
        let mut partitions = self.user_partitions();
        partitions.retain(|partition| self.ledger.is_compacted(*partition));
        if partitions.is_empty() {
            return Ok(());
        }
        // Tombstones are kept while a replica is down.
        self.clear_faults()?;
        self.must_be_available = false;
        // Tombstones also wait for share groups, whose leases would expire during a long pause.
        let has_workers = !self.plan.delivery.groups.is_empty();
        self.plan.client_pause_us = if has_workers { 400_000 } else { 4_000_000 };
        // A topic that is no longer compacted may keep its obsolete records.
        let ends = partitions.iter().map(|&partition| {
            let end = self.invariants.committed_end(partition);
            let is_compacting = self.is_compacting(partition);
            (partition, if is_compacting { end } else { 0 })
        });
        let ends: BTreeMap<PartitionId, u64> = ends.collect();
        self.poll(|world| {
            for (id, partition) in world.running_replicas() {
                let Some(end) = ends.get(&partition) else {
                    continue;
                };
                let result = world.check_compacted((id, partition), *end);
                // New records close the active segment and raise the dirty ratio.
                if result.is_err()
                    && let Some(route) = world.route(partition)
                {
                    let sent = [(); 3].map(|()| world.build_batch(partition, None));
                    world.publish(SCENARIO_CLIENT, partition, route, &sent);
                }
                result?;
                world.check_stored_records(id, partition)?;
            }
            Ok(())
        })?;
        let brokers = self.broker_ids();
        let id = self.rng.pick(&brokers);
        self.power_off(id);
        // A replica that starts empty learns the producers from the compacted log.
        if brokers.len() > 1 && !self.rng.one_in(4) && self.is_available_without(id) {
            self.trace.cover("copy of a compacted log");
            self.wipe_disks(id);
        }
        self.await_convergence()?;
        if brokers.len() > 1 {
            for partition in &partitions {
                let partition = *partition;
                self.submit_command(AdminCommand::MoveLeader { partition, to: id })?;
            }
            self.run_for_ms(500)?;
        }
        partitions
            .into_iter()
            .try_for_each(|partition| self.retry_last_batches(partition))
    }

    /// Resends the last batch of each idempotent producer. The ledger checks the acknowledged offset.
    fn retry_last_batches(&mut self, partition: PartitionId) -> CheckResult {
        let history = self
            .ledger
            .history(partition)
            .filter(|history| !history.has_retention);
        let stored = history
            .into_iter()
            .flat_map(|history| history.by_offset.values().copied());
        let stored = stored.filter(|batch| !self.transactions.by_batch.contains_key(batch));
        let last = stored
            .filter_map(|index| Some((self.ledger.sent(index).batch.producer_sequence?.id, index)));
        for batch in last.collect::<BTreeMap<_, _>>().into_values() {
            let since_us = self.now_us;
            loop {
                if let Some(route) = self.route(partition) {
                    let id = self.publish(SCENARIO_CLIENT, partition, route, &[batch]);
                    self.eventually("a request completes", |world| {
                        !world.requests.contains_key(&id)
                    })?;
                    match self.clients.outcomes.remove(&id) {
                        Some(Outcome::Completed(Ok(Response::Published(_)))) => break,
                        Some(Outcome::Completed(Err(error))) => {
                            let is_refused = is_sequence_error(error) || is_upload_error(error);
                            ensure(!is_refused, KEPT_SEQUENCES, || {
                                format!("{error:?} for {:?}", self.ledger.sent(batch).offset)
                            })?;
                        }
                        _ => {}
                    }
                }
                self.back_off(partition, since_us, "accepts no retry")?;
            }
            self.trace.cover("retry after compaction");
        }
        Ok(())
    }
}
