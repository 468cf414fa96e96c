//! The content of a direct write.
//!
//! Direct I/O needs memory that is aligned like the file. Whole blocks that already are, such as those in a log's append buffer, are
//! written from where they lie. All other bytes are copied.
//!
//! Invariants:
//! 1. Each extent is whole, aligned blocks of memory that the buffer keeps alive and that nothing modifies.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::buffer::{BLOCK_BYTES, DirectBuffer};

/// If a write has fewer aligned bytes, they are copied too, because the kernel would take longer to pin their pages.
const IN_PLACE_BYTES_MIN: usize = 16 << 10;

/// The most ranges that are written in place. With the copied ones between them, they stay below `IOV_MAX`.
const IN_PLACE_RANGES_MAX: usize = 256;

/// Immutable whole blocks that can be shared by several writes.
#[derive(Clone, Debug)]
pub struct FilledBuffer(Arc<Content>);

#[derive(Debug)]
struct Content {
    extents: Vec<Extent>,
    bytes: usize,
    _copied: Option<DirectBuffer>,
    _parts: Vec<Bytes>,
}

/// A range of memory, with the layout of `iovec`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub(super) struct Extent {
    pub address: usize,
    pub bytes: usize,
}

const _: () = assert!(size_of::<Extent>() == size_of::<libc::iovec>());

/// Bytes that are written without a copy.
#[derive(Debug)]
struct InPlace {
    /// Their positions within the write.
    positions: Range<usize>,
    address: usize,
}

impl From<DirectBuffer> for FilledBuffer {
    /// Freezes the buffer.
    ///
    /// # Panics
    /// If its length is zero or not a multiple of [`BLOCK_BYTES`].
    fn from(buffer: DirectBuffer) -> Self {
        let bytes = buffer.len();
        assert!(
            bytes > 0 && bytes.is_multiple_of(BLOCK_BYTES),
            "write length {bytes} is not a positive multiple of the block size"
        );
        let address = buffer.as_slice().as_ptr().expose_provenance();
        Self(Arc::new(Content {
            extents: vec![Extent { address, bytes }],
            bytes,
            _copied: Some(buffer),
            _parts: Vec::new(),
        }))
    }
}

impl FilledBuffer {
    /// The concatenation of `parts`, padded with zeros to a block boundary.
    ///
    /// # Panics
    /// If that is empty, or if more than [`crate::buffer::BUFFER_BYTES_MAX`] must be copied.
    pub fn gather(parts: Vec<Bytes>) -> Self {
        let length: usize = parts.iter().map(Bytes::len).sum();
        let in_place = if length < IN_PLACE_BYTES_MIN {
            Vec::new()
        } else {
            find_aligned(&parts)
        };
        let in_place_bytes: usize = in_place.iter().map(|range| range.positions.len()).sum();
        if in_place_bytes < IN_PLACE_BYTES_MIN {
            return DirectBuffer::from_parts(&parts).into();
        }
        let bytes = length.next_multiple_of(BLOCK_BYTES);
        let copied =
            (in_place_bytes < bytes).then(|| copy_rest(&parts, &in_place, bytes - in_place_bytes));

        let mut extents = Vec::with_capacity(2 * in_place.len() + 1);
        let mut copy_address = copied
            .as_ref()
            .map_or(0, |buffer| buffer.as_slice().as_ptr().expose_provenance());
        let mut position = 0;
        for InPlace { positions, address } in in_place {
            extents.push(Extent {
                address: copy_address,
                bytes: positions.start - position,
            });
            extents.push(Extent {
                address,
                bytes: positions.len(),
            });
            copy_address += positions.start - position;
            position = positions.end;
        }
        extents.push(Extent {
            address: copy_address,
            bytes: bytes - position,
        });
        extents.retain(|extent| extent.bytes > 0);
        Self(Arc::new(Content {
            extents,
            bytes,
            _copied: copied,
            _parts: parts,
        }))
    }

