//! File formats of segment seals and producer snapshots.

use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use corelog_base::ids::Offset;

use super::frame::{self, FRAME_HEADER_BYTES, Format, FrameError};

const SEAL: Format = Format {
    magic: *b"corelogE",
    version: 1,
    name: "segment seal",
};
const PRODUCERS: Format = Format {
    magic: *b"corelogP",
    version: 1,
    name: "producer snapshot",
};

/// Bytes of a seal file.
pub(super) const SEAL_FILE_BYTES: usize = FRAME_HEADER_BYTES + 8 + 8 + 8 + 4 + 8 + 8;
/// Maximum size of a producer snapshot file that recovery reads.
pub(super) const PRODUCERS_FILE_BYTES_MAX: u64 = 64 << 20;
/// The largest producer snapshot that fits into such a file, in bytes.
pub const PRODUCERS_BYTES_MAX: usize = PRODUCERS_FILE_BYTES_MAX as usize - FRAME_HEADER_BYTES - 1;

/// Summary of a closed segment, for scrubbing, repair, tiering and retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal {
    /// First offset.
    pub base: Offset,
    /// One past the last offset.
    pub end: Offset,
    /// Length of the file.
    pub length_bytes: u64,
    /// CRC-32C of the whole file.
    pub crc: u32,
    /// Append time of the last batch, in milliseconds. May be overestimated after a crash.
    pub last_append_ms: u64,
    /// Upper bound of the record timestamps.
    pub max_timestamp_ms: i64,
}

impl Seal {
    /// Encodes the seal file.
    pub fn encode(&self) -> Bytes {
        let mut body = Vec::with_capacity(SEAL_FILE_BYTES);
        body.put_u64(self.base.get());
        body.put_u64(self.end.get());
        body.put_u64(self.length_bytes);
        body.put_u32(self.crc);
        body.put_u64(self.last_append_ms);
        body.put_i64(self.max_timestamp_ms);
        Bytes::from(frame::encode(&SEAL, &body))
    }

    /// Decodes a seal file. Returns `None` if it is corrupt, in which case retention assumes a
    /// later append time.
    pub fn decode(file: &[u8]) -> Option<Self> {
        let mut body = frame::decode(&SEAL, file).ok()?;
        let seal = Self {
            base: Offset(body.try_get_u64().ok()?),
            end: Offset(body.try_get_u64().ok()?),
            length_bytes: body.try_get_u64().ok()?,
            crc: body.try_get_u32().ok()?,
            last_append_ms: body.try_get_u64().ok()?,
            max_timestamp_ms: body.try_get_i64().ok()?,
        };
        (!body.has_remaining()).then_some(seal)
    }
}

/// Encodes the producer snapshot file for `offset`.
pub(super) fn encode_producers(offset: Offset, snapshot: &[u8]) -> Bytes {
    let mut body = Vec::with_capacity(8 + snapshot.len());
    body.put_u64(offset.get());
    body.put_slice(snapshot);
    Bytes::from(frame::encode(&PRODUCERS, &body))
}

/// Decodes a producer snapshot file and verifies that it was taken at `offset`.
pub(super) fn decode_producers(offset: Offset, file: &Bytes) -> Result<Bytes, FrameError> {
    let mut body = frame::decode(&PRODUCERS, file)?;
    let reason = match body.try_get_u64() {
        Ok(found) if found == offset.get() => return Ok(file.slice_ref(body)),
        Ok(found) => alloc::format!("producer snapshot: offset is {found}, expected {offset}"),
        Err(_) => "producer snapshot: offset is missing".into(),
    };
    Err(FrameError::Invalid(reason))
}
