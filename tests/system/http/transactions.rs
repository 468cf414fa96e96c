//! Transactions, isolation levels and tombstones over HTTP and on the command line.

use std::io::Write;
use std::process::Stdio;

use corelog_client::core::ProducerSettings;
use corelog_client::tokio::{Client, TransactionalProducer};
use corelog_client::transport::{ClientSettings, GroupOffsets, TransactionSettings};
use corelog_harness::wait;
use serde_json::{Value, json};

use super::Fixture;
use crate::native_client::transactions::leave_open;
use crate::runtimes::on_tokio;
use crate::security::{OPERATOR, Setup};

const A: &str = "/v1/transactions/a";
const PARTITION: &str = "/v1/topics/orders/partitions/0";

fn start() -> Fixture {
    let mut fixture = Fixture::start();
    fixture.post("/v1/topics", json!({ "name": "orders", "partitions": 1 }));
    let settings = json!({ "cleanup.policy": "compact" });
    fixture.post(
        "/v1/topics",
        json!({ "name": "totals", "partitions": 2, "settings": settings }),
    );
    fixture
}

fn payloads(fetched: &Value) -> Value {
    let messages = fetched["messages"].as_array().unwrap().iter();
    messages.map(|message| message["payload"].clone()).collect()
}

impl Fixture {
    fn fetch_committed(&mut self, mut body: Value) -> Value {
        (body["topic"], body["isolation"]) = (json!("orders"), json!("read_committed"));
        self.fetch("g", body)
    }

    /// Returns the `type` of the error of a transaction that must have no effect.
    fn expect_abort(&mut self, body: Value) -> Value {
        let problem = self.send("POST", A, &body).json().unwrap();
        assert_eq!(problem["outcome"], "aborted", "{problem}");
        problem["type"].clone()
    }

    /// Runs a script in which the failure of a command is part of the output.
    fn run(&self, script: &str) -> String {
        let script = format!("set +e; exec 2>&1; {script}\nexit 0");
        crate::readme::run(&script, &self.broker.kafka_address())
    }
}

#[test]
fn one_request_publishes_and_commits_atomically() {
    let mut fixture = start();
    fixture.publish("orders", json!([{ "payload": "in" }]));
    let member = fixture.post("/v1/groups/g/members:join", json!({ "topics": ["orders"] }));
    let fence = json!({ "member_id": member["member_id"], "generation": member["generation"] });
    let mut body = fence.clone();
    body["offsets"] = fixture.fetch_committed(fence.clone())["next_offsets"].take();
    body["group"] = json!("g");
    body["messages"] = json!([
        { "topic": "totals", "message_key": "k", "payload": null },
        { "topic": "orders", "payload": "out" },
    ]);
    let with = |pointer: &str, value: Value| {
        let mut body = body.clone();
        *body.pointer_mut(pointer).unwrap() = value;
        body
    };
    for (body, expected) in [
        (
            with("/messages/0/message_key", Value::Null),
            "invalid_record",
        ),
        (
            with("/messages/1/topic", json!("missing")),
            "unknown_topic_or_partition",
        ),
        (with("/offsets/0/offset", json!(9)), "commit_past_end"),
        (
            json!({ "group": "g", "offsets": body["offsets"] }),
            "unknown_member_id",
        ),
    ] {
        assert_eq!(fixture.expect_abort(body), expected);
    }
    assert_eq!(fixture.get("/v1/transactions")["transactions"], json!([]));
    assert_eq!(
        fixture.expect_abort(with("/generation", json!(99))),
        "illegal_generation"
    );
    wait::until("the broker aborts", || {
        fixture.get(A)["state"] == "CompleteAbort"
    });

    let fenced = fixture.post(A, Value::Null);
    assert_eq!(fenced["outcome"], "empty");
    body["producer_id"] = fenced["producer_id"].clone();
    body["producer_epoch"] = fenced["producer_epoch"].clone();
    let result = fixture.post(A, body.clone());
    assert_eq!(result["outcome"], "committed");
    // The aborted attempt and its marker precede the message.
    assert_eq!(result["messages"][1]["offset"], 3);
    assert_eq!(fixture.expect_abort(body), "producer_fenced");

    fixture.kill_and_restart();
    fixture.post(A, Value::Null);
    assert_eq!(
        payloads(&fixture.fetch_committed(json!({}))),
        json!(["out"])
    );
    let totals = fixture.fetch(
        "g",
        json!({ "topic": "totals", "isolation": "read_committed" }),
    );
    assert_eq!(payloads(&totals), json!([null]));
}

