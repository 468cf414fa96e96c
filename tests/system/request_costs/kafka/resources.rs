//! The stored state that generated requests refer to, and the field values with which they reach it.

use std::fmt::Debug;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec};
use corelog_engine::limits::{
    MEMBER_BLOB_BYTES_MAX, OFFSET_METADATA_BYTES_MAX, TOPIC_NAME_BYTES_MAX,
};
use corelog_harness::{kafka, wait};
use corelog_net::kafka::group_heartbeats::SHARE_MEMBER_ID_BYTES_MAX;
use corelog_steps::message;
use corelog_steps::payloads;
use corelog_steps::security::password;
use corelog_wire::*;
use serde_json::{Value as Json, json};

use crate::request_costs::{ADMIN, Fixture, TENANT, TOPIC};

/// The groups by their use, because a group has one type.
const CLASSIC_GROUP: &str = "classic";
const OFFSETS_GROUP: &str = "offsets";
const LEFT_GROUP: &str = "left";
const SHARE_GROUP: &str = "share";

const TRANSACTION: &str = "transaction";
const HANGING_TRANSACTION: &str = "hanging";

const MIRROR: &str = "mirror";
const MIRROR_SOURCE: Uuid = Uuid([2; 16]);

/// The decompressed size of the large batch, in bytes.
const LARGE_BATCH_BYTES: usize = 2 << 20;

/// Longer than a test.
const TIMEOUT_MS: i32 = 600_000;

/// `prefix`, extended to `bytes`.
pub fn padded(prefix: &str, bytes: usize) -> String {
    prefix.to_owned() + &"x".repeat(bytes - prefix.len())
}

pub fn longest_id(prefix: &str) -> String {
    padded(prefix, NAME_BYTES_MAX)
}

/// A batch with one record, whose value consists of zeros.
fn one_record(options: BatchOptions, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    builder
        .append(now_ms, None, Some(&vec![0; value_bytes]), &[])
        .unwrap();
    builder.build().unwrap().freeze()
}

fn zeros(bytes: usize) -> Bytes {
    let options = BatchOptions {
        codec: if bytes == 0 { Codec::None } else { Codec::Zstd },
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    };
    one_record(options, bytes)
}

/// The start of the first error code in a response, other than `expected`.
pub fn first_error(response: &impl Debug, expected: ErrorCode) -> Option<String> {
    let text = format!("{response:?}");
    let mut codes = text.split("error_code: ").skip(1);
    let code =
        codes.find(|code| !code.starts_with("NONE") && !code.starts_with(expected.name()))?;
    Some(format!("{code:.200}"))
}

/// The admin's connections, one to each broker.
struct Brokers(Vec<kafka::Connection>);

impl Brokers {
    /// Sends the request to one broker after another, until one responds without an error.
    fn try_each<R: Request<Response: Debug>>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Option<R::Response> {
        self.0.iter_mut().find_map(|connection| {
            let response = connection.request(request, version).unwrap();
            first_error(&response, ErrorCode::NONE)
                .is_none()
                .then_some(response)
        })
    }

    /// Repeats [`Self::try_each`] until it succeeds.
    fn call<R: Request<Response: Debug>>(&mut self, request: &R, version: i16) -> R::Response {
        wait::for_value(R::API.name(), || self.try_each(request, version))
    }

    /// Returns the offset of the batch.
    fn produce(
        &mut self,
        transaction: Option<&str>,
        topic: &str,
        index: usize,
        batch: Bytes,
    ) -> i64 {
        let partition = message!(PartitionProduceData {
            index: index as i32,
            records: batch
        });
        let topic = message!(TopicProduceData {
            name: topic,
            partition_data: [partition]
        });
        let request = message!(ProduceRequest {
            transactional_id: transaction.map(WireString::from),
            acks: -1_i16,
            timeout_ms: TIMEOUT_MS,
            topic_data: [topic]
        });
        self.call(&request, 12).responses[0].partition_responses[0].base_offset
    }

    fn init_producer(&mut self, transaction: &str) -> InitProducerIdResponse {
        let request = message!(InitProducerIdRequest {
            transactional_id: WireString::from(transaction),
            transaction_timeout_ms: TIMEOUT_MS
        });
        self.call(&request, 4)
    }

