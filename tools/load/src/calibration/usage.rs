//! Samples kernel counters for disk utilization and background CPU load during a run.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use corelog_cluster::device_of;
use corelog_tuning::calibration::Utilization;

use crate::processes::CpuTicks;

/// Samples CPU and disk counters.
#[derive(Debug)]
pub struct UsageSampler {
    /// Ids of the measured processes, including this one.
    processes: Vec<u32>,
    /// The disk's sysfs `stat` file, if it has one.
    disk: Option<PathBuf>,
}

/// A snapshot of the counters.
#[derive(Clone, Copy, Debug)]
pub struct UsageSample {
    sampled_at: Instant,
    /// Total ticks of all CPUs.
    total_ticks: u64,
    /// Ticks in user mode, plus ticks stolen by the hypervisor.
    user_and_steal_ticks: u64,
    /// User-mode ticks of the measured processes.
    measured_ticks: u64,
    /// Milliseconds during which the disk had I/O in flight.
    disk_busy_ms: u64,
}

impl UsageSampler {
    /// Creates a sampler for `processes`, this process, and the disk that holds `directory`.
    pub fn new(mut processes: Vec<u32>, directory: &Path) -> Self {
        processes.push(std::process::id());
        let counters = device_of(directory)
            .map(|device| PathBuf::from(format!("/sys/dev/block/{device}/stat")));
        Self {
            processes,
            disk: counters.filter(|path| path.exists()),
        }
    }

    /// Reads the counters. Unavailable counters are zero.
    pub fn sample(&self) -> UsageSample {
        let processors = fs::read_to_string("/proc/stat").unwrap_or_default();
        let ticks = processor_ticks(&processors);
        let process_ticks = |pid: &u32| {
            let process = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            user_ticks(&process).unwrap_or(0)
        };
        let disk = self
            .disk
            .as_ref()
            .and_then(|path| fs::read_to_string(path).ok());
        UsageSample {
            sampled_at: Instant::now(),
            total_ticks: ticks.iter().take(8).sum(),
            user_and_steal_ticks: [0, 1, 7].iter().filter_map(|index| ticks.get(*index)).sum(),
            measured_ticks: self.processes.iter().map(process_ticks).sum(),
            disk_busy_ms: disk.and_then(|text| parse_field(&text, 9)).unwrap_or(0),
        }
    }
}

impl UsageSample {
    /// Returns the disk utilization and the CPU share of other processes since `earlier`, each from
    /// 0 to 1.
    pub fn since(&self, earlier: &Self) -> Utilization {
        let elapsed_ms = self
            .sampled_at
            .duration_since(earlier.sampled_at)
            .as_secs_f64()
            * 1e3;
        let delta = |now: u64, then: u64| now.saturating_sub(then) as f64;
        let others = delta(self.user_and_steal_ticks, earlier.user_and_steal_ticks)
            - delta(self.measured_ticks, earlier.measured_ticks);
        Utilization {
            disk: (delta(self.disk_busy_ms, earlier.disk_busy_ms) / elapsed_ms.max(1.0)).min(1.0),
            others: (others / delta(self.total_ticks, earlier.total_ticks).max(1.0))
                .clamp(0.0, 1.0),
            ..Utilization::default()
        }
    }
}

/// Parses the aggregate line of `/proc/stat`: user, nice, system, idle, iowait, irq, softirq and
/// steal.
fn processor_ticks(stat: &str) -> Vec<u64> {
    let total_line = stat.lines().next().unwrap_or_default();
    total_line
        .split_whitespace()
        .skip(1)
        .map_while(|ticks| ticks.parse().ok())
        .collect()
}

fn user_ticks(stat: &str) -> Option<u64> {
    CpuTicks::parse(stat).map(|ticks| ticks.user)
}

fn parse_field(text: &str, field: usize) -> Option<u64> {
    text.split_whitespace().nth(field)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_stat_counters() {
        let stat = "cpu  10 1 20 300 4 5 6 7 8 0\ncpu0 1 2 3 4 5 6 7 8 9 0\n";
        assert_eq!(processor_ticks(stat), [10, 1, 20, 300, 4, 5, 6, 7, 8, 0]);
        let process = "7 (a (b) c) S 1 2 3 4 5 6 7 8 9 10 30 12 13 14";
        assert_eq!(user_ticks(process), Some(30));
    }

    #[test]
    fn own_cpu_time_is_attributed_to_measured_processes() {
        let usage = UsageSampler::new(Vec::new(), Path::new("."));
        let before = usage.sample();
        let mut after = before;
        // Spin until the counter advances, which can take long on a busy machine.
        while after.measured_ticks < before.measured_ticks + 10
            && before.sampled_at.elapsed().as_secs() < 60
        {
            (0..1_000_000_u64).for_each(|iteration| {
                std::hint::black_box(iteration);
            });
            after = usage.sample();
        }
        assert!(after.measured_ticks >= before.measured_ticks + 10);
        assert!((0.0..=1.0).contains(&after.since(&before).others));
    }
}
