//! Delivers client requests and validates responses.
//!
//! A response is checked when it leaves the broker, because its guarantees apply even if the client
//! has stopped waiting. A client that times out does not know the outcome of its request.

use corelog_engine::effect::Event;
use corelog_engine::ids::{BrokerId, LeaderEpoch, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    PartitionDescription, Published, Request, RequestId, RequestResult, Response,
};

use super::calls::Call;
use super::clients::{Route, SCENARIO_CLIENT};
use super::consumers::PendingFetch;
use super::delivery::PendingShareRequest;
use super::delivery::cutovers::DEFAULT_PARTITIONERS;
use super::groups::PendingGroupRequest;
use super::objects::{ObjectRequest, is_upload_error};
use super::producers::{is_misplaced, is_sequence_error};
use super::readers::ReferenceScan;
use super::trace_format;
use super::transactions::PendingTransactionRequest;
use super::world::{SimEvent, World};
use crate::features::Feature;
use crate::ledger::BatchIndex;
use crate::mutants::Mutant;
use crate::violation::{CheckResult, Violation, ensure};

/// The type of a request and the data needed to check its response.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// A publish.
    Publish(Vec<BatchIndex>),
    /// A fetch.
    Fetch(PendingFetch),
    /// A query for the latest offset.
    Latest,
    /// A timestamp lookup, with the expected result if it is known.
    TimestampLookup(Option<ReferenceScan>),
    /// A query for a partition's offsets.
    Describe,
    /// A group request.
    Group(PendingGroupRequest),
    /// A request to a retry log.
    Share(PendingShareRequest),
    /// A request of the workload of object storage.
    Object(ObjectRequest),
    /// A request of the workload of transactions.
    Transaction(PendingTransactionRequest),
    /// A request from a core.
    Call(Box<Call>),
    /// A request whose sender checks the response.
    Unchecked,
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

impl PendingRequest {
    /// Describes a request without a leader epoch.
    pub(super) fn new(
        client: usize,
        route: Route,
        partition: PartitionId,
        timeout_ms: u64,
        kind: RequestKind,
    ) -> Self {
        Self {
            client,
            broker: route.broker,
            core: route.core,
            partition,
            epoch: None,
            timeout_ms,
            kind,
        }
    }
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

    /// Sends a request to the leader of a partition, and waits for it. Returns the response if it succeeded.
    pub(super) fn ask(
        &mut self,
        partition: PartitionId,
        request: Request,
    ) -> Result<Option<Response>, Violation> {
        let Some(route) = self.route(partition) else {
            return Ok(None);
        };
        let kind = RequestKind::Unchecked;
        let pending = PendingRequest::new(SCENARIO_CLIENT, route, partition, 5_000, kind);
        let id = self.send_request(pending, request);
        self.await_response(id)
    }

    /// Delivers a request to its broker.
    pub(super) fn on_request(&mut self, id: RequestId, mut request: Request) -> CheckResult {
        let Some(mut pending) = self.requests.get(&id).cloned() else {
            return Ok(());
        };
        let broker = pending.broker;
        let core = pending.core;
        let timeout_ms = pending.timeout_ms;
        let now_us = self.now_us;
        let target = self.broker_mut(broker);
        if target.is_paused {
            target.deferred.push(SimEvent::Request(id, request));
            return Ok(());
        }
        if core >= target.running_cores().len() {
            // The core is not running, so the connection fails immediately.
            self.complete_request(id, Outcome::Unknown)?;
            self.requests.remove(&id);
            return Ok(());
        }
        let now = target.now(now_us).monotonic;
        let deadline = now.plus_ms(timeout_ms);
        if let Request::Publish(publish) = &mut request
            && let Some(rejection) = self.receive_publish(&pending, publish)
        {
            self.complete_request(id, Outcome::Completed(Err(rejection)))?;
            self.requests.remove(&id);
            return Ok(());
        }
        let applied_records = self.applied_records(&pending);
        let offsets = self.describe(&pending);
        match (&mut request, &mut pending.kind) {
            (Request::Publish(publish), _) => publish.deadline = deadline,
            (Request::Fetch(fetch), RequestKind::Fetch(expected)) => {
                fetch.wait_until = deadline;
                expected.applied_records = Some(applied_records);
            }
            (Request::FindOffset(find), RequestKind::TimestampLookup(expected)) => {
                *expected = offsets
                    .as_ref()
                    .and_then(|offsets| self.reference_scan(find, offsets));
            }
            (Request::ShareFetch(fetch), _) => fetch.wait_until.0 += now.0,
            (_, RequestKind::Unchecked) => {}
            (_, RequestKind::Transaction(expected)) => self.on_transaction_request(expected),
            (Request::Group(group), _) => pending.kind = self.on_group_request(&pending, group),
            _ => {}
        }
        self.requests.insert(id, pending.clone());
        self.step(broker, core, Event::Request { id, request })?;
        if self.has_mutant(Mutant::EarlyAcknowledgment)
            && let RequestKind::Publish(sent) = &pending.kind
            && let Some((before, after)) = offsets.zip(self.describe(&pending))
            && before.log_end_offset < after.log_end_offset
        {
            self.ledger
                .acknowledge(sent, before.log_end_offset.get(), 0)?;
        }
        Ok(())
    }

