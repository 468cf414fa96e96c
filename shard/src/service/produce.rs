//! Produce: validates each batch on the receiving core, then sends it to the partition's leader.

use bytes::Bytes;
use corelog_engine::admission::RequestClass;
use corelog_engine::batch_validation::{
    BatchValidator, Progress, PublishRejection, PublishRules, VerifiedBatch, VerifiedBatches,
};
use corelog_engine::catalog::{TopicRef, resolve_partition};
use corelog_engine::ids::{PartitionId, PartitionIndex, Producer, TopicId};
use corelog_engine::limits::BATCH_BYTES_MAX;
use corelog_engine::metadata::DetailedRejection;
use corelog_engine::metadata::slots::{KeyCheck, KeyRouting};
use corelog_engine::operation::DescribePartition;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Published, Request, RequestResult, Response};
use corelog_engine::tenant::{Action, TopicAccess, TransactionAccess};
use corelog_engine::time::{Monotonic, Now, Wall};
use corelog_engine::transaction::TransactionRef;
use corelog_runtime::{tenants, yield_now};

use super::routing::fan_out;
use super::{Service, topic_error};
use crate::counters::AdmissionRejection;
use crate::mesh::ToSupport;
use crate::reservation::{Pool, Reservation};
use crate::shard::PendingResponse;

/// Maximum concurrent requests of a wait for leaders. They share the forwarding queues with publishes.
const LEADER_PROBES_MAX: usize = 128;

/// Bytes that batch validation decompresses before it yields.
const VALIDATION_SLICE_BYTES: usize = 256 << 10;

/// An admitted produce request. It must be kept until all of its batches have completed.
pub struct Produce {
    service: Service,
    /// The time against which all record timestamps of the request are checked.
    received: Wall,
    deadline: Monotonic,
    ignores_min_insync: bool,
    transaction: Option<TransactionRef>,
    /// Memory for batches that grew when they were recompressed.
    reservations: Vec<Reservation>,
}

/// A partition that the principal may write to, with its topic's validation rules.
pub struct ProduceTarget {
    partition: PartitionId,
    rules: PublishRules,
    routing: Option<KeyRouting>,
    is_ordered: bool,
}

impl ProduceTarget {
    /// Whether the topic's contract keeps the order of each key.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Checks the keys with the slot table by which the broker itself chose the partition. If that table is outdated, the
    /// batch fails with [`Rejection::SlotPaused`], as do all later ones of the same table.
    pub fn routed_by(self, routing: Option<KeyRouting>) -> Self {
        Self { routing, ..self }
    }

    /// Lifts `max.message.bytes` for a batch that the broker itself filled up to that limit. The overhead
    /// of the topic's codec must not get it rejected.
    pub fn allow_codec_overhead(mut self) -> Self {
        self.rules.batch_bytes_max = BATCH_BYTES_MAX;
        self
    }
}

/// A batch that is enqueued for its partition's leader, or its result.
pub struct PendingPublish(Result<PendingResponse, Box<RequestResult>>);

impl PendingPublish {
    /// Waits until the batch meets the topic's durability requirement or fails.
    pub async fn response(self) -> Result<Published, PublishRejection> {
        let response = match self.0 {
            Ok(pending) => pending.await,
            Err(completed) => *completed,
        };
        match response? {
            Response::Published(published) => Ok(published),
            // A faulty peer sent another kind of response, so the outcome is unknown.
            _ => Err(Rejection::RequestTimedOut.into()),
        }
    }
}

impl Produce {
    /// Names and authorizes the transaction of the request's transactional batches. It does not affect other batches.
    pub fn set_transaction(&mut self, transaction: TransactionRef) -> Result<(), Rejection> {
        self.service
            .require_transaction(TransactionAccess::Write, &transaction.id)?;
        self.transaction = Some(transaction);
        Ok(())
    }

