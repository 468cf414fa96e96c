//! Drives the simulated producers and checks publish responses.

use bytes::BytesMut;
use corelog_engine::ids::{LeaderEpoch, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, RequestId, RequestResult, Response};
use corelog_engine::time::Monotonic;

use super::batches;
use super::clients::{mismatched_response, unexpected_rejection};
use super::ledger::BatchIndex;
use super::mutants::Mutant;
use super::pending::PendingRequest;
use super::producer_state::{Producer, WINDOW};
use super::violation::{CheckResult, Violation, ensure};
use super::world::World;

impl World {
    pub(super) fn produce(&mut self, client: usize) -> CheckResult {
        let Some(producer) = self.clients.producer(client) else {
            return Ok(());
        };
        let target = self
            .control
            .partition(producer.topic, producer.partition_index);
        producer.set_target(target);
        let (Some(target), Some(producer)) = (target, self.clients.producer(client)) else {
            return Ok(());
        };
        if producer.is_non_idempotent() {
            return self.publish_non_idempotent(client, target);
        }
        if producer.has_fenced_epoch() && self.rng.one_in(20) {
            return self.publish_fenced(client, target);
        }
        self.fill_window(client, target);
        for _ in 0..WINDOW {
            let next = self
                .clients
                .producer(client)
                .and_then(|producer| producer.next_batch());
            let Some(next) = next else {
                return Ok(());
            };
            if self.rng.one_in(4) {
                return Ok(());
            }
            let pending = PendingRequest::Publish {
                client,
                partition: target,
                batches: vec![next],
                is_fenced: false,
            };
            self.publish(target, &[next], pending)?;
            if self.incarnation.is_none() {
                return Ok(());
            }
        }
        Ok(())
    }

    fn fill_window(&mut self, client: usize, target: PartitionId) {
        if self.in_liveness_phase {
            return;
        }
        let bump_epoch = self.rng.one_in(30);
        let window_size = self.rng.between(1, WINDOW as u64) as usize;
        let wall_ms = self.now().wall.0;
        let Some(producer) = self.clients.producer(client) else {
            return;
        };
        if bump_epoch {
            producer.bump_epoch();
        }
        while let Some(producer) = self.clients.producer(client)
            && producer.window_len() < window_size
        {
            let producer_sequence = producer.producer_sequence();
            let tag = self.ledger.next_tag();
            let sizes = self.plan.sizes;
            let built = batches::build(tag, producer_sequence, wall_ms, sizes, &mut self.rng);
            let records = built.timestamps.len();
            producer.enqueue(self.ledger.register_batch(target, built), records);
        }
    }

    fn publish_non_idempotent(&mut self, client: usize, target: PartitionId) -> CheckResult {
        if self.in_liveness_phase {
            return Ok(());
        }
        let count = self.rng.pick(&[1, 1, 2, 3, 8]);
        let sent = self.build_non_idempotent(target, count);
        let pending = PendingRequest::Publish {
            client,
            partition: target,
            batches: sent.clone(),
            is_fenced: false,
        };
        self.publish(target, &sent, pending)
    }

    /// Builds `count` non-idempotent batches and registers them in the ledger.
    pub(super) fn build_non_idempotent(
        &mut self,
        target: PartitionId,
        count: u64,
    ) -> Vec<BatchIndex> {
        let wall_ms = self.now().wall.0;
        let sizes = self.plan.sizes;
        let mut sent = Vec::new();
        for _ in 0..count {
            let tag = self.ledger.next_tag();
            let built = batches::build(tag, None, wall_ms, sizes, &mut self.rng);
            sent.push(self.ledger.register_batch(target, built));
        }
        sent
    }

    /// Publishes as a zombie producer with the previous epoch.
    fn publish_fenced(&mut self, client: usize, target: PartitionId) -> CheckResult {
        let wall_ms = self.now().wall.0;
        let tag = self.ledger.next_tag();
        let sizes = self.plan.sizes;
        let Some(producer) = self.clients.producer(client) else {
            return Ok(());
        };
        let producer_sequence = producer.fenced_sequence();
        let built = batches::build(tag, producer_sequence, wall_ms, sizes, &mut self.rng);
        let index = self.ledger.register_batch(target, built);
        let pending = PendingRequest::Publish {
            client,
            partition: target,
            batches: vec![index],
            is_fenced: true,
        };
        self.publish(target, &[index], pending)
    }

    /// Sends batches to a partition.
    pub(super) fn publish(
        &mut self,
        target: PartitionId,
        sent: &[BatchIndex],
        pending: PendingRequest,
    ) -> CheckResult {
        let mut bytes = BytesMut::new();
        for index in sent {
            bytes.extend_from_slice(&self.ledger.sent(*index).batch.bytes);
        }
        let timeout_ms = match self.in_liveness_phase {
            true => 3_600_000,
            false => self.rng.pick(&[60, 500, 30_000]),
        };
        let epoch = self.control.image.partition(target);
        let epoch = epoch.map(|metadata| metadata.leader_epoch);
        let sends_epoch = self.rng.one_in(4);
        let request = Request::Publish(Publish {
            partition: target,
            batches: batches::validate(bytes.freeze()),
            leader_epoch: epoch.filter(|_| sends_epoch),
            deadline: Monotonic(self.now_us).plus_ms(timeout_ms),
            follows_rejected: false,
            ignores_min_insync: false,
        });
        let end_before = self.log_end_offset(target);
        self.send_request(request, pending)?;
        match (end_before, self.log_end_offset(target)) {
            (Some(before), Some(after))
                if before < after && self.has_mutant(Mutant::AcknowledgesEarly) =>
            {
                self.ledger.acknowledge(sent, before, 0)
            }
            _ => Ok(()),
        }
    }

