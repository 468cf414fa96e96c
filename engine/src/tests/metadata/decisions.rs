//! Request validation and the resulting records.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{
    BROKER, apply_all, config, create, image_with_broker, plan, request, sequential_ids, start,
};
use crate::controller::{
    TopicChange, TopicDefaults, change_topic, create_topic, delete_topic, ensure_offsets_topic,
    grant_producer_ids, initialize_log, start_broker,
};
use crate::ids::{BrokerId, IncarnationId, ProducerId, RandomId, TopicId};
use crate::limits::{OFFSETS_TOPIC_PARTITIONS, TOPIC_PARTITIONS_MAX};
use crate::load::DiskSpace;
use crate::metadata::settings::{
    NEW_TOPIC_RETENTION_MS, SEGMENT_MS_DEFAULT, Setting, TimestampType,
};
use crate::metadata::{
    BrokerMode, Durability, Image, MetadataRecord, OFFSETS_TOPIC, Partition, Partitioner,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tenant::DEFAULT_TENANT;

fn expect_rejection(image: &Image, request: &crate::controller::TopicRequest) -> Rejection {
    plan(image, request, &mut sequential_ids())
        .unwrap_err()
        .rejection
}

#[test]
fn topic_names_follow_kafka_rules() {
    let image = image_with_broker(1);
    let long = "a".repeat(250);
    for name in [
        "",
        ".",
        "..",
        "a b",
        "a/b",
        "größe",
        "a\0",
        OFFSETS_TOPIC,
        &long,
    ] {
        assert_eq!(
            expect_rejection(&image, &request(name, 1)),
            Rejection::InvalidTopic,
            "{name:?}"
        );
    }
    let longest = "a".repeat(249);
    for name in ["a", "...", "A-b_c.9", &longest] {
        assert!(
            plan(&image, &request(name, 1), &mut sequential_ids()).is_ok(),
            "{name:?}"
        );
    }
}

#[test]
fn names_differing_only_in_dot_and_underscore_collide() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("a.b_c", 1), &mut ids);
    assert_eq!(
        expect_rejection(&image, &request("a_b.c", 1)),
        Rejection::InvalidTopic
    );
    assert_eq!(
        expect_rejection(&image, &request("a.b_c", 1)),
        Rejection::TopicAlreadyExists
    );
    let id = image.topics().next().unwrap().id;
    let records = delete_topic(&image, id, None).unwrap();
    apply_all(&mut image, &records);
    assert!(plan(&image, &request("a_b.c", 1), &mut ids).is_ok());
}

#[test]
fn tenants_have_separate_namespaces() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let mut other = request("orders", 1);
    let tenant = crate::tenant::RegistryChange::CreateTenant {
        name: "other".into(),
        settings: Default::default(),
    };
    image.apply(&tenant.into()).unwrap();
    other.tenant = "other".to_string();
    create(&mut image, &other, &mut ids);
    assert_eq!(image.topics_of("other").count(), 1);
    assert_eq!(image.topics_of(DEFAULT_TENANT).count(), 1);
}

#[test]
fn partition_count_is_validated_and_cores_are_balanced() {
    let mut image = image_with_broker(3);
    let mut ids = sequential_ids();
    create(&mut image, &request("one", 4), &mut ids);
    create(&mut image, &request("two", 3), &mut ids);
    create(&mut image, &request("three", 2), &mut ids);
    let counts = image.broker(BROKER).unwrap().replicas_per_core();
    assert_eq!(counts, [3, 3, 3]);
    for (requested, count) in [(-1, Some(1)), (1, Some(1)), (0, None), (-2, None)] {
        let planned = plan(&image, &request("four", requested), &mut ids);
        match count {
            Some(count) => assert_eq!(planned.unwrap().partitions, count),
            None => assert_eq!(planned.unwrap_err().rejection, Rejection::InvalidPartitions),
        }
    }
    let too_many = TOPIC_PARTITIONS_MAX as i32 + 1;
    assert_eq!(
        expect_rejection(&image, &request("four", too_many)),
        Rejection::InvalidPartitions
    );
}