    /// Looks up a partition and authorizes writing to it.
    pub fn target<'t>(
        &self,
        topic: impl Into<TopicRef<'t>>,
        index: impl TryInto<u32>,
    ) -> Result<ProduceTarget, Rejection> {
        self.service.catalog(|catalog| {
            let topic = catalog.topic_for(TopicAccess::Write, topic)?;
            if topic.settings.is_tiered() {
                self.service.meter.admit_tiered()?;
            }
            Ok(ProduceTarget {
                partition: resolve_partition(topic, index)?,
                rules: PublishRules::for_topic(&topic.settings, self.received),
                routing: topic.slot_map.as_ref().map(|it| it.routing()),
                is_ordered: topic.settings.contract().is_ordered(),
            })
        })
    }

    /// Like [`Self::target`], for batches that a mirror has copied from `source`. The source has applied the topic's rules.
    pub fn mirror_target(
        &self,
        topic: &str,
        index: i32,
        source: TopicId,
    ) -> Result<ProduceTarget, Rejection> {
        let target = self.target(topic, index)?;
        self.service
            .authorize_topic(TopicAccess::Alter, target.partition.topic)?;
        Ok(ProduceTarget {
            rules: PublishRules {
                mirror_source: Some(source),
                ..PublishRules::PERMISSIVE
            },
            routing: None,
            ..target
        })
    }

    /// Validates a batch and enqueues it. Each partition receives batches in the order of the calls.
    /// See [`Publish::follows_rejected`].
    ///
    /// # Errors
    /// If the batch was not sent, and is therefore certainly not stored.
    pub async fn submit(
        &mut self,
        target: ProduceTarget,
        records: Bytes,
        follows_rejected: bool,
    ) -> Result<PendingPublish, PublishRejection> {
        let partition = target.partition;
        let service = &self.service;
        let bytes = records.len();
        let (batches, key_check) = service
            .prepare_batches(records, target, &mut self.reservations)
            .await?;
        // A mirror pays 1 MiB for the offsets that fill a segment.
        let bytes = bytes + (batches.skipped_offsets() >> 11) as usize;
        let is_transactional = |it: &VerifiedBatch| it.header.attributes.is_transactional();
        let transaction = match &self.transaction {
            _ if !batches.batches().iter().any(is_transactional) => None,
            Some(transaction) => Some(Box::new(transaction.clone())),
            None => return Err(Rejection::TransactionalIdAuthorizationFailed.into()),
        };
        service
            .meter
            .charge_batch(batches.record_count(), bytes, batches.bytes().len());
        // A leader holds a batch while it pins its payloads, and keeps later ones behind it only by producer id.
        let is_barrier = !batches.references().is_empty() && batches.start().is_none();
        let publish = Publish {
            partition,
            batches,
            leader_epoch: None,
            deadline: self.deadline,
            follows_rejected,
            ignores_min_insync: self.ignores_min_insync,
            transaction,
            serial: None,
            key_check,
        };
        let pending = service.send(partition, Request::Publish(publish));
        match pending.rejection() {
            Some(rejection) => Err(rejection.into()),
            None if is_barrier => Ok(PendingPublish(Err(Box::new(pending.await)))),
            None => Ok(PendingPublish(Ok(pending))),
        }
    }
}

impl Service {
    /// Admits a produce request that was received at `now`. See [`Publish::ignores_min_insync`].
    pub fn produce(
        &self,
        now: Now,
        timeout_ms: u64,
        ignores_min_insync: bool,
    ) -> Result<Produce, Rejection> {
        self.admit(RequestClass::Publish)?;
        // Other requests may have reached the limit while this one was throttled or being received.
        self.meter
            .admit_storage()
            .map_err(|rejection| self.meter.count(rejection))?;
        Ok(Produce {
            service: self.clone(),
            received: now.wall,
            deadline: now.monotonic.plus_ms(timeout_ms),
            ignores_min_insync,
            transaction: None,
            reservations: Vec::new(),
        })
    }

    /// The id, partition count and rules at time `now` of a topic, for an adapter that builds batches.
    ///
    /// # Errors
    /// If a produce request for the topic would not be authorized or admitted.
    pub fn publish_rules(
        &self,
        name: &str,
        now: Wall,
    ) -> Result<(TopicId, u32, PublishRules), DetailedRejection> {
        self.catalog(|catalog| {
            let topic = catalog.topic_for(TopicAccess::Write, name);
            let topic = topic.map_err(|rejection| topic_error(name, rejection))?;
            self.admit(RequestClass::Publish)?;
            let rules = PublishRules::for_topic(&topic.settings, now);
            Ok((topic.id, topic.partition_count(), rules))
        })
    }

    /// The slot table of a topic for which [`Self::publish_rules`] has succeeded.
    pub fn key_routing(&self, topic: TopicId) -> Option<KeyRouting> {
        self.shard
            .image(|image| Some(image.slot_map(topic)?.routing()))
    }

