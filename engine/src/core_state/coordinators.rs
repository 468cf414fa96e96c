//! Routes group requests to their coordinator and appends the coordinator's records to its offsets
//! partition.
//!
//! Invariants:
//! 1. A coordinator is loaded only on a leader whose high watermark is current, and is dropped in
//!    the step in which that leadership ends.
//! 2. A coordinator whose log is unreadable is unavailable. It never starts with empty state.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, Codec};

use super::calls::Calls;
use crate::batch_validation::VerifiedBatches;
use crate::context::{Context, Environment};
use crate::effect::{CallId, Effect, Report};
use crate::group::{
    AppendToken, Coordinator, GroupEffect, GroupEffects, GroupLoad, GroupMetadata, GroupRecord,
    Probe,
};
use crate::ids::{Offset, PartitionId, TenantId, TopicId};
use crate::invariants::Checker;
use crate::limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, SCAN_READ_BYTES};
use crate::log::{BatchChunks, LogError, LogPhase, ReadId, ReadStatus};
use crate::metadata::{Applied, OFFSETS_TOPIC};
use crate::partition::{Partitions, Replica, Waiter};
use crate::rejection::Rejection;
use crate::request::{GroupRequest, RequestId, RequestResult, Response};
use crate::share::CallToken;
use crate::tenant::Quota;
use crate::time::{Monotonic, Now};

/// An append whose keys total at least this many bytes is compressed. Every key repeats the group id,
/// which the request has only once.
const COMPRESSED_KEY_BYTES_MIN: usize = 16 << 10;

/// The replay of one read ends with the batch that reaches this many decompressed bytes.
const REPLAY_BYTES_MAX: usize = 4 * SCAN_READ_BYTES;

/// The group coordinators of one core, by offsets partition.
#[derive(Debug, Default)]
pub(super) struct Coordinators {
    states: BTreeMap<PartitionId, CoordinatorState>,
    /// The number of groups of each tenant on the other cores of the cluster.
    remote_groups: BTreeMap<TenantId, u64>,
    /// See [`GroupMetadata::version`].
    metadata_version: u64,
    calls: Calls,
    /// The probe of each call.
    probes: BTreeMap<CallToken, Probe>,
    last_probe: u64,
}

/// A group coordinator and its loading progress.
#[derive(Debug)]
struct CoordinatorState {
    coordinator: Coordinator,
    status: Status,
    /// The in-flight read of the log.
    read: Option<ReadId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// The log has been replayed up to this offset.
    Loading(Offset),
    Active,
    /// Loading failed with a disk error and will be retried.
    AwaitingReload,
    /// The log is corrupt or no longer accepts appends.
    Failed,
}

impl Coordinators {
    pub fn handle(
        &mut self,
        id: RequestId,
        request: GroupRequest,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        let (partition, env) = (request.coordinator, cx.env);
        let Some(state) = self.states.get(&partition) else {
            return Err(missing_coordinator_error(partition, partitions, env));
        };
        let role = partitions.expect_open(partition).role();
        if state.has_failed() || role.check_lease(env).is_err() {
            return Err(Rejection::CoordinatorUnavailable);
        }
        // The sender has checked the feature level, so this core's metadata is behind.
        let required = request.action.min_feature_level();
        if required.is_some_and(|level| env.image.feature_level() < level) {
            return Err(Rejection::CoordinatorLoading);
        }
        let tenant = env.image.registry().tenant(request.tenant());
        if let Some(&limit) = tenant.and_then(|tenant| tenant.quotas.get(&Quota::Groups))
            && state.coordinator.creates_group(&request)
        {
            let local = self
                .groups_by_tenant()
                .filter(|usage| usage.0 == request.tenant());
            let remote = self.remote_groups.get(&request.tenant()).unwrap_or(&0);
            let used = remote.saturating_add(local.map(|usage| usage.1 as u64).sum());
            if used >= limit {
                return Err(Rejection::quota_exceeded(Quota::Groups, limit, used));
            }
        }
        let foreign = self
            .states
            .values()
            .map(|state| state.coordinator.foreign_load(request.tenant()))
            .sum();
        let metadata = GroupMetadata {
            image: &env.image,
            version: self.metadata_version,
        };
        self.run(partition, partitions, cx, |coordinator, effects| {
            coordinator.set_foreign_load(foreign);
            coordinator.handle(id, request, metadata, env.now, effects);
        });
        Ok(())
    }

    /// The number of groups per coordinator and tenant.
    pub fn groups_by_tenant(&self) -> impl Iterator<Item = (TenantId, usize)> {
        self.states
            .values()
            .flat_map(|state| state.coordinator.groups_by_tenant())
    }

