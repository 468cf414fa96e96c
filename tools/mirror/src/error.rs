//! The errors of the mirror.

use std::fmt;

use corelog_client::transport::ClientError;

/// A failed step, with its cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorError {
    pub(crate) message: String,
}

impl MirrorError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
        }
    }
}

impl From<ClientError> for MirrorError {
    fn from(error: ClientError) -> Self {
        Self::new(error.to_string())
    }
}

impl fmt::Display for MirrorError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for MirrorError {}

/// The source and the target have the same cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SameCluster;
