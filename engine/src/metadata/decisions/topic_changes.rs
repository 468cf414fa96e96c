//! Changing a topic: its settings, and how many partitions it has.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::RandomId;
use super::placement::Loads;
use super::topics::{
    TopicDefaults, TopicPlan, Wanted, check_brokers, check_disk, check_expected, durability,
    internal, known_topic,
};
use crate::disk::DiskLevel;
use crate::identity::TopicId;
use crate::limits::TOPIC_PARTITIONS_MAX;
use crate::metadata::record::{MetadataRecord, PartitionAssignment};
use crate::metadata::settings::{KeyOrder, ListEdit, Setting, TopicSettings};
use crate::metadata::{Image, Partition, Refusal, Topic, TopicTag, VoterSet};
use crate::rejection::Rejection;
use crate::request::Durability;

/// What is to be different about a topic; what is not named stays.
#[derive(Clone, Debug, Default)]
pub struct TopicChange {
    /// The topic.
    pub topic: TopicId,
    /// New values of settings by name; `None`: the broker's default again.
    pub settings: Vec<(String, Option<String>)>,
    /// Edits of list settings, relative to their current values.
    pub list_edits: Vec<ListEdit>,
    /// Whether settings that are not named get the broker's defaults again, too.
    pub replaces_settings: bool,
    /// How many partitions there are to be, if more. Keys move with it: slot s lies in partition s mod partitions.
    pub partitions: Option<u32>,
    /// The brokers of each new partition, the leader first; empty: the controller chooses.
    pub assignments: Vec<Vec<i32>>,
    /// The change is refused unless the topic still is what this was taken of.
    pub expected: Option<TopicTag>,
    /// Check everything, change nothing.
    pub validate_only: bool,
}

/// Changes a topic: all of it, or nothing.
///
/// # Errors
/// - [`Rejection::UnknownTopicId`]; [`Rejection::InvalidTopic`] for one the broker keeps for itself;
/// - [`Rejection::TopicChanged`];
/// - [`Rejection::InvalidConfig`] with the key in the detail, also for one that is fixed at creation;
/// - [`Rejection::InvalidPartitions`] if there are to be no more partitions than there are, more than the limit, or the
///   topic keeps its key order strictly;
/// - [`Rejection::InvalidReplicaAssignment`]; [`Rejection::PolicyViolation`] for partitions while the disk is low.
pub fn change_topic(
    image: &Image,
    change: &TopicChange,
    defaults: &TopicDefaults,
    disk: DiskLevel,
    random_id: RandomId<'_>,
) -> Result<TopicPlan, Refusal> {
    let known = known_topic(image, change.topic)?;
    if known.internal {
        return Err(internal(&known.name));
    }
    check_expected(known, change.expected)?;
    let settings = changed_settings(known, change, defaults)?;
    let added = match change.partitions {
        Some(total) => {
            check_more_partitions(known, &settings, total)?;
            defaults.limits.check_partitions(total)?;
            check_disk(disk)?;
            place_more(
                image,
                known,
                total,
                &change.assignments,
                defaults,
                random_id,
            )?
        }
        None => Vec::new(),
    };
    let partitions = known.partition_count() + added.len() as u32;
    let mut records = Vec::new();
    // Also proposed if it appears to change nothing: `image` may be stale, which only applying the record reveals.
    if !change.validate_only {
        records.push(MetadataRecord::TopicChanged {
            topic: change.topic,
            expected: known.tag(),
            settings: settings.clone(),
            added,
        });
    }
    Ok(TopicPlan {
        records,
        topic: change.topic,
        partitions,
        replication_factor: places(known) as u16,
        partitioner: known.partitioner,
        settings,
    })
}

