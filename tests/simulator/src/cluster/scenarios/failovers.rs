//! State besides the records that must survive a change of the leader: deletions, and the sequences of producers.

use corelog_engine::ids::BrokerId;
use corelog_engine::log::{Log, LogPhase};

use super::Scenario;
use crate::batches::ProducerSequence;
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::ledger::BatchIndex;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "voter-misses-deletion",
        description: "a voter that was down during DeleteRecords is elected",
        variants: 4,
        plan: Plan::fault_free,
        run: voter_misses_deletion,
    },
    Scenario {
        name: "first-batch-goes-elsewhere",
        description: "the leader receives a producer's second batch before its first",
        variants: 2,
        plan: Plan::fault_free,
        run: first_batch_goes_elsewhere,
    },
    Scenario {
        name: "crash-after-truncation",
        description: "a replica loses power when it has truncated below its checkpoint",
        variants: 1,
        plan: frequent_checkpoints,
        run: crash_after_truncation,
    },
];

fn frequent_checkpoints() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.log.checkpoint_bytes = 1;
    plan.topics[0].settings.segment_bytes = 8 << 10;
    plan
}

fn log_of(world: &World, broker: BrokerId) -> Option<&Log> {
    let (_, replica, _) = world.broker(broker).replica(world.first_partition())?;
    Some(replica.log())
}

/// The first batches of a new producer.
fn first_batches<const COUNT: usize>(world: &mut World) -> [BatchIndex; COUNT] {
    let mut next = ProducerSequence {
        id: 7,
        epoch: 0,
        sequence: 0,
    };
    std::array::from_fn(|_| {
        let batch = world.build_batch(world.first_partition(), Some(next));
        next.sequence += world.ledger.sent(batch).batch.timestamps.len() as i32;
        batch
    })
}

fn delete_all_records(world: &mut World) -> CheckResult {
    let partition = world.first_partition();
    let end = world.committed_end();
    let mut response = None;
    if let Some(id) = world.delete_records(SCENARIO_CLIENT, partition, end) {
        response = world.await_response(id)?;
    }
    world.expect(response.is_some(), "the records are deleted")
}

/// Either follower misses the deletion, because the election may prefer either. In the later variants, the new leader
/// loses power as soon as it is assigned.
fn voter_misses_deletion(world: &mut World, variant: u64) -> CheckResult {
    let voters = world.voters()?;
    let leader = voters[0];
    let absent = voters[1 + variant as usize % 2];
    world.move_controller(world.third_broker(leader, absent))?;
    world.publish_batches(3)?;
    world.await_in_sync(&voters)?;
    world.stop_broker(absent);
    world.run_for_ms(5_000)?;
    delete_all_records(world)?;
    world.disconnect(leader, absent);
    world.restart_broker(absent);
    world.run_for_ms(2_000)?;
    world.stop_broker(leader);
    let successor = world.await_new_leader(leader)?;
    if variant >= 2 {
        world.power_off(successor);
    }
    world.publish_batches(1)?;
    world.reconnect(leader);
    world.restart_broker(leader);
    Ok(())
}

/// The first batch goes to a leader that is then deposed, or to a follower, as after the recreation of a topic.
fn first_batch_goes_elsewhere(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let [first, second] = first_batches(world);
    let mut leader = voters[0];
    if variant == 0 {
        world.move_controller(voters[1])?;
        world.isolate(leader);
        world.send_batch(leader, first);
        leader = world.await_new_leader(leader)?;
        world.publish_batches(1)?;
    } else {
        world.send_batch(voters[1], first);
    }
    let early = world.send_batch(leader, second);
    world.run_for_ms(500)?;
    world.expect(
        world.rejection(early).is_some(),
        "the second batch waits for the first",
    )?;
    world.reconnect(voters[0]);
    world.send_until_acknowledged(leader, first)?;
    world.send_until_acknowledged(leader, second).map(drop)
}

/// Only the snapshot has the producer, because the segment with its batch is deleted.
fn crash_after_truncation(world: &mut World, _: u64) -> CheckResult {
    let voters = world.voters()?;
    let leader = voters[0];
    world.move_controller(voters[1])?;
    let [batch] = first_batches(world);
    world.send_until_acknowledged(leader, batch)?;
    while log_of(world, leader).is_some_and(|log| log.bytes() < 24 << 10) {
        world.publish_batches(5)?;
    }
    delete_all_records(world)?;
    world.publish_batches(1)?;
    world.run_for_ms(2_000)?;

    world.isolate(leader);
    world.send_to(leader);
    world.await_new_leader(leader)?;
    world.publish_batches(1)?;
    world.reconnect(leader);
    for phase in [LogPhase::Truncating, LogPhase::Ready] {
        world.run_until("the former leader truncates its log", |world| {
            log_of(world, leader).is_some_and(|log| log.phase() == phase)
        })?;
    }
    world.power_off(leader);
    world.await_in_sync(&voters)?;
    world.move_leader(leader)?;
    world.send_until_acknowledged(leader, batch).map(drop)
}
