//! Copies the offsets and the settings of groups.
//!
//! Each write names the role that a topic of the group had in the target, and the broker rejects it once the role has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use corelog_base::encoding;
use corelog_base::ids::Offset;
use corelog_base::shell;
use corelog_client::wire::{
    AlterShareGroupOffsetsRequest, AlterShareOffsetsPartition, AlterShareOffsetsTopic,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
    DescribeShareGroupOffsetsRequest, DescribeShareOffsetsGroup, ErrorCode,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource, IncrementalAlterableConfig,
    ListGroupsRequest, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestTopic, Uuid, WireString,
};
use corelog_metadata::slots::SlotMap;

use crate::cluster::{Cluster, Role, Topic, Topics, check};
use crate::error::MirrorError;
use crate::{Accepted, Mirror};

/// Kafka's config resource type for groups, and its config source for defaults.
const RESOURCE_GROUP: i8 = 32;
const SOURCE_DEFAULT: i8 = 5;
/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
/// Unchanged consumer offsets are committed again after this long, because the target expires idle groups.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);
/// Maximum number of groups whose requests for all partitions are in memory at once.
const STABLE_GROUPS_MAX: usize = 32;

/// A group's position in one partition.
#[derive(Clone, Debug, PartialEq)]
struct Position {
    offset: i64,
    metadata: String,
}

impl Position {
    const fn at(offset: i64) -> Self {
        Self {
            offset,
            metadata: String::new(),
        }
    }
}

/// The positions in one topic, by partition.
type Offsets = BTreeMap<i32, Position>;

/// The value of each setting, if it is explicit.
type Settings = Vec<(String, Option<String>)>;

