//! Leader leases, follower fetching, leadership handover and coordinator failover.

use std::string::String;
use std::vec::Vec;

use super::cluster::{Cluster, GROUPS, log_of, orders};
use super::harness::{OFFSETS, ORDERS, partition};
use crate::disk::DiskLevel;
use crate::effect::Event;
use crate::ids::{BrokerId, LeaderEpoch, Offset};
use crate::metadata::OFFSETS_TOPIC;
use crate::partition::Role;
use crate::partition::protocol::{ControlRequest, ReplicaReport};
use crate::rejection::Rejection;
use crate::request::{
    Commit, FetchRejection, Fetched, GroupAction, GroupRequest, GroupResponse, OffsetFetch,
    OffsetToCommit, Request, Response,
};

#[test]
fn isolated_leader_serves_only_until_lease_expires() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.isolate(1, true);
    cluster.advance_ms(2_000);
    assert_eq!(cluster.fetch(1, 0).unwrap().batches.len(), 1);
    cluster.advance_ms(1_500);
    assert_eq!(
        cluster.fetch(1, 0).unwrap_err().rejection,
        Rejection::NotLeader
    );
    assert_eq!(cluster.publish(1, 1).unwrap_err(), Rejection::NotLeader);
    assert_eq!(cluster.latest_offset(1).unwrap_err(), Rejection::NotLeader);
    // One follower is enough.
    cluster.isolate(1, false);
    cluster.kill(2);
    cluster.advance_ms(1_000);
    cluster.publish(1, 1).unwrap();
}

#[test]
fn former_leader_does_not_report_a_stored_batch_as_out_of_order() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.isolate(1, true);
    cluster.pause_metadata(1, true);
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.advance_ms(100);
    cluster.assign_leader(orders(), log_of(ORDERS, 2));
    cluster.advance_ms(100);
    cluster.publish(2, 1).unwrap();
    cluster.publish(2, 2).unwrap();

    // The producer has missed the last response, and retries on a leader that still has its lease.
    let retry = cluster.send_publish(1, orders(), 2);
    cluster.advance_ms(100);
    assert_eq!(cluster.published(1, retry), None);
    cluster.advance_ms(4_000);
    assert_eq!(cluster.published(1, retry), Some(Err(Rejection::NotLeader)));
    assert!(cluster.publish(2, 2).unwrap().is_duplicate);
}

#[test]
fn sequence_gap_is_not_reported_while_a_predecessor_can_return() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.isolate(1, true);
    for sequence in [1, 2] {
        cluster.send_publish(1, orders(), sequence);
    }
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.advance_ms(100);
    // The follower responds, but cannot store the epoch entry.
    cluster.stall(3, true);
    cluster.assign_leader(orders(), log_of(ORDERS, 2));
    cluster.advance_ms(100);

    let gap = cluster.send_publish(2, orders(), 2);
    cluster.advance_ms(600);
    let response = cluster.published(2, gap);
    assert!(!matches!(
        response,
        Some(Err(Rejection::OutOfOrderSequence(_)))
    ));
}

#[test]
fn sequence_gap_is_reported_once_a_follower_responds() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.kill(3);
    cluster.advance_ms(100);
    let gap = cluster.send_publish(1, orders(), 2);
    assert_eq!(cluster.published(1, gap), None);
    // Less than the interval between heartbeats.
    cluster.tick(1);
    cluster.run();
    assert!(matches!(
        cluster.published(1, gap),
        Some(Err(Rejection::OutOfOrderSequence(Some(_))))
    ));
    cluster.publish(1, 1).unwrap();
}

#[test]
fn consumer_is_redirected_to_caught_up_replica_in_its_zone() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(100);
    let redirect = cluster.fetch_from_zone(1, 3, 0).unwrap();
    assert_eq!(redirect.preferred_replica, Some(BrokerId(3)));
    assert!(redirect.batches.is_empty());
    let served = cluster.fetch_from_zone(3, 3, 0).unwrap();
    assert_eq!(
        (served.batches.len(), served.high_watermark),
        (1, Offset(1))
    );
    // The leader serves its own zone, and zones without a replica.
    for zone in [1, 9] {
        let served = cluster.fetch_from_zone(1, zone, 0).unwrap();
        assert_eq!((served.batches.len(), served.preferred_replica), (1, None));
    }
    // Consumers are not redirected to a follower that lacks the requested offset.
    cluster.stall(3, true);
    cluster.publish(1, 1).unwrap();
    let served = cluster.fetch_from_zone(1, 3, 2).unwrap();
    assert_eq!(served.preferred_replica, None);
}