fn changed_settings(
    known: &Topic,
    change: &TopicChange,
    defaults: &TopicDefaults,
) -> Result<TopicSettings, Refusal> {
    let mut settings = known.settings.clone();
    let is_named = |setting: &Setting| change.settings.iter().any(|(key, _)| key == setting.name());
    if change.replaces_settings {
        let others = Setting::ALL.iter().filter(|setting| !setting.read_only());
        for setting in others.filter(|setting| !is_named(setting)) {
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
            Some(setting) if setting.read_only() => return fixed(key),
            Some(setting) => settings.reset(setting, &defaults.topic)?,
            None => return Err(crate::metadata::settings::unknown(key)),
        }
    }
    let (mut settings, partitioner) = settings.with_configs(&values)?;
    if partitioner.is_some_and(|wanted| wanted != known.partitioner) {
        return fixed(Setting::Partitioner.name());
    }
    if !settings.explicit.contains(Setting::Durability) {
        let derived = durability(&settings, places(known))?;
        // Copies may be on their way: it is not raised before each partition has two.
        let is_early = derived == Durability::TwoZones && check_raised(known).is_err();
        settings.durability = match is_early {
            true => known.settings.durability,
            false => derived,
        };
    }
    if settings.durability == Durability::TwoZones
        && known.settings.durability != settings.durability
    {
        check_raised(known)?;
    }
    Ok(settings)
}

fn fixed<T>(key: &str) -> Result<T, Refusal> {
    let detail = format!("{key} is fixed when a topic is made");
    Err(Refusal::new(Rejection::InvalidConfig, detail))
}

/// Whether acknowledgements of a topic can mean two zones from now on.
fn check_raised(topic: &Topic) -> Result<(), Refusal> {
    let has_two = |partition: &&Partition| {
        partition
            .voters(VoterSet::Established)
            .count()
            .min(partition.places())
            >= 2
    };
    match topic
        .partitions
        .iter()
        .position(|partition| !has_two(&partition))
    {
        None => Ok(()),
        Some(partition) => Err(Refusal::new(
            Rejection::InvalidConfig,
            format!(
                "corelog.durability two-zones needs two voting replicas of each partition, and partition {partition} has one: add a replica and let it catch up first"
            ),
        )),
    }
}

fn check_more_partitions(
    known: &Topic,
    settings: &TopicSettings,
    total: u32,
) -> Result<(), Refusal> {
    let present = known.partition_count();
    let why = if total <= present {
        format!("the topic has {present} partitions already, and none can be taken away")
    } else if total > TOPIC_PARTITIONS_MAX {
        format!("a topic has at most {TOPIC_PARTITIONS_MAX} partitions")
    } else if settings.key_order == KeyOrder::Strict {
        "corelog.key_order is strict, and more partitions would move keys".into()
    } else {
        return Ok(());
    };
    Err(Refusal::new(Rejection::InvalidPartitions, why))
}

fn place_more(
    image: &Image,
    known: &Topic,
    total: u32,
    assignments: &[Vec<i32>],
    defaults: &TopicDefaults,
    random_id: RandomId<'_>,
) -> Result<Vec<PartitionAssignment>, Refusal> {
    let more = total - known.partition_count();
    let wanted = if assignments.is_empty() {
        Wanted::Counts {
            partitions: more,
            replicas: places(known),
        }
    } else {
        if assignments.len() != more as usize {
            let what = format!(
                "{} partitions are assigned, and {more} are new",
                assignments.len()
            );
            return Err(Refusal::new(Rejection::InvalidReplicaAssignment, what));
        }
        let numbered = assignments.iter().enumerate();
        let numbered: Vec<(i32, Vec<i32>)> = numbered
            .map(|(at, brokers)| (at as i32, brokers.clone()))
            .collect();
        Wanted::Assignments(check_brokers(image, &numbered)?)
    };
    let mut loads = Loads::new(image, defaults.limits.partitions_per_broker_max);
    wanted.place(&mut loads, random_id)
}

/// How many replicas each partition is to have. What was lost or is on its way elsewhere counts: new partitions are to be
/// as safe as the others.
fn places(topic: &Topic) -> usize {
    let places = topic.partitions.iter().map(Partition::places);
    places.max().unwrap_or(1)
}