    pub fn set_remote_groups(&mut self, groups: BTreeMap<TenantId, u64>) {
        self.remote_groups = groups;
    }

    /// Completes a coordinator's append with its committed offset or an error.
    pub fn on_appended(
        &mut self,
        id: PartitionId,
        token: AppendToken,
        outcome: Result<Offset, Rejection>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let now = cx.env.now;
        if self.states.contains_key(&id) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.complete_append(token, outcome, now, effects);
            });
        }
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        let now = cx.env.now;
        let is_due = |wake| wake <= now.monotonic;
        for id in self.select(|state| state.coordinator.next_wake().is_some_and(is_due)) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.tick(now, effects)
            });
        }
    }

    /// Times out probes, and starts those that are due. Called once a second.
    pub fn probe(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        for call in self.calls.overdue(cx) {
            self.on_response(call, Err(Rejection::RequestTimedOut), partitions, cx);
        }
        let env = cx.env;
        for id in self.select(|state| state.status == Status::Active) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.plan_probes(&env.image, env.now, effects);
            });
        }
    }

    pub fn owns_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    /// Passes the result of a probe to its coordinator.
    pub fn on_response(
        &mut self,
        call: CallId,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        let env = cx.env;
        if let Some((id, token)) = self.calls.finish(call)
            && let Some(probe) = self.probes.remove(&token)
            && self.states.contains_key(&id)
        {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.complete_probe(&probe, result, &env.image, env.now, effects);
            });
        }
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        let states = self.states.values();
        states
            .filter_map(|state| state.coordinator.next_wake())
            .min()
    }

    /// Cancels the request of a caller that has disconnected. A response is still required, because
    /// the forwarding core tracks the request until it gets one.
    pub fn cancel(&mut self, id: RequestId, cx: &mut Context) {
        let mut states = self.states.values_mut();
        if states.any(|state| state.coordinator.cancel(id, cx.env.now)) {
            let response = Err(Rejection::RequestTimedOut);
            cx.emit(Effect::Reply { id, response });
        }
    }

    /// Makes groups resolve their subscriptions again with their next request, if the change may affect them.
    pub fn on_metadata(&mut self, applied: &Applied, env: &Environment) {
        if let Applied::Tenant(id) = applied
            && env.image.registry().tenant(*id).is_none()
        {
            for state in self.states.values_mut() {
                state
                    .coordinator
                    .release_deleted_tenants(|tenant| tenant == *id, env.now);
            }
        }
        if matches!(
            applied,
            Applied::TopicCreated(_)
                | Applied::TopicDeleted(_)
                | Applied::PartitionsAdded(_)
                | Applied::Tenant(_)
        ) {
            self.metadata_version += 1;
        }
    }

    /// Deletes the committed offsets of a deleted topic.
    pub fn purge_topic(&mut self, topic: TopicId, partitions: &mut Partitions, cx: &mut Context) {
        let now = cx.env.now;
        for id in self.select(|state| !state.is_loading()) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.purge_topic(topic, now, effects);
            });
        }
    }

    fn select(&self, matches: impl Fn(&CoordinatorState) -> bool) -> Vec<PartitionId> {
        let selected = self.states.iter().filter(|(_, state)| matches(state));
        selected.map(|(id, _)| *id).collect()
    }

    fn state(&mut self, id: PartitionId) -> &mut CoordinatorState {
        self.states.get_mut(&id).expect("unknown coordinator")
    }

    /// Runs `operation` on a coordinator and applies its effects. The effects of an immediately
    /// rejected append are queued last, so that appends reach the log in token order.
    fn run(
        &mut self,
        partition: PartitionId,
        partitions: &mut Partitions,
        cx: &mut Context,
        operation: impl FnOnce(&mut Coordinator, &mut GroupEffects),
    ) {
        let others = self.states.iter().filter(|(id, _)| **id != partition);
        let other_load: GroupLoad = others.map(|(_, state)| state.coordinator.load()).sum();
        let coordinator = &mut self.state(partition).coordinator;
        coordinator.set_other_load(other_load);
        let mut effects = GroupEffects::new();
        operation(coordinator, &mut effects);
        // The replica is missing while the appends that it rejected on closing are completed.
        let mut replica = partitions.get_mut(partition);
        while !effects.is_empty() {
            for effect in core::mem::take(&mut effects) {
                match effect {
                    GroupEffect::Reply { id, response } => {
                        cx.reply(id, response.map(Response::Group))
                    }
                    GroupEffect::Append { token, records } => {
                        let leader = replica.as_mut().ok_or(Rejection::NotLeader);
                        if let Err(error) =
                            leader.and_then(|leader| append(leader, token, &records, cx))
                        {
                            coordinator.complete_append(
                                token,
                                Err(error),
                                cx.env.now,
                                &mut effects,
                            );
                        }
                    }
                    GroupEffect::Rebalance(event) => {
                        match event.reason {
                            Some(_) => cx.counters.rebalances_started += 1,
                            None => cx.counters.rebalances_completed += 1,
                        }
                        cx.report(Report::Rebalance(event));
                    }
                    GroupEffect::MemberEvicted => cx.counters.members_evicted += 1,
                    GroupEffect::AdvanceLogStart(offset) => {
                        if let Some(replica) = &mut replica {
                            // Only committed records may be deleted.
                            let offset = if replica.is_unreplicated() {
                                offset
                            } else {
                                offset.min(replica.high_watermark())
                            };
                            replica.store.delete_before(offset, cx);
                        }
                    }
                }
            }
        }
        for probe in coordinator.take_probes() {
            self.last_probe += 1;
            let (token, request) = (CallToken(self.last_probe), Box::new(probe.request(cx.now)));
            self.calls
                .send(partition, token, probe.partition(), request, cx);
            self.probes.insert(token, probe);
        }
    }

    /// Creates a coordinator and replays its log, if this core leads the offsets partition `id`.
    pub fn load(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        let topic = cx.env.image.topic(id.topic);
        if topic.is_some_and(|topic| topic.internal && topic.name == OFFSETS_TOPIC)
            && !cx.env.is_stopping
            && !self.states.contains_key(&id)
            && let Some(replica) = partitions
                .get(id)
                .filter(|replica| replica.is_ready_leader())
        {
            let state = CoordinatorState {
                coordinator: Coordinator::new(cx.env.settings.group.clone(), cx.env.now),
                status: Status::Loading(replica.log().start()),
                read: None,
            };
            self.states.insert(id, state);
            self.continue_load(id, partitions, cx);
        }
    }

    fn continue_load(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut Context) {
        let (state, replica, env) = (self.state(id), partitions.expect_open(id), cx.env);
        // Recovered records are durable, and with a single voter they are therefore committed,
        // even before the metadata marks the log as initialized.
        let up_to = if replica.is_unreplicated() {
            replica.log().durable_end()
        } else {
            replica.high_watermark()
        };
        while let (Status::Loading(from), None) = (state.status, state.read) {
            if from >= up_to {
                state.status = Status::Active;
                return self.run(id, partitions, cx, |coordinator, effects| {
                    coordinator.finish_loading(env.now, effects);
                    coordinator.release_deleted_tenants(
                        |id| env.image.registry().tenant(id).is_none(),
                        env.now,
                    );
                    // Topics may have been deleted while no coordinator was loaded.
                    for topic in coordinator.topics() {
                        if env.image.topic(topic).is_none() {
                            coordinator.purge_topic(topic, env.now, effects);
                        }
                    }
                });
            }
            match replica.store.read(from..up_to, SCAN_READ_BYTES, cx) {
                ReadStatus::Pending(read) => state.read = Some(read),
                ReadStatus::Ready(chunks) => state.on_read(id, Ok(chunks), cx),
            }
        }
    }

    pub fn owns_read(&self, id: PartitionId, read: ReadId) -> bool {
        self.states
            .get(&id)
            .is_some_and(|state| state.read == Some(read))
    }

    pub fn on_read(
        &mut self,
        id: PartitionId,
        result: Result<BatchChunks, LogError>,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        self.state(id).on_read(id, result, cx);
        self.continue_load(id, partitions, cx);
    }

    /// Reloads coordinators whose loading failed with a disk error.
    pub fn retry_loads(&mut self, partitions: &mut Partitions, cx: &mut Context) {
        for id in self.select(|state| state.status == Status::AwaitingReload) {
            if partitions.expect_open(id).log().phase() == LogPhase::Ready {
                self.reload_if_failed(id, partitions, cx);
            }
        }
    }

    /// Restarts loading from the beginning, because the log may have become readable.
    pub fn reload_if_failed(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        if self.states.get(&id).is_some_and(|state| state.has_failed()) {
            self.unload(id, cx);
            self.load(id, partitions, cx);
        }
    }

    /// Drops the partition's coordinator, if it has one. It is reloaded if leadership returns.
    pub fn unload(&mut self, id: PartitionId, cx: &mut Context) {
        self.resign(id, cx);
        self.states.remove(&id);
    }

    /// Fails the partition's coordinator, if it has one, because the replica can no longer append.
    pub fn resign(&mut self, id: PartitionId, cx: &mut Context) {
        if let Some(state) = self.states.get_mut(&id) {
            state.resign(cx);
        }
    }

    pub fn stop(&mut self, cx: &mut Context) {
        self.states.values_mut().for_each(|state| state.resign(cx));
    }

    /// The partitions whose coordinators are loading.
    pub fn loading(&self) -> Vec<PartitionId> {
        self.select(CoordinatorState::is_loading)
    }

    /// Whether no coordinator is loading or waiting to be reloaded.
    pub fn has_loaded(&self) -> bool {
        let mut states = self.states.values();
        states.all(|state| matches!(state.status, Status::Active | Status::Failed))
    }

    pub fn is_reading(&self) -> bool {
        self.states.values().any(|state| state.read.is_some())
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        for state in checker.walk(self.states.values()) {
            state.coordinator.check_invariants(checker);
        }
    }
}

