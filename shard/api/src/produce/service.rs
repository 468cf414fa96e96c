//! Produce: validates each batch on the receiving core, then sends it to the partition's leader. The batches of a
//! request that one core owns travel in one message.
//!
//! Invariants:
//! 1. A batch is decompressed only after its topic was authorized.
//! 2. A batch counts toward the ingress quota with the largest of its size as received, its size as
//!    stored and a fraction of its decompressed size. It pays for its growth before it is stored, or even if
//!    it is invalid.
//! 3. Each batch is checked against the quota of stored bytes. Once a quota has rejected a batch, the
//!    later ones of the request are rejected without being decompressed.
//! 4. A batch that validation has enlarged reserves the additional memory before it waits for a quota or a permit.
//! 5. Each core receives the batches of a request in the order in which they were submitted. Once a group could not be
//!    sent, no later one is sent to that core.

mod inquiry;
mod target;
mod validation;

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use corelog_batch::payload::GeneratedIds;
use corelog_batch::{Compression, KeyHash};
use corelog_engine::admission::RequestClass;
use corelog_engine::batch_validation::{
    InvalidRecordLimit, InvalidRecords, Progress, PublishRejection, PublishRules, VerifiedBatches,
};
use corelog_engine::ids::{PartitionId, PartitionIndex, Producer, TopicId};
use corelog_engine::intake::{LARGE_PUBLISH_BYTES, is_group_full};
use corelog_engine::log::VerifiedBatch;
use corelog_engine::metadata::Image;
use corelog_engine::metadata::slots::{KeyCheck, KeyRouting};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{GroupResult, Publish, Published, Request};
use corelog_engine::share::Contract;
use corelog_engine::tenant::{Action, TopicAccess, TransactionAccess};
use corelog_engine::time::Monotonic;
use corelog_engine::transaction::TransactionRef;
use corelog_runtime::tenants;

pub use self::inquiry::Inquiry;
pub use self::target::ProduceTarget;
use self::target::Reception;
use self::validation::Validation;
use crate::counters::AdmissionRejection;
use crate::mesh::{Owner, ToSupport};
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::service::catalog::named_topic_error;
use crate::shard::{AckTimer, PendingGroup};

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
    /// The default hash of the producer's client library, if that is known.
    client_default: Option<KeyHash>,
    /// The [`KeyCheck::grace_ms`] of that library.
    grace_ms: u16,
    generated_ids: GeneratedIds,
    key_check: Option<(TopicId, KeyCheck)>,
    groups: Vec<Group>,
    /// The groups before this index are sent.
    dispatched: usize,
    /// The groups before this index have their results.
    answered: usize,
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
    Sent(PendingGroup),
    Answered(GroupResult),
}

/// Where the batches of one [`Produce::submit`] go.
#[derive(Clone, Copy)]
struct Destination<'a> {
    target: &'a ProduceTarget,
    partition: PartitionIndex,
    follows_rejected: bool,
}

/// How far batches have come without waiting.
enum Start {
    Queued(PendingPublish, NextStep),
    Unfinished(Box<Unfinished>),
}

/// Batches that may have to wait for a thread, a permit or a quota.
struct Unfinished {
    validation: Validation,
    /// The result of the first step, unless that needs another thread.
    first_step: Option<Result<Progress, PublishRejection>>,
}

/// What must happen before the next batch is submitted.
enum NextStep {
    Nothing,
    /// The batch's group is full.
    Send,
    /// Later batches could overtake this one.
    AwaitResult,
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

/// What the batches of one partition cost beyond their size as received.
struct Expansion {
    /// The ingress that is charged so far, or that was prepaid with the request, in bytes.
    charged: usize,
    /// The memory of batches that validation has rewritten.
    rewritten: Option<Reservation>,
}

/// A batch that is submitted for its partition's leader. See [`Produce::result`].
#[derive(Clone, Copy)]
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

