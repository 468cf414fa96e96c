//! Transactional producers. Each id has two instances, so that one can continue as a zombie.
//!
//! In the first protocol, a broker cannot tell a late request from one of the next transaction (KIP-890). An
//! instance therefore starts that transaction only with a new epoch, or once its requests have ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use corelog_engine::ids::{Offset, PartitionId, Producer, ProducerId};
use corelog_engine::operation::{self, PartitionOperation};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, GroupAction, MemberFence, OffsetToCommit, Request, RequestId, Response,
};
use corelog_engine::transaction::{
    AddParticipants, EndTransaction, InitProducer, Outcome, Participant, Protocol, ToCoordinator,
    TransactionAction, TransactionResponse, TransactionalCommit, coordinator_of,
};

use super::{
    IDS, NO_SPURIOUS_ERRORS, PendingTransactionRequest, Purpose, Transaction, is_fatal,
    is_member_error, rejection_of,
};
use crate::batches::{ProducerSequence, sequence_after};
use crate::cluster::clients::Client;
use crate::cluster::faults::Fault;
use crate::cluster::objects::is_upload_error;
use crate::cluster::producers::{is_misplaced, is_sequence_error};
use crate::cluster::requests::{self, PendingRequest, RequestKind};
use crate::cluster::world::World;
use crate::ledger::BatchIndex;
use crate::violation::{CheckResult, Violation, ensure};

/// The maximum delay of a late request, in microseconds.
const LATE_US: u64 = 3_000_000;

/// A request that an instance repeats until it has a result.
#[derive(Clone, Debug, PartialEq)]
enum Operation {
    Init,
    Add(Vec<Participant>),
    Write(PartitionId, BatchIndex),
    Offsets(Option<MemberFence>),
    End(Outcome),
}

#[derive(Debug)]
struct Step {
    operation: Operation,
    in_flight: Option<RequestId>,
    attempts: u32,
    /// Whether all earlier batches for the partition were acknowledged when the last attempt was sent.
    is_next: bool,
}

/// A host on which the producer of a transactional id can run.
#[derive(Debug)]
pub(in crate::cluster) struct Instance {
    /// The index in [`IDS`].
    pub id: usize,
    /// The client index of the id's other instance.
    other: usize,
    /// The running process, if any.
    process: Option<Process>,
    /// The time of the last acknowledged commit.
    pub committed_us: u64,
}

#[derive(Debug)]
struct Process {
    number: u64,
    protocol: Protocol,
    identity: Option<Producer>,
    /// The time of the last InitProducer.
    initialized_us: u64,
    sequences: BTreeMap<PartitionId, i32>,
    /// The partitions that have acknowledged a batch, and so reject a reordered one.
    known: BTreeSet<(ProducerId, PartitionId)>,
    /// The index of the latest transaction.
    transaction: usize,
    steps: VecDeque<Step>,
    /// Whether a late request could reopen the latest transaction, or its sequences have a gap.
    needs_new_epoch: bool,
    sleeps_until_us: u64,
}

impl Instance {
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn is_idle(&self) -> bool {
        self.process
            .as_ref()
            .is_none_or(|process| process.steps.is_empty())
    }
}

impl Process {
    fn replace_steps(&mut self, operations: impl IntoIterator<Item = Operation>) {
        let steps = operations.into_iter().map(|operation| Step {
            operation,
            in_flight: None,
            attempts: 0,
            is_next: false,
        });
        self.steps = steps.collect();
    }

    /// Whether it has a transaction and has not requested its end.
    fn may_abort(&self) -> bool {
        self.steps.len() > 1
    }

    fn abort(&mut self) {
        self.needs_new_epoch = true;
        self.replace_steps([Operation::End(Outcome::Abort)]);
    }
}

