//! The command line and the console decode the frames that `tests/clients/schema_frames.py` has recorded.

use std::fs;
use std::process::{Command, Output};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::network::Isolation;
use corelog_harness::wait;
use corelog_steps::schemas::{expand, serve_registry};
use serde_json::{Value, json};

use crate::console::run_scenario;

const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/schema_frames.json");

/// The id of the first schema of `hostile_frames.json`. It is above those of the recording.
const FIRST_HOSTILE_ID: usize = 10_000;

/// Serves the recorded responses and the hostile schemas. A response for a path with its query takes precedence.
fn start_registry(mut responses: Value) -> String {
    let hostile: Value = serde_json::from_str(include_str!("../data/hostile_frames.json")).unwrap();
    for (id, case) in (FIRST_HOSTILE_ID..).zip(hostile["cases"].as_array().unwrap()) {
        let format = case["format"].as_str().unwrap().to_uppercase();
        responses[format!("/schemas/ids/{id}")] =
            json!({ "schemaType": format, "schema": expand(&case["schema"]) });
    }
    serve_registry(move |path, head| {
        let target = head[0].split(' ').nth(1).unwrap();
        match responses.get(target).or(responses.get(path)) {
            Some(response) => (200, response.to_string()),
            None => (404, String::new()),
        }
    })
}

/// Starts a broker whose topic `t` has a message for each case. All keys are the frame of the first case.
fn start(has_registry: bool) -> (Broker, Vec<Value>) {
    let recording: Value = serde_json::from_slice(&fs::read(RECORDING).unwrap()).unwrap();
    let cases = recording["cases"].as_array().unwrap().clone();
    let mut options = Options::default();
    if has_registry {
        let url = start_registry(recording["registry"].clone());
        options
            .arguments
            .push(format!("--schema-registry-url={url}"));
    }
    let broker = Broker::start(options).unwrap();
    let messages = cases.iter().map(
        |case| json!({ "message_key_base64": cases[0]["frame"], "payload_base64": case["frame"] }),
    );
    publish(&broker, "t", messages.collect());
    (broker, cases)
}

fn publish(broker: &Broker, topic: &str, messages: Vec<Value>) {
    let mut http = broker.http().unwrap();
    http.post("/v1/topics", &json!({ "name": topic, "partitions": 1 }))
        .unwrap();
    for chunk in messages.chunks(500) {
        http.post(
            &format!("/v1/topics/{topic}/messages:publish"),
            &json!({ "messages": chunk }),
        )
        .unwrap();
    }
}

fn try_run(broker: &Broker, arguments: &str) -> Output {
    Command::new(binary().unwrap())
        .args(arguments.split(' '))
        .env("CORELOG_BOOTSTRAP", broker.kafka_address())
        .output()
        .unwrap()
}

fn run(broker: &Broker, arguments: &str) -> Output {
    let output = try_run(broker, arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && !stderr.contains("panicked"),
        "{arguments}: {stderr}"
    );
    output
}

