//! The command line of a broker.

use std::ffi::OsString;
use std::net::SocketAddrV4;
use std::path::PathBuf;

/// The subcommand that runs a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// `corelog dev`, which always listens on 127.0.0.1.
    Dev,
    /// `corelog serve`. Like `dev`, it is open unless the arguments set `--authentication`.
    Serve,
}

/// The settings that every broker needs.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// The subcommand.
    pub mode: Mode,
    /// The data directory.
    pub data_directory: PathBuf,
    /// The number of cores; 0 uses all available CPUs.
    pub cores: usize,
    /// The Kafka listener.
    pub kafka: SocketAddrV4,
    /// The HTTP listener.
    pub http: SocketAddrV4,
    /// Further arguments. Those for the listeners and the drives replace the values above.
    pub arguments: Vec<String>,
}

impl BrokerConfig {
    /// The arguments of the `corelog` executable, starting with the subcommand.
    pub fn command_line(&self) -> Vec<OsString> {
        let (subcommand, listeners) = match self.mode {
            Mode::Dev => (
                "dev",
                [
                    ("--kafka-port", self.kafka.port().to_string()),
                    ("--http-port", self.http.port().to_string()),
                ],
            ),
            Mode::Serve => (
                "serve",
                [
                    ("--kafka-listen", self.kafka.to_string()),
                    ("--http-listen", self.http.to_string()),
                ],
            ),
        };
        let mut line: Vec<OsString> = vec![subcommand.into()];
        if !self.has_flag("--data-dirs") {
            line.extend(["--data-dir".into(), self.data_directory.clone().into()]);
        }
        line.extend(["--cores".into(), self.cores.to_string().into()]);
        let open = (self.mode == Mode::Serve).then(|| ("--authentication", "optional".to_owned()));
        for (flag, value) in listeners.into_iter().chain(open) {
            if !self.has_flag(flag) {
                line.extend([flag.into(), value.into()]);
            }
        }
        line.extend(self.arguments.iter().map(OsString::from));
        line
    }

    fn has_flag(&self, flag: &str) -> bool {
        (self.arguments.iter()).any(|argument| argument.split('=').next() == Some(flag))
    }
}

/// The place of a broker in its cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// The broker id, starting at 1.
    pub id: u32,
    /// The availability zone.
    pub zone: String,
    /// `None` for a standalone broker.
    pub peer_listener: Option<PeerListener>,
    /// The number of brokers that divide the machine's CPUs by their ids. With `None`, the broker
    /// assumes that it is alone.
    pub brokers_on_machine: Option<usize>,
}

/// How other brokers connect to a broker.
#[derive(Clone, Debug)]
pub struct PeerListener {
    /// The address of the control plane. The cores listen on the following ports.
    pub address: SocketAddrV4,
    /// The file with the cluster secret.
    pub secret_file: PathBuf,
}

impl Member {
    /// The arguments of `serve`, as pairs of a flag and its value. They omit `--seed-brokers`, which
    /// can differ between starts.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        let mut add = |flag: &str, value: String| arguments.extend([flag.to_owned(), value]);
        add("--broker-id", self.id.to_string());
        add("--zone", self.zone.clone());
        if let Some(listener) = &self.peer_listener {
            add(
                "--cluster-secret-file",
                listener.secret_file.display().to_string(),
            );
            add("--peer-listen", listener.address.to_string());
        }
        if let Some(count) = self.brokers_on_machine {
            add("--machine-share", format!("{}/{count}", self.id));
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_replaces_the_address_of_its_listener() {
        let config = BrokerConfig {
            mode: Mode::Serve,
            data_directory: "data".into(),
            cores: 2,
            kafka: "127.0.0.1:1".parse().unwrap(),
            http: "127.0.0.1:2".parse().unwrap(),
            arguments: vec!["--http-listen".into(), "0.0.0.0:3".into()],
        };
        assert_eq!(
            config.command_line().join(" ".as_ref()),
            "serve --data-dir data --cores 2 --kafka-listen 127.0.0.1:1 --authentication optional --http-listen 0.0.0.0:3"
        );
    }
}
