//! The workload of transactions and compaction. Transactional [`producers`] write records and offsets.
//! Responses, markers and visible offsets each reveal the outcome of a transaction, and must agree.
//! [`logs`] replays the committed batches, and compares fetch responses and replicas with the result.

mod liveness;
mod logs;
mod plan;
mod producers;

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{PartitionId, Producer};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupAction, GroupRequest, GroupResponse, OffsetFetch, Request, RequestId, RequestResult,
    Response,
};
use corelog_engine::transaction::{Outcome, Protocol, TransactionRef, TransactionResponse};

pub(super) use logs::is_compacted_copy;
pub use plan::TransactionPlan;
pub(super) use producers::Instance;

use super::requests::{PendingRequest, RequestKind};
use super::tenants::NEIGHBOR_TOPIC;
use super::world::World;
use crate::ledger::BatchIndex;
use crate::violation::{CheckResult, Violation, ensure};

/// A consumer does not see the records of an aborted or open transaction.
pub const COMMITTED_READS: &str = "read_committed returns only committed records";
/// The last stable offset is not above the first record of an open transaction.
pub const STABLE_PREFIX: &str = "all transactions below the last stable offset are decided";
/// On one replica, and for a client that sends its leader epoch.
pub const STABLE_OFFSET: &str = "the last stable offset never decreases";
/// The markers, offsets and responses of a transaction agree, and only its producer commits it.
pub const ATOMICITY: &str = "a transaction has one outcome";
/// The records and offsets of a committed transaction are visible.
pub const DURABILITY: &str = "a committed transaction is not lost";
/// Without faults, every transaction ends.
pub const COMPLETION: &str = "no transaction hangs";
/// A request that is sent after a newer epoch or generation was issued changes nothing.
pub const FENCING: &str = "a fenced producer or a stale member has no effect";
/// A producer gets a fatal error only after a timeout or the start of another producer.
pub const NO_SPURIOUS_ERRORS: &str = "a transaction fails only for a reason";
/// A compacted batch has a subset of the records of the original.
pub const COMPACTED_COPIES: &str = "compaction changes no record";
/// Compaction removes only aborted records, superseded records and tombstones.
pub const LATEST_VALUES: &str = "compaction keeps the latest value of each key";
/// No replica has a value without the tombstone that deleted it.
pub const DELETED_KEYS: &str = "a deleted key does not return";
/// Without faults, every replica removes all that it may remove.
pub const COMPACTION_PROGRESS: &str = "obsolete records are removed";
/// A retry of a producer's last batch is recognized even if its records were removed.
pub const KEPT_SEQUENCES: &str = "compaction keeps the last sequence of each producer";

/// The client's timeout, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 2_000;

/// The transactional ids. They hash to the tenant's first coordinator, so that a run needs no others.
const IDS: [&str; 3] = ["app-3", "app-16", "app-45"];

/// The number of user partitions for which only transactions commit offsets.
const INPUT_PARTITIONS: usize = 2;

/// The observations of one transaction. Its index plus one is the offset that it commits.
#[derive(Debug)]
struct Transaction {
    /// The index in [`IDS`].
    id: usize,
    protocol: Protocol,
    producer: Producer,
    started_us: u64,
    batches: Vec<BatchIndex>,
    /// The requests to commit that were neither sent by a fenced producer nor definitively rejected.
    commit_requests: u32,
    /// The same count for its offset commits.
    offset_requests: u32,
    /// Whether its offset commit was acknowledged.
    has_offsets: bool,
    /// The outcome, and the first evidence of it.
    outcome: Option<(Outcome, Evidence)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Response,
    Marker(PartitionId, u64),
    Offset,
}

/// The observations of all transactions and logs.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    all: Vec<Transaction>,
    by_batch: BTreeMap<BatchIndex, usize>,
    /// The batches that were sent before their producer was fenced.
    permitted: BTreeSet<BatchIndex>,
    /// The process to which a coordinator issued each identity.
    issued: BTreeMap<Producer, u64>,
    /// The number of producer processes that have started.
    processes: u64,
    /// The start of the liveness phase.
    liveness_us: u64,
    /// For each id, the last time at which an InitProducer failed, possibly after taking effect.
    contested_us: [u64; IDS.len()],
    /// For each id, the time of the last stable offset fetch that succeeded.
    stable_us: [u64; IDS.len()],
    logs: BTreeMap<PartitionId, logs::Log>,
}

