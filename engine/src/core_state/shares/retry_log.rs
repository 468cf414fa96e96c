//! One retry log that this core leads: its share partition, the replay and the pending outputs.
//!
//! Invariant: the share partition serves requests only after the entire log is committed and replayed
//! ([`crate::core_state::host::loader`]).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::content::ContentLimit;
use super::nacks::Nacks;
use super::storage::StorageAllowance;
use crate::context::Environment;
use crate::core_state::calls::{Caller, LogKind, Purpose};
use crate::core_state::context::CoreContext;
use crate::core_state::envelope::Call;
use crate::core_state::host::loader::{self, LoadState, Loader, ReadError, Step};
use crate::core_state::host::writer::{COMMIT_TIMEOUT_MS, Writer};
use crate::disk::DiskLevel;
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, TenantId};
use crate::invariants::Checker;
use crate::mutations::{Rule, holds};
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::request::{RequestId, RequestResult, Response};
use crate::share::{
    Availability, CallToken, Content, LeaseRequest, Leased, Recipient, RetryPolicy, Settled,
    ShareAction, ShareCall, ShareContext, ShareEffect, SharePartition, ShareResponse,
    ShareSettings, ShareStatus, Stall, WorkerId,
};
use crate::time::Monotonic;

/// How long a request waits for the replay, in milliseconds.
const LOAD_WAIT_MS: u64 = 3_000;

/// Maximum number of requests that wait for the replay.
const DEFERRED_MAX: usize = 64;

/// A request that waits for the replay.
#[derive(Debug)]
struct Deferred {
    id: RequestId,
    action: ShareAction,
    deadline: Monotonic,
}

/// An output that depends on uncommitted transitions.
#[derive(Debug)]
enum Output {
    Reply(RequestId, RequestResult),
    /// This log's part of a fetch.
    Lease(RequestId),
    Call(CallToken, PartitionId, Box<ShareCall>),
    AdvanceLogStart(Offset),
}

/// A retry log that this core leads.
#[derive(Debug)]
pub(super) struct RetryLog {
    drive: crate::drive::DriveIndex,
    id: PartitionId,
    tenant: TenantId,
    settings: ShareSettings,
    loader: Loader,
    /// Created by the first call, which has the context.
    partition: Option<SharePartition>,
    /// Cleared when the metadata changes.
    policy: Option<RetryPolicy>,
    effects: Vec<ShareEffect>,
    writer: Writer<Output>,
    deferred: VecDeque<Deferred>,
    nacks: Nacks,
    charged_bytes: usize,
    memory_bytes_max: usize,
    content_bytes: usize,
    content_bytes_max: usize,
    /// As of the last poll.
    is_over_quota: bool,
}

impl RetryLog {
    pub fn new(replica: &Replica, tenant: TenantId, settings: ShareSettings) -> Self {
        Self {
            id: replica.partition(),
            drive: replica.store.drive,
            tenant,
            settings,
            loader: Loader::new(replica.partition(), replica.log().start()),
            partition: None,
            policy: None,
            effects: Vec::new(),
            writer: Writer::new(replica.log().end()),
            deferred: VecDeque::new(),
            nacks: Nacks::default(),
            charged_bytes: 0,
            memory_bytes_max: 0,
            content_bytes: 0,
            content_bytes_max: 0,
            is_over_quota: false,
        }
    }

    pub fn on_metadata(&mut self) {
        self.policy = None;
    }

    /// Calls the share partition. Returns `None` if the subscription has been deleted.
    fn run<T>(
        &mut self,
        env: &Environment,
        operation: impl FnOnce(&mut SharePartition, &mut ShareContext) -> T,
    ) -> Option<T> {
        if self.policy.is_none() {
            self.policy = env.image.retry_policy(self.id.topic);
        }
        let cx = &mut ShareContext {
            now: env.now,
            settings: &self.settings,
            image: &env.image,
            subscription: env.image.subscription(self.id.topic)?,
            policy: self.policy.as_ref()?,
            memory_bytes_max: self.memory_bytes_max,
            content_bytes_max: self.content_bytes_max,
            is_over_quota: self.is_over_quota,
            is_congested: env.drive(self.drive).level == DiskLevel::Full
                || self.writer.is_congested(),
            may_claim: false,
            effects: &mut self.effects,
        };
        let partition = self
            .partition
            .get_or_insert_with(|| SharePartition::new(self.id, cx));
        Some(operation(partition, cx))
    }

