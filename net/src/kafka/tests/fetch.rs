use bytes::Bytes;
use corelog_batch::Codec;
use corelog_engine::ids::{LeaderEpoch, Offset};
use corelog_engine::limits::{FETCH_BYTES_MAX, FETCH_WAIT_MS_MAX};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{EpochEnd, Fetched};
use corelog_wire::{ErrorCode, FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};

use super::{batch, text};
use crate::kafka::TopicKey;
use crate::kafka::fetch::{
    FetchOptions, FetchResponseBuilder, partition_data, partition_error, requested_partitions,
};
use crate::kafka::fetch_session::{FetchSession, SessionAction};

fn request(partitions: &[(&str, i32, i64)]) -> FetchRequest {
    let topic = |(name, partition, fetch_offset): &(&str, i32, i64)| FetchTopic {
        topic: text(name),
        partitions: vec![FetchPartition {
            partition: *partition,
            fetch_offset: *fetch_offset,
            partition_max_bytes: 100,
            ..FetchPartition::default()
        }],
        ..FetchTopic::default()
    };
    FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        topics: partitions.iter().map(topic).collect(),
        ..FetchRequest::default()
    }
}

fn options() -> FetchOptions {
    FetchOptions::from_request(&request(&[]))
}

fn fetched(high_watermark: u64, batches: Vec<Bytes>) -> Fetched {
    Fetched {
        high_watermark: Offset(high_watermark),
        log_start_offset: Offset(1),
        batches,
        diverging: None,
        preferred_replica: None,
        last_stable_offset: None,
        aborted: Vec::new(),
    }
}

#[test]
fn fetch_options_are_clamped_to_limits() {
    let oversized = FetchRequest {
        max_wait_ms: i32::MAX,
        min_bytes: i32::MAX,
        max_bytes: i32::MAX,
        ..request(&[])
    };
    let options = FetchOptions::from_request(&oversized);
    assert_eq!(
        (options.wait_ms, options.bytes_min, options.bytes_max),
        (FETCH_WAIT_MS_MAX, FETCH_BYTES_MAX, FETCH_BYTES_MAX)
    );
    let negative = FetchRequest {
        max_wait_ms: -1,
        min_bytes: -1,
        max_bytes: -1,
        ..request(&[])
    };
    let options = FetchOptions::from_request(&negative);
    assert_eq!(
        (options.wait_ms, options.bytes_min, options.bytes_max),
        (0, 0, 1)
    );
}

#[test]
fn zero_min_bytes_does_not_wait() {
    let no_minimum = FetchRequest {
        min_bytes: 0,
        ..request(&[])
    };
    assert_eq!(FetchOptions::from_request(&no_minimum).wait_ms, 0);
}

