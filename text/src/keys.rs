//! Private keys and certificates that other TLS libraries accept, and rustls does not.

use pkcs8::PrivateKeyInfoRef;
use sec1::EcPrivateKey;
use x509_cert::der::asn1::OctetStringRef;
use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, Version};

/// The sizes of the private keys of P-256 and P-384.
const SCALAR_BYTES: [usize; 2] = [32, 48];

/// The error for a key file without a usable section.
pub const NOT_PEM: &str = "expected an unencrypted private key in PEM format; decrypt a key with `openssl pkey -in FILE`, or convert \
     a PKCS#12 keystore with `openssl pkcs12 -in FILE -nocerts -noenc`";

/// The error for a certificate of version 1 or 2.
pub const OLD_VERSION: &str = "the certificate is older than X.509 version 3; convert it with `openssl x509 -x509toreq -in FILE -key KEY | \
     openssl x509 -req -CA ca.pem -CAkey ca.key -days 365 -extfile <(echo subjectAltName=DNS:HOST)`";

/// Adds the public key of `certificate` to an ECDSA key that lacks its own, as those of Java's keytool do (RFC 5915, section 3).
/// Returns `None` for every other key. All values are DER, and the result keeps the format of `key`: PKCS#8 or SEC 1.
///
/// ring requires the public key, and refuses the result if the two halves do not belong together.
pub fn with_public_key(key: &[u8], certificate: &[u8]) -> Option<Vec<u8>> {
    let wrapper = PrivateKeyInfoRef::from_der(key).ok();
    let inner = wrapper
        .as_ref()
        .map_or(key, |info| info.private_key.as_bytes());
    let inner = EcPrivateKey::from_der(inner).ok()?;
    if inner.public_key.is_some() || !SCALAR_BYTES.contains(&inner.private_key.len()) {
        return None;
    }
    let certificate = Certificate::from_der(certificate).ok()?;
    let public = certificate.tbs_certificate().subject_public_key_info();
    let public_key = Some(public.subject_public_key.as_bytes()?);
    let completed = EcPrivateKey {
        public_key,
        ..inner
    }
    .to_der()
    .ok()?;
    match wrapper {
        Some(info) => PrivateKeyInfoRef::new(info.algorithm, OctetStringRef::new(&completed).ok()?)
            .to_der()
            .ok(),
        None => Some(completed),
    }
}

/// Checks that a DER certificate has version 3. One that cannot be parsed is left to rustls.
///
/// # Errors
/// [`OLD_VERSION`].
pub fn check_version(certificate: &[u8]) -> Result<(), &'static str> {
    let version =
        Certificate::from_der(certificate).map(|parsed| parsed.tbs_certificate().version());
    if version.is_ok_and(|version| version != Version::V3) {
        return Err(OLD_VERSION);
    }
    Ok(())
}
