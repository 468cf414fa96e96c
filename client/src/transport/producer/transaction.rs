//! The transactional producer (KIP-98), with an epoch per transaction (KIP-890).
//!
//! Invariants:
//! 1. A commit is requested only after every operation of the transaction has succeeded.
//! 2. A transaction begins only after the coordinator has ended the previous one, and thus in a new epoch.
//!    A delayed request of an earlier transaction is fenced.
//! 3. A commit fails with [`TransactionError::Unknown`] unless it certainly has no effect.
//! 4. Every future is cancel safe: [`Stage`] records what is left to do before a request is sent.

use std::fmt;
use std::io::{Read, Seek};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use corelog_batch::{NO_PRODUCER_EPOCH, NO_PRODUCER_ID};
use corelog_wire::{
    ApiKey, EndTxnRequest, ErrorCode, InitProducerIdRequest, Request, TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::state::Shared;
use super::{Delivery, Producer};
use crate::core::{GroupError, ProducerRecord, ProducerSettings, PublishError, PublishFailure};
use crate::transport::groups::CoordinatorKey;
use crate::transport::{BrokerConnection, Client, ClientError, GroupOffsets, Runtime};

/// The first version of each API that supports KIP-890.
const VERSIONS_MIN: [(ApiKey, i16); 3] = [
    (ApiKey::Produce, 12),
    (ApiKey::EndTxn, 5),
    (ApiKey::TxnOffsetCommit, 5),
];

/// Time without a response after which the coordinator is looked up again, because it may have failed.
const ATTEMPT_TIMEOUT_MS_MAX: u64 = 5_000;

/// A producer id and its epoch.
type Identity = (i64, i16);

/// The settings of a [`TransactionalProducer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionSettings {
    /// The transactional id. It must be unique to one instance of the application, and stay the same when
    /// that instance restarts.
    pub id: String,
    /// The coordinator aborts a transaction this many milliseconds after its first write.
    pub timeout_ms: i32,
}

impl TransactionSettings {
    /// Creates settings with Kafka's default timeout of 60 s.
    pub fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            timeout_ms: 60_000,
        }
    }
}

/// A failure of a transaction, classified by how the application continues.
pub enum TransactionError {
    /// The transaction does not commit, but the producer remains usable. Repeat the work in a new
    /// transaction, after [`Consumer::rewind`](crate::transport::Consumer::rewind) if it consumes records.
    Abortable(ClientError),
    /// The producer is unusable, typically because a successor has fenced it. Stop this instance: a new
    /// producer would fence the successor in turn.
    Fatal(ClientError),
    /// The transaction may have committed. [`TransactionalProducer::recover`] determines the outcome.
    Unknown(ClientError),
}

impl TransactionError {
    /// The underlying error.
    pub fn cause(&self) -> &ClientError {
        match self {
            Self::Abortable(cause) | Self::Fatal(cause) | Self::Unknown(cause) => cause,
        }
    }
}

impl fmt::Display for TransactionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let class = match self {
            Self::Abortable(_) => "the transaction did not commit",
            Self::Fatal(_) => "the transactional producer cannot continue",
            Self::Unknown(_) => "the transaction may have committed",
        };
        write!(f, "{class}: {}", self.cause())
    }
}

/// Delegates to `Display`, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for TransactionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for TransactionError {}

impl From<GroupError> for TransactionError {
    fn from(error: GroupError) -> Self {
        Self::Abortable(error.into())
    }
}

/// The progress of the last transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Ended {
        is_committed: bool,
    },
    /// No request to commit can have taken effect.
    Open,
    /// A request to commit may have taken effect.
    Committing,
    /// The coordinator has rejected the producer with this error.
    Failed(ErrorCode),
}

