//! Lagging followers, learners, log resets and lost replicas.

use super::cluster::{Cluster, log_of, orders, publish_as};
use super::harness::ORDERS;
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{LogId, Offset};
use crate::log::LogPhase;
use crate::metadata::{MetadataRecord, TopicSettings};
use crate::partition::Role;
use crate::partition::protocol::{PeerBody, ReplicaReport};
use crate::request::{Request, Response};
use crate::tests::rng::Rng;

fn leader(cluster: &Cluster) -> u32 {
    let is_leader =
        |broker: &u32| matches!(cluster.replica(*broker, orders()).role(), Role::Leader(_));
    (1..=3).find(is_leader).unwrap()
}

#[test]
fn learner_catches_up_from_disk_and_becomes_voter() {
    let mut cluster = Cluster::empty(4, |settings| settings.tail_cache_bytes = 0);
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    for sequence in 0..50 {
        cluster.publish(1, sequence).unwrap();
    }
    let fourth = log_of(ORDERS, 4);
    cluster.add_replica(orders(), 4, fourth);
    cluster.advance_ms(1_000);
    assert_eq!(cluster.log(4), cluster.log(1));
    assert!(cluster.core(1).counters().catch_up_reads > 0);
    let is_match = |report: &ReplicaReport| matches!(report, ReplicaReport::CaughtUp { learner, .. } if *learner == fourth);
    assert!(
        cluster
            .controller_reports
            .iter()
            .any(|(_, _, report)| is_match(report))
    );
    // The learner replaces broker 3 as a voter.
    let voters = std::vec![log_of(ORDERS, 1), log_of(ORDERS, 2), fourth];
    cluster.elect_with(orders(), voters);
    cluster.advance_ms(2_000);
    assert!(!cluster.image.partition(orders()).unwrap().is_pending());
    cluster.commit(MetadataRecord::ReplicaRemoved {
        partition: orders(),
        log_id: log_of(ORDERS, 3),
    });
    cluster.advance_ms(100);
    assert!(
        cluster.disk(3, orders()).files.is_none(),
        "the directory should be removed"
    );
    let leader = [1, 2, 4]
        .into_iter()
        .find(|broker| cluster.replica(*broker, orders()).check_leader().is_ok());
    cluster.publish(leader.unwrap(), 50).unwrap();
}

#[test]
fn learner_copies_old_batches_into_one_segment() {
    let mut cluster = Cluster::empty(4, |_| {});
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    for sequence in 0..50 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.tick(cluster.replica(1, orders()).log().settings().segment_ms);
    cluster.advance_ms(2_000);
    cluster.add_replica(orders(), 4, log_of(ORDERS, 4));
    cluster.advance_ms(2_000);
    assert_eq!(cluster.log(4), cluster.log(1));
    let files = cluster.disk(4, orders()).files.as_ref().unwrap();
    let segments = files
        .keys()
        .filter(|file| matches!(file, LogFile::Segment(_)));
    assert_eq!(segments.count(), 1);
}

#[test]
fn copy_keeps_the_append_times_of_segments() {
    for seed in 0..10 {
        let is_cached = seed < 2;
        let mut cluster = Cluster::empty(2, |_| {});
        cluster.topic_settings.retention_ms = None;
        cluster.create_topic(ORDERS, "orders", &[1]);
        cluster.run();
        let mut times_ms = std::vec![];
        for sequence in 0..6 {
            cluster.publish(1, sequence).unwrap();
            times_ms.push(cluster.now().wall.0);
            cluster.tick(cluster.replica(1, orders()).log().settings().segment_ms);
            cluster.advance_ms(2_000);
        }
        cluster.publish(1, 6).unwrap();
        // After a deletion, the copy begins with a reset.
        let start = seed % 2 * 2;
        cluster
            .call(1, Request::DeleteRecords(orders(), Some(Offset(start))))
            .unwrap();
        // After a restart, the times must be read from the seals, which may arrive after the batches.
        if !is_cached {
            cluster.restart(1);
            cluster.run();
        }
        cluster.add_replica(orders(), 2, log_of(ORDERS, 2));
        let mut random = Rng::new(seed);
        for _ in 0..2_000 {
            cluster.tick(1);
            cluster.complete_any(&mut random);
            cluster.deliver_one();
        }
        assert_eq!(cluster.core(1).counters().catch_up_reads == 0, is_cached);
        let copy = cluster.replica(2, orders()).log();
        for offset in start..6 {
            let time_ms = copy.closed_from(Offset(offset)).since_ms;
            assert_eq!(
                time_ms,
                Some(times_ms[offset as usize]),
                "seed {seed}, offset {offset}"
            );
        }
    }
}

