//! Validation of JSON Web Tokens (RFC 7519, RFC 8725) against a JSON Web Key Set (RFC 7517). `docs/decisions.md`
//! explains why it is not a library.
//!
//! Invariants:
//! 1. A token needs an asymmetric signature by a key of the set. Keys and URLs in its header are ignored.
//! 2. The issuer, the audience and the expiry are mandatory.
//! 3. A token costs at most one signature check.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use corelog_engine::time::Wall;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value};

use super::signature::{Algorithm, PublicKey};
use super::{AuthError, LOGIN_BYTES_MAX};

/// Maximum size of a key set document.
pub const KEY_SET_BYTES_MAX: usize = 256 << 10;

/// How far the issuer's clock may be ahead when `nbf` is checked. The expiry has no tolerance.
const CLOCK_SKEW_MS: u64 = 30_000;

const MALFORMED: AuthError =
    AuthError::InvalidToken("it is not a JWT with a supported signature algorithm");

/// The claims that a token must have.
#[derive(Clone, Debug)]
pub struct TokenPolicy {
    /// The value of `iss`.
    pub issuer: String,
    /// The value, or one of the values, of `audience_claim`.
    pub audience: String,
    /// The claim that holds the audience.
    pub audience_claim: String,
    /// The claim that holds the user name.
    pub subject_claim: String,
}

/// The header of a token (RFC 7515, section 4).
#[derive(Deserialize)]
struct Header {
    alg: Value,
    kid: Option<String>,
    /// Extensions that the recipient must understand. None is supported.
    crit: Option<IgnoredAny>,
}

/// A public key of the issuer.
#[derive(Debug)]
pub struct SigningKey {
    id: Option<String>,
    /// The only algorithm that the key may be used with.
    algorithm: Option<Algorithm>,
    key: PublicKey,
}

impl SigningKey {
    fn parse(jwk: &Value) -> Option<Arc<Self>> {
        #[derive(Deserialize)]
        struct Usage {
            kid: Option<String>,
            alg: Option<Algorithm>,
            r#use: Option<String>,
            key_ops: Option<Vec<String>>,
        }
        let usage = Usage::deserialize(jwk).ok()?;
        let key = PublicKey::from_jwk(jwk)?;
        // The bundle of a SPIFFE trust domain is a key set with uses of its own.
        let is_usable = matches!(usage.r#use.as_deref(), None | Some("sig" | "jwt-svid"))
            && (usage.key_ops).is_none_or(|all| all.iter().any(|operation| operation == "verify"));
        is_usable.then(|| {
            Arc::new(Self {
                id: usage.kid,
                algorithm: usage.alg,
                key,
            })
        })
    }

    fn matches(&self, header: &Header, algorithm: Algorithm) -> bool {
        (header.kid.is_none() || header.kid == self.id)
            && self.key.supports(algorithm)
            && self.algorithm.is_none_or(|only| only == algorithm)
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
        let keys = keys.iter().filter_map(SigningKey::parse).collect();
        Ok(Self { policy, keys })
    }

    /// The number of usable keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Whether the set contains `key`, which may come from an earlier version.
    pub fn contains(&self, key: &SigningKey) -> bool {
        self.keys.iter().any(|existing| existing.key == key.key)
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
        let (key, claims) = self.verify(token)?;
        let policy = &self.policy;
        let [Some(issuer), Some(expiry)] = ["iss", "exp"].map(|name| claims.get(name)) else {
            return Err(invalid("the claims exp and iss are required"));
        };
        if !has_value(issuer, &policy.issuer) {
            return Err(invalid("iss does not match oauth_issuer"));
        }
        let audience = claims.get(&policy.audience_claim).ok_or(invalid(
            "the claim in oauth_audience_claim is required; set that to client_id if the issuer sends no aud",
        ))?;
        if !has_value(audience, &policy.audience) {
            return Err(invalid(
                "the claim in oauth_audience_claim does not match oauth_audience",
            ));
        }
        let time = |claim: &Value| {
            let seconds = claim.as_f64().ok_or(invalid("exp and nbf must be numbers"));
            seconds.map(|seconds| Wall((seconds * 1000.0) as u64))
        };
        let expires = time(expiry)?;
        if expires <= now {
            return Err(AuthError::Expired);
        }
        if let Some(start) = claims.get("nbf")
            && time(start)?.0 > now.0.saturating_add(CLOCK_SKEW_MS)
        {
            return Err(invalid("nbf is in the future"));
        }
        let user = claims.get(&policy.subject_claim).and_then(Value::as_str);
        let user = user
            .ok_or(invalid("it lacks the claim in oauth_subject_claim"))?
            .to_owned();
        Ok(Token { user, expires, key })
    }

    /// Checks the signature, and only then parses the claims.
    fn verify(&self, token: &str) -> Result<(Arc<SigningKey>, Map<String, Value>), AuthError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = signed.split_once('.').ok_or(MALFORMED)?;
        let header: Header = decode_part(header)?;
        if header
            .alg
            .as_str()
            .is_some_and(|name| name.starts_with("HS"))
        {
            return Err(AuthError::InvalidToken("HMAC algorithms are not accepted"));
        }
        if header.crit.is_some() {
            return Err(AuthError::InvalidToken(
                "critical header extensions are not supported",
            ));
        }
        let algorithm = Algorithm::deserialize(&header.alg).map_err(|_| MALFORMED)?;
        let key = self.keys.iter().find(|key| key.matches(&header, algorithm));
        let key = key.ok_or(AuthError::UnknownKey)?;
        let signature = BASE64_URL_SAFE_NO_PAD
            .decode(signature)
            .map_err(|_| MALFORMED)?;
        if !key.key.verify(algorithm, signed.as_bytes(), &signature) {
            return Err(AuthError::InvalidToken("the signature does not match"));
        }
        Ok((Arc::clone(key), decode_part(claims)?))
    }
}

/// The parser's own messages can quote parts of the token.
fn decode_part<T: DeserializeOwned>(part: &str) -> Result<T, AuthError> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED)?;
    serde_json::from_slice(&json).map_err(|_| MALFORMED)
}

/// Whether a claim is `expected`, or an array that contains it.
fn has_value(claim: &Value, expected: &str) -> bool {
    match claim {
        Value::Array(values) => values.iter().any(|value| value == expected),
        value => value == expected,
    }
}
