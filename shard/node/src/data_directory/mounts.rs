//! Tells an empty drive from the mount point of a missing one, by the mounts that the host is configured to have.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::list_names;

/// Fails if `path` is at or below a mount point of fstab(5) or systemd.mount(5) where nothing is mounted.
pub(super) fn reject_unmounted(path: &Path) -> io::Result<()> {
    reject_unmounted_on(Path::new("/"), path)
}

/// Like [`reject_unmounted`], with `etc` and `proc` below `host`.
pub(super) fn reject_unmounted_on(host: &Path, path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let resolved = resolve(&path);
    let Ok(table) = fs::read(host.join("proc/self/mounts")) else {
        return Ok(());
    };
    let mounted = mount_points(&String::from_utf8_lossy(&table));
    for (point, source) in configured_mounts(host) {
        // The table of a chroot has no entry for the root.
        if point.parent().is_some()
            && (path.starts_with(&point) || resolved.starts_with(&point))
            && !mounted.contains(&resolve(&point))
        {
            return Err(io::Error::other(format!(
                "{} has no data, and {} is not mounted: mount it, or remove it from {}",
                path.display(),
                point.display(),
                source.display()
            )));
        }
    }
    Ok(())
}

/// Each mount point, with the file that names it. A container usually has none of these files.
fn configured_mounts(host: &Path) -> Vec<(PathBuf, PathBuf)> {
    let read =
        |file: &Path| String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    let fstab = host.join("etc/fstab");
    let units = host.join("etc/systemd/system");
    let mut mounts = Vec::new();
    for point in mount_points(&read(&fstab)) {
        mounts.push((point, fstab.clone()));
    }
    for name in list_names(&units).unwrap_or_default() {
        let unit = units.join(name);
        if unit.extension().is_none_or(|kind| kind != "mount") {
            continue;
        }
        for (key, value) in read(&unit).lines().filter_map(|line| line.split_once('=')) {
            if key.trim() == "Where" {
                mounts.push((PathBuf::from(value.trim()), unit.clone()));
            }
        }
    }
    mounts
}

/// The second column of a table in the format of fstab(5).
fn mount_points(table: &str) -> Vec<PathBuf> {
    table
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(|point| PathBuf::from(point.replace("\\040", " ")))
        .collect()
}

/// Follows the symbolic links in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let through = |ancestor: &Path| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(ancestor.canonicalize().ok()?.join(rest))
    };
    path.ancestors()
        .find_map(through)
        .unwrap_or_else(|| path.to_owned())
}
