//! Holds a transaction's first write to a partition, and each of its offset commits, until the coordinator has confirmed
//! that the log is a participant ([`crate::transaction`]).
//!
//! Invariants:
//! 1. A write never overtakes a held one of the same producer. Only the first of them is being verified.
//! 2. An offset commit is released only in the leader epoch in which it arrived, and only if the marker of its transaction
//!    has not arrived since. A partition checks the latter against its log.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::calls::Calls;
use crate::context::{Context, CoreSettings};
use crate::effect::CallId;
use crate::fairness::SharedLimit;
use crate::ids::{LeaderEpoch, PartitionId, Producer, ProducerId, TenantId, TransactionSerial};
use crate::mutations::{Rule, holds};
use crate::partition::Partitions;
use crate::rejection::Rejection;
use crate::request::{GroupAction, Request, RequestId, RequestResult, Response};
use crate::share::CallToken;
use crate::transaction::{
    AddParticipants, Participant, Protocol, TransactionAction, TransactionRef, TransactionRequest,
    TransactionResponse, coordinator_of, is_valid_id,
};

/// The minimum size with which a held request counts, in bytes. It bounds their number.
const REQUEST_BYTES_MIN: usize = 4 << 10;
/// Maximum number of held requests per partition and producer.
const HELD_MAX: usize = 64;

/// The held requests of one core.
#[derive(Debug)]
pub(super) struct Verifications {
    queues: BTreeMap<(PartitionId, ProducerId), Queue>,
    limit: SharedLimit,
    calls: Calls,
}

#[derive(Debug)]
struct Queue {
    tenant: TenantId,
    epoch: LeaderEpoch,
    /// The latest transaction whose marker has reached a group of the partition during the verification.
    ended: Option<TransactionSerial>,
    held: VecDeque<(RequestId, Request)>,
    /// The total cost of the held requests.
    bytes: usize,
}

/// The requests that a verification has released, in order. The first has its result. The others must be admitted again.
pub(super) type Released = (Result<(), Rejection>, VecDeque<(RequestId, Request)>);

impl Verifications {
    pub fn new(settings: &CoreSettings) -> Self {
        Self {
            queues: BTreeMap::new(),
            limit: SharedLimit::new((settings.memory_bytes / 8).max(1 << 20)),
            calls: Calls::default(),
        }
    }

    /// Holds a request if necessary. Otherwise returns it.
    ///
    /// # Errors
    /// The request, if it must be held but cannot be.
    pub fn admit(
        &mut self,
        id: RequestId,
        request: Request,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) -> Result<Option<Request>, (Box<Request>, Rejection)> {
        if let Request::Group(group) = &request
            && let GroupAction::EndTransaction(marker) = &group.action
            && let Some(queue) = self
                .queues
                .get_mut(&(group.coordinator, marker.producer.id))
        {
            queue.ended = queue.ended.max(marker.serial);
        }
        let Some((partition, producer, transaction)) = write_of(&request) else {
            return Ok(Some(request));
        };
        let key = (partition, producer.id);
        // The offsets partitions are shared, so a tenant could otherwise fill the queue of another one's producer.
        // The owner depends on the id of the offsets topic. A core that does not know it yet is not the coordinator.
        if let Request::Group(group) = &request
            && cx.env.image.offsets_topic().is_some()
            && !cx.env.image.owns_producer_id(group.tenant(), producer.id)
        {
            return Err((request.into(), Rejection::InvalidProducerIdMapping));
        }
        let is_first = !self.queues.contains_key(&key);
        // The subsystem that handles the request reports why it cannot be served.
        let leader = partitions
            .get(partition)
            .filter(|replica| replica.check_leader().is_ok() && !cx.env.is_stopping);
        let leader = leader.filter(|leader| match &request {
            Request::Publish(publish) => {
                leader.opens_transaction(publish).is_some() && holds(Rule::WriteVerified)
            }
            _ => true,
        });
        if is_first && leader.is_none() && matches!(request, Request::Publish(_)) {
            return Ok(Some(request));
        }
        let tenant = match &request {
            Request::Group(group) => group.tenant(),
            _ => cx.env.image.share_of_topic(partition.topic).tenant,
        };
        let bytes = cost(&request);
        let fits = (self.limit.used(tenant) == 0 || self.limit.fits(tenant, bytes))
            && self
                .queues
                .get(&key)
                .is_none_or(|queue| queue.held.len() < HELD_MAX);
        if is_first && !is_valid_id(&transaction.id) {
            return Err((request.into(), Rejection::InvalidRequest));
        }
        if !fits {
            let rejection = unavailable(&request);
            return Err((request.into(), rejection));
        }
        if is_first {
            let Some(epoch) = leader.map(|leader| leader.epoch()) else {
                return Err((request.into(), Rejection::NotCoordinator));
            };
            let Some(coordinator) = coordinator_of(&cx.env.image, tenant, &transaction.id) else {
                let rejection = unavailable(&request);
                return Err((request.into(), rejection));
            };
            let group = match &request {
                Request::Group(request) => Some(request.group.clone()),
                _ => None,
            };
            let participant = Participant { partition, group };
            let action = match transaction.protocol {
                Protocol::V1 => TransactionAction::Verify(producer, participant),
                Protocol::V2 => TransactionAction::Add(AddParticipants {
                    producer,
                    participants: Vec::from([participant]),
                }),
            };
            let call = TransactionRequest {
                tenant,
                id: transaction.id.clone(),
                action,
            };
            let call = Box::new(Request::Transaction(coordinator, Box::new(call)));
            self.calls
                .send(partition, CallToken(producer.id.0), coordinator, call, cx);
            self.queues.insert(
                key,
                Queue {
                    tenant,
                    epoch,
                    ended: None,
                    held: VecDeque::new(),
                    bytes: 0,
                },
            );
        }
        let queue = self
            .queues
            .get_mut(&key)
            .expect("the queue was just created");
        self.limit.add(queue.tenant, bytes);
        queue.bytes += bytes;
        queue.held.push_back((id, request));
        Ok(None)
    }

