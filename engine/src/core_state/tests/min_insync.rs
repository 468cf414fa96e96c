//! `min.insync.replicas`.

use super::cluster::{Cluster, orders, publish_as};
use super::harness::ORDERS;
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::rejection::{Rejection, ReplicaCount};
use crate::request::Request;

fn cluster_requiring(replicas: &str) -> Cluster {
    let mut cluster = Cluster::empty(3, |_| {});
    let config = [("min.insync.replicas".into(), Some(replicas.into()))];
    cluster.topic_settings = cluster.topic_settings.with_configs(&config).unwrap().0;
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.run();
    cluster.publish(1, 0).unwrap();
    cluster
}

fn publish_with_acks_1(sequence: i32) -> Request {
    let mut request = publish_as(8, orders(), sequence);
    if let Request::Publish(publish) = &mut request {
        publish.ignores_min_insync = true;
    }
    request
}

#[test]
fn publish_waits_for_the_larger_of_quorum_and_setting() {
    for (setting, stalled) in [("1", &[2, 3][..]), ("3", &[3]), ("3", &[1]), ("9", &[2])] {
        let mut cluster = cluster_requiring(setting);
        stalled
            .iter()
            .for_each(|broker| cluster.stall(*broker, true));
        let original_and_retry = [(); 2].map(|()| {
            let id = cluster.send_publish(1, orders(), 1);
            cluster.advance_ms(100);
            id
        });
        for id in original_and_retry {
            assert!(cluster.published(1, id).is_none(), "{setting} {stalled:?}");
        }
        cluster.stall(stalled[0], false);
        cluster.run();
        for id in original_and_retry {
            cluster.published(1, id).unwrap().unwrap();
        }
    }
}

#[test]
fn lagging_replica_fails_only_acks_all_until_it_catches_up() {
    let mut cluster = cluster_requiring("3");
    cluster.stall(3, true);
    let waiting = cluster.send_publish(1, orders(), 1);
    cluster.call(1, publish_with_acks_1(0)).unwrap();
    cluster.advance_ms(REPLICA_LAG_MS_MAX + 1_000);
    assert_eq!(
        cluster.published(1, waiting).unwrap().unwrap_err(),
        Rejection::NotEnoughReplicasAfterAppend
    );
    assert_eq!(
        cluster.publish(1, 2).unwrap_err(),
        Rejection::NotEnoughReplicas(Some(ReplicaCount {
            in_sync: 2,
            required: 3
        }))
    );
    assert_eq!(cluster.log(1).0, 3, "the rejected batch was appended");
    cluster.call(1, publish_with_acks_1(1)).unwrap();

    cluster.stall(3, false);
    cluster.advance_ms(2 * REPLICA_LAG_MS_MAX);
    assert!(cluster.publish(1, 1).unwrap().is_duplicate);
    cluster.publish(1, 2).unwrap();
}
