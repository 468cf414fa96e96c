//! Transactions, isolation levels and tombstones over HTTP.

use std::io::Write;
use std::net::TcpStream;
use std::time::Instant;

use corelog_client::core::{Isolation, ProducerSettings};
use corelog_client::tokio::{Client, Tokio, TransactionalProducer};
use corelog_client::transport::{ClientSettings, GroupOffsets, TransactionSettings};
use corelog_harness::wait;
use corelog_steps::http::transactions::{A, PARTITION, fetch_committed, payloads, start};
use corelog_steps::native_client::transactions::{leave_open, read_all};
use serde_json::{Value, json};

use super::Fixture;
use crate::runtimes::on_tokio;
use crate::security::Setup;

#[test]
fn request_with_many_batches_for_one_partition_commits() {
    let mut fixture: Fixture = start();
    let settings = json!({ "max.message.bytes": "1000" });
    fixture.post(
        "/v1/topics",
        json!({ "name": "small", "partitions": 1, "settings": settings }),
    );
    let messages = vec![json!({ "topic": "small", "payload": "x".repeat(600) }); 100];
    assert_eq!(
        fixture.post(A, json!({ "messages": messages }))["messages"][99]["offset"],
        99
    );
}

#[test]
fn reads_pass_invisible_offsets_and_stop_at_an_open_transaction() {
    let mut fixture: Fixture = start();
    let address = fixture.broker.kafka_address();
    leave_open(&address, "a", 0..1);
    leave_open(&address, "a", 1..2);
    fixture.publish("orders", json!([{ "payload": "plain" }]));
    // The log has an aborted record, its marker, a record of an open transaction and a plain record.
    let uncommitted = json!({ "topic": "orders", "isolation": "read_uncommitted" });
    assert_eq!(
        payloads(&fixture.fetch("g", uncommitted)),
        json!(["0", "1", "plain"])
    );
    let fetched = fetch_committed(&mut fixture, json!({ "max_bytes": 1 }));
    let expected = json!({
        "topic": "orders", "partition": 0, "offset": 2, "high_watermark": 4, "last_stable_offset": 2,
    });
    assert_eq!(
        (payloads(&fetched), &fetched["next_offsets"][0]),
        (json!([]), &expected)
    );
    assert_eq!(
        fixture.get("/v1/topics/orders")["partition_states"][0]["last_stable_offset"],
        2
    );
    let reset = json!({ "topic": "orders", "to": "latest", "isolation": "read_committed", "dry_run": true });
    assert_eq!(
        fixture.post("/v1/groups/g/offsets:reset", reset)["offsets"][0]["offset"],
        2
    );
    for (offset, uncommitted, committed) in [(0, 200, 404), (1, 404, 404), (3, 200, 416)] {
        for (isolation, status) in [
            ("read_uncommitted", uncommitted),
            ("read_committed", committed),
        ] {
            let path = format!("{PARTITION}/messages/{offset}?isolation={isolation}");
            assert_eq!(
                fixture.send("GET", &path, &Value::Null).status,
                status,
                "{path}"
            );
        }
    }

    for (method, path, kind) in [
        (
            "GET",
            "messages/3?isolation=read_committed",
            "transaction_open",
        ),
        ("DELETE", "transactions/2", "transaction_not_hanging"),
        ("DELETE", "transactions/3", "no_such_transaction"),
    ] {
        let response = fixture.send(method, &format!("{PARTITION}/{path}"), &Value::Null);
        assert_eq!(response.json().unwrap()["type"], kind);
    }
    assert_eq!(
        fixture.get(A)["partitions"],
        json!([{ "topic": "orders", "partition": 0 }])
    );
    let open = fixture.get(&format!("{PARTITION}/transactions"))["transactions"][0].take();
    assert_eq!(
        (&open["first_offset"], &open["transactional_id"]),
        (&json!(2), &json!("a"))
    );
    let path = format!("{PARTITION}/transactions/2");
    assert_eq!(fixture.expect_error("DELETE", &path, Value::Null).0, 409);
    assert_eq!(fixture.send("DELETE", A, &Value::Null).status, 204);
    assert_eq!(
        payloads(&fetch_committed(&mut fixture, json!({ "max_bytes": 1 }))),
        json!(["plain"])
    );

    // A long poll that starts at a marker outlasts an aborted transaction.
    let mut http = fixture.broker.http().unwrap();
    let poll = std::thread::spawn(move || {
        let body = json!({
            "topic": "orders", "isolation": "read_committed", "max_wait_ms": 60_000,
            "positions": [{ "partition": 0, "offset": 4 }],
        });
        http.post("/v1/groups/g/messages:fetch", &body).unwrap()
    });
    leave_open(&address, "a", 2..3);
    fixture.post(
        A,
        json!({ "messages": [{ "topic": "orders", "payload": "last" }] }),
    );
    assert_eq!(payloads(&poll.join().unwrap()), json!(["last"]));
}

