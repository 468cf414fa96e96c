//! `POST /v1/topics/{topic}/messages:preview-deletion`: what a change would delete, and which groups still need it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use corelog_api::topics::{DeletionPreview, UnprocessedMessages};
use corelog_engine::controller::TopicChange;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Isolation, OffsetQuery, TopicSettings};
use corelog_engine::operation::ToLeader;
use corelog_engine::partition::query::FindAppendedBefore;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{FindOffset, GroupListing, PartitionDescription};
use corelog_engine::share::{ShareStatus, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::http::deletion::{
    PreviewedChange, deletion_preview_response, validate_deletion_preview,
};
use corelog_net::http::{HttpResponse, Problem};
use corelog_net::text::counted;
use corelog_runtime::tenants::consume_budget;
use corelog_tuning::quantity::Unit;

use super::lag::{combine, retained_bytes};
use crate::groups::service::lag::Lag;
use crate::groups::service::work::Work;
use crate::http::context::RequestContext;
use crate::service::Service;

/// Maximum number of groups that are examined, because each costs a request to its coordinator and its retry logs.
const GROUPS_MAX: usize = 100;

/// Maximum number of groups that the warning names.
const NAMED_GROUPS_MAX: usize = 5;

/// The part of each partition that would be deleted, as a log that ends at the first offset that remains.
pub(super) type Prefixes = BTreeMap<PartitionId, PartitionDescription>;

/// Which messages of a partition a change deletes.
enum Extent {
    /// All, and the copies that share groups keep of messages that retention has deleted.
    Topic,
    All,
    Below(BTreeMap<PartitionIndex, Offset>),
    /// Those beyond the limits that the change lowers.
    Beyond {
        age_ms: Option<u64>,
        bytes: Option<u64>,
        drops_remote_tier: bool,
        wait: Wait,
    },
}

/// Whether `retention.ms` waits for groups after a change.
#[derive(Clone, Copy)]
enum Wait {
    Continues,
    Ends,
    None,
}

impl Extent {
    /// `None` if the new settings keep everything that the old ones keep.
    fn of_settings(old: &TopicSettings, new: &TopicSettings, lag: Lag<'_>) -> Option<Self> {
        if new.is_compacted() && !old.is_compacted() {
            return Some(Self::All);
        }
        let lowered =
            |old: Option<u64>, new: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
        let wait = match (lag.topic_waits(old), lag.topic_waits(new)) {
            (_, true) => Wait::Continues,
            (true, false) if new.retention().ms.is_some() => Wait::Ends,
            (_, false) => Wait::None,
        };
        let age_ms = match wait {
            Wait::Ends => new.retention().ms,
            Wait::Continues | Wait::None => lowered(old.retention().ms, new.retention().ms),
        };
        let bytes = lowered(old.retention().bytes, new.retention().bytes);
        let drops_remote_tier = old.is_tiered() && !new.is_tiered();
        (age_ms.is_some() || bytes.is_some() || drops_remote_tier).then_some(Self::Beyond {
            age_ms,
            bytes,
            drops_remote_tier,
            wait,
        })
    }

    /// Whether only messages are deleted for whose groups retention waits.
    fn spares_unfinished(&self) -> bool {
        matches!(
            self,
            Self::Beyond {
                wait: Wait::Continues,
                bytes: None,
                drops_remote_tier: false,
                ..
            }
        )
    }

    fn affects(&self, partition: PartitionId) -> bool {
        match self {
            Self::Below(offsets) => offsets.contains_key(&partition.partition),
            Self::Topic | Self::All | Self::Beyond { .. } => true,
        }
    }

    /// The first offset that remains regardless of the age of the messages.
    fn end(&self, partition: PartitionId, log: &PartitionDescription) -> Offset {
        match self {
            Self::Topic | Self::All => log.high_watermark,
            Self::Below(offsets) => *offsets.get(&partition.partition).unwrap_or(&Offset::ZERO),
            Self::Beyond {
                bytes,
                drops_remote_tier,
                ..
            } => {
                let total = retained_bytes(log);
                let excess = bytes.map_or(0, |limit| total.saturating_sub(limit));
                let count = scale(length(log), excess, total);
                let end = Offset(log.log_start_offset.get().saturating_add(count));
                match log.remote {
                    Some(remote) if *drops_remote_tier => end.max(remote.local_start),
                    _ => end,
                }
            }
        }
    }
}

fn length(log: &PartitionDescription) -> u64 {
    let start = log.log_start_offset.get();
    log.high_watermark.get().saturating_sub(start)
}

/// `amount * part / whole`, rounded up.
fn scale(amount: u64, part: u64, whole: u64) -> u64 {
    (u128::from(amount) * u128::from(part)).div_ceil(whole.max(1).into()) as u64
}

/// Estimates what a change would delete. It needs the same permission as the change.
pub(crate) async fn preview_deletion(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let change = context.parse(validate_deletion_preview).await?;
    let service = &context.service;
    let access = match change {
        PreviewedChange::Settings(_) => TopicAccess::AlterConfigs,
        PreviewedChange::DeleteTopic | PreviewedChange::DeleteMessages(_) => TopicAccess::Delete,
    };
    let (id, tenant, name, count, settings) =
        service.topics().read_for(access, topic, |found| {
            (
                found.id,
                found.tenant.clone(),
                found.name.clone(),
                found.partition_count(),
                found.settings.clone(),
            )
        })?;
    let mut preview = DeletionPreview::default();
    let Some(extent) = extent_of(service, id, &settings, change).await? else {
        return Ok(deletion_preview_response(&preview));
    };
    context.reserve_entries(3 * count as usize).await?;
    let partitions = (0..count).map(|index| PartitionId {
        topic: id,
        partition: PartitionIndex(index),
    });
    let partitions = Vec::from_iter(partitions.filter(|id| extent.affects(*id)));
    let prefixes = measure(context, &extent, &partitions, &mut preview).await;
    if let Extent::Beyond { wait, .. } = &extent {
        preview.ends_wait = matches!(wait, Wait::Ends);
        preview.waits = matches!(wait, Wait::Continues);
    }
    let mut purged_work = String::new();
    if !prefixes.is_empty() && !extent.spares_unfinished() {
        let owner = service.viewing(Some(&tenant))?;
        add_groups(&owner, &name, &prefixes, &mut preview).await;
        match extent {
            Extent::Topic => add_orphaned(&owner, id, &mut preview).await,
            Extent::Below(_) => {
                for behind in preview.groups.iter().take(NAMED_GROUPS_MAX) {
                    purged_work += &describe_purged_work(&owner, &behind.group, &prefixes).await;
                }
            }
            Extent::All | Extent::Beyond { .. } => {}
        }
        add_dead_letters(&owner, &name, &mut preview).await;
    }
    preview.warning = describe_loss(topic, &extent, &preview).map(|loss| loss + &purged_work);
    Ok(deletion_preview_response(&preview))
}

/// `None` if nothing would be deleted.
fn describe_loss(topic: &str, extent: &Extent, preview: &DeletionPreview) -> Option<String> {
    let unavailable = preview.unavailable_partitions;
    if preview.messages == 0 && unavailable == 0 && preview.orphaned.is_empty() {
        return None;
    }
    let mut text = format!(
        "this permanently deletes up to {} ({}) of topic {topic}",
        counted(preview.messages, "message"),
        Unit::Bytes.format(preview.bytes as f64)
    );
    if unavailable > 0 {
        text += &format!(
            "; that omits {}",
            counted(unavailable, "unavailable partition")
        );
    }
    for behind in preview.groups.iter().take(NAMED_GROUPS_MAX) {
        text += &format!(
            "; group {:.80} has not processed {} of them",
            behind.group, behind.messages
        );
    }
    for owner in preview.unredriven.iter().take(NAMED_GROUPS_MAX) {
        text += &format!(
            "; they include up to {} that group {:.80} has not redriven",
            counted(owner.messages, "dead letter"),
            owner.group
        );
    }
    for owner in preview.orphaned.iter().take(NAMED_GROUPS_MAX) {
        text += &format!(
            "; group {:.80} has {} from it, which can then no longer be redriven",
            owner.group,
            counted(owner.messages, "dead letter")
        );
    }
    let lists = [&preview.groups, &preview.unredriven, &preview.orphaned];
    let unnamed: usize = lists
        .iter()
        .map(|list| list.len().saturating_sub(NAMED_GROUPS_MAX))
        .sum();
    if unnamed > 0 {
        text += &format!("; the same holds for {}", counted(unnamed, "more group"));
    }
    if preview.ends_wait {
        text += "; retention no longer waits for groups, unless corelog.retention.wait is true";
    }
    if extent.spares_unfinished() {
        text += "; retention waits for the messages that groups have not finished";
    } else if preview.has_unknown_groups {
        text += "; not all groups could be checked";
    } else if lists.iter().all(|list| list.is_empty()) && unavailable == 0 {
        text += "; no group has any of them left to process";
    }
    if let Extent::Beyond { age_ms, bytes, .. } = extent
        && (age_ms.is_some() || bytes.is_some())
    {
        text += "; retention deletes whole segments, so a message stays until all of its segment is beyond the limit";
    }
    Some(text)
}

/// The clauses that say what a purge of `prefixes` does to the leases and retries of a share group.
async fn describe_purged_work(service: &Service, group: &str, prefixes: &Prefixes) -> String {
    let logs = service
        .lag()
        .share_statuses(service.viewed_tenant_id(), group)
        .await;
    // A status does not say which messages it counts, so the number of purged offsets is the only other bound.
    let count = |value: fn(&ShareStatus) -> u64| {
        let sharing = logs
            .iter()
            .filter(|(_, log)| log.kind == SubscriptionKind::Share);
        let counts = sharing.filter_map(|(id, log)| {
            let status = log.status.as_ref().ok()?;
            let end = prefixes.get(id)?.high_watermark;
            Some(value(status).min(end.get().saturating_sub(status.start_offset.get())))
        });
        counts.fold(0, u64::saturating_add)
    };
    let mut text = String::new();
    let retrying = count(|status| status.retrying);
    if retrying > 0 {
        let messages = counted(retrying, "message");
        text +=
            &format!("; group {group:.80} loses the pending retry or redrive of up to {messages}");
    }
    let leased = count(|status| status.leased);
    if leased > 0 {
        let messages = counted(leased, "leased message");
        text += &format!("; group {group:.80} does not retry up to {messages} after a failure");
    }
    text
}

/// `None` if the change deletes nothing.
async fn extent_of(
    service: &Service,
    topic: TopicId,
    current: &TopicSettings,
    change: PreviewedChange,
) -> Result<Option<Extent>, Problem> {
    let settings = match change {
        PreviewedChange::DeleteTopic => return Ok(Some(Extent::Topic)),
        PreviewedChange::DeleteMessages(offsets) => return Ok(Some(Extent::Below(offsets))),
        PreviewedChange::Settings(settings) => settings,
    };
    let change = TopicChange {
        topic,
        settings,
        validate_only: true,
        ..TopicChange::default()
    };
    let plan = service.topics().alter(change).await?;
    Ok(Extent::of_settings(current, &plan.settings, service.lag()))
}

/// Finds what would be deleted of each partition, and adds its size to `preview`.
async fn measure(
    context: &RequestContext,
    extent: &Extent,
    partitions: &[PartitionId],
    preview: &mut DeletionPreview,
) -> Prefixes {
    let logs = context.service.partitions().describe(partitions).await;
    let expired = match *extent {
        Extent::Beyond {
            age_ms: Some(age_ms),
            ..
        } => find_expired(context, partitions, age_ms).await,
        _ => Vec::new(),
    };
    let mut prefixes = Prefixes::new();
    for (index, (&id, log)) in partitions.iter().zip(logs).enumerate() {
        consume_budget().await;
        let Ok(log) = log else {
            preview.unavailable_partitions += 1;
            continue;
        };
        let expired_end = expired.get(index).copied().unwrap_or_default();
        let end = extent.end(id, &log).max(expired_end);
        let prefix = PartitionDescription {
            high_watermark: end.min(log.high_watermark),
            ..log
        };
        if length(&prefix) > 0 {
            preview.messages += length(&prefix);
            preview.bytes += scale(retained_bytes(&log), length(&prefix), length(&log));
        }
        // Unlike retention, a purge also removes the copies that share groups keep of messages below the log start.
        let removes_copies = matches!(extent, Extent::Topic | Extent::Below(_));
        let may_have_copies = removes_copies && prefix.high_watermark > Offset::ZERO;
        if length(&prefix) > 0 || may_have_copies {
            prefixes.insert(id, prefix);
        }
    }
    prefixes
}

/// The end of the messages in each partition that are older than `age_ms`. It may exceed the high watermark.
///
/// Retention uses append times, which a log has only for whole segments. Between those, timestamps take their place.
async fn find_expired(
    context: &RequestContext,
    partitions: &[PartitionId],
    age_ms: u64,
) -> Vec<Offset> {
    let oldest_ms = context.shard.now().wall.0.saturating_sub(age_ms);
    let by_append = |&partition| Ok(ToLeader(partition, FindAppendedBefore(oldest_ms)));
    let by_timestamp = |&partition| {
        Ok(FindOffset {
            partition,
            query: OffsetQuery::AtOrAfterMs(oldest_ms),
            leader_epoch: None,
            isolation: Isolation::ReadUncommitted,
            reader: None,
        })
    };
    let leaders = context.service.partitions();
    let bounds = leaders.call_each(partitions.iter().map(by_append)).await;
    let first_young = leaders.call_each(partitions.iter().map(by_timestamp)).await;
    let ends = bounds.into_iter().zip(first_young).map(|(bounds, found)| {
        // After a failed lookup, as during an outage of the object store, any message may be too old.
        let (lowest, highest) = bounds.unwrap_or((Offset(u64::MAX), Offset(u64::MAX)));
        let estimate = found.ok().and_then(|found| found.offset);
        estimate.unwrap_or(highest).min(highest).max(lowest)
    });
    ends.collect()
}

/// Adds the groups that have not processed all of `prefixes`.
async fn add_groups(
    service: &Service,
    topic: &str,
    prefixes: &Prefixes,
    preview: &mut DeletionPreview,
) {
    let mut readers = Vec::new();
    let mut is_complete = service.permits(Action::ListGroups);
    let visit = async |listing: GroupListing| {
        let topics = service.groups().listed_topics(&listing);
        if topics.is_none_or(|topics| topics.iter().any(|name| name == topic)) {
            let describe = Action::Group(GroupAccess::Describe, &listing.group);
            if readers.len() < GROUPS_MAX && service.permits(describe) {
                readers.push(listing.group);
            } else {
                is_complete = false;
            }
        }
        ControlFlow::Continue(())
    };
    let listed = service.groups().list("", visit).await;
    preview.has_unknown_groups = !is_complete || listed.is_err();
    for group in readers {
        match count_unprocessed(service, &group, prefixes).await {
            Ok(0) => {}
            Ok(messages) => preview.groups.push(UnprocessedMessages { group, messages }),
            Err(_) => preview.has_unknown_groups = true,
        }
    }
    preview.groups.sort_by_key(|group| Reverse(group.messages));
    // A share group also loses its copies of messages that are no longer in the log.
    let most = preview.groups.first().map_or(0, |group| group.messages);
    preview.messages = preview.messages.max(most);
}

/// Adds the groups for which `topic` holds dead letters.
async fn add_dead_letters(service: &Service, topic: &str, preview: &mut DeletionPreview) {
    let (counts, is_complete) = service.lag().unredriven_in(topic, GROUPS_MAX).await;
    preview.has_unknown_groups |= !is_complete;
    for (group, count) in counts {
        let messages = count.min(preview.messages);
        if messages > 0 {
            preview
                .unredriven
                .push(UnprocessedMessages { group, messages });
        }
    }
    preview
        .unredriven
        .sort_by_key(|group| Reverse(group.messages));
}

/// Adds the groups that have dead letters from the source `topic`.
async fn add_orphaned(service: &Service, topic: TopicId, preview: &mut DeletionPreview) {
    let groups = service.subscriptions().groups_of(topic);
    preview.has_unknown_groups |= groups.len() > GROUPS_MAX;
    for group in groups.into_iter().take(GROUPS_MAX) {
        let tenant = service.viewed_tenant_id();
        let mut logs = service.lag().share_statuses(tenant, &group).await;
        logs.retain(|id, _| id.topic == topic);
        let work = Work::total(&service.lag().work(&group, &logs).await);
        preview.has_unknown_groups |= work.is_incomplete;
        let messages = work.dead_letters;
        if messages > 0 {
            preview
                .orphaned
                .push(UnprocessedMessages { group, messages });
        }
    }
}

/// The lag of the group if the partitions ended with their prefixes.
pub(super) async fn count_unprocessed(
    service: &Service,
    group: &str,
    prefixes: &Prefixes,
) -> Result<u64, Rejection> {
    let mut positions = service.offsets().positions(group).await?;
    let tenant = service.viewed_tenant_id();
    let shares = service.lag().share_statuses(tenant, group).await;
    for partition in shares.keys() {
        positions.entry(*partition).or_default();
    }
    positions.retain(|id, _| prefixes.contains_key(id));
    let logs = positions.keys().map(|id| Ok(prefixes[id]));
    let mut total = 0;
    for lag in combine(&positions, &shares, logs).into_values() {
        let stats = lag.stats?;
        // The unfinished messages of a share group may lie beyond the prefix, or below the log start.
        let first = lag.committed.unwrap_or(Offset::ZERO).get();
        let span = stats.high_watermark.get().saturating_sub(first);
        total += lag.records(&stats).min(span);
    }
    Ok(total)
}
