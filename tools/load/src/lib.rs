//! Load generators, for `corelog bench`, `corelog tune calibrate`, the fault matrix and the system tests.
//!
//! All records come from [`corelog_tuning::workload`], and follow the open-loop schedule in `schedule.rs`. There are two ways to send them:
//!
//! - [`publish`] measures what brokers sustain. It sends prebuilt batches over plain connections, so
//!   that a record costs it almost nothing, and does not verify them.
//! - [`scenario`] checks what an application receives. It sends self-identifying records through
//!   the native client, and verifies each one that a group consumes.
//!
//! [`generators`] spreads both over threads and hosts.
//!
//! Measurements are blocking, non-generic functions. Generic and async code is compiled in the
//! calling crate, and the command line is not optimized. Argument parsing, file formats and
//! rendering belong to the command line or to `corelog-analysis`, which keeps this crate quick to
//! compile.
// The futures of a scenario wrap the deeply nested ones of the client.
#![recursion_limit = "256"]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

pub mod agent;
pub mod calibration;
pub mod consume;
pub mod generators;
pub mod machine;
mod precise_timer;
pub mod processes;
pub mod publish;
pub mod report;
pub mod round_trip;
pub mod scenario;
mod schedule;

use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use corelog_tools::Error;

async fn connect(bootstrap: &str, settings: &ClientSettings) -> Result<Client, Error> {
    Ok(Client::connect(bootstrap, settings.clone()).await?)
}
