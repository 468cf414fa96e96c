//! The libFuzzer entry point for all targets of `corelog_fuzzer`. The binary name selects the
//! target.
#![no_main]

use std::sync::LazyLock;

use corelog_fuzzer::{Target, target_named};
use libfuzzer_sys::fuzz_target;

static TARGET: LazyLock<Option<Target>> = LazyLock::new(|| target_named(env!("CARGO_BIN_NAME")));

fuzz_target!(|bytes: &[u8]| {
    match &*TARGET {
        Some(target) => (target.run)(bytes),
        None => unreachable!("the binary name does not match a fuzz target"),
    }
});