#[test]
fn fetch_parked_on_follower_wakes_on_commit() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(100);
    let waiting = cluster.long_poll_in_zone(3, 1);
    cluster.advance_ms(100);
    assert!(cluster.take_response(3, waiting).is_none());
    cluster.publish(1, 1).unwrap();
    cluster.advance_ms(100);
    let Some(Ok(Response::Fetched(parts))) = cluster.take_response(3, waiting) else {
        panic!("the fetch is still parked");
    };
    assert_eq!(parts[0].result.as_ref().unwrap().batches.len(), 1);
}

#[test]
fn latency_includes_commit_wait_but_not_fetch_wait() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(100);
    let waiting = cluster.long_poll_in_zone(3, 1);
    cluster.stall(2, true);
    cluster.stall(3, true);
    let published = cluster.send_publish(1, orders(), 1);
    cluster.advance_ms(400);
    let resumed_at = cluster.now().monotonic;
    cluster.stall(2, false);
    cluster.stall(3, false);
    cluster.advance_ms(100);
    let Some(Ok(crate::request::Response::Published(published))) =
        cluster.take_response(1, published)
    else {
        panic!("the publish was not acknowledged");
    };
    let stages = published.stages;
    assert!(stages.sum_us() >= 400_000, "{stages:?}");
    assert!(stages.disk_us < 100_000, "{stages:?}");
    assert!(cluster.take_response(3, waiting).is_some());
    let starts = &cluster.core(3).counters().fetch_starts;
    assert!(
        matches!(starts[..], [start] if start >= resumed_at),
        "{starts:?}"
    );
}

#[test]
fn leader_tracks_lag_of_slowest_follower() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(100);
    assert_eq!(cluster.replica(1, orders()).follower_lag(), 0);
    cluster.stall(3, true);
    cluster.publish(1, 1).unwrap();
    cluster.publish(1, 2).unwrap();
    assert_eq!(cluster.replica(1, orders()).follower_lag(), 2);
    assert_eq!(cluster.replica(2, orders()).follower_lag(), 0);
    cluster.stall(3, false);
    cluster.advance_ms(100);
    assert_eq!(cluster.replica(1, orders()).follower_lag(), 0);
}

#[test]
fn follower_fetch_requires_same_zone_and_leader_contact() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(100);
    let rejected = |response: Result<Fetched, FetchRejection>| response.unwrap_err().rejection;
    assert_eq!(rejected(cluster.fetch(3, 0)), Rejection::NotLeader);
    assert_eq!(
        rejected(cluster.fetch_from_zone(3, 1, 0)),
        Rejection::NotLeader,
        "consumers in other zones should use the leader"
    );
    let beyond = cluster.fetch_from_zone(3, 3, 5);
    assert_eq!(
        rejected(beyond),
        Rejection::out_of_range(Offset(5), Offset(0), Offset(1))
    );
    cluster.isolate(3, true);
    cluster.advance_ms(1_500);
    assert_eq!(cluster.fetch_from_zone(3, 3, 0).unwrap().batches.len(), 1);
    cluster.advance_ms(2_000);
    assert_eq!(
        rejected(cluster.fetch_from_zone(3, 3, 0)),
        Rejection::NotLeader
    );
}

#[test]
fn follower_serves_no_record_that_the_leader_has_deleted() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.publish(1, 1).unwrap();
    cluster.advance_ms(100);
    cluster.stall(3, true);
    cluster.send(1, Request::DeleteRecords(orders(), Some(Offset(1))));
    cluster.advance_ms(600);
    let deleted = cluster.fetch_from_zone(3, 3, 0).unwrap_err();
    assert_eq!(deleted.rejection, Rejection::NotLeader);
}

#[test]
fn expired_control_lease_blocks_publishes_but_not_fetches() {
    let mut cluster = Cluster::with(3, &[(ORDERS, "orders")], |settings| {
        settings.config.control_lease_ms = 1_000;
    });
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(1_500);
    assert_eq!(cluster.publish(1, 1).unwrap_err(), Rejection::NotLeader);
    assert_eq!(cluster.fetch(1, 0).unwrap().batches.len(), 1);
    cluster.step(1, Event::ControllerResponded);
    cluster.publish(1, 1).unwrap();
}

