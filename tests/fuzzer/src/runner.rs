//! The fuzzing loop: mutate an input, execute it, check it, and keep it if it adds coverage.

use std::collections::HashSet;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{fs, io};

use corelog_harness::power_cut::rng::SplitMix64;

use super::allocation::{self, Usage};
use super::failure::{
    EXECUTIONS, Execution, FAILURES, FAILURES_DIRECTORY, THREAD, THREADS_MAX, fail, lock, report,
};
use super::{Target, mutation, take_coverage};

/// Maximum corpus size per target and thread.
const CORPUS_MAX: usize = 2_000;
/// An execution that takes longer is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);
/// Fuzzing of a target stops after this many failures.
const FAILURES_MAX: u64 = 5;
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
