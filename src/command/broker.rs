//! `dev` and `serve`: a broker in this process.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_shard::{
    Broker, BrokerOptions, IoBackend, ListenerAddress, MachineShare, NodesOptions, ProcessLimits,
};
use rustix::process::Signal;
use serde::Serialize;

use super::zones;
use crate::brokers::PORTS_FILE;
use crate::failure::Failure;
use crate::notify;
use crate::output::Output;
use crate::settings::reference::{ReferenceForm, reference};
use crate::settings::{SettingFlags, Settings};
use crate::signals::{CODE_INTERRUPTED, StopRequest, runtime};

/// How often the broker's threads and the signals are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often a start is looked at.
const START_LOOK_EVERY: Duration = Duration::from_millis(2);
/// What every acknowledged record has on one broker.
const ONE_DISK: &str =
    "every acknowledged record is on this machine's stable storage (one broker: no copies)";
/// What it has in a cluster.
const TWO_ZONES: &str =
    "every acknowledged record is on stable storage in two zones, for topics with three copies";

/// Arguments of `dev`.
#[derive(Args, Debug)]
pub struct DevArguments {
    /// Folder that holds everything; it is made if it is not there.
    #[arg(long, default_value = "corelog-data")]
    pub data_dir: PathBuf,
    /// Cores to run on; 0 takes every CPU that the process may use, or one for each of several zones.
    #[arg(long, default_value_t = 0)]
    pub cores: usize,
    /// Port for Kafka clients on 127.0.0.1; 0 takes a free one. Further zones have the next ones.
    #[arg(long, default_value_t = 9092)]
    pub kafka_port: u16,
    /// Port for HTTP clients on 127.0.0.1; 0 takes a free one. Further zones have the next ones.
    #[arg(long, default_value_t = 8080)]
    pub http_port: u16,
    /// With several zones: first port on 127.0.0.1 by which the brokers reach each other; 0 takes free ones. Each zone takes 19.
    #[arg(long, default_value_t = 0)]
    pub peer_port: u16,
    /// Nodes that each broker shows to Kafka clients on further ports, one for each core or for a share of them; 0 for none.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1024))]
    pub virtual_nodes: u16,
    /// Port of the first of them. The others, and those of further zones, have the next ones.
    #[arg(long, default_value_t = 9192, value_parser = clap::value_parser!(u16).range(1..=60000))]
    pub virtual_nodes_port: u16,
    /// Zones, each with a broker in a process of its own: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = zones::parse_zones)]
    pub zones: u16,
    /// Kernel interface for I/O: auto, io_uring or epoll.
    #[arg(long, env = "CORELOG_IO_BACKEND", default_value = "auto")]
    pub io_backend: IoBackend,
    /// What `corelog tune calibrate` has written: its settings count here too.
    #[arg(long, env = "CORELOG_CALIBRATION_FILE")]
    pub calibration_file: Option<PathBuf>,
}

impl DevArguments {
    /// The listener that shows several nodes, of the broker of that index.
    pub fn nodes(&self, index: u16) -> Option<NodesOptions> {
        let port = self.virtual_nodes_port + index * self.virtual_nodes;
        (self.virtual_nodes > 0).then_some(NodesOptions {
            first: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            count: self.virtual_nodes,
        })
    }
}

/// Arguments of `serve`.
#[derive(Args, Debug)]
pub struct ServeArguments {
    /// The configuration, in TOML. Without one flags, environment and defaults count.
    #[arg(long, env = "CORELOG_CONFIG")]
    config: Option<PathBuf>,
    /// Print every setting with its default and meaning, and end: as a configuration file, or as docs/configuration.md.
    #[arg(long, value_enum, value_name = "AS", num_args = 0..=1, require_equals = true,
          default_missing_value = "toml")]
    print_settings: Option<ReferenceForm>,
    /// End when the standard input does: for whoever starts brokers as children.
    #[arg(long, hide = true)]
    ends_with_input: bool,
    /// Which of how many brokers this is that share the machine's CPUs, as "1/3": for whoever starts several.
    #[arg(long, hide = true, value_parser = parse_machine_share)]
    machine_share: Option<MachineShare>,
    #[command(flatten)]
    flags: SettingFlags,
}

fn parse_machine_share(text: &str) -> Result<MachineShare, String> {
    let numbers = text.split_once('/').and_then(|(number, brokers)| {
        let (number, brokers) = (number.parse::<usize>().ok()?, brokers.parse().ok()?);
        Some((number.checked_sub(1)?, brokers))
    });
    match numbers {
        Some((index, brokers)) if index < brokers => Ok(MachineShare { index, brokers }),
        _ => Err(String::from(
            "a broker's number and how many there are, as 1/3",
        )),
    }
}

/// What is printed once the broker listens.
#[derive(Debug, Serialize)]
struct Started {
    broker: u32,
    kafka: String,
    http: String,
    data_dir: String,
    cores: usize,
    durability: &'static str,
    pid: u32,
}

/// Asks this process to end in order once nothing more can come from the standard input.
fn end_with_input() {
    std::thread::spawn(|| {
        // Whatever comes is thrown away.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = rustix::process::kill_process(rustix::process::getpid(), Signal::TERM);
    });
}

