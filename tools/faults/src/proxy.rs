//! TCP proxies at the advertised Kafka and peer addresses, which can hold the bytes of one direction.
//!
//! The proxies do not decrypt anything. They find the broker behind a peer connection in `/proc`.
//!
//! Invariant: held bytes are delivered in order after the release, unless a process at either end
//! has been killed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use corelog_cluster::{BrokerInfo, PROXIED_HOST};
use corelog_tools::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{LocalSet, spawn_blocking, spawn_local};

const BUFFER_BYTES: usize = 32 << 10;

/// The traffic of a broker that is not forwarded.
#[derive(Clone, Copy, Debug)]
pub enum Hold {
    /// What its core sends to other brokers.
    ReplicationFrom(u32),
    /// What its core receives from other brokers.
    ReplicationTo(u32),
    /// Its responses to Kafka clients.
    ResponsesFrom(u32),
    /// Everything between it and other brokers.
    Peers(u32),
    /// Everything between it and other brokers or Kafka clients.
    All(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listener {
    Kafka,
    Control,
    Replication,
}

/// One direction of a connection. Each end is a broker id, or `None` for a client.
#[derive(Clone, Copy, Debug)]
struct Flow {
    listener: Listener,
    from: Option<u32>,
    to: Option<u32>,
}

impl Hold {
    fn applies_to(self, Flow { listener, from, to }: Flow) -> bool {
        let involves = |id| from == Some(id) || to == Some(id);
        match self {
            Self::ReplicationFrom(id) => listener == Listener::Replication && from == Some(id),
            Self::ReplicationTo(id) => listener == Listener::Replication && to == Some(id),
            Self::ResponsesFrom(id) => listener == Listener::Kafka && from == Some(id),
            Self::Peers(id) => listener != Listener::Kafka && involves(id),
            Self::All(id) => involves(id),
        }
    }
}

/// The process id of each running broker.
type Processes = BTreeMap<u32, u32>;

/// The ports of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ports {
    local: u16,
    remote: u16,
}

#[derive(Debug)]
struct Rules {
    hold: Option<Hold>,
    /// The brokers' sockets at the start of the hold.
    owners: BTreeMap<Ports, u32>,
    processes: Processes,
}

/// The proxies of a cluster whose brokers have one core each. They run on their own thread until
/// this is dropped.
pub struct Proxy(watch::Sender<Rules>);

impl Proxy {
    /// Listens at the advertised addresses of `brokers`.
    pub fn start(brokers: &[BrokerInfo]) -> Result<Self, Error> {
        let io_error = |error: std::io::Error| Error::io("failed to start a proxy", &error);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let mut sockets = Vec::new();
        for broker in brokers {
            let corelog_cluster::Ports { kafka, peer, .. } = broker.ports;
            for (listener, port) in [
                (Listener::Kafka, kafka),
                (Listener::Control, peer),
                (Listener::Replication, peer + 1),
            ] {
                let socket = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port));
                let socket = socket.map_err(io_error)?;
                socket.set_nonblocking(true).map_err(io_error)?;
                sockets.push((socket, listener, broker.id, port));
            }
        }
        let (sender, mut rules) = watch::channel(Rules {
            hold: None,
            owners: BTreeMap::new(),
            processes: brokers
                .iter()
                .map(|broker| (broker.id, broker.pid))
                .collect(),
        });
        let runtime = builder.enable_all().build().map_err(io_error)?;
        let serve = move || {
            LocalSet::new().block_on(&runtime, async {
                for (socket, listener, broker, port) in sockets {
                    spawn_local(accept(socket, listener, broker, port, rules.clone()));
                }
                while rules.changed().await.is_ok() {}
            });
        };
        let thread = std::thread::Builder::new().name("proxy".into());
        thread.spawn(serve).map_err(io_error)?;
        Ok(Self(sender))
    }

    /// Holds this traffic and releases all other traffic.
    pub fn hold(&self, hold: Option<Hold>) {
        let processes = self.0.borrow().processes.clone();
        let owners = hold.map(|_| owners(&processes)).unwrap_or_default();
        self.0
            .send_modify(|rules| (rules.hold, rules.owners) = (hold, owners));
    }

    /// Records the new process of a broker, or `None` if it was killed.
    pub fn set_process(&self, broker: u32, pid: Option<u32>) {
        self.0.send_modify(|rules| {
            rules.processes.remove(&broker);
            rules.processes.extend(pid.map(|pid| (broker, pid)));
        });
    }
}

