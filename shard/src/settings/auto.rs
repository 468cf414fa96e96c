//! Numeric settings that default to a value derived at startup.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A number, or `"auto"` to derive it from the limits of the process.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase", expecting = "expected a number or \"auto\"")]
pub enum AutoOr<T> {
    /// Derive the value.
    Auto,
    /// Use this value.
    #[serde(untagged)]
    Value(T),
}

impl<T> AutoOr<T> {
    /// The configured value, if any.
    pub fn value(self) -> Option<T> {
        match self {
            Self::Auto => None,
            Self::Value(value) => Some(value),
        }
    }
}

impl<T: FromStr> FromStr for AutoOr<T> {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            _ => text
                .parse()
                .map(Self::Value)
                .map_err(|_| "expected a number or \"auto\""),
        }
    }
}

/// Formats the value as in a configuration file.
impl<T: fmt::Debug> fmt::Debug for AutoOr<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => "auto".fmt(f),
            Self::Value(value) => value.fmt(f),
        }
    }
}
