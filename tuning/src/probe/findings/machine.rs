//! Checks of the processors, memory, kernel and resource limits.

use bytesize::ByteSize;

use super::{Finding, Severity, finding};
use crate::probe::{Report, RingSupport};

/// The oldest kernel with the io_uring features that the reactor requires.
const KERNEL_MIN: (u32, u32) = (5, 11);

/// Steal time at which latency is noticeably affected, in percent.
const STOLEN_PERCENT: f64 = 1.0;
/// Steal time that dominates latency, in percent.
const STOLEN_PERCENT_HIGH: f64 = 5.0;

/// Minimum number of log files and of connections per core for a typical deployment.
const DESCRIPTORS_MIN: usize = 1_000;

/// Clock sources that can be read without a system call or device access.
const FAST_CLOCKS: [&str; 4] = [
    "tsc",
    "kvm-clock",
    "arch_sys_counter",
    "hyperv_clocksource_tsc_page",
];

pub(super) fn check(report: &Report, findings: &mut Vec<Finding>) {
    check_io_uring(report, findings);
    check_limits(report, findings);
    check_clock_source(report, findings);
    check_frequency_scaling(report, findings);
    check_processors(report, findings);
    check_memory(report, findings);
}

fn check_io_uring(report: &Report, findings: &mut Vec<Finding>) {
    const FALLBACK: &str =
        "a broker falls back to epoll and a thread pool, which takes more CPU per request";
    const UPGRADE_KERNEL: &str = "upgrade to Linux 5.11 or later";
    match &report.io_uring {
        RingSupport::Unavailable {
            reason: error,
            is_forbidden,
            disabled,
            has_seccomp,
        } => {
            let remedy = match (disabled, has_seccomp) {
                (Some(1 | 2), _) => "sysctl -w kernel.io_uring_disabled=0",
                (_, Some(true)) => {
                    "allow io_uring_setup, io_uring_enter and io_uring_register in the seccomp \
                     profile (Docker: `--security-opt seccomp=unconfined`)"
                }
                _ if *is_forbidden => {
                    "check the host's security policy; neither the sysctl nor seccomp explains the denial"
                }
                _ if report.system.kernel_version() >= Some(KERNEL_MIN) => {
                    "use a kernel built with io_uring (`CONFIG_IO_URING=y`)"
                }
                _ => UPGRADE_KERNEL,
            };
            findings.push(finding(
                Severity::Warning,
                "io_uring",
                format!("io_uring is unavailable: {error}"),
                FALLBACK,
                remedy,
            ));
        }
        RingSupport::Available { missing, .. } if !missing.is_empty() => findings.push(finding(
            Severity::Warning,
            "io_uring",
            format!("the kernel's io_uring lacks {}", missing.join(", ")),
            FALLBACK,
            UPGRADE_KERNEL,
        )),
        RingSupport::Available { .. } => {
            let version = report.system.kernel_version();
            if let Some(version) = version.filter(|version| *version < KERNEL_MIN) {
                findings.push(finding(
                    Severity::Warning,
                    "kernel",
                    format!("the kernel version is {}.{}", version.0, version.1),
                    "brokers are tested only on Linux 5.11 and later",
                    UPGRADE_KERNEL,
                ));
            }
        }
    }
}

fn check_limits(report: &Report, findings: &mut Vec<Finding>) {
    let limits = &report.limits;
    if let Some(shortfall) = &limits.locked_memory_shortfall {
        let needed_kib = shortfall.needed_bytes.div_ceil(1024);
        findings.push(finding(
            Severity::Warning,
            "limits.locked_memory",
            format!(
                "the locked memory limit is {} KiB, but {} cores require {needed_kib} KiB",
                shortfall.limit_bytes / 1024,
                limits.cores
            ),
            "the kernel must pin buffers for each disk operation",
            format!(
                "`ulimit -l {needed_kib}` in the shell that starts the broker, `LimitMEMLOCK=infinity` in its systemd \
                 unit, or `--ulimit memlock=-1` for a container"
            ),
        ));
    }
    let files = limits.log_files_per_core;
    let connections = limits.connections_per_core;
    if files.min(connections) < DESCRIPTORS_MIN {
        findings.push(finding(
            Severity::Warning,
            "limits.open_files",
            format!("each core is limited to {files} open log files and {connections} connections"),
            "additional connections are rejected, and log files are reopened on each use",
            "`ulimit -n 1048576` in the shell that starts the broker, `LimitNOFILE=1048576` in its systemd unit, or \
             `--ulimit nofile=1048576` for a container",
        ));
    }
}

fn check_clock_source(report: &Report, findings: &mut Vec<Finding>) {
    const PATH: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    let Some(clock) = &report.system.clock else {
        return;
    };
    if FAST_CLOCKS.contains(&clock.as_str()) {
        return;
    }
    let clocks = &report.system.clocks;
    let better = FAST_CLOCKS
        .iter()
        .find(|fast| clocks.iter().any(|clock| clock == *fast));
    let remedy = better.map_or_else(
        || String::from("run `dmesg | grep -i -e tsc -e clocksource` to see why no faster clock source is available"),
        |better| format!("echo {better} > {PATH}"),
    );
    findings.push(finding(
        Severity::Warning,
        "clock",
        format!("the clock source is {clock}"),
        "each clock read is a system call that can take a microsecond, and a core reads the \
         clock several times per request",
        remedy,
    ));
}

