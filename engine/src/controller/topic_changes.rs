//! Changes to a topic's settings and partition count.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_batch::SlotTable;

use super::placement::{NewPartitions, check_leader_zone};
use super::stored_keys::StoredKeys;
use super::topics::{
    Placement, TopicDefaults, TopicPlan, check_brokers, check_expected_tag, check_segment_settings,
    check_settings_size, durability, find_topic, internal_topic_error,
};
use crate::ids::{RandomId, TopicId};
use crate::limits::TOPIC_PARTITIONS_MAX;
use crate::metadata::placement::KeyPlacement;
use crate::metadata::record::{MetadataRecord, PartitionAssignment};
use crate::metadata::settings::{ListEdit, Setting, TopicSettings, is_reset_if_omitted};
use crate::metadata::slots::{SlotMap, SlotsMirrored, SlotsMoved};
use crate::metadata::{
    Durability, FeatureLevel, Image, Partition, Partitioner, Topic, TopicTag, VoterSet,
};
use crate::rejection::{DetailedRejection, Rejection};

/// A request to change a topic. Unspecified properties keep their values.
#[derive(Clone, Debug, Default)]
pub struct TopicChange {
    /// The topic.
    pub topic: TopicId,
    /// New setting values by name. `None` restores the broker's default.
    pub settings: Vec<(String, Option<String>)>,
    /// Edits of list settings, relative to their current values.
    pub list_edits: Vec<ListEdit>,
    /// Whether the unlisted settings of Kafka are reset to the broker's defaults.
    pub replaces_settings: bool,
    /// The new partition count, which must exceed the current one. This remaps keys, with a cutover if the
    /// topic keeps key order ([`crate::metadata::slots`]).
    pub partitions: Option<u32>,
    /// Slots of a `routed` topic that move to one new partition. Excludes `partitions`.
    pub moved_slots: Vec<u32>,
    /// Set if the topic is a mirror that follows its source to `partitions`, which may be its current count.
    pub mirrored: Option<MirroredPartitions>,
    /// The brokers of each new partition, leader first. If empty, the controller chooses them.
    pub assignments: Vec<Vec<i32>>,
    /// Samples of the topic's keys, if the change starts to check keys or splits the only partition, and depends on them.
    pub stored_keys: Option<StoredKeys>,
    /// If set, the change is rejected unless the topic still has this tag.
    pub expected: Option<TopicTag>,
    /// Validates the request without applying it.
    pub validate_only: bool,
}

/// The source of a mirror, whose partitions the mirror adopts without a cutover of its own.
#[derive(Clone, Debug)]
pub struct MirroredPartitions {
    /// The id of the source.
    pub source: TopicId,
    /// The slot map of the source, if it has one.
    pub slots: Option<Box<SlotMap>>,
    /// The placement of the source, if it has one.
    pub placement: Option<KeyPlacement>,
}

