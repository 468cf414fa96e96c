//! The I/O edge: the only place that talks to io_uring, or to epoll where io_uring is unavailable ([`IoBackend`]).
//!
//! Everything a core does to the world outside goes through here: threads pinned to CPUs, tasks,
//! timers and clocks ([`core`], [`clock`], [`placement`]), direct disk I/O ([`mod@file`],
//! [`directory`], [`buffer`]), messages between cores and to the support thread ([`channel`]) and
//! TCP ([`tcp`], [`stream`], [`http`]).
//!
//! A core has one ring and makes one call into the kernel for each turn ([`mod@reactor`]), which hands over all that came
//! up, brings all answers, and sleeps if there is nothing to do.
//!
//! Invariants:
//! 1. A disk operation that was once begun runs to its end with its buffer and its file alive,
//!    also when the task that asked for it is dropped ([`ring`]).
//! 2. A core thread ends only after the last such operation ended ([`mod@reactor`]).
//! 3. No task keeps the others waiting for ever: streams and receivers that never have to wait give the
//!    reactor a turn after a bounded amount of work ([`core::next_turn`]).

pub mod allocator;
mod backend;
pub mod buffer;
mod calls;
pub mod channel;
pub mod clock;
pub mod core;
mod direct_io;
pub mod directory;
mod epoll;
pub mod file;
pub mod http;
mod interrupts;
mod memory;
pub mod names;
pub mod placement;
pub mod process_limits;
mod reactor;
mod ring;
mod ring_support;
pub mod stream;
mod tasks;
pub mod tcp;
#[cfg(test)]
mod tests;
mod timers;

pub use allocator::IoAllocator;
pub use backend::IoBackend;
pub use buffer::{BLOCK_BYTES, DirectBuffer, FilledBuffer};
pub use core::{
    CoreHandle, CoreOptions, Task, blocking, next_turn, run_core, sleep, spawn_background,
    spawn_local, timeout,
};
pub use direct_io::try_direct_io;
pub use file::{DirectFile, WriteOrder};
pub use interrupts::nearest_folder;
pub use placement::{CorePlacement, MachineShare, check_locked_memory, place_cores};
pub use ring::active_backend;
pub use ring_support::{ask_for_ring, check_rings};
pub use stream::Stream;
pub use tcp::{Accepted, BoundAddress, Connector, Listener, SocketOptions};
