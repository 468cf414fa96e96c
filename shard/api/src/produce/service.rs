//! Produce: validates each batch on the receiving core, then sends it to the partition's leader. The batches of a
//! request that one core owns travel in one message.
//!
//! Invariants:
//! 1. A batch is decompressed only after its partition was authorized, and beyond its first slice only
//!    with one of the core's validation permits. No request waits for a quota while it holds one.
//! 2. A batch counts toward the ingress quota with the largest of its size as received, its size as
//!    stored and a fraction of its decompressed size. It pays for its growth before it is stored, or even if
//!    it is invalid.
//! 3. Each batch is checked against the quota of stored bytes. Once a quota has rejected a batch, the
//!    later ones of the request are rejected without being decompressed.
//! 4. A batch that validation has enlarged reserves the additional memory before it waits for a quota or a permit.
//! 5. Each core receives the batches of a request in the order in which they were submitted. Once a group could not be
//!    sent, no later one is sent to that core.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

use bytes::Bytes;
use corelog_batch::KeyHash;
use corelog_engine::admission::RequestClass;
use corelog_engine::batch_validation::{
    BatchValidator, InvalidRecordLimit, InvalidRecords, Progress, PublishRejection, PublishRules,
    VerifiedBatches,
};
use corelog_engine::catalog::{TopicRef, resolve_partition};
use corelog_engine::ids::{PartitionId, PartitionIndex, Producer, TopicId};
use corelog_engine::intake::{LARGE_PUBLISH_BYTES, is_group_full};
use corelog_engine::limits::BATCH_BYTES_MAX;
use corelog_engine::log::VerifiedBatch;
use corelog_engine::metadata::slots::{KeyCheck, KeyRouting};
use corelog_engine::metadata::{FeatureLevel, Image, TopicSettings};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{Publish, PublishResults, Published, Request, Response};
use corelog_engine::share::Contract;
use corelog_engine::tenant::{Action, TopicAccess, TransactionAccess};
use corelog_engine::time::{CLOCK_TOLERANCE_MS, Monotonic, Wall};
use corelog_engine::transaction::TransactionRef;
use corelog_runtime::{clock, tenants, yield_now};

use crate::counters::AdmissionRejection;
use crate::mesh::{Owner, ToSupport};
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::service::catalog::named_topic_error;
use crate::shard::{AckTimer, PendingResponse};

/// Bytes that batch validation decompresses before it yields.
const VALIDATION_SLICE_BYTES: usize = 256 << 10;

/// The cost of creating a decoder and its first buffer, in decompressed bytes.
const DECODER_COST_BYTES: usize = 8 << 10;

/// Batches above this size, before or after decompression, are validated on another thread. Their records
/// are checked in one step, which takes milliseconds per mebibyte if they consist of empty headers.
const INLINE_VALIDATION_BYTES_MAX: usize = 2 << 20;

/// Bytes that one step decompresses on another thread. A permit is passed on between steps.
const OFFLOADED_SLICE_BYTES: usize = 16 << 20;

/// A batch counts toward the ingress quota with at least its decompressed size divided by this number.
const UNCHARGED_COMPRESSION_RATIO: usize = 32;

/// The memory that a response needs for the index of an invalid record, in bytes.
const INVALID_INDEX_BYTES: usize = 64;

/// The memory that a response needs for the message about an invalid record, in bytes.
const INVALID_CAUSE_BYTES: usize = 768;

/// The publishes for which a new group has room.
const GROUP_CAPACITY: usize = 4;

/// An admitted produce request. It must be kept until all of its batches have completed.
pub struct Produce {
    service: Service,
    /// The time against which all record timestamps of the request are checked.
    received: Reception,
    deadline: Monotonic,
    ignores_min_insync: bool,
    transaction: Option<TransactionRef>,
    /// Memory for batches that are larger than they were received, and for lists of invalid records.
    reservations: Vec<Reservation>,
    /// Whether a batch has been charged more than its size as received.
    has_expanded: bool,
    /// The error of the quota that has rejected a batch (invariant 3).
    quota_rejection: Option<Rejection>,
    invalid_record_limit: InvalidRecordLimit,
    invalid_records: Option<Box<InvalidRecords>>,
    key_check: Option<(TopicId, KeyCheck)>,
    groups: Vec<Group>,
    /// The groups before this index are sent.
    dispatched: usize,
    /// The cores to which a group could not be sent, each with the reason.
    unreachable: Vec<(Owner, Rejection)>,
    timer: AckTimer,
}

