//! Checks of the data directory's file system, mount options and free space.

use bytesize::ByteSize;
use corelog_base::shell::quote;

use super::{Finding, Severity, finding};
use crate::probe::storage::Mount;
use crate::probe::{DataDirectory, DirectIo, Storage};

/// The minimum size and alignment of the broker's writes.
const BLOCK_BYTES: u32 = 4096;

const USE_LOCAL_DISK: &str = "set `data_dir` to a directory on a local ext4 or xfs file system";

pub(super) fn check(directory: &DataDirectory, storage: &Storage, findings: &mut Vec<Finding>) {
    let kind = storage.mount.as_ref().map(|mount| &mount.kind[..]);
    let is_memory = matches!(kind, Some("tmpfs" | "ramfs"));
    if !is_memory || matches!(directory.direct_io, DirectIo::Forbidden { .. }) {
        check_direct_io(directory, findings);
    }
    if let Some(mount) = &storage.mount {
        check_file_system(mount, findings);
        check_mount_options(mount, findings);
    }
    check_free_space(directory, findings);
}

fn check_direct_io(directory: &DataDirectory, findings: &mut Vec<Finding>) {
    let condition = match &directory.direct_io {
        DirectIo::Forbidden { reason: error } => {
            findings.push(finding(
                Severity::Critical,
                "directory.access",
                format!(
                    "the current user cannot create files in {}: {error}",
                    directory.path
                ),
                "a broker cannot start as this user",
                "run the probe as the broker's user, or change the directory's owner: `install \
                 -d -o USER DIRECTORY`",
            ));
            return;
        }
        DirectIo::Unavailable { reason: error } => {
            format!(
                "the file system of {} does not support direct I/O: {error}",
                directory.path
            )
        }
        DirectIo::Available {
            offset_align_bytes: Some(align),
            ..
        } if *align > BLOCK_BYTES => {
            format!(
                "the file system of {} requires {align}-byte alignment for direct I/O",
                directory.path
            )
        }
        _ => return,
    };
    findings.push(finding(
        Severity::Critical,
        "directory.direct_io",
        condition,
        "a broker requires direct I/O in 4096-byte blocks and cannot store logs here",
        USE_LOCAL_DISK,
    ));
}

fn check_file_system(mount: &Mount, findings: &mut Vec<Finding>) {
    let (severity, impact, remedy) = match mount.kind.as_str() {
        "tmpfs" | "ramfs" => (
            Severity::Critical,
            "all records, including acknowledged ones, are lost on reboot",
            USE_LOCAL_DISK,
        ),
        "overlay" | "aufs" => (
            Severity::Warning,
            "the directory is in the container's writable layer, so removing the container \
             deletes all records",
            "mount a volume (Docker: `--volume /srv/corelog:/var/lib/corelog`)",
        ),
        "btrfs" | "zfs" | "bcachefs" => (
            Severity::Warning,
            "copy-on-write amplifies each durable write into several data and metadata writes",
            USE_LOCAL_DISK,
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "9p" | "virtiofs" | "glusterfs" => (
            Severity::Warning,
            "each durable write waits for a remote server or the hypervisor host",
            USE_LOCAL_DISK,
        ),
        kind if kind.starts_with("fuse") => (
            Severity::Warning,
            "each disk operation passes through a user-space process",
            USE_LOCAL_DISK,
        ),
        _ => return,
    };
    findings.push(finding(
        severity,
        "directory.file_system",
        format!("the file system at {} is {}", mount.mount_point, mount.kind),
        impact,
        remedy,
    ));
}

fn check_mount_options(mount: &Mount, findings: &mut Vec<Finding>) {
    let has = |name: &str| mount.options.iter().any(|option| option == name);
    let mount_point = quote(&mount.mount_point);
    let mut add = |severity, option: &str, impact: &str, remedy: String| {
        findings.push(finding(
            severity,
            "directory.mount_options",
            format!("{mount_point} is mounted with `{option}`"),
            impact,
            remedy,
        ));
    };
    if has("ro") {
        let remedy = format!("mount -o remount,rw {mount_point}");
        add(
            Severity::Critical,
            "ro",
            "the broker cannot write to a read-only file system",
            remedy,
        );
    }
    for option in ["nobarrier", "barrier=0"] {
        if has(option) {
            add(
                Severity::Critical,
                option,
                "the disk cache is never flushed, so a power failure can lose acknowledged records",
                format!("mount -o remount,barrier=1 {mount_point}"),
            );
        }
    }
    if has("data=journal") {
        add(
            Severity::Warning,
            "data=journal",
            "direct I/O is disabled, so each record is copied in memory and written twice",
            format!(
                "remove `data=journal` from /etc/fstab, then run `umount {mount_point} && mount \
                 {mount_point}`; a remount cannot change this option"
            ),
        );
    }
    if has("sync") {
        add(
            Severity::Warning,
            "sync",
            "all writes wait for the disk, even those that do not need to be durable yet",
            format!("mount -o remount,async {mount_point}"),
        );
    }
    if has("discard") && mount.kind != "btrfs" {
        add(
            Severity::Hint,
            "discard",
            "each segment deletion issues an immediate discard, which stalls some disks",
            format!(
                "run `mount -o remount,nodiscard {mount_point}` and `systemctl enable --now fstrim.timer`"
            ),
        );
    }
}

fn check_free_space(directory: &DataDirectory, findings: &mut Vec<Finding>) {
    let Some(free_bytes) = directory.available_bytes else {
        return;
    };
    let (severity, impact) = if free_bytes < directory.full_bytes {
        (Severity::Critical, "publishes are rejected")
    } else if free_bytes < directory.low_bytes {
        (Severity::Warning, "topic creation is rejected")
    } else {
        return;
    };
    findings.push(finding(
        severity,
        "directory.free_space",
        format!(
            "only {} of disk space is free in {}",
            ByteSize(free_bytes),
            directory.path
        ),
        impact,
        "free disk space or reduce retention (`retention.ms`, `retention.bytes`)",
    ));
}
