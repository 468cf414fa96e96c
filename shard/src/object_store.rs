//! Selects and opens the broker's object store.

use std::path::{Path, PathBuf};

use corelog_engine::ids::ClusterId;
use corelog_engine::metadata::Image;
use corelog_store::{Store, StoreOptions, directory_url};

use crate::broker::BrokerOptions;
use crate::data_directory::create_all;

/// The subdirectory of the data directory that is the default store of a standalone broker.
pub const DEFAULT_DIRECTORY: &str = "objects";

/// Returns the validated options of the store, or `None` for a cluster without `object_store_url`.
///
/// # Errors
/// If the options are invalid, or if a standalone broker with objects became a cluster member without a store.
pub(crate) fn resolve(options: &BrokerOptions) -> Result<Option<StoreOptions>, String> {
    let mut store = options.object_store.clone();
    store.threads = store.threads.max(options.cores.div_ceil(2).min(8));
    if !store.url.is_empty() {
        store.check().map_err(|error| error.to_string())?;
        return Ok(Some(store));
    }
    let directory = options.data_dir.join(DEFAULT_DIRECTORY);
    match options.cluster {
        None => {
            store.url = directory_url(&directory).map_err(|error| error.to_string())?;
            Ok(Some(store))
        }
        Some(_) if contains_files(&directory) => Err(format!(
            "{} contains objects, which other brokers cannot read; move them to a shared store and \
             set object_store_url (docs/tiered-storage.md)",
            directory.display()
        )),
        Some(_) => Ok(None),
    }
}

/// The path below `object_store_url` that holds the objects of a cluster. It is the cluster's first ID,
/// because `cluster recover` assigns a new one.
pub fn prefix(image: &Image, cluster: ClusterId) -> String {
    let first = image.recoveries().first();
    first
        .map_or(cluster, |recovery| recovery.request.previous_cluster)
        .to_string()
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

fn is_in_use(image: &Image) -> bool {
    let mut partitions = image.partitions();
    image.objects_topic().is_some() || partitions.any(|(_, partition)| partition.remote.is_some())
}

/// Opens the store without contacting it, and adds a notice if existing objects are out of reach.
pub(crate) fn open(
    options: Option<StoreOptions>,
    prefix: String,
    image: &Image,
    data_dir: &Path,
    notices: &mut Vec<String>,
) -> Result<Option<Store>, corelog_store::Error> {
    let is_tiered = image
        .partitions()
        .any(|(_, partition)| partition.remote.is_some());
    let Some(options) = options else {
        if is_tiered {
            notices.push(String::from(
                "the cluster has tiered topics, but this broker cannot upload or read their segments; set object_store_url",
            ));
        }
        return Ok(None);
    };
    let is_in_use = is_in_use(image);
    let store = Store::open(StoreOptions {
        prefix: prefix.clone(),
        is_in_use,
        ..options
    })?;
    // A broker must start even if its disk is full or the store is down.
    let directory = store.directory().filter(|_| !is_in_use);
    if let Some(Err(error)) = directory.map(|directory| create_all(&directory.join(prefix))) {
        notices.push(format!("failed to create {}: {error}", store.url()));
    }
    let default = data_dir.join(DEFAULT_DIRECTORY);
    let in_use = store
        .directory()
        .and_then(|directory| directory.canonicalize().ok());
    if in_use != default.canonicalize().ok() && contains_files(&default) {
        notices.push(format!(
            "{} contains objects that the broker no longer reads; move them to {}",
            default.display(),
            store.url()
        ));
    }
    Ok(Some(store))
}

/// Whether `path` is or contains a file. An unreadable directory counts as one.
fn contains_files(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => {
            entries.any(|entry| entry.map_or(true, |entry| contains_files(&entry.path())))
        }
        Err(_) => path.exists(),
    }
}
