//! The requests of the transaction protocol, and their responses.

use alloc::string::String;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::ids::{PartitionId, Producer, ProducerId, TenantId, TransactionSerial};
use crate::producer::{Marker, Outcome, Protocol};
use crate::request_table::{LogRules, RetrySafety, requests};
use crate::tenant::TransactionAccess;

/// A log that a transaction writes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Participant {
    /// The partition. For a group, its partition of the offsets topic.
    #[n(0)]
    pub partition: PartitionId,
    /// The group whose offsets the transaction commits.
    #[n(1)]
    pub group: Option<String>,
}

/// A request to a transaction coordinator.
#[derive(Clone, Debug, Encode, Decode)]
pub struct TransactionRequest {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantId,
    /// The transactional id. Empty for a listing.
    #[n(1)]
    pub id: String,
    /// The operation.
    #[n(2)]
    pub action: TransactionAction,
}

/// What a principal must be allowed to do for a request to a transaction coordinator of its own tenant.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Access the transactional id.
    Id(TransactionAccess),
    /// Write to the transactional id and to these partitions, and read these groups.
    Participants(&'a [Participant]),
    /// Nothing, because the service filters the response.
    Listing,
    /// Only brokers may send the request.
    Brokers,
}

requests! {
    /// The operation of a [`TransactionRequest`].
    pub enum TransactionAction: LogRules<Access<'_>>;
    /// The response to a [`TransactionRequest`].
    pub enum TransactionResponse;

    /// See [`InitProducer`]. Returns the producer's identity from now on.
    #[n(0)]
    Init(#[n(0)] init: InitProducer) as InitProducer -> Producer {
        access: Access::Id(TransactionAccess::Write),
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// See [`AddParticipants`]. Returns the open transaction.
    #[n(1)]
    Add(#[n(0)] add: AddParticipants) as AddParticipants -> TransactionSerial {
        access: Access::Participants(&add.participants),
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Returns the open transaction of the producer, provided that it has the participant.
    #[n(2)]
    Verify(#[n(0)] producer: Producer, #[n(1)] participant: Participant) -> TransactionSerial {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// See [`EndTransaction`].
    #[n(3)]
    End(#[n(0)] end: EndTransaction) as EndTransaction -> Producer {
        access: Access::Id(TransactionAccess::Write),
        retry: RetrySafety::Idempotent,
        needs_writable_log: true,
    }

    /// Describes a transactional id (KIP-664).
    #[n(4)]
    DescribeTransaction -> TransactionDescription {
        access: Access::Id(TransactionAccess::Describe),
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }

    /// See [`ListTransactions`].
    #[n(5)]
    List(#[n(0)] list: ListTransactions) as ListTransactions -> Vec<TransactionDescription> {
        access: Access::Listing,
        retry: RetrySafety::ReadOnly,
        needs_writable_log: false,
    }
}

/// Issues the next epoch of a transactional id, which fences the earlier ones and aborts their transaction.
#[derive(Clone, Debug, Encode, Decode)]
pub struct InitProducer {
    /// The time after which a transaction is aborted, from 1 to [`super::TIMEOUT_MS_MAX`] milliseconds.
    #[n(0)]
    pub timeout_ms: u32,
    /// The identity of a producer that recovers from an error (KIP-360).
    #[n(1)]
    pub current: Option<Producer>,
    /// An unused producer id of the tenant, for a new transactional id or one whose epochs are exhausted.
    #[n(2)]
    pub unused_id: ProducerId,
    /// Whether several callers may present `current` at once. Only the first gets the next epoch, and `unused_id`
    /// identifies its retries.
    #[n(3)]
    pub is_exclusive: bool,
}

/// Adds participants to the producer's transaction, and starts one if none is open.
#[derive(Clone, Debug, Encode, Decode)]
pub struct AddParticipants {
    /// The producer.
    #[n(0)]
    pub producer: Producer,
    /// The participants.
    #[n(1)]
    pub participants: Vec<Participant>,
}

/// Commits or aborts the producer's transaction. Returns the producer's identity for its next one.
#[derive(Clone, Debug, Encode, Decode)]
pub struct EndTransaction {
    /// The producer.
    #[n(0)]
    pub producer: Producer,
    /// The outcome.
    #[n(1)]
    pub outcome: Outcome,
    /// The protocol of the request.
    #[n(2)]
    pub protocol: Protocol,
    /// An unused producer id of the tenant. Required if [`super::needs_unused_id`].
    #[n(3)]
    pub unused_id: Option<ProducerId>,
}

/// Lists up to [`super::LISTED_MAX`] transactional ids of the tenant in one coordinator, in order and without
/// their participants.
#[derive(Clone, Debug, Encode, Decode)]
pub struct ListTransactions {
    /// The last id of the previous page.
    #[n(0)]
    pub after: Option<String>,
}

/// The state of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TransactionState {
    /// The producer has not started a transaction.
    #[n(0)]
    Empty,
    /// A transaction is open.
    #[n(1)]
    Ongoing,
    /// The outcome is decided, and markers are being written.
    #[n(2)]
    Prepare(#[n(0)] Outcome),
    /// Every participant has its marker.
    #[n(3)]
    Complete(#[n(0)] Outcome),
}

impl TransactionState {
    /// Kafka's name of the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::Prepare(Outcome::Commit) => "PrepareCommit",
            Self::Prepare(Outcome::Abort) => "PrepareAbort",
            Self::Complete(Outcome::Commit) => "CompleteCommit",
            Self::Complete(Outcome::Abort) => "CompleteAbort",
        }
    }
}

/// A transactional id, as described to administrators.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TransactionDescription {
    /// The transactional id.
    #[n(0)]
    pub id: String,
    /// The state.
    #[n(1)]
    pub state: TransactionState,
    /// The current producer.
    #[n(2)]
    pub producer: Producer,
    /// The transaction timeout, in milliseconds.
    #[n(3)]
    pub timeout_ms: u32,
    /// The start of the latest transaction, in milliseconds since the Unix epoch.
    #[n(4)]
    pub started_ms: Option<u64>,
    /// The participants that have no marker yet.
    #[n(5)]
    pub participants: Vec<Participant>,
}

/// An operation of a [`TransactionAction`] with its address.
#[derive(Clone, Debug)]
pub struct ToCoordinator<T> {
    /// The partition from [`super::coordinator_of`].
    pub coordinator: PartitionId,
    /// The tenant.
    pub tenant: TenantId,
    /// The transactional id. Empty for a listing.
    pub id: String,
    /// The operation.
    pub operation: T,
}

/// Writes a marker to a partition, and completes when it is committed.
#[derive(Clone, Copy, Debug)]
pub struct WriteMarker(pub PartitionId, pub Marker);