impl World {
    pub(in crate::cluster) fn add_transactional_clients(&mut self) {
        for id in 0..self.plan.transactions.ids {
            let first = self.clients.all.len();
            for other in [first + 1, first] {
                self.clients.all.push(Client::Instance(Box::new(Instance {
                    id,
                    other,
                    process: None,
                    committed_us: 0,
                })));
            }
            self.start_producer(first);
        }
        if self.plan.has_log_models() {
            self.clients.all.push(Client::Auditor);
        }
    }

    fn instance(&mut self, client: usize) -> &mut Instance {
        match &mut self.clients.all[client] {
            Client::Instance(instance) => instance,
            other => unreachable!("{other:?}"),
        }
    }

    fn running(&mut self, client: usize) -> &mut Process {
        let process = self.instance(client).process.as_mut();
        process.unwrap_or_else(|| unreachable!("client {client} is not running"))
    }

    /// Starts a process on an instance, in place of the running one.
    fn start_producer(&mut self, client: usize) {
        self.transactions.processes += 1;
        let mut process = Process {
            number: self.transactions.processes,
            protocol: self.rng.pick(&[Protocol::V1, Protocol::V2]),
            identity: None,
            initialized_us: 0,
            sequences: BTreeMap::new(),
            known: BTreeSet::new(),
            transaction: 0,
            steps: VecDeque::new(),
            needs_new_epoch: false,
            sleeps_until_us: 0,
        };
        process.replace_steps([Operation::Init]);
        self.instance(client).process = Some(process);
    }

    /// Leaves at most one instance of each id running. The transactions of the others must time out.
    pub(in crate::cluster) fn stop_some_producers(&mut self) {
        for client in 0..self.clients.all.len() {
            if let Client::Instance(instance) = &self.clients.all[client] {
                let other = instance.other;
                if self.rng.one_in(2) || self.instance(other).is_running() {
                    self.instance(client).process = None;
                }
            }
        }
    }

    fn running_instances(&self) -> Vec<usize> {
        let all = self.clients.all.iter().enumerate();
        let running = all.filter(
            |(_, client)| matches!(client, Client::Instance(client) if client.is_running()),
        );
        running.map(|(client, _)| client).collect()
    }

    /// Makes all producers stall until [`World::restart_producers`].
    pub(in crate::cluster) fn suspend_producers(&mut self) {
        for client in self.running_instances() {
            self.running(client).sleeps_until_us = u64::MAX;
        }
    }

    /// Replaces the process of each running instance.
    pub(in crate::cluster) fn restart_producers(&mut self) {
        for client in self.running_instances() {
            self.start_producer(client);
        }
    }

    /// Runs until a request to commit is in transit.
    pub(in crate::cluster) fn await_commit_request(&mut self) -> CheckResult {
        self.run_until("a producer commits", |world| {
            let mut purposes = world.requests.values().filter_map(PendingRequest::purpose);
            purposes.any(|purpose| matches!(purpose, Purpose::End(.., Outcome::Commit)))
        })
    }

    /// Runs one action of an instance.
    pub(in crate::cluster) fn run_instance(&mut self, client: usize) -> CheckResult {
        let now_us = self.now_us;
        let process = self.instance(client).process.as_ref();
        if process.is_none_or(|process| now_us < process.sleeps_until_us) {
            return Ok(());
        }
        if !self.in_liveness_phase
            && self
                .rng
                .one_in(self.plan.transactions.producer_fault_one_in)
        {
            self.disrupt(client);
            return Ok(());
        }
        if self.running(client).steps.is_empty() {
            self.plan_transaction(client);
        }
        self.send_steps(client)
    }

    fn disrupt(&mut self, client: usize) {
        let stall_us = u64::from(self.plan.transactions.timeout_ms) * 2_000;
        let wakes_us = self.now_us + self.rng.below(stall_us);
        let other = self.instance(client).other;
        match self.rng.below(6) {
            0 => self.start_producer(client),
            1 => self.running(client).sleeps_until_us = wakes_us,
            2 | 3 => self.start_producer(other),
            4 if self.running(client).may_abort() => self.running(client).abort(),
            _ => self.running(client).replace_steps([Operation::Init]),
        }
    }

