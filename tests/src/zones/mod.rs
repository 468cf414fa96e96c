//! Three brokers in three zones, as processes of their own, and what is held of them while they are killed.

pub mod load;
pub mod network;
pub mod slow_links;

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use corelog_wire::{
    CreatableTopic, CreateTopicsRequest, ErrorCode, MetadataRequest, MetadataResponse,
};
use serde_json::Value;

use network::Host;

use crate::broker::{Broker, Options, free_ports};
use crate::http;
use crate::kafka::Connection;
use crate::scratch::Scratch;

/// How long anything may take that is to come right by itself.
const PATIENCE: Duration = Duration::from_secs(60);

/// A broker that has not told the metadata by then may stand still, and another one is asked.
const METADATA_PATIENCE: Duration = Duration::from_millis(500);

/// Where a broker of a cluster under test stands, and on what.
#[derive(Clone, Debug, Default)]
pub struct Place {
    /// Its zone.
    pub zone: &'static str,
    /// The host in a network under test; this one without it.
    pub host: Option<Host>,
    /// Its data directory; one of its own without it.
    pub data_directory: Option<PathBuf>,
    /// Another build than the one under test.
    pub program: Option<PathBuf>,
    /// Cores that it runs on, at most [`CORES_MAX`]; 1 when 0.
    pub cores: usize,
    /// Further arguments of `corelog serve`.
    pub arguments: Vec<String>,
}

/// How many cores a broker of a cluster under test may have.
pub const CORES_MAX: usize = 2;

impl Place {
    /// This machine, in that zone.
    pub fn in_zone(zone: &'static str) -> Self {
        Self {
            zone,
            ..Self::default()
        }
    }
}

/// A broker that has not answered by then is asked again, or another one.
const HTTP_PATIENCE: Duration = Duration::from_secs(5);

/// A cluster under test. Its processes are killed when it is dropped.
#[derive(Debug)]
pub struct Zones {
    /// The brokers, by zone; broker n + 1 stands at n.
    pub brokers: Vec<Broker>,
    /// Where the control plane of each broker listens for the others; its cores have the next ports.
    pub control_ports: Vec<u16>,
    _scratch: Scratch,
}

