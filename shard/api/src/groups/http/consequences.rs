//! Says what the deletion or the reset of a group would discard or deliver again, for a person who must confirm it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use corelog_api::changes::ConsequenceKind::{self, Delete, Revive, Skip};
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::metadata::TopicTag;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::GroupState;
use corelog_engine::share::{ShareStatus, SubscriptionKind};
use corelog_engine::tenant::GroupAccess;
use corelog_net::http::Problem;
use corelog_net::http::changes::{Report, Scope, require_counted};
use corelog_net::text::counted;
use hyper::header::IF_MATCH;

use super::backlog::{Backlog, progress_of};
use crate::groups::service::lag::ShareStatuses;
use crate::groups::service::offsets::Positions;
use crate::groups::service::work::Work;
use crate::http::context::RequestContext;
use crate::service::Service;
use crate::share::service::workers::MEMBERLESS_SESSION_MS;

/// The consequences of one action on a group, of which those about nothing are left out.
struct Clauses<'a> {
    /// The subject of the first clause, such as `deleting group ledger`.
    subject: String,
    scope: Scope<'a>,
    report: Report,
}

impl<'a> Clauses<'a> {
    fn new(action: &str, group: &'a str, topic: Option<&'a str>) -> Self {
        Self {
            subject: format!("{action} group {group}"),
            scope: Scope {
                topic,
                group: Some(group),
            },
            report: Report::default(),
        }
    }

    fn add(&mut self, kind: ConsequenceKind, count: Option<u64>, text: &str) {
        let subject = std::mem::replace(&mut self.subject, "it".to_owned());
        let text = format!("{subject} {text}");
        self.report.add(kind, self.scope, count, text);
    }

    /// Adds `text`, in which `{}` stands for `count` of `noun`, unless the count is zero.
    fn count(&mut self, kind: ConsequenceKind, count: u64, noun: &str, text: &str) {
        if count > 0 {
            let text = text.replacen("{}", &counted(count, noun), 1);
            self.add(kind, Some(count), &text);
        }
    }

    /// Adds the parts of `work` that a deletion and a reset both discard.
    fn add_discarded(&mut self, work: &Work) {
        self.count(Delete, work.leased, "lease", "ends {}");
        let retries = "discards the pending retry or redrive of {}";
        self.count(Delete, work.retrying, "message", retries);
        self.count(Skip, work.gaps, "gap", "passes {} of lost messages");
        if work.is_incomplete {
            let text = "may discard further work in unavailable partitions";
            self.add(Delete, None, text);
        }
    }
}

/// The statuses of the retry logs that read their source.
fn readers(logs: &ShareStatuses) -> impl Iterator<Item = (&PartitionId, &ShareStatus)> {
    let sharing = logs
        .iter()
        .filter(|(_, log)| log.kind == SubscriptionKind::Share);
    sharing.filter_map(|(id, log)| Some((id, log.status.as_ref().ok()?)))
}

/// Changes when the group is created again, commits, or gets or resolves a dead letter. Later publishes do not change it.
fn tag_of(
    service: &Service,
    group: &str,
    (positions, logs): &(Positions, ShareStatuses),
) -> Result<TopicTag, Rejection> {
    let mut hasher = DefaultHasher::new();
    for subscribed in service.subscriptions().list(group)? {
        subscribed.retry_topic.hash(&mut hasher);
    }
    for (id, offset) in positions.iter().filter(|(_, offset)| offset.is_some()) {
        (id.topic, id.partition, offset).hash(&mut hasher);
    }
    for status in logs.values().flat_map(|log| &log.status) {
        status.totals.unredriven().hash(&mut hasher);
    }
    Ok(TopicTag(hasher.finish() as u32))
}

/// Fails if the request to delete the group has an `If-Match` header, and the group is not as its preview has counted it.
pub(super) async fn require_unchanged(
    context: &RequestContext,
    group: &str,
) -> Result<(), Problem> {
    let Some(if_match) = context.header(IF_MATCH) else {
        return Ok(());
    };
    let service = &context.service;
    service.require_group(GroupAccess::Delete, group)?;
    let tag = tag_of(service, group, &progress_of(service, group).await?)?;
    require_counted(Some(if_match), tag, &format!("group {group}"))
}