/// The batches that travel to one core in one message.
struct Group {
    owner: Owner,
    state: GroupState,
}

enum GroupState {
    Unsent {
        publishes: Vec<Publish>,
        bytes: usize,
    },
    Sent(PendingResponse),
    Answered(Result<PublishResults, Rejection>),
}

/// What must happen before the next batch is submitted.
enum NextStep {
    Nothing,
    /// The batch's group is full.
    Send,
    /// Later batches could overtake this one.
    AwaitResult,
}

/// A validation that needs to wait, to pay or to report an error.
struct UnfinishedValidation {
    validator: BatchValidator,
    /// The result of its first step, if that was taken.
    progress: Option<Result<Progress, PublishRejection>>,
}

/// The moment at which a publish was received.
#[derive(Clone, Copy)]
struct Reception {
    time: Wall,
    /// After a step of the system clock, the cluster time follows it later than the producers on this machine do.
    behind_ms: u64,
}

impl Reception {
    fn now() -> Self {
        let system = clock::system();
        let time = clock::correct_after_sleep(system);
        let behind_ms = system.wall.0.saturating_sub(time.0);
        Self { time, behind_ms }
    }

    fn rules(self, settings: &TopicSettings) -> PublishRules {
        let mut rules = PublishRules::for_topic(settings, self.time);
        let (_, latest_ms) = &mut rules.timestamps_ms;
        if self.behind_ms > CLOCK_TOLERANCE_MS {
            *latest_ms = latest_ms.saturating_add_unsigned(self.behind_ms);
        }
        rules
    }
}

/// A topic that the principal may write to.
pub struct WritableTopic {
    /// The topic id.
    pub id: TopicId,
    /// The partition count.
    pub partitions: u32,
    /// The rules that its batches must satisfy.
    pub rules: PublishRules,
    /// How its keys map to partitions, if the broker checks that.
    pub routing: Option<KeyRouting>,
    /// Whether a cutover may move its keys.
    pub keeps_key_order: bool,
    /// Its `corelog.order`.
    pub order: Contract,
}

/// The sizes that decide where a topic stores a payload.
#[derive(Clone, Copy)]
pub struct PayloadLimits {
    /// The value of `max.message.bytes`.
    pub batch_bytes_max: usize,
    /// The value of `corelog.inline.max.bytes`, if the topic sets it and the cluster has an object store.
    pub inline_bytes_max: Option<usize>,
}

/// The sizes that determine what the batches of one partition cost, in bytes.
struct BatchCost {
    received: usize,
    decompressed: usize,
    /// The ingress that is charged so far, or that was prepaid with the request.
    charged: usize,
}

/// A partition that the principal may write to, with its topic's validation rules.
#[derive(Clone)]
pub struct ProduceTarget {
    partition: PartitionId,
    partition_count: u32,
    rules: PublishRules,
    routing: Option<KeyRouting>,
    client_default: Option<KeyHash>,
    grace_ms: u16,
    is_ordered: bool,
}

impl ProduceTarget {
    /// Changes to another partition of the same topic. Returns `false` unless it existed when the topic was authorized.
    pub fn select(&mut self, index: i32) -> bool {
        match u32::try_from(index) {
            Ok(index) if index < self.partition_count => {
                self.partition.partition = PartitionIndex(index);
                true
            }
            _ => false,
        }
    }

    /// Whether the topic's contract relies on the order of each key, as an ordered or a versioned one does.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Checks the keys with the slot table by which the broker itself chose the partition. If that table is outdated, the
    /// batch fails with [`Rejection::SlotPaused`], as do all later ones of the same table.
    pub fn routed_by(self, routing: Option<KeyRouting>) -> Self {
        Self { routing, ..self }
    }

    /// Names the default hash of the producer's client library, if that is known, and its [`KeyCheck::grace_ms`].
    pub fn set_library(&mut self, default_hash: Option<KeyHash>, grace_ms: u16) {
        self.client_default = default_hash;
        self.grace_ms = grace_ms;
    }

