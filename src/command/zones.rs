//! `dev --zones`: runs a local cluster with one broker process per zone.

use std::fs;
use std::path::Path;
use std::time::Duration;

use corelog_client::admin::AdminSettings;
use corelog_cluster::{
    BrokerInfo, ClusterDirectory, LocalCluster, LocalClusterOptions, Ports, demo,
};
use corelog_node::IoBackend;
use corelog_node::data_directory::DataDirectory;
use corelog_tools::StopRequest;
use serde::Serialize;

use super::broker::{DevArguments, HTTP_PORT, KAFKA_PORT};
use super::dev_security::DevSecurity;
use crate::failure::Failure;
use crate::output::Output;
use crate::settings::SettingFlags;
use crate::signals::stop_on_signal;

/// Interval between checks of the broker processes and signals.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The summary printed once all brokers are ready.
#[derive(Debug, Serialize)]
struct ClusterInfo<'a> {
    brokers: Vec<BrokerInfo>,
    controller_id: Option<u32>,
    #[serde(flatten)]
    security: Option<&'a DevSecurity>,
}

/// Runs the brokers until a signal requests shutdown.
pub fn run(
    arguments: &DevArguments,
    variables: &SettingFlags,
    output: &Output,
) -> Result<(), Failure> {
    let stop = stop_on_signal()?;
    let directory = arguments.data_dir();
    if DataDirectory::exists(directory) {
        return Err(Failure::usage(format!(
            "{} contains the data of a standalone broker; omit --zones or use a different --data-dir",
            directory.display()
        )));
    }
    let security = arguments.security()?;
    let security = security.as_ref();
    let mut serve_arguments = security
        .map(DevSecurity::serve_arguments)
        .unwrap_or_default();
    let store_url = arguments.store_url()?;
    serve_arguments.extend([String::from("--object-store-url"), store_url]);
    serve_arguments.extend(variables.to_arguments());
    if variables.keys().all(|key| key != "auto_create_topics") {
        serve_arguments.push(String::from("--auto-create-topics=true"));
    }
    if let Some(url) = &arguments.schema_registry_url {
        serve_arguments.extend([String::from("--schema-registry-url"), url.clone()]);
    }
    // The printed restart command must work from any working directory.
    let absolute =
        std::path::absolute(directory).map_err(|error| Failure::io(directory.display(), &error))?;
    let files = inspect(&absolute, arguments.zones)?;
    let mut broker_arguments = Vec::new();
    for index in 0..arguments.zones {
        let mut own = [extra_arguments(arguments, index), serve_arguments.clone()].concat();
        let drives = arguments.create_drives(&files.data_directory(index.into()))?;
        if !drives.is_empty() {
            let paths = Vec::from_iter(drives.iter().map(|path| path.to_string_lossy()));
            own.push(format!("--data-dirs={}", paths.join(",")));
        }
        broker_arguments.push(own);
    }
    // Port 0 keeps the ports of an existing cluster.
    let default_port = |port| if files.has_data() { 0 } else { port };
    let options = LocalClusterOptions {
        cores: arguments.cores.max(1),
        first_ports: Ports {
            kafka: arguments.kafka_port.unwrap_or(default_port(KAFKA_PORT)),
            http: arguments.http_port.unwrap_or(default_port(HTTP_PORT)),
            peer: arguments.peer_port,
        },
        arguments: broker_arguments,
        admin_settings: operator_access(security)?,
        ..LocalClusterOptions::default()
    };
    let mut cluster = LocalCluster::start(&files, &options)?;
    let brokers = cluster.broker_infos().into_iter();
    let (kafka, http): (Vec<_>, Vec<_>) = brokers.map(|broker| (broker.kafka, broker.http)).unzip();
    if let Some(security) = security {
        security.write_client_files(&kafka.join(","), &http.join(","))?;
    }
    let mut supervise = || {
        let mut is_info_printed = false;
        while !stop.is_requested() {
            for exited in cluster.take_exited()? {
                let BrokerInfo { id, zone, .. } = exited.info;
                let restart_command =
                    affinity_prefix().unwrap_or_default() + &exited.restart_command;
                let running = cluster.count_running();
                let total = usize::from(arguments.zones);
                let impact = if running * 2 > total {
                    String::from("the remaining brokers are still serving")
                } else {
                    format!(
                        "with {running} of {total} brokers running, publishing is unavailable \
                         until a majority is restored"
                    )
                };
                output.note(&format!(
                    "broker {id} (zone {zone}) exited; {impact}. To restart it, run this in another terminal (and stop it there when done):\n  {restart_command}"
                ));
            }
            // Brokers may have been restarted manually.
            if cluster.all_exited() && cluster.count_running() == 0 {
                return Err(Failure::new(
                    "all brokers have exited; run the command again to restart them with their data",
                ));
            }
            if !is_info_printed && cluster.is_ready() {
                is_info_printed = true;
                if let Some((security, http)) = security.zip(http.first()) {
                    security.wait_for_login(http, &stop, output)?;
                }
                print_cluster_info(&cluster, directory, security, output)?;
                if arguments.demo {
                    start_demo(http.clone(), security, &stop, output)?;
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    };
    let result = supervise();
    if result.is_ok() {
        output
            .note("stopping: the brokers are closing their logs; send a second signal to exit immediately");
    }
    for BrokerInfo { id, zone, .. } in cluster.restarted_manually() {
        output.note(&format!(
            "broker {id} (zone {zone}) keeps running; stop it in the terminal where you restarted it"
        ));
    }
    cluster.shutdown();
    result
}

/// The words that give a command the CPU affinity of this process, unless it may use all CPUs.
fn affinity_prefix() -> Option<String> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let allowed = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?
        .trim();
    let online = fs::read_to_string("/sys/devices/system/cpu/online").unwrap_or_default();
    (allowed != online.trim()).then(|| format!("taskset --cpu-list {allowed} "))
}

/// Inspects the directory of a cluster, and fails if one of its brokers could not open its data.
pub fn inspect(path: &Path, zones: u16) -> Result<ClusterDirectory, Failure> {
    let has_data = |data_dir: &Path| {
        DataDirectory::check_available(data_dir).map(|()| DataDirectory::exists(data_dir))
    };
    Ok(ClusterDirectory::inspect(path, zones, has_data)?)
}

/// Starts the traffic of `dev --demo` on the brokers with these HTTP addresses.
pub fn start_demo(
    addresses: Vec<String>,
    security: Option<&DevSecurity>,
    stop: &StopRequest,
    output: &Output,
) -> Result<(), Failure> {
    let output = *output;
    let warn = Box::new(move |line: &str| output.note(line));
    Ok(demo::start(
        addresses,
        operator_access(security)?,
        stop,
        warn,
    )?)
}

fn operator_access(security: Option<&DevSecurity>) -> Result<AdminSettings, Failure> {
    security.map_or_else(|| Ok(AdminSettings::default()), DevSecurity::admin_settings)
}

/// The `serve` arguments for a broker's virtual nodes, I/O backend and calibration file.
fn extra_arguments(arguments: &DevArguments, index: u16) -> Vec<String> {
    let nodes = arguments.nodes(index).into_iter();
    let flags = nodes.flat_map(|nodes| {
        let listen = nodes.first.to_string();
        let count = nodes.count.to_string();
        [
            String::from("--virtual-nodes"),
            count,
            String::from("--virtual-nodes-listen"),
            listen,
        ]
    });
    let backend = Some(arguments.io_backend).filter(|backend| *backend != IoBackend::Auto);
    let flags = flags.chain(backend.map(|backend| format!("--io-backend={}", backend.name())));
    let calibration = arguments.calibration_file.iter().flat_map(|file| {
        [
            String::from("--calibration-file"),
            file.display().to_string(),
        ]
    });
    flags.chain(calibration).collect()
}

fn print_cluster_info(
    cluster: &LocalCluster,
    directory: &Path,
    security: Option<&DevSecurity>,
    output: &Output,
) -> Result<(), Failure> {
    let cluster = ClusterInfo {
        controller_id: cluster.controller_id(),
        brokers: cluster.broker_infos(),
        security,
    };
    let scheme = if security.is_some() { "https" } else { "http" };
    output.announce(&cluster, |cluster| {
        let line = |broker: &BrokerInfo| {
            format!(
                "\n  {}  zone {}  Kafka {}  HTTP {scheme}://{}/v1  process {}",
                broker.id, broker.zone, broker.kafka, broker.http, broker.pid
            )
        };
        let console = cluster.brokers.first();
        let console = console.map(|broker| format!("\n  console     {scheme}://{}/", broker.http));
        let lines: String = cluster.brokers.iter().map(line).chain(console).collect();
        format!(
            "corelog: {} brokers are up{lines}\n  data        {}\n  durability  every acknowledged record is on \
             stable storage in two zones\n  stop        Ctrl-C{}",
            cluster.brokers.len(),
            directory.display(), security.map(DevSecurity::instructions).unwrap_or_default()
        )
    })
}
