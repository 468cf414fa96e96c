//! Selects the next run of a calibration from the results so far. The search has no other state, so
//! an interrupted calibration can resume from its saved results.

pub mod grid;
pub mod rate;
pub mod settings;
#[cfg(test)]
pub(crate) mod tests;

pub use grid::{Grid, interval_of, summarize_runs};
pub use rate::{NextRun, best_run, disturbance_warning, is_disturbed, next_run};