impl Transactions {
    /// Whether a coordinator has issued a newer epoch.
    fn is_fenced(&self, producer: Producer) -> bool {
        let mut later = self.issued.range(producer..).map(|entry| entry.0);
        later.any(|issued| issued.id == producer.id && issued.epoch > producer.epoch)
    }

    /// The transaction that a publish of this batch names.
    pub fn reference_of(&self, batch: BatchIndex) -> Option<Box<TransactionRef>> {
        let transaction = &self.all[*self.by_batch.get(&batch)?];
        Some(Box::new(transaction.reference()))
    }

    /// Whether the batch belongs to a transaction that is known to have aborted.
    pub fn is_aborted(&self, batch: BatchIndex) -> bool {
        let outcome = self
            .by_batch
            .get(&batch)
            .and_then(|index| self.all[*index].outcome);
        matches!(outcome, Some((Outcome::Abort, _)))
    }

    fn observe(&mut self, index: usize, outcome: Outcome, evidence: Evidence) -> CheckResult {
        let is_fenced = self.is_fenced(self.all[index].producer);
        let transaction = &mut self.all[index];
        let first = *transaction.outcome.get_or_insert((outcome, evidence));
        let details = || format!("{outcome:?} by {evidence:?} for {index}: {transaction:?}");
        let is_acknowledged =
            [first, (outcome, evidence)].contains(&(Outcome::Commit, Evidence::Response));
        let invariant = if is_acknowledged {
            DURABILITY
        } else {
            ATOMICITY
        };
        ensure(first.0 == outcome, invariant, details)?;
        ensure(
            outcome == Outcome::Abort || transaction.commit_requests > 0,
            if is_fenced { FENCING } else { ATOMICITY },
            details,
        )
    }

    /// The offset of the id's latest transaction that is known to have committed one, or zero.
    fn committed_offset(&self, id: usize) -> u64 {
        let mut all = self.all.iter();
        let latest = all.rposition(|transaction| {
            transaction.id == id && transaction.has_offsets && transaction.is_committed()
        });
        latest.map_or(0, |index| index as u64 + 1)
    }
}

impl Transaction {
    fn reference(&self) -> TransactionRef {
        TransactionRef {
            id: IDS[self.id].into(),
            protocol: self.protocol,
        }
    }

    fn is_committed(&self) -> bool {
        matches!(self.outcome, Some((Outcome::Commit, _)))
    }
}

/// The data needed to check the response to a request of this workload. Publishes use [`RequestKind::Publish`].
#[derive(Clone, Debug)]
pub struct PendingTransactionRequest {
    /// The index in [`IDS`].
    id: usize,
    purpose: Purpose,
    /// Set if the request must have no effect.
    is_fenced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// From this process.
    Init(u64),
    Add,
    /// For this transaction, with the generation of a member.
    Offsets(usize, Option<u32>),
    /// From this process, for this transaction.
    End(u64, usize, Outcome),
    /// The opposite of this transaction's acknowledged outcome.
    Contradiction(usize, Outcome),
    /// A stable fetch has the lowest offset that it may return.
    FetchOffsets(Option<u64>),
}

/// Whether the request had no effect, and its transaction cannot continue.
fn is_fatal(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::ProducerFenced
            | Rejection::InvalidProducerEpoch(_)
            | Rejection::InvalidTxnState
            | Rejection::InvalidProducerIdMapping
    )
}

/// Whether an offset commit had no effect because of its member.
fn is_member_error(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::IllegalGeneration(_)
            | Rejection::UnknownMember
            | Rejection::FencedInstanceId
            | Rejection::RebalanceInProgress
    )
}

/// The error of a request, or of its only partition.
fn rejection_of(result: &RequestResult) -> Option<Rejection> {
    match result {
        Ok(Response::Group(GroupResponse::Commit(parts))) => parts.first()?.1.err(),
        other => other.as_ref().err().copied(),
    }
}

impl World {
    /// The group and the partition for which an id commits offsets. Two ids share the group that has members.
    fn input_of(&self, id: usize) -> (&'static str, PartitionId) {
        self.find_input(id)
            .unwrap_or_else(|| unreachable!("id {id} has no input"))
    }

