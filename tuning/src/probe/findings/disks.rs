//! Checks of disks and stacked block devices.

use std::collections::BTreeMap;

use super::{Finding, Severity, finding};
use crate::probe::Report;
use crate::probe::storage::{Disk, Layer, LayerKind, Storage};

pub(super) fn check(report: &Report, storage: &Storage, findings: &mut Vec<Finding>) {
    for layer in &storage.layers {
        check_layer(layer, findings);
    }
    let is_virtual = report.system.is_virtual == Some(true);
    for disk in &storage.disks {
        // Virtual disks are often misreported as rotational.
        let is_rotational = disk.rotational == Some(true) && !is_virtual;
        if is_rotational {
            findings.push(finding(
                Severity::Warning,
                "disk.rotational",
                format!("{} is a rotational disk", disk.name),
                "each durable write incurs about 4 to 8 ms of rotational latency",
                "use an SSD",
            ));
        }
        check_write_cache(disk, findings);
        if !is_rotational {
            check_scheduler(disk, findings);
        }
    }
}

fn check_layer(layer: &Layer, findings: &mut Vec<Finding>) {
    let Layer { name, detail, .. } = layer;
    let detail = detail.as_deref().unwrap_or_default();
    match layer.kind {
        LayerKind::Loop => findings.push(finding(
            Severity::Warning,
            "disk.loop",
            format!("{name} is a loop device backed by {detail}"),
            "each write passes through two file systems",
            "use a disk partition or logical volume",
        )),
        LayerKind::Crypt => findings.push(finding(
            Severity::Hint,
            "disk.encryption",
            format!("{name} is encrypted"),
            "encryption uses CPU time for every byte, by default in a separate kernel thread",
            format!(
                "cryptsetup refresh --perf-no_read_workqueue --perf-no_write_workqueue {detail}"
            ),
        )),
        LayerKind::Raid if matches!(detail, "raid4" | "raid5" | "raid6") => findings.push(finding(
            Severity::Warning,
            "disk.raid_level",
            format!("{name} is a {detail} array"),
            "small durable writes require a read-modify-write cycle across several disks",
            "use raid1, raid10, or one disk per broker with replicas in three zones",
        )),
        _ => {}
    }
    if layer.missing > 0 {
        findings.push(finding(
            Severity::Warning,
            "disk.raid_degraded",
            format!("{name} is degraded: {} of its disks missing", layer.missing),
            "another disk failure may destroy all records on this broker",
            format!(
                "identify the missing disk with `mdadm --detail /dev/{name}`, then run `mdadm \
                 /dev/{name} --add DISK`"
            ),
        ));
    }
}

fn check_write_cache(disk: &Disk, findings: &mut Vec<Finding>) {
    if disk.write_cache.as_deref() != Some("write back") || disk.fua != Some(false) {
        return;
    }
    let remedy = if disk.is_virtio {
        "configure the hypervisor to pass through an NVMe disk or to provide FUA (QEMU: \
         `scsi-hd` with `dpofua=on`)"
    } else {
        "use a disk with power-loss protection that reports `write through` or supports FUA"
    };
    findings.push(finding(
        Severity::Warning,
        "disk.flush",
        format!("{} has a volatile write cache and no FUA", disk.name),
        "each durable write requires an additional flush of the entire cache",
        remedy,
    ));
}

fn check_scheduler(disk: &Disk, findings: &mut Vec<Finding>) {
    let impact = match disk.scheduler.as_deref() {
        Some("mq-deadline" | "deadline") => {
            "the scheduler prioritizes reads, so durable writes wait tens of milliseconds while \
             consumers read old records"
        }
        Some("bfq" | "cfq") => "fair queuing between processes adds overhead to each request",
        _ => return,
    };
    let name = &disk.name;
    let scheduler = disk.scheduler.as_deref().unwrap_or_default();
    findings.push(
        finding(
            Severity::Warning,
            "disk.scheduler",
            format!("{name} uses the `{scheduler}` I/O scheduler"),
            impact,
            format!("echo none > /sys/block/{name}/queue/scheduler"),
        )
        .setting(format!("/sys/class/block/{name}/queue/scheduler"), "none"),
    );
}

/// Reports data directories that are on the same disk.
pub(super) fn check_shared(report: &Report, findings: &mut Vec<Finding>) {
    let mut directories = BTreeMap::new();
    for (directory, storage) in report.drives() {
        for disk in &storage.disks {
            if let Some(other) = directories.insert(&disk.name, &directory.path) {
                findings.push(finding(
                    Severity::Warning,
                    "disk.shared",
                    format!("{other} and {} are both on {}", directory.path, disk.name),
                    "the directories share its bandwidth and fail together",
                    "check that every drive is mounted, and list one directory for each",
                ));
            }
        }
    }
}
