//! Tests of the log on an in-memory disk.
#![allow(clippy::unwrap_used, clippy::panic)]

mod crashes;
mod truncation;
#[allow(dead_code, reason = "shared with the simulator")]
pub(crate) mod disk;
mod faults;
mod follower;
mod formats;
pub(crate) mod harness;
mod lost_files;
mod preallocation;
#[allow(dead_code, reason = "shared with the simulator")]
pub(crate) mod rng;
mod reads;
mod replica_lifecycle;
mod reset;
mod retention;
mod rewrite;
mod segments;
mod state_file;
mod time_queries;
mod writes;
