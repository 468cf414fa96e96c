//! Precisely timed disk failures and corruption, followed by log repair or reopening.

use corelog_engine::controller::AdminCommand;
use corelog_engine::disk::LogFile;
use corelog_engine::ids::{BrokerId, Offset};

use super::Scenario;
use crate::cluster::clients::SCENARIO_CLIENT;
use crate::cluster::log_inspection::StoredBatch;
use crate::cluster::objects::configured;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::features::{Feature, Features};
use crate::violation::CheckResult;
use crate::volume::Volume;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-during-repair",
        description: "a broker crashes after repairing a segment's last batch, before restoring the file length",
        variants: 2,
        plan: large_segments,
        run: crash_during_repair,
    },
    Scenario {
        name: "corrupt-batch-expired-on-peers",
        description: "retention continues although all peers have deleted the batch needed for a repair",
        variants: 1,
        plan: small_retention,
        run: corrupt_batch_expired_on_peers,
    },
    Scenario {
        name: "corruption-at-truncation-point",
        description: "a former leader cannot locate its truncation point and is replaced",
        variants: 1,
        plan: frequent_checkpoints,
        run: corruption_at_truncation_point,
    },
    Scenario {
        name: "log-failure-before-leader-assignment",
        description: "the only voter's log fails between promise and leader assignment, and leads after reopening",
        variants: 2,
        plan: super::operators::two_spare_brokers,
        run: log_failure_before_leader_assignment,
    },
    Scenario {
        name: "journaled-tail-is-truncated",
        description: "a former leader loses power after a direct write has replaced its journaled batches",
        variants: 1,
        plan: journaled,
        run: journaled_tail_is_truncated,
    },
    Scenario {
        name: "segment-is-lost",
        description: "a follower restarts with a missing, empty or zeroed middle segment and is replaced",
        variants: 3,
        plan: large_segments,
        run: segment_is_lost,
    },
    Scenario {
        name: "deduplication-window-is-lost",
        description: "a replica loses the only file with the ids of deleted messages and is replaced",
        variants: 2,
        plan: deduplicated,
        run: deduplication_window_is_lost,
    },
];

fn large_segments() -> Plan {
    let mut plan = Plan::fault_free();
    // Only large segments are read through an index.
    plan.topics[0].settings.segment_bytes = 160 << 10;
    plan.core.tail_cache_bytes = 0;
    plan.core.log.checkpoint_bytes = 16 << 10;
    plan.restart_delay_us = 50_000;
    plan
}

fn small_retention() -> Plan {
    let mut plan = frequent_checkpoints();
    plan.topics[0].settings.segment_bytes = 8 << 10;
    plan.topics[0].settings.retention_bytes = Some(16 << 10);
    plan.core.tail_cache_bytes = 0;
    plan
}

fn frequent_checkpoints() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.log.checkpoint_bytes = 2 << 10;
    plan
}

fn journaled() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.journal.partitions_min = 1;
    plan
}

fn deduplicated() -> Plan {
    let mut plan = frequent_checkpoints();
    let settings = &mut plan.topics[0].settings;
    let configs = [
        ("corelog.order", "key"),
        ("corelog.partitioner", "murmur2"),
        ("corelog.deduplication.window.ms", "604800000"),
    ];
    *settings = configured(settings, &configs);
    settings.segment_bytes = 2 << 10;
    plan.features = Features::of(&[Feature::Deduplication]);
    plan.messages.keys = 6;
    plan.messages.repeated_one_in = 2;
    plan.batches_per_publish = &[1];
    plan
}

/// The broker's only disk.
fn disk(world: &mut World, id: BrokerId) -> &mut Volume {
    &mut world.broker_mut(id).disks[0]
}

/// Returns the base offset of the second segment once the first is sealed.
fn second_segment(world: &World, id: BrokerId) -> Option<u64> {
    let partition = world.first_partition();
    let files = world.broker(id).disks[0].files(partition)?;
    let bases = files.keys().filter_map(|file| match file {
        LogFile::Segment(base) if base.get() > 0 => Some(base.get()),
        _ => None,
    });
    let base = bases.min()?;
    let is_sealed = files.contains_key(&LogFile::Seal(Offset::ZERO));
    is_sealed.then_some(base)
}

fn first_segment_bytes(world: &World, id: BrokerId) -> usize {
    let partition = world.first_partition();
    let files = world.broker(id).disks[0].files(partition);
    let first = files.and_then(|files| files.get(&LogFile::Segment(Offset::ZERO)));
    first.map_or(0, |file| file.bytes.len())
}

fn find_committed(world: &World, predicate: impl Fn(&StoredBatch) -> bool) -> Option<StoredBatch> {
    let partition = world.first_partition();
    let mut all = world.invariants.committed_from(partition, 0);
    all.find(|entry| predicate(&entry.batch))
        .map(|entry| entry.batch.clone())
}

