//! Wrappers for the HTTP topic, message and group endpoints, which keep the body formats in one
//! place.

use std::io;

use serde_json::{Value, json};

use crate::http::Connection;

/// A message consumed through either API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    /// Partition index.
    pub partition: i32,
    /// Offset within the partition.
    pub offset: i64,
    /// Message key.
    pub key: Vec<u8>,
    /// Message payload. Empty for a tombstone.
    pub payload: Vec<u8>,
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Creates a topic.
///
/// # Errors
/// Fails if the request is rejected.
pub fn create_topic(http: &mut Connection, topic: &str, partitions: u32) -> io::Result<()> {
    let body = json!({ "name": topic, "partitions": partitions });
    http.post("/v1/topics", &body).map(drop)
}

/// Publishes `(key, payload)` pairs in order.
///
/// # Errors
/// Fails if the request is rejected or any message is not assigned an offset.
pub fn publish(http: &mut Connection, topic: &str, messages: &[(&str, &str)]) -> io::Result<()> {
    let bodies: Vec<Value> = messages
        .iter()
        .map(|(key, payload)| json!({ "message_key": key, "payload": payload }))
        .collect();
    let path = format!("/v1/topics/{topic}/messages:publish");
    let response = http.post(&path, &json!({ "messages": bodies }))?;
    let results = response["messages"]
        .as_array()
        .map_or(&[] as &[Value], Vec::as_slice);
    let stored_count = results
        .iter()
        .filter(|result| result["offset"].as_i64().is_some_and(|offset| offset >= 0))
        .count();
    if stored_count == messages.len() {
        return Ok(());
    }
    let text = response.to_string();
    Err(invalid(format!(
        "{stored_count} of {} messages have an offset: {text:.500}",
        messages.len()
    )))
}

/// Fetches the messages that a group has not consumed yet.
///
/// # Errors
/// Fails if the request is rejected or the response is malformed.
pub fn fetch(
    http: &mut Connection,
    group: &str,
    topic: &str,
    max_messages: usize,
    max_wait_ms: u64,
) -> io::Result<Vec<Message>> {
    let body = json!({ "topic": topic, "max_messages": max_messages, "max_wait_ms": max_wait_ms });
    let response = http.post(&format!("/v1/groups/{group}/messages:fetch"), &body)?;
    let Some(messages) = response["messages"].as_array() else {
        return Err(invalid(format!(
            "no messages in {:.500}",
            response.to_string()
        )));
    };
    messages.iter().map(message).collect()
}

fn message(value: &Value) -> io::Result<Message> {
    let text = |name: &str| value[name].as_str().map(|text| text.as_bytes().to_vec());
    let number = |name: &str| {
        value[name]
            .as_i64()
            .ok_or_else(|| invalid(format!("no {name} in {:.500}", value.to_string())))
    };
    Ok(Message {
        partition: number("partition")? as i32,
        offset: number("offset")?,
        key: text("message_key").unwrap_or_default(),
        payload: match value.get("payload") {
            Some(Value::Null) => Vec::new(),
            _ => text("payload")
                .ok_or_else(|| invalid(format!("no payload in {:.500}", value.to_string())))?,
        },
    })
}

/// Commits, for each partition, the offset after the last message in `consumed`.
///
/// # Errors
/// Fails if the request is rejected.
pub fn commit(
    http: &mut Connection,
    group: &str,
    topic: &str,
    consumed: &[Message],
) -> io::Result<()> {
    let mut next_offsets = std::collections::BTreeMap::new();
    for message in consumed {
        let offset = next_offsets.entry(message.partition).or_insert(0);
        *offset = message.offset.max(*offset - 1) + 1;
    }
    let offsets: Vec<Value> = next_offsets
        .into_iter()
        .map(|(partition, offset)| json!({ "partition": partition, "offset": offset }))
        .collect();
    let body = json!({ "topic": topic, "offsets": offsets });
    http.post(&format!("/v1/groups/{group}/offsets:commit"), &body)
        .map(drop)
}
