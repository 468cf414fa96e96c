//! Client profiles: the addresses, TLS settings and credentials of the client commands.
//!
//! Invariant: no flag takes a secret, and no error message contains one.

mod sources;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use corelog_client::admin::{AdminSettings, Login, load_tls};
use corelog_client::core::{Credentials, Mechanism};
use corelog_client::transport::{CertificateFiles, ClientSettings, Tls, TlsSettings};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::named_profiles;
use crate::secret::{PrivateFile, Secret};

/// The brokers of a profile that has no addresses.
pub(crate) const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// The keys of a profile file, and the flags that override them.
#[derive(Args, Clone, Debug, Default, Serialize, Deserialize)]
#[command(next_help_heading = "Connection")]
#[serde(deny_unknown_fields)]
pub struct Profile {
    /// A named profile, or a TOML file with addresses, TLS settings and credentials. Defaults to CORELOG_PROFILE, or to
    /// the one chosen with `corelog profile use`. Those do not apply to the --bootstrap or --http of another cluster.
    #[arg(id = "profile", long = "profile", value_name = "NAME|FILE")]
    #[serde(skip)]
    pub path: Option<PathBuf>,
    /// Bootstrap brokers, separated by commas.
    #[arg(skip)]
    pub bootstrap: Option<String>,
    /// HTTP addresses of brokers, separated by commas.
    #[arg(skip)]
    pub http: Option<String>,
    /// Connect with TLS. A CA file or a client certificate implies it. Defaults to CORELOG_CLIENT_TLS.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tls: Option<bool>,
    /// PEM file of the CAs to trust. Defaults to CORELOG_CA_FILE, or to those of the system.
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// PEM file of the client certificate. Defaults to CORELOG_CERTIFICATE_FILE.
    #[arg(long, value_name = "FILE")]
    pub certificate_file: Option<PathBuf>,
    /// PEM file of the client certificate's key. Defaults to CORELOG_KEY_FILE.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Log in as this user, with the password in CORELOG_PASSWORD or --auth-password-file. Defaults to CORELOG_USER.
    #[arg(id = "auth_user", long = "auth-user", value_name = "USER")]
    pub user: Option<String>,
    /// The password of the user.
    #[arg(skip)]
    pub password: Option<Secret>,
    /// Log in with the password in this file. Defaults to CORELOG_PASSWORD_FILE.
    #[arg(long = "auth-password-file", value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// SASL mechanism for a password: SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN. Defaults to CORELOG_MECHANISM, or to the first.
    #[arg(long = "auth-mechanism")]
    pub mechanism: Option<String>,
    /// An OAuth token.
    #[arg(skip)]
    pub token: Option<Secret>,
    /// Log in with the OAuth token in this file. Defaults to CORELOG_TOKEN_FILE. CORELOG_TOKEN takes the token itself.
    #[arg(long = "auth-token-file", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

impl Profile {
    /// Reads the password file, and checks that the credentials are complete.
    pub fn load_secrets(mut self) -> Result<Self, Failure> {
        // The file may be a pipe, which can be read only once.
        if let Some(path) = self.password_file.take() {
            self.password = Some(Secret::from_file(&path)?);
        }
        self.check().map_err(Failure::usage)?;
        self.sasl_mechanism()?;
        Ok(self)
    }

