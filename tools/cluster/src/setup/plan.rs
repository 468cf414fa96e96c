//! The description of a cluster, and the text of its files.

use std::collections::BTreeSet;
use std::net::IpAddr;

use corelog_base::shell::quote;
use corelog_tools::Error;
use serde_json::Value;

use crate::ports::Ports;

const STORE_SCHEMES: [&str; 4] = ["s3://", "gs://", "az://", "file:///"];

/// One broker of a [`ClusterPlan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedBroker {
    /// The broker id.
    pub id: u32,
    /// A valid host name or IP address, without brackets.
    pub host: String,
    /// The availability zone, or `None` in a cluster without zones.
    pub zone: Option<String>,
}

/// A cluster to set up. In a directory, `{host}` stands for the host of each broker.
pub struct ClusterPlan {
    /// The members. The one with the id 1 creates the cluster.
    pub brokers: Vec<PlannedBroker>,
    /// The ports of every broker.
    pub ports: Ports,
    /// The absolute path at which a broker has its configuration.
    pub config_dir: String,
    /// The absolute paths of a broker's data directories, one for each drive.
    pub data_dirs: Vec<String>,
    /// The account that runs a broker.
    pub owner: String,
    /// The setting `object_store_url`.
    pub store_url: Option<String>,
    /// The setting `object_store_options`.
    pub store_options: Option<String>,
    /// The content of `object_store_options_file`.
    pub secret_store_options: Option<String>,
}

impl ClusterPlan {
    pub(super) fn validate(&self) -> Result<(), Error> {
        let mut hosts = BTreeSet::new();
        for PlannedBroker { host, .. } in &self.brokers {
            if !hosts.insert(host.to_ascii_lowercase()) {
                return Err(Error::Usage(format!(
                    "host {host} is listed twice; each broker needs its own"
                )));
            }
        }
        for directory in self.data_dirs.iter().chain([&self.config_dir]) {
            if !directory.starts_with('/') || directory.contains(char::is_control) {
                return Err(Error::Usage(format!(
                    "invalid directory {directory:?}; expected an absolute path"
                )));
            }
        }
        if let Some(url) = &self.store_url
            && !STORE_SCHEMES.iter().any(|scheme| url.starts_with(scheme))
        {
            return Err(Error::Usage(format!(
                "the URL of the object store must start with one of {}",
                STORE_SCHEMES.join(", ")
            )));
        }
        let Ports { kafka, http, peer } = self.ports;
        if BTreeSet::from([0, kafka, http, peer]).len() < 4 {
            return Err(Error::Usage(format!(
                "the ports {kafka}, {http} and {peer} must differ from each other and from 0"
            )));
        }
        Ok(())
    }

    /// The operator's profile. Its paths are relative, so that the directory can be moved.
    pub(super) fn profile(&self) -> String {
        [
            self.bootstrap_setting(),
            setting("ca_file", "ca.pem"),
            setting("user", "admin"),
            setting("password_file", "admin.password"),
        ]
        .concat()
    }

    /// The line of the profile that names the brokers.
    pub(super) fn bootstrap_setting(&self) -> String {
        setting("bootstrap", addresses(&self.brokers, self.ports.kafka))
    }

    pub(super) fn configuration(&self, broker: &PlannedBroker) -> String {
        let host = broker.host.as_str();
        // On many systems, a machine's own name resolves to a loopback address.
        let listen_host = host.parse::<IpAddr>().map_or("0.0.0.0", |_| host);
        let file = |name| self.config_file(broker, name);
        let others = self.brokers.iter().filter(|other| *other != broker);
        let mut lines = vec![setting("broker_id", broker.id)];
        lines.extend(broker.zone.as_deref().map(|zone| setting("zone", zone)));
        lines.extend([
            match self.data_dirs_of(broker).as_slice() {
                [only] => setting("data_dir", only.as_str()),
                several => setting("data_dirs", several),
            },
            "\n# Clients\n".to_owned(),
            setting("advertised_host", host),
            setting("kafka_listen", address(listen_host, self.ports.kafka)),
            setting("http_listen", address(listen_host, self.ports.http)),
            setting("authentication", "required"),
            setting("tls", "required"),
            setting("tls_certificate_file", file("broker.pem")),
            setting("tls_key_file", file("broker.key")),
            "\n# Other brokers connect to this port, and to one following port per core.\n"
                .to_owned(),
            setting("peer_listen", address(listen_host, self.ports.peer)),
            setting("seed_brokers", addresses(others, self.ports.peer)),
            setting("cluster_secret_file", file("secret")),
            setting("peer_tls", "required"),
            setting("peer_tls_ca_file", file("ca.pem")),
        ]);
        if let Some(url) = &self.store_url {
            lines.push("\n# Large payloads and tiered topics\n".to_owned());
            lines.push(setting("object_store_url", url.as_str()));
        }
        if let Some(options) = &self.store_options {
            lines.push(setting("object_store_options", options.as_str()));
        }
        if self.secret_store_options.is_some() {
            lines.push(setting("object_store_options_file", file("store-options")));
        }
        lines.concat()
    }

    pub(super) fn install_script(&self, broker: &PlannedBroker) -> String {
        let password_file = self.config_file(broker, "admin.password");
        let password_setting = setting("initial_operator_password_file", password_file);
        let variables = [
            ("config_dir", expand(&self.config_dir, broker)),
            ("data_dirs", self.data_dirs_of(broker).join("\n")),
            ("owner", self.owner.clone()),
            ("password_setting", password_setting.trim_end().to_owned()),
        ];
        let variables = variables.map(|(name, value)| {
            // The script runs in sh, which may have no escape for a line break.
            let lines = Vec::from_iter(value.split('\n').map(quote));
            format!("{name}={}", lines.join("'\n'"))
        });
        include_str!("install.sh").replace("@VARIABLES@", &variables.join("\n"))
    }

    fn config_file(&self, broker: &PlannedBroker, name: &str) -> String {
        format!("{}/{name}", expand(&self.config_dir, broker))
    }

    fn data_dirs_of(&self, broker: &PlannedBroker) -> Vec<String> {
        let directories = self.data_dirs.iter();
        directories.map(|path| expand(path, broker)).collect()
    }
}

fn expand(directory: &str, broker: &PlannedBroker) -> String {
    directory.replace("{host}", &broker.host)
}

/// A line of TOML, which writes strings, integers and arrays as JSON does.
fn setting(key: &str, value: impl Into<Value>) -> String {
    format!("{key} = {}\n", value.into())
}

/// The value of a line that [`setting`] has written, without its quotes.
pub(super) fn stored_setting<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    let (_, value) = settings.find(|(name, _)| name.trim() == key)?;
    Some(value.trim().trim_matches('"'))
}

/// The hosts of a list that [`addresses`] has written.
pub(super) fn hosts_in(addresses: &str) -> impl Iterator<Item = String> {
    let addresses = addresses
        .split(',')
        .filter_map(|item| item.rsplit_once(':'));
    addresses.map(|(host, _)| host.trim().trim_matches(['[', ']']).to_owned())
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

fn addresses<'a>(brokers: impl IntoIterator<Item = &'a PlannedBroker>, port: u16) -> String {
    let brokers = brokers.into_iter();
    Vec::from_iter(brokers.map(|broker| address(&broker.host, port))).join(",")
}
