//! Manual recovery from failures that the cluster cannot handle automatically.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::{BrokerId, Offset};
use corelog_engine::metadata::Partition;
use corelog_engine::rejection::Rejection;

use super::Scenario;
use super::script::is_append;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation};

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "unsafe-recovery-from-one-replica",
        description: "`unsafe-recover` after two of three voters are lost, with and without record loss",
        variants: 2,
        plan: two_spare_brokers,
        run: unsafe_recovery_from_one_replica,
    },
    Scenario {
        name: "removal-waits-for-a-lagging-replica",
        description: "a reassignment drops a follower or the leader only after the remaining replicas have caught up",
        variants: 2,
        plan: Plan::fault_free,
        run: removal_waits_for_a_lagging_replica,
    },
];

/// Two zones have a spare broker each. The control plane runs in the third zone and keeps its
/// quorum.
pub fn two_spare_brokers() -> Plan {
    let mut plan = Plan {
        zones: vec!["a", "a", "a", "b", "c", "b", "c"],
        ..Plan::fault_free()
    };
    plan.controller.config.replica_replacement_delay_ms = 8_000;
    plan
}

/// Two voters fail together. The operator accepts the loss and recovers from the third. Publishes
/// resume once there is a second voter. The failed brokers return as followers, regardless of their
/// log contents.
fn unsafe_recovery_from_one_replica(world: &mut World, variant: u64) -> CheckResult {
    let voters = set_up(world)?;
    let survivor = voters[2];
    // Otherwise the lost replicas are replaced before the single voter can be observed.
    cordon_spares(world, &voters, true)?;
    if variant == 1 {
        world.isolate(survivor);
        world.publish_batches(1)?;
    }
    world.fail_permanently(&voters[..2]);
    world.reconnect(survivor);
    world.run_for_ms(2_500)?;
    let accept_loss_from = high_watermark(world, survivor);
    world.accept_loss(accept_loss_from);
    let command = AdminCommand::UnsafeRecover {
        partition: world.first_partition(),
        survivors: vec![survivor],
        accept_loss_from,
    };
    world.submit_until(&[command], "the survivor leads", |world| {
        world.leader() == Some(survivor)
    })?;
    let publish = world.send_to(survivor);
    world.run_for_ms(50)?;
    let rejection = world.rejection(publish);
    let is_rejected = matches!(rejection, Some(Rejection::NotEnoughReplicas(_)));
    world.expect(
        is_rejected,
        "a single voter rejects publishes that require two zones",
    )?;
    if variant == 1 {
        for id in &voters[..2] {
            world.restart_broker(*id);
        }
    } else {
        cordon_spares(world, &voters, false)?;
    }
    world.publish_batches(2)
}

/// Publishes would stall if the lagging replica became part of every majority.
fn removal_waits_for_a_lagging_replica(world: &mut World, variant: u64) -> CheckResult {
    let voters = set_up(world)?;
    let partition = world.first_partition();
    let lagging = voters[2];
    world
        .network
        .hold(move |envelope| is_append(envelope) && envelope.to == lagging);
    world.publish_batches(1)?;
    world.run_for_ms(1_500)?;
    let replicas = vec![voters[variant as usize], lagging];
    let command = AdminCommand::Reassign {
        partition,
        replicas,
        lowers_durability: false,
    };
    let is_shrinking = |world: &World| {
        world
            .consensus
            .image
            .partition(partition)
            .is_some_and(Partition::is_shrinking)
    };
    let epoch = world.epoch();
    world.submit_until(&[command], "the reassignment starts", is_shrinking)?;
    world.run_for_ms(3_000)?;
    world.expect(world.epoch() == epoch, "the voters stay while one lags")?;
    world.publish_batches(2)?;
    world.release_messages();
    world.run_until("the replica is removed", |world| !is_shrinking(world))?;
    world.publish_batches(2)
}

fn cordon_spares(world: &mut World, voters: &[BrokerId], cordoned: bool) -> CheckResult {
    let spares = world
        .broker_ids()
        .into_iter()
        .filter(|id| !voters.contains(id));
    let commands: Vec<_> = spares
        .map(|broker| AdminCommand::Cordon { broker, cordoned })
        .collect();
    world.submit_until(&commands, "the cordons are changed", |_| true)
}

/// Replicates some records to all voters and moves the controller to a broker without a replica.
/// Returns the voters, leader first.
pub fn set_up(world: &mut World) -> Result<Vec<BrokerId>, Violation> {
    world.publish_batches(5)?;
    let voters = world.voters()?;
    world.await_in_sync(&voters)?;
    let mut brokers = world.broker_ids().into_iter();
    let spare = brokers.find(|id| !voters.contains(id)).unwrap_or(voters[2]);
    world.move_controller(spare)?;
    Ok(voters)
}

/// Returns this broker's high watermark for the first partition.
pub fn high_watermark(world: &World, id: BrokerId) -> Offset {
    let replica = world.broker(id).replica(world.first_partition());
    replica.map_or(Offset::ZERO, |(_, replica, _)| replica.high_watermark())
}