/// Publishes records and commits offsets atomically, one [`Transaction`] at a time.
///
/// Requests are retried across failovers for [`ProducerSettings::delivery_timeout_ms`]. A transaction that is
/// open when the producer is dropped blocks `ReadCommitted` consumers until it times out, or until a
/// successor starts.
///
/// ```no_run
/// use corelog_client::core::{ProducerRecord, ProducerSettings};
/// use corelog_client::tokio::{Client, TransactionalProducer};
/// use corelog_client::transport::{ClientSettings, TransactionSettings};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::connect("127.0.0.1:9092", ClientSettings::default()).await?;
/// let settings = TransactionSettings::new("checkout-1");
/// let mut producer = TransactionalProducer::init(client, ProducerSettings::default(), settings).await?;
/// let transaction = producer.begin().await?;
/// for topic in ["orders", "invoices"] {
///     let value = Some(b"one tea".as_slice());
///     transaction.send(&ProducerRecord { value, ..ProducerRecord::to(topic) }).await?;
/// }
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer<R: Runtime> {
    producer: Producer<R>,
    coordinators: Coordinators<R>,
    settings: TransactionSettings,
    identity: Identity,
    stage: Stage,
    /// Whether the coordinator may know of the transaction.
    has_operations: AtomicBool,
}

impl<R: Runtime> TransactionalProducer<R> {
    /// Starts a producer. This fences all earlier producers with the same transactional id, and ends the
    /// transaction that they left open.
    ///
    /// # Errors
    /// [`ClientError::Rejected`], with `UNSUPPORTED_VERSION` if the broker lacks KIP-890, or a connection
    /// error.
    ///
    /// # Panics
    /// If called outside the runtime.
    pub async fn init(
        mut client: Client<R>,
        producer: ProducerSettings,
        settings: TransactionSettings,
    ) -> Result<Self, ClientError> {
        for (api, version) in VERSIONS_MIN {
            if !client.supports(api, version).await? {
                return Err(ClientError::Rejected {
                    operation: format!("initializing transactional id {}", settings.id),
                    code: ErrorCode::UNSUPPORTED_VERSION,
                    message: Some(format!(
                        "the broker lacks {} v{version} (KIP-890); upgrade corelog, or Apache Kafka to 4.0",
                        api.name()
                    )),
                });
            }
        }
        let mut coordinators = Coordinators {
            client: client.duplicate(),
            retry_timeout_ms: producer.delivery_timeout_ms,
            transaction: None,
            group: None,
            attempts: 0,
        };
        let identity = coordinators.init(&settings, None).await?;
        let shared = Shared::new(&client, producer);
        shared.with(|state| state.core.set_transactional_id(&settings.id));
        Ok(Self {
            producer: Producer::spawn(client, shared),
            coordinators,
            settings,
            identity,
            stage: Stage::Ended {
                is_committed: false,
            },
            has_operations: AtomicBool::new(false),
        })
    }

