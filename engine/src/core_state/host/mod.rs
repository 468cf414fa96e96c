//! Runs a [`StateMachine`] for each partition of the object catalog and of the transaction topic that this core leads.
//!
//! Invariants:
//! 1. A machine serves requests only after its entire log is committed and replayed ([`loader`]).
//! 2. No response, call or store request leaves before the transitions that precede it are committed.

pub(super) mod loader;
pub(super) mod writer;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::loader::{Loader, ReadError, Step};
use self::writer::{COMMIT_TIMEOUT_MS, Writer};
use super::calls::{Caller, LogKind, Purpose};
use super::context::CoreContext;
use super::envelope::Call;
use crate::context::Environment;
use crate::ids::{Offset, PartitionId, TopicId};
use crate::invariants::Checker;
use crate::metadata::Image;
use crate::objects::{Catalog, ObjectAction, ObjectResponse};
use crate::partition::{Partitions, Replica};
use crate::rejection::Rejection;
use crate::request::{RequestId, RequestResult, Response};
use crate::state_log::{StateContext, StateEffect, StateMachine};
use crate::store::{StoreId, StoreResult};
use crate::time::Monotonic;
use crate::transaction::{Coordinator, TransactionAction, TransactionRequest, TransactionResponse};

/// What the core must know to run a [`StateMachine`].
pub(super) trait Hosted: StateMachine<Call: Call<Response = Self::CallResponse>> {
    const KIND: LogKind;

    /// The topic with the machine's logs, once it is created.
    fn topic(image: &Image) -> Option<TopicId>;

    /// A machine with empty state.
    fn create(env: &Environment) -> Self;

    /// Whether the request can be served while the log lacks replicas for a write.
    fn is_read_only(request: &Self::Request) -> bool;

    fn envelope(response: Self::Response) -> Response;
}

impl Hosted for Catalog {
    const KIND: LogKind = LogKind::Catalog;

    fn topic(image: &Image) -> Option<TopicId> {
        image.objects_topic().map(|topic| topic.id)
    }

    fn create(env: &Environment) -> Self {
        Self::new(&env.settings.store)
    }

    fn is_read_only(action: &ObjectAction) -> bool {
        matches!(
            action,
            ObjectAction::Find(_) | ObjectAction::NeedsDeletion(_)
        )
    }

    fn envelope(response: ObjectResponse) -> Response {
        Response::Object(response)
    }
}

impl Hosted for Coordinator {
    const KIND: LogKind = LogKind::Transactions;

    fn topic(image: &Image) -> Option<TopicId> {
        image.transactions_topic().map(|topic| topic.id)
    }

    fn create(_: &Environment) -> Self {
        Self::new()
    }

    fn is_read_only(request: &TransactionRequest) -> bool {
        matches!(
            request.action,
            TransactionAction::Describe | TransactionAction::List(_)
        )
    }

    fn envelope(response: TransactionResponse) -> Response {
        Response::Transaction(response)
    }
}

/// The logs of one kind of machine on one core.
#[derive(Debug)]
pub(super) struct StateLogs<M: Hosted> {
    logs: BTreeMap<PartitionId, StateLog<M>>,
    store_requests: BTreeMap<StoreId, StoreSender>,
    /// Tokens are never reused, so a reloaded machine ignores the results for its predecessor.
    last_token: u64,
}

#[derive(Debug)]
struct StateLog<M: Hosted> {
    loader: Loader,
    machine: M,
    writer: Writer<StateEffect<M>>,
}

/// The machine that has sent a request to the object store.
#[derive(Debug)]
struct StoreSender {
    log: PartitionId,
    token: u64,
}

impl<M: Hosted> StateLogs<M> {
    pub fn new() -> Self {
        Self {
            logs: BTreeMap::new(),
            store_requests: BTreeMap::new(),
            last_token: 0,
        }
    }

