//! Tiered storage (KIP-405): leaders copy closed segments to the object store and serve reads from there.
//!
//! An offset range is *local*, then *uploading*, *verified* once the metadata has its manifest, *remote only* once the
//! replicas have applied their local retention, *deleting* once the log start has passed it, and *gone* after a sweep.
//! The metadata has one [`RemoteLog`](crate::metadata::RemoteLog) per partition, and all other state is in the store, so
//! neither the memory nor the start-up of a broker depends on the number of remote segments. The replication protocol
//! sees only the local tier.
//!
//! Invariants:
//! 1. Only batches below the last stable offset, with valid checksums, are uploaded. The index of a segment marks the
//!    aborted ones, so a reader needs neither their markers nor the local log.
//! 2. A manifest is proposed only after every new object that it names has been read back.
//! 3. The local log start of a tiered partition is at most the end of its remote log.
//! 4. An object is deleted only if no manifest that is or can become current refers to it. A partition therefore runs
//!    one job at a time, none while a proposal is undecided, and never deletes objects of a later leader epoch.
//! 5. No object is written that a reader would reject for its size.

mod cache;
pub mod format;
mod job;
mod manifest;
mod purge;
mod reads;
mod scheduler;
mod state;
mod searches;
mod sweep;
mod upload;

pub(crate) use self::cache::Miss;
pub(crate) use self::scheduler::Tier;
pub(crate) use self::searches::Searches;
pub use self::state::TopicState;
