//! Startup and shutdown of a broker: its cores, support thread and listeners.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use corelog_engine::controller::{BrokerStart, ControllerSettings, StartupConfig, TopicDefaults};
use corelog_engine::core_state::CoreSettings;
use corelog_engine::ids::{BrokerId, CoreIndex, IncarnationId};
use corelog_engine::metadata::{Address, ClusterSetting, Config, FeatureRange};
use corelog_engine::tenant::INITIAL_OPERATOR;
use corelog_net::endpoint::{Endpoint, ListenerAddress};
use corelog_net::kafka::{EXTERNAL_LISTENER, NODE_LISTENERS, NODE_STRIDE};
use corelog_runtime::channel::{SendError, Sender, bounded, deferrable, reply};
use corelog_runtime::{
    BoundAddress, CoreHandle, CoreOptions, IoBackend, SocketOptions, check_io_uring,
    check_locked_memory, clock,
};
use corelog_shard::resolved_settings::{DriveSettings, ResolvedSettings};
use corelog_store::StoreOptions;
use corelog_tuning::probe::MachineShare;

use crate::audit::{AuditLog, AuditWriters};
use crate::connection_limit::Protocol;
use crate::cpus::Cpus;
use crate::data_directory::drives::{any_exists, directory_to_adopt, reject_unformatted};
use crate::data_directory::objects::{
    DEFAULT_DIRECTORY, StorePaths, contains_files, missing_directory,
};
use crate::data_directory::{AUDIT_NAME, BrokenDrives, DataDirectory, FindCluster};
use crate::data_loss::remedy;
use crate::event_loop::{self, CoreAddresses, CoreSetup};
use crate::handlers::StartHandlers;
use crate::mesh::{
    CoreSenders, INBOX_BULK_MESSAGES_MAX, INBOX_MESSAGES_MAX, Inbox, SUPPORT_MESSAGES_MAX, ToCore,
    ToSupport,
};
use crate::object_store;
use crate::password_hashing::hash_password_file;
use crate::randomness::random_id;
use crate::resources::Resources;
use crate::settings::{
    ClusterOptions, List, Settings, SettingsError, VirtualNodeOptions, optional_path,
};
use crate::support::certificates::CertificateReloader;
use crate::support::drives::Drives;
use crate::support::preflight::{Preflight, SettingsLoader, StartSettings};
use crate::support::schema_relay;
use crate::support::startup::StartupServer;
use crate::support::{
    self, GENERATED_PASSWORD_NAME, InitialOperator, LogFilter, Password, PeerSettings,
    SupportOptions, SupportThread, token_keys,
};
use crate::tls::peer::PeerIdentity;

/// The settings of a broker, and what a start resolves from them or gets from its process.
#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// The settings. The fields below take the place of those from which they are resolved.
    pub settings: Settings,
    /// The number of cores to run.
    pub cores: usize,
    /// The CPU of each core. If empty, they are chosen from the topology.
    pub cpus: Vec<usize>,
    /// The Kafka listener. Port 0 selects a free port.
    pub kafka: ListenerAddress,
    /// A second Kafka listener, for clients in another network.
    pub external_kafka: Option<ListenerAddress>,
    /// The HTTP listener. Port 0 selects a free port.
    pub http: ListenerAddress,
    /// The virtual node listener, if enabled.
    pub nodes: Option<VirtualNodeOptions>,
    /// The addresses and the secret of the cluster, or `None` for a standalone broker.
    pub cluster: Option<ClusterOptions>,
    /// The feature levels that the broker announces. Only tests change them.
    pub feature_levels: FeatureRange,
    /// The length of a core's inbox from which publishes wait. It must be below [`INBOX_MESSAGES_MAX`]. Only tests change it.
    pub inbox_bulk_messages: usize,
    /// See [`CoreOptions::create_arena`]. Only the binary knows its allocator.
    pub create_arena: Option<fn() -> io::Result<()>>,
    /// The broker's position among the brokers that share this machine.
    pub machine_share: MachineShare,
    /// The filter of the broker's log.
    pub log_filter: LogFilter,
    /// Reads the configuration again, so that health can report one that would fail the next start.
    pub settings_loader: Option<SettingsLoader>,
}