    /// The size in bytes, including the padding.
    pub(super) fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// The memory to write, in order. It is valid as long as a clone of this buffer exists.
    pub(super) fn extents(&self) -> &[Extent] {
        &self.0.extents
    }
}

/// The whole blocks of each sequence of parts that are adjacent in memory and aligned like their positions.
fn find_aligned(parts: &[Bytes]) -> Vec<InPlace> {
    let mut found = Vec::new();
    let mut position = 0_usize;
    let are_adjacent = |first: &Bytes, second: &Bytes| first.as_ptr_range().end == second.as_ptr();
    for adjacent in parts.chunk_by(are_adjacent) {
        let address = adjacent[0].as_ptr().addr();
        let end = position + adjacent.iter().map(Bytes::len).sum::<usize>();
        let positions = position.next_multiple_of(BLOCK_BYTES)..end - end % BLOCK_BYTES;
        if address % BLOCK_BYTES == position % BLOCK_BYTES
            && !positions.is_empty()
            && found.len() < IN_PLACE_RANGES_MAX
        {
            for part in adjacent {
                part.as_ptr().expose_provenance();
            }
            let address = address + (positions.start - position);
            found.push(InPlace { positions, address });
        }
        position = end;
    }
    found
}

/// Copies the bytes outside of `in_place` into a buffer of `bytes`, and pads it.
fn copy_rest(parts: &[Bytes], in_place: &[InPlace], bytes: usize) -> DirectBuffer {
    let mut buffer = DirectBuffer::with_capacity(bytes);
    let mut skipped = in_place.iter().map(|range| &range.positions).peekable();
    let mut position = 0;
    for part in parts {
        let mut rest = &part[..];
        while !rest.is_empty() {
            let count = match skipped.peek() {
                Some(range) if range.contains(&position) => rest.len().min(range.end - position),
                next => {
                    let count = rest
                        .len()
                        .min(next.map_or(usize::MAX, |range| range.start - position));
                    buffer.extend_from_slice(&rest[..count]);
                    count
                }
            };
            rest = &rest[count..];
            position += count;
            skipped.next_if(|range| range.end == position);
        }
    }
    buffer.fill_to(bytes);
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[allow(unsafe_code)]
    fn content(buffer: &FilledBuffer) -> Vec<u8> {
        let mut content = Vec::new();
        for &Extent { address, bytes } in buffer.extents() {
            assert_eq!((address % BLOCK_BYTES, bytes % BLOCK_BYTES), (0, 0));
            let start = std::ptr::with_exposed_provenance(address);
            // SAFETY: invariant 1, and the extents of this test each lie in one allocation.
            content.extend_from_slice(unsafe { std::slice::from_raw_parts(start, bytes) });
        }
        content
    }

    #[test]
    fn only_bytes_outside_of_aligned_blocks_are_copied() {
        let pattern = Vec::from_iter((0..256 << 10).map(|index: u32| (index % 251) as u8));
        let aligned = DirectBuffer::from_parts(&[&pattern]).into_bytes(0..pattern.len());
        let slices = |range: Range<usize>| {
            let starts = range.clone().step_by(1_003);
            Vec::from_iter(starts.map(|start| aligned.slice(start..range.end.min(start + 1_003))))
        };
        let other = |bytes: usize| vec![Bytes::from(vec![9; bytes])];
        for (parts, copied_blocks) in [
            (slices(0..40_960), 0),
            (slices(0..41_000), 1),
            (slices(1..41_001), 11),
            (slices(0..9_000), 3),
            ([other(100), slices(100..41_000)].concat(), 2),
            (
                [slices(0..41_000), slices(81_960..200_000), other(5_000)].concat(),
                4,
            ),
        ] {
            let mut expected = parts.concat();
            expected.resize(expected.len().next_multiple_of(BLOCK_BYTES), 0);
            let buffer = FilledBuffer::gather(parts);
            assert!(content(&buffer) == expected);
            let copied = buffer.0._copied.as_ref().map_or(0, DirectBuffer::len);
            assert_eq!(copied, copied_blocks * BLOCK_BYTES);
        }
    }
}
