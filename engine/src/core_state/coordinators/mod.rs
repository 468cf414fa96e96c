//! Hosts the group coordinators of the offsets partitions that this core leads, and enforces the limits that they share.

mod machine;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::machine::{GroupLog, StateContext};
use super::calls::Purpose;
use super::context::CoreContext;
use super::host::{Host, LoadState, LogEvent};
use crate::context::Environment;
use crate::group::{self, Coordinator, GroupMetadata};
use crate::ids::{PartitionId, TenantId, TopicId};
use crate::invariants::Checker;
use crate::log::{BatchChunks, LogError, ReadId};
use crate::metadata::{Applied, Config};
use crate::partition::Partitions;
use crate::rejection::Rejection;
use crate::request::{GroupRequest, RequestId, RequestResult};
use crate::state_log::StateMachine;
use crate::tenant::Quota;
use crate::time::Monotonic;

/// Maximum number of groups that one request evicts. A group of another tenant frees less than a whole place.
const REQUEST_EVICTIONS_MAX: usize = 2;

/// Maximum number of groups that are evicted for their memory in one second.
const MEMORY_EVICTIONS_MAX: usize = 256;

/// The group coordinators of one core, by offsets partition.
#[derive(Debug)]
pub(super) struct Coordinators {
    host: Host<GroupLog>,
    /// The number of groups of each tenant on the other cores of the cluster.
    remote_groups: BTreeMap<TenantId, u64>,
    /// See [`GroupMetadata::version`].
    metadata_version: u64,
}

impl Coordinators {
    pub fn new(settings: group::Settings) -> Self {
        Self {
            host: Host::new(settings),
            remote_groups: BTreeMap::new(),
            metadata_version: 0,
        }
    }

    fn coordinators(&self) -> impl Iterator<Item = &Coordinator> {
        self.host.machines().map(|log| &log.coordinator)
    }

