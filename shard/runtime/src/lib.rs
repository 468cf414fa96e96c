//! The per-core async runtime. This is the only module that uses io_uring, or epoll where io_uring
//! is unavailable ([`IoBackend`]).
//!
//! It provides pinned threads, tasks, timers and clocks ([`core`], [`clock`], [`affinity`]), direct
//! disk I/O ([`mod@file`], [`directory`], [`buffer`]), channels between cores and to the support
//! thread ([`channel`]), and TCP with optional TLS ([`tcp`], [`stream`], [`http`]).
//!
//! Each core has one ring. One system call per loop iteration ([`mod@reactor`]) submits the queued
//! operations, collects completions, and sleeps if no task is ready.
//!
//! Invariants:
//! 1. A started disk operation runs to completion with its buffer and file alive, even if its task
//!    is dropped ([`ring`]).
//! 2. A core thread exits only after all its disk operations have completed ([`mod@reactor`]).
//! 3. Tasks are not starved: streams and receivers that are always ready yield after a bounded
//!    amount of work ([`core::yield_now`]).
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod allocator;
mod backend;
pub mod buffer;
mod blocking_pool;
pub mod channel;
pub mod clock;
pub mod core;
pub mod cost;
pub mod creation_group;
mod direct_io;
pub mod directory;
pub mod directory_sync;
mod epoll;
pub mod file;
mod filled_buffer;
pub mod http;
mod memory;
pub mod dns;
pub mod affinity;
pub mod process_limits;
mod reactor;
mod reclaimer;
mod ring;
mod probe;
mod running_task;
mod shared_sync;
mod socket;
pub mod stream;
mod tasks;
pub mod tcp;
pub mod tenants;
pub mod test_clock;
#[cfg(test)]
mod tests;
mod thread_bound;
mod timers;
mod tls;
mod worker;
mod yielding;

pub use affinity::{check_locked_memory, confine_threads};
pub use allocator::IoAllocator;
pub use backend::IoBackend;
pub use blocking_pool::DrivePools;
pub use buffer::{BLOCK_BYTES, DirectBuffer};
pub use core::{
    CoreHandle, CoreOptions, Task, blocking, end_stage, run_core, sleep, spawn_background,
    spawn_local, timeout, yield_now,
};
pub use direct_io::{DirectIoAlignment, probe_direct_io};
pub use directory::nearest_existing_directory;
pub use file::{DirectFile, SyncMode};
pub use filled_buffer::FilledBuffer;
pub use probe::{RingCapabilities, check_io_uring, probe_io_uring};
pub use reclaimer::Reclaimer;
pub use ring::{active_backend, isolate_drives};
pub use socket::SegmentCounters;
pub use stream::Stream;
pub use tasks::Yield;
pub use tcp::{Accepted, BoundAddress, Connector, Listener, SocketOptions};
pub use timers::Sleep;
pub use tls::advance_handshake;
pub use worker::{Worker, WorkerBusy};
