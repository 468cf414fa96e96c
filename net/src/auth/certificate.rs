//! The identity in a client certificate (RFC 5280). The TLS handshake verifies the certificate.

use corelog_engine::time::Wall;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;

use super::AuthError;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The fields of a certificate that determine a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The subject's common name. `None` if there are several, because the CA may have checked only one.
    pub user: Option<String>,
    /// The end of the validity period.
    pub expires: Wall,
}

impl ClientCertificate {
    /// Parses a DER certificate.
    ///
    /// # Errors
    /// [`AuthError::InvalidCertificate`].
    pub fn parse(der: &[u8]) -> Result<Self, AuthError> {
        let certificate = Certificate::from_der(der).map_err(|_| AuthError::InvalidCertificate)?;
        let fields = certificate.tbs_certificate();
        let subject = fields.subject();
        let is_unique = subject
            .iter()
            .filter(|attribute| attribute.oid == COMMON_NAME)
            .count()
            == 1;
        let name = if is_unique {
            subject.common_name().ok().flatten()
        } else {
            None
        };
        let expires_s = fields.validity().not_after.to_unix_duration().as_secs();
        Ok(Self {
            user: name.map(|name| name.value().into_owned()),
            expires: Wall(expires_s.saturating_mul(1000)),
        })
    }
}
