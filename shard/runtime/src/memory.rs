//! Block-aligned memory for disk I/O. It is allocated from a region that each core registers with
//! its ring, or from the heap when the region is exhausted.
//!
//! Invariants:
//! 1. Each block of a region is either free or owned by exactly one [`IoMemory`].
//! 2. A region is deallocated only after its last block is dropped, which may happen on any thread.

use std::alloc::{self, Layout};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::Arc;

use crossbeam_queue::SegQueue;

/// The unit of direct I/O: positions, lengths and addresses are multiples of it.
pub const BLOCK_BYTES: usize = 4096;

thread_local! {
    /// The region of this core.
    static POOL: RefCell<Option<Pool>> = const { RefCell::new(None) };
}

/// A block-aligned heap allocation.
struct Allocation {
    start: NonNull<u8>,
    layout: Layout,
}

// SAFETY: this type owns the allocation and never accesses its contents.
#[allow(unsafe_code)]
unsafe impl Send for Allocation {}
// SAFETY: as for `Send`.
#[allow(unsafe_code)]
unsafe impl Sync for Allocation {}

impl Allocation {
    #[allow(unsafe_code)]
    fn new(blocks: u32) -> Self {
        let layout = Layout::from_size_align(blocks as usize * BLOCK_BYTES, BLOCK_BYTES)
            .unwrap_or_else(|_| unreachable!("allocation of {blocks} blocks overflows"));
        assert!(blocks > 0, "zero-sized allocation");
        // SAFETY: the layout has a nonzero size.
        let start = unsafe { alloc::alloc(layout) };
        let Some(start) = NonNull::new(start) else {
            alloc::handle_alloc_error(layout)
        };
        Self { start, layout }
    }
}

impl Drop for Allocation {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: the memory was allocated with this layout and is deallocated once.
        unsafe { alloc::dealloc(self.start.as_ptr(), self.layout) }
    }
}

/// The I/O memory of one core, and the extents that other threads have freed.
struct Region {
    memory: Allocation,
    /// Bounded by the number of blocks, because each extent is queued at most once (invariant 1).
    returned: SegQueue<Extent>,
}

/// A contiguous range of blocks in a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    first: u32,
    blocks: u32,
}

/// A region and its free list, which only the owning core accesses.
struct Pool {
    region: Arc<Region>,
    free: FreeList,
}

/// Allocates the region of this core, and returns its address range.
///
/// # Panics
/// If the core already has a region.
pub(super) fn open(bytes: usize) -> *mut [u8] {
    let blocks = u32::try_from(bytes.div_ceil(BLOCK_BYTES).max(1)).unwrap_or(u32::MAX);
    let region = Region {
        memory: Allocation::new(blocks),
        returned: SegQueue::new(),
    };
    let bounds = std::ptr::slice_from_raw_parts_mut(
        region.memory.start.as_ptr(),
        region.memory.layout.size(),
    );
    let pool = Pool {
        region: Arc::new(region),
        free: FreeList::new(blocks),
    };
    let previous = POOL.replace(Some(pool));
    assert!(previous.is_none(), "I/O memory pool already initialized");
    bounds
}

/// Drops this core's pool. Outstanding allocations remain valid.
pub(super) fn close() {
    drop(POOL.take());
}

impl Pool {
    fn allocate(&mut self, blocks: u32) -> Option<IoMemory> {
        while let Some(extent) = self.region.returned.pop() {
            self.free.release(extent);
        }
        let extent = self.free.allocate(blocks)?;
        Some(IoMemory {
            start: self.region.start_of(extent),
            blocks,
            source: Source::Region(Arc::clone(&self.region), extent),
        })
    }
}

impl Region {
    #[allow(unsafe_code)]
    fn start_of(&self, extent: Extent) -> NonNull<u8> {
        // SAFETY: every extent is within the region.
        unsafe { self.memory.start.add(extent.first as usize * BLOCK_BYTES) }
    }
}

/// Exclusively owned, initially uninitialized blocks of memory.
pub(super) struct IoMemory {
    start: NonNull<u8>,
    blocks: u32,
    source: Source,
}

