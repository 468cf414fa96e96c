//! Applying elections and replica set changes to the image.

use alloc::vec;
use alloc::vec::Vec;

use super::{apply_all, start};
use crate::controller::start_broker;
use crate::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex,
    TopicId,
};
use crate::metadata::{
    Applied, ApplyError, ElectionStarted, Image, LeaderAssigned, Leadership, LossAccepted,
    MetadataRecord, Partition, PartitionAssignment, Partitioner, ReplicaAssignment, TopicCreated,
    TopicSettings, VoterSet,
};
use crate::tenant::DEFAULT_TENANT;

const TOPIC: TopicId = TopicId([7; 16]);
pub(super) const PARTITION: PartitionId = PartitionId {
    topic: TOPIC,
    partition: PartitionIndex(0),
};

pub(super) fn log(number: u8) -> LogId {
    LogId([number; 16])
}

pub(super) fn assignment(broker: u32) -> ReplicaAssignment {
    ReplicaAssignment {
        broker: BrokerId(broker),
        log_id: log(broker as u8),
        core: CoreIndex(0),
    }
}

/// A topic with one partition on the first `voters` brokers, led by broker 1.
fn topic_created(topic: TopicId, name: &str, voters: u32) -> MetadataRecord {
    MetadataRecord::TopicCreated(TopicCreated {
        topic,
        tenant: DEFAULT_TENANT.into(),
        tenant_id: None,
        name: name.into(),
        partitioner: Partitioner::Murmur2,
        slots: 64,
        internal: false,
        settings: TopicSettings::default(),
        partitions: vec![PartitionAssignment {
            leader: BrokerId(1),
            replicas: (1..=voters).map(assignment).collect(),
        }],
    })
}

/// Brokers 1 to 5 in separate zones, with a partition on the first `voters` of them, led by
/// broker 1. Log n is on broker n, and all logs are initialized.
pub(super) fn image(voters: u32) -> Image {
    let mut image = Image::new();
    for broker in 1..=5 {
        let records = start_broker(&image, &start(BrokerId(broker), broker as u8, 2)).unwrap();
        apply_all(&mut image, &records);
    }
    apply_all(&mut image, &[topic_created(TOPIC, "orders", voters)]);
    for voter in 1..=voters {
        initialize_log(&mut image, voter as u8);
    }
    image
}

fn initialize_log(image: &mut Image, number: u8) {
    let broker = partition(image).replica_of(log(number)).unwrap().broker;
    let record = MetadataRecord::LogInitialized {
        partition: PARTITION,
        log_id: log(number),
        creator: IncarnationId([number; 16]),
        proposer: image.broker(broker).unwrap().incarnation.unwrap(),
    };
    apply_all(image, &[record]);
}

fn partition(image: &Image) -> &Partition {
    image.partition(PARTITION).unwrap()
}

fn voters(image: &Image, set: VoterSet) -> Vec<u8> {
    let voters = partition(image).voters(set);
    voters.map(|voter| voter.log_id.0[0]).collect()
}

fn elect(image: &mut Image, epoch: u32, voters: &[u8]) -> bool {
    let election = ElectionStarted {
        partition: PARTITION,
        epoch: LeaderEpoch(epoch),
        voters: voters.iter().copied().map(log).collect(),
    };
    let applied = image.apply(&MetadataRecord::ElectionsStarted(vec![election]));
    applied == Ok(Applied::Elections(vec![PARTITION]))
}

fn leader_record(epoch: u32, leader: u8) -> LeaderAssigned {
    LeaderAssigned {
        partition: PARTITION,
        epoch: LeaderEpoch(epoch),
        broker: BrokerId(leader.into()),
        log_id: log(leader),
        incarnation: IncarnationId([leader; 16]),
        without_promises: false,
        log_start: None,
    }
}

fn assign_leader(image: &mut Image, leader: LeaderAssigned) -> bool {
    let applied = image.apply(&MetadataRecord::LeadersAssigned(vec![leader]));
    applied == Ok(Applied::Leaders(vec![PARTITION]))
}

fn establish(image: &mut Image, epoch: u32) -> bool {
    let record = MetadataRecord::EpochsEstablished(vec![(PARTITION, LeaderEpoch(epoch))]);
    image.apply(&record) == Ok(Applied::Established(vec![PARTITION]))
}

