//! Property tests: the client accepts or rejects any response bytes without panicking.
//!
//! The inputs are valid responses with mutated bytes, so that they reach the logic behind the
//! decoder.
#![allow(clippy::unwrap_used, clippy::panic)]

use corelog_client::batch::{BatchBuilder, BatchOptions, Codec};
use corelog_client::core::{
    Connection, ConnectionSettings, ConsumerCore, ConsumerSettings, GroupAction, GroupMember,
    GroupSettings, Metadata, ProducerCore, ProducerRecord, ProducerSettings, StartAt,
};
use corelog_client::wire::consumer_protocol::{Assignment, encode_assignment, encode_subscription};
use corelog_client::wire::frame::encode_response;
use corelog_client::wire::{
    ApiVersionsResponse, ErrorCode, FetchPartitionData, FetchResponse, FetchableTopicResponse,
    FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, InitProducerIdResponse,
    JoinGroupResponse, JoinGroupResponseMember, ListOffsetsPartitionResponse, ListOffsetsResponse,
    ListOffsetsTopicResponse, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic, PartitionProduceResponse, ProduceResponse, Records, Request,
    SyncGroupResponse, TopicProduceResponse,
};
use proptest::prelude::*;

const TOPIC: &str = "t";
const PARTITIONS: i32 = 4;
/// The frame length and correlation id. They are rarely mutated, because that prevents decoding of
/// the body.
const HEADER_BYTES: usize = 8;
const LENGTH_BYTES: usize = 4;

/// Mutations applied to an encoded response.
#[derive(Clone, Debug)]
struct Corruption {
    /// Overwrites: the position as a fraction of the length, and the new bytes.
    changes: Vec<(f64, Vec<u8>)>,
    /// The fraction of the body that remains after truncation.
    kept_fraction: f64,
    preserves_header: bool,
}

impl Corruption {
    fn apply(&self, frame: &mut Vec<u8>) {
        let scale = |fraction: f64, bytes: usize| (fraction * bytes as f64) as usize;
        let preserved_bytes = if self.preserves_header {
            HEADER_BYTES
        } else {
            0
        };
        let body_bytes = frame.len() - preserved_bytes;
        for (fraction, bytes) in &self.changes {
            let start = preserved_bytes + scale(*fraction, body_bytes);
            for (old, new) in frame[start..].iter_mut().zip(bytes) {
                *old = *new;
            }
        }
        if self.preserves_header {
            frame.truncate(HEADER_BYTES + scale(self.kept_fraction, body_bytes));
            let length = (frame.len() - LENGTH_BYTES) as u32;
            frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        }
    }
}

fn corruption() -> impl Strategy<Value = Corruption> {
    let extreme = prop_oneof![
        Just(vec![0xff; 8]),
        Just(vec![0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]),
        Just(vec![0x80, 0, 0, 0, 0, 0, 0, 0]),
        Just(vec![0x7f, 0xff, 0xff, 0xff]),
        Just(vec![0x80, 0, 0, 0]),
        Just(vec![0; 8]),
        prop::collection::vec(any::<u8>(), 1..4),
    ];
    let changes = prop::collection::vec((0.0..1.0, extreme), 0..3);
    let kept_fraction = prop_oneof![4 => Just(1.0), 1 => 0.0..1.0];
    let preserves_header = prop::bool::weighted(0.95);
    (changes, kept_fraction, preserves_header).prop_map(
        |(changes, kept_fraction, preserves_header)| Corruption {
            changes,
            kept_fraction,
            preserves_header,
        },
    )
}

/// Encodes and corrupts `response`, then decodes it through a client connection.
fn round_trip<Q: Request>(
    request: &Q,
    response: &Q::Response,
    corruption: &Corruption,
) -> Option<Q::Response> {
    let mut connection = Connection::new(ConnectionSettings::default());
    connection.start_handshake().unwrap();
    let versions = ApiVersionsResponse::advertising(|_| true);
    let versions = encode_response(0, 3, &versions).unwrap().into_bytes();
    connection.read_buffer().extend_from_slice(&versions);
    let handshake = connection.next_response().unwrap().unwrap();
    connection.on_api_versions(handshake).unwrap();
    let (id, _) = connection.request(request).unwrap();
    let version = connection.versions().unwrap().choose(Q::API).unwrap();
    let mut frame = encode_response(id.0, version, response)
        .unwrap()
        .into_bytes()
        .to_vec();
    corruption.apply(&mut frame);
    connection.read_buffer().extend_from_slice(&frame);
    connection.next_response().ok()??.decode::<Q>().ok()
}

