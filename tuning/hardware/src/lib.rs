//! Measures the disk, the network and the CPU through the broker's own I/O code, for
//! `corelog tune`. It is separate from the load generators, which do not link the broker.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod core;
mod disk;
mod net;

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use corelog_runtime::core::in_flight;
use corelog_runtime::{check_locked_memory, sleep};
use futures_lite::future::or;

pub use self::core::tune_core;
pub use self::disk::tune_disk;
pub use self::net::{serve_tune_net, tune_net};

/// Receives the completed and total step counts, and returns `false` to cancel. A canceled
/// measurement returns its partial results.
pub type Progress = Box<dyn Fn(usize, usize) -> bool + Send>;

/// How often the progress callback is called.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a canceled step is checked for in-flight disk operations.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Raises the locked-memory limit for this many cores, if possible.
fn raise_locked_memory_limit(cores: usize, io_memory_bytes: usize) {
    // Cores also work with too little locked memory.
    let _ = check_locked_memory(cores, io_memory_bytes);
}

/// Runs the steps of one measurement sequentially.
struct Steps {
    progress: Progress,
    done: Cell<usize>,
    total: usize,
}

impl Steps {
    /// Creates a run of `total` steps.
    fn new(total: usize, progress: Progress) -> Self {
        Self {
            progress,
            done: Cell::new(0),
            total,
        }
    }

    /// Runs the next step. If it is canceled, waits for its I/O to complete and returns `None`.
    async fn perform<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<Option<T>> {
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

/// Returns deterministic pseudorandom bytes (Marsaglia's xorshift, 2003).
fn pseudorandom_bytes(length: usize) -> Rc<[u8]> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut words = vec![[0; 8]; length.div_ceil(8)];
    for word in &mut words {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
    Rc::from(&words.as_flattened()[..length])
}
