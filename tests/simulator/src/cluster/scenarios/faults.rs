//! Replication bugs known from similar systems.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::BrokerId;
use corelog_engine::metadata::MetadataRecord;
use corelog_engine::tenant::DEFAULT_TENANT;

use super::Scenario;
use super::script::is_append;
use crate::batches::ProducerSequence;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module, in table order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "uncommitted-records-are-not-served",
        description: "consumers see uncommitted records",
        variants: 1,
        plan: Plan::fault_free,
        run: uncommitted_records_are_not_served,
    },
    Scenario {
        name: "logs-converge-after-two-failovers",
        description: "divergence after two quick failovers",
        variants: 1,
        plan: Plan::fault_free,
        run: logs_converge_after_two_failovers,
    },
    Scenario {
        name: "no-acknowledgement-without-quorum",
        description: "last replica standing lost its tail",
        variants: 2,
        plan: Plan::fault_free,
        run: no_acknowledgement_without_quorum,
    },
    Scenario {
        name: "no-epoch-is-led-twice",
        description: "the same epoch led twice",
        variants: 40,
        plan: Plan::fault_free,
        run: no_epoch_is_led_twice,
    },
    Scenario {
        name: "one-change-of-voters-at-a-time",
        description: "disjoint quorums",
        variants: 3,
        plan: two_spare_brokers,
        run: one_change_of_voters_at_a_time,
    },
    Scenario {
        name: "latest-offset-is-monotonic",
        description: "latest offset decreases after an election",
        variants: 2,
        plan: many_consumers,
        run: latest_offset_is_monotonic,
    },
    Scenario {
        name: "truncation-rolls-back-producer-state",
        description: "high watermark or producer state lags truncation",
        variants: 1,
        plan: Plan::fault_free,
        run: truncation_rolls_back_producer_state,
    },
    Scenario {
        name: "topic-recreated-during-publish",
        description: "a publish is acknowledged although its topic was deleted and recreated",
        variants: 2,
        plan: Plan::fault_free,
        run: topic_recreated_during_publish,
    },
];

/// A former leader with a divergent tail learns of the new high watermark and the divergence
/// together, while consumers long-poll it.
fn uncommitted_records_are_not_served(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(2)?;
    let old = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    world.isolate(old);
    let tail = [world.send_to(old), world.send_to(old), world.send_to(old)];
    world.long_poll(old, world.committed_end());
    let new = world.await_new_leader(old)?;
    world.publish_batches(5)?;
    world.long_poll(old, 0);
    world.reconnect(old);
    world.run_until("the old leader catches up", |world| world.is_in_sync(old))?;
    world.expect(
        world.leader() == Some(new),
        "the new leader keeps leadership",
    )?;
    let is_acknowledged = tail
        .iter()
        .any(|publish| world.acknowledged_offset(*publish).is_some());
    world.expect(
        !is_acknowledged,
        "the old leader's tail was never acknowledged",
    )
}

/// Leadership moves from A to B and back, and each leader leaves an unreplicated tail.
fn logs_converge_after_two_failovers(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(2)?;
    let first = world.voters()?[0];
    let third = world.voters()?[2];
    world.move_controller(third)?;
    world.isolate(first);
    world.send_to(first);
    world.send_to(first);
    // Prevent the second leader from replicating.
    world.network.hold(is_append);
    let second = world.await_new_leader(first)?;
    world.run_for_ms(100)?;
    world.send_to(second);
    world.run_for_ms(100)?;
    let other = world
        .voters()?
        .into_iter()
        .find(|id| ![first, second].contains(id));
    world.move_controller(other.unwrap_or(first))?;
    world.isolate(second);
    world.reconnect(first);
    world.isolate(second);
    world.await_new_leader(second)?;
    world.release_messages();
    world.publish_batches(2)?;
    world.reconnect(second);
    world.run_until("the second leader catches up", |world| {
        world.is_in_sync(second)
    })
}

/// Both followers stop, and then the leader loses power. It must not acknowledge without a quorum,
/// or win an election on log length alone.
fn no_acknowledgement_without_quorum(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(3)?;
    let voters = world.voters()?;
    let last = voters[0];
    world.stop_broker(voters[1]);
    world.stop_broker(voters[2]);
    let unreplicated = [world.send_to(last), world.send_to(last)];
    world.run_for_ms(3_000)?;
    let is_acknowledged = unreplicated
        .iter()
        .any(|publish| world.acknowledged_offset(*publish).is_some());
    world.expect(!is_acknowledged, "a single replica acknowledges no publish")?;
    world.broker_mut(last).stays_down = true;
    world.power_off(last);
    world.restart_broker(voters[1]);
    world.restart_broker(voters[2]);
    if variant == 0 {
        world.publish_batches(2)?;
    }
    world.restart_broker(last);
    world.publish_batches(1)
}

/// The candidates are killed during an election, at a different step in each variant, and restart
/// immediately.
fn no_epoch_is_led_twice(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    let voters = world.voters()?;
    let epoch = world.epoch();
    world.move_controller(voters[2])?;
    world.plan.restart_delay_us = 1_000;
    world.stop_broker(voters[0]);
    world.run_until("an election starts", |world| world.epoch() > epoch)?;
    for id in &voters[1..] {
        if let Some(incarnation) = &mut world.broker_mut(*id).incarnation {
            incarnation.steps_left = 1 + variant;
        }
    }
    world.publish_batches(2)?;
    world.restart_broker(voters[0]);
    Ok(())
}

