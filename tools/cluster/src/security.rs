//! The certificates and the operator's password of a local broker or cluster that requires TLS and
//! authentication.
//!
//! Invariants:
//! 1. The subdirectory `secure` is created atomically, and marks a data directory as secured.
//! 2. A restart keeps the CA and the credentials.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use corelog_tools::Error;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

use crate::directory::ClusterDirectory;
use crate::secret::{random_password, write_private};

const SECURE_DIRECTORY: &str = "secure";

/// The absolute paths of the files that brokers read. Certificates and keys are in PEM format.
#[derive(Clone, Debug)]
pub struct SecurityFiles {
    /// The certificate of the CA.
    pub ca: PathBuf,
    /// The certificate of all brokers.
    pub certificate: PathBuf,
    /// The private key of that certificate.
    pub key: PathBuf,
    /// The password of the initial operator.
    pub password: PathBuf,
}

impl SecurityFiles {
    /// Returns the directory that marks `data_dir`, or the local cluster that contains it, as secured.
    pub fn find_marker(data_dir: &Path) -> Option<PathBuf> {
        let cluster = data_dir
            .parent()
            .filter(|parent| ClusterDirectory::exists(parent));
        let marker = cluster.unwrap_or(data_dir).join(SECURE_DIRECTORY);
        marker.exists().then_some(marker)
    }

    /// Returns the files of `data_dir`, generating them on the first start.
    ///
    /// # Errors
    /// If the files cannot be generated or written.
    pub fn open(data_dir: &Path) -> Result<Self, Error> {
        let io_error =
            |error| Error::io(format!("failed to secure {}", data_dir.display()), &error);
        let root = std::path::absolute(data_dir).map_err(io_error)?;
        let directory = root.join(SECURE_DIRECTORY);
        if !directory.exists() {
            let staging = directory.with_extension("tmp");
            if staging.exists() {
                fs::remove_dir_all(&staging).map_err(io_error)?;
            }
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&staging)
                .map_err(io_error)?;
            Self::in_directory(&staging).generate()?;
            fs::rename(staging, &directory).map_err(io_error)?;
        }
        Ok(Self::in_directory(&directory))
    }

    fn in_directory(directory: &Path) -> Self {
        Self {
            ca: directory.join("ca.pem"),
            certificate: directory.join("broker.pem"),
            key: directory.join("broker.key"),
            password: directory.join("admin.password"),
        }
    }

    fn generate(&self) -> Result<(), Error> {
        let certificates = generate_certificates()
            .map_err(|error| Error::new(format!("failed to generate certificates: {error}")))?;
        write_private(&self.ca, &certificates.ca)?;
        write_private(&self.ca.with_extension("key"), &certificates.ca_key)?;
        write_private(&self.certificate, &certificates.broker)?;
        write_private(&self.key, &certificates.broker_key)?;
        write_private(&self.password, &random_password()?)
    }

    /// The `serve` arguments of a cluster member.
    pub fn serve_arguments(&self) -> Vec<String> {
        let modes = ["authentication", "tls", "peer-tls"].map(|flag| format!("--{flag}=required"));
        let files = [
            ("initial-operator-password-file", &self.password),
            ("tls-certificate-file", &self.certificate),
            ("tls-key-file", &self.key),
            ("tls-client-ca-file", &self.ca),
            ("peer-tls-ca-file", &self.ca),
        ];
        let files = files.map(|(flag, path)| format!("--{flag}={}", path.display()));
        modes.into_iter().chain(files).collect()
    }
}

/// Certificates and their keys, in PEM format.
struct Certificates {
    ca: String,
    ca_key: String,
    broker: String,
    broker_key: String,
}

/// Generates a CA, and a certificate for brokers on loopback.
fn generate_certificates() -> Result<Certificates, rcgen::Error> {
    let mut ca = CertificateParams::default();
    ca.distinguished_name
        .push(DnType::CommonName, "corelog development CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;

    let mut broker = CertificateParams::new(["localhost", "127.0.0.1"].map(String::from))?;
    // librdkafka with older OpenSSL versions compares an IP address only with DNS names.
    broker
        .subject_alt_names
        .push(rcgen::SanType::DnsName("127.0.0.1".try_into()?));
    // The spaces make this an invalid user name, so the certificate cannot log in as a user.
    broker
        .distinguished_name
        .push(DnType::CommonName, "corelog development broker");
    broker.use_authority_key_identifier_extension = true;
    broker.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let key = KeyPair::generate()?;
    Ok(Certificates {
        ca: ca.pem(),
        ca_key: ca.key().serialize_pem(),
        broker: broker.signed_by(&key, &ca)?.pem(),
        broker_key: key.serialize_pem(),
    })
}
