//! Opening logs, following the metadata, upkeep, and the end.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Bound;

use super::{CoreState, ReadPurpose, UPKEEP_LOGS_MAX};
use crate::effect::{Effect, Effects, Report};
use crate::identity::{Offset, PartitionId, TopicId};
use crate::limits::RECOVERIES_AT_ONCE_MAX;
use crate::log::{LogFault, LogPhase, LogProgress, Recovered};
use crate::metadata::{Applied, MetadataRecord, OFFSETS_TOPIC, Topic};
use crate::rejection::Rejection;
use crate::replica::{Replica, queue, rejection_of};
use crate::time::Now;

impl CoreState {
    /// Opens logs, some at a time. The offsets topic's come in their turn like the others.
    pub(super) fn open_next(&mut self, now: Now, effects: &mut Effects) {
        while self.recovering.len() < RECOVERIES_AT_ONCE_MAX {
            let Some(id) = self.to_open.pop_front() else {
                return;
            };
            let Some(topic) = self.image.topic(id.topic) else {
                continue;
            };
            let Some(partition) = topic.partition(id.partition) else {
                continue;
            };
            let Some(known) = partition.replica_on(self.settings.broker) else {
                continue;
            };
            let is_alone = self.leads_alone(id, known.log_id);
            let mut disk = queue(&mut self.operations, effects);
            let mut replica = Replica::open(
                id,
                known,
                self.settings.process,
                (partition.leader_epoch, is_alone),
                topic,
                &self.settings.log,
                &mut disk,
            );
            replica.set_offices(self.offices_before(id, known.log_id));
            let is_open = replica.log.phase() != LogPhase::Recovering;
            self.replicas.insert(id, replica);
            if is_open {
                self.on_open(id, now, effects);
            } else {
                self.recovering.insert(id);
            }
        }
    }

    /// A partition that is led here can be read to its end: where it keeps groups, their coordinator begins.
    pub(super) fn on_open(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        let leads =
            |replica: &Replica| replica.check_leads().is_ok() && replica.check_watermark().is_ok();
        let is_new = !self.coordinators.contains_key(&partition);
        if self.keeps_offsets(partition.topic)
            && is_new
            && self.replicas.get(&partition).is_some_and(leads)
        {
            self.begin_loading(partition, now, effects);
        }
    }

    fn keeps_offsets(&self, topic: TopicId) -> bool {
        self.image
            .topic(topic)
            .is_some_and(|topic| topic.internal && topic.name == OFFSETS_TOPIC)
    }

