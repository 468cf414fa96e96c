#![allow(clippy::unwrap_used, clippy::panic)]

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_wire::*;
use proptest::prelude::*;

use super::{
    Fetcher, Leases, LossReason, Message, Nack, PendingFetch, PendingSettlements, Settlement,
    ShareSettings,
};
use crate::core::Metadata;

const TOPIC_ID: Uuid = Uuid([7; 16]);
const STALE: ErrorCode = ErrorCode::INVALID_RECORD_STATE;
const OK: ErrorCode = ErrorCode::NONE;

/// A consumer of two partitions on two brokers. Both have reported messages.
struct Consumer {
    metadata: Metadata,
    fetcher: Fetcher,
    leases: Leases,
    /// When fetch responses arrive.
    received_at_ms: u64,
    order: i8,
}

/// A batch with the offsets 0 to 9. Those below 3 have the same key, and the others have none.
fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for offset in 0..10 {
        let key = (offset < 3).then_some(&b"key"[..]);
        builder.append(1, key, Some(b"value"), &[]).unwrap();
    }
    builder.build().unwrap().to_vec()
}

impl Consumer {
    fn new() -> Self {
        let mut metadata = Metadata::default();
        let partition = |id| MetadataResponsePartition {
            partition_index: id,
            leader_id: id,
            ..Default::default()
        };
        metadata.apply(&MetadataResponse {
            brokers: [0, 1]
                .map(|node_id| MetadataResponseBroker {
                    node_id,
                    ..Default::default()
                })
                .into(),
            topics: vec![MetadataResponseTopic {
                name: Some("t".into()),
                topic_id: TOPIC_ID,
                partitions: [0, 1].map(partition).into(),
                ..Default::default()
            }],
            ..Default::default()
        });
        let leases = Leases::new(0, 4_096);
        let mut fetcher = Fetcher::new(ShareSettings::new("g", &["t"]));
        fetcher.on_metadata(&metadata);
        let probes = [(); 2].map(|()| fetcher.next_request(&leases, 1, 0, |_| true).unwrap());
        let mut consumer = Self {
            metadata,
            fetcher,
            leases,
            received_at_ms: 0,
            order: ShareFetchPartitionData::UNORDERED,
        };
        for (pending, request) in probes {
            assert!(request.probe);
            assert!(consumer.respond(pending, &[(0, 9)], batch()).is_empty());
        }
        consumer
    }

    /// Grants leases of 900 ms.
    fn respond(
        &mut self,
        pending: PendingFetch,
        ranges: &[(i64, i64)],
        batch: Vec<u8>,
    ) -> Vec<Message> {
        let ranges = ranges
            .iter()
            .map(|&(first_offset, last_offset)| AcquiredRecords {
                first_offset,
                last_offset,
                ..Default::default()
            });
        let partitions = vec![ShareFetchPartitionData {
            partition_index: pending.broker,
            records: Bytes::from(batch).into(),
            acquired_records: ranges.collect(),
            order: self.order,
            ..Default::default()
        }];
        let responses = vec![ShareFetchTopicResponse {
            topic_id: TOPIC_ID,
            partitions,
        }];
        let response = ShareFetchResponse {
            acquisition_lock_timeout_ms: 900,
            responses,
            ..Default::default()
        };
        let now_ms = self.received_at_ms;
        self.fetcher
            .on_response(pending, Some(response), &mut self.leases, now_ms, 0);
        self.take(now_ms)
    }

    /// The messages that the application receives at this time.
    fn take(&mut self, now_ms: u64) -> Vec<Message> {
        self.leases.review(now_ms);
        std::iter::from_fn(|| self.leases.next_message(now_ms)).collect()
    }

    /// Settles a message, and returns those that the application receives next.
    fn settle(&mut self, message: &Message, settlement: Settlement, now_ms: u64) -> Vec<Message> {
        self.leases.finish(message.delivery, settlement, now_ms, 0);
        self.take(now_ms)
    }

    /// A consumer that has leased the offsets 0 to 4 under partition order, and its first message.
    fn with_run() -> (Self, Message) {
        let mut consumer = Self::new();
        consumer.order = ShareFetchPartitionData::PARTITION_ORDER;
        let mut messages = consumer.lease(&[(0, 4)], batch());
        assert_eq!(offsets(&messages), [0]);
        (consumer, messages.remove(0))
    }

    fn has_request(&mut self) -> bool {
        self.leases
            .next_request(&"g".into(), &self.metadata, 0, |_| true)
            .is_some()
    }

