//! One module for each family of commands.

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
pub mod web;
pub mod zones;

use clap::Args;
use corelog_client::core::TopicMetadata;
use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use corelog_shard::Endpoint;

use crate::failure::Failure;

/// Which broker to talk to.
#[derive(Args, Clone, Debug)]
pub struct Bootstrap {
    /// Brokers to ask first: HOST:PORT, or several separated by commas.
    #[arg(long, env = "CORELOG_BOOTSTRAP", default_value = "127.0.0.1:9092")]
    pub bootstrap: String,
}

impl Bootstrap {
    /// A client of that cluster.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.connect_with(ClientSettings::default()).await
    }

    /// A client with other settings.
    pub async fn connect_with(&self, settings: ClientSettings) -> Result<Client, Failure> {
        let addresses = parse_addresses("--bootstrap", &self.bootstrap)?;
        Ok(Client::connect(&addresses.join(","), settings).await?)
    }
}

/// Validates the comma-separated `HOST:PORT` list given for `flag`.
fn parse_addresses(flag: &str, text: &str) -> Result<Vec<String>, Failure> {
    match Endpoint::parse_list(text) {
        Ok(list) if list.is_empty() => Err(Failure::usage(format!("{flag}: give HOST:PORT"))),
        Ok(list) => Ok(list.iter().map(Endpoint::to_string).collect()),
        Err(error) => Err(Failure::usage(format!("{flag}: {error}"))),
    }
}

/// Whether a topic has this partition.
fn check_partition(topic: &str, known: &TopicMetadata, partition: i32) -> Result<(), Failure> {
    if known.partitions.contains_key(&partition) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "topic {topic} has {} partitions, counted from 0, and no {partition}",
        known.partitions.len()
    )))
}