    /// Something came of a log's disk request.
    pub(super) fn on_progress(
        &mut self,
        partition: PartitionId,
        progress: LogProgress,
        now: Now,
        effects: &mut Effects,
    ) {
        let replica = self.replicas.get(&partition);
        let is_alone = replica.is_none_or(|replica| replica.is_alone());
        // One that is alone may have got companions while its log was opening.
        if !is_alone || replica.is_some_and(|replica| replica.is_role_open) {
            self.stirred.insert(partition);
        }
        match progress {
            LogProgress::Recovered(recovered) => {
                self.on_recovered(partition, &recovered, now, effects)
            }
            LogProgress::DurableEnd(_) => {
                self.note_success(partition);
                if is_alone {
                    self.on_watermark(partition, now, effects);
                }
                self.checkpoint_if_due(partition, effects);
            }
            LogProgress::Read(read, result) => self.on_read(partition, read, result, now, effects),
            LogProgress::Found(read, result) => {
                let purpose = self.reads.remove(&(partition, read));
                if let Some(ReadPurpose::Lookup { id, is_short }) = purpose {
                    self.finish_lookup(id, result, is_short, effects);
                }
            }
            LogProgress::Damaged(segment) => self.on_damage(partition, segment, effects),
            LogProgress::Mended(_) => self.on_mended(partition, now, effects),
            LogProgress::Failed(fault) => self.on_log_failed(partition, &fault, now, effects),
            LogProgress::Removed => self.on_removed(partition, now, effects),
            // What is not committed by now others may still commit.
            LogProgress::Stopped => {
                self.refuse_waiting(partition, Rejection::NotLeader, now, effects)
            }
            LogProgress::Begun => self.say_begun(partition, now, effects),
            LogProgress::Cut(end) => {
                self.on_cut(partition, end);
                // The log is without a producer snapshot: until there is one a crash forgets producers whose records
                // are all gone.
                self.checkpoint_if_due(partition, effects);
            }
            LogProgress::Restarted(start) => {
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    self.remembered.bytes -= replica.on_restarted(start);
                    self.settle_tail();
                }
            }
            LogProgress::Start(_) => self.settle_deletions(partition, now, effects),
            LogProgress::NoRoom => {
                if let Some(replica) = self.replicas.get_mut(&partition) {
                    replica.on_no_room();
                }
            }
            LogProgress::BatchWanted(_)
            | LogProgress::Promised(_)
            | LogProgress::History(_)
            | LogProgress::Checkpointed(_) => {}
        }
    }

    /// A cut is durable; the batch that it met may have begun below.
    fn on_cut(&mut self, partition: PartitionId, end: Offset) {
        let replica = self.replicas.get_mut(&partition);
        if let Some(replica) = replica.filter(|replica| replica.log.end() == end) {
            self.remembered.bytes -= replica.forget_from(end);
            self.settle_tail();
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
        match replica.recovered(recovered) {
            Ok(_) if self.is_another_log(partition) => self.forget_log(partition, now, effects),
            Ok(begins) => {
                self.touched.insert(partition);
                if let Some(fault) = &recovered.snapshot_lost {
                    self.counters.producer_tables_rebuilt += 1;
                    effects.push(Effect::Report(Report::ProducersRebuilt(
                        partition,
                        fault.to_string(),
                    )));
                }
                effects.push(Effect::Report(Report::Recovered {
                    partition,
                    scanned_bytes: recovered.scanned_bytes,
                    cut_bytes: recovered.cut_bytes,
                }));
                if begins {
                    self.say_begun(partition, now, effects);
                }
                self.on_open(partition, now, effects);
            }
            // The log has stopped and tells it next. The replica stays, to refuse and to be deleted.
            Err(_) => {
                self.touched.insert(partition);
            }
        }
        self.open_next(now, effects);
    }

    /// A fault is final for its log until it is opened again: who waits hears of it, who may still read does.
    fn on_log_failed(
        &mut self,
        partition: PartitionId,
        fault: &LogFault,
        now: Now,
        effects: &mut Effects,
    ) {
        let was_recovering = self.recovering.remove(&partition);
        if was_recovering && self.clear_folder(partition, fault, now, effects) {
            return self.open_next(now, effects);
        }
        self.counters.logs_stopped += 1;
        effects.push(Effect::Report(Report::LogStopped(
            partition,
            fault.to_string(),
        )));
        // Bad bytes where a cut was to go are found by no recovery, and stand in the way each time.
        let replica = self.replicas.get(&partition);
        let may_forget = replica.is_some_and(|replica| !replica.is_condemned);
        if !may_forget || !self.forget_damaged(partition, fault, now, effects) {
            self.refuse_waiting(partition, rejection_of(fault), now, effects);
            self.resign_coordinator(partition, effects);
            self.wake_fetches(partition, now, effects);
            let replica = self.replicas.get(&partition);
            if replica.is_some_and(|replica| !replica.is_alone()) {
                self.leave_office(partition, now, effects);
            }
            self.plan_reopening(partition, fault, was_recovering, now);
        }
        self.open_next(now, effects);
    }

    /// The next record of the metadata log.
    pub(super) fn on_metadata(&mut self, record: &MetadataRecord, now: Now, effects: &mut Effects) {
        // A record that lost its race has changed nothing anywhere.
        let Ok(applied) = self.image.apply(record) else {
            return;
        };
        match applied {
            Applied::TopicCreated(topic) => self.open_topic(topic, None, now, effects),
            Applied::PartitionsAdded(first) => {
                self.change_settings(first.topic);
                self.open_topic(first.topic, Some(first), now, effects)
            }
            Applied::TopicDeleted(topic) => self.remove_topic(&topic, now, effects),
            Applied::TopicSettings(topic) => self.change_settings(topic),
            Applied::LogBegun(partition) => self.on_begun(partition, now, effects),
            Applied::Elections(changed) => self.follow_replicas(&changed, now, effects),
            Applied::Leaders(changed) => self.on_leaders(&changed),
            Applied::Established(changed) => self.on_established(&changed),
            Applied::Replicas(changed) => self.follow_replicas(&[changed], now, effects),
            Applied::Nothing
            | Applied::FeatureLevel(_)
            | Applied::Broker(_)
            | Applied::BrokerStarted(_)
            | Applied::CoresChanged(_)
            | Applied::ProducerRaised(_)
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
        let ours = topic.iter().filter(|(id, partition)| {
            let owned = partition
                .replica_on(broker)
                .is_some_and(|replica| replica.core == core);
            owned && from.is_none_or(|first| *id >= first)
        });
        let ours: Vec<PartitionId> = ours.map(|(id, _)| id).collect();
        self.to_open.extend(ours);
        self.open_next(now, effects);
    }

    fn change_settings(&mut self, topic: TopicId) {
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
            let gone = Rejection::UnknownTopicOrPartition;
            let Some(mut replica) = self.let_go(partition, gone, now, effects) else {
                continue;
            };
            let mut disk = queue(&mut self.operations, effects);
            replica.log.remove(&mut disk);
            self.removing.insert(partition, replica);
        }
        self.forgotten.retain(|id, _| id.topic != topic.id);
        self.reopenings.retain(|id, _| id.topic != topic.id);
        self.forget_topic_offsets(topic.id, now, effects);
        self.open_next(now, effects);
    }

    /// Whether nothing of a deleted topic is left here: its folders are gone, and nothing will make
    /// them again.
    pub fn has_let_go(&self, topic: TopicId) -> bool {
        let of_it = || partitions_of(topic);
        self.image.topic(topic).is_none()
            && self.replicas.range(of_it()).next().is_none()
            && self.removing.range(of_it()).next().is_none()
    }

    /// The metadata has noted that a log of the partition has begun.
    fn on_begun(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let log_id = replica.log.log_id();
        let known = self.image.partition(partition);
        if known
            .and_then(|it| it.replica_of(log_id))
            .is_some_and(|own| own.begun)
        {
            replica.set_begun();
        }
        if self.is_another_log(partition) {
            return self.forget_log(partition, now, effects);
        }
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        if replica.is_alone() {
            self.on_watermark(partition, now, effects);
        } else {
            self.reopen_roles(&[partition]);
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
            self.touched.insert(partition);
        }
    }

    /// Some logs at a time, round and round: rolling by age, retention, checkpoints.
    pub(super) fn look_after_logs(&mut self, now: Now, effects: &mut Effects) {
        // A removal that the disk refused is tried again.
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
        let from = self.upkeep_cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let turn = self
            .replicas
            .range((from, Bound::Unbounded))
            .take(UPKEEP_LOGS_MAX);
        let turn: Vec<PartitionId> = turn.map(|(id, _)| *id).collect();
        self.upkeep_cursor = if turn.len() < UPKEEP_LOGS_MAX {
            None
        } else {
            turn.last().copied()
        };
        self.reopen_logs(now, effects);
        self.load_refused(now, effects);
        let (_, control) = self.control_answered;
        let idle_before_ms = self.producer_budget.idle_before_ms(now);
        for partition in turn {
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            if replica.log.phase() != LogPhase::Ready {
                continue;
            }
            let mut disk = queue(&mut self.operations, effects);
            replica.log.tick(now, &mut disk);
            replica.retain(now, control, &mut disk);
            let (log_end, log_time_ms) = (replica.log.end(), replica.log.last_append_ms());
            let expired_before_ms = log_time_ms.saturating_sub(self.settings.producer_expiry_ms);
            let producers = replica.producers_mut();
            producers.tick(log_end, now.monotonic, self.settings.producers.horizon_ms);
            self.counters.producers_evicted +=
                producers.expire(expired_before_ms.min(idle_before_ms));
            self.touched.insert(partition);
            self.checkpoint_if_due(partition, effects);
            self.say_begun(partition, now, effects);
        }
    }

    pub(super) fn on_stop(&mut self, now: Now, effects: &mut Effects) {
        self.stopping = true;
        self.to_open.clear();
        self.hurry_all(now, effects);
        let ids: Vec<PartitionId> = self.replicas.keys().copied().collect();
        for partition in ids {
            self.resign_coordinator(partition, effects);
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            // One that is still opening would be ready a moment later, and nobody would stop it then.
            let may_stop = matches!(
                replica.log.phase(),
                LogPhase::Ready | LogPhase::Cutting | LogPhase::Recovering
            );
            if may_stop {
                let snapshot = replica.producers_snapshot();
                let mut disk = queue(&mut self.operations, effects);
                replica.log.stop(snapshot, &mut disk);
                self.touched.insert(partition);
            }
        }
    }

    /// Whether [`crate::effect::Event::Stop`] is done: every log is finished or can do nothing more,
    /// and nobody waits for a read.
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
    use crate::identity::PartitionIndex;
    let at = |partition| PartitionId {
        topic,
        partition: PartitionIndex(partition),
    };
    at(0)..=at(u32::MAX)
}
