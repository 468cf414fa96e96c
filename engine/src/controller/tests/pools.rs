//! Tenant-aware placement and broker pools.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::rebalance::set_config;
use super::world::World;
use crate::controller::{
    AdminCommand, SubscriptionRequest, TopicDefaults, TopicRequest, create_topic,
    misplaced_replicas, subscribe,
};
use crate::ids::{BrokerId, TenantId, TopicId};
use crate::metadata::{MetadataRecord, Partition};
use crate::rejection::Rejection;
use crate::share::SubscriptionKind;
use crate::tenant::{RegistryChange, TenantPatch};

const TENANTS: [&str; 3] = ["shop", "search", "mail"];

fn cluster(zones: &[&str]) -> World {
    let mut world = World::new(zones);
    world.tick_ms = 20;
    world.run(2_000);
    let create = |name: &str| RegistryChange::CreateTenant {
        name: name.into(),
        settings: TenantPatch::default(),
    };
    world.append(TENANTS.map(|name| create(name).into()).into());
    world
}

/// Creates a topic with one partition, on `brokers` if any are given.
fn create(world: &mut World, tenant: &str, brokers: &[i32]) -> Result<(), Rejection> {
    let request = TopicRequest {
        tenant: tenant.into(),
        name: format!("topic-{}", world.counter),
        partitions: -1,
        replication_factor: -1,
        assignments: brokers
            .chunks(3)
            .map(|replicas| (0, replicas.to_vec()))
            .collect(),
        ..TopicRequest::default()
    };
    let image = world.image.clone();
    let defaults = TopicDefaults::default();
    let plan = create_topic(&image, &request, &defaults, &mut || world.next_id());
    world.append(plan.map_err(|error| error.rejection)?.records);
    Ok(())
}

/// The tenants take turns, so placement by total load alone would give each the same broker again.
fn create_in_turns(world: &mut World, tenants: &[&str], rounds: usize) {
    for tenant in tenants.repeat(rounds) {
        create(world, tenant, &[]).unwrap();
    }
    world.run(500);
}

fn partitions<'a>(world: &'a World, tenant: &'a str) -> impl Iterator<Item = &'a Partition> {
    world
        .image
        .topics_of(tenant)
        .flat_map(|topic| &topic.partitions)
}

fn brokers(world: &World, tenant: &str) -> BTreeSet<u32> {
    let replicas = partitions(world, tenant).flat_map(|partition| &partition.replicas);
    replicas.map(|replica| replica.broker.0).collect()
}

fn frequencies<T: Ord>(items: impl Iterator<Item = T>) -> Vec<u32> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts.into_values().collect()
}

fn label(world: &mut World, brokers: &[u32]) {
    for &broker in brokers {
        let command = world.submit(AdminCommand::SetPool {
            broker: BrokerId(broker),
            pool: Some("gold".into()),
        });
        world.run(100);
        assert_eq!(world.responses[&command], Ok(()));
    }
}

fn assign_shop(pool: &str) -> RegistryChange {
    let patch = TenantPatch {
        pool: Some(pool.into()),
        ..TenantPatch::default()
    };
    RegistryChange::AlterTenant {
        tenant: TenantId(1),
        patch,
    }
}

fn assert_stable(world: &mut World) {
    world.run(90_000);
    let proposals = world.proposals;
    world.run(30_000);
    assert_eq!(world.proposals, proposals, "the moves did not stop");
}

#[test]
fn replicas_of_each_tenant_are_spread_over_brokers_and_cores() {
    let mut world = cluster(&["a", "b", "c", "a", "b", "c"]);
    create_in_turns(&mut world, &TENANTS[..2], 8);
    for tenant in &TENANTS[..2] {
        let replicas = partitions(&world, tenant).flat_map(|partition| &partition.replicas);
        assert_eq!(
            frequencies(replicas.map(|replica| (replica.broker, replica.core))),
            [2; 12]
        );
    }
}

#[test]
fn leaders_of_each_tenant_are_spread_also_after_a_restart() {
    let mut world = cluster(&["a", "b", "c"]);
    let assert_even = |world: &World| {
        for tenant in TENANTS {
            assert_eq!(
                frequencies(partitions(world, tenant).map(|partition| partition.leader)),
                [2; 3],
                "{tenant}"
            );
        }
    };
    create_in_turns(&mut world, &TENANTS, 6);
    assert_even(&world);
    world.kill(1, true);
    world.run(5_000);
    world.start(1);
    assert_stable(&mut world);
    assert_even(&world);
}

#[test]
fn tenant_moves_into_its_pool_and_back() {
    let mut world = cluster(&["a", "b", "c", "a", "b", "c"]);
    create_in_turns(&mut world, &TENANTS[..2], 4);
    let error = world
        .image
        .check_registry_change(None, &assign_shop("gold"))
        .unwrap_err();
    assert!(error.detail.contains("pool gold has no brokers"));
    label(&mut world, &[4, 5, 6]);
    world.append([assign_shop("gold").into()].into());
    world.run_until(60_000, |world| misplaced_replicas(&world.image) == 0);
    for (tenant, own, other) in [
        ("shop", [4, 5, 6], [1, 2, 3]),
        ("search", [1, 2, 3], [4, 5, 6]),
    ] {
        create(&mut world, tenant, &[]).unwrap();
        assert_eq!(brokers(&world, tenant), own.into());
        assert_eq!(
            create(&mut world, tenant, &other),
            Err(Rejection::InvalidReplicaAssignment)
        );
    }
    world.append([assign_shop("").into()].into());
    assert_stable(&mut world);
    assert_eq!(brokers(&world, "shop"), [1, 2, 3].into());
}