    /// Reads a named profile or a file. Relative paths in it are relative to its directory.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        Self::read_with(path, |cause| {
            format!("{cause}; check --profile, CORELOG_PROFILE and `corelog profile list`")
        })
    }

    /// Like [`Self::read`]. If the file is unreadable, `explain` adds where its name came from.
    pub fn read_with(path: &Path, explain: impl FnOnce(&str) -> String) -> Result<Self, Failure> {
        let selection = path;
        let path = &named_profiles::locate(selection);
        let name = path.display();
        let text = corelog_text::read_file(path).map_err(|error| {
            Failure::usage(explain(&format!("failed to read profile {name}: {error}")))
        })?;
        let mut profile: Self = toml::from_str(&text).map_err(|error| {
            // The full error quotes the line, which may hold a password.
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            Failure::usage(format!(
                "invalid TOML profile {name}, line {line}: {}",
                error.message()
            ))
        })?;
        profile.check_source(format_args!("profile {name}"))?;
        for file in profile.files() {
            *file = path.with_file_name(&file);
        }
        profile.path = Some(selection.to_owned());
        Ok(profile)
    }

    /// The paths of the files that the profile refers to.
    fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let files = [
            &mut self.ca_file,
            &mut self.certificate_file,
            &mut self.key_file,
            &mut self.password_file,
            &mut self.token_file,
        ];
        files.into_iter().flatten()
    }

    /// The addresses of the cluster, after the name of the profile if they come from one.
    pub fn describe(&self) -> String {
        let addresses = self.http.as_deref().or(self.bootstrap.as_deref());
        let addresses = addresses.unwrap_or(DEFAULT_BOOTSTRAP);
        match &self.path {
            Some(path) => format!("{} ({addresses})", path.display()),
            None => addresses.to_owned(),
        }
    }

    /// Refuses the values of one source of which only one could apply.
    fn check_source(&self, source: impl std::fmt::Display) -> Result<(), Failure> {
        let has_tls_files = self.ca_file.is_some() || self.certificate_file.is_some();
        let conflicts = [
            (
                self.password.is_some() && self.password_file.is_some(),
                "a password and a password file",
            ),
            (
                self.token.is_some() && self.token_file.is_some(),
                "a token and a token file",
            ),
            (
                self.tls == Some(false) && has_tls_files,
                "tls=false and a CA or certificate file",
            ),
        ];
        match conflicts.into_iter().find(|(is_conflict, _)| *is_conflict) {
            Some((_, both)) => Err(Failure::usage(format!(
                "{source} has both {both}; remove one of them"
            ))),
            None => Ok(()),
        }
    }

    fn check(&self) -> Result<(), String> {
        match (&self.user, &self.password) {
            (Some(user), _) if self.has_token() => Err(format!(
                "both user {user} and a token are configured; use only one"
            )),
            (Some(user), None) => Err(format!(
                "no password for user {user}; pass --auth-password-file, or set CORELOG_PASSWORD in an environment that names no other cluster or user"
            )),
            (None, Some(_)) => {
                Err("a password is configured without a user; pass --auth-user".into())
            }
            (None, None) if self.mechanism.is_some() => {
                Err("a SASL mechanism is configured without a user; pass --auth-user, or remove the mechanism".into())
            }
            _ if self.certificate_file.is_some() != self.key_file.is_some() => {
                Err("a client certificate needs both --certificate-file and --key-file".into())
            }
            _ => Ok(()),
        }
    }

    /// A profile for the same cluster with other credentials.
    pub fn for_user(&self, user: &str, password: &Secret) -> Self {
        Self {
            bootstrap: self.bootstrap.clone(),
            http: self.http.clone(),
            tls: self.tls.or(self.uses_tls().then_some(true)),
            ca_file: self
                .ca_file
                .clone()
                .map(|path| std::path::absolute(&path).unwrap_or(path)),
            user: Some(user.to_owned()),
            password: Some(password.clone()),
            ..Self::default()
        }
    }

    /// Prepares to write this profile to `path`.
    pub fn stage(&self, path: &Path) -> Result<PrivateFile, Failure> {
        let text = toml::to_string(self)
            .map_err(|error| Failure::new(format!("failed to serialize the profile: {error}")))?;
        PrivateFile::stage(path, &text)
    }

    /// Saves this profile under a name that is not in use, and returns its file.
    pub fn save_as(mut self, name: &str) -> Result<PathBuf, Failure> {
        for path in self.files() {
            *path =
                std::path::absolute(&*path).map_err(|error| Failure::io(path.display(), &error))?;
        }
        let file = named_profiles::new_file(name)?;
        self.stage(&file)?.commit()?;
        Ok(file)
    }

    /// Whether connections use TLS.
    pub fn uses_tls(&self) -> bool {
        self.tls
            .unwrap_or(self.ca_file.is_some() || self.certificate_file.is_some())
    }

    /// Whether a password or a token is configured.
    pub fn has_login(&self) -> bool {
        self.user.is_some() || self.has_token()
    }

    fn has_token(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Rejects a login to another machine without TLS, unless TLS is disabled explicitly.
    pub fn check_destination(&self, address: &str) -> Result<(), Failure> {
        let is_local = address
            .strip_prefix("localhost:")
            .is_some_and(|port| port.parse::<u16>().is_ok())
            || address
                .parse()
                .is_ok_and(|address: std::net::SocketAddr| address.ip().is_loopback());
        if is_local || !self.has_login() || self.uses_tls() || self.tls == Some(false) {
            return Ok(());
        }
        Err(unencrypted_credentials(address))
    }

    /// The default settings of a Kafka client, with TLS and credentials.
    pub fn client_settings(&self) -> Result<ClientSettings, Failure> {
        let credentials = match (&self.user, &self.password, self.token_file.clone()) {
            (Some(user), Some(Secret(password)), _) => {
                Some(Credentials::new(self.sasl_mechanism()?, user, password))
            }
            (.., Some(path)) => Some(Credentials::token_provider(move || {
                std::future::ready(read_token(&path))
            })),
            _ => self
                .token
                .as_ref()
                .map(|Secret(token)| Credentials::token(token)),
        };
        let tls = self.tls_settings().as_ref().map(Tls::new).transpose();
        Ok(ClientSettings {
            tls: tls.map_err(|error| Failure::usage(error.to_string()))?,
            credentials,
            allow_plaintext_credentials: self.tls == Some(false),
            ..ClientSettings::default()
        })
    }

    fn sasl_mechanism(&self) -> Result<Mechanism, Failure> {
        let known = [
            Mechanism::ScramSha256,
            Mechanism::ScramSha512,
            Mechanism::Plain,
        ];
        let name = self.mechanism.as_deref().unwrap_or(known[0].name());
        let found = known
            .into_iter()
            .find(|mechanism| mechanism.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| {
            Failure::usage(format!(
                "unknown mechanism {name}; expected one of {}",
                known.map(Mechanism::name).join(", ")
            ))
        })
    }

    fn tls_settings(&self) -> Option<TlsSettings> {
        let files = self.certificate_file.clone().zip(self.key_file.clone());
        self.uses_tls().then(|| TlsSettings {
            ca_file: self.ca_file.clone(),
            certificate: files.map(|(chain_file, key_file)| CertificateFiles {
                chain_file,
                key_file,
            }),
        })
    }

    /// The default settings of an admin client, with TLS and credentials.
    pub fn admin_settings(&self) -> Result<AdminSettings, Failure> {
        let login = match (self.user.clone(), self.password.clone()) {
            (Some(user), Some(Secret(password))) => Login::Password { user, password },
            _ => match (self.token_file.clone(), self.token.clone()) {
                (Some(path), _) => Login::Token(Arc::new(move || read_token(&path))),
                (None, Some(Secret(token))) => Login::Token(Arc::new(move || Ok(token.clone()))),
                (None, None) => Login::Anonymous,
            },
        };
        let tls = self.tls_settings().as_ref().map(load_tls).transpose();
        Ok(AdminSettings {
            tls: tls.map_err(|error| Failure::usage(error.to_string()))?,
            login,
            allow_plaintext_credentials: self.tls == Some(false),
            ..AdminSettings::default()
        })
    }
}