#[test]
fn zstd_requires_fetch_version_10() {
    let mixed = [batch(Codec::Gzip, &[1; 90]), batch(Codec::Zstd, &[1; 90])].concat();
    let read = |version| {
        partition_data(
            0,
            fetched(9, vec![mixed.clone().into()]),
            &options(),
            version,
        )
        .error_code
    };
    assert_eq!(read(9), ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
    assert_eq!(read(10), ErrorCode::NONE);
    let gzip = fetched(9, vec![batch(Codec::Gzip, &[1; 90])]);
    assert_eq!(
        partition_data(0, gzip, &options(), 9).error_code,
        ErrorCode::NONE
    );
}

#[test]
fn last_stable_offset_defaults_to_the_high_watermark() {
    let committed = FetchOptions {
        isolation: corelog_engine::metadata::Isolation::ReadCommitted,
        ..options()
    };
    let data = partition_data(2, fetched(9, Vec::new()), &committed, 11);
    assert_eq!(
        (
            data.high_watermark,
            data.last_stable_offset,
            data.log_start_offset
        ),
        (9, 9, 1)
    );
    assert_eq!(
        (data.aborted_transactions, data.preferred_read_replica),
        (Some(Vec::new()), -1)
    );
}

#[test]
fn diverging_epoch_is_repeated_in_every_response() {
    let diverging = Fetched {
        diverging: Some(EpochEnd {
            epoch: LeaderEpoch(4),
            end: Offset(6),
        }),
        ..fetched(9, Vec::new())
    };
    let data = partition_data(0, diverging, &options(), 12);
    assert_eq!((data.error_code, data.high_watermark), (ErrorCode::NONE, 9));
    assert_eq!(
        (data.diverging_epoch.epoch, data.diverging_epoch.end_offset),
        (4, 6)
    );
    let mut session = FetchSession::open(&request(&[("t", 0, 0)]), 12);
    let topic = TopicKey::Name(text("t"));
    assert!(session.update_and_should_send(&topic, &data));
    assert!(session.update_and_should_send(&topic, &data));
}

#[test]
fn negative_epochs_are_treated_as_absent() {
    let mut fetch = request(&[("t", 0, 0)]);
    let requested = requested_partitions(&fetch, 12);
    assert_eq!(
        (requested[0].leader_epoch, requested[0].last_fetched_epoch),
        (None, None)
    );
    fetch.topics[0].partitions[0].current_leader_epoch = 5;
    fetch.topics[0].partitions[0].last_fetched_epoch = 4;
    let requested = requested_partitions(&fetch, 12);
    assert_eq!(
        (requested[0].leader_epoch, requested[0].last_fetched_epoch),
        (Some(LeaderEpoch(5)), Some(LeaderEpoch(4)))
    );
}

#[test]
fn partition_error_omits_offsets() {
    let data = partition_error(2, Rejection::OffsetOutOfRange(None));
    assert_eq!(data.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    assert_eq!(
        (
            data.high_watermark,
            data.last_stable_offset,
            data.log_start_offset
        ),
        (-1, -1, -1)
    );
}

#[test]
fn adjacent_partitions_share_topic_entry() {
    let mut builder = FetchResponseBuilder::new(5);
    for (topic, index) in [("a", 0), ("a", 1), ("b", 0)] {
        builder.add(
            &TopicKey::Name(text(topic)),
            partition_error(index, Rejection::NotLeader),
            None,
        );
    }
    let response = builder.finish();
    assert_eq!(response.session_id, 5);
    let partition_counts: Vec<usize> = response
        .responses
        .iter()
        .map(|topic| topic.partitions.len())
        .collect();
    assert_eq!(partition_counts, [2, 1]);
}

#[test]
fn session_epoch_selects_session_action() {
    let action = |session_id, session_epoch| {
        SessionAction::from_request(&FetchRequest {
            session_id,
            session_epoch,
            ..request(&[])
        })
    };
    assert_eq!(action(0, -1), SessionAction::None { closes: None });
    assert_eq!(action(8, -1), SessionAction::None { closes: Some(8) });
    assert_eq!(action(8, 0), SessionAction::Open { closes: Some(8) });
    assert_eq!(action(8, 3), SessionAction::Continue { id: 8, epoch: 3 });
}

#[test]
fn session_accepts_only_next_epoch() {
    let mut session = FetchSession::open(&request(&[("t", 0, 0)]), 12);
    let next = request(&[]);
    assert_eq!(
        session.advance(2, &next, 12),
        Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH)
    );
    assert_eq!(session.advance(1, &next, 12), Ok(()));
    assert_eq!(
        session.advance(1, &next, 12),
        Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH)
    );
    assert_eq!(session.advance(2, &next, 12), Ok(()));
}

#[test]
fn session_rejects_switch_from_names_to_ids() {
    let mut session = FetchSession::open(&request(&[("t", 0, 0)]), 12);
    assert_eq!(
        session.advance(1, &request(&[]), 13),
        Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR)
    );
}

#[test]
fn session_updates_adds_and_removes_partitions() {
    let mut session = FetchSession::open(&request(&[("t", 0, 0), ("t", 1, 0)]), 12);
    let change = FetchRequest {
        forgotten_topics_data: vec![ForgottenTopic {
            topic: text("t"),
            partitions: vec![1],
            ..ForgottenTopic::default()
        }],
        ..request(&[("t", 0, 7), ("u", 3, 2)])
    };
    session.advance(1, &change, 12).unwrap();
    let requested: Vec<_> = session
        .requested()
        .into_iter()
        .map(|requested| {
            (
                requested.topic.name().to_string(),
                requested.index,
                requested.offset,
            )
        })
        .collect();
    assert_eq!(
        requested,
        [
            ("t".to_owned(), 0, Some(Offset(7))),
            ("u".to_owned(), 3, Some(Offset(2)))
        ]
    );
}

#[test]
fn session_omits_only_unchanged_partitions() {
    let mut session = FetchSession::open(&request(&[("t", 0, 0)]), 12);
    let topic = TopicKey::Name(text("t"));
    let no_records =
        |high_watermark| partition_data(0, fetched(high_watermark, Vec::new()), &options(), 12);
    assert!(session.update_and_should_send(&topic, &no_records(5)));
    assert!(!session.update_and_should_send(&topic, &no_records(5)));
    assert!(
        session.update_and_should_send(&topic, &no_records(6)),
        "the high watermark advanced"
    );
    let records = partition_data(
        0,
        fetched(6, vec![batch(Codec::None, b"v")]),
        &options(),
        12,
    );
    assert!(session.update_and_should_send(&topic, &records));
    assert!(session.update_and_should_send(&topic, &partition_error(0, Rejection::NotLeader)));
    assert!(
        session.update_and_should_send(&topic, &no_records(6)),
        "offsets must be resent after an error"
    );
}
