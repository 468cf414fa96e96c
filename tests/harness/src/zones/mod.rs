//! A multi-zone cluster of real broker processes for failure tests.

pub mod records;
pub mod slow_links;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use corelog_cluster::{Member, PeerListener};
use corelog_wire::{CreatableTopic, CreateTopicsRequest, ErrorCode, MetadataResponse};
use serde_json::Value;

use crate::access::Access;
use crate::broker::{Broker, Options, free_ports};
use crate::kafka::Connection;
use crate::network::Host;
use crate::scratch::Scratch;

/// Timeout for the cluster to reach an expected state.
const TIMEOUT: Duration = Duration::from_secs(60);

/// After this time the broker is assumed to be paused, and the request is sent to the next one.
const METADATA_TIMEOUT: Duration = Duration::from_millis(500);

/// The configuration of one broker in a test cluster.
#[derive(Clone, Debug, Default)]
pub struct BrokerSpec {
    /// The broker's zone.
    pub zone: &'static str,
    /// The test network host to run on. Defaults to the local host.
    pub host: Option<Host>,
    /// Data directory. Defaults to a scratch directory.
    pub data_directory: Option<PathBuf>,
    /// Number of cores, at most [`CORES_MAX`]. 0 selects the default of 1.
    pub cores: usize,
    /// See [`Options::program`].
    pub program: Option<PathBuf>,
    /// Extra arguments for `corelog serve`.
    pub arguments: Vec<String>,
    /// See [`Broker::variables`].
    pub variables: Vec<(&'static str, &'static str)>,
    /// See [`Broker::access`].
    pub access: Access,
}

/// Maximum number of cores per broker in a test cluster.
pub const CORES_MAX: usize = 4;

impl BrokerSpec {
    /// A default broker on the local host in `zone`.
    pub fn in_zone(zone: &'static str) -> Self {
        Self {
            zone,
            ..Self::default()
        }
    }
}

/// After this time an HTTP request is retried, possibly on another broker.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster under test. Its processes are killed when it is dropped.
#[derive(Debug)]
pub struct TestCluster {
    /// The brokers. Index `n` holds broker ID `n + 1`.
    pub brokers: Vec<Broker>,
    /// Each broker's control plane port. Its cores listen on the following ports.
    pub control_ports: Vec<u16>,
    scratch: Option<Scratch>,
}

