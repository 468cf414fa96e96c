//! The requests of the transaction protocol, and their responses.

use alloc::string::String;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::ids::{PartitionId, Producer, ProducerId, TenantId, TransactionSerial};
use crate::producer::{Marker, Outcome, Protocol};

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

/// The operation of a [`TransactionRequest`].
#[derive(Clone, Debug, Encode, Decode)]
pub enum TransactionAction {
    /// See [`InitProducer`].
    #[n(0)]
    Init(#[n(0)] InitProducer),
    /// See [`AddParticipants`].
    #[n(1)]
    Add(#[n(0)] AddParticipants),
    /// Checks that the open transaction of the producer has the participant. Only for brokers.
    #[n(2)]
    Verify(#[n(0)] Producer, #[n(1)] Participant),
    /// See [`EndTransaction`].
    #[n(3)]
    End(#[n(0)] EndTransaction),
    /// See [`DescribeTransaction`].
    #[n(4)]
    Describe,
    /// See [`ListTransactions`].
    #[n(5)]
    List(#[n(0)] ListTransactions),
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

/// Describes a transactional id (KIP-664).
#[derive(Clone, Debug)]
pub struct DescribeTransaction;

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

/// The response to a [`TransactionRequest`] or a marker.
#[derive(Clone, Debug, Encode, Decode)]
pub enum TransactionResponse {
    /// The producer's identity from now on.
    #[n(0)]
    Producer(#[n(0)] Producer),
    /// The open transaction, which has the requested participants.
    #[n(1)]
    Added(#[n(0)] TransactionSerial),
    /// The requested transactional ids.
    #[n(2)]
    Described(#[n(0)] Vec<TransactionDescription>),
}

/// An operation of a transaction coordinator.
pub trait TransactionOperation {
    /// The result of a successful request.
    type Response;

    /// The request envelope.
    fn into_action(self) -> TransactionAction;

    /// Unwraps the response, or returns `None` if it belongs to another kind of request.
    fn response(response: TransactionResponse) -> Option<Self::Response>;
}

macro_rules! transaction_operations {
    ($($name:ty => $response:ty, |$operation:pat_param| $action:expr, $arm:pat => $value:expr;)*) => {$(
        impl TransactionOperation for $name {
            type Response = $response;

            fn into_action(self) -> TransactionAction {
                let $operation = self;
                $action
            }

            fn response(response: TransactionResponse) -> Option<$response> {
                match response {
                    $arm => $value,
                    _ => None,
                }
            }
        }
    )*};
}

transaction_operations! {
    InitProducer => Producer, |init| TransactionAction::Init(init),
        TransactionResponse::Producer(producer) => Some(producer);
    AddParticipants => (), |add| TransactionAction::Add(add),
        TransactionResponse::Added(_) => Some(());
    EndTransaction => Producer, |end| TransactionAction::End(end),
        TransactionResponse::Producer(producer) => Some(producer);
    DescribeTransaction => TransactionDescription, |_| TransactionAction::Describe,
        TransactionResponse::Described(mut ids) => ids.pop();
    ListTransactions => Vec<TransactionDescription>, |list| TransactionAction::List(list),
        TransactionResponse::Described(ids) => Some(ids);
}

/// A [`TransactionOperation`] with its address.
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
