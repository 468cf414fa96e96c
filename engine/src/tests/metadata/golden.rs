//! Pins the stored form of every record and of a snapshot. A changed line of `golden.txt` means that
//! existing metadata is unreadable. `CORELOG_UPDATE=1` writes the file again.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{apply_all, config, sequential_ids};
use crate::ids::*;
use crate::metadata::recovery::RecoveryRequest;
use crate::metadata::*;
use crate::share::{RedriveId, RedriveState, Subscription, SubscriptionKind};
use crate::tenant::{
    Author, DecoyKey, Priority, Quota, QuotaScope, RegistryChange, Role, ScramMechanism,
    TenantPatch,
};
use crate::time::Wall;

/// A valid history with the records of brokers, topics and elections. It ends by deleting its topic.
fn initial_records() -> Vec<MetadataRecord> {
    use MetadataRecord as Record;
    let broker = BrokerId(1);
    let topic = TopicId([7; 16]);
    let incarnation = IncarnationId([8; 16]);
    let log_id = LogId([1; 16]);
    let learner = LogId([2; 16]);
    let epoch = LeaderEpoch(3);
    let level = FeatureLevel::INITIAL;
    let partition = PartitionId {
        topic,
        partition: PartitionIndex(0),
    };
    let register = |id| {
        Record::BrokerRegistered(BrokerRegistered {
            broker: BrokerId(id),
            zone: format!("zone-{id}"),
            cores: 4,
            addresses: vec![Address {
                listener: "kafka".into(),
                host: "host".into(),
                port: 9092,
            }],
            feature_levels: FeatureRange {
                min: level,
                max: FeatureLevel(2),
            },
        })
    };
    let replica = |broker, log_id| ReplicaAssignment {
        broker,
        log_id,
        core: CoreIndex(3),
    };
    let assign = |log_id| PartitionAssignment {
        leader: broker,
        replicas: vec![replica(broker, log_id)],
    };
    let configs = [config("retention.bytes", "5"), config("flush.ms", "6")];
    let (settings, _) = TopicSettings::default().with_configs(&configs).unwrap();
    let tag = |partitions| TopicTag::compute(topic, partitions, &settings);
    vec![
        Record::FeatureLevel { level },
        register(1),
        register(2),
        Record::BrokerStarted {
            broker,
            incarnation,
        },
        Record::TopicCreated(TopicCreated {
            topic,
            tenant: "tenant".into(),
            tenant_id: None,
            name: "orders".into(),
            partitioner: Partitioner::Murmur2,
            slots: 64,
            internal: false,
            settings: settings.clone(),
            partitions: vec![assign(log_id)],
        }),
        Record::TopicChanged {
            topic,
            expected: tag(1),
            settings: settings.clone(),
            added: vec![assign(LogId([3; 16]))],
        },
        Record::CoresChanged {
            broker,
            cores: 6,
            placements: vec![(partition, CoreIndex(5))],
        },
        Record::LogInitialized {
            partition,
            log_id,
            creator: incarnation,
            proposer: incarnation,
        },
        Record::ProducerIdBlockGranted {
            broker,
            first: ProducerId(0),
            count: 1_000,
        },
        Record::ProducerEpochBumped(
            TenantId::ZERO,
            Producer {
                id: ProducerId(4),
                epoch: ProducerEpoch(5),
            },
        ),
        Record::LossAccepted(LossAccepted {
            partition,
            epoch: LeaderEpoch(2),
            voters: vec![log_id],
            accept_loss_from: Offset(9),
        }),
        Record::ElectionsStarted(vec![ElectionStarted {
            partition,
            epoch,
            voters: vec![log_id],
        }]),
        Record::LeadersAssigned(vec![LeaderAssigned {
            partition,
            epoch,
            broker,
            log_id,
            incarnation,
            without_promises: false,
            log_start: None,
        }]),
        Record::EpochsEstablished(vec![(partition, epoch)]),
        Record::ReplicasReassigned {
            partition,
            order: vec![broker],
            retiring: vec![],
            lowers_durability: false,
        },
        Record::ReplicaAdded {
            partition,
            replica: replica(BrokerId(2), learner),
            replaces: Some(log_id),
        },
        Record::LogMarkedLost {
            partition,
            log_id: learner,
            keeps_last_voter: false,
        },
        Record::BrokerModeChanged {
            broker,
            from: BrokerMode::Active,
            to: BrokerMode::Cordoned,
        },
        Record::BrokerFenced {
            broker,
            incarnation,
            fenced: true,
        },
        Record::ReplicaRemoved {
            partition,
            log_id: learner,
        },
        Record::TopicDeleted {
            topic,
            expected: Some(tag(2)),
            retry_topics: Vec::new(),
        },
    ]
}

