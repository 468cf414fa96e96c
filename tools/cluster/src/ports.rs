//! Finds free ports, and assigns them to the brokers of a local cluster.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use corelog_tools::Error;
use serde::{Deserialize, Serialize};

use crate::directory::ClusterDirectory;

/// The ports of local clusters, which are below the kernel's ephemeral range.
const CLUSTER_PORTS: Range<u16> = 20_000..32_000;
/// Ports are reserved for at least this many cores, so that a cluster can restart with more cores.
const RESERVED_CORES_MIN: usize = 16;
/// Keeps the port ranges of five brokers within [`CLUSTER_PORTS`].
const RESERVED_CORES_MAX: usize = 2_048;
/// Each lock takes a file descriptor, so it covers several ports.
const PORTS_PER_LOCK: u16 = 32;

/// Keeps other local clusters from choosing a cluster's ports while its brokers are starting or down.
///
/// A lock is a name in the abstract socket namespace (unix(7)). It has the same scope as the ports,
/// and the kernel releases it when the process exits.
#[derive(Debug, Default)]
pub struct PortLocks {
    held: BTreeMap<u16, UnixDatagram>,
}

impl PortLocks {
    /// Returns `false` if another cluster has locked `port`.
    fn try_lock(&mut self, port: u16) -> bool {
        let first = port - port % PORTS_PER_LOCK;
        let Entry::Vacant(entry) = self.held.entry(first) else {
            return true;
        };
        let name = SocketAddr::from_abstract_name(format!("corelog-ports-{first}"));
        match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
            Ok(socket) => {
                entry.insert(socket);
                true
            }
            // A cluster can run without locks, for example if a sandbox forbids such sockets.
            Err(error) => error.kind() != io::ErrorKind::AddrInUse,
        }
    }
}

/// Hands out blocks of consecutive ports that are free on 127.0.0.1. It returns a port again only
/// after it has passed through its whole range.
#[derive(Debug)]
pub struct PortAllocator {
    range: Range<u16>,
    next: Mutex<u16>,
}

impl PortAllocator {
    /// Starts `offset` ports into `range`, modulo its length. Processes with different offsets
    /// rarely collide, even while their brokers are stopped.
    pub fn new(range: Range<u16>, offset: usize) -> Self {
        let next = range.start + (offset % range.len().max(1)) as u16;
        Self {
            range,
            next: Mutex::new(next),
        }
    }

    /// Returns the first of `count` consecutive free ports, or `None` if the range has none.
    pub fn allocate(&self, count: u16) -> Option<u16> {
        self.allocate_except(count, |_| false)
    }

    fn allocate_except(&self, count: u16, mut is_excluded: impl FnMut(u16) -> bool) -> Option<u16> {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..self.range.len().checked_div(usize::from(count))? {
            let fits = self.range.end - *next >= count;
            let first = if fits { *next } else { self.range.start };
            *next = first + count;
            if (first..*next).all(|port| !is_excluded(port) && is_free(port)) {
                return Some(first);
            }
        }
        None
    }
}

/// The listener ports of one broker.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Ports {
    /// The port of the Kafka listener.
    pub kafka: u16,
    /// The port of the HTTP listener.
    pub http: u16,
    /// The port of the control plane. The cores listen on the following ports.
    pub peer: u16,
}

impl Ports {
    fn listeners(&self) -> [u16; 3] {
        [self.kafka, self.http, self.peer]
    }
}