/// The source topics whose offsets are copied, each with the role that its copy must have.
type Sources<'a> = BTreeMap<&'a str, (&'a Topic, Role)>;

#[derive(Clone, Debug, Default, PartialEq)]
struct Group {
    is_share: bool,
    has_pending_dead_letters: bool,
    /// The topics that have deleted a message which the group still has to deliver.
    incomplete_topics: BTreeSet<String>,
    /// The topics in which a skipped message may follow the offsets.
    topics_with_skips: BTreeSet<String>,
    settings: Settings,
    /// By the name and the id of the topic. The id is zero in the source.
    offsets: BTreeMap<(String, Uuid), Offsets>,
}

/// What has been written to the target, and when, so that only changes are sent.
#[derive(Debug, Default)]
pub struct Copied {
    groups: BTreeMap<String, CopiedGroup>,
}

#[derive(Debug)]
struct CopiedGroup {
    group: Group,
    /// When all of its offsets were last written.
    since: Instant,
}

/// Copies the groups that read a topic of the current plan, and the settings of the groups that have no offsets.
///
/// # Errors
/// The first error. The other groups are still copied.
pub async fn sync(mirror: &Mirror, copied: &mut Copied) -> Result<(), MirrorError> {
    let (groups, outcome) = read(mirror, &[]).await?;
    // Described last, so that few offsets have to be lowered.
    let targets = mirror.target.describe(&mirror.scope.topics).await?;
    let plan = mirror.plan();
    let pairs = plan.pairs.iter();
    let sources =
        pairs.map(|(name, pair)| (name.as_str(), (&pair.source, Role::Mirror(pair.source.id))));
    outcome.and(copy(mirror, groups, &sources.collect(), &targets, copied).await)?;
    mirror.metrics.on_groups_copied();
    Ok(())
}

/// Copies all offsets in those of the named topics that are frozen in the source and not promoted. If a topic is also frozen in the target, no
/// running mirror can change its offsets afterwards.
///
/// # Errors
/// If an offset may be missing or is part of an open transaction, or a group would lose a message or repeat a skipped one.
pub async fn complete(
    mirror: &Mirror,
    names: &[String],
    accepted: Accepted,
) -> Result<(), MirrorError> {
    let (described, targets) = mirror.describe().await?;
    let mut sources = Sources::new();
    let mut partitions = Vec::new();
    for name in names {
        let (Some(Ok(source)), Some(Ok(target))) = (described.get(name), targets.get(name)) else {
            return Err(MirrorError::new(format!(
                "failed to describe topic {name} in both clusters"
            )));
        };
        if source.role == Role::Primary {
            return Err(MirrorError::new(format!(
                "another command has changed the role of topic {name}; see `corelog mirror status`"
            )));
        }
        if source.role == Role::Frozen
            && [Role::Frozen, Role::Mirror(source.id)].contains(&target.role)
        {
            sources.insert(name.as_str(), (source, target.role));
            partitions.push(OffsetFetchRequestTopic {
                name: name.as_str().into(),
                partition_indexes: (0..source.partitions.len() as i32).collect(),
            });
        }
    }
    if sources.is_empty() {
        return Ok(());
    }
    let (groups, outcome) = read(mirror, &partitions).await?;
    outcome?;
    require_deliverable(&groups, accepted, |topic| sources.contains_key(topic))?;
    copy(mirror, groups, &sources, &targets, &mut Copied::default()).await
}

/// Fails if a group is already known to lose a message of the named topics in a switchover, or to repeat a skipped one.
/// [`complete`] checks again, and also covers the groups that cannot be read now.
pub async fn check_deliverable(
    mirror: &Mirror,
    names: &[String],
    accepted: Accepted,
) -> Result<(), MirrorError> {
    let Ok((groups, _)) = read(mirror, &[]).await else {
        return Ok(());
    };
    require_deliverable(&groups, accepted, |topic| {
        names.iter().any(|name| name == topic)
    })
}

fn require_deliverable(
    groups: &BTreeMap<String, Group>,
    accepted: Accepted,
    is_switched: impl Fn(&str) -> bool,
) -> Result<(), MirrorError> {
    for (name, group) in groups {
        let mut topics = group.incomplete_topics.iter();
        if let Some(topic) = topics.find(|topic| is_switched(topic)) {
            return Err(MirrorError::new(format!(
                "group {name} has a delayed or failed message that topic {topic} has deleted, so the target cannot deliver it; process the message, or accept its loss with {}",
                shell::option("exclude-group", name)
            )));
        }
        let mut topics = group.topics_with_skips.iter();
        if let Some(topic) = topics.find(|topic| is_switched(topic))
            && !accepted.repeats
        {
            return Err(MirrorError::new(format!(
                "group {name} has skipped messages of topic {topic}, which the target could deliver again; resume the keys that `corelog group paused` lists and let the group catch up, or pass --accept-repeats"
            )));
        }
    }
    Ok(())
}

/// Writes the changes of the groups to the target, and returns the first error.
async fn copy(
    mirror: &Mirror,
    groups: BTreeMap<String, Group>,
    sources: &Sources<'_>,
    targets: &Topics,
    copied: &mut Copied,
) -> Result<(), MirrorError> {
    let any_copy = sources.iter().find_map(|(name, (_, role))| {
        matches!(targets.get(*name), Some(Ok(target)) if target.role == *role).then_some(*name)
    });
    let mut earlier = std::mem::take(&mut copied.groups);
    let mut outcome = Ok(());
    for (name, group) in groups {
        // A group that has not started yet may read any topic.
        let is_new = group.offsets.is_empty();
        let group = match restrict(group, sources, targets) {
            Ok(group) => group,
            Err(cause) => {
                outcome = outcome.and(Err(MirrorError::new(format!(
                    "group {name} is not copied, because {cause}"
                ))));
                continue;
            }
        };
        // Without a recent copy, everything is written again.
        let earlier = earlier.remove(&name);
        let earlier = earlier.filter(|snapshot| snapshot.since.elapsed() < REFRESH_INTERVAL);
        let CopiedGroup {
            group: previous,
            since,
        } = earlier.unwrap_or_else(|| CopiedGroup {
            group: Group::default(),
            since: Instant::now(),
        });
        // The settings are written on the condition that this topic still has its role.
        let own_topic = group.offsets.keys().next().map(|(topic, _)| topic.as_str());
        let topic = if is_new {
            own_topic.or(any_copy)
        } else {
            own_topic
        };
        let Some(topic) = topic else {
            // The group reads no mirrored topic.
            continue;
        };
        let target = &mirror.target;
        let settings = write_settings(target, &name, &group, &previous, topic, sources).await;
        let offsets = write_offsets(target, &name, &group, &previous, sources).await;
        let written = offsets.and(settings);
        if written.is_ok() {
            copied.groups.insert(name, CopiedGroup { group, since });
        }
        outcome = outcome.and(written);
    }
    outcome
}

/// Reads the selected groups of the source, and returns them with an error if some may be missing. A group with an open
/// transaction on one of the `stable` partitions is missing.
async fn read(
    mirror: &Mirror,
    stable: &[OffsetFetchRequestTopic],
) -> Result<(BTreeMap<String, Group>, Result<(), MirrorError>), MirrorError> {
    let source = &mirror.source;
    // The listings of the brokers omit a coordinator that has no leader, or that moves between them, without an error.
    let request = ListGroupsRequest {
        is_cluster_wide: true,
        ..ListGroupsRequest::default()
    };
    let expected = source.client().await.call(&request).await?;
    let mut outcome = check(|| "listing groups".into(), expected.error_code, &None);
    let mut groups = BTreeMap::new();
    for broker in source.metadata(Some(&[])).await?.brokers().values() {
        let read = read_broker(mirror, &broker.host_port(), stable, &mut groups).await;
        outcome = outcome.and(read);
    }
    let unread = expected.groups.into_iter().filter(|group| {
        mirror.scope.groups.contains(&group.group_id)
            && !groups.contains_key(group.group_id.as_str())
    });
    // A group without a type exists only as settings, so no coordinator lists it.
    let (configured, missing): (Vec<_>, Vec<_>) =
        unread.partition(|group| group.group_type.is_empty());
    if let Some(group) = missing.first() {
        outcome = outcome.and(Err(MirrorError::new(format!(
            "group {} was deleted or has moved to another broker while it was read",
            group.group_id
        ))));
    }
    if outcome.is_ok() {
        let names = Vec::from_iter(configured.into_iter().map(|group| group.group_id));
        outcome = read_configured(source, &names, &mut groups).await;
    }
    Ok((groups, outcome))
}

/// Adds groups that exist only as settings.
async fn read_configured(
    source: &Cluster,
    names: &[WireString],
    groups: &mut BTreeMap<String, Group>,
) -> Result<(), MirrorError> {
    if names.is_empty() {
        return Ok(());
    }
    let request = settings_request(names.iter());
    let response = source.client().await.call(&request).await?;
    for (name, config) in names.iter().zip(response.results) {
        check(
            || format!("reading group {}", name.as_str()),
            config.error_code,
            &None,
        )?;
        groups.entry(name.to_string()).or_default().settings = explicit_settings(&config);
    }
    Ok(())
}

fn settings_request<'a>(groups: impl Iterator<Item = &'a WireString>) -> DescribeConfigsRequest {
    let resources = groups.map(|group| DescribeConfigsResource {
        resource_type: RESOURCE_GROUP,
        resource_name: group.clone(),
        configuration_keys: None,
    });
    DescribeConfigsRequest {
        resources: resources.collect(),
        ..DescribeConfigsRequest::default()
    }
}

