//! Client errors and their suggested remedies.

use std::fmt;
use std::io;

use corelog_wire::{ErrorCode, WireString};

use crate::core::{
    ConnectionError, FetchError, GroupError, PayloadError, PayloadErrorKind, PublishError,
    PublishFailure,
};

/// An error from a client operation.
pub enum ClientError {
    /// A connection could not be established.
    Connect {
        /// The address.
        address: String,
        /// The underlying error.
        error: io::Error,
    },
    /// An established connection was lost.
    Disconnected {
        /// The address.
        address: String,
        /// The underlying error.
        error: io::Error,
    },
    /// A request or response failed at the protocol level.
    Protocol {
        /// The address.
        address: String,
        /// The underlying error.
        error: ConnectionError,
    },
    /// The TLS handshake failed, for example because a certificate is untrusted or the port does
    /// not use TLS.
    #[cfg(feature = "tls")]
    Tls {
        /// The address.
        address: String,
        /// The underlying error.
        error: io::Error,
    },
    /// SASL authentication of the client or the broker failed.
    #[cfg(feature = "credentials")]
    Authentication {
        /// The address.
        address: String,
        /// The underlying error.
        error: crate::core::SaslError,
    },
    /// A request or connection attempt timed out.
    Timeout {
        /// The address.
        address: String,
        /// The operation that timed out.
        operation: &'static str,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// The broker returned an error code.
    Rejected {
        /// The operation and the resource that it applies to.
        operation: String,
        /// The error code.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
    },
    /// A partition had no leader with a known address when the leader timeout expired.
    NoLeader {
        /// The topic.
        topic: String,
    },
    /// The topic does not exist.
    UnknownTopic {
        /// The topic.
        topic: String,
    },
    /// A publish failed or has an unknown outcome.
    Publish(PublishError),
    /// Consuming a partition failed.
    Fetch(FetchError),
    /// A consumer group operation failed.
    Group(GroupError),
    /// Reading a payload from the object store failed.
    Payload(PayloadError),
}

impl ClientError {
    /// Converts an error code to a `Result`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] unless the code is `NONE`.
    pub fn check(operation: impl FnOnce() -> String, code: ErrorCode) -> Result<(), Self> {
        if code.is_none() {
            return Ok(());
        }
        Err(Self::Rejected {
            operation: operation(),
            code,
            message: None,
        })
    }

    /// Like [`ClientError::check`], for a required per-resource result that includes an error
    /// message.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the result is an error or is missing.
    pub fn check_outcome(
        operation: impl FnOnce() -> String,
        outcome: Option<(ErrorCode, &Option<WireString>)>,
    ) -> Result<(), Self> {
        match outcome {
            Some((code, _)) if code.is_none() => Ok(()),
            Some((code, message)) => Err(Self::Rejected {
                operation: operation(),
                code,
                message: message.as_ref().map(ToString::to_string),
            }),
            None => Self::check(operation, ErrorCode::UNKNOWN_SERVER_ERROR),
        }
    }

    /// Whether a retry may succeed.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Rejected { code, .. } | Self::Group(GroupError::Rejected { code, .. }) => {
                code.is_retriable()
            }
            error => {
                error.is_connection_error()
                    || (error.payload_error()).is_some_and(PayloadError::is_retriable)
            }
        }
    }

    /// Whether a new connection may resolve the error: a connect failure, a disconnect, a timeout, or a
    /// broker that is temporarily unable to verify credentials.
    pub fn is_connection_error(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Disconnected { .. } | Self::Timeout { .. } => true,
            #[cfg(feature = "credentials")]
            Self::Authentication { .. } => self.code().is_some_and(ErrorCode::is_retriable),
            _ => false,
        }
    }

    /// Whether TLS verification, authentication or authorization failed. The client does not retry
    /// the operation.
    pub fn is_access_denied(&self) -> bool {
        match self {
            #[cfg(feature = "tls")]
            Self::Tls { .. } => true,
            #[cfg(feature = "credentials")]
            Self::Authentication { .. } => !self.is_connection_error(),
            Self::Publish(error)
                if matches!(error.failure(), PublishFailure::Authentication(_)) =>
            {
                true
            }
            _ => self.code().is_some_and(is_authorization_error),
        }
    }

    /// The error code, if the broker rejected the operation. corelog returns `POLICY_VIOLATION` for an
    /// exhausted quota, such as stored bytes or partitions.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Rejected { code, .. }
            | Self::Fetch(FetchError::Rejected { code, .. })
            | Self::Group(GroupError::Rejected { code, .. }) => Some(*code),
            #[cfg(feature = "credentials")]
            Self::Authentication {
                error: crate::core::SaslError::Rejected { code, .. },
                ..
            } => Some(*code),
            Self::Publish(error) if let PublishFailure::Rejected { code, .. } = error.failure() => {
                Some(*code)
            }
            _ => match self.payload_error()?.kind() {
                PayloadErrorKind::Rejected(code) => Some(code),
                _ => None,
            },
        }
    }

    fn payload_error(&self) -> Option<&PayloadError> {
        match self {
            Self::Payload(error)
            | Self::Fetch(FetchError::Payload { error, .. })
            | Self::Publish(PublishError::Failed(PublishFailure::Upload(error))) => Some(error),
            _ => None,
        }
    }
}

