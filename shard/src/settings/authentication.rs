//! Validates the authentication settings.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Settings, SettingsError, optional_path};

/// Whether clients must authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthenticationMode {
    /// A client without credentials is an operator. Credentials are verified if presented.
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

impl Settings {
    /// Whether clients must authenticate.
    pub fn requires_authentication(&self) -> bool {
        self.authentication == AuthenticationMode::Required
    }

    /// Whether bearer tokens are enabled.
    pub fn accepts_tokens(&self) -> bool {
        !self.oauth_jwks.is_empty()
    }

    pub(super) fn check_authentication(&self) -> Result<(), SettingsError> {
        if self.reset_operator_password
            && optional_path(&self.initial_operator_password_file).is_none()
        {
            return Err(SettingsError::invalid(
                "reset_operator_password requires initial_operator_password_file",
            ));
        }
        let jwks = &self.oauth_jwks;
        if self.oauth_issuer.is_empty() != jwks.is_empty()
            || self.oauth_audience.is_empty() != jwks.is_empty()
        {
            return Err(SettingsError::invalid(
                "oauth_jwks, oauth_issuer and oauth_audience must be set together",
            ));
        }
        if jwks.contains("://") && !jwks.starts_with("https://") {
            return Err(SettingsError::invalid(format!(
                "oauth_jwks = {jwks} must be a file path or an https URL"
            )));
        }
        Ok(())
    }
}