#[test]
fn leader_reports_commit_timeout() {
    let mut cluster = Cluster::new();
    cluster.stall(2, true);
    cluster.stall(3, true);
    cluster.send_publish(1, orders(), 0);
    let stuck = ReplicaReport::Stuck {
        epoch: LeaderEpoch(0),
    };
    let count = |cluster: &Cluster| {
        let reports = cluster.controller_reports.iter();
        reports.filter(|(_, _, report)| *report == stuck).count()
    };
    cluster.advance_ms(9_000);
    assert_eq!(count(&cluster), 0);
    cluster.advance_ms(3_000);
    assert!(count(&cluster) >= 2);
    cluster.stall(2, false);
    cluster.advance_ms(100);
    let count_before = count(&cluster);
    cluster.advance_ms(3_000);
    assert_eq!(count(&cluster), count_before);
}

#[test]
fn leader_reports_full_disk() {
    let mut cluster = Cluster::new();
    let stuck = ReplicaReport::Stuck {
        epoch: LeaderEpoch(0),
    };
    let reporters = |cluster: &Cluster| -> Vec<u32> {
        let reports = cluster.controller_reports.iter();
        let stuck = reports.filter(|(_, _, report)| *report == stuck);
        stuck.map(|(broker, _, _)| *broker).collect()
    };
    cluster.step(2, Event::disk_level(DiskLevel::Full));
    cluster.advance_ms(2_000);
    assert!(reporters(&cluster).is_empty());
    cluster.step(1, Event::disk_level(DiskLevel::Full));
    cluster.advance_ms(2_000);
    let count = reporters(&cluster).len();
    assert!(count >= 2 && reporters(&cluster).iter().all(|broker| *broker == 1));
    cluster.step(1, Event::disk_level(DiskLevel::Normal));
    cluster.advance_ms(2_000);
    assert_eq!(reporters(&cluster).len(), count);
}

#[test]
fn handover_rejects_publishes_while_successor_catches_up() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    let handover = |to| {
        let epoch = LeaderEpoch(0);
        Event::Control(orders(), ControlRequest::Handover { epoch, to })
    };
    let to = log_of(ORDERS, 2);
    let ready = ReplicaReport::HandoverReady {
        epoch: LeaderEpoch(0),
        to,
    };
    cluster.stall(2, true);
    let last = cluster.send_publish(1, orders(), 1);
    cluster.run();
    cluster.step(1, handover(to));
    cluster.run();
    assert!(cluster.published(1, last).unwrap().is_ok());
    assert_eq!(cluster.publish(1, 2).unwrap_err(), Rejection::NotLeader);
    let is_reported = |cluster: &Cluster| {
        let mut reports = cluster.controller_reports.iter();
        reports.any(|(_, _, report)| *report == ready)
    };
    assert!(!is_reported(&cluster));
    cluster.stall(2, false);
    cluster.run();
    assert!(is_reported(&cluster));
    // The handover times out.
    cluster.advance_ms(2_500);
    assert_eq!(cluster.publish(1, 2).unwrap().first_offset, Offset(2));
}

/// Asks broker 1 to pause for an election that keeps it as the leader.
fn pause(cluster: &mut Cluster) {
    let request = ControlRequest::Handover {
        epoch: LeaderEpoch(0),
        to: log_of(ORDERS, 1),
    };
    cluster.step(1, Event::Control(orders(), request));
    cluster.run();
}

#[test]
fn pause_is_confirmed_once_the_accepted_publishes_are_complete() {
    let is_confirmed = |cluster: &Cluster| {
        let mut reports = cluster.controller_reports.iter();
        reports.any(|(_, _, report)| matches!(report, ReplicaReport::HandoverReady { .. }))
    };
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.stall(2, true);
    cluster.stall(3, true);
    let accepted = cluster.send_publish(1, orders(), 1);
    pause(&mut cluster);
    assert_eq!(cluster.publish(1, 2).unwrap_err(), Rejection::NotLeader);
    cluster.advance_ms(700);
    assert!(!is_confirmed(&cluster));
    cluster.stall(2, false);
    cluster.run();
    assert!(is_confirmed(&cluster));
    assert_eq!(
        cluster
            .published(1, accepted)
            .unwrap()
            .unwrap()
            .first_offset,
        Offset(1)
    );
}

