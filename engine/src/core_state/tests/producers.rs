//! Consistency of producer state with the log.

use corelog_batch::{BatchBuilder, BatchOptions};

use super::harness::{Broker, ORDERS, partition};
use crate::batch_validation::VerifiedBatches;
use crate::disk::{DiskError, DiskLevel, DiskRequest, LogFile};
use crate::effect::Event;
use crate::ids::{Offset, PartitionId};
use crate::producer::ENTRY_BYTES;
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestId, Response};
use crate::time::Monotonic;

/// Sends one record without completing any disk I/O.
fn send(broker: &mut Broker, to: PartitionId, producer_id: i64, sequence: i32) -> RequestId {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch: 0,
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    builder.append(1_000, None, Some(b"value"), &[]).unwrap();
    broker.send(Request::Publish(Publish {
        partition: to,
        batches: VerifiedBatches::from_internal(builder.build().unwrap().freeze()),
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_rejected: false,
        ignores_min_insync: false,
        transaction: None,
        serial: None,
        key_check: None,
    }))
}

#[test]
fn overloaded_publish_does_not_advance_sequence() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    let mut sent = std::vec::Vec::new();
    let rejected = (0..1_000_000).find(|sequence| {
        let id = send(&mut broker, orders, 7, *sequence);
        match broker.take_response(id) {
            Some(response) => {
                assert_eq!(response.unwrap_err(), Rejection::Overloaded);
                true
            }
            None => {
                sent.push(id);
                false
            }
        }
    });
    let rejected = rejected.unwrap();
    broker.run();
    for (offset, id) in (0..).zip(sent) {
        let Some(Ok(Response::Published(published))) = broker.take_response(id) else {
            panic!("publish {offset} did not succeed");
        };
        assert_eq!(published.first_offset, Offset(offset));
    }
    let gap = broker.publish(orders, rejected + 1);
    assert!(matches!(gap, Err(Rejection::OutOfOrderSequence(Some(_)))));
    let retry = broker.publish(orders, rejected).unwrap();
    assert_eq!(
        (retry.is_duplicate, retry.first_offset),
        (false, Offset(rejected as u64))
    );
}

#[test]
fn failed_write_does_not_advance_sequence() {
    let is_data = |request: &DiskRequest| {
        matches!(request, DiskRequest::Write { file, .. }
            if matches!(file.file, LogFile::Segment(_)))
    };
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    broker.publish(orders, 0).unwrap();
    let disk = broker.disks.get_mut(&orders).unwrap();
    disk.fail_next = Some((is_data, DiskError::Failed("EIO".into())));
    assert_eq!(
        broker.publish(orders, 1).unwrap_err(),
        Rejection::StorageError
    );
    broker.restart(|_| {});
    // The lost batch can be neither skipped nor treated as a duplicate.
    let gap = broker.publish(orders, 2);
    assert!(matches!(gap, Err(Rejection::OutOfOrderSequence(Some(_)))));
    let retry = broker.publish(orders, 1).unwrap();
    assert_eq!((retry.is_duplicate, retry.first_offset), (false, Offset(1)));
    assert!(broker.publish(orders, 1).unwrap().is_duplicate);
}

#[test]
fn batch_does_not_overtake_rejected_predecessor() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    broker.step(Event::disk_level(DiskLevel::Full));
    let first = broker.publish(orders, 0);
    assert_eq!(first.unwrap_err(), Rejection::StorageFull);
    broker.step(Event::disk_level(DiskLevel::Normal));
    // Both batches were in flight. The producer is unknown, so the second could be mistaken for its
    // first.
    let second = broker.publish(orders, 1);
    assert!(matches!(
        second,
        Err(Rejection::OutOfOrderSequence(Some(_)))
    ));
    assert_eq!(broker.publish(orders, 0).unwrap().first_offset, Offset(0));
    assert_eq!(broker.publish(orders, 1).unwrap().first_offset, Offset(1));
}

#[test]
fn recovering_log_does_not_report_a_stored_batch_as_out_of_order() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    for sequence in 0..2 {
        broker.publish(orders, sequence).unwrap();
    }
    broker.begin_restart(|_| {});
    for sequence in 0..2 {
        let retry = send(&mut broker, orders, 7, sequence);
        let response = broker.take_response(retry).unwrap();
        assert_eq!(response.unwrap_err(), Rejection::NotLeader);
    }
    broker.run();
    assert!(broker.publish(orders, 1).unwrap().is_duplicate);
}

