//! `cluster init`: writes the certificates, secrets and configurations of a new cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use corelog_cli::shell::quote;
use corelog_cluster::Ports;
use corelog_cluster::setup::{BrokerIds, ClusterPlan, Created, PlannedBroker, write_files};
use corelog_node::Endpoint;
use serde_json::json;

use crate::failure::Failure;
use crate::output::Output;
use crate::units::counted;

/// The directories that the systemd unit uses.
const UNIT_CONFIG_DIR: &str = "/etc/corelog";
const UNIT_DATA_DIR: &str = "/var/lib/corelog";

/// Arguments of `init`.
#[derive(Args, Debug)]
pub struct InitArguments {
    /// The brokers, such as broker-1.example=a. Give all of them a zone, or none. New hosts get the next ids, in this order.
    /// Leave out the hosts of removed brokers.
    #[arg(value_name = "HOST[=ZONE]", required = true, num_args = 2.., value_parser = parse_broker)]
    brokers: Vec<(String, Option<String>)>,
    /// Where to write the files. Existing files are kept, so a later run can add and replace brokers.
    #[arg(short, long, default_value = "cluster")]
    directory: PathBuf,
    /// The store for large payloads and tiered topics: `s3://BUCKET/PATH`, `gs://BUCKET/PATH`,
    /// `az://CONTAINER/PATH`, or `file:///DIRECTORY` on a shared file system.
    #[arg(long, value_name = "URL")]
    object_store_url: Option<String>,
    /// Options of the store, such as region=eu-west-1.
    #[arg(long, value_name = "OPTIONS", requires = "object_store_url")]
    object_store_options: Option<String>,
    /// A file with the credentials of the store, one `key = value` per line. Each broker gets a copy.
    #[arg(long, value_name = "FILE", requires = "object_store_url")]
    object_store_options_file: Option<PathBuf>,
    /// Configure no store. The cluster then rejects large payloads and tiered topics.
    #[arg(long, conflicts_with = "object_store_url")]
    no_object_store: bool,
    /// The data directories of a broker, one for each drive, separated by commas. {host} stands for its host.
    #[arg(long, alias = "data-dir", value_delimiter = ',', default_value = UNIT_DATA_DIR)]
    data_dirs: Vec<String>,
    /// The directory of a broker's configuration. {host} stands for its host.
    #[arg(long, default_value = UNIT_CONFIG_DIR)]
    config_dir: String,
    /// The account that runs the brokers.
    #[arg(long, value_name = "USER", default_value = "corelog")]
    owner: String,
    /// The port for Kafka clients.
    #[arg(long, default_value_t = 9092)]
    kafka_port: u16,
    /// The port for HTTP clients and the console.
    #[arg(long, default_value_t = 8080)]
    http_port: u16,
    /// The first port for other brokers. Each core uses one of the following ports.
    #[arg(long, default_value_t = 9192)]
    peer_port: u16,
}

fn parse_broker(text: &str) -> Result<(String, Option<String>), String> {
    let (host, zone) = match text.split_once('=') {
        Some((host, zone)) => (host, Some(zone)),
        None => (text, None),
    };
    if text.contains(',') || zone.is_some_and(|zone| zone.is_empty() || zone.contains('=')) {
        return Err(String::from(
            "expected HOST or HOST=ZONE, such as broker-1.example=a, with spaces between brokers",
        ));
    }
    let endpoint = Endpoint::new(host, 0)?;
    if endpoint.is_wildcard() {
        return Err(format!("other machines cannot connect to {host}"));
    }
    Ok((endpoint.host, zone.map(str::to_owned)))
}

impl InitArguments {
    fn plan(&self) -> Result<ClusterPlan, Failure> {
        if self.object_store_url.is_none() && !self.no_object_store {
            return Err(Failure::usage(
                "large payloads and tiered topics need a store that all brokers share; pass \
                 --object-store-url, or --no-object-store to do without them",
            ));
        }
        // A broker without a zone would share the default zone with others by accident.
        if self.brokers.iter().any(|(_, zone)| zone.is_some())
            && let Some((host, _)) = self.brokers.iter().find(|(_, zone)| zone.is_none())
        {
            return Err(Failure::usage(format!(
                "{host} has no zone, but other hosts do; write {host}=ZONE, or omit all zones"
            )));
        }
        let secret_store_options = self.object_store_options_file.as_ref().map(|path| {
            corelog_text::read_file(path)
                .map_err(|error| Failure::io(format!("failed to read {}", path.display()), &error))
        });
        let mut ids = BrokerIds::read(&self.directory)?;
        let brokers = self.brokers.iter().map(|(host, zone)| PlannedBroker {
            id: ids.assign(host),
            host: host.clone(),
            zone: zone.clone(),
        });
        Ok(ClusterPlan {
            brokers: brokers.collect(),
            ports: Ports {
                kafka: self.kafka_port,
                http: self.http_port,
                peer: self.peer_port,
            },
            config_dir: self.config_dir.clone(),
            data_dirs: self.data_dirs.clone(),
            owner: self.owner.clone(),
            store_url: self.object_store_url.clone(),
            store_options: self.object_store_options.clone(),
            secret_store_options: secret_store_options.transpose()?,
        })
    }
}

