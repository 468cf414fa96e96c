//! The authentication settings of a broker.

use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::mesh::CoreSenders;
use crate::settings::AuthenticationSettings;
use crate::support::token_keys::{self, LastLoad, OauthOptions};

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

impl AuthenticationOptions {
    /// Derives the settings of the cores and starts loading the key set, if there is one.
    pub(crate) fn start(
        &self,
        advertised_host: &str,
        cores: &CoreSenders,
    ) -> Result<(AuthenticationSettings, Option<LastLoad>), String> {
        let loader = self.oauth.as_ref().map(|oauth| {
            token_keys::start(oauth, cores.clone())
                .map_err(|error| format!("failed to load oauth_jwks = {}: {error}", oauth.jwks))
        });
        let (reload_keys, last_load) = loader.transpose()?.unzip();
        let mut allowed_hosts = self.http_allowed_hosts.clone();
        allowed_hosts.push(advertised_host.to_owned());
        let settings = AuthenticationSettings {
            allow_plaintext_credentials: self.allow_plaintext_credentials,
            reload_keys,
            allowed_hosts,
            restricts_remote_hosts: !self.http_allowed_hosts.is_empty(),
        };
        Ok((settings, last_load))
    }
}
