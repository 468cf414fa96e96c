//! A broker: its cores, its support thread, its listeners, from start to end.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_control::hello::Secret;
use corelog_engine::core_state::CoreSettings;
use corelog_engine::identity::{BrokerId, CoreIndex, ProcessId};
use corelog_engine::metadata::decisions::{BrokerStart, TopicDefaults};
use corelog_engine::metadata::{Address, Image};
use corelog_engine::producer::ProducerLimits;
use corelog_engine::replication::ReplicationSettings;
use corelog_net::endpoint::{Endpoint, ListenerAddress};
use corelog_net::kafka::{EXTERNAL_LISTENER, NODE_LISTENERS, NODE_STRIDE};

use crate::accepting::accept;
use crate::counts::ShardRefusal;
use crate::data_directory::DataDirectory;
use crate::disk::Disk;
use crate::flow::FlowOptions;
use crate::links::{self, PeerIdentity};
use crate::mesh::{
    CoreSenders, Face, INBOX_MESSAGES_MAX, Inbox, SUPPORT_MESSAGES_MAX, ToCore, ToSupport,
};
use crate::randomness::random_id;
use crate::resources::{Capacity, ProcessLimits, ResourceOptions, Resources};
use crate::shard::{FaceSettings, Shard};
use crate::support::startup::{PROGRESS_INTERVAL, StartupServer};
use crate::support::{self, PeerSettings, SupportOptions, SupportThread};
use crate::uring::channel::{Reply, Sender, bounded, reply};
use crate::uring::{
    Accepted, BoundAddress, CoreHandle, CoreOptions, IoBackend, MachineShare, SocketOptions,
    check_locked_memory, check_rings, clock, place_cores, run_core, spawn_local,
};

/// How long a graceful stop may take before it is given up; recovery then does the rest.
const STOP_PATIENCE: Duration = Duration::from_secs(20);

/// What a broker is started with.
#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// Where everything is kept.
    pub data_dir: PathBuf,
    /// The broker's number.
    pub broker: u32,
    /// Its zone.
    pub zone: String,
    /// How many cores it runs on.
    pub cores: usize,
    /// Which of the brokers on this machine it is.
    pub machine_share: MachineShare,
    /// Where it listens for Kafka clients; port 0 takes a free one.
    pub kafka: ListenerAddress,
    /// A second Kafka listener, for clients in another network.
    pub external_kafka: Option<ListenerAddress>,
    /// Where it listens for HTTP; port 0 takes a free one.
    pub http: ListenerAddress,
    /// The listener that shows clients several nodes; `None`: there is none.
    pub nodes: Option<NodesOptions>,
    /// Memory, disk and connection limits.
    pub resources: ResourceOptions,
    /// Caps on topics, partitions, groups and fetches.
    pub capacity: Capacity,
    /// Whether a topic is made when a client first names it.
    pub auto_create_topics: bool,
    /// Partitions of a topic that does not say how many.
    pub partitions_default: u32,
    /// How long a core looks for work before it sleeps, in microseconds; only where each core has
    /// a CPU of its own.
    pub spin_us: u64,
    /// The kernel interface for I/O.
    pub io_backend: IoBackend,
    /// How much flows at a time.
    pub flow: FlowOptions,
    /// See [`ProducerLimits::horizon_ms`].
    pub producer_horizon_ms: u64,
    /// How it belongs to a cluster of several brokers; `None`: it is alone.
    pub cluster: Option<ClusterOptions>,
}

/// A listener for Kafka clients that shows them several nodes in place of one broker, each with a core of its own, or a share of
/// them. Clients connect straight to whoever owns a partition.
#[derive(Clone, Copy, Debug)]
pub struct NodesOptions {
    /// Where the first node listens. The others have the ports behind it.
    pub first: SocketAddr,
    /// How many there are: 1 to the number of cores.
    pub count: u16,
}

/// How a broker belongs to a cluster of several.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Where its control plane listens for other brokers. Its cores take the ports behind this one.
    pub listen: SocketAddr,
    /// Host name or address that other brokers are told.
    pub advertised_host: String,
    /// Control planes of brokers that are asked to take it in, host and port; none for the first broker of a
    /// cluster. Also used to find members whose addresses changed.
    pub join: Vec<String>,
    /// What all brokers of the cluster know, and nobody else.
    pub secret: Secret,
    /// A leader takes publishes for this long after the control plane's last answer, in milliseconds.
    pub control_lease_ms: u64,
}

