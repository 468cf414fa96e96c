//! Measures the native producer's CPU time and allocations per record, with 1,000-byte records in
//! 64 kB batches.
//!
//! `cargo run --release -p corelog-client --all-features --example producer_cost -- 5000000`
//! (records)
//!
//! "core" only converts records to requests and responses to outcomes. "producer" also runs on
//! tokio and reports each record's outcome. Its result includes the kernel time for a loopback
//! connection to a stub broker, which runs on other threads and discards the data.
#![allow(clippy::unwrap_used, clippy::panic)]

#[path = "../client/tests/steady/mod.rs"]
mod steady;

use std::time::Duration;

use allocation_counter::measure;
use rustix::time::{ClockId, clock_gettime};

/// Runs per case. The median is reported.
const RUNS: usize = 5;

fn main() {
    let argument = std::env::args().nth(1);
    let records = argument.map_or(1_000_000, |records| {
        let records = records.parse();
        records.expect("the argument must be a record count")
    });
    println!(
        "{records} records of {} bytes, median of {RUNS} runs",
        steady::RECORD_BYTES
    );
    let mut core = steady::Core::new();
    report("core", records, || core.publish(records));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let producer = runtime.block_on(steady::start());
    report("producer", records, || {
        runtime.block_on(steady::publish(&producer, records));
    });
}

fn report(name: &str, records: u64, mut publish: impl FnMut()) {
    publish();
    let mut runs: Vec<(f64, f64)> = (0..RUNS)
        .map(|_| {
            let cpu_before = cpu_time();
            let allocation_info = measure(&mut publish);
            let ns = (cpu_time() - cpu_before).as_nanos() as f64;
            let record_count = records as f64;
            (
                ns / record_count,
                allocation_info.count_total as f64 / record_count,
            )
        })
        .collect();
    runs.sort_by(|left, right| left.0.total_cmp(&right.0));
    let (ns, allocations) = runs[RUNS / 2];
    println!("{name}: {ns:.0} ns of CPU time and {allocations:.3} allocations per record");
}

/// CPU time consumed by the current thread.
fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(used.tv_sec as u64, used.tv_nsec as u32)
}
