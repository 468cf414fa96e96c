//! The openraft type configuration and its aliases.

use std::fmt;
use std::io::Cursor;
use std::pin::Pin;

use openraft::{BasicNode, LeaderId};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Requests are metadata records, and responses list the rejected ones.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Outcome,
        NodeId = u64,
        Node = BasicNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
);

/// A boxed future. Boxing compiles the Raft code once, in this crate, instead of in every crate
/// that awaits it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Membership = openraft::StoredMembership<u64, BasicNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, BasicNode>;
pub(crate) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type StorageIoError = openraft::StorageIOError<u64>;
pub(crate) type Vote = openraft::Vote<u64>;

/// The payload of a log entry: concatenated encoded metadata records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    #[serde(with = "byte_string")]
    pub(crate) records: Vec<u8>,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of metadata records", self.records.len())
    }
}

/// The position and reason of each record in an entry that the image rejected. All other records
/// were applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) rejected: Vec<(u32, String)>,
}

/// The vote and the last log entry of a member. A log is truncated only under a higher vote, so a member with intact
/// storage is never below a position that it has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) vote: LeaderId<u64>,
    pub(crate) log: Option<LogId>,
}

/// Maximum size of the records of one decision, in bytes.
pub(crate) const ENTRY_BYTES_MAX: usize = 16 << 20;
const _: () = assert!(ENTRY_BYTES_MAX > corelog_metadata::record::RECORD_BYTES_MAX);

/// Copies a `Vec<u8>` as a whole. Serde otherwise visits each byte, which is slow for the large entry that
/// creates thousands of partitions. Postcard encodes both forms identically.
pub(crate) mod byte_string {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(from).map(Vec::from)
    }
}
