//! Per-core counters of the Kafka and HTTP APIs, which supplement the engine's counters.
//!
//! Invariant: the set of counters is fixed, so client input cannot increase the cardinality of
//! `/metrics`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use corelog_control::transport::Outcome;
use corelog_engine::disk::DiskRequest;
use corelog_engine::rejection::Rejection;
use corelog_net::operations::payloads::Direction;

/// A counter and its labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    /// A new client connection.
    ClientHandshake(Outcome),
    /// A new connection to or from another broker.
    PeerHandshake(Outcome),
    /// An attempt to connect to another broker in order to forward requests.
    ForwardingConnection,
    /// A Kafka connection closed because of a client error.
    KafkaConnectionError(CloseReason),
    /// An HTTP connection closed because of a client error.
    HttpConnectionError(CloseReason),
    /// A decodable Kafka request, by API name.
    KafkaRequest(&'static str),
    /// A Kafka request with an unsupported API or version, by API key; `None` for keys outside 0 to 127.
    KafkaUnsupported(Option<u8>),
    /// An HTTP response, by route label and status class (the status code divided by 100).
    HttpResponse(&'static str, u8),
    /// An HTTP error response, by problem type.
    HttpError(&'static str),
    /// A Kafka response with an error, by the names of its API and of its first error code.
    KafkaError(&'static str, &'static str),
    /// An error for one partition of a Produce response, by the name of its code.
    ProduceError(&'static str),
    /// A successful authentication, by mechanism.
    Authentication(&'static str),
    /// A failed authentication, by mechanism and reason.
    AuthenticationFailure(&'static str, &'static str),
    /// A connection closed because it had no valid login, by reason.
    SessionClosed(&'static str),
    /// A request served without credentials.
    AnonymousRequest,
    /// A password or token that was not in the cache.
    CredentialVerification,
    /// A Kafka connection renewed its session (KIP-368).
    Reauthentication,
    /// A failed attempt to load the keys that sign tokens.
    KeySetLoadFailure,
    /// An operation rejected before it reached the engine.
    Rejected(AdmissionRejection),
    /// A frame, body or response that waited for the memory budget.
    BudgetWait,
    /// Publishes that waited for room in the inbox of another core.
    InboxWait,
    /// Publishes that waited together for the commit window.
    CommitWindow,
    /// A response that waited for a leader election.
    FailoverWait,
    /// A lease that was returned because its messages could not be sent.
    LeaseReturned,
    /// A probe, watch or lease request that a share fetch sent to a core.
    ShareCoreRequest,
    /// An attempt to commit an offset past the end of its log.
    CommitPastEnd(PastEndOutcome),
    /// A request for the URL of a large payload, by the kind of URL or the error.
    PayloadUrl(Direction, &'static str),
    /// A large payload that the broker streamed, by outcome.
    PayloadTransfer(Direction, &'static str),
    /// The bytes that were compared with the filter of a search or a read.
    SearchedBytes,
    /// A range of offsets that a search could not read.
    SearchSkip,
    /// The state of a traced message in one group, by whether it is known.
    TraceState(&'static str),
}

impl Counter {
    /// The counters that are exported before their first event. The others have labels with too many combinations.
    pub fn from_zero() -> impl Iterator<Item = Self> {
        let single = [
            Self::ForwardingConnection,
            Self::AnonymousRequest,
            Self::CredentialVerification,
            Self::Reauthentication,
            Self::KeySetLoadFailure,
            Self::BudgetWait,
            Self::InboxWait,
            Self::CommitWindow,
            Self::FailoverWait,
            Self::LeaseReturned,
            Self::ShareCoreRequest,
            Self::SearchedBytes,
            Self::SearchSkip,
            Self::CommitPastEnd(PastEndOutcome::Stored),
            Self::CommitPastEnd(PastEndOutcome::Rejected),
            Self::TraceState("known"),
            Self::TraceState("unknown"),
            Self::PayloadTransfer(Direction::Upload, "success"),
            Self::PayloadTransfer(Direction::Download, "success"),
            Self::PayloadTransfer(Direction::Download, Rejection::ObjectLost.label()),
        ];
        single
            .into_iter()
            .chain(CloseReason::ALL.map(Self::KafkaConnectionError))
            .chain(CloseReason::ALL.map(Self::HttpConnectionError))
            .chain(AdmissionRejection::FIXED.map(Self::Rejected))
    }
}

/// What a core has asked of its disk and its links. The cost benchmark counts the same.
#[derive(Clone, Copy, Debug, Default)]
pub struct IoTotals {
    /// Disk requests that write.
    pub disk_writes: u64,
    /// The sum of their [`DiskRequest::device_bytes`].
    pub disk_bytes: u64,
    /// Replication messages sent.
    pub peer_messages: u64,
}

impl IoTotals {
    pub(crate) fn count_disk_request(&mut self, request: &DiskRequest) {
        let bytes = request.device_bytes();
        self.disk_writes += u64::from(bytes > 0);
        self.disk_bytes += bytes;
    }
}

/// The reason why the broker closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CloseReason {
    /// A frame length is invalid, or the HTTP headers exceed their limits.
    TooLarge,
    /// A Kafka request header or HTTP request head is malformed.
    Header,
    /// The body does not match its header.
    Body,
    /// The API or version is unsupported.
    Unsupported,
    /// A partly received frame or HTTP request head timed out.
    SlowSender,
    /// The client read its responses too slowly.
    SlowReader,
    /// A produce request with `acks=0` was rejected. Closing the connection is the only way to
    /// notify the client.
    Acks0Rejected,
}

impl CloseReason {
    const ALL: [Self; 7] = [
        Self::TooLarge,
        Self::Header,
        Self::Body,
        Self::Unsupported,
        Self::SlowSender,
        Self::SlowReader,
        Self::Acks0Rejected,
    ];

    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::TooLarge => "too_large",
            Self::Header => "malformed_header",
            Self::Body => "malformed_body",
            Self::Unsupported => "unsupported",
            Self::SlowSender => "slow_sender",
            Self::SlowReader => "slow_reader",
            Self::Acks0Rejected => "acks0_rejected",
        }
    }
}

/// The reason why the shard rejected an operation without involving the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AdmissionRejection {
    /// The authorizer denied the operation.
    Unauthorized,
    /// The control lease has ended, so the principal's rights are unknown.
    StaleCredentials,
    /// The target core's inbox is full.
    CoreQueueFull,
    /// Too many metadata changes are queued.
    MetadataQueueFull,
    /// A change to tenants, users or ACLs exceeds a limit on their number or on pending changes.
    RegistryLimit,
    /// The request exceeds the core's entire memory budget.
    ExceedsBudget,
    /// The request exceeds the limit on its strings or entries that has this label.
    RequestLimit(&'static str),
    /// The core has reached its connection limit, or its inbox is too full to receive the
    /// connection.
    Connection,
    /// An HTTP request came from a web page of another origin, or named a foreign host.
    CrossOrigin,
    /// A share session is unknown, has another epoch or exceeds a limit.
    ShareSession,
    /// A Kafka acknowledgment is malformed, or names records that its session does not hold.
    ShareAcknowledgment,
    /// The send queue to another broker's core is full, so a message was dropped.
    LinkFull,
    /// Connecting to another broker's core failed, so a queued message was dropped.
    LinkDown,
    /// The disk is low or full, and the request would fill it further.
    DiskLevel,
    /// A published batch is malformed or violates its topic's size or timestamp limits.
    BatchValidation,
    /// A receipt is malformed, forged, or belongs to another group.
    InvalidReceipt,
}

impl AdmissionRejection {
    /// All but [`Self::RequestLimit`].
    const FIXED: [Self; 15] = [
        Self::Unauthorized,
        Self::StaleCredentials,
        Self::CoreQueueFull,
        Self::MetadataQueueFull,
        Self::RegistryLimit,
        Self::ExceedsBudget,
        Self::Connection,
        Self::CrossOrigin,
        Self::ShareSession,
        Self::ShareAcknowledgment,
        Self::LinkFull,
        Self::LinkDown,
        Self::DiskLevel,
        Self::BatchValidation,
        Self::InvalidReceipt,
    ];

    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unauthorized => "unauthorized",
            Self::StaleCredentials => "credentials_stale",
            Self::CoreQueueFull => "core_queue_full",
            Self::MetadataQueueFull => "metadata_queue_full",
            Self::RegistryLimit => "registry_limit",
            Self::ExceedsBudget => "above_budget",
            Self::RequestLimit(label) => label,
            Self::Connection => "connection",
            Self::CrossOrigin => "cross_origin",
            Self::ShareSession => "share_session",
            Self::ShareAcknowledgment => "share_acknowledgment",
            Self::LinkFull => "link_full",
            Self::LinkDown => "link_down",
            Self::DiskLevel => "disk_level",
            Self::BatchValidation => "batch_validation",
            Self::InvalidReceipt => "invalid_receipt",
        }
    }
}

/// The outcome of an offset commit past the end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PastEndOutcome {
    /// The offset was stored, as Kafka clients expect.
    Stored,
    /// The commit was rejected, as the HTTP API specifies.
    Rejected,
}

impl PastEndOutcome {
    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Rejected => "rejected",
        }
    }
}

