//! The identity file, which records the owner and format version of a data directory.
//!
//! The file has 52 bytes, and numbers are little-endian:
//! - Header: magic (8 bytes), format version (u32), body length (u32), and a CRC-32C (u32) of the
//!   preceding fields and the body.
//! - Body: cluster id (16 bytes), broker id (u32), creation time (u64, Unix milliseconds) and 4
//!   zero bytes.
//!
//! The caller reads, writes and locks the file.

use super::codec::{DecodeError, Reader, Writer};
use crate::ids::{BrokerId, ClusterId};
use alloc::vec::Vec;

/// Name of the file within the data directory.
pub const IDENTITY_FILE_NAME: &str = "identity";

/// The data directory format version that this build writes, and the newest that it can open.
pub const DATA_DIRECTORY_VERSION: u16 = 1;

/// Maximum number of bytes read from an identity file.
pub const IDENTITY_FILE_BYTES_MAX: usize = 4096;

const MAGIC: [u8; 8] = *b"CORELOGD";
const CONTEXT: &str = "the data directory";
const BODY_BYTES: usize = 32;
const HEADER_BYTES: usize = 20;

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataDirectoryIdentity {
    /// The cluster id. A broker of another cluster must not open the directory.
    pub cluster: ClusterId,
    /// The broker id. Another broker must not open the directory.
    pub broker: BrokerId,
    /// The creation time in milliseconds since the Unix epoch. Informational only.
    pub created_at_ms: u64,
}

impl DataDirectoryIdentity {
    /// Encodes the contents of the identity file.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Writer::default();
        body.bytes(&self.cluster.0);
        body.u32(self.broker.0);
        body.u64(self.created_at_ms);
        body.u32(0);
        let mut out = Writer(Vec::with_capacity(HEADER_BYTES + BODY_BYTES));
        out.bytes(&MAGIC);
        out.u32(DATA_DIRECTORY_VERSION.into());
        out.u32(body.0.len() as u32);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out.0), &body.0);
        out.u32(crc);
        out.bytes(&body.0);
        out.0
    }

    /// Decodes the contents of an identity file.
    ///
    /// # Errors
    /// See [`DecodeError`]. A newer format is reported as such regardless of the remaining bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut header = Reader::new(bytes, CONTEXT);
        if header.array::<8>()? != MAGIC {
            return header.invalid();
        }
        let version = header.u32()?;
        if version > DATA_DIRECTORY_VERSION.into() {
            return Err(DecodeError::UnsupportedVersion {
                context: CONTEXT,
                version: version.try_into().unwrap_or(u16::MAX),
                supported: DATA_DIRECTORY_VERSION,
            });
        }
        if version == 0 || header.u32()? as usize != BODY_BYTES {
            return header.invalid();
        }
        let crc = header.u32()?;
        let body = header.take(BODY_BYTES)?;
        header.finish()?;
        let covered = bytes.get(..HEADER_BYTES - 4).unwrap_or_default();
        if crc32c::crc32c_append(crc32c::crc32c(covered), body) != crc {
            return Err(DecodeError::Checksum(CONTEXT));
        }
        let mut reader = Reader::new(body, CONTEXT);
        let identity = Self {
            cluster: ClusterId(reader.array()?),
            broker: BrokerId(reader.u32()?),
            created_at_ms: reader.u64()?,
        };
        reader.u32()?;
        reader.finish()?;
        Ok(identity)
    }
}