/// Runs a broker on loopback, or several in zones of their own.
pub fn dev(arguments: &DevArguments, output: &Output) -> Result<(), Failure> {
    if arguments.zones > 1 {
        return zones::run(arguments, output);
    }
    if arguments.data_dir.join(PORTS_FILE).exists() {
        return Err(Failure::usage(format!(
            "{} holds a cluster of several zones: give --zones, or another --data-dir",
            arguments.data_dir.display()
        )));
    }
    let calibrated = SettingFlags {
        calibration_file: arguments.calibration_file.clone(),
        ..SettingFlags::default()
    };
    let settings = Settings::load(calibrated, None)?;
    tell_calibrated(&settings, output);
    run(
        BrokerOptions {
            cores: cores(arguments.cores),
            kafka: ListenerAddress::loopback(arguments.kafka_port),
            http: ListenerAddress::loopback(arguments.http_port),
            nodes: arguments.nodes(0),
            resources: settings.resources(),
            spin_us: settings.spin_us,
            flow: settings.flow(),
            producer_horizon_ms: settings.producer_horizon_ms,
            io_backend: arguments.io_backend,
            ..BrokerOptions::new(&arguments.data_dir)
        },
        output,
    )
}

/// Runs a broker from its configuration.
pub fn serve(arguments: ServeArguments, output: &Output) -> Result<(), Failure> {
    if let Some(form) = arguments.print_settings {
        return print_settings(form, output);
    }
    let settings = Settings::load(arguments.flags, arguments.config.as_deref())?;
    tell_calibrated(&settings, output);
    if arguments.ends_with_input {
        end_with_input();
    }
    run(
        BrokerOptions {
            broker: settings.broker,
            cores: cores(settings.cores),
            machine_share: arguments.machine_share.unwrap_or(MachineShare::WHOLE),
            kafka: settings.kafka_listener()?,
            external_kafka: settings.external_listener()?,
            http: settings.http_listener()?,
            nodes: settings.nodes()?,
            resources: settings.resources(),
            capacity: settings.capacity(),
            auto_create_topics: settings.auto_create_topics,
            partitions_default: settings.partitions_default,
            spin_us: settings.spin_us,
            flow: settings.flow(),
            producer_horizon_ms: settings.producer_horizon_ms,
            cluster: settings.cluster()?,
            io_backend: settings.io_backend,
            zone: settings.zone,
            ..BrokerOptions::new(&settings.data_dir)
        },
        output,
    )
}

/// Says what nobody but a calibration has set.
fn tell_calibrated(settings: &Settings, output: &Output) {
    if !settings.calibrated.is_empty() {
        output.note(&format!(
            "from the calibration {}: {}",
            settings.calibration_file.display(),
            settings.calibrated.join(", ")
        ));
    }
}

/// One object for each setting, or all of them as one text.
fn print_settings(form: ReferenceForm, output: &Output) -> Result<(), Failure> {
    let rows = reference();
    if output.is_json() {
        return rows
            .iter()
            .try_for_each(|row| output.result(row, |_| String::new()));
    }
    output.result(&rows, |rows| form.write(rows).trim_end().to_owned())
}

/// Cores to run on: the configured number, or for 0 as many as the limits of the process allow.
pub fn cores(configured: usize) -> usize {
    match configured {
        0 => ProcessLimits::detect(1).default_cores(),
        _ => configured,
    }
}

/// Starts a broker and keeps it until a signal asks for its end.
fn run(options: BrokerOptions, output: &Output) -> Result<(), Failure> {
    let _log_reporter = crate::logging::init()?;
    let runtime = runtime()?;
    // Listened for before the start, so that a signal during it is not lost.
    let stop = runtime.block_on(async { StopRequest::listen() })?;
    let (broker_id, cores) = (options.broker, options.cores);
    let durability = match options.cluster {
        Some(_) => TWO_ZONES,
        None => ONE_DISK,
    };
    let data_dir = options.data_dir.display().to_string();
    let starts = Instant::now();
    let starting = std::thread::spawn(move || Broker::start(options));
    runtime.block_on(async {
        // A start may wait for other brokers. Nothing is served before it is done, so that it may end anywhere.
        while !starting.is_finished() {
            if stop.is_requested() {
                std::process::exit(CODE_INTERRUPTED.into());
            }
            tokio::time::sleep(START_LOOK_EVERY).await;
        }
    });
    let started = starting.join();
    let started = started.map_err(|_| Failure::new("the broker's start panicked"))?;
    let broker =
        started.map_err(|error| Failure::new(format!("the broker did not start: {error}")))?;
    let started = Started {
        broker: broker_id,
        kafka: broker.kafka_address().to_string(),
        http: broker.http_address().to_string(),
        data_dir,
        cores,
        durability,
        pid: std::process::id(),
    };
    output.result(&started, |started| {
        format!(
            "corelog broker {} is up\n  Kafka       {}\n  HTTP        http://{}/v1\n  data        {}\n  \
             cores       {}\n  durability  {}\n  stop        Ctrl-C",
            started.broker,
            started.kafka,
            started.http,
            started.data_dir,
            started.cores,
            started.durability
        )
    })?;
    broker
        .notices()
        .iter()
        .for_each(|notice| output.note(notice));
    let failed = runtime.block_on(async {
        let mut is_open = false;
        while !stop.is_requested() {
            if !is_open && broker.is_ready() {
                is_open = true;
                notify::tell(notify::State::Ready);
                output.note(&format!(
                    "every log is open, {} ms after the start",
                    starts.elapsed().as_millis()
                ));
            }
            if broker.has_failed() {
                return true;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        false
    });
    if failed {
        return Err(Failure::new(
            "a thread of the broker ended; its reason stands above. Acknowledged records are safe: start again",
        ));
    }
    notify::tell(notify::State::Stopping);
    output.note("stopping: every log is closed in order; a second signal ends at once");
    // A second signal must be heard while the broker stops on this thread.
    let listening = std::thread::spawn(move || {
        runtime.block_on(std::future::pending::<()>());
    });
    let stopped = broker.stop();
    drop(listening);
    stopped.map_err(|error| {
        Failure::new(format!(
            "the broker did not stop in order: {error}. Acknowledged records are safe: the next start recovers"
        ))
    })
}
