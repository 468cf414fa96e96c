//! Idle partitions, which rely on the heartbeats of their links.

use std::format;
use std::vec::Vec;

use super::cluster::{Cluster, orders};
use super::harness::{ORDERS, partition};
use crate::ids::TopicId;
use crate::partition::protocol::{PeerBody, ReplicaReport};
use crate::rejection::Rejection;

fn quiesced(cluster: &Cluster, leader: u32) -> usize {
    cluster
        .replica(leader, orders())
        .quiesced_followers()
        .count()
}

/// A cluster whose partition has one record, and has been idle for much longer than all timeouts.
fn idle_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(30_000);
    assert_eq!(quiesced(&cluster, 1), 2);
    cluster
}

#[test]
fn idle_partitions_share_the_heartbeats_of_their_links() {
    let mut cluster = Cluster::with(3, &[(ORDERS, "orders")], |_| {});
    for index in 10..30 {
        if index == 20 {
            let configs = [("cleanup.policy".into(), Some("compact".into()))];
            cluster.topic_settings = cluster.topic_settings.with_configs(&configs).unwrap().0;
        }
        cluster.create_topic(TopicId([index; 16]), &format!("idle-{index}"), &[1, 2, 3]);
    }
    cluster.advance_ms(5_000);
    let mut sent = Vec::new();
    for _ in 0..20 {
        cluster.tick(500);
        while let Some((_, _, message)) = cluster.messages.front() {
            sent.push(message.body.clone());
            cluster.deliver_one();
        }
    }
    assert!(
        sent.iter().all(|body| matches!(body, PeerBody::Link(_))),
        "{sent:?}"
    );
    // A heartbeat and its response, for each of two links.
    assert_eq!(sent.len(), 20 * 2 * 2);
}

#[test]
fn quiesced_replicas_serve_clients_and_stay_in_sync() {
    let mut cluster = idle_cluster();
    assert_eq!(cluster.core(1).health().degraded, []);
    assert_eq!(cluster.fetch(1, 0).unwrap().batches.len(), 1);
    assert!(
        cluster
            .fetch_from_zone(1, 2, 0)
            .unwrap()
            .preferred_replica
            .is_some()
    );
    assert_eq!(cluster.fetch_from_zone(2, 2, 0).unwrap().batches.len(), 1);
}

#[test]
fn first_publishes_after_a_long_pause_keep_the_lease_and_are_not_overdue() {
    let mut cluster = idle_cluster();
    let sent = [1, 2].map(|sequence| cluster.send_publish(1, orders(), sequence));
    assert_eq!(
        (quiesced(&cluster, 1), cluster.core(1).health().degraded),
        (0, Vec::new())
    );
    cluster.run();
    assert!(
        sent.iter()
            .all(|id| cluster.take_response(1, *id).unwrap().is_ok())
    );
    let mut reports = cluster.controller_reports.iter();
    assert!(!reports.any(|(_, _, report)| matches!(report, ReplicaReport::Stuck { .. })));
}

#[test]
fn leases_of_a_quiesced_partition_end_with_its_links() {
    let mut cluster = idle_cluster();
    cluster.isolate(1, true);
    cluster.advance_ms(2_600);
    assert_eq!(
        cluster.fetch(1, 0).unwrap_err().rejection,
        Rejection::NotLeader
    );
    assert_eq!(
        cluster.fetch_from_zone(2, 2, 0).unwrap_err().rejection,
        Rejection::NotLeader
    );
    cluster.isolate(1, false);
    cluster.advance_ms(3_000);
    assert_eq!(quiesced(&cluster, 1), 2);
}

#[test]
fn fenced_followers_do_not_renew_the_lease_of_a_leader_with_old_metadata() {
    let mut cluster = idle_cluster();
    cluster.pause_metadata(1, true);
    cluster.auto_assign_leaders = false;
    cluster.elect(orders());
    cluster.advance_ms(600);
    assert_eq!(
        cluster.fetch(1, 0).unwrap_err().rejection,
        Rejection::NotLeader
    );
}

#[test]
fn restarted_follower_is_contacted_again() {
    let mut cluster = idle_cluster();
    cluster.restart(2);
    cluster.advance_ms(600);
    assert_eq!(cluster.fetch_from_zone(2, 2, 0).unwrap().batches.len(), 1);
}

#[test]
fn follower_that_lacks_a_record_does_not_quiesce() {
    let mut cluster = idle_cluster();
    cluster.stall(3, true);
    cluster.publish(1, 1).unwrap();
    cluster.advance_ms(10_000);
    assert_eq!(quiesced(&cluster, 1), 1);
    assert_eq!(cluster.core(1).health().degraded.len(), 1);
}

#[test]
fn silent_link_wakes_all_its_partitions() {
    let mut cluster = Cluster::new();
    let topics = [TopicId([10; 16]), TopicId([11; 16])];
    for (index, topic) in topics.into_iter().enumerate() {
        cluster.create_topic(topic, &format!("idle-{index}"), &[1, 2, 3]);
    }
    cluster.advance_ms(5_000);
    cluster.tick(2_200);
    for topic in topics {
        assert_eq!(
            cluster
                .replica(1, partition(topic, 0))
                .quiesced_followers()
                .count(),
            0
        );
    }
}
