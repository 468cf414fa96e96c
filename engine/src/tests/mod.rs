//! Tests that involve several layers of the engine.

#[allow(
    dead_code,
    clippy::unwrap_used,
    clippy::panic,
    reason = "shared with the log and the simulator"
)]
#[path = "../../log/src/tests/disk.rs"]
pub(crate) mod disk;
#[allow(
    dead_code,
    clippy::unwrap_used,
    clippy::panic,
    reason = "shared with the log and the simulator"
)]
#[path = "../../log/src/tests/rng.rs"]
pub(crate) mod rng;
pub(crate) mod metadata;
