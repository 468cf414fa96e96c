//! Crash testing: runs a workload against a broker that is killed, then verifies the stored data.
//!
//! [`load::Load`] produces, consumes and commits on background threads, through both APIs and
//! across restarts. [`ledger::Ledger`] records the acknowledgements and reads. [`check::check`]
//! reads all data back and reports missing, changed, duplicate or partial records.

pub mod check;
pub mod ledger;
pub mod load;

/// The workload's topic.
pub const TOPIC: &str = "crashes";
/// Partition count of [`TOPIC`].
pub const PARTITIONS: i32 = 4;
/// The consumer group that commits offsets.
pub const GROUP: &str = "committer";
