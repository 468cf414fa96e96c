//! An in-process fuzzer for every decoder and for log recovery.
//!
//! A [`Target`] is a function that takes bytes and panics on a violation, together with valid seed
//! inputs. The fuzzer needs no compiler instrumentation. It mutates the seeds (bit flips, lengths
//! of 0, -1 and 2^31-1, truncation, splicing, repetition), fixes checksums if the target supports
//! that, and keeps inputs that reach new coverage ([`record_coverage`]). `tests/fuzz` runs the same
//! targets under libFuzzer.
//!
//! Invariants of every target:
//! 1. The target terminates without panicking on any input.
//! 2. Each allocation is bounded by the input size, and peak memory by a constant
//!    ([`MemoryLimits`]).

// All repair functions share one signature, which takes a `Vec` so that they may grow the input.
#![allow(clippy::ptr_arg)]

pub mod allocation;
mod authentication;
mod batches;
mod consumer_groups;
#[path = "../../../engine/log/src/tests/disk.rs"]
pub mod disk;
mod failure;
mod http;
mod journal;
mod kafka;
mod log_disk;
mod log_scenarios;
mod metadata;
pub mod mutation;
mod objects;
mod peer;
mod recovery;
#[path = "../../../engine/log/src/tests/rng.rs"]
pub mod rng;
pub mod runner;
mod state_logs;

use std::cell::Cell;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Name used on the command line.
    pub name: &'static str,
    /// Runs one input. Panics on a violation.
    pub run: fn(&[u8]),
    /// Valid inputs.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Tokens that occur in valid inputs.
    pub dictionary: &'static [&'static [u8]],
    /// Fixes lengths and checksums after a mutation, so that the input reaches the code past those
    /// checks.
    pub repair: Option<fn(&mut Vec<u8>)>,
    /// Memory limits for one execution.
    pub memory_limits: MemoryLimits,
}

/// Memory limits for one execution of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// Maximum number of bytes allocated at the same time.
    pub peak_bytes_max: usize,
    /// Maximum size of one allocation for an empty input.
    pub allocation_bytes_max: usize,
    /// Additional allocation size allowed per input byte.
    pub allocation_per_input_byte: usize,
}

impl MemoryLimits {
    /// The default limits. A target that raises them documents why.
    pub const DEFAULT: Self = Self {
        peak_bytes_max: 64 << 20,
        allocation_bytes_max: 1 << 20,
        allocation_per_input_byte: 16,
    };

    /// Maximum size of one allocation for an input of `input_bytes`.
    pub fn allocation_bytes_for(&self, input_bytes: usize) -> usize {
        let input_allowance = input_bytes.saturating_mul(self.allocation_per_input_byte);
        self.allocation_bytes_max.saturating_add(input_allowance)
    }
}

/// All targets, in the order in which they run.
pub fn targets() -> Vec<Target> {
    let groups: [&[Target]; 11] = [
        batches::TARGETS,
        kafka::TARGETS,
        http::TARGETS,
        authentication::TARGETS,
        metadata::TARGETS,
        objects::TARGETS,
        peer::TARGETS,
        consumer_groups::TARGETS,
        state_logs::TARGETS,
        journal::TARGETS,
        recovery::TARGETS,
    ];
    groups.concat()
}

/// Looks up a target by name.
pub fn target_named(name: &str) -> Option<Target> {
    targets().into_iter().find(|target| target.name == name)
}

/// Decodes the lines of a golden file that have the form `KIND HEX`.
fn golden_samples(golden: &str, kind: &str) -> Vec<Vec<u8>> {
    let unhex = |hex: &str| {
        let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        (0..hex.len()).step_by(2).map(byte).collect()
    };
    golden
        .lines()
        .filter_map(|line| unhex(line.strip_prefix(kind)?.strip_prefix(' ')?))
        .collect()
}

thread_local! {
    static COVERAGE: Cell<u64> = const { Cell::new(0) };
}

/// Records a coverage feature of the current execution. Inputs with a new sequence of features are
/// added to the corpus. This is the fuzzer's only feedback, so targets record error kinds and
/// depths rather than values.
pub fn record_coverage(feature: impl Hash) {
    let mut hasher = DefaultHasher::new();
    COVERAGE.get().hash(&mut hasher);
    feature.hash(&mut hasher);
    COVERAGE.set(hasher.finish());
}

/// Records success or the error variant as a coverage feature.
fn record_result<T, E>(result: &Result<T, E>) {
    record_coverage(result.as_ref().err().map(std::mem::discriminant));
}

/// Returns the coverage hash and resets it.
fn take_coverage() -> u64 {
    COVERAGE.replace(0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_distinct_and_every_sample_passes() {
        let mut names = BTreeSet::new();
        for target in targets() {
            assert!(
                names.insert(target.name),
                "duplicate target name {}",
                target.name
            );
            let samples = (target.samples)();
            assert!(!samples.is_empty(), "{} has no sample", target.name);
            for mut sample in samples {
                (target.run)(&sample);
                if let Some(repair) = target.repair {
                    let before = sample.clone();
                    repair(&mut sample);
                    assert_eq!(
                        sample, before,
                        "{}: repair changed a valid sample",
                        target.name
                    );
                }
            }
        }
    }
}
