//! Leader rebalancing after a broker returns.

use super::world::World;
use crate::ids::BrokerId;
use crate::metadata::MetadataRecord;

fn leader_counts(world: &World) -> [u32; 3] {
    [1, 2, 3].map(|broker| world.image.broker(BrokerId(broker)).unwrap().leader_count())
}

/// Three brokers that led ten partitions each, just after broker 1 returns from an outage.
fn after_broker_restart() -> World {
    let mut world = World::new(&["a", "b", "c"]);
    let orders = [&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]];
    let partitions: alloc::vec::Vec<&[i32]> = orders.into_iter().cycle().take(30).collect();
    world.create_topic("orders", &partitions);
    world.run(100);
    world.kill(1, true);
    world.run(5_000);
    assert_eq!(leader_counts(&world), [0, 15, 15]);
    world.start(1);
    world
}

#[test]
fn leaders_rebalance_gradually_after_broker_returns() {
    let mut world = after_broker_restart();
    world.tick_ms = 20;
    world.run(55_000);
    assert_eq!(
        leader_counts(&world)[0],
        0,
        "leaders moved before the rebalance delay"
    );
    let mut leaderless_max = 0;
    for _ in 0..1_000 {
        let leaderless = |world: &World| {
            let partitions = world.image.partitions();
            partitions
                .filter(|(id, _)| world.leader(*id).is_none())
                .count()
        };
        world.run(20);
        leaderless_max = leaderless_max.max(leaderless(&world));
    }
    assert!(
        (1..=4).contains(&leaderless_max),
        "{leaderless_max} partitions were leaderless at once"
    );
    assert!(
        leader_counts(&world)
            .into_iter()
            .all(|count| (9..=11).contains(&count)),
        "{:?}",
        leader_counts(&world)
    );
    let proposals = world.proposals;
    world.run(60_000);
    assert_eq!(
        world.proposals, proposals,
        "proposals continued after rebalancing"
    );
}

#[test]
fn failed_handover_starts_no_election() {
    let mut world = after_broker_restart();
    world.isolated.insert(BrokerId(1));
    world.tick_ms = 20;
    let is_election =
        |record: &MetadataRecord| matches!(record, MetadataRecord::ElectionsStarted(_));
    let before = world.count(is_election);
    world.run(120_000);
    assert!(!world.requests.is_empty());
    assert!(world.requests.len() < 100, "{} moves", world.requests.len());
    assert_eq!(world.count(is_election), before);
}

#[test]
fn balancing_pauses_while_its_target_takes_no_part_in_elections() {
    let mut world = after_broker_restart();
    world.tick_ms = 20;
    world.run(5_000);
    world.without_metadata.insert(BrokerId(1));
    let epochs = |world: &World| -> u32 {
        let partitions = world.image.partitions();
        partitions
            .map(|(_, partition)| partition.leader_epoch.0)
            .sum()
    };
    let before = epochs(&world);
    world.run(180_000);
    let elections = epochs(&world) - before;
    // A few seconds of attempts in each minute.
    assert!((1..=48).contains(&elections), "{elections} elections");
    world.without_metadata.clear();
    world.run(80_000);
    assert!(leader_counts(&world)[0] >= 9);
}
