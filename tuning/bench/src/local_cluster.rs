//! Runs brokers as child processes of this binary, for `dev --zones`, benchmarks and calibration.
//!
//! One directory holds each broker's data directory and log file, the cluster secret, and the port
//! assignment. Ports are reused across restarts unless the options specify other ones. A
//! broker stops when its standard input closes, so it exits with the parent process even if the
//! parent is killed.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_shard::data_directory::DataDirectory;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::http::HttpAccess;
use crate::{CODE_INTERRUPTED, Error};

/// Maximum wait for initial replication. After it, an under-replicated cluster counts as ready.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a graceful shutdown of all brokers.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for exited brokers.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The file that stores the port assignment.
pub const PORTS_FILE: &str = "zones.json";
/// Ports are reserved for at least this many cores, so that a cluster can restart with more cores.
const RESERVED_CORES_MIN: usize = 16;
/// Keeps the port ranges of five brokers within the range that is searched for free ports.
const RESERVED_CORES_MAX: usize = 2_048;

/// Where the Kafka and peer listeners of a proxied cluster are bound.
pub const PROXIED_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Options for starting a [`LocalCluster`].
#[derive(Clone, Debug, Default)]
pub struct LocalClusterOptions {
    /// Root directory for all files of the cluster.
    pub directory: PathBuf,
    /// Number of brokers, one per zone. A single broker runs standalone.
    pub count: u16,
    /// Cores per broker; 0 uses all available CPUs.
    pub cores: usize,
    /// Kafka port of the first broker. The other brokers use consecutive ports; 0 keeps the saved
    /// ports, or picks free ones for a new cluster.
    pub kafka_port: u16,
    /// HTTP port of the first broker, assigned like `kafka_port`.
    pub http_port: u16,
    /// First inter-broker port. Each broker reserves a range of ports; 0 picks free ports.
    pub peer_port: u16,
    /// Extra `serve` arguments, assigned to the brokers round-robin.
    pub arguments: Vec<Vec<String>>,
    /// CPU lists in `taskset` format, assigned to the brokers round-robin. If empty, brokers
    /// inherit the affinity of this process.
    pub cpus: Vec<String>,
    /// Whether the brokers run for a benchmark, in which case they ignore settings in the
    /// environment.
    pub is_benchmark: bool,
    /// Whether the Kafka and peer listeners are bound to [`PROXIED_HOST`]. The brokers still
    /// advertise 127.0.0.1, where the caller must forward the same ports.
    pub is_proxied: bool,
    /// An operator's access to the brokers, for readiness and status requests.
    pub http_access: HttpAccess,
}

/// The listener ports of one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Ports {
    kafka: u16,
    http: u16,
    peer: u16,
}

/// The identity and addresses of a broker process.
#[derive(Clone, Debug, Serialize)]
pub struct BrokerInfo {
    /// The broker id, starting at 1.
    pub id: u32,
    /// The availability zone.
    pub zone: String,
    /// The process id.
    pub pid: u32,
    /// The Kafka listener, as `HOST:PORT`.
    pub kafka: String,
    /// The HTTP listener, as `HOST:PORT`.
    pub http: String,
    /// The ports of the Kafka listener and of the first peer listener.
    #[serde(skip)]
    pub ports: (u16, u16),
}

/// A set of broker processes, which are killed on drop.
pub struct LocalCluster {
    brokers: Vec<BrokerProcess>,
    started_at: Instant,
}

