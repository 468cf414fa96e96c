//! Floods of short-lived producers against a small producer budget.

use std::ops::Range;

use corelog_engine::ids::BrokerId;
use corelog_engine::producer::ENTRY_BYTES;
use corelog_engine::rejection::Rejection;

use super::Scenario;
use crate::batches::ProducerSequence;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::ledger::BatchIndex;
use crate::violation::{CheckResult, Violation};

const CAPACITY: i64 = 8;
const HORIZON_MS: u64 = 60_000;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "producer-flood-causes-no-duplicates",
        description: "short-lived producers evict an active one",
        variants: 6,
        plan: small_budget,
        run: flood_causes_no_duplicates,
    },
    Scenario {
        name: "catch-up-does-not-reactivate-producers",
        description: "short-lived producers evict an active one",
        variants: 1,
        plan: small_budget,
        run: catch_up_does_not_reactivate_producers,
    },
];

fn small_budget() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.config.producer_horizon_ms = HORIZON_MS;
    plan.core.producer_state_bytes = CAPACITY as usize * ENTRY_BYTES;
    plan.core.replication.append_bytes = 1;
    plan.topics[0].settings.segment_bytes = 8 << 10;
    plan.topics[0].settings.retention_bytes = Some(32 << 10);
    plan
}

fn first_batch(world: &mut World, id: i64) -> BatchIndex {
    let producer_sequence = ProducerSequence {
        id,
        epoch: 0,
        sequence: 0,
    };
    world.build_batch(world.first_partition(), Some(producer_sequence))
}

/// Stores one batch from each producer. Returns the batches and their offsets.
fn store(
    world: &mut World,
    leader: BrokerId,
    ids: Range<i64>,
) -> Result<Vec<(BatchIndex, u64)>, Violation> {
    ids.map(|id| {
        let batch = first_batch(world, id);
        Ok((batch, world.send_until_acknowledged(leader, batch)?))
    })
    .collect()
}

fn expect_throttling(world: &mut World, leader: BrokerId) -> CheckResult {
    for id in 1_000..1_000 + CAPACITY {
        let batch = first_batch(world, id);
        let publish = world.send_batch(leader, batch);
        world.run_until("a new producer is throttled", |world| {
            world.rejection(publish) == Some(Rejection::TooManyProducers)
        })?;
    }
    Ok(())
}

/// The budget is filled and a fault occurs. Then each replica leads in turn and receives every retry.
fn flood_causes_no_duplicates(world: &mut World, variant: u64) -> CheckResult {
    let brokers = world.voters()?;
    let leader = brokers[0];
    world.move_controller(brokers[1])?;
    world.publish_batches(1)?;
    if variant == 5 {
        world.stop_broker(brokers[2]);
    }
    let stored = store(world, leader, 0..CAPACITY)?;
    expect_throttling(world, leader)?;
    match variant {
        0 => {}
        1 => {
            world.stop_broker(leader);
            world.await_new_leader(leader)?;
            world.restart_broker(leader);
        }
        // The former leader truncates an uncommitted batch.
        2 => {
            world.isolate(leader);
            world.send_to(leader);
            world.await_new_leader(leader)?;
            world.publish_batches(1)?;
            world.reconnect(leader);
        }
        3 => brokers.iter().for_each(|id| world.power_off(*id)),
        4 => (brokers.iter()).for_each(|id| world.broker_mut(*id).wall_offset_ms = 3_600_000),
        // Retention deletes the batches, so the follower gets the producers from a snapshot.
        _ => {
            let partition = world.first_partition();
            let end = world.committed_end();
            while (world.broker(leader).replica(partition))
                .is_some_and(|(_, replica, _)| replica.log().start().get() < end)
            {
                world.publish_batches(20)?;
                world.run_for_ms(200)?;
            }
            world.restart_broker(brokers[2]);
        }
    }
    world.await_in_sync(&brokers)?;
    for &next in brokers.iter().rev() {
        world.move_leader(next)?;
        world.publish_batches(1)?;
        expect_throttling(world, next)?;
        for &(batch, offset) in &stored {
            let retried = world.send_until_acknowledged(next, batch)?;
            world.expect(retried == offset, "a retry returns the original offset")?;
        }
    }
    world.run_for_ms(HORIZON_MS)?;
    store(world, leader, 100..100 + CAPACITY).map(drop)
}

/// A follower replicates more producers than its budget holds, most of which are idle by then.
fn catch_up_does_not_reactivate_producers(world: &mut World, _: u64) -> CheckResult {
    let brokers = world.voters()?;
    let leader = brokers[0];
    let follower = brokers[2];
    world.move_controller(leader)?;
    world.publish_batches(1)?;
    world.stop_broker(follower);
    store(world, leader, 0..CAPACITY)?;
    world.run_for_ms(HORIZON_MS + 2_000)?;
    store(world, leader, 100..102)?;
    world.restart_broker(follower);
    world.await_in_sync(&brokers)?;
    world.move_leader(follower)?;
    store(world, follower, 102..100 + CAPACITY)?;
    expect_throttling(world, follower)
}
