//! The Raft control plane: orders metadata records, stores them durably, and delivers them to
//! subscribers.
//!
//! This crate contains no policy. `corelog_metadata` defines the records and the decision
//! functions, which [`Control::decide`] runs sequentially on the latest image. The control plane
//! runs on the tokio runtime of the broker's support thread. A record takes the same path in a
//! standalone broker as in a cluster: it is proposed, appended, synced, committed and applied. The
//! control plane also transports opaque controller messages between brokers.
//!
//! Invariants:
//!
//! 1. A record is acknowledged only after it is on stable storage and applied.
//! 2. A decision sees every record that was proposed before it.
//! 3. A subscriber receives each record after its initial image exactly once and in order. A slow
//!    subscriber delays the state machine.
//! 4. Log entries and votes are durable before they are reported to Raft as stored.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod address_book;
mod admission;
mod join;
mod inbound;
mod incarnations;
mod control;
mod counters;
mod database;
mod early_election;
mod discovery;
mod entry_codec;
mod error;
mod rpc;
pub mod handshake;
mod rpc_client;
mod leader;
mod log_storage;
mod member_state;
mod members;
mod mirrored_file;
mod network;
mod offline;
mod options;
mod retrying_file;
pub mod pending;
mod proposer;
mod quorum;
mod server;
mod sockets;
mod state_machine;
mod log_size;
mod store;
mod stored_state;
mod stream;
mod timeouts;
mod transfer;
pub mod transport;
mod types;
mod validation;

pub use control::Control;
pub use counters::FaultCounters;
pub use error::ControlError;
pub use inbound::Inbound;
pub use join::discover_cluster_id;
pub use mirrored_file::{
    METADATA_FILE_NAME, StoreCopy, StoreMirrors, is_store_stale, mark_store_stale,
    store_generation, supersede_copies,
};
pub use offline::OfflineStore;
pub use options::{ControlOptions, PeerOptions};
pub use rpc::{QuorumDescription, QuorumMember};
pub use state_machine::{AppliedIndex, AppliedRecord, Subscription};
pub use stored_state::StoredState;
pub use stream::ControlTls;
pub use types::BoxFuture;

/// Whether the bytes are a valid request, a valid response, and a valid log entry with index 0.
#[doc(hidden)]
pub fn decode_for_tests(bytes: &[u8]) -> [bool; 3] {
    [
        rpc::decode::<rpc::Request>(bytes).is_ok(),
        rpc::decode::<rpc::Response>(bytes).is_ok(),
        entry_codec::decode(0, bytes).is_ok(),
    ]
}
