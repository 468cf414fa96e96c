//! The error type of benchmarks and local clusters.

use std::{fmt, io};

use corelog_client::transport::ClientError;

/// An error with a one-line message that gives the cause and the remedy.
#[derive(Debug)]
pub enum Error {
    /// The options are invalid.
    Usage(String),
    /// A broker, a client or a system call failed.
    Failed(String),
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }

    pub(crate) fn io(context: impl fmt::Display, error: &io::Error) -> Self {
        Self::Failed(format!("{context}: {error}"))
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        Self::Failed(error.to_string())
    }
}
