//! The record generator and the record checker that all benchmarks, the fault matrix and the crash and zone tests share.
//!
//! [`RecordGenerator`] writes values that identify their producer and sequence. [`DeliveryTracker`] classifies each record that is
//! read back, and [`spans`] verifies a run that is spread over hosts.
//! The simulator's checkers and the load of third-party clients are independent of them, so that they cannot share a fault.

mod delivery;
mod record;
pub mod spans;
#[cfg(test)]
mod tests;

pub use self::delivery::{DeliveryResult, DeliveryTracker, ReadOutcome, RecordPosition};
pub use self::record::{RECORD_BYTES_MIN, RecordGenerator, RecordId, splitmix64};
