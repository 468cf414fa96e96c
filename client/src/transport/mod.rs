//! The network transport for the core state machines, generic over the [`Runtime`].
//!
//! A [`Producer`] is shared between tasks and has a background driver task. A [`Consumer`] has a
//! single owner and makes progress only while one of its futures is polled. The transport uses no
//! channels, locks producer state only on multi-threaded runtimes, and bounds every buffer by the
//! core's settings. Applications normally use the aliases in `corelog_client::tokio` or
//! `corelog_client::monoio`.

mod acls;
mod admin;
#[cfg(feature = "credentials")]
mod authenticator;
mod client;
mod clock;
mod connection;
mod consumer;
mod error;
mod groups;
mod leaders;
mod payloads;
mod producer;
mod quotas;
mod randomness;
mod runtime;
mod share;
mod stream;
#[cfg(feature = "tls")]
mod tls;
mod transactions;
#[cfg(feature = "credentials")]
mod users;

pub use acls::{Acl, AclFilter, AclOperation, PatternType, Permission, ResourceType};
pub use admin::{GroupPosition, NewTopic, PartitionOffsets};
pub use client::{Client, ClientSettings};
pub use clock::{Clock, wall_ms};
pub use connection::BrokerConnection;
#[cfg(feature = "tls")]
pub use tls::{CertificateFiles, Tls, TlsSettings};
#[cfg(feature = "credentials")]
pub use users::ScramCredential;
#[cfg(feature = "admin")]
pub(crate) use {connection::is_loopback, tls::crypto_provider};

pub(crate) use connection::open;
pub(crate) use consumer::GroupTask;
pub use consumer::{Consumer, GroupOffsets};
pub use error::ClientError;
pub use groups::SharePosition;
pub use payloads::{PayloadReader, Payloads};
pub use producer::{
    Delivery, Producer, ProducerDriver, Transaction, TransactionError, TransactionSettings,
    TransactionalProducer,
};
pub(crate) use runtime::{Connecting, Loading, Sealed, boxed_futures};
pub use runtime::{Exclusive, Runtime};
pub use share::{ShareConsumer, Worker, WorkerEvent};
pub use transactions::{OpenTransaction, TransactionDescription, TransactionListing};
