//! Routes group requests to their coordinator and appends the coordinator's records to its offsets
//! partition.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions};

use super::{CoreState, ReadPurpose};
use crate::batch_validation::VerifiedBatches;
use crate::effect::{Effect, Effects, Report};
use crate::group::{AppendToken, Coordinator, GroupEffect, GroupEffects, GroupLoad, GroupRecord};
use crate::ids::{Offset, PartitionId, TopicId};
use crate::limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, SCAN_READ_BYTES};
use crate::log::{BatchChunks, LogError, LogPhase, ReadStatus};
use crate::partition::{Waiter, queue};
use crate::rejection::Rejection;
use crate::request::{GroupRequest, RequestId, Response};
use crate::time::{Monotonic, Now};

/// A group coordinator and its loading progress.
#[derive(Debug)]
pub(super) struct CoordinatorState {
    coordinator: Coordinator,
    load_offset: Option<Offset>,
    is_failed: bool,
    /// Loading failed with a disk error and will be retried.
    needs_reload: bool,
}

impl CoordinatorState {
    /// Whether loading failed with a disk error and will be retried.
    pub(super) fn needs_reload(&self) -> bool {
        self.needs_reload
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.load_offset.is_none()
    }
}

impl CoreState {
    pub(super) fn on_group(
        &mut self,
        id: RequestId,
        request: GroupRequest,
        now: Now,
        effects: &mut Effects,
    ) {
        let partition = request.coordinator;
        let Some(state) = self.coordinator(partition) else {
            return self.reply(id, Err(self.missing_coordinator_error(partition)), effects);
        };
        if state.is_failed || self.check_lease(partition).is_err() {
            return self.reply(id, Err(Rejection::CoordinatorUnavailable), effects);
        }
        let Some(state) = self.coordinator(partition) else {
            return;
        };
        let mut group_effects = GroupEffects::new();
        state
            .coordinator
            .handle(id, request, now, &mut group_effects);
        self.apply_group_effects(partition, group_effects, now, effects);
    }

    /// Returns the partition's coordinator, updated with the load of the core's other coordinators.
    fn coordinator(&mut self, partition: PartitionId) -> Option<&mut CoordinatorState> {
        let others = self
            .coordinators
            .iter()
            .filter(|(partition_id, _)| **partition_id != partition);
        let other_load: GroupLoad = others.map(|(_, state)| state.coordinator.load()).sum();
        let state = self.coordinators.get_mut(&partition)?;
        state.coordinator.set_other_load(other_load);
        Some(state)
    }

    /// Returns the error for a partition that has no coordinator on this core.
    fn missing_coordinator_error(&self, partition: PartitionId) -> Rejection {
        if self.image.partition(partition).is_none() {
            return Rejection::NotCoordinator;
        }
        let replica = self.replicas.get(&partition);
        if replica.is_some_and(|replica| replica.check_leader().is_err()) {
            return Rejection::NotCoordinator;
        }
        match replica.map(|it| it.log.phase()) {
            // The log failed before it could be read, so loading will never finish.
            Some(LogPhase::Corrupt | LogPhase::Failed) => Rejection::CoordinatorUnavailable,
            _ => Rejection::CoordinatorLoading,
        }
    }

    /// Completes a coordinator's append with its committed offset or an error.
    pub(super) fn on_group_appended(
        &mut self,
        partition: PartitionId,
        token: u64,
        outcome: Result<Offset, Rejection>,
        now: Now,
        effects: &mut Effects,
    ) {
        let group_effects = self.notify_appended(partition, AppendToken(token), outcome, now);
        self.apply_group_effects(partition, group_effects, now, effects);
    }

    fn notify_appended(
        &mut self,
        partition: PartitionId,
        token: AppendToken,
        outcome: Result<Offset, Rejection>,
        now: Now,
    ) -> GroupEffects {
        let mut group_effects = GroupEffects::new();
        if let Some(state) = self.coordinator(partition) {
            state
                .coordinator
                .complete_append(token, outcome, now, &mut group_effects);
        }
        group_effects
    }

    pub(super) fn tick_coordinators(&mut self, now: Now, effects: &mut Effects) {
        let due = |state: &CoordinatorState| {
            state
                .coordinator
                .next_wake()
                .is_some_and(|wake| wake <= now.monotonic)
        };
        let partitions: Vec<PartitionId> = self
            .coordinators
            .iter()
            .filter(|(_, state)| due(state))
            .map(|(partition, _)| *partition)
            .collect();
        for partition in partitions {
            let Some(state) = self.coordinator(partition) else {
                continue;
            };
            let mut group_effects = GroupEffects::new();
            state.coordinator.tick(now, &mut group_effects);
            self.apply_group_effects(partition, group_effects, now, effects);
        }
    }

    pub(super) fn next_coordinator_wake(&self) -> Option<Monotonic> {
        self.coordinators
            .values()
            .filter_map(|state| state.coordinator.next_wake())
            .min()
    }