fn is_authorization_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    )
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect { address, error } => write!(
                f,
                "failed to connect to {address}: {error}; check that this broker is running, or \
                 specify other brokers as HOST:PORT (in the CLI, with `--bootstrap` or the variable \
                 CORELOG_BOOTSTRAP); if you have no cluster yet, start one with `corelog dev`"
            ),
            Self::Disconnected { address, error } => write!(
                f,
                "lost the connection to {address}: {error}; check the broker log and retry"
            ),
            Self::Protocol { address, error } => write!(f, "{address}: {error}"),
            #[cfg(feature = "tls")]
            Self::Tls { address, error } => write!(
                f,
                "TLS handshake with {address} failed: {error}; check that the port uses TLS, \
                 the certificate matches the host name, and its CA is trusted"
            ),
            #[cfg(feature = "credentials")]
            Self::Authentication { address, error } => {
                write!(f, "authentication with {address} failed: {error}")
            }
            Self::Timeout {
                address,
                operation,
                timeout_ms,
            } => write!(
                f,
                "{operation} timed out after {timeout_ms} ms waiting for {address}; check \
                 whether the broker is overloaded or stopped"
            ),
            Self::Rejected {
                operation,
                code,
                message,
            } => {
                write!(f, "{operation}: {code}")?;
                if let Some(message) = message {
                    write!(f, ": {message}")?;
                }
                if let Some(remedy) = remedy(*code) {
                    write!(f, "; {remedy}")?;
                }
                Ok(())
            }
            Self::NoLeader { topic } => write!(
                f,
                "topic {topic} has no reachable leader; wait for the broker to recover, or run \
                 `corelog topic describe {topic}`"
            ),
            Self::UnknownTopic { topic } => write!(
                f,
                "topic {topic} does not exist; list topics with `corelog topic list`, or create \
                 it with `corelog topic create {topic}`"
            ),
            Self::Publish(error) => fmt::Display::fmt(error, f),
            Self::Fetch(error) => fmt::Display::fmt(error, f),
            Self::Group(error) => fmt::Display::fmt(error, f),
            Self::Payload(error) => return fmt::Display::fmt(error, f),
        }?;
        match (self, self.code()) {
            // The broker's message names the exceeded quota or the required role.
            (
                Self::Rejected {
                    message: Some(_), ..
                },
                Some(ErrorCode::POLICY_VIOLATION | ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
            )
            | (Self::Publish(_) | Self::Fetch(FetchError::Payload { .. }), _) => Ok(()),
            (_, Some(ErrorCode::POLICY_VIOLATION)) => {
                f.write_str("; check the quotas with `corelog tenant describe`, and the cluster's disk space and limits")
            }
            (_, Some(code)) if is_authorization_error(code) => f.write_str(
                "; an admin can grant access with `corelog acl create`, except to the \
                     read-only role monitor",
            ),
            _ => Ok(()),
        }
    }
}

/// Delegates to `Display`, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for ClientError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            // The conversion to a `Nack` looks for this cause.
            Self::Payload(error) => Some(error),
            _ => None,
        }
    }
}

impl From<PayloadError> for ClientError {
    fn from(error: PayloadError) -> Self {
        Self::Payload(error)
    }
}

impl From<PublishError> for ClientError {
    fn from(error: PublishError) -> Self {
        Self::Publish(error)
    }
}

impl From<FetchError> for ClientError {
    fn from(error: FetchError) -> Self {
        Self::Fetch(error)
    }
}

impl From<GroupError> for ClientError {
    fn from(error: GroupError) -> Self {
        Self::Group(error)
    }
}

/// A suggested remedy for error codes that are not self-explanatory.
fn remedy(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::TOPIC_ALREADY_EXISTS => "choose another name, or use the existing topic",
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => "list topics with `corelog topic list`",
        ErrorCode::INVALID_TOPIC_EXCEPTION => {
            "topic names must be 1 to 249 characters from a-z A-Z 0-9 . _ -"
        }
        ErrorCode::INVALID_PARTITIONS => {
            "specify a partition count between 1 and the broker's limit"
        }
        ErrorCode::INVALID_REPLICATION_FACTOR => {
            "use the default replication factor, or add brokers"
        }
        ErrorCode::NON_EMPTY_GROUP => "stop the group's members first",
        ErrorCode::OFFSET_OUT_OF_RANGE => "show the valid offsets with `corelog topic describe`",
        ErrorCode::GROUP_ID_NOT_FOUND => "list groups with `corelog group list`",
        ErrorCode::TRANSACTIONAL_ID_NOT_FOUND => {
            "list transactional ids with `corelog transaction list`"
        }
        ErrorCode::PRODUCER_FENCED => {
            "the transaction was aborted with `corelog transaction abort`, or another producer has \
             taken over the transactional id"
        }
        ErrorCode::INVALID_TRANSACTION_TIMEOUT => {
            "use a positive timeout within the limit of the broker, which is 1 h for corelog"
        }
        ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER => {
            "retry later, or look for unavailable brokers with `corelog cluster health`"
        }
        code if code.is_retriable() => "retry later",
        _ => return None,
    })
}