    /// Returns the offsets of the replica that a request addresses.
    pub(super) fn describe(&self, pending: &PendingRequest) -> Option<PartitionDescription> {
        let cores = self.broker(pending.broker).running_cores();
        cores.get(pending.core)?.state.describe(pending.partition)
    }

    /// Returns the number of metadata records that the core serving a request has applied.
    fn applied_records(&self, pending: &PendingRequest) -> usize {
        let cores = self.broker(pending.broker).running_cores();
        cores[pending.core].listener.applied_records
    }

    /// Makes the core respond without further waiting, as when the client disconnects.
    pub(super) fn complete_early(&mut self, id: RequestId) -> CheckResult {
        match self.requests.get(&id) {
            Some(&PendingRequest { broker, core, .. }) if self.broker(broker).is_up() => {
                self.record_trace(&[31, id.0], || format!("request {} completes early", id.0));
                self.step(broker, core, Event::CompleteEarly(id))
            }
            _ => Ok(()),
        }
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
            if let Some(RequestKind::Call(call)) =
                self.requests.remove(&id).map(|request| request.kind)
            {
                self.respond_to_call(broker, call.caller, Err(Rejection::RequestTimedOut));
            }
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
        match &pending.kind {
            RequestKind::Share(share) => self.on_share_response(id, &pending, share, &response)?,
            RequestKind::Object(purpose) => {
                self.on_object_response(&pending, purpose, &response)?
            }
            RequestKind::Transaction(expected) => {
                self.on_transaction_response(&pending, expected, &response)?
            }
            RequestKind::Call(call) => {
                self.observe_call(&pending, call, &response)?;
                self.respond_to_call(broker, call.caller, response.clone());
            }
            RequestKind::Unchecked => {}
            _ => self.check_response(&pending, &response)?,
        }
        // The response may be lost in transit.
        let is_lost = !self.must_be_available && self.rng.one_in(self.plan.lost_response_one_in);
        let outcome = if is_lost {
            Outcome::Unknown
        } else {
            Outcome::Completed(response)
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
                // Only the sender knows whether these errors are justified.
                if pending.client == SCENARIO_CLIENT || is_sequence_error(*rejection) {
                    return Ok(());
                }
                self.check_rejection(pending, pending.partition, *rejection)
            }
            (RequestKind::Fetch(fetch), Ok(Response::Fetched(parts))) => {
                self.check_fetch_response(pending, fetch, parts)
            }
            (
                RequestKind::Latest | RequestKind::TimestampLookup(None),
                Ok(Response::OffsetFound(_)),
            ) => Ok(()),
            (RequestKind::TimestampLookup(Some(expected)), Ok(Response::OffsetFound(found))) => {
                let found = found.offset.zip(found.timestamp_ms);
                let found = found.map(|(offset, timestamp)| (offset.get(), timestamp as i64));
                let remote = self
                    .describe(pending)
                    .and_then(|description| description.remote);
                let is_remote = remote
                    .zip(found)
                    .is_some_and(|(tier, record)| record.0 < tier.local_start.get());
                self.trace.cover_if(is_remote, "remote timestamp lookup");
                self.check_timestamp_lookup(pending, expected, found)
            }
            (RequestKind::Describe, Ok(Response::Partition(offsets))) => {
                self.check_description(pending.partition, offsets)
            }
            (RequestKind::Group(expected), Ok(Response::Group(response))) => {
                self.check_group_response(pending, expected, Ok(response))
            }
            (RequestKind::Group(expected), Err(rejection)) => {
                self.check_group_response(pending, expected, Err(*rejection))
            }
            (_, Err(rejection)) => self.check_rejection(pending, pending.partition, *rejection),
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
        let partition = pending.partition;
        let broker = pending.broker;
        let first = published.first_offset.get();
        let repeated = &published.repeated;
        if !repeated.is_empty() {
            self.reach_on(partition, Feature::Deduplication);
            let has_moved = repeated
                .iter()
                .any(|record| record.partition != partition.partition);
            self.trace.cover_if(has_moved, "repetition of a moved key");
            self.trace
                .cover_if(published.is_duplicate, "retry of a repetition");
        }
        // A new leader inherits nothing for the slots that its partition has lost since (`docs/semantics.md`).
        let index = partition.partition.0;
        let map = self.consensus.image.slot_map(partition.topic);
        let has_lost_slots = map.is_some_and(|map| {
            let mut later = index + 1..map.table().partitions().get();
            self.plan.messages.is_routed
                && map.epoch_of(index) > 0
                && later.any(|added| map.lineage(added).contains(&index))
        });
        if !(published.is_duplicate && has_lost_slots) {
            self.ledger.record_repeated(sent[0], repeated)?;
        }
        // Without sequences, nothing is appended unless a record is new.
        let batch = &self.ledger.sent(sent[0]).batch;
        if batch.producer_sequence.is_none() && repeated.len() == batch.timestamps.len() {
            return Ok(());
        }
        self.ledger
            .acknowledge(sent, first, published.log_start_offset.get())?;
        if let Some(time_ms) = published.append_time_ms {
            self.ledger.set_append_time(sent, time_ms as i64);
        }
        let is_intact = self.ledger.is_intact(partition);
        let details = || format!("{pending:?}: {published:?}");
        let is_fenced = sent.iter().any(|batch| self.clients.fenced.contains(batch));
        ensure(
            !is_fenced || !is_intact,
            "a fenced producer cannot publish",
            details,
        )?;
        let applied = self.applied_records(pending);
        ensure(
            !self.consensus.is_deleted_within(partition.topic, applied),
            "a deleted topic acknowledges no publishes",
            details,
        )?;
        let metadata = self.consensus.image.partition(partition);
        ensure(
            metadata.is_none_or(|metadata| published.leader_epoch <= metadata.leader_epoch),
            "an acknowledged leader epoch does not exceed the epoch in the metadata",
            details,
        )?;
        let records = sent
            .iter()
            .map(|index| self.ledger.sent(*index).batch.timestamps.len() as u64);
        let end = first + records.sum::<u64>();
        let committed = self.invariants.high_watermark(broker, partition);
        ensure(
            end <= committed || !is_intact,
            "acknowledged records are committed",
            || {
                format!(
                    "{partition}: broker {broker} acknowledged up to {end}, committed up to {committed}"
                )
            },
        )?;
        ensure(
            published.durability == self.plan.topics[0].settings.durability,
            "an acknowledgement has the topic's durability level",
            || format!("{pending:?}"),
        )?;
        if published.is_duplicate {
            return Ok(());
        }
        self.check_leader(broker, partition, published.leader_epoch)
    }

