//! Follows the language pages with the programs of `examples/`, and runs clients that are generated
//! from the OpenAPI document.

use std::fs::{self, File};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::UNIX_EPOCH;

use corelog_batch::{BatchBuilder, BatchOptions, partition_for_key};
use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::clients::PROGRAMS_VARIABLE;
use corelog_harness::http::Connection;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_wire::ErrorCode;
use serde_json::json;

use crate::readme;

/// A launcher that `tests/clients/install` has written.
fn launcher(name: &str) -> PathBuf {
    Path::new(&std::env::var_os(PROGRAMS_VARIABLE).unwrap()).join(name)
}

fn command(program: &Path, broker: &Broker, scratch: &Scratch) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(scratch.path())
        .env("CORELOG_BOOTSTRAP", broker.kafka_address())
        .env("CORELOG_URL", format!("http://{}", broker.http_address()));
    command
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// A program that runs until it is dropped.
struct Service {
    process: Child,
    output: PathBuf,
}

impl Service {
    fn start(mut command: Command, output: PathBuf) -> Self {
        command.stdout(File::create(&output).unwrap());
        let process = command.spawn().unwrap();
        Self { process, output }
    }

    /// Waits until the program has printed all `lines`, and checks the order of their first appearances.
    fn expect_in_order(&mut self, lines: &[&str]) {
        wait::until(&format!("the lines {lines:?}"), || {
            let output = fs::read_to_string(&self.output).unwrap();
            assert_eq!(self.process.try_wait().unwrap(), None, "{output}");
            let positions: Vec<_> = lines.iter().filter_map(|line| output.find(line)).collect();
            assert!(positions.is_sorted(), "{output}");
            positions.len() == lines.len()
        });
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Publishes a payment without headers, as most Kafka producers do, and returns the id that the broker derives for it.
fn publish_without_id(broker: &Broker) -> String {
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder
        .append(now_ms, Some(b"erin"), Some(b"7"), &[])
        .unwrap();
    let batch = builder.build().unwrap().freeze();
    let partition = partition_for_key(b"erin", NonZeroU32::new(4).unwrap());
    let mut kafka = broker.kafka().unwrap();
    let produced = kafka.produce("payments", partition as i32, batch).unwrap();
    assert_eq!(produced.error_code, ErrorCode::NONE);
    let offset = produced.base_offset;
    let path = format!("/v1/topics/payments/partitions/{partition}/messages/{offset}");
    let response = broker.http().unwrap().request("GET", &path, b"").unwrap();
    let stored = response.json().unwrap();
    stored["message_id"].as_str().unwrap().to_owned()
}

fn follow_page(language: &str) {
    let broker = Broker::start(Options::default()).unwrap();
    let scratch = Scratch::new("corelog-language").unwrap();
    let shell = |script: &str| readme::run(script, &broker.kafka_address());
    let example = |name: &str| {
        let program = if language == "rust" {
            let examples = binary().unwrap().with_file_name("examples");
            examples.join(format!("payments_{name}"))
        } else {
            launcher(&format!("{language}-{name}"))
        };
        command(&program, &broker, &scratch)
    };
    let start = |name: &str| Service::start(example(name), scratch.path().join(name));

    let page = format!("{}/docs/{language}.md", env!("CARGO_MANIFEST_DIR"));
    shell(readme::examples(&fs::read_to_string(page).unwrap(), "# ")[0]);
    run(&mut example("publish"));

    let mut consumer = start("consume");
    consumer.expect_in_order(&["alice paid 10", "alice paid 20"]);
    consumer.expect_in_order(&["bob paid 5"]);
    let mut http = Connection::open(&broker.http_address()).unwrap();
    wait::until("the commits", || {
        let response = http.request("GET", "/v1/groups/audit", b"").unwrap();
        let group = response.json().unwrap();
        let partitions = group["partitions"].as_array().into_iter().flatten();
        let offsets = partitions.filter_map(|partition| partition["committed_offset"].as_u64());
        offsets.sum::<u64>() == 3
    });
    drop(consumer);

    let mut worker = start("worker");
    worker.expect_in_order(&[
        "payment-1: simulated outage",
        "payment-1: booked",
        "payment-2: booked",
    ]);
    // A retry would carry this id in a header, so the first delivery must be booked under it too.
    let derived_id = publish_without_id(&broker);
    worker.expect_in_order(&[&format!("{derived_id}: booked")]);
    shell("corelog publish payments -K : carol:ten");
    let overflow =
        json!({ "message_id": "overflow", "message_key": "dave", "payload": "9".repeat(20) });
    let body = json!({ "messages": [overflow] });
    broker
        .http()
        .unwrap()
        .post("/v1/topics/payments/messages:publish", &body)
        .unwrap();
    run(&mut example("publish"));
    worker.expect_in_order(&["payment-1: duplicate", "payment-2: duplicate"]);
    worker.expect_in_order(&["payment-3: booked", "payment-3: duplicate"]);
    wait::until("the dead letters", || {
        let list = shell("corelog dlq list ledger --topic payments");
        list.lines()
            .filter(|line| line.contains("permanent"))
            .count()
            == 2
    });
}

fn run_generated_client(language: &str) {
    let broker = Broker::start(Options::default()).unwrap();
    let scratch = Scratch::new("corelog-generated").unwrap();
    let mut http = Connection::open(&broker.http_address()).unwrap();
    let document = http.request("GET", "/v1/openapi.json", b"").unwrap();
    fs::write(scratch.path().join("openapi.json"), document.body).unwrap();
    run(command(&launcher("generated-client"), &broker, &scratch).arg(language));
}

#[test]
fn rust_page_works() {
    follow_page("rust");
}

#[test]
#[ignore = "requires the Python clients"]
fn python_page_works() {
    follow_page("python");
}

#[test]
#[ignore = "requires the full client matrix, the Go clients"]
fn go_page_works() {
    follow_page("go");
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn java_page_works() {
    follow_page("java");
}

#[test]
#[ignore = "requires the full client matrix, Node.js"]
fn typescript_page_works() {
    follow_page("typescript");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js"]
fn generated_java_client_works() {
    run_generated_client("java");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js"]
fn generated_python_client_works() {
    run_generated_client("python");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js"]
fn generated_typescript_client_works() {
    run_generated_client("typescript");
}

#[test]
#[ignore = "requires the full client matrix, Maven, Node.js, the Go clients"]
fn generated_go_client_works() {
    run_generated_client("go");
}
