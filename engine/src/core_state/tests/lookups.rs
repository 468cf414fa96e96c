//! Timestamp lookups and their concurrency limit.

use std::vec::Vec;

use super::cluster::{Cluster, orders};
use super::harness::{Broker, ORDERS, partition};
use crate::disk::LogFile;
use crate::ids::Offset;
use crate::limits::CONCURRENT_LOOKUPS_MAX;
use crate::metadata::OffsetQuery;
use crate::rejection::Rejection;
use crate::request::{FindOffset, Request, RequestId, Response};

fn send_lookup(broker: &mut Broker) -> RequestId {
    broker.send(Request::FindOffset(FindOffset {
        partition: partition(ORDERS, 0),
        query: OffsetQuery::AtOrAfterMs(500),
        leader_epoch: None,
        isolation: Default::default(),
        reader: None,
    }))
}

#[test]
fn timestamp_lookups_are_queued_and_all_complete() {
    let mut broker = Broker::new();
    broker.publish(partition(ORDERS, 0), 0).unwrap();
    let pending: Vec<RequestId> = (0..20).map(|_| send_lookup(&mut broker)).collect();
    let reads = broker.disks[&partition(ORDERS, 0)].pending.len();
    assert!(reads <= CONCURRENT_LOOKUPS_MAX, "{reads} concurrent reads");
    broker.run();
    for id in pending {
        match broker.take_response(id) {
            Some(Ok(Response::OffsetFound(found))) => assert_eq!(found.offset, Some(Offset(0))),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn queued_lookups_fail_on_deleted_or_corrupt_log() {
    let mut broker = Broker::new();
    broker.publish(partition(ORDERS, 0), 0).unwrap();
    let pending: Vec<RequestId> = (0..20).map(|_| send_lookup(&mut broker)).collect();
    broker.flip_bit(partition(ORDERS, 0), LogFile::Segment(Offset(0)), 70);
    broker.run();
    for id in pending {
        assert_eq!(
            broker.take_response(id).unwrap().unwrap_err(),
            Rejection::StorageError
        );
    }
    let pending: Vec<RequestId> = (0..20).map(|_| send_lookup(&mut broker)).collect();
    broker.delete_topic(ORDERS);
    broker.run();
    for id in pending {
        let rejected = broker.take_response(id).unwrap().unwrap_err();
        assert_eq!(rejected, Rejection::UnknownTopicOrPartition);
    }
}

#[test]
fn lookup_skips_records_not_yet_durable_locally() {
    for (time_ms, expected) in [
        (500, Ok(Some(Offset(0)))),
        (2_000, Err(Rejection::OffsetNotAvailable)),
    ] {
        let mut cluster = Cluster::new();
        cluster.publish(1, 0).unwrap();
        cluster.stall(1, true);
        cluster.publish(1, 1).unwrap();
        let pending = cluster.send(
            1,
            Request::FindOffset(FindOffset {
                partition: orders(),
                query: OffsetQuery::AtOrAfterMs(time_ms),
                leader_epoch: None,
                isolation: Default::default(),
                reader: None,
            }),
        );
        cluster.stall(1, false);
        cluster.run();
        let response = cluster.take_response(1, pending).unwrap();
        let found = response.map(|response| match response {
            Response::OffsetFound(found) => found.offset,
            other => panic!("{other:?}"),
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn earliest_offset_has_epoch_of_first_record() {
    let mut broker = Broker::new();
    let first = broker.publish(partition(ORDERS, 0), 0).unwrap();
    broker.restart(|_| {});
    let last = broker.publish(partition(ORDERS, 0), 1).unwrap();
    assert!(first.leader_epoch < last.leader_epoch);
    for (query, record) in [(OffsetQuery::Earliest, first), (OffsetQuery::Latest, last)] {
        let response = broker.call(Request::FindOffset(FindOffset {
            partition: partition(ORDERS, 0),
            query,
            leader_epoch: None,
            isolation: Default::default(),
            reader: None,
        }));
        let Ok(Response::OffsetFound(found)) = response else {
            panic!("{response:?}");
        };
        assert_eq!(found.leader_epoch, Some(record.leader_epoch));
    }
}
