//! Group membership of the async consumer.
//!
//! Invariant: canceling a future loses neither a coordinator response nor an assignment.

use std::collections::BTreeMap;
use std::io;
use std::mem::discriminant;

use corelog_wire::consumer_protocol::{Assignment, assigned_partitions};
use corelog_wire::{
    ApiKey, ErrorCode, FindCoordinatorRequest, JoinGroupRequest, OffsetCommitRequest,
    OffsetFetchResponse, Request, Uuid,
};

use super::coordinator::{CallResult, CoordinatorConnection, MembershipResponse};
use super::{Consumer, added_partition_start};
use crate::core::{
    ConsumerCore, FetchError, GroupAction, GroupError, GroupMember, GroupProtocol, GroupSettings,
    Metadata, PartitionKey, StartAt,
};
use crate::transport::client::LOOKUP_TIMEOUT_MS;
use crate::transport::error::ClientError;
use crate::transport::randomness::random;
use crate::transport::runtime::Runtime;

/// Maximum time spent leaving a group. The application may be stopping because the cluster is down,
/// and the session timeout removes the member anyway.
const LEAVE_TIMEOUT_MS_MAX: u64 = 5_000;
/// How often a streaming read checks whether a heartbeat is due.
const HEARTBEAT_CHECK_INTERVAL_MS: u64 = 100;
/// Stands in for the coordinator's address in errors when the address is unknown.
const COORDINATOR: &str = "the group coordinator";
/// The first version of OffsetFetch that can wait for transactions (KIP-447).
const STABLE_OFFSET_FETCH_VERSION: i16 = 7;

/// Offsets to commit in a transaction, and the group member that fences them (KIP-447).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffsets {
    /// The group id.
    pub group: String,
    /// The member id and the generation, or `None` for a consumer with manual assignment.
    pub member: Option<(String, i32)>,
    /// The topic, the partition and the next offset to consume.
    pub offsets: Vec<(String, i32, i64)>,
}

/// What a member remembers of a subscribed topic.
#[derive(Debug)]
struct KnownTopic {
    id: Uuid,
    /// The number of partitions at the member's first assignment. Zero for a topic that was created later.
    initial_partitions: u32,
}

#[derive(Debug)]
pub(super) struct Membership<R: Runtime> {
    pub member: GroupMember,
    settings: GroupSettings,
    coordinator: CoordinatorConnection<R>,
    /// The start position of partitions without a committed offset.
    start: StartAt,
    topics: BTreeMap<String, KnownTopic>,
    /// Whether the member has been part of any generation.
    has_joined: bool,
    /// An assignment whose committed offsets have not been fetched yet.
    pending_assignment: Option<Assignment>,
    /// The assignment of the last generation.
    assignment: Option<Assignment>,
    /// Whether a transaction has pending offsets for `pending_assignment`.
    is_unstable: bool,
    /// The offsets to which `start` was first resolved. [`Consumer::rewind`] returns to them.
    initial_offsets: BTreeMap<PartitionKey, i64>,
    /// Where those partitions resume if they still have no committed offset.
    resume_offsets: BTreeMap<PartitionKey, i64>,
    /// The generation of the first delivery since [`Consumer::take_offsets`] or [`Consumer::rewind`].
    delivery_generation: Option<i32>,
    /// Whether the consumer protocol has revoked a partition since that delivery.
    is_delivery_revoked: bool,
}

impl<R: Runtime> Membership<R> {
    /// Passes a response to the member. A SyncGroup response revokes the previous assignment.
    fn apply(
        &mut self,
        response: MembershipResponse,
        consumer: &mut ConsumerCore,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        match response {
            MembershipResponse::Join(response) => self.member.on_join(response, now_ms),
            MembershipResponse::Heartbeat(response) => {
                self.member.on_heartbeat(response.error_code, now_ms)
            }
            MembershipResponse::ConsumerHeartbeat(response) => {
                self.member.on_consumer_heartbeat(&response, now_ms)
            }
            MembershipResponse::Sync(response) => {
                self.member.on_sync(response, now_ms)?;
                self.pending_assignment = self.member.take_assignment();
                self.assignment.clone_from(&self.pending_assignment);
                self.save_start_offsets(consumer);
                consumer.unassign_all();
                Ok(())
            }
        }
    }

