//! The connection flags of the client commands, and the remedies for a failed connection.

use std::cell::OnceCell;
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, ClientSettings};

use crate::addresses::{KAFKA_PORT, parse_addresses};
use crate::failure::Failure;
use crate::profile::{DEFAULT_BOOTSTRAP, Profile, tls_remedy};

/// The descriptions of the clusters that this process has addressed.
static CLUSTERS: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub(crate) fn record_cluster(profile: &Profile) {
    let description = profile.describe();
    let mut clusters = CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
    if !clusters.contains(&description) {
        clusters.push(description);
    }
}

/// Names the clusters that this process has addressed, as in `cluster staging (broker-1:9092)`.
pub fn addressed_clusters() -> Option<String> {
    let clusters = CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
    match clusters.as_slice() {
        [] => None,
        [cluster] => Some(format!("cluster {cluster}")),
        several => Some(format!("clusters {}", several.join(" and "))),
    }
}

/// The Kafka addresses used to discover the cluster, and the client profile.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct Bootstrap {
    /// Bootstrap brokers, as a comma-separated list of HOST or HOST:PORT. Defaults to CORELOG_BOOTSTRAP, to those of the
    /// profile, or to 127.0.0.1. The default port is 9092.
    #[arg(short, visible_alias = "brokers", alias = "bootstrap-server")]
    #[arg(long)]
    bootstrap: Option<String>,
    #[command(flatten)]
    flags: Profile,
    #[arg(skip)]
    resolved: OnceCell<Box<Profile>>,
    /// Replaces the client's remedy for a broker that does not accept connections.
    #[arg(skip)]
    unreachable_remedy: Option<&'static str>,
}

impl Bootstrap {
    /// For a command that declares `--bootstrap` and the flags of the profile itself.
    pub fn from_flags(bootstrap: Option<String>, flags: Profile) -> Self {
        Self {
            bootstrap,
            flags,
            resolved: OnceCell::new(),
            unreachable_remedy: None,
        }
    }

    /// Uses `profile` as it is, without flags or environment variables.
    pub fn from_profile(profile: Profile, unreachable_remedy: &'static str) -> Self {
        Self {
            bootstrap: None,
            flags: Profile::default(),
            resolved: Box::new(profile).into(),
            unreachable_remedy: Some(unreachable_remedy),
        }
    }

    /// The settings on the command line.
    pub(crate) fn given(&self) -> Profile {
        Profile {
            bootstrap: self.bootstrap.clone(),
            ..self.flags.clone()
        }
    }

    /// These flags, together with `--http`.
    pub(crate) fn with_http(&self, http: Option<String>) -> Self {
        let flags = Profile {
            http,
            ..self.flags.clone()
        };
        Self::from_flags(self.bootstrap.clone(), flags)
    }

    /// The effective profile, which is loaded on first use.
    pub fn profile(&self) -> Result<&Profile, Failure> {
        if let Some(profile) = self.resolved.get() {
            return Ok(profile);
        }
        let profile = Box::new(self.given().resolve()?);
        Ok(self.resolved.get_or_init(|| profile))
    }

    /// Default client settings with the profile's TLS settings and credentials.
    pub fn client_settings(&self) -> Result<ClientSettings, Failure> {
        self.profile()?.client_settings()
    }

    /// Connects a client with [`Bootstrap::client_settings`].
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.connect_with(self.client_settings()?).await
    }

    /// Connects a client with the given settings.
    pub async fn connect_with(&self, settings: ClientSettings) -> Result<Client, Failure> {
        let profile = self.profile()?;
        let addresses = self.addresses()?;
        record_cluster(profile);
        let connected = Client::connect(&addresses, settings).await;
        connected.map_err(|error| {
            let is_unreachable = match &error {
                ClientError::Connect { error, .. } => is_unreachable(error),
                error => matches!(error, ClientError::Timeout { .. }),
            };
            explain_connect_error(profile, &addresses, &error, self.unreachable_remedy)
                .unreachable_if(is_unreachable)
        })
    }

    /// The validated addresses, separated by commas.
    pub fn addresses(&self) -> Result<String, Failure> {
        let profile = self.profile()?;
        if let (None, Some(http)) = (&profile.bootstrap, &profile.http) {
            return Err(Failure::usage(format!(
                "this command needs the Kafka address of a broker, but only the HTTP address {http} is given; pass --bootstrap"
            )));
        }
        let list = profile.bootstrap.as_deref().unwrap_or(DEFAULT_BOOTSTRAP);
        let addresses = parse_addresses("--bootstrap", list, KAFKA_PORT)?;
        addresses
            .iter()
            .try_for_each(|address| profile.check_destination(address))?;
        Ok(addresses.join(","))
    }
}

const CHECK_BROKERS: &str =
    "check that the brokers have started, and the addresses in the profile or --bootstrap";

/// Whether nothing answers at an address, as opposed to a broker that rejects the client's settings.
pub(crate) fn is_unreachable(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable | ErrorKind::TimedOut
    )
}

/// Adds the likely remedy. A Kafka broker reports missing TLS or credentials only by disconnecting.
fn explain_connect_error(
    profile: &Profile,
    addresses: &str,
    error: &ClientError,
    unreachable_remedy: Option<&str>,
) -> Failure {
    let (address, cause, remedy) = match error {
        ClientError::Tls { address, error } | ClientError::Disconnected { address, error } => {
            (address, error.to_string(), tls_remedy(error))
        }
        ClientError::Connect { address, error }
            if matches!(
                error.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
            ) =>
        {
            (address, error.to_string(), None)
        }
        ClientError::Connect { address, error } if unreachable_remedy.is_some() => {
            (address, error.to_string(), unreachable_remedy)
        }
        // The client's remedy suggests `corelog dev`, which would not serve these profiles.
        ClientError::Connect { address, error } if addresses.contains(',') => {
            return Failure::new(format!(
                "failed to connect to any of {addresses}: {address}: {error}; {CHECK_BROKERS}"
            ));
        }
        ClientError::Connect { address, error } if profile.uses_tls() => {
            (address, error.to_string(), Some(CHECK_BROKERS))
        }
        ClientError::Protocol { address, error } => (address, error.to_string(), None),
        _ => return Failure::new(error.to_string()),
    };
    let remedy = remedy.unwrap_or(match (profile.uses_tls(), profile.has_login()) {
        (false, false) => "if the broker requires TLS or authentication, pass --profile, or --auth-user and --auth-password-file; credentials in the environment apply only to the cluster that it names",
        (false, true) => "if the broker requires TLS, pass --tls or --ca-file",
        (true, false) if profile.certificate_file.is_some() => "check that the common name of the client certificate is a user, and that the broker sets tls_client_ca_file",
        (true, false) => "if the broker requires authentication, pass --profile or --auth-user; if the port does not use TLS, pass --tls=false",
        (true, true) => "check the broker log, or pass --tls=false if the port does not use TLS",
    });
    Failure::new(format!("failed to connect to {address}: {cause}; {remedy}"))
}
