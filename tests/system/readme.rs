//! Runs the shell examples of the README and the quick start, with the test brokers' addresses substituted.

use std::process::Command;

use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_harness::zones::TestCluster;

use crate::languages::Service;
use crate::security::cli::SecureDev;

const README: &str = include_str!("../../README.md");
const QUICK_START: &str = include_str!("../../docs/quick-start.md");

/// The `sh` blocks between `heading` and the next heading.
pub fn examples<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let (_, rest) = page.split_once(heading).unwrap();
    let section = rest.split("\n##").next().unwrap();
    section
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"))
        .collect()
}

/// Runs `script` and returns its standard output.
pub fn run(script: &str, bootstrap: &str) -> String {
    let script = format!("corelog() {{ timeout 300 \"$0\" \"$@\"; }}\n{script}");
    let output = Command::new("bash")
        .args(["-eo", "pipefail", "-c", &script])
        .arg(binary().unwrap())
        .env("CORELOG_BOOTSTRAP", bootstrap)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "requires kcat, curl"]
fn quick_start_works() {
    let broker = Broker::start(Options::default()).unwrap();
    let script = examples(QUICK_START, "## Publish and consume")
        .concat()
        .replace("localhost:9092", &broker.kafka_address())
        .replace(
            "localhost:8080",
            &format!("--fail --noproxy '*' {}", broker.http_address()),
        );
    let output = run(&script, &broker.kafka_address());
    for item in ["hat", "bike", "boat", "kite"] {
        assert!(output.contains(&format!("bought a {item}\n")), "{output}");
    }
}

#[test]
fn poison_message_is_retried_dead_lettered_and_redriven_in_key_order() {
    let broker = Broker::start(Options::default()).unwrap();
    let blocks = examples(QUICK_START, "## Retry a poison message");
    let run = |index: usize| run(blocks[index], &broker.kafka_address());
    assert!(run(0).ends_with(")\nbob paid 5\n"));
    // The dead letter is published shortly after the last attempt.
    let report = wait::for_value("the dead letter", || {
        Some(run(1)).filter(|output| output.contains("transient"))
    });
    assert!(
        report.contains("dead-lettered") && report.contains("1,000"),
        "{report}"
    );
    assert!(run(2).ends_with("\nalice paid 1000\nalice paid 20\n"));
}

#[test]
fn tour_retries_a_payment_until_its_handler_is_repaired() {
    let broker = Broker::start(Options::default()).unwrap();
    let scratch = Scratch::new("readme").unwrap();
    let [port] = free_ports().unwrap();
    let serve = |source: &str| {
        let mut python = Command::new("python3");
        python.args(["-u", "-c", &source.replace("8000", &port.to_string())]);
        Service::listen(python, scratch.path().join("handler.log"), port)
    };
    let page = README.replace(":8000", &format!(":{port}"));
    let blocks = examples(&page, "## A short tour");
    let run = |index: usize| run(blocks[index], &broker.kafka_address());

    let source = include_str!("../../examples/tour.py");
    let mut handler = serve(source);
    run(0);
    let output = handler.output();
    assert!(output.contains("bob paid 5\n"), "{output}");
    assert!(!output.contains("alice paid"), "{output}");
    // The dead letter is published shortly after the last attempt.
    let report = wait::for_value("the dead letter", || {
        Some(run(1)).filter(|output| output.contains("transient"))
    });
    assert!(report.contains("invalid literal"), "{report}");
    drop(handler);

    let repair = r#"int(amount.replace(b",", b""))"#;
    assert!(README.contains(repair));
    let mut handler = serve(&source.replace("int(amount)", repair));
    run(2);
    handler.expect_in_order(&["alice paid 1000\n", "alice paid 20\n"]);
}

#[test]
fn large_payload_is_read_back() {
    let broker = Broker::start(Options::default()).unwrap();
    let scratch = Scratch::new("readme").unwrap();
    let script = examples(QUICK_START, "## Store large payloads and old records").concat();
    run(
        &format!("cd {:?}\n{script}", scratch.path()),
        &broker.kafka_address(),
    );
}

#[test]
fn failover_example_loses_no_records() {
    let zones = TestCluster::start().unwrap();
    let bootstrap = zones.addresses().join(",");
    let script = examples(QUICK_START, "## Try a failover")[1]
        .replace("127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094", &bootstrap)
        .replace("PID", &zones.brokers[0].process_id().unwrap().to_string());
    let output = run(&script, &bootstrap);
    assert!(output.lines().any(|line| line == "200000"), "{output}");
}

#[test]
#[ignore = "requires kcat"]
fn tenant_example_works() {
    let scratch = Scratch::new("readme").unwrap();
    let blocks = examples(QUICK_START, "## Share a cluster");
    let directory = blocks[0]
        .trim()
        .strip_prefix("corelog dev --secure --data-dir ")
        .unwrap();
    let _dev = SecureDev::start(
        &scratch.path().join(directory),
        "--kafka-port 0 --http-port 0",
    );
    let script = format!(
        "unset CORELOG_BOOTSTRAP; cd {:?}\n{}",
        scratch.path(),
        blocks[1..].concat()
    );
    let output = run(&script, "");
    for expected in ["bought a hat\n", "5.0 MB/s", "Metadata for all topics"] {
        assert!(output.contains(expected), "{output}");
    }
}
