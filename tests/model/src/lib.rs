//! A bounded, exhaustively checked model of the replication protocol in `docs/replication.md`.
//!
//! The model is written from the specification, not from the engine. It shows that the rules are
//! sufficient and that each is necessary. The simulator checks that the engine implements them.
//!
//! Invariants:
//! 1. An epoch has at most one leader.
//! 2. No offset is committed twice with different batches.
//! 3. From its assignment onward, a leader has every batch that is ever committed in an older
//!    epoch.
//! 4. Replicas expose only committed batches to consumers.
//! 5. No replica is required to truncate a batch that it knew to be committed.
//! 6. A producer receives an acknowledgement only for its own batch.
//!
//! The invariants hold under process crashes, under delayed, duplicated, reordered and lost
//! messages, and when one replica at a time loses its disk. They also hold when one disk silently
//! loses a durable batch, provided that an election that counts a restarted voter collects one
//! extra response ([`rules::Rule::ExtraResponse`]). The specification waits only a limited time for
//! that response: otherwise, with one voter down and another just restarted, no leader could be
//! elected.
//!
//! These reductions shrink the state space without omitting any behavior:
//! - In-flight messages are not stored. Everything a leader has sent is part of its log, so a
//!   follower may receive any part of that log at any time ([`state::Leadership`]). A message has
//!   at most one batch, since a larger message is equivalent to several single-batch messages.
//! - Followers acknowledge and leaders commit as early as possible. A delayed acknowledgement
//!   commits no more than an immediate one, and no step requires a lower commit offset.
//! - A crash is an immediate restart. A broker that is down is modeled as one that takes no steps.
//! - Assigning a leader and acquiring leadership are one step. A crash between them is equivalent
//!   to an epoch without a leader, which can occur at any time.
//! - State that can no longer have an effect is cleared ([`reduction`]), and brokers are
//!   interchangeable ([`fingerprint`]).
//!
//! Not modeled: corruption and recovery, retention, producer state expiry, the duration of leases
//! and `unsafe-recover`. [`quiescence`] has a separate model of the heartbeats that renew them.

pub mod log_matching;
pub mod append;
pub mod display;
pub mod election;
pub mod fingerprint;
pub mod protocol;
pub mod quiescence;
pub mod reduction;
pub mod cases;
pub mod rules;
pub mod search;
pub mod commit;
pub mod state;

#[cfg(test)]
mod tests;
