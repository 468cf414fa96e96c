//! Schemas of response bodies. They allow additional properties for forward compatibility.

use corelog_engine::request::{Durability, GroupState};
use serde_json::{Map, Value, json};

use super::schema::{
    boolean, enumeration, integer, list, nullable, object, reference, uint32, uint63,
};

/// Returns all response schemas by name.
pub(super) fn schemas() -> Map<String, Value> {
    let schemas = [
        ("Topic", object(&topic())),
        ("TopicDescription", topic_description()),
        ("Topics", page("topics", "Topic")),
        ("PartitionState", partition_state()),
        ("ReplicaState", replica_state()),
        ("Published", published()),
        ("PublishedMessage", published_message()),
        ("Deleted", item_results("offsets", "DeletedMessages")),
        ("DeletedMessages", deleted_messages()),
        ("Message", message()),
        ("GrantedProducer", producer_identity()),
        ("Fetched", fetched()),
        ("Retained", retained()),
        ("PartitionError", partition_error()),
        ("Committed", item_results("offsets", "CommittedOffset")),
        ("CommittedOffset", committed_offset()),
        ("ResetOffsets", reset_offsets()),
        ("Joined", joined()),
        ("Assignment", assignment()),
        ("Group", group()),
        ("Groups", page("groups", "ListedGroup")),
        ("ListedGroup", listed_group()),
        ("Member", member()),
        ("PartitionLag", partition_lag()),
        ("Cluster", cluster()),
        ("ClusterHealth", cluster_health()),
        ("Broker", broker()),
        ("Health", object(&[("status", enumeration(&["ok"]))])),
    ];
    let schemas = schemas.into_iter();
    schemas
        .map(|(name, schema)| (name.to_owned(), schema))
        .collect()
}

fn string() -> Value {
    json!({ "type": "string" })
}

fn durability() -> Value {
    enumeration(&[Durability::OneDisk, Durability::TwoZones].map(Durability::name))
}

fn topic() -> Vec<(&'static str, Value)> {
    vec![
        ("name", reference("TopicName")),
        (
            "id",
            json!({ "type": "string", "pattern": "^[0-9a-f]{32}$" }),
        ),
        ("partitions", uint32()),
        ("durability", durability()),
        (
            "settings",
            json!({ "type": "object", "additionalProperties": string() }),
        ),
    ]
}

fn topic_description() -> Value {
    let mut members = topic();
    members.push(("partition_states", list(reference("PartitionState"))));
    object(&members)
}

fn page(member: &str, item: &str) -> Value {
    object(&[
        (member, list(reference(item))),
        ("next_page_token", nullable(string())),
    ])
}

/// Returns the schema of a response with one result per item.
fn item_results(member: &str, item: &str) -> Value {
    object(&[(member, list(reference(item))), ("failed", uint32())])
}

fn partition_state() -> Value {
    object(&[
        ("partition", uint32()),
        ("leader_epoch?", uint32()),
        ("log_start_offset?", uint63()),
        ("watermark?", uint63()),
        ("log_end_offset?", uint63()),
        ("log_bytes?", uint63()),
        ("error?", reference("PartProblem")),
        ("replicas", list(reference("ReplicaState"))),
    ])
}

fn replica_state() -> Value {
    object(&[
        ("broker", uint32()),
        ("zone", string()),
        ("core", uint32()),
        ("role", enumeration(&["leader", "voter", "learner", "lost"])),
        ("match_offset", nullable(uint63())),
        ("in_sync", boolean()),
    ])
}

fn published() -> Value {
    object(&[
        ("messages", list(reference("PublishedMessage"))),
        ("failed", uint32()),
        ("durability", durability()),
    ])
}

fn published_message() -> Value {
    object(&[
        (
            "status",
            enumeration(&["stored", "duplicate", "rejected", "unknown"]),
        ),
        ("partition", uint32()),
        ("offset", nullable(uint63())),
        ("message_id", nullable(string())),
        ("error?", reference("PartProblem")),
    ])
}

fn deleted_messages() -> Value {
    object(&[
        ("partition", uint32()),
        ("status", enumeration(&["deleted", "rejected"])),
        ("log_start_offset", nullable(uint63())),
        ("error?", reference("PartProblem")),
    ])
}

fn message() -> Value {
    let header = object(&[
        ("name?", string()),
        ("name_base64?", reference("Base64")),
        ("value?", nullable(string())),
        ("value_base64?", reference("Base64")),
    ]);
    object(&[
        ("topic", reference("TopicName")),
        ("partition", uint32()),
        ("offset", uint63()),
        ("timestamp_ms", nullable(uint63())),
        ("message_key?", nullable(string())),
        ("message_key_base64?", reference("Base64")),
        ("message_id", nullable(string())),
        ("headers", list(header)),
        ("payload?", nullable(string())),
        ("payload_base64?", reference("Base64")),
    ])
}

