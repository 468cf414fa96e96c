//! DeleteRecords requests.

use super::cluster::{Cluster, GROUPS, orders};
use super::harness::{Broker, OFFSETS, ORDERS, partition};
use crate::ids::{BrokerId, Offset};
use crate::metadata::MetadataRecord;
use crate::rejection::Rejection;
use crate::request::{Request, Response};

#[test]
fn acknowledged_deletion_survives_crash() {
    let mut broker = Broker::new();
    let orders = partition(ORDERS, 0);
    for number in 0..5 {
        broker.publish(orders, number).unwrap();
    }
    let beyond = broker.send(Request::DeleteRecords(orders, Some(Offset(6))));
    broker.run();
    assert_eq!(
        broker.take_response(beyond).unwrap().unwrap_err(),
        Rejection::out_of_range(Offset(6), Offset(0), Offset(5))
    );
    for (before, start) in [(Some(Offset(3)), 3), (Some(Offset(2)), 3), (None, 5)] {
        let request_id = broker.send(Request::DeleteRecords(orders, before));
        broker.run();
        match broker.take_response(request_id) {
            Some(Ok(Response::RecordsDeleted(log_start_offset))) => {
                assert_eq!(log_start_offset, Offset(start))
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(
            broker.core.describe(orders).unwrap().log_start_offset,
            Offset(start)
        );
    }
    broker.restart(|_| {});
    assert_eq!(
        broker.core.describe(orders).unwrap().log_start_offset,
        Offset(5)
    );
}

#[test]
fn pending_deletion_fails_when_topic_is_deleted() {
    let mut broker = Broker::new();
    let orders = partition(ORDERS, 0);
    broker.publish(orders, 0).unwrap();
    let request_id = broker.send(Request::DeleteRecords(orders, None));
    broker.delete_topic(ORDERS);
    broker.run();
    assert_eq!(
        broker.take_response(request_id).unwrap().unwrap_err(),
        Rejection::UnknownTopicOrPartition
    );
}

fn log_start_of(cluster: &Cluster, broker: u32) -> Offset {
    cluster.replica(broker, orders()).log().start()
}

#[test]
fn deletion_waits_for_all_live_voters() {
    let mut cluster = Cluster::new();
    for sequence in 0..3 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(1_000);
    cluster.stall(3, true);
    let request_id = cluster.send(1, Request::DeleteRecords(orders(), None));
    cluster.advance_ms(2_000);
    assert_eq!(log_start_of(&cluster, 1), Offset(3));
    assert!(
        cluster.take_response(1, request_id).is_none(),
        "broker 3 has not stored the new log start offset"
    );
    cluster.stall(3, false);
    cluster.run();
    let response = cluster.take_response(1, request_id);
    assert!(
        matches!(response, Some(Ok(Response::RecordsDeleted(Offset(3))))),
        "{response:?}"
    );
    for broker in 1..=3 {
        assert_eq!(log_start_of(&cluster, broker), Offset(3), "broker {broker}");
    }
}

#[test]
fn deletion_does_not_wait_for_fenced_broker() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.kill(3);
    let request_id = cluster.send(1, Request::DeleteRecords(orders(), None));
    cluster.advance_ms(1_000);
    assert!(
        cluster.take_response(1, request_id).is_none(),
        "broker 3 is not fenced yet"
    );
    let broker = cluster.image.broker(BrokerId(3)).unwrap();
    cluster.commit(MetadataRecord::BrokerFenced {
        broker: BrokerId(3),
        incarnation: broker.incarnation.unwrap(),
        fenced: true,
    });
    cluster.advance_ms(2_000);
    let response = cluster.take_response(1, request_id);
    assert!(
        matches!(response, Some(Ok(Response::RecordsDeleted(Offset(1))))),
        "{response:?}"
    );
}

#[test]
fn deletion_waits_until_records_are_durable_on_leader() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.stall(1, true);
    let published = cluster.send_publish(1, orders(), 1);
    cluster.run();
    assert!(cluster.published(1, published).unwrap().is_ok());
    let request_id = cluster.send(1, Request::DeleteRecords(orders(), None));
    cluster.advance_ms(1_000);
    assert!(cluster.take_response(1, request_id).is_none());
    cluster.stall(1, false);
    cluster.advance_ms(1_000);
    let response = cluster.take_response(1, request_id);
    assert!(
        matches!(response, Some(Ok(Response::RecordsDeleted(Offset(2))))),
        "{response:?}"
    );
}