impl TestCluster {
    /// Starts three brokers in three zones and waits until all are ready.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn start() -> io::Result<Self> {
        Self::start_brokers(["a", "b", "c"].map(BrokerSpec::in_zone).to_vec())
    }

    /// Starts one broker per element of `specs` and waits until all are ready.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn start_brokers(specs: Vec<BrokerSpec>) -> io::Result<Self> {
        let scratch = Scratch::new("corelog-zones")?;
        let secret = scratch.path().join("secret");
        fs::write(&secret, "the secret of a cluster under test")?;
        let mut brokers: Vec<Broker> = Vec::new();
        let mut control_ports = Vec::new();
        let mut seed_address = String::new();
        let count = specs.len();
        for (index, spec) in specs.into_iter().enumerate() {
            // The cores listen on the ports after the control plane port.
            let [control_port, ..] = free_ports::<{ 1 + CORES_MAX }>()?;
            let address = spec.host.as_ref().map(|host| host.address);
            let address = address.unwrap_or(Ipv4Addr::LOCALHOST);
            let address = SocketAddrV4::new(address, control_port);
            let member = Member {
                id: index as u32 + 1,
                zone: spec.zone.to_owned(),
                peer_listener: Some(PeerListener {
                    address,
                    secret_file: secret.clone(),
                }),
                brokers_on_machine: Some(count),
            };
            let is_open =
                !(spec.arguments.iter()).any(|given| given.starts_with("--authentication"));
            let settings = [
                ["--seed-brokers", &seed_address],
                ["--allow-unauthenticated", &is_open.to_string()],
                ["--disk-low-free-bytes", "2000000"],
                ["--disk-full-free-bytes", "1000000"],
            ];
            let mut arguments = member.arguments();
            for [flag, value] in settings {
                if !spec.arguments.iter().any(|given| given.starts_with(flag)) {
                    arguments.extend([flag, value].map(str::to_owned));
                }
            }
            arguments.extend(spec.arguments);
            let mut broker = Broker::new(Options {
                cores: spec.cores.max(1),
                is_cluster_member: true,
                setup: None,
                program: spec.program,
                arguments,
                data_directory: spec.data_directory,
                host: spec.host,
            })?;
            broker.variables = spec.variables;
            broker.access = spec.access;
            brokers.push(broker);
            control_ports.push(control_port);
            if index == 0 {
                seed_address = address.to_string();
            }
        }
        let mut cluster = Self {
            brokers,
            control_ports,
            scratch: Some(scratch),
        };
        cluster.start_stopped()?;
        Ok(cluster)
    }

    /// Wraps a standalone broker, for tests that run on both kinds of deployment.
    pub fn standalone(broker: Broker) -> Self {
        Self {
            brokers: vec![broker],
            control_ports: Vec::new(),
            scratch: None,
        }
    }

    /// The file with the cluster secret, unless the broker is standalone.
    pub fn secret_file(&self) -> Option<PathBuf> {
        Some(self.scratch.as_ref()?.path().join("secret"))
    }

    /// Starts every broker that is not running, and waits until all are ready.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn start_stopped(&mut self) -> io::Result<()> {
        for broker in &mut self.brokers {
            if broker.process_id().is_none() {
                broker.spawn()?;
            }
        }
        self.brokers.iter_mut().try_for_each(Broker::wait_ready)
    }

    /// Creates a topic with replication factor 3 and waits until it is fully replicated.
    ///
    /// # Errors
    /// Fails if the request is rejected or the wait times out.
    pub fn create_topic(&self, name: &str, partitions: i32) -> io::Result<()> {
        self.create_topic_with_replicas(name, partitions, 3)
    }

    /// Like [`TestCluster::create_topic`], with the given replication factor.
    ///
    /// # Errors
    /// Fails if the request is rejected or the wait times out.
    pub fn create_topic_with_replicas(
        &self,
        name: &str,
        partitions: i32,
        replication_factor: i16,
    ) -> io::Result<()> {
        self.request_topic_creation(name, partitions, replication_factor)?;
        self.wait_fully_replicated()
    }

    /// Creates a topic without waiting for its replicas.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn request_topic_creation(
        &self,
        name: &str,
        partitions: i32,
        replication_factor: i16,
    ) -> io::Result<()> {
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.into(),
                num_partitions: partitions,
                replication_factor,
                ..CreatableTopic::default()
            }],
            timeout_ms: 30_000,
            ..CreateTopicsRequest::default()
        };
        let created = self.brokers[0].kafka()?.request(&request, 5)?;
        if created
            .topics
            .iter()
            .any(|topic| topic.error_code != ErrorCode::NONE)
        {
            return Err(io::Error::other(format!("{created:?}")));
        }
        Ok(())
    }

    /// The Kafka bootstrap addresses.
    pub fn addresses(&self) -> Vec<String> {
        self.brokers.iter().map(Broker::kafka_address).collect()
    }

    /// Returns `GET /v1/cluster` from the first broker that responds.
    pub fn status(&self) -> Option<Value> {
        self.brokers.iter().find_map(cluster_status)
    }

    /// Waits until all brokers report the same fully replicated status and every replica of `topic`
    /// has the records committed by then. One broker's status is not enough, because a recently
    /// isolated broker may have a stale view.
    ///
    /// # Errors
    /// Returns `TimedOut` with the last observed status.
    pub fn wait_converged(&self, topic: &str) -> io::Result<()> {
        let started_at = Instant::now();
        let mut committed: Option<Vec<u64>> = None;
        loop {
            let statuses: Vec<Option<Value>> = self.brokers.iter().map(cluster_status).collect();
            let states = partition_states(&self.brokers[0], topic).unwrap_or_default();
            let agrees_with_first = |status: &Option<Value>| match (status, &statuses[0]) {
                (Some(status), Some(first)) => shared_fields_are_equal(status, first),
                _ => false,
            };
            if statuses[0].as_ref().is_some_and(is_fully_replicated)
                && statuses.iter().all(agrees_with_first)
            {
                if committed.is_none() && !states.is_empty() {
                    let high_watermarks =
                        states.iter().map(|state| state["high_watermark"].as_u64());
                    committed = high_watermarks.collect();
                }
                let mut pairs = states.iter().zip(committed.iter().flatten());
                if committed.is_some()
                    && !states.is_empty()
                    && pairs.all(|(state, end)| is_replicated_to(state, *end))
                {
                    return Ok(());
                }
            }
            if started_at.elapsed() > TIMEOUT {
                let description = format!("cluster did not converge: {statuses:?}, {states:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, description));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The index in [`TestCluster::brokers`] of the controller.
    ///
    /// # Errors
    /// If no controller is known.
    pub fn controller_index(&self) -> io::Result<usize> {
        self.wait("a controller is elected", |status| {
            status["controller_id"].is_u64()
        })?;
        let id = self
            .status()
            .and_then(|status| status["controller_id"].as_u64());
        Ok(id.ok_or_else(|| io::Error::other("no controller"))? as usize - 1)
    }

    /// Assigns the leaders of a topic to the brokers in rotation.
    ///
    /// # Errors
    /// `TimedOut` if a leader does not move.
    pub fn spread_leaders(&self, topic: &str, partitions: i32) -> io::Result<()> {
        let addresses = self.addresses();
        for (partition, (to, address)) in (0..partitions).zip((1..).zip(&addresses).cycle()) {
            let change = serde_json::json!({ "change": "move_leader", "topic": topic, "partition": partition, "to": to });
            self.wait("the leader moves", |_| {
                // A rejected move is retried.
                let _ = self.request_change(&change);
                leader(&addresses, topic, partition).as_ref() == Some(address)
            })?;
        }
        Ok(())
    }

    /// Sends `POST /v1/cluster/changes` to the first broker and returns the HTTP status.
    ///
    /// # Errors
    /// Fails on a connection error.
    pub fn request_change(&self, change: &Value) -> io::Result<u16> {
        let body = serde_json::to_vec(change)?;
        let mut connection = self.brokers[0].http()?;
        let response = connection.request("POST", "/v1/cluster/changes", &body)?;
        Ok(response.status)
    }

    /// Waits until no partition is leaderless or under-replicated.
    ///
    /// # Errors
    /// Returns `TimedOut` with the last observed status.
    pub fn wait_fully_replicated(&self) -> io::Result<()> {
        self.wait("every partition is fully replicated", is_fully_replicated)
    }

    /// Waits until the cluster status satisfies `condition`.
    ///
    /// # Errors
    /// Returns `TimedOut` with the last observed status.
    pub fn wait(&self, description: &str, condition: impl Fn(&Value) -> bool) -> io::Result<()> {
        let started_at = Instant::now();
        loop {
            let status = self.status();
            if status.as_ref().is_some_and(&condition) {
                return Ok(());
            }
            if started_at.elapsed() > TIMEOUT {
                let description = format!("timed out waiting until {description}: {status:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, description));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Whether a response to `GET /v1/cluster` reports no partition as leaderless or under-replicated.
pub fn is_fully_replicated(status: &Value) -> bool {
    let is_zero = |key: &str| status[key].as_u64() == Some(0);
    is_zero("changing_leader") && is_zero("leaderless") && is_zero("under_replicated")
}

/// Compares the fields that both responses have.
fn shared_fields_are_equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => left.iter().all(|(key, value)| {
            // A prediction changes with every measurement.
            let other = if key != "disk_full_in_ms" {
                right.get(key)
            } else {
                None
            };
            other.is_none_or(|other| shared_fields_are_equal(value, other))
        }),
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            std::iter::zip(left, right).all(|(left, right)| shared_fields_are_equal(left, right))
        }
        _ => left == right,
    }
}

/// Whether all replicas of a partition have reached offset `end`.
fn is_replicated_to(state: &Value, end: u64) -> bool {
    let replicas = state["replicas"].as_array();
    replicas.is_some_and(|replicas| {
        let mut ends = replicas
            .iter()
            .map(|replica| replica["match_offset"].as_u64());
        ends.all(|match_offset| match_offset >= Some(end))
    })
}

/// Sends a GET request and parses the JSON body. Returns `None` on a timeout, connection error or
/// invalid JSON.
pub fn get_json(broker: &Broker, path: &str) -> Option<Value> {
    let mut connection = broker.http().ok()?;
    connection.set_read_timeout(HTTP_TIMEOUT).ok()?;
    let response = connection.request("GET", path, b"").ok()?;
    serde_json::from_slice(&response.body).ok()
}

/// Returns `GET /v1/cluster` from `broker`.
pub fn cluster_status(broker: &Broker) -> Option<Value> {
    // A starting broker responds with an error document.
    get_json(broker, "/v1/cluster").filter(|status| status.get("brokers").is_some())
}

/// Returns a topic's partition states as reported by `broker`.
pub fn partition_states(broker: &Broker, topic: &str) -> Option<Vec<Value>> {
    let mut described = get_json(broker, &format!("/v1/topics/{topic}"))?;
    match described["partition_states"].take() {
        Value::Array(states) => Some(states),
        _ => None,
    }
}

/// Returns metadata for all topics from the first broker that responds.
/// A busy broker may miss the short timeout, so poll this, or use [`Connection::metadata`].
pub fn metadata(addresses: &[String]) -> Option<MetadataResponse> {
    addresses.iter().find_map(|address| {
        let mut connection = Connection::open(address).ok()?;
        connection.set_read_timeout(METADATA_TIMEOUT).ok()?;
        connection.metadata().ok()
    })
}

/// Returns the address of a partition's leader, according to the first broker that responds.
pub fn leader(addresses: &[String], topic: &str, partition: i32) -> Option<String> {
    leader_in(&metadata(addresses)?, topic, partition)
}

/// Returns the address of a partition's leader, according to this response.
pub fn leader_in(response: &MetadataResponse, topic: &str, partition: i32) -> Option<String> {
    let topics = response.topics.iter();
    let matching = topics.filter(|entry| entry.name.as_deref() == Some(topic));
    let mut partitions = matching.flat_map(|entry| &entry.partitions);
    let partition_metadata = partitions.find(|entry| entry.partition_index == partition)?;
    let mut brokers = response.brokers.iter();
    let broker = brokers.find(|broker| broker.node_id == partition_metadata.leader_id)?;
    Some(format!("{}:{}", broker.host, broker.port))
}
