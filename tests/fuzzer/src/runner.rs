//! The fuzzing loop: mutate an input, execute it, check it, and keep it if it adds coverage.

use std::cell::Cell;
use std::collections::HashSet;
use std::fs;
use std::io::{self, Write};
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use corelog_harness::power_cut::rng::SplitMix64;

use super::allocation::{self, Usage};
use super::{Target, mutation, take_coverage};

/// Maximum corpus size per target and thread.
const CORPUS_MAX: usize = 2_000;
/// An execution that takes longer is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);
/// Fuzzing of a target stops after this many failures.
const FAILURES_MAX: u64 = 5;
const THREADS_MAX: usize = 2;

/// Configuration of a fuzzing run.
#[derive(Clone, Debug)]
pub struct FuzzConfig {
    /// The targets, in order. Each gets an equal share of the time.
    pub targets: Vec<Target>,
    /// Total run time.
    pub duration: Duration,
    /// Runs with the same seed generate the same sequence of inputs.
    pub seed: u64,
    /// Number of threads, at most 2.
    pub threads: usize,
    /// Directory for failing inputs.
    pub failures_directory: PathBuf,
}

/// The input being executed, shared with the panic hook and the hang detector.
struct Execution {
    target: &'static str,
    input: Vec<u8>,
    started_at: Instant,
}

static EXECUTIONS: [Mutex<Option<Execution>>; THREADS_MAX] = [Mutex::new(None), Mutex::new(None)];
static FAILURES_DIRECTORY: Mutex<Option<PathBuf>> = Mutex::new(None);
static FAILURES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static THREAD: Cell<usize> = const { Cell::new(0) };
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Runs the fuzzer and returns the number of failures.
///
/// # Errors
/// Fails if the directory for failing inputs cannot be created.
pub fn fuzz(config: &FuzzConfig) -> io::Result<u64> {
    fs::create_dir_all(&config.failures_directory)?;
    *lock(&FAILURES_DIRECTORY) = Some(config.failures_directory.clone());
    install_panic_hook();
    let time_per_target = config.duration / u32::try_from(config.targets.len().max(1)).unwrap_or(1);
    for target in &config.targets {
        let before = FAILURES.load(Ordering::Relaxed);
        let deadline = Instant::now() + time_per_target;
        let executions = run_threads(target, config, deadline);
        let failures = FAILURES.load(Ordering::Relaxed) - before;
        println!(
            "{:24} {executions:>9} executions, {failures} failures",
            target.name
        );
    }
    Ok(FAILURES.load(Ordering::Relaxed))
}

/// Executes a saved input with the same checks and returns whether it passed.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn reproduce(target: &Target, file: &Path) -> io::Result<bool> {
    *lock(&FAILURES_DIRECTORY) = None;
    install_panic_hook();
    let input = fs::read(file)?;
    execute(target, &input);
    Ok(FAILURES.load(Ordering::Relaxed) == 0)
}

/// Writes each target's samples to a subdirectory named after the target.
///
/// # Errors
/// Fails if a sample cannot be written.
pub fn write_corpus(targets: &[Target], directory: &Path) -> io::Result<()> {
    for target in targets {
        let directory = directory.join(target.name);
        fs::create_dir_all(&directory)?;
        for (number, sample) in (target.samples)().iter().enumerate() {
            fs::write(directory.join(format!("sample-{number}")), sample)?;
        }
    }
    Ok(())
}

fn run_threads(target: &Target, config: &FuzzConfig, deadline: Instant) -> u64 {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..config.threads.clamp(1, THREADS_MAX))
            .map(|thread| {
                let seed = config.seed.wrapping_mul(31).wrapping_add(thread as u64);
                scope.spawn(move || {
                    THREAD.set(thread);
                    run_thread(target, seed, deadline)
                })
            })
            .collect();
        while threads.iter().any(|thread| !thread.is_finished()) {
            exit_if_hanging();
            std::thread::sleep(Duration::from_millis(20));
        }
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or(0))
            .sum()
    })
}

fn run_thread(target: &Target, seed: u64, deadline: Instant) -> u64 {
    let mut rng = SplitMix64::new(seed);
    let mut corpus = (target.samples)();
    let mut coverage = HashSet::new();
    for sample in &corpus {
        coverage.insert(execute(target, sample));
    }
    let failures_before = FAILURES.load(Ordering::Relaxed);
    let mut executions = corpus.len() as u64;
    while Instant::now() < deadline
        && FAILURES.load(Ordering::Relaxed) - failures_before < FAILURES_MAX
    {
        let mut input = mutation::mutate(&corpus, target.dictionary, &mut rng);
        if let Some(repair) = target.repair
            && rng.below(4) != 0
        {
            repair(&mut input);
        }
        let is_new = coverage.insert(execute(target, &input));
        executions += 1;
        if is_new && corpus.len() < CORPUS_MAX {
            corpus.push(input);
        }
    }
    executions
}

/// Executes one input, reports any failure, and returns the coverage hash.
fn execute(target: &Target, input: &[u8]) -> u64 {
    let slot = &EXECUTIONS[THREAD.get()];
    *lock(slot) = Some(Execution {
        target: target.name,
        input: input.to_vec(),
        started_at: Instant::now(),
    });
    take_coverage();
    let allocation_bytes_max = target.memory_limits.allocation_bytes_for(input.len());
    let measured = panic::catch_unwind(AssertUnwindSafe(|| {
        allocation::measure(allocation_bytes_max, || (target.run)(input))
    }));
    match measured {
        Ok(usage) => check_memory(target, allocation_bytes_max, &usage),
        // The panic hook has already reported the failure.
        Err(_) => drop(allocation::stop()),
    }
    *lock(slot) = None;
    take_coverage()
}

fn check_memory(target: &Target, allocation_bytes_max: usize, usage: &Usage) {
    if usage.largest_bytes > allocation_bytes_max {
        fail(&format!(
            "allocation of {} bytes exceeds the limit of {allocation_bytes_max} for this input, at\n{}",
            usage.largest_bytes,
            usage.backtrace.as_deref().unwrap_or("an unknown location")
        ));
    }
    if usage.peak_bytes > target.memory_limits.peak_bytes_max {
        fail(&format!(
            "peak memory of {} bytes exceeds the limit of {}",
            usage.peak_bytes, target.memory_limits.peak_bytes_max
        ));
    }
}

/// Saves this thread's current input and prints the command that reproduces the failure.
fn fail(reason: &str) {
    report(THREAD.get(), reason);
}

/// Like [`fail`], but also exits the process.
pub(super) fn fail_and_exit(reason: &str) -> ! {
    fail(reason);
    std::process::exit(1)
}

fn report(thread: usize, reason: &str) {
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

/// Reports panics from a hook, because the release profile aborts instead of unwinding.
fn install_panic_hook() {
    panic::set_hook(Box::new(|info| {
        let usage = allocation::stop();
        let backtrace = std::backtrace::Backtrace::force_capture();
        fail(&format!("{info}\n{backtrace}"));
        drop(usage);
        if cfg!(panic = "abort") {
            std::process::exit(1);
        }
    }));
}

fn exit_if_hanging() {
    for (thread, execution) in EXECUTIONS.iter().enumerate() {
        let is_hanging = lock(execution)
            .as_ref()
            .is_some_and(|execution| execution.started_at.elapsed() > HANG_TIMEOUT);
        if is_hanging {
            report(thread, "execution timed out");
            std::process::exit(1);
        }
    }
}
