//! Starts, stops, kills and restarts a broker process under test.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use corelog_cluster::{BrokerConfig, BrokerProcess, Mode, PortAllocator, Signal};

use crate::access::Access;
use crate::container::Sandbox;
use crate::network::Host;
use crate::scratch::Scratch;
use crate::{http, kafka};

/// Environment variable with the path of the binary under test. Defaults to
/// the one built with the tests.
pub const BINARY_VARIABLE: &str = "CORELOG_BIN";

/// Timeout for broker shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Ports for brokers under test. No other part of the project listens in this range.
const PORT_RANGE: Range<u16> = 10_000..20_000;

/// Broker startup options.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Number of cores. 0 selects the default of 2.
    pub cores: usize,
    /// Data directory. Defaults to a scratch directory.
    pub data_directory: Option<PathBuf>,
    /// The executable. Defaults to [`binary`].
    pub program: Option<PathBuf>,
    /// Extra arguments for `corelog dev`, or for `corelog serve` if the broker is a cluster member.
    pub arguments: Vec<String>,
    /// Whether `arguments` configure the broker as a cluster member.
    pub is_cluster_member: bool,
    /// The test network host to run on. Defaults to the local host.
    pub host: Option<Host>,
    /// Shell commands to run first, such as `ulimit`. `$0` is the data directory. Commands that
    /// include `mount` run in a private mount namespace, which requires root.
    pub setup: Option<String>,
}

/// A broker process, killed on drop. If the test is panicking, the tail of the broker log is
/// printed first.
#[derive(Debug)]
pub struct Broker {
    options: Options,
    // Dropped before the scratch directory, which holds its data.
    process: BrokerProcess,
    scratch: Scratch,
    kafka_port: u16,
    http_port: u16,
    /// Restrictions for the next process.
    pub sandbox: Option<Sandbox>,
    /// Environment variables of the next process.
    pub variables: Vec<(&'static str, &'static str)>,
    /// How the harness connects for readiness, status and metrics.
    pub access: Access,
}

impl Broker {
    /// Starts a broker and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the binary is missing, the process exits, or startup times out. The last two errors
    /// include the log tail.
    pub fn start(options: Options) -> io::Result<Self> {
        let mut broker = Self::new(options)?;
        broker.restart()?;
        Ok(broker)
    }

    /// Creates a broker without starting it.
    ///
    /// # Errors
    /// Fails if no ports are free or the scratch directory cannot be created.
    pub fn new(options: Options) -> io::Result<Self> {
        let [kafka_port, http_port] = free_ports()?;
        let scratch = Scratch::new("corelog-broker")?;
        Ok(Self {
            options,
            process: BrokerProcess::new(scratch.path().join("broker.log")),
            scratch,
            kafka_port,
            http_port,
            sandbox: Sandbox::from_environment(),
            variables: Vec::new(),
            access: Access::default(),
        })
    }

    /// Adds a flag for the next start, or replaces its value.
    pub fn set_argument(&mut self, flag: &str, value: &str) {
        let arguments = &mut self.options.arguments;
        match arguments.iter().position(|argument| argument == flag) {
            Some(index) => arguments[index + 1] = value.to_owned(),
            None => arguments.extend([flag, value].map(str::to_owned)),
        }
    }

    /// Replaces [`Options::program`] for the next start.
    pub fn set_program(&mut self, program: PathBuf) {
        self.options.program = Some(program);
    }

