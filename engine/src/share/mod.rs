//! Per-message delivery for share groups (KIP-932): leases, retries, dead letters and key order.
//!
//! A [`Subscription`] of a group to a topic has one replicated *retry log* per source partition. The
//! leader of that log runs a [`SharePartition`], which records each transition in it. Each directory uses only those
//! that are declared before it, and `delivery` has the path of a healthy message.
//!
//! Invariants:
//! 1. Every committed message at or after the group's start is eventually acknowledged,
//!    dead-lettered, skipped, or expired by retention. The last three are counted. Markers, records that
//!    compaction removed before they were read, and aborted records under `read_committed` are not messages.
//! 2. A receipt settles only the delivery for which it was issued. A repeated settlement changes
//!    nothing, and a stale one is rejected.
//! 3. A lease or a settlement is reported only after it is committed to the retry log.
//! 4. Under an ordered contract, a key or partition has one outstanding message, or one run of consecutive
//!    messages, which is settled in order. Its successor is delivered only after the acknowledgment is
//!    committed, or the dead letter if the key continues. A lost message holds back its successors until a
//!    skip, unless the topic continues at a gap. Leases survive a failover. A new order covers all unfinished
//!    messages, including leased ones.
//! 5. Retries, dead letters and redrives keep a message's identity, content and history. Only an operator's
//!    [`Correction`] replaces its value.
//! 6. A failure produces exactly one dead letter, which is redriven at most once to its own group.
//! 7. Memory is bounded, and the backlog of one key does not delay other keys.
//! 8. A settlement is never rejected for a quota. Lag includes parked messages.
//! 9. An expired lease dead-letters a message only if its worker held no other.

mod request;
mod inspection;
mod paused;
mod message;
mod operation;
mod receipt;
mod context;
mod dead_letters;
mod tables;
mod state;
mod source;
mod waiting;
mod failures;
mod changes;
mod delivery;
mod partition;

pub use context::*;
pub use corelog_metadata::order::GroupOrder;
pub use corelog_metadata::share::*;
pub use dead_letters::*;
pub use inspection::*;
pub use message::{
    DeliveryEncoder, FAILURES_MAX, FailedAttempt, History, Message, has_delivery_headers,
};
pub use operation::*;
pub use partition::SharePartition;
pub use paused::{KeyState, PausedKey};
pub use receipt::{RECEIPT_BYTES, Receipt};
pub use request::*;
