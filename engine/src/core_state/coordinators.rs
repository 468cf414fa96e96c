//! Routes group requests to their coordinator and appends the coordinator's records to its offsets
//! partition.
//!
//! Invariants:
//! 1. A coordinator is loaded only on a leader whose high watermark is current, and is dropped in
//!    the step in which that leadership ends.
//! 2. A coordinator whose log is unreadable is unavailable. It never starts with empty state.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, Codec};

use super::calls::Caller;
use super::context::CoreContext;
use super::envelope::Call;
use super::host::loader::{LoadState, Loader, ReadError, Step};
use crate::batch_validation::VerifiedBatches;
use crate::context::Environment;
use crate::effect::Report;
use crate::group::{
    self, AppendToken, Coordinator, GroupEffect, GroupEffects, GroupLoad, GroupMetadata,
    GroupRecord, Probe, ProbeRequest,
};
use crate::ids::{Offset, PartitionId, TenantId, TopicId};
use crate::invariants::Checker;
use crate::limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, SCAN_READ_BYTES};
use crate::log::{BatchChunks, LogError, LogPhase, ReadId, ReadStatus};
use crate::metadata::{Applied, Config, OFFSETS_TOPIC};
use crate::partition::{Partitions, Replica, Waiter};
use crate::rejection::Rejection;
use crate::request::{GroupRequest, RequestId, RequestResult, Response};
use crate::tenant::Quota;
use crate::time::{Monotonic, Now};

/// An append whose keys total at least this many bytes is compressed. Every key repeats the group id,
/// which the request has only once.
const COMPRESSED_KEY_BYTES_MIN: usize = 16 << 10;

/// The group coordinators of one core, by offsets partition.
#[derive(Debug)]
pub(super) struct Coordinators {
    settings: group::Settings,
    states: BTreeMap<PartitionId, CoordinatorState>,
    /// The number of groups of each tenant on the other cores of the cluster.
    remote_groups: BTreeMap<TenantId, u64>,
    /// See [`GroupMetadata::version`].
    metadata_version: u64,
}

/// A group coordinator and its loading progress.
#[derive(Debug)]
struct CoordinatorState {
    coordinator: Coordinator,
    loader: Loader,
    /// The in-flight read of the log.
    read: Option<ReadId>,
    /// Whether the last read failed with a disk error. Unlike corruption, that may end without a repair.
    has_disk_error: bool,
    /// Whether the log no longer accepts appends.
    has_resigned: bool,
}

impl Coordinators {
    pub fn new(settings: group::Settings) -> Self {
        Self {
            settings,
            states: BTreeMap::new(),
            remote_groups: BTreeMap::new(),
            metadata_version: 0,
        }
    }

    pub fn reconfigure(&mut self, config: &Config) {
        for state in self.states.values_mut() {
            state.coordinator.reconfigure(*config);
        }
    }

