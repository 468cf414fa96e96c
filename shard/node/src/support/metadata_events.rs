//! Logs changes to brokers, topics, leaders, replicas and settings as this broker applies them, and keeps the log filter current.

use corelog_control::Subscription;
use corelog_engine::ids::{BrokerId, PartitionId, TopicId};
use corelog_engine::metadata::{Applied, ClusterSetting, Image, MetadataRecord, Partition};

/// Connects the setting `log_level` to the log of the process.
#[derive(Clone, Debug)]
pub struct LogFilter {
    /// The filter that applies while the setting has no stored value.
    pub startup: String,
    /// Replaces the filter.
    pub install: fn(&str),
}

impl Default for LogFilter {
    fn default() -> Self {
        Self {
            startup: ClusterSetting::LogLevel.default_value(),
            install: |_| {},
        }
    }
}

impl LogFilter {
    fn update(&self, image: &Image, broker: BrokerId) {
        let stored: Option<String> = image.config_of(broker).get(ClusterSetting::LogLevel);
        (self.install)(stored.as_ref().unwrap_or(&self.startup));
    }
}

/// Runs until the control plane stops. Records that were rejected or changed nothing are not logged.
pub(super) async fn log_events(
    mut subscription: Subscription,
    broker: BrokerId,
    filter: LogFilter,
) {
    filter.update(&subscription.image, broker);
    while let Some(entry) = subscription.records.recv().await {
        if let Ok(applied) = subscription.image.apply(&entry.record) {
            if let MetadataRecord::ClusterConfigChanged(change) = &entry.record {
                filter.update(&subscription.image, broker);
                tracing::info!("settings changed: {change}");
            }
            log_event(&subscription.image, &entry.record, applied);
        }
    }
}

fn log_event(image: &Image, record: &MetadataRecord, applied: Applied) {
    match applied {
        Applied::Several(parts) => parts
            .into_iter()
            .for_each(|part| log_event(image, record, part)),
        Applied::FeatureLevel(level) => {
            tracing::info!("upgrade finalized at feature level {level}")
        }
        Applied::BrokerStarted(id) => tracing::info!("broker {id} started"),
        Applied::Broker(id) => match (record, image.broker(id)) {
            (MetadataRecord::BrokerFenced { fenced: true, .. }, _) => {
                tracing::warn!("broker {id} is down: its controller session ended");
            }
            (MetadataRecord::BrokerFenced { .. }, _) => tracing::info!("broker {id} is up again"),
            // The health monitor logs it, also on a broker that cannot apply the record.
            (MetadataRecord::BrokerDemoted { .. }, _) => {}
            (MetadataRecord::BrokerStopping { .. }, _) => tracing::info!("broker {id} is stopping"),
            (MetadataRecord::BrokerModeChanged { to, .. }, _) => {
                tracing::info!("broker {id} is {to}")
            }
            (_, Some(broker)) => {
                tracing::info!(zone = broker.zone, "broker {id} registration updated")
            }
            (_, None) => {}
        },
        Applied::TopicCreated(id) => log_topic(image, id, "created"),
        Applied::TopicSettings(id) => log_topic(image, id, "settings changed"),
        Applied::PartitionsAdded(first) => log_topic(image, first.topic, "partitions added"),
        Applied::TopicDeleted(topic) => {
            tracing::info!(id = %topic.id, "topic {} deleted", topic.name);
        }
        Applied::Leaders(ids) => {
            for (name, partition) in ids.into_iter().filter_map(|id| named_partition(image, id)) {
                let leader = partition.leader;
                let epoch = partition.leader_epoch;
                tracing::info!(%epoch, "broker {leader} elected leader of {name}");
            }
        }
        Applied::Replicas(id) => {
            let Some((name, partition)) = named_partition(image, id) else {
                return;
            };
            if let MetadataRecord::CoreMoved(moved) = record
                && let Some(replica) = partition
                    .replicas
                    .iter()
                    .find(|replica| replica.log_id == moved.log_id)
            {
                let broker = replica.broker;
                let core = replica.core;
                tracing::info!("replica of {name} on broker {broker} moved to core {core}");
            } else {
                let replicas = partition
                    .replicas
                    .iter()
                    .filter(|replica| !replica.marked_lost);
                let brokers: Vec<u32> = replicas.map(|replica| replica.broker.get()).collect();
                tracing::info!(?brokers, "replicas of {name} changed");
            }
        }
        _ => {}
    }
}

fn log_topic(image: &Image, id: TopicId, change: &str) {
    let Some(topic) = image.topic(id) else { return };
    let described = topic.settings.describe(topic.partitioner).into_iter();
    let settings: Vec<String> = described
        .filter(|setting| !setting.is_default)
        .map(|setting| format!("{}={}", setting.name, setting.value))
        .collect();
    let partitions = topic.partition_count();
    let partitioner = topic.checked_hashes().map(|hashes| hashes.to_string());
    tracing::info!(%id, partitions, ?settings, partitioner, "topic {} {change}", topic.name);
}

/// A partition with its name in Kafka's notation, such as `orders-0`.
fn named_partition(image: &Image, id: PartitionId) -> Option<(String, &Partition)> {
    let topic = image.topic(id.topic)?;
    Some((
        format!("{}-{}", topic.name, id.partition),
        topic.partition(id.partition)?,
    ))
}