impl BrokerOptions {
    /// The defaults, on loopback, with data below `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            broker: 1,
            zone: String::from("a"),
            cores: 1,
            machine_share: MachineShare::WHOLE,
            kafka: ListenerAddress::loopback(9092),
            external_kafka: None,
            http: ListenerAddress::loopback(8080),
            nodes: None,
            resources: ResourceOptions::default(),
            capacity: Capacity::default(),
            auto_create_topics: true,
            partitions_default: 1,
            spin_us: 0,
            io_backend: IoBackend::Auto,
            flow: FlowOptions::default(),
            producer_horizon_ms: ProducerLimits::default().horizon_ms,
            cluster: None,
        }
    }

    pub(crate) fn resolve_resources(&self) -> io::Result<Resources> {
        let limits = ProcessLimits::detect(self.machine_share.brokers);
        self.resources.resolve(limits, self.cores, &self.data_dir)
    }
}

/// Why a broker did not start, or ended.
#[derive(Debug)]
pub struct BrokerError {
    what: String,
}

impl fmt::Display for BrokerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl std::error::Error for BrokerError {}

impl BrokerError {
    fn new(doing: &str, error: impl fmt::Display) -> Self {
        Self {
            what: format!("{doing}: {error}"),
        }
    }
}

/// A running broker. Dropping it without [`Broker::stop`] leaves its threads running.
#[derive(Debug)]
pub struct Broker {
    kafka: SocketAddr,
    http: SocketAddr,
    notices: Vec<String>,
    cores: Vec<CoreHandle<()>>,
    senders: CoreSenders,
    support: SupportThread,
    to_support: Sender<ToSupport>,
    _directory: DataDirectory,
}

/// What one core's thread takes with it.
struct CoreSetup {
    settings: CoreSettings,
    image: Image,
    data_dir: PathBuf,
    inbox: Inbox,
    senders: CoreSenders,
    to_support: Sender<ToSupport>,
    faces: FaceSettings,
    /// For Kafka clients and for HTTP.
    faces_bound: Vec<(BoundAddress, Face)>,
    addresses: CoreAddresses,
    listening: Reply<io::Result<()>>,
}

