//! `debug bundle`: collects what each broker reports about itself into one archive.
//!
//! It requests only what a monitor may read, so the archive has no credentials, keys or payloads.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use corelog_api::cluster::Cluster;
use corelog_api::drives::DriveQuery;
use corelog_api::performance::LatencyQuery;
use corelog_api::{Operation, operations};
use corelog_client::admin::AdminClient;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::units::{counted, format_time};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The directory in the archive.
const ROOT: &str = "corelog-bundle";

/// Subcommands of `debug`.
#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Write the version, settings, health, findings, drives, metrics and recent log of all brokers to an archive.
    Bundle(BundleArguments),
}

/// Arguments of `bundle`.
#[derive(Args, Debug)]
pub struct BundleArguments {
    /// The archive, which must not exist. Defaults to corelog-bundle-TIME.tar.gz.
    #[arg(long)]
    file: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// The responses of one broker by file name, and the requests that failed.
#[derive(Default)]
struct Collected {
    files: Vec<(&'static str, Vec<u8>)>,
    errors: Vec<String>,
}

impl Collected {
    fn from_broker(admin: &AdminClient, address: &str) -> Self {
        let mut collected = Self::default();
        let broker = (admin, address);
        collected.add(broker, "health.json", &operations::cluster_health());
        // Each further request to a broker that does not respond would wait for the timeout.
        if collected.files.is_empty() {
            return collected;
        }
        let drives = operations::list_drives(&DriveQuery::default());
        let latency = operations::describe_latency(&LatencyQuery::default());
        collected.add(broker, "attention.json", &operations::list_findings());
        collected.add(broker, "broker.json", &operations::describe_diagnostics());
        collected.add(broker, "cluster.json", &operations::describe_cluster());
        collected.add(broker, "settings.json", &operations::describe_config());
        collected.add(broker, "drives.json", &drives);
        collected.add(broker, "resources.json", &operations::describe_resources());
        collected.add(broker, "latency.json", &latency);
        collected.add(broker, "metrics.txt", &operations::metrics());
        collected
    }

    /// Keeps the body of any response, because that of an unhealthy broker is of most interest.
    fn add<T>(
        &mut self,
        (admin, address): (&AdminClient, &str),
        name: &'static str,
        operation: &Operation<T>,
    ) {
        match admin.send(address, operation, REQUEST_TIMEOUT) {
            Ok(reply) => {
                if let Some(problem) = reply.problem() {
                    let message = problem.message();
                    self.errors.push(format!("{address}, {name}: {message}"));
                }
                let body = match serde_json::from_slice::<Value>(&reply.body) {
                    Ok(json) => format!("{json:#}\n").into_bytes(),
                    Err(_) => reply.body,
                };
                self.files.push((name, body));
            }
            Err(error) => self.errors.push(format!("{address}, {name}: {error}")),
        }
    }
}

/// Runs the command.
pub fn run(command: &DebugCommand, output: &Output) -> Result<(), Failure> {
    let DebugCommand::Bundle(arguments) = command;
    let admin = &arguments.connection.discover()?;
    let addresses = all_addresses(admin, output)?;
    let brokers: Vec<Collected> = thread::scope(|scope| {
        let threads = addresses
            .iter()
            .map(|address| scope.spawn(move || Collected::from_broker(admin, address)));
        Vec::from_iter(threads)
            .into_iter()
            .map(|thread| thread.join().expect("a request panicked"))
            .collect()
    });
    let mut files = Vec::new();
    let mut errors = Vec::new();
    let mut responded = 0;
    for (address, broker) in addresses.iter().zip(brokers) {
        let directory = address.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        responded += usize::from(!broker.files.is_empty());
        errors.extend(broker.errors);
        for (name, body) in broker.files {
            files.push((format!("{directory}/{name}"), body));
        }
    }
    if responded == 0 {
        let errors = errors.join("; ");
        return Err(Failure::new(format!("no broker responded: {errors}")));
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let created_at = format_time(now.as_secs());
    let version = env!("CARGO_PKG_VERSION");
    let summary = json!({ "created_at": created_at, "client_version": version, "errors": errors });
    files.push(("summary.json".into(), format!("{summary:#}\n").into()));

    let default = format!("{ROOT}-{}.tar.gz", created_at.replace([':', '-'], ""));
    let path = arguments.file.clone().unwrap_or(default.into());
    let file = path.display().to_string();
    write_archive(&path, &files, now.as_secs())
        .map_err(|error| Failure::io(format!("failed to write {file}"), &error))?;
    for error in &errors {
        output.note(&format!("failed to collect from {error}"));
    }
    let result = json!({ "file": file, "brokers": responded, "errors": errors });
    output.result(&result, |_| {
        let brokers = counted(responded, "broker");
        format!("wrote {file} with the reports of {brokers}")
    })
}

/// The HTTP addresses that `admin` knows and those that the cluster names, except for those of removed brokers.
fn all_addresses(admin: &AdminClient, output: &Output) -> Result<BTreeSet<String>, Failure> {
    let mut addresses = BTreeSet::from_iter(admin.addresses().iter().cloned());
    let rank = |cluster: &Cluster| u8::from(cluster.controller_id.is_none());
    let described = admin.call_best(&operations::describe_cluster(), rank);
    match described.map_err(Failure::from) {
        Ok(cluster) => {
            // A profile may still name a removed broker, and its successor may have the same address.
            let listed = cluster.brokers.iter();
            for address in listed.filter_map(|broker| broker.http.as_ref()) {
                addresses.remove(address);
            }
            addresses.extend(cluster.members().filter_map(|broker| broker.http.clone()));
        }
        // A broker that waits for its cluster still reports on itself.
        Err(failure) if failure.is_unreachable => output.note(&failure.message),
        Err(failure) => return Err(failure),
    }
    Ok(addresses)
}

fn write_archive(path: &Path, files: &[(String, Vec<u8>)], modified_s: u64) -> io::Result<()> {
    let mut options = File::options();
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(modified_s);
        archive.append_data(&mut header, format!("{ROOT}/{name}"), content.as_slice())?;
    }
    archive.into_inner()?.finish().map(drop)
}