fn metadata_response() -> MetadataResponse {
    let make_partition = |partition_index| MetadataResponsePartition {
        partition_index,
        leader_id: 1,
        leader_epoch: 3,
        replica_nodes: vec![1, 2],
        isr_nodes: vec![1],
        ..MetadataResponsePartition::default()
    };
    MetadataResponse {
        brokers: vec![MetadataResponseBroker {
            node_id: 1,
            host: "::1".into(),
            port: 9092,
            rack: Some("a".into()),
        }],
        topics: vec![MetadataResponseTopic {
            name: Some(TOPIC.into()),
            partitions: (0..PARTITIONS).map(make_partition).collect(),
            ..MetadataResponseTopic::default()
        }],
        ..MetadataResponse::default()
    }
}

fn offsets_response() -> ListOffsetsResponse {
    let make_partition = |partition_index| ListOffsetsPartitionResponse {
        partition_index,
        offset: 7,
        ..ListOffsetsPartitionResponse::default()
    };
    ListOffsetsResponse {
        topics: vec![ListOffsetsTopicResponse {
            name: TOPIC.into(),
            partitions: (0..PARTITIONS).map(make_partition).collect(),
        }],
        ..ListOffsetsResponse::default()
    }
}

fn fetch_response(codec: Codec) -> FetchResponse {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..BatchOptions::default()
    });
    for _ in 0..20 {
        builder
            .append(1_000, Some(b"key"), Some(b"value"), &[])
            .unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    let make_partition = |partition_index| FetchPartitionData {
        partition_index,
        high_watermark: 40,
        records: Records::from(vec![batch.clone(), batch.clone()]),
        ..FetchPartitionData::default()
    };
    FetchResponse {
        responses: vec![FetchableTopicResponse {
            topic: TOPIC.into(),
            partitions: (0..PARTITIONS).map(make_partition).collect(),
            ..FetchableTopicResponse::default()
        }],
        ..FetchResponse::default()
    }
}

fn produce_response(error_code: i16) -> ProduceResponse {
    let make_partition = |index| PartitionProduceResponse {
        index,
        error_code: ErrorCode(error_code),
        base_offset: 7,
        ..PartitionProduceResponse::default()
    };
    ProduceResponse {
        responses: vec![TopicProduceResponse {
            name: TOPIC.into(),
            partition_responses: (0..PARTITIONS).map(make_partition).collect(),
            ..TopicProduceResponse::default()
        }],
        ..ProduceResponse::default()
    }
}

fn join_response() -> JoinGroupResponse {
    let make_member = |id: &str| JoinGroupResponseMember {
        member_id: id.into(),
        metadata: encode_subscription([TOPIC].into_iter()).unwrap(),
        ..JoinGroupResponseMember::default()
    };
    JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range".into()),
        leader: "me".into(),
        member_id: "me".into(),
        members: vec![make_member("me"), make_member("other")],
        ..JoinGroupResponse::default()
    }
}

fn sync_response() -> SyncGroupResponse {
    let assignment = Assignment::from([(TOPIC.into(), (0..PARTITIONS as u32).collect())]);
    SyncGroupResponse {
        assignment: encode_assignment(&assignment, None).unwrap(),
        ..SyncGroupResponse::default()
    }
}

