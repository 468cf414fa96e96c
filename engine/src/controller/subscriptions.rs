//! Plans changes to subscriptions, group settings, redrives and default dead-letter topics. A plan
//! is empty if there is nothing to change.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::placement::NewPartitions;
use super::topic_changes::replication_factor;
use super::topics::{ShortDisks, TopicDefaults, TopicRequest, find_topic, plan_topic};
use crate::ids::{Offset, RandomId, TenantId, TopicId};
use crate::limits::BATCH_BYTES_MAX;
use crate::metadata::retention::DEAD_LETTER_RETENTION_MS;
use crate::metadata::settings::is_reset_if_omitted;
use crate::metadata::{
    FeatureLevel, GroupConfigChange, Image, MetadataRecord, RedriveChange, Setting,
    SubscriptionCreated, Topic,
};
use crate::rejection::{DetailedRejection, GroupKind, Rejection};
use crate::share::{
    DefaultOrder, Redrive, RedriveId, RedriveState, Subscription, SubscriptionKind,
};

/// Maximum partitions of a default dead-letter topic.
const DEAD_LETTER_PARTITIONS_MAX: u32 = 8;

type Plan = Result<Vec<MetadataRecord>, DetailedRejection>;

/// A request to subscribe a group to a topic.
#[derive(Clone, Debug)]
pub struct SubscriptionRequest {
    /// The group, in the tenant of the source.
    pub group: String,
    /// The source topic.
    pub source: TopicId,
    /// The messages to deliver.
    pub kind: SubscriptionKind,
    /// The first offset of each partition. Missing partitions start at zero.
    pub start_offsets: Vec<Offset>,
    /// The order that the client expects. It applies only if the group has no default yet.
    pub default_order: DefaultOrder,
}

/// Returns the retry topic of an existing subscription, or `None` if one can be created. Workers of
/// a shadow group use its subscription like that of a share group.
///
/// # Errors
/// - [`Rejection::WrongGroupType`] if the subscription is of another kind;
/// - [`Rejection::UnknownTopicId`], [`Rejection::InvalidGroupId`], or [`Rejection::InvalidTopic`] for an internal topic;
/// - [`Rejection::InvalidConfig`] if the source is the group's dead-letter topic;
/// - [`Rejection::MetadataLimitReached`].
pub fn find_subscription(
    image: &Image,
    group: &str,
    source: TopicId,
    kind: SubscriptionKind,
) -> Result<Option<TopicId>, DetailedRejection> {
    let source = find_topic(image, source)?;
    let Some(Topic {
        id,
        subscription: Some(existing),
        ..
    }) = image.retry_topic(group, source.id)
    else {
        return image.check_subscription(group, source).map(|()| None);
    };
    let actual = match existing.kind {
        same if same == kind => return Ok(Some(*id)),
        SubscriptionKind::Shadow if kind == SubscriptionKind::Share => return Ok(Some(*id)),
        SubscriptionKind::Shadow => "shadow",
        SubscriptionKind::Share if kind == SubscriptionKind::Shadow => "share",
        SubscriptionKind::Share => {
            return Err(Rejection::WrongGroupType(Some(GroupKind::Share)).for_group(group));
        }
        SubscriptionKind::Consumer => {
            return Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)).for_group(group));
        }
    };
    let detail = format!(
        "group {group} reads topic {} as a {actual} group; use another group id, or delete the group",
        source.name
    );
    Err(DetailedRejection::new(
        Rejection::WrongGroupType(None),
        detail,
    ))
}

