//! Load generators, hardware measurements and local clusters, for `corelog bench`, `corelog tune`
//! and `corelog dev --zones`.
//!
//! Measurements are blocking, non-generic functions. Generic and async code is compiled in the
//! calling crate, and the command line is not optimized. Argument parsing, file formats and
//! rendering belong to the command line or to `corelog-tuning`, which keeps this crate quick to
//! compile.
// The futures of the fault matrix wrap the deeply nested ones of the client.
#![recursion_limit = "256"]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod broker_process;
pub mod calibration;
pub mod canary;
mod cluster;
pub mod consume;
mod error;
pub mod exporter;
pub mod hardware;
pub mod http;
pub mod local_cluster;
pub mod machine;
mod precise_timer;
mod producer;
pub mod publish;
pub mod report;
pub mod round_trip;
pub mod scenario;
mod stop;
mod workload;

use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;

pub use cluster::ClusterOptions;
pub use error::Error;
pub use stop::{CODE_INTERRUPTED, StopRequest};

/// Runs a load generator on the current thread, leaving the other CPUs to the brokers.
fn block_on<T>(task: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Error::io("failed to start the runtime", &error))?;
    runtime.block_on(task)
}

async fn connect(bootstrap: &str, settings: &ClientSettings) -> Result<Client, Error> {
    Ok(Client::connect(bootstrap, settings.clone()).await?)
}