fn codec() -> impl Strategy<Value = Codec> {
    prop::sample::select(vec![
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn consumer_survives_corrupt_responses(
        corruptions in prop::array::uniform4(corruption()),
        codec in codec(),
        verify_checksums in any::<bool>(),
    ) {
        let mut metadata = Metadata::default();
        metadata.apply(&metadata_response());
        let request = Metadata::request(Some(&[TOPIC]), false);
        if let Some(reported) = round_trip(&request, &metadata_response(), &corruptions[0]) {
            metadata.apply(&reported);
        }
        let settings = ConsumerSettings {
            verify_checksums,
            decompressed_bytes_max: 1 << 20,
            ..ConsumerSettings::default()
        };
        let mut consumer = ConsumerCore::new(settings, 0);
        for partition in 0..PARTITIONS {
            consumer.assign(TOPIC, partition, StartAt::Earliest);
        }
        for (round, corruption) in corruptions[1..].iter().enumerate() {
            let now_ms = round as u64 * 10_000;
            while let Some(query) = consumer.next_offset_query(&metadata, now_ms, |_| true) {
                match round_trip(&query.request, &offsets_response(), corruption) {
                    Some(found) => consumer.on_offsets(query.id, &found, now_ms),
                    None => consumer.on_failed(query.id, now_ms),
                }
            }
            for _ in 0..10 {
                let Some(fetch) = consumer.next_fetch(&metadata, now_ms, |_| true) else {
                    break;
                };
                match round_trip(&fetch.request, &fetch_response(codec), corruption) {
                    Some(fetched) => consumer.on_fetch(fetch.id, fetched, now_ms),
                    None => consumer.on_failed(fetch.id, now_ms),
                }
                // Each call consumes a batch or an error, so the loop terminates.
                while !matches!(consumer.next_records(), Ok(None)) {}
            }
        }
    }

    /// Also checks that there is one outcome per accepted record.
    #[test]
    fn producer_survives_corrupt_responses(
        responses in prop::collection::vec((corruption(), prop_oneof![Just(0), any::<i16>()]), 1..20),
    ) {
        let mut metadata = Metadata::default();
        metadata.apply(&metadata_response());
        let mut producer = ProducerCore::new(ProducerSettings::default(), 7);
        producer.set_topic(TOPIC, 4.try_into().unwrap());
        let mut accepted = 0;
        let mut reported = 0;
        for (round, (corruption, error_code)) in responses.iter().enumerate() {
            let now_ms = round as u64 * 10_000;
            if let Some(request) = producer.producer_id_request() {
                let id = InitProducerIdResponse {
                    producer_id: 5,
                    ..InitProducerIdResponse::default()
                };
                let granted = round_trip(&request, &id, corruption).ok_or(ErrorCode::REQUEST_TIMED_OUT);
                producer.on_producer_id(granted.map(|id| (id.producer_id, id.producer_epoch)));
            }
            for partition in 0..PARTITIONS {
                let record = ProducerRecord {
                    partition: Some(partition),
                    value: Some(b"value"),
                    ..ProducerRecord::to(TOPIC)
                };
                accepted += u64::from(producer.publish(&record, accepted, now_ms).is_ok());
            }
            producer.flush();
            for _ in 0..10 {
                let Some(send) = producer.next_request(&metadata, now_ms) else {
                    break;
                };
                match round_trip(&send.request, &produce_response(*error_code), corruption) {
                    Some(response) => producer.on_response(send.id, &response, now_ms),
                    None => producer.on_send_failed(send.id, true, now_ms),
                }
            }
            while let Some(batch) = producer.next_outcome() {
                reported += batch.records().count() as u64;
            }
        }
        producer.close();
        while let Some(batch) = producer.next_outcome() {
            reported += batch.records().count() as u64;
        }
        prop_assert_eq!(reported, accepted);
    }

    #[test]
    fn group_member_survives_corrupt_responses(corruptions in prop::collection::vec(corruption(), 1..12)) {
        let mut metadata = Metadata::default();
        let mut member = GroupMember::new(GroupSettings::new("g", &[TOPIC]), 0);
        for (round, corruption) in corruptions.iter().enumerate() {
            let now_ms = round as u64 * 10_000;
            let Ok(action) = member.next_action(now_ms) else { break };
            let accepted = match action {
                GroupAction::FindCoordinator(request) => {
                    let found = FindCoordinatorResponse {
                        host: "h".into(),
                        port: 9092,
                        ..FindCoordinatorResponse::default()
                    };
                    round_trip(&request, &found, corruption).map(|found| member.on_coordinator(&found, now_ms))
                }
                GroupAction::Join(request) => round_trip(&request, &join_response(), corruption)
                    .map(|joined| member.on_join(joined, now_ms)),
                GroupAction::Sync(request) => round_trip(&request, &sync_response(), corruption)
                    .map(|synced| member.on_sync(synced, now_ms)),
                GroupAction::Heartbeat(request) => {
                    let heartbeat = round_trip::<HeartbeatRequest>(&request, &HeartbeatResponse::default(), corruption);
                    heartbeat.map(|heartbeat| member.on_heartbeat(heartbeat.error_code, now_ms))
                }
                GroupAction::NeedMetadata(_) => {
                    metadata.apply(&metadata_response());
                    member.on_metadata(&metadata, now_ms);
                    None
                }
                GroupAction::WaitUntil(_) => None,
                GroupAction::ConsumerHeartbeat(_) | GroupAction::Revoke { .. } => {
                    unreachable!("the member uses the classic protocol")
                }
            };
            if let Some(assignment) = member.take_assignment() {
                member.offset_fetch_request(&assignment);
            }
            if accepted.is_none() {
                member.on_connection_lost(now_ms);
            }
        }
    }
}
