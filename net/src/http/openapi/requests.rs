//! Schemas of request bodies.

use corelog_engine::limits::{
    FETCH_WAIT_MS_MAX, OFFSET_METADATA_BYTES_MAX, SESSION_TIMEOUT_MS, TOPIC_NAME_BYTES_MAX,
    TOPIC_PARTITIONS_MAX,
};
use corelog_engine::metadata::settings::{Domain, Setting};
use serde_json::{Map, Value, json};

use super::schema::{
    boolean, bounded_list, bounded_string, closed_object, enumeration, integer, nullable,
    reference, uint32, uint63,
};
use crate::http::limits::{
    FETCH_BYTES_MAX, FETCH_MESSAGES_MAX, MESSAGE_HEADERS_MAX, MESSAGE_ID_BYTES_MAX, PARTITIONS_MAX,
    PUBLISH_MESSAGES_MAX, TOPICS_MAX,
};

/// Returns all request schemas by name.
pub(super) fn schemas() -> Map<String, Value> {
    let schemas = [
        ("TopicName", topic_name()),
        ("NewTopic", new_topic()),
        ("TopicChange", topic_change()),
        ("MessagesToDelete", messages_to_delete()),
        ("Publish", publish()),
        ("MessageToPublish", message_to_publish(&[])),
        ("MessageOfProducer", idempotent_message()),
        ("HeadersToPublish", headers_to_publish()),
        ("Base64", base64()),
        ("Producer", producer()),
        ("Fetch", fetch()),
        ("Commit", commit()),
        ("Reset", reset()),
        ("Join", join()),
        ("Heartbeat", heartbeat()),
        ("Leave", leave()),
        ("ClusterChange", cluster_change()),
    ];
    let schemas = schemas.into_iter();
    schemas
        .map(|(name, schema)| (name.to_owned(), schema))
        .collect()
}

fn topic_name() -> Value {
    let pattern = format!(r"^(?!\.{{1,2}}$)[a-zA-Z0-9._-]{{1,{TOPIC_NAME_BYTES_MAX}}}$");
    json!({ "type": "string", "pattern": pattern })
}

fn setting_value(setting: Setting) -> Value {
    let matching = |pattern: &str| json!({ "type": "string", "pattern": pattern });
    let mut schema = match setting.domain() {
        Domain::Flag => enumeration(&["false", "true"]),
        Domain::Disabled(_) => enumeration(&["false"]),
        Domain::Choice(names) => enumeration(names),
        Domain::Policies => enumeration(&["delete", ""]),
        Domain::Integer { .. } => matching("^-?[0-9]{1,19}$"),
        Domain::Ratio => matching(r"^[01](\.[0-9]+)?$"),
        Domain::Replicas => matching(r"^(\*|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?$"),
    };
    schema["description"] = json!(setting.documentation());
    schema
}

fn settings(is_settable: fn(Setting) -> bool, value: fn(Value) -> Value) -> Value {
    let settable = Setting::ALL.iter().filter(|setting| is_settable(**setting));
    let optional = settable.map(|&setting| {
        let schema = value(setting_value(setting));
        (format!("{}?", setting.name()), schema)
    });
    let fields: Vec<(String, Value)> = optional.collect();
    let fields = fields.iter();
    let fields: Vec<(&str, Value)> = fields
        .map(|(name, schema)| (name.as_str(), schema.clone()))
        .collect();
    closed_object(&fields)
}

fn new_topic() -> Value {
    closed_object(&[
        ("name", reference("TopicName")),
        (
            "partitions?",
            nullable(integer(1, TOPIC_PARTITIONS_MAX.into())),
        ),
        ("settings?", settings(|_| true, |schema| schema)),
    ])
}

fn topic_change() -> Value {
    closed_object(&[
        (
            "settings?",
            settings(|setting| !setting.read_only(), nullable),
        ),
        (
            "partitions?",
            nullable(integer(1, TOPIC_PARTITIONS_MAX.into())),
        ),
        ("validate_only?", boolean()),
    ])
}

fn messages_to_delete() -> Value {
    let delete_before = closed_object(&[("partition", uint32()), ("offset", uint63())]);
    closed_object(&[("offsets", bounded_list(delete_before, 1, PARTITIONS_MAX))])
}

/// Returns the schema of the `_base64` variant of a bytes field.
fn base64() -> Value {
    json!({
        "type": "string",
        "contentEncoding": "base64",
        "pattern": "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$",
    })
}

fn headers_to_publish() -> Value {
    let name = json!({ "type": "string", "pattern": r"^(?!corelog\.)" });
    let value = nullable(json!({ "type": "string" }));
    let plain = closed_object(&[("name", name.clone()), ("value", value.clone())]);
    let encoded = closed_object(&[
        ("name", name.clone()),
        ("value_base64", reference("Base64")),
    ]);
    json!({ "anyOf": [
        {
            "type": "object",
            "propertyNames": name,
            "additionalProperties": value,
            "maxProperties": MESSAGE_HEADERS_MAX,
        },
        bounded_list(json!({ "anyOf": [plain, encoded] }), 0, MESSAGE_HEADERS_MAX),
    ] })
}

fn message_to_publish(extra_fields: &[(&str, Value)]) -> Value {
    let string = || nullable(json!({ "type": "string" }));
    let encoded = || nullable(reference("Base64"));
    let mut fields = vec![
        ("payload?", string()),
        ("payload_base64?", encoded()),
        ("message_key?", string()),
        ("message_key_base64?", encoded()),
        (
            "message_id?",
            nullable(bounded_string(1, MESSAGE_ID_BYTES_MAX)),
        ),
        ("headers?", reference("HeadersToPublish")),
        ("created_at_ms?", nullable(uint63())),
    ];
    fields.extend_from_slice(extra_fields);
    if extra_fields.is_empty() {
        fields.push(("partition?", nullable(uint32())));
    }
    let mut message = closed_object(&fields);
    message["oneOf"] = json!([{ "required": ["payload"] }, { "required": ["payload_base64"] }]);
    message["not"] = json!({ "required": ["message_key", "message_key_base64"] });
    message
}