    /// Queues the partitions that the consumer protocol has added for the lookup of their offsets.
    fn add_partitions(&mut self) {
        let Some(added) = self.member.take_assignment() else {
            return;
        };
        for assignment in [&mut self.assignment, &mut self.pending_assignment] {
            let assignment = assignment.get_or_insert_default();
            for (topic, partitions) in &added {
                assignment
                    .entry(topic.clone())
                    .or_default()
                    .extend(partitions);
            }
        }
    }

    /// Resolving [`StartAt::Latest`] a second time would skip records.
    fn save_start_offsets(&mut self, consumer: &ConsumerCore) {
        if self.start == StartAt::Earliest {
            return;
        }
        for (partition, offset) in consumer.initial_offsets() {
            self.initial_offsets.entry(partition).or_insert(offset);
        }
        for (topic, partition, position) in consumer.positions() {
            let key = PartitionKey::new(topic, partition);
            if self.initial_offsets.contains_key(&key) {
                self.resume_offsets.insert(key, position);
            }
        }
    }

    fn remove_partitions(&mut self, removed: &Assignment, consumer: &mut ConsumerCore) {
        self.save_start_offsets(consumer);
        for (topic, partition) in assigned_partitions(removed) {
            consumer.unassign(topic, partition);
            self.is_delivery_revoked |= self.delivery_generation.is_some();
        }
        for assignment in self
            .assignment
            .iter_mut()
            .chain(&mut self.pending_assignment)
        {
            assignment.retain(|topic, partitions| {
                partitions.retain(|partition| !contains(removed, topic, *partition));
                !partitions.is_empty()
            });
        }
    }

    fn record_initial_partitions(&mut self, metadata: &Metadata) {
        for topic in &self.settings.topics {
            // A topic that is listed without partitions has a transient error, and its size is unknown.
            let count = match metadata.topic(topic) {
                Some(_) => metadata.partition_count(topic).map(u32::from),
                None => Some(0),
            };
            let Some(initial_partitions) = count else {
                continue;
            };
            let id = topic_id(metadata, topic);
            let known = self.topics.entry(topic.clone()).or_insert(KnownTopic {
                id: id.unwrap_or(Uuid::ZERO),
                initial_partitions,
            });
            if let Some(id) = id.filter(|id| *id != known.id) {
                *known = KnownTopic {
                    id,
                    initial_partitions: 0,
                };
                for offsets in [&mut self.initial_offsets, &mut self.resume_offsets] {
                    offsets.retain(|key, _| key.topic.as_str() != topic);
                }
            }
        }
    }

    /// Where a partition without a committed offset starts.
    fn default_start(&self, topic: &str, partition: i32) -> StartAt {
        if let Some(offset) = self
            .resume_offsets
            .get(&PartitionKey::new(topic, partition))
        {
            return StartAt::Offset(*offset);
        }
        match self.topics.get(topic) {
            Some(known) if i64::from(partition) >= i64::from(known.initial_partitions) => {
                added_partition_start(self.start)
            }
            _ => self.start,
        }
    }

    pub fn on_delivery(&mut self) {
        let generation = self.member.generation();
        self.delivery_generation.get_or_insert(generation);
    }

    pub fn stall_reason(&self) -> Option<&'static str> {
        (self.is_unstable && self.pending_assignment.is_some()).then_some(
            "waiting for a transaction that commits offsets of the group, or for a partition without a leader; see `corelog transaction list`",
        )
    }

    /// Whether a JoinGroup request is in flight.
    pub fn is_joining(&self) -> bool {
        self.coordinator.is_joining()
    }

    /// Whether the member is stable and has applied its assignment.
    pub fn is_consuming(&self) -> bool {
        self.member.is_settled()
            && self.pending_assignment.is_none()
            && !self.coordinator.is_awaiting(ApiKey::ConsumerGroupHeartbeat)
    }
}

/// Work that involves the group's coordinator. It is started through [`Runtime`], which boxes its future.
#[derive(Debug)]
pub enum GroupTask {
    /// Performs the due group actions.
    Drive { deadline_ms: u64 },
    /// Commits offsets, if there are any.
    Commit(Option<OffsetCommitRequest>),
    /// Sends a heartbeat if one is due.
    Heartbeat,
    /// Leaves the group.
    Leave,
}

