//! An issuer of JSON Web Tokens for tests.

use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

/// The `iss` claim.
pub const ISSUER: &str = "issuer";
/// The `aud` claim.
pub const AUDIENCE: &str = "corelog";

/// An Ed25519 key. The number is both its seed and its key id.
#[derive(Clone, Copy, Debug)]
pub struct IssuerKey(pub u8);

impl IssuerKey {
    fn pair(self) -> Ed25519KeyPair {
        let Ok(pair) = Ed25519KeyPair::from_seed_unchecked(&[self.0; 32]) else {
            unreachable!("every seed of 32 bytes is valid")
        };
        pair
    }

    /// A key set with only this key.
    pub fn key_set(self) -> String {
        let x = BASE64.encode(self.pair().public_key());
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": self.0.to_string(), "x": x }] })
            .to_string()
    }

    /// A valid token.
    pub fn token(self, user: &str, lifetime_s: u64) -> String {
        self.sign("EdDSA", claims(user, lifetime_s).to_string())
    }

    /// Signs any payload. `none` has no signature, and `HS256` uses the public key as its secret.
    pub fn sign(self, algorithm: &str, payload: impl AsRef<[u8]>) -> String {
        let header = json!({ "alg": algorithm, "kid": self.0.to_string() }).to_string();
        let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(payload));
        let signature = match algorithm {
            "none" => String::new(),
            "HS256" => {
                let key = hmac::Key::new(hmac::HMAC_SHA256, self.pair().public_key().as_ref());
                BASE64.encode(hmac::sign(&key, message.as_bytes()))
            }
            _ => BASE64.encode(self.pair().sign(message.as_bytes())),
        };
        format!("{message}.{signature}")
    }
}

/// The claims of a valid token.
pub fn claims(user: &str, lifetime_s: u64) -> Value {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    json!({ "iss": ISSUER, "aud": AUDIENCE, "sub": user, "exp": now_s + lifetime_s })
}