#[test]
fn single_broker_allows_only_one_replica() {
    let image = image_with_broker(1);
    for (factor, is_accepted) in [(-1, true), (1, true), (0, false), (2, false), (-2, false)] {
        let mut requested = request("orders", 1);
        requested.replication_factor = factor;
        if is_accepted {
            let planned = plan(&image, &requested, &mut sequential_ids()).unwrap();
            assert_eq!(planned.replication_factor, 1);
            assert_eq!(planned.settings.durability, Durability::OneDisk);
        } else {
            assert_eq!(
                expect_rejection(&image, &requested),
                Rejection::InvalidReplicationFactor
            )
        }
    }
}

#[test]
fn three_zones_default_to_three_replicas_with_balanced_leaders() {
    let mut image = image_with_broker(2);
    for broker in 2..=3 {
        let records = start_broker(&image, &start(BrokerId(broker), 1, 2)).unwrap();
        apply_all(&mut image, &records);
    }
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 6), &mut ids);
    let topic = image.topics().next().unwrap();
    assert_eq!(topic.settings.durability, Durability::TwoZones);
    for broker in 1..=3 {
        let led = topic
            .partitions
            .iter()
            .filter(|p| p.leader == BrokerId(broker));
        assert_eq!(led.count(), 2, "broker {broker}");
    }
    assert!(
        topic
            .partitions
            .iter()
            .all(|partition| partition.replicas.len() == 3)
    );
}

#[test]
fn cordoned_broker_gets_only_required_replicas_and_no_leaders() {
    let mut image = image_with_broker(2);
    for broker in 2..=3 {
        let records = start_broker(&image, &start(BrokerId(broker), 1, 2)).unwrap();
        apply_all(&mut image, &records);
    }
    let mut ids = sequential_ids();
    let change = |from, to| MetadataRecord::BrokerModeChanged {
        broker: BrokerId(3),
        from,
        to,
    };
    apply_all(
        &mut image,
        &[change(BrokerMode::Active, BrokerMode::Cordoned)],
    );
    let mut unreplicated = request("one-copy", 6);
    unreplicated.replication_factor = 1;
    create(&mut image, &unreplicated, &mut ids);
    assert_eq!(image.replicas_on(BrokerId(3)).count(), 0);
    create(&mut image, &request("orders", 6), &mut ids);
    assert_eq!(image.replicas_on(BrokerId(3)).count(), 6);
    let is_led = |(_, partition): (_, &Partition)| partition.leader == BrokerId(3);
    assert!(!image.partitions().any(is_led));
    apply_all(
        &mut image,
        &[change(BrokerMode::Cordoned, BrokerMode::Decommissioning)],
    );
    let planned = plan(&image, &request("later", 1), &mut ids).unwrap();
    assert_eq!(planned.replication_factor, 2);
}

#[test]
fn explicit_assignments_are_validated_and_preserved() {
    let mut image = image_with_broker(1);
    let records = start_broker(&image, &start(BrokerId(2), 1, 1)).unwrap();
    apply_all(&mut image, &records);
    let assigned = |assignments: &[(i32, &[i32])]| {
        let mut requested = request("orders", -1);
        let to_owned = |(partition, brokers): &(i32, &[i32])| (*partition, brokers.to_vec());
        requested.assignments = assignments.iter().map(to_owned).collect();
        requested
    };
    let planned = plan(
        &image,
        &assigned(&[(1, &[2, 1]), (0, &[1, 2])]),
        &mut sequential_ids(),
    );
    let planned = planned.unwrap();
    assert_eq!((planned.partitions, planned.replication_factor), (2, 2));
    apply_all(&mut image, &planned.records);
    let topic = image.topics().next().unwrap();
    assert_eq!(topic.partitions[1].leader, BrokerId(2));
    image = image_with_broker(1);
    let invalid: [&[(i32, &[i32])]; 6] = [
        &[(0, &[7])],
        &[(0, &[-1])],
        &[(0, &[])],
        &[(0, &[1, 1])],
        &[(0, &[1]), (2, &[1])],
        &[(0, &[1]), (0, &[1])],
    ];
    for assignments in invalid {
        let rejection = expect_rejection(&image, &assigned(assignments));
        assert_eq!(
            rejection,
            Rejection::InvalidReplicaAssignment,
            "{assignments:?}"
        );
    }
    let mut both = assigned(&[(0, &[1])]);
    both.partitions = 1;
    assert_eq!(expect_rejection(&image, &both), Rejection::InvalidRequest);
}

