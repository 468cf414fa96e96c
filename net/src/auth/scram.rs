//! The server side of SCRAM (RFC 5802). `docs/decisions.md` explains why it is not a library.
//!
//! The client computes the slow hash. The server's steps take microseconds and may run on a core.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corelog_engine::ids::CredentialVersion;
use corelog_engine::tenant::ScramCredential;
use subtle::ConstantTimeEq;

use super::AuthError;
use super::password::{Accepted, hash, key_bytes, sign};
use super::sasl::{split_gs2_header, unescape, utf8};

const NONCE_BYTES_MAX: usize = 256;

const MALFORMED: AuthError = AuthError::Malformed("the SCRAM message is malformed");

/// The client's first message.
pub struct ClientFirst<'a> {
    /// The claimed user name.
    pub user: String,
    gs2_header: &'a str,
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    /// Parses the message. Optional extensions are ignored, and mandatory ones are rejected.
    ///
    /// # Errors
    /// [`AuthError::Malformed`], [`AuthError::IdentityMismatch`].
    pub fn parse(message: &'a [u8]) -> Result<Self, AuthError> {
        let message = utf8(message)?;
        let (act_as, bare) = split_gs2_header(message)?;
        let gs2_header = message.strip_suffix(bare).ok_or(MALFORMED)?;
        let (user, nonce) = leading_attributes(bare, "n=").ok_or(MALFORMED)?;
        let user = unescape(user)?;
        if !(1..=NONCE_BYTES_MAX).contains(&nonce.len()) {
            return Err(MALFORMED);
        }
        if act_as.is_some_and(|name| name != user) {
            return Err(AuthError::IdentityMismatch);
        }
        Ok(Self {
            user,
            gs2_header,
            bare,
            nonce,
        })
    }

    /// Starts the exchange. `server_nonce` must be random, printable and free of commas.
    pub fn challenge(&'a self, accepted: Accepted, server_nonce: &str) -> Challenge<'a> {
        let credential = accepted.current();
        let nonce = [self.nonce, server_nonce].concat();
        let salt = STANDARD.encode(&credential.salt);
        Challenge {
            message: format!("r={nonce},s={salt},i={}", credential.iterations),
            first: self,
            nonce,
            accepted,
        }
    }
}

/// An exchange that waits for the client's proof.
pub struct Challenge<'a> {
    first: &'a ClientFirst<'a>,
    message: String,
    nonce: String,
    accepted: Accepted,
}

impl Challenge<'_> {
    /// The server's first message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Verifies the client's final message and returns the server's, with the version of the credential that matched.
    ///
    /// # Errors
    /// [`AuthError::Malformed`], [`AuthError::InvalidPassword`].
    pub fn verify(self, message: &[u8]) -> Result<(String, CredentialVersion), AuthError> {
        let (signed, proof) = utf8(message)?.rsplit_once(",p=").ok_or(MALFORMED)?;
        let (binding, nonce) = leading_attributes(signed, "c=").ok_or(MALFORMED)?;
        // librdkafka before 2.6.1 sends its own nonce again in front of the combined one.
        if nonce != self.nonce && nonce.strip_prefix(self.first.nonce) != Some(self.nonce.as_str())
        {
            return Err(AuthError::Malformed(
                "the SCRAM nonce does not match the challenge",
            ));
        }
        let mechanism = self.accepted.current().mechanism;
        let transcript = [self.first.bare, &self.message, signed].join(",");
        let proof = STANDARD.decode(proof).map_err(|_| MALFORMED)?;
        if proof.len() != key_bytes(mechanism) || binding != STANDARD.encode(self.first.gs2_header)
        {
            return Err(MALFORMED);
        }
        let is_proven = |ScramCredential { stored_key, .. }: &ScramCredential| -> bool {
            let signature = sign(mechanism, stored_key, transcript.as_bytes());
            let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
            hash(mechanism, &client_key).ct_eq(stored_key).into()
        };
        let (credential, version) = self
            .accepted
            .find(is_proven)
            .ok_or(AuthError::InvalidPassword)?;
        let verifier = sign(mechanism, &credential.server_key, transcript.as_bytes());
        Ok((format!("v={}", STANDARD.encode(verifier)), *version))
    }
}

/// Returns the first attribute, which must start with `prefix`, and the nonce that follows it.
fn leading_attributes<'a>(message: &'a str, prefix: &str) -> Option<(&'a str, &'a str)> {
    let mut attributes = message.split(',');
    let first = attributes.next()?.strip_prefix(prefix)?;
    Some((first, attributes.next()?.strip_prefix("r=")?))
}
