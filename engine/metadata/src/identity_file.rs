//! The identity file, which records the owner and format version of a data directory.
//!
//! The caller reads, writes and locks the file.

use alloc::vec::Vec;

use corelog_base::ids::{BrokerId, ClusterId, TopicId};
use minicbor::{Decode, Encode};

use super::frame::{DecodeError, Format};

/// The format version of the data directory. Version 1 has an incompatible metadata encoding.
const VERSION: u32 = 2;

const FORMAT: Format = Format {
    name: "the data directory",
    magic: b"CORELOGD",
    versions: VERSION..=VERSION,
    body_bytes_max: 4_096,
};

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DataDirectoryIdentity {
    /// The cluster id. A broker of another cluster must not open the directory.
    #[n(0)]
    pub cluster: ClusterId,
    /// The broker id. Another broker must not open the directory.
    #[n(1)]
    pub broker: BrokerId,
    /// The creation time in milliseconds since the Unix epoch. Informational only.
    #[n(2)]
    pub created_at_ms: u64,
    /// The metadata store that belongs to the directory. `None` until the first start has completed.
    #[n(3)]
    pub store: Option<StoreIdentity>,
}

/// Distinguishes a metadata store from those of other clusters, and from its older copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoreIdentity {
    /// The id of the offsets topic, which is random and never changes.
    #[n(0)]
    pub offsets_topic: TopicId,
    /// The index of an entry that the store has durably. It stops advancing once the store is shared.
    #[n(1)]
    pub index: u64,
    /// Whether another broker has joined the cluster.
    #[n(2)]
    pub is_shared: bool,
}

impl DataDirectoryIdentity {
    /// Encodes the contents of the identity file.
    pub fn encode(&self) -> Vec<u8> {
        FORMAT.encode(VERSION, self)
    }

    /// Decodes the contents of an identity file.
    ///
    /// # Errors
    /// See [`DecodeError`]. An unsupported version is reported regardless of the remaining bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        FORMAT.decode(bytes).map(|(_, identity)| identity)
    }
}