#[test]
fn request_with_many_batches_for_one_partition_commits() {
    let mut fixture = start();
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
    let mut fixture = start();
    let address = fixture.broker.kafka_address();
    leave_open(&address, "a", 0..1);
    leave_open(&address, "a", 1..2);
    fixture.publish("orders", json!([{ "payload": "plain" }]));
    // The log has an aborted record, its marker, a record of an open transaction and a plain record.
    assert_eq!(
        payloads(&fixture.fetch("g", json!({ "topic": "orders" }))),
        json!(["0", "1", "plain"])
    );
    let fetched = fixture.fetch_committed(json!({ "max_bytes": 1 }));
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
        payloads(&fixture.fetch_committed(json!({ "max_bytes": 1 }))),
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
    let mut fixture = start();
    fixture.publish("orders", json!([{ "payload": "a" }, { "payload": "b" }]));
    on_tokio(async {
        let address = fixture.broker.kafka_address();
        let client = Client::connect(&address, ClientSettings::default()).await;
        let (settings, id) = (ProducerSettings::default(), TransactionSettings::new("a"));
        let producer = TransactionalProducer::init(client.unwrap(), settings, id);
        let mut producer = producer.await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        let offsets = GroupOffsets {
            group: "g".into(),
            member: None,
            offsets: vec![("orders".into(), 0, 1)],
        };
        transaction.send_offsets(&offsets).await.unwrap();
        let (path, body) = ("/v1/groups/g/messages:fetch", json!({ "topic": "orders" }));
        assert_eq!(
            fixture.expect_error("POST", path, body).1,
            "unstable_offset_commit"
        );
        assert_eq!(fixture.get(A)["groups"], json!(["g"]));
        transaction.commit().await.unwrap();
    });
    let fetched = fixture.fetch_committed(json!({ "max_wait_ms": 60_000 }));
    assert_eq!(payloads(&fetched), json!(["b"]));
}

#[test]
fn command_line_publishes_reads_and_aborts_transactions() {
    let fixture = start();
    let check = |script: &str, expected: &[&str]| {
        let output = fixture.run(script);
        assert!(
            expected.iter().all(|text| output.contains(text)),
            "{script}: {output}"
        );
    };
    check(
        "corelog publish orders --transactional-id a -K : -Z k:v k:
         printf 'x y\\nz\\n' | corelog publish orders --transactional-id a --key-field 2 --field-separator ' '
         corelog publish totals keyless",
        &["2 records committed", "line 2 has no field 2", "no record was committed", "requires a key"],
    );
    leave_open(&fixture.broker.kafka_address(), "a", 7..8);
    let consume = "corelog consume orders -o earliest -e -K : -Z --isolation read_committed";
    assert_eq!(fixture.run(consume), "k:v\nk:NULL\n");
    check(
        "corelog topic describe orders; corelog transaction list; corelog transaction describe a
         corelog transaction list --hanging --json | wc -l | sed 's/^/hanging: /'
         corelog transaction abort -t orders -p 0 --first-offset \\
             $(corelog transaction list -t orders --json | grep -oP 'first_offset.:\\K[0-9]+')",
        &[
            "its last stable offset is",
            "Ongoing",
            "hanging: 0",
            "is not hanging",
        ],
    );
    check(
        "corelog transaction abort a; corelog transaction abort b",
        &["fenced", "NOT_FOUND"],
    );
    assert_eq!(fixture.run(&format!("{consume} -g g")), "k:v\nk:NULL\n");
    check(
        "(echo late; until corelog transaction describe t | grep -q CompleteAbort; do sleep 0.1; done) |
             corelog publish orders --transactional-id t --transaction-timeout 100ms",
        &["longer than --transaction-timeout (100 ms)"],
    );
    let directory = fixture.broker.data_directory();
    check(
        &format!("corelog log dump {}", directory.display()),
        &["transactional", "commit marker", "abort marker"],
    );
}

/// A transaction appears to hang to a user who may not describe its id.
#[test]
fn hanging_transaction_is_aborted_in_its_partition() {
    let secured = Setup::standalone().start();
    secured.create_topic(OPERATOR, "orders", 1);
    let access = secured.create_user("default", "repairer", "user");
    secured.allow("default", "repairer", "read", "topic", "orders");
    secured.allow("default", "repairer", "alter", "cluster", "kafka-cluster");
    let open =
        || secured.get("repairer", &format!("{PARTITION}/transactions"))["transactions"].take();
    for (id, offset) in [("a", 0), ("b", 2)] {
        let mut command = secured.cli(OPERATOR, &format!("publish orders --transactional-id {id}"));
        let mut publisher = command.stdin(Stdio::piped()).spawn().unwrap();
        writeln!(publisher.stdin.as_ref().unwrap(), "x").unwrap();
        wait::until("the record is stored", || {
            open()[0]["first_offset"] == offset
        });
        publisher.kill().unwrap();
        publisher.wait().unwrap();
        if id == "a" {
            let path = format!("{PARTITION}/transactions/0");
            assert_eq!(
                secured
                    .request(0, &access, "DELETE", &path, &Value::Null)
                    .status,
                204
            );
        } else {
            let abort = "transaction abort -t orders -p 0 --first-offset 2";
            let output = secured.cli("repairer", abort).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        assert_eq!(open(), json!([]));
    }
}