impl LocalCluster {
    /// Starts the brokers without waiting for them to become ready.
    ///
    /// # Errors
    /// Fails if the directory is unusable or holds a cluster of a different size, or if a port is
    /// in use.
    pub fn start(options: &LocalClusterOptions) -> Result<Self, Error> {
        let directory = &options.directory;
        // A rejected start must not replace the log files or the saved ports.
        Self::check_available(directory, options.count)?;
        fs::create_dir_all(directory)
            .map_err(|error| Error::io("failed to create the cluster directory", &error))?;
        let secret = ensure_secret(directory)?;
        // An interrupted first start can leave files behind. Only data of a second broker proves
        // that the cluster was bootstrapped.
        let is_bootstrapped = any_has_data(directory, 1..options.count);
        let ports = choose_ports(options)?;
        let mut cluster = Self {
            brokers: Vec::new(),
            started_at: Instant::now(),
        };
        for (index, broker_ports) in ports.iter().enumerate() {
            // The first broker bootstraps the cluster only once. If it later loses its data, it
            // joins like any other broker.
            let seeds = ports.iter().filter(|other| other.peer != broker_ports.peer);
            let seeds = seeds.take(if is_bootstrapped { ports.len() } else { 1 });
            let seeds: Vec<_> = seeds.map(|seed| loopback_address(seed.peer)).collect();
            let bootstraps_cluster = index == 0 && !is_bootstrapped;
            let mut broker =
                BrokerProcess::new(options, index, broker_ports, seeds.join(","), &secret)?;
            broker.start(bootstraps_cluster, &[])?;
            cluster.brokers.push(broker);
        }
        Ok(cluster)
    }

    /// Whether `directory` holds the data of any of `count` brokers.
    pub fn exists(directory: &Path, count: u16) -> bool {
        any_has_data(directory, 0..count)
    }

    /// Checks that `count` brokers could open their data in `directory`.
    ///
    /// # Errors
    /// See [`DataDirectory::check_available`].
    pub fn check_available(directory: &Path, count: u16) -> Result<(), Error> {
        (0..usize::from(count))
            .try_for_each(|index| DataDirectory::check_available(&zone_directory(directory, index)))
            .map_err(|error| Error::io("failed to open the data directory", &error))
    }

    /// Describes all brokers, including those that have exited.
    pub fn broker_infos(&self) -> Vec<BrokerInfo> {
        self.brokers
            .iter()
            .map(|broker| broker.info.clone())
            .collect()
    }

    /// Whether all brokers are ready and a multi-broker cluster can tolerate the loss of one. The
    /// second condition is dropped after 15 seconds.
    pub fn is_ready(&self) -> bool {
        let timed_out = self.started_at.elapsed() > REPLICATION_TIMEOUT;
        self.brokers.iter().all(BrokerProcess::is_ready)
            && (timed_out || self.brokers.len() == 1 || is_fully_replicated(&self.brokers))
    }

    /// The controller, according to the first broker that reports one.
    pub fn controller_id(&self) -> Option<u32> {
        let controller = |broker: &BrokerProcess| broker.status()?["controller_id"].as_u64();
        self.brokers.iter().find_map(controller)?.try_into().ok()
    }

    /// Returns the last error of the first broker that is not ready, or `None` if all are ready.
    pub fn not_ready_reason(&self) -> Option<String> {
        let unready = self.brokers.iter().find(|broker| !broker.is_ready())?;
        let message = last_error(&unready.log);
        Some(format!(
            "last message from broker {}: {message}",
            unready.info.id
        ))
    }

    /// Returns the running and total broker counts. A broker that was restarted manually counts as
    /// running.
    pub fn count_running(&mut self) -> (usize, usize) {
        let is_running = |broker: &mut BrokerProcess| {
            !broker.has_exited() || broker.http_access.is_ready(&broker.info.http)
        };
        let running = self
            .brokers
            .iter_mut()
            .map(|broker| usize::from(is_running(broker)));
        (running.sum(), self.brokers.len())
    }

    /// Whether all child processes have exited.
    pub fn all_exited(&mut self) -> bool {
        self.brokers.iter_mut().all(BrokerProcess::has_exited)
    }

    /// Returns the brokers that exited since the last call, each with the shell command that
    /// restarts it.
    ///
    /// # Errors
    /// Fails if a broker exited with an error. A broker that was killed deliberately is not an
    /// error and is not restarted.
    pub fn take_exited(&mut self) -> Result<Vec<(BrokerInfo, String)>, Error> {
        let mut exited = Vec::new();
        for broker in &mut self.brokers {
            if let Some(restart_command) = broker.poll_exit()? {
                exited.push((broker.info.clone(), restart_command));
            }
        }
        Ok(exited)
    }

    /// Kills a broker with SIGKILL. To its peers this looks like a power failure.
    ///
    /// # Errors
    /// Fails if no broker has this id.
    pub fn kill(&mut self, id: u32) -> Result<(), Error> {
        self.broker(id)?.kill();
        Ok(())
    }

