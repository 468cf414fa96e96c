//! The vocabulary of all layers of the engine: ids, time, limits, errors, encoding, disk requests, fair queues and
//! the checks of invariants.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod admission;
pub mod compact_map;
pub mod corruption;
pub mod disk;
pub mod drive;
pub mod encoding;
pub mod fairness;
pub mod ids;
pub mod invariants;
pub mod limits;
pub mod mutations;
pub mod pacer;
pub mod paged_map;
pub mod partition_map;
pub mod partitioner;
pub mod rejection;
pub mod shell;
pub mod tenant;
pub mod time;
pub mod turns;
