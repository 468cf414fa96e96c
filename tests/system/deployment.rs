//! Starts clusters from the Compose file and from the Helm chart. The scripts are in `tests/deployment/`.

use std::process::Command;

use corelog_harness::broker::{BINARY_VARIABLE, binary};
use corelog_harness::scratch::Scratch;

fn run(script: &str) {
    let scratch = Scratch::new("deployment").unwrap();
    let output = Command::new("python3")
        .arg("-B")
        .arg(format!(
            "{}/tests/deployment/{script}",
            env!("CARGO_MANIFEST_DIR")
        ))
        .arg(scratch.path())
        .env(BINARY_VARIABLE, binary().unwrap().canonicalize().unwrap())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
#[ignore = "requires root, Compose"]
fn compose_file_starts_a_cluster() {
    run("compose.py");
}

#[test]
#[ignore = "requires root, Kubernetes"]
fn helm_chart_starts_a_cluster() {
    run("chart.py");
}
