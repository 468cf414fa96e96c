//! Startup and shutdown of a broker: its cores, support thread and listeners.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use corelog_control::handshake::Secret;
use corelog_engine::controller::{BrokerStart, ControllerSettings, StartupConfig, TopicDefaults};
use corelog_engine::core_state::CoreSettings;
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId};
use corelog_engine::metadata::{Address, ClusterSetting, FeatureRange};
use corelog_engine::partition::compaction::CompactionSettings;
use corelog_engine::partition::protocol::ReplicationSettings;
use corelog_engine::producer::ProducerLimits;
use corelog_engine::store::StoreSettings;
use corelog_net::endpoint::{Endpoint, ListenerAddress};
use corelog_net::http::payloads::UrlSigner;
use corelog_net::kafka::{EXTERNAL_LISTENER, NODE_LISTENERS, NODE_STRIDE};
use corelog_runtime::channel::{SendError, Sender, bounded, deferrable, reply};
use corelog_runtime::{
    BoundAddress, CoreHandle, CoreOptions, IoBackend, SocketOptions, check_io_uring,
    check_locked_memory, clock,
};
use corelog_store::StoreOptions;
use corelog_tuning::probe::MachineShare;

use crate::audit::{AuditLog, AuditWriters};
use crate::authentication::{AuthenticationMode, AuthenticationOptions};
use crate::connection_limit::Protocol;
use crate::cpus::Cpus;
use crate::data_directory::drives::{any_exists, directory_to_adopt, reject_unformatted};
use crate::data_directory::objects::{
    DEFAULT_DIRECTORY, StorePaths, contains_files, missing_directory,
};
use crate::data_directory::{BrokenDrives, DataDirectory, FindCluster};
use crate::data_loss::remedy;
use crate::event_loop::{self, CoreAddresses, CoreSetup};
use crate::handlers::StartHandlers;
use crate::io_limits::IoLimits;
use crate::mesh::{
    CoreSenders, INBOX_BULK_MESSAGES_MAX, INBOX_MESSAGES_MAX, Inbox, SUPPORT_MESSAGES_MAX, ToCore,
    ToSupport,
};
use crate::object_store;
use crate::password_hashing::hash_password_file;
use crate::randomness::random_id;
use crate::resources::{Capacity, ProcessLimits, ResourceOptions, Resources};
use crate::settings::{ApiSettings, AuthenticationSettings, DriveSettings};
use crate::support::certificates::CertificateReloader;
use crate::support::drives::Drives;
use crate::support::preflight::{Preflight, SettingsLoader, StartSettings};
use crate::support::schema_relay::{self, SchemaRegistryOptions};
use crate::support::startup::StartupServer;
use crate::support::{
    self, InitialOperator, LogFilter, PeerSettings, SupportOptions, SupportThread,
};
use crate::tls::TlsOptions;
use crate::tls::peer::PeerIdentity;

/// The configuration of a broker.
#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// The directory for logs and metadata.
    pub data_dir: PathBuf,
    /// One existing directory for each drive. Unless it is empty, it replaces `data_dir`.
    pub data_dirs: Vec<PathBuf>,
    /// The ids of drives whose data is given up.
    pub removed_drives: Vec<String>,
    /// How long one of several drives may hang before it counts as failed, in milliseconds.
    pub drive_timeout_ms: u64,
    /// The feature levels that the broker announces. Only tests change them.
    pub feature_levels: FeatureRange,
    /// The broker ID.
    pub broker: u32,
    /// The broker's zone.
    pub zone: String,
    /// The number of cores to run.
    pub cores: usize,
    /// The CPU of each core. If empty, they are chosen from the topology.
    pub cpus: Vec<usize>,
    /// See [`CoreOptions::create_arena`]. Only the binary knows its allocator.
    pub create_arena: Option<fn() -> io::Result<()>>,
    /// The broker's position among the brokers that share this machine.
    pub machine_share: MachineShare,
    /// The Kafka listener. Port 0 selects a free port.
    pub kafka: ListenerAddress,
    /// A second Kafka listener, for clients in another network.
    pub external_kafka: Option<ListenerAddress>,
    /// The port of the advertised host of `external_kafka` that leads to the HTTP listener.
    pub external_http_port: Option<u16>,
    /// The HTTP listener. Port 0 selects a free port.
    pub http: ListenerAddress,
    /// The registry to which schema lookups are relayed, if any.
    pub schema_registry: Option<SchemaRegistryOptions>,
    /// The virtual node listener, if enabled.
    pub nodes: Option<VirtualNodeOptions>,
    /// TLS for clients and between brokers.
    pub tls: TlsOptions,
    /// Memory, disk and connection limits.
    pub resources: ResourceOptions,
    /// Caps on topics, partitions, groups and fetches.
    pub capacity: Capacity,
    /// How clients are authenticated.
    pub authentication: AuthenticationOptions,
    /// Whether an unknown topic is created when a client first uses it.
    pub auto_create_topics: bool,
    /// Whether retry logs are kept on the brokers, cores and leader of their source partitions.
    pub colocate_retry_logs: bool,
    /// Whether followers move to less loaded cores and brokers.
    pub balance_replicas: bool,
    /// The default partition count of new topics.
    pub default_partitions: u32,
    /// The number of group coordinators and of transaction coordinators of a new cluster.
    pub coordinator_partitions: u32,
    /// The length of a core's inbox from which publishes wait. It must be below [`INBOX_MESSAGES_MAX`]. Only tests change it.
    pub inbox_bulk_messages: usize,
    /// How long an idle core busy-polls before it sleeps, in microseconds. Applies only if every
    /// core has a dedicated CPU.
    pub busy_poll_us: u64,
    /// The kernel interface for I/O.
    pub io_backend: IoBackend,
    /// Limits on in-flight disk writes and requests.
    pub io_limits: IoLimits,
    /// See [`ProducerLimits::horizon_ms`].
    pub producer_horizon_ms: u64,
    /// The object store. Without a URL, a standalone broker uses a subdirectory of `data_dir`, and a cluster has none.
    pub object_store: StoreOptions,
    /// Lifetimes, sizes and rates of tiered storage, large payloads and the scrubber.
    pub store_settings: StoreSettings,
    /// The memory and rate of compaction on each core.
    pub compaction: CompactionSettings,
    /// The filter of the broker's log.
    pub log_filter: LogFilter,
    /// The time limit of [`Broker::hand_over`], in milliseconds.
    pub shutdown_handover_ms: u64,
    /// Cluster membership settings, or `None` for a standalone broker.
    pub cluster: Option<ClusterOptions>,
    /// Reads the configuration again, so that health can report one that would fail the next start.
    pub settings_loader: Option<SettingsLoader>,
}

