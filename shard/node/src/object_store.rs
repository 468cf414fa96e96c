//! Selects and opens the broker's object store.

use std::path::Path;

use corelog_engine::metadata::Image;
use corelog_engine::tier::format::Kind;
use corelog_store::{Store, StoreOptions, directory_url};

use crate::data_directory::objects::is_in_use;
use crate::data_directory::{create_all, privacy};

pub use crate::data_directory::objects::{DEFAULT_DIRECTORY, prefix};

/// The number of partitions whose manifests identify a bucket. The first may have been deleted while the broker was down.
const MANIFEST_DIRECTORIES_MAX: usize = 8;

/// Returns the validated options of the store, or `None` without `object_store_url`. Only a standalone broker with one
/// drive `has_default`: with several, the loss of the store's drive would damage the partitions on the others.
///
/// # Errors
/// If the options are invalid.
pub(crate) fn resolve(
    mut store: StoreOptions,
    cores: usize,
    data_dir: &Path,
    has_default: bool,
) -> Result<Option<StoreOptions>, String> {
    store.threads = store.threads.max(cores.div_ceil(2).min(8));
    if !store.url.is_empty() {
        store.check().map_err(|error| error.to_string())?;
    } else if has_default {
        let directory = data_dir.join(DEFAULT_DIRECTORY);
        store.url = directory_url(&directory).map_err(|error| error.to_string())?;
    } else {
        return Ok(None);
    }
    Ok(Some(store))
}

/// Opens the store without contacting it, and adds a notice if existing objects are out of reach.
/// `default_store` is the canonical path of the default store, if it has objects.
pub(crate) fn open(
    options: Option<StoreOptions>,
    prefix: String,
    image: &Image,
    default_store: Option<&Path>,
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
    let manifest_directories = image
        .partitions()
        .filter(|(_, partition)| {
            partition
                .remote
                .as_ref()
                .is_some_and(|log| log.manifest.is_some())
        })
        .map(|(id, _)| Kind::Manifest.prefix(id))
        .take(MANIFEST_DIRECTORIES_MAX)
        .collect();
    let store = Store::open(StoreOptions {
        prefix: prefix.clone(),
        is_in_use,
        manifest_directories,
        ..options
    })?;
    // A broker must start even if its disk is full or the store is down.
    if !is_in_use
        && let Some(directory) = store.directory()
        && let Err(error) = create_all(&directory.join(&prefix))
    {
        notices.push(format!("failed to create {}: {error}", store.url()));
    }
    if let Some(directory) = store.directory() {
        // A shared file system may hang.
        let objects = directory.join(prefix);
        std::thread::spawn(move || privacy::close(&objects));
    }
    let in_use = || store.directory()?.canonicalize().ok();
    if let Some(default) = default_store
        && in_use().as_deref() != Some(default)
    {
        notices.push(format!(
            "{} contains objects that the broker no longer reads; move them to {}",
            default.display(),
            store.url()
        ));
    }
    Ok(Some(store))
}
