//! Validation of parameters, with errors that include the rejected value.

use std::fmt::Display;
use std::ops::RangeInclusive;

/// Returns an error with the name, the value and the valid values of a parameter unless `is_valid`.
pub fn require(
    is_valid: bool,
    name: &str,
    value: impl Display,
    expected: &str,
) -> Result<(), String> {
    if is_valid {
        Ok(())
    } else {
        Err(format!("{name} is {value}, but must be {expected}"))
    }
}

/// Requires a value within `range`.
pub fn require_range<T: PartialOrd + Display>(
    name: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<(), String> {
    let expected = format!("between {} and {}", range.start(), range.end());
    require(range.contains(&value), name, value, &expected)
}

/// Requires a finite value above 0.
pub fn require_positive(name: &str, value: f64) -> Result<(), String> {
    let is_valid = value.is_finite() && value > 0.0;
    require(is_valid, name, value, "finite and greater than 0")
}

/// Requires a finite value of at least 0.
pub fn require_non_negative(name: &str, value: f64) -> Result<(), String> {
    let is_valid = value.is_finite() && value >= 0.0;
    require(is_valid, name, value, "finite and at least 0")
}
