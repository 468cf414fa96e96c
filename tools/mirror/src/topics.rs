//! Gives a mirror the settings, the partitions and the log start offsets of its source.

use std::collections::{BTreeMap, BTreeSet};

use corelog_client::transport::NewTopic;
use corelog_client::wire::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, DescribeMirrorRequest,
    GrowMirrorRequest,
};

use crate::cluster::{Role, SOURCE_SETTING, Setting, Topic, check};
use crate::error::MirrorError;
use crate::{Mirror, Pair, Plan};

/// Settings that describe the cluster and not the topic.
const LOCAL_SETTINGS: [&str; 3] = [SOURCE_SETTING, "corelog.durability", "corelog.leader.zone"];
/// After the creation, this setting is copied with the partitions, together with the candidates that remain.
const PARTITIONER_SETTING: &str = "corelog.partitioner";
/// The groups of a topic that sets this to `none` behave unlike those of one that omits it, so the mirror does as its source.
const ORDER_SETTING: &str = "corelog.order";
const DELETE_TIMEOUT_MS: i32 = 15_000;
/// The most topics in one request that confirms their candidate partitioners.
const CONFIRMED_TOPICS_MAX: usize = 1_000;

fn copied_settings<'a>(
    mirror: &Mirror,
    source: &'a Topic,
) -> impl Iterator<Item = (&'a String, &'a Setting)> {
    let is_copied =
        move |name: &str| mirror.scope.settings.contains(name) && !LOCAL_SETTINGS.contains(&name);
    source
        .settings
        .iter()
        .filter(move |(name, _)| is_copied(name))
}

/// Creates the mirror of a topic, with the target's default replication factor.
pub async fn create(mirror: &Mirror, name: &str, source: &Topic) -> Result<(), MirrorError> {
    // The primary may have been deleted on purpose.
    if source.role != Role::Primary {
        return Err(MirrorError::new(
            "the source topic is read-only, so it is not mirrored; promote it first",
        ));
    }
    // A local retention must not exceed the total, whose default may be lower in the target.
    let is_tiered = source.setting("remote.storage.enable") == Some("true");
    let explicit = copied_settings(mirror, source).filter(|(name, setting)| {
        !setting.is_default || (is_tiered && name.starts_with("retention."))
    });
    let mut topic = NewTopic::new(name, source.partitions.len() as i32);
    topic.configs =
        Vec::from_iter(explicit.map(|(name, setting)| (name.clone(), setting.value.clone())));
    let source_id = (SOURCE_SETTING.into(), source.id.to_string());
    topic.configs.push(source_id);
    mirror.target.client().await.create_topic(&topic).await?;
    mirror.note(&format!("topic {name}: created the mirror"));
    Ok(())
}

/// Applies all differences. A failure of one kind does not prevent the others.
pub async fn sync(mirror: &Mirror, name: &str, pair: &Pair) -> Result<(), MirrorError> {
    let settings = sync_settings(mirror, name, pair).await;
    let partitions = sync_partitions(mirror, name, pair).await;
    let starts = sync_log_starts(mirror, name, pair).await;
    settings.and(partitions).and(starts)
}

async fn sync_settings(mirror: &Mirror, name: &str, pair: &Pair) -> Result<(), MirrorError> {
    // Effective values are compared, because the clusters may have different defaults.
    let changes = copied_settings(mirror, &pair.source)
        .filter(|(name, _)| *name != PARTITIONER_SETTING)
        .filter_map(|(name, setting)| {
            let current = pair.target.settings.get(name)?;
            let value = setting.value.as_str();
            if name == ORDER_SETTING && setting.is_default != current.is_default {
                return Some((name.as_str(), (!setting.is_default).then_some(value)));
            }
            (current.value != value).then_some((name.as_str(), Some(value)))
        });
    let changes = Vec::from_iter(changes);
    if !changes.is_empty() {
        let mut client = mirror.target.client().await;
        client.alter_topic_settings(name, &changes).await?;
    }
    Ok(())
}

