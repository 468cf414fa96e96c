//! A broker process under test: started on free ports over a data directory, killed, stopped and started again.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::container::Sandbox;
use crate::http::Connection;
use crate::scratch::Scratch;
use crate::zones::network::Host;

/// Names the binary under test; `target/release/corelog` without it.
pub const BINARY_VARIABLE: &str = "CORELOG_BIN";

/// How long a broker may take until it is ready, and until it has stopped, before the test gives up.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often a broker is asked whether it is ready.
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// Where brokers under test get their ports. Nothing else of this project listens there.
const FREE_PORTS: Range<u16> = 10_000..20_000;
/// How many ports next to each other anybody asks for, at most.
const PORTS_MAX: usize = 16;
/// How much of the log is shown when a test fails.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// How a broker is started.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Cores that it runs on; 2 when 0.
    pub cores: usize,
    /// Its data directory; a scratch directory without it.
    pub data_directory: Option<PathBuf>,
    /// The program to run; [`binary`] without it.
    pub program: Option<PathBuf>,
    /// Further arguments of `corelog dev`, or of `corelog serve` for a member of a cluster.
    pub arguments: Vec<String>,
    /// Whether `arguments` make it a member of a cluster.
    pub is_member: bool,
    /// The host in a network under test that it runs on; this one without it.
    pub host: Option<Host>,
    /// Shell commands to run first, in a private mount namespace: `ulimit`, `mount`. `$0` is the data directory.
    pub setup: Option<String>,
}

/// A broker process. It is killed when dropped; in a failing test the end of its log is printed first.
#[derive(Debug)]
pub struct Broker {
    options: Options,
    scratch: Scratch,
    kafka_port: u16,
    http_port: u16,
    child: Option<Child>,
    /// Restrictions for the next process.
    pub sandbox: Option<Sandbox>,
}

impl Broker {
    /// Starts a broker and waits until it is ready.
    ///
    /// # Errors
    /// When there is no binary, or it ends or is not ready in time; the end of its log is in the error.
    pub fn start(options: Options) -> io::Result<Self> {
        let mut broker = Self::new(options)?;
        broker.restart()?;
        Ok(broker)
    }

    /// A broker that does not run yet.
    ///
    /// # Errors
    /// When there are no ports, or no scratch directory.
    pub fn new(options: Options) -> io::Result<Self> {
        let [kafka_port, http_port] = free_ports()?;
        Ok(Self {
            options,
            scratch: Scratch::new("corelog-broker")?,
            kafka_port,
            http_port,
            child: None,
            sandbox: Sandbox::from_environment(),
        })
    }

    /// The next process is one of this program.
    pub fn upgrade_to(&mut self, program: PathBuf) {
        self.options.program = Some(program);
    }

    /// Adds a flag for the next start, or replaces its value.
    pub fn set_argument(&mut self, flag: &str, value: &str) {
        let arguments = &mut self.options.arguments;
        match arguments.iter().position(|given| given == flag) {
            Some(index) => arguments[index + 1] = value.to_owned(),
            None => arguments.extend([flag, value].map(str::to_owned)),
        }
    }

    /// Starts the process again on the same ports and data, and waits until it is ready; the answer is how long
    /// that took.
    ///
    /// # Errors
    /// As [`Broker::start`].
    pub fn restart(&mut self) -> io::Result<Duration> {
        let started = self.spawn()?;
        self.wait_ready()?;
        Ok(started.elapsed())
    }

    /// Starts the process without waiting for anything.
    ///
    /// # Errors
    /// When there is no binary or it runs already.
    pub fn spawn(&mut self) -> io::Result<Instant> {
        if self.child.is_some() {
            return Err(io::Error::other("the broker runs already"));
        }
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        let cores = match self.options.cores {
            0 => 2,
            cores => cores,
        };
        let program = match &self.options.program {
            Some(program) => program.clone(),
            None => binary()?,
        };
        let mut command = match (&self.options.host, &self.options.setup) {
            (Some(host), _) => host.command(&program),
            (None, Some(setup)) => {
                let mut shell = Command::new("unshare");
                shell.args(["--mount", "sh", "-ec", &format!("{setup}; exec \"$@\"")]);
                shell.arg(self.data_directory()).arg(program);
                shell
            }
            (None, None) => Command::new(program),
        };
        let listeners = match self.options.is_member {
            true => [
                ("--kafka-listen", self.kafka_address()),
                ("--http-listen", self.http_address()),
            ],
            false => [
                ("--kafka-port", self.kafka_port.to_string()),
                ("--http-port", self.http_port.to_string()),
            ],
        };
        command
            .arg(if self.options.is_member {
                "serve"
            } else {
                "dev"
            })
            .arg("--data-dir")
            .arg(self.data_directory())
            .args(["--cores", &cores.to_string()]);
        for (flag, value) in listeners {
            if !self.options.arguments.iter().any(|given| given == flag) {
                command.args([flag, &value]);
            }
        }
        command
            .args(&self.options.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if let Some(sandbox) = self.sandbox {
            sandbox.apply(&mut command);
        }
        let started = Instant::now();
        self.child = Some(command.spawn()?);
        Ok(started)
    }

    /// Waits until `/health/ready` answers 200.
    ///
    /// # Errors
    /// When the process ends or the time does; the end of the log is in the error.
    pub fn wait_ready(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if self.is_ready() {
                return Ok(());
            }
            let ended = match &mut self.child {
                Some(child) => child.try_wait()?.map(|status| status.to_string()),
                None => Some("not started".to_owned()),
            };
            if ended.is_some() || Instant::now() > deadline {
                let state = ended.unwrap_or_else(|| "not ready in time".to_owned());
                let tail = self.log_tail();
                return Err(io::Error::other(format!("broker: {state}; log:\n{tail}")));
            }
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// Whether `/health/ready` answers 200 now.
    pub fn is_ready(&self) -> bool {
        Connection::open(&self.http_address())
            .and_then(|mut connection| connection.request("GET", "/health/ready", b""))
            .is_ok_and(|answer| answer.status == 200)
    }

    /// A counter of `GET /metrics`, summed over cores and labels.
    ///
    /// # Errors
    /// When the broker does not answer.
    pub fn counter(&self, name: &str) -> io::Result<u64> {
        let mut connection = Connection::open(&self.http_address())?;
        let answer = connection.request("GET", "/metrics", b"")?;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        let own = text.lines().filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            rest.starts_with(['{', ' '])
                .then(|| rest.rsplit(' ').next())?
        });
        Ok(own.filter_map(|value| value.parse::<u64>().ok()).sum())
    }

