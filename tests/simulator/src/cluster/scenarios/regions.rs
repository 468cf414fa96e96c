//! Three zones in three regions.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::BrokerId;

use super::Scenario;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation};

const ROUND_TRIP_MS: u64 = 80;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "distant-regions-are-stable",
        description: "80 ms between all zones under load: no election, and a publish takes one round trip",
        variants: 1,
        plan: three_regions,
        run: distant_regions_are_stable,
    },
    Scenario {
        name: "leader-region-fails",
        description: "the preferred leader zone loses power or its links, with and without the controller, and returns",
        variants: 4,
        plan: three_regions,
        run: leader_region_fails,
    },
    Scenario {
        name: "replica-moves-to-the-leader-zone",
        description: "a partition without a replica in its leader zone gets one under load, once it is unpinned",
        variants: 1,
        plan: three_regions,
        run: replica_moves_to_the_leader_zone,
    },
];

fn three_regions() -> Plan {
    let mut plan = Plan {
        clients: (2, 1, 1, 0),
        client_pause_us: 100_000,
        ..Plan::fault_free()
    };
    plan.core.replication = plan.core.replication.with_round_trip(ROUND_TRIP_MS);
    plan.controller = plan.controller.with_round_trip(ROUND_TRIP_MS);
    plan.controller.balance_after_ms = 3_000;
    plan
}

/// Separates the zones and makes that of a follower the leader zone. Returns its broker once that leads.
fn set_up(world: &mut World) -> Result<BrokerId, Violation> {
    world.network.delay_us = ROUND_TRIP_MS * 1_000 / 2;
    world.publish_batches(1)?;
    let preferred = world.voters()?[1];
    let zone = world.broker(preferred).zone.into();
    let is_set = world.change_setting(world.first_partition(), "corelog.leader.zone", zone);
    world.expect(is_set, "the leader zone is accepted")?;
    await_leader(world, preferred)?;
    Ok(preferred)
}

fn await_leader(world: &mut World, preferred: BrokerId) -> CheckResult {
    world.run_until("the preferred zone leads", |world| {
        world.leader() == Some(preferred)
    })?;
    world.publish_batches(2)
}

fn distant_regions_are_stable(world: &mut World, _: u64) -> CheckResult {
    set_up(world)?;
    let epoch = world.epoch();
    let mut latencies_ms = Vec::new();
    for _ in 0..200 {
        let sent_at = world.now_us;
        world.publish_one()?;
        latencies_ms.push((world.now_us - sent_at) / 1_000);
    }
    latencies_ms.sort_unstable();
    let median_ms = latencies_ms[latencies_ms.len() / 2];
    world.expect(world.epoch() == epoch, "there is no election")?;
    world.expect(
        (ROUND_TRIP_MS..=ROUND_TRIP_MS * 12 / 10).contains(&median_ms),
        "the median publish takes 1 to 1.2 round trips",
    )
}

/// The ledger checks that every acknowledged record survives.
fn leader_region_fails(world: &mut World, variant: u64) -> CheckResult {
    let preferred = set_up(world)?;
    let loses_power = variant & 1 == 0;
    let has_controller = variant & 2 == 0;
    world.move_controller(world.voters()?[usize::from(!has_controller)])?;
    world.publish_batches(10)?;
    world.isolate(preferred);
    if loses_power {
        world.fail_permanently(&[preferred]);
    }
    world.await_new_leader(preferred)?;
    world.publish_batches(10)?;
    world.reconnect(preferred);
    if loses_power {
        world.restart_broker(preferred);
    }
    await_leader(world, preferred)
}

fn replica_moves_to_the_leader_zone(world: &mut World, _: u64) -> CheckResult {
    let preferred = set_up(world)?;
    let partition = world.first_partition();
    let replicas = world.voters()?.split_off(1);
    let has_replica = |world: &World| {
        world
            .consensus
            .image
            .replica(partition, preferred)
            .is_some()
    };
    let reassign = AdminCommand::Reassign {
        partition,
        replicas,
        lowers_durability: false,
    };
    world.submit_until(&[reassign], "the zone loses its replica", |world| {
        !has_replica(world)
    })?;
    world.run_for_ms(3_000)?;
    world.expect(!has_replica(world), "the pinned partition stays")?;
    world.submit_until(
        &[AdminCommand::Unpin(partition)],
        "the zone gets a replica",
        has_replica,
    )?;
    await_leader(world, preferred)
}
