//! Setup, progress reporting and cancellation shared by all measurements.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::time::Duration;

use corelog_runtime::core::in_flight;
use corelog_runtime::{check_locked_memory, sleep};
use futures_lite::future::or;

/// How often the progress callback is called.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a canceled step is checked for in-flight disk operations.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Raises the locked-memory limit for this many cores, if possible.
pub(crate) fn raise_locked_memory_limit(cores: usize, io_memory_bytes: usize) {
    // Cores also work with too little locked memory.
    let _ = check_locked_memory(cores, io_memory_bytes);
}

/// Runs the steps of one measurement sequentially.
pub(crate) struct Steps<F> {
    progress: F,
    done: Cell<usize>,
    total: usize,
}

impl<F: Fn(usize, usize) -> bool> Steps<F> {
    /// Creates a run of `total` steps. `progress` receives the completed and total step counts, and
    /// returns `false` to cancel.
    pub(crate) fn new(total: usize, progress: F) -> Self {
        Self {
            progress,
            done: Cell::new(0),
            total,
        }
    }

    /// Runs the next step. If it is canceled, waits for its I/O to complete and returns `None`.
    pub(crate) async fn perform<T>(
        &self,
        step: impl Future<Output = io::Result<T>>,
    ) -> io::Result<Option<T>> {
        let canceled = async {
            while (self.progress)(self.done.get(), self.total) {
                sleep(POLL_INTERVAL).await;
            }
            Ok(None)
        };
        let result = or(canceled, async { step.await.map(Some) }).await;
        if let Ok(Some(_)) = result {
            self.done.set(self.done.get() + 1);
        } else {
            // Disk operations continue after their futures are dropped.
            while in_flight() > 0 {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        }
        result
    }
}