impl CoordinatorState {
    fn is_loading(&self) -> bool {
        matches!(self.status, Status::Loading(_))
    }

    fn has_failed(&self) -> bool {
        matches!(self.status, Status::AwaitingReload | Status::Failed)
    }

    fn resign(&mut self, cx: &mut Context) {
        let mut effects = GroupEffects::new();
        self.coordinator.resign(&mut effects);
        for effect in effects {
            if let GroupEffect::Reply { id, response } = effect {
                cx.reply(id, response.map(Response::Group));
            }
        }
        self.status = Status::Failed;
    }

    fn on_read(
        &mut self,
        id: PartitionId,
        result: Result<BatchChunks, LogError>,
        cx: &mut Context,
    ) {
        self.read = None;
        let Status::Loading(from) = self.status else {
            // The coordinator resigned during the read.
            return;
        };
        let on_failure = match result {
            Err(LogError::Disk { .. }) => Status::AwaitingReload,
            _ => Status::Failed,
        };
        let chunks = result.map_err(|error| error.to_string());
        self.status = match chunks.and_then(|chunks| self.replay(chunks, from)) {
            Ok(next) => Status::Loading(next),
            Err(reason) => {
                cx.counters.log_failures += 1;
                cx.report(Report::LogStopped(id, reason));
                on_failure
            }
        };
    }

