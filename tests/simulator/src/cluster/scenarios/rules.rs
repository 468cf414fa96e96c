//! Scenarios for rules in `docs/replication.md` that matter only after a specific sequence of rare
//! events, which random runs miss. Each passes normally and fails when its rule is disabled
//! ([`corelog_engine::mutations`]).

use corelog_engine::ids::BrokerId;
use corelog_engine::log::LogPhase;
use corelog_engine::partition::protocol::{Append, PeerBody};

use super::Scenario;
use super::script::{is_acknowledgement, is_append, long_client_timeout};
use crate::cluster::network::{Envelope, Payload};
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::{CheckResult, Violation};
use crate::volume::Volume;

/// The scenarios of this module, in rule order.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "late-acknowledgement-from-old-epoch",
        description: "AcknowledgementOfEpoch: the leader counts only acknowledgements from its own epoch",
        variants: 1,
        plan: Plan::fault_free,
        run: late_acknowledgement_from_old_epoch,
    },
    Scenario {
        name: "disk-silently-loses-promise",
        description: "RecordedPromise: a restarted replica promises the epoch in the metadata before \
         accepting appends",
        variants: 1,
        plan: Plan::fault_free,
        run: disk_silently_loses_promise,
    },
    Scenario {
        name: "late-append-after-follower-restart",
        description: "AgreedAcknowledgement: a follower adopts an epoch entry only if its log matches up to \
         that entry",
        variants: 1,
        plan: one_batch_per_append,
        run: late_append_after_follower_restart,
    },
    Scenario {
        name: "stalled-write-across-epochs",
        description: "LandedWrites: promises and overwrites wait for in-flight writes",
        variants: 2,
        plan: Plan::fault_free,
        run: stalled_write_across_epochs,
    },
    Scenario {
        name: "epoch-commits-only-older-records",
        description: "EntryInAnswer: an election response reports the newest epoch entry, not the last \
         record's epoch",
        variants: 1,
        plan: Plan::fault_free,
        run: epoch_commits_only_older_records,
    },
    Scenario {
        name: "partial-tail-reaches-quorum",
        description: "EntryBeforeCommit: older records commit only after a quorum has the epoch entry",
        variants: 1,
        plan: one_batch_per_append,
        run: partial_tail_reaches_quorum,
    },
    Scenario {
        name: "offset-reused-during-publish",
        description: "OwnBatch: a publish is not acknowledged when a different batch commits at its offset",
        variants: 2,
        plan: long_client_timeout,
        run: offset_reused_during_publish,
    },
    Scenario {
        name: "high-watermark-before-truncation",
        description: "AgreedWatermark: a follower serves no records beyond its match offset",
        variants: 1,
        plan: Plan::fault_free,
        run: high_watermark_before_truncation,
    },
    Scenario {
        name: "follower-misses-empty-epochs",
        description: "EntriesInOrder: a follower skips no epoch entry",
        variants: 2,
        plan: Plan::fault_free,
        run: follower_misses_empty_epochs,
    },
    Scenario {
        name: "quiesced-follower-is-fenced",
        description: "AgreementEndsWithRole: a link's heartbeats do not speak for a follower that has promised a newer epoch",
        variants: 1,
        plan: Plan::fault_free,
        run: quiesced_follower_is_fenced,
    },
    Scenario {
        name: "idle-partition-with-stalled-follower",
        description: "AcknowledgedBeforeQuiesced: a follower that lacks records keeps its own heartbeats",
        variants: 1,
        plan: Plan::fault_free,
        run: idle_partition_with_stalled_follower,
    },
];

fn one_batch_per_append() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.replication.append_bytes = 1;
    plan
}

fn as_append(envelope: &Envelope) -> Option<&Append> {
    match &envelope.payload {
        Payload::Peer(_, message) => match &message.body {
            PeerBody::Append(append) => Some(append),
            _ => None,
        },
        _ => None,
    }
}