impl<R: Runtime> Consumer<R> {
    pub(crate) async fn run_group_task(&mut self, task: GroupTask) -> Result<(), ClientError> {
        match task {
            GroupTask::Drive { deadline_ms } => self.drive_group(deadline_ms).await,
            GroupTask::Commit(request) => self.send_commit(request).await,
            GroupTask::Heartbeat => self.send_due_heartbeat().await,
            GroupTask::Leave => self.send_leave().await,
        }
    }

    /// Joins a group, which assigns partitions to this consumer. Partitions without a committed
    /// offset are consumed from `start`. Partitions added while the consumer is a member are
    /// consumed from the earliest offset, or from `start` if it is a timestamp.
    /// Any earlier assignment ends.
    pub fn join(&mut self, settings: GroupSettings, start: StartAt) {
        self.whole_topics.clear();
        self.core.unassign_all();
        self.membership = Some(Membership {
            member: GroupMember::new(settings.clone(), random()),
            settings,
            coordinator: CoordinatorConnection::new(),
            start,
            topics: BTreeMap::new(),
            has_joined: false,
            pending_assignment: None,
            assignment: None,
            is_unstable: false,
            initial_offsets: BTreeMap::new(),
            resume_offsets: BTreeMap::new(),
            delivery_generation: None,
            is_delivery_revoked: false,
        });
    }

