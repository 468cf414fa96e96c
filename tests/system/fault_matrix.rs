//! `corelog bench faults`. `CORELOG_LONG=1` runs all rows and a short soak.

use std::fs;
use std::process::{Command, Output};

use corelog_harness::broker::binary;
use corelog_harness::scratch::Scratch;
use serde_json::Value;

use crate::is_long;

fn bench_faults(arguments: &str, directory: &Scratch) -> Output {
    Command::new(binary().unwrap())
        .args(["bench", "faults", "--data-dir=data", "--report-dir=report"])
        .args(arguments.split_whitespace())
        .current_dir(directory.path())
        .output()
        .unwrap()
}

/// Requires that every row was exercised, and this exit code. Returns the JSON and Markdown reports.
fn run(arguments: &str, code: i32) -> (Value, String) {
    let directory = Scratch::new("fault-matrix").unwrap();
    let output = bench_faults(arguments, &directory);
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert_eq!(output.status.code(), Some(code), "{stdout}\n{stderr}");
    let data = fs::read_dir(directory.path().join("data")).unwrap();
    assert_eq!(data.count(), 0, "the brokers' data must be removed");
    let read = |name| fs::read_to_string(directory.path().join("report").join(name)).unwrap();
    let report: Value = read("report.json").parse().unwrap();
    for row in report["rows"].as_array().unwrap() {
        assert!(row["evidence"].is_string(), "{row}");
        assert_eq!(row["verdicts"].as_array().unwrap().len(), 5, "{row}");
    }
    (report, read("report.md"))
}

#[test]
fn rows_pass_and_are_reported() {
    let (report, markdown) = run(
        if is_long() {
            ""
        } else {
            "--row crash-before-response --row network-partition --row redrive"
        },
        0,
    );
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), if is_long() { 19 } else { 3 });
    let redeliveries = "| redrive | job delivered again | 4 | 4 | corelog_share_events_total";
    assert!(markdown.contains(redeliveries), "{markdown}");
    assert!(markdown.contains("| crash-before-response | batch sent again |"));
}

#[test]
#[ignore = "requires root, loop devices"]
fn full_disk_row_makes_writes_fail() {
    if is_long() {
        let (_, markdown) = run("--row full-disk", 0);
        assert!(markdown.contains("failed with ENOSPC"), "{markdown}");
    }
}

#[test]
fn short_soak_uses_the_features_and_does_not_judge_resources() {
    if !is_long() {
        return;
    }
    let (report, _) = run("--soak 90s --seed 1", 3);
    let rounds = report["rows"].as_array().unwrap().len();
    let soak = &report["soak"];
    assert!(soak["features"]["corelog_transactions_committed_total"].as_u64() > Some(0));
    assert!(soak["canary"]["verified"].as_u64() > Some(0), "{soak}");
    assert!(soak["mirrored_records"].as_u64() > Some(0), "{soak}");
    assert!(soak["too_short"].is_string(), "{soak}");
    for index in 0..6 {
        let samples = soak["processes"][index]["memory_mb"]["samples"].as_array();
        assert_eq!(samples.unwrap().len(), rounds, "{soak}");
    }
}

#[test]
fn listed_rows_are_documented_and_others_are_rejected() {
    let directory = Scratch::new("fault-matrix").unwrap();
    let listed = String::from_utf8(bench_faults("--list --json", &directory).stdout).unwrap();
    assert_eq!(listed.lines().count(), 19);
    for line in listed.lines() {
        let row: Value = line.parse().unwrap();
        let name = format!("`{}`", row["name"].as_str().unwrap());
        assert!(
            include_str!("../../docs/fault-matrix.md").contains(&name),
            "{name}"
        );
    }
    let unknown = bench_faults("--row unknown", &directory);
    assert_eq!(unknown.status.code(), Some(2));
}
