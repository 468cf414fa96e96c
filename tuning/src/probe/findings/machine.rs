//! Processors, memory, kernel, limits.

use super::{Finding, Grade, finding};
use crate::probe::{Report, Ring};

/// The oldest kernel whose io_uring has what the reactor asks for.
const KERNEL_MIN: (u32, u32) = (5, 11);

/// From this share of stolen time on it is seen in latencies, in percent.
const STOLEN_PERCENT: f64 = 1.0;
/// From this one on it rules them.
const STOLEN_PERCENT_HIGH: f64 = 5.0;

/// Fewer log files or connections than this for each core run out on an ordinary machine.
const DESCRIPTORS_MIN: usize = 1_000;

/// Clocks that are read without asking the kernel or a device.
const QUICK_CLOCKS: [&str; 4] = [
    "tsc",
    "kvm-clock",
    "arch_sys_counter",
    "hyperv_clocksource_tsc_page",
];

pub(super) fn judge(report: &Report, findings: &mut Vec<Finding>) {
    ring(report, findings);
    limits(report, findings);
    clock(report, findings);
    frequency(report, findings);
    shared_processors(report, findings);
    memory(report, findings);
}

fn ring(report: &Report, findings: &mut Vec<Finding>) {
    const FALLBACK: &str =
        "a broker falls back to epoll and a thread pool, which takes more CPU per request";
    const OLDER: &str = "install a kernel of 5.11 or later";
    match &report.io_uring {
        Ring::Refused {
            says,
            is_forbidden,
            disabled,
            has_seccomp,
        } => {
            let remedy = match (disabled, has_seccomp) {
                (Some(1 | 2), _) => "sysctl -w kernel.io_uring_disabled=0",
                (_, Some(true)) => {
                    "a seccomp profile with io_uring_setup, io_uring_enter and io_uring_register; for Docker \
                     `--security-opt seccomp=unconfined` has them"
                }
                _ if *is_forbidden => {
                    "ask who set up this machine: neither a sysctl nor seccomp tells why"
                }
                _ if report.system.kernel_version() >= Some(KERNEL_MIN) => {
                    "a kernel that is built with io_uring (`CONFIG_IO_URING=y`)"
                }
                _ => OLDER,
            };
            findings.push(finding(
                Grade::Slows,
                "io_uring",
                format!("the kernel gives no io_uring: {says}"),
                FALLBACK,
                remedy,
            ));
        }
        Ring::Works { missing, .. } if !missing.is_empty() => findings.push(finding(
            Grade::Slows,
            "io_uring",
            format!("the kernel's io_uring lacks {}", missing.join(", ")),
            FALLBACK,
            OLDER,
        )),
        Ring::Works { .. } => {
            let version = report.system.kernel_version();
            if let Some(version) = version.filter(|version| *version < KERNEL_MIN) {
                findings.push(finding(
                    Grade::Slows,
                    "kernel",
                    format!("the kernel is {}.{}", version.0, version.1),
                    "brokers are tried on 5.11 and later only",
                    OLDER,
                ));
            }
        }
    }
}

fn limits(report: &Report, findings: &mut Vec<Finding>) {
    let limits = &report.limits;
    if let Some(shortfall) = &limits.locked_memory_shortfall {
        let needed_kib = shortfall.needed_bytes.div_ceil(1024);
        findings.push(finding(
            Grade::Slows,
            "limits.locked_memory",
            format!(
                "{} KiB of memory may be locked, and {} cores register {needed_kib} KiB",
                shortfall.limit_bytes / 1024,
                limits.cores
            ),
            "the kernel pins the memory anew for each disk operation",
            format!(
                "`ulimit -l {needed_kib}` in the shell that starts the broker, `LimitMEMLOCK=infinity` in its systemd \
                 unit, or `--ulimit memlock=-1` for a container"
            ),
        ));
    }
    let (files, connections) = (limits.log_files_per_core, limits.connections_per_core);
    if files.min(connections) < DESCRIPTORS_MIN {
        findings.push(finding(
            Grade::Slows,
            "limits.open_files",
            format!("each core may have {files} log files and {connections} connections open"),
            "further connections are refused, and log files are opened anew for each use",
            "`ulimit -n 1048576` in the shell that starts the broker, `LimitNOFILE=1048576` in its systemd unit, or \
             `--ulimit nofile=1048576` for a container",
        ));
    }
}

fn clock(report: &Report, findings: &mut Vec<Finding>) {
    const PATH: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    let Some(clock) = &report.system.clock else {
        return;
    };
    if QUICK_CLOCKS.contains(&clock.as_str()) {
        return;
    }
    let clocks = &report.system.clocks;
    let better = QUICK_CLOCKS
        .iter()
        .find(|quick| clocks.iter().any(|clock| clock == *quick));
    let remedy = better.map_or_else(
        || String::from("`dmesg | grep -i -e tsc -e clocksource` tells why there is no better one"),
        |better| format!("echo {better} > {PATH}"),
    );
    findings.push(finding(
        Grade::Slows,
        "clock",
        format!("the time comes from {clock}"),
        "each look at the clock is a call of the kernel, some of them a microsecond long; a core looks several times \
         for each request",
        remedy,
    ));
}