/// Plans an atomic change to a topic.
///
/// # Errors
/// - [`Rejection::UnknownTopicId`], or [`Rejection::InvalidTopic`] for an internal topic;
/// - [`Rejection::TopicChanged`] if the expected tag does not match;
/// - [`Rejection::InvalidConfig`], naming the key, for an invalid or read-only setting;
/// - [`Rejection::InvalidPartitions`] if the count does not increase or exceeds the limit, or no
///   cutover can keep the key order;
/// - [`Rejection::TopicReadOnly`] or [`Rejection::MirrorConflict`] unless the partitions of a mirror follow its source;
/// - [`Rejection::SlotPaused`] while the previous cutover is incomplete;
/// - [`Rejection::QuotaExceeded`] at the tenant's partitions quota;
/// - [`Rejection::InvalidReplicaAssignment`];
/// - [`Rejection::PolicyViolation`] for new partitions while disk space is low;
/// - [`Rejection::MetadataLimitReached`] at a broker's limit of replicas.
pub fn change_topic(
    image: &Image,
    change: &TopicChange,
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<TopicPlan, DetailedRejection> {
    let topic = find_topic(image, change.topic)?;
    if topic.internal {
        return Err(internal_topic_error(&topic.name));
    }
    check_expected_tag(topic, change.expected)?;
    let settings = changed_settings(image, topic, change, defaults)?;
    let total = match (change.partitions, change.moved_slots.is_empty()) {
        (total, true) => total,
        (None, false) => Some(topic.partition_count() + 1),
        (Some(_), false) => {
            let detail = "specify either a partition count or slots to move";
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
    };
    check_mirror(topic, &settings, change.mirrored.as_ref(), total)?;
    let is_mirrored = change.mirrored.is_some();
    let mut table = None;
    let added = match total.filter(|total| !is_mirrored || *total != topic.partition_count()) {
        Some(total) => {
            check_partition_increase(topic, total)?;
            if !is_mirrored {
                table = plan_cutover(topic, &settings, total, &change.moved_slots)?;
            }
            defaults.check_partitions(total)?;
            image
                .check_partition_quota(&topic.tenant, (total - topic.partition_count()) as usize)?;
            place_new_partitions(
                image,
                topic,
                total,
                &change.assignments,
                defaults,
                random_id,
            )?
        }
        None => Vec::new(),
    };
    image.check_source_change(topic, &settings, added.len())?;
    if settings.is_compacted() && !topic.settings.is_compacted() {
        image.check_may_compact(topic)?;
    }
    let partitions = topic.partition_count() + added.len() as u32;
    check_settings_size(
        image,
        &topic.tenant,
        &topic.name,
        &settings,
        partitions as usize,
    )?;
    check_segment_settings(&topic.tenant, &settings, &defaults.topic)?;
    // A record is also proposed if it appears to change nothing: `image` may be stale, which only applying it reveals.
    let mut records = Vec::new();
    let mut expected = topic.tag();
    let slots = change
        .mirrored
        .as_ref()
        .and_then(|mirrored| mirrored.slots.as_deref());
    // The record with the slot map has no settings.
    if slots.is_some() && settings != topic.settings {
        records.push(MetadataRecord::TopicChanged {
            topic: change.topic,
            expected,
            settings: settings.clone(),
            added: Vec::new(),
        });
        expected = TopicTag::compute(topic.id, topic.partition_count(), &settings);
    }
    records.push(match (table, slots) {
        (None, Some(map)) => MetadataRecord::SlotsMirrored(Box::new(SlotsMirrored {
            topic: change.topic,
            expected,
            added,
            map: map.clone(),
        })),
        (None, None) => MetadataRecord::TopicChanged {
            topic: change.topic,
            expected,
            settings: settings.clone(),
            added,
        },
        (Some(table), _) => MetadataRecord::SlotsMoved(Box::new(SlotsMoved {
            topic: change.topic,
            expected,
            settings: settings.clone(),
            added,
            table,
        })),
    });
    let (records, withheld) = if change.validate_only {
        (Vec::new(), records)
    } else {
        (records, Vec::new())
    };
    Ok(TopicPlan {
        records,
        withheld,
        topic: change.topic,
        partitions,
        replication_factor: replication_factor(topic) as u16,
        partitioner: topic.partitioner,
        settings,
    })
}

/// Checks that a mirror grows only with its source. `total` is the requested partition count.
fn check_mirror(
    topic: &Topic,
    settings: &TopicSettings,
    mirrored: Option<&MirroredPartitions>,
    total: Option<u32>,
) -> Result<(), DetailedRejection> {
    match (mirrored, total) {
        (None, Some(_)) if settings.mirror_source().is_some() => {
            Err(Rejection::TopicReadOnly.into())
        }
        (None, _) => Ok(()),
        (Some(mirrored), Some(total))
            if topic.settings.mirror_source() == Some(mirrored.source) =>
        {
            match (&mirrored.slots, &topic.slot_map) {
                (Some(slots), _) => slots.check_mirrored(topic, total),
                (None, Some(_)) => Err(Rejection::MirrorConflict.into()),
                (None, None) => Ok(()),
            }
        }
        (Some(_), _) => Err(Rejection::MirrorConflict.into()),
    }
}

fn changed_settings(
    image: &Image,
    topic: &Topic,
    change: &TopicChange,
    defaults: &TopicDefaults,
) -> Result<TopicSettings, DetailedRejection> {
    let mut settings = topic.settings.clone();
    let is_listed =
        |setting: &Setting| change.settings.iter().any(|(key, _)| key == setting.name());
    if change.replaces_settings {
        let is_reset = |setting: &&Setting| is_reset_if_omitted(setting.name());
        let others = Setting::ALL.iter().filter(is_reset);
        for setting in others.filter(|setting| !is_listed(setting)) {
            settings.reset(*setting, &defaults.topic)?;
        }
    }
    let (mut values, resets): (Vec<_>, Vec<_>) = change
        .settings
        .iter()
        .cloned()
        .partition(|(_, value)| value.is_some());
    for edit in &change.list_edits {
        values.push((edit.name.clone(), Some(settings.edited_list(edit)?)));
    }
    for (key, _) in &resets {
        match Setting::named(key) {
            Some(Setting::Partitioner) if topic.partitioner == Partitioner::Routed => {
                return Err(routed_is_fixed());
            }
            Some(setting) => settings.reset(setting, &defaults.topic)?,
            None => return Err(crate::metadata::settings::unknown_setting(key)),
        }
    }
    let (mut settings, partitioner) = settings.with_configs(&values)?;
    if !is_listed(&Setting::RetentionWait) && image.feature_level() >= FeatureLevel::V0_2 {
        settings.keep_wait_of(&topic.settings);
    }
    check_leader_zone(image, &topic.settings, &settings)?;
    if partitioner.is_some_and(|requested| requested != topic.partitioner) {
        return Err(routed_is_fixed());
    }
    if topic.partitioner != Partitioner::Routed {
        update_placement(topic, change, &mut settings)?;
    }
    if topic.settings.is_tiered() && !settings.is_tiered() && !settings.deletes_remote_on_disable()
    {
        let detail = "disabling remote.storage.enable deletes the remote segments; confirm it with \
            remote.log.delete.on.disable=true, or keep them readable with remote.log.copy.disable=true";
        return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    }
    let has_remote_records = |partition: &Partition| {
        partition
            .remote
            .as_ref()
            .is_some_and(|remote| remote.has_records())
    };
    if settings.is_compacted()
        && (topic.settings.is_tiered() || topic.partitions.iter().any(has_remote_records))
    {
        let detail = "cleanup.policy cannot include compact while the topic may have remote segments; \
            disable remote.storage.enable first, and retry once they are deleted";
        return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    }
    let retains_moved_keys = |slot_map: &SlotMap| slot_map.retained_cutovers().next().is_some();
    if settings.is_compacted() && topic.slot_map.as_deref().is_some_and(retains_moved_keys) {
        let detail = "cleanup.policy cannot include compact while partitions have records of keys that \
            have moved; retry once retention has deleted the records below the cutover offsets";
        return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    }
    let current = topic.settings.durability;
    if !settings.explicit.contains(Setting::Durability) {
        let is_shared = topic
            .partitions
            .iter()
            .any(|partition| image.has_shared_zone(partition));
        let derived = durability(&settings, replication_factor(topic), is_shared)?;
        // New replicas may still be catching up. Raise the durability only once each partition has
        // its voters.
        let is_premature = check_voters(image, topic, derived).is_err();
        settings.durability = if is_premature { current } else { derived };
    }
    if settings.durability != current && current != Durability::TwoZones {
        check_voters(image, topic, settings.durability)?;
    }
    Ok(settings)
}

fn routed_is_fixed() -> DetailedRejection {
    let detail =
        "corelog.partitioner cannot be changed to or from routed after the topic is created";
    DetailedRejection::new(Rejection::InvalidConfig, detail)
}

/// Starts the key checks of a topic that gets a contract, and keeps those of a topic that has them.
fn update_placement(
    topic: &Topic,
    change: &TopicChange,
    settings: &mut TopicSettings,
) -> Result<(), DetailedRejection> {
    if let Some(mirrored) = &change.mirrored {
        settings.placement = mirrored.placement;
    } else {
        if !topic.settings.has_key_contract() {
            settings.start_key_checks();
        }
        settings.keep_hashes(topic.settings.enforced_hashes(topic.slot_map.is_some()))?;
        match (change.stored_keys, &mut settings.placement) {
            (Some(keys), Some(KeyPlacement::Auto(hashes))) => *hashes = keys.select(*hashes)?,
            (Some(keys), Some(KeyPlacement::Named(hash))) => _ = keys.check_unmoved(*hash)?,
            _ => {}
        }
    }
    Ok(())
}

/// Checks that every partition and retry log has the voters that `durability` requires.
fn check_voters(
    image: &Image,
    topic: &Topic,
    durability: Durability,
) -> Result<(), DetailedRejection> {
    if durability == Durability::OneDisk {
        return Ok(());
    }
    let topics = [topic].into_iter().chain(image.retry_topics_on(topic.id));
    for (id, partition) in topics.flat_map(Topic::iter) {
        let voters = partition.voters(VoterSet::Established).count();
        let index = id.partition;
        let detail = if voters.min(partition.replication_factor()) < durability.min_replicas() {
            format!(
                "corelog.durability {} requires two voting replicas per partition, but \
                 partition {index} has one; add a replica and let it catch up first",
                durability.name()
            )
        } else if durability == Durability::TwoZones && !image.spans_zones(partition) {
            format!(
                "corelog.durability two-zones requires a zone for each replica, but partition {index} has \
                 several replicas in one zone; add zones and let the replicas move there first"
            )
        } else {
            continue;
        };
        return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    }
    Ok(())
}

/// The most separate ranges of slots that one change can move. Every broker stores the table, and sends it to clients.
const MOVED_RANGES_MAX: usize = 32;

/// The slot table for `total` partitions, or `None` if the topic grows without a cutover.
fn plan_cutover(
    topic: &Topic,
    settings: &TopicSettings,
    total: u32,
    moved_slots: &[u32],
) -> Result<Option<Arc<SlotTable>>, DetailedRejection> {
    if topic.slot_map.is_none() && !settings.contract().needs_cutover() && moved_slots.is_empty() {
        return Ok(None);
    }
    if settings.is_compacted() || topic.settings.is_compacted() {
        let detail = "cannot move the keys of a compacted topic, because their earlier records would \
            stay in the old partitions forever; migrate to a new topic";
        return Err(DetailedRejection::new(Rejection::InvalidPartitions, detail));
    }
    let map = topic.current_slots();
    let table = Arc::new(match moved_slots {
        [] => map.grown(total)?,
        slots => map.split(slots)?,
    });
    if table.ranges().len() > map.table().ranges().len() + 2 * MOVED_RANGES_MAX
        && !moved_slots.is_empty()
    {
        let detail = format!(
            "the moved slots form more than {MOVED_RANGES_MAX} separate ranges; move fewer slots, or adjacent ones"
        );
        return Err(DetailedRejection::new(Rejection::InvalidPartitions, detail));
    }
    map.after(table.clone())?;
    Ok(Some(table))
}

fn check_partition_increase(topic: &Topic, total: u32) -> Result<(), DetailedRejection> {
    let current = topic.partition_count();
    let detail = if total <= current {
        format!(
            "cannot change the number of partitions from {current} to {total}; it can \
         only increase"
        )
    } else if total > TOPIC_PARTITIONS_MAX {
        format!(
            "topic {} cannot have {total} partitions; request at most {TOPIC_PARTITIONS_MAX}",
            topic.name
        )
    } else {
        return Ok(());
    };
    Err(DetailedRejection::new(Rejection::InvalidPartitions, detail))
}

fn place_new_partitions(
    image: &Image,
    topic: &Topic,
    total: u32,
    assignments: &[Vec<i32>],
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<PartitionAssignment>, DetailedRejection> {
    let added = total - topic.partition_count();
    let factor = replication_factor(topic);
    let placement = if assignments.is_empty() {
        Placement::Counts {
            partitions: added,
            replicas: factor,
        }
    } else {
        if assignments.len() != added as usize {
            let detail = format!(
                "got {} replica assignments for {added} new partitions",
                assignments.len()
            );
            return Err(DetailedRejection::new(
                Rejection::InvalidReplicaAssignment,
                detail,
            ));
        }
        let numbered = assignments.iter().enumerate();
        let numbered: Vec<(i32, Vec<i32>)> = numbered
            .map(|(index, brokers)| (index as i32, brokers.clone()))
            .collect();
        let assigned = check_brokers(image, &topic.tenant, &numbered)?;
        if let Some(count) = assigned.iter().map(Vec::len).find(|count| *count != factor) {
            let detail = format!(
                "topic {} has replication factor {factor}, but an assignment lists {count} brokers; list {factor}",
                topic.name
            );
            return Err(DetailedRejection::new(
                Rejection::InvalidReplicaAssignment,
                detail,
            ));
        }
        Placement::Assignments(assigned)
    };
    let occupancy = defaults.occupancy(image, defaults.replica_limits());
    let mut new = NewPartitions::new(occupancy, &topic.tenant, topic.settings.leader_zone());
    let placed = placement.place(image, topic.settings.durability, &mut new, random_id)?;
    new.check_disk_space(&placed)?;
    new.check_limits(&placed, image.retry_topics_on(topic.id).count() as u32)?;
    Ok(placed)
}

/// The topic's replication factor. Lost and moving replicas count, so that new partitions get the
/// same redundancy as existing ones.
pub(super) fn replication_factor(topic: &Topic) -> usize {
    let factors = topic.partitions.iter().map(Partition::replication_factor);
    factors.max().unwrap_or(1)
}
