//! The memory into which a log copies its small batches.
//!
//! A batch arrives as a part of a request or a frame, which the tail cache and the journal must not keep alive. It is therefore
//! copied once. A busy log copies its batches into *chunks* that are laid out like the segment: consecutive batches are adjacent, and
//! addresses are aligned like positions. The executor then writes their blocks without another copy.
//!
//! Invariants:
//! 1. Only the number of copies depends on the layout, so addresses affect no decision.
//! 2. A chunk is no larger than the limit, or than half of the bytes that the log has appended since it was idle.
//! 3. A chunk ends at a block boundary.

use bytes::{Bytes, BytesMut};
use corelog_base::limits::BLOCK_BYTES;

/// A batch of this size is not copied, because it is a large part of the buffer in which it has arrived.
pub(super) const IN_PLACE_BYTES_MIN: usize = 64 << 10;

/// Below this size, a chunk would not repay the block that its alignment takes.
const CHUNK_BYTES_MIN: usize = 32 << 10;

/// A chunk has space for at least this many batches like its first. No budget counts the end that remains unused.
const CHUNK_BATCHES_MIN: usize = 8;

/// The size at which the batch that lies in two chunks no longer matters.
const CHUNK_BYTES_MAX: usize = (256 << 10) - BLOCK_BYTES;

#[derive(Debug, Default)]
pub(super) struct AppendBuffer {
    chunk: Option<Chunk>,
    /// The chunk into which the last batch did not fit, until [`AppendBuffer::complete_block`].
    previous: Option<Chunk>,
    /// The bytes that were copied so far. An idle log drops its buffer.
    recent_bytes: usize,
    limit_bytes: usize,
}

/// The unused end of a chunk.
#[derive(Debug)]
struct Chunk {
    spare: BytesMut,
    /// The position in the segment for which `spare` is aligned.
    position: u64,
}

impl AppendBuffer {
    pub fn set_limit(&mut self, bytes: usize) {
        self.limit_bytes = bytes.min(CHUNK_BYTES_MAX);
    }

    /// Copies the batches that will be written at `position`.
    #[inline(always)]
    pub fn copy(&mut self, batches: &[u8], position: u64) -> BytesMut {
        self.recent_bytes = self.recent_bytes.saturating_add(batches.len());
        if let Some(chunk) = &mut self.chunk
            && let Some(copy) = chunk.copy(batches, position)
        {
            return copy;
        }
        let chunk_bytes = (self.recent_bytes / 2).min(self.limit_bytes);
        let is_worthwhile = chunk_bytes >= CHUNK_BYTES_MIN.max(CHUNK_BATCHES_MIN * batches.len());
        self.previous = self.chunk.take();
        self.chunk = is_worthwhile.then(|| Chunk::new(chunk_bytes, position));
        let copy = self
            .chunk
            .as_mut()
            .and_then(|chunk| chunk.copy(batches, position));
        copy.unwrap_or_else(|| BytesMut::from(batches))
    }

    /// If the batch at `position` has started a new chunk, fills the last block of the previous one with the batch's first bytes, and
    /// returns them. That block can then be written in place too. The batch must have its final content.
    pub fn complete_block(&mut self, batch: &[u8], position: u64) -> Option<Bytes> {
        let mut previous = self.previous.take()?;
        let missing_bytes = position.next_multiple_of(BLOCK_BYTES as u64) - position;
        let head = previous.copy(batch.get(..missing_bytes as usize)?, position)?;
        Some(head.freeze())
    }
}

impl Chunk {
    fn new(bytes_max: usize, position: u64) -> Self {
        let bytes = bytes_max - (position as usize + bytes_max) % BLOCK_BYTES;
        let mut allocation = BytesMut::with_capacity(bytes + BLOCK_BYTES);
        let skipped = (position as usize).wrapping_sub(allocation.as_ptr().addr()) % BLOCK_BYTES;
        let mut spare = allocation.split_off(skipped);
        // Otherwise the number of chunks would depend on addresses.
        drop(spare.split_off(bytes));
        Self { spare, position }
    }

    /// Returns `None` if the batches do not fit.
    #[inline(always)]
    fn copy(&mut self, batches: &[u8], position: u64) -> Option<BytesMut> {
        // The positions differ after a roll, a truncation or a large batch.
        let skipped = position.wrapping_sub(self.position) as usize % BLOCK_BYTES;
        if skipped + batches.len() > self.spare.capacity() {
            return None;
        }
        if skipped > 0 {
            self.spare = self.spare.split_off(skipped);
        }
        self.position = position + batches.len() as u64;
        self.spare.extend_from_slice(batches);
        Some(self.spare.split())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_a_busy_log_are_aligned_like_their_positions() {
        let mut buffer = AppendBuffer::default();
        buffer.set_limit(usize::MAX);
        let mut position = 0;
        for round in 0..1_000 {
            // A large batch has bypassed the buffer.
            position += if round % 100 == 0 { 70_001 } else { 0 };
            let batch = [round as u8; 1_003];
            let copy = buffer.copy(&batch, position);
            assert_eq!(copy, batch[..]);
            if round * batch.len() >= 2 * CHUNK_BYTES_MIN {
                assert_eq!((copy.as_ptr().addr() ^ position as usize) % BLOCK_BYTES, 0);
            }
            position += batch.len() as u64;
        }
    }

    #[test]
    fn no_block_lies_in_two_chunks() {
        let mut buffer = AppendBuffer::default();
        buffer.set_limit(CHUNK_BYTES_MIN);
        buffer.recent_bytes = usize::MAX;
        let mut previous = buffer.copy(&[], 0).freeze();
        for round in 0..1_000 {
            let batch = [round as u8; 1_003];
            let position = round * batch.len();
            let copy = buffer.copy(&batch, position as u64).freeze();
            match buffer.complete_block(&copy, position as u64) {
                Some(head) => {
                    assert_eq!(head.as_ptr(), previous.as_ptr_range().end);
                    assert_eq!((position + head.len()) % BLOCK_BYTES, 0);
                    assert!(batch.starts_with(&head));
                }
                None => assert!(round == 0 || copy.as_ptr() == previous.as_ptr_range().end),
            }
            previous = copy;
        }
    }

    #[test]
    fn quiet_log_and_one_of_many_hold_no_spare_memory() {
        let mut buffer = AppendBuffer::default();
        buffer.set_limit(CHUNK_BYTES_MIN - 1);
        for position in (0..100_000).step_by(1_000) {
            assert_eq!(buffer.copy(&[0; 1_000], position).capacity(), 1_000);
        }
        let mut buffer = AppendBuffer::default();
        buffer.set_limit(usize::MAX);
        buffer.copy(&[0; 1_000], 100_000);
        assert!(buffer.chunk.is_none());
    }

    #[test]
    fn no_chunk_is_allocated_for_a_few_batches() {
        let mut buffer = AppendBuffer::default();
        buffer.set_limit(63_000);
        for position in (0..1_000_000).step_by(32_000) {
            buffer.copy(&[0; 32_000], position);
            assert!(buffer.chunk.is_none());
        }
    }
}