    fn lease(&mut self, ranges: &[(i64, i64)], batch: Vec<u8>) -> Vec<Message> {
        let (pending, _) = self
            .fetcher
            .next_request(&self.leases, 5, 0, |_| true)
            .unwrap();
        self.respond(pending, ranges, batch)
    }

    /// Expects a request with these ranges and acknowledgment types.
    #[track_caller]
    fn send(&mut self, now_ms: u64, expected: &[(i64, i64, i8)]) -> PendingSettlements {
        let (pending, request) = self
            .leases
            .next_request(&"g".into(), &self.metadata, now_ms, |_| true)
            .unwrap();
        let batches = request.topics[0].partitions[0]
            .acknowledgement_batches
            .iter();
        assert_eq!(
            batches
                .map(|batch| (
                    batch.first_offset,
                    batch.last_offset,
                    batch.acknowledge_types[0]
                ))
                .collect::<Vec<_>>(),
            expected
        );
        pending
    }

    fn complete(
        &mut self,
        pending: PendingSettlements,
        codes: &[ErrorCode],
    ) -> Vec<(i64, LossReason)> {
        let partitions = vec![ShareAcknowledgePartitionData {
            batch_error_codes: codes.into(),
            ..Default::default()
        }];
        let responses = vec![ShareAcknowledgeTopicResponse {
            topic_id: TOPIC_ID,
            partitions,
        }];
        self.leases.on_response(
            pending,
            Some(&ShareAcknowledgeResponse {
                responses,
                ..Default::default()
            }),
            0,
        );
        self.leases
            .take_lost()
            .iter()
            .map(|lost| (lost.offset, lost.reason))
            .collect()
    }
}

#[test]
fn leaders_share_the_capacity_in_rotation() {
    let mut consumer = Consumer::new();
    let mut next = |capacity| {
        let (pending, request) =
            consumer
                .fetcher
                .next_request(&consumer.leases, capacity, 0, |_| true)?;
        Some((pending.broker, request.max_records, request.max_wait_ms))
    };
    assert_eq!(
        [next(3), next(3), next(5)],
        [Some((0, 3, 0)), None, Some((1, 2, 0))]
    );
}

#[test]
fn one_stale_lease_does_not_fail_its_range() {
    let mut consumer = Consumer::new();
    for message in consumer.lease(&[(2, 4)], batch()) {
        consumer.leases.settle(message.delivery, Ok(()), 0);
        consumer
            .leases
            .settle(message.delivery, Err(Nack::permanent("ignored")), 0);
    }
    let pending = consumer.send(0, &[(2, 4, 1)]);
    assert_eq!(consumer.complete(pending, &[STALE]), []);
    let pending = consumer.send(0, &[(2, 2, 1), (3, 3, 1), (4, 4, 1)]);
    assert_eq!(
        consumer.complete(pending, &[OK, STALE]),
        [(3, LossReason::Stale)]
    );
    // The response omitted the last result, so that acknowledgment may have been applied.
    let pending = consumer.send(0, &[(4, 4, 1)]);
    assert_eq!(
        consumer.complete(pending, &[STALE]),
        [(4, LossReason::Unconfirmed)]
    );
    assert_eq!(consumer.leases.counts.acked, 1);
}

#[test]
fn extension_is_timed_from_its_request_and_confirms_no_settlement() {
    let mut consumer = Consumer::new();
    let messages = consumer.lease(&[(0, 1)], batch());
    consumer.leases.is_auto_extended = true;
    consumer.leases.review(299);
    assert!(!consumer.leases.has_requests());
    consumer.leases.review(300);
    let pending = consumer.send(300, &[(0, 1, 4)]);
    consumer.leases.settle(messages[0].delivery, Ok(()), 5_000);
    consumer.complete(pending, &[OK]);
    consumer.leases.is_auto_extended = false;
    consumer.leases.review(1_199);
    assert_eq!(consumer.leases.count(), 2);
    consumer.leases.review(1_200);
    let pending = consumer.send(1_200, &[(0, 0, 1)]);
    assert_eq!(
        consumer.complete(pending, &[OK]),
        [(1, LossReason::Expired)]
    );
}