/// Plans a subscription with its retry topic. Low disk space does not prevent a group from starting, because retention may wait
/// for it to drain the topic.
///
/// # Errors
/// Those of [`find_subscription`], [`Rejection::PolicyViolation`] for a shadow group while disk space is low, or
/// [`Rejection::MetadataLimitReached`] at a broker's limit of replicas.
pub fn subscribe(
    image: &Image,
    request: &SubscriptionRequest,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Plan {
    if find_subscription(image, &request.group, request.source, request.kind)?.is_some() {
        return Ok(Vec::new());
    }
    let source = find_topic(image, request.source)?;
    let mut limits = defaults.replica_limits();
    limits.uses_reserve = match request.kind {
        SubscriptionKind::Share => false,
        SubscriptionKind::Consumer | SubscriptionKind::Shadow => true,
    };
    let mut new = NewPartitions::new(defaults.occupancy(image, limits), &source.tenant, None);
    let mut partitions = Vec::new();
    for partition in &source.partitions {
        partitions.push(new.place_retry_log(partition, random_id)?);
    }
    new.check_limits(&partitions, 0)?;
    // A shadow group only stores further copies of dead letters.
    if request.kind == SubscriptionKind::Shadow {
        new.check_disk_space(&partitions)?;
    }
    let default_order = match request.kind {
        SubscriptionKind::Consumer => DefaultOrder::Unordered,
        SubscriptionKind::Share | SubscriptionKind::Shadow => {
            image.default_order(&source.tenant, &request.group, request.default_order)
        }
    };
    let secret = u128::from_le_bytes(random_id());
    Ok(vec![MetadataRecord::SubscriptionCreated(Box::new(
        SubscriptionCreated {
            retry_topic: TopicId(random_id()),
            source_tag: source.tag(),
            subscription: Subscription {
                group: request.group.clone(),
                source: source.id,
                kind: request.kind,
                start_offsets: request.start_offsets.clone(),
                secret: (secret as u64, (secret >> 64) as u64),
                redrives: Vec::new(),
                former_dead_letter_topics: None,
                default_order,
            },
            partitions,
        },
    ))])
}

/// Plans the default order of a group's undecided subscriptions, once a client that expects `wanted` fetches.
pub fn decide_default_order(
    image: &Image,
    tenant: &str,
    group: &str,
    wanted: DefaultOrder,
) -> Vec<MetadataRecord> {
    let order = image.default_order(tenant, group, wanted);
    let is_undecided = |retry_topic: &&Topic| {
        let subscription = retry_topic.subscription.as_ref();
        subscription.is_some_and(|found| found.default_order == DefaultOrder::Undecided)
    };
    let undecided = image.retry_topics_of(tenant, group).filter(is_undecided);
    undecided
        .map(|retry_topic| MetadataRecord::DefaultOrderDecided(retry_topic.id, order))
        .collect()
}

/// Plans the removal of a subscription. Its dead-letter topic remains.
pub fn unsubscribe(image: &Image, group: &str, source: TopicId) -> Vec<MetadataRecord> {
    Vec::from_iter(image.retry_topic(group, source).map(deletion))
}

/// Plans the removal of a group's subscriptions and settings.
pub fn remove_group(image: &Image, tenant: TenantId, group: &str) -> Vec<MetadataRecord> {
    let found = image.registry().tenant(tenant).into_iter();
    let mut records = Vec::from_iter(
        found
            .flat_map(|tenant| image.retry_topics_of(&tenant.name, group))
            .map(deletion),
    );
    if !image.group_config(tenant, group).values().is_empty() {
        records.push(MetadataRecord::GroupConfigChanged(GroupConfigChange {
            tenant,
            group: group.into(),
            replaces: true,
            values: Vec::new(),
        }));
    }
    records
}

fn deletion(retry_topic: &Topic) -> MetadataRecord {
    MetadataRecord::TopicDeleted {
        topic: retry_topic.id,
        expected: None,
        retry_topics: Vec::new(),
    }
}

/// Plans a change to a group's settings. One that replaces them keeps corelog's own, unless it names them.
///
/// # Errors
/// [`Rejection::InvalidConfig`] naming the key, [`Rejection::InvalidGroupId`] or
/// [`Rejection::MetadataLimitReached`].
pub fn change_group_config(image: &Image, mut change: GroupConfigChange) -> Plan {
    if change.replaces {
        let current = image.group_config(change.tenant, &change.group).values();
        let is_named = |name: &String| change.values.iter().any(|(named, _)| named == name);
        let kept = current
            .iter()
            .filter(|(name, _)| !is_reset_if_omitted(name) && !is_named(name))
            .map(|(name, value)| (name.clone(), Some(value.clone())));
        let kept = Vec::from_iter(kept);
        change.values.extend(kept);
    }
    let config = image.changed_group_config(&change)?;
    // Normalized values are short, which bounds the record.
    for (name, value) in &mut change.values {
        *value = config.values().get(name.as_str()).cloned();
    }
    Ok(vec![MetadataRecord::GroupConfigChanged(change)])
}

/// Plans a new redrive, which may evict the oldest finished one.
///
/// # Errors
/// [`Rejection::GroupIdNotFound`] without a subscription, [`Rejection::InvalidRequest`] for a field
/// outside its limits, or [`Rejection::MetadataLimitReached`].
pub fn add_redrive(image: &Image, retry_topic: TopicId, redrive: Redrive) -> Plan {
    change_redrive(image, retry_topic, RedriveChange::Add(Box::new(redrive)))
}

/// Plans a change to the state of a redrive.
///
/// # Errors
/// [`Rejection::InvalidRequest`] if the redrive is unknown or finished, or
/// [`Rejection::MetadataLimitReached`] if resuming it would exceed the tenant's rate.
pub fn set_redrive_state(
    image: &Image,
    retry_topic: TopicId,
    id: RedriveId,
    state: RedriveState,
) -> Plan {
    change_redrive(image, retry_topic, RedriveChange::SetState(id, state))
}

fn change_redrive(image: &Image, retry_topic: TopicId, change: RedriveChange) -> Plan {
    image.changed_redrives(retry_topic, &change)?;
    Ok(vec![MetadataRecord::RedriveChanged(retry_topic, change)])
}

/// Plans a subscription's default dead-letter topic, unless it exists or the group has configured
/// another. Neither low disk space nor the limit of replicas per core prevents this, because delivery would stall.
/// For the same reason, it may use the reserve of `partitions_per_broker_max`.
///
/// # Errors
/// See [`create_topic`](super::create_topic).
pub fn create_dead_letter_topic(
    image: &Image,
    retry_topic: TopicId,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Plan {
    let source = image
        .subscription(retry_topic)
        .and_then(|subscription| image.topic(subscription.source));
    let Some((source, policy)) = source.zip(image.retry_policy(retry_topic)) else {
        return Ok(Vec::new());
    };
    if !policy.creates_dead_letter_topic
        || image
            .topic_named(&source.tenant, &policy.dead_letter_topic)
            .is_some()
    {
        return Ok(Vec::new());
    }
    let configs = [
        (Setting::RetentionMs, DEAD_LETTER_RETENTION_MS as i64),
        (Setting::RetentionBytes, -1),
        // The topic must accept every record of the source with added headers, whatever limits the
        // source has now or later.
        (Setting::MaxMessageBytes, BATCH_BYTES_MAX as i64),
        (Setting::TimestampAfterMaxMs, i64::MAX),
        (
            Setting::MinInsyncReplicas,
            source.settings.min_insync_replicas() as i64,
        ),
    ];
    let mut configs = Vec::from(configs.map(|(setting, value)| (setting, value.to_string())));
    if image.feature_level() >= FeatureLevel::V0_2 {
        configs.push((Setting::RetentionWait, true.to_string()));
    }
    let partitions_max = DEAD_LETTER_PARTITIONS_MAX.min(defaults.config.partitions_per_topic_max);
    let request = TopicRequest {
        tenant: source.tenant.clone(),
        name: policy.dead_letter_topic,
        partitions: source.partition_count().min(partitions_max) as i32,
        replication_factor: replication_factor(source) as i16,
        configs: configs
            .into_iter()
            .map(|(setting, value)| (setting.name().to_string(), Some(value)))
            .collect(),
        ..TopicRequest::default()
    };
    let mut defaults = defaults.clone();
    defaults.replicas_per_core_max = u32::MAX;
    defaults.uses_reserve = true;
    Ok(plan_topic(image, &request, &defaults, ShortDisks::Use, random_id)?.records)
}
