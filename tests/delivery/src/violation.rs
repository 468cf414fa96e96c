//! Invariant violations.

use std::fmt;

/// A violated invariant and the evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The statement of the invariant.
    pub invariant: &'static str,
    /// The observed values.
    pub details: String,
}

impl Violation {
    /// Creates a violation of `invariant`.
    pub fn new(invariant: &'static str, details: impl Into<String>) -> Self {
        Self {
            invariant,
            details: details.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.details)
    }
}

impl std::error::Error for Violation {}

/// The outcome of a check.
pub type CheckResult = Result<(), Violation>;

/// Checks an invariant. Calls `details` only on failure.
///
/// # Errors
/// If `condition` is false.
pub fn ensure(
    condition: bool,
    invariant: &'static str,
    details: impl FnOnce() -> String,
) -> CheckResult {
    if condition {
        Ok(())
    } else {
        Err(Violation::new(invariant, details()))
    }
}