fn explicit_settings(config: &DescribeConfigsResult) -> Settings {
    Vec::from_iter(config.configs.iter().map(|setting| {
        let value = if setting.config_source == SOURCE_DEFAULT {
            None
        } else {
            setting.value.as_ref().map(ToString::to_string)
        };
        (setting.name.to_string(), value)
    }))
}

/// Adds the groups that a source broker coordinates. A group is added only with all its offsets.
async fn read_broker(
    mirror: &Mirror,
    address: &str,
    stable: &[OffsetFetchRequestTopic],
    groups: &mut BTreeMap<String, Group>,
) -> Result<(), MirrorError> {
    let source = &mirror.source;
    let mut listed = source.call(address, &ListGroupsRequest::default()).await?;
    let mut outcome = check(|| "listing groups".into(), listed.error_code, &None);
    listed
        .groups
        .retain(|group| mirror.scope.groups.contains(&group.group_id));
    if listed.groups.is_empty() {
        return outcome;
    }
    let request = settings_request(listed.groups.iter().map(|group| &group.group_id));
    let configs = source.call(address, &request).await?.results.into_iter();
    let (share, consumer): (Vec<_>, Vec<_>) = (listed.groups.into_iter().zip(configs))
        .partition(|(group, _)| group.group_type.eq_ignore_ascii_case("share"));

    let consumer_ids = Vec::from_iter(consumer.iter().map(|(group, _)| &group.group_id));
    let share_ids = Vec::from_iter(share.iter().map(|(group, _)| &group.group_id));
    if !stable.is_empty() {
        require_stable(source, address, &consumer_ids, stable).await?;
    }
    let mut positions = read_consumer_groups(source, address, &consumer_ids).await?;
    positions.extend(read_share_groups(source, address, &share_ids).await?);

    let listed = consumer.into_iter().chain(share);
    for ((listed, config), ReadGroup { codes, mut group }) in listed.zip(positions) {
        let name = listed.group_id.to_string();
        let mut codes = codes.into_iter().chain([config.error_code]);
        if let Some(code) = codes.find(|code| *code != ErrorCode::NONE) {
            outcome = outcome.and(check(|| format!("reading group {name}"), code, &None));
            continue;
        }
        group.settings = explicit_settings(&config);
        groups.insert(name, group);
    }
    outcome
}