impl BrokerOptions {
    /// Resolves the addresses and the number of cores, and reads the cluster secret. With `create_cluster`, it also
    /// contacts the seed brokers. `settings` should have passed [`Settings::check`].
    ///
    /// # Errors
    /// If an address is invalid or cannot be resolved, or if the secret is unreadable or too short.
    pub fn new(settings: Settings) -> Result<Self, SettingsError> {
        Ok(Self {
            cores: settings.core_count()?,
            cpus: settings.cpu_list()?,
            kafka: settings.kafka_listener()?,
            external_kafka: settings.external_listener()?,
            http: settings.http_listener()?,
            nodes: settings.nodes()?,
            cluster: settings.cluster()?,
            settings,
            feature_levels: FeatureRange::SUPPORTED,
            inbox_bulk_messages: INBOX_BULK_MESSAGES_MAX,
            create_arena: None,
            machine_share: MachineShare::WHOLE,
            log_filter: LogFilter::default(),
            settings_loader: None,
        })
    }

    /// Checks the listeners and the virtual nodes as a start does, but without binding a port.
    ///
    /// # Errors
    /// The first conflict, with its remedy.
    pub fn check_listeners(&self) -> Result<(), String> {
        check_nodes(self)?;
        check_ports(self)
    }

    fn round_trip_ms(&self) -> u64 {
        match self.cluster {
            Some(_) => self.settings.peer_round_trip_ms,
            None => 0,
        }
    }