fn has_batches(envelope: &Envelope) -> bool {
    as_append(envelope).is_some_and(|append| !append.batches.is_empty())
}

fn log_end_offset(world: &World, id: BrokerId) -> u64 {
    let replica = world.broker(id).replica(world.first_partition());
    replica.map_or(0, |(_, replica, _)| replica.log().end().get())
}

/// Creates two successive leaders with unreplicated tails of `batches[0]` and `batches[1]` batches.
///
/// The second leader ends up isolated, so the first can be reelected with the third replica. That
/// replica was lagging and could not adopt the second leader's epoch entry. Returns the three
/// brokers in that order.
fn create_divergent_leaders(
    world: &mut World,
    batches: [usize; 2],
) -> Result<[BrokerId; 3], Violation> {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let first = voters[0];
    let second = voters[1];
    let last = voters[2];
    world.move_controller(last)?;
    world
        .network
        .hold(move |envelope| envelope.to == last && has_batches(envelope));
    world.publish_batches(1)?;
    world.isolate(first);
    (0..batches[0]).for_each(|_| {
        world.send_to(first);
    });
    world.await_new_leader(first)?;
    world.run_for_ms(50)?;
    (0..batches[1]).for_each(|_| {
        world.send_to(second);
    });
    world.run_for_ms(50)?;
    world.reconnect(first);
    world.isolate(second);
    world.network.stop_holding();
    Ok([first, second, last])
}

/// Isolates one broker and reconnects another, waits for a new leader, and then lets both catch up.
fn swap_isolated_broker(
    world: &mut World,
    to_isolate: BrokerId,
    to_reconnect: BrokerId,
) -> CheckResult {
    world.reconnect(to_reconnect);
    world.isolate(to_isolate);
    world.network.stop_holding();
    world.await_new_leader(to_isolate)?;
    world.publish_batches(1)?;
    world.reconnect(to_isolate);
    world.await_in_sync(&[to_isolate, to_reconnect])
}

/// A leader crashes, loses batches that only one follower stored, and is reelected without that
/// follower. Then the follower's old acknowledgements arrive.
fn late_acknowledgement_from_old_epoch(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let leader = voters[0];
    let ahead = voters[1];
    let other = voters[2];
    world.move_controller(other)?;
    world.stall_batches(leader);
    world.network.hold(move |envelope| {
        let is_delayed_ack = envelope.from == ahead && is_acknowledgement(envelope);
        is_delayed_ack || (envelope.to == other && has_batches(envelope))
    });
    (0..4).for_each(|_| {
        world.send_to(leader);
    });
    world.run_for_ms(100)?;
    let mut late = world.network.release();
    late.retain(is_acknowledgement);
    world.isolate(ahead);
    world.plan.restart_delay_us = 1_000;
    world.kill(leader);
    world.resume(leader);
    world.move_leader(leader)?;
    world.run_for_ms(500)?;
    world
        .network
        .hold(move |envelope| envelope.to == other && has_batches(envelope));
    (0..30).for_each(|_| {
        world.send_to(leader);
    });
    world.run_for_ms(100)?;
    world.network.reconnect(ahead, leader);
    late.into_iter()
        .for_each(|envelope| world.transmit(envelope));
    world.run_for_ms(100)?;
    swap_isolated_broker(world, leader, ahead)
}

