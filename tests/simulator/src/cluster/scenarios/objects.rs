//! Tiered storage and the scrubber.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::Offset;
use corelog_engine::metadata::RemoteLog;

use super::Scenario;
use super::operators::{high_watermark, set_up, two_spare_brokers};
use crate::cluster::log_inspection::on_disk;
use crate::cluster::objects::configured;
use crate::cluster::plan::Plan;
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "crash-during-upload",
        description: "the leader of an idle partition is killed at each step of an upload",
        variants: 24,
        plan: || tiered(Plan::fault_free()),
        run: crash_during_upload,
    },
    Scenario {
        name: "tiering-disabled-during-upload",
        description: "the first upload is not committed once replicas may have deleted later records",
        variants: 4,
        plan: || tiered(Plan::fault_free()),
        run: tiering_disabled_during_upload,
    },
    Scenario {
        name: "segment-with-uncommitted-tail",
        description: "an isolated leader does not upload a closed segment that is partly committed",
        variants: 1,
        plan: || tiered(Plan::fault_free()),
        run: segment_with_uncommitted_tail,
    },
    Scenario {
        name: "sweep-by-deposed-leader",
        description: "the listing of a deposed leader has the objects of its successor",
        variants: 4,
        plan: || tiered(Plan::fault_free()),
        run: sweep_by_deposed_leader,
    },
    Scenario {
        name: "unsafe-recovery-below-remote-end",
        description: "a survivor that lacks uploaded records continues after them",
        variants: 1,
        plan: || tiered(two_spare_brokers()),
        run: unsafe_recovery_below_remote_end,
    },
    Scenario {
        name: "scrubber-repairs-unread-batch",
        description: "a corrupt batch that no client reads is repaired on the leader and on a follower",
        variants: 2,
        plan: scrubbed,
        run: scrubber_repairs_unread_batch,
    },
];

fn tiered(mut plan: Plan) -> Plan {
    let settings = &mut plan.topics[0].settings;
    *settings = configured(
        settings,
        &[
            ("remote.storage.enable", "true"),
            ("local.retention.bytes", "1"),
        ],
    );
    settings.segment_bytes = 2 << 10;
    plan.objects.is_enabled = true;
    plan.objects.latency_us = 2_000;
    plan.core.config.object_grace_ms = 2_000;
    plan.core.config.object_sweep_interval_ms = 2_000;
    plan
}

fn scrubbed() -> Plan {
    let mut plan = Plan::fault_free();
    plan.topics[0].settings.segment_bytes = 2 << 10;
    plan.core.config.scrub_interval_ms = 2_000;
    plan
}

fn remote_log(world: &World) -> RemoteLog {
    let log = world.consensus.image.remote_log(world.first_partition());
    log.unwrap_or_default()
}

fn await_remote_log(world: &mut World) -> CheckResult {
    let partition = world.first_partition();
    world.run_until("the remote log exists", |world| {
        world.consensus.image.remote_log(partition).is_some()
    })
}

fn crash_during_upload(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(10)?;
    let leader = world.voters()?[0];
    world.run_until("the first segment is uploaded", |world| {
        remote_log(world).has_records()
    })?;
    world.run_steps(variant)?;
    world.kill(leader);
    world.run_for_ms(10_000)
}

fn tiering_disabled_during_upload(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(10)?;
    await_remote_log(world)?;
    world.run_steps(4 * variant)?;
    world.reconfigure(world.first_partition().topic, false);
    world.run_for_ms(3_000)
}

fn segment_with_uncommitted_tail(world: &mut World, _: u64) -> CheckResult {
    await_remote_log(world)?;
    world.publish_batches(1)?;
    let leader = world.voters()?[0];
    world.isolate(leader);
    for _ in 0..10 {
        world.send_to(leader);
    }
    world.run_for_ms(4_000)
}

fn sweep_by_deposed_leader(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(10)?;
    let voters = world.voters()?;
    world.move_controller(voters[1])?;
    world.run_for_ms(4_000 + variant * 500)?;
    world.isolate(voters[0]);
    world.await_new_leader(voters[0])?;
    world.publish_batches(10)?;
    world.run_for_ms(6_000)
}

fn unsafe_recovery_below_remote_end(world: &mut World, _: u64) -> CheckResult {
    let voters = set_up(world)?;
    let survivor = voters[2];
    world.isolate(survivor);
    world.publish_batches(12)?;
    let accept_loss_from = high_watermark(world, survivor);
    world.run_until("the survivor lacks uploaded records", |world| {
        remote_log(world).end > accept_loss_from
    })?;
    world.fail_permanently(&voters[..2]);
    world.reconnect(survivor);
    world.run_for_ms(2_500)?;
    let remote_end = remote_log(world).end;
    world.accept_loss(remote_end);
    let command = AdminCommand::UnsafeRecover {
        partition: world.first_partition(),
        survivors: vec![survivor],
        accept_loss_from,
    };
    world.submit_until(&[command], "the survivor leads", |world| {
        world.leader() == Some(survivor)
    })?;
    let offset = world.publish_one()?;
    world.expect(
        Offset(offset) >= remote_end,
        "uploaded offsets are not assigned again",
    )
}

fn scrubber_repairs_unread_batch(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(20)?;
    let partition = world.first_partition();
    let voters = world.voters()?;
    world.await_in_sync(&voters)?;
    let id = voters[variant as usize];
    let stored = |world: &World| on_disk(&world.broker(id).disks[0], partition, 0);
    let intact = stored(world);
    let is_corrupted = world.broker_mut(id).disks[0].corrupt_content(partition, &intact[1].bytes);
    world.expect(is_corrupted, "the batch is on disk")?;
    world.run_until("the batch is repaired", |world| stored(world) == intact)
}