    /// Makes a new member with `metadata_bytes` the only one of a classic group.
    fn join(
        &mut self,
        group: &str,
        metadata_bytes: usize,
        rebalance_timeout_ms: i32,
    ) -> JoinGroupResponse {
        let protocol = message!(JoinGroupRequestProtocol {
            name: "range",
            metadata: vec![0_u8; metadata_bytes]
        });
        let request = message!(JoinGroupRequest {
            group_id: longest_id(group),
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: rebalance_timeout_ms,
            protocol_type: "consumer",
            protocols: [protocol]
        });
        self.call(&request, 3)
    }
}

/// Resources with the longest names and the largest contents, so that a repeated read of one is noticed.
pub struct Resources<'a> {
    fixture: &'a Fixture,
    brokers: Brokers,
    topics: [String; 2],
    topic_ids: [Uuid; 2],
    /// The initial number of partitions of the first topic and of the mirror.
    pub partitions: usize,
    /// More partitions than any topic has.
    next_partition_count: usize,
    /// The only member of the classic group.
    member: JoinGroupResponse,
    leaving_member_id: String,
    /// The epoch that the member of the consumer group sends. It joins with 0.
    pub member_epoch: i32,
    producer: InitProducerIdResponse,
    /// The producer whose transaction an administrator aborts.
    hanging_producer: InitProducerIdResponse,
    mirror_end_offsets: Vec<i64>,
    /// Where the share group starts in the first partition.
    share_start_offset: i64,
    /// The id of a large payload in the first topic.
    object: String,
    small_batch: Bytes,
    large_batch: Bytes,
}

impl<'a> Resources<'a> {
    /// Creates what several APIs use. The first topic has `partitions`, each with a record.
    pub fn create(fixture: &'a Fixture, partitions: usize) -> Self {
        let secured = &fixture.secured;
        let topics = [padded("topic", TOPIC_NAME_BYTES_MAX), TOPIC.to_owned()];
        secured.create_topic(ADMIN, &topics[0], partitions);
        let connections = secured
            .running()
            .map(|broker| secured.kafka(broker, &fixture.admin()));
        let mut brokers = Brokers(connections.collect());
        let topic_ids = topics.each_ref().map(|name| {
            let topic = message!(MetadataRequestTopic {
                name: WireString::from(name.as_str())
            });
            let request = message!(MetadataRequest {
                topics: vec![topic]
            });
            brokers.call(&request, 12).topics[0].topic_id
        });

        let small_batch = zeros(0);
        let large_batch = zeros(LARGE_BATCH_BYTES);
        brokers.produce(None, &topics[0], 0, large_batch.clone());
        for index in 1..partitions {
            brokers.produce(None, &topics[0], index, small_batch.clone());
        }
        let mut resources = Self {
            fixture,
            topics,
            topic_ids,
            partitions,
            next_partition_count: partitions,
            member: brokers.join(CLASSIC_GROUP, MEMBER_BLOB_BYTES_MAX, TIMEOUT_MS),
            leaving_member_id: String::new(),
            member_epoch: 0,
            producer: brokers.init_producer(&longest_id(TRANSACTION)),
            hanging_producer: InitProducerIdResponse::default(),
            mirror_end_offsets: Vec::new(),
            share_start_offset: 0,
            object: String::new(),
            small_batch,
            large_batch,
            brokers,
        };
        resources.commit(1);
        resources
    }

    /// Creates the state that one request of `api` for the first `partitions` needs, or uses up.
    pub fn prepare(&mut self, api: ApiKey, partitions: usize) {
        match api {
            ApiKey::LeaveGroup => self.add_leaving_member(),
            ApiKey::DeleteGroups | ApiKey::OffsetDelete => self.commit(partitions),
            ApiKey::DeleteTopics => self.ensure_topic(&self.topics[0], 1, &json!({})),
            ApiKey::CreatePartitions => self.next_partition_count += 1,
            ApiKey::WriteTxnMarkers => self.open_hanging_transaction(partitions),
            ApiKey::LocateObject if self.object.is_empty() => self.publish_payload(),
            ApiKey::GrowMirror | ApiKey::AppendMirror => self.prepare_mirror(),
            _ if group(api) == SHARE_GROUP => self.subscribe(partitions),
            _ => {}
        }
    }

