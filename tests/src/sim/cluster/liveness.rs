//! The liveness phase. Faults stop and a healthy majority remains. Within bounded time, every
//! partition must accept publishes, every running replica must have all committed records, and no
//! acknowledged record may be missing.

use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::{MetadataRecord, Replica, Topic};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Response;

use super::clients::SCENARIO_CLIENT;
use super::log_inspection::parse_batches;
use super::network::NetworkConditions;
use super::requests::{Outcome, RequestKind};
use super::world::World;
use crate::sim::ledger::BatchIndex;
use crate::sim::violation::{CheckResult, ensure};

/// Timeout for each liveness check, in microseconds.
const LIVENESS_TIMEOUT_US: u64 = 60_000_000;

/// Delay before a failed publish or fetch is retried, in microseconds.
const PROBE_RETRY_US: u64 = 300_000;

impl World {
    /// Stops injecting faults and checks that the cluster recovers.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn check_liveness(&mut self) -> CheckResult {
        self.record_trace(&[24], || "liveness phase begins".to_string());
        self.in_liveness_phase = true;
        self.clear_faults()?;
        let removed = self.maybe_remove_broker();
        self.await_convergence()?;
        // Repeat after a failover: batches that are uncommitted now must not appear later.
        let uncommitted = self.uncommitted_batches();
        if removed.is_none() {
            self.kill_random_leader();
            self.await_convergence()?;
        }
        self.check_still_uncommitted(&uncommitted)
    }

    /// Ends a scenario. Like [`World::check_liveness`], but with all brokers running.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn finish_scenario(&mut self) -> CheckResult {
        self.in_liveness_phase = true;
        self.clear_faults()?;
        self.await_convergence()
    }

    /// Clears network and disk faults, and starts and uncordons every broker.
    pub fn clear_faults(&mut self) -> CheckResult {
        self.network.reconnect_all();
        self.release_messages();
        self.network.conditions = NetworkConditions {
            latency_us: 1_000,
            ..NetworkConditions::default()
        };
        for id in self.broker_ids() {
            self.resume(id);
            self.clear_disk_faults(id)?;
            // A lost replica cannot be replaced if all other brokers in its zone are cordoned.
            self.commit(MetadataRecord::BrokerCordoned {
                broker: id,
                cordoned: false,
                draining: false,
            });
            let broker = self.broker_mut(id);
            broker.stays_down = false;
            match &mut broker.incarnation {
                Some(incarnation) => incarnation.steps_left = u64::MAX,
                None => self.schedule(1, super::world::SimEvent::Start(id)),
            }
        }
        Ok(())
    }

    /// May stop one random broker permanently, if all partitions stay available without it.
    fn maybe_remove_broker(&mut self) -> Option<BrokerId> {
        let brokers = self.broker_ids();
        let id = self.rng.pick(&brokers);
        let should_remove = self.rng.one_in(2) && self.is_available_without(id);
        should_remove.then(|| {
            self.broker_mut(id).stays_down = true;
            self.power_off(id);
            id
        })
    }

    fn kill_random_leader(&mut self) {
        let partitions = self.consensus.image.partitions();
        let leaders: Vec<BrokerId> = partitions.map(|(_, partition)| partition.leader).collect();
        let id = self.rng.pick(&leaders);
        self.kill(id);
    }

    /// Waits until every partition is available and its replicas are in sync, then verifies their
    /// contents.
    fn await_convergence(&mut self) -> CheckResult {
        let partitions = self.consensus.image.partitions();
        let partitions: Vec<PartitionId> = partitions.map(|(id, _)| id).collect();
        let since_us = self.now_us;
        for partition in &partitions {
            let is_internal = |topic: &Topic| topic.internal;
            let topic = self.consensus.image.topic(partition.topic);
            if !topic.is_some_and(is_internal) {
                self.probe(*partition)?;
            }
        }
        self.wait(
            "every group member gets a successful response",
            LIVENESS_TIMEOUT_US,
            |world| world.clients.members_served_since(since_us),
        )?;
        self.wait("all publishes complete", LIVENESS_TIMEOUT_US, |world| {
            world.clients.unfinished_partition().is_none() && !world.has_publish_in_flight()
        })?;
        for partition in &partitions {
            self.wait("all replicas are in sync", LIVENESS_TIMEOUT_US, |world| {
                world.replicas_in_sync(*partition)
            })?;
            self.check_replicas(*partition)?;
            self.read_to_end(*partition)?;
            self.check_records(*partition)?;
        }
        Ok(())
    }

    /// Whether a batch may still be appended, even if its producer has timed out.
    fn has_publish_in_flight(&self) -> bool {
        let mut pending = self.requests.values();
        pending.any(|pending| matches!(pending.kind, RequestKind::Publish(_)))
    }

    /// Publishes new batches until one is acknowledged.
    fn probe(&mut self, partition: PartitionId) -> CheckResult {
        let deadline = self.now_us + LIVENESS_TIMEOUT_US;
        loop {
            let sent = self.build_batch(partition, None);
            if let Some(route) = self.route(partition) {
                let id = self.publish(SCENARIO_CLIENT, partition, route, &[sent]);
                self.wait("a publish completes", LIVENESS_TIMEOUT_US, |world| {
                    world.clients.outcomes.contains_key(&id)
                })?;
                let outcome = self.clients.outcomes.remove(&id);
                if let Some(Outcome::Completed(Ok(Response::Published(_)))) = outcome {
                    return Ok(());
                }
            }
            ensure(
                self.now_us < deadline,
                super::world::INVARIANT_LIVENESS,
                || {
                    format!(
                        "{partition} accepts no publishes; {}",
                        self.describe_state()
                    )
                },
            )?;
            let retry_at_us = self.now_us + PROBE_RETRY_US;
            while self.now_us < retry_at_us && self.run_next_event()? {}
        }
    }

    /// Checks that a consumer can read the entire partition, even if a replica was corrupted.
    fn read_to_end(&mut self, partition: PartitionId) -> CheckResult {
        let mut deadline = self.now_us + LIVENESS_TIMEOUT_US;
        let mut position = 0;
        while position < self.invariants.committed_end(partition) {
            if let Some(route) = self.route(partition) {
                let id = self.fetch(SCENARIO_CLIENT, partition, route, position, None, 0);
                self.wait("a fetch completes", LIVENESS_TIMEOUT_US, |world| {
                    world.clients.outcomes.contains_key(&id)
                })?;
                let outcome = self.clients.outcomes.remove(&id);
                if let Some(next) = outcome.and_then(|outcome| next_position(&outcome, position)) {
                    position = next;
                    deadline = self.now_us + LIVENESS_TIMEOUT_US;
                    continue;
                }
            }
            ensure(
                self.now_us < deadline,
                super::world::INVARIANT_LIVENESS,
                || {
                    format!(
                        "{partition} cannot be read at {position}; {}",
                        self.describe_state()
                    )
                },
            )?;
            let retry_at_us = self.now_us + PROBE_RETRY_US;
            while self.now_us < retry_at_us && self.run_next_event()? {}
        }
        Ok(())
    }

    /// Whether all replicas on running brokers have the leader's entire log and know that it is
    /// committed.
    fn replicas_in_sync(&self, partition: PartitionId) -> bool {
        let Some(metadata) = self.consensus.image.partition(partition) else {
            return true;
        };
        let Some(leader) = self.consensus.image.active_leader(metadata) else {
            return false;
        };
        let Some((_, leader, _)) = self.broker(leader.broker).replica(partition) else {
            return false;
        };
        let (end, committed) = (leader.log.end(), leader.high_watermark());
        let running = metadata
            .replicas
            .iter()
            .filter(|replica| self.broker(replica.broker).incarnation.is_some());
        let mut voters = metadata
            .replicas
            .iter()
            .filter(|replica| replica.votes.any());
        let mut running = running.filter(|replica| !replica.marked_lost);
        // A lost voter is tolerated while its broker, or its replacement's, is down and given time
        // to return.
        let is_down = |id: BrokerId| self.broker(id).incarnation.is_none();
        let awaits_broker = |voter: &Replica| {
            let mut others = metadata.replicas.iter();
            let is_successor = |other: &Replica| other.replaces == Some(voter.log_id);
            is_down(voter.broker)
                || others.any(|other| is_successor(other) && is_down(other.broker))
        };
        end == committed
            && !metadata.is_pending()
            && voters.all(|voter| !voter.marked_lost || awaits_broker(voter))
            && running.all(|replica| {
                let local = self.broker(replica.broker).replica(partition);
                local.is_some_and(|(_, local, _)| {
                    local.log.log_id() == replica.log_id
                        && local.log.durable_end() == end
                        && local.high_watermark() == committed
                })
            })
    }

    fn check_replicas(&self, partition: PartitionId) -> CheckResult {
        for id in self.broker_ids() {
            if !self.is_corrupted(id, partition) {
                self.check_completeness(id, partition, |_| true)?;
            }
        }
        Ok(())
    }

    /// Checks that acknowledged batches are at their acknowledged offsets and that rejected batches
    /// are absent.
    fn check_records(&mut self, partition: PartitionId) -> CheckResult {
        let end = self.invariants.committed_end(partition);
        let Some(history) = self.ledger.history(partition) else {
            return Ok(());
        };
        let (start, acknowledged) = (history.log_start_offset, history.acknowledged_end);
        ensure(
            acknowledged <= end,
            "acknowledged records are not lost",
            || format!("{partition}: acknowledged up to {acknowledged}, committed up to {end}"),
        )?;
        if !history.has_retention {
            self.ledger.check_complete(partition, start, end)?;
        }
        let mut rejected = self.clients.rejected.iter();
        let stored = rejected.find(|index| self.ledger.sent(**index).offset.is_some());
        ensure(
            stored.is_none(),
            "a definitively rejected batch is not stored",
            || format!("{partition}: batch {stored:?}"),
        )
    }

    /// Returns the batches that were never observed at an offset. After convergence, they are known
    /// to be uncommitted.
    fn uncommitted_batches(&self) -> Vec<BatchIndex> {
        let all = 0..self.ledger.next_tag() as usize;
        all.filter(|index| self.ledger.sent(*index).offset.is_none())
            .collect()
    }

    fn check_still_uncommitted(&self, uncommitted: &[BatchIndex]) -> CheckResult {
        let late = uncommitted
            .iter()
            .find(|index| self.ledger.sent(**index).offset.is_some());
        ensure(
            late.is_none(),
            "a batch that is uncommitted after convergence never appears later",
            || format!("batch {late:?}"),
        )
    }

    /// Describes all partitions, replicas and brokers for a violation message.
    pub(super) fn describe_state(&self) -> String {
        let mut lines = Vec::new();
        for (id, partition) in self.consensus.image.partitions() {
            lines.push(format!("{id}: {partition:?}"));
            for broker in &self.brokers {
                if let Some((_, replica, _)) = broker.replica(id) {
                    let phase = replica.log.phase();
                    let offsets = replica.describe();
                    lines.push(format!("  broker {}: {phase:?}, {offsets:?}", broker.id));
                }
            }
        }
        let running = self.brokers.iter().filter(|broker| broker.is_up());
        let running: Vec<u32> = running.map(|broker| broker.id.0).collect();
        let leader = self.consensus.leader;
        lines.push(format!("running {running:?}, controller {leader:?}"));
        lines.join("\n")
    }
}

/// Returns the next fetch offset, or `None` if the fetch made no progress.
fn next_position(outcome: &Outcome, position: u64) -> Option<u64> {
    let Outcome::Completed(Ok(Response::Fetched(parts))) = outcome else {
        return None;
    };
    match &parts.first()?.result {
        Ok(fetched) => {
            let last = fetched.batches.last()?;
            let last = parse_batches(last).last()?.end;
            (last > position).then_some(last)
        }
        // Skip records that were deleted below the log start offset.
        Err(rejection) => {
            let start = rejection.log_start_offset?.get();
            (matches!(rejection.rejection, Rejection::OffsetOutOfRange(_)) && start > position)
                .then_some(start)
        }
    }
}
