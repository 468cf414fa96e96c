//! Copies the offsets and the settings of groups.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_client::wire::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeShareGroupOffsetsRequest,
    DescribeShareOffsetsGroup, ErrorCode, FindCoordinatorRequest, ListGroupsRequest,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, Uuid,
};

use super::cluster::{Cluster, Role, Topics, check};
use super::{Mirror, Plan};
use crate::failure::Failure;

/// Kafka's config resource type for groups, and its config source for defaults.
const RESOURCE_GROUP: i8 = 32;
const SOURCE_DEFAULT: i8 = 5;
/// Unchanged consumer offsets are committed again after this long, because the target expires idle groups.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);

/// An offset and its metadata, by partition.
type Offsets = BTreeMap<i32, (i64, String)>;

#[derive(Clone, Debug, Default, PartialEq)]
struct Group {
    is_share: bool,
    has_pending_dead_letters: bool,
    /// The explicit value of each setting.
    settings: Vec<(String, Option<String>)>,
    /// By the name and the id of the topic. The id is zero in the source.
    offsets: BTreeMap<(String, Uuid), Offsets>,
}

/// What has been written to the target, and when, so that only changes are sent.
#[derive(Debug, Default)]
pub struct Copied(BTreeMap<String, (Group, Instant)>);

/// Copies the groups that read a topic of the current plan.
///
/// # Errors
/// The first error. The other groups are still copied.
pub async fn sync(mirror: &Mirror, copied: &mut Copied) -> Result<(), Failure> {
    let (mut groups, mut outcome) = (BTreeMap::new(), Ok(()));
    for broker in mirror.source.metadata().await?.brokers().values() {
        let read = read_broker(mirror, &broker.host_port(), &mut groups).await;
        outcome = outcome.and(read);
    }
    // Described last, so that a topic that has just been promoted is left alone.
    let targets = mirror.target.describe(&mirror.scope.topics).await?;
    let (plan, mut earlier) = (mirror.plan(), std::mem::take(&mut copied.0));
    for (name, group) in groups {
        let group = match restrict(group, &plan, &targets) {
            Ok(group) => group,
            Err(cause) => {
                outcome = outcome.and(Err(Failure::new(format!(
                    "group {name} is not copied, because {cause}"
                ))));
                continue;
            }
        };
        let earlier = earlier.remove(&name);
        let earlier = earlier.filter(|it| it.1.elapsed() < REFRESH_INTERVAL);
        let (previous, since) = earlier.unwrap_or_else(|| (Group::default(), Instant::now()));
        if group.offsets.is_empty() {
            continue;
        }
        let written = write(&mirror.target, &name, &group, &previous).await;
        if written.is_ok() {
            copied.0.insert(name, (group, since));
        }
        outcome = outcome.and(written);
    }
    if outcome.is_ok() {
        mirror.metrics.on_groups_copied();
    }
    outcome
}

/// Adds the groups that a source broker coordinates. A group is added only with all its offsets.
async fn read_broker(
    mirror: &Mirror,
    address: &str,
    groups: &mut BTreeMap<String, Group>,
) -> Result<(), Failure> {
    let source = &mirror.source;
    let mut listed = source.call(address, &ListGroupsRequest::default()).await?;
    let mut outcome = check(|| "listing groups".into(), listed.error_code, &None);
    listed
        .groups
        .retain(|it| mirror.scope.groups.contains(&it.group_id));
    if listed.groups.is_empty() {
        return outcome;
    }
    let resources = listed.groups.iter().map(|it| DescribeConfigsResource {
        resource_type: RESOURCE_GROUP,
        resource_name: it.group_id.clone(),
        configuration_keys: None,
    });
    let request = DescribeConfigsRequest {
        resources: resources.collect(),
        ..DescribeConfigsRequest::default()
    };
    let configs = source.call(address, &request).await?.results.into_iter();
    let (share, consumer): (Vec<_>, Vec<_>) = (listed.groups.into_iter().zip(configs))
        .partition(|it| it.0.group_type.eq_ignore_ascii_case("share"));

    let requests = Vec::from_iter(consumer.iter().map(|it| OffsetFetchRequest {
        group_id: it.0.group_id.clone(),
        topics: None,
        ..OffsetFetchRequest::default()
    }));
    let mut positions = Vec::new();
    for response in source.call_all(address, &requests).await? {
        let (mut codes, mut group) = (vec![response.error_code], Group::default());
        for topic in response.topics {
            let offsets = group
                .offsets
                .entry((topic.name.to_string(), Uuid::ZERO))
                .or_default();
            for it in topic.partitions {
                codes.push(it.error_code);
                let metadata = it.metadata.as_deref().unwrap_or_default().to_owned();
                offsets.insert(it.partition_index, (it.committed_offset, metadata));
            }
        }
        positions.push((codes, group));
    }
    let requests = Vec::from_iter(share.iter().map(|it| DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareOffsetsGroup {
            group_id: it.0.group_id.clone(),
            topics: None,
        }],
    }));
    for mut response in source.call_all(address, &requests).await? {
        let described = response.groups.pop().unwrap_or_default();
        let (mut codes, mut group) = (vec![described.error_code], Group::default());
        group.is_share = true;
        for topic in described.topics {
            let key = (topic.topic_name.to_string(), Uuid::ZERO);
            let offsets = group.offsets.entry(key).or_default();
            for it in topic.partitions.into_iter().filter(|it| !it.is_shadow) {
                codes.push(it.error_code);
                group.has_pending_dead_letters |= it.has_pending_dead_letters;
                offsets.insert(it.partition_index, (it.start_offset, String::new()));
            }
        }
        positions.push((codes, group));
    }

    let listed = consumer.into_iter().chain(share);
    for ((listed, config), (codes, mut group)) in listed.zip(positions) {
        let name = listed.group_id.to_string();
        let mut codes = codes.into_iter().chain([config.error_code]);
        if let Some(code) = codes.find(|it| *it != ErrorCode::NONE) {
            outcome = outcome.and(check(|| format!("reading group {name}"), code, &None));
            continue;
        }
        group.settings = Vec::from_iter(config.configs.iter().map(|it| {
            let value = it
                .value
                .as_ref()
                .filter(|_| it.config_source != SOURCE_DEFAULT);
            (it.name.to_string(), value.map(ToString::to_string))
        }));
        groups.insert(name, group);
    }
    outcome
}

