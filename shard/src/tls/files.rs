//! Builds the rustls configurations from PEM files, and reloads them and the cluster secrets when their files change.
//!
//! Invariants:
//! 1. A configuration is replaced only by one whose certificate, key and CAs are valid together.
//! 2. Errors never quote the contents of a file.

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_control::handshake::{Secret, Secrets};
use corelog_control::transport::PeerTls;
use corelog_text::keys;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::time::Validity;

pub use super::watched::FileStatus;
use super::watched::{Files, Watched};
use crate::randomness::random_id;
use crate::settings::secret_file::SecretFile;
use crate::settings::{ClientAuth, ClusterOptions, PeerTlsMode, Settings, TlsMode, optional_path};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The fastest suites on processors with AES instructions.
const PREFERRED_SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];

/// With TLS 1.2, the exporter is unique to a session only under further conditions (RFC 9266, 4.2).
static PEER_VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The current TLS configurations of a broker.
#[derive(Clone, Debug)]
pub struct TlsState {
    /// For the Kafka and HTTP listeners.
    pub client: Loaded<ListenerTls>,
    /// For connections between brokers. Its status includes the file of the secrets.
    pub peer: Loaded<PeerTls>,
    /// The cluster secrets. A standalone broker has a random one.
    pub secrets: Secrets,
}

/// The TLS configuration of the client listeners.
#[derive(Clone, Debug)]
pub struct ListenerTls {
    /// The certificate, and the verification of clients.
    pub server: Arc<ServerConfig>,
    /// Whether plaintext connections are rejected.
    pub is_required: bool,
}

/// A configuration that is reloaded from files.
#[derive(Clone, Debug)]
pub struct Loaded<T> {
    /// `None` if TLS is off.
    pub config: Option<T>,
    /// The state of its files.
    pub status: FileStatus,
}

/// The TLS files and the secret file of a broker. The methods block on file I/O.
pub struct TlsFiles {
    client: Option<Watched<FileSet, ListenerTls>>,
    peer: Option<Watched<FileSet, PeerTls>>,
    secrets: SecretSource,
}

enum SecretSource {
    File(Watched<SecretFile, Secrets>),
    /// The broker is standalone, or has read its secrets from a pipe.
    Fixed(Secrets),
}

impl SecretSource {
    fn load(path: &Path, cluster: Option<&ClusterOptions>) -> Result<Self, String> {
        Ok(match cluster {
            Some(_) if path.is_file() => {
                let build = |file: &SecretFile, in_use: Option<&Secrets>| match in_use {
                    Some(in_use) => file.successor_of(in_use),
                    None => file.secrets(),
                };
                Self::File(Watched::load(SecretFile::read(path), build)?)
            }
            Some(cluster) => Self::Fixed(cluster.secrets.clone()),
            None => Self::Fixed(Secret::new(&[random_id(), random_id()].concat()).into()),
        })
    }
}

impl Files for SecretFile {
    const NAME: &'static str = "cluster secrets";

    fn read_again(&self) -> Self {
        Self::read(&self.path)
    }
}

impl TlsFiles {
    /// Loads the files. `cluster` is `None` for a standalone broker.
    pub fn load(settings: &Settings, cluster: Option<&ClusterOptions>) -> Result<Self, String> {
        let has_certificate = optional_path(&settings.tls_certificate_file).is_some();
        if has_certificate && settings.tls == TlsMode::Off {
            tracing::warn!(
                "client connections are not encrypted: tls_certificate_file is set, but tls = off"
            );
        }
        let has_peer_certificate =
            has_certificate || optional_path(&settings.peer_tls_certificate_file).is_some();
        if cluster.is_some() && has_peer_certificate && settings.peer_tls == PeerTlsMode::Off {
            tracing::warn!("connections between brokers are not encrypted: peer_tls = off");
        }
        Self::read(settings, cluster)
    }

    /// Checks that [`Self::load`] would succeed now.
    pub fn check(settings: &Settings, cluster: Option<&ClusterOptions>) -> Result<(), String> {
        Self::read(settings, cluster).map(drop)
    }

