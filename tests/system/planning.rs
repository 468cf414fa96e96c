//! End-to-end tests of `tune plan` and `tune report`, which need no broker.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use corelog_harness::broker::binary;
use corelog_harness::scratch::Scratch;
use serde_json::Value;

fn run(arguments: &[&str]) -> Output {
    Command::new(binary().unwrap())
        .args(arguments)
        .output()
        .unwrap()
}

/// Runs a command with `--json` and parses its output.
fn run_json(arguments: &[&str]) -> Value {
    let output = run(&[arguments, &["--json"]].concat());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a command that must fail with a usage error and returns its standard error.
fn stderr(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert_eq!(
        output.status.code(),
        Some(2),
        "{arguments:?} did not fail with a usage error"
    );
    String::from_utf8(output.stderr).unwrap()
}

/// Writes a calibration of three single-core brokers with two record sizes, two batch sizes, and 1
/// or 8 partitions. Returns its path.
fn write_calibration(directory: &Scratch, name: &str, cpu_model: &str, scale: f64) -> String {
    let mut text = format!(
        "format = 1\ncreated_at = \"2026-12-19T08:30:00Z\"\ncorelog_version = \"0.1.0\"\ntarget_ack_p99_us = 50000\n\
         [machine]\ncpus = 4\ncpu_model = \"{cpu_model}\"\nmemory_bytes = 16000000000\nkernel = \"6.1.0\"\n\
         [brokers]\ncount = 3\ncores = 1\ndurability = \"two zones of three\"\n[serve]\n"
    );
    for record_bytes in [100, 1_000] {
        for batch_bytes in [100_000, 1_000_000] {
            for partitions in [1, 8] {
                let mb_per_s = 40.0 * scale * if partitions == 8 { 3.0 } else { 1.0 };
                let rate = mb_per_s * 1e6 / f64::from(record_bytes);
                let low = rate * 0.95;
                let high = rate * 1.05;
                text += &format!(
                    "[[cells]]\nrecord_bytes = {record_bytes}\nbatch_bytes = {batch_bytes}\nproducers = 4\nkeys = 0\n\
                     partitions = {partitions}\nack_p50_us = 4000\nack_p99_us = 41000\nbroker_cpu_s_per_gb = 2.5\n\
                     limited_by = \"disk\"\nrecords_per_s = {{ median = {rate:?}, low = {low:?}, high = {high:?} }}\n"
                );
                for (share, p99) in [(0.5, 9_000), (0.9, 30_000), (1.0, 45_000), (1.2, 900_000)] {
                    let scheduled = rate * share;
                    text += &format!(
                        "[[cells.runs]]\nscheduled_records_per_s = {scheduled:?}\nrecords_per_s = {scheduled:?}\n\
                         ack_p50_us = 4000\nack_p99_us = {p99}\nack_p999_us = 950000\nbroker_cpu_s_per_gb = 2.5\n"
                    );
                }
            }
        }
    }
    write(directory, name, &text)
}

fn write(directory: &Scratch, name: &str, text: &str) -> String {
    let path: PathBuf = directory.path().join(name);
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn default_workload_plan_has_exact_values() {
    let plan = run_json(&[
        "tune",
        "plan",
        "--partition-mb-per-s",
        "40",
        "--partition-records-per-s",
        "40000",
    ]);
    for (name, value) in [
        ("partitions_min", 75_u64),
        ("partitions_with_headroom", 113),
        ("partitions", 128),
        ("logical_bytes_per_day", 86_400_000_000_000),
        ("replicated_bytes_per_day", 259_200_000_000_000),
        ("peak_backlog_bytes", 1_800_000_000_000),
        ("drain_s", 3_600),
    ] {
        assert_eq!(plan[name], Value::from(value), "{name}");
    }
}

#[test]
fn plan_omits_estimates_outside_calibrated_range() {
    let directory = Scratch::new("planning").unwrap();
    let file = write_calibration(&directory, "calibration.toml", "A", 1.0);
    let plan = |extra_arguments: &[&str]| {
        run_json(&[&["tune", "plan", "--calibration", &file], extra_arguments].concat())
    };
    assert_eq!(plan(&[])["partitions_min"], 75);

    // With headroom, this load fits the measured capacity of three cores, so three brokers suffice.
    let small = plan(&["--steady-records-per-s", "20k"]);
    assert_eq!(small["cores"], 3);

    assert_eq!(
        plan(&["--key-records-per-s", "10k"])["key_utilization"],
        0.25
    );
    let error = stderr(&[
        "tune",
        "plan",
        "--calibration",
        &file,
        "--key-records-per-s",
        "50k",
    ]);
    assert!(
        error.contains("50,000") && error.contains("40,000"),
        "{error}"
    );

    let large = plan(&["--record-bytes", "200kB"]);
    assert_eq!(large["partitions"], Value::Null);
    let strict = plan(&["--target-p99", "5ms"]);
    assert_eq!(strict["cores"], Value::Null);

    let output = run(&["tune", "plan", "--calibration", &file]);
    let output = String::from_utf8(output.stdout).unwrap();
    assert!(output.starts_with("Use "), "{output}");
    assert!(
        output.contains("3 brokers were measured, with 1 core each"),
        "{output}"
    );
}

#[test]
fn invalid_calibration_is_rejected_with_its_file_name() {
    let directory = Scratch::new("planning").unwrap();
    let good = write_calibration(&directory, "good.toml", "A", 1.0);
    let text = fs::read_to_string(&good).unwrap();
    for (name, text, expected) in [
        (
            "newer.toml",
            text.replace("format = 1", "format = 9"),
            "format 9",
        ),
        (
            "torn.toml",
            text[..text.len() / 2].to_owned(),
            "invalid calibration file",
        ),
        (
            "settings.toml",
            "data_dir = \"d\"".to_owned(),
            "tune calibrate",
        ),
        (
            "endless.toml",
            text.replacen("median = 400000.0", "median = inf", 1),
            "contains invalid values",
        ),
    ] {
        let file = write(&directory, name, &text);
        for arguments in [
            &["tune", "plan", "--calibration", &file][..],
            &["tune", "report", &file],
        ] {
            let stderr = stderr(arguments);
            assert!(
                stderr.contains(name) && stderr.contains(expected),
                "{stderr}"
            );
        }
    }
    assert!(stderr(&["tune", "plan", "--calibration", "nowhere.toml"]).contains("nowhere.toml"));
}

#[test]
fn report_embeds_inputs_and_never_overwrites_them() {
    let directory = Scratch::new("planning").unwrap();
    let primary = write_calibration(&directory, "this.toml", "Processor A", 1.0);
    let other = write_calibration(&directory, "other.toml", "Processor B", 2.0);
    let html = directory.path().join("page.html");
    let html = html.to_str().unwrap();
    let written = run_json(&[
        "tune",
        "report",
        &primary,
        "--compare",
        &other,
        "--html",
        html,
    ]);
    assert_eq!(written["file"], html);
    assert_eq!(written["workloads"], 8);
    let page = fs::read_to_string(html).unwrap();
    for fragment in [
        "Processor A",
        "Processor B",
        "this.toml",
        "other.toml",
        "<svg",
        "slower in 8",
    ] {
        assert!(page.contains(fragment), "{fragment}");
    }
    assert!(page.contains("created_at = &quot;2026-12-19T08:30:00Z&quot;"));

    let before = fs::read(&other).unwrap();
    let stderr = stderr(&[
        "tune",
        "report",
        &primary,
        "--compare",
        &other,
        "--html",
        &other,
    ]);
    assert!(stderr.contains("would replace"), "{stderr}");
    assert_eq!(fs::read(&other).unwrap(), before);
}
