//! The HTTP API (`docs/http.md`) across SIGKILL and shutdown of the broker.

mod rebalances;
mod topics;
mod transactions;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corelog_harness::broker::Broker;
use corelog_steps::http::payloads;
use serde_json::{Value, json};

type Fixture = corelog_steps::http::Fixture<Broker>;

#[test]
fn messages_and_commits_survive_a_kill() {
    let mut fixture = Fixture::start();
    let created = fixture.post(
        "/v1/topics",
        json!({ "name": "orders", "partitions": 4, "settings": { "retention.ms": "604800000" } }),
    );
    assert_eq!(created["durability"], "one-disk");
    assert_eq!(created["settings"], json!({ "retention.ms": "604800000" }));
    let response = fixture.publish(
        "orders",
        json!([
            { "message_key": "k", "payload": "one", "headers": { "source": "shop" }, "message_id": "m-1" },
            { "message_key": "k", "payload_base64": "AP8=" },
            { "message_key": "k", "payload": null },
        ]),
    );
    assert_eq!(response["failed"], 0);
    let partition = response["messages"][0]["partition"].clone();
    for (offset, message) in response["messages"].as_array().unwrap().iter().enumerate() {
        assert_eq!(message["status"], "stored");
        assert_eq!(
            message["partition"], partition,
            "equal keys must map to one partition"
        );
        assert_eq!(message["offset"], offset);
    }
    let first = fixture.fetch("billing", json!({ "topic": "orders", "max_messages": 1 }));
    assert_eq!(payloads(&first), ["one"]);
    assert_eq!(first["messages"][0]["message_id"], "m-1");
    assert_eq!(
        first["messages"][0]["headers"],
        json!([{ "name": "source", "value": "shop" }])
    );
    fixture.commit(
        "billing",
        json!({ "topic": "orders", "offsets": [{ "partition": partition, "offset": 1, "metadata": "n" }] }),
    );

    fixture.kill_and_restart();

    let rest = fixture.fetch("billing", json!({ "topic": "orders" }));
    let messages = rest["messages"].as_array().unwrap();
    assert_eq!(messages.len(), 2, "{rest}");
    assert_eq!(messages[0]["payload_base64"], "AP8=");
    assert_eq!(messages[1]["payload"], Value::Null);
    assert!(messages[1].as_object().unwrap().contains_key("payload"));
    assert_eq!(fixture.get("/v1/topics/orders")["id"], created["id"]);
    let group = fixture.get("/v1/groups/billing");
    assert_eq!(
        (&group["state"], &group["lag_records"]),
        (&json!("Empty"), &json!(2))
    );
    assert!(group["lag_bytes"].as_u64().unwrap() > 0);
    assert!(group["lag_ms"].as_u64().is_some());
    let listed = fixture.get("/v1/groups");
    assert_eq!(listed["groups"][0]["group"], "billing");
}

#[test]
fn duplicate_publish_is_stored_once_before_and_after_kill() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    let mut body = fixture.post("/v1/producers", json!({}));
    body["messages"] = json!([
        { "partition": 0, "sequence": 0, "payload": "a" },
        { "partition": 0, "sequence": 1, "payload": "b" },
    ]);
    let path = "/v1/topics/t/messages:publish";
    let stored = fixture.post(path, body.clone());
    assert_eq!(stored["messages"][1]["status"], "stored");
    for kill in [false, true] {
        if kill {
            fixture.kill_and_restart();
        }
        let duplicate = fixture.post(path, body.clone());
        assert_eq!(
            duplicate["messages"][1]["status"], "duplicate",
            "{duplicate}"
        );
        assert_eq!(duplicate["messages"][1]["offset"], 1);
    }
    body["messages"] = json!([{ "partition": 0, "sequence": 5, "payload": "gap" }]);
    let (status, error_type) = fixture.expect_error("POST", path, body.clone());
    assert_eq!(
        (status, error_type.as_str()),
        (409, "out_of_order_sequence_number")
    );
    let fetched = fixture.fetch("g", json!({ "topic": "t" }));
    assert_eq!(payloads(&fetched), ["a", "b"]);
}

#[test]
fn graceful_shutdown_closes_idle_connections_and_sends_connection_close() {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "t" }));
    let connect = || {
        let stream = TcpStream::connect(fixture.broker.http_address()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();
        stream
    };
    let mut idle = connect();
    idle.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n")
        .unwrap();
    let mut buffer = [0; 4096];
    let count = idle.read(&mut buffer).unwrap();
    let live = String::from_utf8_lossy(&buffer[..count]).to_ascii_lowercase();
    assert!(!live.contains("connection: close"), "{live}");
    let mut silent = connect();
    let mut waiting = connect();
    let body = r#"{"topic":"t","max_messages":1,"max_wait_ms":30000}"#;
    let head = "POST /v1/groups/g/messages:fetch HTTP/1.1\r\nhost: x\r\n\
                content-type: application/json";
    let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    waiting.write_all(request.as_bytes()).unwrap();
    // Long enough for the fetch to start waiting, and far below its `max_wait_ms`.
    std::thread::sleep(Duration::from_millis(500));
    assert!(fixture.broker.stop().unwrap().success());
    assert_eq!(idle.read(&mut buffer).unwrap(), 0);
    assert_eq!(silent.read(&mut buffer).unwrap(), 0);
    let mut last = String::new();
    waiting.read_to_string(&mut last).unwrap();
    assert!(last.starts_with("HTTP/1.1 "), "{last:?}");
    assert!(
        last.to_ascii_lowercase()
            .contains("\r\nconnection: close\r\n"),
        "{last}"
    );
}