fn add_learner(
    image: &mut Image,
    learner: u32,
    replaces: Option<u8>,
) -> Result<Applied, ApplyError> {
    let added = image.apply(&MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: assignment(learner),
        replaces: replaces.map(log),
    });
    if added.is_ok() {
        initialize_log(image, learner as u8);
    }
    added
}

fn mark_lost(image: &mut Image, number: u8) -> Applied {
    let record = MetadataRecord::LogMarkedLost {
        partition: PARTITION,
        log_id: log(number),
        keeps_last_voter: false,
    };
    image.apply(&record).unwrap()
}

fn has_fence_quorum(image: &Image, promised: &[u8]) -> bool {
    partition(image).has_fence_quorum(|replica| promised.contains(&replica.log_id.0[0]))
}

#[test]
fn epoch_never_decreases_and_gets_one_leader() {
    let mut image = image(3);
    assert!(!elect(&mut image, 0, &[1, 2, 3]));
    assert!(elect(&mut image, 4, &[1, 2, 3]));
    assert!(!elect(&mut image, 4, &[1, 2, 3]) && !elect(&mut image, 3, &[1, 2, 3]));
    assert!(image.active_leader(partition(&image)).is_none());
    assert!(!assign_leader(&mut image, leader_record(3, 2)));
    assert!(assign_leader(&mut image, leader_record(4, 2)));
    assert!(!assign_leader(&mut image, leader_record(4, 3)));
    let leader = image.active_leader(partition(&image)).unwrap();
    assert_eq!(leader.broker, BrokerId(2));
}

#[test]
fn leader_must_be_voter_with_current_incarnation() {
    let mut image = image(3);
    add_learner(&mut image, 4, None).unwrap();
    assert!(elect(&mut image, 1, &[1, 2, 3]));
    let mut stale = leader_record(1, 2);
    stale.incarnation = IncarnationId([9; 16]);
    assert!(!assign_leader(&mut image, stale));
    assert!(
        !assign_leader(&mut image, leader_record(1, 4)),
        "a learner must not become leader"
    );
    assert!(assign_leader(&mut image, leader_record(1, 2)));
    // The leader loses leadership when it restarts.
    let restart = start_broker(&image, &start(BrokerId(2), 99, 2)).unwrap();
    apply_all(&mut image, &restart);
    assert!(image.active_leader(partition(&image)).is_none());
}

#[test]
fn voter_set_changes_by_one_voter_at_a_time() {
    let mut image = image(3);
    add_learner(&mut image, 4, None).unwrap();
    add_learner(&mut image, 5, None).unwrap();
    for proposed in [&[1, 4, 5][..], &[1, 2, 3, 4, 5], &[1], &[], &[1, 1, 2]] {
        assert!(!elect(&mut image, 1, proposed), "{proposed:?}");
    }
    for (epoch, proposed) in (1..).zip([&[1, 2, 4][..], &[1, 2, 3, 5], &[2, 3], &[1, 2, 3]]) {
        assert!(elect(&mut image, epoch, proposed), "{proposed:?}");
    }
}

#[test]
fn uninitialized_log_cannot_become_voter() {
    let mut image = image(3);
    let added = MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: assignment(4),
        replaces: None,
    };
    apply_all(&mut image, &[added]);
    assert!(!elect(&mut image, 1, &[1, 2, 4]));
    initialize_log(&mut image, 4);
    assert!(elect(&mut image, 1, &[1, 2, 4]));
}

#[test]
fn pending_set_blocks_further_changes() {
    let mut image = image(3);
    add_learner(&mut image, 4, Some(3)).unwrap();
    add_learner(&mut image, 5, Some(2)).unwrap();
    assert!(elect(&mut image, 1, &[1, 2, 4]));
    assert!(
        !partition(&image).is_pending(),
        "the set has had no leader yet"
    );
    assert!(assign_leader(&mut image, leader_record(1, 1)));
    assert!(partition(&image).is_pending());
    assert!(!elect(&mut image, 2, &[1, 5, 3]) && !elect(&mut image, 2, &[1, 4, 5]));
    assert!(establish(&mut image, 1));
    assert_eq!(voters(&image, VoterSet::Established), [1, 2, 4]);
    assert!(elect(&mut image, 2, &[1, 4, 5]));
}

