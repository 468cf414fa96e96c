//! The TLS settings of a broker.

use std::path::PathBuf;
use std::str::FromStr;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// Whether the client listeners use TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Plaintext only.
    #[default]
    Off,
    /// TLS and plaintext on the same ports.
    Optional,
    /// TLS only.
    Required,
}

/// Whether TLS clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// A certificate is verified if presented.
    #[default]
    Optional,
    /// The handshake fails without a valid certificate.
    Required,
}

/// Whether connections between brokers use mutual TLS. Brokers in adjacent modes can communicate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerTlsMode {
    /// Plaintext only.
    #[default]
    Off,
    /// Accepts both, and connects in plaintext.
    Optional,
    /// Accepts both, and connects with TLS.
    Preferred,
    /// TLS only.
    Required,
}

macro_rules! parse_variant_names {
    ($($name:ty),*) => {$(
        impl FromStr for $name {
            type Err = Error;

            fn from_str(text: &str) -> Result<Self, Error> {
                Self::deserialize(StrDeserializer::new(text))
            }
        }
    )*};
}

parse_variant_names!(TlsMode, ClientAuth, PeerTlsMode);

/// The TLS configuration of a broker. All files are in PEM format and are reloaded when they change.
#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    /// Whether the client listeners use TLS.
    pub mode: TlsMode,
    /// The certificate of the client listeners, followed by any intermediate certificates.
    pub certificate_file: Option<PathBuf>,
    /// The private key of that certificate.
    pub key_file: Option<PathBuf>,
    /// The CAs that issue client certificates, or `None` to request no certificate.
    pub client_ca_file: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub client_auth: ClientAuth,
    /// Whether connections between brokers use TLS.
    pub peer_mode: PeerTlsMode,
    /// The certificate presented to other brokers, or `None` for `certificate_file`.
    pub peer_certificate_file: Option<PathBuf>,
    /// The private key of `peer_certificate_file`.
    pub peer_key_file: Option<PathBuf>,
    /// The CAs that issue the certificates of brokers.
    pub peer_ca_file: Option<PathBuf>,
}

impl TlsOptions {
    /// Checks that the settings are consistent, without reading the files.
    ///
    /// # Errors
    /// A message that names the settings.
    pub fn check(&self) -> Result<(), &'static str> {
        let has_tls = self.mode != TlsMode::Off;
        let has_peer_tls = self.peer_mode != PeerTlsMode::Off;
        let has_certificate = self.certificate_file.is_some();
        let has_peer_certificate = self.peer_certificate_file.is_some();
        let violations = [
            (
                has_certificate != self.key_file.is_some(),
                "tls_certificate_file and tls_key_file must be set together",
            ),
            (
                has_peer_certificate != self.peer_key_file.is_some(),
                "peer_tls_certificate_file and peer_tls_key_file must be set together",
            ),
            (
                has_tls && !has_certificate,
                "tls requires tls_certificate_file and tls_key_file",
            ),
            (
                self.client_auth == ClientAuth::Required
                    && (self.mode != TlsMode::Required || self.client_ca_file.is_none()),
                "tls_client_auth = required needs tls = required and tls_client_ca_file",
            ),
            (
                has_peer_tls && self.peer_ca_file.is_none(),
                "peer_tls requires peer_tls_ca_file",
            ),
            (
                has_peer_tls && !has_certificate && !has_peer_certificate,
                "peer_tls requires peer_tls_certificate_file or tls_certificate_file",
            ),
        ];
        let violation = violations.into_iter().find(|(is_violated, _)| *is_violated);
        violation.map_or(Ok(()), |(_, message)| Err(message))
    }
}
