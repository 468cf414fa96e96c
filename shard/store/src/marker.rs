//! Detects a URL that does not lead to the objects of the cluster.
//!
//! A bucket has no empty directories, so a marker object keeps the cluster's prefix in existence. Clusters of earlier builds
//! have none, and are recognized by their other objects.
//!
//! Invariant 1: if the cluster has segments, nothing but the probe is written before its objects have been found.

use object_store::ObjectStoreExt;

use crate::client::Client;
use crate::listing::Page;
use crate::{Error, StoreOptions};

const MARKER: &str = "cluster";

/// Whether the store has an object of the cluster.
pub(crate) async fn finds_cluster(client: &Client) -> Result<bool, Error> {
    for prefix in [MARKER, "topics/", "payloads/"] {
        if !client.list(Page::new(prefix, None, 1)).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The error for a store without objects of a cluster that has segments.
pub(crate) fn wrong_location(options: &StoreOptions) -> Error {
    let location = format!("{}/{}", options.url.trim_end_matches('/'), options.prefix);
    Error::Unavailable(format!(
        "the cluster has tiered segments, but {location} has no objects; correct object_store_url and object_store_options, \
         or create the object {location}/{MARKER} if the segments are lost"
    ))
}

/// Writes the marker unless it exists.
pub(crate) async fn write(client: &Client, options: &StoreOptions) -> Result<(), Error> {
    match client.head(MARKER).await {
        Err(Error::NotFound) => {}
        found => return found.map(drop),
    }
    // The metadata does not show whether any upload of a payload has succeeded.
    if options.is_in_use && !finds_cluster(client).await? {
        tracing::warn!(
            url = options.url,
            "the object store has no objects of this cluster; if the cluster has large payloads, correct object_store_url"
        );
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