    /// Returns `None` once the topic is deleted, at the end of a run.
    fn find_input(&self, id: usize) -> Option<(&'static str, PartitionId)> {
        let group = [self.plan.groups[0], "pipeline"][id / INPUT_PARTITIONS];
        // The last of the initial partitions, so that members can commit to the first.
        let initial = self
            .plan
            .topics
            .iter()
            .filter(|topic| topic.name != NEIGHBOR_TOPIC);
        let initial =
            initial.flat_map(|topic| (0..topic.partitions).map(|index| (topic.name, index)));
        let (topic, index) = initial.rev().nth(id % INPUT_PARTITIONS)?;
        Some((group, self.partition_named(topic, index)?))
    }

    /// Whether only transactions commit this group's offset for the partition.
    pub(super) fn is_transaction_input(&self, group: &str, partition: PartitionId) -> bool {
        (0..self.plan.transactions.ids).any(|id| self.find_input(id) == Some((group, partition)))
    }

    /// The highest offset that a transaction may have committed, or zero.
    pub(super) fn highest_transactional_commit(&self, group: &str, partition: PartitionId) -> u64 {
        let latest = self.transactions.all.iter().rposition(|transaction| {
            self.find_input(transaction.id) == Some((group, partition))
                && transaction.offset_requests > 0
                && transaction.commit_requests > 0
                && !matches!(transaction.outcome, Some((Outcome::Abort, _)))
        });
        latest.map_or(0, |index| index as u64 + 1)
    }

    fn send_transaction_request(
        &mut self,
        client: usize,
        (partition, request): (PartitionId, Request),
        expected: PendingTransactionRequest,
    ) -> Option<RequestId> {
        let route = self.route(partition)?;
        let kind = RequestKind::Transaction(expected);
        let pending = PendingRequest::new(client, route, partition, REQUEST_TIMEOUT_MS, kind);
        Some(self.send_request(pending, request))
    }

    fn to_group(&self, id: usize, action: GroupAction) -> Option<(PartitionId, Request)> {
        let group = self.input_of(id).0;
        let coordinator = self.consensus.image.group_coordinator(group)?;
        let request = GroupRequest {
            tenant: Some(self.plan.tenant_id()),
            coordinator,
            group: group.into(),
            action,
        };
        Some((coordinator, Request::Group(request)))
    }

    /// Fetches the offsets of a random id, or inspects a random replica.
    pub(super) fn run_auditor(&mut self, client: usize) -> CheckResult {
        // The liveness phase fetches offsets itself, and may then delete the topics.
        if !self.in_liveness_phase && self.plan.transactions.is_enabled() && self.rng.one_in(2) {
            let id = self.rng.below(self.plan.transactions.ids as u64) as usize;
            let requires_stable = !self.rng.one_in(3);
            self.fetch_offset(client, id, requires_stable);
            return Ok(());
        }
        let brokers = self.broker_ids();
        let partitions = self.user_partitions();
        if partitions.is_empty() {
            return Ok(());
        }
        let broker = self.rng.pick(&brokers);
        let partition = self.rng.pick(&partitions);
        self.check_stored_records(broker, partition)
    }

    fn fetch_offset(&mut self, client: usize, id: usize, requires_stable: bool) {
        let action = GroupAction::FetchOffsets(OffsetFetch {
            fence: None,
            partitions: Some(vec![self.input_of(id).1]),
            requires_stable,
        });
        let floor = requires_stable.then(|| self.transactions.committed_offset(id));
        let expected = PendingTransactionRequest {
            id,
            purpose: Purpose::FetchOffsets(floor),
            is_fenced: false,
        };
        if let Some(request) = self.to_group(id, action) {
            self.send_transaction_request(client, request, expected);
        }
    }

    /// Completes the expectations for a request when it reaches a broker.
    pub(super) fn on_transaction_request(&mut self, request: &mut PendingTransactionRequest) {
        if let Purpose::Offsets(index, Some(generation)) = request.purpose
            && !request.is_fenced
            && generation < self.groups.generation(self.input_of(request.id).0)
        {
            self.trace.cover("offsets of a stale generation");
            self.transactions.all[index].offset_requests -= 1;
            request.is_fenced = true;
        }
    }

