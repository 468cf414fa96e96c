//! Tests with bare-metal hosts.

use super::*;

/// A server with two sockets of 32 two-thread cores, one NUMA node per socket, a network card, and
/// an LVM data volume on an NVMe disk.
fn server() -> Readings {
    let mut machine = String::from(
        "\
/proc/cpuinfo:
    processor\t: 0
    model name\t: Intel(R) Xeon(R) Gold 6530
    flags\t\t: fpu vme sse4_2 avx2
/proc/meminfo:
    MemTotal:       528124512 kB
    MemAvailable:   500000000 kB
    SwapTotal:              0 kB
/proc/self/cgroup:
    0::/user.slice/user-1000.slice/session-3.scope
/proc/self/mountinfo:
    22 1 259:2 / / rw,relatime shared:1 - ext4 /dev/nvme1n1p2 rw
    40 22 253:0 / /srv rw,noatime shared:20 - xfs /dev/mapper/data-srv rw,attr2,noquota
/proc/self/status:
    Cpus_allowed_list:\t0-127
    Seccomp:\t0
/proc/stat:
    cpu  1000 0 1000 98000 0 0 0 0 0 0
    cpu0 10 0 10 980 0 0 0 0 0 0
/proc/sys/kernel/numa_balancing = 1
/proc/sys/kernel/osrelease = 6.12.9-amd64
/proc/sys/net/core/somaxconn = 4096
/sys/class/dmi/id/sys_vendor = Dell Inc.
/sys/class/dmi/id/product_name = PowerEdge R760
/sys/devices/system/clocksource/clocksource0/current_clocksource = tsc
/sys/devices/system/clocksource/clocksource0/available_clocksource = tsc hpet acpi_pm
/sys/devices/system/cpu/online = 0-127
/sys/devices/system/node/node0/cpulist = 0-31,64-95
/sys/devices/system/node/node1/cpulist = 32-63,96-127
/sys/kernel/mm/transparent_hugepage/enabled = always [madvise] never
/sys/class/block/dm-0 -> /sys/devices/virtual/block/dm-0
/sys/class/block/dm-0/dev = 253:0
/sys/class/block/dm-0/dm/name = data-srv
/sys/class/block/dm-0/dm/uuid = LVM-7cHjL2
/sys/class/block/dm-0/slaves/nvme0n1p1 -> /sys/devices/pci0000:64/0000:64:00.0/0000:65:00.0/nvme/nvme0/nvme0n1/nvme0n1p1
/sys/class/block/nvme0n1p1 -> /sys/devices/pci0000:64/0000:64:00.0/0000:65:00.0/nvme/nvme0/nvme0n1/nvme0n1p1
/sys/class/block/nvme0n1p1/dev = 259:1
/sys/class/block/nvme0n1p1/partition = 1
/sys/class/block/nvme0n1 -> /sys/devices/pci0000:64/0000:64:00.0/0000:65:00.0/nvme/nvme0/nvme0n1
/sys/class/block/nvme0n1/dev = 259:0
/sys/class/block/nvme0n1/device/model = SAMSUNG MZWLO3T8HCLS-00A07
/sys/class/block/nvme0n1/queue/fua = 1
/sys/class/block/nvme0n1/queue/logical_block_size = 512
/sys/class/block/nvme0n1/queue/nr_requests = 1023
/sys/class/block/nvme0n1/queue/physical_block_size = 4096
/sys/class/block/nvme0n1/queue/rotational = 0
/sys/class/block/nvme0n1/queue/scheduler = [none] mq-deadline
/sys/class/block/nvme0n1/queue/write_cache = write through
/sys/bus/pci/devices/0000:64:00.0/irq = 24
/sys/bus/pci/devices/0000:65:00.0/msi_irqs/130 = msix
/sys/bus/pci/devices/0000:65:00.0/msi_irqs/131 = msix
/proc/interrupts:
               CPU0       CPU1
     24:     900000          0  PCI-MSI 24-edge  PCIe bridge
    130:        500          0  PCI-MSIX 0-edge  nvme0q1
    131:          0        500  PCI-MSIX 1-edge  nvme0q2
/sys/class/net/lo -> /sys/devices/virtual/net/lo
/sys/class/net/lo/operstate = unknown
/sys/class/net/ens1 -> /sys/devices/pci0000:80/0000:81:00.0/net/ens1
/sys/class/net/ens1/device -> /sys/devices/pci0000:80/0000:81:00.0
/sys/class/net/ens1/device/driver -> /sys/bus/pci/drivers/mlx5_core
/sys/class/net/ens1/duplex = full
/sys/class/net/ens1/mtu = 9000
/sys/class/net/ens1/operstate = up
/sys/class/net/ens1/speed = 100000
",
    );
    for queue in 0..63 {
        let queues = "/sys/class/net/ens1/queues";
        machine += &format!("{queues}/rx-{queue}/rps_cpus = 00000000,00000000\n");
        machine += &format!("{queues}/tx-{queue}/tx_timeout = 0\n");
        machine += &format!("/sys/class/block/nvme0n1/mq/{queue}/cpu_list = {queue}\n");
    }
    for cpu in 0..128 {
        let directory = format!("/sys/devices/system/cpu/cpu{cpu}");
        let socket = cpu % 64 / 32;
        let first = cpu % 64;
        let second = cpu % 64 + 64;
        machine += &format!(
            "\
{directory}/topology/thread_siblings_list = {first},{second}
{directory}/topology/physical_package_id = {socket}
{directory}/cpufreq/scaling_driver = intel_pstate
{directory}/cpufreq/scaling_governor = powersave
{directory}/cpufreq/energy_performance_preference = balance_performance
{directory}/cache/index0/level = 1
{directory}/cache/index0/type = Data
{directory}/cache/index0/size = 48K
{directory}/cache/index0/shared_cpu_list = {first},{second}
{directory}/cache/index3/level = 3
{directory}/cache/index3/type = Unified
{directory}/cache/index3/size = 160M
{directory}/cache/index3/shared_cpu_list = node{socket}
"
        );
    }
    readings(&machine)
}

