//! Framing for the state, index, seal and snapshot files.
//!
//! Layout, big-endian, with sizes in bytes: magic (8), version (2), zero (2), body length (4),
//! CRC-32C (4), body. The CRC covers the first 16 bytes and the body.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Bytes before the body.
pub(super) const FRAME_HEADER_BYTES: usize = 20;
const CRC_POSITION: usize = 16;

/// One kind of framed file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Format {
    /// First eight bytes.
    pub magic: [u8; 8],
    /// The version that this build writes and reads.
    pub version: u16,
    /// The name used in error messages.
    pub name: &'static str,
}

/// An error decoding a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FrameError {
    /// The input is empty or all zeros, so it was never written.
    Blank,
    /// The frame is malformed, for the given reason.
    Invalid(String),
    /// The frame is intact, but this build cannot read its version.
    UnsupportedVersion(String),
}

impl FrameError {
    /// The description to use in a [`corelog_base::corruption::Corruption`].
    pub fn into_reason(self) -> String {
        match self {
            Self::Blank => String::from("file is empty or all zeros"),
            Self::Invalid(reason) | Self::UnsupportedVersion(reason) => reason,
        }
    }
}

/// Frames `body`.
pub(super) fn encode(format: &Format, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    assert!(
        length < u32::MAX,
        "frame body exceeds the 32-bit length field"
    );
    let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + body.len());
    out.extend_from_slice(&format.magic);
    out.extend_from_slice(&format.version.to_be_bytes());
    out.extend_from_slice(&[0, 0]);
    out.extend_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&out), body);
    out.extend_from_slice(&crc.to_be_bytes());
    out.extend_from_slice(body);
    out
}

/// Returns the body of the frame at the start of `bytes`. Trailing bytes are ignored.
pub(super) fn decode<'a>(format: &Format, bytes: &'a [u8]) -> Result<&'a [u8], FrameError> {
    if bytes.iter().all(|byte| *byte == 0) {
        return Err(FrameError::Blank);
    }
    let invalid = |reason: String| FrameError::Invalid(format!("{}: {reason}", format.name));
    let found = bytes.len();
    let truncated = |end| invalid(format!("truncated to {found} bytes, expected {end}"));
    let header = bytes
        .first_chunk::<FRAME_HEADER_BYTES>()
        .ok_or_else(|| truncated(FRAME_HEADER_BYTES))?;
    if header[..8] != format.magic {
        let found = header[..8].escape_ascii();
        let expected = format.magic.escape_ascii();
        return Err(invalid(format!("magic is {found}, expected {expected}")));
    }
    let version = u16::from_be_bytes([header[8], header[9]]);
    let length = u32::from_be_bytes([header[12], header[13], header[14], header[15]]) as usize;
    let stored_crc = u32::from_be_bytes([header[16], header[17], header[18], header[19]]);
    let end = FRAME_HEADER_BYTES.saturating_add(length);
    let body = bytes
        .get(FRAME_HEADER_BYTES..end)
        .ok_or_else(|| truncated(end))?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..CRC_POSITION]), body);
    if crc != stored_crc {
        let reason = format!("checksum is {crc:#010x}, expected {stored_crc:#010x}");
        return Err(invalid(reason));
    }
    // The version field can be trusted only after the checksum is verified.
    if version == 0 {
        return Err(invalid("invalid format version 0".into()));
    }
    if version != format.version {
        return Err(FrameError::UnsupportedVersion(format!(
            "{}: unsupported format version {version}; this build supports version {}",
            format.name, format.version
        )));
    }
    Ok(body)
}
