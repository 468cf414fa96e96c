//! The two Snappy formats: a single raw block (librdkafka and others), and the Java client's xerial
//! framing (a 16-byte header followed by length-prefixed raw blocks).
//!
//! Invariants:
//!
//! 1. A block's declared decompressed size is allocated only if it is within both the maximum
//!    compression ratio and the output limit.

use crate::error::BodyError;
use crate::output::{Output, StepError};

/// Identifies xerial framing. No valid raw block starts with these bytes.
const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
/// Magic, version and oldest compatible version.
const XERIAL_HEADER: [u8; 16] = [
    0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1,
];
/// Uncompressed block size. Matches the Java client's default.
const BLOCK_BYTES: usize = 32 * 1024;
/// Maximum compression ratio: a 3-byte Snappy element expands to at most 64 bytes.
const RATIO_MAX: usize = 22;

/// Returns the size of the xerial header, or `None` if `body` is a raw block.
pub(crate) fn framing_header_bytes(body: &[u8]) -> Option<usize> {
    (body.starts_with(&XERIAL_MAGIC) && body.len() >= XERIAL_HEADER.len())
        .then_some(XERIAL_HEADER.len())
}

/// Decompresses the framed block at the start of `input` and returns the number of bytes consumed.
pub(crate) fn decompress_framed_block(
    input: &[u8],
    output: &mut Output,
) -> Result<usize, StepError> {
    let (length, rest) = input.split_first_chunk::<4>().ok_or(BodyError::Truncated)?;
    let length = usize::try_from(i32::from_be_bytes(*length))
        .map_err(|_| BodyError::Malformed("negative Snappy block length"))?;
    let block = rest.get(..length).ok_or(BodyError::Truncated)?;
    decompress_raw_block(block, output)?;
    Ok(4 + length)
}

/// Decompresses exactly one raw block.
pub(crate) fn decompress_raw_block(block: &[u8], output: &mut Output) -> Result<(), StepError> {
    let decompressed_bytes = snap::raw::decompress_len(block)
        .map_err(|_| BodyError::Malformed("invalid Snappy block header"))?;
    if decompressed_bytes > block.len().saturating_mul(RATIO_MAX) {
        return Err(
            BodyError::Malformed("Snappy block declares an impossible decompressed size").into(),
        );
    }
    let (_, buffer) = output.window_and_buffer(0, decompressed_bytes);
    let buffer_bytes = buffer.len();
    if buffer_bytes < decompressed_bytes {
        return Err(StepError::OutputLimit);
    }
    let written = snap::raw::Decoder::new()
        .decompress(block, buffer)
        .map_err(|_| BodyError::Malformed("invalid Snappy block"))?;
    output.commit(buffer_bytes, written)
}

/// Compresses `body` and appends it to `out` with xerial framing, which all clients support.
pub(crate) fn write_framed(body: &[u8], out: &mut Vec<u8>) -> Result<(), snap::Error> {
    out.extend_from_slice(&XERIAL_HEADER);
    write_blocks(body, out)
}

/// Like [`write_framed`], for a stream that already has its header.
pub(crate) fn write_blocks(body: &[u8], out: &mut Vec<u8>) -> Result<(), snap::Error> {
    let mut encoder = snap::raw::Encoder::new();
    for block in body.chunks(BLOCK_BYTES) {
        let length_at = out.len();
        let block_at = length_at + 4;
        out.resize(block_at + snap::raw::max_compress_len(block.len()), 0);
        let written = encoder.compress(block, &mut out[block_at..])?;
        out.truncate(block_at + written);
        // The compressed size of a 32 KiB block always fits in an i32.
        out[length_at..block_at].copy_from_slice(&(written as i32).to_be_bytes());
    }
    Ok(())
}
