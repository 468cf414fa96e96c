//! The consumer group coordinator for one partition of the internal offsets topic. It implements
//! Kafka's classic group protocol (join, sync, heartbeat, leave) and stores committed offsets. The
//! `incremental` module adds consumer groups (KIP-848) and the membership of share groups (KIP-932),
//! and the `transactions` module the offsets of transactions.
//!
//! For an offset commit, [`Coordinator::handle`] validates the member id, instance id, generation
//! and each offset, and requests an append with one record per offset. Once the append is
//! committed, [`Coordinator::complete_append`] stores the offsets and responds. If the append
//! fails, the state is unchanged and the client receives an error. The `rebalance` module describes
//! rebalances.
//!
//! The caller performs the appends in token order on the coordinator's partition, and passes that
//! log to [`Coordinator::replay`] at the next startup. Periodic snapshots bound the size of the
//! log; see `snapshot`.
//!
//! Invariants:
//! 1. An expired member or a member of an older generation cannot commit offsets
//!    (`docs/replication.md`, invariant 4). The `offsets` module enforces this.
//! 2. Offset commits, assignments, static member replacements and deletions are acknowledged only
//!    after they are committed to the log, so a restart cannot undo them.
//! 3. No decision depends on a timer firing on time, and only retention depends on the wall clock.
//! 4. Each request receives exactly one response, unless it is canceled.
//! 5. A request reaches only the groups of its tenant, except for [`GroupAction::ListAll`] and those that only brokers send.
//! 6. Once loading has finished, `bytes`, `tenant_loads`, `unused` and `wakes` agree with the groups.

mod assignment;
mod describe;
mod draining;
mod effect;
mod eviction;
mod expiry;
mod holds;
mod id;
mod incremental;
mod join;
mod kafka_format;
mod load;
mod offsets;
mod completion;
mod pending;
mod progress;
mod protocol;
mod rebalance;
mod record;
mod replay;
pub mod request;
mod retention;
mod settings;
mod snapshot;
mod start_record;
mod state;
mod subscriptions;
#[cfg(test)]
mod tests;
mod transactions;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;

use crate::invariants::{Checker, invariant_eq};

pub use crate::group_settings::Settings;
pub use effect::{AppendToken, GroupEffect, GroupEffects, GroupRecord, RebalanceEvent};
pub use eviction::Evictable;
pub use incremental::{GroupMetadata, Pattern};
pub use kafka_format::{KafkaRecord, SUPERSEDED_HEADER};
pub use load::GroupLoad;
pub use progress::{GroupProgress, Probe, ProbeRequest, ProbeResponse, WithheldPartition};
pub use protocol::{MemberDetails, MemberHeartbeat, MemberStatus, TopicAssignment};
pub use replay::ReplayError;
pub use settings::{HTTP_USER_DATA_PREFIX, HTTP_WORKER_PREFIX};
pub use subscriptions::{Loss, LostMessages, SubscribedTopic};

use self::eviction::Unused;
use self::expiry::ExpiryClock;
use self::id::GroupId;
use self::pending::{Change, Context, PendingAppend, PendingOperations};
use self::rebalance::Phase;
use self::record::Key;
use self::replay::ModifiedKeys;
pub(crate) use self::settings::NAME_BYTES_MAX;
use self::settings::{LISTED_BYTES_MAX, RETRY_MS, WAKES_PER_TICK_MAX};
use self::snapshot::SnapshotWriter;
use self::state::{Group, Standing};
use crate::group::request::{DeletedRecords, GroupAction, GroupRequest, GroupResponse};
use crate::ids::{RequestId, TenantId, TopicId};
use crate::metadata::{Config, GroupType, Image};
use crate::rejection::{GroupKind, Rejection};
use crate::state_log::{Part, Progress, Replayed, StateSize};
use crate::time::{Monotonic, Now};

/// A round of probes ends once its groups have this many partitions in grown topics. The next round continues there.
const PROBE_VISITS_MAX: usize = 20_000;

/// The lifecycle state of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// Replaying the log.
    Loading,
    /// Serving requests.
    Serving,
    /// No longer the partition leader.
    Resigned,
}

