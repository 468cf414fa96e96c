//! Sparse file contents. Unwritten blocks read as zeros and use no space.

use std::collections::BTreeMap;

/// The unit of allocation and space accounting.
const BLOCK_BYTES: u64 = 4096;

/// The data and length of a file.
#[derive(Clone, Debug, Default)]
pub struct Content {
    blocks: BTreeMap<u64, Box<[u8]>>,
    length: u64,
}

impl Content {
    /// Length of the file in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The space used by allocated blocks.
    pub fn allocated_bytes(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK_BYTES
    }

    /// The space that writing `length` bytes at `offset` would allocate.
    pub fn additional_bytes(&self, offset: u64, length: u64) -> u64 {
        if length == 0 {
            return 0;
        }
        let first = offset / BLOCK_BYTES;
        let last = (offset + length - 1) / BLOCK_BYTES;
        let allocated = self.blocks.range(first..=last).count() as u64;
        (last - first + 1 - allocated) * BLOCK_BYTES
    }

    /// Reads `length` bytes at `offset`, or fewer at the end of the file.
    pub fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let end = self.length.min(offset.saturating_add(length as u64));
        if offset >= end {
            return Vec::new();
        }
        let mut bytes = vec![0; (end - offset) as usize];
        for (&index, block) in self
            .blocks
            .range(offset / BLOCK_BYTES..=(end - 1) / BLOCK_BYTES)
        {
            let block_start = index * BLOCK_BYTES;
            let from = offset.max(block_start);
            let to = end.min(block_start + BLOCK_BYTES);
            bytes[(from - offset) as usize..(to - offset) as usize].copy_from_slice(
                &block[(from - block_start) as usize..(to - block_start) as usize],
            );
        }
        bytes
    }

    /// Writes `bytes` at `offset`, extending the file if necessary.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) {
        let mut position = offset;
        let mut rest = bytes;
        while !rest.is_empty() {
            let block_offset = (position % BLOCK_BYTES) as usize;
            let count = rest.len().min(BLOCK_BYTES as usize - block_offset);
            let block = self
                .blocks
                .entry(position / BLOCK_BYTES)
                .or_insert_with(|| vec![0; BLOCK_BYTES as usize].into_boxed_slice());
            block[block_offset..block_offset + count].copy_from_slice(&rest[..count]);
            position += count as u64;
            rest = &rest[count..];
        }
        self.length = self.length.max(position);
    }

    /// Zeros the part of a range that is inside the file, and frees fully covered blocks.
    pub fn zero(&mut self, offset: u64, length: u64) {
        let end = self.length.min(offset.saturating_add(length));
        if offset >= end {
            return;
        }
        let touched: Vec<u64> = self
            .blocks
            .range(offset / BLOCK_BYTES..=(end - 1) / BLOCK_BYTES)
            .map(|(&index, _)| index)
            .collect();
        for index in touched {
            let block_start = index * BLOCK_BYTES;
            let from = offset.max(block_start);
            let to = end.min(block_start + BLOCK_BYTES);
            if to - from == BLOCK_BYTES {
                self.blocks.remove(&index);
            } else if let Some(block) = self.blocks.get_mut(&index) {
                block[(from - block_start) as usize..(to - block_start) as usize].fill(0);
            }
        }
    }

    /// Truncates the file or extends it with zeros.
    pub fn set_length(&mut self, length: u64) {
        if length < self.length {
            self.zero(length, self.length - length);
            let kept_blocks = length.div_ceil(BLOCK_BYTES);
            self.blocks.split_off(&kept_blocks);
        }
        self.length = length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_read_as_zeros_and_cost_no_space() {
        let mut content = Content::default();
        content.write(10_000, b"end");
        assert_eq!(content.read(9_999, 10), b"\0end");
        assert_eq!(content.allocated_bytes(), BLOCK_BYTES);
        assert_eq!(content.additional_bytes(8_192, 4_097), BLOCK_BYTES);
    }

    #[test]
    fn truncated_bytes_read_as_zeros_after_extension() {
        let mut content = Content::default();
        content.write(0, &[7; 5_000]);
        content.set_length(100);
        content.set_length(5_000);
        assert_eq!(content.read(0, 100), [7; 100]);
        assert_eq!(content.read(100, 4_900), [0; 4_900]);
    }
}
