//! The authentication settings of a broker.

use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::mesh::CoreSenders;
use crate::support::token_keys::{self, KeyReloader, OauthOptions};

/// Whether clients must authenticate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthenticationMode {
    /// A client without credentials is an operator. Credentials are verified if presented.
    #[default]
    Optional,
    /// A client without credentials can only use the health checks.
    Required,
}

impl FromStr for AuthenticationMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "optional" => Ok(Self::Optional),
            "required" => Ok(Self::Required),
            _ => Err("expected optional or required"),
        }
    }
}

/// How a broker authenticates clients.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationOptions {
    /// Whether clients must authenticate.
    pub mode: AuthenticationMode,
    /// Whether other machines may authenticate without TLS.
    pub allow_plaintext_credentials: bool,
    /// The file with the password of the first operator.
    pub initial_operator_password_file: Option<PathBuf>,
    /// Whether that password is applied even if the cluster has an operator.
    pub reset_operator_password: bool,
    /// Token validation, or `None` to reject all tokens.
    pub oauth: Option<OauthOptions>,
    /// Additional host names that anonymous HTTP clients may use on loopback.
    pub http_allowed_hosts: Vec<String>,
}

/// The part of the options that the cores use.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationSettings {
    pub(crate) allow_plaintext_credentials: bool,
    /// Requests a reload of the key set. `None` if tokens are disabled.
    pub(crate) reload_keys: Option<KeyReloader>,
    /// Host names that anonymous HTTP clients may use.
    pub(crate) allowed_hosts: Vec<String>,
    /// Whether `allowed_hosts` also applies to clients on other machines.
    pub(crate) restricts_remote_hosts: bool,
}

impl AuthenticationSettings {
    /// Derives the settings and starts loading the key set, if there is one.
    pub(crate) fn start(
        options: &AuthenticationOptions,
        advertised_host: &str,
        cores: &CoreSenders,
    ) -> Result<Self, String> {
        let reload_keys = options.oauth.as_ref().map(|oauth| {
            token_keys::start(oauth, cores.clone())
                .map_err(|error| format!("failed to load oauth_jwks = {}: {error}", oauth.jwks))
        });
        let mut allowed_hosts = options.http_allowed_hosts.clone();
        allowed_hosts.push(advertised_host.to_owned());
        Ok(Self {
            allow_plaintext_credentials: options.allow_plaintext_credentials,
            reload_keys: reload_keys.transpose()?,
            allowed_hosts,
            restricts_remote_hosts: !options.http_allowed_hosts.is_empty(),
        })
    }

    /// Whether bearer tokens are enabled.
    pub(crate) fn accepts_tokens(&self) -> bool {
        self.reload_keys.is_some()
    }
}