/// A Kafka listener that presents the broker as several nodes, each backed by one or more cores.
/// Clients then connect directly to the node that owns a partition.
#[derive(Clone, Copy, Debug)]
pub struct VirtualNodeOptions {
    /// The address of the first node. The other nodes use the following ports.
    pub first: SocketAddr,
    /// The number of nodes, from 1 to the number of cores.
    pub count: u16,
}

/// Settings of a broker in a multi-broker cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The control plane's listen address. The cores use the following ports.
    pub listen: SocketAddr,
    /// The host name or IP address advertised to other brokers.
    pub advertised_host: String,
    /// Control plane addresses (`host:port`) of the seed brokers. Empty for the first broker of a
    /// cluster. Also used to find members whose addresses changed.
    pub seed_brokers: Vec<String>,
    /// The shared secret that authenticates brokers to each other.
    pub secret: Secret,
    /// The longest round trip between two brokers, in milliseconds. Zero within a region.
    pub round_trip_ms: u64,
    /// How long a leader accepts publishes after the controller's last response, in milliseconds.
    pub control_lease_ms: u64,
}

impl BrokerOptions {
    /// Checks the listeners and the virtual nodes as a start does, but without binding a port.
    ///
    /// # Errors
    /// The first conflict, with its remedy.
    pub fn check_listeners(&self) -> Result<(), String> {
        check_nodes(self)?;
        check_ports(self)
    }

    fn round_trip_ms(&self) -> u64 {
        self.cluster
            .as_ref()
            .map_or(0, |cluster| cluster.round_trip_ms)
    }

