//! One retry log that this core leads: its share partition, and the requests that wait for it.
//!
//! Invariant 1: the host gets batches and responses only after a poll, which ends the share partition's open batch.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::content::ContentLimit;
use super::nacks::Nacks;
use super::read_turns::{ReadTurns, Usage};
use super::storage::StorageAllowance;
use crate::context::Environment;
use crate::core_state::calls::LogKind;
use crate::core_state::context::CoreContext;
use crate::core_state::host::{Hosted, HostedLog, ReplayStart};
use crate::disk::DiskLevel;
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, TenantId};
use crate::invariants::Checker;
use crate::metadata::Image;
use crate::mutations::{Rule, holds};
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::request::{RequestId, Response};
use crate::share::{
    Availability, CallResponse, CallResult, CallToken, Content, LeaseRequest, Leased, Recipient,
    RetryPolicy, Settled, ShareAction, ShareCall, ShareContext, ShareEffect, SharePartition,
    ShareResponse, ShareSettings, ShareStatus, Space, WorkerId,
};
use crate::state_log::{self, Part, Progress, Replayed, StateEffect, StateMachine};
use crate::time::{Monotonic, Now};

type StateContext<'a> = state_log::StateContext<'a, RetryLog>;

/// How long a request waits for the replay, in milliseconds.
const LOAD_WAIT_MS: u64 = 3_000;

/// The interval at which the drives of the dead-letter topic are looked up, in milliseconds.
const DEAD_LETTER_SPACE_MS: u64 = 500;

/// Maximum number of requests that wait for the replay.
const DEFERRED_MAX: usize = 64;

/// A request that waits for the replay.
#[derive(Debug)]
struct Deferred {
    id: RequestId,
    action: ShareAction,
    deadline: Monotonic,
}

#[derive(Debug)]
pub(super) enum RetryEffect {
    /// The oldest uncommitted lease is committed.
    LeaseCommitted,
    CreateDeadLetterTopic,
}

/// A retry log that this core leads.
#[derive(Debug)]
pub(super) struct RetryLog {
    drive: crate::drive::DriveIndex,
    id: PartitionId,
    tenant: TenantId,
    settings: ShareSettings,
    partition: SharePartition,
    /// Cleared when the metadata changes.
    policy: Option<RetryPolicy>,
    /// Whether the share partition has been called since its last poll.
    needs_poll: bool,
    effects: Vec<ShareEffect>,
    /// The responses and leases that the host has yet to get.
    withheld: Vec<StateEffect<Self>>,
    /// The fetch of each lease that has not been reported, in log order.
    leases: VecDeque<RequestId>,
    /// The number of those leases that are committed.
    committed_leases: usize,
    deferred: VecDeque<Deferred>,
    nacks: Nacks,
    /// When waiting fetches are offered the messages that are still available.
    pub serve_again_at: Option<Monotonic>,
    /// The size of the appends that have not been charged to the tenant's storage allowance.
    uncharged_storage_bytes: usize,
    charged_bytes: usize,
    memory_bytes_max: usize,
    content_bytes: usize,
    content_bytes_max: usize,
    read_usage: Usage,
    /// As of the last poll.
    has_workers: bool,
    /// As of the last charge.
    has_backlog: bool,
    /// As of the last poll.
    is_over_quota: bool,
    /// As of the last call that had the environment.
    space: Space,
    /// When the drives of the dead-letter topic are looked up again.
    dead_letter_space_due: Monotonic,
}

impl RetryLog {
    pub fn id(&self) -> PartitionId {
        self.id
    }

    pub fn on_metadata(&mut self) {
        self.policy = None;
    }

    /// Calls the share partition, which then needs a poll. Returns `None` if the subscription has been deleted.
    fn run<T>(
        &mut self,
        env: &Environment,
        operation: impl FnOnce(&mut SharePartition, &mut ShareContext) -> T,
    ) -> Option<T> {
        self.needs_poll = true;
        self.update_space(env);
        self.call(env.now, &env.image, self.has_backlog, operation)
    }

    fn update_space(&mut self, env: &Environment) {
        let drive = env.drive(self.drive);
        let mut dead_letter_spare_bytes = self.space.dead_letter_spare_bytes;
        if env.nearly_low_drives.is_empty() {
            dead_letter_spare_bytes = None;
        } else if env.now.monotonic >= self.dead_letter_space_due {
            self.dead_letter_space_due = env.now.monotonic.plus_ms(DEAD_LETTER_SPACE_MS);
            dead_letter_spare_bytes = self.find_dead_letter_spare_bytes(env);
        }
        self.space = Space {
            level: drive.level,
            reserve_bytes: drive.reserve_bytes,
            is_exhausted: drive.is_exhausted(),
            // A core learns the level of its own drive before the brokers have exchanged it.
            log_spare_bytes: match drive.level {
                DiskLevel::Normal => env.spare_bytes_of(self.id, self.drive),
                DiskLevel::Low | DiskLevel::Full => Some(0),
            },
            dead_letter_spare_bytes,
        };
    }

