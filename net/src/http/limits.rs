//! Limits of the HTTP API, in addition to `corelog_engine::limits`. Each is checked before memory
//! is allocated.

pub use corelog_api::publish::MESSAGE_HEADERS_MAX;
use corelog_api::{BodyKind, Route};
pub use corelog_api::{NAME_BYTES_MAX, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX};
use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_engine::limits::FRAME_BYTES_MAX;

/// Maximum size of the request line and the headers, in bytes. A broker that requires authentication
/// allows only [`crate::auth::LOGIN_BYTES_MAX`].
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// Maximum number of request headers. The HTTP parser enforces it.
pub const HEADERS_MAX: usize = 100;

/// Maximum path length before percent-decoding, in bytes.
pub const PATH_BYTES_MAX: usize = 4_096;

/// Maximum query string length, in bytes.
pub const QUERY_BYTES_MAX: usize = 4_096;

/// Maximum body size of a publish request, in bytes.
pub const PUBLISH_BODY_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// Maximum body size of all other requests, in bytes.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// Maximum number of entries of a JSON list or object that has no other limit.
pub const ENTRIES_MAX: usize = 100;

/// Maximum nesting of JSON lists and objects.
pub const DEPTH_MAX: usize = 8;

/// The memory that is reserved for one message, offset, receipt or partition of a request and for
/// its result, in bytes.
pub const ENTRY_BYTES: usize = 1 << 10;

/// Maximum number of messages per publish request. The body size limit is not sufficient, because a
/// few bytes of JSON can expand to hundreds of bytes in memory.
pub const PUBLISH_MESSAGES_MAX: usize = 10_000;

/// Maximum length of a `message_id`, in bytes.
pub const MESSAGE_ID_BYTES_MAX: usize = 256;

/// Maximum number of topics per fetch or join request.
pub const TOPICS_MAX: usize = 1_000;

/// Maximum number of partitions per fetch, commit or reset request.
pub const PARTITIONS_MAX: usize = 20_000;

/// Default limit on the number of messages per fetch response.
pub const FETCH_MESSAGES_DEFAULT: u32 = 500;

/// Maximum number of messages per fetch response.
pub const FETCH_MESSAGES_MAX: u32 = 10_000;

/// Maximum number of receipts per request.
pub const RECEIPTS_MAX: usize = FETCH_MESSAGES_MAX as usize;

/// Default limit on the total size of keys, payloads and headers per fetch response, in bytes.
pub const FETCH_BYTES_DEFAULT: usize = 1 << 20;

/// Maximum total size of keys, payloads and headers per fetch response, in bytes. JSON escaping can
/// expand the data up to six times.
pub const FETCH_BYTES_MAX: usize = 16 << 20;

/// Default limit on the number of messages per page of a search.
pub const SEARCH_MESSAGES_DEFAULT: u32 = 100;

/// A request with a filter starts no batch once it has read this many bytes, after decompression.
pub const SCAN_BYTES_MAX: u64 = 16 << 20;

/// Maximum number of headers in a filter.
pub const FILTER_HEADERS_MAX: usize = 8;

/// Maximum total size of the key and the header values in a filter, in bytes. A long poll holds them without a reservation.
pub const FILTER_BYTES_MAX: usize = 64 << 10;

/// Default session timeout of a group member, in milliseconds. Matches Kafka's default.
pub const LEASE_MS_DEFAULT: u32 = 45_000;

/// Maximum total size of the names in a page of groups or transactional ids, in bytes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum length of a problem's `detail`, which may quote the request, in bytes.
pub const DETAIL_BYTES_MAX: usize = 512;

/// Maximum body size of a request, in bytes, or 0 if its operation has no body.
pub fn body_bytes_max(route: &Route) -> usize {
    match route.spec().body {
        None => 0,
        Some(BodyKind::Json | BodyKind::Patch) => BODY_BYTES_MAX,
        Some(BodyKind::Publish | BodyKind::Transaction) => PUBLISH_BODY_BYTES_MAX,
        Some(BodyKind::Object) => PAYLOAD_BYTES_MAX as usize,
    }
}