    /// Names the default hash of the producer's client library, if that is known, its [`KeyCheck::grace_ms`], and where its
    /// generated ids come from.
    pub fn set_library(&mut self, default_hash: Option<KeyHash>, grace_ms: u16, ids: GeneratedIds) {
        self.generated_ids = ids;
        self.client_default = default_hash;
        self.grace_ms = grace_ms;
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

    /// Validates a batch, which is sent by [`Self::dispatch`] at the latest. Each partition receives batches in the order of the calls.
    /// See [`Publish::follows_rejected`].
    ///
    /// # Errors
    /// If the batch was not sent, and is therefore certainly not stored.
    #[inline(always)]
    pub async fn submit(
        &mut self,
        target: &ProduceTarget,
        partition: PartitionIndex,
        records: Bytes,
        follows_rejected: bool,
    ) -> Result<PendingPublish, PublishRejection> {
        tenants::yield_if_due().await;
        let destination = Destination {
            target,
            partition,
            follows_rejected,
        };
        let (pending, next) = match self.start(destination, records)? {
            Start::Queued(pending, next) => (pending, next),
            Start::Unfinished(rest) => Box::pin(self.finish(destination, rest)).await?,
        };
        match next {
            NextStep::Nothing => {}
            NextStep::Send => self.send(pending.group).await,
            NextStep::AwaitResult => {
                self.dispatch().await;
                self.until_answered().await;
            }
        }
        Ok(pending)
    }

    /// The part of [`Self::submit`] that never waits. Its state stays on the stack, where a future would have to be copied with it.
    fn start(
        &mut self,
        destination: Destination<'_>,
        records: Bytes,
    ) -> Result<Start, PublishRejection> {
        let target = destination.target;
        if target.is_tiered {
            self.service.meter.admit_tiered()?;
        }
        if let Some(rejection) = self.quota_rejection {
            return Err(rejection.into());
        }
        let rules = PublishRules {
            generated_ids: self.generated_ids,
            ..self.received.apply_to(target.rules)
        };
        let mut validation = Validation::new(records, rules);
        let validator = &mut validation.validator;
        validator.list_invalid_records(self.invalid_record_limit);
        if let Some(routing) = &target.routing {
            let partition = destination.partition.get();
            validator.check_keys(routing.clone(), partition, self.client_default);
        }
        let first_step = if validation.needs_thread() {
            None
        } else {
            match validation.step() {
                Ok(Progress::Done(batches)) if validation.is_as_received(&batches) => {
                    let (pending, next) = self.enqueue(destination, &validation, batches)?;
                    return Ok(Start::Queued(pending, next));
                }
                progress => Some(progress),
            }
        };
        Ok(Start::Unfinished(Box::new(Unfinished {
            validation,
            first_step,
        })))
    }

    /// Completes the validation of batches that are large, compressed, rewritten or invalid, pays for them, and queues them.
    async fn finish(
        &mut self,
        destination: Destination<'_>,
        mut rest: Box<Unfinished>,
    ) -> Result<(PendingPublish, NextStep), PublishRejection> {
        let Unfinished {
            validation,
            first_step,
        } = &mut *rest;
        let mut expansion = Expansion {
            charged: validation.received,
            rewritten: None,
        };
        let mut batches = loop {
            let progress = match first_step.take() {
                Some(progress) => progress,
                None if validation.needs_thread() => validation.step_on_thread(&self.service).await,
                None => validation.step(),
            };
            if validation.validator.is_decompressing() {
                validation.pause(&self.service).await;
                continue;
            }
            validation.end_batch().await;
            let growth = match &progress {
                Ok(Progress::Done(batches)) => {
                    batches.bytes().len().saturating_sub(validation.received)
                }
                Ok(Progress::More) => 0,
                Err(error) => {
                    self.count_invalid_batch();
                    self.invalid_records = validation.validator.take_invalid_records();
                    // It pays too, or a client could have the broker decompress data at no cost to its quota.
                    let _ = self.pay(validation, &mut expansion, 0).await;
                    return Err(*error);
                }
            };
            if growth > 0 || validation.validator.decompressed_bytes() > 0 {
                self.admit_expansion(validation, &mut expansion, growth)
                    .await?;
            }
            match progress {
                Ok(Progress::Done(batches)) => break batches,
                _ => tenants::yield_if_due().await,
            }
        };
        if let Some(compression) = validation.missing_compression(&batches) {
            batches = self
                .recompress(batches, compression, destination.target)
                .await?;
        }
        expansion.rewritten = None;
        let stored = batches.bytes().len();
        if stored > validation.received {
            self.admit_growth(validation, &mut expansion, stored)
                .await?;
        }
        Ok(self.enqueue(destination, validation, batches)?)
    }

    /// Waits until each batch meets its topic's durability requirement or fails. It must follow [`Self::dispatch`].
    pub fn until_answered(&mut self) -> impl Future<Output = ()> {
        poll_fn(move |context| self.poll_answered(context))
    }

    /// See [`Self::until_answered`].
    #[inline]
    pub fn poll_answered(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while let Some(Group { state, .. }) = self.groups.get_mut(self.answered) {
            match state {
                GroupState::Sent(pending) => {
                    let result = ready!(Pin::new(pending).poll(context));
                    if let Ok(results) = &result {
                        self.timer.observe(results);
                    }
                    *state = GroupState::Answered(result);
                }
                GroupState::Answered(_) => {}
                GroupState::Unsent { .. } => {
                    unreachable!("a batch was awaited before it was dispatched")
                }
            }
            self.answered += 1;
        }
        Poll::Ready(())
    }

    /// The result of a batch. It must follow [`Self::until_answered`].
    #[inline]
    pub fn result(&self, pending: PendingPublish) -> Result<&Published, Rejection> {
        let GroupState::Answered(group) = &self.groups[pending.group].state else {
            unreachable!("the result of a batch was read before it had arrived")
        };
        match group.as_ref().map(|results| results.get(pending.index)) {
            Ok(Some(Ok(published))) => Ok(published),
            Ok(Some(Err(rejection))) | Err(rejection) => Err(*rejection),
            // If a faulty peer has sent too few results, the outcome is unknown.
            Ok(None) => Err(Rejection::RequestTimedOut),
        }
    }

    /// Charges validated batches, and adds them to the group of their core.
    #[inline(always)]
    fn enqueue(
        &mut self,
        destination: Destination<'_>,
        validation: &Validation,
        batches: VerifiedBatches,
    ) -> Result<(PendingPublish, NextStep), Rejection> {
        let partition = PartitionId {
            topic: destination.target.topic,
            partition: destination.partition,
        };
        let (received, grace_ms) = (validation.received, self.grace_ms);
        self.key_check = (validation.validator.key_check())
            .map(|check| (partition.topic, KeyCheck { grace_ms, ..check }));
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
        let skipped = batches
            .mirror_source()
            .map_or(0, |_| batches.skipped_offsets());
        let bytes = received + (skipped >> 11) as usize;
        meter.charge_batch(batches.record_count(), bytes);
        // A leader holds a batch while it pins its payloads, and keeps later ones behind it only by producer id.
        let is_barrier = !batches.references().is_empty() && batches.start().is_none();
        let (pending, next) = self.add_to_group(Publish {
            partition,
            batches,
            leader_epoch: None,
            deadline: self.deadline,
            follows_rejected: destination.follows_rejected,
            ignores_min_insync: self.ignores_min_insync,
            transaction,
            serial: None,
            key_check: self.key_check.map(|(_, check)| check),
        })?;
        Ok((
            pending,
            if is_barrier {
                NextStep::AwaitResult
            } else {
                next
            },
        ))
    }

    /// Adds a publish to the unsent group of its core.
    #[inline(always)]
    fn add_to_group(&mut self, publish: Publish) -> Result<(PendingPublish, NextStep), Rejection> {
        let owner = self.service.find_owner(publish.partition)?;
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
        let stored = publish.batches.bytes().len();
        *bytes += stored;
        publishes.push(publish);
        let is_full = |image: &Image| is_group_full(image, publishes.len(), *bytes);
        let next = if stored >= LARGE_PUBLISH_BYTES || self.service.shard.image(is_full) {
            NextStep::Send
        } else {
            NextStep::Nothing
        };
        Ok((PendingPublish { group, index }, next))
    }

    /// Sends the submitted batches that are not sent yet. Waits while the inbox of their core is full.
    #[inline(always)]
    pub async fn dispatch(&mut self) {
        while self.dispatched < self.groups.len() {
            self.send(self.dispatched).await;
            self.dispatched += 1;
        }
    }

    /// Sends a group, unless it was sent already.
    #[inline(always)]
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
        let sent = if owner.broker != shard.settings().broker {
            let request = Request::Publishes(owner.core, publishes);
            let pending = shard.send_from(self.service.request_origin(), owner, request);
            match pending.rejection() {
                Some(rejection) => Err(rejection),
                None => Ok(PendingGroup::Forwarded(Box::new(pending))),
            }
        } else if owner.core == shard.core() {
            Ok(shard.publish_here(publishes))
        } else {
            shard.send_publishes(owner.core, publishes).await
        };
        *state = match sent {
            Ok(pending) => GroupState::Sent(pending),
            Err(rejection) => {
                self.unreachable.push((owner, rejection));
                GroupState::Answered(Err(rejection))
            }
        };
    }

