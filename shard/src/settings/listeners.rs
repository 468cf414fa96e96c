//! Validates the address settings and resolves the addresses to bind.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use corelog_control::handshake::Secrets;
use corelog_net::endpoint::{Endpoint, ListenerAddress};

use super::secret_file::SecretFile;
use super::{AuthenticationMode, Settings, SettingsError, TlsMode};

/// How often `create_cluster` tries each seed broker. The network of a new container may not be ready at once.
const SEED_PROBES: usize = 3;
/// The timeout of each attempt, and the pause between attempts.
const SEED_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A Kafka listener that presents the broker as several nodes, each backed by one or more cores.
/// Clients then connect directly to the node that owns a partition.
#[derive(Clone, Copy, Debug)]
pub struct VirtualNodeOptions {
    /// The address of the first node. The other nodes use the following ports.
    pub first: SocketAddr,
    /// The number of nodes, from 1 to the number of cores.
    pub count: u16,
}

/// How a broker reaches the other brokers of its cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The control plane's listen address. The cores use the following ports.
    pub listen: SocketAddr,
    /// The host name or IP address advertised to other brokers.
    pub advertised_host: String,
    /// Control plane addresses (`host:port`) of the seed brokers. Empty for the first broker of a
    /// cluster. Also used to find members whose addresses changed.
    pub seed_brokers: Vec<String>,
    /// The secrets that authenticate brokers to each other, as they were at the start.
    pub secrets: Secrets,
}

/// The key and the value of a setting.
#[derive(Clone, Copy)]
struct Setting<'a> {
    key: &'static str,
    value: &'a str,
}

const fn setting<'a>(key: &'static str, value: &'a str) -> Setting<'a> {
    Setting { key, value }
}

impl Settings {
    /// The internal Kafka listener.
    pub fn kafka_listener(&self) -> Result<ListenerAddress, SettingsError> {
        let listen = setting("kafka_listen", &self.kafka_listen);
        let host = setting("advertised_host", &self.advertised_host);
        Ok(ListenerAddress {
            bind: self.resolve_for_clients(listen)?,
            advertised: advertised(listen, host, self.advertised_port)?,
        })
    }

    /// The external Kafka listener, if one is configured.
    pub fn external_listener(&self) -> Result<Option<ListenerAddress>, SettingsError> {
        let listen = setting("external_kafka_listen", &self.external_kafka_listen);
        let host = setting("external_advertised_host", &self.external_advertised_host);
        match (listen.value, host.value, self.external_advertised_port) {
            ("", "", 0) if self.external_http_advertised_port == 0 => Ok(None),
            ("", ..) => Err(SettingsError::invalid(
                "external_advertised_host, external_advertised_port and external_http_advertised_port require external_kafka_listen",
            )),
            (.., port) => Ok(Some(ListenerAddress {
                bind: self.resolve_for_clients(listen)?,
                advertised: advertised(listen, host, port)?,
            })),
        }
    }

    /// The HTTP listener.
    pub fn http_listener(&self) -> Result<ListenerAddress, SettingsError> {
        let listen = setting("http_listen", &self.http_listen);
        let host = setting("advertised_host", &self.advertised_host);
        Ok(ListenerAddress {
            bind: self.resolve_for_clients(listen)?,
            advertised: self.advertised_or_kafka_host(listen, host, self.http_advertised_port)?,
        })
    }

    /// The listener for virtual nodes, if one is configured.
    pub fn nodes(&self) -> Result<Option<VirtualNodeOptions>, SettingsError> {
        let first =
            self.resolve_for_clients(setting("virtual_nodes_listen", &self.virtual_nodes_listen))?;
        let count = self.virtual_nodes;
        Ok((count > 0).then_some(VirtualNodeOptions { first, count }))
    }

    /// The cluster membership options, or `None` for a standalone broker.
    ///
    /// # Errors
    /// Fails if an address is missing or invalid, or if the secret is unreadable or too short.
    pub fn cluster(&self) -> Result<Option<ClusterOptions>, SettingsError> {
        if self.peer_listen.is_empty() {
            return if self.seed_brokers.is_empty() {
                Ok(None)
            } else {
                Err(SettingsError::invalid(
                    "seed_brokers requires peer_listen, so that other brokers can connect to this one",
                ))
            };
        }
        let listener = self.peer_listener()?;
        let secrets = SecretFile::read(&self.cluster_secret_file).secrets();
        let secrets = secrets.map_err(SettingsError::invalid)?;
        Ok(Some(ClusterOptions {
            listen: listener.bind,
            advertised_host: listener.advertised.host,
            seed_brokers: self.seeds_to_join()?,
            secrets,
        }))
    }