fn frequency(report: &Report, findings: &mut Vec<Finding>) {
    let processors = &report.processors;
    let Some(governor) = processors
        .governors
        .iter()
        .find(|governor| *governor != "performance")
    else {
        return;
    };
    // These two leave the choice to the processor, by its own preference, whatever the governor is called.
    let driver = processors.frequency_driver.as_deref().unwrap_or_default();
    let is_own_choice = matches!(driver, "intel_pstate" | "amd-pstate-epp");
    if is_own_choice && processors.energy_preference.as_deref() == Some("performance") {
        return;
    }
    let (grade, costs) = match governor.as_str() {
        "powersave" if !is_own_choice => (
            Grade::Slows,
            "the processor stays at its lowest clock rate, which may be a third of the highest",
        ),
        _ => (
            Grade::Hint,
            "after a pause the processor takes its time to reach full speed, which is seen in the latency of single \
             records",
        ),
    };
    findings.push(finding(
        grade,
        "processors.governor",
        format!("the clock rate is chosen by `{governor}`"),
        costs,
        "echo performance | tee /sys/devices/system/cpu/cpu*/cpufreq/scaling_governor",
    ));
}

fn shared_processors(report: &Report, findings: &mut Vec<Finding>) {
    let processors = &report.processors;
    let since_start = processors.stolen_percent_since_start.unwrap_or(0.0);
    let now = processors.stolen_percent_now.unwrap_or(0.0);
    let stolen = since_start.max(now);
    if stolen >= STOLEN_PERCENT {
        let grade = if stolen >= STOLEN_PERCENT_HIGH {
            Grade::Slows
        } else {
            Grade::Hint
        };
        findings.push(finding(
            grade,
            "processors.stolen",
            format!(
                "the host gives {now}% of this machine's processor time to others now, and {since_start}% since its start"
            ),
            "a core stands still meanwhile, for milliseconds at a time: it is seen in p99",
            "a machine whose processors are its own (dedicated, pinned), or fewer busy neighbours",
        ));
    }
    let usable = processors.usable.len();
    let cores = report.limits.cores;
    if usable > 0 && cores > usable {
        findings.push(finding(
            Grade::Slows,
            "processors.too_few",
            format!("{cores} cores were asked for, and {usable} CPUs may be used"),
            "cores take turns on a CPU, and each request waits for its core's turn",
            format!("`cores = {usable}`"),
        ));
    }
    if let Some(quota) = processors.quota_cpus.filter(|quota| *quota < usable as f64) {
        findings.push(finding(
            Grade::Slows,
            "processors.quota",
            format!("{usable} CPUs may be used, but only {quota:.1} CPUs' worth of time"),
            "once it is used up all cores stand still until the next period, up to 100 ms",
            format!(
                "no limit, with `--cpuset-cpus` or `AllowedCPUs=` in its place; or `cores = {}`",
                (quota.floor() as usize).max(1)
            ),
        ));
    }
    if processors.numa_nodes.len() > 1 {
        findings.push(finding(
            Grade::Hint,
            "processors.numa",
            format!("{} NUMA nodes", processors.numa_nodes.len()),
            "what a core finds in another node's memory comes later; brokers do not look at nodes",
            "one broker for each node: `numactl --cpunodebind=0 --membind=0 corelog serve --config FILE`",
        ));
    }
    if processors.has_crc32c == Some(false) {
        findings.push(finding(
            Grade::Slows,
            "processors.crc32c",
            "the processor has no instruction for CRC-32C, or the hypervisor hides it",
            "checking batches takes many times as long",
            "let the guest see its host's processor (QEMU: `-cpu host`)",
        ));
    }
}

fn memory(report: &Report, findings: &mut Vec<Finding>) {
    let (memory, limits) = (&report.memory, &report.limits);
    let needed_bytes = limits
        .memory_bytes_per_core
        .saturating_mul(limits.cores as u64);
    let granted = memory.limit_bytes.or(memory.total_bytes);
    if let Some(granted_bytes) = granted.filter(|granted_bytes| *granted_bytes < needed_bytes) {
        // A quarter is left to the system and to what is counted nowhere.
        let fitting_bytes = granted_bytes / 4 * 3 / limits.cores.max(1) as u64;
        findings.push(finding(
            Grade::Slows,
            "memory.size",
            format!(
                "{} MiB of memory, and {} cores may take {} MiB",
                granted_bytes >> 20,
                limits.cores,
                needed_bytes >> 20
            ),
            "under load the kernel ends the broker",
            format!(
                "`memory_bytes_per_core = {fitting_bytes}` and `tail_cache_bytes_per_core = {}`, or fewer `cores`",
                fitting_bytes / 4
            ),
        ));
    }
    if memory.swap_bytes.is_some_and(|bytes| bytes > 0) && memory.swappiness != Some(0) {
        findings.push(finding(
            Grade::Hint,
            "memory.swap",
            "memory may be swapped out",
            "a core that needs such memory again stands still for the disk",
            "`swapoff -a`, or `MemorySwapMax=0` in the broker's systemd unit",
        ));
    }
    if memory.huge_pages.as_deref() == Some("never") {
        findings.push(finding(
            Grade::Slows,
            "memory.huge_pages",
            "nobody gets huge pages",
            "large batches are written with more work for the kernel: up to a third less throughput",
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
        ));
    }
}
