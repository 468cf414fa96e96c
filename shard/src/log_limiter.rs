//! Rate limiting for log lines at level INFO and above, from any crate.
//!
//! Invariants:
//! 1. Limits are tracked per thread and log statement, so checking a line takes no lock. A thread shares only its
//!    counters of suppressed lines, each of which it sends to the reporter thread once.
//! 2. Every suppressed line is counted. A line is let through if its counter cannot be registered.
//! 3. A thread keeps at most [`INFO_LINES_MAX`] hashes per log statement.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_engine::time::Monotonic;
use corelog_runtime::channel::{Receiver, Sender, bounded};
use corelog_runtime::clock;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Level};

/// The limits apply to windows of this length, and suppressed lines are reported at this interval.
const WINDOW_MS: u64 = 10_000;
/// More than one, so that a state that changes and changes back is still logged.
const IDENTICAL_LINES_MAX: usize = 3;
/// Lines per window from one WARN or ERROR statement.
const WARNING_LINES_MAX: usize = 20;
/// Lines per window from one INFO statement. A failover logs one per partition.
const INFO_LINES_MAX: usize = 200;
/// New counters that may wait for the reporter.
const REGISTRATIONS_MAX: usize = 4_096;

/// Written by the reporter thread only.
static SUPPRESSED_TOTAL: AtomicU64 = AtomicU64::new(0);
/// Returns the number of lines that the log's writer has lost. Unset without a limiter.
static DROPPED_TOTAL: OnceLock<fn() -> u64> = OnceLock::new();

thread_local! {
    static STATEMENTS: RefCell<HashMap<Identifier, Statement>> = RefCell::default();
}

/// The number of suppressed lines reported so far.
pub fn suppressed_total() -> u64 {
    SUPPRESSED_TOTAL.load(Ordering::Relaxed)
}

/// The number of lines that passed the limit, but could not be written.
pub fn dropped_total() -> u64 {
    DROPPED_TOTAL.get().map_or(0, |total| total())
}

#[derive(Debug)]
struct Suppressed {
    /// The message of the first line that was suppressed.
    example: String,
    count: AtomicU64,
}

#[derive(Default)]
struct Statement {
    window_end: Monotonic,
    /// Hashes of the lines logged in the current window.
    logged: Vec<u64>,
    suppressed: Option<Arc<Suppressed>>,
}

impl Statement {
    fn admit(&mut self, hash: u64, lines_max: usize, now: Monotonic) -> bool {
        if now >= self.window_end {
            self.window_end = now.plus_ms(WINDOW_MS);
            self.logged.clear();
        }
        let identical = self.logged.iter().filter(|logged| **logged == hash);
        let is_admitted = self.logged.len() < lines_max && identical.count() < IDENTICAL_LINES_MAX;
        if is_admitted {
            self.logged.push(hash);
        }
        is_admitted
    }
}

/// Decides which log events are written. A process has one.
#[derive(Debug)]
pub struct LogLimiter {
    registrations: Sender<Arc<Suppressed>>,
}

impl LogLimiter {
    /// Creates the limiter and starts the thread that reports suppressed lines. `dropped` is the source of
    /// [`dropped_total`].
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(dropped: fn() -> u64) -> io::Result<(Self, SuppressionReporter)> {
        DROPPED_TOTAL.get_or_init(|| dropped);
        let (registrations, registered) = bounded(REGISTRATIONS_MAX);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().name(String::from("log-limiter"));
        let thread = Some(thread.spawn(move || report(&registered, &stopped))?);
        Ok((Self { registrations }, SuppressionReporter { stop, thread }))
    }

    /// Returns whether to write `event`, and counts it otherwise.
    pub fn admit(&self, event: &Event<'_>) -> bool {
        let metadata = event.metadata();
        let lines_max = match *metadata.level() {
            _ if metadata.target() == module_path!() => return true,
            Level::ERROR | Level::WARN => WARNING_LINES_MAX,
            Level::INFO => INFO_LINES_MAX,
            _ => return true,
        };
        let mut message = String::new();
        let mut fields = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                _ => write!(fields, " {value:?}"),
            };
        });
        let mut hasher = DefaultHasher::new();
        hasher.write(message.as_bytes());
        hasher.write(fields.as_bytes());
        let admitted = STATEMENTS.try_with(|statements| {
            let mut statements = statements.borrow_mut();
            let statement = statements.entry(metadata.callsite()).or_default();
            statement.admit(hasher.finish(), lines_max, clock::monotonic())
                || !self.count(statement, message)
        });
        // The table is already destroyed while a thread exits.
        admitted.unwrap_or(true)
    }

    /// Returns whether the line was counted.
    fn count(&self, statement: &mut Statement, example: String) -> bool {
        if let Some(suppressed) = &statement.suppressed {
            suppressed.count.fetch_add(1, Ordering::Relaxed);
            return true;
        }
        let suppressed = Arc::new(Suppressed {
            example,
            count: AtomicU64::new(1),
        });
        let is_registered = self.registrations.try_send(Arc::clone(&suppressed)).is_ok();
        statement.suppressed = is_registered.then_some(suppressed);
        is_registered
    }
}

/// Logs the counts of suppressed lines periodically, and a last time when it is dropped.
#[derive(Debug)]
pub struct SuppressionReporter {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for SuppressionReporter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

fn report(registered: &Receiver<Arc<Suppressed>>, stop: &AtomicBool) {
    let mut counters = Vec::new();
    let mut is_last = false;
    while !is_last {
        thread::park_timeout(Duration::from_millis(WINDOW_MS));
        is_last = stop.load(Ordering::Acquire);
        while let Ok(Some(counter)) = registered.try_recv() {
            counters.push(counter);
        }
        counters.retain_mut(|counter| {
            let is_thread_running = Arc::get_mut(counter).is_none();
            let count = counter.count.swap(0, Ordering::Relaxed);
            if count > 0 {
                tracing::warn!(
                    "suppressed {count} log lines similar to {:?}",
                    counter.example
                );
                SUPPRESSED_TOTAL.fetch_add(count, Ordering::Relaxed);
            }
            is_thread_running
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_do_not_crowd_out_distinct_lines_and_limits_reset_each_window() {
        let mut statement = Statement::default();
        for window in 0..2 {
            let now = Monotonic(0).plus_ms(window * WINDOW_MS);
            let mut admit = |hash| statement.admit(hash, WARNING_LINES_MAX, now);
            assert_eq!((0..1_000).filter(|_| admit(0)).count(), IDENTICAL_LINES_MAX);
            let distinct = (1..1_000).filter(|hash| admit(*hash)).count();
            assert_eq!(distinct, WARNING_LINES_MAX - IDENTICAL_LINES_MAX);
        }
    }

    #[test]
    fn lines_suppressed_by_exited_threads_are_reported_at_shutdown() {
        let (limiter, reporter) = LogLimiter::start(|| 0).unwrap();
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    let mut statement = Statement::default();
                    assert!((0..50).all(|_| limiter.count(&mut statement, String::new())));
                });
            }
        });
        drop(reporter);
        assert_eq!(suppressed_total(), 100);
    }
}
