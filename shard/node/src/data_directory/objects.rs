//! The location of a cluster's objects, and the default object store in the data directory.

use std::io;
use std::path::{Path, PathBuf};

use corelog_engine::ids::ClusterId;
use corelog_engine::metadata::Image;

use super::drives::{Drive, Members};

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

/// The drive with the objects of a default store, or else the first drive.
pub(crate) fn store_drive(members: &Members) -> io::Result<&Drive> {
    Ok(find_objects(members)?.unwrap_or(&members.drives[0]))
}

fn find_objects(members: &Members) -> io::Result<Option<&Drive>> {
    for drive in members.working() {
        if drive.run(|root| Ok(contains_files(&root.join(DEFAULT_DIRECTORY))))? {
            return Ok(Some(drive));
        }
    }
    Ok(None)
}

/// The paths on the drives with which a store's directory is compared. A start resolves them while it can still be repeated.
pub(crate) struct StorePaths<'a> {
    /// The result of [`store_drive`].
    pub drive: &'a Drive,
    /// The canonical path of the default store, if it has objects.
    pub default_store: Option<PathBuf>,
    /// The configured and the canonical path of each working drive.
    roots: Vec<(&'a Path, PathBuf)>,
}

impl<'a> StorePaths<'a> {
    pub(crate) fn resolve(members: &'a Members) -> io::Result<Self> {
        let canonical = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let with_objects = find_objects(members)?;
        let default_store = with_objects
            .map(|drive| drive.run(move |root| Ok(canonical(&root.join(DEFAULT_DIRECTORY)))))
            .transpose()?;
        let mut roots = Vec::new();
        for drive in members.working() {
            let root = drive.run(move |root| Ok(canonical(root)))?;
            roots.push((drive.path.as_path(), root));
        }
        Ok(Self {
            drive: with_objects.unwrap_or(&members.drives[0]),
            default_store,
            roots,
        })
    }

    /// The directory of the drive that contains the directory `store`.
    pub(crate) fn drive_containing(&self, store: &Path) -> Option<&'a Path> {
        let mut roots = self.roots.iter();
        let found =
            roots.find(|(root, canonical)| store.starts_with(root) || store.starts_with(canonical));
        found.map(|(root, _)| *root)
    }
}

/// The directory of the default store within the data directory, if the metadata refers to objects.
pub(crate) fn required_directory(image: &Image, cluster: ClusterId) -> Option<PathBuf> {
    is_in_use(image).then(|| Path::new(DEFAULT_DIRECTORY).join(prefix(image, cluster)))
}

/// The directory of the default store, if it is missing although the metadata refers to objects.
pub(crate) fn missing_directory(
    data_dir: &Path,
    image: &Image,
    cluster: ClusterId,
) -> Option<PathBuf> {
    let directory = data_dir.join(required_directory(image, cluster)?);
    directory
        .try_exists()
        .is_ok_and(|exists| !exists)
        .then_some(directory)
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
