//! The bodies of `/v1/groups/{group}/settings`.

use corelog_api::groups as api;
use corelog_engine::metadata::GroupConfig;

use super::response::HttpResponse;

pub use corelog_api::groups::ChangeGroupSettingsRequest;

/// The response to both methods.
pub fn group_settings_response(group: &str, config: &GroupConfig) -> HttpResponse {
    HttpResponse::json(
        200,
        &api::GroupSettingsResponse {
            group: group.to_owned(),
            settings: config.values().clone(),
        },
    )
}
