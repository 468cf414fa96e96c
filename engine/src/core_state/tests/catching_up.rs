//! Followers that are behind, learners, logs that begin anew, and logs that have forgotten.

use super::cluster::{Cluster, log_of, orders, publish_as};
use super::harness::ORDERS;
use crate::disk::{DiskError, DiskRequest};
use crate::identity::{BrokerId, CoreIndex, LogId, Offset};
use crate::log::LogPhase;
use crate::metadata::{MetadataRecord, ReplicaAssignment, TopicSettings};
use crate::replica::Role;
use crate::replication::{PeerBody, ReplicaReport};
use crate::request::Response;

fn add_replica(cluster: &mut Cluster, broker: u32, log_id: LogId) {
    cluster.commit(MetadataRecord::ReplicaAdded {
        replaces: None,
        partition: orders(),
        replica: ReplicaAssignment {
            broker: BrokerId(broker),
            log_id,
            core: CoreIndex(0),
        },
    });
}

fn leader(cluster: &Cluster) -> u32 {
    let leads =
        |broker: &u32| matches!(cluster.replica(*broker, orders()).role(), Role::Leading(_));
    (1..=3).find(leads).unwrap()
}

#[test]
fn a_learner_catches_up_from_the_disk_and_becomes_a_voter() {
    let mut cluster = Cluster::empty(4, |settings| settings.tail_cache_bytes = 0);
    cluster.create(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    for sequence in 0..50 {
        cluster.publish(1, sequence).unwrap();
    }
    let fourth = log_of(ORDERS, 4);
    add_replica(&mut cluster, 4, fourth);
    cluster.pass_ms(1_000);
    assert_eq!(cluster.log(4), cluster.log(1));
    assert!(cluster.core(1).counters().catch_up_reads > 0);
    let is_it = |report: &ReplicaReport| matches!(report, ReplicaReport::CaughtUp { learner, .. } if *learner == fourth);
    assert!(cluster.told.iter().any(|(_, _, report)| is_it(report)));
    // It takes the place of the third.
    let voters = std::vec![log_of(ORDERS, 1), log_of(ORDERS, 2), fourth];
    cluster.elect_with(orders(), voters);
    cluster.pass_ms(2_000);
    assert!(!cluster.image.partition(orders()).unwrap().is_pending());
    cluster.commit(MetadataRecord::ReplicaRemoved {
        partition: orders(),
        log_id: log_of(ORDERS, 3),
    });
    cluster.pass_ms(100);
    assert!(cluster.disk(3, orders()).files.is_none(), "its folder goes");
    let leader = [1, 2, 4]
        .into_iter()
        .find(|broker| cluster.replica(*broker, orders()).check_leads().is_ok());
    cluster.publish(leader.unwrap(), 50).unwrap();
}

fn short() -> TopicSettings {
    TopicSettings {
        segment_bytes: 4 << 10,
        retention_bytes: Some(8 << 10),
        ..TopicSettings::default()
    }
}

/// The leader keeps little, and a follower was away for long.
fn with_short_log() -> Cluster {
    short_log_of(Cluster::empty(3, |_| {}))
}

fn short_log_of(mut cluster: Cluster) -> Cluster {
    cluster.topic = short();
    cluster.create(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster.pass_ms(1_000);
    cluster.kill(3);
    for sequence in 1..400 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.pass_ms(5_000);
    assert!(cluster.replica(1, orders()).log.start() > Offset(1));
    cluster
}

#[test]
fn followers_delete_what_their_leader_has_deleted() {
    let mut cluster = with_short_log();
    cluster.pass_ms(5_000);
    let start = cluster.replica(1, orders()).log.start();
    assert_eq!(cluster.replica(2, orders()).log.start(), start);
}

#[test]
fn a_follower_that_ends_below_the_log_start_begins_anew_there() {
    let mut cluster = with_short_log();
    cluster.start(3);
    cluster.pass_ms(5_000);
    let (first, third) = (cluster.replica(1, orders()), cluster.replica(3, orders()));
    assert_eq!(third.log.end(), first.log.end());
    assert!(third.log.start() > Offset(1));
    // What it knows of producers is what the others know.
    let leader = lead_without_first(&mut cluster);
    assert!(cluster.publish(leader, 399).unwrap().repeat);
    assert!(!cluster.publish(leader, 400).unwrap().repeat);
}

#[test]
fn a_read_that_fails_once_does_not_leave_a_follower_behind_for_ever() {
    let mut cluster = short_log_of(Cluster::empty(3, |settings| settings.tail_cache_bytes = 0));
    let is_read = |request: &DiskRequest| matches!(request, DiskRequest::Read { .. });
    cluster.disk(1, orders()).fail_next = Some((is_read, DiskError::Failed("EIO".into())));
    cluster.start(3);
    cluster.pass_ms(5_000);
    assert!(cluster.disk(1, orders()).fail_next.is_none());
    let end = cluster.replica(1, orders()).log.end();
    assert_eq!(cluster.replica(3, orders()).log.end(), end);
}

/// What is reserved ahead of the batches is not there when a follower begins anew.
#[test]
fn a_new_beginning_without_room_ahead_keeps_what_is_known_of_producers() {
    let mut cluster = Cluster::empty(3, |_| {});
    cluster.topic = TopicSettings {
        segment_bytes: 128 << 10,
        retention_bytes: Some(256 << 10),
        ..TopicSettings::default()
    };
    cluster.create(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    let is_extension = |request: &DiskRequest| matches!(request, DiskRequest::Extend { .. });
    cluster.ask(1, publish_as(8, orders(), 0)).unwrap();
    let mut sequence = 0;
    let mut is_on_its_way = false;
    while !is_on_its_way {
        let sent = cluster.send_publish(1, orders(), sequence);
        while !is_on_its_way && cluster.published(1, sent).is_none() {
            let _ = cluster.complete_one() || cluster.deliver_one();
            let waiting = &cluster.disk(3, orders()).waiting;
            is_on_its_way = waiting.iter().any(|(_, request)| is_extension(request));
        }
        sequence += 1;
    }
    cluster.stall(3, true);
    cluster.isolate(3, true);
    for sequence in sequence..sequence + 8_000 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.pass_ms(5_000);
    cluster.isolate(3, false);
    cluster.pass_ms(2_000);
    assert_eq!(cluster.replica(3, orders()).log.phase(), LogPhase::Cutting);
    cluster.disk(3, orders()).fail_next = Some((is_extension, DiskError::Full));
    cluster.stall(3, false);
    cluster.pass_ms(5_000);
    assert!(cluster.disk(3, orders()).fail_next.is_none());
    let leader = lead_without_first(&mut cluster);
    match cluster.ask(leader, publish_as(8, orders(), 0)).unwrap() {
        Response::Published(again) => assert!(again.repeat),
        other => panic!("{other:?}"),
    }
}

/// The third broker votes for itself, and the second one has started anew.
fn lead_without_first(cluster: &mut Cluster) -> u32 {
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(2);
    cluster.elect(orders());
    cluster.pass_ms(2_000);
    leader_of(cluster, &[2, 3])
}

fn leader_of(cluster: &Cluster, brokers: &[u32]) -> u32 {
    let mut brokers = brokers.iter().copied();
    let leads = |broker: &u32| cluster.replica(*broker, orders()).check_leads().is_ok();
    brokers.find(leads).unwrap()
}

#[test]
fn a_late_order_to_begin_anew_changes_nothing() {
    let mut cluster = with_short_log();
    cluster.start(3);
    let mut late = None;
    for _ in 0..200_000 {
        let is_it = |body: &PeerBody| matches!(body, PeerBody::Restart(_));
        let found = cluster
            .messages
            .iter()
            .find(|(_, _, message)| is_it(&message.body));
        late = late.or_else(|| found.cloned());
        if !cluster.complete_one() && !cluster.deliver_one() {
            if late.is_some() {
                break;
            }
            cluster.tick(100);
        }
    }
    cluster.pass_ms(3_000);
    let end = cluster.replica(3, orders()).log.end();
    assert_eq!(end, cluster.replica(1, orders()).log.end());
    cluster.messages.push_back(late.unwrap());
    cluster.run();
    assert_eq!(cluster.replica(3, orders()).log.end(), end);
}

#[test]
fn a_log_whose_disk_was_emptied_is_struck_and_replaced() {
    let mut cluster = Cluster::new();
    for sequence in 0..10 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.pass_ms(1_000);
    cluster.kill(3);
    cluster.disk(3, orders()).files = None;
    cluster.start(3);
    cluster.pass_ms(1_000);
    let third = log_of(ORDERS, 3);
    let partition = cluster.image.partition(orders()).unwrap();
    assert!(partition.replica_of(third).unwrap().struck);
    assert_eq!(cluster.core(3).counters().logs_forgotten, 1);
    let new = LogId([99; 16]);
    add_replica(&mut cluster, 3, new);
    cluster.pass_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log.log_id(), new);
    cluster.assert_alike();
    // It goes on so after a start, too.
    cluster.restart(3);
    cluster.pass_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log.phase(), LogPhase::Ready);
    cluster.assert_alike();
}

#[test]
fn a_folder_of_a_former_log_is_not_taken_for_the_new_one() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.pass_ms(1_000);
    cluster.kill(3);
    let third = log_of(ORDERS, 3);
    cluster.commit(MetadataRecord::LogStruck {
        partition: orders(),
        log_id: third,
    });
    add_replica(&mut cluster, 3, LogId([99; 16]));
    cluster.start(3);
    cluster.pass_ms(1_000);
    assert_eq!(cluster.replica(3, orders()).log.log_id(), LogId([99; 16]));
    cluster.assert_alike();
}