/// The records of tenants and a snapshot that contains their state.
fn tenant_records() -> (Vec<MetadataRecord>, Image) {
    use super::tenants::*;
    let initial = initial_records();
    let tenant = SHOP;
    let MetadataRecord::TopicCreated(mut topic) = initial[4].clone() else {
        panic!("the fifth record must create a topic");
    };
    topic.tenant_id = Some(tenant);
    let mut patch = TenantPatch {
        weight: Some(3),
        priority: Some(Priority::Low),
        pool: None,
        quotas: Quota::ALL.into_iter().zip((20..31).map(Some)).collect(),
    };
    let acls = vec![acl("bob", "orders")];
    let mut records = vec![
        MetadataRecord::FeatureLevel {
            level: FeatureLevel::INITIAL,
        },
        initial_operator().into(),
        MetadataRecord::RegistryChanged {
            author: Some(Author {
                name: "admin".into(),
                version: CredentialVersion(1),
                host: "::1".into(),
            }),
            change: RegistryChange::CreateTenant {
                name: "tenant".into(),
                settings: patch.clone(),
            },
        },
        create_user(tenant, "bob", Role::User).into(),
        create_acls(tenant, acls.clone()).into(),
        MetadataRecord::TopicCreated(topic),
    ];
    let mut image = Image::new();
    apply_all(&mut image, &initial[..4]);
    apply_all(&mut image, &records);
    patch.pool = Some("pool".into());
    patch.quotas = [(Quota::Groups, None)].into();
    let others = [
        RegistryChange::AlterTenant { tenant, patch },
        alter_user(tenant, "bob", |patch| {
            patch.role = Some(Role::Admin);
            patch.set_credentials.push(credential());
            patch.delete_credentials.push(ScramMechanism::Sha512);
        }),
        RegistryChange::DeleteAcls { tenant, acls },
        delete_user(tenant, "bob"),
        RegistryChange::DeleteTenant { tenant },
    ];
    records.extend(others.map(MetadataRecord::from));
    records.push(MetadataRecord::BrokerPoolChanged {
        broker: BrokerId(1),
        pool: Some("pool".into()),
    });
    records.push(MetadataRecord::ProducerEpochBumped(
        tenant,
        Producer {
            id: ProducerId(4),
            epoch: ProducerEpoch(5),
        },
    ));
    records.push(RegistryChange::InitializeDecoyKey(DecoyKey([9; 16])).into());
    let scopes = [
        QuotaScope::Tenants,
        QuotaScope::Clients,
        QuotaScope::Client("job".into()),
    ];
    records.extend(
        scopes.map(|scope| MetadataRecord::from(set_rule(scope, Quota::EgressBytesPerS, Some(7)))),
    );
    (records, image)
}

/// The records of subscriptions. The snapshot also pins the derived name, settings and
/// log ids of a retry topic.
fn delivery_records() -> (Vec<MetadataRecord>, Image) {
    let (_, mut image) = tenant_records();
    let source = image.topics().next().unwrap();
    let retry_topic = TopicId([9; 16]);
    let topic = source.id;
    let broker = BrokerId(1);
    let group = "eu.workers";
    let assign = |log| {
        vec![PartitionAssignment {
            leader: broker,
            replicas: vec![ReplicaAssignment {
                broker,
                log_id: LogId([log; 16]),
                core: CoreIndex(3),
            }],
        }]
    };
    let configs = [
        config("corelog.retry.max.attempts", "2"),
        config("min.insync.replicas", "2"),
    ];
    let mut records = vec![
        MetadataRecord::SubscriptionCreated(Box::new(SubscriptionCreated {
            retry_topic,
            source_tag: source.tag(),
            subscription: Subscription {
                group: group.into(),
                source: topic,
                kind: SubscriptionKind::Share,
                start_offsets: vec![Offset(1)],
                secret: (2, 3),
                redrives: Vec::new(),
                former_dead_letter_topics: None,
                default_order: Default::default(),
            },
            partitions: assign(4),
        })),
        MetadataRecord::TopicChanged {
            topic,
            expected: source.tag(),
            settings: source.settings.with_configs(&configs).unwrap().0,
            added: assign(5),
        },
        MetadataRecord::GroupConfigChanged(GroupConfigChange {
            tenant: TenantId(1),
            group: group.into(),
            replaces: true,
            values: vec![
                config("share.auto.offset.reset", "earliest"),
                ("corelog.lease.max.ms".into(), None),
            ],
        }),
        MetadataRecord::RedriveChanged(
            retry_topic,
            RedriveChange::Add(Box::new(super::subscriptions::redrive(6, 7))),
        ),
        MetadataRecord::RedriveChanged(
            retry_topic,
            RedriveChange::SetState(RedriveId(6), RedriveState::Completed),
        ),
    ];
    apply_all(&mut image, &records);
    records.push(MetadataRecord::TopicDeleted {
        topic,
        expected: Some(TopicTag(8)),
        retry_topics: vec![retry_topic],
    });
    (records, image)
}