    /// Returns the default options, with loopback listeners and data in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            data_dirs: Vec::new(),
            removed_drives: Vec::new(),
            drive_timeout_ms: 20_000,
            feature_levels: FeatureRange::SUPPORTED,
            broker: 1,
            zone: String::from("a"),
            cores: 1,
            cpus: Vec::new(),
            create_arena: None,
            machine_share: MachineShare::WHOLE,
            kafka: ListenerAddress::loopback(9092),
            external_kafka: None,
            external_http_port: None,
            http: ListenerAddress::loopback(8080),
            schema_registry: None,
            nodes: None,
            tls: TlsOptions::default(),
            resources: ResourceOptions::default(),
            capacity: Capacity::default(),
            authentication: AuthenticationOptions::default(),
            auto_create_topics: true,
            colocate_retry_logs: true,
            balance_replicas: true,
            default_partitions: 1,
            coordinator_partitions: corelog_engine::limits::OFFSETS_TOPIC_PARTITIONS,
            inbox_bulk_messages: INBOX_BULK_MESSAGES_MAX,
            busy_poll_us: 0,
            io_backend: IoBackend::Auto,
            io_limits: IoLimits::default(),
            producer_horizon_ms: ProducerLimits::default().horizon_ms,
            object_store: StoreOptions::default(),
            store_settings: StoreSettings::default(),
            compaction: CompactionSettings::default(),
            log_filter: LogFilter::default(),
            shutdown_handover_ms: 30_000,
            cluster: None,
            settings_loader: None,
        }
    }

    fn startup_config(&self) -> StartupConfig {
        let (capacity, topics, store) = (self.capacity, self.capacity.topics, self.store_settings);
        let mut config = StartupConfig::default();
        config.set(ClusterSetting::AutoCreateTopics, self.auto_create_topics);
        config.set(ClusterSetting::DefaultPartitions, self.default_partitions);
        config.set(ClusterSetting::TopicsMax, topics.topics_max);
        config.set(
            ClusterSetting::PartitionsPerTopicMax,
            topics.partitions_per_topic_max,
        );
        config.set(
            ClusterSetting::PartitionsPerBrokerMax,
            topics.partitions_per_broker_max,
        );
        config.set(ClusterSetting::MetadataBytesMax, topics.metadata_bytes_max);
        config.set(ClusterSetting::GroupsPerCoreMax, capacity.groups_per_core);
        config.set(
            ClusterSetting::MembersPerGroupMax,
            capacity.members_per_group,
        );
        config.set(
            ClusterSetting::OffsetsPerGroupMax,
            capacity.offsets_per_group,
        );
        config.set(
            ClusterSetting::GroupSessionTimeoutMs,
            capacity.group_session_timeout_ms,
        );
        config.set(ClusterSetting::ColocateRetryLogs, self.colocate_retry_logs);
        config.set(ClusterSetting::BalanceReplicas, self.balance_replicas);
        config.set(ClusterSetting::ProducerHorizonMs, self.producer_horizon_ms);
        config.set(ClusterSetting::ObjectUrlTtlMs, store.url_ttl_ms);
        config.set(ClusterSetting::ObjectGraceMs, store.grace_ms);
        config.set(
            ClusterSetting::ObjectSweepIntervalMs,
            store.sweep_interval_ms,
        );
        config.set(ClusterSetting::RemoteUploadRate, store.upload_bytes_per_s);
        config.set(ClusterSetting::CompactionRate, self.compaction.bytes_per_s);
        config.set(ClusterSetting::ScrubRate, store.scrub_bytes_per_s);
        config.set(ClusterSetting::ScrubIntervalMs, store.scrub_interval_ms);
        config.set(ClusterSetting::LogLevel, &self.log_filter.startup);
        if let Some(cluster) = &self.cluster {
            config.set(ClusterSetting::ControlLeaseMs, cluster.control_lease_ms);
        }
        config
    }

    /// Derives the memory, disk and connection limits that are not set explicitly.
    pub fn resolve_resources(&self) -> io::Result<Resources> {
        let limits = ProcessLimits::detect(self.machine_share.brokers);
        self.resources.resolve(limits, self.cores, &self.data_dir)
    }
}

/// A failure to start or stop a broker.
#[derive(Debug)]
pub struct BrokerError {
    message: String,
    /// The drives that have caused it.
    broken: BrokenDrives,
}

impl fmt::Display for BrokerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for BrokerError {}

impl BrokerError {
    fn new(operation: &str, error: impl fmt::Display) -> Self {
        Self::from_message(format!("{operation}: {error}"))
    }

    fn from_message(message: String) -> Self {
        let broken = BrokenDrives::default();
        Self { message, broken }
    }

    /// Keeps the drives that `error` names.
    fn from_io(operation: &str, error: &io::Error) -> Self {
        Self {
            broken: BrokenDrives::of(error),
            ..Self::new(operation, error)
        }
    }
}

/// A running broker. Dropping it without [`Broker::stop`] leaves its threads running.
#[derive(Debug)]
pub struct Broker {
    kafka: SocketAddr,
    external_kafka: Option<SocketAddr>,
    http: SocketAddr,
    notices: Vec<String>,
    cores: Vec<CoreHandle<()>>,
    senders: CoreSenders,
    support: SupportThread,
    to_support: Sender<ToSupport>,
    handover_timeout: Duration,
    _audit_writers: AuditWriters,
    directory: DataDirectory,
    drives: Drives,
    _certificates: CertificateReloader,
}

impl Broker {
    /// Starts a broker and returns once it is listening. Logs may still be opening: see
    /// [`Broker::is_ready`]. The `handlers` serve its clients, and come from `corelog_service::handlers`.
    ///
    /// # Errors
    /// If the data directory or the metadata cannot be opened, a listener cannot be bound, or a
    /// core fails to start.
    pub fn start(options: BrokerOptions, handlers: &StartHandlers) -> Result<Self, BrokerError> {
        let mut broken = BrokenDrives::default();
        loop {
            let error = match Self::start_without(options.clone(), handlers, &broken) {
                Ok(broker) => return Ok(broker),
                Err(error) => error,
            };
            if !broken.merge(&error.broken) || broken.count() >= options.data_dirs.len() {
                return Err(error);
            }
            tracing::error!(%error, "a drive broke during the start; starting again without it");
        }
    }