    /// Updates the log's use of the core's memory, and its limit. The limit is proportional to the free
    /// memory, so one log takes at most four fifths, and competing logs converge to equal parts.
    pub fn charge(&mut self, memory: &mut SharedLimit, content: &mut ContentLimit) {
        let state = self
            .partition
            .as_ref()
            .map_or(0, SharePartition::memory_bytes);
        let bytes = state + self.writer.uncommitted_bytes();
        memory.add(self.tenant, bytes);
        memory.release(
            self.tenant,
            core::mem::replace(&mut self.charged_bytes, bytes),
        );
        self.memory_bytes_max = (state + memory.available(self.tenant)) / 5 * 4;
        let new = self
            .partition
            .as_ref()
            .map_or(0, SharePartition::content_bytes);
        let old = core::mem::replace(&mut self.content_bytes, new);
        self.content_bytes_max = content.update(self.id, self.tenant, old, new);
    }

    pub fn content(&self) -> Content {
        self.active()
            .map_or(Content::Loaded, SharePartition::content)
    }

    pub fn distinguishes_workers(&self) -> bool {
        self.active()
            .is_some_and(SharePartition::distinguishes_workers)
    }

    pub fn claims(&self, worker: WorkerId) -> bool {
        self.active()
            .is_some_and(|partition| partition.claims(worker))
    }

    pub fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    fn check_active(&self) -> Result<(), Rejection> {
        self.loader.check_loaded()?;
        if self.writer.is_full() {
            return Err(Rejection::Overloaded);
        }
        Ok(())
    }

    pub fn availability(
        &mut self,
        worker: Option<WorkerId>,
        may_claim: bool,
        env: &Environment,
    ) -> Result<Availability, Rejection> {
        self.check_active()?;
        self.run(env, |partition, cx| {
            cx.may_claim = may_claim;
            partition.availability(worker, cx)
        })
        .ok_or(Rejection::UnknownTopicOrPartition)
    }

    /// Leases available messages for a fetch, which [`Self::flush`] returns once the lease is committed.
    pub fn lease(
        &mut self,
        fetch: RequestId,
        request: &LeaseRequest,
        recipient: Recipient,
        env: &Environment,
    ) -> Option<Leased> {
        let leased = self.run(env, |partition, cx| partition.lease(request, recipient, cx))??;
        self.writer.withhold(Output::Lease(fetch));
        Some(leased)
    }

    pub fn handle(&mut self, id: RequestId, action: ShareAction, cx: &mut CoreContext) {
        match self.check_active() {
            Err(Rejection::CoordinatorLoading) if self.deferred.len() < DEFERRED_MAX => {
                let deadline = cx.now.plus_ms(LOAD_WAIT_MS);
                return self.deferred.push_back(Deferred {
                    id,
                    action,
                    deadline,
                });
            }
            Err(rejection) => return cx.reply(id, Err(rejection)),
            Ok(())
                if !holds(Rule::SettlementUsesReserve)
                    && cx.env.drive(self.drive).level == DiskLevel::Full =>
            {
                return cx.reply(id, Err(Rejection::StorageFull));
            }
            Ok(()) => {}
        }
        let failed = Nacks::failed_offsets(&action);
        let response = self.run(cx.env, |partition, cx| partition.handle(action, cx));
        let response = response.unwrap_or(Err(Rejection::UnknownTopicOrPartition));
        if let Ok(ShareResponse::Settled(results)) = &response {
            for result in results {
                match result {
                    Ok(Settled::Applied | Settled::Pending) => {}
                    Ok(Settled::Duplicate) => cx.counters.duplicate_settlements += 1,
                    Err(rejection) => cx.counters.record_rejection(*rejection),
                }
            }
        }
        if !holds(Rule::CommittedSettlement) {
            return cx.reply(
                id,
                response.map(|response| Response::Share(Box::new(response))),
            );
        }
        match (response, failed) {
            (Ok(ShareResponse::Settled(results)), Some(failed)) => {
                self.nacks.hold(id, results, failed, cx.now);
            }
            (response, _) => self.respond(id, response),
        }
    }

