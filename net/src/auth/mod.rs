//! Parsers and state machines for client authentication. Callers supply the time and randomness.
//!
//! Invariants:
//! 1. No input causes a panic. `tests/fuzzer/src/authentication.rs` fuzzes every parser.
//! 2. Secrets are compared in constant time, and appear in no error or `Debug` output.
//! 3. An unknown user causes the same work and the same messages as a wrong password.

pub mod certificate;

pub mod password;
pub mod sasl;
pub mod scram;
mod signature;
pub mod token;
pub mod user_name;

#[cfg(test)]
mod tests;

use std::fmt;

use ring::hmac;

/// Maximum bytes of requests that a connection may send in order to authenticate. Tokens with many
/// claims need most of it.
pub const LOGIN_BYTES_MAX: usize = 16 << 10;

/// A secret that a client sends as is.
#[derive(Clone, Copy)]
pub enum Credentials<'a> {
    /// From SASL PLAIN or HTTP Basic.
    Password {
        /// The user name.
        user: &'a str,
        /// The password.
        password: &'a str,
    },
    /// A JSON Web Token, from SASL OAUTHBEARER or HTTP Bearer.
    Token(&'a str),
}

/// Computes keyed digests, so that a cache of verified credentials holds no secrets.
pub struct CredentialHasher(hmac::Key);

impl CredentialHasher {
    /// `key` must be random.
    pub fn new(key: [u8; 16]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }

    /// The HMAC-SHA-256 of an unambiguous encoding of `credentials`.
    pub fn digest(&self, credentials: Credentials<'_>) -> [u8; 32] {
        let (prefix, user, secret) = match credentials {
            Credentials::Password { user, password } => (user.len(), user, password),
            Credentials::Token(token) => (usize::MAX, "", token),
        };
        let mut context = hmac::Context::with_key(&self.0);
        context.update(&prefix.to_le_bytes());
        context.update(user.as_bytes());
        context.update(secret.as_bytes());
        let mut digest = [0; 32];
        digest.copy_from_slice(context.sign().as_ref());
        digest
    }
}

/// The reason why authentication failed. Its text is safe to send to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AuthError {
    /// The client presented no credentials.
    Missing,
    /// A message violates the syntax or the sequence of its mechanism.
    Malformed(&'static str),
    /// The mechanism is unknown or not configured.
    UnsupportedMechanism,
    /// The connection is neither encrypted nor local.
    TlsRequired,
    /// The user is unknown or the password is wrong.
    InvalidPassword,
    /// The token was rejected for this reason.
    InvalidToken(&'static str),
    /// The key set has no key for the token.
    UnknownKey,
    /// The certificate cannot be parsed.
    InvalidCertificate,
    /// The token or certificate has expired.
    Expired,
    /// A valid token or certificate names no user.
    UnknownSubject,
    /// The client tried to act or re-authenticate as another user.
    IdentityMismatch,
    /// The control lease has ended, so the credentials may have been revoked.
    Stale,
    /// The credentials cannot be verified at the moment, for this reason.
    Unavailable(&'static str),
}

impl AuthError {
    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Malformed(_) => "malformed",
            Self::UnsupportedMechanism => "unsupported_mechanism",
            Self::TlsRequired => "tls_required",
            Self::InvalidPassword => "invalid_password",
            Self::InvalidToken(_) | Self::UnknownKey => "invalid_token",
            Self::InvalidCertificate => "invalid_certificate",
            Self::Expired => "expired",
            Self::UnknownSubject => "unknown_subject",
            Self::IdentityMismatch => "identity_mismatch",
            Self::Stale => "stale",
            Self::Unavailable(_) => "unavailable",
        }
    }
}

impl fmt::Display for AuthError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "the broker requires a password, a token or a client certificate",
            Self::Malformed(reason) => reason,
            Self::UnsupportedMechanism => {
                "the mechanism is not enabled; use a password, or set oauth_jwks for tokens"
            }
            Self::TlsRequired => {
                "credentials require TLS; connect with TLS, or set allow_plaintext_credentials"
            }
            Self::InvalidPassword => "invalid user name or password",
            Self::InvalidToken(reason) => return write!(f, "invalid token: {reason}"),
            Self::UnknownKey => "invalid token: oauth_jwks has no key for its kid and alg",
            Self::InvalidCertificate => "the client certificate is malformed",
            Self::Expired => "the token or certificate has expired",
            Self::UnknownSubject => {
                "the subject of the token or certificate is not a user that an operator has created; create the user as an operator"
            }
            Self::IdentityMismatch => "a connection cannot act or re-authenticate as another user",
            Self::Stale => "the broker has lost contact with the controller; use another broker",
            Self::Unavailable(reason) => return write!(f, "{reason}; retry later"),
        })
    }
}

impl std::error::Error for AuthError {}