    /// One attempt of [`Broker::start`].
    fn start_without(
        mut options: BrokerOptions,
        handlers: &StartHandlers,
        broken: &BrokenDrives,
    ) -> Result<Self, BrokerError> {
        let broker = BrokerId(options.broker);
        let io_backend = match options.io_backend.try_ring(check_io_uring) {
            Ok(Some(())) => options.io_backend,
            Ok(None) => IoBackend::Epoll,
            Err(error) => return Err(BrokerError::new("failed to start a core", error)),
        };
        let mut cpus = Cpus::choose(options.cores, &options.cpus, options.machine_share)
            .map_err(BrokerError::from_message)?;
        check_nodes(&options).map_err(BrokerError::from_message)?;
        if options.data_dirs.is_empty() {
            options.data_dirs.push(options.data_dir.clone());
        } else if !any_exists(&options.data_dirs) {
            // Unlike `data_dir`, these are never created, even if there is only one.
            options
                .data_dirs
                .iter()
                .try_for_each(|path| reject_unformatted(path))
                .map_err(|error| BrokerError::new("failed to open the drives", error))?;
        }
        // Invalid settings are reported before a directory is created.
        let configured_store = resolve_store(&options, &options.data_dirs[0], false)?;
        // An adoption cannot be undone.
        if configured_store.is_none()
            && options.data_dirs.len() > 1
            && let Some(directory) = directory_to_adopt(&options.data_dirs)
            && contains_files(&directory.join(DEFAULT_DIRECTORY))
        {
            return Err(stranded_objects(&directory));
        }
        let peer_host = options
            .cluster
            .as_ref()
            .map(|cluster| cluster.advertised_host.clone());
        let certificates = CertificateReloader::start(&options.tls, peer_host)
            .map_err(|error| BrokerError::new("failed to configure TLS", error))?;
        let password_file = options
            .authentication
            .initial_operator_password_file
            .as_deref();
        let operator_credentials = password_file
            .map(hash_password_file)
            .transpose()
            .map_err(|error| BrokerError::new("invalid initial_operator_password_file", error))?;
        // An existing directory is locked before binding, so that a duplicate broker reports the
        // lock conflict instead of a port conflict. A new directory is created only after binding
        // succeeds.
        let exists = any_exists(&options.data_dirs);
        let directory = exists
            .then(|| open_directory(&options, broken, &certificates))
            .transpose()?;
        check_ports(&options).map_err(|message| BrokerError::new("failed to listen", message))?;
        let mut client_sockets = bind_client_listeners(&mut options)?;
        let (kafka, http) = (options.kafka.bind, options.http.bind);
        let core_addresses = (0..options.cores).map(|index| bind_core_addresses(&options, index));
        let core_addresses = core_addresses.collect::<Result<Vec<_>, _>>()?;
        let startup_server = client_sockets
            .iter()
            .find(|(_, protocol)| *protocol == Protocol::Http && options.cluster.is_some())
            .map(|(socket, _)| {
                let is_required = options.authentication.mode == AuthenticationMode::Required;
                StartupServer::start(socket, &certificates, broker, is_required)
            })
            .transpose()
            .map_err(|error| BrokerError::new("failed to listen", error))?;
        let directory =
            directory.map_or_else(|| open_directory(&options, broken, &certificates), Ok)?;
        options.data_dir = directory.path().to_owned();
        let store_error =
            |error| BrokerError::from_io("failed to configure the object store", &error);
        let store_paths = StorePaths::resolve(directory.members()).map_err(store_error)?;
        let has_default_store = options.cluster.is_none() && directory.members().drives.len() == 1;
        let settings = options.clone();
        let store_options = store_paths
            .drive
            .run(move |root| Ok(resolve_store(&settings, root, has_default_store)))
            .map_err(store_error)??;
        if store_options.is_none() && store_paths.default_store.is_some() {
            return Err(stranded_objects(&store_paths.drive.path));
        }
        let (members, settings) = (&directory.members().drives, options.clone());
        let resources = members[0]
            .run(move |_| settings.resolve_resources())
            .map_err(|error| {
                BrokerError::from_io("failed to read the size of the data volume", &error)
            })?;
        cpus.locate_drives(members)
            .map_err(|error| BrokerError::from_io("failed to find the devices", &error))?;
        let mut notices = Vec::new();
        if io_backend != IoBackend::Epoll
            && let Err(shortfall) = check_locked_memory(options.cores, resources.io_memory_bytes)
        {
            notices.push(format!("disk I/O will be slower: {shortfall}"));
        }
        let defaults = TopicDefaults {
            partitions: options.default_partitions,
            coordinator_partitions: options.coordinator_partitions,
            limits: options.capacity.topics,
            colocate_retry_logs: options.colocate_retry_logs,
            ..TopicDefaults::default()
        };
        let (to_support, support_inbox) = bounded(SUPPORT_MESSAGES_MAX);
        let (senders, inboxes): (CoreSenders, Vec<Inbox>) = (0..options.cores)
            .map(|_| deferrable(INBOX_MESSAGES_MAX))
            .unzip();
        let mut support_options =
            support_options(&options, &certificates, &directory, &defaults, resources);
        support_options.has_object_store = store_options.is_some();
        let (authentication, last_key_load) = options
            .authentication
            .start(&options.http.advertised.host, &senders)
            .map_err(BrokerError::from_message)?;
        support_options.preflight.token_keys = last_key_load;
        let schema_relay = options
            .schema_registry
            .as_ref()
            .map(schema_relay::start)
            .transpose()
            .map_err(|error| BrokerError::new("failed to start the schema relay", error))?;
        let audit_drives = support_options.drives.clone();
        let audit_directories = move || {
            let working = audit_drives.working().into_iter();
            working.map(|(_, path)| path.join("audit")).collect()
        };
        let (audit, audit_writers) = AuditLog::start(audit_directories, broker)
            .map_err(|error| BrokerError::new("failed to start the audit log", error))?;
        support_options.initial_operator =
            operator_credentials.map(|credentials| InitialOperator {
                credentials,
                reset: options.authentication.reset_operator_password,
                audit: audit.clone(),
            });
        let incarnation = support_options.start.incarnation;
        let peers = support_options.peers.clone();
        let drives = support_options.drives.clone();
        let controller_id = Arc::clone(&support_options.controller_id);
        let control_faults = Arc::clone(&support_options.control_faults);
        let (support, image, time) =
            support::start(support_options, support_inbox, senders.clone()).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::InvalidData => {
                        BrokerError::new("failed to recover the logs", error)
                    }
                    _ => BrokerError::from_io("failed to open the metadata", &error),
                }
            })?;
        drop(startup_server);
        let mut api_settings =
            build_api_settings(&options, &certificates, &directory, defaults, resources);
        api_settings.peers = peers.map(|peers| peers.identity);
        api_settings.authentication = authentication;
        api_settings.schema_relay = schema_relay;
        if api_settings.requires_authentication && !image.registry().has_operator() {
            notices.push(String::from("authentication is required, but the cluster has no operator; set initial_operator_password_file"));
        }
        if has_default_store
            && options.object_store.url.is_empty()
            && let Some(missing) =
                missing_directory(&store_paths.drive.path, &image, directory.cluster())
        {
            let cause = format!(
                "{} is missing. {}",
                missing.display(),
                remedy(&options.data_dir)
            );
            return Err(BrokerError::new("failed to open the object store", cause));
        }
        let prefix = object_store::prefix(&image, directory.cluster());
        let default_store = store_paths.default_store.as_deref();
        api_settings.store =
            object_store::open(store_options, prefix, &image, default_store, &mut notices)
                .map_err(|error| BrokerError::new("failed to open the object store", error))?;
        if let Some(store) = api_settings
            .store
            .as_ref()
            .and_then(|store| store.directory())
            && let Some(drive) = store_paths.drive_containing(&store)
        {
            drives.set_store_root(drive);
            if members.len() > 1 {
                notices.push(format!(
                    "the object store is on the drive {}, whose failure would affect the large payloads and tiered segments of all drives",
                    drive.display()
                ));
            }
        }
        api_settings.controller_id = controller_id;
        api_settings.control_faults = control_faults;
        notices.extend(crate::socket_buffers::check(options.round_trip_ms()));
        let mut replication =
            ReplicationSettings::default().with_round_trip(options.round_trip_ms());
        if let Some(cluster) = &options.cluster {
            replication.control_lease_ms = cluster.control_lease_ms;
        }
        // Until here, recovery could use every CPU.
        notices.extend(cpus.reserve_for_cores());
        let mut cores = Vec::with_capacity(options.cores);
        let mut listening = Vec::with_capacity(options.cores);
        for (index, (inbox, addresses)) in inboxes.into_iter().zip(core_addresses).enumerate() {
            let (ready, receiver) = reply();
            let core = CoreIndex(u16::try_from(index).unwrap_or(u16::MAX));
            certificates.subscribe(senders[index].clone());
            let setup = CoreSetup {
                time,
                settings: CoreSettings {
                    incarnation,
                    producers: ProducerLimits {
                        horizon_ms: options.producer_horizon_ms,
                        memory_bytes: resources.producer_state_bytes,
                    },
                    floors: directory
                        .floors()
                        .subset(image.replicas_on_core(broker, core).map(|hosted| hosted.id)),
                    replication,
                    drives: drives.core_settings(&image, broker, core, cpus.near_drives(index)),
                    store: options.store_settings,
                    compaction: options.compaction,
                    log: options.io_limits.log_settings(),
                    ..resources.apply(&options.capacity, CoreSettings::new(broker, core))
                },
                image: image.clone(),
                audit: audit.clone(),
                inbox,
                senders: senders.clone(),
                to_support: to_support.clone(),
                api_settings: api_settings.clone(),
                handlers: Arc::clone(handlers),
                // The first core accepts client connections for all cores.
                client_sockets: std::mem::take(&mut client_sockets),
                addresses,
                listening: ready,
            };
            let core_options = CoreOptions {
                busy_poll_us: options.busy_poll_us,
                create_arena: options.create_arena,
                io_memory_bytes: resources.io_memory_bytes,
                io_backend,
                name: format!("core-{index}"),
                ..CoreOptions::default()
            };
            let handle = event_loop::start(cpus.place(index, core_options), setup)
                .map_err(|error| BrokerError::new("failed to start a core", error))?;
            cores.push(handle);
            listening.push(receiver);
        }
        for receiver in listening {
            let listen_result = futures_lite::future::block_on(receiver)
                .map_err(|error| BrokerError::new("failed to start a core", error))?;
            listen_result.map_err(|error| BrokerError::new("failed to listen", error))?;
        }
        Ok(Self {
            kafka,
            external_kafka: options.external_kafka.map(|listener| listener.bind),
            http,
            notices,
            cores,
            senders,
            support,
            to_support,
            handover_timeout: Duration::from_millis(options.shutdown_handover_ms),
            _audit_writers: audit_writers,
            drives,
            directory,
            _certificates: certificates,
        })
    }

    /// The bound address of the Kafka listener.
    pub fn kafka_address(&self) -> SocketAddr {
        self.kafka
    }

    /// The bound address of the external Kafka listener, if there is one.
    pub fn external_kafka_address(&self) -> Option<SocketAddr> {
        self.external_kafka
    }

    /// The bound address of the HTTP listener.
    pub fn http_address(&self) -> SocketAddr {
        self.http
    }

    /// Notices for the operator, such as about CPU affinity and locked memory.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Whether every log is open.
    pub fn is_ready(&self) -> bool {
        self.senders.iter().zip(&self.cores).all(|(sender, core)| {
            let (reply_to, receiver) = reply();
            let is_sent = sender.try_send(ToCore::Report(reply_to)).is_ok();
            is_sent
                && core
                    .wait_for_reply(receiver)
                    .is_some_and(|report| report.is_ready)
        })
    }

    /// Whether a thread of the broker has exited, which is a failure before [`Broker::stop`].
    pub fn has_failed(&self) -> bool {
        self.support.is_finished() || self.cores.iter().any(CoreHandle::is_finished)
    }

    /// The cause after [`Broker::has_failed`]. The remaining threads keep running.
    pub fn into_failure(self) -> BrokerError {
        if self.support.is_finished()
            && let Err(error) = self.support.join()
        {
            return BrokerError::new("the broker stopped", error);
        }
        let message = "a broker thread exited unexpectedly; see the log above. Acknowledged records are safe; restart the broker";
        BrokerError::from_message(message.into())
    }

    /// Moves the broker's leaders, coordinators and controller to other brokers, and waits until clients have followed, for at most
    /// `shutdown_handover_ms`. The broker keeps serving, and gets no leaders until it restarts. [`Broker::stop`] should follow.
    pub fn hand_over(&self) {
        let (done, receiver) = reply();
        let message = ToSupport::HandOver(self.handover_timeout, done);
        let mut handover = std::pin::pin!(async {
            if self.to_support.send(message).await.is_ok() {
                let _ = receiver.await;
            }
        });
        // A support thread that has failed or is blocked never replies.
        let started_at = corelog_runtime::clock::Stopwatch::start();
        while futures_lite::future::block_on(futures_lite::future::poll_once(&mut handover))
            .is_none()
            && !self.has_failed()
            && started_at.elapsed() < self.handover_timeout + Duration::from_secs(1)
        {
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Shuts down gracefully: rejects new connections and publishes, then checkpoints every log and
    /// marks it clean.
    ///
    /// # Errors
    /// If a thread did not exit cleanly. Acknowledged records remain durable.
    pub fn stop(self) -> Result<(), BrokerError> {
        let send = |core: &Sender<ToCore>, message| {
            // Sending fails only if the core has exited, which the join below reports.
            let _ = futures_lite::future::block_on(core.send(message));
        };
        let ack = self.senders.iter().map(|core| {
            let (ack, receiver) = reply();
            send(core, ToCore::Stop(ack));
            receiver
        });
        // All cores must acknowledge the stop before any exits, so that final responses announce
        // that the connection closes.
        for (core, receiver) in self.cores.iter().zip(ack.collect::<Vec<_>>()) {
            core.wait_for_reply(receiver);
        }
        for core in &self.senders {
            send(core, ToCore::Finish);
        }
        let mut outcome = Ok(());
        for (core, inbox) in self.cores.into_iter().zip(&self.senders) {
            if is_stuck_on_drive(&core, inbox, &self.drives) {
                continue;
            }
            if let Err(error) = core.join() {
                outcome = Err(BrokerError::new("failed to stop a core", error));
            }
        }
        let _ = futures_lite::future::block_on(self.to_support.send(ToSupport::Stop));
        if let Err(error) = self.support.join() {
            outcome = Err(BrokerError::new("failed to stop the support thread", error));
        }
        // The writes of a core that was left behind could overtake a replay.
        if outcome.is_ok()
            && self.drives.working().len() == self.drives.list().len()
            && let Err(error) = self.directory.close()
        {
            tracing::warn!(%error, "failed to remove the journals; the next start replays them");
        }
        outcome
    }
}

/// Waits for a stopping core. Returns true if it has closed its logs, but may never exit because of I/O on a hung drive.
fn is_stuck_on_drive(core: &CoreHandle<()>, inbox: &Sender<ToCore>, drives: &Drives) -> bool {
    while drives.list().len() > 1 && !core.is_finished() {
        if drives.working().len() < drives.list().len()
            && matches!(inbox.try_send(ToCore::Finish), Err(SendError::Closed(_)))
        {
            return true;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    false
}

fn resolve_store(
    options: &BrokerOptions,
    root: &Path,
    has_default: bool,
) -> Result<Option<StoreOptions>, BrokerError> {
    object_store::resolve(
        options.object_store.clone(),
        options.cores,
        root,
        has_default,
    )
    .map_err(|error| BrokerError::new("failed to configure the object store", error))
}

/// The error of a broker that has no store, although the default store in `root` contains objects.
fn stranded_objects(root: &Path) -> BrokerError {
    let message = format!(
        "{} contains objects, but a broker with peers or several drives has no default store; move them to a shared or redundant store and \
         set object_store_url (docs/tiered-storage.md)",
        root.join(DEFAULT_DIRECTORY).display()
    );
    BrokerError::new("failed to configure the object store", message)
}

/// Checks that every virtual node has a core, a unique ID and a port.
fn check_nodes(options: &BrokerOptions) -> Result<(), String> {
    let Some(nodes) = options.nodes else {
        return Ok(());
    };
    let ports_end = usize::from(nodes.first.port()) + usize::from(nodes.count);
    if !(1..=options.cores).contains(&usize::from(nodes.count)) {
        Err(format!(
            "virtual_nodes = {} must be between 1 and the number of cores ({})",
            nodes.count, options.cores
        ))
    } else if options.broker >= NODE_STRIDE {
        Err(format!(
            "virtual_nodes requires a broker ID below {NODE_STRIDE}: higher IDs are reserved \
             for virtual nodes"
        ))
    } else if nodes.first.port() == 0 || ports_end > usize::from(u16::MAX) + 1 {
        Err(format!(
            "virtual_nodes_listen = {} needs a fixed, consecutive port for each of {} nodes",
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
            "{kafka} is configured for both Kafka and HTTP: give each its own port"
        ));
    }
    // The local port of a connection identifies its listener.
    let (port, external) = (kafka.port(), options.external_kafka.as_ref());
    if port != 0 && external.is_some_and(|listener| listener.bind.port() == port) {
        return Err(format!(
            "kafka_listen and external_kafka_listen both use port {port}: give each its own port"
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
) -> Result<Vec<(BoundAddress, Protocol)>, BrokerError> {
    let listeners = [
        (&mut options.kafka, Protocol::Kafka),
        (&mut options.http, Protocol::Http),
    ];
    let external = options
        .external_kafka
        .as_mut()
        .map(|listener| (listener, Protocol::Kafka));
    let mut sockets = Vec::new();
    for (listener, protocol) in listeners.into_iter().chain(external) {
        let socket = bind_address(listener.bind, &SocketOptions::default())?;
        listener.bind = socket.address();
        sockets.push((socket, protocol));
    }
    // The kernel may have chosen the same port for two addresses.
    check_ports(options).map_err(|message| BrokerError::new("failed to listen", message))?;
    Ok(sockets)
}

fn bind_core_addresses(
    options: &BrokerOptions,
    index: usize,
) -> Result<CoreAddresses, BrokerError> {
    let index = u16::try_from(index).unwrap_or(u16::MAX);
    let add_to_port = |mut address: SocketAddr, ports: u16| {
        address.set_port(address.port().saturating_add(ports));
        address
    };
    let node = options.nodes.filter(|nodes| index < nodes.count);
    let node = node.map(|nodes| add_to_port(nodes.first, index));
    let links = options.cluster.as_ref();
    let links = links.map(|cluster| add_to_port(cluster.listen, index.saturating_add(1)));
    let bind = |address: Option<SocketAddr>, options: SocketOptions| {
        address
            .map(|address| bind_address(address, &options))
            .transpose()
    };
    Ok(CoreAddresses {
        node: bind(node, SocketOptions::default())?,
        links: bind(links, SocketOptions::inter_broker())?,
    })
}

fn bind_address(address: SocketAddr, options: &SocketOptions) -> Result<BoundAddress, BrokerError> {
    BoundAddress::bind_with_retry(address, options).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "; another program listens there: choose another port (`--kafka-port`, \
                 `--http-port`; 0 selects a free port)"
            }
            _ => "",
        };
        BrokerError::new("failed to listen", format!("{address}: {error}{remedy}"))
    })
}

/// Opens or creates the data directory. A joining broker fetches the cluster ID before it creates
/// the directory.
fn open_directory(
    options: &BrokerOptions,
    broken: &BrokenDrives,
    certificates: &CertificateReloader,
) -> Result<DataDirectory, BrokerError> {
    let broker = BrokerId(options.broker);
    let cluster = options.cluster.as_ref();
    let seeded = cluster.filter(|cluster| !cluster.seed_brokers.is_empty());
    let find_cluster = seeded.map(|cluster| {
        move || {
            let tls = certificates.for_control_plane();
            support::find_cluster(&cluster.seed_brokers, broker, &cluster.secret, tls)
        }
    });
    let find_cluster = find_cluster.as_ref().map(|find| find as FindCluster<'_>);
    let joined_cluster = find_cluster
        .filter(|_| !any_exists(&options.data_dirs))
        .map(|find| find())
        .transpose()
        .map_err(|error| BrokerError::new("failed to join the cluster", error))?;
    let directory = DataDirectory::open(
        &options.data_dirs,
        &options.removed_drives,
        broken,
        broker,
        joined_cluster,
        find_cluster,
        clock::wall(),
    );
    directory.map_err(|error| {
        let path =
            Vec::from_iter(options.data_dirs.iter().map(|path| path.to_string_lossy())).join(", ");
        BrokerError::from_io(&format!("failed to open the data directory {path}"), &error)
    })
}

fn preflight(options: &BrokerOptions) -> Preflight {
    let cluster = options.cluster.as_ref();
    Preflight {
        running: StartSettings {
            broker: options.broker,
            data_dirs: options.data_dirs.clone(),
            removed_drives: options.removed_drives.clone(),
            has_seeds: cluster.is_some_and(|cluster| !cluster.seed_brokers.is_empty()),
            secret: cluster.map(|cluster| cluster.secret.clone()),
            peer_host: cluster.map(|cluster| cluster.advertised_host.clone()),
            tls: options.tls.clone(),
            password_file: options
                .authentication
                .initial_operator_password_file
                .clone(),
            oauth: options.authentication.oauth.clone(),
            store: options.object_store.clone(),
        },
        loader: options.settings_loader.clone(),
        token_keys: None,
    }
}

fn support_options(
    options: &BrokerOptions,
    certificates: &CertificateReloader,
    directory: &DataDirectory,
    defaults: &TopicDefaults,
    resources: Resources,
) -> SupportOptions {
    let address = |listener: &str, port: u16| Address {
        listener: String::from(listener),
        host: options.kafka.advertised.host.clone(),
        port,
    };
    let incarnation = IncarnationId(random_id());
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
        let first_core = address(crate::mesh::PEER_LISTENER, cluster.listen.port() + 1);
        addresses.push(Address { host, ..first_core });
    }
    let peers = options.cluster.as_ref().map(|cluster| PeerSettings {
        identity: PeerIdentity {
            secret: cluster.secret.clone(),
            cluster: directory.cluster(),
            broker,
            incarnation,
        },
        tls: certificates.for_control_plane(),
        listen: cluster.listen,
        advertised: Endpoint {
            host: cluster.advertised_host.clone(),
            port: cluster.listen.port(),
        }
        .to_string(),
        seed_brokers: cluster.seed_brokers.clone(),
    });
    SupportOptions {
        preflight: preflight(options),
        requires_authentication: options.authentication.mode == AuthenticationMode::Required,
        initial_operator: None,
        has_object_store: false,
        log_filter: options.log_filter.clone(),
        controller_id: Arc::default(),
        control_faults: Arc::default(),
        peers,
        data_dir: options.data_dir.clone(),
        drives: Drives::new(directory.members(), options.drive_timeout_ms),
        identity: directory.identity(),
        losses: directory.losses().clone(),
        floors: directory.floors().clone(),
        feature_levels: options.feature_levels,
        start: BrokerStart {
            broker,
            incarnation,
            zone: options.zone.clone(),
            cores: u16::try_from(options.cores).unwrap_or(u16::MAX),
            addresses,
        },
        defaults: defaults.clone(),
        controller: ControllerSettings {
            partitions_per_broker_max: defaults.limits.partitions_per_broker_max,
            colocate_retry_logs: options.colocate_retry_logs,
            balance_replicas: options.balance_replicas,
            ..ControllerSettings::default().with_round_trip(options.round_trip_ms())
        },
        resources,
    }
}

fn build_api_settings(
    options: &BrokerOptions,
    certificates: &CertificateReloader,
    directory: &DataDirectory,
    defaults: TopicDefaults,
    resources: Resources,
) -> ApiSettings {
    let drives = directory
        .members()
        .drives
        .iter()
        .map(|drive| DriveSettings {
            path: drive.path.clone(),
            is_failed: drive.is_failed,
        });
    ApiSettings {
        cluster: directory.cluster().to_string(),
        drives: drives.collect(),
        broker: BrokerId(options.broker),
        zone: options.zone.clone(),
        external_http: options
            .external_kafka
            .as_ref()
            .zip(options.external_http_port)
            .map(|(listener, port)| {
                let host = listener.advertised.host.clone();
                Endpoint { host, port }.to_string()
            }),
        external_port: options
            .external_kafka
            .as_ref()
            .map(|listener| listener.bind.port()),
        data_dir: std::path::absolute(&options.data_dir).unwrap_or(options.data_dir.clone()),
        auto_create_topics: options.auto_create_topics,
        startup_config: options.startup_config(),
        requires_authentication: options.authentication.mode == AuthenticationMode::Required,
        authentication: AuthenticationSettings::default(),

        defaults,
        cores: u16::try_from(options.cores).unwrap_or(u16::MAX),
        virtual_nodes: options.nodes.map_or(0, |nodes| nodes.count),
        resources,
        fetch_sessions_max: options.capacity.fetch_sessions_per_connection,
        inbox_bulk_messages: options.inbox_bulk_messages,
        commit_window_us: options.io_limits.commit_window_us as u64,
        shared_disk_window_bytes: options.io_limits.shared_disk_window_bytes,
        request_bytes_per_connection: options.io_limits.request_bytes_per_connection,
        initial_tls: certificates.current(),
        // Every broker of a cluster serves the URLs of the others.
        url_signer: match &options.cluster {
            Some(cluster) => UrlSigner::new(
                &cluster
                    .secret
                    .derive(format!("payload URLs of {}", directory.cluster()).as_bytes()),
            ),
            None => UrlSigner::new(&[random_id(), random_id()].concat()),
        },
        peers: None,
        store: None,
        url_ttl_ms: options.store_settings.url_ttl_ms,
        schema_relay: None,
        controller_id: Arc::default(),
        control_faults: Arc::default(),
    }
}
