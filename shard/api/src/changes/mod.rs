//! What a change would delete, skip, stop protecting, revive, reorder or revoke, for a person who must confirm it.
//!
//! `http::consequences` is the one function that says so. `corelog_net::http::changes` declares which operations it counts, and
//! [`effects`] which settings.
//!
//! Invariants:
//! 1. A preview needs the permission of its change, and changes nothing.
//! 2. It compares the stored state with what the controller would store, so defaults and derived values count.
//! 3. What cannot be counted, because it is unavailable or the caller may not describe it, is a consequence without a count.

mod effects;
mod service;
mod messages;
mod delivery;
mod topic;
mod group;
mod limits;
mod users;
pub mod http;
