//! The stored state that generated requests refer to, and the field values with which they reach it.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec};
use corelog_engine::limits::{
    MEMBER_BLOB_BYTES_MAX, OFFSET_METADATA_BYTES_MAX, TOPIC_NAME_BYTES_MAX,
};
use corelog_net::kafka::group_heartbeats::SHARE_MEMBER_ID_BYTES_MAX;
use corelog_wire::*;

use crate::request_costs::{ADMIN, Fixture, TOPIC};
use crate::security::authorization::message;

/// The groups by their use, because a group has one type.
const CLASSIC_GROUP: &str = "classic";
const OFFSETS_GROUP: &str = "offsets";
const TRANSACTION: &str = "transaction";

/// The decompressed size of the large batch, in bytes.
const LARGE_BATCH_BYTES: usize = 2 << 20;

/// Longer than a test.
const TIMEOUT_MS: i32 = 600_000;

/// `prefix`, extended to `bytes`.
pub fn padded(prefix: &str, bytes: usize) -> String {
    prefix.to_owned() + &"x".repeat(bytes - prefix.len())
}

fn longest_id(prefix: &str) -> String {
    padded(prefix, NAME_BYTES_MAX)
}

fn zeros(bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: if bytes == 0 { Codec::None } else { Codec::Zstd },
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    });
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    builder
        .append(now_ms, None, Some(&vec![0; bytes]), &[])
        .unwrap();
    builder.build().unwrap().freeze()
}

/// Resources with the longest names and the largest contents, so that a repeated read of one is noticed.
pub struct Resources {
    topics: [String; 2],
    pub topic_ids: [Uuid; 2],
    /// The only member of the classic group.
    member: JoinGroupResponse,
    producer: InitProducerIdResponse,
    small_batch: Bytes,
    large_batch: Bytes,
}

impl Resources {
    pub fn create(fixture: &Fixture) -> Self {
        let topics = [padded("topic", TOPIC_NAME_BYTES_MAX), TOPIC.to_owned()];
        fixture.secured.create_topic(ADMIN, &topics[0], 1);
        let mut kafka = fixture.secured.kafka(0, &fixture.admin());
        let topic_ids = topics.each_ref().map(|name| {
            let topic = message!(MetadataRequestTopic {
                name: WireString::from(name.as_str())
            });
            let request = message!(MetadataRequest {
                topics: vec![topic]
            });
            kafka.request(&request, 12).unwrap().topics[0].topic_id
        });

        let large_batch = zeros(LARGE_BATCH_BYTES);
        let produced = kafka.produce(&topics[0], 0, large_batch.clone()).unwrap();
        assert_eq!(produced.error_code, ErrorCode::NONE);

        let partition = message!(OffsetCommitRequestPartition {
            committed_metadata: WireString::from(padded("", OFFSET_METADATA_BYTES_MAX))
        });
        let commit = message!(OffsetCommitRequest {
            group_id: longest_id(OFFSETS_GROUP),
            topics: [message!(OffsetCommitRequestTopic {
                name: topics[0].as_str(),
                partitions: [partition]
            })]
        });
        corelog_tests::wait::until("the commit", || {
            let response = kafka.request(&commit, 8).unwrap();
            response.topics[0].partitions[0].error_code.is_none()
        });

        let protocol = message!(JoinGroupRequestProtocol {
            name: "range",
            metadata: vec![0_u8; MEMBER_BLOB_BYTES_MAX]
        });
        let join = message!(JoinGroupRequest {
            group_id: longest_id(CLASSIC_GROUP),
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: TIMEOUT_MS,
            protocol_type: "consumer",
            protocols: [protocol]
        });
        let mut member = JoinGroupResponse::default();
        corelog_tests::wait::until("the join", || {
            member = kafka.request(&join, 3).unwrap();
            member.error_code.is_none()
        });

        let init = message!(InitProducerIdRequest {
            transactional_id: WireString::from(longest_id(TRANSACTION)),
            transaction_timeout_ms: TIMEOUT_MS
        });
        let mut producer = InitProducerIdResponse::default();
        corelog_tests::wait::until("a producer id", || {
            producer = kafka.request(&init, 4).unwrap();
            producer.error_code.is_none()
        });
        Self {
            topics,
            topic_ids,
            member,
            producer,
            small_batch: zeros(0),
            large_batch,
        }
    }

