//! Validates the authentication settings.

use std::path::{Path, PathBuf};

use corelog_node::{AuthenticationOptions, OauthOptions};

use super::Settings;
use crate::failure::Failure;

impl Settings {
    /// How the broker authenticates clients.
    ///
    /// # Errors
    /// Fails if a setting lacks another one that it requires.
    pub fn authentication_options(&self) -> Result<AuthenticationOptions, Failure> {
        let password_file = optional_path(&self.initial_operator_password_file);
        if self.reset_operator_password && password_file.is_none() {
            return Err(Failure::usage(
                "reset_operator_password requires initial_operator_password_file",
            ));
        }
        let hosts = self.http_allowed_hosts.split_terminator(',');
        Ok(AuthenticationOptions {
            mode: self.authentication,
            allow_plaintext_credentials: self.allow_plaintext_credentials,
            initial_operator_password_file: password_file,
            reset_operator_password: self.reset_operator_password,
            oauth: self.oauth()?,
            http_allowed_hosts: hosts.map(|host| host.trim().to_owned()).collect(),
        })
    }

    fn oauth(&self) -> Result<Option<OauthOptions>, Failure> {
        let jwks = &self.oauth_jwks;
        match [jwks, &self.oauth_issuer, &self.oauth_audience].map(String::is_empty) {
            [true, true, true] => return Ok(None),
            [false, false, false] => {}
            _ => {
                return Err(Failure::usage(
                    "oauth_jwks, oauth_issuer and oauth_audience must be set together",
                ));
            }
        }
        if jwks.contains("://") && !jwks.starts_with("https://") {
            return Err(Failure::usage(format!(
                "oauth_jwks = {jwks} must be a file path or an https URL"
            )));
        }
        Ok(Some(OauthOptions {
            jwks: jwks.clone(),
            jwks_ca_file: optional_path(&self.oauth_jwks_ca_file),
            jwks_refresh_ms: self.oauth_jwks_refresh_ms,
            issuer: self.oauth_issuer.clone(),
            audience: self.oauth_audience.clone(),
            subject_claim: self.oauth_subject_claim.clone(),
        }))
    }
}

pub(super) fn optional_path(path: &Path) -> Option<PathBuf> {
    (!path.as_os_str().is_empty()).then(|| path.to_owned())
}
