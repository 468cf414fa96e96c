//! Errors of requests and of their items.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::open::Open;
#[cfg(feature = "openapi")]
use crate::schema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Retry {
    Never,
    AfterRefresh,
    Later,
}

/// An error response.
///
/// Problem details (RFC 9457). `type` is a relative URI reference.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    #[serde(rename = "type")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::ProblemType))]
    pub kind: Cow<'static, str>,
    pub title: Cow<'static, str>,
    #[cfg_attr(feature = "openapi", schema(minimum = 400, maximum = 599))]
    pub status: u16,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    pub kafka_code: i16,
    #[cfg_attr(feature = "openapi", schema(value_type = Retry))]
    pub retry: Open<Retry>,
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(schema_with = schema::inline::<schema::ProblemExtensions>))]
    pub extensions: BTreeMap<String, serde_json::Value>,
}

impl Problem {
    /// The detail, or the title if there is none.
    pub fn message(&self) -> &str {
        if self.detail.is_empty() {
            &self.title
        } else {
            &self.detail
        }
    }

    /// The offsets that the partitions still have, after a fetch has failed with `offset_out_of_range`.
    pub fn retained(&self) -> Vec<RetainedRange> {
        self.list("retained")
    }

    pub(crate) fn list<T: DeserializeOwned>(&self, extension: &str) -> Vec<T> {
        let items = self.extensions.get(extension);
        items
            .and_then(|items| Vec::deserialize(items).ok())
            .unwrap_or_default()
    }

    /// Whether a failed transaction may have been committed.
    pub fn is_outcome_unknown(&self) -> bool {
        self.extensions
            .get("outcome")
            .is_some_and(|outcome| outcome == "unknown")
    }
}

/// The error for one item (message or partition) of a request. Like `Problem`, but without a
/// status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ItemProblem {
    #[serde(rename = "type")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::ItemProblemType))]
    pub kind: Cow<'static, str>,
    pub title: Cow<'static, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub detail: Option<String>,
    pub kafka_code: i16,
    #[cfg_attr(feature = "openapi", schema(value_type = Retry))]
    pub retry: Open<Retry>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionError<'a> {
    pub topic: Cow<'a, str>,
    pub partition: u32,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub log_start_offset: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub high_watermark: Option<u64>,
    pub error: ItemProblem,
}

/// The readable offset range of a partition, reported with out-of-range errors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RetainedRange {
    /// The topic.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The log start offset.
    pub log_start_offset: u64,
    /// The high watermark.
    pub high_watermark: u64,
}