/// The offsets of a group. They are complete only if none of the `codes` is an error.
struct ReadGroup {
    group: Group,
    codes: Vec<ErrorCode>,
}

/// Fails if one of the consumer groups has an offset of the `partitions` in an open transaction.
async fn require_stable(
    source: &Cluster,
    address: &str,
    ids: &[&WireString],
    partitions: &[OffsetFetchRequestTopic],
) -> Result<(), MirrorError> {
    for ids in ids.chunks(STABLE_GROUPS_MAX) {
        // The partitions are named, because a request for all of them omits one whose first offset is still pending.
        let requests = Vec::from_iter(ids.iter().map(|id| OffsetFetchRequest {
            group_id: WireString::clone(id),
            topics: Some(partitions.to_vec()),
            require_stable: true,
            ..OffsetFetchRequest::default()
        }));
        let responses = source.call_all(address, &requests).await?;
        for (id, response) in ids.iter().zip(responses) {
            let name = id.as_str();
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            let codes = partitions.map(|partition| partition.error_code);
            for code in codes.chain([response.error_code]) {
                if code == ErrorCode::UNSTABLE_OFFSET_COMMIT {
                    return Err(MirrorError::new(format!(
                        "group {name} has offsets in an open transaction, or in a partition without a leader; see `corelog transaction list`"
                    )));
                }
                check(|| format!("reading group {name}"), code, &None)?;
            }
        }
    }
    Ok(())
}

/// Reads the committed offsets of consumer groups, in the order of `ids`.
async fn read_consumer_groups(
    source: &Cluster,
    address: &str,
    ids: &[&WireString],
) -> Result<Vec<ReadGroup>, MirrorError> {
    let requests = Vec::from_iter(ids.iter().map(|id| OffsetFetchRequest {
        group_id: WireString::clone(id),
        topics: None,
        ..OffsetFetchRequest::default()
    }));
    let mut groups = Vec::new();
    for response in source.call_all(address, &requests).await? {
        let mut codes = vec![response.error_code];
        let mut group = Group::default();
        for topic in response.topics {
            let key = (topic.name.to_string(), Uuid::ZERO);
            let offsets = group.offsets.entry(key).or_default();
            for partition in topic.partitions {
                codes.push(partition.error_code);
                let position = Position {
                    offset: partition.committed_offset,
                    metadata: partition.metadata.as_deref().unwrap_or_default().to_owned(),
                };
                offsets.insert(partition.partition_index, position);
            }
        }
        groups.push(ReadGroup { group, codes });
    }
    Ok(groups)
}

/// Reads the start offsets of share groups, in the order of `ids`.
async fn read_share_groups(
    source: &Cluster,
    address: &str,
    ids: &[&WireString],
) -> Result<Vec<ReadGroup>, MirrorError> {
    let request = |id: &&WireString| DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareOffsetsGroup {
            group_id: WireString::clone(id),
            topics: None,
        }],
    };
    let requests = Vec::from_iter(ids.iter().map(request));
    let mut groups = Vec::new();
    for mut response in source.call_all(address, &requests).await? {
        let described = response.groups.pop().unwrap_or_default();
        let mut codes = vec![described.error_code];
        let mut group = Group {
            is_share: true,
            ..Group::default()
        };
        for topic in described.topics {
            let name = topic.topic_name.to_string();
            if topic.may_repeat_skipped {
                group.topics_with_skips.insert(name.clone());
            }
            let offsets = group.offsets.entry((name.clone(), Uuid::ZERO)).or_default();
            for partition in topic.partitions {
                if partition.is_shadow {
                    continue;
                }
                codes.push(partition.error_code);
                group.has_pending_dead_letters |= partition.has_pending_dead_letters;
                if partition.has_deleted_messages {
                    group.incomplete_topics.insert(name.clone());
                }
                let position = Position::at(partition.start_offset);
                offsets.insert(partition.partition_index, position);
            }
        }
        groups.push(ReadGroup { group, codes });
    }
    Ok(groups)
}

