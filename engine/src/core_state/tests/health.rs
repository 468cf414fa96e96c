//! Leaders' health reports, and the cluster view built from them.

use std::vec::Vec;

use super::cluster::{Cluster, orders};
use crate::health::{CONTACT_TIMEOUT_MS, ClusterView, HealthTracker, Observation};
use crate::ids::BrokerId;
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::time::Monotonic;

const START: Monotonic = Monotonic(0);

/// The tracker of broker `local` in a cluster with voters 1 to 3, learner 4 and controller 1.
fn tracker(local: u32) -> HealthTracker {
    let mut tracker = HealthTracker::new(BrokerId(local));
    tracker.set_members((1..=4).map(|id| (BrokerId(id), id < 4)), START);
    tracker.observe(
        BrokerId(1),
        Observation::Heartbeat {
            is_controller: true,
        },
        START,
    );
    tracker
}

/// The view of broker 2 after a report from broker 1, the leader.
fn reported(cluster: &Cluster) -> ClusterView {
    let mut tracker = tracker(2);
    tracker.observe(
        BrokerId(1),
        Observation::Health(cluster.core(1).health()),
        START,
    );
    tracker.view(START)
}

/// Whether the partition has an active leader, and its in-sync replicas.
fn state(cluster: &Cluster, view: &ClusterView) -> (bool, Vec<u32>) {
    let image = &cluster.image;
    let partition = image.partition(orders()).unwrap();
    let replicas = partition.replicas.iter();
    let in_sync = replicas.filter(|replica| view.is_in_sync(image, orders(), partition, replica));
    let leader = view.active_leader(image, orders(), partition);
    (
        leader.is_some(),
        in_sync.map(|replica| replica.broker.get()).collect(),
    )
}

#[test]
fn follower_with_a_stalled_disk_is_out_of_sync_until_it_catches_up() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(2 * REPLICA_LAG_MS_MAX);
    assert_eq!(cluster.core(1).health().degraded, [], "idle is not lagging");
    cluster.stall(3, true);
    cluster.publish(1, 1).unwrap();
    assert_eq!(cluster.core(1).health().degraded, [], "brief lag is normal");
    cluster.advance_ms(REPLICA_LAG_MS_MAX + 1_000);
    let lagging = reported(&cluster);
    assert_eq!(state(&cluster, &lagging), (true, [1, 2].into()));
    cluster.stall(3, false);
    cluster.advance_ms(1_000);
    assert_eq!(cluster.core(1).health().degraded, []);
    // The report of an earlier epoch is ignored.
    cluster.elect(orders());
    cluster.advance_ms(1_000);
    assert_eq!(state(&cluster, &lagging), (true, [1, 2, 3].into()));
}

#[test]
fn leader_without_its_lease_is_not_active() {
    let mut cluster = Cluster::new();
    cluster.isolate(1, true);
    cluster.advance_ms(REPLICA_LAG_MS_MAX + 1_000);
    assert_eq!(state(&cluster, &reported(&cluster)), (false, [1].into()));
}

#[test]
fn controller_follower_and_learner_all_detect_quorum_loss() {
    let cluster = Cluster::new();
    let now = START.plus_ms(CONTACT_TIMEOUT_MS);
    for (local, in_sync) in [(1, &[1][..]), (2, &[2]), (4, &[])] {
        let mut tracker = tracker(local);
        assert_eq!(tracker.view(START).controller, Some(BrokerId(1)));
        let is_controller = local == 1;
        tracker.observe(
            BrokerId(local),
            Observation::Heartbeat { is_controller },
            now,
        );
        let view = tracker.view(now);
        assert_eq!(
            (view.controller, view.reachable_voters),
            (None, in_sync.len())
        );
        assert_eq!(state(&cluster, &view), (false, in_sync.into()));
    }
}

#[test]
fn controller_decides_whether_an_unreachable_broker_is_online() {
    let now = START.plus_ms(CONTACT_TIMEOUT_MS);
    let mut tracker = tracker(2);
    tracker.observe(
        BrokerId(3),
        Observation::Heartbeat {
            is_controller: true,
        },
        now,
    );
    let view = tracker.view(now);
    assert!(view.unreachable.contains(&BrokerId(1)));
    assert_eq!(state(&Cluster::new(), &view), (true, [1, 2, 3].into()));
}
