//! Runs one broker per zone as child processes of this executable.
//!
//! Ports are reused across restarts unless the options specify other ones. The brokers exit with
//! this process, even if it is killed.

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use corelog_base::shell::quote;
use corelog_client::admin::AdminSettings;
use corelog_tools::{CODE_INTERRUPTED, Error, StopRequest};
use rustix::process::Signal;
use serde::Serialize;

use crate::config::{BrokerConfig, Member, Mode, PeerListener};
use crate::directory::{ClusterDirectory, zone_name};
use crate::ports::{self, PortLocks, Ports};
use crate::process::{BrokerProcess, START_TIMEOUT, remove_settings_from_environment};
use crate::status;

/// Maximum wait for initial replication. After it, an under-replicated cluster counts as ready.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a graceful shutdown of all brokers.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often starting brokers are checked for readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where the Kafka and peer listeners of a proxied cluster are bound.
pub const PROXIED_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Options for starting a [`LocalCluster`].
#[derive(Clone, Debug, Default)]
pub struct LocalClusterOptions {
    /// The `corelog` executable. Defaults to that of this process.
    pub program: Option<PathBuf>,
    /// Cores per broker; 0 uses all available CPUs.
    pub cores: usize,
    /// The ports of the first broker. The other brokers use the following Kafka and HTTP ports, and
    /// the following ranges of peer ports. 0 keeps the saved ports, or picks free ones for a new
    /// cluster.
    pub first_ports: Ports,
    /// Extra `serve` arguments, assigned to the brokers round-robin.
    pub arguments: Vec<Vec<String>>,
    /// CPU lists in `taskset` format, assigned to the brokers round-robin. If empty, brokers
    /// inherit the affinity of this process.
    pub cpus: Vec<String>,
    /// Whether the brokers ignore settings in the environment, as a benchmark requires.
    pub ignores_environment: bool,
    /// Whether the Kafka and peer listeners are bound to [`PROXIED_HOST`]. The brokers still
    /// advertise 127.0.0.1, where the caller must forward the same ports.
    pub is_proxied: bool,
    /// An operator's access to the brokers, for readiness and status requests.
    pub admin_settings: AdminSettings,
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
    /// The ports of the listeners.
    #[serde(skip)]
    pub ports: Ports,
    /// The file with the broker's log output.
    #[serde(skip)]
    pub log_file: PathBuf,
}

/// A broker that was stopped or killed from elsewhere.
#[derive(Clone, Debug)]
pub struct ExitedBroker {
    /// The broker.
    pub info: BrokerInfo,
    /// The shell command that restarts it.
    pub restart_command: String,
}

/// A set of broker processes, which are killed on drop.
pub struct LocalCluster {
    brokers: Vec<LocalBroker>,
    directory: ClusterDirectory,
    options: LocalClusterOptions,
    port_locks: PortLocks,
    started_at: Instant,
}

impl LocalCluster {
    /// Starts the brokers of `directory` without waiting for them to become ready. A single broker
    /// runs standalone.
    ///
    /// # Errors
    /// Fails if the directory is unusable or holds a cluster of a different size, or if a port is
    /// in use.
    pub fn start(
        directory: &ClusterDirectory,
        options: &LocalClusterOptions,
    ) -> Result<Self, Error> {
        fs::create_dir_all(directory.path())
            .map_err(|error| Error::io("failed to create the cluster directory", &error))?;
        let secret = directory.ensure_secret()?;
        let is_bootstrapped = directory.is_bootstrapped();
        let mut port_locks = PortLocks::default();
        let ports = ports::assign(
            directory,
            options.first_ports,
            options.cores,
            &mut port_locks,
        )?;
        let mut cluster = Self {
            brokers: Vec::new(),
            directory: directory.clone(),
            options: options.clone(),
            port_locks,
            started_at: Instant::now(),
        };
        for (index, broker_ports) in ports.iter().enumerate() {
            // The first broker bootstraps the cluster only once. If it later loses its data, it
            // joins like any other broker.
            let seeds = ports.iter().filter(|other| other.peer != broker_ports.peer);
            let seeds = seeds.take(if is_bootstrapped { ports.len() } else { 1 });
            let seeds: Vec<_> = seeds.map(|seed| loopback(seed.peer).to_string()).collect();
            let bootstraps_cluster = index == 0 && !is_bootstrapped;
            let mut broker = LocalBroker::new(
                directory,
                options,
                index,
                *broker_ports,
                seeds.join(","),
                &secret,
            )?;
            broker.start(bootstraps_cluster, &[])?;
            cluster.brokers.push(broker);
        }
        Ok(cluster)
    }

