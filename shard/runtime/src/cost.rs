//! Counts the memory and the work of the process, so that tests can bound the cost of a request
//! without measuring time.
//!
//! Counting is off unless [`count_into`] was called. The counters are shared by all threads, which
//! is too slow for production.
//!
//! Work is counted in units of roughly 100 ns in a release build. An allocation counts one unit and
//! one more for each KiB. Code that does much work without allocating calls [`count_work`].

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

/// The contents of the counter file: four integers in the machine's byte order. Another process
/// resets a maximum by overwriting it.
#[repr(C)]
struct Counters {
    /// Heap bytes allocated minus those freed since counting began.
    live_bytes: AtomicI64,
    /// All heap bytes allocated.
    allocated_bytes: AtomicI64,
    /// The maximum of `live_bytes`.
    peak_bytes: AtomicI64,
    /// The most work units that a core performed in one poll of a task.
    poll_work_max: AtomicI64,
}

static COUNTERS: OnceLock<&'static Counters> = OnceLock::new();

thread_local! {
    /// The work units since the start of the current poll.
    static POLL_WORK: Cell<usize> = const { Cell::new(0) };
}

/// Creates a file at `path`, and keeps the counters in it from now on.
///
/// # Errors
/// If the file exists or cannot be mapped, or if counting is already on.
#[allow(unsafe_code)]
pub fn count_into(path: &Path) -> io::Result<()> {
    let file = File::create_new(path)?;
    let length = size_of::<Counters>();
    file.set_len(length as u64)?;
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let descriptor = file.as_raw_fd();
    // SAFETY: the kernel chooses the address, so the mapping replaces no memory.
    let address = unsafe {
        let anywhere = std::ptr::null_mut();
        libc::mmap(
            anywhere,
            length,
            protection,
            libc::MAP_SHARED,
            descriptor,
            0,
        )
    };
    if address == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the mapping is page-aligned and never unmapped, and any bytes are valid atomics.
    let counters = unsafe { &*address.cast::<Counters>() };
    COUNTERS
        .set(counters)
        .map_err(|_| io::Error::other("costs are already being counted"))
}

/// Adds work units to the current poll.
#[inline]
pub fn count_work(units: usize) {
    if COUNTERS.get().is_some() {
        POLL_WORK.set(POLL_WORK.get().saturating_add(units));
    }
}

#[inline]
pub(super) fn count_allocation(bytes: usize) {
    if let Some(counters) = COUNTERS.get() {
        count_work(1 + bytes / 1024);
        let bytes = bytes as i64;
        counters.allocated_bytes.fetch_add(bytes, Relaxed);
        let live_bytes = counters.live_bytes.fetch_add(bytes, Relaxed) + bytes;
        counters.peak_bytes.fetch_max(live_bytes, Relaxed);
    }
}

#[inline]
pub(super) fn count_release(bytes: usize) {
    if let Some(counters) = COUNTERS.get() {
        counters.live_bytes.fetch_sub(bytes as i64, Relaxed);
    }
}

/// Runs one poll of a task and counts its work.
#[inline]
pub(super) fn count_poll<T>(poll: impl FnOnce() -> T) -> T {
    let Some(counters) = COUNTERS.get() else {
        return poll();
    };
    POLL_WORK.set(0);
    let output = poll();
    let work = i64::try_from(POLL_WORK.get()).unwrap_or(i64::MAX);
    counters.poll_work_max.fetch_max(work, Relaxed);
    output
}

/// Whether [`count_into`] was called.
#[inline]
pub(super) fn is_counting() -> bool {
    COUNTERS.get().is_some()
}
