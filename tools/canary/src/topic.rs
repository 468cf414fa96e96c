//! Creates the canary's topic, and adds partitions until every broker leads one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use corelog_client::core::{BrokerAddress, TopicMetadata};
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, NewTopic};
use corelog_client::wire::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic, ErrorCode,
};

use super::Canary;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// An isolated broker keeps serving old metadata, so the connection is replaced regularly.
const REFRESHES_PER_CONNECTION: usize = 15;
/// The controller returns leaders to a restarted broker after one minute.
const REBALANCE_WAIT: Duration = Duration::from_secs(120);
/// The time between attempts for one broker, which may be cordoned or in another pool.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// Partitions cannot be removed, so this bounds the growth over many failovers.
const PARTITIONS_PER_BROKER_MAX: usize = 8;

/// The cluster as of the last refresh.
#[derive(Debug, Default)]
pub struct View {
    /// The leader of each partition.
    pub leaders: BTreeMap<i32, Option<i32>>,
    /// The addresses of the live brokers.
    pub addresses: Vec<String>,
    /// The topic's `retention.ms`.
    pub retention_ms: i64,
}

#[derive(Debug, Default)]
pub struct TopicMonitor {
    /// When to add a partition for each broker that leads none.
    due: BTreeMap<i32, Instant>,
}

impl TopicMonitor {
    pub async fn run(&mut self, canary: &Canary<'_>) -> Infallible {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            if let Err(error) = self.run_connection(canary).await {
                canary.on_error("topic", &error);
            }
        }
    }

    async fn run_connection(&mut self, canary: &Canary<'_>) -> Result<(), ClientError> {
        let mut client = canary.connect().await?;
        for _ in 1..REFRESHES_PER_CONNECTION {
            self.refresh(canary, &mut client).await?;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
        self.refresh(canary, &mut client).await
    }

    /// Creates the topic if it is missing, updates the canary's view, and adds the partitions that
    /// are due.
    pub async fn refresh(
        &mut self,
        canary: &Canary<'_>,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let name = canary.options.topic.as_str();
        client.refresh_metadata(Some(&[name])).await?;
        let is_new = client.metadata().topic(name).is_none();
        if is_new {
            create(canary, client).await?;
        }
        let unknown = || ClientError::UnknownTopic { topic: name.into() };
        let topic = client.metadata().topic(name).ok_or_else(unknown)?.clone();
        ClientError::check(|| format!("topic {name}"), topic.error)?;
        let brokers = client.metadata().brokers().clone();
        let leaders = topic.partitions.keys();
        let leaders =
            leaders.map(|partition| (*partition, client.metadata().leader(name, *partition)));
        let leaders: BTreeMap<i32, Option<i32>> = leaders.collect();
        let leads = |broker: i32| leaders.values().any(|leader| *leader == Some(broker));
        let coverage: BTreeMap<i32, bool> = brokers.keys().map(|id| (*id, leads(*id))).collect();
        let has_leaders = leaders.values().all(Option::is_some);
        canary.metrics.set_coverage(&coverage);
        canary.view.replace(View {
            leaders,
            addresses: brokers.values().map(BrokerAddress::host_port).collect(),
            retention_ms: retention_ms(client, name).await?,
        });

        self.due.retain(|id, _| coverage.get(id) == Some(&false));
        let now = Instant::now();
        let mut count = topic.partitions.len();
        for (&broker, _) in coverage.iter().filter(|(_, is_covered)| !**is_covered) {
            let mut partitions = topic.partitions.values();
            let may_lead =
                !is_new && partitions.any(|partition| partition.replicas.contains(&broker));
            let first_due = if may_lead { now + REBALANCE_WAIT } else { now };
            let due = self.due.entry(broker).or_insert(first_due);
            if *due > now || !has_leaders || count >= brokers.len() * PARTITIONS_PER_BROKER_MAX {
                continue;
            }
            let Some(replicas) = replicas_led_by(broker, &topic, &brokers) else {
                continue;
            };
            *due = now + RETRY_INTERVAL;
            match add_partition(client, name, count, replicas).await {
                Ok(()) => {
                    (canary.note)(&format!("added partition {count} for broker {broker}"));
                    count += 1;
                }
                Err(error) => canary.on_error("topic", &error),
            }
        }
        Ok(())
    }
}

async fn create(canary: &Canary<'_>, client: &mut Client) -> Result<(), ClientError> {
    let brokers = i32::try_from(client.metadata().brokers().len()).unwrap_or(1);
    // If the topic was deleted, the messages of all its former partitions must be reported.
    let partitions = brokers.max(canary.ledger.borrow().partition_count());
    let retention_ms = canary.options.retention.as_millis();
    let configs = [
        ("retention.ms", retention_ms),
        // Retention deletes only whole segments.
        ("segment.ms", (retention_ms / 4).max(1)),
    ];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_string()));
    let topic = NewTopic {
        configs: configs.into(),
        ..NewTopic::new(&canary.options.topic, partitions)
    };
    client.create_topic(&topic).await?;
    (canary.note)(&format!("created topic {}", topic.name));
    Ok(())
}

/// Returns -1 if records do not expire.
async fn retention_ms(client: &mut Client, topic: &str) -> Result<i64, ClientError> {
    let settings = client.topic_settings(topic).await?;
    let setting = settings.iter().find(|(name, _)| name == "retention.ms");
    let value = setting.and_then(|(_, value)| value.as_ref()?.parse().ok());
    Ok(value.unwrap_or(-1))
}

/// The replicas of a partition that `leader` leads. The followers are those of the newest partition
/// whose brokers are all live, which keeps the replication factor and the pool.
pub fn replicas_led_by(
    leader: i32,
    topic: &TopicMetadata,
    brokers: &BTreeMap<i32, BrokerAddress>,
) -> Option<Vec<i32>> {
    let mut candidates = topic
        .partitions
        .values()
        .rev()
        .map(|partition| &partition.replicas);
    let model = candidates.find(|ids| ids.iter().all(|id| brokers.contains_key(id)))?;
    let zone = |id: i32| brokers.get(&id).and_then(|broker| broker.rack.as_ref());
    let shares_zone = |id: i32| zone(id).is_some() && zone(id) == zone(leader);
    let followers = model.iter().copied();
    let followers = followers.filter(|id| *id != leader && !shares_zone(*id));
    let replicas = std::iter::once(leader).chain(followers);
    Some(replicas.take(model.len()).collect())
}

async fn add_partition(
    client: &mut Client,
    topic: &str,
    partition: usize,
    broker_ids: Vec<i32>,
) -> Result<(), ClientError> {
    let operation = format!("adding a partition on brokers {broker_ids:?} to topic {topic}");
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: topic.into(),
            count: i32::try_from(partition + 1).unwrap_or(i32::MAX),
            assignments: Some(vec![CreatePartitionsAssignment { broker_ids }]),
        }],
        timeout_ms: 30_000,
        validate_only: false,
    };
    let response = client.call(&request).await?;
    let result = response.results.first();
    let outcome = result.map(|result| (result.error_code, &result.error_message));
    ClientError::check_outcome(|| operation, outcome)
}

/// Whether an error at startup is due to the configuration, and not to an outage.
pub fn is_fatal(error: &ClientError) -> bool {
    error.is_access_denied() || error.code() == Some(ErrorCode::INVALID_TOPIC_EXCEPTION)
}
