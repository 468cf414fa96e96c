//! Situations in which random runs have found bugs. They are scripted because a seed stops
//! reproducing its schedule as soon as the engine or the simulator changes.

use corelog_engine::controller::AdminCommand;
use corelog_engine::disk::LogFile;
use corelog_engine::ids::{BrokerId, Offset};
use corelog_engine::partition::protocol::PeerBody;

use super::Scenario;
use super::control_rules::two_voters;
use super::schedules::{one_spare_broker, small_retention};
use super::script::{is_acknowledgement, is_append};
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::network::Payload;
use crate::cluster::plan::{Plan, topic};
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-after-log-start-advances",
        description: "a reported log start offset survives an immediate crash",
        variants: 6,
        plan: standalone_with_retention,
        run: crash_after_log_start_advances,
    },
    Scenario {
        name: "one-of-two-logs-lost",
        description: "a learner is promoted although its leader cannot commit",
        variants: 2,
        plan: two_voters,
        run: one_of_two_logs_lost,
    },
    Scenario {
        name: "voter-lost-during-replica-move",
        description: "another voter is wiped at each step of a replica move",
        variants: 20,
        plan: one_spare_broker,
        run: voter_lost_during_replica_move,
    },
    Scenario {
        name: "wiped-broker-is-decommissioned",
        description: "the lost logs of a draining broker are replaced",
        variants: 2,
        plan: one_spare_broker,
        run: wiped_broker_is_decommissioned,
    },
    Scenario {
        name: "corrupt-leader-epoch",
        description: "a corrupt epoch, which no checksum covers, is never served",
        variants: 1,
        plan: uncached,
        run: corrupt_leader_epoch,
    },
    Scenario {
        name: "retention-during-follower-reset",
        description: "the log start offset advances during the read for a reset follower",
        variants: 8,
        plan: uncached_with_retention,
        run: retention_during_follower_reset,
    },
    Scenario {
        name: "history-pruned-before-log-start",
        description: "a follower lags in an epoch that was pruned for a log start offset that is not durable yet",
        variants: 1,
        plan: Plan::fault_free,
        run: history_pruned_before_log_start,
    },
    Scenario {
        name: "disk-swap-before-initialization",
        description: "of two logs with the same ID, only the recorded one is a voter",
        variants: 1,
        plan: Plan::fault_free,
        run: disk_swap_before_initialization,
    },
    Scenario {
        name: "leader-with-empty-history",
        description: "replicas keep different epochs without records from before a leader's first entry",
        variants: 1,
        plan: two_replicas,
        run: leader_with_empty_history,
    },
];

fn standalone_with_retention() -> Plan {
    let mut plan = small_retention();
    plan.zones = vec!["a"];
    plan.topics = vec![topic("orders", 1, 1)];
    plan.topics[0].settings.segment_bytes = 8 << 10;
    plan.topics[0].settings.retention_bytes = Some(8 << 10);
    plan
}

fn two_replicas() -> Plan {
    let mut plan = Plan::fault_free();
    plan.topics[0].replicas = 2;
    plan
}

fn uncached() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.tail_cache_bytes = 0;
    plan
}

fn uncached_with_retention() -> Plan {
    let mut plan = small_retention();
    plan.core.tail_cache_bytes = 0;
    plan
}

/// The log start offset that the broker reports to clients, if its log is readable.
fn log_start(world: &World, id: BrokerId) -> Option<u64> {
    let (_, replica, _) = world.broker(id).replica(world.first_partition())?;
    replica.check_readable().ok()?;
    Some(replica.describe().log_start_offset.get())
}

/// Returns the broker of zone `c` that has a replica, and the spare broker.
fn used_and_spare(world: &World) -> (BrokerId, BrokerId) {
    match world
        .consensus
        .image
        .replica(world.first_partition(), BrokerId(3))
    {
        Some(_) => (BrokerId(3), BrokerId(4)),
        None => (BrokerId(4), BrokerId(3)),
    }
}

fn crash_after_log_start_advances(world: &mut World, variant: u64) -> CheckResult {
    let id = BrokerId(1);
    world.publish_batches(1)?;
    for _ in 0..20 + variant {
        world.send_to(id);
    }
    world.run_until("the log start offset advances", |world| {
        log_start(world, id) > Some(0)
    })?;
    let reported = log_start(world, id);
    world.kill(id);
    world.run_until("the log is open", |world| log_start(world, id).is_some())?;
    world.expect(
        log_start(world, id) >= reported,
        "the log start offset has not decreased",
    )
}

