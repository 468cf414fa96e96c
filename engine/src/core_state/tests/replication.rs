//! Appends, acknowledgments and commits between a leader and its followers.

use super::cluster::{Cluster, orders};
use crate::ids::{LeaderEpoch, Offset};
use crate::rejection::Rejection;

#[test]
fn publish_is_acknowledged_once_durable_on_quorum() {
    let mut cluster = Cluster::new();
    cluster.stall(2, true);
    cluster.stall(3, true);
    let id = cluster.send_publish(1, orders(), 0);
    cluster.run();
    assert!(cluster.published(1, id).is_none(), "one disk is not enough");
    cluster.stall(3, false);
    cluster.run();
    let published = cluster.published(1, id).unwrap().unwrap();
    assert_eq!(published.first_offset, Offset(0));
    cluster.stall(2, false);
    cluster.advance_ms(1_000);
    cluster.assert_logs_match();
    assert_eq!(cluster.log(2), (1, std::vec![(0, 0)]));
    for broker in 1..=3 {
        let replica = cluster.replica(broker, orders());
        assert_eq!(replica.high_watermark(), Offset(1), "broker {broker}");
    }
}

#[test]
fn only_follower_with_consumers_gets_the_high_watermark_promptly() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(200);
    let fetch = cluster.long_poll_in_zone(2, 1);
    cluster.run();
    cluster.publish(1, 1).unwrap();
    cluster.advance_ms(25);
    assert!(cluster.take_response(2, fetch).is_some());
    assert_eq!(cluster.replica(3, orders()).high_watermark(), Offset(1));
    cluster.advance_ms(100);
    assert_eq!(cluster.replica(3, orders()).high_watermark(), Offset(2));
}

#[test]
fn followers_commit_while_leader_disk_is_stalled() {
    let mut cluster = Cluster::new();
    cluster.stall(1, true);
    let id = cluster.send_publish(1, orders(), 0);
    cluster.run();
    let published = cluster.published(1, id).unwrap().unwrap();
    assert_eq!(published.first_offset, Offset(0));
    assert_eq!(cluster.replica(1, orders()).log().durable_end(), Offset(0));
    let fetched = cluster.fetch(1, 0).unwrap();
    assert_eq!(
        (fetched.batches.len(), fetched.high_watermark),
        (1, Offset(1))
    );
}

#[test]
fn only_leader_serves_clients() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    assert_eq!(cluster.publish(2, 1).unwrap_err(), Rejection::NotLeader);
    assert_eq!(
        cluster.fetch(2, 0).unwrap_err().rejection,
        Rejection::NotLeader
    );
    assert_eq!(cluster.latest_offset(2).unwrap_err(), Rejection::NotLeader);
    assert_eq!(cluster.latest_offset(1).unwrap(), Offset(1));
    assert_eq!(cluster.replica(1, orders()).epoch(), LeaderEpoch(0));
}