/// Moves leadership back to the repaired replica, so that the liveness phase reads the whole
/// partition from it.
fn crash_during_repair(world: &mut World, variant: u64) -> CheckResult {
    let partition = world.first_partition();
    let leader = world.voters()?[0];
    world.move_controller(world.voters()?[1])?;
    while second_segment(world, leader).is_none() {
        world.publish_batches(5)?;
    }
    world.publish_batches(60)?;
    world.run_for_ms(3_000)?;
    let end = second_segment(world, leader).unwrap_or(0);
    let Some(last) = find_committed(world, |batch| batch.end == end) else {
        return world.expect(false, "the first segment has a last batch");
    };
    let length = first_segment_bytes(world, leader);
    let has_corruption = disk(world, leader).corrupt_content(partition, &last.bytes);
    world.expect(has_corruption, "the last batch is on disk")?;
    world.long_poll(leader, last.base);
    world.run_until("the batch is repaired", |world| {
        let files = world.broker(leader).disks[0].files(partition);
        let first = files.and_then(|files| files.get(&LogFile::Segment(Offset::ZERO)));
        first.is_some_and(|file| {
            let mut windows = file.bytes.windows(last.bytes.len());
            windows.any(|window| window == &last.bytes[..])
        })
    })?;
    if variant == 1 {
        world.kill(leader);
    }
    world.run_for_ms(5_000)?;
    world.run_until("the replica is running", |world| {
        world.broker(leader).replica(partition).is_some()
    })?;
    world.move_leader(leader)?;
    let first = world.long_poll(leader, 0);
    world.run_until("the fetch completes", |world| {
        world.clients.outcomes.contains_key(&first)
    })?;
    world.expect(
        first_segment_bytes(world, leader) >= length,
        "the first segment has not shrunk",
    )
}

/// An isolated leader detects a corrupt batch and reconnects after retention has deleted that batch
/// on all peers.
fn corrupt_batch_expired_on_peers(world: &mut World, _: u64) -> CheckResult {
    let partition = world.first_partition();
    let start = |world: &World, id| {
        let replica = world.broker(id).replica(partition);
        replica.map_or(0, |(_, replica, _)| replica.log().start().get())
    };
    world.publish_batches(60)?;
    world.run_for_ms(3_000)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    world.await_in_sync(&voters)?;
    world.move_controller(voters[1])?;
    let from = start(world, old_leader);
    world.isolate(old_leader);
    let Some(first) = find_committed(world, |batch| batch.base >= from) else {
        return world.expect(false, "the log has a first batch");
    };
    let has_corruption = disk(world, old_leader).corrupt_content(partition, &first.bytes);
    world.expect(has_corruption, "the first batch is on disk")?;
    world.long_poll(old_leader, first.base);
    world.run_for_ms(50)?;
    let leader = world.await_new_leader(old_leader)?;
    while start(world, leader) <= first.base {
        world.publish_batches(5)?;
        world.run_for_ms(1_100)?;
    }
    world.reconnect(old_leader);
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(old_leader)
    })?;
    for _ in 0..3 {
        world.publish_batches(60)?;
        world.run_for_ms(5_000)?;
    }
    let bytes = |id| {
        let replica = world.broker(id).replica(partition);
        replica.map_or(0, |(_, replica, _)| replica.log().bytes())
    };
    world.expect(
        bytes(old_leader) <= 3 * bytes(leader) + (16 << 10),
        "retention deletes old segments",
    )
}

/// A former leader returns with a divergent tail, and the header of the preceding batch is corrupt.
fn corruption_at_truncation_point(world: &mut World, _: u64) -> CheckResult {
    let partition = world.first_partition();
    world.publish_batches(10)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    world.await_in_sync(&voters)?;
    world.move_controller(voters[1])?;
    world.isolate(old_leader);
    for _ in 0..20 {
        world.send_to(old_leader);
        world.run_for_ms(5)?;
    }
    world.run_for_ms(500)?;
    let end = world.committed_end();
    let Some(last) = find_committed(world, |batch| batch.end == end) else {
        return world.expect(false, "a batch is committed");
    };
    // Offset and length of the batch.
    let has_corruption = disk(world, old_leader).corrupt_content(partition, &last.bytes[..12]);
    world.expect(has_corruption, "the last batch is on disk")?;
    world.await_new_leader(old_leader)?;
    world.publish_batches(2)?;
    world.reconnect(old_leader);
    world.run_until("the old leader catches up", |world| {
        world.is_in_sync(old_leader)
    })
}

/// The publishes to the isolated leader keep its journal in use. It then catches up with a write that is too large
/// for the journal.
fn journaled_tail_is_truncated(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(3)?;
    let voters = world.voters()?;
    let old_leader = voters[0];
    world.move_controller(voters[1])?;
    world.run_for_ms(2_000)?;
    world.isolate(old_leader);
    for _ in 0..200 {
        if world.leader().is_none_or(|leader| leader == old_leader) {
            world.send_to(old_leader);
            world.run_for_ms(100)?;
        }
    }
    world.publish_batches(50)?;
    let has_records = !disk(world, old_leader).journal().writes.is_empty();
    world.expect(has_records, "the journal has uncommitted batches")?;
    world.reconnect(old_leader);
    world.await_in_sync(&[old_leader])?;
    world.power_off(old_leader);
    world.await_in_sync(&[old_leader])
}

