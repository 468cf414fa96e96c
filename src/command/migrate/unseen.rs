//! Names what the verdict of `migrate verify` does not cover.

use std::collections::BTreeMap;

use corelog_client::core::Metadata;

use super::groups::{Group, Kind};
use super::{Level, Migration};
use crate::failure::Failure;

/// The most names in one finding.
const NAMES_MAX: usize = 20;

/// `topics` were compared, and `source` and `target` are the groups that have offsets in them.
pub async fn report(
    migration: &mut Migration,
    topics: &[String],
    source: &BTreeMap<String, Group>,
    target: &BTreeMap<String, Group>,
) -> Result<(), Failure> {
    let client = &mut migration.source.client;
    let listed = client.call(&Metadata::request(None, false)).await?.topics;
    let listed = listed.iter().filter(|topic| !topic.is_internal);
    let mut other_topics = Vec::from_iter(listed.filter_map(|topic| topic.name.as_deref()));
    other_topics.retain(|name| {
        topics
            .binary_search_by(|topic| topic.as_str().cmp(name))
            .is_err()
    });

    let listed = client.groups().await?;
    let (mut excluded, mut running) = (Vec::new(), Vec::new());
    for group in &listed {
        let name = group.group_id.as_str();
        // The workers of Connect and MirrorMaker form groups that read no topic.
        let is_reader = group.protocol_type != "connect";
        if !migration.groups.contains(name) {
            excluded.push(name);
        } else if is_reader && Group::has_members(group) && !source.contains_key(name) {
            running.push(name);
        }
    }
    let shares = source.iter().filter(|(_, group)| group.kind == Kind::Share);
    let shares = shares.map(|(name, _)| name.as_str()).collect();
    let added = target.keys().filter(|name| !source.contains_key(*name));
    let added = added.map(String::as_str).collect();
    let settings = migration
        .settings
        .excluded
        .iter()
        .map(String::as_str)
        .collect();

    for (level, what, mut names) in [
        (Level::Info, "the other topics of the source", other_topics),
        (Level::Info, "the excluded groups", excluded),
        (Level::Info, "the excluded settings", settings),
        (
            Level::Warning,
            "the groups that run in the source without an offset in these topics, but may read them",
            running,
        ),
        (
            Level::Warning,
            "the groups that have offsets only in the target",
            added,
        ),
        (
            Level::Warning,
            "the leases, retries, delays and dead letters of share groups, which are not copied",
            shares,
        ),
    ] {
        if names.is_empty() {
            continue;
        }
        names.sort_unstable();
        let more = names.split_off(names.len().min(NAMES_MAX)).len();
        let more = (more > 0).then(|| format!(" and {more} more"));
        let detail = format!("{what}: {}{}", names.join(", "), more.unwrap_or_default());
        migration.report.add(level, "not compared", detail);
    }
    for detail in [
        "ACLs, users, quotas and group settings, which migrate check compares",
        "idle producers, consumers without a group, and topics that the source hides from this user",
    ] {
        migration.report.add(Level::Info, "not compared", detail);
    }
    Ok(())
}