    /// An error is withheld too, because it may result from a transition that is not committed.
    fn respond(&mut self, id: RequestId, response: Result<ShareResponse, Rejection>) {
        let response = response.map(|response| Response::Share(Box::new(response)));
        self.writer.withhold(Output::Reply(id, response));
    }

    fn respond_to_nacks(&mut self, cx: &mut CoreContext) {
        let Some(partition) = &self.partition else {
            return;
        };
        for response in self.nacks.take_final(partition, cx.env) {
            for result in &response.results {
                match result {
                    Ok(Settled::Pending) => cx.counters.pending_nacks += 1,
                    Err(lost @ Rejection::MessageLost) => cx.counters.record_rejection(*lost),
                    _ => {}
                }
            }
            self.respond(response.id, Ok(ShareResponse::Settled(response.results)));
        }
    }

    /// Handles the response to a call of this log.
    pub fn on_response(&mut self, purpose: Purpose, result: RequestResult, cx: &mut CoreContext) {
        match purpose {
            Purpose::Load => self.on_read(result, cx),
            Purpose::Machine(token) => {
                self.run(cx.env, |partition, cx| {
                    partition.on_response(CallToken(token), ShareCall::result(result), cx)
                });
            }
        }
    }

    fn on_read(&mut self, result: RequestResult, cx: &mut CoreContext) {
        // A call of the share partition borrows all of `self`, but does not use the loader.
        let env = cx.env;
        let mut loader = self.loader;
        let chunks = loader::fetched_batches(result).map_err(ReadError::from);
        loader.on_read(chunks, cx, |_, batch| {
            self.run(env, |partition, cx| partition.replay(&batch, cx))
                .transpose()?;
            Ok(batch.len())
        });
        self.loader = loader;
        if loader.state() == LoadState::Invalid {
            self.discard_state();
        }
    }

    fn discard_state(&mut self) {
        self.partition = None;
        self.effects.clear();
    }

    /// Continues the replay, or lets the share partition perform its due work.
    pub fn poll(&mut self, replica: &Replica, storage: &StorageAllowance, cx: &mut CoreContext) {
        self.is_over_quota = storage.is_spent(self.tenant);
        let offsets = replica.log().start()..replica.log().end();
        while let Some(step) = self.loader.next_step(offsets.clone()) {
            match step {
                Step::Read(from) => loader::fetch(LogKind::Retry, replica, from, cx),
                Step::Restart => self.discard_state(),
                Step::Activate => self.activate(offsets.end, cx),
            }
        }
        if self.loader.is_loaded() {
            self.run(cx.env, SharePartition::poll);
            self.respond_to_nacks(cx);
        }
    }

    /// Ends the replay of a log that ends at `end`, and serves the requests that have waited for it.
    fn activate(&mut self, end: Offset, cx: &mut CoreContext) {
        let log = self.loader.replayed().start..end;
        if let Some(Err(reason)) = self.run(cx.env, |partition, cx| partition.activate(log, cx)) {
            self.loader.invalidate(reason, cx);
            self.discard_state();
        }
        for deferred in core::mem::take(&mut self.deferred) {
            self.handle(deferred.id, deferred.action, cx);
        }
    }

