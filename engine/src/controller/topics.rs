//! Topic creation and deletion.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::placement::{
    Affinity, NewPartitions, Occupancy, PoolFit, ReplicaLimits, check_leader_zone,
};
use crate::ids::{BrokerId, RandomId, TenantId, TopicId};
use crate::limits::{
    CORE_REPLICAS_MAX, OFFSETS_TOPIC_PARTITIONS, SLOTS_PER_PARTITION, TOPIC_PARTITIONS_MAX,
};
use crate::load::ClusterDisks;
use crate::metadata::record::{MetadataRecord, PartitionAssignment, TopicCreated};
use crate::metadata::settings::{ClusterSetting, Config, Partitioner, Setting, TopicSettings};
use crate::metadata::topic_name::{check_topic_name, is_reserved};
use crate::metadata::{
    Durability, FAULT_TOLERANT_REPLICAS, Image, OFFSETS_TOPIC, REPLICAS_MAX, Topic, TopicTag,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tenant::DEFAULT_TENANT;

/// The defaults for new topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicDefaults {
    /// The cluster settings, which have the default partition count and the limits on topics.
    pub config: Config,
    /// The partitions of the offsets topic, if it is created. The transaction coordinators get as many as it has.
    pub coordinator_partitions: u32,
    /// The replication factor. `None` means the number of failure domains, up to three.
    pub replication_factor: Option<u16>,
    /// The settings.
    pub topic: TopicSettings,
    /// See [`ReplicaLimits::replicas_per_core_max`].
    pub replicas_per_core_max: u32,
    /// See [`ReplicaLimits::uses_reserve`].
    pub uses_reserve: bool,
    /// The measured load at the time of the request, which guides the choice of cores.
    pub load: crate::load::ClusterLoad,
    /// The disk space that the brokers have reported at that time. One without a report counts as having space.
    pub disks: ClusterDisks,
}

impl TopicDefaults {
    pub(super) fn replica_limits(&self) -> ReplicaLimits {
        ReplicaLimits {
            replicas_per_core_max: self.replicas_per_core_max,
            uses_reserve: self.uses_reserve,
            ..ReplicaLimits::new(&self.config)
        }
    }

    /// The model of the cluster at the time of the request.
    pub(super) fn occupancy<'a>(
        &'a self,
        image: &'a Image,
        limits: ReplicaLimits,
    ) -> Occupancy<'a> {
        Occupancy::of_image(image, &self.config, limits, &self.load, &self.disks)
    }

    fn check_new_topic(&self, image: &Image) -> Result<(), DetailedRejection> {
        let count = image.user_topic_count();
        let max = self.config.topics_max;
        if count < max as usize {
            return Ok(());
        }
        let detail = format!(
            "the cluster has {count} topics and topics_max is {max}; delete topics or raise it"
        );
        Err(DetailedRejection::new(Rejection::PolicyViolation, detail))
    }

    pub(super) fn check_partitions(&self, count: u32) -> Result<(), DetailedRejection> {
        let max = self.config.partitions_per_topic_max;
        if count <= max {
            return Ok(());
        }
        let detail = format!(
            "{count} partitions exceed partitions_per_topic_max ({max}); request fewer or raise it"
        );
        Err(DetailedRejection::new(Rejection::InvalidPartitions, detail))
    }
}

impl Default for TopicDefaults {
    fn default() -> Self {
        Self {
            config: Config::default(),
            replication_factor: None,
            topic: TopicSettings::default(),
            coordinator_partitions: OFFSETS_TOPIC_PARTITIONS,
            replicas_per_core_max: CORE_REPLICAS_MAX,
            uses_reserve: false,
            load: Default::default(),
            disks: ClusterDisks::new(),
        }
    }
}

/// A request to create a topic, with the conventions of Kafka's CreateTopics.
#[derive(Clone, Debug, Default)]
pub struct TopicRequest {
    /// The owning tenant.
    pub tenant: String,
    /// If set, the request fails if the tenant was recreated with another id.
    pub tenant_id: Option<TenantId>,
    /// The topic name.
    pub name: String,
    /// The partition count, or -1 to use the default or `assignments`.
    pub partitions: i32,
    /// The replication factor, or -1 to use the default or `assignments`.
    pub replication_factor: i16,
    /// The index and brokers of each partition, leader first. If empty, the controller chooses
    /// them.
    pub assignments: Vec<(i32, Vec<i32>)>,
    /// Settings by name.
    pub configs: Vec<(String, Option<String>)>,
    /// Validates the request without applying it.
    pub validate_only: bool,
}

