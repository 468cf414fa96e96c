//! What is needed to create topics, groups and users again. The types with passwords or hashes do not implement `Debug`.

use std::collections::BTreeMap;

use serde::de::{Deserializer, Error};
use serde::{Deserialize, Serialize};

use crate::groups::GroupSettingsResponse;
use crate::listing::listing;
#[cfg(feature = "openapi")]
use crate::schema;
use crate::users::Role;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicDefinition {
    pub name: String,
    pub partitions: u32,
    /// It includes the replicas that are still being added.
    pub replication_factor: u32,
    /// Whether a new topic would get the same replication factor.
    pub has_default_replication: bool,
    /// The explicitly set settings. Null without DescribeConfigs on the topic.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub settings: Option<BTreeMap<String, String>>,
    /// The values that the topic has from earlier defaults, and that a new topic would have to set.
    pub inherited_settings: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicDefinitionList {
    pub topics: Vec<TopicDefinition>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupDefinitionList {
    pub groups: Vec<GroupSettingsResponse>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PasswordHashes {
    pub user: String,
    /// One for each SCRAM mechanism, in the format of RFC 5803.
    pub password_hashes: Vec<String>,
    /// Whether tokens and client certificates can log in as the user.
    pub external_login: bool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PasswordHashList {
    pub users: Vec<PasswordHashes>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

/// The body of `POST /v1/users:restore`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RestoreUserRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::UserName))]
    pub name: String,
    pub tenant: String,
    pub role: Role,
    /// They replace all of the user's passwords.
    #[cfg_attr(feature = "openapi", schema(max_items = 2))]
    pub password_hashes: Vec<String>,
    /// Whether tokens and client certificates can log in as the user. It applies only to a new user.
    pub external_login: bool,
}

/// The body of `POST /v1/users/{user}/password:compare`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ComparePasswordRequest {
    #[serde(deserialize_with = "password")]
    pub password: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PasswordComparison {
    pub is_current: bool,
}

/// Replaces serde's error, which would quote a password that is written as a number.
fn password<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map_err(|_| D::Error::custom("password must be a string"))
}

listing!(TopicDefinitionList, topics: TopicDefinition, next_page_token);
listing!(GroupDefinitionList, groups: GroupSettingsResponse, next_page_token);
listing!(PasswordHashList, users: PasswordHashes, next_page_token);
