//! Checks of the invariants that module headers state.
//!
//! A stateful part has a method `check_invariants(&self, checker)`, which asserts the invariants of its module with
//! [`invariant!`] and calls the same method of the parts that it owns. It neither allocates nor changes anything. The
//! state machine at the top runs it between steps, as its [`CheckSchedule`] decides.
//!
//! A violation is a bug, and panics. A check therefore covers only what holds for every input from a client, a peer or
//! a disk, including a replayed log with valid checksums and arbitrary contents. Decoders reject the rest with errors.
//!
//! Outside such a method, [`invariant!`] guards a write, a truncation or a commit. It runs in every build, so its
//! condition must take constant time.

use core::fmt;
use core::num::NonZeroUsize;

use crate::mutations;

/// The average number of entries that the checks of a debug build visit per step.
const DEBUG_ENTRIES_PER_STEP: usize = 128;

/// Asserts the invariant with this number in the header of the calling module. The message states the values.
#[doc(hidden)]
#[macro_export]
macro_rules! __invariant {
    ($number:literal, $condition:expr, $($message:tt)+) => {{
        let is_upheld: bool = $condition;
        if !is_upheld {
            $crate::invariants::violated(module_path!(), $number, format_args!($($message)+));
        }
    }};
}

/// Like [`invariant!`], for a cached value that must equal its recomputed value.
#[doc(hidden)]
#[macro_export]
macro_rules! __invariant_eq {
    ($number:literal, $actual:expr, $expected:expr $(,)?) => {{
        let actual = $actual;
        let expected = $expected;
        $crate::__invariant!(
            $number,
            actual == expected,
            "`{}` is {actual:?}, expected {expected:?}",
            stringify!($actual)
        );
    }};
}

#[doc(inline)]
pub use {__invariant as invariant, __invariant_eq as invariant_eq};

/// Reports a violation for [`invariant!`].
///
/// # Panics
/// Always, unless a mutation test has broken a safety rule. That test must show that the simulator's own checkers
/// notice the consequences.
#[doc(hidden)]
#[cold]
#[track_caller]
pub fn violated(module: &str, number: u8, details: fmt::Arguments<'_>) {
    assert!(
        mutations::is_any_broken(),
        "invariant {number} of {module} is violated: {details}"
    );
}

/// Measures the cost of one check.
#[derive(Debug, Default)]
pub struct Checker {
    visited: usize,
}

impl Checker {
    /// Iterates over `entries`, and counts them toward the cost. Every collection that a check walks must be
    /// counted, unless it has a small fixed limit.
    pub fn walk<I>(&mut self, entries: I) -> I::IntoIter
    where
        I: IntoIterator<IntoIter: ExactSizeIterator>,
    {
        let entries = entries.into_iter();
        self.count(entries.len());
        entries
    }

    /// Counts entries that the check visits through another function.
    pub fn count(&mut self, entries: usize) {
        self.visited += entries;
    }
}

/// Decides after which steps a state machine checks its invariants.
///
/// By default, a release build runs no checks. A debug build checks a small state after every step, and a larger
/// one proportionally less often, so that the average cost of a step does not depend on the size of the state.
#[derive(Clone, Copy, Debug)]
pub struct CheckSchedule {
    /// `None` disables the checks.
    entries_per_step: Option<NonZeroUsize>,
    steps_to_skip: usize,
}

impl Default for CheckSchedule {
    fn default() -> Self {
        if cfg!(debug_assertions) {
            Self::paced(DEBUG_ENTRIES_PER_STEP)
        } else {
            Self::paced(0)
        }
    }
}

impl CheckSchedule {
    /// Checks the whole state after every step, in every build.
    pub const EVERY_STEP: Self = Self::paced(usize::MAX);

    /// Never checks, so that a debug build allocates like a release build.
    pub const NEVER: Self = Self::paced(0);

    const fn paced(entries_per_step: usize) -> Self {
        Self {
            entries_per_step: NonZeroUsize::new(entries_per_step),
            steps_to_skip: 0,
        }
    }

    /// Runs `check` if it is due, and returns the schedule for the following steps.
    #[must_use]
    #[inline]
    pub fn after_step(mut self, check: impl FnOnce(&mut Checker)) -> Self {
        if self.steps_to_skip > 0 {
            self.steps_to_skip -= 1;
        } else if let Some(entries_per_step) = self.entries_per_step {
            let mut checker = Checker::default();
            check(&mut checker);
            self.steps_to_skip = checker.visited / entries_per_step;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of checks in 100 steps of a state with this many entries.
    fn checks(mut schedule: CheckSchedule, entries: usize) -> usize {
        let mut checks = 0;
        for _ in 0..100 {
            schedule = schedule.after_step(|checker| {
                checker.count(entries);
                checks += 1;
            });
        }
        checks
    }

    #[test]
    fn larger_states_are_checked_less_often() {
        assert_eq!(checks(CheckSchedule::paced(10), 9), 100);
        assert_eq!(checks(CheckSchedule::paced(10), 99), 10);
        assert_eq!(checks(CheckSchedule::paced(10), 1_000_000), 1);
        assert_eq!(checks(CheckSchedule::paced(0), 1), 0);
        assert_eq!(checks(CheckSchedule::EVERY_STEP, 1_000_000), 100);
    }

    #[test]
    #[should_panic = "invariant 2 of corelog_base::invariants::tests is violated: `total` is 3, expected 4"]
    fn violation_names_the_invariant_and_the_values() {
        let total = 3;
        invariant_eq!(2, total, 4);
    }
}