/// The records that create or change a topic, and its resulting state.
#[derive(Clone, Debug)]
pub struct TopicPlan {
    /// The records to commit. Empty for a validate-only request.
    pub records: Vec<MetadataRecord>,
    /// The records that a validate-only request would have committed. The caller checks their size.
    pub withheld: Vec<MetadataRecord>,
    /// The topic id.
    pub topic: TopicId,
    /// The partition count.
    pub partitions: u32,
    /// The number of replicas per partition.
    pub replication_factor: u16,
    /// The hash that maps keys to partitions.
    pub partitioner: Partitioner,
    /// The topic's settings.
    pub settings: TopicSettings,
}

impl TopicPlan {
    /// The topic's tag after the plan is applied.
    pub fn tag(&self) -> TopicTag {
        TopicTag::compute(self.topic, self.partitions, &self.settings)
    }
}

/// Plans the creation of a topic. Validates the name, configuration, counts, replicas and
/// disk space, in that order.
///
/// # Errors
/// - [`Rejection::InvalidTopic`] if the name is invalid, reserved or collides with another in
///   metric names;
/// - [`Rejection::UnknownTenant`], or [`Rejection::QuotaExceeded`] at the tenant's partitions quota;
/// - [`Rejection::TopicAlreadyExists`];
/// - [`Rejection::InvalidConfig`], naming the key;
/// - [`Rejection::PolicyViolation`] if a majority of the replicas of a partition would be short of disk space, or at [`Config::topics_max`];
/// - [`Rejection::MetadataLimitReached`] at a broker's limit of replicas;
/// - [`Rejection::InvalidRequest`] if counts and assignments are both given;
/// - [`Rejection::InvalidPartitions`], [`Rejection::InvalidReplicationFactor`] or
///   [`Rejection::InvalidReplicaAssignment`].
pub fn create_topic(
    image: &Image,
    request: &TopicRequest,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<TopicPlan, DetailedRejection> {
    plan_topic(image, request, defaults, ShortDisks::Reject, random_id)
}

/// What happens if a new topic cannot avoid the brokers that are short of disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ShortDisks {
    Reject,
    Use,
}

/// See [`create_topic`].
pub(super) fn plan_topic(
    image: &Image,
    request: &TopicRequest,
    defaults: &TopicDefaults,
    short_disks: ShortDisks,
    random_id: RandomId<'_>,
) -> Result<TopicPlan, DetailedRejection> {
    let tenant_id = image.resolve_tenant(&request.tenant, request.tenant_id)?;
    check_new_name(image, &request.tenant, &request.name)?;
    let (mut settings, partitioner) = defaults.topic.with_configs(&request.configs)?;
    let partitioner = partitioner.unwrap_or_default();
    if partitioner != Partitioner::Routed {
        settings.start_key_checks();
    }
    check_leader_zone(image, &defaults.topic, &settings)?;
    defaults.check_new_topic(image)?;
    let placement = if request.assignments.is_empty() {
        let partitions = partition_count(request.partitions, defaults)?;
        // This default is not among `defaults`, because it must not apply to internal topics.
        let requested = match request.replication_factor {
            -1 => image
                .config()
                .integer(ClusterSetting::DefaultReplicationFactor) as i16,
            requested => requested,
        };
        let replicas = replication_factor(requested, defaults, image)?;
        Placement::Counts {
            partitions,
            replicas,
        }
    } else {
        Placement::Assignments(check_assignments(image, request)?)
    };
    let replication_factor = placement.replication_factor();
    settings.durability = durability(&settings, replication_factor, placement.shares_zones(image))?;
    image.check_partition_quota(&request.tenant, placement.partition_count())?;
    check_settings_size(
        image,
        &request.tenant,
        &request.name,
        &settings,
        placement.partition_count(),
    )?;
    check_segment_settings(&request.tenant, &settings, &defaults.topic)?;
    let topic = TopicId(random_id());
    let occupancy = defaults.occupancy(image, defaults.replica_limits());
    let mut new = NewPartitions::new(occupancy, &request.tenant, settings.leader_zone());
    let partitions = placement.place(image, settings.durability, &mut new, random_id)?;
    new.check_limits(&partitions, 0)?;
    if short_disks == ShortDisks::Reject {
        new.check_disk_space(&partitions)?;
    }
    defaults.check_partitions(partitions.len() as u32)?;
    let mut plan = TopicPlan {
        records: Vec::new(),
        withheld: Vec::new(),
        topic,
        partitions: partitions.len() as u32,
        replication_factor: replication_factor as u16,
        partitioner,
        settings: settings.clone(),
    };
    let created = MetadataRecord::TopicCreated(TopicCreated {
        topic,
        tenant: request.tenant.clone(),
        tenant_id: (tenant_id != TenantId::ZERO).then_some(tenant_id),
        name: request.name.clone(),
        partitioner,
        slots: match partitioner {
            Partitioner::Murmur2 => slots(plan.partitions),
            Partitioner::Routed => corelog_batch::ROUTED_SLOTS,
        },
        internal: false,
        settings,
        partitions,
    });
    if request.validate_only {
        plan.withheld.push(created);
    } else {
        plan.records.push(created);
    }
    Ok(plan)
}