fn idempotent_message() -> Value {
    let sequence = integer(0, i32::MAX as u64);
    message_to_publish(&[("partition", uint32()), ("sequence", sequence)])
}

fn publish() -> Value {
    let messages = |name| bounded_list(reference(name), 1, PUBLISH_MESSAGES_MAX);
    let plain = closed_object(&[("messages", messages("MessageToPublish"))]);
    let idempotent = closed_object(&[
        ("messages", messages("MessageOfProducer")),
        ("producer_id", uint63()),
        ("producer_epoch", integer(0, i16::MAX as u64)),
    ]);
    json!({ "anyOf": [plain, idempotent] })
}

fn producer() -> Value {
    let existing = closed_object(&[
        ("producer_id", uint63()),
        ("producer_epoch", integer(0, i16::MAX as u64)),
    ]);
    json!({ "anyOf": [closed_object(&[]), existing] })
}

fn string() -> Value {
    json!({ "type": "string" })
}

fn non_empty_string() -> Value {
    json!({ "type": "string", "minLength": 1 })
}

/// Returns an object schema that accepts `fields` with or without a group member's identity.
fn with_optional_membership(fields: &[(&str, Value)]) -> Value {
    let mut with_membership = fields.to_vec();
    with_membership.extend(membership_fields());
    json!({ "anyOf": [closed_object(fields), closed_object(&with_membership)] })
}

fn membership_fields() -> [(&'static str, Value); 3] {
    [
        ("member_id", non_empty_string()),
        ("generation", uint32()),
        ("instance_id?", nullable(string())),
    ]
}

fn fetch() -> Value {
    let position = closed_object(&[
        ("topic?", nullable(reference("TopicName"))),
        ("partition", uint32()),
        ("offset", uint63()),
    ]);
    let topics = bounded_list(reference("TopicName"), 0, TOPICS_MAX);
    with_optional_membership(&[
        ("topic?", nullable(reference("TopicName"))),
        ("topics?", nullable(topics)),
        ("positions?", bounded_list(position, 0, PARTITIONS_MAX)),
        (
            "max_messages?",
            nullable(integer(1, FETCH_MESSAGES_MAX.into())),
        ),
        ("max_bytes?", nullable(integer(1, FETCH_BYTES_MAX as u64))),
        ("max_wait_ms?", nullable(integer(0, FETCH_WAIT_MS_MAX))),
        ("from?", nullable(enumeration(&["earliest", "latest"]))),
    ])
}

fn commit() -> Value {
    let offset = closed_object(&[
        ("topic?", nullable(reference("TopicName"))),
        ("partition", uint32()),
        ("offset", uint63()),
        (
            "metadata?",
            nullable(bounded_string(0, OFFSET_METADATA_BYTES_MAX)),
        ),
    ]);
    with_optional_membership(&[
        ("topic?", nullable(reference("TopicName"))),
        ("offsets", bounded_list(offset, 1, PARTITIONS_MAX)),
    ])
}

fn reset() -> Value {
    let to = json!({ "anyOf": [
        enumeration(&["earliest", "latest"]),
        closed_object(&[("offset", uint63())]),
        closed_object(&[("time_ms", integer(0, u64::MAX))]),
    ] });
    closed_object(&[
        ("topic", reference("TopicName")),
        ("to", to),
        (
            "partitions?",
            nullable(bounded_list(uint32(), 1, PARTITIONS_MAX)),
        ),
        ("dry_run?", boolean()),
    ])
}

fn join() -> Value {
    let (min, max) = (*SESSION_TIMEOUT_MS.start(), *SESSION_TIMEOUT_MS.end());
    let timeout = || nullable(integer(min.into(), max.into()));
    closed_object(&[
        (
            "topics",
            bounded_list(reference("TopicName"), 1, TOPICS_MAX),
        ),
        ("session_timeout_ms?", timeout()),
        ("rebalance_timeout_ms?", timeout()),
        ("member_id?", nullable(string())),
        ("instance_id?", nullable(non_empty_string())),
    ])
}

fn heartbeat() -> Value {
    closed_object(&membership_fields())
}

fn leave() -> Value {
    json!({ "anyOf": [
        closed_object(&[("member_id", non_empty_string()), ("instance_id?", nullable(string()))]),
        closed_object(&[("member_id?", nullable(string())), ("instance_id", string())]),
    ] })
}

fn cluster_change() -> Value {
    let variant = |changes: &[&str], fields: &[(&str, Value)]| {
        let mut all = vec![("change", enumeration(changes))];
        all.extend_from_slice(fields);
        closed_object(&all)
    };
    let topic = || ("topic", reference("TopicName"));
    let number = |name| (name, uint32());
    json!({ "anyOf": [
        variant(&["move_leader", "add_replica"], &[topic(), number("partition"), number("to")]),
        variant(&["move_replica"], &[topic(), number("partition"), number("from"), number("to")]),
        variant(&["reassign"], &[topic(), number("partition"), ("replicas", bounded_list(uint32(), 0, 100))]),
        variant(&["cancel_moves"], &[topic(), number("partition")]),
        variant(&["cordon", "uncordon", "decommission"], &[number("broker")]),
        variant(&["unsafe_recover"], &[
            topic(),
            number("partition"),
            ("survivors", bounded_list(uint32(), 0, 100)),
            ("accept_loss_from", uint63()),
        ]),
    ] })
}