/// An isolated leader with an unreplicated record is replaced. A follower of the new leader
/// restarts with its disks rolled back to the old epoch, and the old leader contacts it first.
fn disk_silently_loses_promise(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(3)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    world.move_controller(voters[2])?;
    world.await_in_sync(&voters)?;
    world.run_for_ms(100)?;
    let snapshot_disks = |world: &World, id| -> Vec<Volume> {
        let disks = world.broker(id).disks.iter();
        disks.map(Volume::snapshot).collect()
    };
    let snapshots = [
        snapshot_disks(world, voters[1]),
        snapshot_disks(world, voters[2]),
    ];
    world.isolate(old_leader);
    world.send_to(old_leader);
    let leader = world.await_new_leader(old_leader)?;
    world.publish_batches(1)?;
    let follower = world.third_broker(old_leader, leader);
    world.stop_broker(follower);
    let [first, second] = snapshots;
    let disks = if follower == voters[1] { first } else { second };
    world.roll_back_disks(follower, disks);
    world.disconnect(follower, leader);
    world.network.reconnect(old_leader, follower);
    world.network.reconnect(follower, old_leader);
    world.restart_broker(follower);
    world.run_for_ms(1_500)?;
    world.reconnect(old_leader);
    world.reconnect(follower);
    world.publish_batches(1)
}

/// A caught-up follower restarts, which resets its match offset. Its first message is a delayed
/// append from when it was lagging. Then the leader is isolated, leaving only this follower with
/// the last record.
fn late_append_after_follower_restart(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    let slow = voters[2];
    world.move_controller(voters[1])?;
    let lagging_end = log_end_offset(world, slow);
    world.isolate(slow);
    world.publish_batches(3)?;
    let epoch = world.epoch();
    world.kill(old_leader);
    world.run_until("another epoch has a leader", |world| {
        world.epoch() > epoch && world.leader().is_some()
    })?;
    let leader = world.voters()?[0];
    world.network.hold(move |envelope| {
        let is_first = |append: &Append| append.preceding.offset.get() == lagging_end;
        envelope.to == slow && has_batches(envelope) && as_append(envelope).is_some_and(is_first)
    });
    world.reconnect(slow);
    world.run_until("an append is held", |world| {
        !world.network.held().is_empty()
    })?;
    let late = world.network.release();
    world.run_until("the slow follower catches up", |world| {
        world.is_in_sync(slow)
    })?;
    let other = world.third_broker(leader, slow);
    world.move_controller(other)?;
    world
        .network
        .hold(move |envelope| envelope.to == other && is_append(envelope));
    world.publish_batches(1)?;
    // From here on, only the delayed appends are delivered.
    world.network.hold(is_append);
    world.plan.restart_delay_us = 1_000;
    world.kill(slow);
    let partition = world.first_partition();
    world.run_until("the follower's log is open", |world| {
        let replica = world.broker(slow).replica(partition);
        replica.is_some_and(|(_, replica, _)| replica.log().phase() == LogPhase::Ready)
    })?;
    late.into_iter()
        .for_each(|envelope| world.transmit(envelope));
    world.run_for_ms(50)?;
    swap_isolated_broker(world, leader, other)
}

/// Variant 0: a follower has a write in flight when an election needs its promise. Variant 1: a
/// deposed leader has a write in flight when it learns that its log diverges at that offset.
fn stalled_write_across_epochs(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    world.move_controller(voters[1])?;
    let stalled = if variant == 0 { voters[2] } else { old_leader };
    world.stall_batches(stalled);
    if variant == 0 {
        world.send_to(old_leader);
        world.run_for_ms(50)?;
        world.isolate(old_leader);
    } else {
        world.isolate(old_leader);
        world.send_to(old_leader);
        world.await_new_leader(old_leader)?;
        world.reconnect(old_leader);
    }
    world.run_for_ms(3_000)?;
    world.resume(stalled);
    world.await_new_leader(old_leader)?;
    world.publish_batches(1)?;
    world.reconnect(old_leader);
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(old_leader)
    })
}

/// The third epoch commits a record from the first and appends none itself. The next election
/// includes the second epoch's leader, which has an unreplicated record.
fn epoch_commits_only_older_records(world: &mut World, _: u64) -> CheckResult {
    let [first, second, _] = create_divergent_leaders(world, [1, 1])?;
    let end = log_end_offset(world, first);
    world.run_until("the old record is committed", |world| {
        world.committed_end() >= end
    })?;
    swap_isolated_broker(world, first, second)
}

