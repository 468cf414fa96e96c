//! What all measurements share: they ask for what cores need, tell how far they are, and end when nobody wants them any more.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::time::Duration;

use futures_lite::future::or;

use crate::uring::core::in_flight;
use crate::uring::{check_locked_memory, sleep};

/// How often whoever waits is asked whether to go on.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How often a step that was given up is looked at for disk operations that still run.
const REST: Duration = Duration::from_millis(1);

/// Raises the locked-memory limit for this many cores, if possible.
pub(crate) fn check_cores(cores: usize, io_memory_bytes: usize) {
    // Where not enough may be locked they work all the same.
    let _ = check_locked_memory(cores, io_memory_bytes);
}

/// The steps of one measurement, one after the other.
pub(crate) struct Steps<F> {
    progress: F,
    done: Cell<usize>,
    all: usize,
}

impl<F: Fn(usize, usize) -> bool> Steps<F> {
    /// So many steps. `progress` hears how many of how many are done, and says whether to go on.
    pub(crate) fn new(all: usize, progress: F) -> Self {
        Self {
            progress,
            done: Cell::new(0),
            all,
        }
    }

    /// Performs the next step; `None` if it was no longer wanted before its end. Nothing of it runs then any more.
    pub(crate) async fn perform<T>(
        &self,
        step: impl Future<Output = io::Result<T>>,
    ) -> io::Result<Option<T>> {
        let until_unwanted = async {
            while (self.progress)(self.done.get(), self.all) {
                sleep(LOOK_EVERY).await;
            }
            Ok(None)
        };
        let performed = or(until_unwanted, async { step.await.map(Some) }).await;
        if let Ok(Some(_)) = performed {
            self.done.set(self.done.get() + 1);
        } else {
            // Disk operations run to their end also when nobody waits for them.
            while in_flight() > 0 {
                sleep(REST).await;
            }
        }
        performed
    }
}
