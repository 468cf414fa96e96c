//! An allocator that measures a thread's memory use on demand.
//!
//! Memory allocated directly by C libraries, such as Zstandard contexts, is not counted.

use std::alloc::{GlobalAlloc, Layout, System};
use std::backtrace::Backtrace;
use std::cell::{Cell, RefCell};

/// An over-limit allocation of at least this size is not attempted: the process reports it and
/// exits.
const FATAL_ALLOCATION_BYTES: usize = 1 << 30;

/// A counting wrapper around the system allocator. The fuzzer binary installs it as the global
/// allocator.
#[derive(Debug)]
pub struct CountingAllocator;

#[derive(Clone, Copy)]
struct Meter {
    is_enabled: bool,
    current_bytes: isize,
    peak_bytes: isize,
    largest_bytes: usize,
    /// A larger allocation triggers a backtrace.
    allocation_bytes_max: usize,
}

const DISABLED: Meter = Meter {
    is_enabled: false,
    current_bytes: 0,
    peak_bytes: 0,
    largest_bytes: 0,
    allocation_bytes_max: usize::MAX,
};

thread_local! {
    static METER: Cell<Meter> = const { Cell::new(DISABLED) };
    static BACKTRACE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Memory use of one execution.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Peak number of bytes allocated at the same time.
    pub peak_bytes: usize,
    /// The largest allocation.
    pub largest_bytes: usize,
    /// Backtrace of the first allocation above the limit.
    pub backtrace: Option<String>,
}

/// Runs `action` and measures this thread's allocations.
pub fn measure(allocation_bytes_max: usize, action: impl FnOnce()) -> Usage {
    METER.set(Meter {
        is_enabled: true,
        allocation_bytes_max,
        ..DISABLED
    });
    action();
    stop()
}

/// Stops measuring on this thread. Also call this if a panic unwinds out of [`measure`].
pub fn stop() -> Usage {
    let meter = METER.replace(DISABLED);
    Usage {
        peak_bytes: usize::try_from(meter.peak_bytes).unwrap_or(0),
        largest_bytes: meter.largest_bytes,
        backtrace: BACKTRACE.with_borrow_mut(Option::take),
    }
}

/// Records a change in allocated memory. `bytes` is the size of the new allocation, or 0 for a
/// deallocation.
fn count(delta_bytes: isize, bytes: usize) {
    // Thread-local storage may be unavailable during thread teardown, when no measurement is
    // active.
    let _ = METER.try_with(|cell| {
        let mut meter = cell.get();
        if !meter.is_enabled {
            return;
        }
        meter.current_bytes += delta_bytes;
        meter.peak_bytes = meter.peak_bytes.max(meter.current_bytes);
        let is_first_oversized =
            bytes > meter.allocation_bytes_max && meter.largest_bytes <= meter.allocation_bytes_max;
        meter.largest_bytes = meter.largest_bytes.max(bytes);
        cell.set(meter);
        if is_first_oversized {
            capture_backtrace(cell, bytes);
        }
    });
}

/// Saves the backtrace of an over-limit allocation. Capturing it allocates, so measurement is
/// suspended.
fn capture_backtrace(cell: &Cell<Meter>, bytes: usize) {
    let meter = cell.replace(DISABLED);
    let backtrace = Backtrace::force_capture().to_string();
    if bytes >= FATAL_ALLOCATION_BYTES {
        super::failure::fail_and_exit(&format!(
            "single allocation of {bytes} bytes at\n{backtrace}"
        ));
    }
    BACKTRACE.with_borrow_mut(|slot| *slot = Some(backtrace));
    cell.set(meter);
}

// SAFETY: every call is forwarded unchanged to the system allocator. Counting either does not
// allocate or is disabled while it does.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed(), layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed(), layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed(), 0);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(
            new_size.cast_signed() - layout.size().cast_signed(),
            new_size,
        );
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}
