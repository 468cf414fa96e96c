//! Proptest strategies for metadata records and mostly valid record sequences.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex,
    Producer, ProducerEpoch, ProducerId, TenantId, TopicId,
};
use crate::metadata::record::{
    Address, BrokerRegistered, MetadataRecord, PartitionAssignment, ReplicaAssignment, TopicCreated,
};
use crate::metadata::settings::{Contract, Partitioner, TimestampType, TopicSettings};
use crate::metadata::{
    BrokerMode, ClusterConfigChange, Durability, ElectionStarted, FeatureLevel, FeatureRange,
    GroupConfigChange, Image, LeaderAssigned, LossAccepted, RedriveChange, SubscriptionCreated,
    TopicTag,
};
use crate::share::{Subscription, SubscriptionKind};
use crate::tenant::{Quota, QuotaScope, RegistryChange, Role};

/// Uses few distinct ids, so that records often refer to the same entities.
fn id() -> impl Strategy<Value = [u8; 16]> {
    (0_u8..6).prop_map(|byte| [byte; 16])
}

fn broker_mode() -> impl Strategy<Value = BrokerMode> {
    prop_oneof![
        3 => Just(BrokerMode::Active),
        1 => Just(BrokerMode::Cordoned),
        1 => Just(BrokerMode::Drained),
        1 => Just(BrokerMode::Decommissioning),
    ]
}

fn broker() -> impl Strategy<Value = BrokerId> {
    (0_u32..3).prop_map(BrokerId)
}

fn partition_id() -> impl Strategy<Value = PartitionId> {
    (id(), 0_u32..4).prop_map(|(topic, partition)| PartitionId {
        topic: TopicId(topic),
        partition: PartitionIndex(partition),
    })
}

fn assignment() -> impl Strategy<Value = PartitionAssignment> {
    let replica = (broker(), id(), 0_u16..3).prop_map(|(broker, log, core)| ReplicaAssignment {
        broker,
        log_id: LogId(log),
        core: CoreIndex(core),
    });
    (broker(), vec(replica, 1..3)).prop_map(|(leader, replicas)| PartitionAssignment {
        leader: replicas.first().map_or(leader, |replica| replica.broker),
        replicas,
    })
}

fn settings() -> impl Strategy<Value = TopicSettings> {
    let numbers = (
        any::<Option<u64>>(),
        any::<Option<u64>>(),
        any::<u64>(),
        any::<u64>(),
        any::<u32>(),
    );
    (numbers, any::<[bool; 4]>()).prop_map(|(numbers, choices)| TopicSettings {
        retention_ms: numbers.0,
        retention_bytes: numbers.1,
        segment_bytes: numbers.2,
        segment_ms: numbers.3,
        max_message_bytes: numbers.4,
        timestamp_type: [TimestampType::CreateTime, TimestampType::LogAppendTime]
            [usize::from(choices[0])],
        durability: [Durability::OneDisk, Durability::TwoZones][usize::from(choices[1])],
        order: [Contract::DeadLetter, Contract::PauseKey][usize::from(choices[2])],
        ..base_settings(choices[3])
    })
}

fn base_settings(has_named_values: bool) -> TopicSettings {
    let config = has_named_values.then(|| super::config("min.insync.replicas", "3"));
    TopicSettings::default()
        .with_configs(config.as_slice())
        .unwrap()
        .0
}

fn topic_created() -> impl Strategy<Value = TopicCreated> {
    let names = (id(), "[ab._]{1,3}", "[xy]");
    let choices = (any::<[bool; 2]>(), 1_u32..1_000);
    (names, choices, settings(), vec(assignment(), 1..4)).prop_map(
        |((topic, name, tenant), ([routed, internal], slots), settings, partitions)| TopicCreated {
            topic: TopicId(topic),
            tenant,
            tenant_id: None,
            name,
            partitioner: [Partitioner::Murmur2, Partitioner::Routed][usize::from(routed)],
            slots,
            internal,
            settings,
            partitions,
        },
    )
}