/// Coordinates all groups of one partition of the offsets topic.
#[derive(Debug)]
pub struct Coordinator {
    settings: Settings,
    config: Config,
    status: Status,
    clock: ExpiryClock,
    groups: BTreeMap<GroupId, Group>,
    /// The groups and bytes of each tenant that has groups, once loading has finished.
    tenant_loads: BTreeMap<TenantId, GroupLoad>,
    unused: Unused,
    /// The next timer of each group, ordered by deadline.
    wakes: BTreeSet<(Monotonic, GroupId)>,
    outstanding: PendingOperations,
    /// The groups that may need probes.
    probed_groups: BTreeSet<GroupId>,
    /// The first of those groups that the last round of probes has not reached.
    next_probed: Option<GroupId>,
    /// The probes that the caller has not taken yet.
    probes: Vec<Probe>,
    modified: ModifiedKeys,
    snapshot: SnapshotWriter,
    /// Deleted topics whose offsets are being removed.
    purging_topics: BTreeSet<TopicId>,
    /// When to retry after the append of a topic tombstone failed.
    purge_retry_at: Option<Monotonic>,
    /// Estimated memory of all groups, in bytes.
    bytes: usize,
    /// The resource usage of the other coordinators on this core.
    other_load: GroupLoad,
    /// The usage on this core that does not count against the tenant of the current request.
    discount: GroupLoad,
}

impl Coordinator {
    /// Creates a coordinator in the loading state. It rejects requests until
    /// [`Coordinator::finish_loading`] is called.
    pub fn new(settings: Settings, config: Config, now: Now) -> Self {
        Self {
            outstanding: PendingOperations::new(&settings),
            settings,
            config,
            status: Status::Loading,
            clock: ExpiryClock::new(now),
            groups: BTreeMap::new(),
            tenant_loads: BTreeMap::new(),
            unused: Unused::default(),
            wakes: BTreeSet::new(),
            probed_groups: BTreeSet::new(),
            next_probed: None,
            probes: Vec::new(),
            modified: ModifiedKeys::default(),
            snapshot: SnapshotWriter::default(),
            purging_topics: BTreeSet::new(),
            purge_retry_at: None,
            bytes: 0,
            other_load: GroupLoad::default(),
            discount: GroupLoad::default(),
        }
    }

    /// Replaces the cluster settings. A lower limit removes no groups, members or offsets.
    pub fn reconfigure(&mut self, config: Config) {
        self.config = config;
    }

    /// Applies the next record of the partition's log. Records must be passed in order and without
    /// gaps, beginning at the log start offset.
    ///
    /// # Errors
    /// If the record is malformed or has a newer version. The partition must then not be served.
    ///
    /// # Panics
    /// If loading has already finished.
    pub fn replay(&mut self, key: &Bytes, value: Option<&Bytes>) -> Result<Replayed, ReplayError> {
        assert!(
            self.status == Status::Loading,
            "a record was replayed into a serving coordinator"
        );
        let bytes = key.len() + value.map_or(0, Bytes::len);
        let (key, is_snapshot_record) = Key::decode(key)?;
        let replayed = Replayed {
            bytes,
            begins_snapshot: key == Key::SnapshotBegin,
            ends_snapshot: key == Key::SnapshotEnd,
        };
        self.snapshot
            .count_replayed(&key, is_snapshot_record, bytes);
        replay::apply(
            &mut self.groups,
            &mut self.modified,
            key,
            is_snapshot_record,
            value,
        )?;
        Ok(replayed)
    }