fn two_spare_brokers() -> Plan {
    Plan {
        zones: vec!["a", "b", "c", "b", "c"],
        ..Plan::fault_free()
    }
}

/// Two replicas move concurrently while two controllers consider themselves active.
fn one_change_of_voters_at_a_time(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(2)?;
    world.plan.stale_controller_us = 5_000_000;
    let partition = world.first_partition();
    let voters = world.voters()?;
    let moves = voters.iter().filter_map(|from| {
        let zone = world.broker(*from).zone;
        let mut others = world.brokers.iter().filter(|broker| broker.zone == zone);
        let to = others.find(|broker| !voters.contains(&broker.id))?.id;
        Some((*from, to))
    });
    let moves: Vec<(BrokerId, BrokerId)> = moves.collect();
    world.expect(moves.len() == 2, "two replicas can move")?;
    for (from, to) in moves.iter().copied() {
        world.submit_command(AdminCommand::MoveReplica {
            partition,
            from,
            to,
        })?;
        if variant > 0 {
            let controller = world.consensus.leader;
            let next = BrokerId(controller.map_or(1, |id| id.0 % 3 + 1));
            world.move_controller(next)?;
        }
        if variant > 1 {
            world.publish_batches(1)?;
        }
    }
    world.publish_batches(3)?;
    let commands = moves.iter().map(|(from, to)| AdminCommand::MoveReplica {
        partition,
        from: *from,
        to: *to,
    });
    let commands: Vec<AdminCommand> = commands.collect();
    world.submit_until(&commands, "both moves are done", |world| {
        let image = &world.consensus.image;
        let votes = |id| {
            let replica = image.replica(partition, id);
            replica.is_some_and(|replica| replica.votes.established)
        };
        moves.iter().all(|(from, to)| votes(*to) && !votes(*from))
    })
}

fn many_consumers() -> Plan {
    Plan {
        clients: (1, 0, 4, 0),
        client_pause_us: 3_000,
        ..Plan::fault_free()
    }
}

/// Consumers continuously query the latest offset while leaders are killed or isolated.
fn latest_offset_is_monotonic(world: &mut World, variant: u64) -> CheckResult {
    for _ in 0..3 {
        world.run_for_ms(300)?;
        let old = world.voters()?[0];
        let epoch = world.epoch();
        world.move_controller(world.voters()?[1])?;
        if variant == 0 {
            world.kill(old);
            // The broker may restart before the others respond, and be reelected.
            world.run_until("a later epoch has a leader", |world| {
                world.epoch() > epoch && world.leader().is_some()
            })?;
        } else {
            world.isolate(old);
            world.await_new_leader(old)?;
        }
        world.run_for_ms(500)?;
        world.reconnect(old);
        world.run_until("the old leader catches up", |world| world.is_in_sync(old))?;
    }
    Ok(())
}

/// A producer's batches are truncated from a deposed leader. The producer retries on the new
/// leader, and again on the original leader after it regains leadership.
fn truncation_rolls_back_producer_state(world: &mut World, _: u64) -> CheckResult {
    let with_sequence = |sequence| ProducerSequence {
        id: 77,
        epoch: 0,
        sequence,
    };
    let partition = world.first_partition();
    let old = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    let mut next = 0;
    let mut batches = Vec::new();
    for _ in 0..4 {
        let batch = world.build_batch(partition, Some(with_sequence(next)));
        next += world.ledger.sent(batch).batch.timestamps.len() as i32;
        batches.push(batch);
    }
    world.send_until_acknowledged(old, batches[0])?;
    world.isolate(old);
    world.send_batch(old, batches[1]);
    world.send_batch(old, batches[2]);
    let new = world.await_new_leader(old)?;
    world.publish_batches(2)?;
    let original_offset = world.send_until_acknowledged(new, batches[1])?;
    world.reconnect(old);
    world.run_until("the old leader catches up", |world| world.is_in_sync(old))?;
    world.move_leader(old)?;
    let retry_offset = world.send_until_acknowledged(old, batches[1])?;
    world.expect(
        original_offset == retry_offset,
        "a duplicate returns the original offset",
    )?;
    world.send_until_acknowledged(old, batches[2])?;
    world.send_until_acknowledged(old, batches[3])?;
    Ok(())
}

/// A topic is deleted and recreated under the same name while its appends are in flight.
fn topic_recreated_during_publish(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let old = world.first_partition();
    let leader = world.voters()?[0];
    world.network.hold(is_append);
    let lost = world.send_to(leader);
    world.run_for_ms(50)?;
    let topic = world.consensus.image.topic_named(DEFAULT_TENANT, "orders");
    let topic = topic.map_or(old.topic, |topic| topic.id);
    world.commit(MetadataRecord::TopicDeleted {
        topic,
        expected: None,
        retry_topics: Vec::new(),
    });
    if variant == 0 {
        world.run_for_ms(200)?;
    }
    let plan = world.plan.topics[0].clone();
    world.create_topic(&plan);
    world.run_for_ms(200)?;
    world.ledger.mark_deleted(old);
    world.release_messages();
    world.publish_batches(2)?;
    world.run_for_ms(4_000)?;
    world.expect(
        world.acknowledged_offset(lost).is_none(),
        "the publish to the deleted topic is not acknowledged",
    )
}