impl Broker {
    /// Starts a broker; comes back when it listens. Logs may still be opening: see
    /// [`Broker::is_ready`].
    ///
    /// # Errors
    /// If the data directory, the metadata, a listener or a core is not to be had.
    pub fn start(mut options: BrokerOptions) -> Result<Self, BrokerError> {
        let broker = BrokerId(options.broker);
        let io_backend = match options.io_backend.try_ring(check_rings) {
            Ok(Some(())) => options.io_backend,
            Ok(None) => IoBackend::Epoll,
            Err(error) => return Err(BrokerError::new("starting a core", error)),
        };
        check_nodes(&options).map_err(|what| BrokerError { what })?;
        // A second broker on one folder hears that before anything of addresses, and a new folder is made only for a broker that
        // has its addresses.
        let is_there = DataDirectory::exists(&options.data_dir);
        let directory = is_there.then(|| open_directory(&options)).transpose()?;
        check_ports(&options).map_err(|what| BrokerError::new("listening", what))?;
        let mut faces_bound = bind_client_listeners(&mut options)?;
        let (kafka, http) = (options.kafka.bind, options.http.bind);
        let cores_bound = (0..options.cores).map(|index| CoreAddresses::take(&options, index));
        let cores_bound = cores_bound.collect::<Result<Vec<_>, _>>()?;
        let startup_server = faces_bound
            .iter()
            .find(|(_, face)| *face == Face::Http && options.cluster.is_some())
            .map(|(socket, _)| StartupServer::start(socket, broker))
            .transpose()
            .map_err(|error| BrokerError::new("listening", error))?;
        let directory = directory.map_or_else(|| open_directory(&options), Ok)?;
        let resources = options
            .resolve_resources()
            .map_err(|error| BrokerError::new("reading the size of the data volume", error))?;
        let placement = place_cores(
            options.cores,
            options.machine_share,
            Some(&options.data_dir),
        )
        .map_err(|error| BrokerError::new("placing the cores", error))?;
        let mut notices: Vec<String> = placement.notice.into_iter().collect();
        if io_backend != IoBackend::Epoll
            && let Err(shortfall) = check_locked_memory(options.cores, resources.io_memory_bytes)
        {
            notices.push(format!("disk I/O will be slower: {shortfall}"));
        }
        let defaults = TopicDefaults {
            partitions: options.partitions_default,
            limits: options.capacity.topics,
            ..TopicDefaults::default()
        };
        let (to_support, wishes) = bounded(SUPPORT_MESSAGES_MAX);
        let (senders, inboxes): (CoreSenders, Vec<Inbox>) = (0..options.cores)
            .map(|_| bounded(INBOX_MESSAGES_MAX))
            .unzip();
        let support_options = support_options(&options, &directory, &defaults, resources);
        let process = support_options.start.process;
        let peers = support_options.peers.clone();
        let control_leader = Arc::clone(&support_options.control_leader);
        let control_faults = Arc::clone(&support_options.control_faults);
        let (support, image) = support::start(support_options, wishes, senders.clone())
            .map_err(|error| BrokerError::new("opening the metadata", error))?;
        drop(startup_server);
        let mut faces = face_settings(&options, &directory, defaults, resources);
        faces.peers = peers.map(|peers| peers.identity);
        faces.control_leader = control_leader;
        faces.control_faults = control_faults;
        let mut replication = ReplicationSettings::default();
        if let Some(cluster) = &options.cluster {
            replication.control_lease_ms = cluster.control_lease_ms;
        }
        let mut cores = Vec::with_capacity(options.cores);
        let mut listening = Vec::with_capacity(options.cores);
        for (index, (inbox, addresses)) in inboxes.into_iter().zip(cores_bound).enumerate() {
            let (ready, wait) = reply();
            let core = CoreIndex(u16::try_from(index).unwrap_or(u16::MAX));
            let setup = CoreSetup {
                settings: CoreSettings {
                    process,
                    producers: ProducerLimits {
                        horizon_ms: options.producer_horizon_ms,
                        memory_bytes: resources.producer_state_bytes,
                    },
                    replication,
                    log: options.flow.log_settings(),
                    ..resources.apply(&options.capacity, CoreSettings::new(broker, core))
                },
                image: image.clone(),
                data_dir: options.data_dir.clone(),
                inbox,
                senders: senders.clone(),
                to_support: to_support.clone(),
                faces: faces.clone(),
                // The first core listens for all of them.
                faces_bound: std::mem::take(&mut faces_bound),
                addresses,
                listening: ready,
            };
            let core_options = CoreOptions {
                cpu: placement.cpus.get(index).copied().flatten(),
                spin_us: if placement.may_spin {
                    options.spin_us
                } else {
                    0
                },
                io_memory_bytes: resources.io_memory_bytes,
                io_backend,
                name: format!("core-{index}"),
                ..CoreOptions::default()
            };
            let handle = run_core(core_options, move || run(setup))
                .map_err(|error| BrokerError::new("starting a core", error))?;
            cores.push(handle);
            listening.push(wait);
        }
        for wait in listening {
            let listens = futures_lite::future::block_on(wait)
                .map_err(|error| BrokerError::new("starting a core", error))?;
            listens.map_err(|error| BrokerError::new("listening", error))?;
        }
        Ok(Self {
            kafka,
            http,
            notices,
            cores,
            senders,
            support,
            to_support,
            _directory: directory,
        })
    }

    /// Where it listens for Kafka clients.
    pub fn kafka_address(&self) -> SocketAddr {
        self.kafka
    }

    /// Where it listens for HTTP.
    pub fn http_address(&self) -> SocketAddr {
        self.http
    }

    /// What the operator should hear about the cores' placement and memory.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Whether every log is open.
    pub fn is_ready(&self) -> bool {
        self.senders.iter().zip(&self.cores).all(|(sender, core)| {
            let (answer, wait) = reply();
            let asked = sender.try_send(ToCore::Report(answer)).is_ok();
            asked && core.answer(wait).is_some_and(|report| report.is_ready)
        })
    }

    /// Comes back when a thread of the broker has ended, which none should before
    /// [`Broker::stop`]; looks every so often.
    pub fn has_failed(&self) -> bool {
        self.support.is_finished() || self.cores.iter().any(CoreHandle::is_finished)
    }