fn one_of_two_logs_lost(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let voters = world.voters()?;
    let lost = voters[variant as usize];
    world.power_off(lost);
    world.wipe_disks(lost);
    world.send_to(voters[0]);
    world.publish_batches(2)
}

/// The move must not block the replacement of the lost voter.
fn voter_lost_during_replica_move(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let partition = world.first_partition();
    let (from, to) = used_and_spare(world);
    // A new controller rejects commands until it knows which brokers are live.
    world.run_for_ms(2_000)?;
    world.submit_command(AdminCommand::MoveReplica {
        partition,
        from,
        to,
    })?;
    world.run_until("the move starts", |world| {
        world.consensus.image.replica(partition, to).is_some()
    })?;
    world.run_steps(variant * 4)?;
    let lost = BrokerId(2);
    world.run_until("the loss is tolerable", |world| world.may_lose(&[lost]))?;
    world.power_off(lost);
    world.wipe_disks(lost);
    world.publish_batches(2)
}

fn wiped_broker_is_decommissioned(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    world.run_for_ms(2_000)?;
    let partition = world.first_partition();
    let (lost, _) = used_and_spare(world);
    world.power_off(lost);
    world.wipe_disks(lost);
    world.run_until("the log is marked lost", |world| {
        let mut replicas = world
            .consensus
            .image
            .partitions()
            .flat_map(|(_, partition)| &partition.replicas);
        variant == 0 || replicas.any(|replica| replica.marked_lost)
    })?;
    world.submit_until(
        &[AdminCommand::Decommission(lost)],
        "the broker has no replica",
        |world| world.consensus.image.replica(partition, lost).is_none(),
    )
}

/// One of two voters is a fence quorum, so the voter that has received no epoch entry can be elected.
fn leader_with_empty_history(world: &mut World, _: u64) -> CheckResult {
    let partition = world.first_partition();
    let voters = world.voters()?;
    let first = voters[0];
    let empty = voters[1];
    let to = world.third_broker(first, empty);
    let entries = |world: &World, id| {
        let replica = world.broker(id).replica(partition);
        replica.map_or(0, |(_, replica, _)| replica.log().history().count())
    };
    world.network.hold(move |envelope| {
        is_append(envelope) && envelope.to == empty || is_acknowledgement(envelope)
    });
    let command = AdminCommand::AddReplica { partition, to };
    world.submit_until(&[command], "the learner has an entry", |world| {
        entries(world, to) > 0
    })?;
    world.move_controller(to)?;
    // A response that goes to the former controller would let the learner win a later election.
    world.consensus.previous_leader = None;
    // The controller receives only the response of the voter that is not `silent`.
    for (silent, elected) in [(empty, first), (first, empty)] {
        world.network.hold(move |envelope| match envelope.payload {
            Payload::Report(..) => envelope.from == silent,
            _ => is_append(envelope) || is_acknowledgement(envelope),
        });
        let before = entries(world, elected);
        world.kill(first);
        world.run_until("the voter is elected", |world| {
            entries(world, elected) > before
        })?;
        world.run_for_ms(100)?;
    }
    world.network.stop_holding();
    world.publish_batches(1)?;
    world.move_leader(first)?;
    world.publish_batches(1)?;
    world.await_in_sync(&[empty, to])?;
    world.expect(
        entries(world, empty) < entries(world, to) && entries(world, to) < entries(world, first),
        "the three histories differ",
    )
}

fn corrupt_leader_epoch(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(30)?;
    let partition = world.first_partition();
    let voters = world.voters()?;
    world.await_in_sync(&voters)?;
    let second = world.invariants.committed_from(partition, 1).next();
    let Some(batch) = second.map(|committed| committed.batch.clone()) else {
        return world.expect(false, "a second batch is committed");
    };
    // The middle of these bytes is the low byte of the leader epoch.
    let disk = &mut world.broker_mut(voters[0]).disks[0];
    let is_corrupted = disk.corrupt_content(partition, &batch.bytes[..30]);
    world.expect(is_corrupted, "the batch is on disk")?;
    world.long_poll(voters[0], batch.base);
    world.run_for_ms(1_000)
}