    fn requests_of(&self, client: usize) -> impl Iterator<Item = &PendingRequest> {
        self.requests
            .values()
            .filter(move |request| request.client == client)
    }

    /// Plans the next transaction, or the new epoch that it needs.
    fn plan_transaction(&mut self, client: usize) {
        let Instance {
            id, committed_us, ..
        } = *self.instance(client);
        if self.in_liveness_phase && committed_us > self.transactions.liveness_us {
            return;
        }
        let source = self.source_partitions().first().copied();
        if !self.in_liveness_phase && !self.may_publish(source) {
            return;
        }
        let has_requests = self.requests_of(client).next().is_some();
        let is_impatient = self.rng.one_in(4);
        let process = self.running(client);
        let (protocol, Some(producer)) = (process.protocol, process.identity) else {
            return;
        };
        if protocol == Protocol::V1 && (process.needs_new_epoch || has_requests) {
            if is_impatient || !has_requests {
                process.replace_steps([Operation::Init]);
            }
            return;
        }
        let index = self.transactions.all.len();
        let partitions = self.tenant_partitions();
        let mut writes = Vec::new();
        let mut batches = Vec::new();
        for _ in 0..self.rng.between(1, 4) {
            let partition = self.rng.pick(&partitions);
            let sequences = &self.running(client).sequences;
            let sequence = sequences.get(&partition).copied().unwrap_or(0);
            let fields = ProducerSequence {
                id: producer.id.0 as i64,
                epoch: producer.epoch.0 as i16,
                sequence,
            };
            let batch = self.build_messages(partition, Some(fields), true);
            let batch = self.attach_uploads(partition.topic, batch);
            let next = sequence_after(sequence, batch.timestamps.len());
            self.running(client).sequences.insert(partition, next);
            let batch = self.ledger.register_batch(partition, batch);
            self.transactions.by_batch.insert(batch, index);
            batches.push(batch);
            writes.push(Operation::Write(partition, batch));
        }
        if !self.rng.one_in(3) {
            let position = self.rng.below(writes.len() as u64 + 1) as usize;
            let fence = self.random_fence(self.input_of(id).0);
            writes.insert(position, Operation::Offsets(fence));
        }
        let mut operations = Vec::new();
        let mut added = BTreeSet::new();
        for write in writes {
            let participant = self.participant_of(id, &write);
            if protocol == Protocol::V1 && added.insert(participant.clone()) {
                operations.push(Operation::Add(participant.into_iter().collect()));
            }
            operations.push(write);
        }
        let aborts =
            !self.in_liveness_phase && self.rng.one_in(self.plan.transactions.abort_one_in);
        operations.push(Operation::End(if aborts {
            Outcome::Abort
        } else {
            Outcome::Commit
        }));
        self.transactions.all.push(Transaction {
            id,
            protocol,
            producer,
            started_us: self.now_us,
            batches,
            commit_requests: 0,
            offset_requests: 0,
            has_offsets: false,
            outcome: None,
        });
        let process = self.running(client);
        process.transaction = index;
        process.replace_steps(operations);
    }

    fn participant_of(&self, id: usize, write: &Operation) -> Option<Participant> {
        let group = self.input_of(id).0;
        let (partition, group) = match write {
            Operation::Write(partition, _) => (*partition, None),
            _ => (
                self.consensus.image.group_coordinator(group)?,
                Some(group.into()),
            ),
        };
        Some(Participant { partition, group })
    }

    /// The current or an earlier identity of a random member of the group.
    fn random_fence(&mut self, group: &str) -> Option<MemberFence> {
        let members = self.clients.all.iter().filter_map(|client| match client {
            Client::Member(member) if member.group == group => Some(member),
            _ => None,
        });
        let fences: Vec<&MemberFence> = members.flat_map(|member| member.fences()).collect();
        let index = self.rng.below(fences.len() as u64) as usize;
        let fence = if !self.in_liveness_phase {
            fences.get(index)
        } else {
            None
        };
        fence.map(|fence| (*fence).clone())
    }

