//! The drives of the brokers. Any broker accepts these requests for all of them.

use serde::{Deserialize, Serialize};

use crate::open::Open;
use crate::parameter::Query;
#[cfg(feature = "openapi")]
use crate::schema;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct DriveQuery {
    /// Lists only the drives of this broker.
    pub broker: Option<u32>,
    /// Also lists the partitions of this topic on each drive.
    pub topic: Option<String>,
}

impl Query for DriveQuery {}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriveList {
    pub drives: Vec<Drive>,
    /// The brokers that did not report, because they are down or not upgraded.
    pub missing_brokers: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Drive {
    pub broker: u32,
    /// Identifies the drive wherever it is mounted. All zeros on a broker that has never had several.
    pub id: String,
    pub path: String,
    #[cfg_attr(feature = "openapi", schema(value_type = DriveState))]
    pub state: Open<DriveState>,
    pub draining: bool,
    /// Null if the drive has failed.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub space: Option<DriveSpace>,
    /// The replicas on the drive. On a failed drive, they are offline.
    pub replicas: u64,
    /// The size of their logs.
    pub log_bytes: u64,
    /// The replicas that are moving here from another drive of the broker.
    pub incoming_replicas: u64,
    /// The bytes that the current one of these moves has copied.
    pub incoming_bytes: u64,
    /// The partitions of the requested topic.
    pub partitions: Vec<u32>,
}

/// A `stalled` drive may recover. A `failed` one is not used until its broker restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DriveState {
    Online,
    Stalled,
    Failed,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DriveSpace {
    #[cfg_attr(feature = "openapi", schema(value_type = SpaceLevel))]
    pub level: Open<SpaceLevel>,
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    /// The free space below which the level is `low`.
    pub low_free_bytes: u64,
    /// The free space below which the level is `full`.
    pub full_free_bytes: u64,
    pub write_bytes_per_s: u64,
    /// The predicted time until the level is `full`. Null unless the free space is shrinking.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub full_in_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SpaceLevel {
    Normal,
    Low,
    Full,
}

/// The body of `POST /v1/cluster/drives/changes`. `drive` is the path or the id of one of the broker's drives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum DriveChange {
    /// Moves all replicas to the broker's other drives and keeps them away, also across restarts.
    Drain { broker: u32, drive: String },
    /// Lets a drained drive receive replicas again.
    CancelDrain { broker: u32, drive: String },
    /// Moves the broker's replica of a partition to the drive. Naming its current drive cancels a move.
    MoveReplica {
        broker: u32,
        drive: String,
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        partition: u32,
    },
}