    /// Lifts `max.message.bytes` for a batch that the broker itself filled up to that limit. The overhead
    /// of the topic's codec must not get it rejected.
    pub fn allow_codec_overhead(mut self) -> Self {
        self.rules.batch_bytes_max = BATCH_BYTES_MAX;
        self
    }
}

/// A batch that is submitted for its partition's leader. See [`Produce::result`].
pub struct PendingPublish {
    group: usize,
    index: usize,
}

impl Produce {
    /// Names and authorizes the transaction of the request's transactional batches. It does not affect other batches.
    pub fn set_transaction(&mut self, transaction: TransactionRef) -> Result<(), Rejection> {
        self.service
            .require_transaction(TransactionAccess::Write, &transaction.id)?;
        self.transaction = Some(transaction);
        Ok(())
    }

    /// Enables [`Self::take_invalid_records`].
    pub fn list_invalid_records(&mut self) {
        self.invalid_record_limit = InvalidRecordLimit::REQUEST;
    }

    /// The invalid records of the batch that [`Self::submit`] has just rejected, if the memory to report them is available.
    #[inline]
    pub fn take_invalid_records(&mut self) -> Option<Box<InvalidRecords>> {
        let invalid = self.invalid_records.take()?;
        let indexes = invalid.indexes.len();
        let causes = invalid.causes.len();
        self.invalid_record_limit.indexes -= indexes;
        self.invalid_record_limit.causes -= causes;
        let bytes = indexes * INVALID_INDEX_BYTES + causes * INVALID_CAUSE_BYTES;
        let mut reservation = Reservation::new(&self.service.shard.pools, Pool::Unqueued);
        if !reservation.try_grow(bytes) {
            return None;
        }
        self.reservations.push(reservation);
        Some(invalid)
    }

