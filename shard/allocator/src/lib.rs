//! Installs jemalloc, with huge pages for I/O memory, as the global allocator.
//!
//! The allocation functions are compiled in the crate that defines the static. That cannot be the
//! binary's own crate, which is not optimized.

use std::ffi::{c_int, c_uint};
use std::io;
use std::ptr::null_mut;

use corelog_runtime::IoAllocator;
use tikv_jemalloc_sys::mallctl;
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: IoAllocator<Jemalloc> = IoAllocator(Jemalloc);

/// jemalloc's options. By default, a thread examines its cache after every 64 KiB, which a core allocates for a few requests.
/// It also caches only 20 blocks of the size of a small request, which are fewer than one step frees.
#[allow(unsafe_code)]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &u8 = &b"tcache_gc_incr_bytes:4194304,tcache_ncached_max:2560-14336:40\0"[0];

/// Binds the calling thread to a new arena, so that it does not reuse pages that threads on other NUMA
/// nodes have touched. See `arenas.create` and `thread.arena` in jemalloc(3).
///
/// # Errors
/// If jemalloc has reached its limit of arenas.
#[allow(unsafe_code)]
pub fn create_arena() -> io::Result<()> {
    let mut arena: c_uint = 0;
    let mut bytes = size_of_val(&arena);
    let index = (&raw mut arena).cast();
    // SAFETY: this control writes one `unsigned`, and `index` points to one.
    check(unsafe {
        mallctl(
            c"arenas.create".as_ptr(),
            index,
            &raw mut bytes,
            null_mut(),
            0,
        )
    })?;
    // SAFETY: this control reads one `unsigned`.
    check(unsafe {
        mallctl(
            c"thread.arena".as_ptr(),
            null_mut(),
            null_mut(),
            index,
            bytes,
        )
    })
}

fn check(code: c_int) -> io::Result<()> {
    match code {
        0 => Ok(()),
        _ => Err(io::Error::from_raw_os_error(code)),
    }
}
