//! Followers that have reached the reserve of their disks.

use alloc::vec::Vec;

use super::cluster::{Cluster, log_of, orders, publish};
use crate::disk::DiskLevel;
use crate::effect::Event;
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::rejection::Rejection;

fn set_level(cluster: &mut Cluster, broker: u32, level: DiskLevel) {
    cluster.step(broker, Event::disk_level(level));
}

#[test]
fn full_follower_falls_out_of_sync_and_catches_up_with_space() {
    let mut cluster = Cluster::new();
    set_level(&mut cluster, 3, DiskLevel::Full);
    // The first acknowledgment tells the leader.
    for sequence in 0..5 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(2 * REPLICA_LAG_MS_MAX);
    assert!(cluster.log(3).0 <= 1, "{:?}", cluster.log(3));
    let degraded = cluster.core(1).health().degraded;
    assert_eq!(
        degraded[0].lagging,
        [cluster.replica(3, orders()).log().log_id()]
    );

    set_level(&mut cluster, 3, DiskLevel::Normal);
    cluster.advance_ms(2_000);
    cluster.assert_logs_match();
    assert_eq!(cluster.core(1).health().degraded, []);
}

#[test]
fn new_leader_sends_no_backlog_to_a_full_follower() {
    let mut cluster = Cluster::new();
    set_level(&mut cluster, 3, DiskLevel::Full);
    for sequence in 0..5 {
        cluster.publish(1, sequence).unwrap();
    }
    cluster.advance_ms(2 * REPLICA_LAG_MS_MAX);
    let (end, _) = cluster.log(3);
    cluster.elect(orders());
    cluster.run();
    cluster.assign_leader(orders(), log_of(orders().topic, 2));
    cluster.advance_ms(2_000);
    cluster.publish(2, 5).unwrap();
    assert_eq!(cluster.log(3).0, end);
}

#[test]
fn publishes_are_rejected_while_a_commit_needs_a_full_follower() {
    for is_other_down in [false, true] {
        let mut cluster = Cluster::new();
        set_level(&mut cluster, 3, DiskLevel::Full);
        if is_other_down {
            cluster.kill(2);
        } else {
            set_level(&mut cluster, 2, DiskLevel::Full);
        }
        cluster.publish(1, 0).unwrap();
        cluster.advance_ms(2 * REPLICA_LAG_MS_MAX);
        assert_eq!(cluster.publish(1, 1).unwrap_err(), Rejection::StorageFull);
        assert_eq!(cluster.fetch(1, 0).unwrap().batches.len(), 1);

        set_level(&mut cluster, 3, DiskLevel::Normal);
        cluster.advance_ms(2_000);
        cluster.publish(1, 1).unwrap();
    }
}

#[test]
fn delayed_report_of_a_full_disk_does_not_reject_publishes() {
    let mut cluster = Cluster::new();
    set_level(&mut cluster, 3, DiskLevel::Full);
    cluster.send(1, publish(orders(), 0));
    let mut delayed = Vec::new();
    while cluster.complete_one() || cluster.deliver_one() {
        let responses = cluster.messages.iter().filter(|(from, ..)| *from == 3);
        delayed.extend(responses.map(|(.., message)| message.clone()));
    }
    assert!(!delayed.is_empty());
    set_level(&mut cluster, 3, DiskLevel::Normal);
    cluster.advance_ms(5_000);
    cluster.kill(2);
    cluster.advance_ms(2 * REPLICA_LAG_MS_MAX);
    for message in delayed {
        cluster.step(1, Event::Peer(message));
    }
    cluster.publish(1, 1).unwrap();
}