/// Assigns and saves the ports of all brokers: those from `first` on, else those of the previous
/// start, else free ones. Adds them to `locks`.
pub fn assign(
    directory: &ClusterDirectory,
    first: Ports,
    cores: usize,
    locks: &mut PortLocks,
) -> Result<Vec<Ports>, Error> {
    let count = directory.broker_count();
    let saved = load(directory)?;
    // One port for the control plane, one per core, and two for client listeners that have no
    // explicit port.
    let ports_per_broker = cores.clamp(RESERVED_CORES_MIN, RESERVED_CORES_MAX) as u16 + 3;
    let requested = requested_ports(first, count, ports_per_broker)?;
    check_requested_ports(&requested)?;
    // A random starting point makes a collision with the ports of a stopped cluster unlikely.
    let random = getrandom::u32()
        .map_err(|error| Error::new(format!("failed to choose random ports: {error}")))?;
    let block = random as usize % (CLUSTER_PORTS.len() / usize::from(ports_per_broker));
    let allocator = PortAllocator::new(CLUSTER_PORTS, block * usize::from(ports_per_broker));
    let mut ports: Vec<Ports> = Vec::new();
    for index in 0..count {
        let saved = saved.get(usize::from(index));
        let is_taken = |port| {
            requested.contains(&port)
                || ports.iter().any(|broker| broker.peer == port)
                || !locks.try_lock(port)
        };
        let peer = match (first.peer, saved) {
            (0, Some(saved)) => saved.peer,
            (0, None) => allocator
                .allocate_except(ports_per_broker, is_taken)
                .ok_or_else(|| Error::new("no free port range for inter-broker connections"))?,
            (first, _) => first + index * ports_per_broker,
        };
        let port = |first: u16, free: u16| match first {
            0 => free,
            first => first.saturating_add(index),
        };
        ports.push(Ports {
            kafka: port(
                first.kafka,
                saved.map_or_else(|| peer + (ports_per_broker - 2), |saved| saved.kafka),
            ),
            http: port(
                first.http,
                saved.map_or_else(|| peer + (ports_per_broker - 1), |saved| saved.http),
            ),
            peer,
        });
    }
    if !saved.is_empty() && ports_overlap(&ports, cores) {
        return Err(Error::Usage(format!(
            "the cluster in {} has too few ports for --cores {cores}; lower it, or choose other ports with --peer-port",
            directory.path().display()
        )));
    }
    // Saved and requested ports are used even if another cluster has their lock, which also covers ports that it does not use.
    for broker in &ports {
        let peer_ports = broker.peer..=broker.peer.saturating_add(ports_per_broker - 1);
        for port in peer_ports.chain([broker.kafka, broker.http]) {
            locks.try_lock(port);
        }
    }
    // New ports have just been probed. A process that another thread is spawning can still hold the probe's socket.
    if !saved.is_empty() {
        let listeners: Vec<u16> = ports.iter().flat_map(Ports::listeners).collect();
        check_requested_ports(&listeners)?;
    }
    let json = serde_json::to_vec(&ports).map_err(|error| Error::new(error.to_string()))?;
    fs::write(directory.ports_file(), json).map_err(file_error)?;
    Ok(ports)
}

/// Free ports for a broker that joins those with the `used` ones. Adds them to `locks`.
pub fn additional(used: &[Ports], cores: usize, locks: &mut PortLocks) -> Result<Ports, Error> {
    let count = cores.clamp(RESERVED_CORES_MIN, RESERVED_CORES_MAX) as u16 + 3;
    let offset = used
        .last()
        .map_or(0, |last| last.peer.saturating_sub(CLUSTER_PORTS.start));
    let is_taken = |port: u16| {
        used.iter()
            .any(|broker| port.wrapping_sub(broker.peer) < count)
            || !locks.try_lock(port)
    };
    let peer = PortAllocator::new(CLUSTER_PORTS, offset.into()).allocate_except(count, is_taken);
    let peer = peer.ok_or_else(|| Error::new("no free port range for another broker"))?;
    Ok(Ports {
        kafka: peer + (count - 2),
        http: peer + (count - 1),
        peer,
    })
}

/// The ports of the previous start, or none for a new cluster.
fn load(directory: &ClusterDirectory) -> Result<Vec<Ports>, Error> {
    let path = directory.ports_file();
    if !path.exists() || !directory.has_data() {
        return Ok(Vec::new());
    }
    let json = fs::read(&path).map_err(file_error)?;
    let ports: Vec<Ports> = serde_json::from_slice(&json)
        .map_err(|error| Error::new(format!("{}: {error}", path.display())))?;
    let zones = ports.len();
    if zones != usize::from(directory.broker_count()) {
        return Err(Error::Usage(format!(
            "{} contains a cluster with {zones} zones; use --zones {zones} or a different --data-dir",
            directory.path().display()
        )));
    }
    Ok(ports)
}