    /// Commits the current positions. Does nothing outside a group. If the coordinator moves,
    /// retries until the request timeout.
    ///
    /// # Errors
    /// [`ClientError::Group`] if the generation is stale or the coordinator rejects the commit, or
    /// a connection error. Records since the last commit may then be redelivered.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let request = self.commit_request(self.valid_positions())?;
        R::run_group_task(self, GroupTask::Commit(request)).await
    }

    /// Commits the current positions, but with `next_offset` for the given partition. Use this
    /// after processing only part of a batch.
    ///
    /// # Errors
    /// [`FetchError::NotAssigned`], or any error from [`Consumer::commit`].
    pub async fn commit_at(
        &mut self,
        topic: &str,
        partition: i32,
        next_offset: i64,
    ) -> Result<(), ClientError> {
        let is_target = |name: &str, index| name == topic && index == partition;
        if !(self.core.positions()).any(|(name, index, _)| is_target(name, index)) {
            let topic = topic.into();
            return Err(FetchError::NotAssigned { topic, partition }.into());
        }
        let positions = self.valid_positions().map(|(name, index, position)| {
            if is_target(name, index) {
                (name, index, next_offset)
            } else {
                (name, index, position)
            }
        });
        let request = self.commit_request(positions)?;
        R::run_group_task(self, GroupTask::Commit(request)).await
    }

    /// Returns the current positions for [`Transaction::send_offsets`](crate::transport::Transaction::send_offsets).
    ///
    /// # Errors
    /// [`GroupError::StaleGeneration`] if the consumer is not a member, or if the group has rebalanced since
    /// a record was delivered after the previous call. The positions no longer cover that record, so abort
    /// the transaction and call [`Consumer::rewind`].
    pub fn take_offsets(&mut self) -> Result<GroupOffsets, GroupError> {
        let request = self.commit_request(self.valid_positions())?;
        let stale = |group: &str| GroupError::StaleGeneration {
            group: group.to_owned(),
            code: ErrorCode::ILLEGAL_GENERATION,
            generation: None,
        };
        let membership = self.membership.as_mut().ok_or_else(|| stale("(none)"))?;
        let group = membership.settings.group.clone();
        let member = request.map(|request| {
            (
                request.member_id.to_string(),
                request.generation_id_or_member_epoch,
            )
        });
        let generation = member.as_ref().map(|(_, generation)| *generation);
        let is_stale = match membership.settings.protocol {
            GroupProtocol::Classic => (membership.delivery_generation)
                .is_some_and(|delivered| Some(delivered) != generation),
            // The epoch changes only after a revocation, and also changes when partitions are added.
            GroupProtocol::Consumer => membership.is_delivery_revoked,
        };
        if is_stale {
            return Err(stale(&group));
        }
        membership.delivery_generation = None;
        let positions = self.valid_positions();
        let offsets = positions.map(|(topic, partition, next)| (topic.to_owned(), partition, next));
        Ok(GroupOffsets {
            group,
            member,
            offsets: offsets.collect(),
        })
    }

    /// Returns to the group's committed offsets, so that the records of an aborted transaction are
    /// delivered again. [`Consumer::next`] first waits for transactions that have pending offsets. As after
    /// a rebalance, no partition stays paused. Does nothing outside a group.
    pub fn rewind(&mut self) {
        if let Some(membership) = &mut self.membership {
            membership.save_start_offsets(&self.core);
            (membership.resume_offsets).clone_from(&membership.initial_offsets);
            (membership.pending_assignment).clone_from(&membership.assignment);
            membership.is_delivery_revoked = false;
            membership.delivery_generation = None;
            self.core.unassign_all();
        }
    }

    async fn send_commit(
        &mut self,
        request: Option<OffsetCommitRequest>,
    ) -> Result<(), ClientError> {
        let Some(mut request) = request else {
            return Ok(());
        };
        let timeout_ms = self.client.settings.request_timeout_ms;
        let result = self
            .call_with_retry(&request, GroupMember::on_commit, timeout_ms)
            .await;
        if !result.as_ref().is_err_and(is_stale_epoch) {
            return result;
        }
        // A heartbeat has advanced the epoch. Unless the member is fenced, it still owns the same partitions.
        R::run_group_task(self, GroupTask::Heartbeat).await?;
        match self
            .membership
            .as_ref()
            .map(|membership| membership.member.generation())
        {
            Some(epoch @ 0..) => request.generation_id_or_member_epoch = epoch,
            _ => return result,
        }
        self.call_with_retry(&request, GroupMember::on_commit, timeout_ms)
            .await
    }

    /// The positions, without those in the deleted predecessor of a recreated topic.
    fn valid_positions(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.core.positions().filter(|&(topic, partition, _)| {
            let current = topic_id(self.client.metadata(), topic);
            let ids = current.zip(self.core.topic_id(topic, partition));
            ids.is_none_or(|(current, consumed)| current == consumed)
        })
    }

    /// Returns `None` if there is nothing to commit. The topic ids let the broker reject the positions in a
    /// topic that was recreated since the last metadata refresh.
    fn commit_request<'a>(
        &self,
        positions: impl Iterator<Item = (&'a str, i32, i64)>,
    ) -> Result<Option<OffsetCommitRequest>, GroupError> {
        let Some(membership) = &self.membership else {
            return Ok(None);
        };
        let mut request = membership.member.commit_request(positions)?;
        for topic in request.iter_mut().flat_map(|request| &mut request.topics) {
            let mut partitions = topic.partitions.iter();
            topic.topic_id = partitions
                .find_map(|partition| self.core.topic_id(&topic.name, partition.partition_index))
                .or_else(|| topic_id(self.client.metadata(), &topic.name))
                .unwrap_or(Uuid::ZERO);
        }
        Ok(request)
    }

    /// Leaves the group, so that the other members need not wait for the session timeout.
    ///
    /// # Errors
    /// A group or connection error. The member is then removed when its session expires.
    pub async fn leave(&mut self) -> Result<(), ClientError> {
        let result = R::run_group_task(self, GroupTask::Leave).await;
        if self.membership.take().is_some() {
            self.core.unassign_all();
        }
        result
    }

    async fn send_leave(&mut self) -> Result<(), ClientError> {
        let Some(membership) = &self.membership else {
            return Ok(());
        };
        let timeout_ms = LEAVE_TIMEOUT_MS_MAX.min(self.client.settings.request_timeout_ms);
        if let Some(request) = membership.member.leave_request() {
            return self
                .call_with_retry(&request, GroupMember::on_leave, timeout_ms)
                .await;
        }
        let Some(request) = membership.member.leave_heartbeat() else {
            return Ok(());
        };
        if membership
            .coordinator
            .is_awaiting(ApiKey::ConsumerGroupHeartbeat)
        {
            // This call only receives the response to the heartbeat in flight.
            self.call_with_retry(&request, |_, _, _| Ok(()), timeout_ms)
                .await?;
        }
        self.call_with_retry(&request, GroupMember::on_leave_heartbeat, timeout_ms)
            .await
    }

    /// Retries a request across coordinator changes until it gets a final response or times out.
    async fn call_with_retry<Q: Request>(
        &mut self,
        request: &Q,
        handler: ResponseHandler<Q>,
        timeout_ms: u64,
    ) -> Result<(), ClientError> {
        let deadline_ms = self.client.clock.now_ms().saturating_add(timeout_ms);
        loop {
            let error = match self.call_once(request, handler, deadline_ms).await {
                Ok(true) => return Ok(()),
                Ok(false) => ClientError::Timeout {
                    address: COORDINATOR.to_owned(),
                    operation: Q::API.name(),
                    timeout_ms,
                },
                Err(error) => error,
            };
            if !self.recover_coordinator(deadline_ms).await? {
                return Err(error);
            }
        }
    }

    /// Sends a request once and passes the response to `handler`. Returns `false` if no response
    /// arrived in time.
    async fn call_once<Q: Request>(
        &mut self,
        request: &Q,
        handler: ResponseHandler<Q>,
        deadline_ms: u64,
    ) -> Result<bool, ClientError> {
        let timeouts = (self.client.settings.request_timeout_ms, deadline_ms);
        let response = self.send_to_coordinator(request, timeouts).await?;
        let now_ms = self.client.clock.now_ms();
        let (Some(response), Some(membership)) = (response, &mut self.membership) else {
            return Ok(false);
        };
        handler(&mut membership.member, &response, now_ms)?;
        Ok(true)
    }

    /// Backs off and rediscovers the coordinator as needed. Returns whether to retry: `false` if
    /// the coordinator was available or the deadline has passed.
    async fn recover_coordinator(&mut self, deadline_ms: u64) -> Result<bool, ClientError> {
        let mut was_unavailable = false;
        while let Some(membership) = &self.membership {
            let now_ms = self.client.clock.now_ms();
            match membership.member.discovery_action(now_ms) {
                Some(_) if now_ms >= deadline_ms => return Ok(false),
                Some(GroupAction::FindCoordinator(request)) => {
                    self.find_coordinator(&request).await?;
                }
                Some(GroupAction::WaitUntil(at_ms)) => {
                    let wake = self.client.clock.instant(at_ms.min(deadline_ms));
                    R::sleep_until(wake).await;
                }
                _ => break,
            }
            was_unavailable = true;
        }
        Ok(was_unavailable)
    }

    /// Performs the due group actions. The next call resumes any action that outlasts
    /// `deadline_ms`.
    async fn drive_group(&mut self, deadline_ms: u64) -> Result<(), ClientError> {
        let mut has_acted = false;
        let mut previous = None;
        loop {
            let now_ms = self.client.clock.now_ms();
            let Some(membership) = &mut self.membership else {
                return Ok(());
            };
            membership.has_joined |= membership.member.generation() >= 0;
            let action = membership.member.next_action(now_ms)?;
            // The steps that apply an assignment run once even after the deadline. With infrequent polls, a
            // heartbeat is due at the start of each poll and would always displace them.
            let applies_assignment = matches!(
                action,
                GroupAction::NeedMetadata(_)
                    | GroupAction::Revoke { .. }
                    | GroupAction::WaitUntil(_)
            );
            let is_repeated = previous == Some(discriminant(&action));
            if has_acted && now_ms >= deadline_ms && (is_repeated || !applies_assignment) {
                return Ok(());
            }
            previous = Some(discriminant(&action));
            // Always send one request after discovery. Otherwise, infrequent polls with a zero wait
            // would only ever rediscover the coordinator.
            has_acted = !matches!(action, GroupAction::FindCoordinator(_));
            match action {
                GroupAction::WaitUntil(_) => {
                    let Some(assignment) = membership.pending_assignment.clone() else {
                        return Ok(());
                    };
                    let has_coordinator = membership.member.discovery_action(now_ms).is_none();
                    if !(has_coordinator && membership.member.is_stable()) {
                        return Ok(());
                    }
                    self.apply_assignment(&assignment, deadline_ms).await?;
                }
                GroupAction::NeedMetadata(topics) => {
                    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
                    // If the refresh fails, the member uses cached metadata and retries later.
                    let refreshed = self.refresh_topics(&topics).await;
                    let now_ms = self.client.clock.now_ms();
                    if let Some(membership) = &mut self.membership {
                        let metadata = self.client.metadata();
                        membership.member.on_metadata(metadata, now_ms);
                        membership.add_partitions();
                    }
                    refreshed?;
                }
                GroupAction::FindCoordinator(request) => self.find_coordinator(&request).await?,
                GroupAction::ConsumerHeartbeat(request) => {
                    let timeouts = (self.client.settings.request_timeout_ms, deadline_ms);
                    self.call_and_apply(&request, MembershipResponse::ConsumerHeartbeat, timeouts)
                        .await?;
                }
                GroupAction::Revoke { revoked, lost } => self.revoke(&revoked, &lost).await,
                GroupAction::Join(request) => self.join_group(&request, deadline_ms).await?,
                GroupAction::Sync(request) => {
                    let timeouts = (self.client.settings.request_timeout_ms, deadline_ms);
                    self.call_and_apply(&request, MembershipResponse::Sync, timeouts)
                        .await?;
                }
                GroupAction::Heartbeat(request) => {
                    let timeouts = (membership.member.coordinator_timeout_ms(), deadline_ms);
                    self.call_and_apply(&request, MembershipResponse::Heartbeat, timeouts)
                        .await?;
                }
            }
        }
    }

    /// Keeps the session alive without taking part in a rebalance, which could commit or revoke
    /// partitions. Completes only with an error.
    pub(super) async fn send_heartbeats(&mut self) -> ClientError {
        loop {
            if let Err(error) = R::run_group_task(self, GroupTask::Heartbeat).await {
                return error;
            }
            let wake_ms = self.client.clock.now_ms() + HEARTBEAT_CHECK_INTERVAL_MS;
            R::sleep_until(self.client.clock.instant(wake_ms)).await;
        }
    }

    async fn send_due_heartbeat(&mut self) -> Result<(), ClientError> {
        let Some(membership) = &mut self.membership else {
            return Ok(());
        };
        let timeouts = (membership.member.coordinator_timeout_ms(), u64::MAX);
        match membership.member.next_action(self.client.clock.now_ms())? {
            GroupAction::FindCoordinator(request) => self.find_coordinator(&request).await,
            GroupAction::Heartbeat(request) => {
                self.call_and_apply(&request, MembershipResponse::Heartbeat, timeouts)
                    .await
            }
            GroupAction::ConsumerHeartbeat(request) => {
                self.call_and_apply(&request, MembershipResponse::ConsumerHeartbeat, timeouts)
                    .await
            }
            _ => Ok(()),
        }
    }

    async fn find_coordinator(
        &mut self,
        request: &FindCoordinatorRequest,
    ) -> Result<(), ClientError> {
        self.client.report_stale_metadata();
        let result = self.client.call_with_failover(request).await;
        let now_ms = self.client.clock.now_ms();
        let Some(membership) = &mut self.membership else {
            return Ok(());
        };
        let was_unknown = membership.member.coordinator().is_none();
        match result {
            Ok(response) => Ok(membership.member.on_coordinator(&response, now_ms)?),
            Err(error) if error.is_connection_error() => {
                membership.member.on_connection_lost(now_ms);
                // Report a failure before the first join immediately. Later failures are retried.
                if was_unknown && membership.member.generation() < 0 && !membership.has_joined {
                    return Err(error);
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Gives up partitions, committing first if `commit_before_rebalance` is set. After a transient failure of the
    /// commit, the member asks for the revocation again, until the coordinator's rebalance timeout fences it.
    async fn revoke(&mut self, revoked: &Assignment, lost: &Assignment) {
        let Some(membership) = &self.membership else {
            return;
        };
        let positions = self
            .valid_positions()
            .filter(|(topic, partition, _)| contains(revoked, topic, partition.cast_unsigned()));
        let commit = self.commit_request(positions);
        if membership.settings.commit_before_rebalance
            && let Ok(Some(request)) = commit
        {
            match self
                .call_once(&request, GroupMember::on_commit, u64::MAX)
                .await
            {
                Ok(false) | Err(ClientError::Group(GroupError::StaleGeneration { .. })) => return,
                Err(_) if !self.can_reach_group() => return,
                // The records of a rejected commit are redelivered.
                Ok(true) | Err(_) => {}
            }
        }
        if let Some(membership) = &mut self.membership {
            membership.remove_partitions(revoked, &mut self.core);
            membership.remove_partitions(lost, &mut self.core);
            membership.member.on_revoked();
            membership.add_partitions();
        }
    }

    /// Whether the consumer is still a member, and its coordinator is available.
    fn can_reach_group(&self) -> bool {
        let now_ms = self.client.clock.now_ms();
        self.membership
            .as_ref()
            .is_some_and(|Membership { member, .. }| {
                member.generation() >= 0 && member.discovery_action(now_ms).is_none()
            })
    }

    /// Joins the next generation, committing first if `commit_before_rebalance` is set.
    async fn join_group(
        &mut self,
        request: &JoinGroupRequest,
        deadline_ms: u64,
    ) -> Result<(), ClientError> {
        let membership = self.membership.as_ref();
        if membership.is_some_and(|membership| {
            membership.settings.commit_before_rebalance && !membership.coordinator.is_joining()
        }) {
            // Try only once, because the other members are waiting. Uncommitted records are
            // redelivered.
            if let Ok(Some(request)) = self.commit_request(self.valid_positions())
                && let Ok(true) = self
                    .call_once(&request, GroupMember::on_commit, u64::MAX)
                    .await
            {
                self.core.unassign_all();
            }
        }
        let still_joining = self
            .membership
            .as_ref()
            .is_some_and(|membership| membership.member.coordinator().is_some());
        if !still_joining {
            return Ok(());
        }
        let rebalance_ms = u64::try_from(request.rebalance_timeout_ms).unwrap_or(0);
        let timeout_ms = self
            .client
            .settings
            .request_timeout_ms
            .saturating_add(rebalance_ms);
        self.call_and_apply(request, MembershipResponse::Join, (timeout_ms, deadline_ms))
            .await
    }

    /// Sends or resumes a membership request, and applies its response if it arrives in time.
    async fn call_and_apply<Q: Request>(
        &mut self,
        request: &Q,
        variant: fn(Q::Response) -> MembershipResponse,
        timeouts: (u64, u64),
    ) -> Result<(), ClientError> {
        let response = self.try_call_coordinator(request, timeouts).await?;
        let now_ms = self.client.clock.now_ms();
        if let (Some(response), Some(membership)) = (response, &mut self.membership) {
            membership.apply(variant(response), &mut self.core, now_ms)?;
        }
        Ok(())
    }

    /// Assigns each partition at its committed offset. The assignment stays pending if the offsets
    /// are not available yet.
    async fn apply_assignment(
        &mut self,
        assignment: &Assignment,
        deadline_ms: u64,
    ) -> Result<(), ClientError> {
        let Some(membership) = &mut self.membership else {
            return Ok(());
        };
        let topics: Vec<&str> = membership
            .settings
            .topics
            .iter()
            .map(String::as_str)
            .collect();
        let lookup = async {
            self.client.refresh_metadata(Some(&topics)).await?;
            self.client
                .supports(ApiKey::OffsetFetch, STABLE_OFFSET_FETCH_VERSION)
                .await
        };
        let can_require_stable = match lookup.await {
            Err(error) if error.is_connection_error() => {
                self.stall_reason = Some(error.to_string());
                membership
                    .member
                    .on_connection_lost(self.client.clock.now_ms());
                return Ok(());
            }
            result => result?,
        };
        self.stall_reason = None;
        membership.record_initial_partitions(self.client.metadata());
        let mut fetch = membership.member.offset_fetch_request(assignment);
        fetch.require_stable = can_require_stable;
        // Wait for a minimum time, or a caller with a zero wait would resend the request forever.
        let min_deadline_ms = self.client.clock.now_ms().saturating_add(LOOKUP_TIMEOUT_MS);
        let until_ms = deadline_ms.max(min_deadline_ms);
        let timeouts = (self.client.settings.request_timeout_ms, until_ms);
        let committed = self.try_call_coordinator(&fetch, timeouts).await?;
        let (Some(committed), Some(membership)) = (committed, &mut self.membership) else {
            return Ok(());
        };
        let default_start = |topic: &str, partition| membership.default_start(topic, partition);
        let start_positions = match start_positions(assignment, &committed, default_start) {
            Ok(start_positions) => start_positions,
            Err((_, code)) if code.is_retriable() => {
                let now_ms = self.client.clock.now_ms();
                membership.is_unstable = code == ErrorCode::UNSTABLE_OFFSET_COMMIT;
                membership.member.on_connection_lost(now_ms);
                return Ok(());
            }
            Err((scope, code)) => {
                let group = &membership.settings.group;
                return Err(ClientError::Rejected {
                    operation: format!("fetching offsets of group {group} for {scope}"),
                    code,
                    message: None,
                });
            }
        };
        membership.pending_assignment = None;
        membership.is_unstable = false;
        for (topic, partition, start) in start_positions {
            self.core.assign(topic, partition, start);
        }
        Ok(())
    }

    /// Sends a request to the coordinator. Returns `None` if the response is still pending or the
    /// connection failed. A failure triggers rediscovery.
    async fn try_call_coordinator<Q: Request>(
        &mut self,
        request: &Q,
        timeouts: (u64, u64),
    ) -> Result<Option<Q::Response>, ClientError> {
        match self.send_to_coordinator(request, timeouts).await {
            Err(error) if error.is_connection_error() => Ok(None),
            result => result,
        }
    }

    /// `timeout_ms` is the request timeout. `until_ms` limits this call's wait and is capped by the
    /// coordinator timeout.
    async fn send_to_coordinator<Q: Request>(
        &mut self,
        request: &Q,
        (timeout_ms, until_ms): (u64, u64),
    ) -> Result<Option<Q::Response>, ClientError> {
        let target = self.membership.as_mut().and_then(|membership| {
            let address = membership.member.coordinator()?.host_port();
            Some((membership, address))
        });
        let Some((membership, address)) = target else {
            return Err(ClientError::Disconnected {
                address: COORDINATOR.to_owned(),
                error: io::ErrorKind::NotConnected.into(),
            });
        };
        loop {
            // Every response restarts the coordinator timeout, as it does in the member.
            let now_ms = self.client.clock.now_ms();
            let deadline_ms = now_ms.saturating_add(membership.member.coordinator_timeout_ms());
            let timeouts = (timeout_ms, until_ms.min(deadline_ms));
            let coordinator = &mut membership.coordinator;
            let result = coordinator
                .call(&self.client, &address, request, timeouts)
                .await;
            let now_ms = self.client.clock.now_ms();
            if result.as_ref().is_err_and(ClientError::is_connection_error) {
                membership.member.on_connection_lost(now_ms);
            }
            match result? {
                CallResult::Response(response) => return Ok(Some(response)),
                CallResult::Pending => return Ok(None),
                CallResult::Earlier(response) => {
                    membership.apply(response, &mut self.core, now_ms)?
                }
            }
        }
    }
}

/// `None` if the topic is unknown, or the broker has no topic ids.
fn topic_id(metadata: &Metadata, topic: &str) -> Option<Uuid> {
    Some(metadata.topic(topic)?.id).filter(|id| *id != Uuid::ZERO)
}

/// Whether `assignment`, whose indexes are in ascending order, has the partition.
fn contains(assignment: &Assignment, topic: &str, partition: u32) -> bool {
    let partitions = assignment.get(topic);
    partitions.is_some_and(|partitions| partitions.binary_search(&partition).is_ok())
}

fn is_stale_epoch(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Group(GroupError::StaleGeneration {
            code: ErrorCode::STALE_MEMBER_EPOCH,
            ..
        })
    )
}

/// A [`GroupMember`] method that handles the response to `Q`.
type ResponseHandler<Q> =
    fn(&mut GroupMember, &<Q as Request>::Response, now_ms: u64) -> Result<(), GroupError>;

/// Topic, partition and start position.
type StartPosition<'a> = (&'a str, i32, StartAt);

/// Returns each partition's committed offset, or its `default_start` if there is none. An error
/// identifies the partition.
fn start_positions<'a>(
    assignment: &'a Assignment,
    committed: &OffsetFetchResponse,
    default_start: impl Fn(&str, i32) -> StartAt,
) -> Result<Vec<StartPosition<'a>>, (String, ErrorCode)> {
    if !committed.error_code.is_none() {
        return Err(("all partitions".to_owned(), committed.error_code));
    }
    let mut start_positions = Vec::new();
    for (topic, partition) in assigned_partitions(assignment) {
        let found = committed
            .topics
            .iter()
            .filter(|committed| committed.name == *topic)
            .flat_map(|committed| &committed.partitions)
            .find(|committed| committed.partition_index == partition);
        let code = found.map_or(ErrorCode::NONE, |found| found.error_code);
        if !code.is_none() {
            return Err((format!("{topic}/{partition}"), code));
        }
        let offset = found.map(|found| found.committed_offset);
        let start = match offset.filter(|offset| *offset >= 0) {
            Some(offset) => StartAt::Offset(offset),
            None => default_start(topic, partition),
        };
        start_positions.push((topic, partition, start));
    }
    Ok(start_positions)
}