#[test]
fn deletion_waits_until_records_are_durable_on_follower() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    let first = cluster.send(1, Request::DeleteRecords(orders(), None));
    cluster.advance_ms(600);
    cluster.take_response(1, first).unwrap().unwrap();
    cluster.stall(3, true);
    cluster.publish(1, 1).unwrap();
    let request_id = cluster.send(1, Request::DeleteRecords(orders(), None));
    cluster.advance_ms(600);
    assert!(cluster.take_response(1, request_id).is_none());
    cluster.stall(3, false);
    cluster.advance_ms(600);
    cluster.take_response(1, request_id).unwrap().unwrap();
    assert_eq!(log_start_of(&cluster, 3), Offset(2));
}

#[test]
fn deletion_from_offsets_topic_is_rejected() {
    let mut cluster = Cluster::with(3, &[GROUPS], |_| {});
    let response = cluster.call(1, Request::DeleteRecords(partition(OFFSETS, 0), None));
    assert_eq!(response.unwrap_err(), Rejection::InvalidTopic);
}

#[test]
fn finished_deletions_do_not_count_toward_limit() {
    let pending = |cluster: &Cluster| cluster.core(1).resources.scheduler.pending_deletions();
    let outcomes: [fn(&mut Cluster); 3] = [
        |cluster| cluster.stall(3, false),
        |cluster| cluster.advance_ms(crate::limits::DELETION_WAIT_MS),
        |cluster| cluster.elect(orders()),
    ];
    for finish in outcomes {
        let mut cluster = Cluster::new();
        cluster.publish(1, 0).unwrap();
        cluster.stall(3, true);
        let request_id = cluster.send(1, Request::DeleteRecords(orders(), None));
        assert_eq!(pending(&cluster), 1);
        finish(&mut cluster);
        cluster.advance_ms(1_000);
        assert!(cluster.take_response(1, request_id).is_some());
        assert_eq!(pending(&cluster), 0);
    }
}

#[test]
fn follower_of_a_tiered_partition_reports_the_log_start_of_its_metadata() {
    let mut cluster = Cluster::empty(3, |_| {});
    let tiered = [("remote.storage.enable".into(), Some("true".into()))];
    cluster.topic_settings = cluster.topic_settings.with_configs(&tiered).unwrap().0;
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    for sequence in 0..3 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.pause_metadata(3, true);
    cluster.send(1, Request::DeleteRecords(orders(), Some(Offset(2))));
    cluster.advance_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log().start(), Offset(2));

    // The follower cannot tell yet whether the records were deleted or uploaded.
    let reported =
        |cluster: &mut Cluster| cluster.fetch_from_zone(3, 3, 2).unwrap().log_start_offset;
    assert_eq!(reported(&mut cluster), Offset::ZERO);
    cluster.pause_metadata(3, false);
    cluster.advance_ms(100);
    assert_eq!(reported(&mut cluster), Offset(2));
}

#[test]
fn rejected_heartbeat_does_not_confirm_a_deletion() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.isolate(3, true);
    cluster.publish(1, 1).unwrap();
    cluster.isolate(3, false);
    cluster.stall(3, true);
    let request_id = cluster.send(1, Request::DeleteRecords(orders(), Some(Offset(1))));
    cluster.advance_ms(1_000);
    assert!(cluster.take_response(1, request_id).is_none());
    cluster.stall(3, false);
    cluster.advance_ms(1_000);
    cluster.take_response(1, request_id).unwrap().unwrap();
    assert_eq!(log_start_of(&cluster, 3), Offset(1));
}
