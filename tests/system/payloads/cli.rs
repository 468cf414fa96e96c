//! `publish --payload-file`, `consume` and `dlq show` with payloads in the object store.

use std::fs::{self, File};
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corelog_harness::wait;
use corelog_steps::native_client::payloads::first_value;
use corelog_steps::payloads::{LARGE_BYTES, sample};
use corelog_steps::security::OPERATOR;
use serde_json::{Value, json};

use super::Fixture;
use crate::security::Setup;

/// Runs a script with the operator's profile in the fixture's directory. It must succeed.
fn run(fixture: &Fixture, script: &str) -> String {
    let profile = fixture.secured.profile(OPERATOR);
    let directory = fixture.secured.file("");
    let script = format!("export CORELOG_PROFILE={profile:?}; cd {directory:?}\n{script}");
    crate::readme::run(&script, &fixture.secured.bootstrap())
}

/// Runs one command, checks that it needs under 32 MiB of heap and stack, and returns its output.
#[track_caller]
fn run_in_little_memory(fixture: &Fixture, arguments: &str, last: &str) -> Vec<u8> {
    let path = fixture.secured.file("output");
    let mut command = fixture.secured.cli(OPERATOR, arguments);
    let command = command.arg(last).stdin(Stdio::null());
    let mut child = command
        .stdout(File::create(&path).unwrap())
        .spawn()
        .unwrap();
    let id = child.id();
    let mut peak_kib = 0;
    let executable = || fs::read_link(format!("/proc/{id}/exe")).ok();
    // `spawn` can return while the child still shares the memory of this process.
    while executable() == Some(std::env::current_exe().unwrap()) {
        thread::yield_now();
    }
    while child.try_wait().unwrap().is_none() {
        let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:"));
        let kib = line.map_or(0, |line| {
            line.trim_end_matches("kB").trim().parse().unwrap()
        });
        peak_kib = peak_kib.max(kib);
        thread::sleep(Duration::from_millis(5));
    }
    eprintln!("{arguments}: at most {peak_kib} KiB");
    assert!(child.wait().unwrap().success() && (1..32 << 10).contains(&peak_kib));
    fs::read(path).unwrap()
}

#[test]
fn file_of_100_mb_survives_zone_loss_retry_dead_letter_source_expiry_and_redrive() {
    if !crate::is_long() {
        return;
    }
    let mut fixture = Fixture::start(Setup::zones());
    let body = sample(100_000_000, 1);
    let path = fixture.secured.file("video");
    fs::write(&path, &body).unwrap();
    let path = path.to_str().unwrap();
    let summary = run_in_little_memory(&fixture, "publish videos -k a --payload-file", path);
    assert_eq!(summary, b"1 record acknowledged of 1 (100000000 bytes)\n");

    fixture.secured.cluster.wait_fully_replicated().unwrap();
    let leader = fixture.secured.leader(OPERATOR, "videos", 0);
    fixture.secured.cluster.brokers[leader].kill9().unwrap();
    assert!(run_in_little_memory(&fixture, "consume videos -o earliest -n 1 -f", "%v") == body);

    let worker = "consume videos -g g --share -o earliest";
    let script = format!("cmp - {path} && echo $CORELOG_ATTEMPT && exit $((63 + CORELOG_ATTEMPT))");
    assert_eq!(
        run_in_little_memory(&fixture, &format!("{worker} -n 2 --exec"), &script),
        b"1\n2\n"
    );
    wait::until("the dead letter is listed", || {
        run(&fixture, "corelog dlq list g -t videos --json").contains("payload_ref")
    });
    fixture.call(
        "topics/videos/messages:delete",
        json!({ "offsets": [{ "partition": 0, "offset": 1 }] }),
    );
    assert!(
        run(&fixture, "corelog dlq show g -t videos")
            .contains("100000000 bytes in the object store")
    );
    assert!(run_in_little_memory(&fixture, "dlq show g -t videos --payload-file", "-") == body);
    run(&fixture, "corelog dlq redrive g -t videos");
    assert!(run_in_little_memory(&fixture, &format!("{worker} -n 1 -f"), "%v") == body);
    assert!(first_value(&fixture, "videos.g.dlq") == body);
}

#[test]
fn every_format_prints_the_payload_in_place_of_its_reference() {
    let fixture = Fixture::start(Setup::standalone().tls());
    // Some of the three-byte characters straddle two chunks.
    let binary = sample(LARGE_BYTES, 1);
    let text = format!("\"{}\\", "水".repeat(LARGE_BYTES));
    fs::write(fixture.secured.file("binary"), &binary).unwrap();
    fs::write(fixture.secured.file("text"), &text).unwrap();
    run(
        &fixture,
        "cat binary | corelog publish videos --payload-file -
        echo small | corelog publish videos --payload-file /dev/stdin
        corelog publish videos --file text",
    );
    assert_eq!(fixture.objects().len(), 2);
    let consume = "corelog consume videos -o earliest -n 3";
    assert_eq!(
        run(&fixture, &format!("{consume} -f '%V '")),
        "300000 6 900002 "
    );
    run(
        &fixture,
        &format!("{consume} -f %v | cmp - <(cat binary; echo small; cat text)"),
    );
    for group in ["", "-g readers", "-g workers --share"] {
        let output = run(&fixture, &format!("{consume} {group} --json"));
        let mut records = Vec::<Value>::from_iter(output.lines().map(|line| line.parse().unwrap()));
        records.sort_by_key(|record| record["offset"].as_u64());
        assert!(
            records[0]["value_base64"] == BASE64_STANDARD.encode(&binary),
            "{group}"
        );
        assert!(
            records[1]["value"] == "small\n" && records[2]["value"] == text,
            "{group}"
        );
    }
    let output = run(
        &fixture,
        "truncate -s 101M huge; corelog publish videos --payload-file huge 2>&1 || true",
    );
    assert!(
        output.contains("105906176 bytes, but the limit is 104857600"),
        "{output}"
    );
}

#[test]
fn corrupt_payload_is_neither_printed_nor_committed() {
    let fixture = Fixture::start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    fs::write(fixture.secured.file("video"), &body).unwrap();
    run(
        &fixture,
        "corelog publish videos first; corelog publish videos --payload-file video",
    );
    let object = fixture.objects().remove(0);
    fs::write(&object, sample(LARGE_BYTES, 2)).unwrap();
    let consume = "corelog consume videos -g readers -o earliest -e -f %v";
    let output = run(
        &fixture,
        &format!("{consume} 2>error || echo ' failed'; cat error"),
    );
    assert!(
        output.starts_with("first failed\n") && output.contains("offset 1: failed to read"),
        "{output}"
    );

    let output = run(
        &fixture,
        "corelog consume videos -g workers --share -o earliest -n 2 --exec 'wc -c' 2>&1",
    );
    assert!(
        output.contains("different SHA-256") && output.contains("1 acknowledged, 1 failed"),
        "{output}"
    );

    fs::write(&object, &body).unwrap();
    run(&fixture, &format!("{consume} | cmp - video"));
}
