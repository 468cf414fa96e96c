//! Sans-I/O state machines of the client.
//!
//! This module does not open sockets, read clocks, spawn tasks or block. A transport passes events
//! and the current time to each state machine and sends the requests that it returns. Tests drive
//! the same state machines with scripted events.

mod backoff;
mod connection;
mod consumer;
#[cfg(feature = "credentials")]
mod credentials;
mod group;
mod metadata;
mod payload;
mod prepared_batch;
mod producer;
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub(crate) mod share;
mod versions;

pub(crate) use backoff::{Rng, backoff_ms};
pub use connection::{
    Connection, ConnectionError, ConnectionSettings, FRAME_BYTES_MAX, RequestId, ResponseFrame,
};
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub(crate) use consumer::PartitionKey;
pub use consumer::{
    ConsumedBatch, ConsumedRecords, ConsumerCore, ConsumerSettings, FetchError, FetchId, Isolation,
    OutgoingFetch, StartAt,
};
#[cfg(feature = "credentials")]
pub use credentials::{Credentials, Mechanism, SaslError, SaslSession, TokenFuture};
pub(crate) use group::CONSUMER_PROTOCOL_TYPE;
pub use group::{GroupAction, GroupError, GroupMember, GroupProtocol, GroupSettings};
pub use metadata::{BrokerAddress, Metadata, PartitionMetadata, TopicMetadata};
pub use payload::{PayloadError, PayloadErrorKind, StoredPayload};
pub use prepared_batch::{BatchStamp, PreparedBatch};
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub(crate) use producer::{BATCH_BYTES_MAX, INLINE_SETTING};
pub use producer::{
    BatchOutcome, Durability, EnqueueError, MESSAGE_ID_HEADER, MessageId, Outcome, OutgoingProduce,
    ProducerCore, ProducerRecord, ProducerSettings, PublishError, PublishFailure, PublishId,
    Receipt, RecordOutcome, SendId,
};
#[cfg(any(feature = "monoio", feature = "tokio"))]
pub use share::{LossReason, LostLease, Message, MessageVersion, Nack, ShareCounts, ShareSettings};
pub use versions::SupportedVersions;
