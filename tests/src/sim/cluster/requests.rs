//! Delivers client requests and validates responses.
//!
//! A response is checked when it leaves the broker, because its guarantees apply even if the client
//! has stopped waiting. A client that times out does not know the outcome of its request.

use std::collections::BTreeMap;

use corelog_engine::effect::Event;
use corelog_engine::ids::{BrokerId, LeaderEpoch, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Durability, Published, Request, RequestId, RequestResult, Response};
use corelog_engine::time::Monotonic;

use super::groups::PendingCommit;
use super::trace_format;
use super::world::{SimEvent, World};
use crate::sim::ledger::BatchIndex;
use crate::sim::violation::{CheckResult, Violation, ensure};

/// The type of a request and the data needed to check its response.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// A publish.
    Publish(Vec<BatchIndex>),
    /// A fetch from this offset.
    Fetch(u64),
    /// A query for the latest offset.
    Latest,
    /// A group request: the offset commit, if any, and the newest commit per partition that clients
    /// had observed.
    Group(Option<PendingCommit>, BTreeMap<PartitionId, u64>),
}

/// A request that awaits its response.
#[derive(Clone, Debug)]
pub struct PendingRequest {
    /// Index of the sending client.
    pub client: usize,
    /// Destination broker.
    pub broker: BrokerId,
    /// Destination core.
    pub core: usize,
    /// Target partition.
    pub partition: PartitionId,
    /// Leader epoch sent by the client.
    pub epoch: Option<LeaderEpoch>,
    /// Broker-side timeout, in milliseconds.
    pub timeout_ms: u64,
    /// Request type.
    pub kind: RequestKind,
}

/// The outcome of a request as seen by its client.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The client received this response.
    Completed(RequestResult),
    /// No response arrived in time.
    Unknown,
}

