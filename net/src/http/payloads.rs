//! Upload sessions, download URLs and the tokens of signed URLs. See `docs/large-payloads.md`.
//!
//! Invariants:
//!
//! 1. A token is accepted only with the key that signed it, and none of its fields can be changed.
//! 2. A token is a credential, so it appears in no `Debug` output and in no error.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut};
use corelog_api::payloads as api;
use corelog_batch::payload::{ObjectId, PayloadRef, hex, parse_hex};
use corelog_engine::ids::TenantId;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use ring::hmac;

use super::problem::HttpError;
use super::{HttpResponse, Problem};

pub use crate::operations::payloads::{Direction, Grant, payload_too_large};
pub use corelog_api::SIGNED_PATH_PREFIX;
pub use corelog_api::payloads::{DownloadRequest, PayloadLink};

/// The size of an encoded [`Grant`] without its signature.
const GRANT_BYTES: usize = 1 + 4 + 16 + 8 + 32 + 8;

/// Signs and verifies tokens with HMAC-SHA-256.
#[derive(Clone, Debug)]
pub struct UrlSigner {
    key: hmac::Key,
    /// A key whose tokens are also accepted.
    other_key: Option<hmac::Key>,
}

impl UrlSigner {
    /// Creates a signer. Brokers with the same `key` accept each other's tokens.
    pub fn new(key: &[u8]) -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, key),
            other_key: None,
        }
    }

    /// Also accepts the tokens of the signer with `key`.
    #[must_use]
    pub fn accepting(self, key: &[u8]) -> Self {
        Self {
            other_key: Some(Self::new(key).key),
            ..self
        }
    }

    /// Returns the URL of a grant. `origin` is a scheme and an authority, such as `https://host:8080`.
    pub fn url(&self, origin: &str, grant: &Grant) -> String {
        let mut token = vec![grant.direction as u8];
        token.put_u32(grant.tenant.0);
        token.put_slice(&grant.id.0);
        token.put_u64(grant.size);
        token.put_slice(&grant.sha256);
        token.put_u64(grant.expires_at_ms);
        let signature = hmac::sign(&self.key, &token);
        token.put_slice(signature.as_ref());
        format!(
            "{origin}{SIGNED_PATH_PREFIX}{}",
            URL_SAFE_NO_PAD.encode(token)
        )
    }

    /// Returns the grant of a token that permits a transfer in `direction` at `now_ms`.
    ///
    /// # Errors
    /// 403 for an invalid token or an expired download, and `UploadExpired` for an expired upload.
    pub fn verify(&self, token: &str, direction: Direction, now_ms: u64) -> Result<Grant, Problem> {
        let grant = self.decode(token, direction).ok_or_else(invalid_url)?;
        match direction {
            _ if now_ms < grant.expires_at_ms => Ok(grant),
            Direction::Upload => Err(Rejection::UploadExpired.into()),
            Direction::Download => Err(invalid_url().with_detail(format!(
                "the URL expired {} ms ago; request another with POST /v1/topics/{{topic}}/downloads",
                now_ms - grant.expires_at_ms
            ))),
        }
    }

    fn decode(&self, token: &str, direction: Direction) -> Option<Grant> {
        let token = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (mut fields, signature) = token.split_at_checked(GRANT_BYTES)?;
        let mut keys = std::iter::once(&self.key).chain(&self.other_key);
        keys.find(|key| hmac::verify(key, fields, signature).is_ok())?;
        (fields.get_u8() == direction as u8).then(|| {
            let tenant = fields.get_u32();
            let id = fields.get_u128();
            let size = fields.get_u64();
            let mut sha256 = [0; 32];
            fields.copy_to_slice(&mut sha256);
            Grant {
                direction,
                tenant: TenantId(tenant),
                id: ObjectId(id.to_be_bytes()),
                size,
                sha256,
                expires_at_ms: fields.get_u64(),
            }
        })
    }
}

/// Returns the 403 error for a signed URL that permits nothing.
pub fn invalid_url() -> Problem {
    Problem::http(HttpError::InvalidSignedUrl)
}

/// Returns the size and the digest.
///
/// # Errors
/// 400 unless the digest has 64 hex digits.
pub fn validate_upload(body: &api::UploadRequest) -> Result<(u64, [u8; 32]), Problem> {
    let sha256 = parse_hex(&body.sha256)
        .ok_or_else(|| Problem::invalid("sha256 must be 64 hex digits, as printed by sha256sum"))?;
    Ok((body.size, sha256))
}

/// Parses the value of a `corelog.object` header.
///
/// # Errors
/// `InvalidRequest` if it is malformed.
pub fn parse_object(value: &[u8]) -> Result<PayloadRef, DetailedRejection> {
    PayloadRef::from_upload_id(value).ok_or_else(|| {
        DetailedRejection::new(
            Rejection::InvalidRequest,
            "object must be the value of a corelog.object header",
        )
    })
}

/// Describes a payload that can be downloaded from `url`.
pub fn payload_link(reference: &PayloadRef, url: String) -> PayloadLink {
    PayloadLink {
        size: reference.size,
        sha256: hex(&reference.sha256),
        url,
    }
}

/// Builds the head of a response whose body is streamed.
pub fn download_response(media_type: Option<&'static str>) -> HttpResponse {
    HttpResponse {
        status: 200,
        content_type: media_type.or(Some(super::head::OCTET_STREAM)),
        ..HttpResponse::no_content()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn token_binds_key_method_expiry_and_every_field() {
        let signer = UrlSigner::new(b"key");
        let grant = Grant {
            direction: Direction::Upload,
            tenant: TenantId(7),
            id: ObjectId(*b"0123456789abcdef"),
            size: 9,
            sha256: [3; 32],
            expires_at_ms: 1_000,
        };
        let url = signer.url("", &grant);
        let token = url.strip_prefix(SIGNED_PATH_PREFIX).unwrap();
        assert_eq!(signer.verify(token, Direction::Upload, 999), Ok(grant));
        assert_eq!(
            signer.verify(token, Direction::Upload, 1_000),
            Err(Rejection::UploadExpired.into())
        );
        assert_eq!(
            signer.verify(token, Direction::Download, 0),
            Err(invalid_url())
        );
        assert_eq!(
            UrlSigner::new(b"other").verify(token, Direction::Upload, 0),
            Err(invalid_url())
        );
        let bytes = URL_SAFE_NO_PAD.decode(token).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            for forged in [&changed, &bytes[..at]] {
                assert_eq!(
                    signer.verify(&URL_SAFE_NO_PAD.encode(forged), Direction::Upload, 0),
                    Err(invalid_url())
                );
            }
        }
    }
}