    /// Sends the first step, and the writes that may be in flight with it.
    fn send_steps(&mut self, client: usize) -> CheckResult {
        let mut unacknowledged = BTreeSet::new();
        for index in 0..self.running(client).steps.len() {
            let process = self.running(client);
            let step = &process.steps[index];
            let operation = step.operation.clone();
            let is_queued = step.in_flight.is_none();
            let (is_next, may_overlap) = match (&operation, process.identity) {
                (Operation::Write(partition, _), Some(producer)) => {
                    let is_next = unacknowledged.insert(*partition);
                    (
                        is_next,
                        is_next || process.known.contains(&(producer.id, *partition)),
                    )
                }
                (other, _) => (true, matches!(other, Operation::Offsets(_))),
            };
            if index > 0 && !may_overlap {
                break;
            }
            if is_queued {
                let is_late = self.is_late();
                let in_flight = self.send_operation(client, &operation, is_late)?;
                let is_duplicated = self.is_late();
                if is_duplicated {
                    self.send_operation(client, &operation, true)?;
                }
                let step = &mut self.running(client).steps[index];
                step.in_flight = in_flight;
                step.is_next = is_next;
                step.attempts += 1 + u32::from(is_duplicated);
            }
            if !may_overlap {
                break;
            }
        }
        Ok(())
    }

    fn is_late(&mut self) -> bool {
        !self.in_liveness_phase && self.rng.one_in(self.plan.transactions.late_request_one_in)
    }

    fn to_coordinator(
        &self,
        id: usize,
        operation: impl operation::Operation<Action = TransactionAction>,
    ) -> Option<(PartitionId, Request)> {
        let request = ToCoordinator {
            coordinator: coordinator_of(&self.consensus.image, self.plan.tenant_id(), IDS[id])?,
            tenant: self.plan.tenant_id(),
            id: IDS[id].into(),
            operation,
        };
        Some(request.into_request())
    }

    fn end_request(&self, index: usize, outcome: Outcome) -> Option<(PartitionId, Request)> {
        let transaction = &self.transactions.all[index];
        let operation = EndTransaction {
            producer: transaction.producer,
            outcome,
            protocol: transaction.protocol,
            unused_id: None,
        };
        self.to_coordinator(transaction.id, operation)
    }

    /// Returns `None` if no broker is available.
    fn send_operation(
        &mut self,
        client: usize,
        operation: &Operation,
        is_late: bool,
    ) -> Result<Option<RequestId>, Violation> {
        let latency_us = self.plan.conditions.latency_us;
        self.clients.delay_us = self.rng.skewed(if is_late { LATE_US } else { latency_us });
        let id = self.instance(client).id;
        let now_us = self.now_us;
        let Process {
            number,
            identity,
            transaction: index,
            ..
        } = *self.running(client);
        let is_fenced = identity.is_some_and(|producer| self.transactions.is_fenced(producer));
        let count = u32::from(!is_fenced);
        let (request, purpose) = match operation {
            Operation::Init => {
                let Some(unused) = self.init_producer(None)? else {
                    return Ok(None);
                };
                self.running(client).initialized_us = now_us;
                let operation = InitProducer {
                    timeout_ms: self.plan.transactions.timeout_ms,
                    current: identity,
                    unused_id: unused.id,
                    is_exclusive: false,
                };
                (self.to_coordinator(id, operation), Purpose::Init(number))
            }
            Operation::Add(participants) => {
                let operation = AddParticipants {
                    producer: self.transactions.all[index].producer,
                    participants: participants.clone(),
                };
                (self.to_coordinator(id, operation), Purpose::Add)
            }
            Operation::Write(partition, batch) => {
                self.transactions
                    .permitted
                    .extend((!is_fenced).then_some(*batch));
                self.trace.cover_if(is_fenced, "write of a zombie");
                let route = self.route(*partition);
                return Ok(route.map(|route| self.publish(client, *partition, route, &[*batch])));
            }
            Operation::Offsets(fence) => {
                self.transactions.all[index].offset_requests += count;
                let generation = fence.as_ref().map(|fence| fence.generation.0);
                let request = self.to_group(id, self.offset_commit(index, fence.clone()));
                (request, Purpose::Offsets(index, generation))
            }
            Operation::End(outcome) => {
                if *outcome == Outcome::Commit {
                    self.transactions.all[index].commit_requests += count;
                }
                let is_adding = self
                    .requests_of(client)
                    .any(|request| request.purpose() == Some(Purpose::Add));
                self.running(client).needs_new_epoch |= is_adding;
                let purpose = Purpose::End(number, index, *outcome);
                (self.end_request(index, *outcome), purpose)
            }
        };
        let expected = PendingTransactionRequest {
            id,
            purpose,
            is_fenced,
        };
        Ok(request.and_then(|request| self.send_transaction_request(client, request, expected)))
    }