impl World {
    /// Sends a request to a core. The client always gets an outcome, possibly [`Outcome::Unknown`].
    pub(super) fn send_request(&mut self, pending: PendingRequest, request: Request) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.record_trace(&[15, id.0], || {
            let description = trace_format::client_request(&request);
            format!(
                "client {} sends request {} to broker {}: {description}",
                pending.client, id.0, pending.broker
            )
        });
        let timeout_us = pending.timeout_ms * 1_000 + self.rng.skewed(400_000);
        self.requests.insert(id, pending);
        self.schedule(self.clients.delay_us, SimEvent::Request(id, request));
        self.schedule(timeout_us, SimEvent::ClientTimeout(id));
        id
    }

    /// Delivers a request to its broker.
    pub(super) fn on_request(&mut self, id: RequestId, mut request: Request) -> CheckResult {
        let Some(pending) = self.requests.get(&id) else {
            return Ok(());
        };
        let (broker, core, timeout_ms) = (pending.broker, pending.core, pending.timeout_ms);
        let now_us = self.now_us;
        let target = self.broker_mut(broker);
        if target.is_paused {
            target.deferred.push(SimEvent::Request(id, request));
            return Ok(());
        }
        let has_core = target
            .incarnation
            .as_ref()
            .is_some_and(|incarnation| core < incarnation.cores.len());
        if !has_core {
            // The core is not running, so the connection fails immediately.
            self.complete_request(id, Outcome::Unknown)?;
            self.requests.remove(&id);
            return Ok(());
        }
        let deadline = target.now(now_us).monotonic.plus_ms(timeout_ms);
        let request_deadline: &mut Monotonic = match &mut request {
            Request::Publish(publish) => &mut publish.deadline,
            Request::Fetch(fetch) => &mut fetch.wait_until,
            Request::Group(group) => {
                let kind = self.on_group_request(group);
                if let Some(pending) = self.requests.get_mut(&id) {
                    pending.kind = kind;
                }
                return self.step(broker, core, Event::Request { id, request });
            }
            _ => return self.step(broker, core, Event::Request { id, request }),
        };
        *request_deadline = deadline;
        self.step(broker, core, Event::Request { id, request })
    }

    /// Times out a request on the client. It may still be in transit or in progress on the broker.
    pub(super) fn on_client_timeout(&mut self, id: RequestId) -> CheckResult {
        self.complete_request(id, Outcome::Unknown)
    }

    /// Drops the pending requests of a broker whose process has exited.
    pub(super) fn drop_requests_to(&mut self, broker: BrokerId) {
        let lost: Vec<RequestId> = self
            .requests
            .iter()
            .filter(|(_, pending)| pending.broker == broker)
            .map(|(id, _)| *id)
            .collect();
        for id in lost {
            // An unknown outcome cannot violate an invariant.
            let _ = self.complete_request(id, Outcome::Unknown);
            self.requests.remove(&id);
        }
    }

    /// Checks a core's response and delivers it to the client.
    pub(super) fn on_response(
        &mut self,
        broker: BrokerId,
        core: usize,
        id: RequestId,
        response: RequestResult,
    ) -> CheckResult {
        self.record_trace(&[16, id.0], || {
            let description = trace_format::response(&response);
            format!(
                "broker {broker}.{core} responds to request {}: {description}",
                id.0
            )
        });
        let pending = self.requests.get(&id).cloned();
        let pending = pending.filter(|pending| pending.broker == broker && pending.core == core);
        let Some(pending) = pending else {
            return ensure(false, "a request gets at most one response", || {
                format!("request {}", id.0)
            });
        };
        self.check_response(&pending, &response)?;
        // The response may be lost in transit.
        let is_lost = self.rng.one_in(self.plan.lost_response_one_in);
        let outcome = match is_lost {
            true => Outcome::Unknown,
            false => Outcome::Completed(response),
        };
        self.complete_request(id, outcome)?;
        self.requests.remove(&id);
        Ok(())
    }

    fn check_response(&mut self, pending: &PendingRequest, result: &RequestResult) -> CheckResult {
        match (&pending.kind, result) {
            (RequestKind::Publish(sent), Ok(Response::Published(published))) => {
                self.check_acknowledgement(pending, sent, published)
            }
            (RequestKind::Publish(sent), Err(rejection)) => {
                self.record_rejection(sent, *rejection);
                Ok(())
            }
            (RequestKind::Fetch(offset), Ok(Response::Fetched(parts))) => {
                parts.iter().try_for_each(|part| match &part.result {
                    Ok(fetched) => self.check_fetched(pending, *offset, fetched),
                    Err(rejection) => self.check_fetch_error(pending, *offset, rejection.rejection),
                })
            }
            (RequestKind::Latest, Ok(Response::OffsetFound(_))) => Ok(()),
            (RequestKind::Group(commit, floors), result) => {
                self.check_group_response(pending, *commit, floors, result)
            }
            (_, Err(rejection)) => check_rejection(pending, *rejection),
            (_, Ok(response)) => Err(Violation::new(
                "the response type matches the request type",
                format!("{response:?}"),
            )),
        }
    }

    /// Checks that acknowledged batches were committed by the epoch's leader and that their offsets
    /// never change.
    fn check_acknowledgement(
        &mut self,
        pending: &PendingRequest,
        sent: &[BatchIndex],
        published: &Published,
    ) -> CheckResult {
        let (partition, broker) = (pending.partition, pending.broker);
        let first = published.first_offset.get();
        self.ledger
            .acknowledge(sent, first, published.log_start_offset.get())?;
        let records = sent
            .iter()
            .map(|index| self.ledger.sent(*index).batch.timestamps.len() as u64);
        let end = first + records.sum::<u64>();
        let committed = self.invariants.high_watermark(broker, partition);
        ensure(
            end <= committed,
            "acknowledged records are committed",
            || {
                format!(
                    "{partition}: broker {broker} acknowledged up to {end}, committed up to {committed}"
                )
            },
        )?;
        ensure(
            published.durability == Durability::TwoZones,
            "an acknowledgement has the topic's durability level",
            || format!("{pending:?}"),
        )?;
        if published.is_duplicate {
            return Ok(());
        }
        self.check_leader(broker, partition, published.leader_epoch)
    }

    /// Records non-idempotent batches whose rejection guarantees that they were not appended.
    fn record_rejection(&mut self, sent: &[BatchIndex], rejection: Rejection) {
        let is_definitive = matches!(
            rejection,
            Rejection::NotLeader
                | Rejection::FencedLeaderEpoch
                | Rejection::UnknownLeaderEpoch
                | Rejection::Overloaded
                | Rejection::PolicyViolation
                | Rejection::InvalidProducerEpoch(_)
        );
        let is_idempotent =
            |index: &BatchIndex| self.ledger.sent(*index).batch.producer_sequence.is_some();
        if is_definitive && !sent.iter().any(is_idempotent) {
            self.clients.rejected.extend(sent);
        }
    }
}

/// Checks that a valid request failed with an error that a client may retry.
pub(super) fn check_rejection(pending: &PendingRequest, rejection: Rejection) -> CheckResult {
    let is_expected = matches!(
        rejection,
        Rejection::NotLeader
            | Rejection::NotEnoughReplicasAfterAppend
            | Rejection::RequestTimedOut
            | Rejection::UnknownTopicOrPartition
            | Rejection::StorageError
            | Rejection::StorageFull
            | Rejection::Overloaded
            | Rejection::FencedLeaderEpoch
            | Rejection::UnknownLeaderEpoch
            | Rejection::OffsetNotAvailable
            | Rejection::PolicyViolation
            | Rejection::NotEnoughReplicas(_)
    );
    ensure(
        is_expected,
        "a valid request succeeds or fails with a retriable error",
        || format!("{pending:?}: {rejection:?}"),
    )
}
