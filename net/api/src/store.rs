//! Checks of the object store, and restores from it.
//!
//! Both can take hours, so the client repeats its request with the `next_page_token` of each response. The token holds
//! all state, and any broker accepts it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::settings;
use crate::listing::listing;
use crate::open::Open;
#[cfg(feature = "openapi")]
use crate::schema;

/// The body of `POST /v1/store/restores:abort`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AbortRestoreRequest {
    /// The id of the topic that the restore would create.
    pub topic_id: String,
}

/// The body of `POST /v1/store:check`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StoreCheckRequest {
    /// Limits the check to this topic, given as `name` or `tenant/name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Whether to read all data and verify its checksums.
    #[serde(default)]
    pub deep: bool,
    /// The `next_page_token` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}

/// The body of `POST /v1/store:restore`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StoreRestoreRequest {
    /// The cluster that stored the original topic.
    pub cluster_id: String,
    /// The id of the original topic.
    pub topic_id: String,
    /// The tenant of the new topic.
    pub tenant: String,
    /// The name of the new topic.
    pub name: String,
    /// The number of replicas per partition. If absent, the broker's default applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(maximum = 255))]
    pub replication_factor: Option<u8>,
    /// Settings that replace those of the original topic.
    #[serde(default, deserialize_with = "settings")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicSettings))]
    pub settings: BTreeMap<String, String>,
    /// Whether to create the topic even if objects are missing or corrupt.
    #[serde(default)]
    pub accept_loss: bool,
    /// The `next_page_token` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}

/// The result of one step of a check or a restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreProgress {
    /// The number of objects that this step has processed.
    pub objects: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The size of all segments in bytes, without large payloads. Only the first response has it.
    pub total_bytes: Option<u64>,
    /// The objects that need attention.
    pub findings: Vec<StoreFinding>,
    /// The id of the new topic. Only for a restore.
    pub topic_id: Option<String>,
    /// What a restore creates. The first response has it, and so has the one that creates the topic.
    pub restored: Option<RestoredTopic>,
    /// Null once the check or the restore is complete.
    pub next_page_token: Option<String>,
}

/// The settings of a restored topic, and their effect on its records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoredTopic {
    /// The retention limits, the partitioner and all settings that were set explicitly.
    pub settings: BTreeMap<String, String>,
    /// The partitions whose oldest records retention deletes as soon as the topic exists.
    pub trimmed_partitions: Vec<u32>,
    /// When the oldest records exceed `retention.ms`, in milliseconds since the Unix epoch. Null if they never do.
    pub first_expiry_ms: Option<u64>,
}

/// An object that needs attention.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreFinding {
    /// The type of the finding.
    #[cfg_attr(feature = "openapi", schema(value_type = FindingKind))]
    pub kind: Open<FindingKind>,
    /// The path below `object_store_url`.
    pub path: String,
    /// The topic as `tenant/name`, if it is known.
    pub topic: Option<String>,
    /// An explanation.
    pub detail: String,
}

/// The type of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// The object is needed, but does not exist.
    Missing,
    /// The object has the wrong size or content.
    Corrupt,
    /// Nothing refers to the object.
    Orphan,
}

/// The response to `GET /v1/store/topics`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoredTopicList {
    /// The topics, ordered by cluster id and topic id.
    pub topics: Vec<StoredTopic>,
    /// Null on the last page. Other pages may be empty.
    pub next_page_token: Option<String>,
}

/// A tiered topic in the object store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoredTopic {
    /// The first id of the cluster that stored the topic.
    pub cluster_id: String,
    /// Whether that is this cluster.
    pub is_own_cluster: bool,
    /// Whether the objects are the copies of a running or interrupted restore. Until it has copied a whole partition,
    /// only the ids are valid.
    #[serde(default)]
    pub is_unfinished_restore: bool,
    /// The topic id.
    pub topic_id: String,
    /// The tenant.
    pub tenant: String,
    /// The topic name.
    pub name: String,
    /// The partition count.
    pub partitions: u32,
    /// The partitions without records in the store. A restore creates them empty.
    pub empty_partitions: Vec<u32>,
    /// The partitions whose newest manifest is corrupt. A restore with `accept_loss` creates them empty.
    #[serde(default)]
    pub corrupt_partitions: Vec<u32>,
    /// The size of the segments in bytes, without large payloads.
    pub bytes: u64,
    /// The time of the last change that has reached the store, in milliseconds since the Unix epoch.
    pub updated_at_ms: i64,
    /// Set if no intact manifest or state describes the topic. Only the ids are valid then.
    pub error: Option<String>,
}

listing!(StoredTopicList, topics: StoredTopic, next_page_token);
listing!(StoreProgress, findings: StoreFinding);
