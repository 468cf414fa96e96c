//! SASL authentication: PLAIN (RFC 4616), SCRAM-SHA-256 and SCRAM-SHA-512.
//!
//! Send [`SaslSession::handshake`] to select the mechanism. Then send each request from
//! [`SaslSession::next_request`] and pass its response to [`SaslSession::on_response`].

mod scram;

use std::fmt;

use bytes::Bytes;
use corelog_wire::{
    ErrorCode, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse, WireString,
};

use self::scram::{Hash, Scram};

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// Sends the password in clear text. Use only with TLS.
    Plain,
    /// SCRAM with SHA-256: mutual authentication without sending the password.
    ScramSha256,
    /// Like [`Mechanism::ScramSha256`], with SHA-512.
    ScramSha512,
}

impl Mechanism {
    /// The mechanism name used in SaslHandshake.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

/// SASL credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The SASL mechanism.
    pub mechanism: Mechanism,
    /// The user name.
    pub user: String,
    /// The password.
    pub password: String,
}

impl Credentials {
    /// Creates credentials for the given mechanism.
    pub fn new(mechanism: Mechanism, user: &str, password: &str) -> Self {
        Self {
            mechanism,
            user: user.to_owned(),
            password: password.to_owned(),
        }
    }
}

/// Omits the password to keep it out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} via {}", self.user, self.mechanism.name())
    }
}

/// A SASL authentication failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslError {
    /// The broker does not support the mechanism.
    UnsupportedMechanism {
        /// The requested mechanism.
        mechanism: Mechanism,
        /// The mechanisms that the broker supports.
        supported: Vec<String>,
    },
    /// The broker rejected the credentials.
    Rejected {
        /// The error code.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
    },
    /// The broker's SCRAM message is malformed, or its iteration count is out of range.
    Malformed(&'static str),
    /// The SCRAM server signature is missing or incorrect, so the broker is not authenticated.
    InvalidServerSignature,
}

impl fmt::Display for SaslError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnsupportedMechanism { mechanism, supported } => write!(
                f,
                "the broker does not support {}; supported mechanisms: {}",
                mechanism.name(),
                supported.join(", ")
            ),
            Self::Rejected {
                code,
                message: Some(message),
            } => write!(f, "{code}: {message}; check the user and the password"),
            Self::Rejected {
                code,
                message: None,
            } => write!(f, "{code}; check the user and the password"),
            Self::Malformed(reason) => write!(f, "invalid SCRAM message from the broker: {reason}; check the broker address"),
            Self::InvalidServerSignature => f.write_str(
                "SCRAM server signature is missing or invalid; the peer may be impersonating the broker",
            ),
        }
    }
}

impl std::error::Error for SaslError {}

enum MechanismState {
    Plain(Option<Bytes>),
    Scram(Box<Scram>),
}

/// Omits the PLAIN message, which contains the password.
impl fmt::Debug for MechanismState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(_) => f.write_str("Plain"),
            Self::Scram(scram) => scram.fmt(f),
        }
    }
}

/// The state of the SASL exchange on one connection.
#[derive(Debug)]
pub struct SaslSession {
    mechanism: Mechanism,
    state: MechanismState,
}

impl SaslSession {
    /// Creates a session. `nonce` must come from a cryptographically secure random source.
    pub fn new(credentials: &Credentials, nonce: u128) -> Self {
        let scram = |hash| MechanismState::Scram(Box::new(Scram::new(hash, credentials, nonce)));
        let state = match credentials.mechanism {
            Mechanism::Plain => {
                let message = format!("\0{}\0{}", credentials.user, credentials.password);
                MechanismState::Plain(Some(message.into()))
            }
            Mechanism::ScramSha256 => scram(Hash::Sha256),
            Mechanism::ScramSha512 => scram(Hash::Sha512),
        };
        Self {
            mechanism: credentials.mechanism,
            state,
        }
    }

    /// Builds the SaslHandshake request, which selects the mechanism.
    pub fn handshake(&self) -> SaslHandshakeRequest {
        SaslHandshakeRequest {
            mechanism: WireString::from_static(self.mechanism.name()),
        }
    }

    /// Handles the response to [`SaslSession::handshake`].
    ///
    /// # Errors
    /// [`SaslError::UnsupportedMechanism`] or [`SaslError::Rejected`].
    pub fn on_handshake(&self, response: &SaslHandshakeResponse) -> Result<(), SaslError> {
        match response.error_code {
            ErrorCode::NONE => Ok(()),
            ErrorCode::UNSUPPORTED_SASL_MECHANISM => Err(SaslError::UnsupportedMechanism {
                mechanism: self.mechanism,
                supported: response
                    .mechanisms
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
            }),
            code => Err(SaslError::Rejected {
                code,
                message: None,
            }),
        }
    }

    /// Returns the next SaslAuthenticate request, or `None` when authentication is complete.
    pub fn next_request(&mut self) -> Option<SaslAuthenticateRequest> {
        let auth_bytes = match &mut self.state {
            MechanismState::Plain(message) => message.take()?,
            MechanismState::Scram(scram) => scram.next_message()?.into(),
        };
        Some(SaslAuthenticateRequest { auth_bytes })
    }

    /// Handles a SaslAuthenticate response.
    ///
    /// # Errors
    /// See [`SaslError`]. The connection must then be closed.
    pub fn on_response(&mut self, response: &SaslAuthenticateResponse) -> Result<(), SaslError> {
        if !response.error_code.is_none() {
            return Err(SaslError::Rejected {
                code: response.error_code,
                message: response.error_message.as_ref().map(ToString::to_string),
            });
        }
        match &mut self.state {
            MechanismState::Plain(_) => Ok(()),
            MechanismState::Scram(scram) => scram.on_message(&response.auth_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn debug_output_omits_password() {
        let credentials = Credentials::new(Mechanism::Plain, "alice", "a secret");
        assert_eq!(format!("{credentials:?}"), "alice via PLAIN");
        for mechanism in [Mechanism::Plain, Mechanism::ScramSha256] {
            let session = SaslSession::new(&Credentials::new(mechanism, "alice", "a secret"), 1);
            assert!(!format!("{session:?}").contains("a secret"));
        }
    }

    #[test]
    fn plain_sends_credentials_in_one_message() {
        let mut session =
            SaslSession::new(&Credentials::new(Mechanism::Plain, "alice", "secret"), 1);
        assert_eq!(session.handshake().mechanism, *"PLAIN");
        let auth_bytes = session.next_request().unwrap().auth_bytes;
        assert_eq!(auth_bytes, "\0alice\0secret");
        session
            .on_response(&SaslAuthenticateResponse::default())
            .unwrap();
        assert!(session.next_request().is_none());
    }

    #[test]
    fn unsupported_mechanism_error_lists_alternatives() {
        let session = SaslSession::new(&Credentials::new(Mechanism::Plain, "alice", "secret"), 1);
        let response = SaslHandshakeResponse {
            error_code: ErrorCode::UNSUPPORTED_SASL_MECHANISM,
            mechanisms: vec!["SCRAM-SHA-512".into()],
        };
        let error = session.on_handshake(&response).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the broker does not support PLAIN; supported mechanisms: SCRAM-SHA-512"
        );
    }
}