/// The records of the remote tier, and snapshots with a remote log and with a deleted tiered topic.
fn object_records() -> (Vec<MetadataRecord>, Vec<Image>) {
    let (_, mut image) = tenant_records();
    let (partition, _) = image.partitions().next().unwrap();
    let topic = partition.topic;
    let epoch = LeaderEpoch(0);
    let log = RemoteLog {
        start: Offset(2),
        end: Offset(9),
        end_epoch: Some(epoch),
        version: 2,
        manifest: Some(ManifestSummary {
            epoch,
            attempt: 3,
            start: Offset(2),
            bytes: 4,
            first_bytes: 5,
            first_append_ms: 6,
            max_timestamp_ms: 7,
        }),
        is_stale: false,
    };
    let changes = [
        RemoteChange::Start(Offset(2), Some(epoch)),
        RemoteChange::Replace(1, log),
    ];
    let mut records = Vec::from(changes.map(|change| MetadataRecord::RemoteLogChanged {
        partition,
        epoch,
        change,
    }));
    apply_all(&mut image, &records);
    assert_eq!(image.remote_log(partition), Some(log));
    let mut deleted = image.clone();
    apply_all(
        &mut deleted,
        &[MetadataRecord::TopicDeleted {
            topic,
            expected: None,
            retry_topics: Vec::new(),
        }],
    );
    records.push(MetadataRecord::RemoteTopicPurged(topic));
    let MetadataRecord::TopicCreated(mut created) = initial_records().swap_remove(4) else {
        panic!("not a topic");
    };
    created.topic = topic;
    created.name = "restored".into();
    let epoch = LeaderEpoch(8);
    let logs = vec![log; created.partitions.len()];
    let restored = MetadataRecord::TopicRestored(Box::new(TopicRestored {
        topic: created,
        epoch,
        logs,
        slot_map: None,
    }));
    assert_eq!(
        deleted.clone().apply(&restored),
        Err(ApplyError::TopicIdTaken(topic))
    );
    records.push(restored);
    (records, vec![image, deleted])
}

/// The records of a cutover, and a snapshot with its slot map.
fn cutover_records() -> (Vec<MetadataRecord>, Image) {
    let mut image = Image::new();
    let mut records = initial_records();
    apply_all(&mut image, &records[..4]);
    let MetadataRecord::TopicCreated(mut created) = records.swap_remove(4) else {
        panic!("not a topic");
    };
    created.partitioner = Partitioner::Routed;
    let topic = created.topic;
    let mut added = created.partitions.clone();
    added[0].replicas[0].log_id = LogId([9; 16]);
    let mut records = vec![MetadataRecord::TopicCreated(created)];
    apply_all(&mut image, &records);
    let created = image.topic(topic).unwrap();
    let table = created.current_slots().grown(2).unwrap();
    // The hash is part of the format too.
    assert_eq!(table.slot_of(b"key"), Some(31_107));
    records.push(MetadataRecord::SlotsMoved(Box::new(slots::SlotsMoved {
        topic,
        expected: created.tag(),
        settings: created.settings.clone(),
        added,
        table: table.into(),
    })));
    records.push(MetadataRecord::CutoverRecorded {
        source: created.iter().next().unwrap().0,
        slot_epoch: 1,
        offset: Offset(5),
    });
    apply_all(&mut image, &records[1..]);
    (records, image)
}