#[test]
fn valid_settings_apply_and_errors_name_the_key() {
    let image = image_with_broker(1);
    let mut requested = request("orders", 1);
    requested.configs = alloc::vec![
        config("retention.ms", "-1"),
        config("retention.bytes", "1000000"),
        config("segment.bytes", "1048576"),
        config("message.timestamp.type", "LogAppendTime"),
        config("cleanup.policy", "delete"),
        config("corelog.partitioner", "murmur2"),
    ];
    let planned = plan(&image, &requested, &mut sequential_ids()).unwrap();
    assert_eq!(planned.settings.retention_ms, None);
    assert_eq!(planned.settings.retention_bytes, Some(1_000_000));
    assert_eq!(planned.settings.segment_bytes, 1 << 20);
    assert_eq!(
        planned.settings.timestamp_type,
        TimestampType::LogAppendTime
    );
    assert_eq!(planned.partitioner, Partitioner::Murmur2);
    let invalid = [
        ("retention.ms", "-2"),
        ("retention.ms", "week"),
        ("retention.bytes", ""),
        ("segment.bytes", "1"),
        ("segment.bytes", "99999999999"),
        ("segment.ms", "0"),
        ("max.message.bytes", "-1"),
        ("max.message.bytes", "33554433"),
        ("message.timestamp.type", "createtime"),
        ("cleanup.policy", "shrink"),
        ("cleanup.policy", "compact,"),
        ("corelog.partitioner", "random"),
        ("corelog.durability", "none"),
        ("corelog.durability", "two-zones"),
        ("corelog.order", "maybe"),
        ("min.insync.replicas", "0"),
        ("unclean.leader.election.enable", "true"),
        ("remote.storage.enable", "maybe"),
        ("no.such.setting", "1"),
    ];
    for (key, value) in invalid {
        requested.configs = alloc::vec![config(key, value)];
        let error = plan(&image, &requested, &mut sequential_ids()).unwrap_err();
        assert_eq!(error.rejection, Rejection::InvalidConfig, "{key}={value}");
        let detail = error.detail;
        let is_known = Setting::named(key).is_some();
        assert!(detail.contains(key), "{detail}");
        assert!(detail.contains(value) || !is_known, "{detail}");
    }
    requested.configs = alloc::vec![("retention.ms".to_string(), None)];
    assert_eq!(
        expect_rejection(&image, &requested),
        Rejection::InvalidConfig
    );
    requested.configs = alloc::vec![config("retention.ms", "1"), config("retention.ms", "2")];
    assert_eq!(
        expect_rejection(&image, &requested),
        Rejection::InvalidConfig
    );
}

#[test]
fn descriptions_distinguish_explicit_and_default_values() {
    let image = image_with_broker(1);
    let mut requested = request("orders", 1);
    requested.configs = alloc::vec![config("retention.ms", &NEW_TOPIC_RETENTION_MS.to_string())];
    let planned = plan(&image, &requested, &mut sequential_ids()).unwrap();
    let described = planned.settings.describe(planned.partitioner);
    let named = |name| {
        described
            .iter()
            .find(|setting| setting.name == name)
            .unwrap()
    };
    assert!(!named("retention.ms").is_default);
    assert_eq!(named("retention.ms").value, "86400000");
    assert!(named("retention.bytes").is_default);
    assert_eq!(named("retention.bytes").value, "-1");
    assert_eq!(named("corelog.partitioner").value, "murmur2");
    let names: Vec<&str> = described.iter().map(|setting| setting.name).collect();
    assert!(names.is_sorted());
}