    pub fn reconfigure(&mut self, config: &Config) {
        for (_, log) in self.host.machines_mut() {
            log.coordinator.reconfigure(*config);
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
        let Some(log) = self.host.get(partition) else {
            return Err(missing_coordinator_error(partition, partitions, env));
        };
        if partitions
            .expect_open(partition)
            .role()
            .check_lease(env)
            .is_err()
        {
            return Err(Rejection::CoordinatorUnavailable);
        }
        match log.load_state() {
            LoadState::Loaded => {}
            LoadState::Loading => return Err(Rejection::CoordinatorLoading),
            // The group APIs have no error code for a storage failure.
            LoadState::Unreadable | LoadState::Corrupt | LoadState::Invalid => {
                return Err(Rejection::CoordinatorUnavailable);
            }
        }
        let tenant = env.image.registry().tenant(request.tenant());
        if let Some(&limit) = tenant.and_then(|tenant| tenant.quotas.get(&Quota::Groups))
            && log.machine.coordinator.adds_to_quota(&request)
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
        let mut evictions = 0;
        while self
            .prepare_for(&request)
            .is_some_and(|coordinator| coordinator.lacks_room_for(&request))
            && evictions < REQUEST_EVICTIONS_MAX
            && self.evict(Some(request.tenant()), partitions, cx).is_some()
        {
            evictions += 1;
        }
        let metadata = GroupMetadata {
            image: &env.image,
            version: self.metadata_version,
        };
        self.host.run(partition, partitions, cx, |log, _| {
            log.coordinator
                .handle(id, request, metadata, env.now, &mut log.effects);
        });
        Ok(())
    }

    /// Tells the coordinator of `request` how much of the core's limits is left for its tenant.
    fn prepare_for(&mut self, request: &GroupRequest) -> Option<&Coordinator> {
        self.set_other_load(request.coordinator);
        let foreign = self
            .coordinators()
            .map(|coordinator| coordinator.foreign_load(request.tenant()))
            .sum();
        let coordinator = &mut self.host.get_mut(request.coordinator)?.machine.coordinator;
        coordinator.set_foreign_load(foreign);
        Some(coordinator)
    }

    /// Evicts the abandoned group of this core that should go first, if any. Returns the memory that this will free, in bytes.
    fn evict(
        &mut self,
        tenant: Option<TenantId>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Option<usize> {
        let candidates = self.host.iter().filter_map(|(id, log)| {
            Some((log.machine.coordinator.evictable(tenant, cx.env.now)?, id))
        });
        let (group, id) = candidates.min()?;
        let mut bytes = None;
        self.run(id, partitions, cx, |log, cx| {
            bytes = Some(
                log.coordinator
                    .evict(&group, cx.image, cx.now, &mut log.effects),
            );
        });
        bytes
    }

    /// The number of groups per coordinator and tenant.
    pub fn groups_by_tenant(&self) -> impl Iterator<Item = (TenantId, usize)> {
        self.coordinators().flat_map(Coordinator::groups_by_tenant)
    }

    pub fn set_remote_groups(&mut self, groups: BTreeMap<TenantId, u64>) {
        self.remote_groups = groups;
    }

    /// Tells a coordinator how much of the core's limits the others use. Precedes every call that can add to its state.
    fn set_other_load(&mut self, id: PartitionId) {
        if self.host.get(id).is_none() {
            return;
        }
        let others = self.host.iter().filter(|(other, _)| *other != id);
        let load = others.map(|(_, log)| log.machine.coordinator.load()).sum();
        if let Some(log) = self.host.get_mut(id) {
            log.machine.coordinator.set_other_load(load);
        }
    }

    fn run(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
        operation: impl FnOnce(&mut GroupLog, &mut StateContext),
    ) {
        self.set_other_load(id);
        self.host.run(id, partitions, cx, operation);
    }

    pub fn on_event(
        &mut self,
        id: PartitionId,
        event: LogEvent,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        self.set_other_load(id);
        self.host.on_event(id, event, partitions, cx);
    }

    /// Passes the result of a probe to the coordinator of the offsets partition `id`.
    pub fn on_response(
        &mut self,
        id: PartitionId,
        purpose: Purpose,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        self.set_other_load(id);
        self.host.on_response(id, purpose, result, partitions, cx);
    }

    pub fn owns_read(&self, id: PartitionId, read: ReadId) -> bool {
        self.host.owns_read(id, read)
    }

    pub fn on_read(
        &mut self,
        id: PartitionId,
        result: Result<BatchChunks, LogError>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        self.set_other_load(id);
        self.host.on_read(id, result, partitions, cx);
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.host.next_deadline()
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        for id in self.host.due(cx.now) {
            self.run(id, partitions, cx, GroupLog::tick);
        }
    }

    /// Continues the loads that wait, starts the probes that are due, and frees memory that is running out. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        self.host.supervise(partitions, cx);
        let mut excess_bytes = 0;
        for id in self.host.ids() {
            self.run(id, partitions, cx, |log, cx| {
                log.maintain(cx);
                excess_bytes = log.coordinator.excess_bytes();
            });
        }
        for _ in 0..MEMORY_EVICTIONS_MAX {
            if excess_bytes == 0 {
                break;
            }
            let freed_bytes = self.evict(None, partitions, cx);
            excess_bytes = freed_bytes.map_or(0, |bytes| excess_bytes.saturating_sub(bytes));
        }
    }

    /// Cancels the request of a caller that has disconnected. A response is still required, because
    /// the forwarding core tracks the request until it gets one.
    pub fn cancel(&mut self, request: RequestId, cx: &mut CoreContext) {
        let now = cx.env.now;
        let owner = self
            .host
            .machines_mut()
            .find_map(|(id, log)| log.coordinator.cancel(request, now).then_some(id));
        if let Some(id) = owner {
            self.host.reschedule(id, cx.now);
            cx.reply_uncounted(request, Err(Rejection::RequestTimedOut));
        }
    }

    /// Makes groups resolve their subscriptions again with their next request, if the change may affect them.
    pub fn on_metadata(&mut self, applied: &Applied, env: &Environment) {
        if let Applied::Tenant(deleted) = applied
            && env.image.registry().tenant(*deleted).is_none()
        {
            for (_, log) in self.host.machines_mut() {
                log.coordinator
                    .release_deleted_tenants(|tenant| tenant == *deleted, env.now);
            }
            for id in self.host.ids() {
                self.host.reschedule(id, env.now.monotonic);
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
        for id in self.host.ids() {
            self.run(id, partitions, cx, |log, cx| {
                log.coordinator.purge_topic(topic, cx.now, &mut log.effects);
            });
        }
    }

    pub fn stop(&mut self, cx: &mut CoreContext) {
        self.host.stop(cx);
    }

    /// The partitions whose coordinators are loading.
    pub fn loading(&self) -> Vec<PartitionId> {
        let logs = self.host.iter();
        let loading = logs.filter(|(_, log)| log.load_state() == LoadState::Loading);
        loading.map(|(id, _)| id).collect()
    }

    /// Whether no coordinator is loading, or waiting to repeat a read after a disk error.
    pub fn has_loaded(&self) -> bool {
        let mut states = self.host.iter().map(|(_, log)| log.load_state());
        !states.any(|state| matches!(state, LoadState::Loading | LoadState::Unreadable))
    }

    pub fn is_reading(&self) -> bool {
        self.host.is_reading()
    }

    pub fn check_invariants(&self, partitions: &Partitions, checker: &mut Checker) {
        self.host.check_invariants(partitions, checker);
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
        _ if env.is_stopping => Rejection::CoordinatorUnavailable,
        _ => Rejection::CoordinatorLoading,
    }
}
