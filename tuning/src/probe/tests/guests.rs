//! Virtual machines, containers, and machines that tell nothing.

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
fn a_guest_hears_all_that_will_hurt_with_what_to_type() {
    let mut tried = all_well((254, 0));
    tried.stat_later = Some(String::from("cpu  200 0 100 9800 0 0 0 100 0 0\n"));
    let report = Report::new(&readings(GUEST), tried);
    assert_eq!(
        judged(&report),
        [
            (Grade::Slows, "clock"),
            (Grade::Slows, "processors.stolen"),
            (Grade::Slows, "memory.huge_pages"),
            (Grade::Slows, "disk.flush"),
            (Grade::Slows, "disk.scheduler"),
            (Grade::Slows, "processors.interrupts"),
            (Grade::Hint, "memory.swap"),
            (Grade::Hint, "folder.mount_options"),
            (Grade::Hint, "network.queues"),
            (Grade::Hint, "network.backlog"),
        ]
    );
    assert!(remedy(&report, "clock").starts_with("echo kvm-clock > /sys/"));
    assert!(remedy(&report, "processors.interrupts").contains("for irq in 38; do echo 0 >"));
    assert!(remedy(&report, "network.queues").contains("echo f > /sys/class/net/eth0/"));
    // A host's disks are said to turn whatever they are, and -1 is no speed.
    assert_eq!(report.storage.disks[0].rotational, None);
    assert_eq!(report.interfaces[0].mbit_per_s, None);
    assert_eq!(report.processors.stolen_percent_now, Some(50.0));
}

#[test]
fn a_container_is_judged_by_its_own_limits() {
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
    let mut tried = all_well((0, 50));
    tried.io_uring = RingAnswer::Refused {
        says: String::from("Operation not permitted (os error 1)"),
        is_forbidden: true,
    };
    tried.limits.locked_memory_shortfall = Some(Shortfall {
        needed_bytes: 96 << 20,
        limit_bytes: 64 << 10,
    });
    let report = Report::new(&container, tried);
    let findings = judged(&report);
    assert!(findings.iter().all(|(grade, _)| *grade != Grade::Stops));
    assert!(remedy(&report, "io_uring").contains("seccomp=unconfined"));
    assert!(remedy(&report, "limits.locked_memory").contains("ulimit -l 98304"));
    assert!(remedy(&report, "folder.file_system").contains("--volume"));
    assert!(remedy(&report, "processors.quota").contains("`cores = 1`"));
    assert_eq!(report.processors.quota_cpus, Some(1.5));
    assert_eq!(report.memory.limit_bytes, Some(1 << 30));
    assert!(remedy(&report, "memory.size").contains("memory_bytes_per_core = 402653184"));
    assert!(report.storage.disks.is_empty(), "no disk is guessed");
}

#[test]
fn nothing_is_concluded_from_what_cannot_be_read() {
    let mut tried = all_well((0, 0));
    tried.folder.available_bytes = None;
    tried.folder.direct_io = DirectIo::Unknown {
        says: String::from("Input/output error (os error 5)"),
    };
    let report = Report::new(&Readings::default(), tried);
    assert_eq!(judged(&report), []);
    assert_eq!(report.processors, Processors::default());
    assert_eq!(report.memory, Memory::default());
    assert_eq!(report.storage, Storage::default());
    assert!(report.interfaces.is_empty());
}

#[test]
fn memory_that_plays_a_disk_keeps_nothing() {
    let mut guest = readings(GUEST);
    let mounts = "30 22 0:28 / /srv rw - tmpfs tmpfs rw,size=1g\n";
    guest.add_text("/proc/self/mountinfo", mounts);
    let report = Report::new(&guest, all_well((0, 28)));
    assert_eq!(judged(&report)[0], (Grade::Stops, "folder.file_system"));
}