    /// Begins a transaction. This sends no request, unless the previous transaction needs
    /// [`TransactionalProducer::recover`].
    ///
    /// # Errors
    /// See [`TransactionalProducer::recover`].
    pub async fn begin(&mut self) -> Result<Transaction<'_, R>, TransactionError> {
        self.recover().await?;
        self.stage = Stage::Open;
        *self.has_operations.get_mut() = false;
        (self.producer.shared).with(|state| state.core.begin_transaction(self.identity));
        Ok(Transaction {
            owner: self,
            unfinished: AtomicUsize::new(0),
        })
    }

    /// Ends the last transaction if necessary, and returns whether it committed. A dropped transaction is
    /// aborted, and a commit that was canceled or has an unknown outcome is repeated.
    ///
    /// # Errors
    /// [`TransactionError::Abortable`] or [`TransactionError::Unknown`] if the coordinator is still
    /// unavailable, so that the call can be repeated. [`TransactionError::Fatal`] leaves an unknown outcome
    /// unknown; the stable offsets of the consumer's group then tell whether the transaction committed.
    pub async fn recover(&mut self) -> Result<bool, TransactionError> {
        loop {
            match self.stage {
                Stage::Ended { is_committed } => return Ok(is_committed),
                Stage::Open => self.abort().await?,
                Stage::Committing => match self.commit().await {
                    Ok(()) | Err(TransactionError::Abortable(_)) => {}
                    Err(error) => return Err(error),
                },
                Stage::Failed(code) => {
                    return Err(TransactionError::Fatal(ClientError::Rejected {
                        operation: format!("using transactional id {}", self.settings.id),
                        code,
                        message: None,
                    }));
                }
            }
        }
    }

    async fn commit(&mut self) -> Result<(), TransactionError> {
        let is_repeated = std::mem::replace(&mut self.stage, Stage::Committing) != Stage::Open;
        let Err(cause) = self.end(true).await else {
            return Ok(());
        };
        if !cause.code().is_some_and(is_final_rejection) {
            return Err(TransactionError::Unknown(cause));
        }
        if !is_repeated && self.coordinators.attempts <= 1 {
            self.stage = Stage::Open;
            return Err(self.abort_because(cause).await);
        }
        // An earlier attempt may have committed before a successor fenced this producer.
        self.discard_records();
        match self.end(false).await {
            Ok(()) => Err(TransactionError::Abortable(cause)),
            Err(error) => {
                if let Some(code) = error.code().filter(|code| is_final_rejection(*code)) {
                    self.stage = Stage::Failed(code);
                }
                Err(TransactionError::Unknown(cause))
            }
        }
    }

    /// Aborts a transaction that cannot commit. If the coordinator is unavailable, `recover` does so later.
    async fn abort_because(&mut self, cause: ClientError) -> TransactionError {
        match self.abort().await {
            Err(fatal @ TransactionError::Fatal(_)) => fatal,
            _ => TransactionError::Abortable(cause),
        }
    }

    async fn abort(&mut self) -> Result<(), TransactionError> {
        self.discard_records();
        let mut result = self.end(false).await;
        // After a timeout, the coordinator has already aborted. It then issues a new epoch, unless a
        // successor has taken over (KIP-360).
        if let Err(error) = &result
            && error.code().is_some_and(is_final_rejection)
        {
            let identity = self
                .coordinators
                .init(&self.settings, Some(self.identity))
                .await;
            result = identity.map(|identity| self.on_ended(identity, false));
        }
        result.map_err(|error| match error.code() {
            Some(code) if is_final_rejection(code) => {
                self.stage = Stage::Failed(code);
                TransactionError::Fatal(error)
            }
            _ => TransactionError::Abortable(error),
        })
    }

    async fn end(&mut self, committed: bool) -> Result<(), ClientError> {
        if !*self.has_operations.get_mut() {
            self.on_ended(self.identity, committed);
            return Ok(());
        }
        let id = self.settings.id.as_str();
        let request = EndTxnRequest {
            transactional_id: id.into(),
            producer_id: self.identity.0,
            producer_epoch: self.identity.1,
            committed,
        };
        let key = CoordinatorKey::Transaction(id);
        let identity = self.coordinators.call(key, &request, |response| {
            let verb = if committed { "committing" } else { "aborting" };
            let operation = || format!("{verb} the transaction of {id}");
            ClientError::check(operation, response.error_code)?;
            Ok((response.producer_id, response.producer_epoch))
        });
        let identity = identity.await?;
        self.on_ended(identity, committed);
        Ok(())
    }

    fn on_ended(&mut self, identity: Identity, is_committed: bool) {
        self.identity = identity;
        self.stage = Stage::Ended { is_committed };
    }

    fn discard_records(&self) {
        self.producer
            .shared
            .with_and_notify(&mut Vec::new(), |state| {
                state.core.fail_all(&PublishFailure::TransactionAborted);
            });
    }
}

/// Whether the coordinator has rejected a request without applying it, and would do so again.
fn is_final_rejection(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::PRODUCER_FENCED
            | ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::INVALID_PRODUCER_ID_MAPPING
            | ErrorCode::INVALID_TXN_STATE
            | ErrorCode::TRANSACTION_ABORTABLE
            | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    )
}

/// Records and offsets that take effect together or not at all.
///
/// A transaction cannot commit if any of its operations has failed or was canceled. If it is dropped, its
/// pending records fail, and the next [`TransactionalProducer::begin`] aborts it.
#[derive(Debug)]
#[must_use = "a transaction has no effect unless it is committed"]
pub struct Transaction<'a, R: Runtime> {
    owner: &'a mut TransactionalProducer<R>,
    /// The number of operations that have started but not succeeded.
    unfinished: AtomicUsize,
}

