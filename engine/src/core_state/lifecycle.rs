//! Log lifecycle: opening, metadata changes, maintenance and shutdown.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Bound;

use super::{CoreState, MAINTENANCE_LOGS_MAX, ReadPurpose};
use crate::effect::{Effect, Effects, Report};
use crate::ids::{Offset, PartitionId, TopicId};
use crate::limits::CONCURRENT_RECOVERIES_MAX;
use crate::log::{LogError, LogPhase, LogProgress, Recovered};
use crate::metadata::{Applied, MetadataRecord, OFFSETS_TOPIC, Topic};
use crate::partition::{Replica, queue, rejection_of};
use crate::rejection::Rejection;
use crate::time::Now;

impl CoreState {
    /// Opens queued logs up to the concurrency limit. The offsets topic has no priority.
    pub(super) fn open_next(&mut self, now: Now, effects: &mut Effects) {
        while self.recovering.len() < CONCURRENT_RECOVERIES_MAX {
            let Some(id) = self.to_open.pop_front() else {
                return;
            };
            let Some(topic) = self.image.topic(id.topic) else {
                continue;
            };
            let Some(partition) = topic.partition(id.partition) else {
                continue;
            };
            let Some(metadata) = partition.replica_on(self.settings.broker) else {
                continue;
            };
            let is_unreplicated = self.is_unreplicated_leader(id, metadata.log_id);
            let mut disk = queue(&mut self.operations, effects);
            let mut replica = Replica::open(
                id,
                metadata,
                self.settings.incarnation,
                (partition.leader_epoch, is_unreplicated),
                topic,
                &self.settings.log,
                &mut disk,
            );
            replica.restore_leadership_epochs(self.saved_leadership_epochs(id, metadata.log_id));
            let is_open = replica.log.phase() != LogPhase::Recovering;
            self.replicas.insert(id, replica);
            if is_open {
                self.load_coordinator_if_leader(id, now, effects);
            } else {
                self.recovering.insert(id);
            }
        }
    }

    /// Starts the group coordinator if this replica leads an offsets partition and its high
    /// watermark is current.
    pub(super) fn load_coordinator_if_leader(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let is_ready_leader = |replica: &Replica| {
            replica.check_leader().is_ok() && replica.check_high_watermark().is_ok()
        };
        let is_new = !self.coordinators.contains_key(&partition);
        if self.is_offsets_topic(partition.topic)
            && is_new
            && self.replicas.get(&partition).is_some_and(is_ready_leader)
        {
            self.start_coordinator_load(partition, now, effects);
        }
    }

    fn is_offsets_topic(&self, topic: TopicId) -> bool {
        self.image
            .topic(topic)
            .is_some_and(|topic| topic.internal && topic.name == OFFSETS_TOPIC)
    }

