//! Counts the messages that a change of a topic would delete at once, and the groups that still need them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use corelog_api::topics::{ChangeTopicRequest, DeletionPreview, UnprocessedMessages};
use corelog_engine::controller::{TopicChange, TopicPlan};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::{Isolation, OffsetQuery, TopicSettings, TopicTag};
use corelog_engine::operation::ToLeader;
use corelog_engine::partition::query::FindAppendedBefore;
use corelog_engine::rejection::DetailedRejection;
use corelog_engine::request::{FindOffset, GroupListing, PartitionDescription};
use corelog_engine::share::{ShareStatus, SubscriptionKind};
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};
use corelog_net::http::Problem;
use corelog_net::http::changes::Scope;
use corelog_net::text::counted;
use corelog_runtime::tenants::consume_budget;
use corelog_tuning::quantity::Unit;

use crate::groups::http::backlog::{Prefixes, count_unprocessed};
use crate::groups::http::lag::retained_bytes;
use crate::groups::service::lag::Lag;
use crate::groups::service::work::Work;
use crate::http::context::RequestContext;
use crate::service::Service;

/// Maximum number of groups that are examined, because each costs a request to its coordinator and its retry logs.
pub(super) const GROUPS_MAX: usize = 100;

/// Maximum number of groups that the warning names.
const NAMED_GROUPS_MAX: usize = 5;

/// The topic of a change, as it is now.
pub(super) struct Subject {
    /// The name in the request, which may include the tenant.
    pub given_name: String,
    pub id: TopicId,
    pub tenant: String,
    pub name: String,
    pub settings: TopicSettings,
    pub tag: TopicTag,
    pub checks_keys: bool,
    partitions: u32,
}

impl Subject {
    pub(super) fn find(
        service: &Service,
        access: TopicAccess,
        name: &str,
    ) -> Result<Self, DetailedRejection> {
        service.topics().read_for(access, name, |topic| Self {
            given_name: name.to_owned(),
            id: topic.id,
            tenant: topic.tenant.clone(),
            name: topic.name.clone(),
            settings: topic.settings.clone(),
            tag: topic.tag(),
            checks_keys: topic.checked_hashes().is_some(),
            partitions: topic.partition_count(),
        })
    }

    /// Has the controller authorize, validate and plan a change.
    pub(super) async fn plan(
        &self,
        service: &Service,
        request: ChangeTopicRequest,
    ) -> Result<TopicPlan, DetailedRejection> {
        let change = TopicChange {
            topic: self.id,
            settings: Vec::from_iter(request.settings),
            partitions: request.partitions,
            moved_slots: request.move_slots,
            validate_only: true,
            ..TopicChange::default()
        };
        service.topics().alter(change).await
    }

    pub(super) fn scope_of<'a>(&'a self, group: Option<&'a str>) -> Scope<'a> {
        let topic = Some(self.given_name.as_str());
        Scope { topic, group }
    }

    fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        let topic = self.id;
        let indexes = (0..self.partitions).map(PartitionIndex);
        indexes.map(move |partition| PartitionId { topic, partition })
    }
}

/// Which messages of a partition a change deletes.
pub(super) enum Extent {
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
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    Continues,
    Ends,
    None,
}

impl Extent {
    /// `None` if the new settings keep everything that the old ones keep.
    pub(super) fn of_settings(
        old: &TopicSettings,
        new: &TopicSettings,
        lag: Lag<'_>,
    ) -> Option<Self> {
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

/// Estimates what a change would delete.
pub(super) async fn count(
    context: &RequestContext,
    topic: &Subject,
    extent: &Extent,
) -> Result<DeletionPreview, Problem> {
    let mut preview = DeletionPreview::default();
    context
        .reserve_entries(3 * topic.partitions as usize)
        .await?;
    let partitions = Vec::from_iter(topic.partitions().filter(|id| extent.affects(*id)));
    let prefixes = measure(context, extent, &partitions, &mut preview).await;
    if let Extent::Beyond { wait, .. } = extent {
        preview.ends_wait = matches!(wait, Wait::Ends);
        preview.waits = matches!(wait, Wait::Continues);
    }
    let mut purged_work = String::new();
    if !prefixes.is_empty() && !extent.spares_unfinished() {
        let owner = context.service.viewing(Some(&topic.tenant))?;
        add_groups(&owner, &topic.name, &prefixes, &mut preview).await;
        match extent {
            Extent::Topic => add_orphaned(&owner, topic.id, &mut preview).await,
            Extent::Below(_) => {
                for behind in preview.groups.iter().take(NAMED_GROUPS_MAX) {
                    purged_work += &describe_purged_work(&owner, &behind.group, &prefixes).await;
                }
            }
            Extent::All | Extent::Beyond { .. } => {}
        }
        add_dead_letters(&owner, &topic.name, &mut preview).await;
    }
    preview.warning =
        describe_loss(&topic.given_name, extent, &preview).map(|loss| loss + &purged_work);
    Ok(preview)
}

/// False only if every partition of the topic is known to be empty.
pub(super) async fn may_have_messages(context: &RequestContext, topic: &Subject) -> bool {
    let service = &context.service;
    let partitions = Vec::from_iter(topic.partitions());
    if !service.permits_topic(TopicAccess::Describe, topic.id)
        || context.reserve_entries(partitions.len()).await.is_err()
    {
        return true;
    }
    let logs = service.partitions().describe(&partitions).await;
    !logs
        .iter()
        .all(|log| log.is_ok_and(|log| length(&log) == 0))
}

/// The messages in `partitions` that are older than `age_ms` and that a group has not processed. `None` if that is unknown.
pub(super) async fn count_expired(
    context: &RequestContext,
    group: &str,
    partitions: &[PartitionId],
    age_ms: u64,
) -> Option<u64> {
    let extent = Extent::Beyond {
        age_ms: Some(age_ms),
        bytes: None,
        drops_remote_tier: false,
        wait: Wait::Ends,
    };
    let mut preview = DeletionPreview::default();
    let prefixes = measure(context, &extent, partitions, &mut preview).await;
    let count = count_unprocessed(&context.service, group, &prefixes).await;
    count.ok().filter(|_| preview.unavailable_partitions == 0)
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

/// The groups of the viewed tenant that may read `topic`, and whether those are all.
pub(super) async fn readers(service: &Service, topic: &str) -> (Vec<String>, bool) {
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
    (readers, is_complete && listed.is_ok())
}

/// Adds the groups that have not processed all of `prefixes`.
async fn add_groups(
    service: &Service,
    topic: &str,
    prefixes: &Prefixes,
    preview: &mut DeletionPreview,
) {
    let (readers, is_complete) = readers(service, topic).await;
    preview.has_unknown_groups = !is_complete;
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
