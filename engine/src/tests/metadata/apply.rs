//! Applying records to the image.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::generators::history;
use super::{BROKER, apply_all, create, image_with_broker, request, sequential_ids, start};
use crate::controller::{delete_topic, start_broker};
use crate::ids::{
    BrokerId, CoreIndex, IncarnationId, LogId, PartitionId, PartitionIndex, ProducerId, TopicId,
};
use crate::invariants::Checker;
use crate::metadata::{
    Applied, ApplyError, Durability, Image, Leadership, MetadataRecord, Replica, VoterSet,
    group_partition,
};
use crate::tenant::DEFAULT_TENANT;

fn check_invariants(image: &Image) {
    image.check_invariants(&mut Checker::default());
    for (id, broker) in image.brokers() {
        for (core, count) in (0..).zip(broker.replicas_per_core()) {
            let owned = image.replicas_on_core(id, CoreIndex(core)).count();
            assert_eq!(owned, *count as usize, "replicas on core {core} of {id}");
        }
        assert_eq!(
            image.replicas_on(id).count(),
            broker.replica_count() as usize
        );
    }
    for (id, broker) in image.brokers() {
        let led = image.partitions().filter(|(_, led)| led.leader == id);
        assert_eq!(led.count(), broker.leader_count() as usize, "led by {id}");
    }
    for (id, partition) in image.partitions() {
        if let Leadership::Held { log_id, .. } = partition.leadership {
            let leader = partition.replica_of(log_id).unwrap();
            assert_eq!(leader.broker, partition.leader);
            assert!(leader.votes.elected, "the leader of {id} is not a voter");
        }
        assert!(partition.established_epoch <= partition.leader_epoch);
        for set in [VoterSet::Established, VoterSet::Assigned, VoterSet::Elected] {
            let zone = |voter: &Replica| image.broker(voter.broker).unwrap().zone.clone();
            let zones: BTreeSet<_> = partition.voters(set).map(zone).collect();
            // The weaker durabilities let voters share a zone.
            if image.topic(id.topic).unwrap().settings.durability == Durability::TwoZones {
                assert_eq!(zones.len(), partition.voters(set).count(), "zones of {id}");
            }
            assert!(!zones.is_empty(), "{id} has no voters");
        }
        for replica in partition
            .replicas
            .iter()
            .filter(|candidate| !candidate.marked_lost)
        {
            let cores = image.broker(replica.broker).unwrap().cores();
            assert!(
                replica.core.0 < cores,
                "{id} is assigned to a nonexistent core"
            );
        }
    }
    for topic in image.topics() {
        let named = image.topic_named(&topic.tenant, &topic.name).unwrap();
        assert_eq!(named.id, topic.id);
    }
}

proptest! {
    #[test]
    fn records_preserve_invariants_and_rejected_records_change_nothing(records in history()) {
        let mut image = Image::new();
        for record in &records {
            let before = image.clone();
            if image.apply(record).is_err() {
                prop_assert_eq!(&before, &image);
            }
            check_invariants(&image);
        }
    }

    #[test]
    fn leader_epoch_never_decreases(records in history()) {
        let mut image = Image::new();
        for record in &records {
            let before = image.clone();
            let _ = image.apply(record);
            for (id, partition) in image.partitions() {
                if let Some(earlier) = before.partition(id) {
                    prop_assert!(partition.leader_epoch >= earlier.leader_epoch);
                }
            }
        }
    }

    #[test]
    fn producer_id_is_granted_once(records in history()) {
        let mut image = Image::new();
        let mut end = 0;
        for record in &records {
            if let Ok(Applied::ProducerIds { first, count, .. }) = image.apply(record) {
                prop_assert_eq!(first.0, end);
                end += count;
            }
        }
        prop_assert_eq!(image.next_producer_id(), ProducerId(end));
    }
}

#[test]
fn broker_start_bumps_only_epochs_of_its_partitions() {
    let mut image = image_with_broker(2);
    let other = start(BrokerId(2), 9, 1);
    let records = start_broker(&image, &other).unwrap();
    apply_all(&mut image, &records);
    let mut ids = sequential_ids();
    let mut topic_request = request("orders", -1);
    topic_request.assignments = alloc::vec![(0, alloc::vec![1]), (1, alloc::vec![2])];
    create(&mut image, &topic_request, &mut ids);
    let epochs = |image: &Image| -> Vec<u32> {
        let epoch = |(_, partition): (_, &crate::metadata::Partition)| partition.leader_epoch.0;
        image.partitions().map(epoch).collect()
    };
    assert_eq!(epochs(&image), [0, 0]);
    let restart = start_broker(&image, &start(BROKER, 2, 2)).unwrap();
    apply_all(&mut image, &restart);
    assert_eq!(epochs(&image), [1, 0]);
    // Applying the same start twice has no further effect.
    apply_all(&mut image, &restart);
    assert_eq!(epochs(&image), [1, 0]);
    assert_eq!(
        image.broker(BROKER).unwrap().incarnation,
        Some(IncarnationId([2; 16]))
    );
}

