//! End-to-end test of interrupting and resuming `corelog tune calibrate` with real brokers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use corelog_harness::broker::binary;
use corelog_harness::scratch::Scratch;
use toml::{Table, Value};

/// Timeout for the first search, allowing for a machine that is busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(120);

fn calibrate(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(binary().unwrap());
    command
        .args(["tune", "calibrate", "--quick", "--keep-settings"])
        .args(arguments.split_whitespace())
        .arg("--file")
        .arg(calibration_file(directory))
        .arg("--data-dir")
        .arg(directory.join("data"))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn calibration_file(directory: &Path) -> PathBuf {
    directory.join("calibration.toml")
}

/// Returns the workloads saved so far, each with its runs.
fn cells(directory: &Path) -> Vec<Value> {
    let text = fs::read_to_string(calibration_file(directory)).unwrap_or_default();
    let calibration: Table = toml::from_str(&text).unwrap();
    let cells = calibration.get("cells").and_then(Value::as_array);
    cells.cloned().unwrap_or_default()
}

/// Runs the calibration until `count` workloads are saved, then sends SIGINT.
fn measure_until(directory: &Path, count: usize) -> Output {
    let mut child = calibrate(directory, "").spawn().unwrap();
    let started = Instant::now();
    while cells(directory).len() < count && child.try_wait().unwrap().is_none() {
        if started.elapsed() > TIMEOUT {
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let id = child.id().to_string();
    // If the process has already exited, its exit code reports the outcome.
    let _ = Command::new("kill").args(["-INT", &id]).status();
    child.wait_with_output().unwrap()
}

/// Returns the command lines of the processes that refer to `directory`.
fn processes_using(directory: &Path) -> Vec<String> {
    let directory = directory.display().to_string();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let commands =
        processes.filter_map(|entry| fs::read_to_string(entry.path().join("cmdline")).ok());
    commands
        .filter(|entry| entry.contains(&directory))
        .collect()
}

#[test]
fn interrupted_calibration_saves_results_cleans_up_and_resumes() {
    if !crate::is_long() {
        return;
    }
    let scratch = Scratch::new("calibration").unwrap();
    let directory = scratch.path();
    let output = measure_until(directory, 1);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let first = cells(directory);
    assert!(!first.is_empty(), "{stderr}");
    assert_eq!(processes_using(directory), Vec::<String>::new());
    assert_eq!(fs::read_dir(directory.join("data")).unwrap().count(), 0);

    measure_until(directory, first.len() + 1);
    let cells = cells(directory);
    assert!(cells.len() > first.len());
    assert_eq!(
        cells[..first.len()],
        first,
        "saved workloads must not be measured again"
    );

    let mismatched = calibrate(directory, "--target-p99 20ms").output().unwrap();
    assert!(!mismatched.status.success());
    let stderr = String::from_utf8_lossy(&mismatched.stderr);
    assert!(stderr.contains("different latency target"), "{stderr}");
}