fn broker_registered() -> impl Strategy<Value = BrokerRegistered> {
    let text = || -> proptest::string::RegexGeneratorStrategy<String> {
        proptest::string::string_regex("[a-zäß0-9:.]{0,12}").unwrap()
    };
    let address = (text(), text(), any::<u16>()).prop_map(|(listener, host, port)| Address {
        listener,
        host,
        port,
    });
    (broker(), text(), 1_u16..4, vec(address, 0..3)).prop_map(|(broker, zone, cores, addresses)| {
        BrokerRegistered {
            broker,
            zone,
            cores,
            addresses,
            feature_levels: FeatureRange::SUPPORTED,
        }
    })
}

/// Records about elections and replica sets, with epochs that are close to each other.
fn replica_record() -> impl Strategy<Value = MetadataRecord> {
    let epoch = || (0_u32..12).prop_map(LeaderEpoch);
    let election = (partition_id(), epoch(), vec(id().prop_map(LogId), 1..4)).prop_map(
        |(partition, epoch, voters)| ElectionStarted {
            partition,
            epoch,
            voters,
        },
    );
    let leader = (partition_id(), epoch(), broker(), id(), id(), any::<bool>()).prop_map(
        |(partition, epoch, broker, log, incarnation, without_promises)| LeaderAssigned {
            partition,
            epoch,
            broker,
            log_id: LogId(log),
            incarnation: IncarnationId(incarnation),
            without_promises,
            log_start: None,
        },
    );
    let loss = (partition_id(), epoch(), vec(id().prop_map(LogId), 1..3)).prop_map(
        |(partition, epoch, voters)| LossAccepted {
            partition,
            epoch,
            voters,
            accept_loss_from: Offset(7),
        },
    );
    let replica = (broker(), id(), 0_u16..3).prop_map(|(broker, log, core)| ReplicaAssignment {
        broker,
        log_id: LogId(log),
        core: CoreIndex(core),
    });
    let log = || (partition_id(), id().prop_map(LogId));
    let bumped = (0_u64..4, 0_u16..3).prop_map(|(id, epoch)| Producer {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
    });
    prop_oneof![
        4 => vec(election, 0..3).prop_map(MetadataRecord::ElectionsStarted),
        4 => vec(leader, 0..3).prop_map(MetadataRecord::LeadersAssigned),
        3 => vec((partition_id(), epoch()), 0..3).prop_map(MetadataRecord::EpochsEstablished),
        3 => (partition_id(), replica, proptest::option::of(id().prop_map(LogId))).prop_map(
            |(partition, replica, replaces)| MetadataRecord::ReplicaAdded {
                partition,
                replica,
                replaces,
            }
        ),
        2 => log().prop_map(|(partition, log_id)| MetadataRecord::ReplicaRemoved { partition, log_id }),
        1 => log().prop_map(|(partition, log_id)| MetadataRecord::LogMarkedLost { partition, log_id, keeps_last_voter: false }),
        2 => (log(), broker()).prop_map(|((partition, log_id), first)| {
            MetadataRecord::ReplicasReassigned { partition, order: [first].into(), retiring: [log_id].into(), lowers_durability: false }
        }),
        1 => loss.prop_map(MetadataRecord::LossAccepted),
        1 => (broker(), any::<bool>()).prop_map(|(broker, is_set)| {
            MetadataRecord::BrokerPoolChanged { broker, pool: is_set.then(|| "pool".into()) }
        }),
        1 => (broker(), any::<[u8; 16]>(), any::<bool>()).prop_map(|(broker, incarnation, is_sick)| {
            let cause = is_sick.then_some(crate::metadata::DemotionCause::SlowDisk);
            MetadataRecord::BrokerDemoted { broker, incarnation: IncarnationId(incarnation), cause }
        }),
        1 => (broker(), any::<[u8; 16]>()).prop_map(|(broker, id)| MetadataRecord::BrokerStopping { broker, incarnation: IncarnationId(id) }),
        1 => (partition_id(), any::<bool>()).prop_map(|(id, pins)| {
            if pins { MetadataRecord::PartitionPinned(id) } else { MetadataRecord::PartitionsUnpinned }
        }),
        1 => partition_id().prop_map(MetadataRecord::PartitionUnpinned),
        1 => "[a-c]".prop_map(|name| MetadataRecord::TopicRefused { tenant: crate::ids::TenantId::ZERO, name }),
        1 => partition_id().prop_map(|id| MetadataRecord::RestoreAborted(id.topic)),
        1 => (partition_id(), 0..4_u8, 0..3).prop_map(|(PartitionId { topic, .. }, factor, kind)| match kind {
            0 => MetadataRecord::ReplicationRequested { topic, factor },
            1 => MetadataRecord::ReplicationReached { topic, factor },
            _ => MetadataRecord::RebalanceChanged { from: Default::default(), to: crate::metadata::RebalanceState::Running },
        }),
        2 => (broker(), broker_mode(), broker_mode()).prop_map(|(broker, from, to)| {
            MetadataRecord::BrokerModeChanged { broker, from, to }
        }),
        1 => (broker(), id(), any::<bool>()).prop_map(|(broker, incarnation, fenced)| {
            MetadataRecord::BrokerFenced { broker, incarnation: IncarnationId(incarnation), fenced }
        }),
        1 => (0_u32..3, bumped).prop_map(|(tenant, bumped)| MetadataRecord::ProducerEpochBumped(TenantId(tenant), bumped)),
    ]
}