/// The withdrawn set's leader may have committed records that exist only on log 4 and one other
/// voter.
#[test]
fn withdrawn_set_stays_pending_until_epoch_is_established() {
    let mut image = image(3);
    add_learner(&mut image, 4, Some(3)).unwrap();
    assert!(elect(&mut image, 1, &[1, 2, 4]) && assign_leader(&mut image, leader_record(1, 1)));
    assert!(elect(&mut image, 2, &[1, 2, 3]) && assign_leader(&mut image, leader_record(2, 2)));
    assert!(partition(&image).is_pending());
    assert_eq!(voters(&image, VoterSet::Assigned), [1, 2, 4]);
    assert!(
        !has_fence_quorum(&image, &[1, 3]),
        "the promise of log 4 is required"
    );
    assert!(has_fence_quorum(&image, &[1, 2]) && has_fence_quorum(&image, &[1, 3, 4]));
    assert!(
        elect(&mut image, 3, &[1, 2, 4]),
        "the change can still be completed"
    );
    assert!(elect(&mut image, 4, &[1, 2, 3]) && assign_leader(&mut image, leader_record(4, 2)));
    assert!(establish(&mut image, 4));
    assert!(!partition(&image).is_pending());
    assert!(has_fence_quorum(&image, &[1, 3]));
}

#[test]
fn only_current_epoch_with_leader_is_established_once() {
    let mut image = image(3);
    assert!(!establish(&mut image, 0) && elect(&mut image, 1, &[1, 2, 3]));
    assert!(!establish(&mut image, 1), "the epoch has no leader yet");
    assert!(assign_leader(&mut image, leader_record(1, 2)) && !establish(&mut image, 2));
    assert!(establish(&mut image, 1) && !establish(&mut image, 1));
}

#[test]
fn voters_must_be_in_distinct_zones() {
    let mut image = image(3);
    let mut moved = start(BrokerId(4), 4, 2);
    moved.zone = "zone-3".into();
    let records = start_broker(&image, &moved).unwrap();
    apply_all(&mut image, &records);
    add_learner(&mut image, 4, Some(3)).unwrap();
    assert!(!elect(&mut image, 1, &[1, 2, 3, 4]) && !elect(&mut image, 1, &[1, 3, 4]));
    assert!(elect(&mut image, 1, &[1, 2, 4]));
    // A broker also cannot move into the zone of another voter.
    let mut moved = start(BrokerId(2), 2, 2);
    moved.zone = "zone-1".into();
    let records = start_broker(&image, &moved).unwrap();
    assert_eq!(
        image.apply(&records[0]),
        Err(ApplyError::ZoneConflict(BrokerId(2), PARTITION))
    );
}

#[test]
fn voter_has_one_successor_at_a_time() {
    let mut image = image(3);
    add_learner(&mut image, 4, Some(3)).unwrap();
    let second = add_learner(&mut image, 5, Some(3));
    assert_eq!(
        second,
        Err(ApplyError::InvalidReplica(
            PARTITION,
            BrokerId(5),
            CoreIndex(0)
        ))
    );
    mark_lost(&mut image, 4);
    add_learner(&mut image, 5, Some(3)).unwrap();
}

#[test]
fn successor_replaces_its_voter_permanently() {
    let mut image = image(3);
    add_learner(&mut image, 4, Some(3)).unwrap();
    assert!(!elect(&mut image, 1, &[1, 2, 3, 4]) && !elect(&mut image, 1, &[1, 3, 4]));
    assert!(elect(&mut image, 1, &[1, 2, 4]) && assign_leader(&mut image, leader_record(1, 1)));
    assert!(establish(&mut image, 1));
    assert!(!elect(&mut image, 2, &[1, 2, 3, 4]) && !elect(&mut image, 2, &[1, 2, 3]));
}

