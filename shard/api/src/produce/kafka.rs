//! Produce.

mod known_topics;

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use corelog_batch::BatchError;
use corelog_engine::batch_validation::{InvalidRecords, PublishRejection};
use corelog_engine::ids::TopicId;
use corelog_engine::intake::LARGE_PUBLISH_BYTES;
use corelog_engine::producer::ConnectionOrder;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_engine::time::Monotonic;
use corelog_net::kafka::TopicKey;
use corelog_net::kafka::produce::{
    ResponseBuilder, check_records, effective_timeout_ms, partition_error, partition_success,
    record_errors, transaction,
};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::{clock, end_stage};
use corelog_wire::{ApiKey, ErrorCode, ProduceTopic, ProduceView};

use self::known_topics::{KnownTopic, KnownTopics};
use super::service::{Inquiry, PendingPublish, Produce};
use crate::cluster::kafka::failover::{current_leader, wait_for_leader};
use crate::counters::Counter;
use crate::kafka::call::{Call, Disconnect, ResponseAction};
use crate::kafka::client_library::Kind;
use crate::kafka::refresh::Refresh;

/// First version whose error responses include the current leader (KIP-951).
const LEADER_TAGS_FROM: i16 = 10;

/// The version that reports a partition outside the transaction as TRANSACTION_ABORTABLE. Later ones add it (KIP-890).
const ABORTABLE_VERSION: i16 = 11;

/// What a connection keeps between its Produce requests.
#[derive(Default)]
pub(crate) struct ProducerState {
    /// Batches rejected before they reached the core that owns their partition.
    order: RefCell<ConnectionOrder<(TopicKey, i32)>>,
    topics: RefCell<KnownTopics>,
}

/// The entry of one partition in a request.
struct Entry {
    topic: Rc<KnownTopic>,
    index: i32,
    /// The number of the topic's consecutive entries if this is their first, and otherwise zero.
    topic_entries: usize,
    outcome: Result<PendingPublish, Box<Failure>>,
    /// Whether the topic is ordered and the batch has no sequence number, so that a later batch could overtake its retry.
    may_reorder: bool,
    /// Whether the response is an error that makes the producer refresh its metadata, unless the batch fails anyway.
    prompts_refresh: bool,
}

/// Why a batch has failed.
struct Failure {
    error: PublishRejection,
    invalid_records: Option<Box<InvalidRecords>>,
    /// Tells whether an earlier attempt has stored the batch.
    inquiry: Option<Inquiry>,
}

/// A Produce request. Its partitions succeed or fail independently. A success means that the topic's durability level was
/// reached, regardless of `acks`.
pub(crate) struct Publishing {
    call: Call,
    refresh: Rc<Refresh>,
    received_at: Monotonic,
    admitted: Result<Produce, Rejection>,
    /// Whether the request is refused to make the producer refresh its metadata.
    is_refused: bool,
    entries: Vec<Entry>,
    /// The number of topics in `entries`.
    topics: usize,
    /// It keeps a frame with several batches shared. The log would otherwise take the frame over for the last batch, and keep
    /// all of it in the cache.
    request: ProduceView,
}

impl Publishing {
    /// Performs the checks that apply to the whole request.
    pub fn new(call: Call, refresh: &Rc<Refresh>, request: ProduceView) -> Box<Self> {
        let received_at = clock::resumed_at();
        let is_refused =
            refresh.on_produce(request.acks, |id| has_topic(&call, request.clone(), id));
        // With the memory allocated first, the fields are written in place instead of being copied there.
        let mut this = Box::write(
            Box::new_uninit(),
            Self {
                entries: Vec::with_capacity(request.partitions),
                admitted: Err(Rejection::NotLeader),
                call,
                refresh: Rc::clone(refresh),
                received_at,
                is_refused,
                topics: 0,
                request,
            },
        );
        if !is_refused {
            this.admitted = admit(&this.call, &this.request, received_at);
        }
        if let Ok(produce) = &mut this.admitted {
            produce.list_invalid_records();
            let library = &refresh.library;
            produce.set_library(
                library.default_hash(),
                library.grace_ms(),
                library.generated_ids(),
            );
            if let Some(id) = &this.request.transactional_id
                && let Err(rejection) = produce.set_transaction(transaction(id, this.call.version))
            {
                this.admitted = Err(rejection);
            }
        }
        this
    }