fn short_retention() -> TopicSettings {
    TopicSettings {
        segment_bytes: 4 << 10,
        retention_bytes: Some(8 << 10),
        ..TopicSettings::default()
    }
}

/// A cluster with short retention, where broker 3 was down until the log start passed its log end.
fn cluster_with_follower_below_log_start() -> Cluster {
    leave_follower_below_log_start(Cluster::empty(3, |_| {}))
}

fn leave_follower_below_log_start(mut cluster: Cluster) -> Cluster {
    cluster.topic_settings = short_retention();
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(1_000);
    cluster.kill(3);
    for sequence in 1..400 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(5_000);
    assert!(cluster.replica(1, orders()).log().start() > Offset(1));
    cluster
}

#[test]
fn followers_adopt_leader_log_start() {
    let mut cluster = cluster_with_follower_below_log_start();
    cluster.advance_ms(5_000);
    let start = cluster.replica(1, orders()).log().start();
    assert_eq!(cluster.replica(2, orders()).log().start(), start);
}

#[test]
fn follower_below_log_start_is_reset() {
    let mut cluster = cluster_with_follower_below_log_start();
    cluster.start(3);
    cluster.advance_ms(5_000);
    let first = cluster.replica(1, orders());
    let third = cluster.replica(3, orders());
    assert_eq!(third.log().end(), first.log().end());
    assert!(third.log().start() > Offset(1));
    // The reset replica has the same producer state as the others.
    let leader = elect_without_first_broker(&mut cluster);
    assert!(cluster.publish(leader, 399).unwrap().is_duplicate);
    assert!(!cluster.publish(leader, 400).unwrap().is_duplicate);
}

#[test]
fn failed_catch_up_read_is_retried() {
    let mut cluster =
        leave_follower_below_log_start(Cluster::empty(3, |settings| settings.tail_cache_bytes = 0));
    let is_read = |request: &DiskRequest| matches!(request, DiskRequest::Read { .. });
    cluster.disk(1, orders()).fail_next = Some((is_read, DiskError::Failed("EIO".into())));
    cluster.start(3);
    cluster.advance_ms(5_000);
    assert!(cluster.disk(1, orders()).fail_next.is_none());
    let end = cluster.replica(1, orders()).log().end();
    assert_eq!(cluster.replica(3, orders()).log().end(), end);
}