    /// `host:port` of the Kafka listener.
    pub fn kafka_address(&self) -> String {
        format!("{}:{}", self.ip_address(), self.kafka_port)
    }

    /// `host:port` of the HTTP listener.
    pub fn http_address(&self) -> String {
        format!("{}:{}", self.ip_address(), self.http_port)
    }

    /// Where all its listeners are.
    pub fn ip_address(&self) -> Ipv4Addr {
        let host = self.options.host.as_ref();
        host.map_or(Ipv4Addr::LOCALHOST, |host| host.address)
    }

    /// The data directory.
    pub fn data_directory(&self) -> PathBuf {
        let own = || self.scratch.path().join("data");
        self.options.data_directory.clone().unwrap_or_else(own)
    }

    /// The segments of all partitions, in order of their names.
    ///
    /// # Errors
    /// When a folder cannot be read.
    pub fn segments(&self) -> io::Result<Vec<PathBuf>> {
        let mut folders = vec![self.data_directory().join("topics")];
        let mut segments = Vec::new();
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                let path = entry?.path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|ending| ending == "log") {
                    segments.push(path);
                }
            }
        }
        segments.sort_by_key(|path| path.file_name().map(OsStr::to_owned));
        Ok(segments)
    }

    /// The process id while it runs.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Kills the process with SIGKILL and waits for its end. Nothing happens when it does not run.
    ///
    /// # Errors
    /// When the process cannot be waited for.
    pub fn kill9(&mut self) -> io::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the end.
    ///
    /// # Errors
    /// When it does not run, or did not end in time and had to be killed.
    pub fn stop(&mut self) -> io::Result<ExitStatus> {
        let Some(child) = &mut self.child else {
            return Err(io::Error::other("the broker does not run"));
        };
        signal(child.id(), libc::SIGTERM)?;
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            if let Some(status) = child.try_wait()? {
                self.child = None;
                return Ok(status);
            }
            std::thread::sleep(POLL_PAUSE);
        }
        self.kill9()?;
        Err(io::Error::other("the broker did not stop on SIGTERM"))
    }

    /// Sends the process a signal, such as SIGSTOP.
    ///
    /// # Errors
    /// When it does not run.
    pub fn signal(&self, number: i32) -> io::Result<()> {
        let id = self.process_id();
        signal(
            id.ok_or_else(|| io::Error::other("the broker does not run"))?,
            number,
        )
    }

    /// Where standard output and error of all runs go.
    pub fn log_path(&self) -> PathBuf {
        self.scratch.path().join("broker.log")
    }

    /// The end of the log.
    pub fn log_tail(&self) -> String {
        read_tail(&self.log_path()).unwrap_or_else(|error| format!("no log: {error}"))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- end of the broker's log ---\n{}", self.log_tail());
        }
        let _ = self.kill9();
    }
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn signal(process_id: u32, number: i32) -> io::Result<()> {
    // SAFETY: a plain system call; the process is our own child and not waited for yet, so its id is not reused.
    #[allow(unsafe_code)]
    let sent = unsafe { libc::kill(process_id as libc::pid_t, number) };
    if sent == 0 {
        return Ok(());
    }
    Err(io::Error::last_os_error())
}

/// The binary under test.
///
/// # Errors
/// NotFound with the way to build it.
pub fn binary() -> io::Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let path = std::env::var_os(BINARY_VARIABLE)
        .map_or_else(|| root.join("target/release/corelog"), PathBuf::from);
    if fs::metadata(&path).is_ok() {
        return Ok(path);
    }
    let reason = format!(
        "{} is missing: run `cargo build --release` or set {BINARY_VARIABLE}",
        path.display()
    );
    Err(io::Error::new(io::ErrorKind::NotFound, reason))
}

/// Ports that nothing listens on, next to each other.
///
/// They lie below the range from which the system takes the near ends of outgoing connections: a broker that is down
/// finds its port free when it comes back. No two calls of one process give the same.
///
/// # Errors
/// When there are none.
pub fn free_ports<const COUNT: usize>() -> io::Result<[u16; COUNT]> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let own = std::process::id() as usize * 64;
    // The same for every count: otherwise calls for other counts would come to the same ports.
    let places = FREE_PORTS.len() - PORTS_MAX;
    for _ in 0..places / COUNT {
        let begin = own + NEXT.fetch_add(COUNT, Ordering::Relaxed);
        let ports = std::array::from_fn(|index| {
            let place = begin % places + index;
            FREE_PORTS.start + place as u16
        });
        let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
        if ports.iter().all(is_free) {
            return Ok(ports);
        }
    }
    let reason = format!("no {COUNT} ports next to each other are free");
    Err(io::Error::new(io::ErrorKind::AddrInUse, reason))
}