/// The third epoch replicates one of two records from the first to a quorum; its epoch entry
/// follows both. The next election includes the second epoch's leader, which has neither.
fn partial_tail_reaches_quorum(world: &mut World, _: u64) -> CheckResult {
    let [first, second, last] = create_divergent_leaders(world, [2, 0])?;
    let end = log_end_offset(world, second);
    world.network.hold(move |envelope| {
        let is_remainder = |append: &Append| append.preceding.offset.get() > end;
        has_batches(envelope) && as_append(envelope).is_some_and(is_remainder)
    });
    world.run_until("the first batch of the tail is replicated", |world| {
        log_end_offset(world, last) > end
    })?;
    world.run_for_ms(100)?;
    swap_isolated_broker(world, first, second)
}

/// A publish is pending on an isolated leader. The new leader commits another record at its offset,
/// and the old leader learns of that commit.
fn offset_reused_during_publish(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let old_leader = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    world.isolate(old_leader);
    let waiting = world.send_to(old_leader);
    world.await_new_leader(old_leader)?;
    world.publish_batches(2)?;
    world.reconnect(old_leader);
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(old_leader)
    })?;
    if variant == 1 {
        world.move_leader(old_leader)?;
        world.publish_batches(1)?;
    }
    let is_acknowledged = world.acknowledged_offset(waiting).is_some();
    world.expect(!is_acknowledged, "the truncated batch is not acknowledged")
}

/// A former leader with a divergent tail receives the new high watermark before the new batches.
fn high_watermark_before_truncation(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(1)?;
    let old_leader = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    world.isolate(old_leader);
    world.send_to(old_leader);
    world.send_to(old_leader);
    // The first append that it receives must carry the advanced high watermark.
    world
        .network
        .hold(move |envelope| envelope.to == old_leader && is_append(envelope));
    world.await_new_leader(old_leader)?;
    // Commit past the old leader's log end, so that the mutation would expose its entire tail.
    world.publish_batches(20)?;
    world
        .network
        .hold(move |envelope| envelope.to == old_leader && has_batches(envelope));
    world.reconnect(old_leader);
    world.run_for_ms(1_000)?;
    world.release_messages();
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(old_leader)
    })
}

/// Leadership changes twice while a follower is isolated. At most the last epoch has a record when
/// it reconnects.
fn follower_misses_empty_epochs(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let isolated = voters[2];
    world.move_controller(voters[1])?;
    world.isolate(isolated);
    for to in [voters[1], voters[0]] {
        world.move_leader(to)?;
    }
    if variant == 1 {
        world.publish_batches(1)?;
    }
    world.reconnect(isolated);
    world.await_in_sync(&[isolated])
}

fn quiesced_followers(world: &World, leader: BrokerId) -> usize {
    let replica = world.broker(leader).replica(world.first_partition());
    replica.map_or(0, |(_, replica, _)| replica.quiesced_followers().count())
}

/// The leader of an idle partition loses its session and sees no new metadata, but its links work.
fn quiesced_follower_is_fenced(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    let controller = voters[1];
    world.move_controller(controller)?;
    world.run_until("both followers are quiesced", |world| {
        quiesced_followers(world, old_leader) == 2
    })?;
    world.disconnect(old_leader, controller);
    world.await_new_leader(old_leader)?;
    world.run_until("the old leader has stopped relying on its links", |world| {
        quiesced_followers(world, old_leader) == 0
    })?;
    world.reconnect(old_leader);
    world.await_in_sync(&[old_leader])
}

/// A follower responds to heartbeats, but its write of the last batch does not complete.
fn idle_partition_with_stalled_follower(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(1)?;
    let voters = world.voters()?;
    world.stall_batches(voters[2]);
    world.publish_batches(1)?;
    world.run_until("a follower is quiesced", |world| {
        quiesced_followers(world, voters[0]) > 0
    })?;
    world.run_for_ms(3_000)
}
