//! Standard error. A command writes to it directly. A broker writes through a queue, because the reader may hang.
//!
//! Invariants, after [`start_queue`]:
//! 1. [`Stderr`] never blocks, and no function waits for longer than twice [`WAIT_MAX`].
//! 2. Every line that enters the queue is written whole or counted in [`dropped_lines`].

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::escape::escape_message;
use crate::failure::Failure;

const QUEUED_LINES_MAX: usize = 8_192;
/// The time after which the reader of a stream counts as hung.
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The guard is never dropped, because its destructor prints to standard output if the queue is full.
static QUEUE: OnceLock<(NonBlocking, WorkerGuard)> = OnceLock::new();
static SUBMITTED_LINES: AtomicU64 = AtomicU64::new(0);
static WRITTEN_LINES: AtomicU64 = AtomicU64::new(0);
static FAILED_LINES: AtomicU64 = AtomicU64::new(0);

/// Sends all later output for standard error, including panic messages, through a bounded queue.
///
/// # Errors
/// If the process has no free file descriptor.
pub fn start_queue() -> Result<(), Failure> {
    let descriptor = io::stderr().as_fd().try_clone_to_owned();
    let descriptor =
        descriptor.map_err(|error| Failure::io("failed to open standard error", &error))?;
    QUEUE.get_or_init(|| {
        NonBlockingBuilder::default()
            .buffered_lines_limit(QUEUED_LINES_MAX)
            .lossy(true)
            .thread_name("log-writer")
            .finish(Sink(descriptor.into()))
    });
    panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// The number of lines that were lost because the queue was full or a write failed.
pub fn dropped_lines() -> u64 {
    let rejected = QUEUE
        .get()
        .map_or(0, |(queue, _)| queue.error_counter().dropped_lines());
    rejected as u64 + FAILED_LINES.load(Ordering::Relaxed)
}

/// Waits for up to two seconds until the queue is empty. Call it before the process exits.
pub fn drain() {
    wait_until(|| {
        WRITTEN_LINES.load(Ordering::Relaxed) + dropped_lines()
            >= SUBMITTED_LINES.load(Ordering::Relaxed)
    });
}

/// Waits for up to [`WAIT_MAX`], and returns whether `is_done` holds.
fn wait_until(is_done: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + WAIT_MAX;
    while !is_done() && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
    is_done()
}

/// Writes the reason for an exit after the queued lines. It bypasses the queue, which may be full.
pub fn write_last(line: String) {
    // Standard error may be closed.
    let write = move || drop(io::stderr().write_all(line.as_bytes()));
    if QUEUE.get().is_none() {
        return write();
    }
    drain();
    unless_blocked(write);
}

/// Runs `write` on another thread, and waits for up to two seconds. Returns `None` if it is still blocked then, or if
/// the thread cannot be started.
pub fn unless_blocked<T: Send + 'static>(write: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let writer = thread::Builder::new().spawn(write).ok()?;
    if !wait_until(|| writer.is_finished()) {
        return None;
    }
    writer.join().ok()
}

/// An abort may follow a panic, so the message cannot wait in the queue.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let mut text = format!("thread '{name}' {panic}");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("\n{backtrace}");
    }
    write_last(escape_message(&text) + "\n");
}

/// Writes to the queue if it was started, and otherwise to standard error. Each write must be a whole line.
#[derive(Clone, Copy, Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some((queue, _)) = QUEUE.get() else {
            return io::stderr().write(line);
        };
        SUBMITTED_LINES.fetch_add(1, Ordering::Relaxed);
        queue.clone().write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The end of the queue. It has its own descriptor, so that a blocked write does not hold the lock of [`io::stderr`].
struct Sink(File);

impl Write for Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let counter = match self.0.write_all(line) {
            Ok(()) => &WRITTEN_LINES,
            // The reader has exited, or the disk is full.
            Err(_) => &FAILED_LINES,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::{Command, Stdio};

    use super::*;

    /// Makes the test act as the broker. Its value is the number of lines to log before the panic.
    const LINES_VARIABLE: &str = "CORELOG_TEST_LINES_BEFORE_PANIC";

    #[test]
    fn panic_is_printed_after_the_queue_and_does_not_wait_for_a_blocked_reader() {
        if let Ok(lines) = env::var(LINES_VARIABLE) {
            start_queue().unwrap();
            for _ in 0..lines.parse().unwrap() {
                Stderr.write_all(&[b'\n'; 1_000]).unwrap();
            }
            panic!("the reason");
        }
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", thread::current().name().unwrap()]);
        command.stdout(Stdio::null()).stderr(Stdio::piped());

        let output = command.env(LINES_VARIABLE, "10").output().unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!(printed.find("thread '"), Some(10_000));
        assert!(printed.contains("the reason"), "{printed}");

        // Nothing reads the pipe.
        let mut child = command.env(LINES_VARIABLE, "20000").spawn().unwrap();
        assert!(!child.wait().unwrap().success());
    }
}