    /// Starts the process with the same ports and data directory, waits until it is ready, and
    /// returns the startup time.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn restart(&mut self) -> io::Result<Duration> {
        let started = self.spawn()?;
        self.wait_ready()?;
        Ok(started.elapsed())
    }

    /// Starts the process without waiting for readiness, and returns the start time.
    ///
    /// # Errors
    /// Fails if the binary is missing or the broker is already running.
    pub fn spawn(&mut self) -> io::Result<Instant> {
        let program = match &self.options.program {
            Some(program) => program.clone(),
            None => binary()?,
        };
        let mut command = match (&self.options.host, &self.options.setup) {
            (Some(host), _) => host.command(&program),
            (None, Some(setup)) => {
                let mut shell = Command::new("unshare");
                shell.args(setup.contains("mount ").then_some("--mount"));
                shell.args(["sh", "-ec", &format!("{setup}; exec \"$@\"")]);
                shell.arg(self.data_directory()).arg(program);
                shell
            }
            (None, None) => Command::new(program),
        };
        command.args(self.config().command_line());
        command.envs(self.variables.iter().copied());
        if let Some(sandbox) = self.sandbox {
            sandbox.apply(&mut command);
        }
        let started = Instant::now();
        self.process.spawn(command)?;
        Ok(started)
    }

    fn config(&self) -> BrokerConfig {
        BrokerConfig {
            mode: if self.options.is_cluster_member {
                Mode::Serve
            } else {
                Mode::Dev
            },
            data_directory: self.data_directory(),
            cores: match self.options.cores {
                0 => 2,
                cores => cores,
            },
            kafka: SocketAddrV4::new(self.ip_address(), self.kafka_port),
            http: SocketAddrV4::new(self.ip_address(), self.http_port),
            arguments: self.options.arguments.clone(),
        }
    }

    /// Waits until `/health/ready` returns 200.
    ///
    /// # Errors
    /// Fails if the process exits or the wait times out. The error includes the log tail.
    pub fn wait_ready(&mut self) -> io::Result<()> {
        let address = self.http_address();
        self.process
            .wait_until_ready(|| is_ready(&address, &self.access))
    }

    /// Whether `/health/ready` currently returns 200.
    pub fn is_ready(&self) -> bool {
        is_ready(&self.http_address(), &self.access)
    }

    /// Returns a counter from `GET /metrics`, summed over cores and labels.
    ///
    /// # Errors
    /// Fails if the broker does not respond.
    pub fn counter(&self, name: &str) -> io::Result<u64> {
        self.http()?.counter(name)
    }

    /// Opens an HTTP connection with [`Broker::access`].
    ///
    /// # Errors
    /// See [`http::Connection::open_as`].
    pub fn http(&self) -> io::Result<http::Connection> {
        http::Connection::open_as(&self.http_address(), &self.access)
    }

    /// Opens a Kafka connection with [`Broker::access`].
    ///
    /// # Errors
    /// See [`kafka::Connection::open_as`].
    pub fn kafka(&self) -> io::Result<kafka::Connection> {
        kafka::Connection::open_as(&self.kafka_address(), &self.access)
    }

    /// `host:port` of the Kafka listener.
    pub fn kafka_address(&self) -> String {
        format!("{}:{}", self.ip_address(), self.kafka_port)
    }

    /// `host:port` of the HTTP listener.
    pub fn http_address(&self) -> String {
        format!("{}:{}", self.ip_address(), self.http_port)
    }

    /// The IP address of all listeners.
    pub fn ip_address(&self) -> Ipv4Addr {
        let host = self.options.host.as_ref();
        host.map_or(Ipv4Addr::LOCALHOST, |host| host.address)
    }

    /// The data directory.
    pub fn data_directory(&self) -> PathBuf {
        let default_path = || self.scratch.path().join("data");
        self.options
            .data_directory
            .clone()
            .unwrap_or_else(default_path)
    }

    /// Returns the segment files of all partitions, sorted by file name.
    ///
    /// # Errors
    /// Fails if a directory cannot be read.
    pub fn segments(&self) -> io::Result<Vec<PathBuf>> {
        let mut directories = vec![self.data_directory().join("topics")];
        let mut segments = Vec::new();
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory)? {
                let path = entry?.path();
                if path.is_dir() {
                    directories.push(path);
                } else if path.extension().is_some_and(|extension| extension == "log") {
                    segments.push(path);
                }
            }
        }
        segments.sort_by_key(|path| path.file_name().map(OsStr::to_owned));
        Ok(segments)
    }

    /// The process ID, if the broker is running.
    pub fn process_id(&self) -> Option<u32> {
        self.process.id()
    }

    /// Sends SIGKILL and waits for the process to exit. Does nothing if the broker is not running.
    ///
    /// # Errors
    /// Fails if the process cannot be killed or reaped.
    pub fn kill9(&mut self) -> io::Result<()> {
        self.process.kill()
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the broker is not running, or if shutdown timed out and the process was killed.
    pub fn stop(&mut self) -> io::Result<ExitStatus> {
        self.process.signal(Signal::TERM)?;
        self.process.wait_for_exit(Instant::now() + STOP_TIMEOUT)
    }

    /// Sends a signal, such as SIGSTOP, to the process.
    ///
    /// # Errors
    /// Fails if the broker is not running.
    pub fn signal(&self, signal_number: i32) -> io::Result<()> {
        let signal = Signal::from_named_raw(signal_number).ok_or(io::ErrorKind::InvalidInput)?;
        self.process.signal(signal)
    }

    /// The file that collects stdout and stderr across restarts.
    pub fn log_path(&self) -> PathBuf {
        self.process.log_path().to_owned()
    }

    /// Returns the tail of the broker's log output.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- broker log tail ---\n{}", self.log_tail());
        }
    }
}

fn is_ready(http_address: &str, access: &Access) -> bool {
    // Probes need no credentials, and the user may not exist yet.
    let anonymous = Access {
        login: None,
        ..access.clone()
    };
    http::Connection::open_as(http_address, &anonymous)
        .and_then(|mut connection| connection.request("GET", "/health/ready", b""))
        .is_ok_and(|response| response.status == 200)
}

/// Returns the path of the binary under test.
///
/// # Errors
/// Returns `NotFound`, with build instructions, if the binary is missing.
pub fn binary() -> io::Result<PathBuf> {
    // Test executables are in `build`, some levels below the binaries.
    let own = std::env::current_exe()?;
    let build = own
        .ancestors()
        .find(|directory| directory.ends_with("build"));
    let beside = build.unwrap_or(&own).with_file_name("corelog");
    let path = std::env::var_os(BINARY_VARIABLE).map_or(beside, PathBuf::from);
    if fs::metadata(&path).is_ok() {
        return Ok(path);
    }
    let reason = format!(
        "{} is missing: run `cargo build` or set {BINARY_VARIABLE}",
        path.display()
    );
    Err(io::Error::new(io::ErrorKind::NotFound, reason))
}

/// Returns `COUNT` consecutive free ports.
///
/// The ports are below the ephemeral range, so an outgoing connection cannot take one while its
/// broker is down. Calls within one process return distinct ports.
///
/// # Errors
/// Returns `AddrInUse` if no such ports are free.
pub fn free_ports<const COUNT: usize>() -> io::Result<[u16; COUNT]> {
    static PORTS: LazyLock<PortAllocator> =
        LazyLock::new(|| PortAllocator::new(PORT_RANGE, std::process::id() as usize * 64));
    let first = PORTS.allocate(COUNT as u16).ok_or_else(|| {
        let reason = format!("failed to find {COUNT} consecutive free ports");
        io::Error::new(io::ErrorKind::AddrInUse, reason)
    })?;
    Ok(std::array::from_fn(|index| first + index as u16))
}
