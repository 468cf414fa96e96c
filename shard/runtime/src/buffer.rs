//! Aligned buffers for direct I/O that expose only initialized bytes.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::memory::IoMemory;

pub use crate::memory::BLOCK_BYTES;

/// Maximum buffer size in bytes.
pub const BUFFER_BYTES_MAX: usize = 64 << 20;

/// An owned buffer that is aligned for direct I/O.
///
/// Invariant: `length` does not exceed the capacity, and the first `length` bytes are initialized.
pub struct DirectBuffer {
    memory: IoMemory,
    length: usize,
}

impl DirectBuffer {
    /// An empty buffer for `capacity` bytes, rounded up to whole blocks.
    ///
    /// # Panics
    /// If `capacity` is zero or above [`BUFFER_BYTES_MAX`].
    pub fn with_capacity(capacity: usize) -> Self {
        assert!(
            (1..=BUFFER_BYTES_MAX).contains(&capacity),
            "invalid direct buffer capacity: {capacity} bytes"
        );
        Self {
            memory: IoMemory::allocate(capacity),
            length: 0,
        }
    }

    /// A buffer of `length` zeros.
    ///
    /// # Panics
    /// As [`DirectBuffer::with_capacity`].
    pub fn zeroed(length: usize) -> Self {
        let mut buffer = Self::with_capacity(length);
        buffer.fill_to(length);
        buffer
    }

    /// Concatenates `parts` and pads the result with zeros to a block boundary.
    ///
    /// # Panics
    /// See [`DirectBuffer::with_capacity`].
    pub fn from_parts<P: AsRef<[u8]>>(parts: &[P]) -> Self {
        let length = parts.iter().map(|part| part.as_ref().len()).sum();
        let mut buffer = Self::with_capacity(length);
        for part in parts {
            buffer.extend_from_slice(part.as_ref());
        }
        buffer.pad_to_block();
        buffer
    }

    /// Wraps memory that a read has filled.
    ///
    /// # Safety
    /// The first `length` bytes of `memory` must be initialized.
    #[allow(unsafe_code)]
    pub(super) unsafe fn from_initialized(memory: IoMemory, length: usize) -> Self {
        assert!(
            length <= memory.capacity(),
            "read of {length} bytes exceeds the buffer capacity"
        );
        Self { memory, length }
    }

    /// The memory, as the destination of a read.
    pub(super) fn into_memory(self) -> IoMemory {
        self.memory
    }

    /// The number of initialized bytes.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The capacity in bytes.
    pub fn capacity(&self) -> usize {
        self.memory.capacity()
    }

    /// The initialized bytes.
    #[allow(unsafe_code)]
    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: the first `length` bytes are initialized, and cannot be modified while `self` is
        // borrowed.
        unsafe { std::slice::from_raw_parts(self.memory.start().as_ptr(), self.length) }
    }

    /// The initialized bytes, as a mutable slice.
    #[allow(unsafe_code)]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: as in `as_slice`, and `self` is borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.memory.start().as_ptr(), self.length) }
    }

    /// Appends `bytes`.
    ///
    /// # Panics
    /// If the new length exceeds the capacity.
    #[allow(unsafe_code)]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let end = self.length + bytes.len();
        assert!(
            end <= self.capacity(),
            "length {end} exceeds the buffer capacity {}",
            self.capacity()
        );
        // SAFETY: the destination is within the capacity, and `bytes` cannot overlap exclusively
        // borrowed memory.
        unsafe {
            let target = self.memory.start().as_ptr().add(self.length);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), target, bytes.len());
        }
        self.length = end;
    }

    /// Appends zeros until the buffer has `length` bytes.
    ///
    /// # Panics
    /// If `length` is below the current length or above the capacity.
    #[allow(unsafe_code)]
    pub fn fill_to(&mut self, length: usize) {
        assert!(
            (self.length..=self.capacity()).contains(&length),
            "cannot zero-fill from {} to {length} with capacity {}",
            self.length,
            self.capacity()
        );
        // SAFETY: the range is within the capacity, as asserted above.
        unsafe {
            let target = self.memory.start().as_ptr().add(self.length);
            target.write_bytes(0, length - self.length);
        }
        self.length = length;
    }

    /// Appends zeros up to the next block boundary.
    pub fn pad_to_block(&mut self) {
        self.fill_to(self.length.next_multiple_of(BLOCK_BYTES));
    }

    /// Converts `range` to [`Bytes`] without copying. The memory returns to its core when the last
    /// reference is dropped, on any thread.
    pub fn into_bytes(self, range: Range<usize>) -> Bytes {
        if range.is_empty() {
            return Bytes::new();
        }
        Bytes::from_owner(self).slice(range)
    }
}

impl AsRef<[u8]> for DirectBuffer {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl fmt::Debug for DirectBuffer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "DirectBuffer({} of {} bytes)",
            self.length,
            self.capacity()
        )
    }
}