    /// Handles a progress notification from a log.
    pub(super) fn on_progress(
        &mut self,
        partition: PartitionId,
        progress: LogProgress,
        now: Now,
        effects: &mut Effects,
    ) {
        let replica = self.replicas.get(&partition);
        let is_unreplicated = replica.is_none_or(|replica| replica.is_unreplicated());
        // An unreplicated partition may have gained replicas while its log was opening.
        if !is_unreplicated || replica.is_some_and(|replica| replica.is_role_stale) {
            self.dirty.insert(partition);
        }
        match progress {
            LogProgress::Recovered(recovered) => {
                self.on_recovered(partition, &recovered, now, effects)
            }
            LogProgress::DurableEnd(_) => {
                self.reset_reopen_backoff(partition);
                if is_unreplicated {
                    self.on_high_watermark(partition, now, effects);
                }
                self.checkpoint_if_due(partition, effects);
            }
            LogProgress::Read(read, result) => self.on_read(partition, read, result, now, effects),
            LogProgress::Found(read, result) => {
                let purpose = self.reads.remove(&(partition, read));
                if let Some(ReadPurpose::Lookup { id, is_partial }) = purpose {
                    self.on_lookup_result(id, result, is_partial, effects);
                }
            }
            LogProgress::CorruptSegment(segment) => self.on_corruption(partition, segment, effects),
            LogProgress::Repaired(_) => self.on_repaired(partition, now, effects),
            LogProgress::Failed(error) => self.on_log_failed(partition, &error, now, effects),
            LogProgress::Removed => self.on_removed(partition, now, effects),
            // Other replicas may still commit the pending records.
            LogProgress::Stopped => {
                self.reject_pending(partition, Rejection::NotLeader, now, effects)
            }
            LogProgress::Initialized => self.propose_log_initialized(partition, now, effects),
            LogProgress::Truncated(end) => {
                self.on_truncated(partition, end);
                // The log now has no producer snapshot. Until one is written, a crash loses the
                // producers whose records have all been deleted.
                self.checkpoint_if_due(partition, effects);
            }
            LogProgress::Reset(start) => {
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    self.cache.bytes -= replica.on_reset(start);
                    self.sync_cache_reservation();
                }
            }
            LogProgress::LogStart(_) => self.advance_deletions(partition, now, effects),
            LogProgress::NoSpace => {
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    replica.on_disk_full();
                }
            }
            LogProgress::RepairNeeded(_)
            | LogProgress::Promised(_)
            | LogProgress::StateDurable(_)
            | LogProgress::Checkpointed(_) => {}
        }
    }

    /// Handles a durable truncation. `end` is below the requested offset if that was inside a
    /// batch.
    fn on_truncated(&mut self, partition: PartitionId, end: Offset) {
        let replica = self.replicas.get_mut(&partition);
        if let Some(replica) = replica.filter(|replica| replica.log.end() == end) {
            self.cache.bytes -= replica.truncate_memory_state(end);
            self.sync_cache_reservation();
        }
    }

    fn on_recovered(
        &mut self,
        partition: PartitionId,
        recovered: &Recovered,
        now: Now,
        effects: &mut Effects,
    ) {
        self.recovering.remove(&partition);
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return self.open_next(now, effects);
        };
        match replica.finish_recovery(recovered) {
            Ok(_) if self.has_creator_mismatch(partition) => {
                self.discard_lost_log(partition, now, effects)
            }
            Ok(needs_proposal) => {
                self.logs_to_poll.insert(partition);
                if let Some(error) = &recovered.snapshot_lost {
                    self.counters.producer_tables_rebuilt += 1;
                    effects.push(Effect::Report(Report::ProducersRebuilt(
                        partition,
                        error.to_string(),
                    )));
                }
                effects.push(Effect::Report(Report::Recovered {
                    partition,
                    scanned_bytes: recovered.scanned_bytes,
                    truncated_bytes: recovered.truncated_bytes,
                }));
                if needs_proposal {
                    self.propose_log_initialized(partition, now, effects);
                }
                self.load_coordinator_if_leader(partition, now, effects);
            }
            // The log has stopped and reports the error next. The replica remains so that it can
            // reject requests and be deleted.
            Err(_) => {
                self.logs_to_poll.insert(partition);
            }
        }
        self.open_next(now, effects);
    }

    /// Handles a log failure, which lasts until the log is reopened. Pending requests fail, and
    /// reads continue where possible.
    fn on_log_failed(
        &mut self,
        partition: PartitionId,
        error: &LogError,
        now: Now,
        effects: &mut Effects,
    ) {
        let was_recovering = self.recovering.remove(&partition);
        if was_recovering && self.clear_stale_directory(partition, error, now, effects) {
            return self.open_next(now, effects);
        }
        self.counters.log_failures += 1;
        effects.push(Effect::Report(Report::LogStopped(
            partition,
            error.to_string(),
        )));
        // Recovery does not detect corruption at a truncation point, so reopening would hit it
        // every time.
        let replica = self.replicas.get(&partition);
        let can_discard = replica.is_some_and(|replica| !replica.is_marked_corrupt);
        if !can_discard || !self.discard_if_corrupt(partition, error, now, effects) {
            self.reject_pending(partition, rejection_of(error), now, effects);
            self.resign_coordinator(partition, effects);
            self.wake_fetches(partition, now, effects);
            let replica = self.replicas.get(&partition);
            if replica.is_some_and(|replica| !replica.is_unreplicated()) {
                self.step_down(partition, now, effects);
            }
            self.schedule_reopen(partition, error, was_recovering, now);
        }
        self.open_next(now, effects);
    }

    /// Applies the next record of the metadata log.
    pub(super) fn on_metadata(&mut self, record: &MetadataRecord, now: Now, effects: &mut Effects) {
        // A record that conflicts with an earlier one is a no-op on every broker.
        let Ok(applied) = self.image.apply(record) else {
            return;
        };
        match applied {
            Applied::TopicCreated(topic) => self.open_topic(topic, None, now, effects),
            Applied::PartitionsAdded(first) => {
                self.apply_topic_settings(first.topic);
                self.open_topic(first.topic, Some(first), now, effects)
            }
            Applied::TopicDeleted(topic) => self.remove_topic(&topic, now, effects),
            Applied::TopicSettings(topic) => self.apply_topic_settings(topic),
            Applied::LogInitialized(partition) => self.on_log_initialized(partition, now, effects),
            Applied::Elections(changed) => self.reconcile_replicas(&changed, now, effects),
            Applied::Leaders(changed) => self.on_leaders_assigned(&changed),
            Applied::Established(changed) => self.on_established(&changed),
            Applied::Replicas(changed) => self.reconcile_replicas(&[changed], now, effects),
            Applied::Nothing
            | Applied::FeatureLevel(_)
            | Applied::Broker(_)
            | Applied::BrokerStarted(_)
            | Applied::CoresChanged(_)
            | Applied::ProducerEpochBumped(_)
            | Applied::ProducerIds { .. } => {}
        }
    }

    fn open_topic(
        &mut self,
        topic: TopicId,
        from: Option<PartitionId>,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(topic) = self.image.topic(topic) else {
            return;
        };
        let (broker, core) = (self.settings.broker, self.settings.core);
        let local = topic.iter().filter(|(id, partition)| {
            let owned = partition
                .replica_on(broker)
                .is_some_and(|replica| replica.core == core);
            owned && from.is_none_or(|first| *id >= first)
        });
        let local: Vec<PartitionId> = local.map(|(id, _)| id).collect();
        self.to_open.extend(local);
        self.open_next(now, effects);
    }

    fn apply_topic_settings(&mut self, topic: TopicId) {
        let Some(topic) = self.image.topic(topic) else {
            return;
        };
        for (_, replica) in self.replicas.range_mut(partitions_of(topic.id)) {
            replica.set_topic(topic, &self.settings.log);
        }
    }

    fn remove_topic(&mut self, topic: &Topic, now: Now, effects: &mut Effects) {
        self.to_open.retain(|id| id.topic != topic.id);
        let ids: Vec<PartitionId> = self
            .replicas
            .range(partitions_of(topic.id))
            .map(|(id, _)| *id)
            .collect();
        for partition in ids {
            let rejection = Rejection::UnknownTopicOrPartition;
            let Some(mut replica) = self.detach_replica(partition, rejection, now, effects) else {
                continue;
            };
            let mut disk = queue(&mut self.operations, effects);
            replica.log.remove(&mut disk);
            self.removing.insert(partition, replica);
        }
        self.lost_logs.retain(|id, _| id.topic != topic.id);
        self.reopens.retain(|id, _| id.topic != topic.id);
        self.purge_topic_offsets(topic.id, now, effects);
        self.open_next(now, effects);
    }

    /// Whether a deleted topic's directories are removed and this core will not recreate them.
    pub fn is_topic_removed(&self, topic: TopicId) -> bool {
        let partitions = || partitions_of(topic);
        self.image.topic(topic).is_none()
            && self.replicas.range(partitions()).next().is_none()
            && self.removing.range(partitions()).next().is_none()
    }

    /// Handles the metadata record that marks one of the partition's logs as initialized.
    fn on_log_initialized(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let log_id = replica.log.log_id();
        let metadata = self.image.partition(partition);
        if metadata
            .and_then(|it| it.replica_of(log_id))
            .is_some_and(|assigned| assigned.initialized)
        {
            replica.mark_initialized();
        }
        if self.has_creator_mismatch(partition) {
            return self.discard_lost_log(partition, now, effects);
        }
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        if replica.is_unreplicated() {
            self.on_high_watermark(partition, now, effects);
        } else {
            self.invalidate_roles(&[partition]);
        }
    }

    fn checkpoint_if_due(&mut self, partition: PartitionId, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let has_new_producers =
            replica.producers().is_snapshot_due() && replica.log.can_checkpoint();
        if replica.log.checkpoint_due() || has_new_producers {
            let snapshot = replica.producers_snapshot();
            let mut disk = queue(&mut self.operations, effects);
            replica.log.checkpoint(snapshot, &mut disk);
            self.logs_to_poll.insert(partition);
        }
    }

    /// Runs time-based rolling, retention and checkpoints on a bounded number of logs, round-robin.
    pub(super) fn maintain_logs(&mut self, now: Now, effects: &mut Effects) {
        // Retry failed removals.
        for replica in self.removing.values_mut() {
            let mut disk = queue(&mut self.operations, effects);
            replica.log.tick(now, &mut disk);
        }
        for partition in self.preallocation.start_round(now.monotonic) {
            if let Some(replica) = self.replicas.get_mut(&partition) {
                let mut disk = queue(&mut self.operations, effects);
                self.preallocation.reclaim(&mut replica.log, &mut disk);
            }
        }
        let from = self
            .maintenance_cursor
            .map_or(Bound::Unbounded, Bound::Excluded);
        let partitions = self
            .replicas
            .range((from, Bound::Unbounded))
            .take(MAINTENANCE_LOGS_MAX);
        let partitions: Vec<PartitionId> = partitions.map(|(id, _)| *id).collect();
        self.maintenance_cursor = if partitions.len() < MAINTENANCE_LOGS_MAX {
            None
        } else {
            partitions.last().copied()
        };
        self.reopen_logs(now, effects);
        self.retry_coordinator_loads(now, effects);
        let (_, controller_time) = self.last_controller_response;
        let idle_before_ms = self.producer_budget.idle_before_ms(now);
        for partition in partitions {
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            if replica.log.phase() != LogPhase::Ready {
                continue;
            }
            let mut disk = queue(&mut self.operations, effects);
            replica.log.tick(now, &mut disk);
            replica.apply_retention(now, controller_time, &mut disk);
            let (log_end_offset, log_time_ms) = (replica.log.end(), replica.log.last_append_ms());
            let expired_before_ms = log_time_ms.saturating_sub(self.settings.producer_expiry_ms);
            let producers = replica.producers_mut();
            producers.tick(
                log_end_offset,
                now.monotonic,
                self.settings.producers.horizon_ms,
            );
            self.counters.producers_evicted +=
                producers.expire(expired_before_ms.min(idle_before_ms));
            self.logs_to_poll.insert(partition);
            self.checkpoint_if_due(partition, effects);
            self.propose_log_initialized(partition, now, effects);
        }
    }

    pub(super) fn on_stop(&mut self, now: Now, effects: &mut Effects) {
        self.stopping = true;
        self.to_open.clear();
        self.complete_all_fetches(now, effects);
        let ids: Vec<PartitionId> = self.replicas.keys().copied().collect();
        for partition in ids {
            self.resign_coordinator(partition, effects);
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            // Include recovering logs, which would otherwise become ready later and never be
            // stopped.
            let may_stop = matches!(
                replica.log.phase(),
                LogPhase::Ready | LogPhase::Truncating | LogPhase::Recovering
            );
            if may_stop {
                let snapshot = replica.producers_snapshot();
                let mut disk = queue(&mut self.operations, effects);
                replica.log.stop(snapshot, &mut disk);
                self.logs_to_poll.insert(partition);
            }
        }
    }

    /// Whether [`crate::effect::Event::Stop`] has completed: no log has work left and no read is
    /// pending.
    pub fn is_stopped(&self) -> bool {
        let finished = |replica: &Replica| {
            matches!(
                replica.log.phase(),
                LogPhase::Stopped | LogPhase::Failed | LogPhase::Corrupt | LogPhase::Removed
            ) || replica.log.phase() == LogPhase::Recovering
        };
        self.stopping
            && self.fetches.is_empty()
            && self.reads.is_empty()
            && self.replicas.values().all(finished)
    }
}

fn partitions_of(topic: TopicId) -> core::ops::RangeInclusive<PartitionId> {
    use crate::ids::PartitionIndex;
    let partition_id = |partition| PartitionId {
        topic,
        partition: PartitionIndex(partition),
    };
    partition_id(0)..=partition_id(u32::MAX)
}