    /// Checks a response when it leaves the broker.
    pub(super) fn on_transaction_response(
        &mut self,
        pending: &PendingRequest,
        request: &PendingTransactionRequest,
        result: &RequestResult,
    ) -> CheckResult {
        let details = || format!("{result:?} for {pending:?}");
        if let Some(rejection) = rejection_of(result) {
            return self.on_transaction_error(request, rejection, details);
        }
        let transactions = &mut self.transactions;
        match (request.purpose, result) {
            (
                Purpose::Init(process) | Purpose::End(process, ..),
                Ok(Response::Transaction(
                    TransactionResponse::Init(producer) | TransactionResponse::End(producer),
                )),
            ) => {
                if let Purpose::End(_, index, outcome) = request.purpose {
                    transactions.observe(index, outcome, Evidence::Response)?;
                    self.trace
                        .cover(match (transactions.all[index].protocol, outcome) {
                            (Protocol::V1, Outcome::Commit) => "commit with protocol 1",
                            (Protocol::V1, Outcome::Abort) => "abort with protocol 1",
                            (Protocol::V2, Outcome::Commit) => "commit with protocol 2",
                            (Protocol::V2, Outcome::Abort) => "abort with protocol 2",
                        });
                }
                let owner = *transactions.issued.entry(*producer).or_insert(process);
                ensure(owner == process, FENCING, || {
                    format!("process {owner} has the same identity: {}", details())
                })
            }
            (Purpose::Contradiction(index, outcome), _) => {
                transactions.observe(index, outcome, Evidence::Response)
            }
            (Purpose::Add, Ok(Response::Transaction(TransactionResponse::Add(_)))) => {
                ensure(!request.is_fenced, FENCING, details)
            }
            (Purpose::Offsets(index, _), Ok(Response::Group(GroupResponse::Commit(_)))) => {
                transactions.all[index].has_offsets = true;
                ensure(!request.is_fenced, FENCING, details)
            }
            (
                Purpose::FetchOffsets(floor),
                Ok(Response::Group(GroupResponse::FetchOffsets(all))),
            ) => {
                let offset = all
                    .first()
                    .map_or(0, |stored| stored.offset.0.cast_unsigned());
                if let Some(index) = (offset as usize).checked_sub(1) {
                    self.trace.cover("committed offset");
                    let transaction = transactions.all.get(index);
                    let is_requested = transaction.is_some_and(|transaction| {
                        transaction.id == request.id && transaction.offset_requests > 0
                    });
                    ensure(is_requested, FENCING, details)?;
                    transactions.observe(index, Outcome::Commit, Evidence::Offset)?;
                }
                // A deposed coordinator may serve stale offsets until its lease expires.
                if !self.is_recently_deposed(pending)
                    && let Some(floor) = floor
                {
                    self.transactions.stable_us[request.id] = self.now_us;
                    ensure(offset >= floor, DURABILITY, details)?;
                }
                Ok(())
            }
            _ => Err(Violation::new(
                "the response type matches the request type",
                details(),
            )),
        }
    }

    fn on_transaction_error(
        &mut self,
        request: &PendingTransactionRequest,
        rejection: Rejection,
        details: impl Fn() -> String,
    ) -> CheckResult {
        let transactions = &mut self.transactions;
        let is_definitive = is_fatal(rejection) || is_member_error(rejection);
        let is_counted = is_definitive && !request.is_fenced;
        match request.purpose {
            Purpose::Offsets(index, _) if is_counted => {
                transactions.all[index].offset_requests -= 1;
            }
            Purpose::End(_, index, Outcome::Commit) if is_counted => {
                self.trace.cover("rejected commit");
                transactions.all[index].commit_requests -= 1;
                if let Some((outcome, evidence)) = transactions.all[index].outcome {
                    transactions.observe(index, outcome, evidence)?;
                }
            }
            Purpose::Contradiction(..) => self.trace.cover_if(is_definitive, "illegal transition"),
            Purpose::FetchOffsets(Some(_)) if rejection == Rejection::UnstableOffsetCommit => {
                self.trace.cover("pending offset");
            }
            _ => {}
        }
        self.trace
            .cover_if(request.is_fenced && is_fatal(rejection), "fenced request");
        ensure(
            is_definitive || rejection.is_retriable(),
            "a valid request succeeds or fails with a retriable error",
            details,
        )
    }

    /// Whether a publish may fail with this error because it belongs to a transaction. Its producer checks the reason.
    pub(super) fn is_expected_transaction_error(
        &self,
        pending: &PendingRequest,
        rejection: Rejection,
    ) -> bool {
        let RequestKind::Publish(sent) = &pending.kind else {
            return false;
        };
        let is_transient = matches!(
            rejection,
            Rejection::TransactionUnverified | Rejection::ConcurrentTransactions
        );
        self.transactions.by_batch.contains_key(&sent[0]) && (is_transient || is_fatal(rejection))
    }
}