    /// Validates the batches, and queues them in order on the cores of their partitions.
    #[inline(always)]
    pub async fn submit(&mut self, producer: &ProducerState) {
        // The request is now read and admitted. A large one is validated while it is still in the CPU's cache.
        if self.call.covered_bytes < 2 * LARGE_PUBLISH_BYTES {
            end_stage().await;
        }
        let mut first = 0;
        while let Some(topic) = self.request.next_topic() {
            let topic = match self.entries.last() {
                // A response lists a topic once for consecutive entries.
                Some(last) if ProduceTopic::from(&last.topic.key) == topic => {
                    Rc::clone(&last.topic)
                }
                _ => {
                    self.topics += 1;
                    first = self.entries.len();
                    match self.admitted {
                        Ok(_) => producer.topics.borrow_mut().find(&self.call, topic),
                        Err(rejection) => Rc::new(KnownTopic {
                            key: topic.into(),
                            target: Err(rejection),
                        }),
                    }
                }
            };
            while let Some((index, records)) = self.request.next_partition() {
                consume_budget().await;
                let order_key = || (topic.key.clone(), index);
                let submission =
                    producer
                        .order
                        .borrow()
                        .begin(order_key, &records, self.received_at);
                let is_idempotent = submission.is_idempotent();
                let mut prompts_refresh = self.is_refused;
                let outcome = 'submit: {
                    let (produce, target) = match (&mut self.admitted, &topic.target) {
                        (Ok(produce), Ok(target)) => (produce, target),
                        (&mut Err(rejection), _) | (_, &Err(rejection)) => {
                            break 'submit Err(Failure::of(rejection));
                        }
                    };
                    let checked =
                        |partition| check_records(&records, self.call.version).map(|()| partition);
                    let partition = match target.partition(index).and_then(checked) {
                        Ok(partition) => partition,
                        Err(rejection) => break 'submit Err(Failure::of(rejection)),
                    };
                    let follows_rejected = submission.follows_rejected;
                    let sequences = submission.sequences();
                    let outcome = produce
                        .submit(target, partition, records, follows_rejected)
                        .await;
                    if let Some((id, check)) = produce.take_key_check() {
                        let is_reminded =
                            self.refresh
                                .on_batch(id, check, is_idempotent, &self.call.shard);
                        prompts_refresh |= is_reminded && outcome.is_ok();
                    }
                    let error = match outcome {
                        Ok(pending) => break 'submit Ok(pending),
                        Err(error) => error,
                    };
                    let invalid_records = produce.take_invalid_records();
                    let inquiry = match sequences.filter(|_| Inquiry::is_needed(error.rejection)) {
                        Some((start, count)) => {
                            Box::pin(produce.inquire(target, partition, start, count)).await
                        }
                        None => None,
                    };
                    Err(Box::new(Failure {
                        error,
                        invalid_records,
                        inquiry,
                    }))
                };
                let rejection = outcome
                    .as_ref()
                    .err()
                    .map(|failure| failure.error.rejection);
                // The leader never sees a batch that is rejected here, so the producer's later batches must tell it that one is
                // missing.
                producer
                    .order
                    .borrow_mut()
                    .finish(order_key, submission, rejection);
                self.entries.push(Entry {
                    topic: Rc::clone(&topic),
                    index,
                    topic_entries: 0,
                    outcome,
                    may_reorder: !is_idempotent
                        && topic
                            .target
                            .as_ref()
                            .is_ok_and(|target| target.is_ordered()),
                    prompts_refresh,
                });
            }
            self.entries[first].topic_entries = self.entries.len() - first;
        }
        if let Ok(produce) = &mut self.admitted {
            produce.dispatch().await;
        }
    }

    /// Whether all batches have their results. It must follow [`Self::submit`].
    #[inline]
    pub fn poll_answered(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.admitted {
            Ok(produce) => produce.poll_answered(context),
            Err(_) => Poll::Ready(()),
        }
    }

    /// Waits for the results, and builds the response. It must follow [`Self::submit`].
    #[inline(always)]
    pub async fn respond(mut self: Box<Self>) -> ResponseAction {
        poll_fn(|context| self.poll_answered(context)).await;
        let call = &self.call;
        let mut response = ResponseBuilder::new(call.correlation_id, call.version, self.topics);
        let mut first_rejection = None;
        for entry in &self.entries {
            consume_budget().await;
            if !self.add_success(&mut response, entry) {
                // Boxing keeps the state of this rare case out of every request's future.
                let added = Box::pin(self.add_failure(&mut response, entry));
                first_rejection = first_rejection.or(Some(added.await));
            }
        }
        match (self.request.acks, first_rejection) {
            (0, None) => ResponseAction::NoResponse,
            (0, Some(rejection)) => {
                ResponseAction::Close(Disconnect::Acks0Rejected(rejection.into()))
            }
            _ => call.send_encoded(
                ApiKey::Produce,
                response.finish(call.throttle.time_ms(&call.service)),
                None,
            ),
        }
    }

    /// The result of an entry, once the request is answered.
    #[inline(always)]
    fn result(&self, entry: &Entry) -> Result<&Published, PublishRejection> {
        match (&entry.outcome, &self.admitted) {
            (Ok(pending), Ok(produce)) => Ok(produce.result(*pending)?),
            (Err(failure), Ok(produce))
                if let Some(answer) = failure.inquiry.and_then(|asked| produce.answer(asked)) =>
            {
                Ok(answer?)
            }
            (Err(failure), _) => Err(failure.error),
            (Ok(_), Err(_)) => unreachable!("a rejected request has submitted a batch"),
        }
    }

    /// Starts the topic of an entry if necessary, and adds its batch if that is stored. Returns whether it is.
    #[inline(never)]
    fn add_success(&self, response: &mut ResponseBuilder, entry: &Entry) -> bool {
        if entry.topic_entries > 0 {
            response.start_topic(&entry.topic.key, entry.topic_entries);
        }
        match self.result(entry) {
            Ok(stored) if entry.prompts_refresh => self.add_reminder(response, entry, stored),
            Ok(stored) => response.add(&partition_success(entry.index, stored)),
            Err(_) => return false,
        }
        true
    }
}

