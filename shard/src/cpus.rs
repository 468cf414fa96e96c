//! Reads the machine's CPU topology and the devices of directories, for a broker and for benchmarks.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corelog_runtime::nearest_existing_directory;
use corelog_tuning::probe::readings::{DEVICE_PATTERNS, TOPOLOGY_PATTERNS};
use corelog_tuning::probe::{DeviceNumber, MachineShare, Placement, Readings, Storage, Topology};
use corelog_tuning::sysfs;

/// Reads the topology. Once a broker runs in this process, only its support CPUs appear as usable.
pub fn read_topology() -> Topology {
    Topology::from_readings(&sysfs::read(Path::new("/"), TOPOLOGY_PATTERNS))
}

/// The CPUs for a benchmark with `cores` and the directory `data`, on an idle machine. Empty if there are too few.
pub fn core_cpus(cores: usize, data: Option<&Path>) -> Vec<usize> {
    let storage =
        data.and_then(|path| storage_of(&sysfs::read(Path::new("/"), DEVICE_PATTERNS), path));
    let disk_cpu = storage.and_then(|storage| storage.interrupt_cpu());
    Placement::dedicated(&read_topology(), cores, MachineShare::WHOLE, disk_cpu).core_cpus
}

/// The device of the file system that contains `path`.
///
/// # Errors
/// If `path` cannot be accessed.
pub fn device_number(path: &Path) -> io::Result<DeviceNumber> {
    let device = path.metadata()?.dev();
    Ok(DeviceNumber {
        major: rustix::fs::major(device),
        minor: rustix::fs::minor(device),
    })
}

/// The storage that holds `path` or its nearest existing ancestor. `None` if that cannot be accessed.
pub fn storage_of(readings: &Readings, path: &Path) -> Option<Storage> {
    let path = nearest_existing_directory(path)?.canonicalize().ok()?;
    let device = device_number(&path).ok()?;
    Some(Storage::from_readings(
        readings,
        &path.to_string_lossy(),
        device,
    ))
}