    fn find_dead_letter_spare_bytes(&self, env: &Environment) -> Option<u64> {
        let image = &env.image;
        let name = image.retry_policy(self.id.topic)?.dead_letter_topic;
        let topic = image.topic_named(&image.topic(self.id.topic)?.tenant, &name)?;
        env.spare_bytes_of_topic(topic)
    }

    fn call<T>(
        &mut self,
        now: Now,
        image: &Image,
        has_backlog: bool,
        operation: impl FnOnce(&mut SharePartition, &mut ShareContext) -> T,
    ) -> Option<T> {
        if self.policy.is_none() {
            self.policy = image.retry_policy(self.id.topic);
        }
        let cx = &mut ShareContext {
            now,
            settings: &self.settings,
            image,
            log: self.id,
            subscription: image.subscription(self.id.topic)?,
            policy: self.policy.as_ref()?,
            memory_bytes_max: self.memory_bytes_max,
            content_bytes_max: self.content_bytes_max,
            is_over_quota: self.is_over_quota,
            space: self.space,
            has_backlog,
            may_claim: false,
            may_read: false,
            has_workers: self.has_workers,
            effects: &mut self.effects,
        };
        Some(operation(&mut self.partition, cx))
    }

    /// Updates the log's use of the core's memory, and its limit. The limit is proportional to the free
    /// memory, so one log takes at most four fifths, and competing logs converge to equal parts.
    pub fn charge(
        hosted: &mut HostedLog<Self>,
        memory: &mut SharedLimit,
        content: &mut ContentLimit,
        turns: &mut ReadTurns,
        storage: &mut StorageAllowance,
    ) {
        let uncommitted_bytes = hosted.uncommitted_bytes();
        let has_backlog = hosted.has_backlog();
        let log = &mut hosted.machine;
        log.has_backlog = has_backlog;
        let state = log.partition.memory_bytes();
        let bytes = state + uncommitted_bytes;
        memory.add(log.tenant, bytes);
        memory.release(
            log.tenant,
            core::mem::replace(&mut log.charged_bytes, bytes),
        );
        log.memory_bytes_max = (state + memory.available(log.tenant)) / 5 * 4;
        let new = log.partition.content_bytes();
        let old = core::mem::replace(&mut log.content_bytes, new);
        log.content_bytes_max = content.update(log.id, log.tenant, old, new);
        let new = Usage::new(log.partition.buffer_bytes(), log.content());
        let old = core::mem::replace(&mut log.read_usage, new);
        turns.update(log.id, old, new, log.partition.awaits_turn());
        storage.spend(
            log.tenant,
            core::mem::take(&mut log.uncharged_storage_bytes),
        );
    }

    pub fn content(&self) -> Content {
        self.partition.content()
    }

    pub fn awaits_turn(&self) -> bool {
        self.partition.awaits_turn()
    }

    pub fn distinguishes_workers(&self) -> bool {
        self.partition.distinguishes_workers()
    }

    pub fn on_memberless_fetch(&mut self, now: Monotonic) {
        self.partition.on_memberless_fetch(now);
    }

    pub fn claims(&self, worker: WorkerId) -> bool {
        self.partition.claims(worker)
    }

    pub fn status(&self) -> ShareStatus {
        self.partition.status()
    }

    pub fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    pub fn availability(
        &mut self,
        worker: Option<WorkerId>,
        may_claim: bool,
        env: &Environment,
    ) -> Result<Availability, Rejection> {
        self.run(env, |partition, cx| {
            cx.may_claim = may_claim;
            partition.availability(worker, cx)
        })
        .ok_or(Rejection::UnknownTopicOrPartition)
    }

    /// Leases available messages for a fetch, which [`Self::take_committed_leases`] returns once the lease is committed.
    pub fn lease(
        &mut self,
        fetch: RequestId,
        request: &LeaseRequest,
        recipient: Recipient,
        env: &Environment,
    ) -> Option<Leased> {
        let leased = self.run(env, |partition, cx| partition.lease(request, recipient, cx))??;
        self.leases.push_back(fetch);
        self.withheld
            .push(StateEffect::Other(RetryEffect::LeaseCommitted));
        Some(leased)
    }

    /// The fetches whose leases have been committed since the last call.
    pub fn take_committed_leases(&mut self) -> impl Iterator<Item = RequestId> {
        self.leases
            .drain(..core::mem::take(&mut self.committed_leases))
    }

