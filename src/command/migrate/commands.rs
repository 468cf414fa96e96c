//! The commands that the findings suggest for the target.
//!
//! Invariant: a command names the target, so that neither the current profile nor the environment sends it to the source.

use corelog_cli::shell::quote;
use corelog_client::wire::ApiKey;

use super::Cluster;
use super::groups::Kind;
use crate::failure::Failure;

/// The tools that administer a cluster.
pub enum Commands {
    /// `flag` selects the cluster.
    Corelog {
        flag: String,
    },
    Kafka {
        brokers: String,
    },
}

impl Commands {
    /// `name` is the profile or the addresses by which the user has named `cluster`.
    pub async fn of(cluster: &mut Cluster, name: &str) -> Result<Self, Failure> {
        // Apache Kafka has none of corelog's extensions.
        if !cluster.client.supports(ApiKey::DescribeMirror, 0).await? {
            let brokers = cluster.client.metadata().brokers().values();
            let brokers = Vec::from_iter(brokers.take(3).map(|broker| broker.host_port()));
            let brokers = quote(brokers.join(","));
            return Ok(Self::Kafka { brokers });
        }
        let flag = if cluster.bootstrap.profile()?.bootstrap.as_deref() == Some(name) {
            format!("--bootstrap {}", quote(name))
        } else {
            format!("--profile {}", quote(name))
        };
        Ok(Self::Corelog { flag })
    }

    /// Chooses between a subcommand of corelog and one of Kafka's scripts.
    fn choose(&self, subcommand: &str, script: &str) -> String {
        match self {
            Self::Corelog { flag } => format!("corelog {subcommand} {flag}"),
            Self::Kafka { brokers } => format!("{script} --bootstrap-server {brokers}"),
        }
    }

    /// The start of a command that changes users, quotas or settings. Kafka has one script for all of them.
    pub fn configure(&self, subcommand: &str) -> String {
        self.choose(subcommand, "kafka-configs.sh --alter")
    }

    /// The start of a command that sets the offsets of a group.
    pub fn reset(&self, kind: Kind) -> String {
        match kind {
            Kind::Consumer => {
                self.choose("group reset", "kafka-consumer-groups.sh --reset-offsets")
            }
            Kind::Share => self.choose(
                "group reset --share",
                "kafka-share-groups.sh --reset-offsets",
            ),
        }
    }

    /// The complete command that sets one offset.
    pub fn reset_to(
        &self,
        (group, kind): (&str, Kind),
        (topic, partition): (&str, i32),
        offset: i64,
    ) -> String {
        let start = self.reset(kind);
        // A client chooses the name of a group, which must not become a flag.
        let (group, topic) = (quote(group), quote(topic));
        match self {
            Self::Corelog { .. } => format!(
                "{start} --topic={topic} --partition {partition} --to {offset} --yes -- {group}"
            ),
            Self::Kafka { .. } => format!(
                "{start} --group={group} --topic={topic}:{partition} --to-offset {offset} --execute"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_in_kafka_is_set_with_its_own_script() {
        let brokers = "kafka-1:9092".to_owned();
        assert_eq!(
            Commands::Kafka { brokers }.reset_to(("a b", Kind::Consumer), ("orders", 5), 17),
            "kafka-consumer-groups.sh --reset-offsets --bootstrap-server kafka-1:9092 --group='a b' --topic=orders:5 --to-offset 17 --execute"
        );
    }
}
