//! A broker with a Kafka connection and a topic.

pub mod admin_requests;
pub mod tools;
pub mod transactions;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::kafka::{self, Connection};
use corelog_harness::message_api;
use corelog_wire::{
    CreatableTopic, CreatableTopicConfig, CreatableTopicResult, CreateTopicsRequest, ErrorCode,
    FetchPartition, FetchPartitionData, FetchRequest, FetchTopic, LeaderEpochEndOffset,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use crate::deployment::TestBroker;

pub const TOPIC: &str = "orders";
pub const GROUP: &str = "workers";

/// A broker and a Kafka connection to it.
pub struct Fixture<B> {
    pub broker: B,
    pub kafka: kafka::Connection,
}

impl<B: TestBroker> Fixture<B> {
    pub fn start() -> Self {
        Self::new(B::start_default())
    }

    /// Creates [`TOPIC`] with one partition.
    pub fn new(broker: B) -> Self {
        message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 1).unwrap();
        let kafka = broker.kafka().unwrap();
        Self { broker, kafka }
    }

    pub fn publish(&mut self, records: usize) {
        assert_eq!(self.publish_to(0, records), ErrorCode::NONE);
    }

    pub fn publish_to(&mut self, partition: i32, records: usize) -> ErrorCode {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..records {
            builder.append(1, None, Some(b"v"), &[]).unwrap();
        }
        let batch: Bytes = builder.build().unwrap().freeze();
        let response = self.kafka.produce(TOPIC, partition, batch).unwrap();
        response.error_code
    }

    /// Requests the end offset of the highest epoch at or below `epoch`. `current_epoch` is the
    /// client's view of the leader epoch.
    pub fn epoch_end_offset(&mut self, epoch: i32, current_epoch: i32) -> LeaderEpochEndOffset {
        let request = OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![OffsetForLeaderTopic {
                topic: TOPIC.into(),
                partitions: vec![OffsetForLeaderPartition {
                    partition: 0,
                    current_leader_epoch: current_epoch,
                    leader_epoch: epoch,
                }],
            }],
        };
        let mut response = self.kafka.request(&request, 4).unwrap();
        response.topics.remove(0).partitions.remove(0)
    }

    /// Fetches from `offset` as a consumer whose last record has epoch `last_fetched_epoch`.
    pub fn fetch(
        &mut self,
        offset: i64,
        last_fetched_epoch: i32,
        current_epoch: i32,
    ) -> FetchPartitionData {
        let request = FetchRequest {
            max_wait_ms: i32::MAX,
            min_bytes: 1,
            topics: vec![FetchTopic {
                topic: TOPIC.into(),
                partitions: vec![FetchPartition {
                    partition: 0,
                    current_leader_epoch: current_epoch,
                    fetch_offset: offset,
                    last_fetched_epoch,
                    partition_max_bytes: 1 << 20,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let mut response = self.kafka.request(&request, 12).unwrap();
        response.responses.remove(0).partitions.remove(0)
    }

    pub fn latest_epoch(&mut self, current_epoch: i32) -> (ErrorCode, i32) {
        let request = ListOffsetsRequest {
            topics: vec![ListOffsetsTopic {
                name: TOPIC.into(),
                partitions: vec![ListOffsetsPartition {
                    partition_index: 0,
                    current_leader_epoch: current_epoch,
                    timestamp: -1,
                    ..ListOffsetsPartition::default()
                }],
            }],
            ..ListOffsetsRequest::default()
        };
        let mut response = self.kafka.request(&request, 7).unwrap();
        let partition = response.topics.remove(0).partitions.remove(0);
        (partition.error_code, partition.leader_epoch)
    }
}

/// Creates a topic with one partition.
pub fn create_topic(
    kafka: &mut Connection,
    name: &str,
    configs: &[(&str, &str)],
) -> CreatableTopicResult {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).into(),
        value: Some((*value).into()),
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: 1,
            configs: configs.iter().map(config).collect(),
            ..CreatableTopic::default()
        }],
        ..CreateTopicsRequest::default()
    };
    kafka.request(&request, 7).unwrap().topics.remove(0)
}