    /// Starts the replay if `id` is a log of this machine that this core leads.
    pub fn load(&mut self, id: PartitionId, partitions: &mut Partitions, cx: &mut CoreContext) {
        let is_usable =
            |replica: &&Replica| replica.is_ready_leader() && !replica.store.has_failed();
        if M::topic(&cx.env.image) == Some(id.topic)
            && !cx.env.is_stopping
            && let Some(replica) = partitions.get(id).filter(is_usable)
        {
            self.logs.entry(id).or_insert_with(|| StateLog {
                loader: Loader::new(id, replica.log().start()),
                machine: M::create(cx.env),
                writer: Writer::new(replica.log().end()),
            });
            self.continue_load(id, partitions, cx);
        }
    }

    /// Drops a machine. Its uncommitted transitions may still be committed later.
    pub fn unload(&mut self, id: PartitionId, rejection: Rejection, cx: &mut CoreContext) {
        let Some(mut log) = self.logs.remove(&id) else {
            return;
        };
        cx.calls.cancel_all_of(id);
        let replies = log
            .writer
            .into_withheld()
            .filter_map(|effect| match effect {
                StateEffect::Reply(request, _) => Some(request),
                _ => None,
            });
        for request in replies.chain(log.machine.close()) {
            cx.reply(request, Err(rejection));
        }
    }

    pub fn stop(&mut self, cx: &mut CoreContext) {
        while let Some((&id, _)) = self.logs.first_key_value() {
            self.unload(id, Rejection::NotLeader, cx);
        }
    }

    fn continue_load(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        let Some((log, replica)) = self.logs.get_mut(&id).zip(partitions.get(id)) else {
            return;
        };
        while let Some(step) = log
            .loader
            .next_step(replica.log().start()..replica.log().end())
        {
            match step {
                Step::Read(from) => loader::fetch(M::KIND, replica, from, cx),
                Step::Restart => log.machine = M::create(cx.env),
                Step::Activate => return self.run(id, partitions, cx, M::start),
            }
        }
    }

    pub fn handle(
        &mut self,
        request_id: RequestId,
        id: PartitionId,
        request: M::Request,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) -> Result<(), Rejection> {
        self.check_active(id, !M::is_read_only(&request), partitions, cx.env)?;
        self.run(id, partitions, cx, |machine, cx| {
            machine.handle(request_id, request, cx)
        });
        Ok(())
    }

    fn check_active(
        &self,
        id: PartitionId,
        writes: bool,
        partitions: &mut Partitions,
        env: &Environment,
    ) -> Result<(), Rejection> {
        let leader = partitions.readable_leader(id, None, env)?;
        if writes {
            leader.check_writable(env)?;
        }
        let log = self.logs.get(&id).ok_or(Rejection::NotLeader)?;
        log.loader.check_loaded()?;
        if log.writer.is_full() {
            return Err(Rejection::Overloaded);
        }
        Ok(())
    }

    /// Calls an active machine, appends its transitions and releases the effects that are committed.
    fn run(
        &mut self,
        id: PartitionId,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
        operation: impl FnOnce(&mut M, &mut StateContext<M>),
    ) {
        let log = self.logs.get_mut(&id).filter(|log| log.loader.is_loaded());
        let Some((log, replica)) = log.zip(partitions.get_mut(id)) else {
            return;
        };
        let mut effects = Vec::new();
        let context = &mut StateContext {
            log: id,
            epoch: replica.epoch(),
            log_start: replica.log().start(),
            log_end: replica.log().end(),
            now: cx.env.now,
            image: &cx.env.image,
            settings: &cx.env.settings.store,
            config: &cx.env.settings.config,
            counters: cx.counters,
            effects: &mut effects,
            last_token: &mut self.last_token,
        };
        operation(&mut log.machine, context);
        while let Some(batch) = log.machine.next_batch(cx.env.now) {
            log.writer.append(batch, cx.now);
        }
        let mut immediate = Vec::new();
        for effect in effects {
            match effect {
                StateEffect::Immediate(effect) => immediate.push(*effect),
                effect => log.writer.withhold(effect),
            }
        }
        log.writer.flush(replica, cx);
        for effect in immediate
            .into_iter()
            .chain(core::iter::from_fn(|| log.writer.release()))
        {
            match effect {
                StateEffect::Reply(request, result) => cx.reply(request, result.map(M::envelope)),
                StateEffect::Immediate(_) => unreachable!("an immediate effect is nested"),
                StateEffect::Call(token, target, call) => {
                    let caller = Caller::Log(M::KIND, id, Purpose::Machine(token));
                    cx.call(caller, target, call.into_request(target))
                }
                StateEffect::Store(token, request) => {
                    let sender = StoreSender { log: id, token };
                    self.store_requests.insert(cx.store(request), sender);
                }
                StateEffect::AdvanceLogStart(offset) => {
                    let offset = offset.min(replica.high_watermark());
                    replica.store.delete_before(offset, cx)
                }
            }
        }
    }

