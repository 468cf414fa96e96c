//! The public keys of a JSON Web Key Set, and the signatures that they verify (RFC 7518, RFC 8037).
//!
//! Invariant: only asymmetric algorithms verify, so a public key can never serve as an HMAC secret.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use p521::ecdsa::signature::Verifier;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::Value;

/// The first byte of an uncompressed point (SEC 1, section 2.3.3).
const UNCOMPRESSED: u8 = 4;

/// The values of `alg` that are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Es512,
    #[serde(rename = "EdDSA", alias = "Ed25519")]
    Ed25519,
}

impl Algorithm {
    fn rsa_parameters(self) -> Option<&'static RsaParameters> {
        Some(match self {
            Self::Rs256 => &signature::RSA_PKCS1_2048_8192_SHA256,
            Self::Rs384 => &signature::RSA_PKCS1_2048_8192_SHA384,
            Self::Rs512 => &signature::RSA_PKCS1_2048_8192_SHA512,
            Self::Ps256 => &signature::RSA_PSS_2048_8192_SHA256,
            Self::Ps384 => &signature::RSA_PSS_2048_8192_SHA384,
            Self::Ps512 => &signature::RSA_PSS_2048_8192_SHA512,
            Self::Es256 | Self::Es384 | Self::Es512 | Self::Ed25519 => return None,
        })
    }
}

/// The numbers of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PublicKey {
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// A point on the curve of this algorithm.
    Point(Algorithm, Vec<u8>),
}

impl PublicKey {
    /// `None` if the key is malformed or of an unknown type.
    pub fn from_jwk(jwk: &Value) -> Option<Self> {
        let number = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(jwk.get(name)?.as_str()?).ok();
        let point = |algorithm| {
            let point = [vec![UNCOMPRESSED], number("x")?, number("y")?].concat();
            Some(Self::Point(algorithm, point))
        };
        match (
            jwk.get("kty")?.as_str()?,
            jwk.get("crv").and_then(Value::as_str),
        ) {
            ("RSA", _) => Some(Self::Rsa {
                n: number("n")?,
                e: number("e")?,
            }),
            ("EC", Some("P-256")) => point(Algorithm::Es256),
            ("EC", Some("P-384")) => point(Algorithm::Es384),
            ("EC", Some("P-521")) => point(Algorithm::Es512),
            ("OKP", Some("Ed25519")) => Some(Self::Point(Algorithm::Ed25519, number("x")?)),
            _ => None,
        }
    }

    pub fn supports(&self, algorithm: Algorithm) -> bool {
        match self {
            Self::Rsa { .. } => algorithm.rsa_parameters().is_some(),
            Self::Point(own, _) => *own == algorithm,
        }
    }

    /// Whether `claimed` is a signature of `message` by this key.
    pub fn verify(&self, algorithm: Algorithm, message: &[u8], claimed: &[u8]) -> bool {
        let with_ring = |verifier: &'static dyn VerificationAlgorithm, point: &[u8]| {
            let key = UnparsedPublicKey::new(verifier, point);
            key.verify(message, claimed).is_ok()
        };
        match self {
            _ if !self.supports(algorithm) => false,
            Self::Rsa { n, e } => algorithm.rsa_parameters().is_some_and(|parameters| {
                // Some issuers prefix the modulus with a zero byte (RFC 7518, section 6.3.1.1).
                let n = n.strip_prefix(&[0]).unwrap_or(n);
                let key = RsaPublicKeyComponents { n, e: e.as_slice() };
                key.verify(parameters, message, claimed).is_ok()
            }),
            Self::Point(Algorithm::Es256, point) => {
                with_ring(&signature::ECDSA_P256_SHA256_FIXED, point)
            }
            Self::Point(Algorithm::Es384, point) => {
                with_ring(&signature::ECDSA_P384_SHA384_FIXED, point)
            }
            Self::Point(Algorithm::Ed25519, point) => with_ring(&signature::ED25519, point),
            // ring lacks this curve.
            Self::Point(Algorithm::Es512, point) => {
                p521::ecdsa::VerifyingKey::from_sec1_bytes(point)
                    .and_then(|key| {
                        key.verify(message, &p521::ecdsa::Signature::from_slice(claimed)?)
                    })
                    .is_ok()
            }
            Self::Point(..) => false,
        }
    }
}
