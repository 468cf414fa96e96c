//! A block-by-block decoder for the LZ4 frame format (version 1.6.x).
//!
//! This module parses the frame and uses `lz4_flex` only for the blocks. That library's frame
//! decoder allocates 4 to 12 MiB based on an untrusted 7-byte header, and accepts a frame that is
//! truncated at a block boundary.
//!
//! Invariants:
//!
//! 1. The output buffer for a block is the smallest of 255 times its compressed size, the frame's
//!    block size, and the remaining output limit plus one byte.
//! 2. A frame without an end mark is always reported as truncated.

use lz4_flex::block::{DecompressError, decompress_into_with_dict};
use twox_hash::XxHash32;

use crate::error::BodyError;
use crate::output::{Output, StepError};

const FRAME_MAGIC: u32 = 0x184d_2204;
/// Maximum match distance.
const WINDOW_BYTES: usize = 64 * 1024;
/// Maximum compression ratio of an LZ4 block.
const RATIO_MAX: usize = 255;
const STORED_BIT: u32 = 1 << 31;

/// The parameters from a frame header.
#[derive(Debug)]
pub(crate) struct Lz4Frame {
    block_bytes_max: usize,
    linked_blocks: bool,
    block_checksums: bool,
    content_checksum: bool,
    content_bytes: Option<u64>,
}

impl Lz4Frame {
    /// Parses the frame header and returns it with the number of bytes consumed.
    pub(crate) fn read_header(input: &[u8]) -> Result<(Lz4Frame, usize), BodyError> {
        let mut remaining = input;
        let magic = u32::from_le_bytes(take(&mut remaining)?);
        if magic != FRAME_MAGIC {
            return Err(BodyError::Malformed("invalid LZ4 frame magic"));
        }
        let [flags, block_descriptor] = take(&mut remaining)?;
        if flags >> 6 != 1 || flags & 0b10 != 0 {
            return Err(BodyError::Malformed("unknown LZ4 frame version"));
        }
        if flags & 1 != 0 {
            return Err(BodyError::Malformed("LZ4 dictionaries are not supported"));
        }
        if block_descriptor & 0b1000_1111 != 0 {
            return Err(BodyError::Malformed("reserved LZ4 frame bits are set"));
        }
        let block_bytes_max = match block_descriptor >> 4 {
            4 => 64 * 1024,
            5 => 256 * 1024,
            6 => 1024 * 1024,
            7 => 4 * 1024 * 1024,
            _ => return Err(BodyError::Malformed("unknown LZ4 block size")),
        };
        let content_bytes = if flags & (1 << 3) != 0 {
            Some(u64::from_le_bytes(take(&mut remaining)?))
        } else {
            None
        };
        let descriptor_end = input.len() - remaining.len();
        let [checksum] = take(&mut remaining)?;
        let descriptor = input.get(4..descriptor_end).unwrap_or_default();
        if (xxhash32(descriptor) >> 8) as u8 != checksum {
            return Err(BodyError::Malformed("LZ4 frame header checksum mismatch"));
        }
        let frame = Lz4Frame {
            block_bytes_max,
            linked_blocks: flags & (1 << 5) == 0,
            block_checksums: flags & (1 << 4) != 0,
            content_checksum: flags & (1 << 2) != 0,
            content_bytes,
        };
        Ok((frame, input.len() - remaining.len()))
    }

    /// Decodes one block or the end mark, or both at the end of a small body. Returns the number of bytes consumed and
    /// whether the frame has ended.
    pub(crate) fn read_block(
        &self,
        input: &[u8],
        output: &mut Output,
    ) -> Result<(usize, bool), StepError> {
        let mut remaining = input;
        let block_header = u32::from_le_bytes(take(&mut remaining)?);
        if block_header == 0 {
            self.check_end(&mut remaining, output)?;
            return Ok((input.len() - remaining.len(), true));
        }
        let stored = block_header & STORED_BIT != 0;
        let block_bytes = (block_header & !STORED_BIT) as usize;
        if block_bytes > self.block_bytes_max {
            return Err(BodyError::Malformed("LZ4 block exceeds the frame's block size").into());
        }
        let (block, rest) = remaining
            .split_at_checked(block_bytes)
            .ok_or(BodyError::Truncated)?;
        remaining = rest;
        if self.block_checksums && u32::from_le_bytes(take(&mut remaining)?) != xxhash32(block) {
            return Err(BodyError::Malformed("LZ4 block checksum mismatch").into());
        }
        if stored {
            output.extend(block)?;
        } else {
            self.decompress(block, output)?;
        }
        // A small body ends in the same step, which releases the unused part of the block's buffer. After a large block,
        // the caller must be able to yield.
        if output.as_slice().len() <= WINDOW_BYTES
            && let Some(mut trailer) = remaining.strip_prefix(&[0; 4])
        {
            self.check_end(&mut trailer, output)?;
            return Ok((input.len() - trailer.len(), true));
        }
        Ok((input.len() - remaining.len(), false))
    }

    fn decompress(&self, block: &[u8], output: &mut Output) -> Result<(), StepError> {
        let requested_bytes = self.block_bytes_max.min(block.len() * RATIO_MAX);
        let window_bytes = if self.linked_blocks { WINDOW_BYTES } else { 0 };
        let (window, buffer) = output.window_and_buffer(window_bytes, requested_bytes);
        let buffer_bytes = buffer.len();
        let written = match decompress_into_with_dict(block, buffer, window) {
            Ok(written) => written,
            Err(DecompressError::OutputTooSmall { .. }) if buffer_bytes < requested_bytes => {
                return Err(StepError::OutputLimit);
            }
            Err(_) => return Err(BodyError::Malformed("invalid LZ4 block").into()),
        };
        output.commit(buffer_bytes, written)
    }

    fn check_end(&self, remaining: &mut &[u8], output: &Output) -> Result<(), BodyError> {
        if self
            .content_bytes
            .is_some_and(|bytes| bytes != output.as_slice().len() as u64)
        {
            return Err(BodyError::Malformed("LZ4 content size mismatch"));
        }
        if self.content_checksum
            && u32::from_le_bytes(take(remaining)?) != xxhash32(output.as_slice())
        {
            return Err(BodyError::Malformed("LZ4 content checksum mismatch"));
        }
        Ok(())
    }
}

/// The frame format uses XXH32 with seed 0 for all of its checksums.
fn xxhash32(bytes: &[u8]) -> u32 {
    XxHash32::oneshot(0, bytes)
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], BodyError> {
    let (consumed, rest) = input.split_first_chunk().ok_or(BodyError::Truncated)?;
    *input = rest;
    Ok(*consumed)
}

#[cfg(test)]
mod tests {
    #[test]
    fn checksum_matches_known_vectors() {
        assert_eq!(super::xxhash32(b""), 0x02cc_5d05);
        assert_eq!(super::xxhash32(b"abc"), 0x32d1_53ff);
    }
}