/// A move between cores, and a snapshot that counts it.
fn core_move_records() -> (Vec<MetadataRecord>, Image) {
    let mut image = Image::new();
    apply_all(&mut image, &initial_records()[..5]);
    let (partition, metadata) = image.partitions().next().unwrap();
    let started =
        |replica: &Replica| Some((replica.log_id, image.broker(replica.broker)?.incarnation?));
    let (log_id, incarnation) = metadata.replicas.iter().find_map(started).unwrap();
    let moved = record::CoreMoved {
        partition,
        log_id,
        to: CoreIndex(0),
        incarnation,
        sequence: None,
        drive: None,
    };
    let restarted = record::CoreMoved {
        incarnation: IncarnationId([99; 16]),
        ..moved
    };
    let records = vec![MetadataRecord::CoreMoved(moved)];
    assert!(image.apply(&MetadataRecord::CoreMoved(restarted)).is_err());
    apply_all(&mut image, &records);
    assert!(image.apply(&records[0]).is_err());
    (records, image)
}

/// A mirror that adopts the slot map of its source.
fn mirror_records() -> (Vec<MetadataRecord>, Image) {
    let (mut records, source) = cutover_records();
    let (MetadataRecord::SlotsMoved(moved), MetadataRecord::TopicCreated(mut created)) =
        (records.remove(1), records.remove(0))
    else {
        panic!("not a cutover");
    };
    let mut image = Image::new();
    apply_all(&mut image, &initial_records()[..4]);
    let configs = [("corelog.mirror.source".into(), Some("ab".repeat(16)))];
    created.settings = created.settings.with_configs(&configs).unwrap().0;
    let mut records = vec![MetadataRecord::TopicCreated(created)];
    apply_all(&mut image, &records);
    let mirrored = slots::SlotsMirrored {
        topic: moved.topic,
        expected: image.topic(moved.topic).unwrap().tag(),
        added: moved.added,
        map: source.slot_map(moved.topic).unwrap().clone(),
    };
    let without_partition = slots::SlotsMirrored {
        added: Vec::new(),
        ..mirrored.clone()
    };
    let without_partition = MetadataRecord::SlotsMirrored(without_partition.into());
    assert!(image.apply(&without_partition).is_err());
    records.push(MetadataRecord::SlotsMirrored(mirrored.into()));
    apply_all(&mut image, &records[1..]);
    assert_eq!(image.slot_map(moved.topic), source.slot_map(moved.topic));
    (records, image)
}

/// A topic that is restored with its slot map, and a snapshot with a revision.
fn restore_records() -> (Vec<MetadataRecord>, Image) {
    let (mut records, source) = cutover_records();
    let (MetadataRecord::SlotsMoved(moved), MetadataRecord::TopicCreated(mut created)) =
        (records.remove(1), records.remove(0))
    else {
        panic!("not a cutover");
    };
    let mut image = Image::new();
    apply_all(&mut image, &initial_records()[..4]);
    created.partitions.extend(moved.added);
    let records = vec![MetadataRecord::TopicRestored(Box::new(TopicRestored {
        epoch: LeaderEpoch(8),
        logs: vec![RemoteLog::default(); created.partitions.len()],
        topic: created,
        slot_map: source.slot_map(moved.topic).cloned(),
    }))];
    apply_all(&mut image, &records);
    assert_eq!(image.slot_map(moved.topic), source.slot_map(moved.topic));
    let change = MetadataRecord::TopicChanged {
        topic: moved.topic,
        expected: image.topic(moved.topic).unwrap().tag(),
        settings: TopicSettings {
            retention_ms: Some(1),
            ..moved.settings
        },
        added: Vec::new(),
    };
    apply_all(&mut image, &[change]);
    assert_eq!(image.topic(moved.topic).unwrap().revision, 1);
    (records, image)
}

