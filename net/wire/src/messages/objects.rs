//! Large payloads: OpenUpload and LocateObject. Both are corelog extensions, not part of Apache Kafka,
//! and any broker serves them. See `docs/large-payloads.md`.

use bytes::Bytes;

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

structures! {
    /// Opens an upload session for one payload.
    OpenUploadRequest {
        topic: WireString [0..];
        /// The size of the payload, in bytes.
        size: i64 [0..];
        /// The 32 bytes of the payload's SHA-256 digest.
        sha256: Bytes [0..];
    }

    /// An upload session.
    OpenUploadResponse {
        throttle_time_ms: i32 [0..];
        /// UNSUPPORTED_VERSION if the cluster has no object store, in
        /// which case a producer writes the payload inline. A temporary failure has a retriable code.
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        /// The value of the `corelog.upload-id` header of the record that publishes the payload.
        upload_id: WireString [0..];
        /// The absolute URL that accepts the payload in a PUT request.
        url: WireString [0..];
        /// The HTTP headers that the PUT request must have.
        headers: Vec<UploadHeader> [0..];
        /// When the session expires, in Unix milliseconds.
        expires_at_ms: i64 [0..];
    }

    /// An HTTP header.
    UploadHeader {
        name: WireString [0..];
        value: WireString [0..];
    }

    /// Requests a download URL for the payload that a record refers to.
    LocateObjectRequest {
        /// The topic that contains the record.
        topic: WireString [0..];
        /// The value of the record's `corelog.object` header.
        object: Bytes [0..];
    }

    /// A download URL.
    LocateObjectResponse {
        throttle_time_ms: i32 [0..];
        /// RESOURCE_NOT_FOUND if no record of the topic refers to the object. A temporary failure has a
        /// retriable code.
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        /// The absolute URL that returns the payload to a GET request without further authentication.
        url: WireString [0..];
        /// When the URL expires, in Unix milliseconds.
        expires_at_ms: i64 [0..];
    }
}