    pub fn handle(
        &mut self,
        id: RequestId,
        request: GroupRequest,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        let partition = request.coordinator;
        let env = cx.env;
        let Some(state) = self.states.get(&partition) else {
            return Err(missing_coordinator_error(partition, partitions, env));
        };
        let role = partitions.expect_open(partition).role();
        if state.has_failed() || role.check_lease(env).is_err() {
            return Err(Rejection::CoordinatorUnavailable);
        }
        let tenant = env.image.registry().tenant(request.tenant());
        if let Some(&limit) = tenant.and_then(|tenant| tenant.quotas.get(&Quota::Groups))
            && state.coordinator.creates_group(&request)
        {
            let local = self
                .groups_by_tenant()
                .filter(|(tenant, _)| *tenant == request.tenant());
            let remote = self.remote_groups.get(&request.tenant()).unwrap_or(&0);
            let used = remote.saturating_add(local.map(|(_, groups)| groups as u64).sum());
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
        cx: &mut CoreContext,
    ) {
        let now = cx.env.now;
        if self.states.contains_key(&id) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.complete_append(token, outcome, now, effects);
            });
        }
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let now = cx.env.now;
        let is_due = |wake| wake <= now.monotonic;
        for id in self.select(|state| state.coordinator.next_wake().is_some_and(is_due)) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.tick(now, effects)
            });
        }
    }

    /// Starts the probes that are due. Called once a second.
    pub fn probe(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let env = cx.env;
        for id in self.select(CoordinatorState::is_active) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.plan_probes(&env.image, env.now, effects);
            });
        }
    }

    /// Passes the result of a probe to the coordinator of the offsets partition `id`.
    pub fn on_probed(
        &mut self,
        id: PartitionId,
        probe: &Probe,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let env = cx.env;
        let result = ProbeRequest::result(result);
        if self.states.contains_key(&id) {
            self.run(id, partitions, cx, |coordinator, effects| {
                coordinator.complete_probe(probe, result, &env.image, env.now, effects);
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
    pub fn cancel(&mut self, id: RequestId, cx: &mut CoreContext) {
        let mut states = self.states.values_mut();
        if states.any(|state| state.coordinator.cancel(id, cx.env.now)) {
            cx.reply_uncounted(id, Err(Rejection::RequestTimedOut));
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
    pub fn purge_topic(
        &mut self,
        topic: TopicId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let now = cx.env.now;
        for id in self.select(CoordinatorState::is_active) {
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
        cx: &mut CoreContext,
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
                            let offset = offset.min(replica.high_watermark());
                            replica.store.delete_before(offset, cx);
                        }
                    }
                }
            }
        }
        for probe in coordinator.take_probes() {
            let target = probe.partition();
            let request = probe.request(cx.now).into_request(target);
            cx.call(Caller::Probe(partition, probe), target, request);
        }
    }

    /// Creates a coordinator and replays its log, if this core leads the offsets partition `id`.
    pub fn load(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut CoreContext) {
        let topic = cx.env.image.topic(id.topic);
        if topic.is_some_and(|topic| topic.internal && topic.name == OFFSETS_TOPIC)
            && !cx.env.is_stopping
            && !self.states.contains_key(&id)
            && let Some(replica) = partitions
                .get(id)
                .filter(|replica| replica.is_ready_leader())
        {
            let state = CoordinatorState {
                coordinator: Coordinator::new(
                    self.settings.clone(),
                    cx.env.settings.config,
                    cx.env.now,
                ),
                loader: Loader::new(id, replica.log().start()),
                read: None,
                has_disk_error: false,
                has_resigned: false,
            };
            self.states.insert(id, state);
            self.continue_load(id, partitions, cx);
        }
    }

    fn continue_load(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let state = self.states.get_mut(&id).expect("unknown coordinator");
        let replica = partitions.expect_open(id);
        let up_to = replica.high_watermark();
        // Until the metadata marks the log as initialized, its loss would go undetected and take back offsets that were served.
        let is_uninitialized = replica.is_unreplicated() && up_to < replica.log().durable_end();
        // If a replica is added meanwhile, the records are committed with the leader's epoch entry.
        if is_uninitialized || !replica.is_ready_leader() {
            return;
        }
        while !state.has_resigned
            && let Some(step) = state.loader.next_step(replica.log().start()..up_to)
        {
            match step {
                Step::Read(from) => match replica.store.read(from..up_to, SCAN_READ_BYTES, cx) {
                    ReadStatus::Pending(read) => state.read = Some(read),
                    ReadStatus::Ready(chunks) => state.on_read(Ok(chunks), cx),
                },
                Step::Restart => {
                    state.coordinator =
                        Coordinator::new(self.settings.clone(), cx.env.settings.config, cx.env.now)
                }
                Step::Activate => return self.activate(id, partitions, cx),
            }
        }
    }

    fn activate(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut CoreContext) {
        let env = cx.env;
        self.run(id, partitions, cx, |coordinator, effects| {
            coordinator.finish_loading(env.now, effects);
            coordinator
                .release_deleted_tenants(|id| env.image.registry().tenant(id).is_none(), env.now);
            // Topics may have been deleted while no coordinator was loaded.
            for topic in coordinator.topics() {
                if env.image.topic(topic).is_none() {
                    coordinator.purge_topic(topic, env.now, effects);
                }
            }
        });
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
        cx: &mut CoreContext,
    ) {
        self.state(id).on_read(result, cx);
        self.continue_load(id, partitions, cx);
    }

    /// Continues the loads that wait for a commit or after a failed read. Called once a second. A corrupt log waits for
    /// [`Self::on_repaired`], because each read of it would start another repair.
    pub fn retry_loads(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let ids = self.select(|state| match state.load_state() {
            Some(LoadState::Loading) => true,
            Some(LoadState::Unreadable) => state.has_disk_error,
            Some(LoadState::Loaded | LoadState::Invalid) | None => false,
        });
        for id in ids {
            if partitions.expect_open(id).log().phase() == LogPhase::Ready {
                self.state(id).loader.resume();
                self.continue_load(id, partitions, cx);
            }
        }
    }

    /// Continues or restarts a load that has failed, because the log may have become readable.
    pub fn on_repaired(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let Some(state) = self.states.get_mut(&id) else {
            return;
        };
        match state.load_state() {
            Some(LoadState::Loading | LoadState::Loaded) => {}
            Some(LoadState::Unreadable) => {
                state.loader.resume();
                self.continue_load(id, partitions, cx);
            }
            Some(LoadState::Invalid) | None => {
                self.unload(id, cx);
                self.load(id, partitions, cx);
            }
        }
    }

    /// Drops the partition's coordinator, if it has one. It is reloaded if leadership returns.
    pub fn unload(&mut self, id: PartitionId, cx: &mut CoreContext) {
        self.resign(id, cx);
        self.states.remove(&id);
    }

    /// Fails the partition's coordinator, if it has one, because the replica can no longer append.
    pub fn resign(&mut self, id: PartitionId, cx: &mut CoreContext) {
        if let Some(state) = self.states.get_mut(&id) {
            state.resign(cx);
        }
    }

    pub fn stop(&mut self, cx: &mut CoreContext) {
        self.states.values_mut().for_each(|state| state.resign(cx));
    }

    /// The partitions whose coordinators are loading.
    pub fn loading(&self) -> Vec<PartitionId> {
        self.select(CoordinatorState::is_loading)
    }

    /// Whether no coordinator is loading, or waiting to repeat a read after a disk error.
    pub fn has_loaded(&self) -> bool {
        let mut states = self.states.values();
        states.all(|state| match state.load_state() {
            Some(LoadState::Loading) => false,
            Some(LoadState::Unreadable) => !state.has_disk_error,
            Some(LoadState::Loaded | LoadState::Invalid) | None => true,
        })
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
    /// `None` once the coordinator has resigned.
    fn load_state(&self) -> Option<LoadState> {
        (!self.has_resigned).then(|| self.loader.state())
    }

    fn is_loading(&self) -> bool {
        self.load_state() == Some(LoadState::Loading)
    }

    fn is_active(&self) -> bool {
        self.load_state() == Some(LoadState::Loaded)
    }

    fn has_failed(&self) -> bool {
        !self.is_loading() && !self.is_active()
    }

    fn resign(&mut self, cx: &mut CoreContext) {
        let mut effects = GroupEffects::new();
        self.coordinator.resign(&mut effects);
        for effect in effects {
            if let GroupEffect::Reply { id, response } = effect {
                cx.reply(id, response.map(Response::Group));
            }
        }
        self.has_resigned = true;
    }

    fn on_read(&mut self, result: Result<BatchChunks, LogError>, cx: &mut CoreContext) {
        self.read = None;
        if self.has_resigned {
            return;
        }
        self.has_disk_error = matches!(result, Err(LogError::Disk { .. }));
        let result = match result {
            // The offsets are committed, so waiting would not produce them.
            Ok(chunks) if chunks.is_empty() => {
                Err("a read of the offsets log returned no batches".to_string())
            }
            result => result.map_err(|error| error.to_string()),
        };
        let from = self.loader.replayed().end;
        let coordinator = &mut self.coordinator;
        let replay = |header: &BatchHeader, batch| replay_batch(coordinator, header, &batch, from);
        self.loader
            .on_read(result.map_err(ReadError::Unreadable), cx, replay);
    }
}

/// Replays the records at and above `from`, and returns the decompressed size of the batch in bytes.
fn replay_batch(
    coordinator: &mut Coordinator,
    header: &BatchHeader,
    batch: &Bytes,
    from: Offset,
) -> Result<usize, String> {
    let body = corelog_batch::decompress(batch, BATCH_DECOMPRESSED_BYTES_MAX)
        .map_err(|error| error.to_string())?;
    let body_bytes = body.len();
    for record in corelog_batch::records(header, body) {
        let record = record.map_err(|error| error.to_string())?;
        // The log start may lie inside a batch.
        if record.offset(header) < from.to_wire() {
            continue;
        }
        let Some(key) = &record.key else { continue };
        coordinator
            .replay(key, record.value.as_ref())
            .map_err(|error| format!("{error:?}"))?;
    }
    Ok(body_bytes)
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
    cx: &mut CoreContext,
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
        let header = record.is_superseded.then_some(corelog_batch::HeaderRef {
            key: group::SUPERSEDED_HEADER,
            value: None,
        });
        builder
            .append(
                timestamp,
                Some(&record.key),
                record.value.as_deref(),
                header.as_slice(),
            )
            .ok()?;
    }
    Some(VerifiedBatches::from_internal(
        builder.build().ok()?.freeze(),
    ))
}
