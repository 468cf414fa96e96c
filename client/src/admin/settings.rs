//! The TLS settings, credentials and timeouts of the admin client.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_api::problem::Problem;
use ureq::http::HeaderValue;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};

use super::AdminError;
use crate::transport::{Tls, TlsSettings, crypto_provider};

/// The settings of an [`AdminClient`](super::AdminClient). The default is plaintext and anonymous.
#[derive(Clone, Debug)]
pub struct AdminSettings {
    /// The result of [`load_tls`], or `None` for plaintext.
    pub tls: Option<TlsConfig>,
    /// The credentials.
    pub login: Login,
    /// Whether credentials may be sent without TLS to an address other than loopback. The default is false.
    pub allow_plaintext_credentials: bool,
    /// The timeout of one attempt. The default, 60 s, exceeds the time that a broker waits for the rest of the cluster.
    pub request_timeout: Duration,
    /// How long a request is retried while the cluster is unavailable. The default is 15 s.
    pub retry_timeout: Duration,
    /// Maximum total wait for a request that exceeds a quota. The default is 30 s.
    pub throttle_timeout: Duration,
}

impl Default for AdminSettings {
    fn default() -> Self {
        Self {
            tls: None,
            login: Login::Anonymous,
            allow_plaintext_credentials: false,
            request_timeout: Duration::from_secs(60),
            retry_timeout: Duration::from_secs(15),
            throttle_timeout: Duration::from_secs(30),
        }
    }
}

/// Returns the current OAuth token. It is called for each request.
pub type TokenSource = Arc<dyn Fn() -> io::Result<String> + Send + Sync>;

/// The credentials in the `Authorization` header.
#[derive(Clone)]
pub enum Login {
    /// No header. A client certificate can still identify the user.
    Anonymous,
    /// Basic authentication (RFC 7617).
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: String,
    },
    /// A bearer token (RFC 6750).
    Token(TokenSource),
}

impl Login {
    /// The current value of the header, marked as sensitive.
    ///
    /// # Errors
    /// [`AdminError::NoToken`].
    pub fn authorization(&self) -> Result<Option<HeaderValue>, AdminError> {
        let text = match self {
            Self::Anonymous => return Ok(None),
            Self::Password { user, password } => {
                format!(
                    "Basic {}",
                    BASE64_STANDARD.encode(format!("{user}:{password}"))
                )
            }
            Self::Token(source) => {
                format!("Bearer {}", source().map_err(AdminError::NoToken)?.trim())
            }
        };
        let mut value = HeaderValue::try_from(text).map_err(|_| {
            AdminError::NoToken(io::Error::other(
                "the token contains a line break or a control character",
            ))
        })?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    /// The error for status 401.
    pub(super) fn rejected(&self, problem: Box<Problem>) -> AdminError {
        match self {
            Self::Anonymous => AdminError::LoginRequired(problem),
            Self::Password { user, .. } => AdminError::PasswordRejected {
                user: user.clone(),
                problem,
            },
            Self::Token(_) => AdminError::TokenRejected(problem),
        }
    }
}

/// Omits the password and the token to keep them out of logs.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("anonymous"),
            Self::Password { user, .. } => write!(f, "password of {user}"),
            Self::Token(_) => f.write_str("token"),
        }
    }
}

/// Loads the trusted CAs and the client certificate for [`AdminSettings::tls`].
///
/// # Errors
/// Those of [`Tls::new`].
pub fn load_tls(settings: &TlsSettings) -> io::Result<TlsConfig> {
    // Validates the files. ureq panics on a key that does not match its certificate.
    Tls::new(settings)?;
    let roots = match &settings.ca_file {
        Some(path) => read_certificates(path)?,
        None => {
            let system = rustls_native_certs::load_native_certs().certs;
            Vec::from_iter(
                system
                    .iter()
                    .map(|der| Certificate::from_der(der).to_owned()),
            )
        }
    };
    let mut config = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(crypto_provider())
        .root_certs(RootCerts::new_with_certs(&roots));
    if let Some(files) = &settings.certificate {
        let key = PrivateKey::from_pem(&read(&files.key_file)?).map_err(|_| {
            io::Error::other(format!(
                "{} contains no private key",
                files.key_file.display()
            ))
        })?;
        // ureq does not export the type of the key's format, so that has to come from its own parser.
        let key = PrivateKey::from_der(key.kind(), files.load()?.1.secret_der()).to_owned();
        let chain = read_certificates(&files.chain_file)?;
        config = config.client_cert(Some(ClientCert::new_with_certs(&chain, key)));
    }
    Ok(config.build())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    corelog_text::read_pem(path)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

fn read_certificates(path: &Path) -> io::Result<Vec<Certificate<'static>>> {
    let pem = read(path)?;
    let certificates = parse_pem(&pem)
        .map_while(Result::ok)
        .filter_map(|item| match item {
            PemItem::Certificate(certificate) => Some(certificate),
            _ => None,
        });
    Ok(certificates.collect())
}
