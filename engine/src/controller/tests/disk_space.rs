//! Placement by free disk space.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::world::World;
use crate::controller::{
    AdminCommand, ControllerEvent, ControllerSettings, SubscriptionRequest, TopicDefaults,
    subscribe,
};
use crate::health::SpaceShortage;
use crate::ids::{BrokerId, PartitionId};
use crate::load::{DiskSpace, LogSize, LogSizes};
use crate::metadata::Config;
use crate::rejection::Rejection;
use crate::share::SubscriptionKind;
use crate::tests::metadata::request;

const LOG_BYTES: u64 = 1_000;

const fn disk(spare_bytes: u64, excess_bytes: u64) -> DiskSpace {
    DiskSpace {
        capacity_bytes: 10_000,
        spare_bytes,
        excess_bytes,
    }
}

const EMPTY: DiskSpace = disk(10_000, 0);
const LOW: DiskSpace = disk(0, 0);
const FULL: DiskSpace = disk(0, 1);

/// Brokers 3 and 4 share a zone. Broker 3 has six logs, and broker 4 has none.
fn four_brokers() -> (World, Vec<PartitionId>) {
    let settings = ControllerSettings {
        config: Config {
            replica_replacement_delay_ms: 5_000,
            balance_replicas: false,
            ..Config::default()
        },
        ..ControllerSettings::default()
    };
    let mut world = World::with_settings(&["a", "b", "c", "c"], settings);
    let replicas: &[i32] = &[1, 2, 3];
    let partitions = world.create_topic("orders", &[replicas; 6]);
    world.run(500);
    (world, partitions)
}

/// Reports the sizes of all logs, and these disks of brokers 3 and 4.
fn report(world: &mut World, third: DiskSpace, fourth: DiskSpace) {
    let logs = world.image.partitions().map(|(partition, _)| LogSize {
        partition,
        bytes: LOG_BYTES,
        load: 0,
    });
    let mut leaders = Vec::from_iter(logs);
    let sizes = (1..)
        .map(BrokerId)
        .zip([EMPTY, EMPTY, third, fourth])
        .map(|(id, disk)| {
            let sizes = LogSizes {
                disk,
                leaders: core::mem::take(&mut leaders),
                learners: Vec::new(),
            };
            (id, sizes)
        });
    let sizes = sizes.collect();
    world.step(0, ControllerEvent::LogSizes(sizes));
    world.run(100);
}

fn replicas_on(world: &World, broker: u32) -> u32 {
    world
        .image
        .broker(BrokerId(broker))
        .unwrap()
        .replica_count()
}

fn defaults_with(disks: &[(u32, DiskSpace)]) -> TopicDefaults {
    TopicDefaults {
        disks: disks
            .iter()
            .map(|(id, disk)| (BrokerId(*id), *disk))
            .collect(),
        ..TopicDefaults::default()
    }
}

#[test]
fn new_partitions_avoid_short_disks_and_need_a_quorum_with_space() {
    let (mut world, _) = four_brokers();
    world
        .try_create(request("first", 6), &defaults_with(&[(4, LOW)]))
        .unwrap();
    assert_eq!(replicas_on(&world, 4), 0);

    let defaults = defaults_with(&[(3, LOW), (4, FULL)]);
    for id in world.try_create(request("second", 6), &defaults).unwrap() {
        assert!(world.partition(id).leader < BrokerId(3));
    }
    assert_eq!(replicas_on(&world, 4), 0);

    let defaults = defaults_with(&[(1, LOW), (3, LOW), (4, FULL)]);
    let error = world
        .try_create(request("third", 6), &defaults)
        .unwrap_err();
    assert_eq!(error.rejection, Rejection::PolicyViolation);
    assert!(error.detail.contains("brokers [1, 3]"), "{error}");
}