    /// Cancels the request of a caller that has disconnected. A response is still required, because
    /// the forwarding core tracks the request until it gets one.
    pub(super) fn cancel_group_request(&mut self, id: RequestId, now: Now, effects: &mut Effects) {
        let mut coordinators = self.coordinators.values_mut();
        if coordinators.any(|state| state.coordinator.cancel(id, now)) {
            let response = Err(Rejection::RequestTimedOut);
            effects.push(Effect::Reply { id, response });
        }
    }

    pub(super) fn purge_topic_offsets(&mut self, topic: TopicId, now: Now, effects: &mut Effects) {
        let partitions: Vec<PartitionId> = self.coordinators.keys().copied().collect();
        for partition in partitions {
            let Some(state) = self
                .coordinators
                .get_mut(&partition)
                .filter(|state| state.is_loaded())
            else {
                continue;
            };
            let mut group_effects = GroupEffects::new();
            state
                .coordinator
                .purge_topic(topic, now, &mut group_effects);
            self.apply_group_effects(partition, group_effects, now, effects);
        }
    }

    /// Applies a coordinator's effects. The effects of an immediately rejected append are queued
    /// last, so that appends reach the log in token order.
    fn apply_group_effects(
        &mut self,
        partition: PartitionId,
        group_effects: GroupEffects,
        now: Now,
        effects: &mut Effects,
    ) {
        let mut pending = VecDeque::from(group_effects);
        while let Some(effect) = pending.pop_front() {
            match effect {
                GroupEffect::Reply { id, response } => {
                    self.reply(id, response.map(Response::Group), effects)
                }
                GroupEffect::Append { token, records } => {
                    if let Err(rejection) =
                        self.append_group_records(partition, token, &records, now, effects)
                    {
                        pending.extend(self.notify_appended(partition, token, Err(rejection), now));
                    }
                }
                GroupEffect::Rebalance(event) => {
                    effects.push(Effect::Report(Report::Rebalance(event)))
                }
                GroupEffect::AdvanceLogStart(offset) => {
                    if let Some(replica) = self.replicas.get_mut(&partition) {
                        // Only committed records may be deleted.
                        let offset = match replica.is_unreplicated() {
                            true => offset,
                            false => offset.min(replica.high_watermark()),
                        };
                        let mut disk = queue(&mut self.operations, effects);
                        replica.log.delete_before(offset, &mut disk);
                        self.logs_to_poll.insert(partition);
                    }
                }
            }
        }
    }

    fn append_group_records(
        &mut self,
        partition: PartitionId,
        token: AppendToken,
        records: &[GroupRecord],
        now: Now,
        effects: &mut Effects,
    ) -> Result<(), Rejection> {
        let batches = build_batch(records, now).ok_or(Rejection::MessageTooLarge)?;
        self.append_as_leader(
            partition,
            batches,
            Waiter::Coordinator(token.0),
            Monotonic(u64::MAX),
            now,
            effects,
        )
    }

    /// Creates the coordinator of an open offsets partition and replays the log from its start.
    pub(super) fn start_coordinator_load(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.replicas.get(&partition) else {
            return;
        };
        let state = CoordinatorState {
            coordinator: Coordinator::new(self.settings.group.clone(), now),
            load_offset: Some(replica.log.start()),
            is_failed: false,
            needs_reload: false,
        };
        self.coordinators.insert(partition, state);
        self.continue_coordinator_load(partition, now, effects);
    }

    fn continue_coordinator_load(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        loop {
            let Some(replica) = self.replicas.get_mut(&partition) else {
                return;
            };
            let Some(state) = self.coordinators.get_mut(&partition) else {
                return;
            };
            let Some(from) = state.load_offset else {
                return;
            };
            // Recovered records are durable, and with a single voter they are therefore committed,
            // even before the metadata marks the log as initialized.
            let up_to = match replica.is_unreplicated() {
                true => replica.log.durable_end(),
                false => replica.high_watermark(),
            };
            if from >= up_to {
                state.load_offset = None;
                let mut group_effects = GroupEffects::new();
                state.coordinator.finish_loading(now, &mut group_effects);
                // Topics may have been deleted while no coordinator was loaded.
                for topic in state.coordinator.topics() {
                    if self.image.topic(topic).is_none() {
                        state
                            .coordinator
                            .purge_topic(topic, now, &mut group_effects);
                    }
                }
                return self.apply_group_effects(partition, group_effects, now, effects);
            }
            let mut disk = queue(&mut self.operations, effects);
            self.logs_to_poll.insert(partition);
            match replica.log.read(from, SCAN_READ_BYTES, up_to, &mut disk) {
                ReadStatus::Pending(read) => {
                    self.reads
                        .insert((partition, read), ReadPurpose::CoordinatorLoad);
                    return;
                }
                ReadStatus::Ready(chunks) => {
                    if let Err(reason) = state.replay(&chunks) {
                        return self.fail_coordinator(partition, reason, effects);
                    }
                }
            }
        }
    }