    /// The value of a string field that names something, if it does. `topic` selects one of the topics.
    pub fn name(&self, api: ApiKey, path: &[&str], topic: usize) -> Option<String> {
        use ApiKey::{
            Heartbeat, InitProducerId, JoinGroup, OffsetCommit, SyncGroup, TxnOffsetCommit,
        };
        Some(match (path, api) {
            ([.., "configs", "name"] | [.., "configuration_keys"], _) => "retention.ms".into(),
            ([.., "configs", "value"], _) => "-1".into(),
            (["protocols", "name"] | ["protocol_name"], _) => "range".into(),
            (["users", "name"], _) => ADMIN.into(),
            (["deletions" | "upsertions", "name"], _) => "other".into(),
            (["topics", "name"], ApiKey::CreateTopics) => padded("new", TOPIC_NAME_BYTES_MAX),
            ([.., "principal" | "principal_filter"], _) => "User:other".into(),
            ([.., "host" | "host_filter"], _) => "*".into(),
            (["protocol_type"], _) => "consumer".into(),
            ([.., "member_id"], Heartbeat | SyncGroup) => self.member.member_id.to_string(),
            (["member_id"], JoinGroup | OffsetCommit | TxnOffsetCommit) => String::new(),
            (["member_id"], _) if api.name().starts_with("Share") => {
                padded("", SHARE_MEMBER_ID_BYTES_MAX)
            }
            // A new epoch would fence the producer of the other requests.
            (["transactional_id"], InitProducerId) => longest_id("other"),
            (["transactional_id" | "transactional_ids"], _) => longest_id(TRANSACTION),
            ([.., "group_id" | "group_ids" | "groups" | "groups_names"], _) => {
                longest_id(group(api))
            }
            (
                [
                    ..,
                    "name"
                    | "topic"
                    | "topics"
                    | "topic_name"
                    | "topic_names"
                    | "resource_name"
                    | "resource_name_filter"
                    | "subscribed_topic_names",
                ],
                _,
            ) => self.topics[topic].clone(),
            _ => return None,
        })
    }

    /// A valid value of a numeric or boolean field.
    pub fn number(&self, api: ApiKey, name: &str) -> i64 {
        match (name, api) {
            ("producer_id" | "producer_epoch", ApiKey::InitProducerId) => -1,
            ("producer_id", _) => self.producer.producer_id,
            ("producer_epoch", _) => self.producer.producer_epoch.into(),
            ("generation_id", ApiKey::Heartbeat | ApiKey::SyncGroup) => {
                self.member.generation_id.into()
            }
            ("member_epoch", ApiKey::OffsetFetch) => -1,
            ("share_session_epoch", ApiKey::ShareAcknowledge) => 1,
            ("rebalance_timeout_ms", ApiKey::JoinGroup) => 100,
            (name, _) if name.ends_with("timeout_ms") => TIMEOUT_MS.into(),
            (name, _) if name.ends_with("max_bytes") => 1 << 20,
            (name, _) if name.starts_with("include_") => 1,
            (
                "acks"
                | "current_leader_epoch"
                | "generation_id"
                | "generation_id_or_member_epoch"
                | "last_fetched_epoch"
                | "replica_id"
                | "replication_factor",
                _,
            ) => -1,
            (
                "acknowledge_types" | "endpoint_type" | "mechanism" | "num_partitions" | "size",
                _,
            ) => 1,
            // A topic, both in ACLs and in settings.
            ("resource_type" | "resource_type_filter" | "resource_types", _) => 2,
            // Allows reading a resource with a literal name.
            (
                "operation" | "pattern_type_filter" | "permission_type" | "resource_pattern_type",
                _,
            ) => 3,
            ("count", _) => 2,
            ("iterations", _) => 4_096,
            ("max_records" | "response_partition_limit", _) => 2_000,
            _ => 0,
        }
    }

    /// The value of a byte field.
    pub fn bytes(&self, name: &str, is_large: bool) -> Vec<u8> {
        let length = match name {
            "salt" | "salted_password" | "sha256" => 32,
            _ if is_large => MEMBER_BLOB_BYTES_MAX,
            _ => 0,
        };
        vec![0; length]
    }

    /// A batch with the highest compression, or the smallest one.
    pub fn batch(&self, is_large: bool) -> &[u8] {
        if is_large {
            &self.large_batch
        } else {
            &self.small_batch
        }
    }
}

fn group(api: ApiKey) -> &'static str {
    match api {
        ApiKey::JoinGroup => "joined",
        ApiKey::Heartbeat
        | ApiKey::LeaveGroup
        | ApiKey::SyncGroup
        | ApiKey::DescribeGroups
        | ApiKey::DeleteGroups => CLASSIC_GROUP,
        _ if api.name().starts_with("ConsumerGroup") => "consumer",
        _ if api.name().starts_with("Share") => "share",
        _ if api.name().ends_with("ShareGroupOffsets") => "share-offsets",
        _ => OFFSETS_GROUP,
    }
}