fn file_error(error: std::io::Error) -> Error {
    Error::io("failed to access the ports file", &error)
}

/// All ports of `count` brokers that the nonzero ports of `first` imply.
fn requested_ports(first: Ports, count: u16, ports_per_broker: u16) -> Result<Vec<u16>, Error> {
    let peer_ports = count * ports_per_broker;
    if u32::from(first.peer) + u32::from(peer_ports) > 1 << 16 {
        return Err(Error::Usage(format!(
            "--peer-port {} is too high: {peer_ports} consecutive ports are required and the \
             highest port is {}",
            first.peer,
            u16::MAX
        )));
    }
    let mut requested = Vec::new();
    for port in [first.kafka, first.http] {
        if port != 0 {
            requested.extend(port..port.saturating_add(count));
        }
    }
    if first.peer != 0 {
        requested.extend((0..peer_ports).map(|offset| first.peer + offset));
    }
    Ok(requested)
}

/// Whether another listener uses one of the `cores` ports that follow a broker's peer port.
fn ports_overlap(brokers: &[Ports], cores: usize) -> bool {
    let mut listeners = brokers.iter().flat_map(Ports::listeners);
    listeners.any(|port| {
        brokers
            .iter()
            .any(|broker| port > broker.peer && usize::from(port - broker.peer) <= cores)
    })
}

/// Rejects ports that are in use or assigned twice. A broker would report the bind failure only in
/// its own log file.
fn check_requested_ports(ports: &[u16]) -> Result<(), Error> {
    for (index, port) in ports.iter().enumerate() {
        if ports.iter().skip(index + 1).any(|other| other == port) {
            return Err(Error::Usage(format!(
                "port {port} is assigned twice: the zones use consecutive ports starting at \
                 --kafka-port, --http-port and --peer-port"
            )));
        }
        if !is_free(*port) {
            return Err(Error::new(format!(
                "port {port} is in use; stop the process that holds it, or choose other ports \
                 with --kafka-port, --http-port and --peer-port"
            )));
        }
    }
    Ok(())
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assigns the ports of a new cluster with three brokers.
    fn new_cluster(name: &str, cores: usize) -> (Vec<Ports>, PortLocks) {
        let path = std::env::temp_dir().join(format!("cluster-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        let directory = ClusterDirectory::empty(&path, 3);
        let mut locks = PortLocks::default();
        let ports = assign(&directory, Ports::default(), cores, &mut locks).unwrap();
        fs::remove_dir_all(path).unwrap();
        (ports, locks)
    }

    #[test]
    fn clusters_that_start_together_get_different_ports() {
        // Random choices alone would collide in almost every run.
        let mut clusters = Vec::from_iter((0..40).map(|_| new_cluster("together", 1)));
        let mut used = std::collections::BTreeSet::new();
        for (brokers, locks) in &mut clusters {
            brokers.push(additional(brokers, 1, locks).unwrap());
            for port in brokers.iter().flat_map(|broker| broker.peer..=broker.http) {
                assert!(used.insert(port), "two clusters have port {port}");
            }
        }
    }

    #[test]
    fn every_core_has_its_own_port() {
        let (ports, _locks) = new_cluster("cores", 40);
        assert!(!ports_overlap(&ports, 40), "{ports:?}");
        assert!(ports_overlap(&ports, 41), "{ports:?}");
    }

    #[test]
    fn allocator_skips_ports_in_use_and_stays_in_its_range() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let used = listener.local_addr().unwrap().port();
        assert_eq!(PortAllocator::new(used..used + 1, 0).allocate(1), None);

        let allocator = PortAllocator::new(CLUSTER_PORTS, CLUSTER_PORTS.len() - 1);
        let [first, second] = [3, 2].map(|count| allocator.allocate(count).unwrap());
        assert!(CLUSTER_PORTS.contains(&first) && first + 3 <= second);
        assert!(second + 2 <= CLUSTER_PORTS.end);
    }
}
