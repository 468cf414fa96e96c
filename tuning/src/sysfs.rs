//! Reads files under `/proc` and `/sys` into [`Readings`]. Tests pass a fixture as the root directory.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::probe::Readings;
use crate::probe::readings::{
    DEVICE_PATTERNS, PROBE_PATTERNS, TEXT_BYTES_MAX, TOPOLOGY_PATTERNS, cgroup_limit_paths,
};

/// Reads everything that a probe needs under the canonical path `root`.
pub fn read_machine(root: &Path) -> Readings {
    read(
        root,
        &[TOPOLOGY_PATTERNS, DEVICE_PATTERNS, PROBE_PATTERNS].concat(),
    )
}

/// Reads the paths under the canonical path `root` that match `patterns`, in which `*` stands for one
/// component. With `/proc/self/cgroup`, it also reads the limits of that cgroup. Skips unreadable paths.
pub fn read(root: &Path, patterns: &[&str]) -> Readings {
    let mut readings = Readings::default();
    for path in patterns
        .iter()
        .flat_map(|pattern| expand_glob(root, pattern))
    {
        record(root, &path, &mut readings);
    }
    let cgroup_paths = readings.text("/proc/self/cgroup").map(cgroup_limit_paths);
    for path in cgroup_paths.unwrap_or_default() {
        record(root, &under(root, &path), &mut readings);
    }
    readings
}

/// The location of the absolute `path` under `root`.
pub(crate) fn under(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

/// The returned paths may not exist.
fn expand_glob(root: &Path, pattern: &str) -> Vec<PathBuf> {
    let mut paths = vec![root.to_owned()];
    for part in pattern.split('/').skip(1) {
        paths = match part {
            "*" => paths
                .iter()
                .flat_map(|directory| entries(directory))
                .collect(),
            name => paths.iter().map(|directory| directory.join(name)).collect(),
        };
    }
    paths
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let listed = fs::read_dir(directory).into_iter().flatten();
    listed
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect()
}

/// Records the target of a symbolic link or the content of a file. Returns `None` if it is unreadable.
fn record(root: &Path, path: &Path, readings: &mut Readings) -> Option<()> {
    let name_of = |path: &Path| Some(format!("/{}", path.strip_prefix(root).ok()?.to_str()?));
    let name = name_of(path)?;
    let metadata = path.symlink_metadata().ok()?;
    if metadata.is_symlink() {
        readings.add_link(name, name_of(&path.canonicalize().ok()?)?);
        return Some(());
    }
    let mut bytes = Vec::new();
    let file = File::open(path).ok()?;
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    if metadata.permissions().readonly() {
        readings.mark_read_only(&name);
    }
    readings.add_text(name, String::from_utf8_lossy(&bytes));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_path_component() {
        let paths = expand_glob(Path::new("/"), "/proc/*/status");
        let own_status = PathBuf::from(format!("/proc/{}/status", std::process::id()));
        assert!(paths.contains(&own_status));
        assert!(paths.iter().all(|path| path.ends_with("status")));
    }
}
