//! What needs attention in the cluster, its groups and its tenants.

use serde::{Deserialize, Serialize};

use crate::listing::listing;
use crate::open::Open;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AttentionList {
    /// The most severe first.
    pub findings: Vec<AttentionItem>,
}

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AttentionItem {
    #[cfg_attr(feature = "openapi", schema(value_type = AttentionKind))]
    pub kind: Open<AttentionKind>,
    #[cfg_attr(feature = "openapi", schema(value_type = AttentionSeverity))]
    pub severity: Open<AttentionSeverity>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub tenant: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub group: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub topic: Option<String>,
    /// What is wrong with the tenant, or with the group on the topic, or else with the cluster.
    pub problem: String,
    pub remedy: String,
    /// A shell command with which the caller can see the cause.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub command: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttentionKind {
    /// One of the problems of the cluster's health.
    Health,
    /// An alert on the metrics of a broker. The problem ends with its name, under which the runbooks describe it.
    Alert,
    /// The topic has deleted messages that a group had not finished.
    Loss,
    /// Retention will soon delete messages that a group has not finished.
    Expiry,
    /// Retention waits for messages that a group has not finished.
    HeldData,
    /// The same, and the topic refuses publishes because disk space is running out.
    PublishesRefused,
    /// Keys or partitions wait for a redrive or a skip.
    PausedKeys,
    /// A partition delivers no new messages.
    Stall,
    /// Dead letters have not been redriven.
    DeadLetters,
    /// A group is behind, and is not known to catch up.
    Lag,
    /// A tenant is at or near a quota.
    Quota,
    /// Some groups could not be examined.
    Incomplete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttentionSeverity {
    /// Publishes fail, or messages are lost or about to be.
    Critical,
    /// Messages are delayed, or a reserve is running out.
    Warning,
    /// The state may be intended.
    Info,
}

listing!(AttentionList, findings: AttentionItem);
