//! The ApiVersions handler.

use corelog_wire::{ApiVersionsRequest, ApiVersionsResponse};

use super::call::{Call, Pending};
use super::dispatch::is_supported;

/// Lists the supported APIs and versions. The client's software name and version are ignored.
pub(super) fn api_versions(call: Call, _request: ApiVersionsRequest) -> Pending {
    call.ready(&ApiVersionsResponse::advertising(is_supported))
}