/// Says what the deletion of the group would discard.
pub(crate) async fn of_deletion(context: &RequestContext, group: &str) -> Result<Report, Problem> {
    let service = &context.service;
    service.require_group(GroupAccess::Delete, group)?;
    let description = service.groups().describe(group).await?;
    if description.state == GroupState::Dead {
        return Err(Rejection::GroupIdNotFound.into());
    }
    // The preview fails like the deletion, which members that leave in between could otherwise pass uncounted.
    if !description.members.is_empty() {
        return Err(Rejection::NonEmptyGroup.into());
    }
    let mut clauses = Clauses::new("deleting", group, None);
    let progress = progress_of(service, group).await?;
    clauses
        .report
        .confine_to(tag_of(service, group, &progress)?);
    let backlog = Backlog::measure(context, service, group, progress).await?;
    let Backlog { logs, lags } = &backlog;
    let mut work = Work::total(&service.lag().work(group, logs).await);
    work.is_incomplete |= !backlog.is_complete();
    clauses.count(
        Delete,
        backlog.messages(),
        "message",
        "deletes its position, although it has not processed up to {}",
    );
    clauses.count(
        Delete,
        work.dead_letters,
        "dead letter",
        "gives up {}, which can then be neither listed nor redriven",
    );
    clauses.add_discarded(&work);
    let has_retained_skips = readers(logs).any(|(id, status)| {
        let stats = lags.get(id).and_then(|lag| lag.stats.ok());
        stats.is_some_and(|log| status.totals.may_have_skipped_from(log.log_start_offset))
    });
    if has_retained_skips {
        let text = "forgets which messages were skipped or canceled, so a new group of this name would receive them";
        clauses.add(Revive, None, text);
    }
    let idle_ms = readers(logs).filter_map(|(_, status)| status.memberless_idle_ms);
    let idle_ms = idle_ms.chain(description.standalone_idle_ms).min();
    if let Some(idle_ms) = idle_ms.filter(|idle_ms| *idle_ms < MEMBERLESS_SESSION_MS) {
        let text = format!(
            "lets a client that used the group {} s ago, if that still runs, create it again and repeat the messages that it has processed",
            idle_ms / 1_000
        );
        clauses.add(Revive, None, &text);
    }
    Ok(clauses.report)
}

/// Says what a reset to `targets`, which are partitions of `topic`, would discard or revive. It would pass `skipped`
/// unprocessed messages. The repetition of acknowledged messages is the purpose of a reset, and is not mentioned.
pub(super) async fn of_reset(
    service: &Service,
    (group, topic): (&str, &str),
    targets: &[(PartitionId, Offset)],
    skipped: u64,
) -> Report {
    let mut clauses = Clauses::new("resetting", group, Some(topic));
    let text = format!("skips up to {{}} of topic {topic} that the group has not processed");
    clauses.count(Skip, skipped, "message", &text);
    let targets = BTreeMap::from_iter(targets.iter().copied());
    let tenant = service.viewed_tenant_id();
    let mut logs = service.lag().share_statuses(tenant, group).await;
    // The dead letters of a consumer group do not depend on its offsets.
    logs.retain(|id, log| targets.contains_key(id) && log.kind != SubscriptionKind::Consumer);
    let work = Work::total(&service.lag().work(group, &logs).await);
    if readers(&logs).any(|(id, status)| targets[id] < status.read_offset) {
        clauses.count(
            Revive,
            work.dead_letters,
            "dead letter",
            "delivers up to {} again; one before the new offset is given up instead if it pauses a key",
        );
    } else {
        clauses.count(
            Skip,
            work.pausing,
            "dead letter",
            "resumes the keys of {}, which can then no longer be redriven",
        );
    }
    clauses.add_discarded(&work);
    if readers(&logs).any(|(id, status)| status.totals.may_have_skipped_from(targets[id])) {
        clauses.add(
            Revive,
            None,
            "delivers messages that were skipped or canceled",
        );
    }
    clauses.report
}