#[test]
fn retry_logs_avoid_the_full_broker_of_their_source() {
    let (mut world, partitions) = four_brokers();
    let subscription = SubscriptionRequest {
        group: "workers".into(),
        source: partitions[0].topic,
        kind: SubscriptionKind::Share,
        start_offsets: alloc::vec![Default::default(); 6],
        default_order: Default::default(),
    };
    let image = world.image.clone();
    let defaults = defaults_with(&[(3, FULL)]);
    let records = subscribe(&image, &subscription, &defaults, &mut || world.next_id());
    world.append(records.unwrap());
    report(&mut world, LOW, EMPTY);
    world.run(5_000);
    assert_eq!([3, 4].map(|broker| replicas_on(&world, broker)), [6, 6]);
}

#[test]
fn only_a_shadow_group_needs_disk_space_to_start() {
    let (mut world, partitions) = four_brokers();
    let image = world.image.clone();
    let defaults = defaults_with(&[(1, LOW), (2, LOW), (3, LOW), (4, FULL)]);
    for (kind, expected) in [
        (SubscriptionKind::Share, None),
        (SubscriptionKind::Consumer, None),
        (SubscriptionKind::Shadow, Some(Rejection::PolicyViolation)),
    ] {
        let subscription = SubscriptionRequest {
            group: "workers".into(),
            source: partitions[0].topic,
            kind,
            start_offsets: Vec::new(),
            default_order: Default::default(),
        };
        let planned = subscribe(&image, &subscription, &defaults, &mut || world.next_id());
        assert_eq!(planned.err().map(|error| error.rejection), expected);
    }
}

#[test]
fn moves_that_do_not_fit_are_refused_with_the_missing_bytes() {
    let (mut world, partitions) = four_brokers();
    // A fifth of the spare space remains for growth, and a twentieth of the disk for small logs, so two logs fit.
    report(&mut world, EMPTY, disk(3_750, 0));
    let error = world
        .command(AdminCommand::Decommission(BrokerId(3)))
        .unwrap_err();
    assert!(
        error.to_string().contains("broker 4 lacks 3500 bytes"),
        "{error}"
    );

    let results = Vec::from_iter(partitions[..3].iter().map(|partition| {
        world.command(AdminCommand::MoveReplica {
            partition: *partition,
            from: BrokerId(3),
            to: BrokerId(4),
        })
    }));
    assert_eq!(results[..2], [Ok(()), Ok(())]);
    let error = results[2].clone().unwrap_err();
    assert!(
        error.to_string().contains("broker 4 lacks 500 bytes"),
        "{error}"
    );
}

#[test]
fn move_to_a_broker_that_has_not_reported_its_disks_is_accepted() {
    let (mut world, partitions) = four_brokers();
    report(&mut world, EMPTY, DiskSpace::default());
    let result = world.command(AdminCommand::MoveReplica {
        partition: partitions[0],
        from: BrokerId(3),
        to: BrokerId(4),
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn replacement_waits_for_space_and_is_reported() {
    let (mut world, _) = four_brokers();
    report(&mut world, EMPTY, disk(3_750, 0));
    world.kill(3, true);
    world.run(20_000);
    assert_eq!(replicas_on(&world, 4), 2);
    let waiting = |world: &World| {
        world.nodes[0]
            .controller
            .placement_report(world.now().monotonic)
            .waiting
    };
    let shortage = SpaceShortage {
        broker: BrokerId(4),
        missing_bytes: 3_500,
    };
    let groups = Vec::from_iter(
        waiting(&world)
            .iter()
            .map(|group| (group.count, group.shortage)),
    );
    assert_eq!(groups, [(4, Some(shortage))]);

    report(&mut world, EMPTY, EMPTY);
    world.run(20_000);
    assert_eq!([3, 4].map(|broker| replicas_on(&world, broker)), [0, 6]);
    assert_eq!(waiting(&world), []);
}

#[test]
fn enough_replicas_leave_a_full_broker_if_its_zone_has_room() {
    let (mut world, _) = four_brokers();
    for (fourth, moved) in [(LOW, 0), (EMPTY, 3)] {
        report(&mut world, disk(0, 2_500), fourth);
        world.run(10_000);
        assert_eq!(
            [3, 4].map(|broker| replicas_on(&world, broker)),
            [6 - moved, moved]
        );
    }
}
