use bytes::{Bytes, BytesMut};
use corelog_batch::{BatchError, Codec, RecordError};
use corelog_engine::batch_validation::PublishRejection;
use corelog_engine::ids::{LeaderEpoch, Offset};
use corelog_engine::metadata::Durability;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_wire::{
    ApiKey, DecodeLimits, ErrorCode, Message, NAME_BYTES_MAX, PartitionProduceData, ProduceRequest,
    ProduceView, Records, TopicProduceData, Uuid,
};

use corelog_wire::frame::{decode_response, encode_response};
use corelog_wire::schema::measure;

use super::{batch, text};
use crate::kafka::produce::{
    ResponseBuilder, check_records, effective_timeout_ms, partition_error, partition_success,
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

fn partitions(request: &ProduceRequest, version: i16) -> Vec<(TopicKey, i32)> {
    let mut view = ProduceView::new(body(request, version), version, usize::MAX).unwrap();
    let mut found = Vec::new();
    while let Some(topic) = view.next_topic().map(TopicKey::from) {
        while let Some((index, _)) = view.next_partition() {
            found.push((topic.clone(), index));
        }
    }
    found
}

#[test]
fn single_partition_records_own_their_frame() {
    let records = batch(Codec::None, b"v");
    let produce = request(&[("empty", &[]), ("t", &[4]), ("last", &[])], &records);
    let mut view = ProduceView::new(body(&produce, 9), 9, usize::MAX).unwrap();
    assert_eq!(
        view.next_topic().map(TopicKey::from),
        Some(TopicKey::Name(text("t")))
    );
    let (index, only) = view.next_partition().unwrap();
    assert_eq!((index, &only), (4, &records));
    assert!(only.try_into_mut().is_ok());
    assert_eq!((view.next_partition(), view.next_topic()), (None, None));
}

#[test]
fn view_refuses_exactly_the_requests_that_exceed_a_limit() {
    let records = batch(Codec::None, b"v");
    let (longest, too_long) = ("t".repeat(NAME_BYTES_MAX), "t".repeat(NAME_BYTES_MAX + 1));
    let in_transaction = |id: &str| ProduceRequest {
        transactional_id: Some(text(id)),
        ..request(&[], &records)
    };
    for (produce, is_valid) in [
        (request(&[("t", &[0, 1, 2])], &records), true),
        (request(&[("t", &[0, 1]), ("u", &[0])], &records), false),
        (request(&[(&longest, &[])], &records), true),
        (request(&[(&too_long, &[])], &records), false),
        (in_transaction(&longest), true),
        (in_transaction(&too_long), false),
    ] {
        let size = measure(ApiKey::Produce, 9, body(&produce, 9), 4).unwrap();
        assert_eq!(size.exceeded.is_none(), is_valid);
        let view = ProduceView::new(body(&produce, 9), 9, 4);
        assert_eq!(
            view.ok().map(|view| view.topics + view.partitions),
            is_valid.then_some(size.entries)
        );
    }
}

#[test]
fn topics_and_partitions_keep_their_order_by_name_and_by_id() {
    let records = batch(Codec::None, b"v");
    let mut produce = request(&[("b", &[2, 0]), ("empty", &[]), ("a", &[1])], &records);
    let name = |name| TopicKey::Name(text(name));
    for version in [3, 9] {
        assert_eq!(
            partitions(&produce, version),
            [(name("b"), 2), (name("b"), 0), (name("a"), 1)]
        );
    }

    for (topic, id) in produce.topic_data.iter_mut().zip(1..) {
        topic.name = text("");
        topic.topic_id = Uuid([id; 16]);
    }
    let ids = Vec::from_iter(partitions(&produce, 13).iter().map(|(topic, _)| topic.id()));
    assert_eq!(ids, [Uuid([1; 16]), Uuid([1; 16]), Uuid([3; 16])]);
}

#[test]
fn acks_1_raises_timeout_to_minimum() {
    assert_eq!(effective_timeout_ms(-1, 1_500), 1_500);
    assert_eq!(effective_timeout_ms(1, 1_500), 30_000);
    assert_eq!(effective_timeout_ms(-1, -5), 30_000);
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
fn response_matches_its_schema_and_lists_an_endpoint_once() {
    let node = Node {
        id: 3,
        host: text("h"),
        port: 1,
        rack: text("a"),
    };
    let versions = ApiKey::Produce.versions();
    for version in versions.supported_min..=versions.max {
        let mut builder = ResponseBuilder::new(5, version, 2);
        for (name, index) in [("a", 0), ("b", 7)] {
            let topic = TopicKey::new(&text(name), Uuid([index as u8; 16]), version >= 13);
            builder.start_topic(&topic, 2);
            builder.add(&partition_success(1, &publish_result()));
            let error = partition_error(index, &PublishRejection::from(Rejection::NotLeader));
            builder.add_error(&topic, error, Some((node.clone(), 8)));
        }
        let encoded = builder.finish(20).unwrap();
        assert_eq!(
            encoded.first_error_code(),
            Some(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        );
        let frame = encoded.into_bytes();
        let (_, response) =
            decode_response::<ProduceRequest>(frame.slice(4..), version, DecodeLimits::RESPONSE)
                .unwrap();
        assert_eq!(
            encode_response(5, version, &response).unwrap().into_bytes(),
            frame
        );
        assert_eq!(response.throttle_time_ms, 20);
        let [stored, failed] = &response.responses[1].partition_responses[..] else {
            panic!("{response:?}")
        };
        assert_eq!((stored.base_offset, failed.index), (44, 7));
        if version >= 10 {
            assert_eq!(response.node_endpoints.len(), 1);
            assert_eq!(
                (
                    failed.current_leader.leader_id,
                    failed.current_leader.leader_epoch
                ),
                (3, 8)
            );
        }
    }
}