/// Keeps the offsets of mirrored topics, and lowers them to the mirrored records.
fn restrict(mut group: Group, sources: &Sources<'_>, targets: &Topics) -> Result<Group, String> {
    for ((name, _), mut offsets) in std::mem::take(&mut group.offsets) {
        let (Some((source, role)), Some(target)) = (sources.get(name.as_str()), targets.get(&name))
        else {
            continue;
        };
        let target = target.as_ref().map_err(|failure| failure.message.clone())?;
        // A share group has -1 for a partition without state. In a consumer group, a negative offset is a commit.
        offsets.retain(|index, position| {
            (position.offset >= 0 || !group.is_share) && (*index as usize) < target.partitions.len()
        });
        if target.role != *role || offsets.is_empty() {
            continue;
        }
        // The offset has passed these messages, which are in no topic yet.
        if group.has_pending_dead_letters {
            return Err(
                "its dead letters are not stored yet; stop its consumers before a switchover"
                    .into(),
            );
        }
        // Under key order, the oldest unfinished message can precede the finished ones of keys that have moved on. A group can have
        // that order in a topic that sets none.
        let order = source.setting("corelog.order");
        let passes_keys = group.is_share && matches!(order, Some("key" | "none"));
        let mut repeated_from = BTreeMap::new();
        for (index, position) in &mut offsets {
            if position.offset < 0 {
                continue;
            }
            let is_switching = source.role == Role::Frozen;
            let partitions = source.partition(*index).zip(target.partition(*index));
            let (source, target) =
                partitions.ok_or(format!("partition {index} of topic {name} has no leader"))?;
            if position.offset.max(source.log.log_start_offset) < target.log.log_start_offset {
                if !is_switching {
                    return Err(format!(
                        "the mirror of topic {name} has deleted records that it has not read; raise retention.bytes of the topic, or exclude the group"
                    ));
                }
                // The switchover verifies that these records have expired, or that their loss is accepted.
                *position = Position::at(target.log.log_start_offset);
            }
            // The group has read records that are not mirrored yet. At its own offset, it would skip the ones that take their place.
            let is_ahead = position.offset > target.log.high_watermark;
            if is_ahead {
                *position = Position::at(target.log.high_watermark);
            }
            if is_ahead || passes_keys {
                repeated_from.insert(*index, position.offset.max(target.log.log_start_offset));
            }
        }
        rewind_added_partitions(&mut offsets, &repeated_from, &name, target)?;
        group.offsets.insert((name, target.id), offsets);
    }
    Ok(group)
}

/// Moves a group to the start of each added partition whose sources it repeats from before their cutover. A moved key would
/// otherwise end with an older message. `repeated_from` has the offsets after which the group may have processed messages.
fn rewind_added_partitions(
    offsets: &mut Offsets,
    repeated_from: &BTreeMap<i32, i64>,
    name: &str,
    target: &Topic,
) -> Result<(), String> {
    if repeated_from.is_empty() || target.slot_map.is_empty() {
        return Ok(());
    }
    let slots: SlotMap = encoding::decode(&target.slot_map).map_err(|error| {
        format!("the slot map of topic {name} is unreadable ({error}); upgrade the mirror")
    })?;
    let undrained = slots.undrained(|source| {
        let offset = repeated_from.get(&source.cast_signed()).copied();
        offset
            .and_then(Offset::from_wire)
            .unwrap_or(Offset(u64::MAX))
    });
    for index in undrained.into_iter().map(u32::cast_signed) {
        if let (Some(position), Some(partition)) =
            (offsets.get_mut(&index), target.partition(index))
            && position.offset > partition.log.log_start_offset
        {
            *position = Position::at(partition.log.log_start_offset);
        }
    }
    Ok(())
}