#[test]
fn batches_behind_a_redirected_one_are_redirected_until_it_may_be_abandoned() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    pause(&mut cluster);
    assert_eq!(cluster.publish(1, 1).unwrap_err(), Rejection::NotLeader);
    // The leader resumes.
    cluster.advance_ms(2_500);
    for sequence in [2, 3] {
        assert_eq!(
            cluster.publish(1, sequence).unwrap_err(),
            Rejection::NotLeader
        );
    }
    cluster.advance_ms(3_000);
    let gap = cluster.send_publish(1, orders(), 2);
    cluster.advance_ms(100);
    assert!(matches!(
        cluster.published(1, gap),
        Some(Err(Rejection::OutOfOrderSequence(_)))
    ));
    for sequence in [1, 2, 3] {
        let published = cluster.publish(1, sequence).unwrap();
        assert_eq!(published.first_offset, Offset(sequence as u64));
    }
}

fn commit() -> GroupAction {
    GroupAction::Commit(Commit {
        fence: None,
        offsets: std::vec![OffsetToCommit {
            partition: orders(),
            offset: Offset(7).into(),
            leader_epoch: None,
            metadata: String::new(),
        }],
        is_reset: false,
    })
}

fn fetch_offsets() -> GroupAction {
    GroupAction::FetchOffsets(OffsetFetch {
        fence: None,
        partitions: None,
        requires_stable: false,
    })
}

fn group_request(action: GroupAction) -> Request {
    Request::Group(GroupRequest {
        tenant: None,
        coordinator: partition(OFFSETS, 0),
        group: String::from("readers"),
        action,
    })
}

fn group(
    cluster: &mut Cluster,
    broker: u32,
    action: GroupAction,
) -> Result<GroupResponse, Rejection> {
    match cluster.call(broker, group_request(action))? {
        Response::Group(response) => Ok(response),
        other => panic!("{other:?}"),
    }
}

#[test]
fn group_coordinator_moves_with_partition_leadership() {
    let mut cluster = Cluster::with(3, &[GROUPS, (ORDERS, "orders")], |_| {});
    cluster.advance_ms(100);
    group(&mut cluster, 1, commit()).unwrap();
    let rejected = group(&mut cluster, 2, fetch_offsets()).unwrap_err();
    assert_eq!(rejected, Rejection::NotCoordinator);
    cluster.kill(1);
    cluster.elect(partition(OFFSETS, 0));
    cluster.advance_ms(2_000);
    let is_leader = |broker: &u32| {
        let replica = cluster.replica(*broker, partition(OFFSETS, 0));
        matches!(replica.role(), Role::Leader(_))
    };
    let next = (2..=3).find(is_leader).unwrap();
    match group(&mut cluster, next, fetch_offsets()).unwrap() {
        GroupResponse::FetchOffsets(offsets) => assert_eq!(offsets[0].offset, Offset(7).into()),
        other => panic!("{other:?}"),
    }
    // After another election, exactly one broker is the coordinator.
    cluster.start(1);
    cluster.advance_ms(1_000);
    cluster.elect(partition(OFFSETS, 0));
    cluster.advance_ms(2_000);
    let coordinators =
        (1..=3).filter(|broker| group(&mut cluster, *broker, fetch_offsets()).is_ok());
    assert_eq!(coordinators.count(), 1);
}

#[test]
fn coordinator_of_an_uninitialized_log_keeps_waiting_when_a_replica_is_added() {
    let mut cluster = Cluster::new();
    cluster.drops_initializations = true;
    cluster.create_topic(OFFSETS, OFFSETS_TOPIC, &[1]);
    cluster.run();
    cluster.send(1, group_request(commit()));
    cluster.run();
    cluster.restart(1);
    cluster.advance_ms(2_000);
    assert_eq!(
        group(&mut cluster, 1, fetch_offsets()).unwrap_err(),
        Rejection::CoordinatorLoading
    );

    cluster.add_replica(partition(OFFSETS, 0), 2, log_of(OFFSETS, 2));
    cluster.advance_ms(2_000);
    assert!(
        group(&mut cluster, 1, fetch_offsets())
            .unwrap_err()
            .is_retriable()
    );

    cluster.drops_initializations = false;
    cluster.advance_ms(5_000);
    match group(&mut cluster, 1, fetch_offsets()).unwrap() {
        GroupResponse::FetchOffsets(offsets) => assert_eq!(offsets[0].offset, Offset(7).into()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn unknown_producer_starts_with_the_batch_that_it_resends() {
    let mut cluster = Cluster::new();
    for sequence in [7, 6, 5] {
        assert_eq!(cluster.publish(1, sequence), Err(Rejection::NotLeader));
    }
    for (offset, sequence) in (0..).zip(5..=7) {
        assert_eq!(
            cluster.publish(1, sequence).unwrap().first_offset,
            Offset(offset)
        );
    }
}
