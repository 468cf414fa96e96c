//! Memory that devices read and write: whole blocks out of one region that a core registers with its ring, or of the heap
//! once that is used up.
//!
//! Invariants:
//! 1. A block of the region belongs to one [`IoMemory`] at a time, or is free.
//! 2. A region goes back to the allocator after the last of its blocks, on whatever thread that is dropped.

use std::alloc::{self, Layout};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::ptr::NonNull;
use std::sync::Arc;

use crossbeam_queue::SegQueue;

use crate::uring::buffer::BLOCK_BYTES;

thread_local! {
    /// The region of this core.
    static POOL: RefCell<Option<Pool>> = const { RefCell::new(None) };
}

/// Memory from the allocator, aligned to blocks.
struct Allocation {
    start: NonNull<u8>,
    layout: Layout,
}

// SAFETY: the allocation is owned, and nothing here reads or writes what is in it.
#[allow(unsafe_code)]
unsafe impl Send for Allocation {}
// SAFETY: as for `Send`.
#[allow(unsafe_code)]
unsafe impl Sync for Allocation {}

impl Allocation {
    #[allow(unsafe_code)]
    fn new(blocks: u32) -> Self {
        let layout = Layout::from_size_align(blocks as usize * BLOCK_BYTES, BLOCK_BYTES)
            .unwrap_or_else(|_| unreachable!("{blocks} blocks fit into memory"));
        assert!(blocks > 0, "an empty allocation");
        // SAFETY: the layout is not empty.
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
        // SAFETY: it was allocated with this layout and is given back once.
        unsafe { alloc::dealloc(self.start.as_ptr(), self.layout) }
    }
}

/// The memory of one core, and what other threads gave back of it.
struct Region {
    memory: Allocation,
    /// Each run is here once at most (invariant 1), so there are never more than the region has blocks.
    returned: SegQueue<Run>,
}

/// Blocks of a region, one behind the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    first: u32,
    blocks: u32,
}

/// A region as its own core has it.
struct Pool {
    region: Arc<Region>,
    free: FreeRuns,
}

/// Makes the region of this core; where it starts, and how long it is.
///
/// # Panics
/// If the core has one.
pub(super) fn open(bytes: usize) -> (*mut u8, usize) {
    let blocks = u32::try_from(bytes.div_ceil(BLOCK_BYTES).max(1)).unwrap_or(u32::MAX);
    let region = Region {
        memory: Allocation::new(blocks),
        returned: SegQueue::new(),
    };
    let place = (region.memory.start.as_ptr(), region.memory.layout.size());
    let pool = Pool {
        region: Arc::new(region),
        free: FreeRuns::new(blocks),
    };
    let before = POOL.replace(Some(pool));
    assert!(before.is_none(), "a core has one region");
    place
}

/// Takes the region from this core. What others still have of it stays theirs.
pub(super) fn close() {
    drop(POOL.take());
}

impl Pool {
    fn take(&mut self, blocks: u32) -> Option<IoMemory> {
        while let Some(run) = self.region.returned.pop() {
            self.free.give_back(run);
        }
        let run = self.free.take(blocks)?;
        Some(IoMemory {
            start: self.region.start_of(run),
            blocks,
            source: Source::Region(Arc::clone(&self.region), run),
        })
    }
}

impl Region {
    #[allow(unsafe_code)]
    fn start_of(&self, run: Run) -> NonNull<u8> {
        // SAFETY: runs lie within the region.
        unsafe { self.memory.start.add(run.first as usize * BLOCK_BYTES) }
    }
}

/// Whole blocks of memory that nobody else has. What is in them is unknown until somebody writes there.
pub(super) struct IoMemory {
    start: NonNull<u8>,
    blocks: u32,
    source: Source,
}

enum Source {
    Region(Arc<Region>, Run),
    Heap(#[expect(dead_code, reason = "kept for its drop")] Allocation),
}

// SAFETY: the blocks are owned, and reached through `&mut` or `&` of their owner only.
#[allow(unsafe_code)]
unsafe impl Send for IoMemory {}
// SAFETY: as for `Send`.
#[allow(unsafe_code)]
unsafe impl Sync for IoMemory {}

impl IoMemory {
    /// Memory for so many bytes: registered if this core has any left.
    pub(super) fn take(bytes: usize) -> Self {
        let blocks = u32::try_from(bytes.div_ceil(BLOCK_BYTES))
            .unwrap_or_else(|_| unreachable!("buffers are bounded"));
        let pooled = POOL.with_borrow_mut(|pool| pool.as_mut()?.take(blocks));
        pooled.unwrap_or_else(|| {
            let allocation = Allocation::new(blocks);
            Self {
                start: allocation.start,
                blocks,
                source: Source::Heap(allocation),
            }
        })
    }

