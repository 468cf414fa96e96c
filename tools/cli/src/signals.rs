//! Graceful shutdown. The first SIGINT or SIGTERM, or any SIGHUP, requests a shutdown. A second
//! SIGINT or SIGTERM exits immediately.

use std::{io, process, thread};

use corelog_tools::{CODE_INTERRUPTED, StopRequest};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;

/// Creates a current-thread tokio runtime.
pub fn runtime() -> Result<Runtime, Failure> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::io("failed to start the runtime", &error))
}

/// Installs the signal handlers. They run on their own thread, so they also work while the command
/// is blocked.
pub fn stop_on_signal() -> Result<StopRequest, Failure> {
    let io_error = |error: io::Error| Failure::io("failed to install signal handlers", &error);
    let runtime = runtime()?;
    let install = |kind| {
        let _context = runtime.enter();
        signal(kind).map_err(io_error)
    };
    let mut interrupt = install(SignalKind::interrupt())?;
    let mut terminate = install(SignalKind::terminate())?;
    // Under `nohup`, the process must outlive its terminal.
    let mut hangup = (!is_hangup_ignored())
        .then(|| install(SignalKind::hangup()))
        .transpose()?;
    let stop = StopRequest::default();
    let sender = stop.clone();
    let listen = async move {
        let mut count = 0;
        while count < 2 {
            count += tokio::select! {
                _ = interrupt.recv() => 1,
                _ = terminate.recv() => 1,
                // A closing terminal can send SIGHUP repeatedly and together with other signals.
                Some(()) = async { hangup.as_mut()?.recv().await } => 0,
            };
            sender.request();
        }
        process::exit(CODE_INTERRUPTED.into());
    };
    let thread = thread::Builder::new().name("signals".into());
    thread
        .spawn(move || runtime.block_on(listen))
        .map_err(io_error)?;
    Ok(stop)
}

/// Whether the process inherited an ignored SIGHUP, which is bit 0 of the `SigIgn` mask.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.map(|mask| u64::from_str_radix(mask.trim(), 16));
    matches!(ignored, Some(Ok(mask)) if mask & 1 != 0)
}