    /// Returns the log end offset, including batches that are not yet durable.
    fn log_end_offset(&self, partition: PartitionId) -> Option<u64> {
        let core = &self.incarnation.as_ref()?.core;
        core.describe(partition)
            .map(|offsets| offsets.log_end_offset.get())
    }

    pub(super) fn on_published(
        &mut self,
        client: usize,
        id: RequestId,
        partition: PartitionId,
        sent: &[BatchIndex],
        is_fenced: bool,
        response: RequestResult,
    ) -> CheckResult {
        let published = match response {
            Ok(Response::Published(published)) => published,
            Ok(other) => return Err(mismatched_response(&other)),
            Err(rejection) => {
                return self.on_publish_rejected(client, id, partition, is_fenced, rejection);
            }
        };
        let is_intact = self.is_intact(partition);
        ensure(
            !is_fenced || !is_intact,
            "a fenced producer cannot publish",
            || format!("{partition}: {published:?}"),
        )?;
        self.ledger.acknowledge(
            sent,
            published.first_offset.get(),
            published.log_start_offset.get(),
        )?;
        if let Some(timestamp) = published.append_time_ms {
            self.ledger.set_append_time(sent, timestamp as i64);
        }
        let leader_epoch = self
            .control
            .image
            .partition(partition)
            .map(|metadata| metadata.leader_epoch);
        ensure(
            leader_epoch.is_none_or(|epoch: LeaderEpoch| published.leader_epoch <= epoch),
            "an acknowledged leader epoch does not exceed the epoch in the metadata",
            || format!("{partition}: {published:?}"),
        )?;
        if !published.is_duplicate {
            let current = (self.start_count(), published.leader_epoch);
            let before = self.epochs.insert(partition, current);
            ensure(
                before.is_none_or(|(incarnation, epoch)| match incarnation == current.0 {
                    true => epoch == current.1,
                    false => epoch < current.1,
                }),
                "each broker incarnation appends in one new leader epoch",
                || format!("{partition}: {current:?} after {before:?}"),
            )?;
        }
        if let Some(producer) = self.clients.producer(client) {
            producer.acknowledge(id);
        }
        Ok(())
    }

    fn on_publish_rejected(
        &mut self,
        client: usize,
        id: RequestId,
        partition: PartitionId,
        is_fenced: bool,
        rejection: Rejection,
    ) -> CheckResult {
        let is_intact = self.is_intact(partition);
        let window_index = self
            .clients
            .producer(client)
            .and_then(|producer| producer.retry(id));
        let is_in_window = window_index.is_some() && !is_fenced;
        match rejection {
            Rejection::NotLeader
            | Rejection::NotEnoughReplicasAfterAppend
            | Rejection::RequestTimedOut
            | Rejection::UnknownTopicOrPartition
            | Rejection::StorageError
            | Rejection::StorageFull
            | Rejection::Overloaded
            | Rejection::FencedLeaderEpoch
            | Rejection::UnknownLeaderEpoch => Ok(()),
            Rejection::InvalidProducerEpoch(_) if is_fenced => Ok(()),
            Rejection::OutOfOrderSequence(_) if is_in_window && window_index > Some(0) => Ok(()),
            Rejection::OutOfOrderSequence(_)
            | Rejection::DuplicateSequence
            | Rejection::InvalidProducerEpoch(_) => {
                ensure(
                    !is_in_window || !is_intact,
                    "a correct producer gets no sequence or epoch error",
                    || format!("{partition}: {rejection:?} at window index {window_index:?}"),
                )?;
                if is_in_window && let Some(producer) = self.clients.producer(client) {
                    producer.reset();
                }
                Ok(())
            }
            other => Err(unexpected_rejection(partition, other)),
        }
    }

    pub(super) fn on_publish_unknown(&mut self, client: usize, id: RequestId) {
        if let Some(producer) = self.clients.producer(client) {
            producer.retry(id);
        }
    }

    /// Returns a violation if a producer of an uncorrupted partition still has unacknowledged
    /// batches.
    pub(super) fn unfinished_producer(&mut self) -> Option<Violation> {
        let unfinished: Vec<PartitionId> = self
            .clients
            .producers()
            .filter(|producer| !producer.is_done())
            .filter_map(Producer::target)
            .collect();
        let partition = unfinished
            .into_iter()
            .find(|partition| self.is_intact(*partition))?;
        Some(Violation::new(
            "all batches of an idempotent producer are eventually acknowledged",
            format!("a producer of {partition} has unacknowledged batches"),
        ))
    }
}
