//! The interface to the object store. Paths are relative to the cluster's prefix in the bucket.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

/// Maximum number of paths in one listing or deletion, as in S3.
pub const PATHS_MAX: usize = 1_000;

/// Correlates a [`StoreRequest`] with its result. Unique on its core until the broker restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreId(pub u64);

/// An operation on the object store. A request that fails may still take effect, also later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreRequest {
    /// Durably and atomically creates an object. It may be repeated, but only with the same content.
    Put {
        /// The object.
        path: String,
        /// The pieces of the content, in order.
        parts: Vec<Bytes>,
    },
    /// Reads a byte range. The result is shorter if the object ends earlier.
    Get {
        /// The object.
        path: String,
        /// The positions to read.
        range: Range<u64>,
    },
    /// Reads an object and compares it with its expected content. For a part, that would occupy a core for milliseconds.
    Compare {
        /// The object.
        path: String,
        /// The pieces of the expected content, in order.
        parts: Vec<Bytes>,
    },
    /// Returns the size of an object.
    Head {
        /// The object.
        path: String,
    },
    /// Returns the first paths below a directory, recursively and in ascending order.
    List {
        /// The directory, with a trailing slash.
        prefix: String,
        /// Only paths above this one are returned. It need not exist.
        after: Option<String>,
        /// Maximum number of paths. A shorter result is the end of the listing.
        limit: usize,
    },
    /// Deletes objects. Missing ones are ignored.
    Delete {
        /// The objects.
        paths: Vec<String>,
    },
}

/// The result of a successful [`StoreRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreResponse {
    /// Response to `Put` and `Delete`.
    Done,
    /// Response to `Get`.
    Data(Bytes),
    /// Response to `Compare`.
    Compared {
        /// Whether the object has exactly the expected content.
        is_equal: bool,
    },
    /// Response to `Head`: the size in bytes.
    Size(u64),
    /// Response to `List`.
    Listed(Vec<String>),
}

/// The cause of a failed [`StoreRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreError {
    /// The object does not exist.
    NotFound,
    /// The store failed, timed out or is not configured.
    Unavailable,
}

/// The outcome of a [`StoreRequest`].
pub type StoreResult = Result<StoreResponse, StoreError>;

/// The sizes of tiered storage and of the catalog of large payloads, for one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreSettings {
    /// Maximum number of sessions and payloads in one partition of the catalog.
    pub objects_max: usize,
    /// The size of the cache for remote reads, in bytes. At most a quarter of the core's memory budget is used.
    pub cache_bytes: usize,
    /// The size of a data object in bytes. At most a sixteenth of the core's memory budget is used.
    pub part_bytes: usize,
    /// The size of one remote read, in bytes. At most a sixteenth of the cache is used.
    pub block_bytes: usize,
    /// The number of segments that a manifest moves into one page.
    pub page_segments: usize,
    /// Minimum growth of a log of the catalog between snapshots, in bytes.
    pub snapshot_bytes: u64,
    /// Whether the store is a local directory, so that its objects may fill a drive of the broker.
    pub is_on_drive: bool,
}

impl Default for StoreSettings {
    fn default() -> Self {
        Self {
            objects_max: 250_000,
            cache_bytes: 64 << 20,
            part_bytes: 8 << 20,
            block_bytes: 4 << 20,
            page_segments: 256,
            snapshot_bytes: 8 << 20,
            is_on_drive: false,
        }
    }
}

/// The counters of tiered storage, large payloads and the scrubber on one core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Segments that were uploaded and verified.
    pub segments_uploaded: u64,
    /// Bytes of batches that were uploaded and verified.
    pub bytes_uploaded: u64,
    /// Uploads, manifest updates and sweeps that were abandoned after an error.
    pub tier_failures: u64,
    /// Bytes of batches that fetches have read from the remote tier.
    pub remote_bytes_out: u64,
    /// Reads of the remote tier that failed because the store was unavailable.
    pub reads_unavailable: u64,
    /// Reads of the remote tier that found an object missing, truncated or corrupt.
    pub reads_lost: u64,
    /// Objects that were deleted because no manifest or session has ever referred to them, or no longer could.
    pub orphans_deleted: u64,
    /// Upload sessions that were opened.
    pub sessions_opened: u64,
    /// Upload sessions that expired without a publish.
    pub sessions_expired: u64,
    /// Payloads that were deleted after their last reference.
    pub payloads_deleted: u64,
    /// Bytes that the scrubber has verified.
    pub bytes_scrubbed: u64,
    /// Reads of local segments that found corruption or failed, for a client, a peer or the scrubber.
    pub scrub_errors: u64,
}
