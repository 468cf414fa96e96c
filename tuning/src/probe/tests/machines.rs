//! Tests of CPU placement and of `tune apply` on `/sys` and `/proc` trees in a temporary directory.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::apply::{self, Change, Mode, Outcome};
use crate::probe::readings::format_cpu_list;
use crate::sysfs::{read_machine, under};

const SCHEDULER: &str = "/sys/class/block/nvme1n1/queue/scheduler";
const GOVERNOR: &str = "/sys/devices/system/cpu/cpu1/cpufreq/scaling_governor";
const LIMITS: &str = "/etc/security/limits.d/corelog.conf";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const MANAGED_IRQ: u32 = 108;

/// An untuned host with three NVMe drives, of which the broker uses two, and a network card on the last node.
struct Machine {
    root: PathBuf,
}

impl Machine {
    fn new(nodes: usize, cores_per_node: usize, threads: usize) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let name = format!(
            "corelog-machine-{}-{}",
            std::process::id(),
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        let machine = Self {
            root: std::env::temp_dir().canonicalize().unwrap().join(name),
        };
        let physical = nodes * cores_per_node;
        let cpus = 0..physical * threads;
        let all = format!("0-{}", cpus.end - 1);
        machine.write("/sys/devices/system/cpu/online", &all);
        machine.allow(&all);
        for cpu in cpus.clone() {
            let directory = format!("/sys/devices/system/cpu/cpu{cpu}");
            let siblings = Vec::from_iter((cpu % physical..cpus.end).step_by(physical));
            machine.write(
                &format!("{directory}/topology/thread_siblings_list"),
                &format_cpu_list(&siblings),
            );
            machine.write(
                &format!("{directory}/cpufreq/scaling_governor"),
                "powersave",
            );
        }
        for node in 0..nodes {
            let own = Vec::from_iter(
                cpus.clone()
                    .filter(|cpu| cpu % physical / cores_per_node == node),
            );
            machine.write(
                &format!("/sys/devices/system/node/node{node}/cpulist"),
                &format_cpu_list(&own),
            );
        }
        machine.write(BOOT_ID, "first");
        machine.write("/proc/sys/kernel/numa_balancing", "1");
        machine.add_drives(nodes - 1);
        machine.add_network_card(nodes - 1, &all);
        machine
    }

    fn add_drives(&self, last_node: usize) {
        let parents = [
            "pci0/0000:01:00.0/nvme/nvme0",
            "virtual/nvme-subsystem/nvme-subsys1",
            "pci0/0000:03:00.0/nvme/nvme2",
        ];
        let mut mounts = String::new();
        for (index, parent) in parents.iter().enumerate() {
            let entry = format!("/sys/class/block/nvme{index}n1");
            self.link(&entry, &format!("/sys/devices/{parent}/nvme{index}n1"));
            self.link(
                &format!("{entry}/device"),
                &format!("/sys/devices/{parent}"),
            );
            self.write(&format!("{entry}/dev"), &format!("259:{index}"));
            self.write(&format!("{entry}/queue/scheduler"), "none [mq-deadline]");
            mounts +=
                &format!("4{index} 1 259:{index} / /mnt/{index} rw - xfs /dev/nvme{index}n1 rw\n");
        }
        self.write("/proc/self/mountinfo", &mounts);
        self.write("/sys/bus/pci/devices/0000:01:00.0/numa_node", "0");
        self.write(
            "/sys/class/block/nvme1n1/device/nvme1/numa_node",
            &last_node.to_string(),
        );
    }

    fn add_network_card(&self, node: usize, affinity: &str) {
        let device = "/sys/devices/pci1/0000:81:00.0";
        self.link("/sys/class/net/eth0", &format!("{device}/net/eth0"));
        self.link("/sys/class/net/eth0/device", device);
        self.link("/sys/bus/pci/devices/0000:81:00.0", device);
        self.write(&format!("{device}/numa_node"), &node.to_string());
        let mut table = String::from("CPU0 CPU1\n");
        for irq in 100..=MANAGED_IRQ {
            self.write(&format!("{device}/msi_irqs/{irq}"), "msix");
            self.write(&Irq::affinity_path(irq), affinity);
            table += &format!("{irq}: 0 0 PCI-MSIX eth0\n");
        }
        self.write("/proc/interrupts", &table);
        let managed = under(&self.root, &Irq::affinity_path(MANAGED_IRQ));
        fs::set_permissions(managed, Permissions::from_mode(0o444)).unwrap();
    }

    fn allow(&self, cpus: &str) {
        self.write("/proc/self/status", &format!("Cpus_allowed_list:\t{cpus}"));
    }

