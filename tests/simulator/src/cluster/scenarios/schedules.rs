//! Orders of messages, writes and crashes that are difficult for the replication protocol (`docs/replication.md`).

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::{BrokerId, Offset};
use corelog_engine::metadata::{Leadership, MetadataRecord};
use corelog_engine::partition::protocol::PeerBody;

use super::Scenario;
use super::script::{is_acknowledgement, is_append, long_client_timeout};
use crate::batches::ProducerSequence;
use crate::cluster::network::Payload;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module, in schedule order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "figure-8",
        description: "schedule 1: figure 8 of the Raft paper over four epochs, with late acknowledgements",
        variants: 8,
        plan: Plan::fault_free,
        run: figure_8,
    },
    Scenario {
        name: "stalled-writes-complete-late",
        description: "schedule 2: stalled writes complete after a failover, and late acknowledgements reach \
         the deposed leader",
        variants: 4,
        plan: Plan::fault_free,
        run: stalled_writes_complete_late,
    },
    Scenario {
        name: "leader-with-slow-disk-crashes",
        description: "schedule 3: a leader with a slow disk crashes, and its successor crashes just after \
         assignment",
        variants: 6,
        plan: Plan::fault_free,
        run: leader_with_slow_disk_crashes,
    },
    Scenario {
        name: "late-appends-and-interleaved-epochs",
        description: "schedule 4: late and duplicated appends, a crash, and log reconciliation",
        variants: 4,
        plan: duplicated_messages,
        run: late_appends_and_interleaved_epochs,
    },
    Scenario {
        name: "high-watermark-reaches-divergent-follower",
        description: "schedule 5: a new leader's high watermark reaches a follower that is not reconciled",
        variants: 2,
        plan: Plan::fault_free,
        run: high_watermark_reaches_divergent_follower,
    },
    Scenario {
        name: "acknowledgement-matches-record",
        description: "schedule 6: a publish is pending on A, its offset is reused, B stores the retry, and A \
         is reelected",
        variants: 2,
        plan: long_client_timeout,
        run: acknowledgement_matches_record,
    },
    Scenario {
        name: "disk-wiped-during-election",
        description: "schedule 7: a disk is wiped, or unmounted and later remounted, at each step of an election",
        variants: 60,
        plan: Plan::fault_free,
        run: disk_wiped_during_election,
    },
    Scenario {
        name: "zone-loss-during-replica-move",
        description: "schedule 8: a zone fails at each step of a replica move; two controllers race",
        variants: 60,
        plan: one_spare_broker,
        run: zone_loss_during_replica_move,
    },
    Scenario {
        name: "cluster-wide-power-loss",
        description: "schedule 9: all brokers lose power, optionally with corruption or after a truncation \
         below the checkpoint",
        variants: 12,
        plan: many_writes_in_flight,
        run: cluster_wide_power_loss,
    },
    Scenario {
        name: "retention-under-faults",
        description: "schedule 10: retention with a follower reset, an empty log and a clock step",
        variants: 24,
        plan: small_retention,
        run: retention_under_faults,
    },
];

/// Figure 8 of the Raft paper. A and then B each lead and append an unreplicated record. A is
/// reelected and replicates its record to a quorum, and then B is reelected. A's record is
/// committed only if A's newest epoch entry was.
fn figure_8(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let first = world.voters()?[0];
    world.move_controller(world.voters()?[2])?;
    world.isolate(first);
    world.send_to(first);
    world.network.hold(is_append);
    let second = world.await_new_leader(first)?;
    world.run_for_ms(50)?;
    world.send_to(second);
    world.run_for_ms(50)?;
    let last = world.third_broker(first, second);
    world.move_controller(last)?;
    world.reconnect(first);
    world.isolate(second);
    // Delay the acknowledgements of the third epoch.
    world.network.hold(is_acknowledgement);
    world.await_new_leader(second)?;
    world.run_for_ms(variant * 20)?;
    world.reconnect(second);
    world.isolate(first);
    if variant.is_multiple_of(2) {
        world.release_messages();
    } else {
        world.network.stop_holding();
    }
    world.await_new_leader(first)?;
    world.publish_batches(1)?;
    world.release_messages();
    world.run_for_ms(200)?;
    world.reconnect(first);
    world.publish_batches(1)
}

