//! The client's cache of broker, topic and partition metadata.
//!
//! Invariant: only requested topics are cached, so the caller controls the size of the cache.

use std::collections::BTreeMap;

use corelog_batch::{KeyHash, SlotRange, SlotTable};
use corelog_wire::{ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponse, Uuid};

/// The advertised address of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerAddress {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
    /// Rack or zone, if the broker reports one.
    pub rack: Option<String>,
}

impl BrokerAddress {
    /// `host:port`, with brackets around an IPv6 address.
    pub fn host_port(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// Metadata of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// The broker id of the leader, if there is one.
    pub leader: Option<i32>,
    /// The leader's epoch; -1 if unknown.
    pub leader_epoch: i32,
    /// Brokers that hold a replica.
    pub replicas: Vec<i32>,
    /// Brokers that hold an in-sync replica.
    pub in_sync_replicas: Vec<i32>,
    /// The partition's error code in the Metadata response.
    pub error: ErrorCode,
}

/// Metadata of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicMetadata {
    /// The topic id; zero if the broker does not support topic ids.
    pub id: Uuid,
    /// The topic's error code in the Metadata response.
    pub error: ErrorCode,
    /// Whether this is an internal topic.
    pub is_internal: bool,
    /// The partitions by index.
    pub partitions: BTreeMap<i32, PartitionMetadata>,
    /// The table that producers must use, if the topic has chosen a partitioner or has grown with a cutover.
    pub slot_table: Option<SlotTable>,
    /// The size in bytes above which a value belongs in the object store, if the topic sets `corelog.inline.max.bytes`.
    pub inline_bytes_max: Option<usize>,
}

/// Returns `None` if the topic has no table, or an inconsistent one.
fn slot_table(topic: &corelog_wire::MetadataResponseTopic) -> Option<SlotTable> {
    let table = &topic.slot_table;
    let count = table.partition_count.cast_unsigned();
    let ranges = table.first_slots.iter().zip(&table.partitions);
    let ranges = ranges.map(|(first_slot, partition)| SlotRange {
        first_slot: first_slot.cast_unsigned(),
        partition: partition.cast_unsigned(),
    });
    let hash = *KeyHash::ALL.get(usize::try_from(table.key_hash).ok()?)?;
    if count as usize != topic.partitions.len() {
        return None;
    }
    SlotTable::from_parts(count, table.hash_seed.cast_unsigned(), ranges.collect())
        .map(|table| table.with_hash(hash))
}

/// Cached cluster metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    brokers: BTreeMap<i32, BrokerAddress>,
    topics: BTreeMap<String, TopicMetadata>,
    controller: Option<i32>,
    cluster_id: Option<String>,
}

impl Metadata {
    /// Builds a Metadata request for `topics`, or for all topics if `None`.
    pub fn request(topics: Option<&[&str]>, allow_auto_topic_creation: bool) -> MetadataRequest {
        let topics = topics.map(|names| {
            let topic = |name: &&str| MetadataRequestTopic {
                name: Some((*name).into()),
                ..MetadataRequestTopic::default()
            };
            names.iter().map(topic).collect()
        });
        MetadataRequest {
            topics,
            allow_auto_topic_creation,
            ..MetadataRequest::default()
        }
    }

