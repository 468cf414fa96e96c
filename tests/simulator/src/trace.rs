//! The event trace of a run, as readable lines and as a hash for comparing runs.

use std::collections::BTreeSet;

use super::features::{Feature, Features};

/// The event trace of a run.
#[derive(Debug)]
pub struct Trace {
    hash: u64,
    events: u64,
    lines: Option<Vec<String>>,
    coverage: BTreeSet<&'static str>,
    reached: Features,
}

impl Trace {
    /// Creates an empty trace. Lines are stored only if `keep_lines` is set.
    pub fn new(keep_lines: bool) -> Self {
        Self {
            hash: 0xcbf2_9ce4_8422_2325,
            events: 0,
            lines: keep_lines.then(Vec::new),
            coverage: BTreeSet::new(),
            reached: Features::default(),
        }
    }

    /// Records an event by hashing its time and `hash_inputs`. Calls `line` only if lines are
    /// stored.
    pub fn record(&mut self, at_us: u64, hash_inputs: &[u64], line: impl FnOnce() -> String) {
        for input in core::iter::once(&at_us).chain(hash_inputs) {
            self.hash = (self.hash ^ input)
                .wrapping_mul(0x0000_0100_0000_01b3)
                .rotate_left(29);
        }
        if let Some(lines) = &mut self.lines {
            lines.push(line());
        }
    }

    /// Counts a step of the core.
    pub fn count_step(&mut self) {
        self.events += 1;
    }

    /// Records that the run reached a situation that a sweep must cover.
    pub fn cover(&mut self, situation: &'static str) {
        self.coverage.insert(situation);
    }

    /// Calls [`Trace::cover`] if `condition` holds.
    pub fn cover_if(&mut self, condition: bool, situation: &'static str) {
        self.coverage.extend(condition.then_some(situation));
    }

    /// Returns the situations that the run reached.
    pub fn coverage(&self) -> &BTreeSet<&'static str> {
        &self.coverage
    }

    /// Records that a feature has had its effect.
    pub fn reach(&mut self, feature: Feature) {
        self.reached.insert(feature);
    }

    /// Returns the features that have had their effect.
    pub fn reached(&self) -> Features {
        self.reached
    }

    /// Returns the trace hash. Identical runs have the same hash.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of core steps.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The lines, if they were kept.
    pub fn lines(&self) -> &[String] {
        self.lines.as_deref().unwrap_or_default()
    }
}
