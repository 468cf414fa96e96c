//! What can go wrong with the control plane.

use std::fmt;
use std::path::PathBuf;

use corelog_engine::metadata::{ApplyError, DecodeError, Refusal};

/// Why a proposal was not applied, or the control plane not opened.
#[derive(Debug)]
pub enum ControlError {
    /// The decision refused; nothing has changed.
    Refused(Refusal),
    /// The record does not fit the image; it has changed nothing.
    NotApplied(ApplyError),
    /// Another member's record came between: the record was refused where it was applied.
    Overtaken(String),
    /// Too many proposals are waiting already.
    Overloaded,
    /// A proposal is larger than one log entry may be, in bytes.
    TooLarge(usize),
    /// The control plane has stopped; what was proposed may or may not have been stored.
    Stopped(String),
    /// Nobody leads the group now, or a broker cannot be reached. What was proposed is not stored.
    Unreachable(String),
    /// Whoever leads the group did not answer: what was proposed may or may not have been stored.
    Unanswered(String),
    /// Another process has the metadata open.
    InUse(PathBuf),
    /// Another process runs under this broker's number.
    Doubled(u64),
    /// The data directory is older than a state that another member has seen.
    RolledBack(String),
    /// The metadata store fails its integrity checks.
    Corrupt(String),
    /// The metadata belongs to another broker.
    OtherBroker {
        /// The broker that opened it.
        broker: u64,
        /// The brokers it belongs to.
        members: Vec<u64>,
    },
    /// Stored bytes are not what they should be.
    Decode(DecodeError),
    /// The metadata store cannot be read or written.
    Storage(String),
}

impl fmt::Display for ControlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refusal) => refusal.fmt(f),
            Self::NotApplied(error) => error.fmt(f),
            Self::Overtaken(why) => write!(f, "overtaken by another change: {why}"),
            Self::Overloaded => f.write_str("too many metadata changes are waiting; try again"),
            Self::TooLarge(bytes) => {
                write!(f, "a metadata change of {bytes} bytes is above the limit")
            }
            Self::Stopped(why) => write!(f, "the control plane has stopped: {why}"),
            Self::Unreachable(why) => write!(f, "the control plane cannot be reached: {why}"),
            Self::Unanswered(why) => write!(
                f,
                "the control plane did not answer, and may have done it or not: {why}"
            ),
            Self::InUse(path) => write!(
                f,
                "{} is open in another process: stop that broker first",
                path.display()
            ),
            Self::Doubled(broker) => write!(
                f,
                "another process runs as broker {broker} of this cluster: give each broker a number of its own"
            ),
            Self::RolledBack(proof) => write!(
                f,
                "the data directory was rolled back ({proof}): restart the broker to rebuild it"
            ),
            Self::Corrupt(reason) => write!(
                f,
                "the metadata store is corrupt ({reason}): set `join` to other brokers of the cluster to rebuild it, \
                 or restore the data directory of a single broker from a backup"
            ),
            Self::OtherBroker { broker, members } => write!(
                f,
                "the metadata belongs to broker {members:?}, this is broker {broker}: start it with \
                 its own data directory"
            ),
            Self::Decode(error) => error.fmt(f),
            Self::Storage(why) => write!(f, "the metadata store failed: {why}"),
        }
    }
}

impl std::error::Error for ControlError {}

impl From<DecodeError> for ControlError {
    fn from(error: DecodeError) -> Self {
        Self::Decode(error)
    }
}