    /// Keeps a request until the log is loaded.
    pub fn defer(
        &mut self,
        id: RequestId,
        action: ShareAction,
        now: Monotonic,
    ) -> Result<(), Rejection> {
        if self.deferred.len() >= DEFERRED_MAX {
            return Err(Rejection::CoordinatorLoading);
        }
        self.deferred.push_back(Deferred {
            id,
            action,
            deadline: now.plus_ms(LOAD_WAIT_MS),
        });
        Ok(())
    }

    pub fn expire_deferred(&mut self, cx: &mut CoreContext) {
        while let Some(expired) = self
            .deferred
            .pop_front_if(|deferred| deferred.deadline <= cx.now)
        {
            cx.reply(expired.id, Err(Rejection::CoordinatorLoading));
        }
    }

    pub fn handle(&mut self, id: RequestId, action: ShareAction, cx: &mut CoreContext) {
        if !holds(Rule::SettlementUsesReserve) && cx.env.drive(self.drive).level == DiskLevel::Full
        {
            return cx.reply(id, Err(Rejection::StorageFull));
        }
        let failed = Nacks::failed_offsets(&action);
        let response = self.run(cx.env, |partition, cx| partition.handle(action, cx));
        let response = response.unwrap_or(Err(Rejection::UnknownTopicOrPartition));
        if let Ok(ShareResponse::DeadLetter(Settled::Duplicate)) = &response {
            cx.counters.duplicate_settlements += 1;
        }
        if let Ok(ShareResponse::Settle(results)) = &response {
            for result in results {
                match result {
                    Ok(Settled::Applied | Settled::Pending) => {}
                    Ok(Settled::Duplicate) => cx.counters.duplicate_settlements += 1,
                    Err(rejection) => cx.counters.record_rejection(*rejection),
                }
            }
        }
        if !holds(Rule::CommittedSettlement) {
            return cx.reply(id, response.map(Self::envelope));
        }
        match (response, failed) {
            (Ok(ShareResponse::Settle(results)), Some(failed)) => {
                self.nacks.hold(id, results, failed, cx.now);
            }
            (response, _) => self.respond(id, response),
        }
    }

    /// An error is withheld too, because it may result from a transition that is not committed.
    fn respond(&mut self, id: RequestId, response: Result<ShareResponse, Rejection>) {
        self.withheld.push(StateEffect::Reply(id, response));
    }

    fn respond_to_nacks(&mut self, cx: &mut CoreContext) {
        for response in self.nacks.take_final(&self.partition, cx.env) {
            for result in &response.results {
                match result {
                    Ok(Settled::Pending) => cx.counters.pending_nacks += 1,
                    Err(lost @ Rejection::MessageLost) => cx.counters.record_rejection(*lost),
                    _ => {}
                }
            }
            self.respond(response.id, Ok(ShareResponse::Settle(response.results)));
        }
    }

    /// Lets the share partition of a loaded log perform its due work, after the requests that have waited for the replay.
    pub fn poll(
        &mut self,
        storage: &StorageAllowance,
        turns: &mut ReadTurns,
        cx: &mut CoreContext,
    ) {
        self.has_workers = turns.has_workers(self.id.topic, cx.now);
        self.is_over_quota = storage.is_spent(self.tenant);
        while let Some(deferred) = self.deferred.pop_front() {
            self.handle(deferred.id, deferred.action, cx);
        }
        let may_read = turns.take(self.id);
        self.run(cx.env, |partition, cx| {
            cx.may_read = may_read;
            partition.poll(cx);
        });
        self.needs_poll = false;
        self.respond_to_nacks(cx);
    }

    pub fn snapshot_if_due(&mut self, cx: &mut StateContext) {
        cx.snapshot_if_due(self.partition.size(&self.settings, self.space.level));
    }

    /// Releases the memory of an unloaded log. Returns the fetches whose leases have not been reported.
    pub fn release(
        self,
        memory: &mut SharedLimit,
        content: &mut ContentLimit,
        turns: &mut ReadTurns,
    ) -> VecDeque<RequestId> {
        turns.update(self.id, self.read_usage, Usage::default(), false);
        content.update(self.id, self.tenant, self.content_bytes, 0);
        memory.release(self.tenant, self.charged_bytes);
        self.leases
    }
}

impl StateMachine for RetryLog {
    type Response = ShareResponse;
    type Call = ShareCall;
    type CallResponse = CallResponse;
    type Effect = RetryEffect;

    fn replay(&mut self, _: &BatchHeader, batch: &Bytes) -> Result<Replayed, String> {
        self.partition.replay(batch)
    }

