//! Simulated producers. An idempotent producer retries each batch on the current leader until it is
//! acknowledged. A non-idempotent producer sends each batch once and may never learn the outcome.

use bytes::{Bytes, BytesMut};
use corelog_engine::ids::PartitionId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, RequestId};
use corelog_engine::time::Monotonic;

use super::clients::{Route, SCENARIO_CLIENT};
use super::objects::is_upload_error;
use super::requests::{Outcome, PendingRequest, RequestKind};
use super::world::World;
use crate::batches;
use crate::ledger::BatchIndex;
use crate::producer_state::WINDOW;
use crate::violation::{CheckResult, Violation, ensure};

impl World {
    /// Requests an id for a producer that has none, and occasionally bumps its epoch. Returns
    /// whether the producer can publish.
    pub(super) fn renew_producer(&mut self, client: usize) -> Result<bool, Violation> {
        self.move_producer(client);
        let may_bump = !self.in_liveness_phase && self.rng.one_in(30);
        let Some(producer) = self.clients.producer(client) else {
            return Ok(false);
        };
        let previous = producer.identity();
        let needs_id = previous.is_none() && !producer.is_non_idempotent();
        if (needs_id || may_bump && producer.can_bump_epoch())
            && let Some(issued) = self.init_producer(previous)?
            && let Some(producer) = self.clients.producer(client)
        {
            producer.set_identity(issued);
            return Ok(true);
        }
        Ok(!needs_id)
    }

    pub(super) fn produce(&mut self, client: usize) {
        let Some(producer) = self.clients.producer(client) else {
            return;
        };
        let topic = producer.topic;
        let number = producer.partition_index;
        let target = self.partition_named(topic, number);
        let may_publish = self.may_publish(target);
        let Some(producer) = self.clients.producer(client) else {
            return;
        };
        producer.set_target(target);
        let is_non_idempotent = producer.is_non_idempotent();
        let Some(target) = target else {
            return;
        };
        if is_non_idempotent {
            return self.produce_non_idempotent(client, target);
        }
        if producer.has_fenced_epoch() && may_publish && self.rng.one_in(20) {
            // Publish as a zombie producer with the previous epoch.
            let sequence = producer.fenced_sequence();
            let batch = self.build_batch(target, sequence);
            self.clients.fenced.insert(batch);
            if let Some(route) = self.route(target) {
                self.publish(client, target, route, &[batch]);
            }
            return;
        }
        self.fill_window(client, target);
        for _ in 0..WINDOW {
            let next = self
                .clients
                .producer(client)
                .and_then(|producer| producer.next_batch());
            let Some(next) = next else {
                return;
            };
            if self.rng.one_in(4) {
                return;
            }
            let Some(route) = self.route(target) else {
                return;
            };
            let id = self.publish(client, target, route, &[next]);
            if let Some(producer) = self.clients.producer(client) {
                producer.mark_sent(next, id);
            }
        }
    }

    fn fill_window(&mut self, client: usize, target: PartitionId) {
        if !self.may_publish(Some(target)) {
            return;
        }
        let window_size = self.rng.between(1, WINDOW as u64) as usize;
        while let Some(producer) = self.clients.producer(client)
            && producer.window_len() < window_size
        {
            let producer_sequence = producer.producer_sequence();
            let batch = self.build_batch(target, producer_sequence);
            let records = self.ledger.sent(batch).batch.timestamps.len();
            if let Some(producer) = self.clients.producer(client) {
                producer.enqueue(batch, records);
            }
        }
    }

    fn produce_non_idempotent(&mut self, client: usize, target: PartitionId) {
        let route = self.route(target);
        if self.may_publish(Some(target))
            && let Some(route) = route
        {
            let count = self.rng.pick(self.plan.batches_per_publish);
            let sent: Vec<BatchIndex> =
                (0..count).map(|_| self.build_batch(target, None)).collect();
            self.publish(client, target, route, &sent);
        }
    }

