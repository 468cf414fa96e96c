//! Finds the HTTP addresses of the brokers for the admin client, and adds command-line remedies to its errors.

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::io;

use clap::Args;
use corelog_api::problem::Problem;
use corelog_api::{Listing, Operation, Verbatim};
use corelog_base::shell::quote;
use corelog_client::admin::{AdminClient, AdminError, BrokerFailure, FailureCause};
use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use corelog_client::wire::{DescribeConfigsRequest, DescribeConfigsResource, ErrorCode};
use serde::de::DeserializeOwned;

use crate::addresses::{HTTP_PORT, parse_addresses};
use crate::connection::{self, Bootstrap};
use crate::failure::Failure;
use crate::profile::{Profile, tls_remedy, unencrypted_credentials};
use crate::signals::runtime;

/// Timeout for looking up a broker's HTTP address, in milliseconds.
const DISCOVERY_TIMEOUT_MS: u64 = 1_000;
/// The same timeout if a TLS handshake or a login is needed, or if no broker has responded in time.
const SLOW_DISCOVERY_TIMEOUT_MS: u64 = 5_000;
/// The denials that an ACL can lift. Their detail names the user.
const ACL_DENIALS: [&str; 3] = [
    "topic_authorization_failed",
    "group_authorization_failed",
    "transactional_id_authorization_failed",
];
/// The broker setting that holds the advertised HTTP address.
const HTTP_ADDRESS_SETTING: &str = "corelog.http";
/// The resource type of a broker in DescribeConfigs.
const RESOURCE_BROKER: i8 = 4;

/// The connection flags of a command that uses the HTTP API.
#[derive(Args, Clone, Debug)]
pub struct ConnectionArguments {
    #[command(flatten)]
    without_http: Bootstrap,
    /// HTTP addresses of brokers, as a comma-separated list of HOST:PORT that is tried in order.
    /// Defaults to CORELOG_HTTP, or to those that the bootstrap brokers advertise.
    #[arg(long, help_heading = "Connection")]
    http: Option<String>,
    #[arg(skip)]
    with_http: OnceCell<Box<Bootstrap>>,
}

impl ConnectionArguments {
    /// All flags, so that both protocols reach the same cluster.
    pub fn bootstrap(&self) -> &Bootstrap {
        let combine = || Box::new(self.without_http.with_http(self.http.clone()));
        self.with_http.get_or_init(combine)
    }

    /// Returns a client for the configured addresses, or for those that it discovers over the Kafka protocol.
    pub async fn admin_client(&self) -> Result<AdminClient, Failure> {
        admin_client(self.bootstrap()).await
    }

    /// Like [`Self::admin_client`], but blocking.
    pub fn discover(&self) -> Result<AdminClient, Failure> {
        runtime()?.block_on(self.admin_client())
    }

    /// Connects over the Kafka protocol.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.bootstrap().connect().await
    }

    /// The effective profile.
    pub fn profile(&self) -> Result<Profile, Failure> {
        self.bootstrap().profile().cloned()
    }

    /// The quoted flags with which another command in the same shell gets the same connection.
    pub fn to_flags(&self) -> Vec<String> {
        fn flag(name: &str, value: Option<impl AsRef<OsStr>>) -> Option<String> {
            Some(format!("--{name}={}", quote(value?.as_ref().display())))
        }

        let given = self.bootstrap().given();
        let flags = [
            flag("profile", given.path),
            flag("bootstrap", given.bootstrap),
            flag("http", given.http),
            flag("tls", given.tls.map(|tls| tls.to_string())),
            flag("ca-file", given.ca_file),
            flag("certificate-file", given.certificate_file),
            flag("key-file", given.key_file),
            flag("auth-user", given.user),
            flag("auth-password-file", given.password_file),
            flag("auth-mechanism", given.mechanism),
            flag("auth-token-file", given.token_file),
        ];
        flags.into_iter().flatten().collect()
    }
}

/// See [`ConnectionArguments::admin_client`].
pub async fn admin_client(bootstrap: &Bootstrap) -> Result<AdminClient, Failure> {
    let profile = bootstrap.profile()?;
    let addresses = match &profile.http {
        Some(configured) => parse_addresses("--http", configured, HTTP_PORT)?,
        None => fetch_http_addresses(bootstrap).await?,
    };
    connection::record_cluster(profile);
    Ok(AdminClient::new(addresses, profile.admin_settings()?))
}