/// A topic with each kind of key placement in turn, and a snapshot with narrowed candidates.
fn placement_records() -> (Vec<MetadataRecord>, Image) {
    use crate::partitioner::KeyHashes;
    use corelog_batch::KeyHash;
    use placement::KeyPlacement;

    let mut image = Image::new();
    let mut records = initial_records();
    apply_all(&mut image, &records[..4]);
    let MetadataRecord::TopicCreated(mut created) = records.swap_remove(4) else {
        panic!("not a topic");
    };
    created.settings.placement = Some(KeyPlacement::Named(KeyHashes::only(KeyHash::Fnv1a)));
    let topic = created.topic;
    let settings = created.settings.clone();
    let mut records = vec![MetadataRecord::TopicCreated(created)];
    apply_all(&mut image, &records);
    for placement in [
        KeyPlacement::Client,
        KeyPlacement::Auto(KeyHashes::ALL),
        KeyPlacement::Auto(KeyHashes::only(KeyHash::Crc32)),
    ] {
        let change = MetadataRecord::TopicChanged {
            topic,
            expected: image.topic(topic).unwrap().tag(),
            settings: TopicSettings {
                placement: Some(placement),
                ..settings.clone()
            },
            added: Vec::new(),
        };
        apply_all(&mut image, core::slice::from_ref(&change));
        records.push(change);
    }
    (records, image)
}

/// The records of cluster settings and broker states, and a snapshot with the state that they add.
fn operation_records() -> (Vec<MetadataRecord>, Image) {
    use MetadataRecord as Record;
    use image::RebalanceState;

    let broker = BrokerId(1);
    let topic = TopicId([7; 16]);
    let incarnation = IncarnationId([8; 16]);
    let mut image = Image::new();
    apply_all(&mut image, &initial_records()[..5]);
    let mut records = vec![
        Record::ClusterConfigChanged(ClusterConfigChange {
            broker: None,
            replaces: true,
            values: vec![config("topics_max", "5"), ("log_level".into(), None)],
        }),
        Record::ClusterConfigChanged(ClusterConfigChange {
            broker: Some(broker),
            replaces: false,
            values: vec![config("log_level", "debug")],
        }),
        Record::BrokerDemoted {
            broker,
            incarnation,
            cause: Some(DemotionCause::SlowDisk),
        },
        Record::BrokerModeChanged {
            broker,
            from: BrokerMode::Cordoned,
            to: BrokerMode::Drained,
        },
        Record::BrokerStopping {
            broker,
            incarnation,
        },
        Record::RebalanceChanged {
            from: RebalanceState::default(),
            to: RebalanceState::Running,
        },
        Record::ReplicationRequested { topic, factor: 3 },
    ];
    apply_all(&mut image, &records);
    records.push(Record::ReplicationReached { topic, factor: 3 });
    (records, image)
}

/// A running rebalance, and a topic whose replication factor is rising.
fn rebalance_records() -> (Vec<Image>, Vec<MetadataRecord>) {
    let mut image = Image::new();
    apply_all(&mut image, &initial_records()[..5]);
    let topic = image.topics().next().unwrap().id;
    let records = vec![
        MetadataRecord::RebalanceChanged {
            from: RebalanceState::Idle,
            to: RebalanceState::Running,
        },
        MetadataRecord::RebalanceChanged {
            from: RebalanceState::Idle,
            to: RebalanceState::Cancelled,
        },
        MetadataRecord::ReplicationRequested { topic, factor: 3 },
        MetadataRecord::ReplicationReached { topic, factor: 2 },
    ];
    apply_all(&mut image, &records);
    assert_eq!(
        (image.rebalance(), image.replication_target(topic)),
        (RebalanceState::Running, Some(3))
    );
    (vec![image], records)
}

/// A pinned partition.
fn pin_records() -> (Vec<Image>, Vec<MetadataRecord>) {
    let mut image = Image::new();
    apply_all(&mut image, &initial_records()[..5]);
    let (id, _) = image.partitions().next().unwrap();
    let records = vec![
        MetadataRecord::PartitionsUnpinned,
        MetadataRecord::PartitionPinned(id),
    ];
    apply_all(&mut image, &records);
    (vec![image], records)
}

fn unpin_records() -> Vec<MetadataRecord> {
    let (images, _) = pin_records();
    let (id, _) = images[0].partitions().next().unwrap();
    vec![MetadataRecord::PartitionUnpinned(id)]
}

fn log_start_records() -> Vec<MetadataRecord> {
    let (images, _) = pin_records();
    let (partition, _) = images[0].partitions().next().unwrap();
    vec![MetadataRecord::LeadersAssigned(vec![LeaderAssigned {
        partition,
        epoch: LeaderEpoch(1),
        broker: BrokerId(1),
        log_id: LogId([1; 16]),
        incarnation: IncarnationId([2; 16]),
        without_promises: false,
        log_start: Some(Offset(5)),
    }])]
}