impl<R: Runtime> Transaction<'_, R> {
    /// Adds a record, without waiting until it is stored. [`Transaction::commit`] checks its outcome.
    ///
    /// # Errors
    /// [`TransactionError::Abortable`] if this record cannot be enqueued, or an earlier one has failed.
    pub async fn send(&self, record: &ProducerRecord<'_>) -> Result<(), TransactionError> {
        let delivery = self.enqueue(record).await;
        (delivery.map(drop)).map_err(|error| TransactionError::Abortable(error.into()))
    }

    /// Like [`Transaction::send`], but returns the [`Delivery`]. A stored record can still be aborted.
    ///
    /// # Errors
    /// See [`Producer::enqueue`]. If an earlier record has failed, this returns its failure.
    pub async fn enqueue(&self, record: &ProducerRecord<'_>) -> Result<Delivery<R>, PublishError> {
        self.start_operation()?;
        let delivery = self.owner.producer.enqueue(record).await?;
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
        Ok(delivery)
    }

    /// Like [`Transaction::enqueue`], for a streamed value. See [`Producer::enqueue_from`].
    ///
    /// # Errors
    /// See [`Transaction::enqueue`].
    pub async fn enqueue_from(
        &self,
        record: &ProducerRecord<'_>,
        source: impl Read + Seek,
        on_progress: impl FnMut(u64, u64),
    ) -> Result<Delivery<R>, PublishError> {
        self.start_operation()?;
        let producer = &self.owner.producer;
        let delivery = producer.enqueue_from(record, source, on_progress).await?;
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
        Ok(delivery)
    }

    /// See [`Producer::flush`].
    pub async fn flush(&self) {
        self.owner.producer.flush().await;
    }

    /// Adds a group's offsets, usually from [`Consumer::take_offsets`](crate::transport::Consumer::take_offsets).
    ///
    /// # Errors
    /// [`TransactionError::Abortable`], for example if the group has rebalanced.
    pub async fn send_offsets(&mut self, offsets: &GroupOffsets) -> Result<(), TransactionError> {
        if offsets.offsets.is_empty() {
            return Ok(());
        }
        (self.start_operation()).map_err(|error| TransactionError::Abortable(error.into()))?;
        // The records are sent while the offsets are committed.
        self.owner.producer.shared.flush();
        let topics = offsets.offsets.chunk_by(|left, right| left.0 == right.0);
        let topics = topics.map(|entries| TxnOffsetCommitRequestTopic {
            name: entries[0].0.as_str().into(),
            partitions: Vec::from_iter(entries.iter().map(|entry| {
                TxnOffsetCommitRequestPartition {
                    partition_index: entry.1,
                    committed_offset: entry.2,
                    ..TxnOffsetCommitRequestPartition::default()
                }
            })),
        });
        let (member_id, generation_id) = offsets.member.clone().unwrap_or((String::new(), -1));
        let group = offsets.group.as_str();
        let owner = &mut *self.owner;
        let request = TxnOffsetCommitRequest {
            transactional_id: owner.settings.id.as_str().into(),
            group_id: group.into(),
            producer_id: owner.identity.0,
            producer_epoch: owner.identity.1,
            generation_id,
            member_id: member_id.as_str().into(),
            topics: topics.collect(),
            ..TxnOffsetCommitRequest::default()
        };
        let sent = owner.coordinators.call(group.into(), &request, |response| {
            let operation = || format!("committing offsets of group {group} in a transaction");
            let results = response.topics.iter().flat_map(|topic| &topic.partitions);
            let is_complete = results.clone().count() >= offsets.offsets.len();
            let missing = (!is_complete).then_some(ErrorCode::UNKNOWN_SERVER_ERROR);
            let mut codes = results.map(|result| result.error_code).chain(missing);
            codes.try_for_each(|code| ClientError::check(operation, code))
        });
        sent.await.map_err(TransactionError::Abortable)?;
        self.unfinished.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until all records are stored, and commits. The records become visible to `ReadCommitted`
    /// consumers shortly afterwards.
    ///
    /// # Errors
    /// [`TransactionError::Abortable`] or [`TransactionError::Fatal`] if the transaction has no effect, and
    /// [`TransactionError::Unknown`] if it may have committed.
    pub async fn commit(mut self) -> Result<(), TransactionError> {
        let is_complete = *self.unfinished.get_mut() == 0;
        if is_complete {
            self.flush().await;
        }
        let incomplete = (!is_complete).then_some(PublishFailure::TransactionAborted);
        match self.failure().or(incomplete) {
            Some(failure) => {
                let cause = PublishError::Failed(failure).into();
                Err(self.owner.abort_because(cause).await)
            }
            None => self.owner.commit().await,
        }
    }

    /// Discards the records and offsets.
    ///
    /// # Errors
    /// [`TransactionError::Abortable`] if the coordinator is unavailable, or [`TransactionError::Fatal`]. The
    /// transaction does not commit in either case.
    pub async fn abort(self) -> Result<(), TransactionError> {
        self.owner.abort().await
    }

    fn start_operation(&self) -> Result<(), PublishError> {
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        self.owner.has_operations.store(true, Ordering::Relaxed);
        self.failure().map(PublishError::Failed).map_or(Ok(()), Err)
    }

    fn failure(&self) -> Option<PublishFailure> {
        (self.owner.producer.shared).with(|state| state.core.transaction_failure().cloned())
    }
}

