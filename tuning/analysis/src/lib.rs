//! Calibration searches, predictions, capacity planning and reports.
//!
//! This crate selects the measurements and interprets their results. The measurements run in
//! `corelog-hardware`, which exercises the same code as a broker, and in `corelog-load`.

pub mod core_cost;
pub mod disk;
pub mod net;
pub mod plan;
pub mod prediction;
pub mod report;
pub mod scenario;
pub mod search;
pub mod validation;
