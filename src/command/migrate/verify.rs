//! `migrate verify`: decides whether the applications can switch to the target.
//!
//! The records are read between two snapshots of each cluster. The result holds only if the snapshots are equal.

use std::collections::BTreeMap;
use std::hash::RandomState;

use corelog_client::core::Isolation;
use corelog_client::tokio::Client;
use corelog_client::transport::PartitionOffsets;
use corelog_mirror::Selection;

use super::commands::Commands;
use super::groups::{self, Group, Kind};
use super::records::{Comparison, Position, Reader};
use super::{Level, Migration, Report, access, topics, unseen};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::units::counted;

/// The offsets of a topic in one cluster.
struct Log {
    /// Each partition up to its last stable offset.
    committed: Vec<PartitionOffsets>,
    high_watermarks: Vec<i64>,
}

/// The selected topics and groups of one cluster.
struct Snapshot {
    logs: BTreeMap<String, Log>,
    groups: BTreeMap<String, Group>,
}

impl Snapshot {
    async fn take(
        client: &mut Client,
        topics: &[String],
        groups: &Selection,
    ) -> Result<Self, Failure> {
        // Read before the logs, so that no valid offset is beyond their ends.
        let groups = groups::read(client, groups, topics).await?;
        let existing = topics::list(client, &Selection::default()).await?;
        let mut logs = BTreeMap::new();
        for topic in topics {
            if existing.binary_search(topic).is_err() {
                continue;
            }
            let committed = client.partition_offsets_with(topic, Isolation::ReadCommitted);
            let committed = committed.await?;
            let all = client.partition_offsets(topic).await?;
            let log = Log {
                committed,
                high_watermarks: all.iter().map(|offsets| offsets.latest).collect(),
            };
            logs.insert(topic.clone(), log);
        }
        Ok(Self { logs, groups })
    }

    /// Reports what is still in use in a cluster, given a `later` snapshot of it.
    fn report_activity(&self, later: &Self, cluster: &str, remedy: &str, report: &mut Report) {
        for (topic, log) in &self.logs {
            let subject = format!("topic {topic}");
            let ends = later.logs.get(topic).map(|log| &log.high_watermarks);
            let stable = log.committed.iter().map(|offsets| &offsets.latest);
            if ends != Some(&log.high_watermarks) {
                let detail = format!("still receives records in the {cluster}; {remedy}");
                report.add(Level::Error, &subject, detail);
            } else if !stable.eq(&log.high_watermarks) {
                let detail = format!("has an open transaction in the {cluster}; wait for its end");
                report.add(Level::Error, &subject, detail);
            }
        }
        let added = later.groups.keys();
        let added = added.filter(|name| !self.groups.contains_key(*name));
        for name in self.groups.keys().chain(added) {
            let subject = format!("group {name}");
            let group = later.groups.get(name);
            if group.is_some_and(|group| group.has_members) {
                let detail = format!("has members in the {cluster}; stop them");
                report.add(Level::Error, &subject, detail);
            } else if group != self.groups.get(name) {
                let detail = format!("has changed in the {cluster} during the comparison");
                report.add(Level::Error, &subject, detail);
            }
        }
    }
}

/// Adds the findings to the report, and returns the verdict that applies if none is an error.
pub async fn run(migration: &mut Migration, output: &Output) -> Result<String, Failure> {
    let topics = migration.select_topics().await?;
    // Without Describe on the cluster, which this request needs too, a broker omits groups from its list without an error.
    if let Err(error) = access::read_acls(&mut migration.source.client).await {
        let detail = format!("the user may not see all groups of the source: {error}");
        migration.report.add(Level::Error, "groups", detail);
    }
    let source = Snapshot::take(&mut migration.source.client, &topics, &migration.groups).await?;
    let target = Snapshot::take(&mut migration.target.client, &topics, &migration.groups).await?;
    let progress = output.progress(Some(topics.len() as u64), Unit::Steps);
    for topic in &topics {
        let compared = compare_topic(migration, topic, &source, &target).await;
        let subject = format!("topic {topic}");
        migration.report.require(&subject, compared);
        progress.inc(1);
    }
    progress.finish_and_clear();
    for (cluster, earlier, name, remedy) in [
        (
            &mut migration.target,
            &target,
            "target",
            "wait for the copy",
        ),
        (
            &mut migration.source,
            &source,
            "source",
            "stop its producers",
        ),
    ] {
        let later = Snapshot::take(&mut cluster.client, &topics, &migration.groups).await?;
        earlier.report_activity(&later, name, remedy, &mut migration.report);
    }
    if migration.select_topics().await? != topics {
        let detail = "the source has gained or lost a topic during the comparison";
        migration.report.add(Level::Error, "topics", detail);
    }
    unseen::report(migration, &topics, &source.groups, &target.groups).await?;
    Ok(format!(
        "it is safe to switch the {} and {} that were compared, provided that their clients stay stopped in the source",
        counted(topics.len(), "topic"),
        counted(source.groups.len(), "group")
    ))
}