    /// The listener for other brokers.
    pub fn peer_listener(&self) -> Result<ListenerAddress, SettingsError> {
        let listen = setting("peer_listen", &self.peer_listen);
        let host = setting("peer_advertised_host", &self.peer_advertised_host);
        Ok(ListenerAddress {
            bind: resolve(listen)?,
            advertised: self.advertised_or_kafka_host(listen, host, 0)?,
        })
    }

    /// The addresses in `seed_brokers`. They are resolved on each connection attempt, since a name may not exist yet.
    pub(super) fn seeds(&self) -> Result<Vec<String>, SettingsError> {
        let seeds = Endpoint::parse_list(&self.seed_brokers)
            .map_err(|error| SettingsError::invalid(format!("seed_brokers: {error}")))?;
        Ok(seeds.iter().map(Endpoint::to_string).collect())
    }

    /// The seed brokers, or none if this broker may create a cluster. A broker listens on its peer address only
    /// once it belongs to a cluster, so any connection proves that one exists.
    fn seeds_to_join(&self) -> Result<Vec<String>, SettingsError> {
        let seeds = self.seeds()?;
        if !self.create_cluster || seeds.is_empty() {
            return Ok(seeds);
        }
        for attempt in 0..SEED_PROBES {
            if attempt > 0 {
                std::thread::sleep(SEED_PROBE_INTERVAL);
            }
            let resolved = seeds.iter().filter_map(|seed| seed.to_socket_addrs().ok());
            let mut addresses = resolved.flatten();
            if addresses
                .any(|address| TcpStream::connect_timeout(&address, SEED_PROBE_INTERVAL).is_ok())
            {
                return Ok(seeds.clone());
            }
        }
        tracing::warn!(
            ?seeds,
            "ignoring seed_brokers, because none is reachable and create_cluster is set"
        );
        Ok(Vec::new())
    }

    /// Like [`advertised`], but a wildcard listener defaults to the host of the Kafka listener.
    fn advertised_or_kafka_host(
        &self,
        listen: Setting<'_>,
        host: Setting<'_>,
        port: u16,
    ) -> Result<Endpoint, SettingsError> {
        if host.value.is_empty() && parse(listen)?.is_wildcard() {
            let host = self.kafka_listener()?.advertised.host;
            return Ok(Endpoint { host, port });
        }
        advertised(listen, host, port)
    }

    fn resolve_for_clients(&self, listen: Setting<'_>) -> Result<SocketAddr, SettingsError> {
        let Setting { key, value } = listen;
        let address = resolve(listen)?;
        let is_open = self.authentication == AuthenticationMode::Optional;
        let is_exposed = !address.ip().to_canonical().is_loopback();
        if is_exposed && is_open && !self.allow_unauthenticated {
            return Err(SettingsError::invalid(format!(
                "{key} = {value} is reachable from other machines without authentication; listen on \
                 127.0.0.1, set authentication = \"required\", or set allow_unauthenticated = true"
            )));
        }
        if is_exposed && !is_open && self.tls == TlsMode::Off && !self.allow_plaintext_credentials {
            return Err(SettingsError::invalid(format!(
                "{key} = {value} would receive credentials in plaintext; set tls = \"required\", or set \
                 allow_plaintext_credentials = true"
            )));
        }
        Ok(address)
    }
}

fn parse(Setting { key, value }: Setting<'_>) -> Result<Endpoint, SettingsError> {
    value
        .parse()
        .map_err(|error| SettingsError::invalid(format!("{key}: {error}")))
}

/// Prefers IPv4, so that the bound address does not depend on the resolver's order.
fn resolve(listen: Setting<'_>) -> Result<SocketAddr, SettingsError> {
    let Setting { key, value } = listen;
    let found = parse(listen)?.to_string().to_socket_addrs();
    let found =
        found.map_err(|error| SettingsError::Unresolved(format!("{key} = {value}: {error}")))?;
    let first = found.min_by_key(SocketAddr::is_ipv6);
    first.ok_or_else(|| {
        SettingsError::Unresolved(format!("{key} = {value}: the host has no address"))
    })
}

/// The configured host, or the host of `listen` if none is configured.
fn advertised(
    listen: Setting<'_>,
    Setting { key, value: host }: Setting<'_>,
    port: u16,
) -> Result<Endpoint, SettingsError> {
    let endpoint = match host {
        "" => Endpoint {
            port,
            ..parse(listen)?
        },
        _ => Endpoint::new(host, port).map_err(|error| {
            SettingsError::invalid(format!("{key}: {error}; omit any scheme or port"))
        })?,
    };
    if endpoint.is_wildcard() {
        return Err(SettingsError::invalid(format!(
            "cannot advertise the wildcard address {} for {}; set {key} to a reachable host",
            endpoint.host, listen.key
        )));
    }
    Ok(endpoint)
}