    fn read(settings: &Settings, cluster: Option<&ClusterOptions>) -> Result<Self, String> {
        settings.check_tls().map_err(|error| error.to_string())?;
        let mode = settings.tls;
        let client_auth = settings.tls_client_auth;
        let peer_mode = settings.peer_tls;
        let file =
            |setting, path: &Path| optional_path(path).map(|path| PemFile::read(setting, path));
        let pair = file("tls_certificate_file", &settings.tls_certificate_file)
            .zip(file("tls_key_file", &settings.tls_key_file));
        let peer_pair = file(
            "peer_tls_certificate_file",
            &settings.peer_tls_certificate_file,
        )
        .zip(file("peer_tls_key_file", &settings.peer_tls_key_file))
        .or_else(|| pair.clone());
        let client_pair = if mode == TlsMode::Off { None } else { pair };
        let client = client_pair.map(|(certificate, key)| {
            let ca = file("tls_client_ca_file", &settings.tls_client_ca_file);
            let build = move |files: &FileSet, _: Option<&ListenerTls>| {
                files.listener_config(mode, client_auth)
            };
            Watched::load(
                FileSet {
                    certificate,
                    key,
                    ca,
                },
                build,
            )
        });
        let peer_host = if peer_mode == PeerTlsMode::Off {
            None
        } else {
            cluster.map(|cluster| cluster.advertised_host.clone())
        };
        let peer = peer_pair.zip(peer_host).map(|((certificate, key), host)| {
            let ca = file("peer_tls_ca_file", &settings.peer_tls_ca_file);
            let build =
                move |files: &FileSet, _: Option<&PeerTls>| files.peer_config(peer_mode, &host);
            Watched::load(
                FileSet {
                    certificate,
                    key,
                    ca,
                },
                build,
            )
        });
        Ok(Self {
            client: client.transpose()?,
            peer: peer.transpose()?,
            secrets: SecretSource::load(&settings.cluster_secret_file, cluster)?,
        })
    }

    /// Whether there is no file to reload.
    pub fn is_empty(&self) -> bool {
        self.client.is_none()
            && self.peer.is_none()
            && matches!(self.secrets, SecretSource::Fixed(_))
    }

    /// Reads the files again, and returns whether the state changed.
    pub fn poll(&mut self) -> bool {
        let client = self
            .client
            .as_mut()
            .is_some_and(|files| files.poll("client"));
        let peer = self.peer.as_mut().is_some_and(|files| files.poll("peer"));
        let secrets = match &mut self.secrets {
            SecretSource::File(file) => file.poll("peer"),
            SecretSource::Fixed(_) => false,
        };
        client || peer || secrets
    }

    /// The configurations from the last valid files.
    pub fn state(&self) -> Arc<TlsState> {
        let mut peer = loaded(self.peer.as_ref());
        let secrets = match &self.secrets {
            SecretSource::File(file) => {
                peer.status.reloads += file.status.reloads;
                peer.status.reload_failures += file.status.reload_failures;
                peer.status.is_stale |= file.status.is_stale;
                &file.config
            }
            SecretSource::Fixed(secrets) => secrets,
        };
        Arc::new(TlsState {
            client: loaded(self.client.as_ref()),
            peer,
            secrets: secrets.clone(),
        })
    }
}

fn loaded<T: Clone>(watched: Option<&Watched<FileSet, T>>) -> Loaded<T> {
    Loaded {
        config: watched.map(|watched| watched.config.clone()),
        status: watched
            .map(|watched| watched.status.clone())
            .unwrap_or_default(),
    }
}

/// The files of one configuration.
#[derive(PartialEq, Eq)]
struct FileSet {
    certificate: PemFile,
    key: PemFile,
    ca: Option<PemFile>,
}

impl Files for FileSet {
    const NAME: &'static str = "TLS certificates";

    fn read_again(&self) -> Self {
        let read = |file: &PemFile| PemFile::read(file.setting, &file.path);
        Self {
            certificate: read(&self.certificate),
            key: read(&self.key),
            ca: self.ca.as_ref().map(read),
        }
    }

    fn expiries(&self) -> Vec<(&'static str, u64)> {
        let files = self.ca.iter().chain([&self.certificate]);
        files
            .filter_map(|file| Some((file.setting, file.earliest_expiry()?)))
            .collect()
    }
}

impl FileSet {
    fn identity(&self) -> Result<Arc<CertifiedKey>, String> {
        let chain = self.certificate.certificates()?;
        keys::check_version(&chain[0]).map_err(|error| self.certificate.error(error))?;
        if let Some(Validity {
            not_before,
            not_after,
            ..
        }) = chain.first().and_then(validity)
        {
            let period =
                not_before.to_unix_duration().as_secs()..=not_after.to_unix_duration().as_secs();
            if !period.contains(&UnixTime::now().as_secs()) {
                return Err(self
                    .certificate
                    .error(format!("valid only from {not_before} to {not_after}")));
            }
        }
        let key = PrivateKeyDer::from_pem_slice(self.key.contents()?);
        let key = key.map_err(|_| self.key.error(keys::NOT_PEM))?;
        let completed = keys::with_public_key(key.secret_der(), &chain[0]);
        let completed = completed.and_then(|der| PrivateKeyDer::try_from(der).ok());
        let is_completed = completed.is_some();
        let certificate = self.certificate.path.display();
        let mismatch = || {
            self.key.error(format!(
                "does not match the first certificate in {certificate}"
            ))
        };
        match CertifiedKey::from_der(chain, completed.unwrap_or(key), &provider()) {
            Ok(identity) => Ok(Arc::new(identity)),
            Err(rustls::Error::InconsistentKeys(_)) => Err(mismatch()),
            Err(rustls::Error::InvalidCertificate(error)) => Err(self.certificate.error(error)),
            // The public key from the certificate is not that of the private key.
            Err(_) if is_completed => Err(mismatch()),
            Err(_) => Err(self
                .key
                .error("expected ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits")),
        }
    }

