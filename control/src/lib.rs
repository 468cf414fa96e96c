//! The consensus group: puts metadata records in one order, keeps them durably, and hands them to
//! whoever follows.
//!
//! It decides nothing: what a record means stands in `corelog_engine::metadata`, and decisions are
//! functions from there that [`Control::decide`] runs one after another on the newest image. It runs
//! on the tokio runtime of a broker's support thread. The way of a record is the same in a group of one and in a larger
//! one: proposed, appended, durable, committed, applied. Between brokers the group also carries letters, which it does
//! not read.
//!
//! Invariants:
//!
//! 1. A record is answered once it is on stable storage and applied, not before.
//! 2. Decisions see every record that was proposed before them.
//! 3. A follower gets the records after its image in order, none twice and none left out; a slow one
//!    holds applying back.
//! 4. Log entries and votes are durable before consensus hears that they are stored.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod admission;
mod belonging;
mod callers;
mod control;
mod counters;
mod database;
mod early_election;
mod discovery;
mod entry_bytes;
mod error;
mod exchange;
pub mod hello;
mod line;
mod log_storage;
mod members;
mod network;
mod offline;
mod patient_file;
mod proposer;
mod quorum;
mod server;
mod sockets;
mod state_machine;
mod store;
mod types;
mod validation;

pub use belonging::{PeerOptions, cluster_of};
pub use control::{Control, ControlOptions, METADATA_FILE_NAME, Work};
pub use counters::FaultCounters;
pub use error::ControlError;
pub use offline::{OfflineStore, StoredState};
pub use quorum::{QuorumDescription, QuorumMember};
pub use server::Inbound;
pub use state_machine::{AppliedIndex, AppliedRecord, Following};
