//! The feature level in a cluster that mixes this build with a newer one.

use alloc::string::ToString;

use super::three_brokers;
use super::world::World;
use crate::controller::{
    AdminCommand, TopicDefaults, TopicRequest, create_topic, finalize_upgrade,
};
use crate::ids::BrokerId;
use crate::metadata::{
    ApplyError, FeatureLevel, FeatureRange, Image, MetadataRecord, TEST_LEVEL_TOPIC,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tenant::DEFAULT_TENANT;
use crate::tests::metadata::sequential_ids;

const OLD: FeatureRange = FeatureRange::SUPPORTED;
const NEW: FeatureRange = FeatureRange::WITH_TEST_LEVEL;

/// Restarts a broker with another build and returns the level that the cluster settles on.
fn install(
    world: &mut World,
    broker: u32,
    build: FeatureRange,
) -> Result<FeatureLevel, DetailedRejection> {
    world.kill(broker, true);
    world.start_build(
        BrokerId(broker),
        ["a", "b", "c"][broker as usize - 1],
        build,
    )?;
    world.run(5_000);
    Ok(world.image.feature_level())
}

fn finalize(world: &mut World) -> Result<FeatureLevel, DetailedRejection> {
    world.append(finalize_upgrade(&world.image)?);
    Ok(world.image.feature_level())
}

fn too_old(broker: u32) -> ApplyError {
    OLD.check(BrokerId(broker), NEW.max).unwrap_err()
}

#[test]
fn level_rises_only_when_a_complete_upgrade_is_finalized() {
    let (mut world, partition) = three_brokers();
    let is_registration =
        |record: &&MetadataRecord| matches!(record, MetadataRecord::BrokerRegistered(_));
    let stale_registration = world.records.iter().find(is_registration).cloned().unwrap();
    // A broker that is down may return with its old build, so a rollback is still possible.
    world.kill(3, true);
    for (broker, build) in [(1, NEW), (2, NEW), (1, OLD), (3, NEW)] {
        assert_eq!(install(&mut world, broker, build), Ok(OLD.max));
    }
    let set_level = |level| MetadataRecord::FeatureLevel { level };
    assert_eq!(world.image.apply(&set_level(NEW.max)), Err(too_old(1)));
    let early = world
        .image
        .apply(&MetadataRecord::Unsupported { level: NEW.max });
    assert!(matches!(early, Err(ApplyError::FeatureLevelTooLow { .. })));

    let incomplete = finalize(&mut world).unwrap_err();
    assert!(incomplete.detail.contains("brokers [1]"), "{incomplete}");
    for (broker, build) in [(1, NEW), (2, OLD), (2, NEW)] {
        assert_eq!(install(&mut world, broker, build), Ok(OLD.max));
    }
    world.kill(2, true);
    world.run_until(30_000, |world| finalize_upgrade(&world.image).is_err());
    assert_eq!(install(&mut world, 2, NEW), Ok(OLD.max));
    assert_eq!(finalize(&mut world), Ok(NEW.max));
    assert_eq!(world.image.require_feature_level(NEW.max), Ok(()));
    assert!(world.leader(partition).is_some());

    let rejection = DetailedRejection::new(Rejection::UnsupportedVersion, too_old(2).to_string());
    assert_eq!(install(&mut world, 2, OLD), Err(rejection));
    assert_eq!(world.image.apply(&stale_registration), Err(too_old(1)));
    let lowered = world.image.apply(&set_level(OLD.max));
    assert!(matches!(
        lowered,
        Err(ApplyError::FeatureLevelDowngrade { .. })
    ));
}

#[test]
fn record_of_a_new_level_is_rejected_until_the_upgrade_is_finalized() {
    let mut world = World::new(&["a", "b", "c"]);
    let request = TopicRequest {
        tenant: DEFAULT_TENANT.into(),
        name: TEST_LEVEL_TOPIC.into(),
        partitions: 1,
        replication_factor: 3,
        ..TopicRequest::default()
    };
    let defaults = TopicDefaults::default();
    let mut ids = sequential_ids();
    // The world uses the low ids.
    let ids = &mut || ids().map(|byte| !byte);
    for broker in 1..=3 {
        install(&mut world, broker, NEW).unwrap();
        let mut image = world.image.clone();
        let plan = create_topic(&image, &request, &defaults, ids).unwrap();
        let applied = image.apply(&plan.records[0]);
        assert!(matches!(
            applied,
            Err(ApplyError::FeatureLevelTooLow { .. })
        ));
    }
    finalize(&mut world).unwrap();
    let plan = create_topic(&world.image, &request, &defaults, ids).unwrap();
    let record = &plan.records[0];
    assert_eq!(
        MetadataRecord::decode(&record.encode()).as_ref(),
        Ok(record)
    );
    world.append(plan.records);
    assert!(world.image.topic(plan.topic).is_some());
    let restored = Image::decode_snapshot(&world.image.encode_snapshot()).unwrap();
    assert_eq!(restored.feature_level(), NEW.max);
}

#[test]
fn decommissioned_broker_does_not_block_an_upgrade() {
    let mut world = World::new(&["a", "b"]);
    world.submit(AdminCommand::Decommission(BrokerId(2)));
    assert_eq!(install(&mut world, 1, NEW), Ok(OLD.max));
    world.kill(2, true);
    world.run_until(30_000, |world| finalize_upgrade(&world.image).is_ok());
    assert_eq!(finalize(&mut world), Ok(NEW.max));
    assert!(install(&mut world, 2, OLD).is_err());
}

#[test]
fn single_broker_rolls_back_and_finalizes_without_a_controller() {
    let mut world = World::new(&["a"]);
    world.set_active(0, false);
    for build in [NEW, OLD, NEW] {
        assert_eq!(install(&mut world, 1, build), Ok(OLD.max));
    }
    assert_eq!(finalize(&mut world), Ok(NEW.max));
    assert!(install(&mut world, 1, OLD).is_err());
}

#[test]
fn new_cluster_starts_at_the_newest_level() {
    assert_eq!(install(&mut World::new(&[]), 1, NEW), Ok(NEW.max));
}