    /// Restarts a broker with its existing data and ports. Does not wait for readiness. The extra
    /// `serve` arguments apply only to this process.
    ///
    /// # Errors
    /// Fails if no broker has this id, the broker is still running, or the process cannot be
    /// spawned.
    pub fn restart(&mut self, id: u32, arguments: &[&str]) -> Result<(), Error> {
        let broker = self.broker(id)?;
        if !broker.has_exited() {
            return Err(Error::new(format!("broker {id} is already running")));
        }
        broker.start(false, arguments)
    }

    /// Stops all brokers gracefully, and kills any that are still running after 30 seconds.
    pub fn shutdown(mut self) {
        for broker in &mut self.brokers {
            drop(
                broker
                    .process
                    .as_mut()
                    .and_then(|process| process.stdin.take()),
            );
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !self.all_exited() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn broker(&mut self, id: u32) -> Result<&mut BrokerProcess, Error> {
        let count = self.brokers.len();
        let found = self.brokers.iter_mut().find(|broker| broker.info.id == id);
        found.ok_or_else(|| {
            Error::Usage(format!(
                "broker {id} does not exist; valid ids are 1 to {count}"
            ))
        })
    }
}

/// The child process of one broker.
struct BrokerProcess {
    info: BrokerInfo,
    process: Option<Child>,
    log: PathBuf,
    /// Whether this process has bound its listeners. A readiness probe alone could reach another
    /// process at the same address.
    is_listening: Arc<AtomicBool>,
    is_benchmark: bool,
    /// The command line, without `--seed-brokers`.
    argv: Vec<OsString>,
    http_access: HttpAccess,
    /// The peers to contact if the data directory is empty or their ports have changed.
    seed_brokers: String,
    is_exit_reported: bool,
}

impl BrokerProcess {
    fn new(
        options: &LocalClusterOptions,
        index: usize,
        ports: &Ports,
        seed_brokers: String,
        secret: &Path,
    ) -> Result<Self, Error> {
        let zone = zone_name(index);
        let directory = zone_directory(&options.directory, index);
        let log = options.directory.join(format!("zone-{zone}.log"));
        // Each cluster run starts a new log file, and broker restarts append to it. The old file
        // may not exist.
        let _ = fs::remove_file(&log);
        let program = std::env::current_exe()
            .map_err(|error| Error::io("failed to locate the corelog executable", &error))?;
        let (kafka, http) = (loopback_address(ports.kafka), loopback_address(ports.http));
        let id = index as u32 + 1;
        let mut argv: Vec<OsString> = Vec::new();
        if let Some(cpus) = get_cyclic(&options.cpus, index) {
            argv.extend(["taskset", "--cpu-list", cpus].map(OsString::from));
        }
        argv.extend([program.into(), "serve".into()]);
        argv.extend(["--data-dir".into(), directory.into()]);
        let listen_address = |port| {
            if options.is_proxied {
                format!("{PROXIED_HOST}:{port}")
            } else {
                loopback_address(port)
            }
        };
        let mut settings = vec![
            ("--broker-id", id.to_string()),
            ("--zone", zone.clone()),
            ("--cores", options.cores.to_string()),
            ("--kafka-listen", listen_address(ports.kafka)),
            ("--http-listen", http.clone()),
        ];
        if options.count > 1 {
            settings.push(("--cluster-secret-file", secret.display().to_string()));
            settings.push(("--peer-listen", listen_address(ports.peer)));
        }
        if options.is_proxied {
            let flags = ["--advertised-host", "--peer-advertised-host"];
            settings.extend(flags.map(|flag| (flag, Ipv4Addr::LOCALHOST.to_string())));
        }
        if options.count > 1 && options.cpus.is_empty() {
            settings.push(("--machine-share", format!("{id}/{}", options.count)));
        }
        for (flag, value) in settings {
            argv.extend([flag.into(), value.into()]);
        }
        let extra_arguments = get_cyclic(&options.arguments, index);
        argv.extend(extra_arguments.into_iter().flatten().map(OsString::from));
        Ok(Self {
            info: BrokerInfo {
                id,
                zone,
                pid: 0,
                kafka,
                http,
                ports: (ports.kafka, ports.peer),
            },
            process: None,
            log,
            is_listening: Arc::default(),
            is_benchmark: options.is_benchmark,
            argv,
            seed_brokers,
            http_access: options.http_access.clone(),
            is_exit_reported: false,
        })
    }

    fn start(&mut self, bootstraps_cluster: bool, arguments: &[&str]) -> Result<(), Error> {
        let io_error = |error: std::io::Error| Error::io("failed to start a broker", &error);
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(&self.log);
        let mut argv = self.argv.iter();
        let mut command = Command::new(argv.next().cloned().unwrap_or_default());
        command.args(argv).args(arguments);
        command.args([
            "--seed-brokers",
            if bootstraps_cluster {
                ""
            } else {
                &self.seed_brokers
            },
        ]);
        // Deliver terminal signals only to the parent, which then stops the brokers gracefully.
        command.process_group(0);
        if self.is_benchmark {
            for (name, _) in std::env::vars_os() {
                if name.to_string_lossy().starts_with("CORELOG_") && name != "CORELOG_LOG" {
                    command.env_remove(name);
                }
            }
        }
        let mut process = command
            .args(["--json", "--stop-on-stdin-close"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.map_err(io_error)?)
            .spawn()
            .map_err(io_error)?;
        self.is_listening = Arc::default();
        if let Some(stdout) = process.stdout.take() {
            let is_listening = Arc::clone(&self.is_listening);
            std::thread::spawn(move || {
                // A broker prints its first line only after it has bound its listeners.
                let mut line = String::new();
                let read = BufReader::new(stdout).read_line(&mut line);
                is_listening.store(read.is_ok_and(|bytes| bytes > 0), Ordering::Release);
            });
        }
        self.info.pid = process.id();
        self.process = Some(process);
        self.is_exit_reported = false;
        Ok(())
    }

    fn is_ready(&self) -> bool {
        self.is_listening.load(Ordering::Acquire) && self.http_access.is_ready(&self.info.http)
    }

    /// The body of `GET /v1/cluster`.
    fn status(&self) -> Option<Value> {
        self.http_access
            .probe(&self.info.http, "/v1/cluster")?
            .parse()
            .ok()
    }

    fn exit_status(&mut self) -> std::io::Result<Option<ExitStatus>> {
        self.process.as_mut().map_or(Ok(None), Child::try_wait)
    }

    fn has_exited(&mut self) -> bool {
        self.process.is_none() || matches!(self.exit_status(), Ok(Some(_)))
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Returns the restart command if the process has exited and the exit has not been reported
    /// yet.
    fn poll_exit(&mut self) -> Result<Option<String>, Error> {
        let exit_status = self.exit_status();
        let exit_status =
            exit_status.map_err(|error| Error::io("failed to poll a broker process", &error))?;
        let Some(status) = exit_status.filter(|_| !self.is_exit_reported) else {
            return Ok(None);
        };
        // An exit forced by a second signal is also deliberate.
        let is_error = |code: &i32| *code != 0 && *code != i32::from(CODE_INTERRUPTED);
        if let Some(code) = status.code().filter(is_error) {
            return Err(Error::new(format!(
                "broker {} exited with code {code}: {}",
                self.info.id,
                last_error(&self.log)
            )));
        }
        self.is_exit_reported = true;
        let join_arguments = [
            OsString::from("--seed-brokers"),
            OsString::from(&self.seed_brokers),
        ];
        Ok(Some(shell_command(self.argv.iter().chain(&join_arguments))))
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the item at `index` modulo the length, or `None` if `items` is empty.
fn get_cyclic<T>(items: &[T], index: usize) -> Option<&T> {
    items.get(index % items.len().max(1))
}

/// Quotes and joins arguments for a POSIX shell.
fn shell_command<'a>(argv: impl Iterator<Item = &'a OsString>) -> String {
    argv.map(|argument| shell_quote(argument))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Quotes an argument for a POSIX shell, if necessary.
pub fn shell_quote(argument: &OsStr) -> String {
    let argument = argument.to_string_lossy();
    let is_plain =
        |character: char| character.is_alphanumeric() || "-_./:=,@%+".contains(character);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        argument.into_owned()
    } else {
        format!("'{}'", argument.replace('\'', "'\\''"))
    }
}

/// Returns the last error in a broker's log file, or the last line if there is no error.
fn last_error(log: &Path) -> String {
    let lines = fs::File::open(log).map(|file| BufReader::new(file).lines().map_while(Result::ok));
    let lines: Vec<String> = lines.map(Iterator::collect).unwrap_or_default();
    // In a usage error, the first line holds the cause and the last line only refers to `--help`.
    let is_error = |line: &&String| {
        ["error: ", "{\"error\":"]
            .iter()
            .any(|prefix| line.starts_with(prefix))
    };
    let error_line = lines.iter().rfind(is_error);
    let Some(last) = error_line.or(lines.last()) else {
        return format!("see {}", log.display());
    };
    let error_line = last.parse::<Value>().ok();
    let message = error_line
        .as_ref()
        .and_then(|line| line.get("error").or(line.get("note"))?.as_str());
    message.map_or(last.clone(), str::to_owned)
}

fn loopback_address(port: u16) -> String {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port).to_string()
}

fn zone_name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

fn zone_directory(directory: &Path, index: usize) -> PathBuf {
    directory.join(format!("zone-{}", zone_name(index)))
}

/// Whether any of these brokers has an initialized data directory.
fn any_has_data(directory: &Path, mut brokers: Range<u16>) -> bool {
    brokers.any(|index| DataDirectory::exists(&zone_directory(directory, usize::from(index))))
}

/// Returns the path of the cluster secret, generating the secret on first start.
fn ensure_secret(directory: &Path) -> Result<PathBuf, Error> {
    let path = directory.join("cluster-secret");
    if !path.exists() {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).map_err(|error| {
            Error::new(format!("failed to generate the cluster secret: {error}"))
        })?;
        let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| Error::io("failed to write the cluster secret", &error))?;
    }
    Ok(path)
}

/// Assigns and saves the ports: those of `options`, else those of the previous start, else free ones.
fn choose_ports(options: &LocalClusterOptions) -> Result<Vec<Ports>, Error> {
    let path = options.directory.join(PORTS_FILE);
    let io_error = |error: std::io::Error| Error::io("failed to access the ports file", &error);
    let is_initialized = any_has_data(&options.directory, 0..options.count);
    let mut saved = Vec::new();
    if path.exists() && is_initialized {
        let json = fs::read(&path).map_err(io_error)?;
        let ports: Vec<Ports> = serde_json::from_slice(&json)
            .map_err(|error| Error::new(format!("{}: {error}", path.display())))?;
        if ports.len() != usize::from(options.count) {
            return Err(Error::Usage(format!(
                "{} contains a cluster with {} zones; use --zones {} or a different --data-dir",
                options.directory.display(),
                ports.len(),
                ports.len()
            )));
        }
        saved = ports;
    }
    // One port for the control plane, one per core, and two for client listeners that have no
    // explicit port.
    let ports_per_broker = options.cores.clamp(RESERVED_CORES_MIN, RESERVED_CORES_MAX) as u16 + 3;
    let base_ports = [options.kafka_port, options.http_port].into_iter();
    let peer_ports = options.count * ports_per_broker;
    if u32::from(options.peer_port) + u32::from(peer_ports) > 1 << 16 {
        return Err(Error::Usage(format!(
            "--peer-port {} is too high: {peer_ports} consecutive ports are required and the \
             highest port is {}",
            options.peer_port,
            u16::MAX
        )));
    }
    let peers = (0..peer_ports).filter(|_| options.peer_port > 0);
    let peers = peers.map(|port| options.peer_port + port);
    let requested: Vec<u16> = base_ports
        .filter(|first| *first != 0)
        .flat_map(|first| first..first.saturating_add(options.count))
        .chain(peers)
        .collect();
    check_requested_ports(&requested)?;
    let mut ports = Vec::new();
    for index in 0..options.count {
        let saved = saved.get(usize::from(index));
        let peer = match (options.peer_port, saved) {
            (0, Some(saved)) => saved.peer,
            (0, None) => find_free_port_range(ports_per_broker, &ports, &requested)?,
            (first, _) => first + index * ports_per_broker,
        };
        let port = |first: u16, free: u16| match first {
            0 => free,
            first => first.saturating_add(index),
        };
        ports.push(Ports {
            kafka: port(
                options.kafka_port,
                saved.map_or_else(|| peer + ports_per_broker - 2, |saved| saved.kafka),
            ),
            http: port(
                options.http_port,
                saved.map_or_else(|| peer + ports_per_broker - 1, |saved| saved.http),
            ),
            peer,
        });
    }
    if !saved.is_empty() && ports_overlap(&ports, options.cores) {
        return Err(Error::Usage(format!(
            "the cluster in {} has too few ports for --cores {}; lower it, or choose other ports with --peer-port",
            options.directory.display(),
            options.cores
        )));
    }
    let listeners = ports
        .iter()
        .flat_map(|ports| [ports.kafka, ports.http, ports.peer]);
    check_requested_ports(&listeners.collect::<Vec<_>>())?;
    let json = serde_json::to_vec(&ports).map_err(|error| Error::new(error.to_string()))?;
    fs::write(&path, json).map_err(io_error)?;
    Ok(ports)
}

/// Whether another listener uses one of the `cores` ports that follow a broker's peer port.
fn ports_overlap(brokers: &[Ports], cores: usize) -> bool {
    let mut listeners = brokers
        .iter()
        .flat_map(|ports| [ports.kafka, ports.http, ports.peer]);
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

/// Returns the first of `count` consecutive free ports that overlap neither `chosen` nor
/// `requested`. Searches below the kernel's ephemeral port range.
fn find_free_port_range(count: u16, chosen: &[Ports], requested: &[u16]) -> Result<u16, Error> {
    let is_available = |from: u16| {
        let overlaps = |broker_ports: &Ports| broker_ports.peer.abs_diff(from) < count;
        !chosen.iter().any(overlaps)
            && (from..from + count).all(|port| is_free(port) && !requested.contains(&port))
    };
    // A random starting point makes a collision with the ports of a stopped cluster unlikely.
    let mut start = [0; 2];
    getrandom::fill(&mut start)
        .map_err(|error| Error::new(format!("failed to choose random ports: {error}")))?;
    let (range_count, start) = (12_000 / count, u16::from_le_bytes(start));
    let mut candidates =
        (0..range_count).map(|index| 20_000 + (start % range_count + index) % range_count * count);
    let found = candidates.find(|from| is_available(*from));
    found.ok_or_else(|| Error::new("no free port range for inter-broker connections"))
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

/// Whether the cluster can tolerate the loss of a broker: every broker sees all its peers and no
/// under-replicated partitions.
fn is_fully_replicated(brokers: &[BrokerProcess]) -> bool {
    brokers.iter().all(|broker| {
        let status = broker.status().unwrap_or_default();
        let members = status["brokers"].as_array().map_or(&[][..], Vec::as_slice);
        members.len() >= brokers.len()
            && members.iter().all(|member| member["state"] != "down")
            && !status["controller_id"].is_null()
            && status["leaderless"] == 0
            && status["under_replicated"] == 0
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn directory(name: &str) -> PathBuf {
        let directory = std::env::temp_dir().join(format!("{name}-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        directory
    }

    #[test]
    fn secret_is_accessible_only_to_its_owner() {
        let directory = directory("cluster-secret");
        let metadata = ensure_secret(&directory).unwrap().metadata().unwrap();
        fs::remove_dir_all(directory).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o077, 0);
    }

    #[test]
    fn every_core_has_its_own_port() {
        let options = LocalClusterOptions {
            directory: directory("cluster-ports"),
            count: 3,
            cores: 40,
            ..LocalClusterOptions::default()
        };
        let ports = choose_ports(&options).unwrap();
        fs::remove_dir_all(options.directory).unwrap();
        assert!(!ports_overlap(&ports, 40), "{ports:?}");
        assert!(ports_overlap(&ports, 41), "{ports:?}");
    }
}