    /// Whether a cutover may move the keys of such a topic.
    pub fn keeps_key_order(&self, topic: TopicId) -> bool {
        self.shard
            .image(|image| image.topic(topic).is_some_and(|it| it.keeps_key_order()))
    }

    /// Waits a limited time for the partitions to have leaders. A batch cannot be retried after a
    /// leader change, because its outcome is unknown, so this precedes [`Produce::submit`].
    pub async fn wait_for_leaders(
        &self,
        topic: TopicId,
        partitions: impl Iterator<Item = PartitionIndex>,
    ) {
        if self.retries() && self.permits_topic(TopicAccess::Describe, topic) {
            let describe =
                |partition| self.call(DescribePartition(PartitionId { topic, partition }));
            // A non-retriable error also comes from a leader.
            fan_out(LEADER_PROBES_MAX, partitions, describe).await;
        }
    }

    /// Allocates a producer id, or bumps the epoch of `previous`.
    pub async fn init_producer(
        &self,
        previous: Option<Producer>,
    ) -> Result<Producer, DetailedRejection> {
        self.authorize(Action::InitProducer)?;
        if previous.is_none() {
            self.meter.charge_producer_id().await?;
        } else {
            self.pace_metadata_change().await?;
        }
        let message = |reply| ToSupport::InitProducer(self.principal.tenant_id, previous, reply);
        let producer = self.shard.call_support(message).await?;
        // An unknown or exhausted producer receives a new id instead of a new epoch.
        if previous.is_some_and(|it| it.id != producer.id) {
            self.meter.charge_producer_id().await?;
        }
        Ok(producer)
    }

    /// Validates a publish and applies the topic's compression. If that enlarges the batches, the additional memory is
    /// added to `reservations`, which the caller holds until the publish completes.
    ///
    /// # Errors
    /// The first rule that the publish violates, or [`Rejection::Overloaded`] if the memory is not available.
    async fn prepare_batches(
        &self,
        bytes: Bytes,
        target: ProduceTarget,
        reservations: &mut Vec<Reservation>,
    ) -> Result<(VerifiedBatches, Option<KeyCheck>), PublishRejection> {
        let mut rules = target.rules;
        // Recompression holds the decompressed batch and its output at the same time. A mirror's batch is never
        // recompressed, and may exceed the limit of its source by a message id.
        let copies = if rules.mirror_source.is_some() { 1 } else { 2 };
        rules.decompressed_bytes_max = rules
            .decompressed_bytes_max
            .min(self.shard.settings().resources.memory_bytes / copies);
        let count = |_: &PublishRejection| {
            self.shard
                .counters
                .record_rejection(AdmissionRejection::BatchValidation)
        };
        let received_bytes = bytes.len();
        let mut validator = BatchValidator::new(bytes, rules);
        if let Some(routing) = target.routing {
            validator.check_keys(routing, target.partition.partition.get());
        }
        let batches = self.validate(&mut validator).await.inspect_err(count)?;
        let key_check = validator.key_check();
        let Some(compression) = rules.compression.filter(|it| !batches.uses_codec(it.codec)) else {
            return Ok((batches, key_check));
        };
        let _permit = self.shard.validation_permits.acquire().await;
        let batches = self
            .meter
            .offload(move || batches.recompress(compression, rules.batch_bytes_max));
        let batches = batches.await.inspect_err(count)?;
        if batches.bytes().len() > received_bytes {
            let mut reservation = Reservation::new(&self.shard, Pool::Unqueued);
            if !reservation.try_grow(batches.bytes().len() - received_bytes) {
                return Err(Rejection::Overloaded.into());
            }
            reservations.push(reservation);
        }
        Ok((batches, key_check))
    }

    async fn validate(
        &self,
        validator: &mut BatchValidator,
    ) -> Result<VerifiedBatches, PublishRejection> {
        tenants::yield_if_due().await;
        let mut permit = None;
        loop {
            match validator.step(VALIDATION_SLICE_BYTES)? {
                Progress::Done(batches) => return Ok(batches),
                Progress::More => yield_now().await,
            }
            // Small batches finish in the first slice and need no permit.
            if permit.is_none() {
                permit = Some(self.shard.validation_permits.acquire().await);
            }
        }
    }
}
