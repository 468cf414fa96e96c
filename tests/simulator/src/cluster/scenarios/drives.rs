//! Faults of one drive among several.

use corelog_engine::drive::DriveIndex;
use corelog_engine::ids::{BrokerId, LogId};
use corelog_engine::metadata::Votes;

use super::Scenario;
use crate::cluster::drives::DriveFault;
use crate::cluster::plan::{Plan, topic};
use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The scenarios of this module.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "replica-leaves-its-drive",
        description: "the drive of a leader or a follower fails, hangs, fills up, is drained or is fuller than the other",
        variants: 2 * DriveFault::ALL.len() as u64,
        plan: two_drives,
        run: replica_leaves_its_drive,
    },
    Scenario {
        name: "leader-hands-over-before-it-changes-drives",
        description: "the drive of a leader is drained, and its replica stays open until another one leads",
        variants: 1,
        plan: two_drives,
        run: leader_hands_over_before_it_changes_drives,
    },
    Scenario {
        name: "failed-drives-of-a-majority-return",
        description: "the drives of two voters fail, and work again after a restart",
        variants: 2,
        plan: two_drives,
        run: failed_drives_of_a_majority_return,
    },
    Scenario {
        name: "late-initialization-on-a-failed-drive",
        description: "the record of an only replica's first log commits after a restart without its drive",
        variants: 1,
        plan: standalone,
        run: late_initialization_on_a_failed_drive,
    },
];

fn two_drives() -> Plan {
    let mut plan = Plan::fault_free();
    plan.core.journal.partitions_min = 1;
    plan.use_drives(2);
    plan
}

fn standalone() -> Plan {
    Plan {
        zones: vec!["a"],
        topics: vec![topic("orders", 1, 1)],
        ..two_drives()
    }
}

fn drive_of(world: &World, id: BrokerId) -> DriveIndex {
    world.broker(id).running_cores()[0]
        .state
        .drive_of(world.first_partition())
}

fn voting_log(world: &World, id: BrokerId) -> Option<LogId> {
    let replica = world.consensus.image.replica(world.first_partition(), id)?;
    (replica.votes == Votes::ALL).then_some(replica.log_id)
}

fn replica_leaves_its_drive(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(5)?;
    let id = world.voters()?[variant as usize % 2];
    world.await_in_sync(&[id])?;
    let fault = DriveFault::ALL[variant as usize / 2];
    let drive = drive_of(world, id);
    let log = voting_log(world, id);
    let starts = world.broker(id).start_count;
    world.send_to(id);
    world.run_steps(3)?;
    world.inject_drive_fault(id, drive, fault)?;
    world.publish_batches(5)?;
    if fault == DriveFault::Hang {
        world.expect(world.leader() != Some(id), "a hung drive has no leader")?;
        world.inject_drive_fault(id, drive, DriveFault::Fail)?;
    }
    world.run_until("the broker has a voter on its other drive", |world| {
        drive_of(world, id) != drive && voting_log(world, id).is_some() && world.is_in_sync(id)
    })?;
    let is_moved = matches!(
        fault,
        DriveFault::Fill | DriveFault::Drain | DriveFault::Imbalance
    );
    world.expect(
        (voting_log(world, id) == log) == is_moved,
        "only a moved replica keeps its log id",
    )?;
    world.expect(
        world.broker(id).start_count == starts,
        "the broker keeps running",
    )?;
    world.publish_batches(2)
}

fn leader_hands_over_before_it_changes_drives(world: &mut World, _: u64) -> CheckResult {
    world.publish_batches(5)?;
    let voters = world.voters()?;
    world.await_in_sync(&voters)?;
    let id = voters[0];
    let partition = world.first_partition();
    world.inject_drive_fault(id, drive_of(world, id), DriveFault::Drain)?;
    world.run_until("the replica closes", |world| {
        world.broker(id).running_cores()[0]
            .state
            .replica(partition)
            .is_none()
    })?;
    let has_successor = world.leader().is_some_and(|leader| leader != id);
    world.expect(has_successor, "a leader hands over before it closes")?;
    world.publish_batches(2)
}

/// If both logs were marked as lost, the partition would need an unsafe recovery.
fn failed_drives_of_a_majority_return(world: &mut World, variant: u64) -> CheckResult {
    world.publish_batches(5)?;
    let voters = world.voters()?;
    world.await_in_sync(&voters)?;
    let affected = &voters[variant as usize..][..2];
    for id in affected {
        world.inject_drive_fault(*id, drive_of(world, *id), DriveFault::Fail)?;
    }
    world.run_for_ms(10_000)?;
    for id in affected {
        world.repair_drives(*id)?;
    }
    world.publish_batches(2)
}

/// If the record applied, the next start would miss a log that has never acknowledged anything.
fn late_initialization_on_a_failed_drive(world: &mut World, _: u64) -> CheckResult {
    let id = BrokerId(1);
    let partition = world.first_partition();
    world.run_for_ms(500)?;
    world.send_to(id);
    let mut proposal = None;
    world.run_until("the core proposes its log", |world| {
        proposal = proposal.take().or_else(|| world.take_core_proposal());
        proposal.is_some()
    })?;
    world.inject_drive_fault(id, drive_of(world, id), DriveFault::Fail)?;
    world.kill(id);
    world.run_until("the broker has started again", |world| {
        !world.broker(id).running_cores().is_empty()
    })?;
    proposal.into_iter().for_each(|record| world.commit(record));
    let replica = world.consensus.image.replica(partition, id);
    world.expect(
        replica.is_some_and(|replica| !replica.initialized),
        "the late record has no effect",
    )?;
    world.kill(id);
    world.publish_batches(2)
}
