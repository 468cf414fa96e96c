//! Subcommand implementations, one module per command group.

pub mod bench;
pub mod broker;
pub mod cluster;
pub mod consume;
pub mod group;
pub mod log;
pub mod publish;
pub mod shell;
pub mod time;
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
    /// Bootstrap brokers, as a comma-separated list of HOST:PORT.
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
        Ok(parse_addresses("--bootstrap", &self.bootstrap)?.join(","))
    }
}

/// Validates the comma-separated `HOST:PORT` list given for `flag`.
fn parse_addresses(flag: &str, text: &str) -> Result<Vec<String>, Failure> {
    match Endpoint::parse_list(text) {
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