    fn write(&self, path: &str, text: &str) {
        let path = under(&self.root, path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    fn link(&self, path: &str, target: &str) {
        let path = under(&self.root, path);
        let target = under(&self.root, target);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::create_dir_all(&target).unwrap();
        symlink(target, path).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(under(&self.root, path))
            .unwrap()
            .trim()
            .to_owned()
    }

    fn has(&self, path: &str) -> bool {
        under(&self.root, path).exists()
    }

    fn topology(&self) -> Topology {
        Topology::from_readings(&read_machine(&self.root))
    }

    fn probe_with_second_drive(&self, minor: u32) -> Report {
        let readings = read_machine(&self.root);
        let mut checks = passing_checks((259, 0));
        let mut second = passing_checks((259, minor));
        checks.directory.path = String::from("/mnt/0/a");
        second.directory.path = format!("/mnt/{minor}/b");
        checks
            .other_directories
            .push((second.directory, second.device));
        checks.limits.cores = Placement::default_cores(&Topology::from_readings(&readings));
        Report::new(&readings, checks)
    }

    fn probe(&self) -> Report {
        self.probe_with_second_drive(1)
    }

    fn apply(&self, mode: Mode) -> Vec<Change> {
        apply::apply(&self.root, &self.probe(), "corelog", mode).unwrap()
    }

    fn undo(&self, mode: Mode) -> Vec<Change> {
        apply::undo(&self.root, mode).unwrap()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

#[test]
fn each_machine_shape_is_divided_tuned_and_restored() {
    for ((nodes, cores, threads), core_cpus, interrupt_cpus) in [
        ((1, 1, 2), "0-1", ""),
        ((1, 4, 1), "0-3", ""),
        ((1, 4, 2), "0-7", ""),
        ((1, 8, 2), "1-7,9-15", "0,8"),
        ((2, 8, 2), "1-7,9-15", "0,8,16,24"),
        ((1, 64, 1), "8-63", "0-7"),
        ((4, 8, 2), "1-7,9-15,17-23,25-31", "0,8,16,24,32,40,48,56"),
        ((2, 32, 2), "4-31,36-63", "0-3,32-35,64-67,96-99"),
    ] {
        let machine = Machine::new(nodes, cores, threads);
        let before = machine.probe();
        assert_eq!(format_cpu_list(&before.placement.core_cpus), core_cpus);
        assert_eq!(
            format_cpu_list(&before.placement.interrupt_cpus),
            interrupt_cpus
        );

        let changes = machine.apply(Mode::Execute);
        assert!(
            changes
                .iter()
                .all(|change| change.outcome == Outcome::Changed),
            "{changes:?}"
        );
        assert_eq!(finding_ids(&machine.probe()), []);
        assert!(machine.apply(Mode::DryRun).is_empty());

        assert_eq!(machine.undo(Mode::Execute).len(), changes.len());
        assert_eq!(machine.probe().findings, before.findings);
        assert!(!machine.has(LIMITS));
    }
}

#[test]
fn any_core_count_up_to_the_usable_cpus_fits_a_dedicated_machine() {
    let topology = Machine::new(2, 8, 2).topology();
    let place = |cores| Placement::dedicated(&topology, cores, MachineShare::WHOLE, Some(0));
    for cores in 1..=32 {
        let placement = place(cores);
        let distinct = BTreeSet::from_iter(&placement.core_cpus);
        assert_eq!(distinct.len(), cores);
        assert!(
            !placement
                .support_cpus
                .iter()
                .any(|cpu| distinct.contains(cpu))
        );
    }
    assert_eq!(place(4).core_cpus, [1, 9, 2, 10]);
    assert_eq!(place(28).worker_cpus(&topology, Some(1)), [8, 24]);
    assert!(
        place(31).support_cpus.is_empty(),
        "one CPU cannot serve 31 cores"
    );
    assert_eq!(place(33), Placement::default());
}

#[test]
fn cpuset_and_offline_cpus_limit_the_choice() {
    let machine = Machine::new(2, 8, 2);
    machine.allow("8-15,24-255");
    assert_eq!(
        format_cpu_list(&machine.probe().placement.core_cpus),
        "9-15,25-31"
    );

    machine.allow("3,5,19,21");
    let topology = machine.topology();
    assert_eq!(Placement::default_cores(&topology), 4);
    let place = |disk_cpu| Placement::dedicated(&topology, 2, MachineShare::WHOLE, disk_cpu);
    assert_eq!(place(None).core_cpus, [3, 5]);
    assert_eq!(place(Some(21)).core_cpus, [21, 3]);

    let listed = Placement::explicit(&topology, &[21, 5]).unwrap();
    assert_eq!(
        (listed.core_cpus, listed.support_cpus),
        (vec![21, 5], vec![3, 19])
    );
    assert!(
        Placement::explicit(&topology, &[4])
            .unwrap_err()
            .contains("only 3,5,19,21")
    );
    assert!(
        Placement::explicit(&topology, &[3, 3])
            .unwrap_err()
            .contains("twice")
    );
}

#[test]
fn broker_pins_only_if_it_fills_its_cpus_and_has_no_lower_quota() {
    let machine = Machine::new(2, 8, 2);
    let is_pinned = |cores, quota: &str| {
        let mut readings = read_machine(&machine.root);
        readings.add_text("/proc/self/cgroup", "0::/");
        readings.add_text("/sys/fs/cgroup/cpu.max", format!("{quota} 100000"));
        let topology = Topology::from_readings(&readings);
        Placement::automatic(&topology, cores, MachineShare::WHOLE, None) != Placement::default()
    };
    assert!(is_pinned(14, "max") && is_pinned(32, "max"));
    assert!(!is_pinned(1, "max") && !is_pinned(13, "max"));
    assert!(!is_pinned(14, "1600000"));

    // The static CPU manager of Kubernetes gives a container its own CPUs, and a quota of as many.
    machine.allow("3,5,19,21");
    assert!(is_pinned(4, "400000"));
}

#[test]
fn colocated_brokers_get_disjoint_cpus_or_stay_unpinned() {
    let topology = Machine::new(1, 3, 2).topology();
    let place = |cores, index| {
        Placement::automatic(
            &topology,
            cores,
            MachineShare { index, brokers: 3 },
            Some(4),
        )
        .core_cpus
    };
    assert_eq!(
        [place(2, 0), place(2, 1), place(2, 2)],
        [[0, 3], [4, 1], [2, 5]]
    );
    assert!(place(3, 1).is_empty());
}

#[test]
fn probe_finds_the_node_of_each_drive_and_a_shared_disk() {
    let machine = Machine::new(2, 2, 1);
    let report = machine.probe();
    let nodes = Vec::from_iter(report.drives().map(|(_, storage)| storage.numa_node()));
    assert_eq!(nodes, [Some(0), Some(1)]);

    let findings = finding_ids(&machine.probe_with_second_drive(0));
    let count = |wanted| findings.iter().filter(|(_, id)| *id == wanted).count();
    assert_eq!((count("disk.shared"), count("disk.scheduler")), (1, 1));
}

#[test]
fn interrupts_move_to_the_node_of_their_card_and_irqbalance_follows() {
    let machine = Machine::new(2, 16, 2);
    machine.link(
        "/etc/systemd/system/multi-user.target.wants/irqbalance.service",
        "/lib/irqbalance.service",
    );
    machine.apply(Mode::Execute);
    let affinities =
        Vec::from_iter((100..=MANAGED_IRQ).map(|irq| machine.read(&Irq::affinity_path(irq))));
    assert_eq!(
        affinities,
        ["16", "17", "48", "49", "16", "17", "48", "49", "0-63"]
    );
    let drop_in = "/etc/systemd/system/irqbalance.service.d/corelog.conf";
    assert!(
        machine
            .read(drop_in)
            .ends_with("CPULIST=2-15,18-31,34-47,50-63")
    );
    assert_eq!(
        machine.read("/sys/class/block/nvme2n1/queue/scheduler"),
        "none [mq-deadline]"
    );
    assert_eq!(finding_ids(&machine.probe()), []);

    // A second run with other values keeps the originals.
    machine.allow("0-47");
    assert!(!machine.apply(Mode::Execute).is_empty());
    machine.undo(Mode::Execute);
    assert!(!machine.has(drop_in));
    assert_eq!(machine.read(&Irq::affinity_path(100)), "0-63");
}

#[test]
fn dry_runs_write_nothing() {
    let machine = Machine::new(1, 2, 1);
    let before = read_machine(&machine.root);
    let planned = machine.apply(Mode::DryRun);
    assert_eq!(read_machine(&machine.root), before);
    assert!(!machine.has("/etc") && !machine.has("/var"));

    assert_eq!(machine.apply(Mode::Execute).len(), planned.len());
    assert_eq!(machine.undo(Mode::DryRun).len(), planned.len());
    assert_eq!(machine.read(SCHEDULER), "none");
}

#[test]
fn undo_keeps_later_changes_and_the_kernel_settings_of_a_new_boot() {
    let machine = Machine::new(1, 2, 1);
    machine.apply(Mode::Execute);
    machine.write(SCHEDULER, "none [kyber]");
    machine.undo(Mode::Execute);
    assert_eq!(machine.read(SCHEDULER), "none [kyber]");
    assert_eq!(machine.read(GOVERNOR), "powersave");

    machine.apply(Mode::Execute);
    machine.write(BOOT_ID, "second");
    machine.undo(Mode::Execute);
    assert_eq!(machine.read(GOVERNOR), "performance");
    assert!(!machine.has(LIMITS));
}

#[test]
fn failed_change_does_not_stop_the_others_but_a_damaged_undo_file_does() {
    let machine = Machine::new(1, 2, 1);
    machine.write("/etc/security", "not a directory");
    let changes = machine.apply(Mode::Execute);
    assert!(
        matches!(changes[0].outcome, Outcome::Failed(_)),
        "{changes:?}"
    );
    assert_eq!(machine.read(GOVERNOR), "performance");

    machine.undo(Mode::Execute);
    machine.write("/var/lib/corelog-tune/undo.toml", "");
    assert!(apply::apply(&machine.root, &machine.probe(), "corelog", Mode::Execute).is_err());
    assert_eq!(machine.read(GOVERNOR), "powersave");
}