fn json_lines(output: &Output) -> Vec<Value> {
    let lines = str::from_utf8(&output.stdout).unwrap().lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn frame(case: &Value) -> Vec<u8> {
    BASE64_STANDARD
        .decode(case["frame"].as_str().unwrap())
        .unwrap()
}

#[test]
fn commands_show_frames_as_json_or_give_the_reason() {
    let (broker, cases) = start(true);
    let first = &cases[0]["json"];
    for command in [
        "consume t -o earliest -e -g g --group-protocol consumer --json",
        "search t --json",
    ] {
        let records = json_lines(&run(&broker, command));
        assert_eq!(records.len(), cases.len(), "{command}");
        for (record, case) in records.iter().zip(&cases) {
            let decoded = &record["value_decoded"];
            let name = &case["name"];
            assert_eq!(record["key_decoded"]["json"], *first);
            assert_eq!(decoded.get("json"), case.get("json"), "{name}: {decoded}");
            if let Some(reason) = case["error"].as_str() {
                assert!(
                    decoded["error"].as_str().unwrap().contains(reason),
                    "{name}: {decoded}"
                );
            }
        }
    }
    for flags in ["-p 0", "-f %k{json}", "--share -g workers"] {
        let output = run(&broker, &format!("consume t -o earliest -n 1 {flags}"));
        assert_eq!(json_lines(&output)[0], *first, "{flags}");
    }
    for flags in ["--no-decode", "-f %v"] {
        let output = run(&broker, &format!("consume t -o earliest -n 1 {flags}"));
        assert!(output.stdout.starts_with(&frame(&cases[0])), "{flags}");
    }
    let notes = String::from_utf8(run(&broker, "consume t -o earliest -e").stderr).unwrap();
    assert!(
        notes.contains("printing bytes for schema 999: the registry has no schema 999"),
        "{notes}"
    );

    let position = json!({ "topic": "t", "partition": 0, "offset": 1 });
    broker
        .http()
        .unwrap()
        .post("/v1/groups/g/messages:dead-letter", &position)
        .unwrap();
    let entry = wait::for_value("the dead letter is stored", || {
        json_lines(&try_run(&broker, "dlq list g --topic t --json")).pop()
    });
    assert_eq!(entry["payload_decoded"]["json"], cases[1]["json"]);
    let shown = String::from_utf8(run(&broker, "dlq show g --topic t").stdout).unwrap();
    assert!(
        shown.contains(&format!("key       {first}")) && shown.contains("value     {"),
        "{shown}"
    );
}

#[test]
fn keys_are_found_as_they_are_shown() {
    let (broker, cases) = start(true);
    let valid = Vec::from_iter(cases.iter().filter(|case| case.get("json").is_some()));
    let settings = json!({ "name": "k", "partitions": 3, "settings": { "corelog.order": "key" } });
    broker
        .http()
        .unwrap()
        .post("/v1/topics", &settings)
        .unwrap();
    let messages = valid
        .iter()
        .map(|case| json!({ "message_key_base64": case["frame"], "payload": "order-7" }));
    let publish = |messages: Value| {
        let body = json!({ "messages": messages });
        let mut http = broker.http().unwrap();
        http.post("/v1/topics/k/messages:publish", &body).unwrap();
    };
    publish(messages.collect());
    for case in &valid {
        let found = json_lines(&run(
            &broker,
            &format!("search k --json -k {}", case["json"]),
        ));
        assert_eq!(found.len(), 1, "{}", case["name"]);
        assert_eq!(found[0]["key_decoded"]["json"], case["json"]);
    }
    let count = |arguments: &str| json_lines(&run(&broker, &format!("{arguments} --json"))).len();
    assert_eq!(count("search k -k order-8"), 0);
    assert_eq!(count("trace k -k order-7"), 1);

    let mut failed = 0;
    wait::until("all keys have failed", || {
        let mut http = broker.http().unwrap();
        let fetch = json!({ "topic": "k", "lease_ms": 600_000 });
        let fetched = http.post("/v1/groups/g/messages:fetch", &fetch).unwrap();
        for message in fetched["messages"].as_array().unwrap() {
            let nack = json!({ "receipts": [message["receipt"]], "error_class": "permanent" });
            http.post("/v1/groups/g/messages:nack", &nack).unwrap();
            failed += 1;
        }
        failed == valid.len() && count("dlq list") == failed
    });
    assert_eq!(count("dlq list -k order-7"), 1);
    let paused = String::from_utf8(run(&broker, "group paused").stdout).unwrap();
    assert!(paused.contains(r#"{"size":1}"#), "{paused}");
    assert_eq!(count(r#"group skip g -y -t k -k {"size":1}"#), 1);
    let redrive = json_lines(&run(&broker, "dlq redrive g -t k -k order-7 --json"));
    assert_eq!(redrive[0]["progress"]["redriven"], 1);

    publish(json!([{ "message_key": "order-7", "payload": "plain" }]));
    let error = String::from_utf8(try_run(&broker, "search k -k order-7").stderr).unwrap();
    let first = cases[0]["frame"].as_str().unwrap();
    assert!(
        error.contains("2 different keys") && error.contains(first),
        "{error}"
    );
}

#[test]
fn damaged_frames_do_not_stop_the_consumer() {
    let (broker, cases) = start(true);
    let mut messages = Vec::new();
    for frame in cases
        .iter()
        .filter(|case| case.get("json").is_some())
        .map(frame)
    {
        for position in 5..frame.len() {
            let (before, after) = frame.split_at(position);
            for damaged in [
                before.to_vec(),
                [before, &[0xfe, 0xff, 0xff], after].concat(),
            ] {
                messages.push(json!({ "payload_base64": BASE64_STANDARD.encode(damaged) }));
            }
        }
    }
    let count = messages.len();
    publish(&broker, "damaged", messages);
    assert_eq!(
        json_lines(&run(&broker, "consume damaged -o earliest -e --json")).len(),
        count
    );
}

#[test]
fn frames_are_printed_unchanged_without_a_registry() {
    let (broker, cases) = start(false);
    let output = run(&broker, "consume t -o earliest -n 1");
    assert_eq!(output.stdout, [frame(&cases[0]), b"\n".to_vec()].concat());
    assert!(!String::from_utf8_lossy(&output.stderr).contains("schema"));
}

#[test]
#[ignore = "requires Chromium"]
fn console_shows_frames_as_json_or_gives_the_reason() {
    let _isolation = Isolation::enter().unwrap();
    let (broker, _) = start(true);
    let url = format!("http://{}", broker.http_address());
    let input = json!({ "url": url, "recording": RECORDING, "firstHostileId": FIRST_HOSTILE_ID });
    run_scenario("schemas", &input);
}
