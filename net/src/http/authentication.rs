//! HTTP credentials (RFC 7617, RFC 6750) and the checks that keep web pages from using the API.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corelog_engine::rejection::Rejection;

use super::Problem;
use super::problem::HttpError;
use crate::auth::sasl::utf8;
use crate::auth::{AuthError, Credentials};

/// Parses an `Authorization` header. Basic credentials are decoded into `buffer`.
///
/// # Errors
/// [`AuthError::Malformed`], [`AuthError::UnsupportedMechanism`].
pub fn parse_authorization<'a>(
    header: &'a [u8],
    buffer: &'a mut Vec<u8>,
) -> Result<Credentials<'a>, AuthError> {
    let malformed = AuthError::Malformed("the Authorization header is malformed");
    let (scheme, value) = utf8(header)?.split_once(' ').ok_or(malformed)?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(Credentials::Token(value.trim_ascii()));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(AuthError::UnsupportedMechanism);
    }
    buffer.clear();
    STANDARD
        .decode_vec(value.trim_ascii(), buffer)
        .map_err(|_| malformed)?;
    let (user, password) = utf8(buffer)?.split_once(':').ok_or(malformed)?;
    Ok(Credentials::Password { user, password })
}

/// Rejects a request that a browser sent for a page of another origin. Browsers add cached passwords and
/// client certificates to such requests, and send a `text/plain` POST without a preflight.
///
/// # Errors
/// Status 403.
pub fn check_origin(
    host: &[u8],
    origin: Option<&[u8]>,
    fetch_site: Option<&[u8]>,
) -> Result<(), Problem> {
    let is_same_origin = match (fetch_site, origin) {
        // Unlike `Origin`, this header stays meaningful behind a proxy that rewrites `Host`.
        (Some(site), _) => site == b"same-origin" || site == b"none",
        (None, Some(origin)) => {
            let authority = origin
                .strip_prefix(b"https://")
                .or(origin.strip_prefix(b"http://"));
            authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
        }
        (None, None) => true,
    };
    if is_same_origin {
        Ok(())
    } else {
        Err(Problem::http(HttpError::CrossOriginRequest))
    }
}

/// Rejects a `Host` header that a web site could have pointed at the broker (DNS rebinding). A site cannot
/// control IP addresses, names without a dot or names under `.localhost`.
///
/// # Errors
/// Status 403.
pub fn check_host(host: &[u8], allowed: &[String]) -> Result<(), Problem> {
    let host = String::from_utf8_lossy(host);
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    let name = name.unwrap_or_default();
    if !name.contains('.')
        || name.parse::<IpAddr>().is_ok()
        || name.ends_with(".localhost")
        || allowed.iter().any(|host| host.eq_ignore_ascii_case(name))
    {
        return Ok(());
    }
    let problem = Problem::http(HttpError::HostNotAllowed);
    Err(problem.with_detail(format!(
        "use an IP address, or add {name} to http_allowed_hosts"
    )))
}

impl From<AuthError> for Problem {
    fn from(error: AuthError) -> Self {
        let problem = match error {
            AuthError::Stale => Self::rejected(Rejection::CredentialsStale),
            AuthError::Unavailable(_) => Self::rejected(Rejection::Overloaded),
            // Status 401 would prompt the client to send its password in plaintext.
            AuthError::TlsRequired => Problem::http(HttpError::TlsRequired),
            _ => Self::rejected(Rejection::AuthenticationFailed),
        };
        problem.with_detail(error.to_string())
    }
}
