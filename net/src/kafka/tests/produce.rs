use bytes::{Bytes, BytesMut};
use corelog_batch::{BatchError, Codec, RecordError};
use corelog_engine::batch_validation::PublishRejection;
use corelog_engine::ids::{LeaderEpoch, Offset};
use corelog_engine::metadata::Durability;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_wire::{
    ErrorCode, Message, PartitionProduceData, ProduceRequest, Records, TopicProduceData, Uuid,
};

use super::{batch, text};
use crate::kafka::produce::{
    ProducePlan, ResponseBuilder, check_records, partition_error, partition_success,
};
use crate::kafka::{Node, TopicKey};

fn request(topics: &[(&str, &[i32])], records: &Bytes) -> ProduceRequest {
    let partition = |index: &i32| PartitionProduceData {
        index: *index,
        records: Records::from(records.clone()),
    };
    let topic = |(name, partitions): &(&str, &[i32])| TopicProduceData {
        name: text(name),
        partition_data: partitions.iter().map(partition).collect(),
        ..TopicProduceData::default()
    };
    ProduceRequest {
        acks: -1,
        timeout_ms: 1_500,
        topic_data: topics.iter().map(topic).collect(),
        ..ProduceRequest::default()
    }
}

/// Encodes the body into one contiguous buffer, as it is received.
fn body(request: &ProduceRequest, version: i16) -> Bytes {
    BytesMut::from(&request.encode(version).unwrap().into_bytes()[..]).freeze()
}

#[test]
fn single_partition_records_own_their_frame() {
    let records = batch(Codec::None, b"v");
    let plan = ProducePlan::decode(body(&request(&[("t", &[4])], &records), 9), 9).unwrap();
    let ProducePlan {
        partitions, topics, ..
    } = plan;
    let [only] = <[_; 1]>::try_from(partitions).unwrap();
    assert_eq!((only.index, &only.records), (4, &records));
    // Topic names are copied and do not reference the frame.
    assert_eq!(topics, [TopicKey::Name(text("t"))]);
    assert!(only.records.try_into_mut().is_ok());
}

#[test]
fn only_a_request_within_all_limits_is_small() {
    let records = batch(Codec::None, b"v");
    let is_small = |topics: &[(&str, &[i32])]| {
        ProducePlan::decode_small(body(&request(topics, &records), 9), 9, 4).is_some()
    };
    assert!(is_small(&[("t", &[0, 1, 2])]));
    assert!(!is_small(&[("t", &[0, 1]), ("u", &[0])]));
    let long = "t".repeat(corelog_wire::NAME_BYTES_MAX + 1);
    assert!(!is_small(&[(&long, &[])]));
}

#[test]
fn topics_and_partitions_keep_their_order_by_name_and_by_id() {
    let records = batch(Codec::None, b"v");
    let mut produce = request(&[("b", &[2, 0]), ("a", &[1])], &records);
    let plan = ProducePlan::decode(body(&produce, 3), 3).unwrap();
    assert_eq!(
        plan.topics,
        [TopicKey::Name(text("b")), TopicKey::Name(text("a"))]
    );
    let indexes: Vec<(usize, i32)> = plan
        .partitions
        .iter()
        .map(|partition| (partition.topic, partition.index))
        .collect();
    assert_eq!(indexes, [(0, 2), (0, 0), (1, 1)]);

    for (topic, id) in produce.topic_data.iter_mut().zip(1..) {
        topic.name = text("");
        topic.topic_id = Uuid([id; 16]);
    }
    let plan = ProducePlan::decode(body(&produce, 13), 13).unwrap();
    assert_eq!(
        plan.topics.iter().map(TopicKey::id).collect::<Vec<_>>(),
        [Uuid([1; 16]), Uuid([2; 16])]
    );
}

#[test]
fn acks_1_raises_timeout_to_minimum() {
    let records = batch(Codec::None, b"v");
    let mut produce = request(&[("t", &[0])], &records);
    assert_eq!(
        ProducePlan::decode(body(&produce, 7), 7)
            .unwrap()
            .timeout_ms,
        1_500
    );
    produce.acks = 1;
    assert_eq!(
        ProducePlan::decode(body(&produce, 7), 7)
            .unwrap()
            .timeout_ms,
        30_000
    );
    produce.acks = -1;
    produce.timeout_ms = -5;
    assert_eq!(
        ProducePlan::decode(body(&produce, 7), 7)
            .unwrap()
            .timeout_ms,
        30_000
    );
}

#[test]
fn legacy_message_sets_and_zstd_before_v7_are_rejected() {
    let plain = batch(Codec::None, b"v");
    let mut old = plain.to_vec();
    old[16] = 1;
    assert_eq!(
        check_records(&old, 7),
        Err(Rejection::UnsupportedForMessageFormat)
    );
    let zstd = batch(Codec::Zstd, &[7; 100]);
    assert_eq!(
        check_records(&zstd, 6),
        Err(Rejection::UnsupportedCompressionType)
    );
    assert_eq!(check_records(&zstd, 7), Ok(()));
    assert_eq!(check_records(&batch(Codec::Lz4, &[7; 100]), 3), Ok(()));
    // Truncated input passes this check. Batch validation reports it later.
    assert_eq!(check_records(&plain[..10], 3), Ok(()));
}

fn publish_result() -> Published {
    Published {
        first_offset: Offset(44),
        log_start_offset: Offset(2),
        append_time_ms: None,
        leader_epoch: LeaderEpoch(1),
        durability: Durability::OneDisk,
        is_duplicate: false,
        stages: Default::default(),
        repeated: Vec::new(),
    }
}

#[test]
fn log_append_time_is_minus_one_for_create_time() {
    let response = partition_success(1, &publish_result());
    assert_eq!(
        (
            response.base_offset,
            response.log_append_time_ms,
            response.log_start_offset
        ),
        (44, -1, 2)
    );
    let stamped = Published {
        append_time_ms: Some(9),
        ..publish_result()
    };
    assert_eq!(partition_success(1, &stamped).log_append_time_ms, 9);
}

#[test]
fn error_response_identifies_invalid_record() {
    let error = BatchError::Record {
        index: 5,
        cause: RecordError::Length(-2),
    };
    let response = partition_error(0, &PublishRejection::from(error));
    assert_eq!(response.error_code, ErrorCode::INVALID_RECORD);
    assert_eq!((response.base_offset, response.log_start_offset), (-1, -1));
    assert_eq!(response.record_errors[0].batch_index, 5);
    assert!(
        response
            .error_message
            .unwrap()
            .contains("record at index 5")
    );
}

#[test]
fn overload_maps_to_retriable_error() {
    let response = partition_error(0, &PublishRejection::from(Rejection::Overloaded));
    assert!(response.error_code.is_retriable());
}

#[test]
fn leader_hint_lists_endpoint_once() {
    let node = Node {
        id: 3,
        host: text("h"),
        port: 1,
        rack: text("a"),
    };
    let topics = [TopicKey::Name(text("a")), TopicKey::Name(text("b"))];
    let mut builder = ResponseBuilder::new(&topics, 2);
    for (topic, index) in [(0, 0), (1, 7)] {
        let error = partition_error(index, &PublishRejection::from(Rejection::NotLeader));
        builder.add_error(topic, error, Some((node.clone(), 8)));
    }
    let response = builder.response();
    assert_eq!(response.node_endpoints.len(), 1);
    let last = &response.responses[1].partition_responses[0];
    assert_eq!(
        (
            last.index,
            last.current_leader.leader_id,
            last.current_leader.leader_epoch
        ),
        (7, 3, 8)
    );
}