/// Writes from an old epoch complete after a new leader is elected.
fn stalled_writes_complete_late(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    let voters = world.voters()?;
    let leader = voters[0];
    let slow = voters[1];
    let other = voters[2];
    world.move_controller(other)?;
    world.stall(leader);
    world.stall(slow);
    world.network.hold(is_acknowledgement);
    let waiting = [world.send_to(leader), world.send_to(leader)];
    world.run_for_ms(50)?;
    // The old leader can reach only the slow follower.
    world.disconnect(leader, other);
    world.run_for_ms(variant * 500)?;
    if variant.is_multiple_of(2) {
        world.disconnect(leader, slow);
    }
    world.resume(slow);
    world.await_new_leader(leader)?;
    world.resume(leader);
    world.reconnect(leader);
    world.release_messages();
    let next_offset = world.publish_one()?;
    world.publish_batches(1)?;
    for handle in waiting {
        // A majority may have stored the batch, so either response is valid. The checkers verify
        // that a batch rejected as not stored never appears.
        world.run_until("the deposed leader responds", |world| {
            world.acknowledged_offset(handle).is_some() || world.rejection(handle).is_some()
        })?;
        if let Some(offset) = world.acknowledged_offset(handle) {
            world.expect(
                offset < next_offset,
                "an acknowledged batch precedes the new leader's batches",
            )?;
        }
    }
    Ok(())
}

/// A leader commits batches on its two followers and crashes before its own writes complete.
fn leader_with_slow_disk_crashes(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    let leader = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    world.plan.restart_delay_us = 5_000;
    world.stall(leader);
    world.publish_batches(3)?;
    world.power_off(leader);
    world.resume(leader);
    if variant == 0 {
        return world.publish_batches(2);
    }
    // The next leader crashes just before or after it learns of its assignment.
    world.plan.metadata_delay_us = 20_000;
    let partition = world.first_partition();
    let epoch = world.epoch();
    world.run_until("a leader is assigned", |world| {
        let metadata = world.consensus.image.partition(partition);
        metadata.is_some_and(|metadata| {
            metadata.leader_epoch > epoch && metadata.leadership != Leadership::Vacant
        })
    })?;
    world.run_for_ms((variant - 1) * 5)?;
    let metadata = world.consensus.image.partition(partition);
    let assigned = metadata.map_or(leader, |metadata| metadata.leader);
    world.power_off(assigned);
    world.publish_batches(2)
}

fn duplicated_messages() -> Plan {
    let mut plan = Plan::fault_free();
    plan.conditions.duplicated_one_in = 2;
    plan.conditions.late_one_in = 4;
    plan.conditions.late_us = 2_000_000;
    plan
}

/// Successive epochs each leave a divergent tail while delayed appends from earlier epochs arrive.
fn late_appends_and_interleaved_epochs(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    for _ in 0..4 {
        let leader = world.voters()?[0];
        world.move_controller(world.voters()?[2])?;
        world.isolate(leader);
        world.send_to(leader);
        if variant.is_multiple_of(2) {
            world.send_to(leader);
        }
        world.await_new_leader(leader)?;
        if variant / 2 == 0 {
            world.publish_batches(1)?;
        }
        world.reconnect(leader);
    }
    for id in world.broker_ids() {
        world.power_off(id);
    }
    world.publish_batches(2)
}

/// A former leader with long-polling consumers receives the new leader's high watermark before its
/// batches.
fn high_watermark_reaches_divergent_follower(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let old_leader = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    world.isolate(old_leader);
    (0..4).for_each(|_| {
        world.send_to(old_leader);
    });
    world.long_poll(old_leader, world.committed_end());
    world.await_new_leader(old_leader)?;
    world.publish_batches(6)?;
    // Deliver only heartbeats, which carry the high watermark.
    world.network.hold(move |envelope| match &envelope.payload {
        Payload::Peer(_, message) => match &message.body {
            PeerBody::Append(append) => envelope.to == old_leader && !append.batches.is_empty(),
            PeerBody::Diverge(_) => variant == 1,
            _ => false,
        },
        _ => false,
    });
    world.reconnect(old_leader);
    world.long_poll(old_leader, 0);
    world.run_for_ms(2_000)?;
    world.release_messages();
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(old_leader)
    })
}

