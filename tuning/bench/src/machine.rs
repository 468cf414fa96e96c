//! The machine description and timestamp that are recorded with measurements.

use std::fs;

use corelog_tuning::calibration::Machine;

/// Describes the local machine from `/proc`. Unavailable fields are empty or zero.
pub fn current_machine() -> Machine {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = read_proc_field("/proc/meminfo", "MemTotal").unwrap_or_default();
    let memory_kib: Option<u64> = memory.split(' ').next().and_then(|kib| kib.parse().ok());
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Machine {
        cpus: u32::try_from(cpus).unwrap_or(u32::MAX),
        cpu_model: read_proc_field("/proc/cpuinfo", "model name").unwrap_or_default(),
        memory_bytes: memory_kib.unwrap_or(0) << 10,
        kernel: kernel.trim().to_owned(),
    }
}

/// The current UTC time in RFC 3339 format, such as `2026-12-19T08:30:00Z`.
pub fn utc_now() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}

/// Returns the value of the first `name: value` line in a file.
fn read_proc_field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then(|| value.trim().to_owned())
    })
}
