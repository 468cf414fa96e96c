//! Promises, leader changes, and requests pending on a deposed leader.

use super::cluster::{Cluster, log_of, orders};
use super::harness::ORDERS;
use crate::disk::{DiskError, DiskRequest};
use crate::effect::Event;
use crate::ids::{IncarnationId, LeaderEpoch, Offset};
use crate::log::LogPhase;
use crate::metadata::{LeaderAssigned, MetadataRecord};
use crate::partition::Role;
use crate::partition::protocol::{Promised, ReplicaReport};
use crate::rejection::Rejection;

fn promise_of(cluster: &Cluster, broker: u32) -> Option<Promised> {
    let promises = cluster.promises(orders());
    promises.get(&log_of(ORDERS, broker)).copied()
}

fn is_leader(cluster: &Cluster, broker: u32) -> bool {
    let replica = cluster.replica(broker, orders());
    matches!(replica.role(), Role::Leader(_))
}

#[test]
fn promise_is_reported_after_it_and_in_flight_writes_are_durable() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.auto_assign_leaders = false;
    cluster.stall(2, true);
    cluster.send_publish(1, orders(), 1);
    while cluster.deliver_one() {}
    let end = cluster.replica(2, orders()).log().end();
    assert_eq!(end, Offset(2), "the append should be in flight to the disk");
    cluster.elect(orders());
    for _ in 0..3 {
        cluster.advance_ms(600);
        assert_eq!(promise_of(&cluster, 2), None);
    }
    // Complete disk requests one by one. The promise must follow the last write that it depends on.
    cluster.stall(2, false);
    while promise_of(&cluster, 2).is_none() {
        assert!(cluster.complete_one());
    }
    let log = cluster.replica(2, orders()).log();
    assert_eq!(log.durable_promise(), LeaderEpoch(1));
    let promise = promise_of(&cluster, 2).unwrap();
    assert_eq!(promise.durable_end, Offset(2));
    assert_eq!(promise.history_epoch, Some(LeaderEpoch(0)));
}

#[test]
fn promise_is_resent_until_leader_is_assigned() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.run();
    let count = |cluster: &Cluster| {
        let reports = cluster.controller_reports.iter();
        let promised = |report: &ReplicaReport| matches!(report, ReplicaReport::Promised(_));
        reports.filter(|(_, _, report)| promised(report)).count()
    };
    assert_eq!(count(&cluster), 3);
    cluster.advance_ms(1_100);
    assert_eq!(count(&cluster), 9);
    cluster.auto_assign_leaders = true;
    cluster.advance_ms(600);
    let count_before = count(&cluster);
    cluster.advance_ms(2_000);
    assert_eq!(count(&cluster), count_before);
}

#[test]
fn pending_publish_fails_on_leadership_loss() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    // The followers never receive this batch, and its offset is reused.
    cluster.isolate(1, true);
    let waiting = cluster.send_publish(1, orders(), 1);
    cluster.run();
    cluster.auto_assign_leaders = false;
    cluster.pause_metadata(1, true);
    cluster.elect(orders());
    cluster.run();
    cluster.auto_assign_leaders = true;
    cluster.advance_ms(600);
    let leader = if is_leader(&cluster, 2) { 2 } else { 3 };
    assert!(is_leader(&cluster, leader));
    let other = cluster.publish(leader, 1).unwrap();
    assert_eq!(other.first_offset, Offset(1));
    assert!(cluster.published(1, waiting).is_none());
    cluster.isolate(1, false);
    cluster.pause_metadata(1, false);
    cluster.advance_ms(1_000);
    let rejected = cluster.published(1, waiting).unwrap();
    let may_be_stored = Rejection::NotEnoughReplicasAfterAppend;
    assert_eq!(rejected.unwrap_err(), may_be_stored);
    cluster.assert_logs_match();
    // The producer retries on the new leader.
    let retry = cluster.publish(leader, 1).unwrap();
    assert_eq!((retry.is_duplicate, retry.first_offset), (true, Offset(1)));
}

#[test]
fn restarted_leader_loses_leadership() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.restart(1);
    cluster.advance_ms(2_000);
    assert!(!is_leader(&cluster, 1));
    assert_eq!(cluster.publish(1, 1).unwrap_err(), Rejection::NotLeader);
    cluster.elect(orders());
    cluster.advance_ms(1_000);
    let leader = (1..=3).find(|broker| is_leader(&cluster, *broker)).unwrap();
    assert_eq!(cluster.publish(leader, 1).unwrap().first_offset, Offset(1));
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
}

#[test]
fn leadership_is_bound_to_incarnation_that_promised() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.run();
    let promise = promise_of(&cluster, 2).unwrap();
    // The broker restarts after the assignment, before it becomes the leader.
    cluster.pause_metadata(2, true);
    let broker = crate::ids::BrokerId(2);
    cluster.commit(MetadataRecord::LeadersAssigned(std::vec![LeaderAssigned {
        partition: orders(),
        epoch: promise.epoch,
        broker,
        log_id: log_of(ORDERS, 2),
        incarnation: promise.incarnation,
        without_promises: false,
        log_start: None,
    }]));
    cluster.kill(2);
    cluster.pause_metadata(2, false);
    cluster.start(2);
    cluster.advance_ms(2_000);
    assert!(!is_leader(&cluster, 2));
    assert_ne!(promise.incarnation, IncarnationId::ZERO);
}

