//! Validation of JSON Web Tokens (RFC 7519, RFC 8725) against a JSON Web Key Set (RFC 7517).
//!
//! Invariants:
//! 1. A token needs an asymmetric signature by a key of the set. Keys and URLs in its header are ignored.
//! 2. The issuer, the audience and the expiry are mandatory.
//! 3. A token costs at most one signature check.

use std::sync::Arc;

use corelog_engine::time::Wall;
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, Validation};
use serde::Deserialize;
use serde_json::Value;

use super::{AuthError, LOGIN_BYTES_MAX, signature};

/// Maximum size of a key set document.
pub const KEY_SET_BYTES_MAX: usize = 256 << 10;

/// How far the issuer's clock may be ahead when `nbf` is checked. The expiry has no tolerance.
const CLOCK_SKEW_MS: u64 = 30_000;

/// The claims that a token must have.
#[derive(Clone, Debug)]
pub struct TokenPolicy {
    /// The value of `iss`.
    pub issuer: String,
    /// The value, or one of the values, of `aud`.
    pub audience: String,
    /// The claim that holds the user name.
    pub subject_claim: String,
}

/// A public key of the issuer.
#[derive(Debug)]
pub struct SigningKey {
    jwk: Jwk,
    key: DecodingKey,
}

impl SigningKey {
    fn parse(json: Value) -> Option<Arc<Self>> {
        let jwk: Jwk = serde_json::from_value(json).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let operations = jwk.common.key_operations.as_ref();
        let is_usable = key.family() != AlgorithmFamily::Hmac
            && matches!(
                jwk.common.public_key_use,
                None | Some(PublicKeyUse::Signature)
            )
            && operations.is_none_or(|operations| operations.contains(&KeyOperations::Verify));
        is_usable.then(|| Arc::new(Self { jwk, key }))
    }

    fn matches(&self, header: &Header) -> bool {
        let common = &self.jwk.common;
        (header.kid.is_none() || header.kid == common.key_id)
            && self.key.family().algorithms().contains(&header.alg)
            && common
                .key_algorithm
                .is_none_or(|algorithm| algorithm == header.alg.into())
    }
}

/// The contents of a valid token.
#[derive(Debug)]
pub struct Token {
    /// The user name.
    pub user: String,
    /// The `exp` claim.
    pub expires: Wall,
    /// The key that signed the token.
    pub key: Arc<SigningKey>,
}

/// Validates tokens against one version of the key set.
#[derive(Debug)]
pub struct TokenValidator {
    policy: TokenPolicy,
    keys: Vec<Arc<SigningKey>>,
}

impl TokenValidator {
    /// Parses a key set. Keys that cannot verify signatures are skipped (RFC 7517, section 5).
    ///
    /// # Errors
    /// If the document is too large or is not a key set.
    pub fn new(policy: TokenPolicy, key_set: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<Value>,
        }
        if key_set.len() > KEY_SET_BYTES_MAX {
            return Err(format!("the key set exceeds {KEY_SET_BYTES_MAX} bytes"));
        }
        let KeySet { keys } =
            serde_json::from_slice(key_set).map_err(|error| format!("invalid key set: {error}"))?;
        signature::install();
        let keys = keys.into_iter().filter_map(SigningKey::parse).collect();
        Ok(Self { policy, keys })
    }

    /// The number of usable keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Whether the set contains `key`, which may come from an earlier version.
    pub fn contains(&self, key: &SigningKey) -> bool {
        self.keys
            .iter()
            .any(|existing| existing.jwk.algorithm == key.jwk.algorithm)
    }

    /// Validates a token. This can take a millisecond, so it must not run on a core.
    ///
    /// # Errors
    /// [`AuthError::InvalidToken`], [`AuthError::UnknownKey`], [`AuthError::Expired`].
    pub fn validate(&self, token: &str, now: Wall) -> Result<Token, AuthError> {
        let invalid = AuthError::InvalidToken;
        if token.len() > LOGIN_BYTES_MAX {
            return Err(invalid("it is too long"));
        }
        let header = jsonwebtoken::decode_header(token).map_err(describe)?;
        if AlgorithmFamily::Hmac.algorithms().contains(&header.alg) {
            return Err(invalid("HMAC algorithms are not accepted"));
        }
        let key = self.keys.iter().find(|key| key.matches(&header));
        let key = Arc::clone(key.ok_or(AuthError::UnknownKey)?);
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&self.policy.issuer]);
        validation.set_audience(&[&self.policy.audience]);
        // The library would read the system clock.
        validation.validate_exp = false;
        let claims: Value = jsonwebtoken::decode(token, &key.key, &validation)
            .map_err(describe)?
            .claims;
        let time = |claim: &Value| {
            let seconds = claim.as_f64().ok_or(invalid("exp and nbf must be numbers"));
            seconds.map(|seconds| Wall((seconds * 1000.0) as u64))
        };
        let expires = time(&claims["exp"])?;
        if expires <= now {
            return Err(AuthError::Expired);
        }
        if let Some(start) = claims.get("nbf")
            && time(start)?.0 > now.0.saturating_add(CLOCK_SKEW_MS)
        {
            return Err(invalid("nbf is in the future"));
        }
        let user = claims[&self.policy.subject_claim].as_str();
        let user = user
            .ok_or(invalid("it lacks the claim in oauth_subject_claim"))?
            .to_owned();
        Ok(Token { user, expires, key })
    }
}

/// The library's own messages can quote parts of the token.
fn describe(error: Error) -> AuthError {
    AuthError::InvalidToken(match error.kind() {
        ErrorKind::InvalidSignature => "the signature does not match",
        ErrorKind::InvalidIssuer => "iss does not match oauth_issuer",
        ErrorKind::InvalidAudience => "aud does not match oauth_audience",
        ErrorKind::MissingRequiredClaim(_) => "the claims exp, iss and aud are required",
        _ => "it is not a JWT with a supported signature algorithm",
    })
}
