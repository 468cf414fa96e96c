//! `POST /v1/changes:preview`, and the previews of a topic's and a group's deletion, which are parts of its answer.

use corelog_api::groups::GroupDeletionPreview;
use corelog_api::tenants::TenantQuery;
use corelog_api::topics::{ChangeTopicRequest, DeletionPreview};
use corelog_engine::tenant::TopicAccess;
use corelog_net::http::changes::{Change, GroupName, Report, parse_change};
use corelog_net::http::deletion::validate_deletion_preview;
use corelog_net::http::{HttpResponse, Problem};

use super::messages::{Extent, Subject};
use super::{group, limits, messages, topic, users};
use crate::groups::http::{consequences, offsets};
use crate::http::context::{RequestContext, body_work, offload_if_large};

pub(crate) async fn preview_change(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let work = body_work(&body);
    let report = match offload_if_large(&context.service, work, move || parse_change(&body)).await?
    {
        Some(change) => consequences(context, change).await?,
        None => Report::default(),
    };
    Ok(HttpResponse::json(200, &report.finish()))
}

/// Says what `change` would give up. The futures are boxed, because each is large.
async fn consequences(context: &mut RequestContext, change: Change) -> Result<Report, Problem> {
    match change {
        Change::Topic(name, request) => Box::pin(topic::of_change(context, &name, request)).await,
        Change::TopicDeletion(name) => {
            Box::pin(topic::of_deletion(context, &name, Extent::Topic)).await
        }
        Change::Purge(name, offsets) => {
            Box::pin(topic::of_deletion(context, &name, Extent::Below(offsets))).await
        }
        Change::GroupSettings(GroupName { tenant, group }, values) => {
            context.service = context.service.viewing(tenant.as_deref())?;
            let report = Box::pin(group::of_settings(context, &group, values)).await;
            report.map_err(|problem| problem.with_group(Some(&group)))
        }
        Change::GroupDeletion(GroupName { tenant, group }) => {
            context.service = context.service.viewing(tenant.as_deref())?;
            let report = Box::pin(consequences::of_deletion(context, &group)).await;
            report.map_err(|problem| problem.with_group(Some(&group)))
        }
        Change::Reset(group, request) => {
            let report = Box::pin(offsets::count_reset(context, &group, request)).await;
            report.map_err(|problem| problem.with_group(Some(&group)))
        }
        Change::Config(request) => Box::pin(limits::of_config(context, request)).await,
        Change::Tenant(name, patch) => Box::pin(limits::of_tenant(context, &name, patch)).await,
        Change::QuotaRule(scope, quotas) => Box::pin(limits::of_rule(context, scope, quotas)).await,
        Change::User(name, role, password) => {
            users::of_change(&context.service, &name, role, password)
        }
        Change::UserDeletion(name) => users::of_deletion(&context.service, &name),
    }
}

/// The figures behind the messages that a change of a topic would delete at once.
pub(crate) async fn preview_deletion(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let request = context.parse(validate_deletion_preview).await?;
    let service = &context.service;
    let (subject, extent) = if request.settings.is_empty() {
        let extent = request.offsets.map_or(Extent::Topic, Extent::Below);
        (
            Subject::find(service, TopicAccess::Delete, topic)?,
            Some(extent),
        )
    } else {
        let subject = Subject::find(service, TopicAccess::AlterConfigs, topic)?;
        let change = ChangeTopicRequest {
            settings: request.settings,
            ..ChangeTopicRequest::default()
        };
        let plan = subject.plan(service, change).await?;
        let extent = Extent::of_settings(&subject.settings, &plan.settings, service.lag());
        (subject, extent)
    };
    let preview = match extent {
        Some(extent) => messages::count(context, &subject, &extent).await?,
        None => DeletionPreview::default(),
    };
    Ok(HttpResponse::json(200, &preview))
}

pub(crate) async fn preview_group_deletion(
    context: &mut RequestContext,
    group: &str,
    query: &TenantQuery,
) -> Result<HttpResponse, Problem> {
    let (tenant, group) = (query.tenant.clone(), group.to_owned());
    let warning =
        match consequences(context, Change::GroupDeletion(GroupName { tenant, group })).await {
            // This operation answers for a group with members that it cannot be deleted, and thus loses nothing.
            Err(problem) if problem.kind() == "non_empty_group" => None,
            report => report?.finish().warning,
        };
    Ok(HttpResponse::json(200, &GroupDeletionPreview { warning }))
}
