//! Producers: what is known of them is what the log holds of them.

use corelog_batch::{BatchBuilder, BatchOptions};

use super::harness::{Broker, ORDERS, partition};
use crate::disk::{DiskError, DiskLevel, DiskRequest, LogFile};
use crate::effect::Event;
use crate::identity::{Offset, PartitionId};
use crate::producer::{ENTRY_BYTES, ProducerLimits};
use crate::publish::VerifiedBatches;
use crate::rejection::Rejection;
use crate::request::{Publish, Request, RequestId, Response};
use crate::time::Monotonic;

/// Sends one record and lets nothing happen.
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
        batches: VerifiedBatches::own(builder.build().unwrap().freeze()),
        leader_epoch: None,
        deadline: Monotonic(u64::MAX),
        follows_refused: false,
        ignores_min_insync: false,
    }))
}

#[test]
fn a_publish_refused_for_want_of_room_leaves_its_producer_where_it_was() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    let mut sent = std::vec::Vec::new();
    let refused = (0..1_000_000).find(|sequence| {
        let id = send(&mut broker, orders, 7, *sequence);
        match broker.answer(id) {
            Some(answer) => {
                assert_eq!(answer.unwrap_err(), Rejection::Overloaded);
                true
            }
            None => {
                sent.push(id);
                false
            }
        }
    });
    let refused = refused.unwrap();
    broker.run();
    for (offset, id) in (0..).zip(sent) {
        let Some(Ok(Response::Published(published))) = broker.answer(id) else {
            panic!("publish {offset} is not kept");
        };
        assert_eq!(published.first_offset, Offset(offset));
    }
    let gap = broker.publish(orders, refused + 1);
    assert_eq!(gap.unwrap_err(), Rejection::OutOfOrderSequence);
    let again = broker.publish(orders, refused).unwrap();
    assert_eq!(
        (again.repeat, again.first_offset),
        (false, Offset(refused as u64))
    );
}

#[test]
fn a_write_that_failed_leaves_its_producer_where_the_log_is() {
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
    // Neither a repeat of what is not there, nor a gap.
    let gap = broker.publish(orders, 2);
    assert_eq!(gap.unwrap_err(), Rejection::OutOfOrderSequence);
    let again = broker.publish(orders, 1).unwrap();
    assert_eq!((again.repeat, again.first_offset), (false, Offset(1)));
    assert!(broker.publish(orders, 1).unwrap().repeat);
}

#[test]
fn a_batch_does_not_take_the_place_of_one_that_was_refused_before_it() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::new();
    broker.step(Event::DiskLevel(DiskLevel::Full));
    let first = broker.publish(orders, 0);
    assert_eq!(first.unwrap_err(), Rejection::StorageFull);
    broker.step(Event::DiskLevel(DiskLevel::Normal));
    // Both were under way. Nobody knows the producer, so the second would be taken for its beginning.
    let second = broker.publish(orders, 1);
    assert_eq!(second.unwrap_err(), Rejection::OutOfOrderSequence);
    assert_eq!(broker.publish(orders, 0).unwrap().first_offset, Offset(0));
    assert_eq!(broker.publish(orders, 1).unwrap().first_offset, Offset(1));
}

#[test]
fn a_forgotten_producer_goes_on_and_is_counted() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::with(|settings| {
        settings.producer_expiry_ms = 5_000;
        settings.producers.horizon_ms = 5_000;
    });
    for sequence in 0..3 {
        broker.publish(orders, sequence).unwrap();
    }
    broker.pass_ms(6_000);
    // Log time moves with somebody else's publish.
    let other = send(&mut broker, orders, 8, 0);
    broker.run();
    assert!(broker.answer(other).unwrap().is_ok());
    broker.pass_ms(1_000);
    broker.stop_and_restart(|_| {});
    assert_eq!(broker.core.counters().unknown_producers, 0);
    let next = broker.publish(orders, 3).unwrap();
    assert_eq!((next.repeat, next.first_offset), (false, Offset(4)));
    assert_eq!(broker.core.counters().unknown_producers, 1);
    // From here on it is known again.
    assert!(broker.publish(orders, 3).unwrap().repeat);
    let gap = broker.publish(orders, 5);
    assert_eq!(gap.unwrap_err(), Rejection::OutOfOrderSequence);
    assert_eq!(broker.core.counters().unknown_producers, 1);
}

const HORIZON_MS: u64 = 10_000;

fn broker_with_capacity(entries: usize) -> Broker {
    Broker::with(|settings| {
        settings.producers = ProducerLimits {
            horizon_ms: HORIZON_MS,
            memory_bytes: entries * ENTRY_BYTES,
        };
    })
}

/// Sends one batch from each producer, and returns how many were admitted.
fn flood(broker: &mut Broker, to: PartitionId, producers: core::ops::Range<i64>) -> usize {
    let requests: std::vec::Vec<_> = producers.map(|id| send(broker, to, id, 0)).collect();
    broker.run();
    let responses = requests.into_iter().map(|id| broker.answer(id).unwrap());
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
    assert!(broker.publish(orders, 0).unwrap().repeat);
    broker.restart(|_| {});
    assert!(broker.publish(orders, 0).unwrap().repeat);
    broker.stop_and_restart(|_| {});
    assert!(broker.publish(orders, 0).unwrap().repeat);
}

#[test]
fn partitions_share_one_producer_budget() {
    let [first, second] = [0, 1].map(|index| partition(ORDERS, index));
    let mut broker = broker_with_capacity(8);
    broker.publish(first, 0).unwrap();
    assert_eq!(flood(&mut broker, first, 100..120), 5);
    // The last quarter is reserved for partitions with few producers.
    assert!((1..=2).contains(&flood(&mut broker, second, 100..120)));
    broker.pass_ms(HORIZON_MS - 1_000);
    assert_eq!(flood(&mut broker, second, 200..220), 0);
    assert_eq!(broker.core.counters().producers_evicted, 0);

    broker.publish(first, 1).unwrap();
    broker.pass_ms(3_000);
    assert_eq!(flood(&mut broker, second, 200..220), 5);
    assert!(broker.publish(first, 1).unwrap().repeat);

    broker.delete(ORDERS);
    assert_eq!(broker.core.producer_state_bytes().0, 0);
}

#[test]
fn idle_producers_do_not_throttle_new_ones_after_a_crash() {
    let orders = partition(ORDERS, 0);
    let mut broker = broker_with_capacity(200);
    assert_eq!(flood(&mut broker, orders, 0..200), 150);
    broker.pass_ms(HORIZON_MS + 2_000);
    broker.restart(|_| {});
    assert_eq!(flood(&mut broker, orders, 200..400), 150);
}