    pub(super) fn on_coordinator_read(
        &mut self,
        partition: PartitionId,
        result: Result<BatchChunks, LogError>,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(state) = self.coordinators.get_mut(&partition) else {
            return;
        };
        state.needs_reload = matches!(result, Err(LogError::Disk(_)));
        let replayed = match result {
            Ok(chunks) => state.replay(&chunks),
            Err(error) => Err(alloc::format!("{error}")),
        };
        match replayed {
            Ok(()) => self.continue_coordinator_load(partition, now, effects),
            Err(reason) => self.fail_coordinator(partition, reason, effects),
        }
    }

    /// Marks the coordinator unavailable. An unreadable log must never be treated as empty.
    fn fail_coordinator(
        &mut self,
        partition: PartitionId,
        reason: alloc::string::String,
        effects: &mut Effects,
    ) {
        if let Some(state) = self.coordinators.get_mut(&partition) {
            state.load_offset = None;
            state.is_failed = true;
        }
        self.counters.log_failures += 1;
        effects.push(Effect::Report(Report::LogStopped(partition, reason)));
    }

    /// Reloads coordinators whose loading failed with a disk error.
    pub(super) fn retry_coordinator_loads(&mut self, now: Now, effects: &mut Effects) {
        let is_ready = |id: &PartitionId| {
            let replica = self.replicas.get(id);
            replica.is_some_and(|replica| replica.log.phase() == LogPhase::Ready)
        };
        let failed = self
            .coordinators
            .iter()
            .filter(|(_, state)| state.needs_reload);
        let failed: Vec<PartitionId> = failed.map(|(id, _)| *id).filter(is_ready).collect();
        for id in failed {
            self.reload_coordinator(id, now, effects);
        }
    }

    /// Restarts loading from the beginning, because the log may have become readable.
    pub(super) fn reload_coordinator(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        self.unload_coordinator(id, effects);
        self.load_coordinator_if_leader(id, now, effects);
    }

    /// Whether the partition's coordinator is unavailable because its log failed.
    pub(super) fn has_failed_coordinator(&self, partition: PartitionId) -> bool {
        let state = self.coordinators.get(&partition);
        state.is_some_and(|state| state.is_failed)
    }

    /// Drops the coordinator after a loss of leadership. It is reloaded if leadership returns.
    pub(super) fn unload_coordinator(&mut self, partition: PartitionId, effects: &mut Effects) {
        self.resign_coordinator(partition, effects);
        self.coordinators.remove(&partition);
        let is_load = |purpose: &ReadPurpose| matches!(purpose, ReadPurpose::CoordinatorLoad);
        self.reads
            .retain(|(partition_id, _), purpose| *partition_id != partition || !is_load(purpose));
    }

    /// Fails the coordinator's pending requests because its replica can no longer append.
    pub(super) fn resign_coordinator(&mut self, partition: PartitionId, effects: &mut Effects) {
        let Some(mut state) = self.coordinators.remove(&partition) else {
            return;
        };
        let mut group_effects = GroupEffects::new();
        state.coordinator.resign(&mut group_effects);
        for effect in group_effects {
            if let GroupEffect::Reply { id, response } = effect {
                self.reply(id, response.map(Response::Group), effects);
            }
        }
        state.load_offset = None;
        state.is_failed = true;
        self.coordinators.insert(partition, state);
    }
}

impl CoordinatorState {
    fn replay(&mut self, chunks: &BatchChunks) -> Result<(), alloc::string::String> {
        let Some(mut next) = self.load_offset else {
            return Ok(());
        };
        for chunk in chunks {
            for batch in corelog_batch::batches(chunk.clone()) {
                let (header, bytes) = batch.map_err(|error| alloc::format!("{error}"))?;
                next = self.replay_batch(&header, &bytes, next)?;
            }
        }
        if self.load_offset == Some(next) {
            return Err(alloc::string::String::from(
                "a read of the offsets log returned no batches",
            ));
        }
        self.load_offset = Some(next);
        Ok(())
    }

    fn replay_batch(
        &mut self,
        header: &BatchHeader,
        bytes: &Bytes,
        from: Offset,
    ) -> Result<Offset, alloc::string::String> {
        let body = corelog_batch::decompress(bytes, BATCH_DECOMPRESSED_BYTES_MAX)
            .map_err(|error| alloc::format!("{error}"))?;
        for record in corelog_batch::records(header, body) {
            let record = record.map_err(|error| alloc::format!("{error}"))?;
            // The log start may lie inside a batch.
            if record.offset(header) < from.to_wire() {
                continue;
            }
            let Some(key) = &record.key else { continue };
            self.coordinator
                .replay(key, record.value.as_ref())
                .map_err(|error| alloc::format!("{error:?}"))?;
        }
        Offset::from_wire(header.next_offset()).ok_or_else(|| {
            alloc::string::String::from("a batch in the offsets log has a negative offset")
        })
    }
}

fn build_batch(records: &[GroupRecord], now: Now) -> Option<VerifiedBatches> {
    let options = BatchOptions {
        batch_bytes_max: BATCH_BYTES_MAX,
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    let timestamp = i64::try_from(now.wall.0).unwrap_or(0);
    for record in records {
        builder
            .append(timestamp, Some(&record.key), record.value.as_deref(), &[])
            .ok()?;
    }
    Some(VerifiedBatches::from_internal(
        builder.build().ok()?.freeze(),
    ))
}
