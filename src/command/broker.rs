//! `dev` and `serve`: run a broker in this process.

mod variables;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_cluster::ClusterDirectory;
use corelog_node::data_directory::{DataDirectory, format_drive, privacy};
use corelog_node::object_store::DEFAULT_DIRECTORY;
use corelog_node::{
    AuthenticationMode, Broker, BrokerOptions, FeatureRange, IoBackend, List, MachineShare,
    Settings, TlsMode, VirtualNodeOptions, directory_url,
};
use corelog_service::ConsoleFiles;
use corelog_tools::CODE_INTERRUPTED;
use rustix::fs::Mode;
use rustix::process::{Signal, umask};
use serde::Serialize;

use super::dev_security::{DevSecurity, reject_secured};
use super::zones;
use crate::failure::Failure;
use crate::output::Output;
use crate::settings::reference::{as_toml, reference};
use crate::settings::{self, SettingFlags, next_start, to_failure};
use crate::signals::stop_on_signal;
use crate::units::parse_zones;
use crate::{console, notify, stderr};

/// The default Kafka port of `dev`.
pub const KAFKA_PORT: u16 = 9092;
/// The default HTTP port of `dev`.
pub const HTTP_PORT: u16 = 8080;
/// The default port of the first virtual node of `dev`.
const NODES_PORT: u16 = 9192;
/// Interval between checks for failed broker threads and signals.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks for completed startup.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The durability guarantee of a standalone broker.
const STANDALONE_DURABILITY: &str =
    "every acknowledged record is on this machine's stable storage (single broker, no replication)";
/// The durability guarantee of a cluster.
const CLUSTER_DURABILITY: &str = "with three replicas, every acknowledged record is on stable storage on two brokers, and in two zones if there are three";

/// Arguments of `dev`.
#[derive(Args, Debug)]
pub struct DevArguments {
    /// Data directory, by default corelog-data. Created if it does not exist.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Drives per broker. The additional ones are directories next to the broker's own, ending in -drive-2 and so on.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    drives: u8,
    /// Cores per broker; 0 chooses them from the CPU topology, or one core per broker with multiple zones.
    #[arg(long, env = "CORELOG_CORES", default_value_t = 0)]
    pub cores: usize,
    /// Require TLS and authentication. Writes a CA (ca.pem) and an operator's client profile
    /// (admin.toml) to the data directory.
    #[arg(long)]
    secure: bool,
    /// Generate sample topics, groups and traffic to explore in the web console.
    #[arg(long)]
    pub demo: bool,
    /// Kafka port on 127.0.0.1, by default 9092; 0 picks a free port, which a cluster with several
    /// zones keeps when it restarts. Additional zones use consecutive ports.
    #[arg(long)]
    pub kafka_port: Option<u16>,
    /// HTTP port on 127.0.0.1, by default 8080; 0 picks a free port, which a cluster with several
    /// zones keeps when it restarts. Additional zones use consecutive ports.
    #[arg(long)]
    pub http_port: Option<u16>,
    /// First inter-broker port on 127.0.0.1, with multiple zones; 0 picks free ports, which a
    /// restart keeps. Each zone reserves 19 ports, plus one for each core above 16.
    #[arg(long, default_value_t = 0)]
    pub peer_port: u16,
    /// Virtual Kafka nodes per broker, each with its own port and one or more cores; 0 disables
    /// them.
    #[arg(long, env = "CORELOG_VIRTUAL_NODES", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1024))]
    pub virtual_nodes: u16,
    /// Port of the first virtual node, by default 9192. The other nodes of all zones use consecutive ports.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=60000))]
    virtual_nodes_port: Option<u16>,
    /// Number of zones, each with one broker process: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = parse_zones)]
    pub zones: u16,
    /// Kernel interface for I/O: auto, io_uring or epoll.
    #[arg(long, env = "CORELOG_IO_BACKEND", default_value = "auto")]
    pub io_backend: IoBackend,
    /// Object store for large payloads and tiered segments, such as s3://BUCKET/PATH; by default
    /// `objects` in the data directory. The provider's environment variables supply its options.
    #[arg(long, env = "CORELOG_OBJECT_STORE_URL", hide_env_values = true)]
    pub object_store_url: Option<String>,
    /// Schema registry with which the command line and the console decode messages, such as http://127.0.0.1:8081.
    #[arg(long, env = "CORELOG_SCHEMA_REGISTRY_URL", hide_env_values = true)]
    pub schema_registry_url: Option<String>,
    /// Apply the settings in this file written by `corelog tune calibrate`.
    #[arg(long, env = "CORELOG_CALIBRATION_FILE")]
    pub calibration_file: Option<PathBuf>,
}