#[test]
fn voter_cannot_be_removed() {
    let mut image = image(3);
    add_learner(&mut image, 4, Some(3)).unwrap();
    let removed = |number| MetadataRecord::ReplicaRemoved {
        partition: PARTITION,
        log_id: log(number),
    };
    let voter_error = Err(ApplyError::ReplicaIsVoter(PARTITION, log(3)));
    assert_eq!(image.apply(&removed(3)), voter_error);
    assert!(elect(&mut image, 1, &[1, 2, 4]) && assign_leader(&mut image, leader_record(1, 1)));
    assert_eq!(image.apply(&removed(3)), voter_error);
    assert!(establish(&mut image, 1));
    image.apply(&removed(3)).unwrap();
    let successor = partition(&image).replica_of(log(4)).unwrap();
    assert_eq!(successor.replaces, None, "the replacement is complete");
}

/// The controller may already have counted the lost log's promise.
#[test]
fn marking_voter_lost_restarts_election() {
    let mut image = image(3);
    assert!(elect(&mut image, 1, &[1, 2, 3]));
    assert_eq!(
        mark_lost(&mut image, 3),
        Applied::Elections(vec![PARTITION])
    );
    assert!(!assign_leader(&mut image, leader_record(1, 2)));
    assert!(
        !assign_leader(&mut image, leader_record(2, 3)),
        "a lost log must not become leader"
    );
    assert!(assign_leader(&mut image, leader_record(2, 2)));
    assert_eq!(mark_lost(&mut image, 2), Applied::Replicas(PARTITION));
    assert!(image.active_leader(partition(&image)).is_none());
}

#[test]
fn assignment_without_promises_requires_uninitialized_logs() {
    let mut image = image(3);
    let unpromised = |epoch| LeaderAssigned {
        without_promises: true,
        ..leader_record(epoch, 2)
    };
    assert!(elect(&mut image, 1, &[1, 2, 3]));
    assert!(!assign_leader(&mut image, unpromised(1)));
    let topic = TopicId([8; 16]);
    let fresh = PartitionId {
        topic,
        partition: PartitionIndex(0),
    };
    apply_all(&mut image, &[topic_created(topic, "events", 3)]);
    let election = ElectionStarted {
        partition: fresh,
        epoch: LeaderEpoch(1),
        voters: (1..=3).map(log).collect(),
    };
    let leader = LeaderAssigned {
        partition: fresh,
        ..unpromised(1)
    };
    apply_all(
        &mut image,
        &[
            MetadataRecord::ElectionsStarted(vec![election]),
            MetadataRecord::LeadersAssigned(vec![leader]),
        ],
    );
    let partition = image.partition(fresh).unwrap();
    assert_eq!(partition.leader, BrokerId(2));
    assert_ne!(partition.leadership, Leadership::Vacant);
}

/// Any one survivor may have committed records that the others lack.
#[test]
fn accepted_loss_requires_all_promises_until_epoch_is_established() {
    let mut image = image(3);
    let loss = |voters: &[u8]| {
        MetadataRecord::LossAccepted(LossAccepted {
            partition: PARTITION,
            epoch: LeaderEpoch(5),
            voters: voters.iter().copied().map(log).collect(),
            accept_loss_from: Offset(10),
        })
    };
    let invalid = |voters: &[LogId]| {
        Err(ApplyError::InvalidRecovery(
            PARTITION,
            LeaderEpoch(5),
            voters.into(),
        ))
    };
    assert_eq!(image.apply(&loss(&[])), invalid(&[]));
    assert_eq!(image.apply(&loss(&[4])), invalid(&[log(4)]));
    image.apply(&loss(&[1, 2])).unwrap();
    assert_eq!(partition(&image).loss_epoch, Some(LeaderEpoch(5)));
    assert!(!has_fence_quorum(&image, &[1]) && has_fence_quorum(&image, &[1, 2]));
    assert!(assign_leader(&mut image, leader_record(5, 2)) && !has_fence_quorum(&image, &[1]));
    assert!(establish(&mut image, 5) && has_fence_quorum(&image, &[1]));
}