    /// Pays for the decompression so far, and reserves the `growth` of batches that validation has rewritten (invariant 4).
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if the memory is not available, or [`Rejection::Throttled`] if the tenant cannot pay.
    async fn admit_expansion(
        &mut self,
        validation: &Validation,
        expansion: &mut Expansion,
        growth: usize,
    ) -> Result<(), Rejection> {
        let reserved = (growth > 0)
            .then(|| self.reserve_growth(growth))
            .transpose();
        let paid = self.pay(validation, expansion, 0).await;
        expansion.rewritten = reserved?;
        paid
    }

    async fn recompress(
        &self,
        batches: VerifiedBatches,
        compression: Compression,
        target: &ProduceTarget,
    ) -> Result<VerifiedBatches, PublishRejection> {
        let batch_bytes_max = target.rules.batch_bytes_max;
        let _permit = self.service.shard.validation_permits.acquire().await;
        let recompress = move || batches.recompress(compression, batch_bytes_max);
        let recompressed = self.service.meter.offload(recompress).await;
        recompressed.inspect_err(|_| self.count_invalid_batch())
    }

    /// Pays for batches whose `stored` size exceeds that as received, and reserves the difference until the request completes.
    async fn admit_growth(
        &mut self,
        validation: &Validation,
        expansion: &mut Expansion,
        stored: usize,
    ) -> Result<(), Rejection> {
        // The tenant must not pay for a batch that cannot be stored.
        (self.service.meter)
            .admit_batch(stored, validation.received)
            .inspect_err(|rejection| self.quota_rejection = Some(*rejection))?;
        let reservation = self.reserve_growth(stored - validation.received)?;
        self.pay(validation, expansion, stored).await?;
        self.reservations.push(reservation);
        Ok(())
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
    async fn pay(
        &mut self,
        validation: &Validation,
        expansion: &mut Expansion,
        stored_bytes: usize,
    ) -> Result<(), Rejection> {
        let decompressed = validation.validator.decompressed_bytes();
        let due = stored_bytes.max(decompressed / UNCHARGED_COMPRESSION_RATIO);
        if due <= expansion.charged {
            return Ok(());
        }
        let bytes = due - std::mem::replace(&mut expansion.charged, due);
        let meter = &self.service.meter;
        // An uncompressed batch grows little. A request above the burst would wait for its own debt, and
        // could then fail on every attempt.
        let may_wait = decompressed > 0 && (self.has_expanded || !meter.has_prepaid_burst());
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
    #[inline(always)]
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
            client_default: None,
            grace_ms: 0,
            generated_ids: GeneratedIds::Intended,
            key_check: None,
            groups: Vec::with_capacity(1),
            dispatched: 0,
            answered: 0,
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
                rules: Reception::now().apply_to(PublishRules::for_topic(&topic.settings)),
                routing: topic.key_routing(),
                keeps_key_order: topic.keeps_key_order(),
                order: topic.settings.contract(),
            })
        })
    }

    /// The limits of a topic that the principal may write to. A denial is not recorded.
    pub fn payload_limits(self, topic: &str) -> Option<PayloadLimits> {
        let has_store = self.service.shard.settings().store.is_some();
        self.service.catalog(|catalog| {
            let topic = catalog.unaudited().topic_for(TopicAccess::Write, topic);
            let settings = &topic.ok()?.settings;
            let batch_bytes_max = settings.max_message_bytes as usize;
            Some(PayloadLimits {
                batch_bytes_max,
                inline_bytes_max: settings.inline_bytes_max().filter(|_| has_store),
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
}