    /// Where it starts.
    pub(super) fn start(&self) -> NonNull<u8> {
        self.start
    }

    /// The whole memory, as the destination of a read.
    #[allow(unsafe_code)]
    pub(super) fn as_uninit(&mut self) -> &mut [MaybeUninit<u8>] {
        // SAFETY: the blocks are owned (invariant 1) and `self` is borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr().cast(), self.capacity()) }
    }

    /// Its length in bytes.
    pub(super) fn capacity(&self) -> usize {
        self.blocks as usize * BLOCK_BYTES
    }

    #[cfg(test)]
    fn is_of_region(&self) -> bool {
        matches!(self.source, Source::Region(..))
    }
}

impl Drop for IoMemory {
    fn drop(&mut self) {
        let Source::Region(region, run) = &self.source else {
            return;
        };
        // A thread that ends has no pool left, and a core that has ended neither.
        let is_home = POOL.try_with(|pool| {
            let Ok(mut pool) = pool.try_borrow_mut() else {
                return false;
            };
            let own = pool.as_mut().filter(|own| Arc::ptr_eq(&own.region, region));
            own.map(|own| own.free.give_back(*run)).is_some()
        });
        if !is_home.unwrap_or(false) {
            region.returned.push(*run);
        }
    }
}

/// The free blocks of a region: the length of each run by its first block. No two of them touch.
struct FreeRuns {
    runs: BTreeMap<u32, u32>,
}

impl FreeRuns {
    fn new(blocks: u32) -> Self {
        Self {
            runs: BTreeMap::from([(0, blocks)]),
        }
    }

    /// The first blocks that are long enough: large runs stay whole at the far end.
    fn take(&mut self, blocks: u32) -> Option<Run> {
        let mut runs = self.runs.iter();
        let (&first, &length) = runs.find(|(_, length)| **length >= blocks)?;
        self.runs.remove(&first);
        if length > blocks {
            self.runs.insert(first + blocks, length - blocks);
        }
        Some(Run { first, blocks })
    }

    fn give_back(&mut self, run: Run) {
        let (mut first, mut end) = (run.first, run.first + run.blocks);
        let before = self.runs.range(..end).next_back();
        if let Some((&start, &length)) = before {
            assert!(
                start + length <= first,
                "invariant 1: {run:?} was free already"
            );
            if start + length == first {
                first = start;
            }
        }
        if let Some(length) = self.runs.remove(&end) {
            end += length;
        }
        self.runs.insert(first, end - first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_come_back_are_joined_in_whatever_order() {
        let mut free = FreeRuns::new(10);
        let mut taken: Vec<Run> = (1..=4).map(|blocks| free.take(blocks).unwrap()).collect();
        assert_eq!(free.take(1), None);
        taken.swap(0, 2);
        for run in taken {
            free.give_back(run);
        }
        assert_eq!(free.take(11), None);
        assert_eq!(
            free.take(10),
            Some(Run {
                first: 0,
                blocks: 10
            })
        );
    }

    #[test]
    #[should_panic(expected = "invariant 1")]
    fn a_block_is_not_given_back_twice() {
        let mut free = FreeRuns::new(10);
        let run = free.take(2).unwrap();
        free.give_back(run);
        free.give_back(run);
    }

    #[test]
    fn memory_is_taken_from_the_region_then_the_heap_and_comes_back_from_other_threads() {
        open(8 * BLOCK_BYTES);
        let (one, other) = (IoMemory::take(6 * BLOCK_BYTES), IoMemory::take(1));
        assert!(one.is_of_region() && other.is_of_region());
        assert!(!IoMemory::take(2 * BLOCK_BYTES).is_of_region());
        std::thread::spawn(move || drop(one)).join().unwrap();
        assert!(IoMemory::take(5 * BLOCK_BYTES).is_of_region());
        close();
        // Its region has no core any more, and lives on.
        assert!(other.is_of_region());
    }
}