/// The items of a listing, of which only one page is in memory.
pub fn items<L: Listing + DeserializeOwned>(
    brokers: &AdminClient,
    listing: Operation<L>,
) -> impl Iterator<Item = Result<Verbatim<L::Item>, AdminError>> {
    let pages = brokers.pages(listing);
    flatten_pages(pages.map(|page| page.map(|page| page.verbatim_items())))
}

/// The items of pages, with the error of a page in place of its items.
pub fn flatten_pages<T, E>(
    pages: impl Iterator<Item = Result<Vec<T>, E>>,
) -> impl Iterator<Item = Result<T, E>> {
    pages.flat_map(|page| {
        let (items, error) = match page {
            Ok(items) => (items, None),
            Err(error) => (Vec::new(), Some(Err(error))),
        };
        items.into_iter().map(Ok).chain(error)
    })
}

/// The HTTP addresses of all brokers that respond over the Kafka protocol.
pub async fn fetch_http_addresses(bootstrap: &Bootstrap) -> Result<Vec<String>, Failure> {
    let brokers = bootstrap.connect().await?.metadata().brokers().clone();
    let mut settings = bootstrap.client_settings()?;
    let timeouts_ms: &[u64] = match (&settings.tls, &settings.credentials) {
        (None, None) => &[DISCOVERY_TIMEOUT_MS, SLOW_DISCOVERY_TIMEOUT_MS],
        _ => &[SLOW_DISCOVERY_TIMEOUT_MS],
    };
    for address in brokers.values() {
        bootstrap
            .profile()?
            .check_destination(&address.host_port())?;
    }
    for &timeout_ms in timeouts_ms {
        settings.connect_timeout_ms = timeout_ms;
        settings.request_timeout_ms = timeout_ms;
        // Query the brokers concurrently, because some may be down.
        let lookups = brokers.iter().map(|(id, address)| {
            tokio::spawn(fetch_http_address(
                *id,
                address.host_port(),
                settings.clone(),
            ))
        });
        let mut addresses = Vec::new();
        let mut lacks_http_api = false;
        for lookup in lookups.collect::<Vec<_>>() {
            match lookup.await.ok().flatten() {
                Some(Advertised::Http(address)) => addresses.push(address),
                Some(Advertised::KafkaOnly) => lacks_http_api = true,
                None => {}
            }
        }
        if !addresses.is_empty() {
            return Ok(addresses);
        }
        if lacks_http_api {
            return Err(Failure::new(format!(
                "this command needs the HTTP API of corelog, but the brokers at {} do not advertise one; \
                 administer other Kafka brokers with their own tools, or pass --http HOST:PORT",
                bootstrap.addresses()?
            )));
        }
    }
    Err(Failure::new(
        "no broker responded at its advertised Kafka address; pass an HTTP address with --http HOST:PORT",
    )
    .unreachable_if(true))
}

/// A broker's response to the question for its HTTP address.
enum Advertised {
    Http(String),
    KafkaOnly,
}

