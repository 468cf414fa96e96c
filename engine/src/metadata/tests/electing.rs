//! What elections and changes of replica sets may do to the image.

use alloc::vec;
use alloc::vec::Vec;

use super::{apply_all, start};
use crate::identity::{
    BrokerId, CoreIndex, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, ProcessId,
    TopicId,
};
use crate::metadata::decisions::start_broker;
use crate::metadata::{
    Applied, ApplyError, DEFAULT_TENANT, ElectionBegun, Image, LeaderAppointed, LossAccepted,
    MetadataRecord, Office, Partition, PartitionAssignment, Partitioner, ReplicaAssignment,
    TopicCreated, TopicSettings, VoterSet,
};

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
fn created(topic: TopicId, name: &str, voters: u32) -> MetadataRecord {
    MetadataRecord::TopicCreated(TopicCreated {
        topic,
        tenant: DEFAULT_TENANT.into(),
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

/// Brokers 1 to 5, each in a zone of its own, and a partition on the first `voters` of them, led by broker 1.
/// Log n is on broker n, and all logs have begun.
pub(super) fn image(voters: u32) -> Image {
    let mut image = Image::new();
    for broker in 1..=5 {
        let records = start_broker(&image, &start(BrokerId(broker), broker as u8, 2)).unwrap();
        apply_all(&mut image, &records);
    }
    apply_all(&mut image, &[created(TOPIC, "orders", voters)]);
    for voter in 1..=voters {
        begin_log(&mut image, voter as u8);
    }
    image
}

fn begin_log(image: &mut Image, number: u8) {
    let record = MetadataRecord::LogBegun {
        partition: PARTITION,
        log_id: log(number),
        maker: ProcessId([number; 16]),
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
    let begun = ElectionBegun {
        partition: PARTITION,
        epoch: LeaderEpoch(epoch),
        voters: voters.iter().copied().map(log).collect(),
    };
    let applied = image.apply(&MetadataRecord::ElectionsBegun(vec![begun]));
    applied == Ok(Applied::Elections(vec![PARTITION]))
}

fn appointed(epoch: u32, leader: u8) -> LeaderAppointed {
    LeaderAppointed {
        partition: PARTITION,
        epoch: LeaderEpoch(epoch),
        broker: BrokerId(leader.into()),
        log_id: log(leader),
        process: ProcessId([leader; 16]),
        without_promises: false,
    }
}

fn appoint(image: &mut Image, leader: LeaderAppointed) -> bool {
    let applied = image.apply(&MetadataRecord::LeadersAppointed(vec![leader]));
    applied == Ok(Applied::Leaders(vec![PARTITION]))
}

fn establish(image: &mut Image, epoch: u32) -> bool {
    let record = MetadataRecord::EpochsEstablished(vec![(PARTITION, LeaderEpoch(epoch))]);
    image.apply(&record) == Ok(Applied::Established(vec![PARTITION]))
}

fn learn(image: &mut Image, learner: u32, replaces: Option<u8>) -> Result<Applied, ApplyError> {
    let added = image.apply(&MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: assignment(learner),
        replaces: replaces.map(log),
    });
    if added.is_ok() {
        begin_log(image, learner as u8);
    }
    added
}

fn strike(image: &mut Image, number: u8) -> Applied {
    let record = MetadataRecord::LogStruck {
        partition: PARTITION,
        log_id: log(number),
    };
    image.apply(&record).unwrap()
}

fn is_fenced_by(image: &Image, promised: &[u8]) -> bool {
    partition(image).is_fenced_by(|replica| promised.contains(&replica.log_id.0[0]))
}

#[test]
fn an_epoch_never_falls_and_is_given_a_leader_once() {
    let mut image = image(3);
    assert!(!elect(&mut image, 0, &[1, 2, 3]));
    assert!(elect(&mut image, 4, &[1, 2, 3]));
    assert!(!elect(&mut image, 4, &[1, 2, 3]) && !elect(&mut image, 3, &[1, 2, 3]));
    assert!(image.leader_in_office(partition(&image)).is_none());
    assert!(!appoint(&mut image, appointed(3, 2)));
    assert!(appoint(&mut image, appointed(4, 2)));
    assert!(!appoint(&mut image, appointed(4, 3)));
    let leader = image.leader_in_office(partition(&image)).unwrap();
    assert_eq!(leader.broker, BrokerId(2));
}

#[test]
fn only_a_voter_of_the_present_process_is_appointed() {
    let mut image = image(3);
    learn(&mut image, 4, None).unwrap();
    assert!(elect(&mut image, 1, &[1, 2, 3]));
    let mut late = appointed(1, 2);
    late.process = ProcessId([9; 16]);
    assert!(!appoint(&mut image, late));
    assert!(
        !appoint(&mut image, appointed(1, 4)),
        "a learner leads nothing"
    );
    assert!(appoint(&mut image, appointed(1, 2)));
    // It restarts, and has lost office.
    let again = start_broker(&image, &start(BrokerId(2), 99, 2)).unwrap();
    apply_all(&mut image, &again);
    assert!(image.leader_in_office(partition(&image)).is_none());
}

#[test]
fn a_set_changes_by_one_voter_at_a_time() {
    let mut image = image(3);
    learn(&mut image, 4, None).unwrap();
    learn(&mut image, 5, None).unwrap();
    for wanted in [&[1, 4, 5][..], &[1, 2, 3, 4, 5], &[1], &[], &[1, 1, 2]] {
        assert!(!elect(&mut image, 1, wanted), "{wanted:?}");
    }
    for (epoch, wanted) in (1..).zip([&[1, 2, 4][..], &[1, 2, 3, 5], &[2, 3], &[1, 2, 3]]) {
        assert!(elect(&mut image, epoch, wanted), "{wanted:?}");
    }
}

#[test]
fn a_log_that_has_not_begun_joins_no_set() {
    let mut image = image(3);
    let added = MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: assignment(4),
        replaces: None,
    };
    apply_all(&mut image, &[added]);
    assert!(!elect(&mut image, 1, &[1, 2, 4]));
    begin_log(&mut image, 4);
    assert!(elect(&mut image, 1, &[1, 2, 4]));
}

#[test]
fn while_a_set_is_pending_no_third_one_may_come() {
    let mut image = image(3);
    learn(&mut image, 4, Some(3)).unwrap();
    learn(&mut image, 5, Some(2)).unwrap();
    assert!(elect(&mut image, 1, &[1, 2, 4]));
    assert!(!partition(&image).is_pending(), "nobody has led in it");
    assert!(appoint(&mut image, appointed(1, 1)));
    assert!(partition(&image).is_pending());
    assert!(!elect(&mut image, 2, &[1, 5, 3]) && !elect(&mut image, 2, &[1, 4, 5]));
    assert!(establish(&mut image, 1));
    assert_eq!(voters(&image, VoterSet::Established), [1, 2, 4]);
    assert!(elect(&mut image, 2, &[1, 4, 5]));
}

/// The withdrawn set's leader may have committed on log 4 and one other, which alone knows of it.
#[test]
fn a_set_that_was_withdrawn_stays_pending_until_an_epoch_is_established() {
    let mut image = image(3);
    learn(&mut image, 4, Some(3)).unwrap();
    assert!(elect(&mut image, 1, &[1, 2, 4]) && appoint(&mut image, appointed(1, 1)));
    assert!(elect(&mut image, 2, &[1, 2, 3]) && appoint(&mut image, appointed(2, 2)));
    assert!(partition(&image).is_pending());
    assert_eq!(voters(&image, VoterSet::Appointed), [1, 2, 4]);
    assert!(!is_fenced_by(&image, &[1, 3]), "log 4 has to be asked");
    assert!(is_fenced_by(&image, &[1, 2]) && is_fenced_by(&image, &[1, 3, 4]));
    assert!(elect(&mut image, 3, &[1, 2, 4]), "it may still be finished");
    assert!(elect(&mut image, 4, &[1, 2, 3]) && appoint(&mut image, appointed(4, 2)));
    assert!(establish(&mut image, 4));
    assert!(!partition(&image).is_pending());
    assert!(is_fenced_by(&image, &[1, 3]));
}

#[test]
fn only_the_newest_epoch_with_a_leader_is_established_and_once() {
    let mut image = image(3);
    assert!(!establish(&mut image, 0) && elect(&mut image, 1, &[1, 2, 3]));
    assert!(!establish(&mut image, 1), "it has no leader yet");
    assert!(appoint(&mut image, appointed(1, 2)) && !establish(&mut image, 2));
    assert!(establish(&mut image, 1) && !establish(&mut image, 1));
}

#[test]
fn no_set_gets_two_voters_in_a_zone() {
    let mut image = image(3);
    let mut moved = start(BrokerId(4), 4, 2);
    moved.zone = "zone-3".into();
    let records = start_broker(&image, &moved).unwrap();
    apply_all(&mut image, &records);
    learn(&mut image, 4, Some(3)).unwrap();
    assert!(!elect(&mut image, 1, &[1, 2, 3, 4]) && !elect(&mut image, 1, &[1, 3, 4]));
    assert!(elect(&mut image, 1, &[1, 2, 4]));
    // Nor does a broker move into the zone of another voter.
    let mut moved = start(BrokerId(2), 2, 2);
    moved.zone = "zone-1".into();
    let records = start_broker(&image, &moved).unwrap();
    assert_eq!(
        image.apply(&records[0]),
        Err(ApplyError::ZoneTaken(BrokerId(2), PARTITION))
    );
}

#[test]
fn a_voter_has_one_successor_at_a_time() {
    let mut image = image(3);
    learn(&mut image, 4, Some(3)).unwrap();
    let second = learn(&mut image, 5, Some(3));
    assert_eq!(second, Err(ApplyError::AssignmentImpossible(TOPIC)));
    strike(&mut image, 4);
    learn(&mut image, 5, Some(3)).unwrap();
}

#[test]
fn a_learner_takes_the_place_it_came_for_and_whoever_was_replaced_does_not_come_back() {
    let mut image = image(3);
    learn(&mut image, 4, Some(3)).unwrap();
    assert!(!elect(&mut image, 1, &[1, 2, 3, 4]) && !elect(&mut image, 1, &[1, 3, 4]));
    assert!(elect(&mut image, 1, &[1, 2, 4]) && appoint(&mut image, appointed(1, 1)));
    assert!(establish(&mut image, 1));
    assert!(!elect(&mut image, 2, &[1, 2, 3, 4]) && !elect(&mut image, 2, &[1, 2, 3]));
}

#[test]
fn a_replica_that_votes_is_not_removed() {
    let mut image = image(3);
    learn(&mut image, 4, Some(3)).unwrap();
    let removed = |number| MetadataRecord::ReplicaRemoved {
        partition: PARTITION,
        log_id: log(number),
    };
    let votes = Err(ApplyError::LogVotes(PARTITION, log(3)));
    assert_eq!(image.apply(&removed(3)), votes);
    assert!(elect(&mut image, 1, &[1, 2, 4]) && appoint(&mut image, appointed(1, 1)));
    assert_eq!(image.apply(&removed(3)), votes);
    assert!(establish(&mut image, 1));
    image.apply(&removed(3)).unwrap();
    let successor = partition(&image).replica_of(log(4)).unwrap();
    assert_eq!(successor.replaces, None, "its place is its own");
}

/// The answer of the struck log may have been counted by whoever appoints now.
#[test]
fn a_voter_that_is_struck_voids_the_election_under_way() {
    let mut image = image(3);
    assert!(elect(&mut image, 1, &[1, 2, 3]));
    assert_eq!(strike(&mut image, 3), Applied::Elections(vec![PARTITION]));
    assert!(!appoint(&mut image, appointed(1, 2)));
    assert!(
        !appoint(&mut image, appointed(2, 3)),
        "a struck log leads nothing"
    );
    assert!(appoint(&mut image, appointed(2, 2)));
    assert_eq!(strike(&mut image, 2), Applied::Replicas(PARTITION));
    assert!(image.leader_in_office(partition(&image)).is_none());
}

#[test]
fn without_promises_a_leader_is_appointed_only_while_no_log_has_begun() {
    let mut image = image(3);
    let unpromised = |epoch| LeaderAppointed {
        without_promises: true,
        ..appointed(epoch, 2)
    };
    assert!(elect(&mut image, 1, &[1, 2, 3]));
    assert!(!appoint(&mut image, unpromised(1)));
    let topic = TopicId([8; 16]);
    let fresh = PartitionId {
        topic,
        partition: PartitionIndex(0),
    };
    apply_all(&mut image, &[created(topic, "events", 3)]);
    let election = ElectionBegun {
        partition: fresh,
        epoch: LeaderEpoch(1),
        voters: (1..=3).map(log).collect(),
    };
    let leader = LeaderAppointed {
        partition: fresh,
        ..unpromised(1)
    };
    apply_all(
        &mut image,
        &[
            MetadataRecord::ElectionsBegun(vec![election]),
            MetadataRecord::LeadersAppointed(vec![leader]),
        ],
    );
    let partition = image.partition(fresh).unwrap();
    assert_eq!(partition.leader, BrokerId(2));
    assert_ne!(partition.office, Office::Vacant);
}

/// Of what the lost copies held nobody knows how much each survivor has.
#[test]
fn after_an_accepted_loss_all_survivors_promise_until_an_epoch_is_established() {
    let mut image = image(3);
    let loss = |voters: &[u8]| {
        MetadataRecord::LossAccepted(LossAccepted {
            partition: PARTITION,
            epoch: LeaderEpoch(5),
            voters: voters.iter().copied().map(log).collect(),
            lost_from: Offset(10),
        })
    };
    let impossible = Err(ApplyError::AssignmentImpossible(TOPIC));
    assert_eq!(image.apply(&loss(&[])), impossible);
    assert_eq!(image.apply(&loss(&[4])), impossible);
    image.apply(&loss(&[1, 2])).unwrap();
    assert_eq!(partition(&image).loss_epoch, Some(LeaderEpoch(5)));
    assert!(!is_fenced_by(&image, &[1]) && is_fenced_by(&image, &[1, 2]));
    assert!(appoint(&mut image, appointed(5, 2)) && !is_fenced_by(&image, &[1]));
    assert!(establish(&mut image, 5) && is_fenced_by(&image, &[1]));
}

#[test]
fn a_start_leads_by_itself_only_where_its_log_alone_votes_and_is_whole() {
    let mut alone = image(1);
    let restart = |image: &mut Image, process| {
        let records = start_broker(image, &start(BrokerId(1), process, 2)).unwrap();
        apply_all(image, &records);
        partition(image).leader_epoch.0
    };
    assert_eq!(restart(&mut alone, 11), 1);
    assert!(alone.leader_in_office(partition(&alone)).is_some());
    strike(&mut alone, 1);
    let successor = ReplicaAssignment {
        log_id: log(6),
        ..assignment(1)
    };
    let added = MetadataRecord::ReplicaAdded {
        partition: PARTITION,
        replica: successor,
        replaces: Some(log(1)),
    };
    apply_all(&mut alone, &[added]);
    assert_eq!(
        restart(&mut alone, 12),
        1,
        "an empty log does not take office"
    );
    assert_eq!(restart(&mut image(3), 13), 0);
}

/// The struck log stands before its successor on the same broker.
#[test]
fn another_number_of_cores_moves_the_log_that_lives() {
    let mut image = image(1);
    strike(&mut image, 1);
    let again = start_broker(&image, &start(BrokerId(1), 10, 2)).unwrap();
    apply_all(&mut image, &again);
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
    let lives = image.replica(PARTITION, BrokerId(1)).unwrap();
    assert_eq!((lives.log_id, lives.core), (log(6), CoreIndex(0)));
    assert_eq!(image.broker(BrokerId(1)).unwrap().replicas_per_core(), [1]);
}

#[test]
fn no_two_cores_of_a_process_get_the_same_folder() {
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
    let taken = Err(ApplyError::AssignmentImpossible(TOPIC));
    add(&mut image, 40, 1).unwrap();
    remove(&mut image, 40).unwrap();
    // Core 1 may still be removing log 40.
    assert_eq!(partition(&image).core_on(BrokerId(4)), Some(CoreIndex(1)));
    assert_eq!(add(&mut image, 41, 0), taken);
    add(&mut image, 41, 1).unwrap();
    strike(&mut image, 41);
    assert_eq!(add(&mut image, 42, 0), taken);
    let kept = Image::decode_snapshot(&image.encode_snapshot()).unwrap();
    assert_eq!(kept, image);
    // The process ends, and what it left behind is nobody's: the next one may have fewer cores, too.
    let again = start_broker(&image, &start(BrokerId(4), 99, 1)).unwrap();
    apply_all(&mut image, &again);
    add(&mut image, 42, 0).unwrap();
}

#[test]
fn rolled_back_replicas_are_marked_lost_except_the_last_voter() {
    let mut image = image(2);
    for broker in [1, 1, 2] {
        let records = crate::metadata::decisions::mark_replicas_lost(&image, BrokerId(broker));
        apply_all(&mut image, &records);
    }
    let replicas = partition(&image).replicas.iter();
    assert!(replicas.map(|replica| replica.struck).eq([true, false]));
}
