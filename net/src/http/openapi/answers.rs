//! Schemas of what is answered. They leave room for members that come later.

use corelog_engine::request::{Durability, GroupState};
use serde_json::{Map, Value, json};

use super::schema::{
    boolean, enumeration, integer, large, list, nullable, object, reference, small,
};

/// All of them by name.
pub(super) fn schemas() -> Map<String, Value> {
    let named = [
        ("Topic", object(&topic())),
        ("TopicDescription", topic_description()),
        ("Topics", page("topics", "Topic")),
        ("PartitionState", partition_state()),
        ("ReplicaState", replica_state()),
        ("Published", published()),
        ("PublishedMessage", published_message()),
        ("Deleted", parts("offsets", "DeletedMessages")),
        ("DeletedMessages", deleted_messages()),
        ("Message", message()),
        ("GrantedProducer", granted_producer()),
        ("Fetched", fetched()),
        ("Retained", retained()),
        ("PartitionError", partition_error()),
        ("Committed", parts("offsets", "CommittedOffset")),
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
    let named = named.into_iter();
    named
        .map(|(name, schema)| (name.to_owned(), schema))
        .collect()
}

fn any_text() -> Value {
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
        ("partitions", small()),
        ("durability", durability()),
        (
            "settings",
            json!({ "type": "object", "additionalProperties": any_text() }),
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
        ("next_page_token", nullable(any_text())),
    ])
}

/// An answer to a request of many parts.
fn parts(member: &str, item: &str) -> Value {
    object(&[(member, list(reference(item))), ("failed", small())])
}

fn partition_state() -> Value {
    object(&[
        ("partition", small()),
        ("leader_epoch?", small()),
        ("log_start?", large()),
        ("watermark?", large()),
        ("log_end?", large()),
        ("log_bytes?", large()),
        ("error?", reference("PartProblem")),
        ("replicas", list(reference("ReplicaState"))),
    ])
}

fn replica_state() -> Value {
    object(&[
        ("broker", small()),
        ("zone", any_text()),
        ("core", small()),
        ("role", enumeration(&["leader", "voter", "learner", "lost"])),
        ("agreed_end", nullable(large())),
        ("in_sync", boolean()),
    ])
}

fn published() -> Value {
    object(&[
        ("messages", list(reference("PublishedMessage"))),
        ("failed", small()),
        ("durability", durability()),
    ])
}

fn published_message() -> Value {
    object(&[
        (
            "status",
            enumeration(&["stored", "repeat", "rejected", "unknown"]),
        ),
        ("partition", small()),
        ("offset", nullable(large())),
        ("message_id", nullable(any_text())),
        ("error?", reference("PartProblem")),
    ])
}

fn deleted_messages() -> Value {
    object(&[
        ("partition", small()),
        ("status", enumeration(&["deleted", "rejected"])),
        ("log_start", nullable(large())),
        ("error?", reference("PartProblem")),
    ])
}

fn message() -> Value {
    let header = object(&[
        ("name?", any_text()),
        ("name_base64?", reference("Base64")),
        ("value?", nullable(any_text())),
        ("value_base64?", reference("Base64")),
    ]);
    object(&[
        ("topic", reference("TopicName")),
        ("partition", small()),
        ("offset", large()),
        ("timestamp_ms", nullable(large())),
        ("message_key?", nullable(any_text())),
        ("message_key_base64?", reference("Base64")),
        ("message_id", nullable(any_text())),
        ("headers", list(header)),
        ("payload?", nullable(any_text())),
        ("payload_base64?", reference("Base64")),
    ])
}

fn granted_producer() -> Value {
    object(&[
        ("producer_id", large()),
        ("producer_epoch", integer(0, i16::MAX as u64)),
    ])
}

fn fetched() -> Value {
    let next_offset = object(&[
        ("topic", reference("TopicName")),
        ("partition", small()),
        ("offset", large()),
        ("watermark", nullable(large())),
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
        ("partition", small()),
        ("log_start", large()),
        ("watermark", large()),
    ])
}

fn partition_error() -> Value {
    object(&[
        ("topic", any_text()),
        ("partition", small()),
        ("log_start", nullable(large())),
        ("watermark", nullable(large())),
        ("error", reference("PartProblem")),
    ])
}

fn committed_offset() -> Value {
    object(&[
        ("topic", any_text()),
        ("partition", small()),
        ("offset", large()),
        ("status", enumeration(&["stored", "rejected"])),
        ("error?", reference("PartProblem")),
    ])
}

fn reset_offsets() -> Value {
    let offset = object(&[
        ("partition", small()),
        ("previous_offset", nullable(large())),
        ("offset", large()),
    ]);
    object(&[
        ("topic", reference("TopicName")),
        ("dry_run", json!({ "type": "boolean" })),
        ("offsets", list(offset)),
    ])
}

fn joined() -> Value {
    object(&[
        ("member_id", any_text()),
        ("generation", small()),
        ("lease_ms", small()),
        ("assignment", list(reference("Assignment"))),
    ])
}

fn assignment() -> Value {
    object(&[("topic", any_text()), ("partitions", list(small()))])
}

fn states() -> Value {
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
        ("group", any_text()),
        ("state", states()),
        ("protocol_type", any_text()),
    ])
}

fn group() -> Value {
    object(&[
        ("group", any_text()),
        ("state", states()),
        ("generation", small()),
        ("protocol_type", any_text()),
        ("protocol", any_text()),
        ("members", list(reference("Member"))),
        ("lag_records", large()),
        ("lag_bytes", large()),
        ("lag_ms", nullable(large())),
        ("partitions", list(reference("PartitionLag"))),
    ])
}

fn member() -> Value {
    object(&[
        ("member_id", any_text()),
        ("instance_id", nullable(any_text())),
        ("client_id", any_text()),
        ("client_host", any_text()),
        ("assignment", nullable(list(reference("Assignment")))),
    ])
}

fn partition_lag() -> Value {
    object(&[
        ("topic", any_text()),
        ("partition", small()),
        ("committed_offset", nullable(large())),
        ("log_start?", large()),
        ("watermark?", large()),
        ("lag_records?", large()),
        ("lag_bytes?", large()),
        ("lag_ms?", nullable(large())),
        ("expired_records?", large()),
        ("error?", reference("PartProblem")),
    ])
}

fn cluster() -> Value {
    object(&[
        ("cluster", any_text()),
        ("control_leader", nullable(small())),
        ("brokers", list(reference("Broker"))),
        ("recoveries", list(recovery())),
        ("partitions", small()),
        ("leaderless", small()),
        ("under_replicated", small()),
    ])
}

fn recovery() -> Value {
    object(&[
        ("time_ms", large()),
        ("operator", any_text()),
        ("reason", any_text()),
        ("previous_cluster", any_text()),
        ("cluster", any_text()),
        ("survivors", list(small())),
        ("lost_brokers", list(small())),
        ("metadata_index", large()),
        ("unclean_partitions", small()),
        ("offline_partitions", small()),
    ])
}

fn cluster_health() -> Value {
    object(&[
        (
            "status",
            enumeration(&["healthy", "degraded", "unavailable"]),
        ),
        ("broker_id", small()),
        ("controller_id", nullable(small())),
        ("problems", list(any_text())),
    ])
}

fn broker() -> Value {
    object(&[
        ("id", small()),
        ("zone", any_text()),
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
        ("kafka", nullable(any_text())),
        ("external_kafka", nullable(any_text())),
        ("http", nullable(any_text())),
        ("cores", small()),
        ("replicas", small()),
        ("leads", small()),
    ])
}
