//! Runs the fuzzer, which needs its own process for its counting allocator.

use std::process::Command;

#[test]
fn decoders_and_recovery_survive_mutated_input() -> std::io::Result<()> {
    let mut fuzzer = Command::new(env!("CARGO_BIN_EXE_fuzz"));
    fuzzer.current_dir(env!("CARGO_TARGET_TMPDIR"));
    let is_long = std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1");
    let seconds = if is_long { "30" } else { "8" };
    // A fixed seed keeps the result independent of when the test runs.
    fuzzer.args(["--seconds", seconds, "--seed", "1"]);
    assert!(fuzzer.status()?.success());
    Ok(())
}
