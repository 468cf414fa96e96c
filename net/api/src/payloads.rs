//! Uploads and downloads of large payloads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::operation::{Operation, topic_path};
#[cfg(feature = "openapi")]
use crate::schema;

/// Opens an upload session.
pub fn create_upload(topic: &str, request: &UploadRequest) -> Operation<UploadSession> {
    Operation::post(topic_path(topic, "/uploads"), request)
}

/// Requests a download URL.
pub fn create_download(topic: &str, request: &DownloadRequest) -> Operation<DownloadUrl> {
    Operation::post(topic_path(topic, "/downloads"), request)
}

/// Uploads to a URL that a broker has signed, given by its path. It needs no credentials.
pub fn upload(signed_path: &str, payload: Vec<u8>) -> Operation<()> {
    Operation::new("PUT", signed_path).with_bytes(payload)
}

/// Downloads from a URL that a broker has signed, given by its path. It needs no credentials.
pub fn download(signed_path: &str) -> Operation<Vec<u8>> {
    Operation::get_bytes(signed_path)
}

/// The size and digest of the payload to upload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UploadRequest {
    /// In bytes.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::PayloadSize))]
    pub size: u64,
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Sha256))]
    pub sha256: String,
}

/// An open upload session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UploadSession {
    /// Publish this value once the upload has succeeded.
    pub upload_id: String,
    /// The absolute URL that accepts the payload in a PUT request.
    pub url: String,
    /// The headers that the PUT request must have.
    pub headers: BTreeMap<String, String>,
    /// The payload must be uploaded and published before this time, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// The payload for which a URL is requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DownloadRequest {
    /// The value of the message's `corelog.object` header.
    pub object: String,
}

/// A URL from which a payload can be downloaded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DownloadUrl {
    /// An absolute URL that needs no credentials.
    pub url: String,
    /// The download must start before this time, in Unix milliseconds.
    pub expires_at_ms: u64,
}

/// A payload in the object store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = PayloadRef))]
pub struct PayloadLink {
    /// In bytes.
    pub size: u64,
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Sha256))]
    pub sha256: String,
    /// A short-lived, absolute URL that needs no credentials.
    pub url: String,
}
