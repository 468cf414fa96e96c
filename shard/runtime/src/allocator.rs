//! Backs disk I/O memory with huge pages.
//!
//! On 4 KiB pages, a 1 MiB buffer consists of up to 256 physical segments that the kernel pins and
//! passes to the device separately. On a huge page it is one segment. See
//! `docs/decisions.md` for measurements.

use std::alloc::{GlobalAlloc, Layout};

use crate::cost;

/// Allocations of at least this size are treated as I/O memory if they are aligned for direct I/O.
const BLOCK_BYTES_MIN: usize = 8 << 20;

/// The size of a huge page in bytes, on systems with 4 KiB base pages.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A global allocator wrapper that uses huge pages for the large regions that cores register for
/// I/O.
///
/// These regions are allocated once. Short-lived allocations are excluded because the kernel would
/// have to zero a whole huge page for each.
#[derive(Debug)]
pub struct IoAllocator<A>(pub A);

impl<A> IoAllocator<A> {
    fn is_io_memory(layout: Layout) -> bool {
        layout.size() >= BLOCK_BYTES_MIN && layout.align() >= super::buffer::BLOCK_BYTES
    }

    /// Raises the alignment of I/O memory to the huge page size.
    fn layout(layout: Layout) -> Layout {
        if Self::is_io_memory(layout) {
            layout.align_to(HUGE_PAGE_BYTES).unwrap_or(layout)
        } else {
            layout
        }
    }
}

#[allow(unsafe_code)]
impl<A: GlobalAlloc> IoAllocator<A> {
    /// Whether a call needs nothing but the inner allocator.
    fn is_ordinary(layout: Layout) -> bool {
        layout.size() < BLOCK_BYTES_MIN && !cost::is_counting()
    }

    /// # Safety
    /// As for [`GlobalAlloc::alloc`].
    #[cold]
    #[inline(never)]
    unsafe fn allocate_unusual(&self, layout: Layout) -> *mut u8 {
        cost::count_allocation(layout.size());
        // SAFETY: the caller's guarantees also hold for the more strictly aligned layout.
        let block = unsafe { self.0.alloc(Self::layout(layout)) };
        if Self::is_io_memory(layout) && !block.is_null() {
            // SAFETY: the range is the block just allocated. The advice does not change its
            // contents, and a failure is harmless.
            unsafe { libc::madvise(block.cast(), layout.size(), libc::MADV_HUGEPAGE) };
        }
        block
    }

    /// # Safety
    /// As for [`GlobalAlloc::dealloc`].
    #[cold]
    #[inline(never)]
    unsafe fn release_unusual(&self, block: *mut u8, layout: Layout) {
        cost::count_release(layout.size());
        // SAFETY: the block was allocated with this layout.
        unsafe { self.0.dealloc(block, Self::layout(layout)) }
    }
}

// SAFETY: every call is forwarded to the inner allocator. `Self::layout` is a pure function, so a
// block is deallocated with the layout that it was allocated with.
#[allow(unsafe_code)]
unsafe impl<A: GlobalAlloc> GlobalAlloc for IoAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if !Self::is_ordinary(layout) {
            // SAFETY: the caller's guarantees are those of this function.
            return unsafe { self.allocate_unusual(layout) };
        }
        // SAFETY: as above.
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if !Self::is_ordinary(layout) {
            // SAFETY: the block was allocated with this layout.
            return unsafe { self.release_unusual(block, layout) };
        }
        // SAFETY: as above.
        unsafe { self.0.dealloc(block, layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        cost::count_allocation(layout.size());
        // SAFETY: as in `alloc`.
        unsafe { self.0.alloc_zeroed(Self::layout(layout)) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let new = Layout::from_size_align(size, layout.align()).unwrap_or(layout);
        if Self::layout(layout).align() == Self::layout(new).align() {
            cost::count_release(layout.size());
            cost::count_allocation(size);
            // SAFETY: the block was allocated with this layout, and will be deallocated with the
            // same alignment.
            return unsafe { self.0.realloc(block, Self::layout(layout), size) };
        }
        // SAFETY: the two blocks are distinct, the copy is limited to the smaller size, and the old
        // block is deallocated with its original layout.
        unsafe {
            let moved = self.alloc(new);
            if !moved.is_null() {
                std::ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::alloc::System;

    #[test]
    #[allow(unsafe_code)]
    fn io_memory_is_huge_page_aligned_and_realloc_preserves_contents() {
        let allocator = IoAllocator(System);
        let small = Layout::from_size_align(BLOCK_BYTES_MIN / 2, 4096).expect("a valid layout");
        let large = Layout::from_size_align(BLOCK_BYTES_MIN, 4096).expect("a valid layout");
        // SAFETY: all accesses are in bounds, and each call passes the block's current layout.
        unsafe {
            let block = allocator.alloc(small);
            block.write_bytes(7, small.size());
            let block = allocator.realloc(block, small, large.size());
            assert_eq!(block as usize % HUGE_PAGE_BYTES, 0);
            assert_eq!(*block.add(small.size() - 1), 7);
            let block = allocator.realloc(block, large, small.size());
            assert_eq!(*block, 7);
            allocator.dealloc(block, small);
        }
    }
}
