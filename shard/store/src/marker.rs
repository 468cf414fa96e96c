//! Detects a URL that does not lead to the objects of the cluster.
//!
//! The metadata of a starting broker may name manifests that were deleted since, so a marker object records that the cluster
//! has stored segments at this URL. A location without the marker is recognized by its manifests.
//!
//! Invariants:
//! 1. If the cluster has segments, nothing but the probe is written before the marker or a manifest has been found.
//! 2. The marker is written only where a manifest was found or stored. Other objects prove nothing, because a broker writes
//!    them to any URL while the cluster has no segments.

use object_store::ObjectStoreExt;

use crate::client::Client;
use crate::listing::Page;
use crate::{Error, StoreOptions};

const MARKER: &str = "cluster";

/// Whether a path is that of a manifest.
pub(crate) fn is_manifest(path: &str) -> bool {
    path.contains("/manifests/")
}

/// Whether the store has the marker, or an object with one of these prefixes.
async fn finds_marker_or(client: &Client, prefixes: &[String]) -> Result<bool, Error> {
    for prefix in std::iter::once(MARKER).chain(prefixes.iter().map(String::as_str)) {
        if !client.list(Page::new(prefix, None, 1)).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails unless the URL leads to the segments of the cluster.
pub(crate) async fn find_segments(client: &Client, options: &StoreOptions) -> Result<(), Error> {
    if finds_marker_or(client, &options.manifest_directories).await? {
        return Ok(());
    }
    let location = format!("{}/{}", options.url.trim_end_matches('/'), options.prefix);
    Err(Error::Unavailable(format!(
        "the cluster has tiered segments, but {location} has none; correct object_store_url and object_store_options, \
         or create the object {location}/{MARKER} if the segments are lost"
    )))
}

/// Only warns, because the metadata does not show whether any upload of a payload has succeeded.
pub(crate) async fn warn_if_empty(client: &Client, options: &StoreOptions) -> Result<(), Error> {
    let prefixes = ["topics/", "payloads/"].map(String::from);
    if !finds_marker_or(client, &prefixes).await? && options.is_in_use {
        tracing::warn!(
            url = options.url,
            "the object store has no objects of this cluster; if the cluster has large payloads, correct object_store_url"
        );
    }
    Ok(())
}

/// Writes the marker unless it exists.
pub(crate) async fn write(client: &Client, options: &StoreOptions) -> Result<(), Error> {
    match client.head(MARKER).await {
        Err(Error::NotFound) => {}
        found => return found.map(drop),
    }
    let content = format!("{}\n", options.prefix);
    let written = client
        .objects
        .put(&client.locate(MARKER)?, content.into())
        .await;
    written
        .map(drop)
        .map_err(|error| client.classify_write(error))
}