    /// Starts another broker, without a proxy, and returns its id. Added brokers take turns over the zones. They are not part of
    /// the next start of the cluster.
    ///
    /// # Errors
    /// Fails if there are no free ports, or the process cannot be spawned.
    pub fn add_broker(&mut self) -> Result<u32, Error> {
        let used = Vec::from_iter(self.brokers.iter().map(|broker| broker.info.ports));
        let ports = ports::additional(&used, self.options.cores, &mut self.port_locks)?;
        let seeds = used.iter().take(self.directory.broker_count().into());
        let seeds = Vec::from_iter(seeds.map(|seed| loopback(seed.peer).to_string())).join(",");
        let options = LocalClusterOptions {
            is_proxied: false,
            ..self.options.clone()
        };
        let secret = self.directory.ensure_secret()?;
        let mut broker =
            LocalBroker::new(&self.directory, &options, used.len(), ports, seeds, &secret)?;
        broker.start(false, &[])?;
        let id = broker.info.id;
        self.brokers.push(broker);
        Ok(id)
    }

    /// Describes all brokers, including those that have exited.
    pub fn broker_infos(&self) -> Vec<BrokerInfo> {
        self.brokers
            .iter()
            .map(|broker| broker.info.clone())
            .collect()
    }

    /// The latest process id of each broker.
    pub fn pids(&self) -> Vec<u32> {
        self.brokers.iter().map(|broker| broker.info.pid).collect()
    }