/// Keeps the offsets of mirrored topics, and lowers them to the mirrored records.
fn restrict(mut group: Group, plan: &Plan, targets: &Topics) -> Result<Group, String> {
    for ((name, _), mut offsets) in std::mem::take(&mut group.offsets) {
        let (Some(pair), Some(target)) = (plan.pairs.get(&name), targets.get(&name)) else {
            continue;
        };
        let target = target.as_ref().map_err(|it| it.message.clone())?;
        offsets.retain(|index, it| it.0 >= 0 && (*index as usize) < target.partitions.len());
        if target.role != Role::Mirror(pair.source.id) || offsets.is_empty() {
            continue;
        }
        // The offset has passed these messages, which are in no topic yet.
        if group.has_pending_dead_letters {
            return Err(
                "its dead letters are not stored yet; stop its consumers before a switchover"
                    .into(),
            );
        }
        for (index, (offset, metadata)) in &mut offsets {
            let partitions = pair.source.partition(*index).zip(target.partition(*index));
            let (source, target) =
                partitions.ok_or(format!("partition {index} of topic {name} has no leader"))?;
            if (*offset).max(source.log.log_start_offset) < target.log.log_start_offset {
                return Err(format!(
                    "the mirror of topic {name} has deleted records that it has not read; raise retention.bytes of the topic, or exclude the group"
                ));
            }
            if *offset > target.log.high_watermark {
                (*offset, *metadata) = (target.log.high_watermark, String::new());
            }
        }
        group.offsets.insert((name, target.id), offsets);
    }
    Ok(group)
}

/// Writes the differences between `group` and `previous`.
async fn write(
    target: &Cluster,
    name: &str,
    group: &Group,
    previous: &Group,
) -> Result<(), Failure> {
    let mut outcome = Ok(());
    let has_settings = |group: &Group| group.settings.iter().any(|it| it.1.is_some());
    if group.settings != previous.settings && (has_settings(group) || has_settings(previous)) {
        let settings = group.settings.iter();
        let settings = Vec::from_iter(settings.map(|it| (it.0.as_str(), it.1.as_deref())));
        outcome = target
            .client()
            .await
            .alter_group_settings(name, &settings)
            .await;
    }
    let mut topics = Vec::new();
    for (key, offsets) in &group.offsets {
        let previous = previous.offsets.get(key);
        let is_changed =
            |it: &(&i32, &(i64, String))| previous.and_then(|old| old.get(it.0)) != Some(it.1);
        let changed = Vec::from_iter(offsets.iter().filter(is_changed));
        if changed.is_empty() {
            continue;
        }
        if group.is_share {
            let offsets = Vec::from_iter(changed.iter().map(|(index, it)| (**index, it.0)));
            let mut client = target.client().await;
            outcome = outcome.and(
                client
                    .reset_share_group_offsets(name, &key.0, &offsets)
                    .await,
            );
            continue;
        }
        let partitions = changed
            .into_iter()
            .map(|(index, it)| OffsetCommitRequestPartition {
                partition_index: *index,
                committed_offset: it.0,
                committed_metadata: Some(it.1.as_str().into()),
                ..OffsetCommitRequestPartition::default()
            });
        topics.push(OffsetCommitRequestTopic {
            name: key.0.as_str().into(),
            partitions: partitions.collect(),
            ..OffsetCommitRequestTopic::default()
        });
    }
    if !topics.is_empty() {
        commit(target, name, topics).await?;
    }
    Ok(outcome?)
}

async fn commit(
    target: &Cluster,
    group: &str,
    topics: Vec<OffsetCommitRequestTopic>,
) -> Result<(), Failure> {
    let request = FindCoordinatorRequest {
        key: group.into(),
        ..FindCoordinatorRequest::default()
    };
    let found = target.client().await.call(&request).await?;
    let operation = || {
        format!(
            "committing the offsets of group {group}, which must have no members in the target,"
        )
    };
    check(operation, found.error_code, &found.error_message)?;
    let address = corelog_client::core::BrokerAddress {
        host: found.host.to_string(),
        port: u16::try_from(found.port).unwrap_or(0),
        rack: None,
    };
    let request = OffsetCommitRequest {
        group_id: group.into(),
        topics,
        ..OffsetCommitRequest::default()
    };
    let response = target.call(&address.host_port(), &request).await?;
    let mut results = response.topics.iter().flat_map(|it| &it.partitions);
    results.try_for_each(|it| check(operation, it.error_code, &None))
}