#[test]
fn restart_grants_leadership_only_to_intact_sole_voter() {
    let mut unreplicated = image(1);
    let restart = |image: &mut Image, incarnation| {
        let records = start_broker(image, &start(BrokerId(1), incarnation, 2)).unwrap();
        apply_all(image, &records);
        partition(image).leader_epoch.0
    };
    assert_eq!(restart(&mut unreplicated, 11), 1);
    assert!(
        unreplicated
            .active_leader(partition(&unreplicated))
            .is_some()
    );
    mark_lost(&mut unreplicated, 1);
    let successor = ReplicaAssignment {
        log_id: log(6),
        ..assignment(1)
    };
    let added = MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: successor,
        replaces: Some(log(1)),
    };
    apply_all(&mut unreplicated, &[added]);
    assert_eq!(
        restart(&mut unreplicated, 12),
        1,
        "an empty log must not become leader"
    );
    assert_eq!(restart(&mut image(3), 13), 0);
}

/// The lost log precedes its successor on the same broker in the replica list.
#[test]
fn core_count_change_moves_successor_of_lost_log() {
    let mut image = image(1);
    mark_lost(&mut image, 1);
    let restart = start_broker(&image, &start(BrokerId(1), 10, 2)).unwrap();
    apply_all(&mut image, &restart);
    let added = MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: ReplicaAssignment {
            log_id: log(6),
            core: CoreIndex(1),
            ..assignment(1)
        },
        replaces: Some(log(1)),
    };
    apply_all(&mut image, &[added]);
    let records = start_broker(&image, &start(BrokerId(1), 11, 1)).unwrap();
    apply_all(&mut image, &records);
    let replica = image.replica(PARTITION, BrokerId(1)).unwrap();
    assert_eq!((replica.log_id, replica.core), (log(6), CoreIndex(0)));
    assert_eq!(image.broker(BrokerId(1)).unwrap().replicas_per_core(), [1]);
}

#[test]
fn cores_of_one_incarnation_never_share_a_directory() {
    let mut image = image(3);
    let add = |image: &mut Image, number: u8, core: u16| {
        image.apply(&MetadataRecord::ReplicaAdded {
            partition: PARTITION,
            replica: ReplicaAssignment {
                broker: BrokerId(4),
                log_id: log(number),
                core: CoreIndex(core),
            },
            replaces: None,
        })
    };
    let remove = |image: &mut Image, number: u8| {
        image.apply(&MetadataRecord::ReplicaRemoved {
            partition: PARTITION,
            log_id: log(number),
        })
    };
    let invalid = Err(ApplyError::InvalidReplica(
        PARTITION,
        BrokerId(4),
        CoreIndex(0),
    ));
    add(&mut image, 40, 1).unwrap();
    remove(&mut image, 40).unwrap();
    // Core 1 may still be removing log 40.
    assert_eq!(partition(&image).core_on(BrokerId(4)), Some(CoreIndex(1)));
    assert_eq!(add(&mut image, 41, 0), invalid);
    add(&mut image, 41, 1).unwrap();
    mark_lost(&mut image, 41);
    assert_eq!(add(&mut image, 42, 0), invalid);
    let restored = Image::decode_snapshot(&image.encode_snapshot()).unwrap();
    assert_eq!(restored, image);
    // A restart lifts the constraint. The new incarnation may also have fewer cores.
    let restart = start_broker(&image, &start(BrokerId(4), 99, 1)).unwrap();
    apply_all(&mut image, &restart);
    add(&mut image, 42, 0).unwrap();
}

#[test]
fn rolled_back_replicas_are_marked_lost_except_the_last_voter() {
    let mut image = image(2);
    for broker in [1, 1, 2] {
        let records = crate::controller::mark_replicas_lost(&image, BrokerId(broker));
        apply_all(&mut image, &records);
    }
    let replicas = partition(&image).replicas.iter();
    assert!(
        replicas
            .map(|replica| replica.marked_lost)
            .eq([true, false])
    );
}

#[test]
fn brokers_that_mark_their_replicas_at_the_same_time_leave_one_voter() {
    let mut image = image(3);
    let marks = [1, 2, 3].map(|id| crate::controller::mark_replicas_lost(&image, BrokerId(id)));
    let results = marks.map(|records| image.apply(&records[0]));
    assert!(
        matches!(results, [Ok(_), Ok(_), Err(ApplyError::LastVoter(..))]),
        "{results:?}"
    );
    assert_eq!(
        crate::controller::last_replicas(&image, BrokerId(3)).count(),
        1
    );
}