/// Whether the mirror maps keys to partitions as its source does.
pub fn has_same_partitions(Pair { source, target }: &Pair) -> bool {
    (source.partitions.len(), source.slot_version) == (target.partitions.len(), target.slot_version)
        && source.key_placement == target.key_placement
}

async fn sync_partitions(mirror: &Mirror, name: &str, pair: &Pair) -> Result<(), MirrorError> {
    let source = &pair.source;
    let is_cutover_paused = source.slot_version >= 0 && source.slot_map.is_empty();
    if has_same_partitions(pair) || is_cutover_paused {
        return Ok(());
    }
    let request = GrowMirrorRequest {
        topic: name.into(),
        source_id: source.id,
        partitions: source.partitions.len() as i32,
        slot_map: source.slot_map.clone(),
        key_placement: source.key_placement,
    };
    let response = mirror.target.client().await.call(&request).await?;
    let operation = || "adding partitions".into();
    check(operation, response.error_code, &response.error_message)
}

/// Whether the next key of the source can exclude a candidate partitioner. A single partition may have just been split.
fn is_undecided(source: &Topic) -> bool {
    source.setting(PARTITIONER_SETTING) == Some("auto") && source.key_placement.count_ones() > 1
}

/// The topics among `names` whose records must not be copied yet, because they may have excluded a candidate partitioner that
/// the mirror still has. Asks `leader`, the source broker that has returned the records.
pub async fn unconfirmed<'a>(
    mirror: &Mirror,
    plan: &Plan,
    leader: &str,
    names: impl Iterator<Item = &'a str>,
) -> BTreeSet<&'a str> {
    let needs_confirmation = |name: &&str| {
        let pair = plan.pairs.get(*name);
        pair.is_none_or(|Pair { source, target }| {
            source.key_placement != target.key_placement || is_undecided(source)
        })
    };
    let mut unconfirmed = BTreeSet::from_iter(names.filter(needs_confirmation));
    let names = Vec::from_iter(unconfirmed.iter().copied());
    for names in names.chunks(CONFIRMED_TOPICS_MAX) {
        let request = DescribeMirrorRequest {
            topics: names.iter().map(|name| (*name).into()).collect(),
            is_placement_only: true,
        };
        let Ok(response) = mirror.source.call(leader, &request).await else {
            break;
        };
        for topic in &response.topics {
            let pair = plan.pairs.get(topic.name.as_str());
            if topic.error_code.is_none()
                && pair.is_some_and(|pair| pair.target.key_placement == topic.key_placement)
            {
                unconfirmed.remove(topic.name.as_str());
            }
        }
    }
    unconfirmed
}

/// Deletes what the source has deleted, unless the mirror has a retention of its own.
async fn sync_log_starts(mirror: &Mirror, name: &str, pair: &Pair) -> Result<(), MirrorError> {
    let follows =
        ["retention.ms", "retention.bytes"].map(|setting| mirror.scope.settings.contains(setting));

    if follows.contains(&false) || pair.target.setting("cleanup.policy") == Some("compact") {
        return Ok(());
    }
    let mut leaders = BTreeMap::<&str, Vec<_>>::new();
    for partition_index in 0..pair.target.partitions.len() as i32 {
        if let Some(source) = pair.source.partition(partition_index)
            && let Some(target) = pair.target.partition(partition_index)
            && let offset = source.log.log_start_offset.min(target.log.high_watermark)
            && offset > target.log.log_start_offset
        {
            let partitions = leaders.entry(&target.leader).or_default();
            partitions.push(DeleteRecordsPartition {
                partition_index,
                offset,
            });
        }
    }
    for (leader, partitions) in leaders {
        let name = name.into();
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic { name, partitions }],
            timeout_ms: DELETE_TIMEOUT_MS,
        };
        let response = mirror.target.call(leader, &request).await?;
        for result in response.topics.iter().flat_map(|topic| &topic.partitions) {
            check(|| "deleting records".into(), result.error_code, &None)?;
        }
    }
    Ok(())
}