/// Writes the files, and prints how to install them.
pub fn run(arguments: &InitArguments, output: &Output) -> Result<(), Failure> {
    let plan = arguments.plan()?;
    let directory = &arguments.directory;
    let created = write_files(&plan, directory)?;
    let summary = json!({
        "directory": directory.to_string_lossy(),
        "profile": directory.join("admin.toml").to_string_lossy(),
        "new_cluster": created.is_new_cluster,
        "new_hosts": created.hosts,
        "updated_hosts": created.updated_hosts,
        "removed_hosts": created.removed_hosts,
    });
    output.result(&summary, |_| instructions(&plan, &created, directory))?;
    if !created.updated_hosts.is_empty() {
        output.note(&format!(
            "copied the changed {} to the directories of {}",
            directory.join("secret").display(),
            created.updated_hosts.join(", ")
        ));
    }
    for host in &created.removed_hosts {
        output.note(&format!(
            "{host} is not listed, so new configurations and the profile leave it out; no other host gets its id"
        ));
    }
    if created.hosts.is_empty() {
        return Ok(());
    }
    for warning in warnings(&plan) {
        output.note(&format!("warning: {warning}"));
    }
    Ok(())
}

fn instructions(plan: &ClusterPlan, created: &Created, directory: &Path) -> String {
    let directory = quote(directory.display());
    let Some(first) = created.hosts.first() else {
        return format!(
            "{directory} already has the files of all brokers. To apply other options to a broker, move its directory out of {directory}/brokers first"
        );
    };
    let ClusterPlan {
        config_dir, owner, ..
    } = plan;
    let start = "sudo systemctl enable --now corelog";
    let creation = if created.is_new_cluster {
        format!("  ssh {first} 'sudo corelog-setup/install --create-cluster && {start}'\n")
    } else {
        String::new()
    };
    let count = counted(created.hosts.len(), "broker");
    let hosts = created.hosts.join(" ");
    // Without brackets, scp ends an IPv6 address at its first colon.
    let target = if hosts.contains(':') {
        "\"[$host]\""
    } else {
        "$host"
    };
    let data_dirs = plan.data_dirs.join(", ");
    format!(
        "\
Wrote the files of {count} to {directory}. Keep it private: it has the key of the CA and the password of admin.

Install the package on each host, and then run:

  for host in {hosts}; do
    scp -r {directory}/brokers/$host {target}:corelog-setup
  done
{creation}  for host in {hosts}; do
    ssh $host 'sudo corelog-setup/install && rm -r corelog-setup && {start}'
  done
  corelog cluster status --profile {directory}/admin.toml

The install script sets the owners and modes with which the account {owner} can read its key:

  {config_dir}: owner root, the group of {owner}, mode 750, and mode 640 for its files
  {data_dirs}: owner {owner}, mode 750"
    )
}

fn warnings(plan: &ClusterPlan) -> Vec<String> {
    let mut warnings = Vec::new();
    let zones = BTreeSet::from_iter(plan.brokers.iter().map(|broker| &broker.zone));
    // In a cluster with one zone, replicas are spread over the brokers instead.
    let (count, domain) = match zones.len() {
        1 => (plan.brokers.len(), "broker"),
        count => (count, "zone"),
    };
    if count < 3 {
        warnings.push(format!(
            "the cluster has {}; it needs three to stay available when a broker fails",
            counted(count, domain)
        ));
    }
    let store_url = plan.store_url.as_deref();
    let store = store_url.and_then(|url| url.strip_prefix("file://"));
    if let Some(store) = store {
        warnings.push(format!(
            "{store} must be one file system that all brokers share, and writable for {}",
            plan.owner
        ));
    }
    let written = plan.data_dirs.iter().map(String::as_str).chain(store);
    let outside =
        Vec::from_iter(written.filter(|path| !Path::new(path).starts_with(UNIT_DATA_DIR)));
    let mut overrides = Vec::new();
    if !outside.is_empty() {
        // Without the prefix, systemd does not start the unit once a drive has been removed.
        overrides.push(format!("ReadWritePaths=-{}", outside.join(" -")));
    }
    if plan.config_dir != UNIT_CONFIG_DIR {
        overrides.push(format!("--config {}/corelog.toml", plan.config_dir));
    }
    if plan.owner != "corelog" {
        overrides.push(format!("the User= and Group= of {}", plan.owner));
    }
    warnings.extend(overrides.iter().map(|change| {
        format!(
            "if you use the systemd unit, it needs {change}; run systemctl edit corelog before the first start"
        )
    }));
    warnings
}
