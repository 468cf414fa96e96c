//! How `corelog-bench` is built.
//!
//! Because this file exists, `cargo test --workspace` builds the binary, which the system tests also need.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::process::Command;

#[test]
fn version_is_that_of_the_workspace() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-bench"));
    let output = command.arg("--version").output().unwrap();
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        concat!("corelog-bench ", env!("CARGO_PKG_VERSION"), "\n")
    );
}

/// The features of each crate that `package` links when it is built alone.
fn features(package: &str) -> BTreeMap<String, String> {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--frozen",
            "--edges=normal,no-proc-macro",
            "--prefix=none",
            "--format={p}|{f}|",
        ])
        .args(["--package", package])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).unwrap();
    let rows = tree.lines().map(|line| Vec::from_iter(line.split('|')));
    rows.map(|row| (row[0].to_owned(), row[1].to_owned()))
        .collect()
}

#[test]
fn dependencies_that_were_built_for_corelog_are_reused() {
    let built = features("corelog");
    for (name, needed) in features("corelog-bench") {
        if let Some(enabled) = built.get(&name) {
            assert_eq!(
                &needed, enabled,
                "{name} would be built again; enable the same features in tools/bench/Cargo.toml"
            );
        }
    }
}