    /// The topic and the key check of the batch that [`Self::submit`] has just validated, if the topic has a key routing.
    pub fn take_key_check(&mut self) -> Option<(TopicId, KeyCheck)> {
        self.key_check.take()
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
                partition_count: topic.partition_count(),
                rules: self.received.rules(&topic.settings),
                routing: topic.key_routing(),
                client_default: None,
                grace_ms: 0,
                is_ordered: topic.settings.contract().needs_cutover() && topic.keeps_key_order(),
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

    /// Validates a batch, which is sent by [`Self::dispatch`] at the latest. Each partition receives batches in the order of the calls.
    /// See [`Publish::follows_rejected`].
    ///
    /// # Errors
    /// If the batch was not sent, and is therefore certainly not stored.
    pub async fn submit(
        &mut self,
        target: &ProduceTarget,
        records: Bytes,
        follows_rejected: bool,
    ) -> Result<PendingPublish, PublishRejection> {
        if let Some(rejection) = self.quota_rejection {
            return Err(rejection.into());
        }
        tenants::yield_if_due().await;
        let received = records.len();
        let batches = match self.validate_at_once(records, target) {
            Ok(batches) => batches,
            // Boxing keeps the state of the waits out of every publish's future.
            Err(unfinished) => {
                Box::pin(self.prepare_batches(*unfinished, received, target)).await?
            }
        };
        let (pending, next) =
            self.enqueue(target.partition, batches, received, follows_rejected)?;
        match next {
            NextStep::Nothing => {}
            NextStep::Send => self.send(pending.group).await,
            NextStep::AwaitResult => {
                self.dispatch().await;
                self.until_answered(pending.group).await;
            }
        }
        Ok(pending)
    }

    /// Waits until a batch meets the topic's durability requirement or fails. It must follow [`Self::dispatch`].
    pub async fn result(&mut self, pending: PendingPublish) -> Result<Published, PublishRejection> {
        self.until_answered(pending.group).await;
        // If a faulty peer has sent another response, the outcome is unknown.
        let unknown = Err(Rejection::RequestTimedOut);
        let result = match &mut self.groups[pending.group].state {
            GroupState::Answered(Ok(results)) => match results.get_mut(pending.index) {
                Some(result) => std::mem::replace(result, unknown),
                None => unknown,
            },
            GroupState::Answered(Err(rejection)) => Err(*rejection),
            GroupState::Unsent { .. } | GroupState::Sent(_) => {
                unreachable!("a batch was awaited before it was dispatched")
            }
        };
        Ok(result?)
    }

    fn until_answered(&mut self, group: usize) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            let state = &mut self.groups[group].state;
            if let GroupState::Sent(pending) = state {
                let results =
                    ready!(Pin::new(pending).poll(context)).map(|response| match response {
                        Response::PublishResults(results) => results,
                        Response::Published(published) => vec![Ok(published)],
                        _ => Vec::new(),
                    });
                if let Ok(results) = &results {
                    self.timer.observe(results);
                }
                *state = GroupState::Answered(results);
            }
            Poll::Ready(())
        })
    }

    /// Charges validated batches that arrived as `received` bytes, and adds them to the group of their core.
    fn enqueue(
        &mut self,
        partition: PartitionId,
        batches: VerifiedBatches,
        received: usize,
        follows_rejected: bool,
    ) -> Result<(PendingPublish, NextStep), Rejection> {
        let is_transactional = |batch: &VerifiedBatch| batch.header.attributes.is_transactional();
        let transaction = match &self.transaction {
            _ if !batches.batches().iter().any(is_transactional) => None,
            Some(transaction) => Some(Box::new(transaction.clone())),
            // The batch is transactional, but the request names no transactional id that could be authorized.
            None => return Err(Rejection::TransactionalIdAuthorizationFailed),
        };
        let meter = &self.service.meter;
        let stored = batches.bytes().len();
        meter
            .admit_batch(stored, received)
            .inspect_err(|rejection| self.quota_rejection = Some(*rejection))?;
        meter.charge_stored(stored);
        // A mirror pays 1 MiB for the offsets that fill a segment.
        let bytes = received + (batches.skipped_offsets() >> 11) as usize;
        meter.charge_batch(batches.record_count(), bytes);
        // A leader holds a batch while it pins its payloads, and keeps later ones behind it only by producer id.
        let is_barrier = !batches.references().is_empty() && batches.start().is_none();
        let owner = self.service.find_owner(partition)?;
        let recent = &self.groups[self.dispatched..];
        let latest = recent.iter().rposition(|group| group.owner == owner);
        let group = match latest {
            Some(index) if matches!(recent[index].state, GroupState::Unsent { .. }) => {
                self.dispatched + index
            }
            _ => {
                let state = GroupState::Unsent {
                    publishes: Vec::with_capacity(GROUP_CAPACITY),
                    bytes: 0,
                };
                self.groups.push(Group { owner, state });
                self.groups.len() - 1
            }
        };
        let GroupState::Unsent { publishes, bytes } = &mut self.groups[group].state else {
            unreachable!("a batch joins a group that was sent")
        };
        let index = publishes.len();
        *bytes += stored;
        publishes.push(Publish {
            partition,
            batches,
            leader_epoch: None,
            deadline: self.deadline,
            follows_rejected,
            ignores_min_insync: self.ignores_min_insync,
            transaction,
            serial: None,
            key_check: self.key_check.map(|(_, check)| check),
        });
        let is_full = |image: &Image| is_group_full(image, publishes.len(), *bytes);
        let next = if is_barrier {
            NextStep::AwaitResult
        } else if stored >= LARGE_PUBLISH_BYTES || self.service.shard.image(is_full) {
            NextStep::Send
        } else {
            NextStep::Nothing
        };
        Ok((PendingPublish { group, index }, next))
    }

    /// Sends the submitted batches that are not sent yet. Waits while the inbox of their core is full.
    pub async fn dispatch(&mut self) {
        while self.dispatched < self.groups.len() {
            self.send(self.dispatched).await;
            self.dispatched += 1;
        }
    }

    /// Sends a group, unless it was sent already.
    async fn send(&mut self, group: usize) {
        let Group { owner, state } = &mut self.groups[group];
        let GroupState::Unsent { publishes, .. } = state else {
            return;
        };
        let (owner, publishes) = (*owner, std::mem::take(publishes));
        let shard = &self.service.shard;
        // The client will retry the group that could not be sent, and this one must not overtake it (invariant 5).
        if let Some((_, rejection)) = self.unreachable.iter().find(|(known, _)| *known == owner) {
            *state = GroupState::Answered(Err(*rejection));
            return;
        }
        let pending = if owner.broker != shard.settings().broker {
            let request = Request::Publishes(owner.core, publishes);
            shard.send_from(self.service.request_origin(), owner, request)
        } else if owner.core == shard.core() {
            shard.publish_here(publishes)
        } else {
            shard.send_publishes(owner.core, publishes).await
        };
        if let Some(rejection) = pending.rejection() {
            self.unreachable.push((owner, rejection));
        }
        *state = GroupState::Sent(pending);
    }

    /// Starts to validate a publish. Returns its batches if they are valid as they are, and needed no decompression.
    fn validate_at_once(
        &mut self,
        bytes: Bytes,
        target: &ProduceTarget,
    ) -> Result<VerifiedBatches, Box<UnfinishedValidation>> {
        let mut rules = target.rules;
        // Recompression holds the decompressed batch and its output at the same time. A mirror's batch is never
        // recompressed, and may exceed the limit of its source by a message id.
        let memory_bytes = self.service.shard.settings().resources.memory_bytes;
        let copy_bytes = if rules.mirror_source.is_some() {
            memory_bytes
        } else {
            memory_bytes / 2
        };
        rules.decompressed_bytes_max = rules.decompressed_bytes_max.min(copy_bytes);
        let received = bytes.len();
        let mut validator = BatchValidator::new(bytes, rules);
        validator.list_invalid_records(self.invalid_record_limit);
        if let Some(routing) = &target.routing {
            let partition = target.partition.partition.get();
            validator.check_keys(routing.clone(), partition, target.client_default);
        }
        if received > INLINE_VALIDATION_BYTES_MAX {
            return Err(Box::new(UnfinishedValidation {
                validator,
                progress: None,
            }));
        }
        match validator.step(VALIDATION_SLICE_BYTES) {
            Ok(Progress::Done(batches))
                if validator.decompressed_bytes() == 0
                    && batches.bytes().len() <= received
                    && validator
                        .compression()
                        .is_none_or(|to| batches.uses_codec(to.codec)) =>
            {
                self.note_key_check(&validator, target);
                Ok(batches)
            }
            progress => Err(Box::new(UnfinishedValidation {
                validator,
                progress: Some(progress),
            })),
        }
    }

    fn note_key_check(&mut self, validator: &BatchValidator, target: &ProduceTarget) {
        let grace_ms = target.grace_ms;
        let key_check = (validator.key_check()).map(|check| KeyCheck { grace_ms, ..check });
        self.key_check = key_check.map(|check| (target.partition.topic, check));
    }

    /// Completes a validation and applies the topic's compression. If that enlarges the batches, the additional memory is
    /// reserved until the request completes.
    ///
    /// # Errors
    /// The first rule that the publish violates, [`Rejection::Overloaded`] if the memory is not available, or
    /// [`Rejection::Throttled`] if the tenant cannot pay for the decompression.
    async fn prepare_batches(
        &mut self,
        UnfinishedValidation {
            mut validator,
            progress: mut first_step,
        }: UnfinishedValidation,
        received: usize,
        target: &ProduceTarget,
    ) -> Result<VerifiedBatches, PublishRejection> {
        let batch_bytes_max = target.rules.batch_bytes_max;
        let mut cost = BatchCost {
            received,
            decompressed: 0,
            charged: received,
        };
        let mut rewritten = None;
        let mut batches = loop {
            let publisher = self.service.publisher();
            let progress = publisher
                .validate(&mut validator, received, first_step.take())
                .await;
            cost.decompressed = validator.decompressed_bytes();
            self.invalid_records = validator.take_invalid_records();
            let mut progress = progress.inspect_err(|_| self.count_invalid_batch());
            let growth = match &progress {
                Ok(Progress::Done(batches)) => batches.bytes().len().saturating_sub(cost.received),
                _ => 0,
            };
            if growth > 0 {
                match self.reserve_growth(growth) {
                    Ok(reservation) => rewritten = Some(reservation),
                    Err(rejection) => progress = Err(rejection.into()),
                }
            }
            // An invalid batch pays too, or a client could have the broker decompress data at no cost to its quota.
            let paid = self.pay(&mut cost, 0).await;
            let progress = progress?;
            paid?;
            if let Progress::Done(batches) = progress {
                break batches;
            }
        };
        if let Some(compression) = validator.compression()
            && !batches.uses_codec(compression.codec)
        {
            let _permit = self.service.shard.validation_permits.acquire().await;
            let recompress = move || batches.recompress(compression, batch_bytes_max);
            let recompressed = self.service.meter.offload(recompress).await;
            batches = recompressed.inspect_err(|_| self.count_invalid_batch())?;
        }
        drop(rewritten);
        let stored = batches.bytes().len();
        if stored > cost.received {
            // The tenant must not pay for a batch that cannot be stored.
            (self.service.meter)
                .admit_batch(stored, cost.received)
                .inspect_err(|rejection| self.quota_rejection = Some(*rejection))?;
            let reservation = self.reserve_growth(stored - cost.received)?;
            self.pay(&mut cost, stored).await?;
            self.reservations.push(reservation);
        }
        self.note_key_check(&validator, target);
        Ok(batches)
    }

    /// Reserves the memory that the batches take beyond their size as received.
    fn reserve_growth(&self, bytes: usize) -> Result<Reservation, Rejection> {
        let mut reservation = Reservation::new(&self.service.shard.pools, Pool::Unqueued);
        if !reservation.try_grow(bytes) {
            let counters = &self.service.shard.counters;
            counters.record_rejection(AdmissionRejection::ExceedsBudget);
            return Err(Rejection::Overloaded);
        }
        Ok(reservation)
    }

    /// Charges what the batches cost beyond their size as received (invariant 2).
    async fn pay(&mut self, cost: &mut BatchCost, stored_bytes: usize) -> Result<(), Rejection> {
        let due = stored_bytes.max(cost.decompressed / UNCHARGED_COMPRESSION_RATIO);
        if due <= cost.charged {
            return Ok(());
        }
        let bytes = due - std::mem::replace(&mut cost.charged, due);
        let meter = &self.service.meter;
        // An uncompressed batch grows little. A request above the burst would wait for its own debt, and
        // could then fail on every attempt.
        let may_wait = cost.decompressed > 0 && (self.has_expanded || !meter.has_prepaid_burst());
        self.has_expanded = true;
        let paid = meter.charge_expansion(bytes, may_wait).await;
        paid.inspect_err(|rejection| self.quota_rejection = Some(meter.count(*rejection)))
    }

    fn count_invalid_batch(&self) {
        let counters = &self.service.shard.counters;
        counters.record_rejection(AdmissionRejection::BatchValidation);
    }
}