#[test]
fn recreated_topic_gets_new_topic_and_log_ids() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let old = image.topic_named(DEFAULT_TENANT, "orders").unwrap().clone();
    let records = delete_topic(&image, old.id, None).unwrap();
    let deleted = image.apply(&records[0]).unwrap();
    assert_eq!(
        deleted,
        Applied::TopicDeleted(alloc::boxed::Box::new(old.clone()))
    );
    create(&mut image, &request("orders", 1), &mut ids);
    let new = image.topic_named(DEFAULT_TENANT, "orders").unwrap();
    assert_ne!(new.id, old.id);
    let log_id = |topic: &crate::metadata::Topic| topic.partitions[0].replicas[0].log_id;
    assert_ne!(log_id(new), log_id(&old));
    assert!(image.topic(old.id).is_none());
}

#[test]
fn log_initialization_is_idempotent_and_checks_log_id() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let (partition, state) = image.partitions().next().unwrap();
    let log_id = state.replicas[0].log_id;
    assert!(!state.replicas[0].initialized);
    let initialized = |log_id| MetadataRecord::LogInitialized {
        partition,
        log_id,
        creator: IncarnationId::ZERO,
        proposer: IncarnationId([1; 16]),
    };
    let foreign = LogId([0xee; 16]);
    assert_eq!(
        image.apply(&initialized(foreign)),
        Err(ApplyError::UnknownLog(partition, foreign))
    );
    assert_eq!(
        image.apply(&initialized(log_id)),
        Ok(Applied::LogInitialized(partition))
    );
    assert_eq!(image.apply(&initialized(log_id)), Ok(Applied::Nothing));
    assert!(image.replica(partition, BROKER).unwrap().initialized);
}

#[test]
fn colliding_topic_name_is_rejected_on_apply() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    // Both topics are planned on the same image, and only the first is applied.
    let first = super::plan(&image, &request("a.b", 1), &mut ids).unwrap();
    let second = super::plan(&image, &request("a_b", 1), &mut ids).unwrap();
    apply_all(&mut image, &first.records);
    let result = image.apply(&second.records[0]);
    assert_eq!(result, Err(ApplyError::TopicNameTaken("a_b".into())));
}

#[test]
fn core_count_change_redistributes_replicas() {
    let mut image = image_with_broker(4);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 10), &mut ids);
    let logs = |image: &Image| -> Vec<LogId> {
        image
            .replicas_on(BROKER)
            .map(|hosted| hosted.replica.log_id)
            .collect()
    };
    let before = logs(&image);
    for cores in [1, 3, 8] {
        let records = start_broker(&image, &start(BROKER, cores as u8 + 10, cores)).unwrap();
        apply_all(&mut image, &records);
        check_invariants(&image);
        let counts = image.broker(BROKER).unwrap().replicas_per_core();
        let min = counts.iter().min().unwrap();
        let max = counts.iter().max().unwrap();
        assert!(max - min <= 1, "{counts:?}");
        assert_eq!(logs(&image), before);
    }
}

#[test]
fn core_count_change_cannot_orphan_replica() {
    let mut image = image_with_broker(4);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 4), &mut ids);
    let record = MetadataRecord::CoresChanged {
        broker: BROKER,
        cores: 2,
        placements: Vec::new(),
    };
    let hosted = image.replicas_on_core(BROKER, CoreIndex(2)).next();
    let partition = hosted.unwrap().id;
    assert_eq!(
        image.apply(&record),
        Err(ApplyError::CoreMissing(partition, BROKER, CoreIndex(2)))
    );
}

#[test]
fn group_partition_matches_java_hash_code() {
    let hash = |text: &str| {
        text.encode_utf16().fold(0_i32, |hash, unit| {
            hash.wrapping_mul(31).wrapping_add(i32::from(unit))
        })
    };
    for group in ["", "my-group", "größe", "😀", "console-consumer-12345"] {
        let expected = (hash(group) & i32::MAX) % 16;
        assert_eq!(group_partition(group, 16), PartitionIndex(expected as u32));
    }
    // In Java, `"hello".hashCode()` is 99162322.
    assert_eq!(hash("hello"), 99_162_322);
    assert_eq!(
        group_partition("hello", 50),
        PartitionIndex(99_162_322 % 50)
    );
}

#[test]
fn records_for_unknown_entities_are_rejected() {
    let mut image = image_with_broker(1);
    let topic = TopicId([9; 16]);
    let partition = PartitionId {
        topic,
        partition: PartitionIndex(0),
    };
    let log_id = LogId([1; 16]);
    let initialized = MetadataRecord::LogInitialized {
        partition,
        log_id,
        creator: IncarnationId::ZERO,
        proposer: IncarnationId([1; 16]),
    };
    assert_eq!(
        image.apply(&initialized),
        Err(ApplyError::UnknownPartition(partition))
    );
    let deleted = MetadataRecord::TopicDeleted {
        topic,
        expected: None,
        retry_topics: Vec::new(),
    };
    assert_eq!(image.apply(&deleted), Err(ApplyError::UnknownTopic(topic)));
    let started = MetadataRecord::BrokerStarted {
        broker: BrokerId(77),
        incarnation: IncarnationId([1; 16]),
    };
    assert_eq!(
        image.apply(&started),
        Err(ApplyError::UnknownBroker(BrokerId(77)))
    );
}
