//! Predictions of [`FailoverTracker`], checked against the controller's elections.

use super::three_brokers;
use super::world::World;
use crate::failover::{FailoverTracker, WINDOW_MS};
use crate::ids::{BrokerId, IncarnationId};
use crate::time::Monotonic;

const START: Monotonic = Monotonic(0);

fn disconnected(world: &World, brokers: &[u32]) -> FailoverTracker {
    let mut tracker = FailoverTracker::default();
    for broker in brokers.iter().copied().map(BrokerId) {
        tracker.record_disconnect(broker, world.running[&broker], START);
    }
    tracker
}

#[test]
fn failover_is_pending_until_the_new_leader_is_established() {
    let (mut world, id) = three_brokers();
    let tracker = disconnected(&world, &[1]);
    world.kill(1, true);
    world.run_until(1_000, |world| !tracker.is_pending(&world.image, id, START));
    assert!(world.leader(id).is_some_and(|leader| leader != BrokerId(1)));
    let partition = world.partition(id);
    assert_eq!(partition.established_epoch, partition.leader_epoch);
}

#[test]
fn prediction_expires_without_an_election() {
    let (world, id) = three_brokers();
    let tracker = disconnected(&world, &[1]);
    let end = START.plus_ms(WINDOW_MS);
    assert!(tracker.is_pending(&world.image, id, START));
    assert_eq!(tracker.deadline(START), Some(end));
    assert!(!tracker.is_pending(&world.image, id, end));
    assert_eq!(tracker.deadline(end), None);
}

#[test]
fn no_failover_is_predicted_for_follower_lost_quorum_or_old_incarnation() {
    let (world, id) = three_brokers();
    let mut stale = FailoverTracker::default();
    stale.record_disconnect(BrokerId(1), IncarnationId([0xee; 16]), START);
    for tracker in [
        disconnected(&world, &[2]),
        disconnected(&world, &[1, 2]),
        stale,
    ] {
        assert!(!tracker.is_pending(&world.image, id, START), "{tracker:?}");
    }
}
