//! The errors of store operations.

use std::fmt;

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The object does not exist.
    NotFound,
    /// The store failed, timed out or denied access. A write may have been applied nevertheless.
    Unavailable(String),
    /// The URL, an option or a path is invalid.
    Invalid(String),
    /// An upload exceeded its size limit.
    TooLarge {
        /// The limit, in bytes.
        size_max: u64,
    },
    /// An upload was longer or shorter than declared.
    SizeMismatch {
        /// The declared size, in bytes.
        expected: u64,
        /// The bytes received until the mismatch was detected.
        actual: u64,
    },
    /// The SHA-256 hash of an upload differs from the declared one.
    HashMismatch,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("the object does not exist"),
            Self::Unavailable(reason) => write!(f, "the object store is unavailable: {reason}"),
            Self::Invalid(message) => f.write_str(message),
            Self::TooLarge { size_max } => write!(f, "the body exceeds {size_max} bytes"),
            Self::SizeMismatch { expected, actual } => {
                write!(f, "received {actual} bytes, but {expected} were declared")
            }
            Self::HashMismatch => f.write_str("the body does not have the declared SHA-256 hash"),
        }
    }
}

impl std::error::Error for Error {}

impl Error {
    pub(crate) fn unavailable(reason: impl fmt::Display) -> Self {
        Self::Unavailable(reason.to_string())
    }
}