    /// Commits offsets. The first has the longest metadata.
    fn commit(&mut self, partitions: usize) {
        let mut offsets = Vec::from_iter((0..partitions as i32).map(|index| {
            message!(OffsetCommitRequestPartition {
                partition_index: index
            })
        }));
        offsets[0].committed_metadata = Some(padded("", OFFSET_METADATA_BYTES_MAX).into());
        let topic = message!(OffsetCommitRequestTopic {
            name: self.topics[0].as_str(),
            partitions: offsets
        });
        let request = message!(OffsetCommitRequest {
            group_id: longest_id(OFFSETS_GROUP),
            topics: [topic]
        });
        self.brokers.call(&request, 8);
    }

    fn add_leaving_member(&mut self) {
        // The short timeout removes the previous member, and this one if it syncs too late.
        self.leaving_member_id = wait::for_value("a member that can leave", || {
            let member = self.brokers.join(LEFT_GROUP, 0, 100);
            let sync = message!(SyncGroupRequest {
                group_id: longest_id(LEFT_GROUP),
                generation_id: member.generation_id,
                member_id: member.member_id.clone()
            });
            self.brokers.try_each(&sync, 3)?;
            Some(member.member_id.to_string())
        });
    }

    /// Creates a topic unless it exists. It may still be in the process of deletion.
    fn ensure_topic(&self, name: &str, partitions: usize, settings: &Json) {
        let secured = &self.fixture.secured;
        let admin = self.fixture.admin();
        let topic = json!({ "name": name, "partitions": partitions, "settings": settings });
        let path = format!("/v1/topics/{name}");
        wait::until("the topic exists", || {
            secured.running().all(|broker| {
                let response = secured.request(broker, &admin, "GET", &path, &Json::Null);
                if response.status == 404 {
                    secured.request(broker, &admin, "POST", "/v1/topics", &topic);
                }
                response.status == 200
            })
        });
    }

    fn open_hanging_transaction(&mut self, partitions: usize) {
        self.hanging_producer = self.brokers.init_producer(HANGING_TRANSACTION);
        let options = BatchOptions {
            producer_id: self.hanging_producer.producer_id,
            producer_epoch: self.hanging_producer.producer_epoch,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        };
        let batch = one_record(options, 0);
        for index in 0..partitions {
            self.brokers.produce(
                Some(HANGING_TRANSACTION),
                &self.topics[0],
                index,
                batch.clone(),
            );
        }
    }

    fn publish_payload(&mut self) {
        let post = |route: &str, body: Json| {
            let path = format!("/v1/topics/{}/{route}", self.topics[0]);
            self.fixture.secured.call(ADMIN, "POST", &path, &body)
        };
        let payload = b"payload";
        let session = post(
            "uploads",
            json!({ "size": payload.len(), "sha256": payloads::sha256(payload) }),
        );
        payloads::success(&payloads::put(&session, payload));
        post(
            "messages:publish",
            json!({ "messages": [{ "upload_id": session["upload_id"] }] }),
        );
        self.object = session["upload_id"].as_str().unwrap().to_owned();
    }

    fn prepare_mirror(&mut self) {
        let name = padded(MIRROR, TOPIC_NAME_BYTES_MAX);
        let source = corelog_batch::payload::hex(&MIRROR_SOURCE.0);
        self.ensure_topic(
            &name,
            self.partitions,
            &json!({ "corelog.mirror.source": source }),
        );
        let request = message!(DescribeMirrorRequest {
            topics: [WireString::from(name)]
        });
        let partitions = self.brokers.call(&request, 0).topics.remove(0).partitions;
        self.mirror_end_offsets =
            Vec::from_iter(partitions.iter().map(|partition| partition.log_end_offset));
        self.next_partition_count += 1;
    }

    /// Makes the records of the first `partitions` available to the share group.
    fn subscribe(&mut self, partitions: usize) {
        // The group skips the large records. Their retries would count against unrelated requests.
        let batch = self.small_batch.clone();
        self.share_start_offset = self.brokers.produce(None, &self.topics[0], 0, batch);
        let offsets = (0..partitions).map(|index| {
            message!(AlterShareOffsetsPartition {
                partition_index: index as i32,
                start_offset: self.start_offset(index)
            })
        });
        let topic = message!(AlterShareOffsetsTopic {
            topic_name: self.topics[0].as_str(),
            partitions: Vec::from_iter(offsets)
        });
        let request = message!(AlterShareGroupOffsetsRequest {
            group_id: longest_id(SHARE_GROUP),
            topics: [topic]
        });
        self.brokers.call(&request, 0);
    }

