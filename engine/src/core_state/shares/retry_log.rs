//! One retry log that this core leads: its share partition, the replay and the pending outputs.
//!
//! Invariants:
//! 1. The share partition serves requests only after the entire log is committed and replayed.
//! 2. An unreadable log is unavailable. It never starts with empty state.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::content::ContentLimit;
use super::nacks::Nacks;
use super::storage::StorageAllowance;
use crate::context::{Context, Environment};
use crate::core_state::calls::{Calls, fetched_batches, replay_read};
use crate::core_state::writer::{COMMIT_TIMEOUT_MS, Writer};
use crate::disk::DiskLevel;
use crate::effect::{Effect, Report};
use crate::fairness::SharedLimit;
use crate::ids::{Offset, PartitionId, TenantId};
use crate::invariants::Checker;
use crate::mutations::{Rule, holds};
use crate::partition::Replica;
use crate::rejection::Rejection;
use crate::request::{Request, RequestId, RequestResult, Response};
use crate::share::{
    Availability, CallToken, Content, LeaseRequest, Leased, Recipient, RetryPolicy, Settled,
    ShareAction, ShareContext, ShareEffect, SharePartition, ShareResponse, ShareStatus, Stall,
    WorkerId,
};
use crate::time::Monotonic;

/// How long a request waits for the replay, in milliseconds.
const LOAD_WAIT_MS: u64 = 3_000;

/// Maximum number of requests that wait for the replay.
const DEFERRED_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The log is replayed up to this offset, and the next read is due.
    Replaying(Offset),
    /// A read from this offset is in progress.
    Reading(Offset),
    /// The read from this offset failed, and is repeated after the next maintenance pass.
    ReadFailed(Offset, Rejection),
    Active,
    /// The log has intact batches that this build cannot apply.
    Invalid,
}

/// An output that depends on uncommitted transitions.
#[derive(Debug)]
enum Output {
    Reply(RequestId, RequestResult),
    /// This log's part of a fetch.
    Lease(RequestId),
    Call(CallToken, PartitionId, Box<Request>),
    AdvanceLogStart(Offset),
}

/// A retry log that this core leads.
#[derive(Debug)]
pub(super) struct RetryLog {
    id: PartitionId,
    tenant: TenantId,
    phase: Phase,
    /// The offset at which the replay started.
    start: Offset,
    /// Created by the first call, which has the context.
    partition: Option<SharePartition>,
    /// Cleared when the metadata changes.
    policy: Option<RetryPolicy>,
    effects: Vec<ShareEffect>,
    writer: Writer<Output>,
    deferred: VecDeque<(Monotonic, RequestId, ShareAction)>,
    nacks: Nacks,
    charged_bytes: usize,
    memory_bytes_max: usize,
    content_bytes: usize,
    content_bytes_max: usize,
    /// As of the last poll.
    is_over_quota: bool,
}