    /// Builds a unique batch and registers it in the ledger.
    pub(super) fn build_batch(
        &mut self,
        target: PartitionId,
        producer_sequence: Option<batches::ProducerSequence>,
    ) -> BatchIndex {
        let built = if self.plan.has_keyed_messages() {
            self.build_messages(target, producer_sequence, false)
        } else {
            let tag = self.ledger.next_tag();
            let sizes = self.plan.sizes;
            let wall_ms = self.true_time().0;
            batches::build(tag, producer_sequence, wall_ms, sizes, &mut self.rng)
        };
        let built = self.attach_uploads(target.topic, built);
        self.ledger.register_batch(target, built)
    }

    /// The bytes with which a client publishes these batches.
    pub(super) fn concatenate(&self, sent: &[BatchIndex]) -> Bytes {
        match sent {
            [only] => self.bytes_to_send(*only).clone(),
            several => {
                let mut bytes = BytesMut::new();
                for index in several {
                    bytes.extend_from_slice(self.bytes_to_send(*index));
                }
                bytes.freeze()
            }
        }
    }

    /// Sends a publish request with these batches.
    pub(super) fn publish(
        &mut self,
        client: usize,
        partition: PartitionId,
        route: Route,
        sent: &[BatchIndex],
    ) -> RequestId {
        let bytes = self.concatenate(sent);
        let sends_epoch = client != SCENARIO_CLIENT && self.rng.one_in(4);
        let epoch = sends_epoch.then_some(route.epoch);
        let pending = PendingRequest {
            client,
            broker: route.broker,
            core: route.core,
            partition,
            epoch,
            timeout_ms: self.rng.pick(&self.plan.publish_timeouts_ms),
            kind: RequestKind::Publish(sent.to_vec()),
        };
        let request = Request::Publish(Publish {
            partition,
            batches: batches::validate(bytes),
            leader_epoch: epoch,
            deadline: Monotonic::default(),
            follows_rejected: false,
            ignores_min_insync: false,
            transaction: self.transactions.reference_of(sent[0]),
            serial: None,
            key_check: None,
        });
        self.send_request(pending, request)
    }

    /// Updates a producer with the outcome of a publish.
    pub(super) fn on_produced(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        outcome: Outcome,
    ) -> CheckResult {
        let Some(producer) = self.clients.producer(pending.client) else {
            return Ok(());
        };
        let rejection = match outcome {
            Outcome::Completed(Ok(_)) => {
                producer.acknowledge(id);
                return Ok(());
            }
            Outcome::Unknown => {
                producer.retry(id);
                return Ok(());
            }
            Outcome::Completed(Err(rejection)) => rejection,
        };
        let window_index = producer.retry(id);
        if is_upload_error(rejection) && window_index.is_some() {
            self.trace.cover("rejected upload");
            producer.reset();
        }
        if is_misplaced(rejection) && window_index.is_some() {
            self.trace.cover(if rejection == Rejection::WrongPartition {
                "rejected moved key"
            } else {
                "conflicting partitioner"
            });
            producer.reset();
        }
        if !is_sequence_error(rejection) {
            return Ok(());
        }
        // A sequence error is expected if earlier batches may not have arrived, or if a retry has
        // superseded this request.
        let is_expected = window_index != Some(0)
            && (window_index.is_none() || matches!(rejection, Rejection::OutOfOrderSequence(_)));
        if !is_expected && !self.ledger.is_intact(pending.partition) {
            producer.reset();
            return Ok(());
        }
        ensure(
            is_expected,
            "a correct producer gets no sequence or epoch error",
            || format!("{pending:?}: {rejection:?} at window index {window_index:?}"),
        )
    }
}

/// Whether a batch was rejected for good because of one of its keys.
pub(super) fn is_misplaced(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::WrongPartition | Rejection::PartitionerConflict(_)
    )
}

pub(super) fn is_sequence_error(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::OutOfOrderSequence(_)
            | Rejection::DuplicateSequence
            | Rejection::InvalidProducerEpoch(_)
    )
}