fn read_token(path: &Path) -> std::io::Result<String> {
    match Secret::from_file(path) {
        Ok(Secret(token)) => Ok(token),
        Err(failure) => Err(std::io::Error::other(failure.message)),
    }
}

/// The error for a login to another machine without TLS.
pub fn unencrypted_credentials(address: &str) -> Failure {
    Failure::usage(format!(
        "credentials would be sent to {address} unencrypted; pass --tls or --ca-file, or --tls=false to allow it"
    ))
}

/// The remedy for a connection error, if TLS caused it.
pub fn tls_remedy(error: &std::io::Error) -> Option<&'static str> {
    use rustls::CertificateError::{BadSignature, Other, UnknownIssuer};
    use rustls::Error::{AlertReceived, InvalidCertificate};

    Some(match error.get_ref()?.downcast_ref()? {
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "the broker's certificate is not signed by a trusted CA; pass its CA with --ca-file"
        }
        InvalidCertificate(Other(_)) => {
            "check that the broker's certificate is X.509 version 3 and is not a CA certificate"
        }
        InvalidCertificate(_) => {
            "check the host names and the validity period of the broker's certificate"
        }
        AlertReceived(_) => {
            "check the client certificate (--certificate-file), or pass --tls=false if the port does not use TLS"
        }
        _ => "pass --tls=false if the port does not use TLS",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_as_url_user_is_not_a_local_destination() {
        let profile = Profile::default().for_user("alice", &Secret("secret".into()));
        assert!(profile.check_destination("localhost:80").is_ok());
        assert!(
            profile
                .check_destination("localhost:80@site.example:80")
                .is_err()
        );
    }
}