#[test]
fn expired_producer_is_accepted_and_counted() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::with(|settings| {
        settings.producer_expiry_ms = 5_000;
        settings.config.producer_horizon_ms = 5_000;
    });
    for sequence in 0..3 {
        broker.publish(orders, sequence).unwrap();
    }
    broker.advance_ms(6_000);
    // Another producer's publish advances log time.
    let other = send(&mut broker, orders, 8, 0);
    broker.run();
    assert!(broker.take_response(other).unwrap().is_ok());
    broker.advance_ms(1_000);
    broker.stop_and_restart(|_| {});
    assert_eq!(broker.core.counters().unknown_producers, 0);
    let next = broker.publish(orders, 3).unwrap();
    assert_eq!((next.is_duplicate, next.first_offset), (false, Offset(4)));
    assert_eq!(broker.core.counters().unknown_producers, 1);
    // The producer is tracked again.
    assert!(broker.publish(orders, 3).unwrap().is_duplicate);
    let gap = broker.publish(orders, 5);
    assert!(matches!(gap, Err(Rejection::OutOfOrderSequence(Some(_)))));
    assert_eq!(broker.core.counters().unknown_producers, 1);
}

pub(super) const HORIZON_MS: u64 = 10_000;

pub(super) fn broker_with_capacity(entries: usize) -> Broker {
    Broker::with(|settings| {
        settings.config.producer_horizon_ms = HORIZON_MS;
        settings.producer_state_bytes = entries * ENTRY_BYTES;
    })
}

/// Sends one batch from each producer, and returns how many were admitted.
pub(super) fn flood(
    broker: &mut Broker,
    to: PartitionId,
    producers: core::ops::Range<i64>,
) -> usize {
    let requests: std::vec::Vec<_> = producers.map(|id| send(broker, to, id, 0)).collect();
    broker.run();
    let responses = requests
        .into_iter()
        .map(|id| broker.take_response(id).unwrap());
    responses
        .inspect(|response| assert!(matches!(response, Ok(_) | Err(Rejection::TooManyProducers))))
        .flatten()
        .count()
}

#[test]
fn retry_is_deduplicated_after_a_flood_with_default_settings() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    broker.publish(orders, 0).unwrap();
    for first in (1_000..13_000).step_by(2_000) {
        assert_eq!(flood(&mut broker, orders, first..first + 2_000), 2_000);
    }
    assert!(broker.publish(orders, 0).unwrap().is_duplicate);
    broker.restart(|_| {});
    assert!(broker.publish(orders, 0).unwrap().is_duplicate);
    broker.stop_and_restart(|_| {});
    assert!(broker.publish(orders, 0).unwrap().is_duplicate);
}

#[test]
fn partitions_share_one_producer_budget() {
    let [first, second] = [0, 1].map(|index| partition(ORDERS, index));
    let mut broker = broker_with_capacity(8);
    broker.publish(first, 0).unwrap();
    assert_eq!(flood(&mut broker, first, 100..120), 5);
    // The last quarter is reserved for partitions with few producers.
    assert!((1..=2).contains(&flood(&mut broker, second, 100..120)));
    broker.advance_ms(HORIZON_MS - 1_000);
    assert_eq!(flood(&mut broker, second, 200..220), 0);
    assert_eq!(broker.core.counters().producers_evicted, 0);

    broker.publish(first, 1).unwrap();
    broker.advance_ms(3_000);
    assert_eq!(flood(&mut broker, second, 200..220), 5);
    assert!(broker.publish(first, 1).unwrap().is_duplicate);

    broker.delete_topic(ORDERS);
    assert_eq!(broker.core.producer_memory().used_bytes, 0);
}

#[test]
fn idle_producers_do_not_throttle_new_ones_after_a_crash() {
    let orders = partition(ORDERS, 0);
    let mut broker = broker_with_capacity(200);
    assert_eq!(flood(&mut broker, orders, 0..200), 150);
    broker.advance_ms(HORIZON_MS + 2_000);
    broker.restart(|_| {});
    assert_eq!(flood(&mut broker, orders, 200..400), 150);
}
