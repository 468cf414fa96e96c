//! Reads the groups of a cluster, and compares their types and settings.

use std::collections::BTreeMap;

use corelog_client::tokio::Client;
use corelog_client::wire::{ErrorCode, ListedGroup};
use corelog_mirror::Selection;

use super::topics::{Resource, read_settings};
use super::{Level, Migration};
use crate::failure::Failure;

/// How a group stores its position. Both consumer protocols use committed offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Consumer,
    Share,
}

impl Kind {
    fn of(group: &ListedGroup) -> Self {
        if group.group_type.eq_ignore_ascii_case("share") {
            Self::Share
        } else {
            Self::Consumer
        }
    }
}

/// A group of one cluster.
#[derive(Debug, PartialEq, Eq)]
pub struct Group {
    pub kind: Kind,
    pub has_members: bool,
    /// The next offset to process, by topic and partition.
    pub offsets: BTreeMap<(String, i32), i64>,
}

impl Group {
    /// Also true if the broker does not report the state (before KIP-518).
    pub fn has_members(listed: &ListedGroup) -> bool {
        !matches!(listed.group_state.as_str(), "Empty" | "Dead")
    }
}

/// Reads the selected groups that have offsets in these topics, which must be sorted.
pub async fn read(
    client: &mut Client,
    selection: &Selection,
    topics: &[String],
) -> Result<BTreeMap<String, Group>, Failure> {
    let mut groups = BTreeMap::new();
    for listed in client.groups().await? {
        let name = listed.group_id.as_str();
        if !selection.contains(name) {
            continue;
        }
        let kind = Kind::of(&listed);
        let offsets = match kind {
            Kind::Consumer => client.stable_offsets(name).await?,
            Kind::Share => (client.share_group_offsets(name).await?.into_iter())
                .map(|position| (position.topic, position.partition, position.start_offset))
                .collect(),
        };
        let offsets = offsets
            .into_iter()
            .filter(|(topic, _, offset)| *offset >= 0 && topics.binary_search(topic).is_ok())
            .map(|(topic, partition, offset)| ((topic, partition), offset));
        let group = Group {
            kind,
            has_members: Group::has_members(&listed),
            offsets: offsets.collect(),
        };
        if !group.offsets.is_empty() {
            groups.insert(name.to_owned(), group);
        }
    }
    Ok(groups)
}

/// Reports the groups that MirrorMaker or corelog cannot continue, and the group settings that the target lacks.
pub async fn check(migration: &mut Migration) -> Result<(), Failure> {
    let existing = migration.target.client.groups().await?;
    for group in migration.source.client.groups().await? {
        let name = group.group_id.as_str();
        if !migration.groups.contains(name) {
            continue;
        }
        let subject = format!("group {name}");
        let report = &mut migration.report;
        if group.group_type.eq_ignore_ascii_case("streams") {
            let detail =
                "corelog has no streams groups; run the application with group.protocol=classic";
            report.add(Level::Error, &subject, detail);
        }
        if Kind::of(&group) == Kind::Share {
            let detail = format!(
                "MirrorMaker does not copy a share group; before the switch, let it finish and set its position with `{}`",
                migration.commands.reset(Kind::Share)
            );
            report.add(Level::Warning, &subject, detail);
        }
        let copy = existing.iter().find(|copy| copy.group_id == name);
        if copy.is_some_and(|copy| Kind::of(copy) != Kind::of(&group)) {
            let detail = "the target has a group of another type with this name; delete that group";
            report.add(Level::Error, &subject, detail);
        }
        let compared = compare_settings(migration, name, Kind::of(&group)).await;
        migration.report.require(&subject, compared);
    }
    Ok(())
}

async fn compare_settings(
    migration: &mut Migration,
    name: &str,
    kind: Kind,
) -> Result<(), Failure> {
    let selection = &migration.settings;
    let source = &mut migration.source.client;
    let source = match read_settings(source, Resource::Group, name, selection).await {
        // Groups have no settings before Kafka 4.0.
        Err(error) if error.code() == Some(ErrorCode::INVALID_REQUEST) => return Ok(()),
        settings => settings?,
    };
    let target = &mut migration.target.client;
    let target = read_settings(target, Resource::Group, name, selection).await?;
    let subject = format!("group {name}");
    for (key, setting) in &source {
        let copy = target.get(key);
        // Of the defaults that differ, only this one changes what a group with a position receives.
        let matters =
            !setting.is_default() || (kind == Kind::Share && key == "share.isolation.level");
        if matters && setting.differs_from(copy) {
            let difference = setting.contrast(key, copy);
            let command = migration.commands.configure("group settings");
            let detail = format!("{difference}; change it with `{command}`");
            migration.report.add(Level::Warning, &subject, detail);
        }
    }
    Ok(())
}