    /// Stops in order: no new connections and publishes, every log checkpointed and marked clean.
    ///
    /// # Errors
    /// If a thread did not end in order. What was acknowledged is safe all the same.
    pub fn stop(self) -> Result<(), BrokerError> {
        let say = |core: &Sender<ToCore>, message| {
            // One that has ended hears nothing, and is told of below.
            let _ = futures_lite::future::block_on(core.send(message));
        };
        let heard = self.senders.iter().map(|core| {
            let (heard, wait) = reply();
            say(core, ToCore::Stop(heard));
            wait
        });
        // Every core hears it before the first one finishes: last answers to clients say that they are the last.
        for (core, wait) in self.cores.iter().zip(heard.collect::<Vec<_>>()) {
            core.answer(wait);
        }
        for core in &self.senders {
            say(core, ToCore::Finish);
        }
        let mut outcome = Ok(());
        for core in self.cores {
            if let Err(error) = core.join() {
                outcome = Err(BrokerError::new("stopping a core", error));
            }
        }
        let _ = futures_lite::future::block_on(self.to_support.send(ToSupport::Stop));
        if let Err(error) = self.support.join() {
            outcome = Err(BrokerError::new("stopping the support thread", error));
        }
        outcome
    }
}

/// Whether the nodes that clients are shown can be told apart, and have cores.
fn check_nodes(options: &BrokerOptions) -> Result<(), String> {
    let Some(nodes) = options.nodes else {
        return Ok(());
    };
    let ports_end = usize::from(nodes.first.port()) + usize::from(nodes.count);
    if !(1..=options.cores).contains(&usize::from(nodes.count)) {
        Err(format!(
            "virtual_nodes = {}, and the broker has {} cores: each node needs one",
            nodes.count, options.cores
        ))
    } else if options.broker >= NODE_STRIDE {
        Err(format!(
            "with virtual_nodes a broker's number is below {NODE_STRIDE}, since its other nodes have the numbers above"
        ))
    } else if nodes.first.port() == 0 || ports_end > usize::from(u16::MAX) + 1 {
        Err(format!(
            "virtual_nodes_listen = {} has no port for each of {} nodes",
            nodes.first, nodes.count
        ))
    } else {
        Ok(())
    }
}

/// Rejects port settings that cannot work.
fn check_ports(options: &BrokerOptions) -> Result<(), String> {
    let kafka = options.kafka.bind;
    if kafka == options.http.bind && kafka.port() != 0 {
        return Err(format!(
            "{kafka} is to serve both Kafka and HTTP: give each its own port"
        ));
    }
    if let Some(ClusterOptions { listen, .. }) = &options.cluster
        && (listen.port() == 0 || options.cores > usize::from(u16::MAX - listen.port()))
    {
        return Err(format!(
            "peer_listen = {listen} needs a fixed port followed by one port for each of {} cores",
            options.cores
        ));
    }
    Ok(())
}

/// Binds the client listeners and stores the bound ports in `options`.
fn bind_client_listeners(
    options: &mut BrokerOptions,
) -> Result<Vec<(BoundAddress, Face)>, BrokerError> {
    let listeners = [
        (&mut options.kafka, Face::Kafka),
        (&mut options.http, Face::Http),
    ];
    let external = options.external_kafka.as_mut().map(|it| (it, Face::Kafka));
    let mut sockets = Vec::new();
    for (listener, face) in listeners.into_iter().chain(external) {
        let socket = take_address(listener.bind, &SocketOptions::default())?;
        listener.bind = socket.address();
        sockets.push((socket, face));
    }
    // The local port of a connection identifies its listener.
    let port = options.kafka.bind.port();
    if options
        .external_kafka
        .as_ref()
        .is_some_and(|it| it.bind.port() == port)
    {
        let what = format!(
            "kafka_listen and external_kafka_listen both use port {port}: give each its own port"
        );
        return Err(BrokerError::new("listening", what));
    }
    Ok(sockets)
}

/// Where one core listens for itself.
struct CoreAddresses {
    /// For Kafka clients that know it as a node.
    node: Option<BoundAddress>,
    /// For cores of other brokers.
    links: Option<BoundAddress>,
}

