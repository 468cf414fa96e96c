//! Reports a failure with the input that caused it.

use std::cell::Cell;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

pub(super) const THREADS_MAX: usize = 2;

/// The input being executed, shared with the panic hook and the hang detector.
pub(super) struct Execution {
    pub(super) target: &'static str,
    pub(super) input: Vec<u8>,
    pub(super) started_at: Instant,
}

pub(super) static EXECUTIONS: [Mutex<Option<Execution>>; THREADS_MAX] =
    [Mutex::new(None), Mutex::new(None)];
pub(super) static FAILURES_DIRECTORY: Mutex<Option<PathBuf>> = Mutex::new(None);
pub(super) static FAILURES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    pub(super) static THREAD: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Saves this thread's current input and prints the command that reproduces the failure.
pub(super) fn fail(reason: &str) {
    report(THREAD.get(), reason);
}

/// Like [`fail`], but also exits the process.
pub(super) fn fail_and_exit(reason: &str) -> ! {
    fail(reason);
    std::process::exit(1)
}

pub(super) fn report(thread: usize, reason: &str) {
    FAILURES.fetch_add(1, Ordering::Relaxed);
    let slot = EXECUTIONS.get(thread).map(lock);
    let Some(execution) = slot.as_deref().and_then(Option::as_ref) else {
        return eprintln!("FAILURE outside of an execution: {reason}");
    };
    let mut out = io::stderr().lock();
    let _ = writeln!(out, "FAILURE in {}: {reason}", execution.target);
    let Some(failures_directory) = lock(&FAILURES_DIRECTORY).clone() else {
        return;
    };
    let name = format!(
        "{}-{:08x}",
        execution.target,
        crc32c::crc32c(&execution.input)
    );
    let file = failures_directory.join(name);
    let _ = match fs::write(&file, &execution.input) {
        Ok(()) => writeln!(
            out,
            "reproduce: fuzz --target {} --reproduce {}",
            execution.target,
            file.display()
        ),
        Err(error) => writeln!(out, "failed to save the input: {error}"),
    };
}