    /// Completes an append with its committed end offset or an error.
    pub fn on_appended(
        &mut self,
        id: PartitionId,
        outcome: Result<Offset, Rejection>,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        match (self.logs.get_mut(&id), outcome) {
            (None, _) => {}
            (Some(log), Ok(end)) => {
                log.writer.on_committed(end, cx.now);
                self.run(id, partitions, cx, |_, _| {});
            }
            (Some(_), Err(rejection)) => {
                self.unload(id, rejection, cx);
                self.load(id, partitions, cx);
            }
        }
    }

    /// Handles the response to a call of the log `id`.
    pub fn on_response(
        &mut self,
        id: PartitionId,
        purpose: Purpose,
        result: RequestResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        match (purpose, self.logs.get_mut(&id)) {
            (_, None) => {}
            (Purpose::Load, Some(log)) => {
                let chunks = loader::fetched_batches(result).map_err(ReadError::from);
                log.loader.on_read(chunks, cx, |header, batch| {
                    log.machine.replay(header, &batch)?;
                    Ok(batch.len())
                });
                self.continue_load(id, partitions, cx);
            }
            (Purpose::Machine(token), Some(_)) => self.run(id, partitions, cx, |machine, cx| {
                machine.on_response(token, M::Call::result(result), cx)
            }),
        }
    }

    pub fn owns_store(&self, id: StoreId) -> bool {
        self.store_requests.contains_key(&id)
    }

    pub fn on_store(
        &mut self,
        request: StoreId,
        result: StoreResult,
        partitions: &mut Partitions,
        cx: &mut CoreContext,
    ) {
        if let Some(StoreSender { log, token }) = self.store_requests.remove(&request) {
            self.run(log, partitions, cx, |machine, cx| {
                machine.on_store(token, result, cx)
            });
        }
    }

    /// Times out appends, repeats failed reads and maintains the machines. Called once a second.
    pub fn maintain(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        for id in Vec::from_iter(self.logs.keys().copied()) {
            if self.logs[&id].writer.stalled_ms(cx.now) > COMMIT_TIMEOUT_MS {
                self.on_appended(id, Err(Rejection::RequestTimedOut), partitions, cx);
            }
            if let Some(log) = self.logs.get_mut(&id) {
                log.loader.resume();
            }
            self.continue_load(id, partitions, cx);
            let is_active = self.check_active(id, true, partitions, cx.env).is_ok();
            self.run(id, partitions, cx, |machine, cx| {
                if is_active {
                    machine.maintain(cx);
                }
            });
        }
    }

    /// The machines, including those that are loading.
    pub fn machines(&self) -> impl Iterator<Item = &M> {
        self.logs.values().map(|log| &log.machine)
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.logs
            .values()
            .filter_map(|log| log.machine.next_deadline())
            .min()
    }

    pub fn tick(&mut self, partitions: &mut Partitions, cx: &mut CoreContext) {
        let due = self
            .logs
            .iter()
            .filter(|(_, log)| log.machine.next_deadline().is_some_and(|at| at <= cx.now));
        for id in Vec::from_iter(due.map(|(id, _)| *id)) {
            self.run(id, partitions, cx, |machine, cx| machine.tick(cx));
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        for log in checker.walk(self.logs.values()) {
            log.machine.check_invariants(checker);
        }
    }
}