/// Returns the record that deletes a topic and the subscriptions to it.
///
/// # Errors
/// [`Rejection::UnknownTopicId`], [`Rejection::InvalidTopic`] for an internal topic, or
/// [`Rejection::TopicChanged`] if `expected` does not match the topic's tag.
pub fn delete_topic(
    image: &Image,
    topic: TopicId,
    expected: Option<TopicTag>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let existing = find_topic(image, topic)?;
    if existing.internal {
        return Err(internal_topic_error(&existing.name));
    }
    check_expected_tag(existing, expected)?;
    let retry_topics = Vec::from_iter(
        image
            .retry_topics_on(topic)
            .map(|retry_topic| retry_topic.id),
    );
    let record = MetadataRecord::TopicDeleted {
        topic,
        expected,
        retry_topics,
    };
    Ok(alloc::vec![record])
}

/// Rejects a request that is based on an earlier state of the topic.
pub(super) fn check_expected_tag(
    topic: &Topic,
    expected: Option<TopicTag>,
) -> Result<(), DetailedRejection> {
    if expected.is_some_and(|tag| tag != topic.tag()) {
        let detail = format!(
            "topic {} has changed since it was read; read it again and retry",
            topic.name
        );
        return Err(DetailedRejection::new(Rejection::TopicChanged, detail));
    }
    Ok(())
}

/// Returns the record that creates the offsets topic, unless it exists. Low disk space does not
/// prevent this, because all groups depend on the topic. Its retention is unlimited.
///
/// # Errors
/// [`Rejection::InvalidReplicationFactor`] before the first broker has started.
pub fn ensure_offsets_topic(
    image: &Image,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    if image.offsets_topic().is_some() {
        return Ok(Vec::new());
    }
    let shape = (
        OFFSETS_TOPIC,
        defaults.coordinator_partitions,
        OFFSETS_SEGMENT_BYTES,
    );
    create_internal_topic(shape, image, defaults, random_id)
}

/// Returns the record that creates the catalog of large payloads, unless it exists.
///
/// # Errors
/// If a broker does not support the catalog, or too few brokers are available.
pub fn ensure_objects_topic(
    image: &Image,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    if image.objects_topic().is_some() {
        return Ok(Vec::new());
    }
    let shape = (
        crate::metadata::OBJECTS_TOPIC,
        crate::objects::CATALOG_PARTITIONS,
        STATE_LOG_SEGMENT_BYTES,
    );
    create_internal_topic(shape, image, defaults, random_id)
}

/// Returns the record that creates the topic of the transaction coordinators, unless it exists.
///
/// # Errors
/// If too few brokers are available.
pub fn ensure_transactions_topic(
    image: &Image,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    if image.transactions_topic().is_some() {
        return Ok(Vec::new());
    }
    let partitions = image
        .offsets_topic()
        .map_or(defaults.coordinator_partitions, Topic::partition_count);
    let shape = (
        crate::metadata::TRANSACTIONS_TOPIC,
        partitions,
        STATE_LOG_SEGMENT_BYTES,
    );
    create_internal_topic(shape, image, defaults, random_id)
}

