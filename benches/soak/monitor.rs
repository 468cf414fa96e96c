//! Samples scheduler and disk delays and attributes each stall to the machine or the reactor.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corelog_runtime::clock;

/// Stall threshold in microseconds.
pub const STALL_US: u64 = 50_000;

/// An event that was handled more than [`STALL_US`] late.
#[derive(Clone, Copy)]
pub struct LateEvent {
    pub due_us: u64,
    pub served_us: u64,
    pub kind: &'static str,
}

/// The measurements of one core.
pub struct CoreResults {
    pub late_events: Vec<LateEvent>,
    pub latencies: Vec<(&'static str, Vec<u64>)>,
    pub bytes: [u64; 2],
}

/// A sample that the monitor thread takes every millisecond: the time, its own wake-up delay, and
/// the cumulative run queue time and state of the core's thread.
pub struct Sample {
    at_us: u64,
    late_us: u64,
    queued_us: u64,
    /// The kernel wait channel of the core's thread, if it was blocked.
    blocked: Option<String>,
}

/// The `/proc` directory of the current thread.
pub fn thread_path() -> io::Result<PathBuf> {
    Ok(Path::new("/proc").join(fs::read_link("/proc/thread-self")?))
}

/// Total microseconds that the thread has waited in the run queue.
fn queued_us(thread: &Path) -> u64 {
    let stat = fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
    let nanos = stat
        .split_whitespace()
        .nth(1)
        .and_then(|field| field.parse::<u64>().ok());
    nanos.unwrap_or_default() / 1_000
}

/// The thread's wait channel if it is in uninterruptible sleep, for example for disk I/O.
fn blocked_in(thread: &Path) -> Option<String> {
    let stat = fs::read_to_string(thread.join("stat")).unwrap_or_default();
    let blocked = stat
        .rsplit_once(')')
        .is_some_and(|(_, fields)| fields.trim_start().starts_with('D'));
    blocked.then(|| fs::read_to_string(thread.join("wchan")).unwrap_or_default())
}

/// A block aligned for direct I/O.
#[repr(align(4096))]
struct Block([u8; 4096]);

/// Measures disk latency independently of the reactor by writing one block durably every 20 ms with
/// blocking system calls. Returns the start and end of each write in microseconds.
pub fn probe_disk(path: &Path, stop: &AtomicBool) -> io::Result<Vec<(u64, u64)>> {
    let mut options = fs::OpenOptions::new();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(libc::O_DIRECT | libc::O_DSYNC);
    let file = options.open(path)?;
    let block = Box::new(Block([7; 4096]));
    let mut probes = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let started_at = clock::monotonic().0;
        file.write_all_at(&block.0, 0)?;
        probes.push((started_at, clock::monotonic().0));
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(probes)
}

#[allow(unsafe_code)]
fn pin_to_cpu(cpu: usize) {
    // SAFETY: an all-zero `cpu_set_t` is a valid empty set, and it outlives both calls.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu, &mut set);
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set);
    }
}

pub fn sample_thread(cpu: Option<usize>, thread: &Path, stop: &AtomicBool) -> Vec<Sample> {
    if let Some(cpu) = cpu {
        pin_to_cpu(cpu);
    }
    let mut samples = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let before = clock::monotonic().0;
        std::thread::sleep(Duration::from_millis(1));
        let at_us = clock::monotonic().0;
        let late_us = at_us.saturating_sub(before + 1_000);
        let queued_us = queued_us(thread);
        samples.push(Sample {
            at_us,
            late_us,
            queued_us,
            blocked: blocked_in(thread),
        });
    }
    samples
}