fn registry_change() -> impl Strategy<Value = RegistryChange> {
    use super::tenants::*;
    let role =
        proptest::sample::select(vec![Role::User, Role::Admin, Role::Operator, Role::Monitor]);
    let values = (
        (0_u32..3).prop_map(TenantId),
        "[xy]",
        role,
        proptest::option::of(0_u64..9),
    );
    (0..14, values).prop_map(|(kind, (tenant, name, role, limit))| match kind {
        0 => create_tenant(&name),
        1 => set_quota(tenant, Quota::Partitions, limit),
        2 => RegistryChange::DeleteTenant { tenant },
        3 => set_role(tenant, &name, role),
        4 => set_password(tenant, &name),
        5 => delete_password(tenant, &name),
        6 => delete_user(tenant, &name),
        7 => create_acls(tenant, vec![acl(&name, "a")]),
        8 => RegistryChange::DeleteAcls {
            tenant,
            acls: vec![acl(&name, "a")],
        },
        9 => initial_operator(),
        10 => set_rule(QuotaScope::Tenants, Quota::Partitions, limit),
        11 => set_rule(QuotaScope::Client(name), Quota::EgressBytesPerS, limit),
        _ => create_user(tenant, &name, role),
    })
}

fn delivery_record() -> impl Strategy<Value = MetadataRecord> {
    let topic = || id().prop_map(TopicId);
    (0..8, topic(), topic(), "[xy]", assignment()).prop_map(
        |(kind, topic, retry_topic, group, assignment)| match kind {
            0 => MetadataRecord::TopicDeleted {
                topic,
                expected: None,
                retry_topics: vec![retry_topic],
            },
            1 => MetadataRecord::RedriveChanged(
                retry_topic,
                RedriveChange::Add(Box::new(super::subscriptions::redrive(1, 6_000))),
            ),
            2 => MetadataRecord::GroupConfigChanged(GroupConfigChange {
                tenant: TenantId(1),
                group,
                replaces: false,
                values: vec![super::config("corelog.dead_letter.topic", "a")],
            }),
            _ => MetadataRecord::SubscriptionCreated(Box::new(SubscriptionCreated {
                retry_topic,
                source_tag: TopicTag(0),
                subscription: Subscription {
                    group,
                    source: topic,
                    kind: SubscriptionKind::Share,
                    start_offsets: Vec::new(),
                    secret: (1, 2),
                    redrives: Vec::new(),
                    former_dead_letter_topics: None,
                    default_order: Default::default(),
                },
                partitions: vec![assignment],
            })),
        },
    )
}

