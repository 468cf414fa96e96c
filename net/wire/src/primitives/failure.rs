//! The error that [`super::Value::fail`] writes into a response.

use crate::error_code::ErrorCode;
use crate::primitives::WireString;

/// The error of a rejected request.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The version of the response.
    pub version: i16,
    /// The value of every `error_code` field.
    pub code: ErrorCode,
    /// The value of every `error_message` field.
    pub message: WireString,
}
