//! The records of all benchmarks, and the ledger that verifies them.
//!
//! [`RecordGenerator`] writes values that identify their producer and sequence. Clients note what they send and read in a
//! [`Ledger`], which [`Ledger::verify`] judges. The simulator's checkers and the load of third-party clients are independent
//! of this module, so that they cannot share a fault.

mod ledger;
mod record;
#[cfg(test)]
mod tests;
mod verification;

pub use self::ledger::{AckRecorder, Entry, Ledger, Mark, ReadRecorder, Reader, Span, Stream};
pub use self::record::{RecordGenerator, RecordId, splitmix64};
pub use self::verification::{DeliveryResult, KeyOf};