fn create_internal_topic(
    (name, partitions, segment_bytes): (&str, u32, u64),
    image: &Image,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    // The limits are not checked, because they must not prevent the broker from starting.
    let occupancy = defaults.occupancy(image, defaults.replica_limits());
    let mut new = NewPartitions::new(occupancy, DEFAULT_TENANT, None);
    let replicas = replication_factor(-1, defaults, image)?;
    let placement = Placement::Counts {
        partitions,
        replicas,
    };
    let mut settings = TopicSettings {
        retention_ms: None,
        retention_bytes: None,
        segment_bytes,
        ..TopicSettings::default()
    };
    settings.durability = durability(&settings, replicas, placement.shares_zones(image))?;
    let placed = placement.place(image, settings.durability, &mut new, random_id)?;
    Ok(alloc::vec![MetadataRecord::TopicCreated(TopicCreated {
        topic: TopicId(random_id()),
        tenant: DEFAULT_TENANT.to_string(),
        tenant_id: None,
        name: name.to_string(),
        partitioner: Partitioner::Murmur2,
        slots: slots(partitions),
        internal: true,
        settings,
        partitions: placed,
    })])
}

/// Segments of the offsets topic are small, because a loading coordinator reads them in full.
const OFFSETS_SEGMENT_BYTES: u64 = 64 << 20;
/// Truncating a state log frees only whole segments.
const STATE_LOG_SEGMENT_BYTES: u64 = 8 << 20;

/// The requested replica placement: automatic from counts, or explicit.
pub(super) enum Placement {
    Counts { partitions: u32, replicas: usize },
    Assignments(Vec<Vec<BrokerId>>),
}

impl Placement {
    fn partition_count(&self) -> usize {
        match self {
            Self::Counts { partitions, .. } => *partitions as usize,
            Self::Assignments(partitions) => partitions.len(),
        }
    }

    fn replication_factor(&self) -> usize {
        match self {
            Self::Counts { replicas, .. } => *replicas,
            Self::Assignments(partitions) => partitions.first().map_or(0, Vec::len),
        }
    }

    /// Whether a partition gets several replicas in one zone.
    fn shares_zones(&self, image: &Image) -> bool {
        match self {
            Self::Counts { replicas, .. } => *replicas > image.zone_count(),
            Self::Assignments(partitions) => partitions
                .iter()
                .any(|brokers| image.shared_zones(brokers.iter().copied()) > 0),
        }
    }

    pub(super) fn place(
        &self,
        image: &Image,
        durability: Durability,
        new: &mut NewPartitions<'_>,
        random_id: RandomId<'_>,
    ) -> Result<Vec<PartitionAssignment>, DetailedRejection> {
        let factor = self.replication_factor();
        let shortage = if durability == Durability::TwoZones && self.shares_zones(image) {
            Some(("zones with a broker that is", image.zone_count()))
        } else {
            let brokers = image.replicas_max(Durability::TwoBrokers);
            (factor > brokers).then_some(("brokers that are", brokers))
        };
        if let Some((places, count)) = shortage {
            let detail = format!(
                "replication factor {factor} exceeds the number of {places} not being \
                 decommissioned ({count}); add a broker or cancel the decommission"
            );
            let rejection = Rejection::InvalidReplicationFactor;
            return Err(DetailedRejection::new(rejection, detail));
        }
        let mut placed = Vec::new();
        match self {
            Self::Counts {
                partitions,
                replicas,
            } => {
                placed.reserve_exact(*partitions as usize);
                for _ in 0..*partitions {
                    let brokers = new.choose_brokers(*replicas);
                    placed.push(new.place(&brokers, random_id)?);
                }
            }
            Self::Assignments(partitions) => {
                for brokers in partitions {
                    placed.push(new.place(brokers, random_id)?);
                }
            }
        }
        Ok(placed)
    }
}

fn check_new_name(image: &Image, tenant: &str, name: &str) -> Result<(), DetailedRejection> {
    check_topic_name(name)?;
    if image.topic_named(tenant, name).is_some() {
        return Err(DetailedRejection::new(
            Rejection::TopicAlreadyExists,
            format!("topic {name} already exists"),
        ));
    }
    if is_reserved(name) {
        return Err(internal_topic_error(name));
    }
    if let Some(other) = image.colliding_topic(tenant, name) {
        return Err(DetailedRejection::new(
            Rejection::InvalidTopic,
            format!(
                "topic {name} collides with {}: . and _ are the same in metric names",
                other.name
            ),
        ));
    }
    Ok(())
}