    /// Performs the effects of the last poll, and releases outputs. Returns the fetches whose leases
    /// are now committed.
    pub fn flush(
        &mut self,
        replica: &mut Replica,
        storage: &mut StorageAllowance,
        cx: &mut CoreContext,
    ) -> Vec<RequestId> {
        let mut fetches = Vec::new();
        if !self.loader.is_loaded() {
            return fetches;
        }
        for effect in self.effects.drain(..) {
            match effect {
                ShareEffect::Append(batch) => {
                    storage.spend(self.tenant, batch.len());
                    self.writer.append(batch, cx.now);
                }
                ShareEffect::Call(token, target, request)
                    if target == self.id || matches!(request, ShareCall::Publish(_)) =>
                {
                    self.writer
                        .withhold(Output::Call(token, target, Box::new(request)));
                }
                ShareEffect::Call(token, target, request) => {
                    send(self.id, token, target, request, cx)
                }
                ShareEffect::AdvanceLogStart(offset) => {
                    self.writer.withhold(Output::AdvanceLogStart(offset))
                }
                ShareEffect::CreateDeadLetterTopic => cx.create_dead_letter_topic(self.id.topic),
            }
        }
        self.writer.flush(replica, cx);
        while let Some(output) = self.writer.release() {
            match output {
                Output::Reply(id, response) => cx.reply(id, response),
                Output::Lease(fetch) => fetches.push(fetch),
                Output::Call(token, target, request) => send(self.id, token, target, *request, cx),
                Output::AdvanceLogStart(offset) => replica
                    .store
                    .delete_before(offset.min(replica.high_watermark()), cx),
            }
        }
        fetches
    }

    pub fn on_committed(&mut self, end: Offset, now: Monotonic) {
        self.writer.on_committed(end, now);
    }

    /// Expires requests and retries a failed read.
    ///
    /// # Errors
    /// The error for the pending requests, if the log must be loaded again.
    pub fn maintain(&mut self, cx: &mut CoreContext) -> Result<(), Rejection> {
        while let Some(expired) = self
            .deferred
            .pop_front_if(|deferred| deferred.deadline <= cx.now)
        {
            cx.reply(expired.id, Err(Rejection::CoordinatorLoading));
        }
        self.loader.resume();
        if self.writer.stalled_ms(cx.now) > COMMIT_TIMEOUT_MS {
            return Err(Rejection::RequestTimedOut);
        }
        Ok(())
    }

    /// Fails the pending requests. Returns the fetches whose leases are not committed.
    pub fn close(
        self,
        rejection: Rejection,
        memory: &mut SharedLimit,
        content: &mut ContentLimit,
        cx: &mut CoreContext,
    ) -> Vec<RequestId> {
        content.update(self.id, self.tenant, self.content_bytes, 0);
        memory.release(self.tenant, self.charged_bytes);
        let mut fetches = Vec::new();
        for output in self.writer.into_withheld() {
            match output {
                Output::Reply(id, _) => cx.reply(id, Err(rejection)),
                Output::Lease(fetch) => fetches.push(fetch),
                Output::Call(..) | Output::AdvanceLogStart(_) => {}
            }
        }
        let deferred = self.deferred.into_iter().map(|deferred| deferred.id);
        for id in deferred.chain(self.nacks.into_requests()) {
            cx.reply(id, Err(rejection));
        }
        fetches
    }

    fn active(&self) -> Option<&SharePartition> {
        if self.loader.is_loaded() {
            self.partition.as_ref()
        } else {
            None
        }
    }

    pub fn next_wake(&self) -> Option<Monotonic> {
        self.active()?.next_wake()
    }

    /// The status, or `None` during the replay.
    pub fn status(&self) -> Option<ShareStatus> {
        match self.check_active() {
            Err(Rejection::StorageError) => Some(ShareStatus {
                stall: Some(Stall::Unreadable),
                ..ShareStatus::default()
            }),
            _ => self.active().map(SharePartition::status),
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        if let Some(partition) = &self.partition {
            partition.check_invariants(checker);
        }
    }
}

/// Sends a call of the share partition of the retry log `log`.
fn send(
    log: PartitionId,
    CallToken(token): CallToken,
    target: PartitionId,
    call: ShareCall,
    cx: &mut CoreContext,
) {
    let caller = Caller::Log(LogKind::Retry, log, Purpose::Machine(token));
    cx.call(caller, target, call.into_request(target));
}
