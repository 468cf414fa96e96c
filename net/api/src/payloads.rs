//! Uploads and downloads of large payloads.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::parameter::{Argument, Encoded, InvalidTarget, Parameter, Target};
#[cfg(feature = "openapi")]
use crate::schema;

/// The part of a signed URL after [`SIGNED_PATH_PREFIX`](crate::SIGNED_PATH_PREFIX). It is a credential, so `Debug` omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedToken(pub String);

impl fmt::Debug for SignedToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SignedToken")
    }
}

impl Parameter for SignedToken {
    fn parse(target: &mut Target<'_>, name: &str) -> Result<Self, InvalidTarget> {
        Ok(Self(target.segment(name).to_owned()))
    }
}

/// A broker verifies the token without percent-decoding it.
impl Argument for &SignedToken {
    fn encode(self) -> Encoded {
        Encoded::Segment(self.0.clone())
    }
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