impl RetryLog {
    pub fn new(replica: &Replica, tenant: TenantId) -> Self {
        Self {
            id: replica.partition(),
            tenant,
            phase: Phase::Replaying(replica.log().start()),
            start: replica.log().start(),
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
            settings: &env.settings.share,
            image: &env.image,
            subscription: env.image.subscription(self.id.topic)?,
            policy: self.policy.as_ref()?,
            memory_bytes_max: self.memory_bytes_max,
            content_bytes_max: self.content_bytes_max,
            is_over_quota: self.is_over_quota,
            is_congested: env.disk_level == DiskLevel::Full || self.writer.is_congested(),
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
        match self.phase {
            Phase::Active if self.writer.is_full() => Err(Rejection::Overloaded),
            Phase::Active => Ok(()),
            Phase::Invalid | Phase::ReadFailed(_, Rejection::StorageError) => {
                Err(Rejection::StorageError)
            }
            _ => Err(Rejection::CoordinatorLoading),
        }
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

    pub fn handle(&mut self, id: RequestId, action: ShareAction, cx: &mut Context) {
        match self.check_active() {
            Err(Rejection::CoordinatorLoading) if self.deferred.len() < DEFERRED_MAX => {
                return self
                    .deferred
                    .push_back((cx.now.plus_ms(LOAD_WAIT_MS), id, action));
            }
            Err(rejection) => return cx.reply(id, Err(rejection)),
            Ok(())
                if !holds(Rule::SettlementUsesReserve) && cx.env.disk_level == DiskLevel::Full =>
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

    fn respond_to_nacks(&mut self, cx: &mut Context) {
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

    pub fn on_response(&mut self, token: CallToken, result: RequestResult, cx: &mut Context) {
        let Phase::Reading(from) = self.phase else {
            self.run(cx.env, |partition, cx| {
                partition.on_response(token, result, cx)
            });
            return;
        };
        self.phase = match fetched_batches(result).map(|chunks| self.replay(chunks, from, cx.env)) {
            Ok(Ok(next)) => Phase::Replaying(next),
            Ok(Err(reason)) => self.invalid(reason, cx),
            Err(rejection) => Phase::ReadFailed(from, rejection),
        };
    }

    fn replay(
        &mut self,
        chunks: Vec<Bytes>,
        mut next: Offset,
        env: &Environment,
    ) -> Result<Offset, String> {
        for batch in chunks.into_iter().flat_map(corelog_batch::batches) {
            let (header, bytes) = batch.map_err(|error| error.to_string())?;
            self.run(env, |partition, cx| partition.replay(&bytes, cx))
                .transpose()?;
            next = Offset::from_wire(header.next_offset())
                .ok_or("a batch in the retry log has a negative offset")?;
        }
        Ok(next)
    }

    fn invalid(&mut self, reason: String, cx: &mut Context) -> Phase {
        cx.counters.log_failures += 1;
        cx.report(Report::LogStopped(self.id, reason));
        self.partition = None;
        self.effects.clear();
        Phase::Invalid
    }

    /// Continues the replay, or lets the share partition perform its due work.
    pub fn poll(
        &mut self,
        replica: &Replica,
        calls: &mut Calls,
        storage: &StorageAllowance,
        cx: &mut Context,
    ) {
        self.is_over_quota = storage.is_spent(self.tenant);
        if let Phase::Replaying(next) = self.phase {
            let log = self.start..replica.log().end();
            if next < log.end {
                self.phase = Phase::Reading(next);
                return calls.send(
                    self.id,
                    CallToken(0),
                    self.id,
                    replay_read(replica, next, cx.now),
                    cx,
                );
            }
            self.phase = match self.run(cx.env, |partition, cx| partition.activate(log, cx)) {
                Some(Err(reason)) => self.invalid(reason, cx),
                _ => Phase::Active,
            };
            for (_, id, action) in core::mem::take(&mut self.deferred) {
                self.handle(id, action, cx);
            }
        }
        if self.phase == Phase::Active {
            self.run(cx.env, SharePartition::poll);
            self.respond_to_nacks(cx);
        }
    }

    /// Performs the effects of the last poll, and releases outputs. Returns the fetches whose leases
    /// are now committed.
    pub fn flush(
        &mut self,
        replica: &mut Replica,
        calls: &mut Calls,
        storage: &mut StorageAllowance,
        cx: &mut Context,
    ) -> Vec<RequestId> {
        let mut fetches = Vec::new();
        if self.phase != Phase::Active {
            return fetches;
        }
        for effect in self.effects.drain(..) {
            match effect {
                ShareEffect::Append(batch) => {
                    storage.spend(self.tenant, batch.len());
                    self.writer.append(batch, cx.now);
                }
                ShareEffect::Call(token, target, request)
                    if target == self.id || matches!(request, Request::Publish(_)) =>
                {
                    self.writer
                        .withhold(Output::Call(token, target, Box::new(request)));
                }
                ShareEffect::Call(token, target, request) => {
                    calls.send(self.id, token, target, Box::new(request), cx)
                }
                ShareEffect::AdvanceLogStart(offset) => {
                    self.writer.withhold(Output::AdvanceLogStart(offset))
                }
                ShareEffect::CreateDeadLetterTopic => {
                    cx.emit(Effect::CreateDeadLetterTopic(self.id.topic))
                }
            }
        }
        self.writer.flush(replica, cx);
        while let Some(output) = self.writer.release() {
            match output {
                Output::Reply(id, response) => cx.reply(id, response),
                Output::Lease(fetch) => fetches.push(fetch),
                Output::Call(token, target, request) => {
                    calls.send(self.id, token, target, request, cx)
                }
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
    pub fn maintain(&mut self, cx: &mut Context) -> Result<(), Rejection> {
        while let Some((_, id, _)) = self.deferred.pop_front_if(|deferred| deferred.0 <= cx.now) {
            cx.reply(id, Err(Rejection::CoordinatorLoading));
        }
        match self.phase {
            // A deletion that an earlier leader requested has overtaken the replay.
            Phase::ReadFailed(_, Rejection::OffsetOutOfRange(_)) => {
                return Err(Rejection::CoordinatorLoading);
            }
            Phase::ReadFailed(from, _) => self.phase = Phase::Replaying(from),
            _ if self.writer.stalled_ms(cx.now) > COMMIT_TIMEOUT_MS => {
                return Err(Rejection::RequestTimedOut);
            }
            _ => {}
        }
        Ok(())
    }

    /// Fails the pending requests. Returns the fetches whose leases are not committed.
    pub fn close(
        self,
        rejection: Rejection,
        memory: &mut SharedLimit,
        content: &mut ContentLimit,
        cx: &mut Context,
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
        let deferred = self.deferred.into_iter().map(|(_, id, _)| id);
        for id in deferred.chain(self.nacks.into_requests()) {
            cx.reply(id, Err(rejection));
        }
        fetches
    }

    fn active(&self) -> Option<&SharePartition> {
        self.partition
            .as_ref()
            .filter(|_| self.phase == Phase::Active)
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