impl CoreAddresses {
    fn take(options: &BrokerOptions, index: usize) -> Result<Self, BrokerError> {
        let index = u16::try_from(index).unwrap_or(u16::MAX);
        let behind = |mut address: SocketAddr, ports: u16| {
            address.set_port(address.port().saturating_add(ports));
            address
        };
        let node = options.nodes.filter(|nodes| index < nodes.count);
        let node = node.map(|nodes| behind(nodes.first, index));
        let links = options.cluster.as_ref();
        let links = links.map(|cluster| behind(cluster.listen, index.saturating_add(1)));
        let take = |address: Option<SocketAddr>, options: SocketOptions| {
            address
                .map(|address| take_address(address, &options))
                .transpose()
        };
        Ok(Self {
            node: take(node, SocketOptions::default())?,
            links: take(links, SocketOptions::between_brokers())?,
        })
    }
}

fn take_address(address: SocketAddr, options: &SocketOptions) -> Result<BoundAddress, BrokerError> {
    BoundAddress::take_patiently(address, options).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "; another program listens there: choose another port (`--kafka-port`, `--http-port`; 0 takes a free one)"
            }
            _ => "",
        };
        BrokerError::new("listening", format!("{address}: {error}{remedy}"))
    })
}

/// Opens the data directory. A new one is made, once the cluster is known that its broker joins, if it does.
fn open_directory(options: &BrokerOptions) -> Result<DataDirectory, BrokerError> {
    let broker = BrokerId(options.broker);
    let joined = match &options.cluster {
        Some(cluster) if !cluster.join.is_empty() && !DataDirectory::exists(&options.data_dir) => {
            let found = support::find_cluster(&cluster.join, broker, &cluster.secret);
            Some(found.map_err(|error| BrokerError::new("joining the cluster", error))?)
        }
        _ => None,
    };
    let directory = DataDirectory::open(&options.data_dir, broker, joined, clock::wall());
    directory.map_err(|error| {
        let path = options.data_dir.display();
        BrokerError::new(&format!("opening the data directory {path}"), error)
    })
}

fn support_options(
    options: &BrokerOptions,
    directory: &DataDirectory,
    defaults: &TopicDefaults,
    resources: Resources,
) -> SupportOptions {
    let address = |listener: &str, port: u16| Address {
        listener: String::from(listener),
        host: options.kafka.advertised.host.clone(),
        port,
    };
    let process = ProcessId(random_id());
    let broker = BrokerId(options.broker);
    let mut addresses = vec![
        options.kafka.registration("kafka"),
        options.http.registration("http"),
    ];
    let external = options.external_kafka.as_ref();
    addresses.extend(external.map(|listener| listener.registration(EXTERNAL_LISTENER)));
    if let Some(nodes) = options.nodes {
        let last = nodes.first.port().saturating_add(nodes.count - 1);
        let ports = [nodes.first.port(), last];
        addresses.extend(
            NODE_LISTENERS
                .iter()
                .zip(ports)
                .map(|(listener, port)| address(listener, port)),
        );
    }
    if let Some(cluster) = &options.cluster {
        let host = cluster.advertised_host.clone();
        let first_core = address(links::LISTENER, cluster.listen.port() + 1);
        addresses.push(Address { host, ..first_core });
    }
    let peers = options.cluster.as_ref().map(|cluster| PeerSettings {
        identity: PeerIdentity {
            secret: cluster.secret.clone(),
            cluster: directory.cluster(),
            broker,
            process,
        },
        listen: cluster.listen,
        advertised: Endpoint {
            host: cluster.advertised_host.clone(),
            port: cluster.listen.port(),
        }
        .to_string(),
        join: cluster.join.clone(),
    });
    SupportOptions {
        control_leader: Arc::default(),
        control_faults: Arc::default(),
        peers,
        data_dir: options.data_dir.clone(),
        start: BrokerStart {
            broker,
            process,
            zone: options.zone.clone(),
            cores: u16::try_from(options.cores).unwrap_or(u16::MAX),
            addresses,
        },
        defaults: defaults.clone(),
        resources,
    }
}