#[test]
fn low_disk_blocks_new_topics_and_partitions_except_offsets_topic() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let id = image.topics().next().unwrap().id;
    let mut defaults = TopicDefaults::default();
    for excess_bytes in [0, 1] {
        let disk = DiskSpace {
            capacity_bytes: 1 << 30,
            spare_bytes: 0,
            excess_bytes,
        };
        defaults.disks.insert(BROKER, disk);
        let created = create_topic(&image, &request("more", 1), &defaults, &mut ids);
        assert_eq!(created.unwrap_err().rejection, Rejection::PolicyViolation);
        let added = add_partitions(&image, id, 2, &defaults, &mut ids);
        assert_eq!(added.unwrap_err().rejection, Rejection::PolicyViolation);
    }
    assert_eq!(
        ensure_offsets_topic(&image, &defaults, &mut ids)
            .unwrap()
            .len(),
        1
    );
    assert!(delete_topic(&image, id, None).is_ok());
}

#[test]
fn validate_only_checks_everything_and_changes_nothing() {
    let image = image_with_broker(1);
    let mut requested = request("orders", 5);
    requested.validate_only = true;
    let planned = plan(&image, &requested, &mut sequential_ids()).unwrap();
    assert!(planned.records.is_empty());
    assert_eq!(planned.partitions, 5);
    requested.partitions = 0;
    assert_eq!(
        expect_rejection(&image, &requested),
        Rejection::InvalidPartitions
    );
}

#[test]
fn offsets_topic_is_created_once_and_protected() {
    let mut image = image_with_broker(2);
    let mut ids = sequential_ids();
    let defaults = TopicDefaults::default();
    assert_eq!(image.group_coordinator("g"), None);
    let records = ensure_offsets_topic(&image, &defaults, &mut ids).unwrap();
    apply_all(&mut image, &records);
    let topic = image.offsets_topic().unwrap().clone();
    assert!(topic.internal);
    assert_eq!(topic.partition_count(), OFFSETS_TOPIC_PARTITIONS);
    assert_eq!(topic.settings.retention_ms, None);
    assert!(
        ensure_offsets_topic(&image, &defaults, &mut ids)
            .unwrap()
            .is_empty()
    );
    let error = delete_topic(&image, topic.id, None).unwrap_err();
    assert_eq!(error.rejection, Rejection::InvalidTopic);
    assert_eq!(
        expect_rejection(&image, &request(OFFSETS_TOPIC, 1)),
        Rejection::TopicAlreadyExists
    );
    let coordinator = image.group_coordinator("g").unwrap();
    assert_eq!(coordinator.topic, topic.id);
    assert_eq!(
        coordinator.partition,
        crate::metadata::group_partition("g", 16)
    );
}

/// The records that grow a topic to `total` partitions.
fn add_partitions(
    image: &Image,
    topic: TopicId,
    total: u32,
    defaults: &TopicDefaults,
    ids: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let change = TopicChange {
        topic,
        partitions: Some(total),
        ..TopicChange::default()
    };
    let planned = change_topic(image, &change, defaults, ids);
    planned.map(|plan| plan.records)
}

/// The records that change these settings.
fn change_topic_settings(
    image: &Image,
    topic: TopicId,
    settings: &[(String, Option<String>)],
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let change = TopicChange {
        topic,
        settings: settings.to_vec(),
        ..TopicChange::default()
    };
    plan_change(image, &change)
}

fn plan_change(
    image: &Image,
    change: &TopicChange,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let defaults = TopicDefaults::default();
    let planned = change_topic(image, change, &defaults, &mut sequential_ids());
    planned.map(|plan| plan.records)
}

