//! Installs jemalloc, with huge pages for I/O memory, as the global allocator.
//!
//! The allocation functions are compiled in the crate that defines the static. That cannot be the
//! binary's own crate, which is not optimized.

use corelog_runtime::IoAllocator;
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: IoAllocator<Jemalloc> = IoAllocator(Jemalloc);