    fn offset_commit(&self, index: usize, fence: Option<MemberFence>) -> GroupAction {
        let transaction = &self.transactions.all[index];
        let offset = OffsetToCommit {
            partition: self.input_of(transaction.id).1,
            offset: Offset(index as u64 + 1).into(),
            leader_epoch: None,
            metadata: (index + 1).to_string(),
        };
        GroupAction::CommitInTransaction(Box::new(TransactionalCommit {
            transaction: transaction.reference(),
            producer: transaction.producer,
            commit: Commit {
                fence,
                offsets: vec![offset],
                is_reset: false,
            },
            serial: None,
        }))
    }

    /// Updates an instance with the outcome of a request.
    pub(in crate::cluster) fn on_instance_outcome(
        &mut self,
        request: RequestId,
        pending: &PendingRequest,
        outcome: requests::Outcome,
    ) -> CheckResult {
        let client = pending.client;
        let now_us = self.now_us;
        let instance = self.instance(client);
        let mut steps = instance.process.iter().flat_map(|process| &process.steps);
        let id = instance.id;
        let index = steps.position(|step| step.in_flight == Some(request));
        let result = match outcome {
            requests::Outcome::Completed(result) => result,
            requests::Outcome::Unknown => Err(Rejection::RequestTimedOut),
        };
        if matches!(pending.purpose(), Some(Purpose::Init(_))) && result.is_err() {
            self.transactions.contested_us[id] = now_us;
        }
        let Some(index) = index else {
            return Ok(());
        };
        if let Some(rejection) = rejection_of(&result) {
            self.running(client).steps[index].in_flight = None;
            return self.on_step_failed(request, pending, index, rejection);
        }
        let process = self.running(client);
        let operation = process.steps.remove(index).map(|step| step.operation);
        if let Ok(Response::Transaction(
            TransactionResponse::Init(producer) | TransactionResponse::End(producer),
        )) = result
            && process.identity.replace(producer) != Some(producer)
        {
            process.sequences.clear();
            process.needs_new_epoch = false;
        }
        match (operation, process.identity) {
            (Some(Operation::Write(partition, _)), Some(producer)) => {
                process.known.insert((producer.id, partition));
            }
            (Some(Operation::End(outcome)), _) => self.on_ended(client, outcome),
            _ => {}
        }
        // The remaining steps wait for the next action at times, so that faults can precede them.
        if self.rng.one_in(3) || now_us < self.running(client).sleeps_until_us {
            Ok(())
        } else {
            self.send_steps(client)
        }
    }