impl<R: Runtime> Drop for Transaction<'_, R> {
    fn drop(&mut self) {
        self.owner.discard_records();
    }
}

/// The connections to the coordinators of the transactional id and of the last group.
#[derive(Debug)]
struct Coordinators<R: Runtime> {
    client: Client<R>,
    retry_timeout_ms: u64,
    transaction: Option<(String, BrokerConnection<R>)>,
    group: Option<(String, BrokerConnection<R>)>,
    /// How often the last request was sent.
    attempts: u32,
}

impl<R: Runtime> Coordinators<R> {
    async fn init(
        &mut self,
        settings: &TransactionSettings,
        previous: Option<Identity>,
    ) -> Result<Identity, ClientError> {
        let (producer_id, producer_epoch) = previous.unwrap_or((NO_PRODUCER_ID, NO_PRODUCER_EPOCH));
        let id = settings.id.as_str();
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: settings.timeout_ms,
            producer_id,
            producer_epoch,
        };
        self.call(CoordinatorKey::Transaction(id), &request, |response| {
            let operation = || format!("initializing transactional id {id}");
            ClientError::check(operation, response.error_code)?;
            Ok((response.producer_id, response.producer_epoch))
        })
        .await
    }

    /// Repeats an idempotent request while the connection or `read` fails with a retriable error.
    async fn call<Q: Request, T>(
        &mut self,
        key: CoordinatorKey<'_>,
        request: &Q,
        read: impl Fn(Q::Response) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let (name, cached) = match key {
            CoordinatorKey::Transaction(id) => (id, &mut self.transaction),
            CoordinatorKey::Group(group) => (group, &mut self.group),
        };
        let client = &mut self.client;
        let attempts = &mut self.attempts;
        let timeout_ms = (client.settings.request_timeout_ms).min(ATTEMPT_TIMEOUT_MS_MAX);
        let mut retry = client.retry_state_for(self.retry_timeout_ms);
        *attempts = 0;
        loop {
            // The connection is reused only after a successful response.
            let attempt = async {
                let (name, mut connection) = match cached.take().filter(|cached| cached.0 == name) {
                    Some(cached) => cached,
                    None => (name.to_owned(), client.connect_to_coordinator(key).await?),
                };
                *attempts += 1;
                let result = read(connection.call(request, timeout_ms).await?)?;
                *cached = Some((name, connection));
                Ok(result)
            };
            match attempt.await {
                Err(error) if client.back_off_if_retriable(&mut retry, &error).await => {}
                result => return result,
            }
        }
    }
}
