//! Planned restarts and drains.

use corelog_engine::controller::AdminCommand;
use corelog_engine::metadata::BrokerMode;

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[Scenario {
    name: "planned-restart",
    description: "a stopping or drained leader hands over, restarts and leads again, with and without a controller failover",
    variants: 4,
    plan: without_balancing,
    run: planned_restart,
}];

fn without_balancing() -> Plan {
    let mut plan = Plan::fault_free();
    plan.controller.leader_moves_max = 0;
    plan
}

fn planned_restart(world: &mut World, variant: u64) -> CheckResult {
    let is_drain = variant & 1 == 1;
    let fails_over = variant & 2 == 2;
    world.publish_batches(3)?;
    let voters = world.voters()?;
    let broker = voters[0];
    world.await_in_sync(&voters)?;
    world.move_controller(voters[1])?;
    // A command is lost if it reaches a former controller.
    let set_drained = |world: &mut World, drained| {
        let command = AdminCommand::Drain { broker, drained };
        world.submit_until(&[command], "the broker's mode changes", |world| {
            let registered = world.consensus.image.broker(broker);
            registered.is_some_and(|entry| (entry.mode == BrokerMode::Drained) == drained)
        })
    };
    let in_flight = world.send_to(broker);
    if is_drain {
        set_drained(world, true)?;
    } else {
        world.announce_stop(broker);
    }
    if fails_over {
        world.run_for_ms(8)?;
        world.move_controller(voters[2])?;
    }
    world.await_new_leader(broker)?;
    world.run_until("the broker leads nothing", |world| world.is_evacuated())?;
    let is_acknowledged = world.acknowledged_offset(in_flight).is_some();
    world.expect(
        is_acknowledged,
        "a handover completes the accepted publishes",
    )?;

    let epoch = world.epoch();
    world.stop_broker(broker);
    world.publish_batches(3)?;
    world.expect(world.epoch() == epoch, "the exit causes no election")?;
    // A promise that reaches a former controller loses the election, and a return is given up after three of those.
    world.consensus.previous_leader = None;
    world.restart_broker(broker);
    if is_drain {
        set_drained(world, false)?;
    }
    world.run_until("the leader returns", |world| world.leader() == Some(broker))?;
    world.publish_batches(1)
}
