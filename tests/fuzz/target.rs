//! The libFuzzer entry point for the target of `corelog_fuzzer` that `FUZZ_TARGET` names.
//!
//! With `FUZZ_SAMPLES=DIRECTORY`, it writes a seed corpus for each target and exits.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use corelog_fuzzer::allocation::{self, CountingAllocator};
use corelog_fuzzer::{Target, runner, target_named, targets};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    target_named(&name).expect("FUZZ_TARGET must name a fuzz target")
});

fn initialize() {
    if let Some(directory) = std::env::var_os("FUZZ_SAMPLES") {
        runner::write_corpus(&targets(), Path::new(&directory))
            .expect("failed to write the samples");
        std::process::exit(0);
    }
    // Some targets create their fixtures on first use, which must not count as the memory of an input.
    (TARGET.samples)();
}

fn execute(bytes: &[u8]) {
    let limits = TARGET.memory_limits;
    let bytes_max = limits.allocation_bytes_for(bytes.len());
    let usage = allocation::measure(bytes_max, || (TARGET.run)(bytes));
    assert!(
        usage.largest_bytes <= bytes_max && usage.peak_bytes <= limits.peak_bytes_max,
        "{usage:?} exceeds {limits:?}"
    );
}

/// Repairs the lengths and checksums of three in four mutations, which would otherwise not get past them.
fn mutate(buffer: &mut [u8], size: usize, size_max: usize, seed: u32) -> usize {
    let size = fuzzer_mutate(buffer, size, size_max);
    if seed.is_multiple_of(4) {
        return size;
    }
    let Some(repair) = TARGET.repair else {
        return size;
    };
    let mut input = buffer[..size].to_vec();
    repair(&mut input);
    input.truncate(size_max);
    buffer[..input.len()].copy_from_slice(&input);
    input.len()
}

fuzz_target!(init: initialize(), |bytes: &[u8]| execute(bytes));

fuzz_mutator!(
    |buffer: &mut [u8], size: usize, size_max: usize, seed: u32| {
        mutate(buffer, size, size_max, seed)
    }
);