    /// Whether a write of the producer to the partition is held.
    pub fn holds(&self, partition: PartitionId, producer: ProducerId) -> bool {
        self.queues.contains_key(&(partition, producer))
    }

    pub fn owns_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub fn on_response(
        &mut self,
        call: CallId,
        result: RequestResult,
        partitions: &Partitions,
    ) -> Option<Released> {
        let (partition, CallToken(producer)) = self.calls.finish(call)?;
        let mut queue = self.queues.remove(&(partition, ProducerId(producer)))?;
        self.limit.release(queue.tenant, queue.bytes);
        let (_, request) = queue.held.front_mut()?;
        let is_current = |serial| {
            let is_same_epoch = partitions
                .get(partition)
                .is_some_and(|replica| replica.epoch() == queue.epoch);
            (is_same_epoch && queue.ended < Some(serial)) || !holds(Rule::LateWriteRejected)
        };
        let result = match result {
            Ok(Response::Transaction(TransactionResponse::Added(serial))) if is_current(serial) => {
                match request {
                    Request::Publish(publish) => publish.serial = Some(serial),
                    Request::Group(group) => {
                        if let GroupAction::CommitInTransaction(commit) = &mut group.action {
                            commit.serial = Some(serial);
                        }
                    }
                    _ => unreachable!("only writes are held"),
                }
                Ok(())
            }
            Err(rejection) if !rejection.is_retriable() => Err(rejection),
            // The client would take any other retriable error to be about its own partition or group.
            _ => Err(unavailable(request)),
        };
        Some((result, queue.held))
    }

    /// See [`Calls::overdue`].
    pub fn overdue(&self, cx: &Context) -> Vec<CallId> {
        self.calls.overdue(cx)
    }
}

/// The log, the producer and the transaction of a transactional write.
fn write_of(request: &Request) -> Option<(PartitionId, Producer, &TransactionRef)> {
    match request {
        Request::Publish(publish) => {
            let transaction = publish.transaction.as_deref()?;
            Some((
                publish.partition,
                publish.batches.start()?.producer,
                transaction,
            ))
        }
        Request::Group(group) => match &group.action {
            GroupAction::CommitInTransaction(commit) => {
                Some((group.coordinator, commit.producer, &commit.transaction))
            }
            _ => None,
        },
        _ => None,
    }
}

fn unavailable(request: &Request) -> Rejection {
    match request {
        Request::Publish(_) => Rejection::TransactionUnverified,
        _ => Rejection::CoordinatorLoading,
    }
}

fn cost(request: &Request) -> usize {
    REQUEST_BYTES_MIN.max(match request {
        Request::Publish(publish) => publish.batches.bytes().len(),
        _ => crate::encoding::encode(request, 0).len(),
    })
}
