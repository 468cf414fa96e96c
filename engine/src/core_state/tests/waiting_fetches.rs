//! Parked fetches and watches, and the writes of a step with several publishes.

use std::vec::Vec;

use super::harness::{BILLS, Broker, ORDERS, partition, producer_batch, publish_request};
use crate::batch_validation::VerifiedBatches;
use crate::effect::Event;
use crate::ids::{CoreIndex, Offset, PartitionId};
use crate::request::{
    Fetch, FetchPartition, FetchedPartition, Request, RequestId, Response, Watcher, WatcherId,
};
use crate::time::Monotonic;

const PARTITIONS: [PartitionId; 4] = [
    partition(ORDERS, 0),
    partition(ORDERS, 1),
    partition(BILLS, 0),
    partition(BILLS, 1),
];

/// Appends these sequences to every partition, in one step.
fn publish_together(broker: &mut Broker, sequences: core::ops::Range<i32>) {
    let mut events = Vec::new();
    for sequence in sequences {
        for (index, to) in (0..).zip(PARTITIONS) {
            let batches = VerifiedBatches::from_internal(producer_batch(None, sequence));
            events.push(Event::Request {
                id: RequestId(1_000_000 + 10 * sequence as u64 + index),
                request: Request::Publish(publish_request(to, batches)),
            });
        }
    }
    broker.step_all(events);
    broker.run();
}

/// A broker whose journal is in use, with three records in each partition.
fn busy_broker() -> Broker {
    let mut broker = Broker::new();
    (0..3).for_each(|sequence| publish_together(&mut broker, sequence..sequence + 1));
    broker
}

fn fetch_all(offset: u64, bytes_min: usize, watcher: Option<Watcher>) -> Request {
    let requested = PARTITIONS.map(|partition| FetchPartition {
        partition,
        offset: Offset(offset),
        bytes_max: 1 << 20,
        leader_epoch: None,
        last_fetched_epoch: None,
        skips_deleted: false,
    });
    Request::Fetch(Fetch {
        partitions: requested.into(),
        bytes_min,
        bytes_max: 1 << 20,
        wait_until: Monotonic(u64::MAX),
        client_zone: None,
        isolation: Default::default(),
        reader: None,
        watcher,
        session: None,
    })
}

fn parts(broker: &mut Broker, id: RequestId) -> Vec<FetchedPartition> {
    match broker.take_response(id).unwrap().unwrap() {
        Response::Fetched(parts) => parts,
        other => panic!("{other:?}"),
    }
}

fn watch(broker: &mut Broker, bytes_min: usize) {
    let watcher = Watcher {
        id: WatcherId {
            core: CoreIndex(1),
            number: 1,
        },
        round: 7,
        until: broker.now().monotonic.plus_ms(5_000),
    };
    let id = broker.send(fetch_all(1, bytes_min, Some(watcher)));
    assert!(
        parts(broker, id)
            .iter()
            .all(|part| part.watched_from == Some(Offset(3)))
    );
}

#[test]
fn fetch_that_a_limit_cuts_off_does_not_wait_for_min_bytes() {
    let mut broker = busy_broker();
    let Request::Fetch(mut fetch) = fetch_all(0, 100_000, None) else {
        unreachable!()
    };
    fetch.partitions[0].bytes_max = 1;
    let id = broker.send(Request::Fetch(fetch));
    broker.run();
    let first = parts(&mut broker, id).remove(0).result.unwrap();
    assert_eq!(first.next_offset(), Some(Offset(1)));
}

#[test]
fn publishes_of_a_step_share_one_append_per_log_and_one_write() {
    let mut broker = busy_broker();
    let before = broker.core.counters().journal;
    publish_together(&mut broker, 3..8);
    let after = broker.core.counters().journal;
    assert_eq!(
        (after.appends - before.appends, after.writes - before.writes),
        (4, 1)
    );
}

#[test]
fn parked_fetch_returns_all_partitions_that_one_step_commits() {
    let mut broker = busy_broker();
    let id = broker.send(fetch_all(3, 1, None));
    publish_together(&mut broker, 3..4);
    let counts = parts(&mut broker, id)
        .into_iter()
        .map(|part| part.result.unwrap().batches.len());
    assert_eq!(Vec::from_iter(counts), [1; 4]);
}

#[test]
fn parked_fetch_is_read_again_only_at_its_minimum_size() {
    let mut broker = busy_broker();
    let bytes = producer_batch(None, 0).len();
    let id = broker.send(fetch_all(3, 10 * bytes, None));
    let reads_before = broker.core.counters().cache_hits;
    for sequence in 3..13 {
        assert_eq!(broker.core.counters().cache_hits, reads_before);
        broker.publish(PARTITIONS[0], sequence).unwrap();
    }
    let first = parts(&mut broker, id).remove(0).result.unwrap();
    assert_eq!(first.next_offset(), Some(Offset(13)));
}

#[test]
fn watch_reports_records_until_they_reach_the_minimum_size() {
    let mut broker = busy_broker();
    let bytes = producer_batch(None, 0).len();
    watch(&mut broker, 2 * bytes);
    (3..6).for_each(|sequence| publish_together(&mut broker, sequence..sequence + 1));
    assert_eq!(
        Vec::from_iter(broker.notifications.iter().map(Vec::len)),
        [4, 4]
    );
    assert!(
        broker
            .notifications
            .iter()
            .flatten()
            .all(|change| (change.round, change.bytes) == (7, bytes))
    );
}

#[test]
fn watch_reports_a_deleted_topic_and_expires() {
    let mut broker = busy_broker();
    watch(&mut broker, 1 << 20);
    broker.delete_topic(BILLS);
    let changes = Vec::from_iter(
        broker
            .notifications
            .drain(..)
            .flatten()
            .map(|change| (change.partition, change.bytes)),
    );
    assert_eq!(
        changes,
        [(PARTITIONS[2], usize::MAX), (PARTITIONS[3], usize::MAX)]
    );
    broker.advance_ms(7_000);
    broker.publish(PARTITIONS[0], 3).unwrap();
    assert!(broker.notifications.is_empty());
}