#[test]
fn null_value_and_full_replacement_restore_defaults() {
    let mut image = image_with_broker(1);
    let mut requested = request("orders", 1);
    requested.configs = std::vec![config("retention.ms", "5"), config("segment.ms", "6")];
    create(&mut image, &requested, &mut sequential_ids());
    let id = image.topics().next().unwrap().id;
    let reset = [("retention.ms".to_string(), None)];
    let records = change_topic_settings(&image, id, &reset).unwrap();
    apply_all(&mut image, &records);
    let settings = |image: &Image| image.topic(id).unwrap().settings.clone();
    assert_eq!(settings(&image).retention_ms, Some(NEW_TOPIC_RETENTION_MS));
    assert_eq!(settings(&image).segment_ms, 6);
    let replacement = TopicChange {
        topic: id,
        settings: std::vec![config("max.message.bytes", "7000")],
        replaces_settings: true,
        ..TopicChange::default()
    };
    let records = plan_change(&image, &replacement).unwrap();
    apply_all(&mut image, &records);
    assert_eq!(settings(&image).segment_ms, SEGMENT_MS_DEFAULT);
    assert_eq!(settings(&image).max_message_bytes, 7_000);
    let unknown = [("no.such".to_string(), None)];
    let error = change_topic_settings(&image, id, &unknown).unwrap_err();
    assert_eq!(error.rejection, Rejection::InvalidConfig);
}

#[test]
fn stale_tag_is_rejected_and_validate_only_changes_nothing() {
    let mut image = image_with_broker(1);
    create(&mut image, &request("orders", 1), &mut sequential_ids());
    let id = image.topics().next().unwrap().id;
    let mut change = TopicChange {
        topic: id,
        settings: std::vec![config("retention.ms", "5")],
        expected: Some(image.topic(id).unwrap().tag()),
        validate_only: true,
        ..TopicChange::default()
    };
    assert!(plan_change(&image, &change).unwrap().is_empty());
    change.validate_only = false;
    let records = plan_change(&image, &change).unwrap();
    apply_all(&mut image, &records);
    let error = plan_change(&image, &change).unwrap_err();
    assert_eq!(error.rejection, Rejection::TopicChanged);
    let error = delete_topic(&image, id, change.expected).unwrap_err();
    assert_eq!(error.rejection, Rejection::TopicChanged);
    let current = image.topic(id).unwrap().tag();
    assert!(delete_topic(&image, id, Some(current)).is_ok());
}

#[test]
fn added_partitions_match_kafka_routing_and_require_relaxed_key_order() {
    let mut image = image_with_broker(2);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 2), &mut ids);
    let id = image.topics().next().unwrap().id;
    let normal = &TopicDefaults::default();
    let records = add_partitions(&image, id, 5, normal, &mut ids).unwrap();
    apply_all(&mut image, &records);
    let topic = image.topic(id).unwrap();
    assert_eq!(topic.partition_count(), 5);
    // Mapping a hash through its slot gives the same partition as mapping it directly.
    for hash in [0_u32, 1, 319, 320, 0x7fff_ffff] {
        assert_eq!((hash % topic.slots) % 5, hash % 5);
    }
    let fewer = add_partitions(&image, id, 5, normal, &mut ids).unwrap_err();
    assert_eq!(fewer.rejection, Rejection::InvalidPartitions);
    let ordered = [config("corelog.order", "key")];
    let records = change_topic_settings(&image, id, &ordered).unwrap();
    apply_all(&mut image, &records);
    let error = add_partitions(&image, id, 6, normal, &mut ids).unwrap_err();
    assert_eq!(error.rejection, Rejection::InvalidPartitions);
}

#[test]
fn added_partitions_require_a_zone_for_each_replica() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let id = image.topics().next().unwrap().id;
    let decommissioned = MetadataRecord::BrokerModeChanged {
        broker: BROKER,
        from: BrokerMode::Active,
        to: BrokerMode::Decommissioning,
    };
    apply_all(&mut image, &[decommissioned]);
    let error = add_partitions(&image, id, 2, &TopicDefaults::default(), &mut ids).unwrap_err();
    assert_eq!(error.rejection, Rejection::InvalidReplicationFactor);
}

#[test]
fn read_only_setting_cannot_be_changed() {
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let id = image.topics().next().unwrap().id;
    let other = [config("corelog.partitioner", "routed")];
    let error = change_topic_settings(&image, id, &other).unwrap_err();
    assert_eq!(error.rejection, Rejection::InvalidConfig);
    assert!(error.detail.contains("corelog.partitioner"));
    let unknown = change_topic_settings(&image, TopicId([8; 16]), &[]).unwrap_err();
    assert_eq!(unknown.rejection, Rejection::UnknownTopicId);
}

