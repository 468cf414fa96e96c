//! What the tools and the load generators share: their error type, cancellation, the runtime and
//! the metrics listener.
//!
//! A tool's entry point is a blocking, non-generic function, because generic and async code is
//! compiled in the calling crate. Arguments and rendering belong to the command line.

mod error;
pub mod exporter;
mod stop;

pub use error::Error;
pub use stop::{CODE_INTERRUPTED, StopRequest};

/// Runs a task on the current thread, which leaves the other CPUs to local brokers.
///
/// # Errors
/// If the runtime cannot be created, or the task fails.
pub fn block_on<T>(task: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Error::io("failed to start the runtime", &error))?;
    runtime.block_on(task)
}
