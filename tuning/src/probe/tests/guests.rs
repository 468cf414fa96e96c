//! Tests with virtual machines, containers and hosts without readable system information.

use super::*;

/// Four CPUs, a virtual disk and a virtual network card that both interrupt CPU 1.
const GUEST: &str = "\
/proc/cpuinfo:
    processor\t: 0
    model name\t: AMD EPYC
    flags\t\t: fpu sse4_2 hypervisor
/proc/meminfo:
    MemTotal:        8000000 kB
    MemAvailable:    7000000 kB
    SwapTotal:       2000000 kB
/proc/self/cgroup:
    0::/
/proc/self/mountinfo:
    22 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard
/proc/self/status:
    Cpus_allowed_list:\t0-3
    Seccomp:\t0
/proc/stat:
    cpu  100 0 100 9800 0 0 0 0 0 0
/proc/sys/kernel/osrelease = 5.15.0-91-generic
/proc/sys/net/core/somaxconn = 128
/proc/sys/vm/swappiness = 60
/sys/class/dmi/id/sys_vendor = QEMU
/sys/devices/system/clocksource/clocksource0/current_clocksource = hpet
/sys/devices/system/clocksource/clocksource0/available_clocksource = kvm-clock hpet acpi_pm
/sys/devices/system/cpu/online = 0-3
/sys/devices/system/node/node0/cpulist = 0-3
/sys/kernel/mm/transparent_hugepage/enabled = always madvise [never]
/sys/class/block/vda -> /sys/devices/pci0000:00/0000:00:02.0/virtio1/block/vda
/sys/class/block/vda/dev = 254:0
/sys/class/block/vda/queue/fua = 0
/sys/class/block/vda/queue/rotational = 1
/sys/class/block/vda/queue/scheduler = [mq-deadline] none
/sys/class/block/vda/queue/write_cache = write back
/sys/bus/pci/devices/0000:00:02.0/msi_irqs/36 = msix
/sys/class/net/eth0 -> /sys/devices/virtual-mmio/virtio2/net/eth0
/sys/class/net/eth0/device -> /sys/devices/virtual-mmio/virtio2
/sys/class/net/eth0/device/driver -> /sys/bus/virtio/drivers/virtio_net
/sys/class/net/eth0/operstate = up
/sys/class/net/eth0/speed = -1
/sys/class/net/eth0/queues/rx-0/rps_cpus = 0
/sys/class/net/eth0/queues/tx-0/tx_timeout = 0
/proc/interrupts:
               CPU0       CPU1       CPU2       CPU3
     36:          2      80626          0          0  PCI-MSIX-0000:00:02.0   1-edge      virtio1-req.0
     38:          0       7270          0          0  GIC-0 40 Level     virtio2
";

#[test]
fn misconfigured_guest_reports_findings_with_commands() {
    let mut checks = passing_checks((254, 0));
    checks.stat_later = Some(String::from("cpu  200 0 100 9800 0 0 0 100 0 0\n"));
    let report = Report::new(&readings(GUEST), checks);
    assert_eq!(
        finding_ids(&report),
        [
            (Severity::Warning, "clock"),
            (Severity::Warning, "processors.steal_time"),
            (Severity::Warning, "memory.huge_pages"),
            (Severity::Warning, "disk.flush"),
            (Severity::Warning, "disk.scheduler"),
            (Severity::Warning, "processors.interrupts"),
            (Severity::Hint, "memory.swap"),
            (Severity::Hint, "directory.mount_options"),
            (Severity::Hint, "network.queues"),
            (Severity::Hint, "network.backlog"),
        ]
    );
    assert!(remedy(&report, "clock").starts_with("echo kvm-clock > /sys/"));
    assert!(remedy(&report, "processors.interrupts").contains("for irq in 38; do echo 0 >"));
    assert!(remedy(&report, "network.queues").contains("echo f > /sys/class/net/eth0/"));
    // The rotational flag of a virtio disk is unreliable, and a speed of -1 means unknown.
    assert_eq!(report.storage.disks[0].rotational, None);
    assert_eq!(report.interfaces[0].mbit_per_s, None);
    assert_eq!(report.processors.steal_percent_now, Some(50.0));
}

#[test]
fn container_is_checked_against_cgroup_limits() {
    let mut container = readings(GUEST);
    container.add_text(
        "/proc/self/mountinfo",
        "500 400 0:50 / / rw,relatime - overlay overlay rw,lowerdir=/a,upperdir=/b\n",
    );
    container.add_text("/proc/self/cgroup", "0::/pod7/one\n");
    container.add_text("/sys/fs/cgroup/pod7/cpu.max", "150000 100000");
    container.add_text("/sys/fs/cgroup/pod7/one/cpu.max", "max 100000");
    container.add_text("/sys/fs/cgroup/pod7/one/memory.max", "1073741824");
    container.add_text(
        "/proc/self/status",
        "Cpus_allowed_list:\t0-3\nSeccomp:\t2\n",
    );
    let mut checks = passing_checks((0, 50));
    checks.io_uring = RingProbe::Unavailable {
        error: String::from("Operation not permitted (os error 1)"),
        is_forbidden: true,
    };
    checks.limits.locked_memory_shortfall = Some(Shortfall {
        needed_bytes: 96 << 20,
        limit_bytes: 64 << 10,
    });
    let report = Report::new(&container, checks);
    let findings = finding_ids(&report);
    assert!(
        findings
            .iter()
            .all(|(severity, _)| *severity != Severity::Critical)
    );
    assert!(remedy(&report, "io_uring").contains("seccomp=unconfined"));
    assert!(remedy(&report, "limits.locked_memory").contains("ulimit -l 98304"));
    assert!(remedy(&report, "directory.file_system").contains("--volume"));
    assert!(remedy(&report, "processors.quota").contains("`cores = 1`"));
    assert_eq!(report.processors.quota_cpus, Some(1.5));
    assert_eq!(report.memory.limit_bytes, Some(1 << 30));
    assert!(remedy(&report, "memory.size").contains("memory_bytes_per_core = 402653184"));
    assert!(
        report.storage.disks.is_empty(),
        "overlay mount must not resolve to a disk"
    );
}

#[test]
fn unreadable_values_produce_no_findings() {
    let mut checks = passing_checks((0, 0));
    checks.directory.available_bytes = None;
    checks.directory.direct_io = DirectIo::Unknown {
        reason: String::from("Input/output error (os error 5)"),
    };
    let report = Report::new(&Readings::default(), checks);
    assert_eq!(finding_ids(&report), []);
    assert_eq!(report.processors, Processors::default());
    assert_eq!(report.memory, Memory::default());
    assert_eq!(report.storage, Storage::default());
    assert!(report.interfaces.is_empty());
}

#[test]
fn tmpfs_data_directory_is_fatal() {
    let mut guest = readings(GUEST);
    let mounts = "30 22 0:28 / /srv rw - tmpfs tmpfs rw,size=1g\n";
    guest.add_text("/proc/self/mountinfo", mounts);
    let report = Report::new(&guest, passing_checks((0, 28)));
    assert_eq!(
        finding_ids(&report)[0],
        (Severity::Critical, "directory.file_system")
    );
}
