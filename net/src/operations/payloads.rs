//! Transfers of large payloads.

use corelog_batch::payload::{ObjectId, PAYLOAD_BYTES_MAX};
use corelog_engine::ids::TenantId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use ring::digest;

pub use corelog_api::payloads::{DownloadUrl, UploadSession};

/// The direction of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// To the store.
    Upload = 1,
    /// From the store.
    Download = 2,
}

impl Direction {
    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Upload => "upload",
            Self::Download => "download",
        }
    }
}

/// The transfer that a signed URL permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Whether the payload is written or read.
    pub direction: Direction,
    /// The owner of the object, whose quotas apply.
    pub tenant: TenantId,
    /// The object.
    pub id: ObjectId,
    /// The size of the payload, in bytes.
    pub size: u64,
    /// The SHA-256 digest of the payload.
    pub sha256: [u8; 32],
    /// The end of the URL's validity, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// Computes the digest of a payload as it is read.
pub struct PayloadHasher(digest::Context);

impl Default for PayloadHasher {
    fn default() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }
}

impl PayloadHasher {
    /// Adds the next part of the payload.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Whether the parts so far have this SHA-256 digest.
    pub fn matches(&self, sha256: &[u8; 32]) -> bool {
        self.0.clone().finish().as_ref() == sha256
    }
}

/// Returns the error for a payload above [`PAYLOAD_BYTES_MAX`]. Its size in bytes is unknown if it is streamed.
pub fn payload_too_large(bytes: Option<u64>) -> DetailedRejection {
    let payload = bytes.map_or("the payload".into(), |bytes| {
        format!("the payload of {bytes} bytes")
    });
    let detail = format!(
        "{payload} exceeds the limit of {PAYLOAD_BYTES_MAX} bytes; split it into several messages"
    );
    DetailedRejection::new(Rejection::PayloadTooLarge, detail)
}