fn check_frequency_scaling(report: &Report, findings: &mut Vec<Finding>) {
    let processors = &report.processors;
    let Some(governor) = processors
        .governors
        .iter()
        .find(|governor| *governor != "performance")
    else {
        return;
    };
    // With these drivers, the processor selects its frequency from the energy performance
    // preference regardless of the governor.
    let driver = processors.frequency_driver.as_deref().unwrap_or_default();
    let is_hardware_managed = matches!(driver, "intel_pstate" | "amd-pstate-epp");
    if is_hardware_managed && processors.energy_preference.as_deref() == Some("performance") {
        return;
    }
    let (severity, impact) = match governor.as_str() {
        "powersave" if !is_hardware_managed => (
            Severity::Warning,
            "the CPU stays at its minimum frequency, which may be a third of the maximum",
        ),
        _ => (
            Severity::Hint,
            "the CPU is slow to reach full speed after idling, which increases single-record latency",
        ),
    };
    let mut found = finding(
        severity,
        "processors.governor",
        format!("the CPU frequency governor is `{governor}`"),
        impact,
        "echo performance | tee /sys/devices/system/cpu/cpu*/cpufreq/scaling_governor",
    );
    for cpu in &processors.usable {
        let path = format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor");
        found = found.setting(path, "performance");
    }
    findings.push(found);
}

fn check_processors(report: &Report, findings: &mut Vec<Finding>) {
    let processors = &report.processors;
    let since_boot = processors.steal_percent_since_boot.unwrap_or(0.0);
    let now = processors.steal_percent_now.unwrap_or(0.0);
    let stolen = since_boot.max(now);
    if stolen >= STOLEN_PERCENT {
        let severity = if stolen >= STOLEN_PERCENT_HIGH {
            Severity::Warning
        } else {
            Severity::Hint
        };
        findings.push(finding(
            severity,
            "processors.steal_time",
            format!("CPU steal time is {now}% now and {since_boot}% since boot"),
            "cores stall for milliseconds at a time, which increases p99 latency",
            "use dedicated or pinned CPUs, or reduce the load from other guests",
        ));
    }
    let usable = processors.usable.len();
    let cores = report.limits.cores;
    if usable > 0 && cores > usable {
        findings.push(finding(
            Severity::Warning,
            "processors.too_few",
            format!("{cores} cores are configured, but only {usable} CPUs are usable"),
            "cores share CPUs, so requests wait for their core to be scheduled",
            format!("`cores = {usable}`"),
        ));
    }
    if let Some(quota) = processors.quota_cpus.filter(|quota| *quota < usable as f64) {
        findings.push(finding(
            Severity::Warning,
            "processors.quota",
            format!("{usable} CPUs are usable, but the cgroup quota is {quota:.1} CPUs"),
            "when the quota is exhausted, all cores are throttled until the next period, for up to 100 ms",
            format!(
                "replace the quota with `--cpuset-cpus` or `AllowedCPUs=`, or set `cores = {}`",
                (quota.floor() as usize).max(1)
            ),
        ));
    }
    if processors.numa_nodes.len() > 1 && report.memory.numa_balancing == Some(1) {
        findings.push(
            finding(
                Severity::Hint,
                "processors.numa",
                "automatic NUMA balancing is enabled",
                "cores take extra page faults, and their memory may move to another node",
                "sysctl -w kernel.numa_balancing=0",
            )
            .setting("/proc/sys/kernel/numa_balancing", 0),
        );
    }
    if processors.has_crc32c == Some(false) {
        findings.push(finding(
            Severity::Warning,
            "processors.crc32c",
            "the processor has no instruction for CRC-32C, or the hypervisor hides it",
            "batch validation is many times slower",
            "expose the host CPU model to the guest (QEMU: `-cpu host`)",
        ));
    }
}

fn check_memory(report: &Report, findings: &mut Vec<Finding>) {
    let memory = &report.memory;
    let limits = &report.limits;
    let needed_bytes = limits
        .memory_bytes_per_core
        .saturating_mul(limits.cores as u64);
    let limit = memory.limit_bytes.or(memory.total_bytes);
    if let Some(limit_bytes) = limit.filter(|limit_bytes| *limit_bytes < needed_bytes) {
        // Reserve a quarter for the operating system and untracked allocations.
        let suggested_bytes = limit_bytes / 4 * 3 / limits.cores.max(1) as u64;
        findings.push(finding(
            Severity::Warning,
            "memory.size",
            format!(
                "memory is limited to {}, but {} cores may use {}",
                ByteSize(limit_bytes),
                limits.cores,
                ByteSize(needed_bytes)
            ),
            "the OOM killer may terminate the broker under load",
            format!(
                "`memory_bytes_per_core = {suggested_bytes}` and `tail_cache_bytes_per_core = {}`, or fewer `cores`",
                suggested_bytes / 4
            ),
        ));
    }
    if memory.swap_bytes.is_some_and(|bytes| bytes > 0) && memory.swappiness != Some(0) {
        findings.push(finding(
            Severity::Hint,
            "memory.swap",
            "swap is enabled",
            "a core stalls on disk I/O when it accesses swapped-out memory",
            "`swapoff -a`, or `MemorySwapMax=0` in the broker's systemd unit",
        ));
    }
    if memory.huge_pages.as_deref() == Some("never") {
        findings.push(finding(
            Severity::Warning,
            "memory.huge_pages",
            "transparent huge pages are disabled",
            "writing large batches takes more kernel CPU time, which reduces throughput by up to a third",
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
        ).setting("/sys/kernel/mm/transparent_hugepage/enabled", "madvise"));
    }
}