#[test]
fn partial_extension_leaves_the_other_messages_their_deadline() {
    let mut consumer = Consumer::new();
    let messages = consumer.lease(&[(0, 2)], batch());
    consumer.leases.extend(messages[1].delivery);
    let pending = consumer.send(100, &[(1, 1, 4)]);
    consumer.complete(pending, &[OK]);
    for (now_ms, expected) in [
        (899, vec![]),
        (900, vec![0, 2]),
        (999, vec![]),
        (1_000, vec![1]),
    ] {
        consumer.leases.review(now_ms);
        let lost = consumer.leases.take_lost();
        assert_eq!(
            Vec::from_iter(lost.iter().map(|lost| lost.offset)),
            expected
        );
    }
    assert_eq!(consumer.leases.wake_at_ms(1_000), u64::MAX);
}

#[test]
fn message_of_an_earlier_delivery_does_not_settle_a_later_one() {
    let mut consumer = Consumer::new();
    let first = consumer.lease(&[(0, 0)], batch()).remove(0);
    consumer.settle(&first, Ok(()), 0);
    let pending = consumer.send(0, &[(0, 0, 1)]);
    consumer.complete(pending, &[OK]);
    assert_eq!(offsets(&consumer.lease(&[(1, 1)], batch())), [1]);
    consumer.settle(&first, Ok(()), 0);
    assert!(!consumer.leases.has_requests());
}

#[test]
fn full_request_leaves_the_rest_of_a_run_until_it_is_confirmed() {
    let mut consumer = Consumer::new();
    consumer.order = ShareFetchPartitionData::PARTITION_ORDER;
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..5_000 {
        builder.append(1, None, None, &[]).unwrap();
    }
    let request = consumer
        .fetcher
        .next_request(&consumer.leases, 5_000, 0, |_| true);
    let batch = builder.build().unwrap().to_vec();
    let mut messages = consumer.respond(request.unwrap().0, &[(0, 4_999)], batch);
    while let Some(message) = messages.pop() {
        messages = consumer.settle(&message, Ok(()), 0);
    }
    let pending = consumer.send(0, &[(0, 4_095, 1)]);
    assert!(!consumer.has_request());
    consumer.complete(pending, &[OK]);
    consumer.send(0, &[(4_096, 4_999, 1)]);
}

#[test]
fn settlement_that_replaces_a_queued_extension_waits_for_its_predecessor() {
    let (mut consumer, first) = Consumer::with_run();
    let second = consumer.settle(&first, Ok(()), 0).remove(0);
    let pending = consumer.send(0, &[(0, 0, 1)]);
    consumer.leases.extend(second.delivery);
    consumer.settle(&second, Ok(()), 0);
    assert!(!consumer.has_request());
    consumer.complete(pending, &[OK]);
    consumer.send(0, &[(1, 1, 1)]);
}

#[test]
fn messages_of_a_fetch_that_outlasts_their_lease_are_returned() {
    let mut consumer = Consumer::new();
    consumer.received_at_ms = 1_000;
    assert!(consumer.lease(&[(0, 1)], batch()).is_empty());
    let pending = consumer.send(1_000, &[(0, 1, 2)]);
    assert_eq!(consumer.complete(pending, &[OK]), []);
    assert_eq!(consumer.leases.counts, Default::default());
    assert!(consumer.fetcher.stall_reason(&consumer.leases).is_some());

    // Another consumer has taken the messages.
    while let Some((pending, _)) = consumer
        .fetcher
        .next_request(&consumer.leases, 5, 2_000, |_| true)
    {
        let empty = Some(ShareFetchResponse::default());
        consumer
            .fetcher
            .on_response(pending, empty, &mut consumer.leases, 2_000, 0);
    }
    assert_eq!(consumer.fetcher.stall_reason(&consumer.leases), None);
}

#[test]
fn corrupt_records_are_failed_and_not_delivered() {
    let mut consumer = Consumer::new();
    let mut batch = batch();
    batch[70] ^= 1;
    assert!(consumer.lease(&[(0, 1)], batch).is_empty());
    consumer.send(0, &[(0, 1, 2)]);
}

fn offsets(messages: &[Message]) -> Vec<i64> {
    messages.iter().map(|message| message.offset).collect()
}

#[test]
fn run_of_a_key_is_delivered_one_at_a_time_without_a_round_trip() {
    let mut consumer = Consumer::new();
    consumer.order = ShareFetchPartitionData::KEY_ORDER;
    let first = consumer.lease(&[(0, 4)], batch());
    assert_eq!(offsets(&first), [0, 3, 4]);
    assert!(consumer.settle(&first[1], Ok(()), 0).is_empty());
    let second = consumer.settle(&first[0], Ok(()), 0);
    assert_eq!(offsets(&second), [1]);
    assert!(consumer.settle(&first[0], Ok(()), 0).is_empty());
    assert_eq!(offsets(&consumer.settle(&second[0], Ok(()), 0)), [2]);
    consumer.send(0, &[(0, 1, 1), (3, 3, 1)]);
}