/// A publish is pending on a deposed leader, its offset is reused, and the client retries on the
/// new leader. The first leader is then reelected, possibly with the request still pending.
fn acknowledgement_matches_record(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let partition = world.first_partition();
    let old_leader = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    let producer_sequence = ProducerSequence {
        id: 78,
        epoch: 0,
        sequence: 0,
    };
    let batch = world.build_batch(partition, Some(producer_sequence));
    world.isolate(old_leader);
    let waiting = world.send_batch(old_leader, batch);
    let lost = world.send_to(old_leader);
    let new_leader = world.await_new_leader(old_leader)?;
    world.publish_batches(2)?;
    let original_offset = world.send_until_acknowledged(new_leader, batch)?;
    world.publish_batches(2)?;
    world.reconnect(old_leader);
    if variant == 1 {
        world.run_until("the old leader catches up", |world| {
            world.is_in_sync(old_leader)
        })?;
    }
    world.move_leader(old_leader)?;
    world.publish_batches(2)?;
    let acknowledged_offset = world.acknowledged_offset(waiting);
    world.expect(
        acknowledged_offset
            .is_none_or(|acknowledged_offset| acknowledged_offset == original_offset),
        "the acknowledgement has the record's committed offset",
    )?;
    world.expect(
        world.acknowledged_offset(lost).is_none(),
        "the truncated batch is not acknowledged",
    )?;
    let retry_offset = world.send_until_acknowledged(old_leader, batch)?;
    world.expect(
        retry_offset == original_offset,
        "a duplicate returns the original offset",
    )
}

/// The leader crashes and a follower loses its disk, at a different election step in each variant.
fn disk_wiped_during_election(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let voters = world.voters()?;
    let step = variant / 2;
    let unmounts = variant % 2 == 1;
    world.plan.restart_delay_us = 20_000;
    world.kill(voters[0]);
    world.run_steps(step)?;
    let lost = voters[1];
    world.expect(
        world.may_lose(&[lost]),
        "the partition tolerates the loss of one replica",
    )?;
    world.power_off(lost);
    if unmounts {
        world.unmount(lost)
    } else {
        world.wipe_disks(lost)
    }
    world.publish_batches(2)?;
    if unmounts {
        world.power_off(lost);
        world.mount(lost);
        world.publish_batches(2)?;
    }
    Ok(())
}

pub(super) fn one_spare_broker() -> Plan {
    Plan {
        zones: vec!["a", "b", "c", "c"],
        ..Plan::fault_free()
    }
}

/// A replica moves within its zone, while that zone or another one is lost.
fn zone_loss_during_replica_move(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let partition = world.first_partition();
    let step = variant / 3 * 4;
    let failure_case = variant % 3;
    let has_replica = |id| world.consensus.image.replica(partition, id).is_some();
    let (from, to) = if has_replica(BrokerId(3)) {
        (BrokerId(3), BrokerId(4))
    } else {
        (BrokerId(4), BrokerId(3))
    };
    world.move_controller(BrokerId(2))?;
    world.submit_command(AdminCommand::MoveReplica {
        partition,
        from,
        to,
    })?;
    world.run_steps(step)?;
    let lost = match failure_case {
        0 => vec![from, to],
        1 => vec![BrokerId(1)],
        _ => vec![from],
    };
    for id in &lost {
        world.broker_mut(*id).stays_down = true;
        world.power_off(*id);
    }
    world.publish_batches(2)?;
    if failure_case == 2 {
        // The replacement also fails, and the controller changes.
        world.stop_broker(to);
        world.plan.stale_controller_us = 3_000_000;
        world.move_controller(BrokerId(1))?;
        world.publish_batches(2)?;
        world.restart_broker(to);
    }
    lost.iter().for_each(|id| world.restart_broker(*id));
    world.publish_batches(2)
}