#[test]
fn moves_into_a_pool_leave_the_reserve_for_dead_letters() {
    let mut world = cluster(&["a", "b", "c"]);
    create_in_turns(&mut world, &["shop"], 12);
    world.start_in_zone(BrokerId(4), "c");
    set_config(&mut world, None, "partitions_per_broker_max", 10);
    world.run(2_000);
    label(&mut world, &[4]);
    world.append([assign_shop("gold").into()].into());
    assert_stable(&mut world);
    let replicas = |world: &World| world.image.broker(BrokerId(4)).unwrap().replica_count();
    assert_eq!(replicas(&world), 9);

    // The leaders of the partitions that wait are still balanced.
    world.kill(1, true);
    world.run(5_000);
    world.start(1);
    assert_stable(&mut world);
    assert_eq!(world.image.broker(BrokerId(1)).unwrap().leader_count(), 1);

    set_config(&mut world, None, "partitions_per_broker_max", 20);
    world.run_until(120_000, |world| replicas(world) == 12);
}

/// The tenant `shop` has a partition and its retry log on brokers 1 to 3, and broker 4 has room for one more replica.
/// Returns the ids of the two topics.
fn subscribed_cluster(zones: &[&str]) -> (World, TopicId, TopicId) {
    let mut world = cluster(zones);
    // Partitions are visited in the order of their topic ids.
    let retry_topic = TopicId(world.next_id());
    create(&mut world, "shop", &[1, 2, 3]).unwrap();
    let source = world.image.topics_of("shop").next().unwrap().id;
    let request = SubscriptionRequest {
        group: "workers".into(),
        source,
        kind: SubscriptionKind::Share,
        start_offsets: Vec::new(),
        default_order: Default::default(),
    };
    let image = world.image.clone();
    let defaults = TopicDefaults::default();
    let mut records = subscribe(&image, &request, &defaults, &mut || world.next_id()).unwrap();
    let MetadataRecord::SubscriptionCreated(created) = &mut records[0] else {
        panic!("{records:?}");
    };
    created.retry_topic = retry_topic;
    world.append(records);
    for _ in 0..8 {
        create(&mut world, "shop", &[4]).unwrap();
    }
    set_config(&mut world, None, "partitions_per_broker_max", 10);
    world.run(2_000);
    (world, source, retry_topic)
}

#[test]
fn retry_log_enters_the_pool_also_if_a_broker_of_its_source_is_full() {
    let (mut world, _, retry_topic) = subscribed_cluster(&["a", "b", "c", "c", "a", "b"]);
    label(&mut world, &[4, 5, 6]);
    world.append([assign_shop("gold").into()].into());
    assert_stable(&mut world);
    let log = &world.image.topic(retry_topic).unwrap().partitions[0];
    let brokers = BTreeSet::from_iter(log.replicas.iter().map(|replica| replica.broker.0));
    assert!(brokers.contains(&5) && brokers.contains(&6), "{brokers:?}");
}

#[test]
fn retry_log_does_not_take_the_room_of_its_source_in_a_pool() {
    let (mut world, source, retry_topic) = subscribed_cluster(&["a", "b", "c", "c"]);
    label(&mut world, &[4]);
    world.append([assign_shop("gold").into()].into());
    assert_stable(&mut world);
    let is_in_pool = |world: &World, topic| {
        let partition = &world.image.topic(topic).unwrap().partitions[0];
        partition.replica_on(BrokerId(4)).is_some()
    };
    assert!(is_in_pool(&world, source) && !is_in_pool(&world, retry_topic));

    set_config(&mut world, None, "partitions_per_broker_max", 20);
    world.run_until(60_000, |world| is_in_pool(world, retry_topic));
}

#[test]
fn replica_moves_to_another_zone_of_the_pool_if_its_own_is_full() {
    let mut world = cluster(&["a", "b"]);
    for _ in 0..12 {
        create(&mut world, "shop", &[1]).unwrap();
    }
    world.start_in_zone(BrokerId(3), "a");
    set_config(&mut world, None, "partitions_per_broker_max", 10);
    world.run(2_000);
    label(&mut world, &[2, 3]);
    world.append([assign_shop("gold").into()].into());
    assert_stable(&mut world);
    let replicas = |broker| {
        world
            .image
            .broker(BrokerId(broker))
            .unwrap()
            .replica_count()
    };
    assert_eq!([1, 2, 3].map(replicas), [0, 3, 9]);
}

#[test]
fn pool_without_all_zones_keeps_the_replication_factor() {
    let mut world = cluster(&["a", "b", "c", "c"]);
    create_in_turns(&mut world, &["shop"], 2);
    label(&mut world, &[4]);
    world.append([assign_shop("gold").into()].into());
    create_in_turns(&mut world, &TENANTS[..2], 1);
    assert_stable(&mut world);
    assert_eq!(brokers(&world, "shop"), [1, 2, 4].into());
    assert!(
        partitions(&world, "shop")
            .all(|partition| partition.replicas.len() == 3 && partition.leader.0 == 4)
    );
    assert_eq!(misplaced_replicas(&world.image), 6);

    world.submit(AdminCommand::Decommission(BrokerId(3)));
    assert_stable(&mut world);
    assert_eq!(brokers(&world, "search"), [1, 2, 4].into());
}