fn producer_identity() -> Value {
    object(&[
        ("producer_id", uint63()),
        ("producer_epoch", integer(0, i16::MAX as u64)),
    ])
}

fn fetched() -> Value {
    let next_offset = object(&[
        ("topic", reference("TopicName")),
        ("partition", uint32()),
        ("offset", uint63()),
        ("high_watermark", nullable(uint63())),
    ]);
    object(&[
        ("messages", list(reference("Message"))),
        ("next_offsets", list(next_offset)),
        ("errors", list(reference("PartitionError"))),
    ])
}

fn retained() -> Value {
    object(&[
        ("topic", reference("TopicName")),
        ("partition", uint32()),
        ("log_start_offset", uint63()),
        ("high_watermark", uint63()),
    ])
}

fn partition_error() -> Value {
    object(&[
        ("topic", string()),
        ("partition", uint32()),
        ("log_start_offset", nullable(uint63())),
        ("high_watermark", nullable(uint63())),
        ("error", reference("PartProblem")),
    ])
}

fn committed_offset() -> Value {
    object(&[
        ("topic", string()),
        ("partition", uint32()),
        ("offset", uint63()),
        ("status", enumeration(&["stored", "rejected"])),
        ("error?", reference("PartProblem")),
    ])
}

fn reset_offsets() -> Value {
    let offset = object(&[
        ("partition", uint32()),
        ("previous_offset", nullable(uint63())),
        ("offset", uint63()),
    ]);
    object(&[
        ("topic", reference("TopicName")),
        ("dry_run", json!({ "type": "boolean" })),
        ("offsets", list(offset)),
    ])
}

fn joined() -> Value {
    object(&[
        ("member_id", string()),
        ("generation", uint32()),
        ("lease_ms", uint32()),
        ("assignment", list(reference("Assignment"))),
    ])
}

fn assignment() -> Value {
    object(&[("topic", string()), ("partitions", list(uint32()))])
}

fn group_state() -> Value {
    enumeration(
        &[
            GroupState::Empty,
            GroupState::PreparingRebalance,
            GroupState::CompletingRebalance,
            GroupState::Stable,
        ]
        .map(GroupState::name),
    )
}

fn listed_group() -> Value {
    object(&[
        ("group", string()),
        ("state", group_state()),
        ("protocol_type", string()),
    ])
}

fn group() -> Value {
    object(&[
        ("group", string()),
        ("state", group_state()),
        ("generation", uint32()),
        ("protocol_type", string()),
        ("protocol", string()),
        ("members", list(reference("Member"))),
        ("lag_records", uint63()),
        ("lag_bytes", uint63()),
        ("lag_ms", nullable(uint63())),
        ("partitions", list(reference("PartitionLag"))),
    ])
}

fn member() -> Value {
    object(&[
        ("member_id", string()),
        ("instance_id", nullable(string())),
        ("client_id", string()),
        ("client_host", string()),
        ("assignment", nullable(list(reference("Assignment")))),
    ])
}

fn partition_lag() -> Value {
    object(&[
        ("topic", string()),
        ("partition", uint32()),
        ("committed_offset", nullable(uint63())),
        ("log_start_offset?", uint63()),
        ("watermark?", uint63()),
        ("lag_records?", uint63()),
        ("lag_bytes?", uint63()),
        ("lag_ms?", nullable(uint63())),
        ("expired_records?", uint63()),
        ("error?", reference("PartProblem")),
    ])
}

fn cluster() -> Value {
    object(&[
        ("cluster", string()),
        ("controller_id", nullable(uint32())),
        ("brokers", list(reference("Broker"))),
        ("recoveries", list(recovery())),
        ("partitions", uint32()),
        ("leaderless", uint32()),
        ("under_replicated", uint32()),
    ])
}

fn recovery() -> Value {
    object(&[
        ("time_ms", uint63()),
        ("operator", string()),
        ("reason", string()),
        ("previous_cluster", string()),
        ("cluster", string()),
        ("survivors", list(uint32())),
        ("lost_brokers", list(uint32())),
        ("metadata_index", uint63()),
        ("unclean_partitions", uint32()),
        ("offline_partitions", uint32()),
    ])
}

fn cluster_health() -> Value {
    object(&[
        (
            "status",
            enumeration(&["healthy", "degraded", "unavailable"]),
        ),
        ("broker_id", uint32()),
        ("controller_id", nullable(uint32())),
        ("problems", list(string())),
    ])
}

fn broker() -> Value {
    object(&[
        ("id", uint32()),
        ("zone", string()),
        (
            "state",
            enumeration(&[
                "up",
                "down",
                "unreachable",
                "cordoned",
                "draining",
                "removed",
            ]),
        ),
        ("kafka", nullable(string())),
        ("external_kafka", nullable(string())),
        ("http", nullable(string())),
        ("cores", uint32()),
        ("replicas", uint32()),
        ("leader_count", uint32()),
    ])
}
