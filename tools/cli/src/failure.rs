//! The error type of all commands.

use std::{fmt, io};

use corelog_client::transport::{ClientError, TransactionError};
use corelog_tools::CODE_INTERRUPTED;

/// Exit code of a command that failed.
pub const CODE_FAILED: u8 = 1;
/// Exit code for a usage error, the same as clap's.
const CODE_USAGE: u8 = 2;

/// A command error: a one-line message with cause and remedy, and an exit code.
#[derive(Debug)]
pub struct Failure {
    /// The cause and the remedy.
    pub message: String,
    /// The exit code.
    pub code: u8,
    /// Whether no broker is listening or ready, which a later attempt may find changed.
    pub is_unreachable: bool,
}

impl Failure {
    /// A general failure (exit code 1).
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            code: CODE_FAILED,
            is_unreachable: false,
        }
    }

    /// An invalid command line or configuration (exit code 2).
    pub fn usage(message: impl Into<String>) -> Self {
        Self {
            code: CODE_USAGE,
            ..Self::new(message)
        }
    }

    /// A signal interrupted the command before it completed (exit code 130).
    pub fn interrupted(message: impl Into<String>) -> Self {
        Self {
            code: CODE_INTERRUPTED,
            ..Self::new(message)
        }
    }

    /// Sets [`Self::is_unreachable`].
    pub fn unreachable_if(self, is_unreachable: bool) -> Self {
        Self {
            is_unreachable,
            ..self
        }
    }

    /// Whether the reader of standard output has closed it.
    pub fn is_broken_pipe(&self) -> bool {
        self.code == 0
    }

    /// An I/O error, prefixed with `context`.
    pub fn io(context: impl fmt::Display, error: &io::Error) -> Self {
        Self::new(format!("{context}: {error}"))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::new(error.to_string())
    }
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Self {
        Self::new(error.to_string())
    }
}

impl From<corelog_tools::Error> for Failure {
    fn from(error: corelog_tools::Error) -> Self {
        match error {
            corelog_tools::Error::Usage(message) => Self::usage(message),
            corelog_tools::Error::Failed(message) => Self::new(message),
        }
    }
}

/// Converts an error on standard output. A broken pipe exits silently with code 0.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self {
                code: 0,
                ..Self::new("")
            };
        }
        Self::io("failed to write to standard output", &error)
    }
}
