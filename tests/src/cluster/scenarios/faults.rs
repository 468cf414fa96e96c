//! What other brokers of this kind have got wrong: the rows of "Replication" in `docs/FAULTS.md`.

use corelog_engine::controller::Wish;
use corelog_engine::identity::BrokerId;
use corelog_engine::metadata::{DEFAULT_TENANT, MetadataRecord};

use super::Scenario;
use super::script::is_append;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::sim::batches::Signature;
use crate::sim::violation::Checked;

/// All of them, row by row.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "uncommitted-records-are-not-shown",
        about: "uncommitted records shown",
        variants: 1,
        plan: Plan::calm,
        play: uncommitted_records_are_not_shown,
    },
    Scenario {
        name: "two-quick-failovers-leave-one-log",
        about: "divergence after two quick failovers",
        variants: 1,
        plan: Plan::calm,
        play: two_quick_failovers_leave_one_log,
    },
    Scenario {
        name: "nobody-acknowledges-alone",
        about: "last replica standing lost its tail",
        variants: 2,
        plan: Plan::calm,
        play: nobody_acknowledges_alone,
    },
    Scenario {
        name: "no-epoch-is-led-twice",
        about: "the same epoch led twice",
        variants: 40,
        plan: Plan::calm,
        play: no_epoch_is_led_twice,
    },
    Scenario {
        name: "one-change-of-voters-at-a-time",
        about: "disjoint quorums",
        variants: 3,
        plan: two_spare_brokers,
        play: one_change_of_voters_at_a_time,
    },
    Scenario {
        name: "the-end-does-not-go-back",
        about: "latest offset goes back after an election",
        variants: 2,
        plan: many_readers,
        play: the_end_does_not_go_back,
    },
    Scenario {
        name: "producers-follow-a-cut",
        about: "watermark or producer state lags truncation",
        variants: 1,
        plan: Plan::calm,
        play: producers_follow_a_cut,
    },
    Scenario {
        name: "a-topic-made-again-acknowledges-nothing-of-the-old-one",
        about: "a delete and re-create during a send is acknowledged",
        variants: 2,
        plan: Plan::calm,
        play: a_topic_made_again,
    },
];

/// An old leader with a tail of its own hears of the new watermark and of the divergence at once, while readers
/// wait on it.
fn uncommitted_records_are_not_shown(world: &mut World, _: u64) -> Checked {
    world.publish_some(2)?;
    let old = world.roles()?[0];
    world.let_control(world.roles()?[1])?;
    world.cut_off(old);
    let tail = [world.send_to(old), world.send_to(old), world.send_to(old)];
    world.poll(old, world.committed_end());
    let new = world.await_other_leader(old)?;
    world.publish_some(5)?;
    world.poll(old, 0);
    world.join(old);
    world.until("the old leader follows", |world| world.holds_all(old))?;
    world.expect(world.leader() == Some(new), "the new leader stays")?;
    let is_kept = tail.iter().any(|one| world.acknowledged(*one).is_some());
    world.expect(!is_kept, "the old leader's tail was never acknowledged")
}

/// A leads, then B, then A, and each leaves a tail that nobody else has.
fn two_quick_failovers_leave_one_log(world: &mut World, _: u64) -> Checked {
    world.publish_some(2)?;
    let first = world.roles()?[0];
    let third = world.roles()?[2];
    world.let_control(third)?;
    world.cut_off(first);
    world.send_to(first);
    world.send_to(first);
    // The second leader gets nothing out.
    world.network.hold(is_append);
    let second = world.await_other_leader(first)?;
    world.pass_ms(100)?;
    world.send_to(second);
    world.pass_ms(100)?;
    let other = world
        .roles()?
        .into_iter()
        .find(|id| ![first, second].contains(id));
    world.let_control(other.unwrap_or(first))?;
    world.cut_off(second);
    world.join(first);
    world.cut_off(second);
    world.await_other_leader(second)?;
    world.release();
    world.publish_some(2)?;
    world.join(second);
    world.until("the second leader follows", |world| world.holds_all(second))
}

/// All but one go, and that one loses power: it has acknowledged nothing alone, and does not lead by its length.
fn nobody_acknowledges_alone(world: &mut World, variant: u64) -> Checked {
    world.publish_some(3)?;
    let roles = world.roles()?;
    let last = roles[0];
    world.take_down(roles[1]);
    world.take_down(roles[2]);
    let alone = [world.send_to(last), world.send_to(last)];
    world.pass_ms(3_000)?;
    let is_kept = alone.iter().any(|one| world.acknowledged(*one).is_some());
    world.expect(!is_kept, "nothing is acknowledged by one disk")?;
    world.broker_mut(last).stays_down = true;
    world.cut_power(last);
    world.bring_back(roles[1]);
    world.bring_back(roles[2]);
    if variant == 0 {
        world.publish_some(2)?;
    }
    world.bring_back(last);
    world.publish_some(1)
}

/// Whoever is about to lead is killed at every step of its election, and starts again at once.
fn no_epoch_is_led_twice(world: &mut World, variant: u64) -> Checked {
    world.publish_some(2)?;
    let roles = world.roles()?;
    let epoch = world.epoch();
    world.let_control(roles[2])?;
    world.plan.restart_us = 1_000;
    world.take_down(roles[0]);
    world.until("an election", |world| world.epoch() > epoch)?;
    for id in &roles[1..] {
        if let Some(life) = &mut world.broker_mut(*id).life {
            life.steps_left = 1 + variant;
        }
    }
    world.publish_some(2)?;
    world.bring_back(roles[0]);
    Ok(())
}

