#![allow(clippy::unwrap_used, clippy::panic)]

mod balancing;
mod electing;
mod failover;
mod random;
mod reassignment;
mod replacing;
mod replicas;
mod wishing;
mod world;

use crate::identity::{BrokerId, PartitionId};

use self::world::World;

/// Brokers 1 to 3 in three zones, and a topic with one partition on all of them, led by the first.
fn three() -> (World, PartitionId) {
    let mut world = World::new(&["a", "b", "c"]);
    let partition = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(200);
    assert_eq!(world.leader(partition), Some(BrokerId(1)));
    (world, partition)
}