enum Source {
    Region(Arc<Region>, Extent),
    Heap(#[expect(dead_code, reason = "kept for its drop")] Allocation),
}

// SAFETY: the blocks are exclusively owned, and accessed only through references to their owner.
#[allow(unsafe_code)]
unsafe impl Send for IoMemory {}
// SAFETY: as for `Send`.
#[allow(unsafe_code)]
unsafe impl Sync for IoMemory {}

impl IoMemory {
    /// Allocates at least `bytes` bytes, from this core's registered region if it has space.
    pub(super) fn allocate(bytes: usize) -> Self {
        let blocks = u32::try_from(bytes.div_ceil(BLOCK_BYTES))
            .unwrap_or_else(|_| unreachable!("buffer sizes are bounded"));
        let pooled = POOL.with_borrow_mut(|pool| pool.as_mut()?.allocate(blocks));
        pooled.unwrap_or_else(|| {
            let allocation = Allocation::new(blocks);
            Self {
                start: allocation.start,
                blocks,
                source: Source::Heap(allocation),
            }
        })
    }

    /// The address of the first byte.
    pub(super) fn start(&self) -> NonNull<u8> {
        self.start
    }

    /// The whole memory, as the destination of a read.
    #[allow(unsafe_code)]
    pub(super) fn as_uninit(&mut self) -> &mut [MaybeUninit<u8>] {
        // SAFETY: the blocks are owned (invariant 1) and `self` is borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr().cast(), self.capacity()) }
    }

    /// The size in bytes.
    pub(super) fn capacity(&self) -> usize {
        self.blocks as usize * BLOCK_BYTES
    }

    #[cfg(test)]
    fn is_pooled(&self) -> bool {
        matches!(self.source, Source::Region(..))
    }
}

impl Drop for IoMemory {
    fn drop(&mut self) {
        let Source::Region(region, extent) = &self.source else {
            return;
        };
        // The pool no longer exists during thread exit or after the core has shut down.
        let released_locally = POOL.try_with(|pool| {
            let Ok(mut pool) = pool.try_borrow_mut() else {
                return false;
            };
            let local_pool = pool
                .as_mut()
                .filter(|local_pool| Arc::ptr_eq(&local_pool.region, region));
            local_pool
                .map(|local_pool| local_pool.free.release(*extent))
                .is_some()
        });
        if !released_locally.unwrap_or(false) {
            region.returned.push(*extent);
        }
    }
}

/// Maps the first block of each free extent to its length. Adjacent extents are always merged.
struct FreeList {
    extents: BTreeMap<u32, u32>,
}

impl FreeList {
    fn new(blocks: u32) -> Self {
        Self {
            extents: BTreeMap::from([(0, blocks)]),
        }
    }

    /// Allocates first-fit, which preserves large extents at the end of the region.
    fn allocate(&mut self, blocks: u32) -> Option<Extent> {
        let mut extents = self.extents.iter();
        let (&first, &length) = extents.find(|(_, length)| **length >= blocks)?;
        self.extents.remove(&first);
        if length > blocks {
            self.extents.insert(first + blocks, length - blocks);
        }
        Some(Extent { first, blocks })
    }

    fn release(&mut self, extent: Extent) {
        let mut first = extent.first;
        let mut end = extent.first + extent.blocks;
        let previous = self.extents.range(..end).next_back();
        if let Some((&start, &length)) = previous {
            assert!(
                start + length <= first,
                "invariant 1: double free of {extent:?}"
            );
            if start + length == first {
                first = start;
            }
        }
        if let Some(length) = self.extents.remove(&end) {
            end += length;
        }
        self.extents.insert(first, end - first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_extents_coalesce_in_any_order() {
        let mut free = FreeList::new(10);
        let mut allocated: Vec<Extent> = (1..=4)
            .map(|blocks| free.allocate(blocks).unwrap())
            .collect();
        assert_eq!(free.allocate(1), None);
        allocated.swap(0, 2);
        for extent in allocated {
            free.release(extent);
        }
        assert_eq!(free.allocate(11), None);
        assert_eq!(
            free.allocate(10),
            Some(Extent {
                first: 0,
                blocks: 10
            })
        );
    }

    #[test]
    #[should_panic(expected = "invariant 1")]
    fn double_free_panics() {
        let mut free = FreeList::new(10);
        let extent = free.allocate(2).unwrap();
        free.release(extent);
        free.release(extent);
    }

    #[test]
    fn pool_falls_back_to_the_heap_and_accepts_frees_from_other_threads() {
        open(8 * BLOCK_BYTES);
        let large = IoMemory::allocate(6 * BLOCK_BYTES);
        let small = IoMemory::allocate(1);
        assert!(large.is_pooled() && small.is_pooled());
        assert!(!IoMemory::allocate(2 * BLOCK_BYTES).is_pooled());
        std::thread::spawn(move || drop(large)).join().unwrap();
        assert!(IoMemory::allocate(5 * BLOCK_BYTES).is_pooled());
        close();
        // The region outlives its pool.
        assert!(small.is_pooled());
    }
}
