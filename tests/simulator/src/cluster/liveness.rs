//! The liveness phase. Faults stop and a healthy majority remains. Within bounded time, every
//! partition must accept publishes, every running replica must have all committed records, and no
//! acknowledged record may be missing.
//!
//! A standalone broker holds no elections. Once it is ready, its intact partitions must serve
//! requests without retries, and when idle it must release read buffers and preallocated space.

use std::cell::OnceCell;

use bytes::Bytes;
use corelog_engine::controller::missing_replicas;
use corelog_engine::disk::LogFile;
use corelog_engine::ids::{BrokerId, Offset, PartitionId};
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::log::LogPhase;
use corelog_engine::metadata::{BrokerMode, MetadataRecord, Replica};
use corelog_engine::request::{RequestId, Response};

use super::clients::{Client, SCENARIO_CLIENT};
use super::consumers::next_position;
use super::network::NetworkConditions;
use super::requests::{Outcome, RequestKind};
use super::world::{INVARIANT_LIVENESS, World};
use crate::disk::Files;
use crate::ledger::BatchIndex;
use crate::mutants::is_segment;
use crate::violation::{CheckResult, Violation, ensure};
use crate::volume::DiskFaults;

/// Delay before a failed publish or fetch is retried, in microseconds.
const PROBE_RETRY_US: u64 = 300_000;

/// How long the controller moves no leader to a replica that could not commit (`docs/limits.md`).
const STUCK_EXCLUSION_US: u64 = 60_000_000;