impl DevArguments {
    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        self.data_dir
            .as_deref()
            .unwrap_or(Path::new("corelog-data"))
    }

    /// Refuses the flags that the values of others leave without effect.
    fn check(&self) -> Result<(), Failure> {
        if self.peer_port != 0 && self.zones == 1 {
            return Err(Failure::usage("--peer-port requires --zones 3 or 5"));
        }
        if self.virtual_nodes_port.is_some() && self.virtual_nodes == 0 {
            return Err(Failure::usage(
                "--virtual-nodes-port requires --virtual-nodes",
            ));
        }
        Ok(())
    }

    /// Creates and returns the `data_dirs` of the broker with the directory `first`. They are empty for one drive.
    pub(super) fn create_drives(&self, first: &Path) -> Result<Vec<PathBuf>, Failure> {
        if self.drives == 1 {
            return Ok(Vec::new());
        }
        let first = PathBuf::from_iter(first.components());
        let mut paths = vec![first.clone()];
        paths.extend(
            (2..=self.drives)
                .map(|number| PathBuf::from(format!("{}-drive-{number}", first.display()))),
        );
        for path in &paths {
            format_drive(path).map_err(|error| Failure::io(path.display(), &error))?;
        }
        Ok(paths)
    }

    /// The object store, also for brokers that have no default one.
    pub(super) fn store_url(&self) -> Result<String, Failure> {
        match &self.object_store_url {
            Some(url) => Ok(url.clone()),
            None => directory_url(&self.data_dir().join(DEFAULT_DIRECTORY))
                .map_err(|error| Failure::io(self.data_dir().display(), &error)),
        }
    }

    /// Prepares the files for `--secure`. Without that flag, rejects a secured directory.
    pub(super) fn security(&self) -> Result<Option<DevSecurity>, Failure> {
        if !self.secure {
            return reject_secured(self.data_dir(), "pass --secure").map(|()| None);
        }
        DataDirectory::check_available(self.data_dir())
            .map_err(|error| Failure::io("failed to open the data directory", &error))?;
        zones::inspect(self.data_dir(), self.zones)?;
        DevSecurity::open(self.data_dir()).map(Some)
    }

    /// The virtual node listener of the broker at `index`, if enabled.
    pub fn nodes(&self, index: u16) -> Option<VirtualNodeOptions> {
        let port = self.virtual_nodes_port.unwrap_or(NODES_PORT) + index * self.virtual_nodes;
        (self.virtual_nodes > 0).then_some(VirtualNodeOptions {
            first: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            count: self.virtual_nodes,
        })
    }
}

/// Arguments of `serve`.
#[derive(Args, Debug)]
pub struct ServeArguments {
    /// TOML configuration file. Without one, only flags, environment variables and defaults apply.
    #[arg(long, env = "CORELOG_CONFIG")]
    config: Option<PathBuf>,
    /// Print all settings with their defaults and descriptions, as TOML, and exit.
    #[arg(long)]
    print_settings: bool,
    /// Stop when standard input closes. For brokers that run as child processes.
    #[arg(long, hide = true)]
    stop_on_stdin_close: bool,
    /// Count allocations and work in this new file. For tests, because it slows the broker down.
    #[arg(long, hide = true)]
    cost_file: Option<PathBuf>,
    /// Act as a later version, with one more feature level. For tests of upgrades.
    #[arg(long, hide = true)]
    test_feature_level: Option<bool>,
    /// This broker's share of the machine's CPUs, such as "1/3" for the first of three local
    /// brokers.
    #[arg(long, hide = true, value_parser = parse_machine_share)]
    machine_share: Option<MachineShare>,
    #[command(flatten)]
    flags: SettingFlags,
}

fn parse_machine_share(text: &str) -> Result<MachineShare, String> {
    let numbers = text.split_once('/').and_then(|(number, brokers)| {
        let number = number.parse::<usize>().ok()?;
        let brokers = brokers.parse().ok()?;
        Some((number.checked_sub(1)?, brokers))
    });
    match numbers {
        Some((index, brokers)) if index < brokers => Ok(MachineShare { index, brokers }),
        _ => Err(String::from("expected NUMBER/COUNT, such as 1/3")),
    }
}

/// The summary printed once the broker is listening.
#[derive(Debug, Serialize)]
struct StartupInfo<'a> {
    broker: u32,
    kafka: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_kafka: Option<SocketAddr>,
    http: String,
    data_dir: String,
    cores: usize,
    durability: &'static str,
    pid: u32,
    #[serde(flatten)]
    security: Option<&'a DevSecurity>,
}