/// Publishing.
#[derive(Clone, Copy)]
pub struct Publisher<'a> {
    service: &'a Service,
}

impl Service {
    /// Publishing.
    pub fn publisher(&self) -> Publisher<'_> {
        Publisher { service: self }
    }
}

impl Publisher<'_> {
    /// Admits a produce request that began to arrive at `arrived_at` and was complete at `now`. See [`Publish::ignores_min_insync`].
    #[inline]
    pub fn begin(
        self,
        arrived_at: Monotonic,
        now: Monotonic,
        timeout_ms: u64,
        ignores_min_insync: bool,
    ) -> Result<Produce, Rejection> {
        self.service.admit_class(RequestClass::Publish)?;
        // Other requests may have reached the limit while this one was throttled or being received.
        self.service
            .meter
            .admit_storage()
            .map_err(|rejection| self.service.meter.count(rejection))?;
        Ok(Produce {
            service: self.service.clone(),
            received: Reception::now(),
            deadline: now.plus_ms(timeout_ms),
            ignores_min_insync,
            transaction: None,
            reservations: Vec::new(),
            has_expanded: false,
            quota_rejection: None,
            invalid_record_limit: InvalidRecordLimit::default(),
            invalid_records: None,
            key_check: None,
            groups: Vec::with_capacity(1),
            dispatched: 0,
            unreachable: Vec::new(),
            timer: AckTimer::new(
                &self.service.shard,
                self.service.principal().tenant_id,
                arrived_at,
            ),
        })
    }

    /// What applies to a topic now, for an adapter that builds batches.
    ///
    /// # Errors
    /// If a produce request for the topic would not be authorized or admitted.
    pub fn topic(self, name: &str) -> Result<WritableTopic, DetailedRejection> {
        self.service.catalog(|catalog| {
            let topic = catalog.topic_for(TopicAccess::Write, name);
            let topic = topic.map_err(|rejection| named_topic_error(name, rejection))?;
            self.service.admit_class(RequestClass::Publish)?;
            Ok(WritableTopic {
                id: topic.id,
                partitions: topic.partition_count(),
                rules: Reception::now().rules(&topic.settings),
                routing: topic.key_routing(),
                keeps_key_order: topic.keeps_key_order(),
                order: topic.settings.contract(),
            })
        })
    }

    /// The limits of a topic that the principal may write to. A denial is not recorded.
    pub fn payload_limits(self, topic: &str) -> Option<PayloadLimits> {
        // While a broker of 0.1.0 may lead the catalog, a topic that holds references may still lack its setting.
        let is_mixed = self.service.shard.image(|image| {
            image.feature_level() < FeatureLevel::V0_2 && image.next_feature_level().is_none()
        });
        let has_store = self.service.shard.settings().store.is_some();
        self.service.catalog(|catalog| {
            let topic = catalog.unaudited().topic_for(TopicAccess::Write, topic);
            let settings = &topic.ok()?.settings;
            let batch_bytes_max = settings.max_message_bytes as usize;
            let inline_bytes_max = settings.inline_bytes_max();
            let inline_bytes_max = inline_bytes_max.or(is_mixed.then_some(batch_bytes_max));
            Some(PayloadLimits {
                batch_bytes_max,
                inline_bytes_max: inline_bytes_max.filter(|_| has_store),
            })
        })
    }

    /// Allocates a producer id, or bumps the epoch of `previous`.
    pub async fn init_producer(
        self,
        previous: Option<Producer>,
    ) -> Result<Producer, DetailedRejection> {
        self.service.authorize(Action::InitProducer)?;
        if previous.is_none() {
            self.service.meter.charge_producer_id().await?;
        } else {
            self.service.pace_metadata_change().await?;
        }
        let message =
            |reply| ToSupport::InitProducer(self.service.principal().tenant_id, previous, reply);
        let producer = self.service.shard.call_support(message).await?;
        // An unknown or exhausted producer receives a new id instead of a new epoch.
        if previous.is_some_and(|previous| previous.id != producer.id) {
            self.service.meter.charge_producer_id().await?;
        }
        Ok(producer)
    }

    /// Validates one or more whole batches of a publish of `received_bytes`. `first_step` is the result of the validator's
    /// first step, if the caller has just taken it.
    async fn validate(
        self,
        validator: &mut BatchValidator,
        received_bytes: usize,
        mut first_step: Option<Result<Progress, PublishRejection>>,
    ) -> Result<Progress, PublishRejection> {
        let mut start_bytes = 0;
        if first_step.is_none() {
            tenants::yield_if_due().await;
            start_bytes = validator.decompressed_bytes();
        }
        let mut permit = None;
        let permits = &self.service.shard.validation_permits;
        loop {
            let mut earlier_bytes = validator.decompressed_bytes();
            let progress;
            if let Some(taken) = first_step.take() {
                (earlier_bytes, progress) = (0, taken);
            } else if received_bytes.max(earlier_bytes - start_bytes) > INLINE_VALIDATION_BYTES_MAX
            {
                if permit.is_none() {
                    permit = Some(permits.acquire().await);
                }
                let empty = BatchValidator::new(Bytes::new(), PublishRules::PERMISSIVE);
                let mut moved = std::mem::replace(validator, empty);
                let step = move || {
                    let progress = moved.step(OFFLOADED_SLICE_BYTES);
                    (moved, progress)
                };
                (*validator, progress) = self.service.meter.offload(step).await;
            } else {
                progress = validator.step(VALIDATION_SLICE_BYTES);
            }
            let step_bytes = validator.decompressed_bytes() - earlier_bytes;
            // Small batches finish in their first slice and need no permit.
            let is_complete = !validator.is_decompressing();
            if !is_complete && permit.is_none() {
                permit = permits.try_acquire();
                if permit.is_none() {
                    // Any number of connections can wait here.
                    validator.release_memory();
                    permit = Some(permits.acquire().await);
                }
            }
            if !is_complete {
                yield_now().await;
                continue;
            }
            if step_bytes > 0 {
                tenants::consume_bytes(step_bytes + DECODER_COST_BYTES).await;
            }
            return progress;
        }
    }
}
