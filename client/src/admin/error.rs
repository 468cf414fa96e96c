//! The errors of the admin client.

use std::time::Duration;
use std::{fmt, io};

use corelog_api::problem::Problem;
use ureq::http::StatusCode;

/// A failed request to the HTTP API.
#[derive(Debug)]
#[non_exhaustive]
pub enum AdminError {
    /// A broker rejected the request.
    Rejected(Box<Problem>),
    /// The broker requires a login (status 401).
    LoginRequired(Box<Problem>),
    /// The broker rejected the password (status 401).
    PasswordRejected {
        /// The user name.
        user: String,
        /// The response.
        problem: Box<Problem>,
    },
    /// The broker rejected the token (status 401).
    TokenRejected(Box<Problem>),
    /// The caller lacks a permission (status 403).
    Forbidden(Box<Problem>),
    /// A quota did not admit the request within the throttle timeout (status 429).
    Throttled {
        /// The last response.
        problem: Box<Problem>,
        /// The delay that it asked for.
        retry_after: Duration,
    },
    /// No broker served the request.
    Unavailable {
        /// The cause for each broker.
        failures: Vec<BrokerFailure>,
        /// Whether the client used TLS. A listener that expects otherwise looks like a broken connection.
        uses_tls: bool,
    },
    /// One broker was unreachable or did not respond in time. It may have applied the request.
    Connection {
        /// The broker.
        address: String,
        /// The cause.
        error: io::Error,
    },
    /// An error response is not a problem, so it is probably not from a broker.
    UnexpectedResponse {
        /// The server.
        address: String,
        /// The status code.
        status: StatusCode,
        /// The start of the body.
        excerpt: String,
    },
    /// The body of a successful response is incomplete or has the wrong type.
    InvalidResponse(io::Error),
    /// The token source failed, or its token is malformed.
    NoToken(io::Error),
    /// The settings forbid sending credentials to this address without TLS.
    TlsRequired {
        /// The broker.
        address: String,
    },
}

/// A broker that did not serve a request.
#[derive(Debug)]
pub struct BrokerFailure {
    /// The broker.
    pub address: String,
    /// The cause.
    pub cause: FailureCause,
}

/// Why a broker did not serve a request.
#[derive(Debug)]
pub enum FailureCause {
    /// There was no valid response.
    Io(io::Error),
    /// The broker responded with an error that another broker may not have.
    Problem(Box<Problem>),
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(problem)
            | Self::LoginRequired(problem)
            | Self::TokenRejected(problem)
            | Self::Forbidden(problem) => f.write_str(problem.message()),
            Self::PasswordRejected { user, problem } => {
                write!(
                    f,
                    "{}; check the password of user {user}",
                    problem.message()
                )
            }
            Self::Throttled {
                problem,
                retry_after,
            } => {
                write!(f, "{}; retry in {retry_after:?}", problem.message())
            }
            Self::Unavailable { failures, .. } => {
                let failures = Vec::from_iter(failures.iter().map(BrokerFailure::to_string));
                write!(
                    f,
                    "no broker is available over HTTP ({})",
                    failures.join(", ")
                )
            }
            Self::Connection { address, error } => {
                write!(f, "the request to {address} failed: {error}")
            }
            Self::UnexpectedResponse {
                address,
                status,
                excerpt,
            } => {
                write!(f, "{address} returned {status}: {excerpt}")
            }
            Self::InvalidResponse(error) => {
                write!(f, "failed to read the broker's response: {error}")
            }
            Self::NoToken(error) => error.fmt(f),
            Self::TlsRequired { address } => write!(
                f,
                "credentials would be sent to {address} unencrypted; use TLS, or set allow_plaintext_credentials"
            ),
        }
    }
}

impl std::error::Error for AdminError {}

impl fmt::Display for BrokerFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            FailureCause::Io(error) => write!(f, "{}: {error}", self.address),
            FailureCause::Problem(problem) => write!(f, "{}: {}", self.address, problem.message()),
        }
    }
}
