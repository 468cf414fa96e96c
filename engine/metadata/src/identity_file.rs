//! The identity file, which records the owner and format version of a data directory, and the list of drives.
//!
//! The caller reads, writes and locks the file.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::{BrokerId, ClusterId, DriveId, TopicId};
use minicbor::{Decode, Encode};

use super::frame::{DecodeError, Format};

/// The format version of the data directory. A broker checks it before it writes anything, so it rises with every
/// incompatible change of a file in the directory.
const VERSION: u32 = 8;

const LIST_VERSION: u32 = 2;

const FORMAT: Format = Format {
    name: "the identity file",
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
    /// The id of the directory among the broker's drives, if it has ever had several.
    #[n(4)]
    pub drive: Option<DriveId>,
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

const LIST_FORMAT: Format = Format {
    name: "the list of drives",
    magic: b"CORELOGV",
    versions: LIST_VERSION..=LIST_VERSION,
    body_bytes_max: 1 << 20,
};

/// The drives of a broker, as stored on each of them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DriveList {
    /// The drive that has this file.
    #[n(0)]
    pub drive: DriveId,
    /// Rises with every change.
    #[n(1)]
    pub generation: u64,
    /// All drives.
    #[n(2)]
    pub members: Vec<DriveMember>,
}

/// An entry of a [`DriveList`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DriveMember {
    /// The id.
    #[n(0)]
    pub id: DriveId,
    /// Where the drive was last mounted.
    #[n(1)]
    pub path: String,
    /// Whether the broker has stopped using it.
    #[n(2)]
    pub is_failed: bool,
    /// Whether its replicas must move to other drives.
    #[n(3)]
    pub is_draining: bool,
    /// Whether the metadata store has given up its copy on this drive, so that another drive has every write.
    #[n(4)]
    pub is_released: bool,
}

impl DriveList {
    /// Encodes the contents of the file.
    pub fn encode(&self) -> Vec<u8> {
        LIST_FORMAT.encode(LIST_VERSION, self)
    }

    /// Decodes the contents of the file.
    ///
    /// # Errors
    /// See [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        LIST_FORMAT.decode(bytes).map(|(_, list)| list)
    }
}