    /// The comma-separated Kafka addresses of all brokers.
    pub fn bootstrap(&self) -> String {
        let addresses = self.brokers.iter().map(|broker| broker.info.kafka.as_str());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Whether all brokers are ready and a multi-broker cluster can tolerate the loss of one. The
    /// second condition is dropped after 15 seconds.
    pub fn is_ready(&self) -> bool {
        let timed_out = self.started_at.elapsed() > REPLICATION_TIMEOUT;
        self.first_unready().is_none()
            && (timed_out || self.brokers.len() == 1 || self.is_fully_replicated())
    }

    fn first_unready(&self) -> Option<&LocalBroker> {
        self.brokers.iter().find(|broker| {
            !(broker.process.is_listening()
                && status::is_ready(&self.options.admin_settings, &broker.info.http))
        })
    }

    fn is_fully_replicated(&self) -> bool {
        self.brokers.iter().all(|broker| {
            status::describe(&self.options.admin_settings, &broker.info.http)
                .is_some_and(|cluster| status::is_fully_replicated(&cluster, self.brokers.len()))
        })
    }

    /// Waits until the brokers that were just started are ready.
    ///
    /// # Errors
    /// If a broker exits or does not become ready, or `stop` is requested first.
    pub fn wait_until_ready(&mut self, stop: &StopRequest) -> Result<(), Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !self.is_ready() {
            if stop.is_requested() {
                return Err(Error::new("interrupted while the brokers were starting"));
            }
            if let Some(exited) = self.take_exited()?.first() {
                let id = exited.info.id;
                return Err(Error::new(format!("broker {id} exited during startup")));
            }
            if Instant::now() > deadline {
                let reason = match self.first_unready() {
                    Some(broker) => format!(
                        "last message from broker {}: {}",
                        broker.info.id,
                        broker.process.last_error()
                    ),
                    None => "not all replicas are in sync".to_owned(),
                };
                return Err(Error::new(format!(
                    "the brokers are not ready after {} s: {reason}; check that --data-dir has \
                     free space and that --cores does not exceed the available CPUs",
                    START_TIMEOUT.as_secs()
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The controller, according to the first broker that reports one.
    pub fn controller_id(&self) -> Option<u32> {
        self.brokers.iter().find_map(|broker| {
            status::describe(&self.options.admin_settings, &broker.info.http)?.controller_id
        })
    }

    /// The number of running brokers, including those that were restarted manually.
    pub fn count_running(&mut self) -> usize {
        let mut running = 0;
        for broker in &mut self.brokers {
            if !broker.process.has_exited()
                || status::is_ready(&self.options.admin_settings, &broker.info.http)
            {
                running += 1;
            }
        }
        running
    }

    /// The brokers that listen although their child process has exited. [`Self::shutdown`] does not stop them.
    pub fn restarted_manually(&self) -> Vec<BrokerInfo> {
        let exited = self.brokers.iter().filter(|broker| broker.is_exit_reported);
        exited
            .filter(|broker| TcpStream::connect(&broker.info.http).is_ok())
            .map(|broker| broker.info.clone())
            .collect()
    }

    /// Whether all child processes have exited.
    pub fn all_exited(&mut self) -> bool {
        self.brokers
            .iter_mut()
            .all(|broker| broker.process.has_exited())
    }

    /// Returns the brokers that exited since the last call.
    ///
    /// # Errors
    /// Fails if a broker exited with an error. A broker that was killed deliberately is not an
    /// error and is not restarted.
    pub fn take_exited(&mut self) -> Result<Vec<ExitedBroker>, Error> {
        let mut exited = Vec::new();
        for broker in &mut self.brokers {
            exited.extend(broker.poll_exit()?);
        }
        Ok(exited)
    }

    /// Checks that no broker has exited unexpectedly.
    ///
    /// # Errors
    /// If a broker exited other than through [`LocalCluster::kill`].
    pub fn check(&mut self) -> Result<(), Error> {
        match self.take_exited()?.first() {
            Some(exited) => Err(Error::new(format!(
                "broker {} exited unexpectedly",
                exited.info.id
            ))),
            None => Ok(()),
        }
    }

    /// Sends a signal, such as SIGSTOP, to a broker.
    ///
    /// # Errors
    /// Fails if no running broker has this id.
    pub fn signal(&mut self, id: u32, signal: Signal) -> Result<(), Error> {
        let sent = self.broker(id)?.process.signal(signal);
        sent.map_err(|error| Error::io(format!("failed to signal broker {id}"), &error))
    }

    /// Whether a broker's process has exited.
    ///
    /// # Errors
    /// Fails if no broker has this id.
    pub fn has_exited(&mut self, id: u32) -> Result<bool, Error> {
        Ok(self.broker(id)?.process.has_exited())
    }

    /// Kills a broker with SIGKILL. To its peers this looks like a power failure.
    ///
    /// # Errors
    /// Fails if no broker has this id, or its process cannot be killed.
    pub fn kill(&mut self, id: u32) -> Result<(), Error> {
        let killed = self.broker(id)?.process.kill();
        killed.map_err(|error| Error::io(format!("failed to kill broker {id}"), &error))
    }

    /// Restarts a broker with its existing data and ports. Does not wait for readiness. The extra
    /// `serve` arguments apply only to this process.
    ///
    /// # Errors
    /// Fails if no broker has this id, the broker is still running, or the process cannot be
    /// spawned.
    pub fn restart(&mut self, id: u32, arguments: &[&str]) -> Result<(), Error> {
        if !self.broker(id)?.process.has_exited() {
            return Err(Error::new(format!("broker {id} is already running")));
        }
        // This releases a process that has exited by itself.
        self.kill(id)?;
        self.broker(id)?.start(false, arguments)
    }

    /// Stops all brokers gracefully, and kills any that are still running after 30 seconds.
    pub fn shutdown(mut self) {
        for broker in &mut self.brokers {
            broker.process.close_input();
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for broker in &mut self.brokers {
            // A broker that was killed recovers at its next start.
            let _ = broker.process.wait_for_exit(deadline);
        }
    }

    fn broker(&mut self, id: u32) -> Result<&mut LocalBroker, Error> {
        let count = self.brokers.len();
        let found = self.brokers.iter_mut().find(|broker| broker.info.id == id);
        found.ok_or_else(|| {
            Error::Usage(format!(
                "broker {id} does not exist; valid ids are 1 to {count}"
            ))
        })
    }
}

/// One broker of a [`LocalCluster`].
struct LocalBroker {
    info: BrokerInfo,
    process: BrokerProcess,
    ignores_environment: bool,
    /// The command line, without `--seed-brokers`.
    argv: Vec<OsString>,
    /// The peers to contact if the data directory is empty or their ports have changed.
    seed_brokers: String,
    is_exit_reported: bool,
}

impl LocalBroker {
    fn new(
        directory: &ClusterDirectory,
        options: &LocalClusterOptions,
        index: usize,
        ports: Ports,
        seed_brokers: String,
        secret: &Path,
    ) -> Result<Self, Error> {
        let count = usize::from(directory.broker_count());
        let host = if options.is_proxied {
            PROXIED_HOST
        } else {
            Ipv4Addr::LOCALHOST
        };
        let member = Member {
            id: index as u32 + 1,
            zone: zone_name(index % count),
            peer_listener: (count > 1).then(|| PeerListener {
                address: SocketAddrV4::new(host, ports.peer),
                secret_file: secret.to_owned(),
            }),
            brokers_on_machine: (count > 1 && options.cpus.is_empty())
                .then_some(count.max(index + 1)),
        };
        let mut arguments = member.arguments();
        if options.is_proxied {
            for flag in ["--advertised-host", "--peer-advertised-host"] {
                arguments.extend([flag.to_owned(), Ipv4Addr::LOCALHOST.to_string()]);
            }
        }
        arguments.extend(
            get_cyclic(&options.arguments, index)
                .cloned()
                .unwrap_or_default(),
        );
        let config = BrokerConfig {
            mode: Mode::Serve,
            data_directory: directory.data_directory(index),
            cores: options.cores,
            kafka: SocketAddrV4::new(host, ports.kafka),
            http: loopback(ports.http),
            arguments,
        };
        let program = options
            .program
            .clone()
            .map_or_else(std::env::current_exe, Ok);
        let program = program
            .map_err(|error| Error::io("failed to locate the corelog executable", &error))?;
        let mut argv: Vec<OsString> = Vec::new();
        if let Some(cpus) = get_cyclic(&options.cpus, index) {
            argv.extend(["taskset", "--cpu-list", cpus].map(OsString::from));
        }
        argv.push(program.into());
        argv.extend(config.command_line());
        let log_file = directory.log_file(index);
        Ok(Self {
            process: BrokerProcess::new(log_file.clone()),
            info: BrokerInfo {
                id: member.id,
                zone: member.zone,
                pid: 0,
                kafka: loopback(ports.kafka).to_string(),
                http: config.http.to_string(),
                ports,
                log_file,
            },
            ignores_environment: options.ignores_environment,
            argv,
            seed_brokers,
            is_exit_reported: false,
        })
    }

    fn start(&mut self, bootstraps_cluster: bool, arguments: &[&str]) -> Result<(), Error> {
        let seeds = if bootstraps_cluster {
            ""
        } else {
            &self.seed_brokers
        };
        let mut argv = self.argv.iter();
        let mut command = Command::new(argv.next().cloned().unwrap_or_default());
        command
            .args(argv)
            .args(arguments)
            .args(["--seed-brokers", seeds]);
        if self.ignores_environment {
            remove_settings_from_environment(&mut command, &["CORELOG_LOG"]);
        }
        self.process
            .spawn_supervised(command)
            .map_err(|error| Error::io("failed to start a broker", &error))?;
        self.info.pid = self.process.id().unwrap_or_default();
        self.is_exit_reported = false;
        Ok(())
    }

    /// Reports an exit of the process once.
    fn poll_exit(&mut self) -> Result<Option<ExitedBroker>, Error> {
        let exit_status = self.process.exit_status();
        let exit_status =
            exit_status.map_err(|error| Error::io("failed to poll a broker process", &error))?;
        if self.is_exit_reported {
            return Ok(None);
        }
        let Some(status) = exit_status else {
            return Ok(None);
        };
        // An exit forced by a second signal is also deliberate.
        let is_error = |code: &i32| *code != 0 && *code != i32::from(CODE_INTERRUPTED);
        if let Some(code) = status.code().filter(is_error) {
            return Err(Error::new(format!(
                "broker {} exited with code {code}: {}",
                self.info.id,
                self.process.last_error()
            )));
        }
        self.is_exit_reported = true;
        let join_arguments = [
            OsString::from("--seed-brokers"),
            OsString::from(&self.seed_brokers),
        ];
        let words = self.argv.iter().chain(&join_arguments);
        Ok(Some(ExitedBroker {
            info: self.info.clone(),
            restart_command: Vec::from_iter(words.map(|word| quote(word.display()))).join(" "),
        }))
    }
}

/// Returns the item at `index` modulo the length, or `None` if `items` is empty.
fn get_cyclic<T>(items: &[T], index: usize) -> Option<&T> {
    items.get(index % items.len().max(1))
}

fn loopback(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)
}