#[test]
fn fetch_waits_for_stable_offsets() {
    let mut fixture: Fixture = start();
    fixture.publish("orders", json!([{ "payload": "a" }, { "payload": "b" }]));
    on_tokio(async {
        let address = fixture.broker.kafka_address();
        let client = Client::connect(&address, ClientSettings::default()).await;
        let settings = ProducerSettings::default();
        let id = TransactionSettings::new("a");
        let producer = TransactionalProducer::init(client.unwrap(), settings, id);
        let mut producer = producer.await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        let offsets = GroupOffsets {
            group: "g".into(),
            member: None,
            offsets: vec![("orders".into(), 0, 1)],
        };
        transaction.send_offsets(&offsets).await.unwrap();
        let path = "/v1/groups/g/messages:fetch";
        let body = json!({ "topic": "orders" });
        assert_eq!(
            fixture.expect_error("POST", path, body).1,
            "unstable_offset_commit"
        );
        assert_eq!(fixture.get(A)["groups"], json!(["g"]));
        transaction.commit().await.unwrap();
    });
    let fetched = fetch_committed(&mut fixture, json!({ "max_wait_ms": 60_000 }));
    assert_eq!(payloads(&fetched), json!(["b"]));
}

#[test]
fn transaction_of_a_disconnected_client_ends_before_its_timeout() {
    let mut fixture: Fixture = start();
    fixture.post(A, Value::Null);
    let messages = json!([{ "topic": "orders", "payload": "unconfirmed" }]);
    let body = json!({ "timeout_ms": 3_600_000, "messages": messages }).to_string();
    let address = fixture.broker.http_address();
    let request = format!(
        "POST {A} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    drop(stream);
    wait::until("the transaction ends", || {
        fixture.get(A)["state"] == "CompleteCommit"
    });
    let fetched = fetch_committed(&mut fixture, json!({}));
    assert_eq!(payloads(&fetched), json!(["unconfirmed"]));
}

#[test]
fn commit_that_is_fenced_after_its_writes_has_an_unknown_outcome() {
    let mut fixture: Fixture = start();
    fixture.post(A, Value::Null);
    let mut successor = fixture.broker.http().unwrap();
    let body = json!({ "messages": [{ "topic": "orders", "payload": "1" }] });
    let mut committed = 0;
    let mut attempt = 0;
    // The successor starts at varying times, until it arrives between the write and the commit.
    let response = wait::for_value("an outcome is unknown", || {
        let started = Instant::now();
        fixture.post(A, body.clone());
        attempt += 1;
        let delay = started.elapsed() * (attempt % 16) / 16;
        let response = std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(delay);
                successor.request("POST", A, b"{}").unwrap();
            });
            fixture.send("POST", A, &body)
        });
        committed += 1 + usize::from(response.status == 200);
        Some(response).filter(|response| response.json().unwrap()["outcome"] == "unknown")
    });
    assert_eq!(
        (response.status, response.header("retry-after")),
        (504, None)
    );
    assert_eq!(response.json().unwrap()["type"], "outcome_unknown");

    assert_eq!(fixture.post(A, Value::Null)["outcome"], "empty");
    let address = fixture.broker.kafka_address();
    let visible = on_tokio(read_all::<Tokio>(
        &address,
        "orders",
        Isolation::ReadCommitted,
    ));
    assert_eq!(visible.len(), committed);
}

#[test]
fn listing_of_transactions_continues_after_its_page() {
    let secured = Setup::standalone().start();
    secured.create_tenant("shop");
    secured.create_user("shop", "alice", "admin");
    for id in ["e", "a", "d", "b", "c"] {
        let path = format!("/v1/transactions/{id}");
        secured.call("alice", "POST", &path, &Value::Null);
    }
    let expected = [&["a", "b"][..], &["c", "d"], &["e"]];
    assert_eq!(
        secured.pages("alice", "transactions", "transactional_id", 2),
        expected
    );
}