#[test]
fn settlements_of_a_run_do_not_overtake_each_other_and_a_failure_ends_it() {
    let (mut consumer, first) = Consumer::with_run();
    let second = consumer.settle(&first, Ok(()), 0).remove(0);
    let pending = consumer.send(0, &[(0, 0, 1)]);
    let third = consumer.settle(&second, Ok(()), 0).remove(0);
    assert!(!consumer.has_request());
    consumer.complete(pending, &[ErrorCode::REQUEST_TIMED_OUT]);
    let pending = consumer.send(0, &[(0, 1, 1)]);
    let failure = Err(Nack::transient("failed"));
    assert!(consumer.settle(&third, failure, 0).is_empty());
    assert!(!consumer.has_request());
    consumer.complete(pending, &[OK]);
    let pending = consumer.send(0, &[(2, 2, 2)]);
    assert_eq!(consumer.complete(pending, &[OK]), []);
    assert!(consumer.take(0).is_empty());
    assert_eq!(consumer.leases.count(), 0);
}

#[test]
fn lost_lease_ends_its_run() {
    let (mut consumer, first) = Consumer::with_run();
    let second = consumer.settle(&first, Ok(()), 0).remove(0);
    let pending = consumer.send(0, &[(0, 0, 1)]);
    assert_eq!(
        consumer.complete(pending, &[STALE]),
        [(0, LossReason::Stale), (1, LossReason::Stale)]
    );
    assert!(consumer.settle(&second, Ok(()), 0).is_empty());
    consumer.send(0, &[(2, 2, 2)]);
}

#[test]
fn slow_message_returns_the_rest_of_its_run() {
    let (mut consumer, first) = Consumer::with_run();
    assert!(consumer.take(299).is_empty() && !consumer.has_request());
    assert!(consumer.take(300).is_empty());
    consumer.send(300, &[(1, 1, 2)]);
    assert!(consumer.settle(&first, Ok(()), 300).is_empty());
}

#[test]
fn runs_are_as_long_as_the_handler_is_fast() {
    for (duration_ms, expected) in [(0, 9), (100, 3), (251, 1)] {
        let (mut consumer, first) = Consumer::with_run();
        consumer.settle(&first, Ok(()), duration_ms);
        let (_, request) = consumer
            .fetcher
            .next_request(&consumer.leases, 5, 0, |_| true)
            .unwrap();
        assert_eq!(request.max_run_length, expected);
    }
}

#[test]
fn unordered_messages_are_leased_in_advance_only_on_request() {
    let mut consumer = Consumer::new();
    let message = consumer.lease(&[(0, 0)], batch()).remove(0);
    consumer.settle(&message, Ok(()), 0);
    assert_eq!(consumer.fetcher.lookahead(&consumer.leases), 0);
    consumer.fetcher.prefetches_unordered = true;
    assert_eq!(consumer.fetcher.lookahead(&consumer.leases), 8);
}

#[test]
fn long_error_is_truncated_between_characters() {
    assert_eq!(
        Nack::transient("€".repeat(400)),
        Nack::transient("€".repeat(341))
    );
}

fn offset() -> impl Strategy<Value = i64> {
    prop_oneof![4 => -2..12_i64, 1 => Just(i64::MIN), 1 => Just(i64::MAX)]
}

proptest! {
    #[test]
    fn arbitrary_fetch_responses_yield_only_leased_records_within_the_limit(
        ranges in prop::collection::vec((offset(), offset()), 0..5),
        base_offset in offset(),
        length in 0..400_usize,
    ) {
        let mut consumer = Consumer::new();
        let mut bytes = batch().repeat(2);
        bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        bytes.truncate(length);
        let mut seen = std::collections::BTreeSet::new();
        for message in consumer.lease(&ranges, bytes) {
            prop_assert!(seen.insert(message.id().into_owned()));
            prop_assert!(ranges.iter().any(|&(first, last)| (first..=last).contains(&message.offset)));
        }
        prop_assert!(consumer.leases.count() <= 5);
        consumer.leases.release_all();
        consumer.leases.next_request(&"g".into(), &consumer.metadata, 0, |_| true);
    }
}
