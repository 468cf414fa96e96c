//! TLS for connections to brokers.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_text::keys;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::WantsClientCert;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, RootCertStore};

/// The trusted CAs and the optional client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// A PEM file of trusted CA certificates; `None` uses the system trust store.
    pub ca_file: Option<PathBuf>,
    /// The client certificate for mutual TLS.
    pub certificate: Option<CertificateFiles>,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// A PEM file with the certificate, followed by any intermediate certificates.
    pub chain_file: PathBuf,
    /// A PEM file with the unencrypted private key.
    pub key_file: PathBuf,
}

impl CertificateFiles {
    /// Reads the chain and the key.
    pub(crate) fn load(
        &self,
    ) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let key = read(&self.key_file)
            .map_err(|error| pem_error(&self.key_file, "private key", &error))?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| {
            let file = self.key_file.display();
            io::Error::other(format!(
                "failed to load a private key from {file}: {}",
                keys::NOT_PEM
            ))
        })?;
        let chain = certificates(&self.chain_file)?;
        let leaf = chain.first().map_or(&[][..], |leaf| leaf.as_ref());
        keys::check_version(leaf)
            .map_err(|error| io::Error::other(format!("{}: {error}", self.chain_file.display())))?;
        let completed = keys::with_public_key(key.secret_der(), leaf);
        let completed = completed.and_then(|der| PrivateKeyDer::try_from(der).ok());
        Ok((chain, completed.unwrap_or(key)))
    }
}

/// A loaded TLS configuration. Clones share the same configuration.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ClientConfig>,
    roots: Arc<RootCertStore>,
}

impl Tls {
    /// Loads the certificates and the private key.
    ///
    /// # Errors
    /// Fails if no CA certificate is usable, or if a file is missing or invalid. File errors
    /// include the path.
    pub fn new(settings: &TlsSettings) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        let trusted = match &settings.ca_file {
            Some(file) => certificates(file)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        roots.add_parsable_certificates(trusted);
        if roots.is_empty() {
            return Err(io::Error::other(
                "no trusted CA certificates found; install ca-certificates, or specify the broker's CA file",
            ));
        }
        let roots = Arc::new(roots);
        let config = builder(&roots)?;
        let config = match &settings.certificate {
            None => config.with_no_client_auth(),
            Some(files) => {
                let (chain, key) = files.load()?;
                let config = config.with_client_auth_cert(chain, key);
                config.map_err(|error| {
                    io::Error::other(format!("failed to use the certificate {} with the key {}: {error}; the key must match the certificate, and be ECDSA P-256 or P-384, Ed25519, or RSA", files.chain_file.display(), files.key_file.display()))
                })?
            }
        };
        let config = Arc::new(config);
        Ok(Self { config, roots })
    }

    /// Also trusts the system's CAs. The URL of a payload may name a broker or a public object store.
    pub(super) fn with_system_roots(&self) -> io::Result<Self> {
        let mut roots = RootCertStore::clone(&self.roots);
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let roots = Arc::new(roots);
        let certificate = self.config.client_auth_cert_resolver.clone();
        let config = Arc::new(builder(&roots)?.with_client_cert_resolver(certificate));
        Ok(Self { config, roots })
    }

    /// Performs the TLS handshake and verifies the certificate against the host in `host:port`.
    pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        address: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        TlsConnector::from(self.config.clone())
            .connect(name, stream)
            .await
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

/// Compares by identity: only clones are equal.
impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config)
    }
}

impl Eq for Tls {}

fn builder(roots: &Arc<RootCertStore>) -> io::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    Ok(builder.with_root_certificates(roots.clone()))
}

/// The process-wide crypto provider if one is installed, otherwise ring.
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    // ring is deprecated because it lacks post-quantum key exchange, but the alternative needs a
    // slow C build.
    #[allow(deprecated)]
    let ring = ring::default_provider;
    let installed = CryptoProvider::get_default().cloned();
    installed.unwrap_or_else(|| Arc::new(ring()))
}

fn read(file: &Path) -> Result<Vec<u8>, pem::Error> {
    corelog_text::read_pem(file).map_err(pem::Error::Io)
}

fn certificates(file: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let parsed = read(file).and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect());
    let parsed: Vec<_> = parsed.map_err(|error| pem_error(file, "certificate", &error))?;
    if parsed.is_empty() {
        return Err(pem_error(file, "certificate", &"no certificates found"));
    }
    Ok(parsed)
}

fn pem_error(file: &Path, kind: &str, error: &dyn fmt::Display) -> io::Error {
    let file = file.display();
    io::Error::other(format!(
        "failed to load a {kind} from {file}: {error}; the file must be in PEM format"
    ))
}
