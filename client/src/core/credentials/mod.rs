//! SASL authentication: PLAIN (RFC 4616), SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER (RFC 7628).
//!
//! Send [`SaslSession::handshake`] to select the mechanism. Then send each request from
//! [`SaslSession::next_request`] and pass its response to [`SaslSession::on_response`].

mod scram;

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use corelog_wire::{
    ErrorCode, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse, WireString,
};

use self::scram::{Hash, Scram};

const OAUTHBEARER: &str = "OAUTHBEARER";

/// A SASL mechanism that uses a password.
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

    /// Computes `SaltedPassword` (RFC 5802), which AlterUserScramCredentials requires. Returns `None`
    /// for [`Mechanism::Plain`].
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: u32) -> Option<Vec<u8>> {
        Some(self.hash()?.salted_password(password, salt, iterations))
    }

    const fn hash(self) -> Option<Hash> {
        match self {
            Self::Plain => None,
            Self::ScramSha256 => Some(Hash::Sha256),
            Self::ScramSha512 => Some(Hash::Sha512),
        }
    }
}

/// A pending call to a token provider.
pub type TokenFuture = Pin<Box<dyn Future<Output = io::Result<String>> + Send>>;

#[derive(Clone)]
struct TokenProvider(Arc<dyn Fn() -> TokenFuture + Send + Sync>);

/// Compares by identity: only clones are equal.
impl PartialEq for TokenProvider {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TokenProvider {}

/// SASL credentials: a password or a source of bearer tokens.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials(Secret);

#[derive(Clone, PartialEq, Eq)]
enum Secret {
    Password {
        mechanism: Mechanism,
        user: String,
        password: String,
    },
    Token(TokenProvider),
}

impl Credentials {
    /// Creates password credentials for the given mechanism.
    pub fn new(mechanism: Mechanism, user: &str, password: &str) -> Self {
        Self(Secret::Password {
            mechanism,
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }

    /// Creates OAUTHBEARER credentials with a fixed token. Requests fail after it expires.
    pub fn token(token: &str) -> Self {
        let token = token.to_owned();
        Self::token_provider(move || std::future::ready(Ok(token.clone())))
    }

    /// Creates OAUTHBEARER credentials that call `provider` whenever a connection authenticates or
    /// re-authenticates. The provider should cache a token for up to half its lifetime. An error fails
    /// the requests that wait for the connection, so the provider should retry transient failures.
    pub fn token_provider<F>(provider: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<String>> + Send + 'static,
    {
        Self(Secret::Token(TokenProvider(Arc::new(move || {
            Box::pin(provider())
        }))))
    }

    /// Calls the token provider, if there is one. Pass the token to [`SaslSession::set_token`].
    pub fn request_token(&self) -> Option<TokenFuture> {
        match &self.0 {
            Secret::Password { .. } => None,
            Secret::Token(provider) => Some(provider.0()),
        }
    }
}

/// Omits the password and the token to keep them out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Secret::Password {
                mechanism, user, ..
            } => write!(f, "{user} via {}", mechanism.name()),
            Secret::Token(_) => write!(f, "token via {OAUTHBEARER}"),
        }
    }
}

/// A SASL authentication failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslError {
    /// The broker does not support the mechanism.
    UnsupportedMechanism {
        /// The name of the requested mechanism.
        mechanism: &'static str,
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
    /// The token provider failed with this message.
    NoToken(String),
    /// The settings forbid sending credentials to this address without TLS.
    TlsRequired,
}

impl fmt::Display for SaslError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnsupportedMechanism { mechanism, supported } => write!(
                f,
                "the broker does not support {mechanism}; supported mechanisms: {}",
                supported.join(", ")
            ),
            Self::Rejected {
                code,
                message: Some(message),
            } if code.is_retriable() => write!(f, "{code}: {message}"),
            Self::Rejected {
                code,
                message: Some(message),
            } => write!(f, "{code}: {message}; check the credentials"),
            Self::Rejected {
                code,
                message: None,
            } => write!(f, "{code}; check the credentials"),
            Self::Malformed(reason) => write!(f, "invalid SCRAM message from the broker: {reason}; check the broker address"),
            Self::TlsRequired => f.write_str("credentials would be sent unencrypted; enable TLS"),
            Self::NoToken(reason) => write!(f, "failed to obtain a token: {reason}"),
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
    Bearer {
        message: Option<Bytes>,
        /// The error that the broker sent as a challenge.
        error: Option<String>,
    },
}

