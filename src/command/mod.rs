//! Subcommand implementations, one module per command group.

pub mod bench;
pub mod broker;
pub mod cluster;
pub mod consume;
pub mod group;
pub mod log;
pub mod publish;
mod record_format;
pub mod shell;
pub mod topic;
mod topic_changes;
pub mod tune;
pub mod http_client;
pub mod zones;

use clap::Args;
use corelog_client::core::TopicMetadata;
use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use corelog_shard::Endpoint;

use crate::failure::Failure;

/// The Kafka addresses used to discover the cluster.
#[derive(Args, Clone, Debug)]
pub struct Bootstrap {
    /// Bootstrap brokers, as a comma-separated list of HOST or HOST:PORT. The default port is 9092.
    #[arg(short, visible_alias = "brokers", alias = "bootstrap-server")]
    #[arg(long, env = "CORELOG_BOOTSTRAP", default_value = "127.0.0.1:9092")]
    pub bootstrap: String,
}

impl Bootstrap {
    /// Connects a client with default settings.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.connect_with(ClientSettings::default()).await
    }

    /// Connects a client with the given settings.
    pub async fn connect_with(&self, settings: ClientSettings) -> Result<Client, Failure> {
        Ok(Client::connect(&self.addresses()?, settings).await?)
    }

    /// The validated addresses, separated by commas.
    pub fn addresses(&self) -> Result<String, Failure> {
        Ok(parse_addresses("--bootstrap", &self.bootstrap, 9092)?.join(","))
    }
}

/// Parses the comma-separated `HOST[:PORT]` list given for `flag`.
fn parse_addresses(flag: &str, text: &str, default_port: u16) -> Result<Vec<String>, Failure> {
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    let parse = |item: &str| Endpoint::new(item, default_port).or_else(|_| item.parse());
    match items.map(parse).collect::<Result<Vec<_>, _>>() {
        Ok(list) if list.is_empty() => Err(Failure::usage(format!("{flag}: expected HOST:PORT"))),
        Ok(list) => Ok(list.iter().map(Endpoint::to_string).collect()),
        Err(error) => Err(Failure::usage(format!("{flag}: {error}"))),
    }
}

/// Returns a usage error if the topic does not have this partition.
fn check_partition(topic: &str, metadata: &TopicMetadata, partition: i32) -> Result<(), Failure> {
    if metadata.partitions.contains_key(&partition) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "topic {topic} has no partition {partition}; it has {} partitions, numbered from 0",
        metadata.partitions.len()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_without_a_port_get_the_default_port() {
        let parse = |text| Some(parse_addresses("-b", text, 9092).ok()?.join(" "));
        assert_eq!(
            parse("a, b:1,[::1],[::1]:2").as_deref(),
            Some("a:9092 b:1 [::1]:9092 [::1]:2")
        );
        for text in ["", "a:", "9092", "http://a"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