async fn compare_topic(
    migration: &mut Migration,
    topic: &str,
    source: &Snapshot,
    target: &Snapshot,
) -> Result<(), Failure> {
    let (Some(log), Some(copy)) = (source.logs.get(topic), target.logs.get(topic)) else {
        return Err(Failure::new(
            "missing in the target; create it by running this command with check --create in place of verify",
        ));
    };
    let (source_topic, target_topic) = topics::compare(migration, topic).await?;
    if log.committed.len() != copy.committed.len() {
        return Err(Failure::new("has gained partitions during the comparison"));
    }
    let is_compacted = source_topic.has("cleanup.policy", "compact");
    let hasher = RandomState::new();
    let compares_timestamps = !target_topic.has_append_time();
    let reader = |client| Reader::new(client, topic, hasher.clone(), compares_timestamps);
    let mut originals = reader(migration.source.bootstrap.connect().await?);
    let mut copies = reader(migration.target.bootstrap.connect().await?);
    let report = &mut migration.report;
    let mut total = Comparison::default();
    for (range, copied) in log.committed.iter().zip(&copy.committed) {
        let partition = range.partition;
        let (groups, positions) = pair_offsets(topic, *copied, source, target);
        let mut comparison = Comparison {
            positions,
            ..Comparison::default()
        };
        originals.open(*range).await?;
        copies.open(*copied).await?;
        let deleted = u64::try_from(range.earliest).unwrap_or(0);
        let compared = if is_compacted {
            // Without retention, the start of the log moves only by compaction, which removes no live key.
            let has_retention = source_topic.has("cleanup.policy", "delete");
            let deleted = if has_retention { deleted } else { 0 };
            (comparison.compare_keys(&mut originals, &mut copies, deleted)).await
        } else {
            (comparison.compare_sequences(&mut originals, &mut copies, deleted)).await
        };
        let subject = format!("topic {topic}/{partition}");
        let is_copied = report.require(&subject, compared).is_some();
        for (group, position) in groups.iter().zip(comparison.positions) {
            // The right offset is known only once the copy is complete.
            let commands = is_copied.then_some(&migration.commands);
            report_position(group, (topic, *copied), position, commands, report);
        }
        if is_copied {
            total.equal += comparison.equal;
            total.duplicates += comparison.duplicates;
            total.expired += comparison.expired;
            total.references += comparison.references;
        }
    }
    let subject = format!("topic {topic}");
    let equal = counted(total.equal, if is_compacted { "key" } else { "record" });
    report.add(Level::Info, &subject, format!("{equal} equal"));
    for (count, what) in [
        (total.duplicates, "more than once"),
        (
            total.expired,
            "that the source no longer has, and that could not be compared",
        ),
    ] {
        if count > 0 {
            let detail = format!("the target has {} {what}", counted(count, "record"));
            report.add(Level::Warning, &subject, detail);
        }
    }
    if total.references > 0 {
        return Err(Failure::new(format!(
            "the payloads of {} are in the source's object store, and were neither copied nor compared; publish them to the target, and pass --exclude",
            counted(total.references, "record")
        )));
    }
    Ok(())
}

/// A group of the source that reads a partition.
struct PairedGroup<'a> {
    name: &'a str,
    kind: Kind,
    /// Without a valid offset in the target, its consumers would start where `auto.offset.reset` says, by default at the end.
    has_valid_offset: bool,
}

/// Returns the groups of the source that have an offset for a partition in either cluster, and those offsets.
fn pair_offsets<'a>(
    topic: &str,
    range: PartitionOffsets,
    source: &'a Snapshot,
    target: &Snapshot,
) -> (Vec<PairedGroup<'a>>, Vec<Position>) {
    let key = (topic.to_owned(), range.partition);
    let mut groups = Vec::new();
    let mut positions = Vec::new();
    for (name, group) in &source.groups {
        let original = group.offsets.get(&key).copied();
        let copy = target.groups.get(name);
        let copy = copy.filter(|copy| copy.kind == group.kind);
        let copy = copy.and_then(|copy| copy.offsets.get(&key)).copied();
        if original.is_none() && copy.is_none() {
            continue;
        }
        let valid = copy.filter(|offset| (range.earliest..=range.latest).contains(offset));
        groups.push(PairedGroup {
            name,
            kind: group.kind,
            has_valid_offset: valid.is_some(),
        });
        positions.push(Position {
            // A group without an offset has processed nothing.
            source: original.unwrap_or(0),
            target: valid.unwrap_or(range.latest),
            ..Position::default()
        });
    }
    (groups, positions)
}

/// `commands` is `None` if the records differ, so that only a missing offset can be reported.
fn report_position(
    group: &PairedGroup<'_>,
    (topic, range): (&str, PartitionOffsets),
    position: Position,
    commands: Option<&Commands>,
    report: &mut Report,
) {
    let subject = format!("group {}", group.name);
    let partition = format!("{topic}/{}", range.partition);
    let mut remedy = String::from("let it reach the end in the source and wait for MirrorMaker");
    if let Some(commands) = commands {
        let offset = position.first_needed.unwrap_or(range.latest);
        let reset = commands.reset_to((group.name, group.kind), (topic, range.partition), offset);
        // MirrorMaker never translates an offset that precedes its first offset sync, so waiting alone may not help.
        if range.earliest == range.latest {
            remedy = format!("MirrorMaker copies none for an empty partition, so run `{reset}`");
        } else {
            remedy += &format!(", or move it to the same record in the target with `{reset}`");
        }
    }
    if !group.has_valid_offset {
        let detail = format!("has no valid offset for {partition} in the target; {remedy}");
        report.add(Level::Error, &subject, detail);
    } else if commands.is_some() && position.skipped > 0 {
        let detail = format!(
            "may skip {} of {partition} from offset {} in the target; {remedy}",
            counted(position.skipped, "record"),
            position.target
        );
        report.add(Level::Error, &subject, detail);
    } else if commands.is_some() && position.repeated > 0 {
        let records = counted(position.repeated, "record");
        let detail = format!("will receive {records} of {partition} again");
        report.add(Level::Warning, &subject, detail);
    }
}