/// Prints a core's results. Returns the number of stalls attributed to its reactor.
pub fn report(
    index: usize,
    seconds: u64,
    results: &CoreResults,
    core_samples: &[Vec<Sample>],
    probes: &[(u64, u64)],
) -> usize {
    let per_second = |bytes: u64| bytes as f64 / 1e6 / seconds.max(1) as f64;
    println!(
        "core {index}: {:.0} MB/s written durably, {:.0} MB/s received",
        per_second(results.bytes[0]),
        per_second(results.bytes[1])
    );
    for (name, values) in &results.latencies {
        let mut values = values.clone();
        values.sort_unstable();
        let percentile = |quantile: f64| {
            values.get(
                ((values.len() as f64 * quantile) as usize).min(values.len().saturating_sub(1)),
            )
        };
        let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0]
            .map(|quantile| percentile(quantile).copied().unwrap_or_default());
        println!(
            "  {name:<38} {:>9} samples, p50 {p50} us, p99 {p99}, p99.9 {p999}, max {max}",
            values.len()
        );
    }
    let local = core_samples
        .get(index)
        .map(Vec::as_slice)
        .unwrap_or_default();
    let longest_us = local
        .iter()
        .map(|sample| sample.late_us)
        .max()
        .unwrap_or_default();
    println!("  monitor thread on the same CPU: maximum wake-up delay {longest_us} us");
    let mut unexplained = 0;
    for stall in stalls(&results.late_events) {
        let duration_us = stall.worst.served_us - stall.worst.due_us;
        // Either core can delay a message.
        let delays: Vec<SystemDelay> = core_samples
            .iter()
            .map(|samples| system_delay(samples, &stall.worst))
            .collect();
        let local = delays.get(index).cloned().unwrap_or_default();
        let (queued_us, blocked_us) = match stall.worst.kind {
            "a timer" => (local.queued_us, local.blocked_us),
            _ => (
                delays.iter().map(|delay| delay.queued_us).sum(),
                delays
                    .iter()
                    .map(|delay| delay.blocked_us)
                    .max()
                    .unwrap_or_default(),
            ),
        };
        let overlaps =
            |probe: &&(u64, u64)| probe.0 < stall.worst.served_us && probe.1 > stall.worst.due_us;
        let disk_us = probes
            .iter()
            .filter(overlaps)
            .map(|probe| probe.1 - probe.0)
            .max()
            .unwrap_or_default();
        // The reactor is responsible for the delay that remains after subtracting system delays.
        // Time blocked in the kernel is subtracted only up to the latency that the disk probe
        // observed.
        let cpu_delay_us = local.monitor_delay_us.max(queued_us);
        let is_external =
            duration_us.saturating_sub(cpu_delay_us + blocked_us.min(disk_us)) < STALL_US;
        unexplained += usize::from(!is_external);
        println!(
            "  stall: {} ({} total) {} ms late at {:.3} s; monitor thread {} ms late, threads queued {} ms, blocked {} ms{}, disk probe {} ms: caused by {}",
            stall.worst.kind,
            stall.count,
            duration_us / 1_000,
            stall.worst.due_us as f64 / 1e6,
            local.monitor_delay_us / 1_000,
            queued_us / 1_000,
            blocked_us / 1_000,
            local
                .blocked_in
                .map(|wait_channel| format!(" in {wait_channel}"))
                .unwrap_or_default(),
            disk_us / 1_000,
            if is_external {
                "the machine"
            } else {
                "THE REACTOR"
            }
        );
    }
    unexplained
}

/// Overlapping late events of the same kind.
struct Stall {
    worst: LateEvent,
    count: usize,
}

fn stalls(late: &[LateEvent]) -> Vec<Stall> {
    let mut stalls: Vec<Stall> = Vec::new();
    for &late in late {
        match stalls.last_mut() {
            Some(last) if last.worst.kind == late.kind && late.due_us < last.worst.served_us => {
                last.count += 1;
                if late.served_us - late.due_us > last.worst.served_us - last.worst.due_us {
                    last.worst = late;
                }
            }
            _ => stalls.push(Stall {
                worst: late,
                count: 1,
            }),
        }
    }
    stalls
}

/// Delays that the system imposed on a core's thread and its monitor thread during a stall.
#[derive(Clone, Default)]
struct SystemDelay {
    monitor_delay_us: u64,
    queued_us: u64,
    blocked_us: u64,
    blocked_in: Option<String>,
}

fn system_delay(samples: &[Sample], late: &LateEvent) -> SystemDelay {
    let during =
        |sample: &&Sample| sample.at_us >= late.due_us && sample.at_us <= late.served_us + 5_000;
    let monitor_delay_us = samples
        .iter()
        .filter(during)
        .map(|sample| sample.late_us)
        .max()
        .unwrap_or_default();
    let before = samples
        .iter()
        .rev()
        .find(|sample| sample.at_us <= late.due_us);
    let after = samples.iter().find(|sample| sample.at_us >= late.served_us);
    let queued_us = match (before, after) {
        (Some(before), Some(after)) => after.queued_us.saturating_sub(before.queued_us),
        _ => 0,
    };
    let blocked: Vec<&Sample> = samples
        .iter()
        .filter(during)
        .filter(|sample| sample.blocked.is_some())
        .collect();
    let blocked_us = match (blocked.first(), blocked.last()) {
        (Some(first), Some(last)) => last.at_us - first.at_us + 1_000,
        _ => 0,
    };
    SystemDelay {
        monitor_delay_us,
        queued_us,
        blocked_us,
        blocked_in: blocked.first().and_then(|sample| sample.blocked.clone()),
    }
}
