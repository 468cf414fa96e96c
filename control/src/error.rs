//! Errors of the control plane.

use std::fmt;
use std::path::PathBuf;

use corelog_base::rejection::DetailedRejection;
use corelog_metadata::{ApplyError, DecodeError};

/// An error from opening the control plane or from a proposal.
#[derive(Debug)]
pub enum ControlError {
    /// The decision rejected the request. The metadata is unchanged.
    Rejected(DetailedRejection),
    /// A record is invalid for the current image and had no effect.
    NotApplied(ApplyError),
    /// A record was committed but not applied, because a concurrent change by another member
    /// invalidated it.
    Conflict(String),
    /// The proposal queue is full.
    Overloaded {
        /// The capacity of the queue, in proposals.
        pending_max: usize,
    },
    /// The proposal exceeds the maximum entry size.
    TooLarge {
        /// The size of its records.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The control plane has stopped. The proposal may or may not have been stored.
    Stopped(String),
    /// The group has no leader, or a broker is unreachable. The proposal was not stored.
    Unreachable(String),
    /// The leader did not confirm the proposal, which may or may not have been stored.
    OutcomeUnknown(String),
    /// Another process has the metadata open.
    InUse(PathBuf),
    /// Another running process has this broker id.
    DuplicateBrokerId(u64),
    /// The group removed this broker while it was running.
    Removed(u64),
    /// The data directory is older than a state that another member has seen.
    RolledBack(String),
    /// The metadata store fails its integrity checks.
    Corrupt(String),
    /// The metadata belongs to another broker.
    BrokerIdMismatch {
        /// The broker that opened the store.
        broker: u64,
        /// The voters recorded in the store.
        members: Vec<u64>,
    },
    /// Stored metadata cannot be decoded.
    Decode(DecodeError),
    /// The metadata store cannot be read or written.
    Storage(String),
    /// Other files of the data directory are lost. The message names them and the remedy.
    DataLost(String),
}

impl fmt::Display for ControlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(rejection) => rejection.fmt(f),
            Self::NotApplied(error) => error.fmt(f),
            Self::Conflict(reason) => {
                write!(f, "conflict with a concurrent metadata change: {reason}")
            }
            Self::Overloaded { pending_max } => write!(
                f,
                "too many pending metadata changes (the limit is {pending_max}); try again"
            ),
            Self::TooLarge { bytes, bytes_max } => write!(
                f,
                "metadata change of {bytes} bytes exceeds the limit of {bytes_max}; split it"
            ),
            Self::Stopped(reason) => write!(f, "the control plane has stopped: {reason}"),
            Self::Unreachable(reason) => write!(f, "the control plane cannot be reached: {reason}"),
            Self::OutcomeUnknown(reason) => write!(
                f,
                "no response from the controller; the change may or may not have been applied: {reason}"
            ),
            Self::InUse(path) => write!(
                f,
                "{} is open in another process: stop that broker first",
                path.display()
            ),
            Self::DuplicateBrokerId(broker) => write!(
                f,
                "another process is running as broker {broker} in this cluster: give each broker a unique id"
            ),
            Self::Removed(broker) => write!(
                f,
                "broker {broker} was removed from the control plane: check that no other process \
                 uses its id, then restart it"
            ),
            Self::RolledBack(proof) => write!(
                f,
                "the data directory was rolled back ({proof}): restart the broker to rebuild it"
            ),
            Self::Corrupt(reason) => write!(
                f,
                "the metadata store is corrupt ({reason}): set `seed_brokers` to other brokers of the cluster to rebuild it, \
                 or restore the data directory of a single broker from a backup"
            ),
            Self::BrokerIdMismatch { broker, members } => write!(
                f,
                "the metadata belongs to broker {members:?}, but this is broker {broker}: start \
                 it with its own data directory"
            ),
            Self::Decode(error) => error.fmt(f),
            Self::DataLost(message) => f.write_str(message),
            Self::Storage(reason) => write!(f, "the metadata store failed: {reason}"),
        }
    }
}

impl std::error::Error for ControlError {}

impl From<DecodeError> for ControlError {
    fn from(error: DecodeError) -> Self {
        Self::Decode(error)
    }
}

pub(crate) fn stopped(error: impl std::fmt::Display) -> ControlError {
    ControlError::Stopped(error.to_string())
}
