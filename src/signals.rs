//! Graceful shutdown. The first SIGINT or SIGTERM, or any SIGHUP, requests a shutdown. A second
//! SIGINT or SIGTERM exits immediately.

use std::future::pending;
use std::io;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::failure::Failure;

/// The exit code that shells report for a process terminated by SIGINT.
pub const CODE_INTERRUPTED: u8 = 130;

/// Creates a current-thread tokio runtime.
pub fn runtime() -> Result<Runtime, Failure> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::io("failed to start the runtime", &error))
}

/// A handle for observing whether a signal has requested shutdown.
#[derive(Clone, Debug)]
pub struct StopRequest {
    requested: watch::Receiver<bool>,
}

impl StopRequest {
    /// Installs the signal handlers on the current runtime.
    pub fn listen() -> Result<Self, Failure> {
        let io_error = |error: io::Error| Failure::io("failed to install signal handlers", &error);
        let mut kinds = vec![SignalKind::interrupt(), SignalKind::terminate()];
        // Under `nohup`, the process must outlive its terminal.
        if !is_hangup_ignored() {
            kinds.push(SignalKind::hangup());
        }
        let (sender, requested) = watch::channel(false);
        let was_signaled = Arc::new(AtomicBool::new(false));
        for kind in kinds {
            let is_hangup = kind == SignalKind::hangup();
            let signal = signal(kind).map_err(io_error)?;
            let was_signaled = Arc::clone(&was_signaled);
            tokio::spawn(listen(signal, is_hangup, was_signaled, sender.clone()));
        }
        Ok(Self { requested })
    }

    /// Whether shutdown has been requested.
    pub fn is_requested(&self) -> bool {
        *self.requested.borrow()
    }

    /// Waits until shutdown is requested.
    pub async fn until_requested(&self) {
        let mut requested = self.requested.clone();
        if requested.wait_for(|requested| *requested).await.is_err() {
            // The signal tasks are gone, so no request can arrive.
            pending().await
        }
    }
}

/// Whether the process inherited an ignored SIGHUP, which is bit 0 of the `SigIgn` mask.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.map(|mask| u64::from_str_radix(mask.trim(), 16));
    matches!(ignored, Some(Ok(mask)) if mask & 1 != 0)
}

/// Handles one kind of signal. SIGHUP never counts toward a forced exit, because a closing terminal
/// can send it repeatedly and together with other signals.
async fn listen(
    mut signal: Signal,
    is_hangup: bool,
    was_signaled: Arc<AtomicBool>,
    sender: watch::Sender<bool>,
) {
    while signal.recv().await.is_some() {
        sender.send_replace(true);
        if !is_hangup && was_signaled.swap(true, Ordering::Relaxed) {
            process::exit(CODE_INTERRUPTED.into());
        }
    }
    // Keep the sender alive so that receivers continue to wait.
    pending().await
}