async fn accept(
    socket: std::net::TcpListener,
    listener: Listener,
    broker: u32,
    port: u16,
    rules: watch::Receiver<Rules>,
) -> std::io::Result<()> {
    let socket = TcpListener::from_std(socket)?;
    loop {
        // A connection can be reset before it is accepted.
        if let Ok((stream, _)) = socket.accept().await {
            spawn_local(relay(stream, listener, broker, port, rules.clone()));
        }
    }
}

/// A connection to a listener of `broker`.
struct Connection {
    listener: Listener,
    broker: u32,
    /// The ports as the source sees them.
    ports: Ports,
    /// The broker that opened it. Unknown until a hold requires it.
    source: Cell<Option<u32>>,
    /// The processes at the time when it was opened.
    processes: Processes,
}

async fn relay(
    incoming: TcpStream,
    listener: Listener,
    broker: u32,
    port: u16,
    rules: watch::Receiver<Rules>,
) -> std::io::Result<()> {
    let connection = Connection {
        listener,
        broker,
        ports: Ports {
            local: incoming.peer_addr()?.port(),
            remote: port,
        },
        source: Cell::new(None),
        processes: rules.borrow().processes.clone(),
    };
    let outgoing = TcpStream::connect((PROXIED_HOST, port)).await?;
    incoming.set_nodelay(true)?;
    outgoing.set_nodelay(true)?;
    let (from_source, to_source) = incoming.into_split();
    let (from_broker, to_broker) = outgoing.into_split();
    tokio::select! {
        () = connection.forward(from_source, to_broker, true, rules.clone()) => {}
        () = connection.forward(from_broker, to_source, false, rules.clone()) => {}
    }
    Ok(())
}

impl Connection {
    /// Finds the source of a peer connection during a hold. Returns `false` if it has none anymore.
    async fn identify(&self, rules: &watch::Receiver<Rules>) -> bool {
        let is_known = self.listener == Listener::Kafka || self.source.get().is_some();
        if is_known || rules.borrow().hold.is_none() {
            return true;
        }
        let mut source = rules.borrow().owners.get(&self.ports).copied();
        if source.is_none() {
            let processes = self.processes.clone();
            let owners = spawn_blocking(move || owners(&processes)).await;
            source = owners
                .ok()
                .and_then(|owners| owners.get(&self.ports).copied());
        }
        self.source.set(source);
        source.is_some()
    }

    /// Forwards one direction until it ends. A hold also delays the end.
    async fn forward(
        &self,
        mut reader: OwnedReadHalf,
        mut writer: OwnedWriteHalf,
        is_inbound: bool,
        mut rules: watch::Receiver<Rules>,
    ) {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = reader.read(&mut buffer).await.unwrap_or(0);
            if !self.identify(&rules).await {
                return;
            }
            let (from, to) = if is_inbound {
                (self.source.get(), Some(self.broker))
            } else {
                (Some(self.broker), self.source.get())
            };
            let listener = self.listener;
            let flow = Flow { listener, from, to };
            let released =
                rules.wait_for(|rules| !rules.hold.is_some_and(|hold| hold.applies_to(flow)));
            let are_ends_alive = released.await.is_ok_and(|rules| {
                let mut ends = [from, to].into_iter().flatten();
                ends.all(|id| rules.processes.get(&id) == self.processes.get(&id))
            });
            let bytes = &buffer[..length];
            if length == 0 || !are_ends_alive || writer.write_all(bytes).await.is_err() {
                return;
            }
        }
    }
}

/// Lists the TCP sockets of the brokers. The kernel scans all its sockets for this, which is too slow
/// to do for every connection.
fn owners(processes: &Processes) -> BTreeMap<Ports, u32> {
    let mut sockets = BTreeMap::new();
    for (broker, pid) in processes {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"));
        for descriptor in descriptors.into_iter().flatten().flatten() {
            sockets.extend(fs::read_link(descriptor.path()).map(|target| (target, *broker)));
        }
    }
    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let owners = table.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let local = fields.nth(1)?;
        let remote = fields.next()?;
        let inode = fields.nth(6)?;
        let broker = sockets.get(&PathBuf::from(format!("socket:[{inode}]")))?;
        let ports = Ports {
            local: port(local)?,
            remote: port(remote)?,
        };
        Some((ports, *broker))
    });
    owners.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_of_a_connection_is_found() {
        let server = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = server.local_addr().unwrap();
        let client = std::net::TcpStream::connect(address).unwrap();
        let ports = Ports {
            local: client.local_addr().unwrap().port(),
            remote: address.port(),
        };
        let processes = [(1, 0), (2, std::process::id())].into();
        // The kernel can omit a socket from a table that changes while it is read.
        let owner = (0..10).find_map(|_| owners(&processes).get(&ports).copied());
        assert_eq!(owner, Some(2));
    }
}