    /// Starts serving requests after the log has been replayed up to the high watermark. Restored
    /// members get a full session timeout.
    pub fn finish_loading(&mut self, now: Now, out: &mut GroupEffects) {
        if self.status != Status::Loading {
            return;
        }
        self.status = Status::Serving;
        self.clock = ExpiryClock::new(now);
        self.modified = ModifiedKeys::default();
        self.groups.retain(|_, group| !group.is_removable());
        self.bytes = self.groups.values().map(|group| group.bytes).sum();
        for (id, group) in &self.groups {
            self.tenant_loads
                .entry(id.tenant)
                .or_default()
                .add_group(group.bytes);
        }
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.with_group(&name, now, out, |group, ctx| group.finish_loading(ctx));
        }
    }

    /// Handles a group request. The response is emitted as an effect of this call or a later one.
    ///
    /// # Panics
    /// If a request with this id is still pending.
    pub fn handle(
        &mut self,
        id: RequestId,
        request: GroupRequest,
        metadata: GroupMetadata<'_>,
        now: Now,
        out: &mut GroupEffects,
    ) {
        if let Err(rejection) = self.admit(&request) {
            let response = Err(rejection);
            return out.push(GroupEffect::Reply { id, response });
        }
        self.outstanding.register(id, request.tenant());
        let name = GroupId::new(request.tenant(), &request.group);
        self.wake_if_due(&name, metadata.image, now, out);
        if let Some(response) =
            self.respond_for_all(name.tenant, &request.action, metadata.image, now, out)
        {
            return self.context(now, out).reply(id, Ok(response));
        }
        if self.lacks_room_for(&request) {
            return self.context(now, out).reject(id, Rejection::Overloaded);
        }
        if !self.groups.contains_key(&name) {
            let response = match self.missing_group_response(&request.action) {
                Some(Ok(GroupResponse::EndTransaction(()))) => {
                    return transactions::acknowledge_marker(id, &mut self.context(now, out));
                }
                Some(response) => response,
                None => {
                    let group = Group::new(name.clone());
                    self.bytes += group.bytes;
                    self.tenant_loads
                        .entry(name.tenant)
                        .or_default()
                        .add_group(group.bytes);
                    self.groups.insert(name.clone(), group);
                    return self.dispatch(id, &name, request.action, metadata, now, out);
                }
            };
            return self.context(now, out).reply(id, response);
        }
        self.dispatch(id, &name, request.action, metadata, now, out);
    }

    /// Reports that an append was committed, or has failed.
    ///
    /// Successes must be reported in token order. `Err` must mean either that the records will
    /// never be in the log, or that this replica has permanently lost leadership, in which case
    /// [`Coordinator::resign`] must follow.
    ///
    /// # Panics
    /// If the append was already reported, was never requested, or is reported out of order.
    pub fn complete_append(
        &mut self,
        token: AppendToken,
        result: Result<(), Rejection>,
        now: Now,
        out: &mut GroupEffects,
    ) {
        if self.status != Status::Serving {
            return;
        }
        let append = self.outstanding.take_append(token, result.is_ok());
        let result = result.map_err(append_rejection);
        match append.change {
            Change::Snapshot => self.snapshot.on_appended(result.is_ok(), append.bytes),
            Change::Barrier(id) => {
                let response = result.map(|()| GroupResponse::EndTransaction(()));
                self.context(now, out).reply(id, response);
            }
            Change::TopicPurged(topic) => self.complete_topic_purge(topic, result, now),
            _ => {
                if let Some(name) = append.group.clone() {
                    self.complete_group_append(&name, append, result, now, out);
                }
            }
        }
    }

    /// Runs expired timers.
    pub fn tick(&mut self, image: &Image, now: Now, out: &mut GroupEffects) {
        if self.status != Status::Serving {
            return;
        }
        for _ in 0..WAKES_PER_TICK_MAX {
            match self.wakes.first() {
                Some((at, name)) if *at <= now.monotonic => {
                    let name = name.clone();
                    self.wake_if_due(&name, image, now, out);
                }
                _ => break,
            }
        }
        if self.purge_retry_at.is_some_and(|at| at <= now.monotonic) {
            self.purge_retry_at = None;
            for topic in self.purging_topics.clone() {
                self.append_topic_tombstone(topic, now, out);
            }
        }
    }

    /// Starts the probes that groups need to find out whether their added partitions can be released. Called once a second.
    pub fn plan_probes(&mut self, image: &Image, now: Now, out: &mut GroupEffects) {
        let mut earlier = core::mem::take(&mut self.probed_groups);
        let later = self.next_probed.take().map(|next| earlier.split_off(&next));
        let mut visits = 0;
        for name in later.into_iter().flatten().chain(earlier) {
            let mut is_waiting = true;
            if visits < PROBE_VISITS_MAX {
                is_waiting = false;
                self.with_probes(&name, now, out, |group, _| {
                    visits += group.grown_partitions(image);
                    is_waiting = group.plan_probes(image, now.monotonic);
                });
            } else if self.next_probed.is_none() {
                self.next_probed = Some(name.clone());
            }
            if is_waiting {
                self.probed_groups.insert(name);
            }
        }
    }

    /// The probes to send. The result of each must be passed to [`Coordinator::complete_probe`].
    pub fn take_probes(&mut self) -> Vec<Probe> {
        core::mem::take(&mut self.probes)
    }

    /// Reports the response to a probe, or its failure.
    pub fn complete_probe(
        &mut self,
        probe: &Probe,
        result: Result<ProbeResponse, Rejection>,
        image: &Image,
        now: Now,
        out: &mut GroupEffects,
    ) {
        if self.status == Status::Serving {
            self.with_probes(&probe.group, now, out, |group, ctx| {
                group.on_probe(probe, result, image, ctx);
            });
        }
    }

    /// Like [`Self::with_group`], for a change after which the group may have probes to send.
    fn with_probes(
        &mut self,
        name: &GroupId,
        now: Now,
        out: &mut GroupEffects,
        change: impl FnOnce(&mut Group, &mut Context<'_>),
    ) {
        let mut probes = Vec::new();
        self.with_group(name, now, out, |group, ctx| {
            change(group, ctx);
            // The starts that one round has found share an append.
            if !group.progress.is_probing() {
                group.store_starts(ctx);
            }
            probes = group.next_probes(ctx);
        });
        self.probes.append(&mut probes);
    }

    /// When [`Coordinator::tick`] is due next.
    pub fn next_wake(&self) -> Option<Monotonic> {
        if self.status != Status::Serving {
            return None;
        }
        let groups = self.wakes.first().map(|(at, _)| *at);
        [groups, self.purge_retry_at].into_iter().flatten().min()
    }

    /// Cancels a request so that it receives no response. The operation may still take effect.
    /// Returns whether the request was pending.
    pub fn cancel(&mut self, id: RequestId, now: Now) -> bool {
        let Some(group_name) = self.outstanding.cancel(id) else {
            return false;
        };
        if let Some(name) = group_name {
            self.with_group(&name, now, &mut Vec::new(), |group, ctx| {
                group.cancel_request(id, ctx.now)
            });
        }
        true
    }

    /// Stops serving because this replica lost leadership of the partition. Pending requests fail
    /// with [`Rejection::NotCoordinator`].
    pub fn resign(&mut self, out: &mut GroupEffects) {
        self.status = Status::Resigned;
        self.outstanding.reject_all(Rejection::NotCoordinator, out);
        self.groups.clear();
        self.tenant_loads.clear();
        self.unused = Unused::default();
        self.wakes.clear();
        self.bytes = 0;
    }

    /// Removes the offsets of a deleted topic. The coordinator rejects commits to the topic until
    /// the removal completes; after that, the caller must reject them.
    pub fn purge_topic(&mut self, topic: TopicId, now: Now, out: &mut GroupEffects) {
        if self.status != Status::Serving || self.purging_topics.contains(&topic) {
            return;
        }
        let is_user =
            |group: &Group| group.has_topic(topic) || group.subscriptions.get(topic).is_some();
        if self.groups.values().any(is_user) || self.outstanding.has_commits() {
            self.purging_topics.insert(topic);
            self.append_topic_tombstone(topic, now, out);
        }
    }

    /// Lets the share groups of deleted tenants expire.
    pub fn release_deleted_tenants(&mut self, is_deleted: impl Fn(TenantId) -> bool, now: Now) {
        let tenants = self
            .tenant_loads
            .keys()
            .filter(|tenant| is_deleted(**tenant));
        let groups = tenants.flat_map(|tenant| {
            let ids = self
                .groups
                .range(GroupId::new(*tenant, "")..)
                .map(|(id, _)| id.clone());
            ids.take_while(move |id| id.tenant == *tenant)
        });
        for name in groups.collect::<Vec<_>>() {
            self.with_group(&name, now, &mut Vec::new(), |group, _| {
                if let Some(incremental) = &mut group.incremental {
                    incremental.is_tenant_deleted = true;
                    group.next_review = now.monotonic;
                    group.wake_by(now.monotonic);
                }
            });
        }
    }

    /// The topics with offsets or a subscription in any group. Used after loading to find deleted topics
    /// for [`Coordinator::purge_topic`].
    pub fn topics(&self) -> BTreeSet<TopicId> {
        let topics = self.groups.values().flat_map(|group| {
            let pending = group.pending_offsets.stored.keys();
            group.topics().chain(pending.map(|key| key.partition.topic))
        });
        topics.collect()
    }

    /// The sizes that determine whether a snapshot is due.
    pub fn state_size(&self) -> StateSize {
        StateSize {
            // The memory of the groups is a poor estimate, because the key of every offset repeats its group.
            live_bytes: self.snapshot.complete_bytes(),
            growth_bytes_min: self.settings.snapshot_interval_bytes,
        }
    }

    /// Requests the append of one part of a snapshot.
    pub fn write_snapshot(&mut self, part: Part, now: Now, out: &mut GroupEffects) -> Progress {
        if self.status != Status::Serving {
            return Progress::Failed;
        }
        let mut ctx = Context {
            settings: &self.settings,
            config: &self.config,
            outstanding: &mut self.outstanding,
            clock: &self.clock,
            purging_topics: &self.purging_topics,
            other_bytes: self.other_load.bytes + self.bytes,
            now,
            out,
        };
        self.snapshot.write(part, &self.groups, &mut ctx)
    }

    /// The number of groups and their estimated memory in bytes.
    pub fn size(&self) -> (usize, usize) {
        (self.groups.len(), self.bytes)
    }

    /// The number of groups that count toward the quota of each tenant.
    pub fn groups_by_tenant(&self) -> impl Iterator<Item = (TenantId, usize)> {
        self.tenant_loads
            .iter()
            .map(|(id, load)| (*id, load.groups - self.unused.count(*id)))
    }

    /// Whether handling `request` would add a group to the quota of its tenant.
    pub fn adds_to_quota(&self, request: &GroupRequest) -> bool {
        self.may_create_group(request) && self.standing_of(request) != Some(Standing::InUse)
    }

    /// Whether `request` would fail because the core has reached its group limit.
    pub fn lacks_room_for(&self, request: &GroupRequest) -> bool {
        self.is_full()
            && self.may_create_group(request)
            && matches!(
                self.standing_of(request),
                None | Some(Standing::Evicted { .. })
            )
    }

    fn may_create_group(&self, request: &GroupRequest) -> bool {
        self.is_serving()
            && !request.action.is_listing()
            && self.missing_group_response(&request.action).is_none()
    }

    fn standing_of(&self, request: &GroupRequest) -> Option<Standing> {
        let group = self
            .groups
            .get(&GroupId::new(request.tenant(), &request.group))?;
        Some(group.standing)
    }

    /// The number of pending requests.
    pub fn requests_waiting(&self) -> usize {
        self.outstanding.requests_waiting()
    }

    /// Whether the coordinator is serving requests.
    pub fn is_serving(&self) -> bool {
        self.status == Status::Serving
    }

    /// Whether the core has reached its group limit.
    fn is_full(&self) -> bool {
        (self.other_load.groups + self.load().groups).saturating_sub(self.discount.groups)
            >= self.config.groups_per_core_max
    }

    /// Performs the checks that do not depend on the group's state.
    fn admit(&self, request: &GroupRequest) -> Result<(), Rejection> {
        match self.status {
            Status::Loading => return Err(Rejection::CoordinatorLoading),
            Status::Resigned => return Err(Rejection::NotCoordinator),
            Status::Serving => {}
        }
        // A transaction cannot end without its marker, and the limit on appends bounds those that wait.
        if matches!(request.action, GroupAction::EndTransaction(_)) {
            return Ok(());
        }
        let is_listing = request.action.is_listing();
        if !is_listing && (request.group.is_empty() || request.group.len() > NAME_BYTES_MAX) {
            return Err(Rejection::InvalidGroupId);
        }
        let waiting = self.other_load.requests + self.outstanding.requests_waiting();
        if waiting.saturating_sub(self.discount.requests) >= self.settings.requests_waiting_max {
            return Err(Rejection::CoordinatorUnavailable);
        }
        match &request.action {
            GroupAction::Join(join) | GroupAction::JoinIncrementally(join) => {
                join::validate_join(join, &self.settings)
            }
            GroupAction::MemberHeartbeat(heartbeat) => incremental::validate_heartbeat(heartbeat),
            _ => Ok(()),
        }
    }

    /// The response to `action`, if it applies to the coordinator instead of one group.
    fn respond_for_all(
        &mut self,
        tenant: TenantId,
        action: &GroupAction,
        image: &Image,
        now: Now,
        out: &mut GroupEffects,
    ) -> Option<GroupResponse> {
        match action {
            GroupAction::FindPositions(partitions) => {
                let (groups, ctx) = self.groups_and_context(now, out);
                let lowest = holds::find_lowest(groups.values(), partitions, image, &ctx);
                Some(GroupResponse::FindPositions(lowest))
            }
            GroupAction::ReportDeleted(deleted) => {
                self.record_losses(deleted, image, now, out);
                Some(GroupResponse::ReportDeleted(()))
            }
            GroupAction::ListAfter(after) => Some(self.list(tenant, after, LISTED_BYTES_MAX)),
            GroupAction::ListAll => {
                let all = self.groups.keys().map(|id| (id.tenant, (*id.name).into()));
                Some(GroupResponse::ListAll(all.collect()))
            }
            _ => None,
        }
    }

    fn record_losses(
        &mut self,
        deleted: &[DeletedRecords],
        image: &Image,
        now: Now,
        out: &mut GroupEffects,
    ) {
        let (groups, ctx) = self.groups_and_context(now, out);
        let losers = groups
            .values()
            .filter(|group| !group.find_losses(deleted, image, &ctx).is_empty());
        let names = Vec::from_iter(losers.map(|group| group.id.clone()));
        for name in names {
            self.with_group(&name, now, out, |group, ctx| {
                for (records, position) in group.find_losses(deleted, image, ctx) {
                    group.record_loss(records, position, ctx);
                }
                group.store_subscriptions(image, ctx);
            });
        }
    }

    /// Lists the tenant's groups that follow `after`, until they have reached `bytes_max`.
    fn list(&self, tenant: TenantId, after: &str, bytes_max: usize) -> GroupResponse {
        let start = Bound::Excluded(GroupId::new(tenant, after));
        let mut listed = Vec::new();
        let mut bytes = 0;
        for (id, group) in self.groups.range((start, Bound::Unbounded)) {
            if id.tenant != tenant || bytes >= bytes_max {
                break;
            }
            let listing = group.list();
            bytes += size_of_val(&listing) + listing.group.len() + listing.protocol_type.len();
            bytes += listing.topics.as_deref().map_or(0, size_of_val);
            listed.push(listing);
        }
        GroupResponse::ListAfter(listed)
    }

    /// The response for a group that does not exist, or `None` if the action creates the group.
    fn missing_group_response(
        &self,
        action: &GroupAction,
    ) -> Option<Result<GroupResponse, Rejection>> {
        Some(match action {
            GroupAction::ClaimShareGroup => return None,
            GroupAction::MemberHeartbeat(heartbeat)
                if heartbeat.member_epoch == MemberHeartbeat::JOIN =>
            {
                return None;
            }
            GroupAction::Join(join) | GroupAction::JoinIncrementally(join)
                if join.member_id.is_empty() =>
            {
                return None;
            }
            GroupAction::Commit(commit) if commit.is_standalone() => return None,
            GroupAction::CommitInTransaction(request) if request.commit.is_standalone() => {
                return None;
            }
            GroupAction::EndTransaction(_) => Ok(GroupResponse::EndTransaction(())),
            GroupAction::Join(_)
            | GroupAction::JoinIncrementally(_)
            | GroupAction::MemberHeartbeat(_)
            | GroupAction::Sync(_)
            | GroupAction::Heartbeat(_) => Err(Rejection::UnknownMember),
            GroupAction::Commit(_) | GroupAction::CommitInTransaction(_) => {
                Err(Rejection::IllegalGeneration(None))
            }
            GroupAction::Leave(leaving) => {
                Ok(GroupResponse::Leave(vec![
                    Err(Rejection::UnknownMember);
                    leaving.len()
                ]))
            }
            GroupAction::FetchOffsets(_) => Ok(GroupResponse::FetchOffsets(Vec::new())),
            GroupAction::DescribeGroup => Ok(GroupResponse::DescribeGroup(describe::dead_group())),
            GroupAction::DescribeProgress => {
                Ok(GroupResponse::DescribeProgress(GroupProgress::default()))
            }
            GroupAction::ListAfter(_)
            | GroupAction::ListAll
            | GroupAction::FindPositions(_)
            | GroupAction::ReportDeleted(_) => {
                unreachable!("a listing has no group")
            }
            GroupAction::DeleteGroup | GroupAction::DeleteOffsets(..) => {
                Err(Rejection::GroupIdNotFound)
            }
        })
    }

    /// Dispatches an action to its group.
    fn dispatch(
        &mut self,
        id: RequestId,
        name: &GroupId,
        action: GroupAction,
        metadata: GroupMetadata<'_>,
        now: Now,
        out: &mut GroupEffects,
    ) {
        self.probed_groups.insert(name.clone());
        self.with_probes(name, now, out, |group, ctx| {
            group.follow_members(metadata.image, ctx);
            // The log must lose the starts before it records a new member.
            if group.phase == Phase::Empty {
                group.forget_starts_if_empty();
                group.store_starts(ctx);
            }
            if let Some(mut action) = group.dispatch_incremental(id, action, metadata, ctx) {
                group.enforce_draining(&mut action, metadata.image, ctx);
                Self::dispatch_common(id, action, group, metadata, ctx);
            }
            group.follow_members(metadata.image, ctx);
            group.store_subscriptions(metadata.image, ctx);
        });
    }

    /// Handles offsets and administration for all groups, and membership for classic groups.
    fn dispatch_common(
        id: RequestId,
        action: GroupAction,
        group: &mut Group,
        metadata: GroupMetadata<'_>,
        ctx: &mut Context<'_>,
    ) {
        match action {
            GroupAction::Join(join) | GroupAction::JoinIncrementally(join) => {
                group.join(id, join, ctx)
            }
            GroupAction::Sync(sync) => group.sync(id, sync, ctx),
            GroupAction::Heartbeat(fence) => {
                let result = group
                    .heartbeat(&fence, ctx)
                    .map(|()| GroupResponse::Heartbeat(()));
                ctx.reply(id, result);
            }
            GroupAction::Leave(leaving) => {
                let left = group.leave(leaving, ctx);
                ctx.reply(id, Ok(GroupResponse::Leave(left)));
            }
            GroupAction::Commit(commit) => group.commit(id, commit, metadata.image, ctx),
            GroupAction::FetchOffsets(request) => {
                let response = group.fetch_offsets(&request, metadata.image);
                if let (Ok(_), Some(requested)) = (&response, &request.partitions) {
                    group.expect_starts(requested, metadata.image, ctx);
                    // Tools that only show offsets do not wait for transactions.
                    if request.requires_stable {
                        group.note_standalone_use(ctx);
                    }
                }
                ctx.reply(id, response)
            }
            GroupAction::DescribeProgress => {
                let progress = group.describe_progress(metadata.image, ctx);
                ctx.reply(id, Ok(GroupResponse::DescribeProgress(progress)));
            }
            GroupAction::DescribeGroup => {
                let mut description = group.describe();
                description.standalone_idle_ms = group.standalone_idle_ms(ctx);
                ctx.reply(id, Ok(GroupResponse::DescribeGroup(description)));
            }
            GroupAction::ListAfter(_)
            | GroupAction::ListAll
            | GroupAction::FindPositions(_)
            | GroupAction::ReportDeleted(_) => {
                unreachable!("a listing has no group")
            }
            // The group could not be converted to the consumer protocol.
            GroupAction::MemberHeartbeat(heartbeat) if heartbeat.group_type != GroupType::Share => {
                ctx.reject(id, Rejection::WrongGroupType(None))
            }
            GroupAction::ClaimShareGroup | GroupAction::MemberHeartbeat(_) => {
                ctx.reject(id, Rejection::WrongGroupType(Some(GroupKind::Consumer)))
            }
            GroupAction::CommitInTransaction(commit) => {
                group.commit_in_transaction(id, *commit, metadata.image, ctx)
            }
            GroupAction::EndTransaction(marker) => group.end_transaction(id, marker, ctx),
            GroupAction::DeleteGroup => group.delete(Some(id), ctx),
            GroupAction::DeleteOffsets(partitions, generation) => {
                group.delete_offsets(id, generation, partitions, metadata.image, ctx);
            }
        }
    }

    /// Applies the result of an append to its group.
    fn complete_group_append(
        &mut self,
        name: &GroupId,
        append: PendingAppend,
        result: Result<(), Rejection>,
        now: Now,
        out: &mut GroupEffects,
    ) {
        if let (Change::Deletion(id), Ok(())) = (&append.change, result) {
            self.remove_group(name);
            if let Some(id) = *id {
                self.context(now, out)
                    .reply(id, Ok(GroupResponse::DeleteGroup(())));
            }
        } else if self.groups.contains_key(name) {
            self.with_group(name, now, out, |group, ctx| {
                group.complete_append(append, result, ctx)
            });
        } else if let Change::Offsets { id, .. }
        | Change::Transaction { id, .. }
        | Change::OffsetsRemoved { id: Some(id), .. } = append.change
        {
            // The append failed, and the failure was reported after a later deletion of the group.
            self.context(now, out).reject(
                id,
                result.err().unwrap_or(Rejection::CoordinatorUnavailable),
            );
        }
    }

    /// Runs `change` on the group if it exists, then updates its timer and the memory accounting.
    fn with_group(
        &mut self,
        name: &GroupId,
        now: Now,
        out: &mut GroupEffects,
        change: impl FnOnce(&mut Group, &mut Context<'_>),
    ) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        let previous_bytes = group.bytes;
        let other_groups_bytes = self.bytes - previous_bytes;
        let mut ctx = Context {
            settings: &self.settings,
            config: &self.config,
            outstanding: &mut self.outstanding,
            clock: &self.clock,
            purging_topics: &self.purging_topics,
            other_bytes: (self.other_load.bytes + other_groups_bytes)
                .saturating_sub(self.discount.bytes),
            now,
            out,
        };
        let previous_standing = group.standing;
        change(group, &mut ctx);
        if group.phase != Phase::Empty || !group.pending_members.is_empty() {
            group.standing = Standing::InUse;
        }
        self.unused.update(name, previous_standing, group.standing);
        if group.scheduled_wake.is_none() && group.requested_wake.is_none() {
            group.update_next_wake(&ctx);
        }
        self.bytes = other_groups_bytes + group.bytes;
        if let Some(load) = self.tenant_loads.get_mut(&name.tenant) {
            load.bytes = load.bytes - previous_bytes + group.bytes;
        }
        if group.is_removable() {
            return self.remove_group(name);
        }
        let is_earlier = match (group.requested_wake, group.scheduled_wake) {
            (Some(requested), Some(scheduled)) => requested < scheduled,
            (requested, _) => requested.is_some(),
        };
        if is_earlier {
            if let Some(scheduled) = group.scheduled_wake {
                self.wakes.remove(&(scheduled, name.clone()));
            }
            group.scheduled_wake = group.requested_wake;
            if let Some(requested) = group.requested_wake {
                self.wakes.insert((requested, name.clone()));
            }
        }
    }

    fn remove_group(&mut self, name: &GroupId) {
        if let Some(group) = self.groups.remove(name) {
            if let Some(mut load) = self.tenant_loads.remove(&name.tenant)
                && load.groups > 1
            {
                load.groups -= 1;
                load.bytes -= group.bytes;
                self.tenant_loads.insert(name.tenant, load);
            }
            self.bytes -= group.bytes;
            self.unused.update(name, group.standing, Standing::InUse);
            self.probed_groups.remove(name);
            if let Some(scheduled) = group.scheduled_wake {
                self.wakes.remove(&(scheduled, name.clone()));
            }
        }
    }

    /// Runs a group's timer if it has expired.
    fn wake_if_due(&mut self, name: &GroupId, image: &Image, now: Now, out: &mut GroupEffects) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        if let Some(scheduled) = group
            .scheduled_wake
            .take_if(|scheduled| *scheduled <= now.monotonic)
        {
            self.wakes.remove(&(scheduled, name.clone()));
            self.with_probes(name, now, out, |group, ctx| group.wake(image, ctx));
        }
    }

    /// The context for an operation that is not specific to one group.
    fn context<'a>(&'a mut self, now: Now, out: &'a mut GroupEffects) -> Context<'a> {
        self.groups_and_context(now, out).1
    }

    fn groups_and_context<'a>(
        &'a mut self,
        now: Now,
        out: &'a mut GroupEffects,
    ) -> (&'a BTreeMap<GroupId, Group>, Context<'a>) {
        let ctx = Context {
            settings: &self.settings,
            config: &self.config,
            outstanding: &mut self.outstanding,
            clock: &self.clock,
            purging_topics: &self.purging_topics,
            other_bytes: self.other_load.bytes + self.bytes,
            now,
            out,
        };
        (&self.groups, ctx)
    }

    fn append_topic_tombstone(&mut self, topic: TopicId, now: Now, out: &mut GroupEffects) {
        let records = vec![Key::Topic(topic).without_value()];
        let change = Change::TopicPurged(topic);
        if self
            .context(now, out)
            .append(None, records, None, change)
            .is_err()
        {
            self.purge_retry_at = Some(now.monotonic.plus_ms(RETRY_MS));
        }
    }

    fn complete_topic_purge(&mut self, topic: TopicId, result: Result<(), Rejection>, now: Now) {
        if result.is_err() {
            self.purge_retry_at = Some(now.monotonic.plus_ms(RETRY_MS));
            return;
        }
        self.purging_topics.remove(&topic);
        let names: Vec<GroupId> = self.groups.keys().cloned().collect();
        for name in names {
            self.with_group(&name, now, &mut Vec::new(), |group, _| {
                group.purge_topic(topic)
            });
        }
    }

    /// Panics if an invariant of the coordinator or one of its groups is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.outstanding.check_invariants(checker);
        let mut total = GroupLoad::default();
        let mut scheduled = 0;
        let mut in_use = 0;
        for group in checker.walk(self.groups.values()) {
            group.check_invariants(checker);
            total.add_group(group.bytes);
            in_use += usize::from(group.standing == Standing::InUse);
            scheduled += usize::from(group.scheduled_wake.is_some());
        }
        if self.status == Status::Loading {
            return;
        }
        invariant_eq!(6, self.bytes, total.bytes);
        invariant_eq!(
            6,
            self.tenant_loads.values().copied().sum::<GroupLoad>(),
            total
        );
        let counted = self.groups_by_tenant().map(|(_, groups)| groups);
        invariant_eq!(6, counted.sum::<usize>(), in_use);
        invariant_eq!(6, self.wakes.len(), scheduled);
        for (at, name) in &self.wakes {
            invariant_eq!(
                6,
                self.groups.get(name).and_then(|group| group.scheduled_wake),
                Some(*at)
            );
        }
    }
}

/// Maps an append failure to the error for the client. Kafka clients retry both errors in every
/// group API.
pub(crate) fn append_rejection(rejection: Rejection) -> Rejection {
    match rejection {
        Rejection::NotLeader | Rejection::StorageError => Rejection::NotCoordinator,
        _ => Rejection::CoordinatorUnavailable,
    }
}