#[test]
fn report_describes_server_hardware() {
    let report = Report::new(&server(), passing_checks((253, 0)));
    let processors = &report.processors;
    assert_eq!(
        (processors.online, processors.cores, processors.sockets),
        (Some(128), Some(64), Some(2))
    );
    assert_eq!(processors.numa_nodes.len(), 2);
    assert_eq!(processors.numa_nodes[1][..2], [32, 33]);
    let caches: Vec<(u32, u64, usize)> = processors
        .caches
        .iter()
        .map(|cache| (cache.level, cache.bytes, cache.count))
        .collect();
    assert_eq!(caches, [(1, 48 << 10, 64), (3, 160 << 20, 2)]);
    assert_eq!(report.system.is_virtual, Some(false));
    assert_eq!(report.system.kernel_version(), Some((6, 12)));

    let storage = &report.storage;
    assert_eq!(storage.mount.as_ref().unwrap().mount_point, "/srv");
    let layers: Vec<&str> = storage.layers.iter().map(|layer| &layer.name[..]).collect();
    assert_eq!(layers, ["dm-0", "nvme0n1p1"]);
    let [disk] = &storage.disks[..] else {
        panic!("expected one disk: {:?}", storage.disks);
    };
    assert_eq!(disk.model.as_deref(), Some("SAMSUNG MZWLO3T8HCLS-00A07"));
    assert_eq!((disk.queues, disk.fua), (Some(63), Some(true)));
    // The bridge's interrupts are excluded, and no CPU dominates.
    assert_eq!(disk.interrupts.numbers, [130, 131]);
    assert_eq!(disk.interrupts.dominant_cpu(), None);

    let [network] = &report.interfaces[..] else {
        panic!("expected one interface: {:?}", report.interfaces);
    };
    assert_eq!(network.driver.as_deref(), Some("mlx5_core"));
    assert_eq!(
        (network.mbit_per_s, network.receive_queues),
        (Some(100_000), 63)
    );
}

#[test]
fn well_configured_server_reports_only_hints() {
    let report = Report::new(&server(), passing_checks((253, 0)));
    assert_eq!(
        finding_ids(&report),
        [
            (Severity::Hint, "processors.governor"),
            (Severity::Hint, "processors.numa"),
        ]
    );
}

#[test]
fn performance_preference_suppresses_governor_finding() {
    let mut server = server();
    for cpu in 0..128 {
        server.add_text(
            format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/energy_performance_preference"),
            "performance",
        );
    }
    let report = Report::new(&server, passing_checks((253, 0)));
    assert_eq!(finding_ids(&report), [(Severity::Hint, "processors.numa")]);
}

#[test]
fn slow_network_and_rotational_disk_are_reported() {
    let mut server = server();
    server.add_text("/sys/class/net/ens1/speed", "1000");
    server.add_text("/sys/class/block/nvme0n1/queue/rotational", "1");
    server.add_text("/sys/class/block/nvme0n1/queue/write_cache", "write back");
    server.add_text("/sys/class/block/nvme0n1/queue/fua", "0");
    let report = Report::new(&server, passing_checks((253, 0)));
    let warnings = finding_ids(&report);
    let warnings = warnings
        .iter()
        .filter(|(severity, _)| *severity == Severity::Warning);
    let warnings: Vec<&str> = warnings.map(|(_, id)| *id).collect();
    assert_eq!(warnings, ["disk.rotational", "disk.flush", "network.speed"]);
}

#[test]
fn raid_resolves_to_member_disks() {
    let mut server = server();
    for (path, text) in [
        ("md0/dev", "9:0"),
        ("md0/md/level", "raid5"),
        ("md0/md/degraded", "1"),
        ("sda/queue/scheduler", "none [mq-deadline]"),
        ("sdb/queue/scheduler", "[none] mq-deadline"),
    ] {
        server.add_text(format!("/sys/class/block/{path}"), text);
    }
    for disk in ["sda", "sdb"] {
        let device_path = format!("/sys/devices/pci0000:00/0000:00:17.0/ata1/block/{disk}");
        server.add_link(format!("/sys/class/block/md0/slaves/{disk}"), &device_path);
        server.add_link(format!("/sys/class/block/{disk}"), &device_path);
    }
    let mounts = "40 22 9:0 / /srv rw shared:20 - ext4 /dev/md0 rw\n";
    server.add_text("/proc/self/mountinfo", mounts);
    let report = Report::new(&server, passing_checks((9, 0)));
    assert_eq!(report.storage.disks.len(), 2);
    assert!(remedy(&report, "disk.raid_degraded").contains("/dev/md0"));
    assert!(remedy(&report, "disk.raid_level").contains("raid10"));
    let scheduler = remedy(&report, "disk.scheduler");
    assert_eq!(scheduler, "echo none > /sys/block/sda/queue/scheduler");
}
