//! A rejection with an error message.

use alloc::string::{String, ToString};
use core::fmt;

use minicbor::{Decode, Encode};

use crate::rejection::Rejection;

/// A [`Rejection`] together with a message for the caller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DetailedRejection {
    /// The error kind, which determines the Kafka error code, HTTP status and metric label.
    #[n(0)]
    pub rejection: Rejection,
    /// The error message, including the offending key, topic or value.
    #[n(1)]
    pub detail: String,
}

impl DetailedRejection {
    /// Attaches a message to `rejection`.
    pub fn new(rejection: Rejection, detail: impl Into<String>) -> Self {
        Self {
            rejection,
            detail: detail.into(),
        }
    }
}

/// Uses the rejection's default message.
impl From<Rejection> for DetailedRejection {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection, rejection.to_string())
    }
}

impl fmt::Display for DetailedRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl core::error::Error for DetailedRejection {}