/// Sends SIGTERM to this process when standard input closes.
fn stop_on_stdin_close() {
    std::thread::spawn(|| {
        // Discard all input until EOF.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = rustix::process::kill_process(rustix::process::getpid(), Signal::TERM);
    });
}

/// Keeps other users out of every file that this process, its libraries and its children create.
fn restrict_umask() {
    let others = Mode::from_raw_mode(privacy::OTHERS);
    umask(umask(others) | others);
}

/// Runs a standalone broker or a multi-zone cluster on loopback.
pub fn dev(arguments: &DevArguments, output: &Output) -> Result<(), Failure> {
    arguments.check()?;
    let variables = variables::read(arguments)?;
    restrict_umask();
    stderr::start_queue()?;
    if arguments.zones > 1 {
        return zones::run(arguments, &variables, output);
    }
    if ClusterDirectory::exists(arguments.data_dir()) {
        return Err(Failure::usage(format!(
            "{} contains a multi-zone cluster; use --zones or a different --data-dir",
            arguments.data_dir().display()
        )));
    }
    let security = arguments.security()?;
    let defaults = dev_defaults(arguments, security.as_ref())?;
    let settings = settings::load(defaults, &variables, None)?;
    report_calibrated_settings(&settings, output);
    let options = BrokerOptions::new(settings).map_err(to_failure)?;
    run(options, security.as_ref(), arguments.demo, output)
}

/// The settings in which a standalone broker of `dev` differs from one of `serve`. Creates its additional drives.
fn dev_defaults(
    arguments: &DevArguments,
    security: Option<&DevSecurity>,
) -> Result<Settings, Failure> {
    let loopback = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
    let mut settings = Settings {
        data_dir: arguments.data_dir().to_owned(),
        data_dirs: List(arguments.create_drives(arguments.data_dir())?),
        cores: arguments.cores,
        kafka_listen: loopback(arguments.kafka_port.unwrap_or(KAFKA_PORT)),
        http_listen: loopback(arguments.http_port.unwrap_or(HTTP_PORT)),
        virtual_nodes: arguments.virtual_nodes,
        virtual_nodes_listen: loopback(arguments.virtual_nodes_port.unwrap_or(NODES_PORT)),
        io_backend: arguments.io_backend,
        object_store_url: arguments.object_store_url.clone().unwrap_or_default(),
        schema_registry_url: arguments.schema_registry_url.clone().unwrap_or_default(),
        calibration_file: arguments.calibration_file.clone().unwrap_or_default(),
        authentication: AuthenticationMode::Optional,
        ..Settings::default()
    };
    settings.config.auto_create_topics = true;
    if arguments.drives > 1 {
        settings.object_store_url = arguments.store_url()?;
    }
    if let Some(security) = security {
        let files = security.files().clone();
        settings.authentication = AuthenticationMode::Required;
        settings.initial_operator_password_file = files.password;
        settings.tls = TlsMode::Required;
        settings.tls_certificate_file = files.certificate;
        settings.tls_key_file = files.key;
        settings.tls_client_ca_file = files.ca;
    }
    Ok(settings)
}

/// Runs a broker from its configuration.
pub fn serve(arguments: ServeArguments, output: &Output) -> Result<(), Failure> {
    if arguments.print_settings {
        let inherited = std::env::var_os("CORELOG_CONFIG").map(PathBuf::from);
        if arguments.flags.has_flag() || arguments.config != inherited {
            return Err(Failure::usage(
                "--print-settings prints only the defaults; omit --config and the flags of the settings",
            ));
        }
        return print_settings(output);
    }
    restrict_umask();
    stderr::start_queue()?;
    let settings = settings::load(
        Settings::default(),
        &arguments.flags,
        arguments.config.as_deref(),
    )?;
    if !settings.requires_authentication() {
        reject_secured(&settings.data_dir, "set authentication = \"required\"")?;
    }
    report_calibrated_settings(&settings, output);
    if arguments.stop_on_stdin_close {
        stop_on_stdin_close();
    }
    if let Some(path) = &arguments.cost_file {
        corelog_node::count_costs_into(path).map_err(|error| {
            Failure::usage(format!("cannot count costs in {}: {error}", path.display()))
        })?;
    }
    let mut options = BrokerOptions::new(settings).map_err(to_failure)?;
    options.settings_loader =
        next_start::loader(&options.settings, arguments.flags, arguments.config);
    options.machine_share = arguments.machine_share.unwrap_or(MachineShare::WHOLE);
    if arguments.test_feature_level == Some(true) {
        options.feature_levels = FeatureRange::WITH_TEST_LEVEL;
    }
    run(options, None, false, output)
}

