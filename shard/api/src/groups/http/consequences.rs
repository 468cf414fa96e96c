//! Says what the deletion or the reset of a group would discard or deliver again, for a person who must confirm it.

use std::collections::BTreeMap;

use corelog_api::groups::GroupDeletionPreview;
use corelog_api::tenants::TenantQuery;
use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::GroupState;
use corelog_engine::share::{ShareStatus, SubscriptionKind};
use corelog_engine::tenant::GroupAccess;
use corelog_net::http::{HttpResponse, Problem};
use corelog_net::text::counted;

use super::lag::combine_exactly;
use crate::groups::service::lag::ShareStatuses;
use crate::groups::service::work::Work;
use crate::http::context::RequestContext;
use crate::service::Service;
use crate::share::service::workers::MEMBERLESS_SESSION_MS;

/// The clauses of a warning, of which those about nothing are left out.
#[derive(Default)]
struct Clauses(Vec<String>);

impl Clauses {
    /// Adds `text`, in which `{}` stands for `count` of `noun`, unless the count is zero.
    fn count(&mut self, count: u64, noun: &str, text: &str) {
        if count > 0 {
            self.0.push(text.replacen("{}", &counted(count, noun), 1));
        }
    }

    fn add_if(&mut self, applies: bool, text: &str) {
        self.0.extend(applies.then(|| text.to_owned()));
    }

    /// Adds the parts of `work` that a deletion and a reset both discard.
    fn add_discarded(&mut self, work: &Work) {
        self.count(work.leased, "lease", "ends {}");
        self.count(
            work.retrying,
            "message",
            "discards the pending retry or redrive of {}",
        );
        self.count(work.gaps, "gap", "passes {} of lost messages");
        self.add_if(
            work.is_incomplete,
            "may discard further work in unavailable partitions",
        );
    }

    fn into_sentence(self, subject: &str) -> Option<String> {
        (!self.0.is_empty()).then(|| format!("{subject} {}", self.0.join("; it ")))
    }
}

/// The statuses of the retry logs that read their source.
fn readers(logs: &ShareStatuses) -> impl Iterator<Item = (&PartitionId, &ShareStatus)> {
    let sharing = logs
        .iter()
        .filter(|(_, log)| log.kind == SubscriptionKind::Share);
    sharing.filter_map(|(id, log)| Some((id, log.status.as_ref().ok()?)))
}

/// Says what the deletion of the group would discard. It needs the same permission as the deletion.
pub(crate) async fn preview_group_deletion(
    context: &mut RequestContext,
    group: &str,
    query: &TenantQuery,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(query.tenant.as_deref())?;
    let service = &context.service;
    service.require_group(GroupAccess::Delete, group)?;
    let description = service.groups().describe(group).await?;
    if description.state == GroupState::Dead {
        return Err(Rejection::GroupIdNotFound.into());
    }
    let mut clauses = Clauses::default();
    // A group with members cannot be deleted.
    if !description.has_blocking_members() {
        let tenant = service.viewed_tenant_id();
        let logs = service.lag().share_statuses(tenant, group).await;
        let mut positions = service.offsets().positions(group).await?;
        for partition in logs.keys() {
            positions.entry(*partition).or_default();
        }
        context.reserve_entries(2 * positions.len()).await?;
        let lags = combine_exactly(service, group, &positions, &logs).await;
        let mut work = Work::total(&service.lag().work(group, &logs).await);
        let mut unprocessed = 0_u64;
        for lag in lags.values() {
            match &lag.stats {
                Ok(stats) => unprocessed = unprocessed.saturating_add(lag.records(stats)),
                // The offsets of a deleted topic remain for a while.
                Err(Rejection::UnknownTopicOrPartition) => {}
                Err(_) => work.is_incomplete = true,
            }
        }
        clauses.count(
            unprocessed,
            "message",
            "deletes its position, although it has not processed up to {}",
        );
        clauses.count(
            work.dead_letters,
            "dead letter",
            "gives up {}, which can then be neither listed nor redriven",
        );
        clauses.add_discarded(&work);
        let has_retained_skips = readers(&logs).any(|(id, status)| {
            let stats = lags.get(id).and_then(|lag| lag.stats.ok());
            stats.is_some_and(|log| status.totals.may_have_skipped_from(log.log_start_offset))
        });
        clauses.add_if(
            has_retained_skips,
            "forgets which messages were skipped or canceled, so a new group of this name would receive them",
        );
        let idle_ms = readers(&logs).filter_map(|(_, status)| status.memberless_idle_ms);
        let idle_ms = idle_ms.chain(description.standalone_idle_ms).min();
        if let Some(idle_ms) = idle_ms.filter(|idle_ms| *idle_ms < MEMBERLESS_SESSION_MS) {
            clauses.0.push(format!(
                "lets a client that used the group {} s ago, if that still runs, create it again and repeat the messages that it has processed",
                idle_ms / 1_000
            ));
        }
    }
    let warning = clauses.into_sentence(&format!("deleting group {group}"));
    Ok(HttpResponse::json(200, &GroupDeletionPreview { warning }))
}

/// Says what a reset to `targets`, which are partitions of `topic`, would discard or revive. It would pass `skipped`
/// unprocessed messages. The repetition of acknowledged messages is the purpose of a reset, and is not mentioned.
pub(super) async fn of_reset(
    service: &Service,
    (group, topic): (&str, &str),
    targets: &[(PartitionId, Offset)],
    skipped: u64,
) -> Option<String> {
    let mut clauses = Clauses::default();
    let text = format!("skips up to {{}} of topic {topic} that the group has not processed");
    clauses.count(skipped, "message", &text);
    let targets = BTreeMap::from_iter(targets.iter().copied());
    let tenant = service.viewed_tenant_id();
    let mut logs = service.lag().share_statuses(tenant, group).await;
    // The dead letters of a consumer group do not depend on its offsets.
    logs.retain(|id, log| targets.contains_key(id) && log.kind != SubscriptionKind::Consumer);
    let work = Work::total(&service.lag().work(group, &logs).await);
    if readers(&logs).any(|(id, status)| targets[id] < status.read_offset) {
        clauses.count(
            work.dead_letters,
            "dead letter",
            "delivers up to {} again; one before the new offset is given up instead if it pauses a key",
        );
    } else {
        clauses.count(
            work.pausing,
            "dead letter",
            "resumes the keys of {}, which can then no longer be redriven",
        );
    }
    clauses.add_discarded(&work);
    clauses.add_if(
        readers(&logs).any(|(id, status)| status.totals.may_have_skipped_from(targets[id])),
        "delivers messages that were skipped or canceled",
    );
    clauses.into_sentence(&format!("resetting group {group}"))
}