/// Omits the messages, which contain the password or the token.
impl fmt::Debug for MechanismState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(_) => f.write_str("Plain"),
            Self::Scram(scram) => scram.fmt(f),
            Self::Bearer { .. } => f.write_str("Bearer"),
        }
    }
}

/// The state of the SASL exchange on one connection.
#[derive(Debug)]
pub struct SaslSession {
    mechanism: &'static str,
    state: MechanismState,
}

impl SaslSession {
    /// Creates a session. `nonce` must come from a cryptographically secure random source.
    pub fn new(credentials: &Credentials, nonce: u128) -> Self {
        let Secret::Password {
            mechanism,
            user,
            password,
        } = &credentials.0
        else {
            return Self {
                mechanism: OAUTHBEARER,
                state: MechanismState::Bearer {
                    message: Some(bearer_message("")),
                    error: None,
                },
            };
        };
        let state = match mechanism.hash() {
            None => MechanismState::Plain(Some(format!("\0{user}\0{password}").into())),
            Some(hash) => MechanismState::Scram(Box::new(Scram::new(hash, user, password, nonce))),
        };
        Self {
            mechanism: mechanism.name(),
            state,
        }
    }

    /// Sets the token of an OAUTHBEARER session before its first request. Surrounding whitespace is
    /// ignored.
    pub fn set_token(&mut self, token: &str) {
        if let MechanismState::Bearer { message, .. } = &mut self.state {
            *message = Some(bearer_message(token.trim()));
        }
    }

    /// Builds the SaslHandshake request, which selects the mechanism.
    pub fn handshake(&self) -> SaslHandshakeRequest {
        SaslHandshakeRequest {
            mechanism: WireString::from_static(self.mechanism),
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
            MechanismState::Plain(message) | MechanismState::Bearer { message, .. } => {
                message.take()?
            }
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
            MechanismState::Bearer {
                error: Some(error), ..
            } => Err(SaslError::Rejected {
                code: ErrorCode::SASL_AUTHENTICATION_FAILED,
                message: Some(error.clone()),
            }),
            MechanismState::Bearer { message, error } => {
                // A challenge reports an error, which the client acknowledges (RFC 7628, section 3.2.3).
                if !response.auth_bytes.is_empty() {
                    *error = Some(String::from_utf8_lossy(&response.auth_bytes).into_owned());
                    *message = Some(Bytes::from_static(b"\x01"));
                }
                Ok(())
            }
        }
    }
}

fn bearer_message(token: &str) -> Bytes {
    format!("n,,\x01auth=Bearer {token}\x01\x01").into()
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
    fn bearer_challenge_is_acknowledged_and_fails_the_exchange() {
        let credentials = Credentials::token("a.b.c");
        let mut session = SaslSession::new(&credentials, 1);
        session.set_token("a.b.c\n");
        assert!(!format!("{credentials:?} {session:?}").contains("a.b.c"));
        let first = session.next_request().unwrap();
        assert_eq!(first.auth_bytes, "n,,\x01auth=Bearer a.b.c\x01\x01");
        let challenge = SaslAuthenticateResponse {
            auth_bytes: r#"{"status":"invalid_token"}"#.into(),
            ..SaslAuthenticateResponse::default()
        };
        session.on_response(&challenge).unwrap();
        assert_eq!(session.next_request().unwrap().auth_bytes, "\x01");
        let error = session.on_response(&Default::default()).unwrap_err();
        assert!(error.to_string().contains("invalid_token"), "{error}");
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