    fn start(&mut self, log: Range<Offset>, cx: &mut StateContext) -> Result<(), String> {
        let has_snapshot = cx.snapshots.has_complete();
        self.partition.activate(log, has_snapshot, cx.now.monotonic)
    }

    fn flush(&mut self, cx: &mut StateContext) {
        // Invariant 1. The poll follows in the same step.
        if self.needs_poll {
            return;
        }
        cx.outputs.withheld.append(&mut self.withheld);
        for effect in self.effects.drain(..) {
            match effect {
                ShareEffect::Append(batch, uncompressed_bytes) => {
                    self.uncharged_storage_bytes += batch.len();
                    cx.append(batch, uncompressed_bytes);
                }
                ShareEffect::Call(CallToken(token), target, request) => {
                    let needs_commit =
                        target == self.id || matches!(request, ShareCall::Publish(_));
                    let call = StateEffect::Call(token, target, Box::new(request));
                    if needs_commit {
                        cx.outputs.withheld.push(call);
                    } else {
                        cx.outputs.immediate.push(call);
                    }
                }
                ShareEffect::CreateDeadLetterTopic => {
                    let creation = StateEffect::Other(RetryEffect::CreateDeadLetterTopic);
                    cx.outputs.immediate.push(creation);
                }
            }
        }
    }

    fn write_snapshot(&mut self, part: Part, cx: &mut StateContext) -> Progress {
        // The host would not get the batches of the part.
        if self.needs_poll {
            return Progress::Blocked;
        }
        let progress = self.call(cx.now, cx.image, cx.has_backlog, |partition, cx| {
            partition.write_snapshot(part, cx)
        });
        progress.unwrap_or(Progress::Failed)
    }

    fn on_response(&mut self, token: u64, result: CallResult, cx: &mut StateContext) {
        self.needs_poll = true;
        self.call(cx.now, cx.image, cx.has_backlog, |partition, cx| {
            partition.on_response(CallToken(token), result, cx)
        });
    }

    fn next_deadline(&self) -> Option<Monotonic> {
        let deadlines = [self.partition.next_wake(), self.serve_again_at];
        deadlines.into_iter().flatten().min()
    }

    fn close(&mut self) -> Vec<RequestId> {
        let responded = self
            .withheld
            .drain(..)
            .filter_map(StateEffect::into_request);
        let deferred = self.deferred.drain(..).map(|deferred| deferred.id);
        let nacks = core::mem::take(&mut self.nacks).into_requests();
        responded.chain(deferred).chain(nacks).collect()
    }

    fn check_invariants(&self, checker: &mut Checker) {
        self.partition.check_invariants(checker);
    }
}

impl Hosted for RetryLog {
    const KIND: LogKind = LogKind::Retry;

    const REPLAY_START: Option<ReplayStart> = Some(SharePartition::replay_start);

    type Settings = ShareSettings;

    fn create(replica: &Replica, settings: &ShareSettings, env: &Environment) -> Option<Self> {
        let id = replica.partition();
        let subscription = env.image.subscription(id.topic)?;
        let contract = env.image.group_order(id.topic)?.contract;
        Some(Self {
            id,
            drive: replica.store.drive,
            tenant: env.image.share_of_topic(id.topic).tenant,
            settings: settings.clone(),
            partition: SharePartition::new(id, subscription, contract, settings, env.now.monotonic),
            policy: None,
            needs_poll: false,
            effects: Vec::new(),
            withheld: Vec::new(),
            leases: VecDeque::new(),
            committed_leases: 0,
            deferred: VecDeque::new(),
            nacks: Nacks::default(),
            serve_again_at: None,
            uncharged_storage_bytes: 0,
            charged_bytes: 0,
            memory_bytes_max: 0,
            content_bytes: 0,
            content_bytes_max: 0,
            read_usage: Usage::default(),
            has_workers: false,
            has_backlog: false,
            is_over_quota: false,
            space: Space::default(),
            dead_letter_space_due: Monotonic::default(),
        })
    }

    /// Keeps the deferred requests and the charges.
    fn discard_state(&mut self, empty: Self) {
        self.partition = empty.partition;
    }

    fn retained_from(&self) -> Option<Offset> {
        Some(self.partition.retained_from())
    }

    fn envelope(response: ShareResponse) -> Response {
        Response::Share(Box::new(response))
    }

    fn perform(&mut self, effect: RetryEffect, cx: &mut CoreContext) {
        match effect {
            RetryEffect::LeaseCommitted => self.committed_leases += 1,
            RetryEffect::CreateDeadLetterTopic => cx.create_dead_letter_topic(self.id.topic),
        }
    }
}
