//! The SASL mechanisms, and the messages of those that have a single step.

use corelog_engine::tenant::ScramMechanism;

use super::{AuthError, Credentials};

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// RFC 4616.
    Plain,
    /// RFC 5802 and RFC 7677, without channel binding.
    Scram(ScramMechanism),
    /// RFC 7628.
    OauthBearer,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Self; 4] = [
        Self::Plain,
        Self::Scram(ScramMechanism::Sha256),
        Self::Scram(ScramMechanism::Sha512),
        Self::OauthBearer,
    ];

    /// The name in a SaslHandshake request.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(ScramMechanism::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramMechanism::Sha512) => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }
}

/// The client's only message in PLAIN or OAUTHBEARER.
pub struct InitialResponse<'a> {
    /// The credentials to verify.
    pub credentials: Credentials<'a>,
    /// The authorization identity. If present, it must be the authenticated user.
    pub act_as: Option<String>,
}

impl<'a> InitialResponse<'a> {
    /// Parses `[authzid] NUL user NUL password`.
    ///
    /// # Errors
    /// [`AuthError::Malformed`].
    pub fn plain(message: &'a [u8]) -> Result<Self, AuthError> {
        let mut fields = utf8(message)?.split('\0');
        match std::array::from_fn(|_| fields.next()) {
            [Some(act_as), Some(user), Some(password), None] => Ok(Self {
                credentials: Credentials::Password { user, password },
                act_as: (!act_as.is_empty()).then(|| act_as.to_owned()),
            }),
            _ => Err(AuthError::Malformed(
                "a PLAIN message must have three fields",
            )),
        }
    }

    /// Parses an OAUTHBEARER message. Extensions (KIP-342) are ignored.
    ///
    /// # Errors
    /// [`AuthError::Malformed`].
    pub fn oauth_bearer(message: &'a [u8]) -> Result<Self, AuthError> {
        let (act_as, pairs) = split_gs2_header(utf8(message)?)?;
        let auth = pairs
            .split('\x01')
            .find_map(|pair| pair.strip_prefix("auth="));
        match auth.and_then(|value| value.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(Self {
                credentials: Credentials::Token(token.trim_ascii()),
                act_as,
            }),
            _ => Err(AuthError::Malformed(
                "the OAUTHBEARER message has no bearer token",
            )),
        }
    }
}

pub(crate) fn utf8(message: &[u8]) -> Result<&str, AuthError> {
    str::from_utf8(message).map_err(|_| AuthError::Malformed("the credentials are not valid UTF-8"))
}

/// Returns the authorization identity of a GS2 header (RFC 5801, section 4) and the text after the header.
pub(super) fn split_gs2_header(message: &str) -> Result<(Option<String>, &str), AuthError> {
    let invalid = AuthError::Malformed("the GS2 header is invalid or requires channel binding");
    let mut fields = message.splitn(3, ',');
    match std::array::from_fn(|_| fields.next()) {
        [Some("n" | "y"), Some("" | "a="), Some(rest)] => Ok((None, rest)),
        [Some("n" | "y"), Some(name), Some(rest)] => Ok((
            Some(unescape(name.strip_prefix("a=").ok_or(invalid)?)?),
            rest,
        )),
        _ => Err(invalid),
    }
}

/// Decodes a `saslname`, in which `=2C` stands for a comma and `=3D` for an equals sign.
pub(super) fn unescape(name: &str) -> Result<String, AuthError> {
    let is_escape = |text: &str| text.starts_with("2C") || text.starts_with("3D");
    if name.split('=').skip(1).all(is_escape) {
        Ok(name.replace("=2C", ",").replace("=3D", "="))
    } else {
        Err(AuthError::Malformed(
            "the user name has an invalid escape sequence",
        ))
    }
}
