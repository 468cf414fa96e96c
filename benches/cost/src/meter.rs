//! Counts the allocations and copies of the current thread, and controls callgrind.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_void;

use tikv_jemallocator::Jemalloc;

/// The client requests of `valgrind/callgrind.h`.
const DUMP_STATS: usize = 0x4354_0000;
const TOGGLE_COLLECT: usize = DUMP_STATS + 2;
const START_INSTRUMENTATION: usize = DUMP_STATS + 4;

/// Smaller copies are moves of structs, and not of records.
const COUNTED_COPY_BYTES_MIN: usize = 768;

/// The cores whose instructions callgrind collects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    Off,
    AllCores,
    Core(usize),
}

struct CountingAllocator;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static COPIED_BYTES: Cell<u64> = const { Cell::new(0) };
}

unsafe extern "C" {
    fn memmove(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void;
}

/// Takes the place of the C library's function in this program.
///
/// # Safety
/// As for `memcpy`.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void {
    if bytes >= COUNTED_COPY_BYTES_MIN {
        COPIED_BYTES.set(COPIED_BYTES.get() + bytes as u64);
    }
    // SAFETY: `memmove` requires less of its arguments than `memcpy`.
    unsafe { memmove(to, from, bytes) }
}

/// Runs `work`, and returns the bytes that it has copied.
pub fn count_copies(work: impl FnOnce()) -> u64 {
    let before = COPIED_BYTES.get();
    work();
    COPIED_BYTES.get() - before
}

// SAFETY: every call is forwarded unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { Jemalloc.alloc(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        let copied_bytes = COPIED_BYTES.get();
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        let moved = unsafe { Jemalloc.realloc(block, layout, bytes) };
        // Only a vector of bytes can hold records. The others are tables and queues that grow.
        if layout.align() > 1 {
            COPIED_BYTES.set(copied_bytes);
        }
        moved
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from the same allocator with this layout.
        unsafe { Jemalloc.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

impl Profile {
    /// Runs the work of a core, and returns the number of its allocations.
    pub fn measure(self, core: usize, work: impl FnOnce()) -> u64 {
        let is_collected = self == Self::AllCores || self == Self::Core(core);
        let before = ALLOCATIONS.get();
        if is_collected {
            client_request(TOGGLE_COLLECT);
        }
        work();
        if is_collected {
            client_request(TOGGLE_COLLECT);
        }
        ALLOCATIONS.get() - before
    }
}

pub fn start_instrumentation() {
    client_request(START_INSTRUMENTATION);
}

/// Writes the profile to the next numbered file, and resets it.
pub fn dump_profile() {
    client_request(DUMP_STATS);
}

/// Valgrind recognizes this sequence of instructions. It has no effect otherwise.
#[cfg(target_arch = "x86_64")]
fn client_request(request: usize) {
    let arguments = [request, 0, 0, 0, 0, 0];
    // SAFETY: the rotations add up to 128 bits, so they leave their register unchanged. Valgrind only reads the arguments.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") arguments.as_ptr(),
            inout("rdx") 0_usize => _,
        );
    }
}

/// Instructions are counted only on x86-64.
#[cfg(not(target_arch = "x86_64"))]
fn client_request(_: usize) {}