/// Any record.
pub(super) fn record() -> impl Strategy<Value = MetadataRecord> {
    prop_oneof![2 => broker_or_topic_record(), 1 => replica_record(), 1 => delivery_record(), 1 => registry_change().prop_map(MetadataRecord::from)]
}

fn broker_or_topic_record() -> impl Strategy<Value = MetadataRecord> {
    let placement = (partition_id(), (0_u16..3).prop_map(CoreIndex));
    prop_oneof![
        1 => (0_u32..=1).prop_map(|level| MetadataRecord::FeatureLevel { level: FeatureLevel(level) }),
        1 => (proptest::option::of(broker()), any::<bool>(), proptest::option::of("-?[0-9]{1,4}")).prop_map(|(broker, replaces, value)| {
            MetadataRecord::ClusterConfigChanged(ClusterConfigChange { broker, replaces, values: vec![("scrub_interval_ms".into(), value)] })
        }),
        4 => broker_registered().prop_map(MetadataRecord::BrokerRegistered),
        3 => (broker(), id()).prop_map(|(broker, incarnation)| MetadataRecord::BrokerStarted {
            broker,
            incarnation: IncarnationId(incarnation),
        }),
        2 => (broker(), 1_u16..4, vec(placement, 0..3)).prop_map(|(broker, cores, placements)| {
            MetadataRecord::CoresChanged { broker, cores, placements }
        }),
        6 => topic_created().prop_map(MetadataRecord::TopicCreated),
        2 => id().prop_map(|topic| MetadataRecord::TopicDeleted { topic: TopicId(topic), expected: None, retry_topics: Vec::new() }),
        3 => (id(), settings(), vec(assignment(), 0..3)).prop_map(|(topic, settings, added)| {
            MetadataRecord::TopicChanged { topic: TopicId(topic), expected: TopicTag(0), settings, added }
        }),
        3 => (partition_id(), id(), id()).prop_map(|(partition, log, creator)| {
            MetadataRecord::LogInitialized { partition, log_id: LogId(log), creator: IncarnationId(creator), proposer: IncarnationId(creator) }
        }),
        1 => (broker(), 0_u64..3, 1_u64..3).prop_map(|(broker, first, count)| {
            MetadataRecord::ProducerIdBlockGranted { broker, first: ProducerId(first), count }
        }),
    ]
}

/// A record sequence that starts by registering the brokers.
pub(super) fn history() -> impl Strategy<Value = Vec<MetadataRecord>> {
    let broker = |id: u32| {
        MetadataRecord::BrokerRegistered(BrokerRegistered {
            broker: BrokerId(id),
            zone: alloc::format!("zone-{id}"),
            cores: 3,
            addresses: Vec::new(),
            feature_levels: FeatureRange::SUPPORTED,
        })
    };
    vec(record(), 0..80).prop_map(move |mut records| {
        records.splice(0..0, (0..3).map(broker));
        // A random tag would never match.
        let mut image = Image::new();
        for record in &mut records {
            if let MetadataRecord::TopicChanged {
                topic, expected, ..
            } = record
                && let Some(topic) = image.topic(*topic)
            {
                *expected = topic.tag();
            }
            if let MetadataRecord::SubscriptionCreated(created) = record
                && let Some(source) = image.topics().find(|topic| !topic.internal)
            {
                created.subscription.source = source.id;
                created.source_tag = source.tag();
                created.partitions = vec![created.partitions[0].clone(); source.partitions.len()];
            }
            let _ = image.apply(record);
        }
        records
    })
}
