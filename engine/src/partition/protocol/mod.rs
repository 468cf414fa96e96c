//! The replication protocol of one partition (`docs/replication.md`), as pure state.
//!
//! [`message`] defines the messages between replicas and to the controller. [`progress`] tracks
//! each follower on behalf of the leader. [`follower`] decides how to
//! apply the leader's appends after [`validation`].
//!
//! This module never modifies a log. `crate::partition` executes its decisions.

pub(crate) mod path;
pub mod copy_pacer;
pub mod progress;
pub mod follower;
pub mod validation;
pub mod link;
pub mod message;
mod settings;

pub use message::{
    Acknowledge, Append, CompactionProgress, ControlRequest, CoreAddress, Diverge, LinkMessage,
    PeerBody, PeerMessage, Promised, Quiesce, ReplicaReport, Reset,
};
pub use settings::ReplicationSettings;
