//! Checks the delivery invariants of share groups against the requests and responses of clients.
//!
//! The simulator and the system tests each record a [`History`] per group and partition. The checker
//! shares no code with the broker. It assumes only that an operation takes effect between its request
//! and its response, and that one with an unknown outcome may or may not take effect. It reports a
//! violation only if no such order explains the history.
//!
//! The constants are numbered like the invariants in `engine/src/share/mod.rs`.

mod completion;
mod history;
mod inference;
mod safety;
#[cfg(test)]
mod tests;
pub mod violation;

pub use history::*;

/// Invariant 1.
pub const COMPLETION: &str = "every message is acknowledged, dead-lettered, skipped or expired";
/// Invariant 1.
pub const COUNTS: &str = "the totals account for every message";
/// Invariant 2.
pub const RECEIPTS: &str = "a receipt settles only its own delivery, once";
/// Invariant 3.
pub const DURABILITY: &str = "a confirmed settlement is never lost";
/// Invariant 4.
pub const KEY_ORDER: &str = "a message is delivered only after its predecessors are finished";
/// Invariant 4.
pub const LEASES: &str = "a lease is exclusive until it ends";
/// Invariant 4.
pub const ATTEMPTS: &str = "attempts, delays and lease durations follow the policy";
/// Invariant 5.
pub const IDENTITY: &str = "a message keeps its identity, content and history";
/// Invariant 6.
pub const DEAD_LETTERS: &str = "a failure produces exactly one dead letter";
/// Invariant 6.
pub const REDRIVES: &str = "a redrive delivers each dead letter of its scope once";
/// Invariant 7.
pub const MEMORY: &str = "the memory of share groups is bounded";
/// Invariant 7.
pub const STARVATION: &str = "a paused key does not block other keys";
/// Invariant 8.
pub const ADMISSION: &str = "a settlement is not rejected for a quota or for disk pressure";
/// Invariant 8.
pub const LAG: &str = "the lag includes every unfinished message";
/// Invariant 9.
pub const BYSTANDERS: &str = "only a message that failed by itself is dead-lettered";
/// A crash of a worker does not slow its group to one message per fetch.
pub const SUSPECTS: &str = "suspects are isolated in few fetches, between other messages";
/// Under `corelog.order=version`, also across partitions.
pub const VERSIONS: &str = "the versions of a key ascend";
/// The alternative is an error that tells the worker of the loss.
pub const NACKS: &str = "an applied nack leads to a retry or a dead letter";
/// The alternative is the rejection of the publish.
pub const DELAYS: &str = "an accepted delayed message is delivered";
/// Whether or not workers fetch.
pub const LOSSES: &str = "a lost message is counted";
/// Whatever the topic's retention.
pub const LANES: &str = "the messages behind a failed one are delivered";
/// Invariant 4.
pub const GAPS: &str = "a key does not resume by itself after a lost message";
/// Neither from a buffer, from a lane nor as a retry.
pub const PURGES: &str = "a purged message is delivered only by a redrive";
/// Unless a reset or a redrive brings it back.
pub const SKIPS: &str = "a skipped or canceled message is not delivered";
/// Compaction keeps it for the group.
pub const TOMBSTONES: &str = "a worker that received a value also receives its tombstone";
/// On every attempt.
pub const FORWARDING: &str = "a worker can publish a message with the headers that it received";
