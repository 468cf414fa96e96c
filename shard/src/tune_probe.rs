//! Reads what this machine says of itself and tries what no file tells. What it means is judged in `corelog_tuning::probe`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use corelog_tuning::probe::readings::{TEXT_BYTES_MAX, WANTED, cgroup_limits};
use corelog_tuning::probe::{Folder, Limits, Readings, Report, Shortfall, Tried};

use crate::broker::BrokerOptions;
use crate::resources::Resources;
use crate::uring::{ask_for_ring, check_locked_memory, directory, nearest_folder, try_direct_io};

/// How long the host is watched for time that it gives to others. The kernel counts in steps of 10 ms.
const WATCHED: Duration = Duration::from_secs(1);

const TIMES: &str = "/proc/stat";

/// What this machine is for a broker with these options, and what of it will hurt. Takes a second.
///
/// Nothing is changed but this process's own limits, which are raised as a broker raises them. A data folder that is not
/// there is not made: the nearest one above it is looked at.
///
/// # Errors
/// If the data folder is something else, or no folder above it can be found.
pub fn tune_probe(options: &BrokerOptions) -> io::Result<Report> {
    match fs::metadata(&options.data_dir) {
        Ok(found) if !found.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Err(error),
        _ => {}
    }
    let folder = nearest_folder(&options.data_dir)
        .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?
        .canonicalize()?;
    let readings = read_machine();
    thread::sleep(WATCHED);
    let device = fs::metadata(&folder)?.dev();
    let resources = options.resolve_resources()?;
    let tried = Tried {
        stat_later: text_of(Path::new(TIMES)),
        device: (libc::major(device), libc::minor(device)),
        io_uring: ask_for_ring(),
        limits: limits(options, &resources),
        folder: describe(&folder, &resources),
    };
    Ok(Report::new(&readings, tried))
}

fn describe(folder: &Path, resources: &Resources) -> Folder {
    let space = directory::space_now(folder).ok();
    Folder {
        path: folder.to_string_lossy().into_owned(),
        total_bytes: space.map(|space| space.total_bytes),
        available_bytes: space.map(|space| space.available_bytes),
        low_bytes: resources.disk_low_bytes,
        full_bytes: resources.disk_full_bytes,
        direct_io: try_direct_io(folder),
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
    for path in WANTED.iter().flat_map(|pattern| matching(pattern)) {
        read(&path, &mut readings);
    }
    let groups = readings.text("/proc/self/cgroup").map(cgroup_limits);
    for path in groups.unwrap_or_default() {
        read(Path::new(&path), &mut readings);
    }
    readings
}

/// Paths of this form; a `*` stands for any one name. Not all of them need to be there.
fn matching(pattern: &str) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::from("/")];
    for part in pattern.split('/').skip(1) {
        found = match part {
            "*" => found.iter().flat_map(|folder| entries(folder)).collect(),
            name => found.iter().map(|folder| folder.join(name)).collect(),
        };
    }
    found
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let listed = fs::read_dir(folder).into_iter().flatten();
    listed
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect()
}

/// Takes note of a link's target or a file's text. What cannot be read is left out.
fn read(path: &Path, readings: &mut Readings) {
    let Some(name) = path.to_str() else {
        return;
    };
    if path.is_symlink() {
        if let Ok(target) = path.canonicalize() {
            readings.add_link(name, target.to_string_lossy());
        }
    } else if let Some(text) = text_of(path) {
        readings.add_text(name, text);
    }
}

fn text_of(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let file = File::open(path).ok()?;
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_changes_nothing_in_the_folder_and_finds_the_machine() {
        let above = std::env::temp_dir().join(format!("tune-probe-{}", std::process::id()));
        fs::create_dir(&above).unwrap();
        let options = BrokerOptions::new(above.join("not-there"));
        let report = tune_probe(&options).unwrap();
        let left = entries(&above);
        fs::remove_dir(&above).unwrap();
        assert!(left.is_empty(), "{left:?} was left behind");
        assert!(report.memory.total_bytes.is_some_and(|bytes| bytes > 0));
        assert!(!report.processors.usable.is_empty());
        assert!(report.system.kernel_version().is_some());
    }

    #[test]
    fn a_star_stands_for_one_name() {
        let found = matching("/proc/*/status");
        let own = PathBuf::from(format!("/proc/{}/status", std::process::id()));
        assert!(found.contains(&own));
        assert!(found.iter().all(|path| path.ends_with("status")));
    }
}
