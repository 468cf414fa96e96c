//! The identity in a client certificate (RFC 5280). The TLS handshake verifies the certificate.

use corelog_batch::payload::hex;
use corelog_engine::time::Wall;
use x509_cert::Certificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::name::Name;

use super::AuthError;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The attributes that RFC 2253, section 2.3, writes by name.
const KEYWORDS: [(&str, ObjectIdentifier); 9] = [
    ("CN", COMMON_NAME),
    ("C", ObjectIdentifier::new_unwrap("2.5.4.6")),
    ("L", ObjectIdentifier::new_unwrap("2.5.4.7")),
    ("ST", ObjectIdentifier::new_unwrap("2.5.4.8")),
    ("STREET", ObjectIdentifier::new_unwrap("2.5.4.9")),
    ("O", ObjectIdentifier::new_unwrap("2.5.4.10")),
    ("OU", ObjectIdentifier::new_unwrap("2.5.4.11")),
    (
        "UID",
        ObjectIdentifier::new_unwrap("0.9.2342.19200300.100.1.1"),
    ),
    (
        "DC",
        ObjectIdentifier::new_unwrap("0.9.2342.19200300.100.1.25"),
    ),
];

/// The fields of a certificate that determine a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The subject's distinguished name, as in a principal of Kafka.
    pub subject: String,
    /// The subject's common name. `None` if there are several, because the CA may have checked only one.
    common_name: Option<String>,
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
            subject: distinguished_name(subject)?,
            common_name: name.map(|name| name.value().into_owned()),
            expires: Wall(expires_s.saturating_mul(1000)),
        })
    }

    /// The names that the certificate's user may have, in order of preference.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        // A common name must not pass for the distinguished name of another subject.
        let common_name = self.common_name.as_deref();
        let common_name = common_name.filter(|name| !(name.contains(',') && name.contains('=')));
        std::iter::once(self.subject.as_str()).chain(common_name)
    }
}

/// Writes a name as Java does, so that the ACLs of a Kafka cluster match. The `Display` of [`Name`] has more keywords and fewer escapes.
fn distinguished_name(name: &Name) -> Result<String, AuthError> {
    let mut parts = Vec::new();
    for part in name.iter_rdn() {
        let attributes: Result<Vec<_>, _> = part.iter().map(attribute).collect();
        parts.push(attributes?.join("+"));
    }
    parts.reverse();
    Ok(parts.join(","))
}

fn attribute(
    AttributeTypeAndValue { oid, value }: &AttributeTypeAndValue,
) -> Result<String, AuthError> {
    let keyword = KEYWORDS.iter().find(|(_, known)| known == oid);
    let mut text = keyword.map_or_else(|| format!("{oid}="), |(keyword, _)| format!("{keyword}="));
    let is_text = matches!(
        value.tag(),
        Tag::PrintableString | Tag::Utf8String | Tag::Ia5String | Tag::TeletexString
    );
    let (Some(_), true, Ok(value)) = (keyword, is_text, str::from_utf8(value.value())) else {
        let der = value.to_der().map_err(|_| AuthError::InvalidCertificate)?;
        return Ok(format!("{text}#{}", hex(&der)));
    };
    let inner =
        value.len() - value.trim_start_matches(' ').len()..value.trim_end_matches(' ').len();
    for (at, character) in value.char_indices() {
        if r#",=+<>#;"\"#.contains(character) || !inner.contains(&at) {
            text.push('\\');
        }
        text.push(character);
    }
    Ok(text)
}