    fn on_ended(&mut self, client: usize, outcome: Outcome) {
        let opposite = match outcome {
            Outcome::Abort => Outcome::Commit,
            Outcome::Commit => {
                self.instance(client).committed_us = self.now_us;
                Outcome::Abort
            }
        };
        let index = self.running(client).transaction;
        if !self.running(client).needs_new_epoch
            && self.is_late()
            && let Some(request) = self.end_request(index, opposite)
        {
            let expected = PendingTransactionRequest {
                id: self.instance(client).id,
                purpose: Purpose::Contradiction(index, opposite),
                is_fenced: false,
            };
            self.send_transaction_request(client, request, expected);
        }
    }

    fn on_step_failed(
        &mut self,
        request: RequestId,
        pending: &PendingRequest,
        index: usize,
        rejection: Rejection,
    ) -> CheckResult {
        let client = pending.client;
        let identity = self.running(client).identity;
        let is_fenced = identity.is_some_and(|producer| self.transactions.is_fenced(producer));
        let is_stubborn = is_fenced && !self.in_liveness_phase && !self.rng.one_in(4);
        let aborts = self.rng.one_in(2);
        let process = self.running(client);
        let step = &process.steps[index];
        let operation = step.operation.clone();
        if is_member_error(rejection) {
            // A commit without these offsets must not make them visible.
            match step.attempts {
                1 => drop(process.steps.remove(index)),
                _ => process.abort(),
            }
            return Ok(());
        }
        if is_misplaced(rejection) || is_upload_error(rejection) {
            process.abort();
            self.trace.cover("abort after a rejected write");
            return Ok(());
        }
        let has_failed = is_fatal(rejection) || (is_sequence_error(rejection) && is_fenced);
        if !has_failed {
            let is_reordered =
                !step.is_next && matches!(rejection, Rejection::OutOfOrderSequence(_));
            return ensure(
                !is_sequence_error(rejection) || is_reordered,
                "a correct producer gets no sequence or epoch error",
                || format!("{rejection:?} for {pending:?}"),
            );
        }
        // In the first protocol, a transaction without participants cannot be aborted.
        let may_be_empty =
            operation == Operation::End(Outcome::Abort) && rejection == Rejection::InvalidTxnState;
        ensure(
            is_fenced || may_be_empty || self.may_have_failed(client, request),
            NO_SPURIOUS_ERRORS,
            || format!("{rejection:?} for {identity:?}: {pending:?}"),
        )?;
        let other = self.instance(client).other;
        let has_successor = self.instance(other).is_running();
        let process = self.running(client);
        match operation {
            Operation::Init if has_successor => self.instance(client).process = None,
            Operation::Init => self.start_producer(client),
            _ if is_stubborn => drop(process.steps.remove(index)),
            _ if aborts && process.may_abort() => process.abort(),
            _ => process.replace_steps([Operation::Init]),
        }
        Ok(())
    }

    /// Whether the coordinator may have fenced an instance without telling any client.
    fn may_have_failed(&mut self, client: usize, failed: RequestId) -> bool {
        let id = self.instance(client).id;
        let Process {
            initialized_us,
            transaction,
            ..
        } = *self.running(client);
        let mut pending = self.requests.iter().filter(|request| *request.0 != failed);
        let is_initializing = pending.any(|(_, other)| {
            matches!(&other.kind, RequestKind::Transaction(request)
                if request.id == id && matches!(request.purpose, Purpose::Init(_)))
        });
        // The margin covers clock drift.
        let timeout_us = u64::from(self.plan.transactions.timeout_ms) * 700;
        let transaction = self.transactions.all.get(transaction);
        let is_overdue = transaction
            .is_some_and(|transaction| self.now_us > transaction.started_us + timeout_us);
        let is_contested = is_initializing || self.transactions.contested_us[id] >= initialized_us;
        is_contested || is_overdue || self.plan.has_fault(Fault::ClockStep)
    }
}

impl PendingRequest {
    fn purpose(&self) -> Option<Purpose> {
        match &self.kind {
            RequestKind::Transaction(request) => Some(request.purpose),
            _ => None,
        }
    }
}
