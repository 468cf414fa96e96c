//! The TLS settings of a broker.

use std::path::Path;
use std::str::FromStr;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use super::{Settings, SettingsError, optional_path};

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

impl Settings {
    /// Checks that the TLS settings are consistent, without reading the files.
    pub(crate) fn check_tls(&self) -> Result<(), SettingsError> {
        let is_set = |path: &Path| optional_path(path).is_some();
        let has_tls = self.tls != TlsMode::Off;
        let has_peer_tls = self.peer_tls != PeerTlsMode::Off;
        let has_certificate = is_set(&self.tls_certificate_file);
        let has_peer_certificate = is_set(&self.peer_tls_certificate_file);
        let violations = [
            (
                has_certificate != is_set(&self.tls_key_file),
                "tls_certificate_file and tls_key_file must be set together",
            ),
            (
                has_peer_certificate != is_set(&self.peer_tls_key_file),
                "peer_tls_certificate_file and peer_tls_key_file must be set together",
            ),
            (
                has_tls && !has_certificate,
                "tls requires tls_certificate_file and tls_key_file",
            ),
            (
                self.tls_client_auth == ClientAuth::Required
                    && (self.tls != TlsMode::Required || !is_set(&self.tls_client_ca_file)),
                "tls_client_auth = required needs tls = required and tls_client_ca_file",
            ),
            (
                has_peer_tls && !is_set(&self.peer_tls_ca_file),
                "peer_tls requires peer_tls_ca_file",
            ),
            (
                has_peer_tls && !has_certificate && !has_peer_certificate,
                "peer_tls requires peer_tls_certificate_file or tls_certificate_file",
            ),
        ];
        let violation = violations.into_iter().find(|(is_violated, _)| *is_violated);
        violation.map_or(Ok(()), |(_, message)| Err(SettingsError::invalid(message)))
    }
}