fn face_settings(
    options: &BrokerOptions,
    directory: &DataDirectory,
    defaults: TopicDefaults,
    resources: Resources,
) -> FaceSettings {
    FaceSettings {
        cluster: directory.cluster().to_string(),
        broker: BrokerId(options.broker),
        zone: options.zone.clone(),
        external_port: options.external_kafka.as_ref().map(|it| it.bind.port()),
        data_dir: std::path::absolute(&options.data_dir).unwrap_or(options.data_dir.clone()),
        auto_create_topics: options.auto_create_topics,
        defaults,
        cores: u16::try_from(options.cores).unwrap_or(u16::MAX),
        virtual_nodes: options.nodes.map_or(0, |nodes| nodes.count),
        resources,
        fetch_sessions_max: options.capacity.fetch_sessions_per_connection,
        request_bytes_per_connection: options.flow.request_bytes_per_connection,
        peers: None,
        control_leader: Arc::default(),
        control_faults: Arc::default(),
    }
}

/// The life of one core.
async fn run(setup: CoreSetup) {
    let disk = Disk::new(&setup.data_dir, setup.faces.resources.open_files);
    let shard = Shard::new(
        setup.settings,
        setup.image,
        disk,
        setup.senders,
        setup.to_support,
        setup.faces,
    );
    let listens = listen(&shard, setup.faces_bound, setup.addresses);
    let failed = listens.is_err();
    let _ = setup.listening.send(listens);
    if failed {
        return;
    }
    spawn_local(log_recovery_progress(Rc::clone(&shard))).detach();
    while let Ok(message) = setup.inbox.recv().await {
        if matches!(message, ToCore::Finish) {
            break;
        }
        if let Some((accepted, face)) = shard.on_message(message) {
            serve(&shard, accepted, face, None);
        }
    }
    shard.finish(STOP_PATIENCE).await;
}

async fn log_recovery_progress(shard: Rc<Shard>) {
    loop {
        crate::uring::sleep(PROGRESS_INTERVAL).await;
        let report = shard.report();
        if report.is_ready || shard.is_stopping() {
            return;
        }
        let (core, (opened, logs)) = (shard.core(), report.opened);
        tracing::info!(%core, opened, logs, "waiting for logs to open and group coordinators to load");
    }
}

/// Listens at all addresses that are this core's.
fn listen(
    shard: &Rc<Shard>,
    faces_bound: Vec<(BoundAddress, Face)>,
    addresses: CoreAddresses,
) -> io::Result<()> {
    if let Some((identity, bound)) = shard.settings().peers.as_ref().zip(addresses.links) {
        links::listen(shard, identity, bound)?;
    }
    for (bound, face) in faces_bound {
        accept_for_all(shard, bound, face)?;
    }
    if let Some(bound) = addresses.node {
        let node = shard.core().get();
        accept(shard, bound, move |shard, accepted| {
            serve(shard, accepted, Face::Kafka, Some(node));
        })?;
    }
    Ok(())
}

/// Deals connections to all cores in turn. The kernel's own spreading over several listeners goes by a hash of addresses,
/// which is uneven for few connections.
fn accept_for_all(shard: &Rc<Shard>, bound: BoundAddress, face: Face) -> io::Result<()> {
    let mut turn = 0_usize;
    accept(shard, bound, move |shard, accepted| {
        shard.deal(turn, accepted, face);
        turn = turn.wrapping_add(1);
    })
}

impl Shard {
    fn deal(self: &Rc<Self>, turn: usize, accepted: Accepted, face: Face) {
        let index = turn % self.core_senders().len();
        if index == usize::from(self.core().get()) {
            serve(self, accepted, face, None);
        } else if let Some(core) = self.core_senders().get(index) {
            // A core whose inbox is full would serve it late at best: the connection is closed.
            if core.try_send(ToCore::Accepted(accepted, face)).is_err() {
                self.counts.refuse(ShardRefusal::Connection);
            }
        }
    }
}

fn serve(shard: &Rc<Shard>, accepted: Accepted, face: Face, node: Option<u16>) {
    let slot = shard.connection_limit.accept(face);
    let counted = shard.count_connection(face);
    let stream = match accepted.into_stream() {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%error, "a connection ended before it was served"),
    };
    let shard = Rc::clone(shard);
    spawn_local(async move {
        let evicted = async {
            slot.evicted().await;
            shard.reject_connection();
        };
        let served = async {
            match face {
                Face::Kafka => crate::kafka::serve(&shard, stream, node, &slot).await,
                Face::Http => crate::http::serve(&shard, stream, &slot).await,
            }
        };
        futures_lite::future::or(evicted, served).await;
        drop(counted);
    })
    .detach();
}
