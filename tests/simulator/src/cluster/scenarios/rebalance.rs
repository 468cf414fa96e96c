//! Rebalancing, the rate limit of copies, and raising a replication factor.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::{Broker, ClusterConfigChange, MetadataRecord, RebalanceState};

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "new-brokers-fill",
        description: "six brokers shrink to three and grow again, while the controller, a source or a target fails",
        variants: 3,
        plan: six_brokers,
        run: new_brokers_fill,
    },
    Scenario {
        name: "copy-follows-its-rate-limit",
        description: "a stalled copy completes once the limit is raised, or once it becomes a repair",
        variants: 2,
        plan: super::operators::two_spare_brokers,
        run: copy_follows_its_rate_limit,
    },
    Scenario {
        name: "replication-factor-rises",
        description: "the controller changes while it adds replicas to a topic",
        variants: 2,
        plan: two_replicas,
        run: replication_factor_rises,
    },
];

fn six_brokers() -> Plan {
    let mut plan = Plan::fault_free();
    plan.zones = vec!["a", "b", "c", "a", "b", "c"];
    plan.topics[0].partitions = 4;
    plan
}

fn two_replicas() -> Plan {
    let mut plan = Plan::fault_free();
    plan.topics[0].replicas = 2;
    plan
}

fn replica_counts(world: &World) -> Vec<u32> {
    let brokers = world.consensus.image.brokers();
    brokers
        .map(|(_, broker)| Broker::replica_count(broker))
        .collect()
}

fn new_brokers_fill(world: &mut World, variant: u64) -> CheckResult {
    let added = [4, 5, 6].map(BrokerId);
    world.publish_batches(3)?;
    world.submit_until(
        &added.map(AdminCommand::Decommission),
        "three brokers are empty",
        |world| replica_counts(world) == [4, 4, 4, 0, 0, 0],
    )?;
    let cancellations = added.map(AdminCommand::CancelDecommission);
    world.submit_until(&cancellations, "the brokers accept replicas", |world| {
        world
            .consensus
            .image
            .brokers()
            .all(|(_, broker)| !broker.is_cordoned())
    })?;
    world.submit_command(AdminCommand::Rebalance)?;
    world.run_until("a move starts", |world| replica_counts(world)[3] > 0)?;
    world.kill(BrokerId([1, 2, 4][variant as usize]));
    world.publish_batches(3)?;
    world.run_until("the brokers are even", |world| {
        replica_counts(world) == [2; 6] && world.consensus.image.rebalance() == RebalanceState::Idle
    })
}

fn set_rate(world: &mut World, bytes_per_s: u64) {
    let values = vec![(
        "replica_copy_bytes_per_s".into(),
        Some(bytes_per_s.to_string()),
    )];
    world.commit(MetadataRecord::ClusterConfigChanged(ClusterConfigChange {
        values,
        ..Default::default()
    }));
}

fn copied_bytes(world: &World) -> u64 {
    let cores = world
        .brokers
        .iter()
        .flat_map(|broker| broker.running_cores());
    cores
        .map(|core| core.state.counters().replica_copy_bytes)
        .sum()
}

fn copy_follows_its_rate_limit(world: &mut World, variant: u64) -> CheckResult {
    let voters = super::operators::set_up(world)?;
    let partition = world.first_partition();
    let log_bytes = |world: &World| {
        let replica = world.broker(voters[0]).replica(partition);
        replica.map_or(0, |(_, replica, _)| replica.log().bytes())
    };
    while log_bytes(world) < 100_000 {
        world.publish_batches(10)?;
    }
    // Until then, the measured write rate would add to the limit.
    world.run_for_ms(25_000)?;
    set_rate(world, 100);
    let from = voters[1];
    let mut brokers = world.broker_ids().into_iter();
    let to = brokers
        .find(|id| *id != from && world.broker(*id).zone == world.broker(from).zone)
        .unwrap_or(from);
    let command = AdminCommand::MoveReplica {
        partition,
        from,
        to,
    };
    world.submit_until(&[command], "the copy starts", |world| {
        copied_bytes(world) > 0
    })?;
    world.run_for_ms(3_000)?;
    world.expect(
        copied_bytes(world) < 50_000,
        "the copy waits for its rate limit",
    )?;
    world.publish_batches(2)?;
    if variant == 0 {
        set_rate(world, 1 << 20);
    } else {
        world.fail_permanently(&[from]);
    }
    world.run_until("the move ends", |world| {
        world.consensus.image.replica(partition, from).is_none()
    })
}

/// The liveness phase checks that the target is reached.
fn replication_factor_rises(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let topic = world.first_partition().topic;
    world.submit_command(AdminCommand::RaiseReplication { topic, factor: 3 })?;
    world.run_until("the target is recorded", |world| {
        world.consensus.image.replication_target(topic).is_some()
    })?;
    world.run_for_ms(variant * 10)?;
    world.kill(BrokerId(1));
    world.run_until("each broker has a replica", |world| {
        replica_counts(world) == [1; 3]
    })
}