#[test]
fn latest_offset_is_unavailable_until_epoch_entry_commits() {
    let mut cluster = Cluster::new();
    for sequence in 0..3 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.kill(1);
    cluster.elect(orders());
    cluster.run();
    let leader = if is_leader(&cluster, 2) { 2 } else { 3 };
    let other = 5 - leader;
    // Elect again, with the other replica stalled at first.
    cluster.kill(other);
    cluster.kill(leader);
    cluster.start(leader);
    cluster.start(other);
    cluster.elect(orders());
    cluster.stall(other, true);
    cluster.advance_ms(100);
    cluster.stall(other, false);
    cluster.advance_ms(3_000);
    let leader = (2..=3).find(|broker| is_leader(&cluster, *broker)).unwrap();
    assert_eq!(cluster.latest_offset(leader).unwrap(), Offset(3));
    let other = 5 - leader;
    cluster.stall(other, true);
    cluster.stall(leader, true);
    cluster.elect(orders());
    cluster.advance_ms(100);
    cluster.stall(leader, false);
    // The other replica promises, and then its disk stalls.
    cluster.stall(other, false);
    while !(2..=3).any(|broker| is_leader(&cluster, broker)) {
        assert!(cluster.complete_one() || cluster.deliver_one());
    }
    let leader = (2..=3).find(|broker| is_leader(&cluster, *broker)).unwrap();
    cluster.stall(5 - leader, true);
    cluster.advance_ms(600);
    assert_eq!(
        cluster.latest_offset(leader).unwrap_err(),
        Rejection::OffsetNotAvailable
    );
    let fetched = cluster.fetch(leader, 2).unwrap();
    assert!(
        fetched.batches.len() <= 1,
        "the fetch should return at most one batch"
    );
    cluster.stall(5 - leader, false);
    cluster.advance_ms(600);
    assert_eq!(cluster.latest_offset(leader).unwrap(), Offset(3));
}

#[test]
fn uninitialized_partition_gets_leader_without_promises() {
    let mut cluster = Cluster::empty(3, |_| {});
    for broker in 1..=3 {
        cluster.stall(broker, true);
    }
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    cluster.restart(1);
    cluster.elect(orders());
    cluster.advance_ms(2_000);
    assert!(cluster.promises(orders()).is_empty());
    let partition = cluster.image.partition(orders()).unwrap();
    let epoch = partition.leader_epoch;
    let incarnation = cluster.image.broker(crate::ids::BrokerId(2)).unwrap();
    cluster.commit(MetadataRecord::LeadersAssigned(std::vec![LeaderAssigned {
        partition: orders(),
        epoch,
        broker: crate::ids::BrokerId(2),
        log_id: log_of(ORDERS, 2),
        incarnation: incarnation.incarnation.unwrap(),
        without_promises: true,
        log_start: None,
    }]));
    for broker in 1..=3 {
        cluster.stall(broker, false);
    }
    cluster.advance_ms(2_000);
    assert!(is_leader(&cluster, 2));
    cluster.publish(2, 0).unwrap();
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
    assert_eq!(cluster.log(1).1, std::vec![(1, 0)]);
}

#[test]
fn leader_without_promises_resigns_if_its_failed_log_is_initialized_meanwhile() {
    let mut cluster = Cluster::empty(3, |_| {});
    cluster.drops_initializations = true;
    cluster.create_topic(ORDERS, "orders", &[1, 2]);
    cluster.run();
    let is_write = |request: &DiskRequest| matches!(request, DiskRequest::Write { .. });
    cluster.disk(1, orders()).fail_next = Some((is_write, DiskError::Failed("EIO".into())));
    cluster.elect(orders());
    cluster.run();
    assert!(cluster.replica(1, orders()).log().phase() != LogPhase::Ready);

    let epoch = cluster.image.partition(orders()).unwrap().leader_epoch;
    let broker = crate::ids::BrokerId(1);
    let incarnation = cluster.image.broker(broker).unwrap().incarnation.unwrap();
    let log_id = log_of(ORDERS, 1);
    cluster.commit(MetadataRecord::LeadersAssigned(std::vec![LeaderAssigned {
        partition: orders(),
        epoch,
        broker,
        log_id,
        incarnation,
        without_promises: true,
        log_start: None,
    }]));
    cluster.commit(MetadataRecord::LogInitialized {
        partition: orders(),
        log_id,
        creator: incarnation,
        proposer: incarnation,
    });
    cluster.advance_ms(3_000);
    let resigned = (1, log_id, ReplicaReport::Resigned { epoch });
    assert!(cluster.controller_reports.contains(&resigned));
}

#[test]
fn leader_steps_down_on_newer_epoch() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.pause_metadata(1, true);
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.advance_ms(1_000);
    assert!(!is_leader(&cluster, 1));
    assert_eq!(
        cluster.fetch(1, 0).unwrap_err().rejection,
        Rejection::NotLeader
    );
    cluster.step(1, Event::Tick);
}

#[test]
fn second_batch_does_not_overtake_a_first_one_sent_to_the_previous_leader() {
    // The producer resends sequence 0, or sequence 1 if its state was evicted.
    for first in [0, 1] {
        let mut cluster = Cluster::new();
        cluster.kill(1);
        cluster.elect(orders());
        cluster.advance_ms(1_000);
        let leader = if is_leader(&cluster, 2) { 2 } else { 3 };
        assert!(is_leader(&cluster, leader));
        assert_eq!(
            cluster.publish(leader, 1).unwrap_err(),
            Rejection::NotLeader
        );
        let overtaking = cluster.send_publish(leader, orders(), 2);
        cluster.advance_ms(10);
        assert!(cluster.published(leader, overtaking).unwrap().is_err());
        for (offset, sequence) in (0..).zip(first..3) {
            assert_eq!(
                cluster.publish(leader, sequence).unwrap().first_offset,
                Offset(offset)
            );
        }
    }
}
