//! The bodies of `/v1/groups/{group}/settings`.

use std::collections::BTreeMap;

use corelog_engine::metadata::GroupConfig;
use serde::{Deserialize, Serialize};

#[cfg(test)]
use super::openapi::schema;
use super::response::HttpResponse;
use super::topics::settings;

/// The body of `PATCH /v1/groups/{group}/settings`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ChangeGroupSettingsRequest))]
#[serde(deny_unknown_fields)]
pub struct ChangeGroupSettingsBody {
    /// Settings to change, by name. Null restores the default, or the topic's value.
    #[serde(deserialize_with = "settings")]
    #[cfg_attr(test, schema(value_type = schema::GroupSettingChanges))]
    pub settings: BTreeMap<String, Option<String>>,
}

/// The settings of a group.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = GroupSettingsResponse))]
pub(super) struct GroupSettingsView {
    /// The group id.
    group: String,
    /// The explicitly set settings.
    #[cfg_attr(test, schema(value_type = schema::GroupSettings))]
    settings: BTreeMap<String, String>,
}

/// The response to both methods.
pub fn group_settings_response(group: &str, config: &GroupConfig) -> HttpResponse {
    HttpResponse::json(
        200,
        &GroupSettingsView {
            group: group.to_owned(),
            settings: config.values().clone(),
        },
    )
}