/// Keeps a tenant's topic metadata proportional to its partitions, which a quota can limit. Only the
/// lists of throttled replicas can be long. The tenant `default` keeps Kafka's limits for each topic, but
/// all of its topics must fit in a snapshot of the metadata.
pub(super) fn check_settings_size(
    image: &Image,
    tenant: &str,
    name: &str,
    settings: &TopicSettings,
    partitions: usize,
) -> Result<(), DetailedRejection> {
    const EXCESS_BYTES_MAX: usize = 64 << 20;
    let allowance = |partitions: usize| 1_024 + 128 * partitions;
    let bytes = settings.explicit.value_bytes();
    let mut max = allowance(partitions);
    if bytes > max && tenant == DEFAULT_TENANT {
        let excess = |topic: &crate::metadata::Topic| {
            let bytes = topic.settings.explicit.value_bytes();
            bytes.saturating_sub(allowance(topic.partitions.len()))
        };
        let unused = EXCESS_BYTES_MAX.saturating_sub(image.topics().map(excess).sum());
        max += unused + image.topic_named(tenant, name).map_or(0, excess);
    }
    if bytes <= max {
        return Ok(());
    }
    let detail = format!(
        "the setting values have {bytes} bytes, and the limit for this topic and partition count is {max}; \
         shorten the lists of throttled replicas"
    );
    Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
}

/// Limits the rate at which a tenant creates files, which no quota counts. The tenant `default` is
/// exempt, and the broker's defaults are always valid.
pub fn check_segment_settings(
    tenant: &str,
    settings: &TopicSettings,
    defaults: &TopicSettings,
) -> Result<(), DetailedRejection> {
    const BYTES_MIN: u64 = 1 << 20;
    const AGE_MS_MIN: u64 = 600_000;
    let age_ms = |settings: &TopicSettings| {
        settings
            .roll_ms()
            .saturating_sub(settings.segment_jitter_ms())
    };
    let age_name = if settings.roll_ms() < settings.segment_ms {
        "max.compaction.lag.ms minus segment.jitter.ms"
    } else {
        "segment.ms minus segment.jitter.ms"
    };
    for (name, value, min) in [
        (
            "segment.bytes",
            settings.segment_bytes,
            BYTES_MIN.min(defaults.segment_bytes),
        ),
        (age_name, age_ms(settings), AGE_MS_MIN.min(age_ms(defaults))),
    ] {
        if value < min && tenant != DEFAULT_TENANT {
            let detail =
                format!("{name} is {value}, but must be at least {min} in tenant {tenant}");
            return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
        }
    }
    Ok(())
}

fn partition_count(requested: i32, defaults: &TopicDefaults) -> Result<u32, DetailedRejection> {
    let count = match requested {
        -1 => defaults.config.default_partitions,
        _ => u32::try_from(requested).unwrap_or(0),
    };
    if (1..=TOPIC_PARTITIONS_MAX).contains(&count) {
        return Ok(count);
    }
    Err(DetailedRejection::new(
        Rejection::InvalidPartitions,
        format!(
            "invalid partition count {requested}: must be 1 to {TOPIC_PARTITIONS_MAX}, or -1 for \
         the default"
        ),
    ))
}

/// The replication factor of a topic that is created without one.
pub fn default_replication_factor(image: &Image) -> usize {
    let configured = image
        .config()
        .integer(ClusterSetting::DefaultReplicationFactor);
    let automatic = image.failure_domain_count().min(FAULT_TOLERANT_REPLICAS);
    usize::try_from(configured).unwrap_or(automatic)
}

fn replication_factor(
    requested: i16,
    defaults: &TopicDefaults,
    image: &Image,
) -> Result<usize, DetailedRejection> {
    let factor = match (requested, defaults.replication_factor) {
        (-1, None) => image.failure_domain_count().min(FAULT_TOLERANT_REPLICAS),
        (-1, Some(factor)) => usize::from(factor),
        _ => usize::try_from(requested).unwrap_or(0),
    };
    let max = image.replicas_max(Durability::TwoBrokers);
    if (1..=max).contains(&factor) {
        return Ok(factor);
    }
    Err(DetailedRejection::new(
        Rejection::InvalidReplicationFactor,
        format!(
            "replication factor {factor} is invalid: each of at most {REPLICAS_MAX} replicas needs \
             its own broker; use {}, or -1 for the default",
            match max {
                0 | 1 => "1".into(),
                max => format!("1 to {max}"),
            }
        ),
    ))
}

fn check_assignments(
    image: &Image,
    request: &TopicRequest,
) -> Result<Vec<Vec<BrokerId>>, DetailedRejection> {
    if request.partitions != -1 || request.replication_factor != -1 {
        return Err(DetailedRejection::new(
            Rejection::InvalidRequest,
            "the partition count and replication factor must be -1 when replica assignments are given",
        ));
    }
    check_brokers(image, &request.tenant, &request.assignments)
}