    /// Records batches whose rejection guarantees that they are never stored. Only a misplaced key also excludes a retry.
    fn record_rejection(&mut self, sent: &[BatchIndex], rejection: Rejection) {
        let is_definitive = matches!(
            rejection,
            Rejection::NotLeader
                | Rejection::FencedLeaderEpoch
                | Rejection::UnknownLeaderEpoch
                | Rejection::Overloaded
                | Rejection::PolicyViolation
                | Rejection::InvalidProducerEpoch(_)
                | Rejection::CatalogUnavailable
                | Rejection::ObjectStoreUnavailable
                | Rejection::UploadBacklog
        ) || is_upload_error(rejection);
        let is_idempotent =
            |index: &BatchIndex| self.ledger.sent(*index).batch.producer_sequence.is_some();
        if is_definitive && !sent.iter().any(is_idempotent) || is_misplaced(rejection) {
            self.clients.rejected.extend(sent);
        }
    }

    /// Checks that a valid request failed with an error that a client may retry.
    pub(super) fn check_rejection(
        &self,
        pending: &PendingRequest,
        partition: PartitionId,
        rejection: Rejection,
    ) -> CheckResult {
        let is_replicated = !self.plan.is_standalone();
        let is_publish = matches!(pending.kind, RequestKind::Publish(_));
        let details = || format!("{partition}: {rejection:?} for {pending:?}");
        let is_expected = match rejection {
            Rejection::StorageError if !is_publish && !is_replicated => {
                return ensure(
                    self.had_disk_fault(pending.broker, pending.core, partition),
                    "a read returns a storage error only after a disk fault",
                    details,
                );
            }
            Rejection::NotLeader
            | Rejection::UnknownTopicOrPartition
            | Rejection::StorageError
            | Rejection::Overloaded => true,
            Rejection::FencedLeaderEpoch | Rejection::UnknownLeaderEpoch => pending.epoch.is_some(),
            Rejection::NotEnoughReplicasAfterAppend
            | Rejection::RequestTimedOut
            | Rejection::RetentionHeld
            | Rejection::StorageFull => is_publish,
            Rejection::PartitionerConflict(_) => {
                let has_conflicts = self.plan.messages.other_hash_one_in > 0;
                return ensure(has_conflicts, DEFAULT_PARTITIONERS, details);
            }
            Rejection::WrongPartition => is_publish && self.plan.administrator.growths > 0,
            Rejection::SlotPaused | Rejection::PartitionerUndecided => {
                is_publish && self.plan.has_keyed_messages()
            }
            Rejection::OffsetNotAvailable if is_replicated => true,
            Rejection::PolicyViolation | Rejection::NotEnoughReplicas(_) => is_replicated,
            _ if self.is_expected_transaction_error(pending, rejection) => true,
            _ => self.is_expected_object_error(pending, partition, rejection),
        };
        ensure(
            is_expected,
            "a valid request succeeds or fails with a retriable error",
            details,
        )
    }
}
