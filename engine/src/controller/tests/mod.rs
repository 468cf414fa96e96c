#![allow(clippy::unwrap_used, clippy::panic)]

mod balance;
mod demotion;
mod disk_space;
mod elections;
mod few_zones;
mod evacuation;
mod failover;
mod features;
mod invariants;
mod leader_zones;
mod load_balance;
mod membership;
mod pools;
mod random;
mod reassignment;
mod rebalance;
mod replica_sets;
mod replicas;
mod retry_logs;
mod scale;
mod admin;
mod world;

use crate::ids::{BrokerId, PartitionId};

use self::world::World;

/// Brokers 1 to 3 in three zones, with one partition that is replicated on all of them and led by
/// broker 1.
fn three_brokers() -> (World, PartitionId) {
    let mut world = World::new(&["a", "b", "c"]);
    let partition = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(200);
    assert_eq!(world.leader(partition), Some(BrokerId(1)));
    (world, partition)
}