/// Validates explicit assignments and returns their broker lists in partition order.
pub(super) fn check_brokers(
    image: &Image,
    tenant: &str,
    assignments: &[(i32, Vec<i32>)],
) -> Result<Vec<Vec<BrokerId>>, DetailedRejection> {
    let reject = |detail: String| {
        Err(DetailedRejection::new(
            Rejection::InvalidReplicaAssignment,
            detail,
        ))
    };
    let count = assignments.len();
    if count > TOPIC_PARTITIONS_MAX as usize {
        return Err(DetailedRejection::new(
            Rejection::InvalidPartitions,
            format!("partition count {count} exceeds the limit of {TOPIC_PARTITIONS_MAX}"),
        ));
    }
    let zones = image.zone_count();
    let mut partitions = BTreeMap::new();
    for (partition, brokers) in assignments {
        let lookup = |&broker: &i32| {
            let id = BrokerId(u32::try_from(broker).ok()?);
            image.broker(id).map(|_| id)
        };
        let Some(placed) = brokers.iter().map(lookup).collect::<Option<Vec<_>>>() else {
            return reject(format!(
                "partition {partition} is assigned to an unknown broker"
            ));
        };
        let is_repeated = |(index, id)| placed[..index].contains(id);
        if !(1..=REPLICAS_MAX).contains(&placed.len())
            || placed.iter().enumerate().any(is_repeated)
            || image.shared_zones(placed.iter().copied()) > placed.len().saturating_sub(zones)
        {
            return reject(format!(
                "partition {partition} needs 1 to {REPLICAS_MAX} brokers in different zones, or \
                 different brokers in all zones"
            ));
        }
        let cordoned = |id: &BrokerId| image.broker(*id).is_some_and(|broker| broker.is_cordoned());
        if let Some(broker) = placed.iter().find(|id| cordoned(id)) {
            return reject(format!("broker {broker} is cordoned"));
        }
        let affinity = Affinity::new(image, tenant, None);
        if let Some(broker) = placed
            .iter()
            .find(|id| affinity.fit(**id).pool != PoolFit::Own)
        {
            return reject(format!(
                "broker {broker} is outside the pool of tenant {tenant}; choose other brokers or omit the assignment"
            ));
        }
        if partitions.insert(*partition, placed).is_some() {
            return reject(format!("partition {partition} is assigned twice"));
        }
    }
    if !partitions.keys().copied().eq(0..count as i32) {
        return reject("partition indexes must be consecutive and start at 0".into());
    }
    let partitions: Vec<Vec<BrokerId>> = partitions.into_values().collect();
    let factor = partitions.first().map_or(0, Vec::len);
    if partitions.iter().any(|brokers| brokers.len() != factor) {
        return reject("all partitions must have the same number of replicas".into());
    }
    Ok(partitions)
}

/// The explicit durability, validated against the replicas, or else the strongest that they allow.
pub(super) fn durability(
    settings: &TopicSettings,
    replicas: usize,
    shares_zones: bool,
) -> Result<Durability, DetailedRejection> {
    let strongest = match (replicas, shares_zones) {
        (0 | 1, _) => Durability::OneDisk,
        (_, true) => Durability::TwoBrokers,
        (_, false) => Durability::TwoZones,
    };
    let wanted = settings.durability;
    let detail = if !settings.explicit.contains(Setting::Durability) {
        return Ok(strongest);
    } else if replicas < wanted.min_replicas() {
        format!(
            "corelog.durability {} needs a replication factor of 2 or more",
            wanted.name()
        )
    } else if wanted == Durability::TwoZones && shares_zones {
        format!(
            "corelog.durability two-zones needs a zone for each of the {replicas} replicas; add \
             zones, lower the replication factor, or use two-brokers"
        )
    } else {
        return Ok(wanted);
    };
    Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
}

pub(super) fn slots(partitions: u32) -> u32 {
    partitions * SLOTS_PER_PARTITION
}

pub(super) fn find_topic(
    image: &Image,
    topic: TopicId,
) -> Result<&crate::metadata::Topic, DetailedRejection> {
    image.topic(topic).ok_or_else(|| {
        DetailedRejection::new(
            Rejection::UnknownTopicId,
            format!("topic id {topic} does not exist"),
        )
    })
}

/// The error for creating, changing or deleting a topic with a reserved name.
pub fn internal_topic_error(name: &str) -> DetailedRejection {
    DetailedRejection::new(
        Rejection::InvalidTopic,
        format!("topic {name:.249} is reserved for internal use; choose another name"),
    )
}