impl Failure {
    fn of(error: impl Into<PublishRejection>) -> Box<Self> {
        Box::new(Self {
            error: error.into(),
            invalid_records: None,
            inquiry: None,
        })
    }
}

fn has_topic(call: &Call, mut request: ProduceView, id: TopicId) -> bool {
    call.service.catalog(|catalog| {
        while let Some(key) = request.next_topic().map(TopicKey::from) {
            if catalog
                .unaudited()
                .topic(&key)
                .is_ok_and(|topic| topic.id == id)
            {
                return true;
            }
            while request.next_partition().is_some() {}
        }
        false
    })
}

#[inline(always)]
fn admit(call: &Call, request: &ProduceView, now: Monotonic) -> Result<Produce, Rejection> {
    if !(-1..=1).contains(&request.acks) {
        return Err(Rejection::InvalidRequiredAcks);
    }
    // The records were discarded as they arrived, because the request exceeds the memory budget.
    if call.is_oversized {
        return Err(Rejection::RecordListTooLarge);
    }
    if let Some(rejection) = call.throttle.rejection {
        return Err(call.service.meter().count(rejection));
    }
    let timeout_ms = effective_timeout_ms(request.acks, request.timeout_ms);
    call.service
        .publisher()
        .begin(call.arrived_at, now, timeout_ms, request.acks != -1)
}

impl Publishing {
    /// Adds a stored batch with an error. Later batches cannot overtake it, and its retry succeeds as a duplicate.
    #[cold]
    fn add_reminder(&self, response: &mut ResponseBuilder, entry: &Entry, stored: &Published) {
        let mut partition = partition_success(entry.index, stored);
        partition.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        self.count_error(partition.error_code);
        response.add_error(&entry.topic.key, partition, None);
    }

