//! Reads system information from `/proc` and `/sys`, and tests the capabilities that they do not
//! report. `corelog_tuning::probe` interprets the results.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use corelog_runtime::{
    check_locked_memory, directory, nearest_existing_directory, probe_direct_io, probe_io_uring,
};
use corelog_shard::broker::BrokerOptions;
use corelog_shard::resources::Resources;
use corelog_tuning::probe::readings::{PATH_PATTERNS, TEXT_BYTES_MAX, cgroup_limit_paths};
use corelog_tuning::probe::{
    DataDirectory, DeviceNumber, DirectIo, Limits, Readings, Report, RingProbe, RuntimeChecks,
    Shortfall,
};

/// The interval over which CPU steal time is measured. The kernel counts it in 10 ms ticks.
const STEAL_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const PROC_STAT: &str = "/proc/stat";

/// Describes this machine and the problems that a broker with `options` would have on it. Takes one
/// second.
///
/// The only side effect is that the process raises its resource limits, as a broker does. If the
/// data directory does not exist, its nearest existing ancestor is probed.
///
/// # Errors
/// If the data directory path is not a directory or has no existing ancestor.
pub fn tune_probe(options: &BrokerOptions) -> io::Result<Report> {
    match fs::metadata(&options.data_dir) {
        Ok(metadata) if !metadata.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Err(error),
        _ => {}
    }
    let directory = nearest_existing_directory(&options.data_dir)
        .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?
        .canonicalize()?;
    let readings = read_machine();
    thread::sleep(STEAL_SAMPLE_INTERVAL);
    let device = fs::metadata(&directory)?.dev();
    let resources = options.resolve_resources()?;
    let checks = RuntimeChecks {
        stat_later: read_text(Path::new(PROC_STAT)),
        device: DeviceNumber {
            major: rustix::fs::major(device),
            minor: rustix::fs::minor(device),
        },
        io_uring: ring_support(),
        limits: limits(options, &resources),
        directory: describe(&directory, &resources),
    };
    Ok(Report::new(&readings, checks))
}

fn describe(directory: &Path, resources: &Resources) -> DataDirectory {
    let space = directory::space_blocking(directory).ok();
    DataDirectory {
        path: directory.to_string_lossy().into_owned(),
        total_bytes: space.map(|space| space.total_bytes),
        available_bytes: space.map(|space| space.available_bytes),
        low_bytes: resources.disk_low_free_bytes,
        full_bytes: resources.disk_full_free_bytes,
        direct_io: direct_io_support(directory),
    }
}

fn ring_support() -> RingProbe {
    match probe_io_uring() {
        Ok(ring) => RingProbe::Available {
            features: ring.features,
            operations: ring.operations,
        },
        Err(error) => RingProbe::Unavailable {
            is_forbidden: error.kind() == io::ErrorKind::PermissionDenied,
            error: error.to_string(),
        },
    }
}

fn direct_io_support(directory: &Path) -> DirectIo {
    match probe_direct_io(directory) {
        Ok(Some(alignment)) if alignment.offset_bytes == 0 => DirectIo::Unavailable {
            reason: String::from("statx reports no direct I/O support"),
        },
        Ok(alignment) => DirectIo::Available {
            offset_align_bytes: alignment.map(|alignment| alignment.offset_bytes),
            memory_align_bytes: alignment.map(|alignment| alignment.memory_bytes),
        },
        Err(error) => {
            let reason = error.to_string();
            match error.kind() {
                io::ErrorKind::InvalidInput => DirectIo::Unavailable { reason },
                io::ErrorKind::PermissionDenied => DirectIo::Forbidden { reason },
                _ => DirectIo::Unknown { reason },
            }
        }
    }
}

fn limits(options: &BrokerOptions, resources: &Resources) -> Limits {
    let shortfall = check_locked_memory(options.cores, resources.io_memory_bytes).err();
    Limits {
        cores: options.cores,
        memory_bytes_per_core: resources.memory_bytes as u64,
        locked_memory_shortfall: shortfall.map(|shortfall| Shortfall {
            needed_bytes: shortfall.needed_bytes,
            limit_bytes: shortfall.limit_bytes,
        }),
        log_files_per_core: resources.open_files,
        connections_per_core: resources.connections,
    }
}

fn read_machine() -> Readings {
    let mut readings = Readings::default();
    for path in PATH_PATTERNS
        .iter()
        .flat_map(|pattern| expand_glob(pattern))
    {
        read(&path, &mut readings);
    }
    let cgroup_paths = readings.text("/proc/self/cgroup").map(cgroup_limit_paths);
    for path in cgroup_paths.unwrap_or_default() {
        read(Path::new(&path), &mut readings);
    }
    readings
}

/// Expands a pattern in which `*` matches one path component. The returned paths may not exist.
fn expand_glob(pattern: &str) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::from("/")];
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

/// Records the target of a symbolic link or the content of a file. Skips unreadable paths.
fn read(path: &Path, readings: &mut Readings) {
    let Some(name) = path.to_str() else {
        return;
    };
    if path.is_symlink() {
        if let Ok(target) = path.canonicalize() {
            readings.add_link(name, target.to_string_lossy());
        }
    } else if let Some(text) = read_text(path) {
        readings.add_text(name, text);
    }
}

fn read_text(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let file = File::open(path).ok()?;
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_describes_the_machine_without_creating_files() {
        let parent = std::env::temp_dir().join(format!("tune-probe-{}", std::process::id()));
        fs::create_dir(&parent).unwrap();
        let options = BrokerOptions::new(parent.join("not-there"));
        let report = tune_probe(&options).unwrap();
        let remaining = entries(&parent);
        fs::remove_dir(&parent).unwrap();
        assert!(remaining.is_empty(), "{remaining:?} was left behind");
        assert!(report.memory.total_bytes.is_some_and(|bytes| bytes > 0));
        assert!(!report.processors.usable.is_empty());
        assert!(report.system.kernel_version().is_some());
    }

    #[test]
    fn wildcard_matches_one_path_component() {
        let paths = expand_glob("/proc/*/status");
        let own_status = PathBuf::from(format!("/proc/{}/status", std::process::id()));
        assert!(paths.contains(&own_status));
        assert!(paths.iter().all(|path| path.ends_with("status")));
    }
}
