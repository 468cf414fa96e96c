//! Floods of short-lived producers against a small producer budget.

use std::ops::Range;

use corelog_engine::identity::BrokerId;
use corelog_engine::producer::{ENTRY_BYTES, ProducerLimits};
use corelog_engine::rejection::Rejection;

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::sim::batches::Signature;
use crate::sim::ledger::SentIndex;
use crate::sim::violation::{Checked, Violation};

const CAPACITY: i64 = 8;
const HORIZON_MS: u64 = 60_000;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "producer-flood-causes-no-duplicates",
        about: "short-lived producers evict an active one",
        variants: 6,
        plan: small_budget,
        play: flood_causes_no_duplicates,
    },
    Scenario {
        name: "catch-up-does-not-reactivate-producers",
        about: "short-lived producers evict an active one",
        variants: 1,
        plan: small_budget,
        play: catch_up_does_not_reactivate_producers,
    },
];

fn small_budget() -> Plan {
    let mut plan = Plan::calm();
    plan.core.producers = ProducerLimits {
        horizon_ms: HORIZON_MS,
        memory_bytes: CAPACITY as usize * ENTRY_BYTES,
    };
    plan.core.replication.append_bytes = 1;
    plan.topics[0].settings.segment_bytes = 8 << 10;
    plan.topics[0].settings.retention_bytes = Some(32 << 10);
    plan
}

fn first_batch(world: &mut World, id: i64) -> SentIndex {
    let signature = Signature {
        id,
        epoch: 0,
        sequence: 0,
    };
    world.build(world.the_partition(), Some(signature))
}

/// Stores one batch from each producer. Returns the batches and their offsets.
fn store(
    world: &mut World,
    leader: BrokerId,
    ids: Range<i64>,
) -> Result<Vec<(SentIndex, u64)>, Violation> {
    ids.map(|id| {
        let batch = first_batch(world, id);
        Ok((batch, world.send_until_kept(leader, batch)?))
    })
    .collect()
}

fn expect_throttling(world: &mut World, leader: BrokerId) -> Checked {
    for id in 1_000..1_000 + CAPACITY {
        let batch = first_batch(world, id);
        let sending = world.send_batch(leader, batch);
        world.until("a new producer is throttled", |world| {
            world.refused(sending) == Some(Rejection::TooManyProducers)
        })?;
    }
    Ok(())
}

/// The budget is filled and a fault occurs. Then each replica leads in turn and receives every retry.
fn flood_causes_no_duplicates(world: &mut World, variant: u64) -> Checked {
    let brokers = world.roles()?;
    let leader = brokers[0];
    world.let_control(brokers[1])?;
    world.publish_some(1)?;
    if variant == 5 {
        world.take_down(brokers[2]);
    }
    let stored = store(world, leader, 0..CAPACITY)?;
    expect_throttling(world, leader)?;
    match variant {
        0 => {}
        1 => {
            world.take_down(leader);
            world.await_other_leader(leader)?;
            world.bring_back(leader);
        }
        // The former leader truncates an uncommitted batch.
        2 => {
            world.cut_off(leader);
            world.send_to(leader);
            world.await_other_leader(leader)?;
            world.publish_some(1)?;
            world.join(leader);
        }
        3 => brokers.iter().for_each(|id| world.cut_power(*id)),
        4 => (brokers.iter()).for_each(|id| world.broker_mut(*id).wall_off_ms = 3_600_000),
        // Retention deletes the batches, so the follower gets the producers from a snapshot.
        _ => {
            let (partition, end) = (world.the_partition(), world.committed_end());
            while (world.broker(leader).replica(partition))
                .is_some_and(|(_, replica, _)| replica.log.start().get() < end)
            {
                world.publish_some(20)?;
                world.pass_ms(200)?;
            }
            world.bring_back(brokers[2]);
        }
    }
    world.all_follow(&brokers)?;
    for &next in brokers.iter().rev() {
        world.move_leader(next)?;
        world.publish_some(1)?;
        expect_throttling(world, next)?;
        for &(batch, offset) in &stored {
            let retried = world.send_until_kept(next, batch)?;
            world.expect(retried == offset, "a retry returns the original offset")?;
        }
    }
    world.pass_ms(HORIZON_MS)?;
    store(world, leader, 100..100 + CAPACITY).map(drop)
}

/// A follower replicates more producers than its budget holds, most of which are idle by then.
fn catch_up_does_not_reactivate_producers(world: &mut World, _: u64) -> Checked {
    let brokers = world.roles()?;
    let (leader, follower) = (brokers[0], brokers[2]);
    world.let_control(leader)?;
    world.publish_some(1)?;
    world.take_down(follower);
    store(world, leader, 0..CAPACITY)?;
    world.pass_ms(HORIZON_MS + 2_000)?;
    store(world, leader, 100..102)?;
    world.bring_back(follower);
    world.all_follow(&brokers)?;
    world.move_leader(follower)?;
    store(world, follower, 102..100 + CAPACITY)?;
    expect_throttling(world, follower)
}