/// Fetches the HTTP address that a broker advertises, the only broker setting that needs no ACL. `None` if the broker fails.
async fn fetch_http_address(
    broker: i32,
    kafka: String,
    settings: ClientSettings,
) -> Option<Advertised> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: RESOURCE_BROKER,
            resource_name: broker.to_string().as_str().into(),
            configuration_keys: Some(vec![HTTP_ADDRESS_SETTING.into()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let mut client = Client::connect(&kafka, settings).await.ok()?;
    let result = client.call(&request).await.ok()?.results.pop()?;
    let mut configs = result.configs.into_iter();
    let setting = configs.find(|setting| setting.name.as_str() == HTTP_ADDRESS_SETTING);
    match (setting.and_then(|setting| setting.value), result.error_code) {
        (Some(address), _) => Some(Advertised::Http(address.to_string())),
        // Apache Kafka omits a setting that it does not know, or requires an ACL for the request.
        (None, ErrorCode::NONE | ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            Some(Advertised::KafkaOnly)
        }
        (None, _) => None,
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let (problem, remedy) = match error {
            AdminError::Rejected(problem) => return Self::new(explain_problem(&problem)),
            AdminError::LoginRequired(problem) => (
                problem,
                "pass credentials with --profile; those in the environment apply only to the cluster that it names".into(),
            ),
            AdminError::PasswordRejected { user, problem } => {
                (problem, format!("check the password of user {user}"))
            }
            AdminError::TokenRejected(problem) => (
                problem,
                "check that the token is valid and names an existing user".into(),
            ),
            AdminError::Forbidden(problem) if ACL_DENIALS.contains(&&*problem.kind) => {
                let remedy = "an admin can grant access with `corelog acl create`, except to the role monitor";
                (problem, remedy.into())
            }
            AdminError::Forbidden(problem) => {
                (problem, "`corelog whoami` shows your user and role".into())
            }
            AdminError::Throttled {
                problem,
                retry_after,
            } => (
                problem,
                format!("retry in {retry_after:?}; `corelog quota describe` shows the limits"),
            ),
            AdminError::Unavailable { failures, uses_tls } => {
                return no_usable_broker(&failures, uses_tls);
            }
            AdminError::TlsRequired { address } => return unencrypted_credentials(&address),
            AdminError::NoToken(error) => return Self::usage(error.to_string()),
            error => return Self::new(error.to_string()),
        };
        Self::new(format!("{}; {remedy}", explain_problem(&problem)))
    }
}

/// Formats an error with a command-line remedy, if one is known.
fn explain_problem(problem: &Problem) -> String {
    let message = problem.message();
    let remedy = match &*problem.kind {
        "unknown_topic_or_partition" if problem.detail.is_empty() => {
            return "no such topic or partition; `corelog topic list` shows the topics and their \
                    partition counts (partitions are numbered from 0)"
                .to_owned();
        }
        "not_leader_or_follower" if problem.detail.is_empty() => {
            return "a partition has no reachable leader; `corelog cluster health` shows the \
                    unavailable brokers and partitions"
                .to_owned();
        }
        "transaction_not_hanging" => {
            return "the transaction is not hanging; wait for its timeout, or abort it in all partitions with \
                    `corelog transaction abort ID`, which may need an admin"
                .to_owned();
        }
        "unknown_topic_or_partition" => {
            "`corelog topic list` shows the topics and their partition counts"
        }
        "offset_out_of_range" => "`corelog topic describe` shows the valid offsets",
        "transactional_id_not_found" => "`corelog transaction list` shows the transactional ids",
        "no_such_transaction" => {
            "`corelog transaction list --topic TOPIC` shows the open transactions"
        }
        "group_id_not_found" => "`corelog group list` shows the existing groups",
        "not_paused" => {
            "`corelog group paused` shows the paused keys, and `corelog trace` the offsets of a key"
        }
        "unknown_tenant" => "`corelog tenant list` shows the existing tenants",
        "unknown_user" => "`corelog user list` shows the existing users",
        _ if message.contains("requires TLS") => "pass --profile, --ca-file or --tls",
        _ => return message.to_owned(),
    };
    format!("{message}; {remedy}")
}

fn no_usable_broker(failures: &[BrokerFailure], uses_tls: bool) -> Failure {
    let remedy = failures.iter().find_map(|failure| match &failure.cause {
        FailureCause::Io(error) => tls_remedy(error),
        FailureCause::Problem(_) => None,
    });
    let is_refused = failures.iter().all(|failure| {
        matches!(&failure.cause, FailureCause::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    });
    let tls_hint = if is_refused || remedy.is_some() {
        ""
    } else if uses_tls {
        ", or pass --tls=false if the port does not use TLS"
    } else {
        ", or pass --profile or --tls if the port requires TLS"
    };
    let remedy = remedy.unwrap_or(
        "specify one with --http HOST:PORT, using the HTTP port (8080 by default) rather than the Kafka port",
    );
    let causes = failures.iter().map(|failure| match &failure.cause {
        FailureCause::Io(_) => failure.to_string(),
        FailureCause::Problem(problem) => {
            format!("{}: {}", failure.address, explain_problem(problem))
        }
    });
    let is_unreachable = failures.iter().all(|failure| match &failure.cause {
        FailureCause::Io(error) => connection::is_unreachable(error),
        FailureCause::Problem(problem) => problem.kind == "not_ready",
    });
    Failure::new(format!(
        "no broker is available over HTTP ({}); {remedy}{tls_hint}",
        Vec::from_iter(causes).join(", ")
    ))
    .unreachable_if(is_unreachable)
}
