//! Leaders' health reports, and the cluster view built from them.

use std::vec::Vec;

use super::cluster::{Cluster, orders};
use crate::drive::{DriveIndex, DriveStatus};
use crate::effect::Event;
use crate::encoding;
use crate::health::{
    BrokerHealth, CONTACT_TIMEOUT_MS, ClusterView, DegradedPartition, ElectionWatch, HealthTracker,
    Observation,
};
use crate::ids::{BrokerId, LeaderEpoch, LogId, PartitionId, PartitionIndex};
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::partition::protocol::ReplicaReport;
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

#[test]
fn omitted_list_of_degraded_partitions_stays_in_effect() {
    let mut cluster = Cluster::new();
    cluster.isolate(1, true);
    cluster.advance_ms(REPLICA_LAG_MS_MAX + 1_000);
    let mut tracker = tracker(2);
    let leader = BrokerId(1);
    let mut health = cluster.core(1).health();
    health.assign_version(&BrokerHealth::default(), 7);
    for known in [None, Some(7)] {
        assert_eq!(tracker.known_version(leader), known);
        tracker.observe(leader, Observation::Health(health.since(known)), START);
        assert_eq!(state(&cluster, &tracker.view(START)), (false, [1].into()));
    }
    // The last response was delayed.
    for response in [BrokerHealth::default(), health.since(Some(7))] {
        tracker.observe(leader, Observation::Health(response), START);
        assert_eq!(tracker.known_version(leader), None);
        assert_eq!(
            state(&cluster, &tracker.view(START)),
            (true, [1, 2, 3].into())
        );
    }
}

/// With one zone of 30 brokers down, each of the other 20 leads 5,000 of 100,000 degraded partitions.
#[test]
fn polls_of_30_brokers_carry_the_degraded_partitions_only_once() {
    let mut tracker = HealthTracker::new(BrokerId(1));
    tracker.set_members((1..=30).map(|id| (BrokerId(id), id <= 3)), START);
    let report = |index| DegradedPartition {
        partition: PartitionId {
            partition: PartitionIndex(index),
            ..orders()
        },
        epoch: LeaderEpoch(2),
        is_available: true,
        lagging: [LogId([200; 16])].into(),
    };
    let mut previous = BrokerHealth::default();
    let [first, second] = [u64::MAX, u64::MAX - 1].map(|fresh| {
        let mut health = BrokerHealth {
            degraded: (0..5_000).map(report).collect(),
            ..BrokerHealth::default()
        };
        health.assign_version(&previous, fresh);
        let mut bytes = 0;
        let mut views = 0;
        for peer in (2..=20).map(BrokerId) {
            let response = health.since(tracker.known_version(peer));
            bytes += encoding::encode(&response, 0).len();
            views += usize::from(tracker.observe(peer, Observation::Health(response), START));
        }
        previous = health;
        (bytes, views)
    });
    std::println!("bytes and new views: {first:?} in the first round, then {second:?}");
    assert!(matches!(first, (..5_000_000, 19)), "{first:?}");
    assert!(matches!(second, (..1_000, 0)), "{second:?}");
}

#[test]
fn pages_list_each_required_file_once() {
    let mut cluster = Cluster::new();
    cluster.create_topic(crate::ids::TopicId([77; 16]), "second", &[1, 2, 3]);
    cluster.advance_ms(5_000);
    let core = cluster.core(1);
    let all = core.required_files(None, usize::MAX).files;
    assert!(all.len() >= 4, "{all:?}");
    for limit in 1..=4 {
        let pages = std::iter::successors(Some(core.required_files(None, limit)), |page| {
            assert!(page.files.len() <= limit);
            Some(core.required_files(Some(page.next?), limit))
        });
        assert_eq!(Vec::from_iter(pages.flat_map(|page| page.files)), all);
    }
}

#[test]
fn election_is_a_transfer_only_while_it_is_short_and_the_previous_leader_works() {
    let mut cluster = Cluster::new();
    let mut view = reported(&cluster);
    (1..=3).for_each(|broker| cluster.stall(broker, true));
    cluster.elect(orders());
    let image = &cluster.image;
    let is_changing = |view: &ClusterView| {
        view.is_changing_leader(image, orders(), image.partition(orders()).unwrap())
    };
    assert!(!is_changing(&ClusterView::default()), "no controller");
    for unreachable in [&[1][..], &[2, 3]] {
        let mut view = view.clone();
        view.unreachable
            .extend(unreachable.iter().copied().map(BrokerId));
        assert!(!is_changing(&view));
    }
    let mut watch = ElectionWatch::default();
    for (ms, expected) in [(0, true), (1_000, true), (2_000, false)] {
        view.overdue_elections = watch.overdue(image, START.plus_ms(ms));
        assert_eq!(is_changing(&view), expected);
    }
}

#[test]
fn leader_on_a_slow_drive_asks_to_be_replaced_and_keeps_serving() {
    let mut cluster = Cluster::new();
    let status = DriveStatus {
        is_slow: true,
        ..DriveStatus::default()
    };
    cluster.step(1, Event::Drive(DriveIndex(0), status));
    cluster.publish(1, 0).unwrap();
    cluster.advance_ms(2_000);
    let mut reports = cluster.controller_reports.iter();
    assert!(reports.any(|(_, _, report)| matches!(report, ReplicaReport::Stuck { .. })));
}