impl Zones {
    /// Starts three brokers, and waits until each of them is ready.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub fn start() -> io::Result<Self> {
        Self::start_with(None)
    }

    /// As [`Zones::start`], with another build than the one under test.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub fn start_with(program: Option<PathBuf>) -> io::Result<Self> {
        let place = |zone| Place {
            program: program.clone(),
            ..Place::in_zone(zone)
        };
        Self::start_at(["a", "b", "c"].map(place).to_vec())
    }

    /// Starts a broker at each of these places, and waits until each of them is ready.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub fn start_at(places: Vec<Place>) -> io::Result<Self> {
        let scratch = Scratch::new("corelog-zones")?;
        let secret = scratch.path().join("secret");
        fs::write(&secret, "the secret of a cluster under test")?;
        let mut brokers: Vec<Broker> = Vec::new();
        let mut control_ports = Vec::new();
        let mut first = String::new();
        let count = places.len();
        for (index, place) in places.into_iter().enumerate() {
            // Each broker's cores listen behind its control plane.
            let [control_port, ..] = free_ports::<{ 1 + CORES_MAX }>()?;
            let address = place.host.as_ref().map(|host| host.address);
            let address = address.unwrap_or(Ipv4Addr::LOCALHOST);
            let listen = format!("{address}:{control_port}");
            let settings = [
                ("--broker", (index + 1).to_string()),
                ("--zone", place.zone.to_owned()),
                ("--peer-listen", listen.clone()),
                ("--join", first.clone()),
                ("--cluster-secret-file", secret.display().to_string()),
                ("--allow-unauthenticated", "true".to_owned()),
                ("--disk-low-bytes", "2000000".to_owned()),
                ("--disk-full-bytes", "1000000".to_owned()),
            ];
            // As `corelog dev --zones` has it; earlier builds do not know it.
            let share = format!("{}/{count}", index + 1);
            let share = place
                .program
                .is_none()
                .then_some(("--machine-share", share));
            let arguments = settings.into_iter().chain(share);
            let arguments = arguments.flat_map(|(flag, value)| [flag.to_owned(), value]);
            brokers.push(Broker::new(Options {
                cores: place.cores.max(1),
                is_member: true,
                setup: None,
                program: place.program,
                arguments: arguments.chain(place.arguments).collect(),
                data_directory: place.data_directory,
                host: place.host,
            })?);
            control_ports.push(control_port);
            if index == 0 {
                first = listen;
            }
        }
        let mut zones = Self {
            brokers,
            control_ports,
            _scratch: scratch,
        };
        zones.start_stopped()?;
        Ok(zones)
    }

    /// Starts every broker that is not running, and waits until all are ready.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub fn start_stopped(&mut self) -> io::Result<()> {
        for broker in &mut self.brokers {
            if broker.process_id().is_none() {
                broker.spawn()?;
            }
        }
        self.brokers.iter_mut().try_for_each(Broker::wait_ready)
    }

    /// Makes a topic with three copies, and waits until it has them.
    ///
    /// # Errors
    /// When it is refused, or late.
    pub fn create_topic(&self, name: &str, partitions: i32) -> io::Result<()> {
        self.create_topic_with(name, partitions, 3)
    }

    /// As [`Zones::create_topic`], with so many copies.
    ///
    /// # Errors
    /// When it is refused, or late.
    pub fn create_topic_with(&self, name: &str, partitions: i32, copies: i16) -> io::Result<()> {
        self.order_topic(name, partitions, copies)?;
        self.wait_whole()
    }

    /// As [`Zones::create_topic_with`], without waiting for more than the answer.
    ///
    /// # Errors
    /// When it is refused.
    pub fn order_topic(&self, name: &str, partitions: i32, copies: i16) -> io::Result<()> {
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.into(),
                num_partitions: partitions,
                replication_factor: copies,
                ..CreatableTopic::default()
            }],
            timeout_ms: 30_000,
            ..CreateTopicsRequest::default()
        };
        let address = self.addresses().swap_remove(0);
        let created = Connection::open(&address)?.ask(&request, 5)?;
        if created
            .topics
            .iter()
            .any(|topic| topic.error_code != ErrorCode::NONE)
        {
            return Err(io::Error::other(format!("{created:?}")));
        }
        Ok(())
    }

    /// Where clients begin.
    pub fn addresses(&self) -> Vec<String> {
        self.brokers.iter().map(Broker::kafka_address).collect()
    }

    /// What `GET /v1/cluster` says at a broker that runs.
    pub fn status(&self) -> Option<Value> {
        self.brokers.iter().find_map(status_at)
    }

    /// Waits until all brokers agree that the cluster is whole, and every copy holds what was committed by then: one that was
    /// cut off may believe that nothing has changed.
    ///
    /// # Errors
    /// `TimedOut`, with how it stands.
    pub fn wait_agreed(&self, topic: &str) -> io::Result<()> {
        let begun = Instant::now();
        let mut committed: Option<Vec<u64>> = None;
        loop {
            let told: Vec<Option<Value>> = self.brokers.iter().map(status_at).collect();
            let states = states_at(&self.brokers[0], topic).unwrap_or_default();
            if told[0].as_ref().is_some_and(is_whole) && told.iter().all(|one| *one == told[0]) {
                if committed.is_none() && !states.is_empty() {
                    let watermarks = states.iter().map(|state| state["watermark"].as_u64());
                    committed = watermarks.collect();
                }
                let mut pairs = states.iter().zip(committed.iter().flatten());
                if committed.is_some()
                    && !states.is_empty()
                    && pairs.all(|(state, end)| is_everywhere(state, *end))
                {
                    return Ok(());
                }
            }
            if begun.elapsed() > PATIENCE {
                let what = format!("brokers do not agree: {told:?}, {states:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, what));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The index in [`Zones::brokers`] of the controller.
    ///
    /// # Errors
    /// If no controller is known.
    pub fn controller_index(&self) -> io::Result<usize> {
        self.wait("a controller is elected", |status| {
            status["control_leader"].is_u64()
        })?;
        let id = self
            .status()
            .and_then(|status| status["control_leader"].as_u64());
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
                let _ = self.change(&change);
                leader(&addresses, topic, partition).as_ref() == Some(address)
            })?;
        }
        Ok(())
    }

    /// Asks for a change as `POST /v1/cluster/changes` takes it; comes back with the status.
    ///
    /// # Errors
    /// Of the connection.
    pub fn change(&self, change: &Value) -> io::Result<u16> {
        let address = self.brokers[0].http_address();
        let body = serde_json::to_vec(change)?;
        let mut connection = http::Connection::open(&address)?;
        let answer = connection.request("POST", "/v1/cluster/changes", &body)?;
        Ok(answer.status)
    }

    /// Waits until every partition has a leader and all its replicas, or the time is over.
    ///
    /// # Errors
    /// `TimedOut`, with how it stands.
    pub fn wait_whole(&self) -> io::Result<()> {
        self.wait("every partition is whole", is_whole)
    }

    /// Waits until the cluster stands as it should, or the time is over.
    ///
    /// # Errors
    /// `TimedOut`, with how it stands.
    pub fn wait(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> io::Result<()> {
        let begun = Instant::now();
        loop {
            let status = self.status();
            if status.as_ref().is_some_and(&is_so) {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                let what = format!("{what}: {status:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, what));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn is_whole(status: &Value) -> bool {
    let none = |key: &str| status[key].as_u64() == Some(0);
    none("leaderless") && none("under_replicated")
}

/// Whether all copies of a partition hold everything below that offset.
fn is_everywhere(state: &Value, end: u64) -> bool {
    let replicas = state["replicas"].as_array();
    replicas.is_some_and(|replicas| {
        let mut ends = replicas.iter().map(|one| one["agreed_end"].as_u64());
        ends.all(|agreed| agreed >= Some(end))
    })
}

/// What a broker answers, unless it takes too long.
pub fn told(broker: &Broker, path: &str) -> Option<Value> {
    let mut connection = http::Connection::open(&broker.http_address()).ok()?;
    connection.wait_at_most(HTTP_PATIENCE).ok()?;
    let answer = connection.request("GET", path, b"").ok()?;
    serde_json::from_slice(&answer.body).ok()
}

/// What `GET /v1/cluster` says there.
pub fn status_at(broker: &Broker) -> Option<Value> {
    // A starting broker responds with an error document.
    told(broker, "/v1/cluster").filter(|status| status.get("brokers").is_some())
}

/// How the partitions of a topic stand, as that broker is told.
pub fn states_at(broker: &Broker, topic: &str) -> Option<Vec<Value>> {
    let mut described = told(broker, &format!("/v1/topics/{topic}"))?;
    match described["partition_states"].take() {
        Value::Array(states) => Some(states),
        _ => None,
    }
}

/// Asks any of these brokers for all topics.
pub fn metadata(addresses: &[String]) -> Option<MetadataResponse> {
    addresses.iter().find_map(|address| {
        let request = MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        };
        let mut connection = Connection::open(address).ok()?;
        connection.wait_at_most(METADATA_PATIENCE).ok()?;
        connection.ask(&request, 9).ok()
    })
}

/// The address of whoever leads a partition, as any of these brokers has it.
pub fn leader(addresses: &[String], topic: &str, partition: i32) -> Option<String> {
    let known = metadata(addresses)?;
    let topics = known.topics.iter();
    let found = topics.filter(|one| one.name.as_deref() == Some(topic));
    let mut partitions = found.flat_map(|one| &one.partitions);
    let led = partitions.find(|one| one.partition_index == partition)?;
    let mut brokers = known.brokers.iter();
    let broker = brokers.find(|broker| broker.node_id == led.leader_id)?;
    Some(format!("{}:{}", broker.host, broker.port))
}