/// An operator recovers the partition with one voter, whose disk fails writes just as it is
/// assigned leadership.
fn log_failure_before_leader_assignment(world: &mut World, variant: u64) -> CheckResult {
    let partition = world.first_partition();
    let voters = super::operators::set_up(world)?;
    let survivor = voters[2];
    world.fail_permanently(&voters[..2]);
    world.run_for_ms(2_500)?;
    let accept_loss_from = super::operators::high_watermark(world, survivor);
    world.accept_loss(accept_loss_from);
    let command = AdminCommand::UnsafeRecover {
        partition,
        survivors: vec![survivor],
        accept_loss_from,
    };
    let is_recorded = |world: &World| {
        let metadata = world.consensus.image.partition(partition);
        metadata.is_some_and(|metadata| metadata.loss_epoch.is_some())
    };
    // A controller failover may lose the command. Retry without sleeping, because the next step
    // must follow immediately.
    for _ in 0..10 {
        world.submit_command(command.clone())?;
        let deadline_us = world.now_us + 1_000_000;
        world.run_until("the recovery is recorded or a retry is due", |world| {
            is_recorded(world) || world.now_us > deadline_us
        })?;
        if is_recorded(world) {
            break;
        }
    }
    world.run_until("the recovery is recorded", |world| is_recorded(world))?;
    let epoch = world.epoch();
    world.run_until("the survivor's promise is durable", |world| {
        let replica = world.broker(survivor).replica(partition);
        replica.is_some_and(|(_, replica, _)| replica.log().durable_promise() >= epoch)
    })?;
    if variant == 1 {
        disk(world, survivor).faults.failed_one_in = 1;
        // The promise may have gone to a stale controller. In that case the assignment waits until
        // the replica can promise again.
        let deadline_us = world.now_us + 5_000_000;
        world.run_until("the survivor leads or the deadline passes", |world| {
            world.leader() == Some(survivor) || world.now_us > deadline_us
        })?;
        world.run_for_ms(200)?;
        world.clear_disk_faults(survivor)?;
    }
    world.run_until("the survivor leads", |world| {
        world.leader() == Some(survivor)
    })?;
    world.run_for_ms(15_000)?;
    world.publish_batches(2)
}

fn segment_is_lost(world: &mut World, variant: u64) -> CheckResult {
    let partition = world.first_partition();
    let follower = world.voters()?[1];
    let is_sealed = |world: &World, base| {
        let files = world.broker(follower).disks[0].files(partition);
        files.is_some_and(|files| files.contains_key(&LogFile::Seal(Offset(base))))
    };
    let base = loop {
        world.publish_batches(20)?;
        if let Some(base) = second_segment(world, follower).filter(|base| is_sealed(world, *base)) {
            break Offset(base);
        }
    };
    world.run_for_ms(3_000)?;
    let log_id = |world: &World| {
        let replica = world.consensus.image.replica(partition, follower);
        replica.map(|replica| replica.log_id)
    };
    let damaged = log_id(world);
    world.kill(follower);
    let volume = disk(world, follower);
    volume.corrupted.insert(partition);
    let directory = volume
        .directories
        .get_mut(&partition)
        .expect("the log exists");
    let segment = LogFile::Segment(base);
    match variant {
        0 => directory.remove_files(|file| *file == segment),
        1 => directory.file_mut(segment).bytes.clear(),
        _ => directory.file_mut(segment).bytes.fill(0),
    }
    world.run_until("a new log replaces the damaged one", |world| {
        log_id(world) != damaged && world.is_in_sync(follower)
    })?;
    world.move_leader(follower)
}

/// The leader (variant 0) or a follower restarts without its producer snapshot, after all segments were deleted.
fn deduplication_window_is_lost(world: &mut World, variant: u64) -> CheckResult {
    let partition = world.first_partition();
    world.publish_batches(20)?;
    let voters = world.voters()?;
    let damaged = voters[variant as usize];
    world.await_in_sync(&voters)?;
    world.delete_records(SCENARIO_CLIENT, partition, world.committed_end());
    world.run_until("the first segment is deleted", |world| {
        first_segment_bytes(world, damaged) == 0
    })?;
    world.run_for_ms(3_000)?;
    let remembered = |world: &World| {
        let replica = world.broker(damaged).replica(partition);
        replica.map_or(0, |(_, replica, _)| replica.producers().recent().len())
    };
    let expected = remembered(world);
    world.expect(expected > 0, "the window has messages")?;
    world.kill(damaged);
    let volume = disk(world, damaged);
    volume.corrupted.insert(partition);
    let directory = volume.directories.get_mut(&partition);
    let directory = directory.expect("the log exists");
    directory.remove_files(|file| matches!(file, LogFile::Producers(_)));
    world.run_until("the replica has the whole window again", |world| {
        remembered(world) == expected && world.is_in_sync(damaged)
    })?;
    world.move_leader(damaged)?;
    world.publish_batches(20)
}