impl World {
    /// Stops injecting faults and checks that the cluster recovers.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn check_liveness(&mut self) -> CheckResult {
        self.record_trace(&[24], || "liveness phase begins".to_string());
        self.in_liveness_phase = true;
        self.record_neighbor();
        self.clear_faults()?;
        self.clear_store_faults()?;
        self.clear_producer_faults();
        if self.plan.is_standalone() && self.rng.one_in(2) {
            self.kill(BrokerId(1));
        }
        let removed = self.maybe_remove_broker();
        self.await_convergence()?;
        self.wait(
            "leaders leave stopping and drained brokers",
            STUCK_EXCLUSION_US + self.plan.liveness_timeout_us,
            |world| world.is_evacuated(),
        )?;
        // Repeat after a restart: batches that are uncommitted now must not appear later.
        let uncommitted = self.uncommitted_batches();
        if removed.is_none() {
            self.restart_random_leader()?;
            self.await_convergence()?;
        }
        if self.plan.is_standalone() {
            // The wait is long, and frequent heartbeats would only cost time.
            self.plan.client_pause_us = 400_000;
            self.eventually("idle logs release preallocated space", |world| {
                let mut partitions = world.user_partitions().into_iter();
                partitions.all(|id| !world.ledger.is_intact(id) || world.has_released_space(id))
            })?;
        }
        self.check_still_uncommitted(&uncommitted)?;
        self.record_retention();
        self.check_new_groups()?;
        self.drain_compaction()?;
        self.drain_store()
    }

    /// Ends a scenario. Like [`World::check_liveness`], but with all brokers running.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn finish_scenario(&mut self) -> CheckResult {
        self.in_liveness_phase = true;
        self.clear_faults()?;
        self.clear_producer_faults();
        self.await_convergence()?;
        self.drain_compaction()?;
        self.drain_store()
    }

    /// Clears network and disk faults, starts every broker, and cancels cordons and decommissions.
    pub fn clear_faults(&mut self) -> CheckResult {
        self.plan.disk_faults = DiskFaults::default();
        // Producers can queue a thousand segments of 8 KiB, which the slowest disks would take 200 s to close.
        self.plan.disk_latency_us = self.plan.disk_latency_us.min(30_000);
        self.network.reconnect_all();
        self.clear_rate_limits();
        self.release_messages();
        self.network.conditions = NetworkConditions {
            latency_us: 1_000,
            ..NetworkConditions::default()
        };
        for id in self.broker_ids() {
            self.cure(id);
            self.broker_mut(id).wall_offset_ms = 0;
            self.repair_drives(id)?;
            self.resume(id);
            self.clear_disk_faults(id)?;
            // A lost replica cannot be replaced if all other brokers in its zone are cordoned.
            if let Some(registered) = self.consensus.image.broker(id)
                && registered.is_cordoned()
            {
                let from = registered.mode;
                self.commit(MetadataRecord::BrokerModeChanged {
                    broker: id,
                    from,
                    to: BrokerMode::Active,
                });
            }
            let broker = self.broker_mut(id);
            broker.stays_down = false;
            match &mut broker.incarnation {
                Some(incarnation) if incarnation.shutdown.is_some() => self.kill(id),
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
        // A dead-letter topic with two replicas can still be placed on the broker before it is fenced.
        let may_be_needed = !self.plan.delivery.groups.is_empty()
            && self
                .consensus
                .image
                .partitions()
                .any(|(_, partition)| partition.replication_factor() < 3);
        let should_remove = self.rng.one_in(2) && !may_be_needed && self.is_available_without(id);
        should_remove.then(|| {
            self.broker_mut(id).stays_down = true;
            self.power_off(id);
            id
        })
    }

    fn restart_random_leader(&mut self) -> CheckResult {
        let partitions = self.consensus.image.partitions();
        let leaders: Vec<BrokerId> = partitions.map(|(_, partition)| partition.leader).collect();
        // The administrator may have deleted the only topic.
        if leaders.is_empty() {
            return Ok(());
        }
        let id = self.rng.pick(&leaders);
        self.must_be_available = false;
        if self.plan.is_standalone() && self.rng.one_in(2) {
            self.shut_down(id, u64::MAX)?;
            return self.eventually("the process exits", |world| !world.broker(id).is_up());
        }
        self.kill(id);
        Ok(())
    }

    pub(super) fn eventually(
        &mut self,
        description: &'static str,
        is_done: impl FnMut(&mut Self) -> bool,
    ) -> CheckResult {
        self.wait(description, self.plan.liveness_timeout_us, is_done)
    }

    /// Waits until every partition is available and its replicas are in sync, then verifies their
    /// contents.
    pub(super) fn await_convergence(&mut self) -> CheckResult {
        self.await_end_of_demotions()?;
        self.await_drive_moves()?;
        self.await_replica_changes()?;
        self.eventually("all cutovers complete", |world| world.cutovers_complete())?;
        if self.plan.is_standalone() {
            self.await_ready()?;
        }
        let since_us = self.now_us;
        for partition in self.user_partitions() {
            if self.ledger.is_intact(partition) {
                self.probe(partition)?;
            }
        }
        self.eventually("every group member is served", |world| {
            world.members_served_since(since_us)
        })?;
        self.eventually("deleted topics are removed from disk", |world| {
            world.deletions_complete()
        })?;
        self.eventually("internal topics span all zones", |world| {
            missing_replicas(&world.consensus.image).is_empty()
        })?;
        self.eventually("all publishes complete", |world| world.publishes_complete())?;
        self.drain_transactions()?;
        self.drain_share_groups()?;
        self.check_key_placement()?;
        let partitions = self.consensus.image.partitions();
        let partitions: Vec<PartitionId> = partitions.map(|(id, _)| id).collect();
        for partition in partitions {
            if !self.ledger.is_intact(partition) {
                self.read_to_end(partition)?;
                continue;
            }
            let target = OnceCell::new();
            self.eventually("all replicas are in sync", |world| {
                world.replicas_in_sync(partition, &target)
            })?;
            self.check_replicas(partition)?;
            self.read_to_end(partition)?;
            self.check_records(partition)?;
        }
        self.ledger.check_repetitions()?;
        if self.plan.is_standalone() {
            self.check_read_buffers()?;
        }
        Ok(())
    }

    /// Waits until a standalone broker has opened its logs and completed its backlog of requests.
    fn await_ready(&mut self) -> CheckResult {
        // Logs that stopped after a disk fault reopen automatically.
        self.eventually("the broker is ready", |world| {
            let cores = world.brokers[0].running_cores();
            !cores.is_empty()
                && cores.iter().all(|core| {
                    core.listener.applied_records == world.consensus.len()
                        && core.state.is_ready()
                        && core.state.has_reopened()
                })
        })?;
        let cores = self.brokers[0].running_cores().iter();
        for replica in cores.flat_map(|core| core.state.replicas()) {
            let partition = replica.partition();
            let phase = replica.log().phase();
            ensure(
                phase == LogPhase::Ready || !self.ledger.is_intact(partition),
                "an intact partition is available after a restart",
                || format!("{partition} is {phase:?}"),
            )?;
        }
        self.must_be_available = true;
        self.plan.publish_timeouts_ms = vec![3_600_000];
        self.eventually("all publishes and fetches complete", |world| {
            let mut pending = world.requests.values();
            world.publishes_complete()
                && !pending.any(|request| matches!(request.kind, RequestKind::Fetch(_)))
        })
    }

    /// Whether every member with an intact coordinator has fetched its offsets since `since_us`.
    fn members_served_since(&self, since_us: u64) -> bool {
        self.clients.all.iter().all(|client| match client {
            Client::Member(member) if member.served_at_us < since_us => {
                let coordinator = self.consensus.image.group_coordinator(member.group);
                coordinator.is_some_and(|id| !self.ledger.is_intact(id))
            }
            _ => true,
        })
    }

    /// Whether no batch may still be appended to an intact partition, even if its producer has
    /// timed out.
    fn publishes_complete(&self) -> bool {
        let unacknowledged = self.clients.all.iter().filter_map(|client| match client {
            Client::Producer(producer) if !producer.is_done() => producer.target(),
            _ => None,
        });
        let pending = self.requests.values();
        let pending = pending.filter(|pending| matches!(pending.kind, RequestKind::Publish(_)));
        let mut partitions = unacknowledged.chain(pending.map(|pending| pending.partition));
        !partitions.any(|partition| self.ledger.is_intact(partition))
    }

    /// Waits until the broker has completed a request. Returns the response if it succeeded.
    pub(super) fn await_response(&mut self, id: RequestId) -> Result<Option<Response>, Violation> {
        self.eventually("a request completes", |world| {
            !world.requests.contains_key(&id)
        })?;
        Ok(match self.clients.outcomes.remove(&id) {
            Some(Outcome::Completed(result)) => result.ok(),
            _ => None,
        })
    }

    /// Whether a request for an intact partition may fail. A failed flush of the journal stops a log only at its next write,
    /// which can be long after the faults have ended.
    pub(super) fn may_be_unavailable(&self, partition: PartitionId) -> bool {
        let mut cores = self.brokers[0].running_cores().iter().enumerate();
        !self.must_be_available
            || cores.any(|(index, core)| {
                self.had_disk_fault(BrokerId(1), index, partition) && !core.state.has_reopened()
            })
    }

    /// Waits before retrying a request that has failed since `since_us`, if a retry is permitted.
    pub(super) fn back_off(
        &mut self,
        partition: PartitionId,
        since_us: u64,
        failure: &str,
    ) -> CheckResult {
        ensure(
            self.may_be_unavailable(partition)
                && self.now_us < since_us + self.plan.liveness_timeout_us,
            INVARIANT_LIVENESS,
            || format!("{partition} {failure}; {}", self.describe_state()),
        )?;
        let retry_at_us = self.now_us + PROBE_RETRY_US;
        while self.now_us < retry_at_us && self.run_next_event()? {}
        Ok(())
    }

    /// Publishes new batches until one is acknowledged.
    fn probe(&mut self, partition: PartitionId) -> CheckResult {
        let since_us = self.now_us;
        loop {
            let sent = self.build_batch(partition, None);
            if let Some(route) = self.route(partition) {
                let id = self.publish(SCENARIO_CLIENT, partition, route, &[sent]);
                if self.await_response(id)?.is_some() {
                    return Ok(());
                }
            }
            self.back_off(partition, since_us, "accepts no publishes")?;
        }
    }

    /// Checks that a consumer can read the entire partition, even if a replica was corrupted. If the
    /// only replica was corrupted, reads up to the first error.
    fn read_to_end(&mut self, partition: PartitionId) -> CheckResult {
        let is_intact = self.ledger.is_intact(partition);
        let mut position = 0;
        let mut since_us = self.now_us;
        // The checker has not seen the batches that were committed on disks that it considers corrupted.
        let history = self.ledger.history(partition);
        let acknowledged = history.map_or(0, |history| history.acknowledged_end);
        while position < self.invariants.committed_end(partition).max(acknowledged) || !is_intact {
            if let Some(route) = self.route(partition) {
                let is_local = |world: &Self| {
                    let replica = world.broker(route.broker).replica(partition);
                    replica.is_some_and(|(_, replica, _)| replica.log().start().get() <= position)
                };
                let was_local = is_local(self);
                let id = self.fetch(SCENARIO_CLIENT, partition, route, position, None, 0);
                let response = self.await_response(id)?;
                let has_left_disk = was_local && !is_local(self);
                if let Some(Response::Fetched(parts)) = response
                    // The response is empty if the log start has passed the offset during the read.
                    && let start = parts[0].result.as_ref().map(|fetched| fetched.log_start_offset.get())
                    && let Some(next) = next_position(&parts[0]).or(start.ok())
                    && next > position
                {
                    position = next;
                    since_us = self.now_us;
                    continue;
                }
                // It is also empty if the segment was left to the remote tier. The next fetch reads it from there.
                if has_left_disk {
                    continue;
                }
            }
            if !is_intact {
                break;
            }
            self.back_off(
                partition,
                since_us,
                &format!("cannot be read at {position}"),
            )?;
        }
        Ok(())
    }

    /// Checks that reads have released their memory reservations.
    fn check_read_buffers(&mut self) -> CheckResult {
        // Compaction and the scans of the catalog may have a read in flight.
        self.eventually("memory reserved for reads is released", |world| {
            let incarnation = world.brokers[0].incarnation.iter_mut();
            let mut cores = incarnation.flat_map(|incarnation| &mut incarnation.cores);
            cores.all(|core| {
                let cached = core.state.tail_cache_bytes() + core.state.readahead_bytes();
                core.state.budget().used_bytes() == cached
            })
        })
    }

    /// Whether the segment files are no larger than their data plus the minimum preallocation.
    fn has_released_space(&self, partition: PartitionId) -> bool {
        let Some((_, replica, disk)) = self.brokers[0].replica(partition) else {
            return false;
        };
        let files = disk.files(partition).into_iter().flatten();
        let segments = files.filter(|(name, _)| is_segment(name));
        let file_bytes: u64 = segments.map(|(_, file)| file.bytes.len() as u64).sum();
        file_bytes
            <= replica.log().bytes() + self.plan.core.log.extend_bytes.min + BLOCK_BYTES as u64
    }

    /// Whether all replicas on running brokers have the leader's entire log and know that it is
    /// committed.
    /// `target` keeps the high watermark at which the logs first matched. While group members keep writing, a follower is always one
    /// append behind the current one.
    fn replicas_in_sync(&self, partition: PartitionId, target: &OnceCell<Offset>) -> bool {
        let Some(metadata) = self.consensus.image.partition(partition) else {
            return true;
        };
        let Some(leader) = self.consensus.image.active_leader(metadata) else {
            return false;
        };
        let Some((_, leader, _)) = self.broker(leader.broker).replica(partition) else {
            return false;
        };
        let end = leader.log().end();
        let committed = leader.high_watermark();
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
                    local.log().log_id() == replica.log_id
                        && local.log().durable_end() == end
                        && (*target.get_or_init(|| committed)..=committed)
                            .contains(&local.high_watermark())
                })
            })
    }

    fn check_replicas(&mut self, partition: PartitionId) -> CheckResult {
        for id in self.broker_ids() {
            if !self.is_corrupted(id, partition)
                && let Some((_, replica, disk)) = self.broker(id).replica(partition)
            {
                self.check_completeness(id, partition, |_| true)?;
                if !disk.corrupted.contains(&partition)
                    && let Some(files) = disk.files(partition)
                {
                    check_sealed_segments(partition, files)?;
                }
                self.check_description(partition, &replica.describe())?;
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
        let start = history.log_start_offset;
        let acknowledged = history.acknowledged_end;
        ensure(
            acknowledged <= end,
            "acknowledged records are not lost",
            || format!("{partition}: acknowledged up to {acknowledged}, committed up to {end}"),
        )?;
        // With replication, retention may delete a batch before the checker can read it.
        if !history.has_retention || self.plan.is_standalone() {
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
            .filter(|index| self.ledger.is_intact(self.ledger.sent(*index).partition))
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
                    let phase = replica.log().phase();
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

/// Checks that sealed segments are plain Kafka segments: complete batches with no trailing bytes.
fn check_sealed_segments(partition: PartitionId, files: &Files) -> CheckResult {
    for (name, file) in files {
        if let LogFile::Segment(base) = name
            && files.contains_key(&LogFile::Seal(*base))
        {
            let mut batches = corelog_batch::batches(Bytes::copy_from_slice(&file.bytes));
            ensure(
                batches.all(|batch| batch.is_ok()),
                "a sealed segment contains only complete batches",
                || format!("{partition}, segment {base}"),
            )?;
        }
    }
    Ok(())
}