/// The `corelog.mirror.source` that a topic must have in the target.
fn expected_source(sources: &Sources<'_>, topic: &str) -> String {
    match sources.get(topic) {
        Some((_, Role::Mirror(id))) => id.to_string(),
        _ => Uuid::ZERO.to_string(),
    }
}

/// Writes changed settings, unless `topic` has changed its role.
///
/// Resets only the settings that the target has set.
async fn write_settings(
    target: &Cluster,
    name: &str,
    group: &Group,
    previous: &Group,
    topic: &str,
    sources: &Sources<'_>,
) -> Result<(), MirrorError> {
    let has_settings = |group: &Group| group.settings.iter().any(|(_, value)| value.is_some());
    if group.settings == previous.settings || !(has_settings(group) || has_settings(previous)) {
        return Ok(());
    }
    let request = settings_request([WireString::from(name)].iter());
    let described = target.client().await.call(&request).await?;
    let current = Vec::from_iter(described.results.iter().flat_map(explicit_settings));
    let is_set = |setting: &str| {
        let mut known = current.iter().chain(&previous.settings);
        known.any(|(name, value)| name == setting && value.is_some())
    };
    let changes = group
        .settings
        .iter()
        .filter(|(name, value)| value.is_some() || is_set(name));
    let configs = changes.map(|(name, value)| IncrementalAlterableConfig {
        name: name.as_str().into(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.as_deref().map(Into::into),
    });
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: RESOURCE_GROUP,
            resource_name: name.into(),
            configs: configs.collect(),
        }],
        validate_only: false,
        mirror_source: expected_source(sources, topic).into(),
        mirror_topic: topic.into(),
    };
    let response = target.client().await.call(&request).await?;
    for result in &response.responses {
        let operation = || format!("changing settings of group {name}");
        check(operation, result.error_code, &result.error_message)?;
    }
    Ok(())
}

/// Writes the offsets that differ between `group` and `previous`.
async fn write_offsets(
    target: &Cluster,
    name: &str,
    group: &Group,
    previous: &Group,
    sources: &Sources<'_>,
) -> Result<(), MirrorError> {
    let mut commits = Vec::new();
    let mut resets = Vec::new();
    for (key @ (topic, _), offsets) in &group.offsets {
        let previous = previous.offsets.get(key);
        let changed = Vec::from_iter(offsets.iter().filter(|&(index, position)| {
            previous.and_then(|old| old.get(index)) != Some(position)
        }));
        if changed.is_empty() {
            continue;
        }
        let mirror_source = expected_source(sources, topic);
        if group.is_share {
            let partitions =
                changed
                    .into_iter()
                    .map(|(index, position)| AlterShareOffsetsPartition {
                        partition_index: *index,
                        start_offset: position.offset,
                    });
            resets.push(AlterShareOffsetsTopic {
                topic_name: topic.as_str().into(),
                partitions: partitions.collect(),
                mirror_source: mirror_source.as_str().into(),
            });
            continue;
        }
        let partitions =
            changed
                .into_iter()
                .map(|(index, position)| OffsetCommitRequestPartition {
                    partition_index: *index,
                    committed_offset: position.offset,
                    committed_metadata: Some(position.metadata.as_str().into()),
                    ..OffsetCommitRequestPartition::default()
                });
        commits.push(OffsetCommitRequestTopic {
            name: topic.as_str().into(),
            partitions: partitions.collect(),
            mirror_source: mirror_source.as_str().into(),
            ..OffsetCommitRequestTopic::default()
        });
    }
    let operation = || {
        format!("copying the offsets of group {name}, which must have no members in the target,")
    };
    if !commits.is_empty() {
        let request = OffsetCommitRequest {
            group_id: name.into(),
            topics: commits,
            ..OffsetCommitRequest::default()
        };
        let response = target.call_coordinator(name, &request).await?;
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            check(operation, partition.error_code, &None)?;
        }
    }
    if !resets.is_empty() {
        let request = AlterShareGroupOffsetsRequest {
            group_id: name.into(),
            topics: resets,
        };
        let response = target.call_coordinator(name, &request).await?;
        check(operation, response.error_code, &response.error_message)?;
        for partition in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            check(operation, partition.error_code, &partition.error_message)?;
        }
    }
    Ok(())
}
