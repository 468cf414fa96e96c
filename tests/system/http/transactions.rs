//! Transactions, isolation levels and tombstones over HTTP and on the command line.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use corelog_harness::broker::binary;
use corelog_harness::wait;
use corelog_steps::http::transactions::{A, PARTITION, fetch_committed, payloads, start};
use corelog_steps::native_client::transactions::leave_open;
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::{Secured, Setup};

/// Returns the `type` of the error of a transaction that must have no effect.
fn expect_abort(fixture: &mut Fixture, body: Value) -> Value {
    let problem = fixture.send("POST", A, &body).json().unwrap();
    assert_eq!(problem["outcome"], "aborted", "{problem}");
    problem["type"].clone()
}

/// Runs a script in which the failure of a command is part of the output.
fn run(fixture: &Fixture, script: &str) -> String {
    let script = format!("set +e; exec 2>&1; {script}\nexit 0");
    crate::readme::run(&script, &fixture.broker.kafka_address())
}

#[test]
fn one_request_publishes_and_commits_atomically() {
    let mut fixture: Fixture = start();
    fixture.publish("orders", json!([{ "payload": "in" }]));
    let member = fixture.post("/v1/groups/g/members:join", json!({ "topics": ["orders"] }));
    let fence = json!({ "member_id": member["member_id"], "generation": member["generation"] });
    let mut body = fence.clone();
    body["offsets"] = fetch_committed(&mut fixture, fence.clone())["next_offsets"].take();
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
        assert_eq!(expect_abort(&mut fixture, body), expected);
    }
    assert_eq!(fixture.get("/v1/transactions")["transactions"], json!([]));
    assert_eq!(
        expect_abort(&mut fixture, with("/generation", json!(99))),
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
    assert_eq!(expect_abort(&mut fixture, body), "producer_fenced");

    fixture.kill_and_restart();
    fixture.post(A, Value::Null);
    assert_eq!(
        payloads(&fetch_committed(&mut fixture, json!({}))),
        json!(["out"])
    );
    let totals = fixture.fetch(
        "g",
        json!({ "topic": "totals", "isolation": "read_committed" }),
    );
    assert_eq!(payloads(&totals), json!([null]));
}

#[test]
fn command_line_publishes_reads_and_aborts_transactions() {
    let fixture: Fixture = start();
    let check = |script: &str, expected: &[&str]| {
        let output = run(&fixture, script);
        assert!(
            expected.iter().all(|text| output.contains(text)),
            "{script}: {output}"
        );
    };
    check(
        "corelog publish orders --transactional-id a -K : -Z k:v k:
         printf 'x y\\nz\\n' | corelog publish orders --transactional-id a --key-field 2 --field-separator ' '
         corelog publish totals keyless",
        &["2 records committed", "line 2 does not contain the separator", "no record was committed", "requires a key"],
    );
    leave_open(&fixture.broker.kafka_address(), "a", 7..8);
    let consume = "corelog consume orders -o earliest -e -K : -Z --isolation read_committed";
    // A slow broker causes progress messages on standard error.
    let records = |script: &str| crate::readme::run(script, &fixture.broker.kafka_address());
    assert_eq!(records(consume), "k:v\nk:NULL\n");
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
        &["fenced", "shows the transactional ids"],
    );
    assert_eq!(records(&format!("{consume} -g g")), "k:v\nk:NULL\n");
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

/// Restarts a standalone broker without the logs that mention these transactional ids.
fn lose_coordinators(secured: &mut Secured, ids: [&str; 2]) {
    let broker = &mut secured.cluster.brokers[0];
    broker.stop().unwrap();
    for segment in broker.segments().unwrap() {
        let bytes = fs::read(&segment).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        if ids.iter().any(|id| text.contains(id)) {
            fs::remove_dir_all(segment.parent().unwrap()).unwrap();
        }
    }
    let mut command = Command::new(binary().unwrap());
    command.args(["log", "accept-loss", "--data-dir"]);
    let output = command.arg(broker.data_directory()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    secured.cluster.start_stopped().unwrap();
}

/// The user may not describe any transactional id.
#[test]
fn only_a_hanging_transaction_is_aborted_in_its_partition() {
    const IDS: [&str; 2] = ["first-teller", "second-teller"];
    const LIST: &str = "transaction list --hanging --json";
    const ABORT_SECOND: &str = "transaction abort -t orders -p 0 --first-offset 1";
    let mut secured = Setup::standalone().start();
    secured.create_topic(OPERATOR, "orders", 1);
    let access = secured.create_user("default", "repairer", "user");
    secured.allow("default", "repairer", "read", "topic", "orders");
    secured.allow("default", "repairer", "alter", "cluster", "kafka-cluster");
    let open = |secured: &Secured| {
        secured.get("repairer", &format!("{PARTITION}/transactions"))["transactions"].take()
    };
    let abort_first = |secured: &Secured| {
        let path = format!("{PARTITION}/transactions/0");
        secured.request(0, &access, "DELETE", &path, &Value::Null)
    };
    let cli = |secured: &Secured, arguments| secured.cli("repairer", arguments).output().unwrap();
    for (offset, id) in IDS.iter().enumerate() {
        let publish = format!("publish orders --transactional-id {id} --transaction-timeout 1h");
        let mut command = secured.cli(OPERATOR, &publish);
        let mut publisher = command.stdin(Stdio::piped()).spawn().unwrap();
        writeln!(publisher.stdin.as_ref().unwrap(), "x").unwrap();
        wait::until("the record is stored", || {
            open(&secured)[offset]["first_offset"] == offset
        });
        publisher.kill().unwrap();
        publisher.wait().unwrap();
    }

    let first = open(&secured)[0].take();
    assert!(
        first["hanging"] == false && first["transactional_id"].is_null(),
        "{first}"
    );
    let problem = abort_first(&secured).json().unwrap();
    assert_eq!(problem["type"], "transaction_not_hanging");
    assert!(!problem.to_string().contains(IDS[0]), "{problem}");
    let listed = cli(&secured, LIST);
    assert!(
        listed.status.success() && listed.stdout.is_empty(),
        "{listed:?}"
    );
    let error = String::from_utf8(cli(&secured, ABORT_SECOND).stderr).unwrap();
    assert!(error.contains("is not hanging"), "{error}");

    lose_coordinators(&mut secured, IDS);
    assert_eq!(open(&secured)[0]["hanging"], true);
    let listed = String::from_utf8(cli(&secured, LIST).stdout).unwrap();
    assert_eq!(listed.lines().count(), 2, "{listed}");
    assert_eq!(abort_first(&secured).status, 204);
    let output = cli(&secured, ABORT_SECOND);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(open(&secured), json!([]));
}