    fn listener_config(
        &self,
        mode: TlsMode,
        client_auth: ClientAuth,
    ) -> Result<ListenerTls, String> {
        let verifier = match &self.ca {
            Some(ca) => ca.client_verifier(client_auth)?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        Ok(ListenerTls {
            server: server_config(self.identity()?, verifier, rustls::DEFAULT_VERSIONS)?,
            is_required: mode == TlsMode::Required,
        })
    }

    fn peer_config(&self, mode: PeerTlsMode, host: &str) -> Result<PeerTls, String> {
        let identity = self.identity()?;
        let ca = self
            .ca
            .as_ref()
            .ok_or("peer_tls requires peer_tls_ca_file")?;
        let clients = ca.client_verifier(ClientAuth::Required)?;
        let servers = WebPkiServerVerifier::builder_with_provider(ca.roots()?, provider()).build();
        let servers = servers.map_err(|error| ca.error(error))?;
        let name = ServerName::try_from(host)
            .map_err(|_| format!("peer_advertised_host = {host} is not a valid TLS server name"))?;
        // Links are long-lived, so an unacceptable certificate would otherwise be noticed only at the next failover.
        if let Some((leaf, intermediates)) = identity.cert.split_first() {
            let as_server =
                servers.verify_server_cert(leaf, intermediates, &name, &[], UnixTime::now());
            let as_client = clients.verify_client_cert(leaf, intermediates, UnixTime::now());
            as_server.and(as_client).map_err(|error| {
                self.certificate.error(format!(
                    "{error}; other brokers need a certificate for {host} that is issued by a CA in \
                     peer_tls_ca_file and allows server and client authentication"
                ))
            })?;
        }
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(PEER_VERSIONS)
            .map_err(|error| error.to_string())?
            .with_webpki_verifier(servers)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity))));
        client.resumption = Resumption::disabled();
        Ok(PeerTls {
            server: server_config(identity, clients, PEER_VERSIONS)?,
            client: (mode != PeerTlsMode::Optional).then(|| Arc::new(client)),
            is_required: mode == PeerTlsMode::Required,
        })
    }
}

fn provider() -> Arc<CryptoProvider> {
    #[allow(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but the alternative needs a slow C build"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| !PREFERRED_SUITES.contains(&suite.suite()));
    Arc::new(provider)
}

fn server_config(
    identity: Arc<CertifiedKey>,
    verifier: Arc<dyn ClientCertVerifier>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<Arc<ServerConfig>, String> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .map_err(|error| error.to_string())?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.ignore_client_order = true;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn validity(certificate: &CertificateDer<'_>) -> Option<Validity> {
    Some(
        *Certificate::from_der(certificate)
            .ok()?
            .tbs_certificate()
            .validity(),
    )
}

/// A file as it was last read. Comparing contents also detects a replaced symbolic link.
#[derive(Clone, PartialEq, Eq)]
struct PemFile {
    setting: &'static str,
    path: PathBuf,
    contents: Result<Vec<u8>, String>,
}

impl PemFile {
    fn read(setting: &'static str, path: &Path) -> Self {
        let contents =
            File::open(path).and_then(|file| corelog_text::read_pem_from(file, FILE_BYTES_MAX));
        Self {
            setting,
            path: path.to_owned(),
            contents: contents.map_err(|error| error.to_string()),
        }
    }

    fn error(&self, reason: impl Display) -> String {
        format!("{} = {}: {reason}", self.setting, self.path.display())
    }

    fn contents(&self) -> Result<&[u8], String> {
        self.contents.as_deref().map_err(|error| self.error(error))
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        match CertificateDer::pem_slice_iter(self.contents()?).collect::<Result<Vec<_>, _>>() {
            Ok(certificates) if !certificates.is_empty() => Ok(certificates),
            _ => Err(self.error("expected certificates in PEM format")),
        }
    }

    fn earliest_expiry(&self) -> Option<u64> {
        let certificates = self.certificates().ok()?;
        let periods = certificates.iter().filter_map(validity);
        periods
            .map(|period| period.not_after.to_unix_duration().as_secs())
            .min()
    }

    fn roots(&self) -> Result<Arc<RootCertStore>, String> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| self.error(error))?;
        }
        Ok(Arc::new(roots))
    }

    fn client_verifier(
        &self,
        client_auth: ClientAuth,
    ) -> Result<Arc<dyn ClientCertVerifier>, String> {
        let builder = WebPkiClientVerifier::builder_with_provider(self.roots()?, provider());
        let builder = match client_auth {
            ClientAuth::Optional => builder.allow_unauthenticated(),
            ClientAuth::Required => builder,
        };
        builder.build().map_err(|error| self.error(error))
    }
}