    /// The start offset of the share group in a partition.
    pub fn start_offset(&self, partition: usize) -> i64 {
        if partition == 0 {
            self.share_start_offset
        } else {
            0
        }
    }

    /// The value of an id field. `topic` selects one of the topics.
    pub fn topic_id(&self, api: ApiKey, topic: usize) -> Uuid {
        match api {
            ApiKey::GrowMirror | ApiKey::AppendMirror => MIRROR_SOURCE,
            _ => self.topic_ids[topic],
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
            (["mechanism"], _) => "PLAIN".into(),
            (["components", "entity_type"], _) => "user".into(),
            (["components", "match_name"], _) => TENANT.into(),
            ([.., "topic"], ApiKey::GrowMirror | ApiKey::AppendMirror) => {
                padded(MIRROR, TOPIC_NAME_BYTES_MAX)
            }
            ([.., "member_id"], ApiKey::LeaveGroup) => self.leaving_member_id.clone(),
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
            ("producer_id", ApiKey::WriteTxnMarkers) => self.hanging_producer.producer_id,
            ("producer_epoch", ApiKey::WriteTxnMarkers) => {
                self.hanging_producer.producer_epoch.into()
            }
            ("producer_id", _) => self.producer.producer_id,
            ("producer_epoch", _) => self.producer.producer_epoch.into(),
            ("generation_id", ApiKey::Heartbeat | ApiKey::SyncGroup) => {
                self.member.generation_id.into()
            }
            ("member_epoch", ApiKey::OffsetFetch) => -1,
            ("member_epoch", ApiKey::ConsumerGroupHeartbeat) => self.member_epoch.into(),
            // The high watermark.
            ("offset", ApiKey::DeleteRecords) => -1,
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
                "acknowledge_types" | "committed" | "endpoint_type" | "mechanism"
                | "num_partitions" | "size",
                _,
            ) => 1,
            // A topic, both in ACLs and in settings.
            ("resource_type" | "resource_type_filter" | "resource_types", _) => 2,
            // Allows reading a resource with a literal name.
            (
                "operation" | "pattern_type_filter" | "permission_type" | "resource_pattern_type",
                _,
            ) => 3,
            ("count" | "partitions", _) => self.next_partition_count as i64,
            ("iterations", _) => 4_096,
            ("max_records" | "response_partition_limit", _) => 2_000,
            _ => 0,
        }
    }

    /// The value of a byte field.
    pub fn bytes(&self, name: &str, is_large: bool) -> Vec<u8> {
        let length = match name {
            "auth_bytes" => return format!("\0{ADMIN}\0{}", password(ADMIN)).into_bytes(),
            "object" => return self.object.clone().into_bytes(),
            "slot_map" => 0,
            "salt" | "salted_password" | "sha256" => 32,
            _ if is_large => MEMBER_BLOB_BYTES_MAX,
            _ => 0,
        };
        vec![0; length]
    }

    /// A batch with the highest compression, or the smallest one.
    pub fn batch(&self, api: ApiKey, partition: usize, is_large: bool) -> Vec<u8> {
        let mut batch = if is_large {
            self.large_batch.to_vec()
        } else {
            self.small_batch.to_vec()
        };
        if api == ApiKey::AppendMirror
            && let Some(offset) = self.mirror_end_offsets.get(partition)
        {
            corelog_batch::stamp(&mut batch, *offset, corelog_batch::NO_LEADER_EPOCH);
        }
        batch
    }
}

fn group(api: ApiKey) -> &'static str {
    match api {
        ApiKey::JoinGroup => "joined",
        ApiKey::LeaveGroup => LEFT_GROUP,
        ApiKey::Heartbeat | ApiKey::SyncGroup | ApiKey::DescribeGroups => CLASSIC_GROUP,
        _ if api.name().starts_with("ConsumerGroup") => "consumer",
        // The offsets of a share group can change only while it has no members.
        _ if api.name().starts_with("ShareGroup") => "members",
        _ if api.name().contains("Share") => SHARE_GROUP,
        _ => OFFSETS_GROUP,
    }
}