    /// The startup values of the cluster settings. A standalone broker ignores that of the control lease.
    fn config(&self) -> Config {
        let mut config = self.settings.config;
        if self.cluster.is_none() {
            config.control_lease_ms = Config::default().control_lease_ms;
        }
        config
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
            if !broken.merge(&error.broken) || broken.count() >= options.settings.data_dirs.len() {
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
        let broker = BrokerId(options.settings.broker_id);
        let io_backend = match options.settings.io_backend.try_ring(check_io_uring) {
            Ok(Some(())) => options.settings.io_backend,
            Ok(None) => IoBackend::Epoll,
            Err(error) => return Err(BrokerError::new("failed to start a core", error)),
        };
        let mut cpus = Cpus::choose(options.cores, &options.cpus, options.machine_share)
            .map_err(BrokerError::from_message)?;
        check_nodes(&options).map_err(BrokerError::from_message)?;
        if options.settings.data_dirs.is_empty() {
            options.settings.data_dirs = List(vec![options.settings.data_dir.clone()]);
        } else if !any_exists(&options.settings.data_dirs) {
            // Unlike `data_dir`, these are never created, even if there is only one.
            options
                .settings
                .data_dirs
                .iter()
                .try_for_each(|path| reject_unformatted(path))
                .map_err(|error| BrokerError::new("failed to open the drives", error))?;
        }
        // Invalid settings are reported before a directory is created.
        let configured_store = resolve_store(&options, &options.settings.data_dirs[0], false)?;
        // An adoption cannot be undone.
        if configured_store.is_none()
            && options.settings.data_dirs.len() > 1
            && let Some(directory) = directory_to_adopt(&options.settings.data_dirs)
            && contains_files(&directory.join(DEFAULT_DIRECTORY))
        {
            return Err(stranded_objects(&directory));
        }
        let certificates = CertificateReloader::start(&options.settings, options.cluster.as_ref())
            .map_err(|error| BrokerError::new("failed to configure TLS", error))?;
        let password_file = optional_path(&options.settings.initial_operator_password_file);
        let operator_credentials = password_file
            .map(hash_password_file)
            .transpose()
            .map_err(|error| BrokerError::new("invalid initial_operator_password_file", error))?;
        // An existing directory is locked before binding, so that a duplicate broker reports the
        // lock conflict instead of a port conflict. A new directory is created only after binding
        // succeeds.
        let exists = any_exists(&options.settings.data_dirs);
        let directory = exists
            .then(|| open_directory(&options, broken, &certificates))
            .transpose()?;
        check_ports(&options).map_err(|message| BrokerError::new("failed to listen", message))?;
        let mut client_sockets = bind_client_listeners(&mut options)?;
        let kafka = options.kafka.bind;
        let http = options.http.bind;
        let core_addresses = (0..options.cores).map(|index| bind_core_addresses(&options, index));
        let core_addresses = core_addresses.collect::<Result<Vec<_>, _>>()?;
        let startup_server = client_sockets
            .iter()
            .find(|(_, protocol)| *protocol == Protocol::Http && options.cluster.is_some())
            .map(|(socket, _)| {
                let is_required = options.settings.requires_authentication();
                StartupServer::start(socket, &certificates, broker, is_required)
            })
            .transpose()
            .map_err(|error| BrokerError::new("failed to listen", error))?;
        let directory =
            directory.map_or_else(|| open_directory(&options, broken, &certificates), Ok)?;
        options.settings.data_dir = directory.path().to_owned();
        let store_error =
            |error| BrokerError::from_io("failed to configure the object store", &error);
        let store_paths = StorePaths::resolve(directory.members()).map_err(store_error)?;
        let has_default_store = options.cluster.is_none() && directory.members().drives.len() == 1;
        let configured = options.clone();
        let store_options = store_paths
            .drive
            .run(move |root| Ok(resolve_store(&configured, root, has_default_store)))
            .map_err(store_error)??;
        if store_options.is_none() && store_paths.default_store.is_some() {
            return Err(stranded_objects(&store_paths.drive.path));
        }
        let members = &directory.members().drives;
        let settings = options.settings.clone();
        let resources = members[0]
            .run(move |_| settings.resources(options.cores, options.machine_share))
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
            config: options.config(),
            coordinator_partitions: options.settings.coordinator_partitions,
            ..TopicDefaults::default()
        };
        let (to_support, support_inbox) = bounded(SUPPORT_MESSAGES_MAX);
        let (senders, inboxes): (CoreSenders, Vec<Inbox>) = (0..options.cores)
            .map(|_| deferrable(INBOX_MESSAGES_MAX))
            .unzip();
        let mut support_options =
            support_options(&options, &certificates, &directory, defaults, resources);
        support_options.has_object_store = store_options.is_some();
        let key_loader = options
            .settings
            .accepts_tokens()
            .then(|| token_keys::start(&options.settings, senders.clone()))
            .transpose()
            .map_err(|error| {
                let source = &options.settings.oauth_jwks;
                BrokerError::from_message(format!("failed to load oauth_jwks = {source}: {error}"))
            })?;
        let (reload_keys, last_key_load) = key_loader.unzip();
        support_options.preflight.token_keys = last_key_load;
        let has_registry = !options.settings.schema_registry_url.is_empty();
        let schema_relay = has_registry
            .then(|| schema_relay::start(&options.settings))
            .transpose()
            .map_err(|error| BrokerError::new("failed to start the schema relay", error))?;
        let audit_drives = support_options.drives.clone();
        let audit_directories = move || {
            let working = audit_drives.working().into_iter();
            working.map(|(_, path)| path.join(AUDIT_NAME)).collect()
        };
        let (audit, audit_writers) = AuditLog::start(audit_directories, broker)
            .map_err(|error| BrokerError::new("failed to start the audit log", error))?;
        // The members of a cluster would each generate another password.
        let generated_file = (options.settings.requires_authentication()
            && options.cluster.is_none()
            && operator_credentials.is_none())
        .then(|| directory.path().join(GENERATED_PASSWORD_NAME));
        let password = operator_credentials
            .map(Password::Configured)
            .or(generated_file.clone().map(Password::Generated));
        support_options.initial_operator = password.map(|password| InitialOperator {
            password,
            reset: options.settings.reset_operator_password,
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
        let mut resolved_settings =
            resolve_settings(&options, &certificates, &directory, resources);
        resolved_settings.peers = peers.map(|peers| peers.identity);
        resolved_settings.reload_keys = reload_keys;
        resolved_settings.schema_relay = schema_relay;
        if options.settings.requires_authentication() && !image.registry().has_operator() {
            notices.push(String::from("authentication is required, but the cluster has no operator; set initial_operator_password_file"));
        } else if let Some(file) = generated_file.filter(|file| file.exists()) {
            notices.push(format!(
                "the generated password of the operator {INITIAL_OPERATOR} is in {}",
                file.display()
            ));
        }
        if has_default_store
            && options.settings.object_store_url.is_empty()
            && let Some(missing) =
                missing_directory(&store_paths.drive.path, &image, directory.cluster())
        {
            let cause = format!(
                "{} is missing. {}",
                missing.display(),
                remedy(&options.settings.data_dir)
            );
            return Err(BrokerError::new("failed to open the object store", cause));
        }
        let prefix = object_store::prefix(&image, directory.cluster());
        let default_store = store_paths.default_store.as_deref();
        resolved_settings.store =
            object_store::open(store_options, prefix, &image, default_store, &mut notices)
                .map_err(|error| BrokerError::new("failed to open the object store", error))?;
        if let Some(store) = resolved_settings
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
        resolved_settings.controller_id = controller_id;
        resolved_settings.control_faults = control_faults;
        notices.extend(crate::socket_buffers::check(options.round_trip_ms()));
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
                    floors: directory
                        .floors()
                        .subset(image.replicas_on_core(broker, core).map(|hosted| hosted.id)),
                    drives: drives.core_settings(&image, broker, core, cpus.near_drives(index)),
                    ..core_settings(&options, &resources, core)
                },
                image: image.clone(),
                audit: audit.clone(),
                inbox,
                senders: senders.clone(),
                to_support: to_support.clone(),
                resolved_settings: resolved_settings.clone(),
                handlers: Arc::clone(handlers),
                // The first core accepts client connections for all cores.
                client_sockets: std::mem::take(&mut client_sockets),
                addresses,
                listening: ready,
            };
            let core_options = CoreOptions {
                busy_poll_us: options.settings.busy_poll_us,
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
            handover_timeout: Duration::from_millis(options.settings.shutdown_handover_ms),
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
        options.settings.store_options(),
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
    } else if options.settings.broker_id >= NODE_STRIDE {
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
    let port = kafka.port();
    let external = options.external_kafka.as_ref();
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
    let broker = BrokerId(options.settings.broker_id);
    let cluster = options.cluster.as_ref();
    let seeded = cluster.filter(|cluster| !cluster.seed_brokers.is_empty());
    let find_cluster = seeded.map(|cluster| {
        move || {
            let tls = certificates.for_control_plane();
            support::find_cluster(&cluster.seed_brokers, broker, certificates.secrets(), tls)
        }
    });
    let find_cluster = find_cluster.as_ref().map(|find| find as FindCluster<'_>);
    let joined_cluster = match find_cluster {
        Some(find) if !any_exists(&options.settings.data_dirs) => {
            Some(find().map_err(|error| BrokerError::new("failed to join the cluster", error))?)
        }
        _ => None,
    };
    let directory = DataDirectory::open(
        &options.settings.data_dirs,
        &options.settings.removed_drives,
        broken,
        broker,
        joined_cluster,
        find_cluster,
        clock::wall(),
    );
    directory.map_err(|error| {
        let paths = options.settings.data_dirs.iter();
        let path = Vec::from_iter(paths.map(|path| path.to_string_lossy())).join(", ");
        let mut failure =
            BrokerError::from_io(&format!("failed to open the data directory {path}"), &error);
        if error.kind() == io::ErrorKind::PermissionDenied {
            failure.message +=
                ". Give the broker's user read and write access to everything in the directory";
        }
        failure
    })
}

/// The settings of `core`, except for those that depend on the data directory.
fn core_settings(options: &BrokerOptions, resources: &Resources, core: CoreIndex) -> CoreSettings {
    let settings = &options.settings;
    let mut core = resources.apply(CoreSettings::new(BrokerId(settings.broker_id), core));
    core.config = options.config();
    core.replication = core.replication.with_round_trip(options.round_trip_ms());
    core.fetches_waiting_max = settings.fetches_waiting_per_core_max;
    core.compaction_map_bytes = settings.compaction_map_bytes_per_core;
    core.store.cache_bytes = settings.remote_cache_bytes_per_core;
    let store_url = &settings.object_store_url;
    core.store.is_on_drive = store_url.is_empty() || store_url.starts_with("file:");
    core.log.writes_in_flight_max = settings.writes_in_flight_per_partition;
    core.log.write_bytes_max = settings.write_bytes_max;
    core.log.parallel_bytes_min = settings.write_coalesce_bytes;
    core
}

fn support_options(
    options: &BrokerOptions,
    certificates: &CertificateReloader,
    directory: &DataDirectory,
    defaults: TopicDefaults,
    resources: Resources,
) -> SupportOptions {
    let address = |listener: &str, port: u16| Address {
        listener: String::from(listener),
        host: options.kafka.advertised.host.clone(),
        port,
    };
    let incarnation = IncarnationId(random_id());
    let broker = BrokerId(options.settings.broker_id);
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
            cluster: directory.cluster(),
            broker,
            incarnation,
        },
        secrets: certificates.secrets(),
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
        preflight: Preflight {
            running: StartSettings {
                settings: options.settings.clone(),
                cluster: options.cluster.clone(),
            },
            loader: options.settings_loader.clone(),
            token_keys: None,
        },
        initial_operator: None,
        has_object_store: false,
        log_filter: options.log_filter.clone(),
        controller_id: Arc::default(),
        control_faults: Arc::default(),
        peers,
        data_dir: options.settings.data_dir.clone(),
        drives: Drives::new(directory.members(), options.settings.drive_timeout_ms),
        identity: directory.identity(),
        losses: directory.losses().clone(),
        floors: directory.floors().clone(),
        feature_levels: options.feature_levels,
        start: BrokerStart {
            broker,
            incarnation,
            zone: options.settings.zone.clone(),
            cores: u16::try_from(options.cores).unwrap_or(u16::MAX),
            addresses,
        },
        defaults,
        controller: ControllerSettings {
            config: options.config(),
            ..ControllerSettings::default().with_round_trip(options.round_trip_ms())
        },
        resources,
    }
}

fn resolve_settings(
    options: &BrokerOptions,
    certificates: &CertificateReloader,
    directory: &DataDirectory,
    resources: Resources,
) -> ResolvedSettings {
    let mut startup_config = StartupConfig::new(&options.config());
    startup_config.set(ClusterSetting::LogLevel, &options.log_filter.startup);
    let external_http = match (
        &options.external_kafka,
        options.settings.external_http_advertised_port,
    ) {
        (None, _) | (_, 0) => None,
        (Some(listener), port) => {
            let host = listener.advertised.host.clone();
            Some(Endpoint { host, port }.to_string())
        }
    };
    let drives = directory
        .members()
        .drives
        .iter()
        .map(|drive| DriveSettings {
            path: drive.path.clone(),
            is_failed: drive.is_failed,
        });
    let mut startup = options.settings.clone();
    if let Ok(path) = std::path::absolute(&startup.data_dir) {
        startup.data_dir = path;
    }
    let configured_hosts = options.settings.http_allowed_hosts.split_terminator(',');
    let listeners = [&options.http, &options.kafka]
        .into_iter()
        .chain(&options.external_kafka);
    let advertised_hosts = listeners.map(|listener| listener.advertised.host.as_str());
    let allowed_hosts = configured_hosts.map(str::trim).chain(advertised_hosts);
    ResolvedSettings {
        startup: Arc::new(startup),
        cluster: directory.cluster().to_string(),
        drives: drives.collect(),
        broker: BrokerId(options.settings.broker_id),
        external_http,
        external_port: options
            .external_kafka
            .as_ref()
            .map(|listener| listener.bind.port()),
        startup_config,
        reload_keys: None,
        allowed_hosts: allowed_hosts.map(String::from).collect(),
        cores: u16::try_from(options.cores).unwrap_or(u16::MAX),
        virtual_nodes: options.nodes.map_or(0, |nodes| nodes.count),
        resources,
        inbox_bulk_messages: options.inbox_bulk_messages,
        initial_tls: certificates.current(),
        peers: None,
        store: None,
        schema_relay: None,
        controller_id: Arc::default(),
        control_faults: Arc::default(),
    }
}
