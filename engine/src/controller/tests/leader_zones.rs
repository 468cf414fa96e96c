//! The preferred leader zone of a topic.

use alloc::vec;

use super::world::World;
use crate::controller::{TopicDefaults, TopicRequest, create_topic, leaders_outside_zone};
use crate::disk::DiskLevel;
use crate::ids::BrokerId;
use crate::metadata::{FeatureLevel, MetadataRecord};
use crate::rejection::DetailedRejection;
use crate::tenant::DEFAULT_TENANT;

fn create(world: &mut World, zone: &str, replication_factor: i16) -> Result<(), DetailedRejection> {
    let level = FeatureLevel::OPERATIONS;
    world.append(vec![MetadataRecord::FeatureLevel { level }]);
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: "orders".into(),
        partitions: 12,
        replication_factor,
        configs: vec![("corelog.leader.zone".into(), Some(zone.into()))],
        ..TopicRequest::default()
    };
    let (image, defaults) = (world.image.clone(), TopicDefaults::default());
    let plan = create_topic(&image, &request, &defaults, DiskLevel::Normal, &mut || {
        world.next_id()
    })?;
    world.append(plan.records);
    world.run(100);
    Ok(())
}

#[test]
fn new_leaders_are_spread_over_the_brokers_of_the_zone() {
    for replication_factor in 1..=3 {
        let mut world = World::new(&["a", "b", "c", "c"]);
        create(&mut world, "c", replication_factor).unwrap();
        let leaders = |id| world.image.broker(BrokerId(id)).unwrap().leader_count();
        assert_eq!([1, 2, 3, 4].map(leaders), [0, 0, 6, 6]);
    }
}

#[test]
fn leaders_leave_a_failed_zone_return_and_stay() {
    let mut world = World::new(&["a", "b", "c"]);
    create(&mut world, "b", 3).unwrap();
    world.tick_ms = 20;
    world.kill(2, false);
    world.run(6_000);
    assert_eq!(leaders_outside_zone(&world.image), 12);
    world.start(2);
    world.run(65_000);
    assert_eq!(leaders_outside_zone(&world.image), 0);
    let proposals = world.proposals;
    world.run(70_000);
    assert_eq!(world.proposals, proposals);
}

#[test]
fn unknown_zone_is_rejected() {
    let error = create(&mut World::new(&["a", "b", "c"]), "d", 3).unwrap_err();
    assert!(alloc::format!("{error}").contains("the zones are a, b, c"));
}