fn retention_during_follower_reset(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let leader = voters[0];
    let follower = voters[2];
    world.move_controller(leader)?;
    let end = world.committed_end();
    world.isolate(follower);
    world.publish_batches(20)?;
    world.run_until("the follower is below the log start offset", |world| {
        log_start(world, leader) > Some(end)
    })?;
    // Slow reads overlap the next retention passes.
    world.broker_mut(leader).disk_slowdown = 100 * (variant + 1);
    world.reconnect(follower);
    for _ in 0..8 {
        world.publish_batches(3)?;
        world.run_for_ms(200)?;
    }
    world.await_in_sync(&[follower])
}

/// A follower cannot tell whether its log matches an append that does not name the epoch of the preceding record.
fn history_pruned_before_log_start(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(3)?;
    let partition = world.first_partition();
    let voters = world.voters()?;
    let leader = voters[0];
    let follower = voters[2];
    world.await_in_sync(&voters)?;
    let last_replicated = Offset(world.committed_end() - 1);
    world
        .network
        .hold(move |message| message.to == follower && is_append(message));
    world.publish_batches(3)?;
    // The history keeps two epochs below the log start offset.
    for next in [voters[1], leader] {
        world.move_leader(next)?;
        world.publish_batches(3)?;
    }
    world.delete_records(SCENARIO_CLIENT, partition, world.committed_end());
    let is_pruned_early = |world: &mut World| {
        let replica = world.broker(leader).replica(partition);
        replica.is_some_and(|(_, replica, _)| {
            let log = replica.log();
            log.start() == Offset::ZERO && log.epoch_of(last_replicated).is_none()
        })
    };
    world.run_until("the history is pruned", is_pruned_early)?;
    world.stall(leader);
    // The held appends are lost.
    world.network.release();
    world.network.hold(|message| match &message.payload {
        Payload::Peer(_, peer) => matches!(
            &peer.body,
            PeerBody::Append(append) if append.preceding.offset > Offset::ZERO && append.preceding.epoch.is_none()
        ),
        _ => false,
    });
    world.run_for_ms(1_500)?;
    let is_pending = is_pruned_early(world);
    world.expect(is_pending, "the log start offset is not durable")?;
    let unverifiable = world.network.release();
    world.expect(
        unverifiable.is_empty(),
        "every append names the preceding epoch",
    )?;
    world.resume(leader);
    world.await_in_sync(&voters)
}

/// A disk is unmounted before its log is in the metadata, so the broker creates the log again. The
/// first log lacks acknowledged records, and must not take the place of the second after a remount.
fn disk_swap_before_initialization(world: &mut World, _: u64) -> CheckResult {
    let partition = world.first_partition();
    let voters = world.voters()?;
    let swapped = voters[2];
    let replica = |world: &World| world.consensus.image.replica(partition, swapped).copied();
    world.set_controller(voters[0]);
    world.run_until("the leader's log is open", |world| {
        log_start(world, voters[0]).is_some()
    })?;
    world.send_to(voters[0]);
    world.run_until("the first log is being created", |world| {
        let files = world.broker(swapped).disks[0].files(partition);
        files.is_some_and(|files| files.contains_key(&LogFile::State))
    })?;
    world.isolate(swapped);
    world.run_for_ms(100)?;
    world.stop_broker(swapped);
    world.run_for_ms(500)?;
    world.expect(
        replica(world).is_some_and(|replica| !replica.initialized),
        "the first log is not in the metadata",
    )?;
    world.unmount(swapped);
    world.reconnect(swapped);
    world.restart_broker(swapped);
    world.publish_batches(3)?;
    world.run_until("the second log is in the metadata", |world| {
        replica(world).is_some_and(|replica| replica.initialized)
    })?;
    let log_id = replica(world).map(|replica| replica.log_id);
    // Without appends, only the creator in the metadata reveals the swap.
    world
        .network
        .hold(move |message| message.to == swapped && is_append(message));
    world.power_off(swapped);
    world.mount(swapped);
    world.run_until("the first log is marked lost", |world| {
        replica(world).is_some_and(|replica| replica.marked_lost || Some(replica.log_id) != log_id)
    })
}
