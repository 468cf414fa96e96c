//! Runs the client's examples and checks their output.

use std::path::Path;
use std::process::Command;

use corelog_client::tokio::Tokio;
use corelog_harness::broker::binary;

use crate::runtimes::on_tokio;

#[test]
fn every_example_runs_against_a_fresh_broker() {
    run_examples(&binary().unwrap().with_file_name("examples"));
}

#[test]
#[ignore = "requires the previous release"]
fn examples_of_the_previous_release_run_with_this_client() {
    run_examples(&crate::previous_release::file("examples"));
}

fn run_examples(examples: &Path) {
    let broker = crate::native_client::start_broker();
    on_tokio(corelog_steps::native_client::create_topic::<Tokio>(&broker));
    let opt_in = "corelog topic alter orders -c corelog.inline.max.bytes=256KiB";
    crate::readme::run(opt_in, &broker.kafka_address());
    for (name, expected) in [
        ("topics", "partition 1: offsets 0 to 0"),
        ("publish", "at offset Some(0), durability: one-disk"),
        ("publish_many", "10000 records are stored"),
        ("thread_per_core", "core 0: read "),
        ("consume", " records"),
        ("consume_in_group", " records for billing"),
        ("consume_in_group", "0 records for billing"),
        (
            "worker",
            "booked 10 on attempt 2\nbooked 20 on attempt 1\n2 acknowledged, 2 failed",
        ),
        ("exactly_once", " invoices"),
        ("exactly_once", "committed 0 invoices"),
        ("replay", " records of partition 0 were read again"),
        ("large_payload", "read and verified "),
    ] {
        let output = Command::new(examples.join(name))
            .env("CORELOG_BOOTSTRAP", broker.kafka_address())
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{name}: {stderr}");
        assert!(stdout.contains(expected), "{name}: {stdout}");
    }
}
