//! Reads system information from `/proc` and `/sys`, and tests the capabilities that they do not
//! report. `corelog_tuning::probe` interprets the results.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use corelog_node::{MachineShare, Settings};
use corelog_runtime::{
    check_locked_memory, directory, nearest_existing_directory, probe_direct_io, probe_io_uring,
};
use corelog_shard::cpus::device_number;
use corelog_shard::resources::Resources;
use corelog_tuning::probe::{
    DataDirectory, DeviceNumber, DirectIo, Limits, Placement, Report, RingProbe, RuntimeChecks,
    Shortfall, Topology,
};
use corelog_tuning::sysfs::read_machine;

/// The interval over which CPU steal time is measured. The kernel counts it in 10 ms ticks.
const STEAL_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Describes this machine and the problems that a broker with `settings` would have on it. Takes one
/// second. `root` is the canonical path that contains `proc` and `sys`. `cpus` is empty if the broker chooses them.
///
/// The only side effect is that the process raises its resource limits, as a broker does. If a
/// data directory does not exist, its nearest existing ancestor is probed.
///
/// # Errors
/// If the path of a data directory is not a directory, or a listed CPU is not usable.
pub fn probe(settings: &Settings, cores: usize, cpus: &[usize], root: &Path) -> io::Result<Report> {
    let describe_path = |path: &PathBuf| {
        describe(path, settings, cores)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    };
    let paths = settings.drive_paths();
    let (directory, device) = describe_path(&paths[0])?;
    let other_directories = paths[1..]
        .iter()
        .map(describe_path)
        .collect::<io::Result<_>>()?;
    let readings = read_machine(root);
    let explicit_placement = (!cpus.is_empty())
        .then(|| Placement::explicit(&Topology::from_readings(&readings), cpus))
        .transpose()
        .map_err(io::Error::other)?;
    thread::sleep(STEAL_SAMPLE_INTERVAL);
    let checks = RuntimeChecks {
        stat_later: fs::read_to_string(root.join("proc/stat")).ok(),
        io_uring: ring_support(),
        limits: limits(cores, &settings.resources(cores, MachineShare::WHOLE)?),
        directory,
        device,
        other_directories,
        explicit_placement,
    };
    Ok(Report::new(&readings, checks))
}

fn describe(
    path: &Path,
    settings: &Settings,
    cores: usize,
) -> io::Result<(DataDirectory, DeviceNumber)> {
    match fs::metadata(path) {
        Ok(metadata) if !metadata.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Err(error),
        _ => {}
    }
    let path = nearest_existing_directory(path)
        .ok_or(io::ErrorKind::NotFound)?
        .canonicalize()?;
    let space = directory::space_blocking(&path).ok();
    let total_bytes = space.map(|space| space.total_bytes);
    let thresholds = settings
        .resources(cores, MachineShare::WHOLE)?
        .disk_settings
        .thresholds(total_bytes.unwrap_or(0), 0);
    let directory = DataDirectory {
        path: path.to_string_lossy().into_owned(),
        total_bytes,
        available_bytes: space.map(|space| space.available_bytes),
        low_bytes: thresholds.low_free_bytes,
        full_bytes: thresholds.full_free_bytes,
        direct_io: direct_io_support(&path),
    };
    Ok((directory, device_number(&path)?))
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

fn limits(cores: usize, resources: &Resources) -> Limits {
    let shortfall = check_locked_memory(cores, resources.io_memory_bytes).err();
    Limits {
        cores,
        memory_bytes_per_core: resources.budget_bytes() as u64,
        locked_memory_shortfall: shortfall.map(|shortfall| Shortfall {
            needed_bytes: shortfall.needed_bytes,
            limit_bytes: shortfall.limit_bytes,
        }),
        log_files_per_core: resources.open_files,
        connections_per_core: resources.connections,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn probe_describes_the_machine_without_creating_files() {
        let parent = std::env::temp_dir().join(format!("tune-probe-{}", std::process::id()));
        fs::create_dir(&parent).unwrap();
        let settings = Settings {
            data_dir: parent.join("not-there"),
            ..Settings::default()
        };
        let report = probe(&settings, 1, &[], Path::new("/")).unwrap();
        let remaining = Vec::from_iter(fs::read_dir(&parent).unwrap());
        fs::remove_dir(&parent).unwrap();
        assert!(remaining.is_empty(), "{remaining:?} was left behind");
        assert!(report.memory.total_bytes.is_some_and(|bytes| bytes > 0));
        assert!(!report.processors.usable.is_empty());
        assert!(report.system.kernel_version().is_some());
    }
}
