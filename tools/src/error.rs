//! The error type of the tools and the load generators.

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
    /// A failure with this message.
    pub fn new(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }

    /// An I/O error, prefixed with `context`.
    pub fn io(context: impl fmt::Display, error: &io::Error) -> Self {
        Self::Failed(format!("{context}: {error}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Usage(message) | Self::Failed(message)) = self;
        formatter.write_str(message)
    }
}

impl std::error::Error for Error {}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        Self::Failed(error.to_string())
    }
}