fn two_spare_brokers() -> Plan {
    Plan {
        zones: vec!["a", "b", "c", "b", "c"],
        ..Plan::calm()
    }
}

/// Two replicas are to move at once, and two controllers believe that they are in office.
fn one_change_of_voters_at_a_time(world: &mut World, variant: u64) -> Checked {
    world.publish_some(2)?;
    world.plan.stale_office_us = 5_000_000;
    let partition = world.the_partition();
    let voters = world.roles()?;
    let moves = voters.iter().filter_map(|from| {
        let zone = world.broker(*from).zone;
        let mut others = world.brokers.iter().filter(|broker| broker.zone == zone);
        let to = others.find(|broker| !voters.contains(&broker.id))?.id;
        Some((*from, to))
    });
    let moves: Vec<(BrokerId, BrokerId)> = moves.collect();
    world.expect(moves.len() == 2, "two replicas can move")?;
    for (from, to) in moves.iter().copied() {
        world.wish(Wish::MoveReplica {
            partition,
            from,
            to,
        })?;
        if variant > 0 {
            let controller = world.consensus.leader;
            let next = BrokerId(controller.map_or(1, |id| id.0 % 3 + 1));
            world.let_control(next)?;
        }
        if variant > 1 {
            world.publish_some(1)?;
        }
    }
    world.publish_some(3)?;
    let wishes = moves.iter().map(|(from, to)| Wish::MoveReplica {
        partition,
        from: *from,
        to: *to,
    });
    let wishes: Vec<Wish> = wishes.collect();
    world.wish_until(&wishes, "both moves are done", |world| {
        let image = &world.consensus.image;
        let votes = |id| {
            let replica = image.replica(partition, id);
            replica.is_some_and(|replica| replica.votes.established)
        };
        moves.iter().all(|(from, to)| votes(*to) && !votes(*from))
    })
}

fn many_readers() -> Plan {
    Plan {
        clients: (1, 0, 4, 0),
        pause_us: 3_000,
        ..Plan::calm()
    }
}

/// Readers ask for the end all the time while a leader is killed, or cut off.
fn the_end_does_not_go_back(world: &mut World, variant: u64) -> Checked {
    for _ in 0..3 {
        world.pass_ms(300)?;
        let old = world.roles()?[0];
        let epoch = world.epoch();
        world.let_control(world.roles()?[1])?;
        if variant == 0 {
            world.kill(old);
            // It may be back before the others have answered, and lead again.
            world.until("a leader in a later epoch", |world| {
                world.epoch() > epoch && world.leader().is_some()
            })?;
        } else {
            world.cut_off(old);
            world.await_other_leader(old)?;
        }
        world.pass_ms(500)?;
        world.join(old);
        world.until("the old leader follows", |world| world.holds_all(old))?;
    }
    Ok(())
}

/// A producer's batches are cut off with its leader's tail, kept elsewhere, and sent to that leader again when it
/// leads once more.
fn producers_follow_a_cut(world: &mut World, _: u64) -> Checked {
    let signed = |sequence| Signature {
        id: 77,
        epoch: 0,
        sequence,
    };
    let partition = world.the_partition();
    let old = world.roles()?[0];
    world.let_control(world.roles()?[1])?;
    let mut next = 0;
    let mut batches = Vec::new();
    for _ in 0..4 {
        let batch = world.build(partition, Some(signed(next)));
        next += world.ledger.sent(batch).built.stamps.len() as i32;
        batches.push(batch);
    }
    world.send_until_kept(old, batches[0])?;
    world.cut_off(old);
    world.send_batch(old, batches[1]);
    world.send_batch(old, batches[2]);
    let new = world.await_other_leader(old)?;
    world.publish_some(2)?;
    let kept = world.send_until_kept(new, batches[1])?;
    world.join(old);
    world.until("the old leader follows", |world| world.holds_all(old))?;
    world.move_leader(old)?;
    let again = world.send_until_kept(old, batches[1])?;
    world.expect(kept == again, "a repeat gets its first offset")?;
    world.send_until_kept(old, batches[2])?;
    world.send_until_kept(old, batches[3])?;
    Ok(())
}

/// A topic goes and comes back under its name while appends of the old one are on their way.
fn a_topic_made_again(world: &mut World, variant: u64) -> Checked {
    world.publish_some(1)?;
    let old = world.the_partition();
    let leader = world.roles()?[0];
    world.network.hold(is_append);
    let lost = world.send_to(leader);
    world.pass_ms(50)?;
    let topic = world.consensus.image.topic_named(DEFAULT_TENANT, "orders");
    let topic = topic.map_or(old.topic, |topic| topic.id);
    world.commit(MetadataRecord::TopicDeleted {
        topic,
        expected: None,
    });
    if variant == 0 {
        world.pass_ms(200)?;
    }
    let plan = world.plan.topics[0].clone();
    world.create_topic(&plan);
    world.pass_ms(200)?;
    world.ledger.delete(old);
    world.release();
    world.publish_some(2)?;
    world.pass_ms(4_000)?;
    world.expect(
        world.acknowledged(lost).is_none(),
        "nothing of the old topic is kept",
    )
}