/// Prints the settings that were taken from the calibration file.
fn report_calibrated_settings(settings: &Settings, output: &Output) {
    if !settings.calibrated.is_empty() {
        output.note(&format!(
            "settings from calibration file {}: {}",
            settings.calibration_file.display(),
            settings.calibrated.join(", ")
        ));
    }
}

/// Prints the settings reference as a configuration file or as one JSON object per setting.
fn print_settings(output: &Output) -> Result<(), Failure> {
    let rows = reference();
    if output.is_json() {
        return rows
            .iter()
            .try_for_each(|row| output.result(row, |_| String::new()));
    }
    output.result(&rows, |rows| as_toml(rows).trim_end().to_owned())
}

/// Runs a broker until a signal requests shutdown.
fn run(
    options: BrokerOptions,
    security: Option<&DevSecurity>,
    has_demo: bool,
    output: &Output,
) -> Result<(), Failure> {
    let (_log_reporter, log_filter) = crate::logging::init()?;
    let options = BrokerOptions {
        log_filter,
        create_arena: Some(corelog_allocator::create_arena),
        ..options
    };
    // Install the handlers first, so that a signal during startup is not lost.
    let stop = stop_on_signal()?;
    let broker_id = options.settings.broker_id;
    let cores = options.cores;
    let durability = match options.cluster {
        Some(_) => CLUSTER_DURABILITY,
        None => STANDALONE_DURABILITY,
    };
    let scheme = if options.settings.tls == TlsMode::Off {
        "http"
    } else {
        "https"
    };
    let console = if options.settings.console {
        console::files()
    } else {
        ConsoleFiles::default()
    };
    let has_console = !console.is_empty();
    let handlers = corelog_service::handlers(console);
    let data_dir = options.settings.data_dir.display().to_string();
    let started_at = Instant::now();
    let startup_thread = std::thread::spawn(move || Broker::start(options, &handlers));
    // Startup can block on other brokers. Exiting at any point is safe because no requests are
    // served yet.
    while !startup_thread.is_finished() {
        if stop.is_requested() {
            stderr::drain();
            std::process::exit(CODE_INTERRUPTED.into());
        }
        std::thread::sleep(STARTUP_POLL_INTERVAL);
    }
    let started = startup_thread.join();
    let started = started.map_err(|_| Failure::new("the broker panicked during startup"))?;
    let broker =
        started.map_err(|error| Failure::new(format!("failed to start the broker: {error}")))?;
    let started = StartupInfo {
        broker: broker_id,
        kafka: broker.kafka_address().to_string(),
        external_kafka: broker.external_kafka_address(),
        http: broker.http_address().to_string(),
        data_dir,
        cores,
        durability,
        pid: std::process::id(),
        security,
    };
    if let Some(security) = security {
        security.write_client_files(&started.kafka, &started.http)?;
        security.wait_for_login(&started.http, &stop, output)?;
    }
    output.announce(&started, |started| {
        let external = started.external_kafka.map(|address| format!(" (external {address})"));
        let console = has_console.then(|| format!("\n  console     {scheme}://{}/", started.http));
        format!(
            "corelog broker {} is up\n  Kafka       {}{}\n  HTTP        {scheme}://{}/v1{}\n  data        {}\n  \
             cores       {}\n  durability  {}\n  stop        Ctrl-C",
            started.broker,
            started.kafka,
            external.unwrap_or_default(),
            started.http,
            console.unwrap_or_default(),
            started.data_dir,
            started.cores,
            started.durability
        ) + &security.map(DevSecurity::instructions).unwrap_or_default()
    })?;
    broker
        .notices()
        .iter()
        .for_each(|notice| output.note(notice));
    if has_demo {
        zones::start_demo(vec![started.http.clone()], security, &stop, output)?;
    }
    let mut is_ready = false;
    while !stop.is_requested() {
        if !is_ready && broker.is_ready() {
            is_ready = true;
            notify::report(notify::State::Ready);
            output.note(&format!(
                "ready: all logs opened in {} ms",
                started_at.elapsed().as_millis()
            ));
        }
        if broker.has_failed() {
            return Err(Failure::new(broker.into_failure().to_string()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    notify::report(notify::State::Stopping);
    output.note("stopping; send a second signal to exit immediately");
    broker.hand_over();
    output.note("stopping: closing all logs");
    broker.stop().map_err(|error| {
        Failure::new(format!(
            "failed to shut down cleanly: {error}. Acknowledged records are safe and will be \
             recovered on the next start"
        ))
    })
}