fn many_writes_in_flight() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.log.writes_in_flight_max = 4;
    plan.core.log.parallel_bytes_min = 1;
    plan.core.log.checkpoint_bytes = 8 << 10;
    plan.disk_latency_us = 10_000;
    // These disks seal 50 segments a second. With 64 KiB each, the producers would overload the log permanently.
    plan.topics[0].settings.segment_bytes = 256 << 10;
    plan.sizes.block_one_in = 2;
    plan.clients = (2, 2, 1, 0);
    plan.client_pause_us = 5_000;
    plan
}

/// All three brokers lose power with in-flight writes that persist in arbitrary order.
fn cluster_wide_power_loss(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    world.run_for_ms(200 + 7 * variant)?;
    let voters = world.voters()?;
    if variant % 3 == 2 {
        // Create a divergent tail that crosses a checkpoint and is truncated just before the power
        // loss.
        world.move_controller(voters[1])?;
        world.isolate(voters[0]);
        for _ in 0..12 {
            world.send_to(voters[0]);
        }
        world.await_new_leader(voters[0])?;
        world.reconnect(voters[0]);
        world.run_for_ms(variant)?;
    }
    world.plan.restart_delay_us = 100_000;
    for id in world.broker_ids() {
        world.power_off(id);
    }
    if variant % 3 == 1 {
        let partition = world.first_partition();
        world.corrupt_last_batch(voters[2], partition);
    }
    world.publish_batches(2)
}

pub(super) fn small_retention() -> Plan {
    let mut plan = Plan::fault_free();
    plan.topics[0].settings.segment_bytes = 8 << 10;
    plan.topics[0].settings.retention_bytes = Some(8 << 10);
    plan.sizes.block_one_in = 2;
    plan.core.log.checkpoint_bytes = 8 << 10;
    plan
}

/// Switches the topic from size-based to time-based retention.
fn set_one_week_retention(world: &mut World) {
    let partition = world.first_partition();
    let topic = world.consensus.image.topic(partition.topic);
    if let Some((expected, mut settings)) = topic.map(|topic| (topic.tag(), topic.settings.clone()))
    {
        settings.retention_bytes = None;
        settings.retention_ms = Some(7 * 24 * 3_600_000);
        world.commit(MetadataRecord::TopicChanged {
            expected,
            added: Vec::new(),
            topic: partition.topic,
            settings,
        });
    }
}

fn log_start_offset(world: &World, id: BrokerId) -> Option<Offset> {
    let (_, replica, _) = world.broker(id).replica(world.first_partition())?;
    Some(replica.log().start())
}

/// A follower falls behind the log start offset and is killed while resetting its log. After the
/// old leader stops, an empty log may be elected.
fn retention_under_faults(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(5)?;
    let voters = world.voters()?;
    world.move_controller(voters[1])?;
    world.stop_broker(voters[2]);
    world.publish_batches(30)?;
    if variant % 4 == 3 {
        set_one_week_retention(world);
        world.run_for_ms(1_000)?;
        let before = log_start_offset(world, voters[0]);
        // All records would expire if retention used only the leader's clock.
        world.broker_mut(voters[0]).wall_offset_ms = 366 * 24 * 3_600_000;
        world.run_for_ms(3_000)?;
        let is_retained = log_start_offset(world, voters[0]) == before;
        world.expect(
            is_retained,
            "a clock step on the leader alone deletes no records",
        )?;
    }
    world.run_for_ms(3_000)?;
    world.publish_batches(5)?;
    world.plan.restart_delay_us = 5_000;
    world.restart_broker(voters[2]);
    world.run_steps(2 * variant)?;
    world.kill(voters[2]);
    if variant.is_multiple_of(2) {
        world.publish_batches(3)?;
    }
    world.run_until("the lagging follower catches up", |world| {
        world.is_in_sync(voters[2])
    })?;
    world.stop_broker(voters[0]);
    world.publish_batches(2)?;
    world.restart_broker(voters[0]);
    // Partition the controller from two voters that remain connected to each other.
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(voters[0])
    })?;
    let leader = world.voters()?[0];
    let other = world.voters()?[1];
    let last = world.third_broker(leader, other);
    world.move_controller(last)?;
    world.isolate(last);
    world.run_for_ms(2_000)?;
    world.reconnect(last);
    world.publish_batches(2)
}