    /// Replays records at and above `from`, and returns the offset that follows the last one.
    fn replay(&mut self, chunks: BatchChunks, from: Offset) -> Result<Offset, String> {
        let mut next = from;
        let mut replayed_bytes = 0;
        for batch in chunks.into_iter().flat_map(corelog_batch::batches) {
            let (header, bytes) = batch.map_err(|error| error.to_string())?;
            let body = corelog_batch::decompress(&bytes, BATCH_DECOMPRESSED_BYTES_MAX)
                .map_err(|error| error.to_string())?;
            replayed_bytes += body.len();
            next = self.replay_batch(&header, body, next)?;
            if replayed_bytes >= REPLAY_BYTES_MAX {
                break;
            }
        }
        if next == from {
            return Err("a read of the offsets log returned no batches".to_string());
        }
        Ok(next)
    }

    fn replay_batch(
        &mut self,
        header: &BatchHeader,
        body: Bytes,
        from: Offset,
    ) -> Result<Offset, String> {
        for record in corelog_batch::records(header, body) {
            let record = record.map_err(|error| error.to_string())?;
            // The log start may lie inside a batch.
            if record.offset(header) < from.to_wire() {
                continue;
            }
            let Some(key) = &record.key else { continue };
            self.coordinator
                .replay(key, record.value.as_ref())
                .map_err(|error| format!("{error:?}"))?;
        }
        Offset::from_wire(header.next_offset())
            .ok_or_else(|| String::from("a batch in the offsets log has a negative offset"))
    }
}

/// Returns the error for a partition that has no coordinator on this core.
fn missing_coordinator_error(
    id: PartitionId,
    partitions: &Partitions,
    env: &Environment,
) -> Rejection {
    match partitions.get(id) {
        None if env.image.partition(id).is_none() => Rejection::NotCoordinator,
        Some(replica) if replica.check_leader().is_err() => Rejection::NotCoordinator,
        // The log failed before it could be read, so loading will never finish.
        Some(replica) if replica.store.has_failed() => Rejection::CoordinatorUnavailable,
        _ => Rejection::CoordinatorLoading,
    }
}

fn append(
    replica: &mut Replica,
    token: AppendToken,
    records: &[GroupRecord],
    cx: &mut Context,
) -> Result<(), Rejection> {
    let batches = build_batch(records, cx.env.now).ok_or(Rejection::MessageTooLarge)?;
    replica.append_as_leader(batches, Waiter::Coordinator(token), Monotonic(u64::MAX), cx)
}

fn build_batch(records: &[GroupRecord], now: Now) -> Option<VerifiedBatches> {
    let key_bytes: usize = records.iter().map(|record| record.key.len()).sum();
    let codec = if key_bytes < COMPRESSED_KEY_BYTES_MIN {
        Codec::None
    } else {
        Codec::Lz4
    };
    let options = BatchOptions {
        codec,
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
