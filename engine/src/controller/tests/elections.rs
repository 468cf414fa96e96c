//! Leader selection and the batching of election records.

use alloc::vec;
use alloc::vec::Vec;

use super::three_brokers;
use super::world::{Faults, World};
use crate::controller::ControllerSettings;
use crate::ids::{BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::metadata::{ElectionStarted, Image, Leadership, LossAccepted, MetadataRecord, VoterSet};
use crate::partition::protocol::{Promised, ReplicaReport};

fn is_election(record: &MetadataRecord) -> bool {
    matches!(record, MetadataRecord::ElectionsStarted(_))
}

fn is_leader_assignment(record: &MetadataRecord) -> bool {
    matches!(record, MetadataRecord::LeadersAssigned(_))
}

/// Sends the promise of `broker` for the current election. Its log ends at `end` in `last_epoch`.
fn promise(world: &mut World, id: PartitionId, broker: u32, last_epoch: u32, end: u64) {
    let incarnation = world.running[&BrokerId(broker)];
    let epoch = world.partition(id).leader_epoch;
    let log = world.log_on(id, broker);
    promise_as(world, id, log, incarnation, epoch, last_epoch, end);
}

fn promise_as(
    world: &mut World,
    id: PartitionId,
    log: LogId,
    incarnation: IncarnationId,
    epoch: LeaderEpoch,
    last_epoch: u32,
    end: u64,
) {
    let promised = Promised {
        epoch,
        incarnation,
        history_epoch: Some(LeaderEpoch(last_epoch)),
        durable_end: Offset(end),
        log_start: Offset::ZERO,
    };
    world.report(id, log, ReplicaReport::Promised(promised));
}

/// Like [`three_brokers`], after broker 1 failed and the election started. The test sends all
/// replica reports.
fn with_election_in_progress() -> (World, PartitionId) {
    let (mut world, partition) = three_brokers();
    world.is_scripted = true;
    world.kill(1, true);
    world.run(50);
    assert_eq!(world.partition(partition).leadership, Leadership::Vacant);
    (world, partition)
}

#[test]
fn exited_leader_is_replaced_immediately() {
    let (mut world, partition) = three_brokers();
    world.kill(1, true);
    let ms = world.run_until(200, |world| world.leader(partition).is_some());
    assert!(ms <= 50, "{ms} ms");
    world.run(100);
    let state = world.partition(partition);
    assert_eq!(state.leader_epoch, LeaderEpoch(1));
    assert_eq!(state.established_epoch, LeaderEpoch(1));
}

#[test]
fn unresponsive_leader_is_replaced_after_session_timeout() {
    let (mut world, partition) = three_brokers();
    world.kill(1, false);
    let ms = world.run_until(4_000, |world| world.leader(partition).is_some());
    assert!((2_400..=3_100).contains(&ms), "{ms} ms");
}

/// When the controller's own broker hangs, the next controller must count the time that has already
/// passed.
#[test]
fn controller_failover_does_not_reset_session_timeouts() {
    let (mut world, partition) = three_brokers();
    world.add_controller(ControllerSettings::default());
    world.run(1_000);
    world.kill(1, false);
    world.run(1_000);
    world.set_active(0, false);
    world.set_active(1, true);
    let ms = world.run_until(4_000, |world| world.leader(partition).is_some());
    assert!((900..=2_200).contains(&ms), "{ms} ms");
}

#[test]
fn controller_reelection_does_not_reset_session_timeouts() {
    let (mut world, partition) = three_brokers();
    world.run(1_000);
    world.kill(1, false);
    world.run(1_000);
    world.set_active(0, false);
    world.set_active(0, true);
    let ms = world.run_until(4_000, |world| world.leader(partition).is_some());
    assert!((900..=2_200).contains(&ms), "{ms} ms");
}

#[test]
fn leader_restart_within_session_triggers_election() {
    let (mut world, partition) = three_brokers();
    world.kill(1, false);
    world.start(1);
    assert_eq!(world.leader(partition), None);
    world.run_until(200, |world| world.leader(partition).is_some());
    assert_eq!(world.partition(partition).leader_epoch, LeaderEpoch(1));
}

#[test]
fn follower_failure_starts_no_election() {
    let (mut world, partition) = three_brokers();
    world.kill(3, true);
    world.run(10_000);
    assert_eq!(world.partition(partition).leader_epoch, LeaderEpoch(0));
    assert_eq!(world.count(is_election), 0);
}

#[test]
fn broker_failure_batches_elections_and_balances_leaders() {
    let mut world = World::new(&["a", "b", "c"]);
    world.create_topic("orders", &vec![&[1, 2, 3][..]; 10_000]);
    world.run(10);
    world.is_scripted = true;
    let records = world.records.len();
    let proposals = world.proposals;
    world.kill(1, true);
    world.run(100);
    assert_eq!(world.count(is_election), 3);
    let ids: Vec<PartitionId> = world.image.partitions().map(|(id, _)| id).collect();
    for &id in &ids {
        promise(&mut world, id, 2, 0, 7);
        promise(&mut world, id, 3, 0, 7);
    }
    world.run(200);
    for &id in &ids {
        let log = world.log_on(id, world.partition(id).leader.0);
        let epoch = LeaderEpoch(1);
        world.report(id, log, ReplicaReport::Established { epoch });
    }
    world.run(200);
    assert!(world.records.len() - records <= 12, "too many records");
    assert!(world.proposals - proposals <= 12, "too many proposals");
    for broker in [2, 3] {
        let leader_count = world.image.broker(BrokerId(broker)).unwrap().leader_count();
        assert_eq!(leader_count, 5_000, "broker {broker}");
    }
    let status = world.nodes[0].controller.status().unwrap();
    assert_eq!((status.partitions, status.leaderless), (10_000, 0));
}

#[test]
fn commit_report_that_overtakes_the_assignment_counts_only_for_the_leader() {
    for (reporter, established) in [(2, 1), (3, 0)] {
        let mut world = World::new(&["a", "b", "c"]);
        let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
        world.run(10);
        world.is_scripted = true;
        world.kill(1, true);
        world.run(100);
        let log = world.log_on(id, reporter);
        let epoch = LeaderEpoch(1);
        world.report(id, log, ReplicaReport::Established { epoch });
        world.run(10);
        promise(&mut world, id, 2, 0, 8);
        promise(&mut world, id, 3, 0, 7);
        world.run(200);
        assert_eq!(world.leader(id), Some(BrokerId(2)));
        assert_eq!(
            world.partition(id).established_epoch,
            LeaderEpoch(established)
        );
    }
}

#[test]
fn election_does_not_start_without_live_quorum() {
    let (mut world, partition) = three_brokers();
    world.kill(2, true);
    world.kill(1, true);
    world.run(20_000);
    assert_eq!(world.count(is_election), 0);
    let status = world.nodes[0].controller.status().unwrap();
    assert_eq!(status.leaderless_sample, [partition]);
    world.start(2);
    world.run_until(200, |world| world.leader(partition).is_some());
}

#[test]
fn promises_with_wrong_epoch_incarnation_or_log_are_ignored() {
    let (mut world, id) = with_election_in_progress();
    promise(&mut world, id, 2, 0, 7);
    let epoch = world.partition(id).leader_epoch;
    let log = world.log_on(id, 3);
    let incarnation = world.running[&BrokerId(3)];
    promise_as(&mut world, id, log, incarnation, LeaderEpoch(0), 0, 7);
    promise_as(&mut world, id, log, IncarnationId([9; 16]), epoch, 0, 7);
    promise_as(&mut world, id, LogId([9; 16]), incarnation, epoch, 0, 7);
    // A duplicate promise counts once.
    promise(&mut world, id, 2, 0, 7);
    world.run(500);
    assert_eq!(world.count(is_leader_assignment), 0);
    promise(&mut world, id, 3, 0, 7);
    world.run(50);
    assert_eq!(world.count(is_leader_assignment), 1);
}

#[test]
fn promise_of_lost_log_is_ignored() {
    let (mut world, id) = with_election_in_progress();
    promise(&mut world, id, 2, 0, 7);
    let log_id = world.log_on(id, 3);
    world.report(id, log_id, ReplicaReport::LogLost { log_id });
    let incarnation = world.running[&BrokerId(3)];
    let epoch = world.partition(id).leader_epoch;
    promise_as(&mut world, id, log_id, incarnation, epoch, 0, 7);
    world.run(10_000);
    assert_eq!(world.count(is_leader_assignment), 0);
}

#[test]
fn election_prefers_newest_epoch_then_longest_log() {
    for (second, third, leader) in [
        ((0, 9), (1, 3), 3),
        ((1, 3), (1, 4), 3),
        ((1, 4), (0, 9), 2),
    ] {
        let (mut world, id) = with_election_in_progress();
        promise(&mut world, id, 2, second.0, second.1);
        promise(&mut world, id, 3, third.0, third.1);
        world.run(50);
        assert_eq!(
            world.leader(id),
            Some(BrokerId(leader)),
            "{second:?} {third:?}"
        );
    }
}

#[test]
fn election_waits_briefly_for_remaining_promises() {
    let (mut world, id) = with_election_in_progress();
    world.start(1);
    world.run(20);
    promise(&mut world, id, 2, 0, 7);
    promise(&mut world, id, 3, 0, 8);
    world.run(80);
    assert_eq!(
        world.count(is_leader_assignment),
        0,
        "must wait for live broker 1"
    );
    promise(&mut world, id, 1, 0, 9);
    world.run(20);
    assert_eq!(world.leader(id), Some(BrokerId(1)));
    let (mut world, id) = with_election_in_progress();
    world.start(1);
    promise(&mut world, id, 2, 0, 7);
    promise(&mut world, id, 3, 0, 8);
    world.run(150);
    assert_eq!(world.leader(id), Some(BrokerId(3)));
}

#[test]
fn next_epoch_exceeds_highest_promise() {
    let (mut world, id) = with_election_in_progress();
    let log = world.log_on(id, 3);
    let incarnation = world.running[&BrokerId(3)];
    promise_as(&mut world, id, log, incarnation, LeaderEpoch(40), 0, 7);
    world.run(50);
    assert_eq!(world.partition(id).leader_epoch, LeaderEpoch(41));
    // A promise that could exhaust the epochs is ignored.
    promise_as(&mut world, id, log, incarnation, LeaderEpoch(1 << 30), 0, 7);
    world.run(5_000);
    assert!(world.partition(id).leader_epoch < LeaderEpoch(100));
}

#[test]
fn failed_elections_back_off() {
    let (mut world, id) = with_election_in_progress();
    world.run(300_000);
    let elections = world.count(is_election);
    assert!((8..=20).contains(&elections), "{elections} elections");
    promise(&mut world, id, 2, 0, 7);
    promise(&mut world, id, 3, 0, 7);
    world.run(50);
    assert!(world.leader(id).is_some());
}

#[test]
fn lost_proposal_is_retried_only_after_timeout() {
    let (mut world, id) = three_brokers();
    world.faults = Faults {
        loss_percent: 100,
        ..Faults::default()
    };
    let before = world.proposals;
    world.kill(1, true);
    world.run(1_900);
    assert_eq!(world.proposals - before, 1);
    world.run(8_000);
    assert_eq!(world.proposals - before, 5);
    world.faults = Faults::default();
    world.run_until(2_500, |world| world.leader(id).is_some());
}

#[test]
fn stuck_leader_is_replaced_if_others_have_quorum() {
    let (mut world, id) = three_brokers();
    world.isolated.insert(BrokerId(1));
    world.run_until(5_000, |world| world.leader(id) != Some(BrokerId(1)));
    world.run(1_000);
    let state = world.partition(id);
    assert_eq!(state.established_epoch, state.leader_epoch);
}

#[test]
fn stuck_leader_stays_if_others_lack_quorum() {
    let (mut world, id) = three_brokers();
    world.kill(2, true);
    world.kill(3, true);
    world.run(60_000);
    assert_eq!(world.leader(id), Some(BrokerId(1)));
    assert_eq!(world.count(is_election), 0);
}

/// Simulates full disks on all brokers: every leader keeps reporting that it is stuck.
#[test]
fn leadership_does_not_flap_when_all_voters_are_stuck() {
    let (mut world, id) = three_brokers();
    for _ in 0..9 * 120 {
        if let Some(leader) = world.leader(id) {
            let epoch = world.partition(id).leader_epoch;
            let log_id = world.log_on(id, leader.0);
            world.report(id, log_id, ReplicaReport::Stuck { epoch });
        }
        world.run(500);
    }
    assert_eq!(world.count(is_election), 2, "each voter should lead once");
}

#[test]
fn recovered_leader_keeps_leadership() {
    let (mut world, id) = three_brokers();
    world.kill(2, true);
    world.kill(3, true);
    world.run(20_000);
    world.start(2);
    world.run(2_000);
    world.start(3);
    world.run(20_000);
    assert_eq!(world.leader(id), Some(BrokerId(1)));
    assert_eq!(world.count(is_election), 0);
}

#[test]
fn empty_partition_elects_in_one_entry_without_promises() {
    let mut world = World::new(&["a", "b", "c"]);
    world.is_scripted = true;
    let id = world.create_topic("orders", &[&[1, 2, 3]])[0];
    world.run(50);
    let before = world.proposals;
    world.kill(1, true);
    world.run(50);
    assert!(world.leader(id).is_some());
    assert_eq!(world.proposals - before, 1);
    let without_promises = world.records.iter().find_map(|record| match record {
        MetadataRecord::LeadersAssigned(leaders) => Some(leaders[0].without_promises),
        _ => None,
    });
    assert_eq!(without_promises, Some(true));
    world.is_scripted = false;
    world.run(100);
    assert_eq!(world.partition(id).established_epoch, LeaderEpoch(1));
}

#[test]
fn sole_voter_leads_after_restart_without_election() {
    let mut world = World::new(&["a"]);
    let id = world.create_topic("orders", &[&[1]])[0];
    world.run(5_000);
    world.kill(1, true);
    world.run(5_000);
    world.start(1);
    world.run(5_000);
    assert_eq!(world.leader(id), Some(BrokerId(1)));
    assert_eq!(world.partition(id).leader_epoch, LeaderEpoch(1));
    assert_eq!(world.proposals, 0);
}

#[test]
fn new_controller_resumes_election() {
    let (mut world, id) = with_election_in_progress();
    promise(&mut world, id, 2, 0, 7);
    world.set_active(0, false);
    world.add_controller(ControllerSettings::default());
    world.set_active(1, true);
    promise(&mut world, id, 2, 0, 7);
    promise(&mut world, id, 3, 0, 8);
    // The new controller still considers broker 1 live and briefly waits for its promise.
    world.run(200);
    assert_eq!(world.leader(id), Some(BrokerId(3)));
    assert_eq!(world.count(is_election), 1);
}

#[test]
fn standby_controller_proposes_nothing() {
    let (mut world, id) = three_brokers();
    world.set_active(0, false);
    world.kill(1, true);
    world.run(10_000);
    assert_eq!((world.leader(id), world.proposals), (None, 0));
    assert_eq!(world.nodes[0].controller.next_wake(), None);
    world.set_active(0, true);
    world.run_until(4_000, |world| world.leader(id).is_some());
}

#[test]
fn election_started_by_another_controller_is_not_restarted() {
    let (mut world, id) = three_brokers();
    let voters = world.partition(id).voters(VoterSet::Elected);
    let election = ElectionStarted {
        partition: id,
        epoch: LeaderEpoch(5),
        voters: voters.map(|voter| voter.log_id).collect(),
    };
    world.append(vec![MetadataRecord::ElectionsStarted(vec![election])]);
    world.run(100);
    assert!(world.leader(id).is_some());
    assert_eq!(world.partition(id).leader_epoch, LeaderEpoch(5));
}

/// Completes the election with the promises of brokers 2 and 3. Returns the log start that the leader must adopt.
fn elected_log_start(
    world: &mut World,
    id: PartitionId,
    logs: [(u32, core::ops::Range<u64>); 2],
) -> Option<Offset> {
    for (broker, (last_epoch, offsets)) in (2..).zip(logs) {
        let promised = Promised {
            epoch: world.partition(id).leader_epoch,
            incarnation: world.running[&BrokerId(broker)],
            history_epoch: Some(LeaderEpoch(last_epoch)),
            durable_end: Offset(offsets.end),
            log_start: Offset(offsets.start),
        };
        world.report(
            id,
            world.log_on(id, broker),
            ReplicaReport::Promised(promised),
        );
    }
    world.run(200);
    assert_eq!(world.leader(id), Some(BrokerId(2)));
    world.partition(id).elected_log_start
}

#[test]
fn leader_adopts_the_log_start_of_another_voter() {
    let (mut world, id) = with_election_in_progress();
    let start = elected_log_start(&mut world, id, [(0, 0..9), (0, 5..8)]);
    assert_eq!(start, Some(Offset(5)));
    let restored = Image::decode_snapshot(&world.image.encode_snapshot()).unwrap();
    assert_eq!(restored.partition(id), Some(world.partition(id)));
    world.append(vec![MetadataRecord::EpochsEstablished(vec![(
        id,
        LeaderEpoch(1),
    )])]);
    assert_eq!(world.partition(id).elected_log_start, None);
}

#[test]
fn log_start_from_before_an_unsafe_recovery_deletes_no_newer_records() {
    let (mut world, id) = with_election_in_progress();
    let voters = vec![world.log_on(id, 2), world.log_on(id, 3)];
    let loss = LossAccepted {
        partition: id,
        epoch: LeaderEpoch(2),
        voters: voters.clone(),
        accept_loss_from: Offset::ZERO,
    };
    let election = ElectionStarted {
        partition: id,
        epoch: LeaderEpoch(3),
        voters,
    };
    world.append(vec![
        MetadataRecord::LossAccepted(loss),
        MetadataRecord::ElectionsStarted(vec![election]),
    ]);
    world.run(50);
    assert_eq!(
        elected_log_start(&mut world, id, [(2, 0..9), (0, 5..8)]),
        None
    );
}