fn refusal_records() -> (Vec<Image>, Vec<MetadataRecord>) {
    let mut image = Image::new();
    let records = vec![MetadataRecord::TopicRefused {
        tenant: TenantId::ZERO,
        name: "orders".into(),
    }];
    apply_all(&mut image, &records);
    (vec![image], records)
}

/// The steps of a password's rotation, and a snapshot with an old password.
fn rotation_records() -> (Vec<Image>, Vec<MetadataRecord>) {
    use super::tenants::{initial_operator, rotate};
    use crate::tenant::Rotation;

    let level = FeatureLevel::V0_2_USERS;
    let mut records = vec![
        MetadataRecord::FeatureLevel { level },
        initial_operator().into(),
    ];
    let steps = [Rotation::DropOld, Rotation::KeepOld];
    records
        .extend(steps.map(|step| MetadataRecord::from(rotate(TenantId::ZERO, "admin", 4, step))));
    let mut image = Image::new();
    apply_all(&mut image, &records);
    (vec![image], records)
}

/// A subscription with a default order, its decision, and a group's own order.
fn order_records() -> Vec<MetadataRecord> {
    use crate::share::DefaultOrder;

    let (mut records, _) = delivery_records();
    records.retain_mut(|record| match record {
        MetadataRecord::SubscriptionCreated(created) => {
            created.subscription.default_order = DefaultOrder::Undecided;
            true
        }
        MetadataRecord::GroupConfigChanged(change) => {
            change.values = vec![("corelog.order".into(), Some("key".into()))];
            true
        }
        _ => false,
    });
    records.push(MetadataRecord::DefaultOrderDecided(
        TopicId([7; 16]),
        DefaultOrder::Key,
    ));
    for record in &records {
        assert_eq!(record.min_feature_level(), FeatureLevel::V0_3, "{record:?}");
    }
    records
}

#[test]
fn stored_form_is_stable() {
    let records = initial_records();
    let mut image = Image::new();
    // The last two records remove state that the snapshots should contain.
    apply_all(&mut image, &records[..records.len() - 2]);
    let request = RecoveryRequest {
        time: Wall(1),
        operator: "operator".into(),
        reason: "reason".into(),
        previous_cluster: ClusterId([2; 16]),
        cluster: ClusterId([3; 16]),
        survivors: [BrokerId(2)].into(),
    };
    let recovered = image.clone().recover(request, 4, &mut sequential_ids());

    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let mut actual = String::new();
    let (tenant_records, tenant_image) = tenant_records();
    let (delivery_records, delivery_image) = delivery_records();
    let (object_records, object_images) = object_records();
    let (cutover_records, cutover_image) = cutover_records();
    let (move_records, move_image) = core_move_records();
    let (mirror_records, mirror_image) = mirror_records();
    let (restore_records, restore_image) = restore_records();
    let (placement_records, placement_image) = placement_records();
    let (operation_records, operation_image) = operation_records();
    for (images, records) in [
        (vec![image, recovered.unwrap()], records),
        (vec![tenant_image], tenant_records),
        (vec![delivery_image], delivery_records),
        (object_images, object_records),
        (vec![cutover_image], cutover_records),
        (vec![move_image], move_records),
        (vec![mirror_image], mirror_records),
        (vec![restore_image], restore_records),
        (vec![placement_image], placement_records),
        (vec![operation_image], operation_records),
        rebalance_records(),
        pin_records(),
        (Vec::new(), unpin_records()),
        (Vec::new(), log_start_records()),
        (
            Vec::new(),
            vec![MetadataRecord::RestoreAborted(TopicId([7; 16]))],
        ),
        refusal_records(),
        rotation_records(),
        (Vec::new(), order_records()),
    ] {
        for image in images {
            let bytes = image.encode_snapshot();
            assert_eq!(Image::decode_snapshot(&bytes), Ok(image));
            actual += &format!("snapshot {}\n", hex(&bytes));
        }
        for record in records {
            let bytes = record.encode();
            assert_eq!(MetadataRecord::decode(&bytes), Ok(record));
            actual += &format!("record {}\n", hex(&bytes));
        }
    }
    if std::env::var("CORELOG_UPDATE").is_ok_and(|value| value == "1") {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/metadata/golden.txt");
        return std::fs::write(path, actual).unwrap();
    }
    assert!(
        actual == include_str!("golden.txt"),
        "the encoding is now:\n{actual}"
    );
}