    /// Applies a Metadata response. Replaces the broker list and the topics in the response, and
    /// evicts topics that do not exist. Partition metadata with an older leader epoch than the
    /// cached one comes from a lagging broker and is ignored.
    pub fn apply(&mut self, response: &MetadataResponse) {
        if !response.brokers.is_empty() {
            self.brokers = response
                .brokers
                .iter()
                .filter_map(|broker| {
                    let address = BrokerAddress {
                        host: broker.host.to_string(),
                        port: u16::try_from(broker.port).ok()?,
                        rack: broker.rack.as_ref().map(ToString::to_string),
                    };
                    Some((broker.node_id, address))
                })
                .collect();
        }
        self.controller = Some(response.controller_id).filter(|id| *id >= 0);
        self.cluster_id = response.cluster_id.as_ref().map(ToString::to_string);
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            if topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                self.topics.remove(name.as_str());
                continue;
            }
            let cached = self.topics.remove(name.as_str());
            let mut cached = cached
                .filter(|cached| cached.id == topic.topic_id)
                .map_or(BTreeMap::new(), |cached| cached.partitions);
            let partitions = topic
                .partitions
                .iter()
                .map(|partition| {
                    let cached = cached.remove(&partition.partition_index);
                    if let Some(cached) = cached
                        && (0..cached.leader_epoch).contains(&partition.leader_epoch)
                    {
                        return (partition.partition_index, cached);
                    }
                    let metadata = PartitionMetadata {
                        leader: Some(partition.leader_id).filter(|id| *id >= 0),
                        leader_epoch: partition.leader_epoch,
                        replicas: partition.replica_nodes.clone(),
                        in_sync_replicas: partition.isr_nodes.clone(),
                        error: partition.error_code,
                    };
                    (partition.partition_index, metadata)
                })
                .collect();
            let metadata = TopicMetadata {
                id: topic.topic_id,
                error: topic.error_code,
                is_internal: topic.is_internal,
                partitions,
                slot_table: slot_table(topic),
                inline_bytes_max: topic.inline_bytes_max.try_into().ok(),
            };
            self.topics.insert(name.to_string(), metadata);
        }
    }

    /// The brokers by id.
    pub fn brokers(&self) -> &BTreeMap<i32, BrokerAddress> {
        &self.brokers
    }

    /// The address of a broker, if it is known.
    pub fn broker(&self, id: i32) -> Option<&BrokerAddress> {
        self.brokers.get(&id)
    }

    /// The broker id of the controller, if the last response included one.
    pub fn controller(&self) -> Option<i32> {
        self.controller
    }

    /// The cluster id, if the broker reports one.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// The topics by name.
    pub fn topics(&self) -> &BTreeMap<String, TopicMetadata> {
        &self.topics
    }

    /// A topic, if it is known.
    pub fn topic(&self, name: &str) -> Option<&TopicMetadata> {
        self.topics.get(name)
    }

    /// The partition count of a topic; `None` if the topic is unknown or has no partitions.
    pub fn partition_count(&self, topic: &str) -> Option<std::num::NonZeroU32> {
        let partitions = self.topics.get(topic)?.partitions.len();
        std::num::NonZeroU32::new(u32::try_from(partitions).ok()?)
    }

    /// The leader of a partition, if both its id and its address are known.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<i32> {
        let partition = self.topics.get(topic)?.partitions.get(&partition)?;
        partition.leader.filter(|id| self.brokers.contains_key(id))
    }

    /// The leader epoch of a partition; -1 if unknown. Requests include it so that the broker can
    /// detect stale metadata on either side (KIP-320).
    pub fn leader_epoch(&self, topic: &str, partition: i32) -> i32 {
        let topic = self.topics.get(topic);
        let partition = topic.and_then(|topic| topic.partitions.get(&partition));
        partition.map_or(-1, |partition| partition.leader_epoch)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_wire::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic};

    use super::*;

    fn response(error_code: ErrorCode, leader_id: i32) -> MetadataResponse {
        MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: "h".into(),
                port: 9092,
                rack: None,
            }],
            topics: vec![MetadataResponseTopic {
                error_code,
                name: Some("t".into()),
                partitions: vec![MetadataResponsePartition {
                    leader_id,
                    ..MetadataResponsePartition::default()
                }],
                ..MetadataResponseTopic::default()
            }],
            ..MetadataResponse::default()
        }
    }

    #[test]
    fn leader_requires_known_address() {
        let mut metadata = Metadata::default();
        metadata.apply(&response(ErrorCode::NONE, 1));
        assert_eq!(metadata.leader("t", 0), Some(1));
        metadata.apply(&response(ErrorCode::NONE, 2));
        assert_eq!(metadata.leader("t", 0), None);
        metadata.apply(&response(ErrorCode::NONE, -1));
        assert_eq!(metadata.leader("t", 0), None);
    }

    #[test]
    fn stale_leader_epoch_is_ignored() {
        let with_epoch = |leader_id, leader_epoch, topic_id| {
            let mut update = response(ErrorCode::NONE, leader_id);
            update.brokers.push(MetadataResponseBroker {
                node_id: 2,
                ..update.brokers[0].clone()
            });
            update.topics[0].topic_id = topic_id;
            update.topics[0].partitions[0].leader_epoch = leader_epoch;
            update
        };
        let mut metadata = Metadata::default();
        metadata.apply(&with_epoch(2, 5, Uuid([1; 16])));
        metadata.apply(&with_epoch(1, 4, Uuid([1; 16])));
        assert_eq!(metadata.leader("t", 0), Some(2));
        metadata.apply(&with_epoch(1, 6, Uuid([1; 16])));
        assert_eq!(metadata.leader("t", 0), Some(1));
        metadata.apply(&with_epoch(2, 0, Uuid([2; 16])));
        assert_eq!(
            metadata.leader("t", 0),
            Some(2),
            "a recreated topic resets the leader epoch"
        );
    }

    #[test]
    fn deleted_topic_is_evicted() {
        let mut metadata = Metadata::default();
        metadata.apply(&response(ErrorCode::NONE, 1));
        metadata.apply(&response(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1));
        assert!(metadata.topic("t").is_none());
    }

    #[test]
    fn ipv6_host_is_bracketed() {
        let address = BrokerAddress {
            host: "::1".into(),
            port: 9092,
            rack: None,
        };
        assert_eq!(address.host_port(), "[::1]:9092");
    }
}
