//! A certificate authority for tests.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::access::Access;
use crate::scratch::Scratch;

/// A self-signed CA. The files of all its certificates are removed on drop.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: Scratch,
    issued: AtomicU32,
}

/// A certificate and its key, in PEM files.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub certificate_file: PathBuf,
    /// The PKCS #8 key.
    pub key_file: PathBuf,
}

impl Authority {
    /// Generates a CA.
    ///
    /// # Errors
    /// Fails if its certificate cannot be written.
    pub fn new() -> io::Result<Self> {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, "corelog test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let authority = Self {
            issuer: CertifiedIssuer::self_signed(params, key).map_err(io::Error::other)?,
            directory: Scratch::new("corelog-ca")?,
            issued: AtomicU32::new(0),
        };
        fs::write(authority.ca_file(), authority.issuer.pem())?;
        Ok(authority)
    }

    /// The PEM file of the CA's certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// Issues a certificate that is valid for clients and for servers on loopback.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn issue(&self, common_name: &str) -> io::Result<Identity> {
        self.issue_with(common_name, |_| {})
    }

    /// Like [`Authority::issue`], with changed parameters.
    ///
    /// # Errors
    /// Fails if the parameters are invalid or the files cannot be written.
    pub fn issue_with(
        &self,
        common_name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> io::Result<Identity> {
        let hosts = ["localhost", "127.0.0.1"].map(String::from);
        let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        change(&mut params);
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = params
            .signed_by(&key, &self.issuer)
            .map_err(io::Error::other)?;
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        let identity = Identity {
            certificate_file: self.directory.path().join(format!("{number}.pem")),
            key_file: self.directory.path().join(format!("{number}.key")),
        };
        fs::write(&identity.certificate_file, certificate.pem())?;
        fs::write(&identity.key_file, key.serialize_pem())?;
        Ok(identity)
    }

    /// Client settings that trust this CA and present `identity`, which may be from another CA.
    ///
    /// # Errors
    /// Fails if the files of `identity` are invalid.
    pub fn access(&self, identity: Option<&Identity>) -> io::Result<Access> {
        let mut roots = RootCertStore::empty();
        roots
            .add(self.issuer.der().clone())
            .map_err(io::Error::other)?;
        #[allow(deprecated, reason = "the broker uses the same provider")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots);
        let config = match identity {
            None => builder.with_no_client_auth(),
            Some(files) => {
                let leaf = CertificateDer::from_pem_file(&files.certificate_file)
                    .map_err(io::Error::other)?;
                let key =
                    PrivateKeyDer::from_pem_file(&files.key_file).map_err(io::Error::other)?;
                builder
                    .with_client_auth_cert(vec![leaf], key)
                    .map_err(io::Error::other)?
            }
        };
        Ok(Access {
            tls: Some(Arc::new(config)),
            login: None,
        })
    }
}