    /// Adds a batch that has failed, and returns the reason.
    async fn add_failure(&self, response: &mut ResponseBuilder, entry: &Entry) -> Rejection {
        let Err(error) = self.result(entry) else {
            unreachable!("a stored batch is reported as a failure")
        };
        let Self { call, refresh, .. } = self;
        let (key, index) = (&entry.topic.key, entry.index);
        let has_moved_key = error.rejection == Rejection::WrongPartition;
        let error = match error.rejection {
            // Clients retry a paused batch, and without a sequence number a later batch could be stored first. They do
            // not retry this error.
            Rejection::SlotPaused if entry.may_reorder => Rejection::WrongPartition.into(),
            _ => error,
        };
        let rejection = error.rejection;
        // A leader hint would spare the client the refresh.
        let has_leader_moved = rejection == Rejection::NotLeader && !entry.prompts_refresh;
        // With `acks=0`, only the end of the connection tells the client to move.
        if has_leader_moved && self.request.acks != 0 {
            wait_for_leader(call, key, index, self.received_at).await;
        }
        let needs_leader_hint = has_leader_moved
            && call.version >= LEADER_TAGS_FROM
            && refresh
                .library
                .benefits_from_hint(partition_count(call, key));
        let leader = needs_leader_hint.then(|| current_leader(call, key, index));
        let mut partition = partition_error(index, &error);
        if rejection == Rejection::RetentionHeld
            && let Some(detail) = call.service.partitions().explain_hold(key, index).await
        {
            partition.error_message = Some(detail.into());
        }
        // Only the Rust client can use the object store instead.
        if refresh.library.kind() == Kind::Native
            && let Some(BatchError::TooLarge {
                batch_bytes,
                batch_bytes_max,
            }) = error.error
        {
            let message = format!(
                "the batch has {batch_bytes} bytes, but the topic's max.message.bytes is {batch_bytes_max}; raise that, or set \
                 corelog.inline.max.bytes on the topic so that larger payloads go to the object store (object_store_url)"
            );
            partition.error_message = Some(message.into());
        }
        if let Err(failure) = &entry.outcome
            && failure.error == error
            && let Some(invalid) = &failure.invalid_records
        {
            partition.record_errors = record_errors(invalid);
        }
        if partition.error_code == ErrorCode::INVALID_TXN_STATE && call.version == ABORTABLE_VERSION
        {
            partition.error_code = ErrorCode::TRANSACTION_ABORTABLE;
        }
        // As for a paused batch, a later one could overtake the retry.
        if entry.may_reorder && rejection == Rejection::DeduplicationWindowFull {
            partition.error_code = ErrorCode::POLICY_VIOLATION;
        }
        if has_moved_key {
            log_moved_key(call, key);
            // Without a leader hint, which would spare the client the refresh.
            if refresh.take_late_error(clock::monotonic()) {
                partition.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
            }
        }
        self.count_error(partition.error_code);
        response.add_error(&entry.topic.key, partition, leader.flatten());
        rejection
    }

    fn count_error(&self, code: ErrorCode) {
        if !code.is_none() {
            self.call
                .shard
                .counters
                .increment(Counter::ProduceError(code.name()));
        }
    }
}

fn partition_count(call: &Call, key: &TopicKey) -> usize {
    call.service.catalog(|catalog| {
        catalog
            .unaudited()
            .topic(key)
            .map_or(0, |topic| topic.partitions.len())
    })
}

/// Most clients drop the message of a produce error, so the log is the only place that explains it.
fn log_moved_key(call: &Call, key: &TopicKey) {
    let name = call.service.catalog(|catalog| {
        let topic = catalog.topic(key).ok()?;
        Some(topic.name.to_string())
    });
    tracing::info!(
        topic = name,
        client = %call.peer,
        "rejected a publish with a key of another partition, as happens after partitions are added; the producer must refresh its \
         metadata and send the records again (docs/partitions.md)"
    );
}