#[test]
fn raising_durability_requires_two_voters_per_partition() {
    let mut image = image_with_broker(1);
    let records = start_broker(&image, &start(BrokerId(2), 1, 1)).unwrap();
    apply_all(&mut image, &records);
    let mut ids = sequential_ids();
    let mut requested = request("orders", 2);
    requested.replication_factor = 1;
    create(&mut image, &requested, &mut ids);
    let id = image.topics().next().unwrap().id;
    let raise = [config("corelog.durability", "two-zones")];
    let error = change_topic_settings(&image, id, &raise).unwrap_err();
    assert!(error.detail.contains("partition 0"), "{}", error.detail);
    requested.name = "events".into();
    requested.replication_factor = 2;
    requested.configs = std::vec![config("corelog.durability", "one-disk")];
    create(&mut image, &requested, &mut ids);
    let id = image.topic_named(DEFAULT_TENANT, "events").unwrap().id;
    let records = change_topic_settings(&image, id, &raise).unwrap();
    apply_all(&mut image, &records);
    let topic = image.topic(id).unwrap();
    assert_eq!(topic.settings.durability, Durability::TwoZones);
}

#[test]
fn producer_id_blocks_are_consecutive_and_bounded() {
    let mut image = image_with_broker(1);
    for first in [0, 1_000, 2_000] {
        assert_eq!(image.next_producer_id(), ProducerId(first));
        let records = grant_producer_ids(&image, BROKER, 1_000).unwrap();
        apply_all(&mut image, &records);
    }
    assert!(grant_producer_ids(&image, BROKER, i64::MAX as u64).is_err());
    assert!(grant_producer_ids(&image, BROKER, 0).is_err());
    assert!(grant_producer_ids(&image, BrokerId(9), 1).is_err());
}

#[test]
fn log_initialization_is_recorded_once() {
    const CREATOR: IncarnationId = IncarnationId([1; 16]);
    let mut image = image_with_broker(1);
    let mut ids = sequential_ids();
    create(&mut image, &request("orders", 1), &mut ids);
    let (partition, state) = image.partitions().next().unwrap();
    let log_id = state.replicas[0].log_id;
    let records = initialize_log(&image, partition, log_id, CREATOR, CREATOR).unwrap();
    apply_all(&mut image, &records);
    assert!(
        initialize_log(&image, partition, log_id, CREATOR, CREATOR)
            .unwrap()
            .is_empty()
    );
    let foreign = initialize_log(
        &image,
        partition,
        crate::ids::LogId([9; 16]),
        CREATOR,
        CREATOR,
    );
    assert_eq!(
        foreign.unwrap_err().rejection,
        Rejection::UnknownTopicOrPartition
    );
}

#[test]
fn topic_creation_without_brokers_is_rejected() {
    let image = Image::new();
    assert_eq!(
        expect_rejection(&image, &request("a", 1)),
        Rejection::InvalidReplicationFactor
    );
}

#[test]
fn evicted_producer_epoch_is_not_granted_twice() {
    use crate::controller::bump_producer_epoch;
    use crate::ids::TenantId;
    use crate::ids::{Producer, ProducerEpoch};
    use crate::metadata::PRODUCER_EPOCHS_MAX;

    let mut image = image_with_broker(1);
    *image.fields_for_tests().next_producer_id = ProducerId(u64::MAX);
    let bump = |image: &Image, id| {
        let id = ProducerId(id);
        let epoch = ProducerEpoch::ZERO;
        bump_producer_epoch(image, TenantId::ZERO, Producer { id, epoch }).unwrap()
    };
    for id in 0..=PRODUCER_EPOCHS_MAX as u64 {
        let record = MetadataRecord::ProducerEpochBumped(
            crate::ids::TenantId::ZERO,
            bump(&image, id).unwrap(),
        );
        apply_all(&mut image, &[record]);
    }
    assert_eq!(bump(&image, 0), None);
    assert_eq!(bump(&image, 1).unwrap().epoch, ProducerEpoch(2));
}