/// An earlier preallocation fails with a full disk while the follower's log is being reset.
#[test]
fn reset_keeps_producer_state_when_preallocation_fails() {
    let mut cluster = Cluster::empty(3, |_| {});
    cluster.topic_settings = TopicSettings {
        segment_bytes: 128 << 10,
        retention_bytes: Some(256 << 10),
        ..TopicSettings::default()
    };
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    let is_extension = |request: &DiskRequest| matches!(request, DiskRequest::Extend { .. });
    cluster.call(1, publish_as(8, orders(), 0)).unwrap();
    let mut sequence = 0;
    let mut is_in_flight = false;
    while !is_in_flight {
        let sent = cluster.send_publish(1, orders(), sequence);
        while !is_in_flight && cluster.published(1, sent).is_none() {
            let _ = cluster.complete_one() || cluster.deliver_one();
            let waiting = &cluster.disk(3, orders()).pending;
            is_in_flight = waiting.iter().any(|(_, request)| is_extension(request));
        }
        sequence += 1;
    }
    cluster.stall(3, true);
    cluster.isolate(3, true);
    for sequence in sequence..sequence + 8_000 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(5_000);
    cluster.isolate(3, false);
    cluster.advance_ms(2_000);
    assert_eq!(
        cluster.replica(3, orders()).log().phase(),
        LogPhase::Truncating
    );
    cluster.disk(3, orders()).fail_next = Some((is_extension, DiskError::Full));
    cluster.stall(3, false);
    cluster.advance_ms(5_000);
    assert!(cluster.disk(3, orders()).fail_next.is_none());
    let leader = elect_without_first_broker(&mut cluster);
    match cluster.call(leader, publish_as(8, orders(), 0)).unwrap() {
        Response::Published(retry) => assert!(retry.is_duplicate),
        other => panic!("{other:?}"),
    }
}

/// Kills broker 1, restarts broker 2, runs an election and returns the new leader.
fn elect_without_first_broker(cluster: &mut Cluster) -> u32 {
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(2);
    cluster.elect(orders());
    cluster.advance_ms(2_000);
    leader_of(cluster, &[2, 3])
}

fn leader_of(cluster: &Cluster, brokers: &[u32]) -> u32 {
    let mut brokers = brokers.iter().copied();
    let is_leader = |broker: &u32| cluster.replica(*broker, orders()).check_leader().is_ok();
    brokers.find(is_leader).unwrap()
}

#[test]
fn late_reset_is_ignored() {
    let mut cluster = cluster_with_follower_below_log_start();
    cluster.start(3);
    let mut late = None;
    for _ in 0..200_000 {
        let is_match = |body: &PeerBody| matches!(body, PeerBody::Reset(_));
        let found = cluster
            .messages
            .iter()
            .find(|(_, _, message)| is_match(&message.body));
        late = late.or_else(|| found.cloned());
        if !cluster.complete_one() && !cluster.deliver_one() {
            if late.is_some() {
                break;
            }
            cluster.tick(100);
        }
    }
    cluster.advance_ms(3_000);
    let end = cluster.replica(3, orders()).log().end();
    assert_eq!(end, cluster.replica(1, orders()).log().end());
    cluster.messages.push_back(late.unwrap());
    cluster.run();
    assert_eq!(cluster.replica(3, orders()).log().end(), end);
}

#[test]
fn damaged_replica_reports_the_loss_when_it_becomes_the_last_voter() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(1_000);
    cluster.kill(3);
    let files = cluster.disk(3, orders()).files.as_mut().unwrap();
    files.remove(&crate::disk::LogFile::State);
    cluster.start(3);
    // Its recovery fails before it learns that the others are lost.
    cluster.pause_metadata(3, true);
    for broker in [1, 2] {
        cluster.commit(MetadataRecord::LogMarkedLost {
            partition: orders(),
            log_id: log_of(ORDERS, broker),
            keeps_last_voter: false,
        });
    }
    cluster.run();
    assert_eq!(cluster.core(3).counters().replicas_lost, 1);
    assert_eq!(cluster.core(3).counters().last_replicas_damaged, 0);
    cluster.pause_metadata(3, false);
    cluster.run();
    assert_eq!(cluster.core(3).counters().last_replicas_damaged, 1);
}

#[test]
fn wiped_log_is_marked_lost_and_replaced() {
    let mut cluster = Cluster::new();
    for sequence in 0..10 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(1_000);
    cluster.kill(3);
    cluster.disk(3, orders()).files = None;
    cluster.start(3);
    cluster.advance_ms(1_000);
    let third = log_of(ORDERS, 3);
    let partition = cluster.image.partition(orders()).unwrap();
    assert!(partition.replica_of(third).unwrap().marked_lost);
    assert_eq!(cluster.core(3).counters().replicas_lost, 1);
    let new = LogId([99; 16]);
    cluster.add_replica(orders(), 3, new);
    cluster.advance_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log().log_id(), new);
    cluster.assert_logs_match();
    // The replacement survives a restart.
    cluster.restart(3);
    cluster.advance_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log().phase(), LogPhase::Ready);
    cluster.assert_logs_match();
}