/// The value of each counter.
pub type CounterValues = BTreeMap<Counter, u64>;

/// The counters of one core.
#[derive(Debug)]
pub struct ShardCounters {
    values: RefCell<CounterValues>,
    /// The counters that every request changes need no search. These are the name and the count for each API key.
    kafka_requests: [Cell<(&'static str, u64)>; 128],
    anonymous_requests: Cell<u64>,
}

impl Default for ShardCounters {
    fn default() -> Self {
        Self {
            values: RefCell::default(),
            kafka_requests: [const { Cell::new(("", 0)) }; _],
            anonymous_requests: Cell::new(0),
        }
    }
}

impl ShardCounters {
    /// Adds one to `counter`.
    #[inline(always)]
    pub fn increment(&self, counter: Counter) {
        match counter {
            Counter::AnonymousRequest => self.anonymous_requests.update(|count| count + 1),
            _ => self.add(counter, 1),
        }
    }

    /// Adds one to the [`Counter::KafkaRequest`] of the API with this key and name.
    #[inline]
    pub fn count_kafka_request(&self, key: i16, name: &'static str) {
        match self.kafka_requests.get(usize::from(key.cast_unsigned())) {
            Some(counter) => counter.update(|(_, count)| (name, count + 1)),
            None => self.add(Counter::KafkaRequest(name), 1),
        }
    }

    /// Adds `amount` to `counter`.
    pub fn add(&self, counter: Counter, amount: u64) {
        *self.values.borrow_mut().entry(counter).or_default() += amount;
    }

    /// Counts an admission rejection.
    pub fn record_rejection(&self, reason: AdmissionRejection) {
        self.increment(Counter::Rejected(reason));
    }

    /// Returns a copy of the current values.
    pub fn snapshot(&self) -> CounterValues {
        let mut values = self.values.borrow().clone();
        let requests = self.kafka_requests.iter().map(Cell::get);
        let requests = requests.map(|(name, count)| (Counter::KafkaRequest(name), count));
        let anonymous = (Counter::AnonymousRequest, self.anonymous_requests.get());
        for (counter, count) in requests.chain([anonymous]).filter(|(_, count)| *count > 0) {
            *values.entry(counter).or_default() += count;
        }
        values
    }
}