#[test]
fn a_leader_reports_a_follower_that_comes_back_with_less_than_it_acknowledged() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.pass_ms(1_000);
    let earlier = cluster.disk(3, orders()).files.clone();
    for sequence in 1..10 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.pass_ms(1_000);
    // The disk had lied: it is as it was before.
    cluster.kill(3);
    cluster.disk(3, orders()).files = earlier;
    cluster.start(3);
    cluster.pass_ms(1_000);
    let third = log_of(ORDERS, 3);
    let forgot = ReplicaReport::Forgot { log_id: third };
    let told = cluster.told.iter();
    let by: std::vec::Vec<u32> = told
        .filter(|(_, _, report)| *report == forgot)
        .map(|(by, ..)| *by)
        .collect();
    assert_eq!(by, [1]);
    assert!(
        cluster.disk(3, orders()).files.is_none(),
        "it is thrown away"
    );
}

#[test]
fn the_only_copy_is_never_thrown_away() {
    let mut cluster = Cluster::empty(1, |_| {});
    cluster.create(ORDERS, "orders", &[1]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster.kill(1);
    let files = cluster.disk(1, orders()).files.as_mut().unwrap();
    files.remove(&crate::disk::LogFile::State);
    cluster.start(1);
    cluster.pass_ms(1_000);
    assert!(cluster.disk(1, orders()).files.is_some());
    assert_eq!(cluster.replica(1, orders()).log.phase(), LogPhase::Corrupt);
}

#[test]
fn a_single_copy_gets_a_learner_and_stays_in_office() {
    let mut cluster = Cluster::empty(2, |_| {});
    cluster.create(ORDERS, "orders", &[1]);
    cluster.run();
    for sequence in 0..5 {
        cluster.publish(1, sequence).unwrap();
    }
    assert!(cluster.replica(1, orders()).is_alone());
    add_replica(&mut cluster, 2, log_of(ORDERS, 2));
    cluster.pass_ms(1_000);
    assert_eq!(leader(&cluster), 1);
    cluster.publish(1, 5).unwrap();
    cluster.pass_ms(1_000);
    cluster.assert_alike();
}

#[test]
fn a_single_copy_that_gets_learners_while_it_opens_leads_them() {
    let mut cluster = Cluster::empty(3, |_| {});
    cluster.create(ORDERS, "orders", &[1]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster.stall(1, true);
    cluster.restart(1);
    for broker in [2, 3] {
        add_replica(&mut cluster, broker, log_of(ORDERS, broker));
    }
    cluster.run();
    cluster.stall(1, false);
    cluster.pass_ms(1_000);
    assert_eq!(leader(&cluster), 1);
    cluster.publish(1, 1).unwrap();
    cluster.pass_ms(1_000);
    cluster.assert_alike();
}

#[test]
fn follower_catches_up_while_the_leaders_memory_budget_is_full() {
    let mut cluster = Cluster::new();
    cluster.kill(3);
    cluster.publish(1, 0).unwrap();
    cluster.core_mut(1).charge(1 << 40);
    cluster.start(3);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.log(3), cluster.log(1));
}