#[test]
fn replacement_log_does_not_reuse_stale_directory() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(1_000);
    cluster.kill(3);
    let third = log_of(ORDERS, 3);
    cluster.commit(MetadataRecord::LogMarkedLost {
        partition: orders(),
        log_id: third,
        keeps_last_voter: false,
    });
    cluster.add_replica(orders(), 3, LogId([99; 16]));
    cluster.start(3);
    cluster.advance_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log().log_id(), LogId([99; 16]));
    cluster.assert_logs_match();
}

#[test]
fn leader_reports_follower_that_lost_acknowledged_records() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(1_000);
    let earlier = cluster.disk(3, orders()).files.clone();
    for sequence in 1..10 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(1_000);
    // The disk silently rolls back to an earlier state.
    cluster.kill(3);
    cluster.disk(3, orders()).files = earlier;
    cluster.start(3);
    cluster.advance_ms(1_000);
    let third = log_of(ORDERS, 3);
    let lost = ReplicaReport::LogLost { log_id: third };
    let reports = cluster.controller_reports.iter();
    let reporter: std::vec::Vec<u32> = reports
        .filter(|(_, _, report)| *report == lost)
        .map(|(reporter, ..)| *reporter)
        .collect();
    assert_eq!(reporter, [1]);
    assert!(
        cluster.disk(3, orders()).files.is_none(),
        "the log should be discarded"
    );
}

#[test]
fn only_replica_is_never_discarded() {
    let mut cluster = Cluster::empty(1, |_| {});
    cluster.create_topic(ORDERS, "orders", &[1]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster.kill(1);
    let files = cluster.disk(1, orders()).files.as_mut().unwrap();
    files.remove(&crate::disk::LogFile::State);
    cluster.start(1);
    cluster.advance_ms(1_000);
    assert!(cluster.disk(1, orders()).files.is_some());
    assert_eq!(
        cluster.replica(1, orders()).log().phase(),
        LogPhase::Corrupt
    );
}

#[test]
fn sole_replica_keeps_leadership_when_learner_is_added() {
    let mut cluster = Cluster::empty(2, |_| {});
    cluster.create_topic(ORDERS, "orders", &[1]);
    cluster.run();
    for sequence in 0..5 {
        cluster.publish(1, sequence).unwrap();
    }
    assert!(cluster.replica(1, orders()).is_unreplicated());
    cluster.add_replica(orders(), 2, log_of(ORDERS, 2));
    cluster.advance_ms(1_000);
    assert_eq!(leader(&cluster), 1);
    cluster.publish(1, 5).unwrap();
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
}

#[test]
fn sole_replica_leads_learners_added_during_recovery() {
    let mut cluster = Cluster::empty(3, |_| {});
    cluster.create_topic(ORDERS, "orders", &[1]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster.stall(1, true);
    cluster.restart(1);
    for broker in [2, 3] {
        cluster.add_replica(orders(), broker, log_of(ORDERS, broker));
    }
    cluster.run();
    cluster.stall(1, false);
    cluster.advance_ms(1_000);
    assert_eq!(leader(&cluster), 1);
    cluster.publish(1, 1).unwrap();
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
}

#[test]
fn follower_catches_up_while_the_leaders_memory_budget_is_full() {
    let mut cluster = Cluster::new();
    cluster.kill(3);
    cluster.publish(1, 0).unwrap();
    cluster.core_mut(1).charge(1 << 40);
    cluster.start(3);
    cluster.advance_ms(3_000);
    assert_eq!(cluster.log(3), cluster.log(1));
}
