//! The location of a cluster's objects, and the default object store in the data directory.

use std::io;
use std::path::{Path, PathBuf};

use corelog_engine::ids::ClusterId;
use corelog_engine::metadata::Image;

use super::drives::Members;

/// The subdirectory of the data directory that is the default store of a standalone broker with one drive.
pub const DEFAULT_DIRECTORY: &str = "objects";

/// The path below `object_store_url` that holds the objects of a cluster. It is the cluster's first ID,
/// because `cluster recover` assigns a new one.
pub fn prefix(image: &Image, cluster: ClusterId) -> String {
    let first = image.recoveries().first();
    first
        .map_or(cluster, |recovery| recovery.request.previous_cluster)
        .to_string()
}

/// The directory of the drive with the objects of a default store, or else of the first drive.
pub(crate) fn store_drive(members: &Members) -> io::Result<&Path> {
    for drive in members.working() {
        if drive.run(|root| Ok(contains_files(&root.join(DEFAULT_DIRECTORY))))? {
            return Ok(&drive.path);
        }
    }
    Ok(members.home())
}

/// The directory of the drive that contains the directory `store`.
pub(crate) fn drive_containing<'a>(members: &'a Members, store: &Path) -> Option<&'a Path> {
    let mut roots = members.working().map(|drive| drive.path.as_path());
    roots.find(|root| {
        store.starts_with(root)
            || root
                .canonicalize()
                .is_ok_and(|root| store.starts_with(root))
    })
}

/// The directory of the default store, if it is missing although the metadata refers to objects.
pub(crate) fn missing_directory(
    data_dir: &Path,
    image: &Image,
    cluster: ClusterId,
) -> Option<PathBuf> {
    let directory = data_dir
        .join(DEFAULT_DIRECTORY)
        .join(prefix(image, cluster));
    let is_missing = directory.try_exists().is_ok_and(|exists| !exists);
    (is_missing && is_in_use(image)).then_some(directory)
}

/// Whether the metadata refers to objects.
pub(crate) fn is_in_use(image: &Image) -> bool {
    let mut partitions = image.partitions();
    image.objects_topic().is_some() || partitions.any(|(_, partition)| partition.remote.is_some())
}

/// Whether `path` is or contains a file. An unreadable directory counts as one.
pub(crate) fn contains_files(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => {
            entries.any(|entry| entry.map_or(true, |entry| contains_files(&entry.path())))
        }
        Err(_) => path.exists(),
    }
}
