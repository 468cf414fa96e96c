//! `/v1/definitions`, `/v1/password-hashes`, `/v1/users:restore` and `/v1/users/{user}/password:compare`.

use std::collections::BTreeMap;

use corelog_api::definitions::{
    ComparePasswordRequest, PasswordComparison, RestoreUserRequest, TopicDefinition,
};
use corelog_api::groups::GroupSettingsResponse;
use corelog_api::{Page, TenantPage};
use corelog_engine::metadata::Topic;
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::http::definitions::{
    HASH_FORMAT, group_definitions_response, parse_hash, password_hashes_response,
    topic_definitions_response,
};
use corelog_net::http::{HttpResponse, PageBuilder, Problem, ToEngine};
use corelog_runtime::tenants::consume_budget;

use crate::http::context::{RequestContext, entry_work, offload_if_large};

/// A user's hashes have up to a kilobyte, so that a page with more would exceed its memory.
const PAGE_HASHES_MAX: usize = 1_000;

fn settings_bytes(settings: &BTreeMap<String, String>) -> usize {
    let entries = settings.iter();
    entries.map(|(name, value)| name.len() + value.len()).sum()
}

pub(crate) async fn list_topic_definitions(
    context: &mut RequestContext,
    page: &TenantPage,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(page.tenant.as_deref())?;
    let service = &context.service;
    let definitions = service.definitions();
    let defaults = definitions.new_topic_defaults();
    let mut builder = PageBuilder::new(page.size, |topic: &TopicDefinition| {
        let settings = topic.settings.iter().chain([&topic.inherited_settings]);
        topic.name.len() + settings.map(settings_bytes).sum::<usize>()
    });
    let visit = |topic: &Topic| {
        if topic.internal {
            return std::ops::ControlFlow::Continue(());
        }
        let factor = definitions.intended_replication_factor(topic);
        let mut definition = TopicDefinition {
            name: topic.name.clone(),
            partitions: topic.partition_count(),
            replication_factor: factor as u32,
            has_default_replication: factor == defaults.replication_factor,
            settings: None,
            inherited_settings: BTreeMap::new(),
        };
        if service.permits(Action::Topic(TopicAccess::DescribeConfigs, &topic.name)) {
            definition.settings = Some(topic.settings.explicit_values(topic.partitioner));
            definition.inherited_settings = defaults.inherited_by(topic);
        }
        builder.offer(topic.name.clone(), definition)
    };
    let after = page.after.as_deref().unwrap_or_default();
    service.topics().visit(after, visit).await?;
    let listed = builder.finish();
    let work = entry_work(listed.entries.len());
    Ok(offload_if_large(service, work, || topic_definitions_response(listed)).await)
}

pub(crate) async fn list_group_definitions(
    context: &mut RequestContext,
    page: &TenantPage,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(page.tenant.as_deref())?;
    let service = &context.service;
    let mut builder = PageBuilder::new(page.size, |group: &GroupSettingsResponse| {
        group.group.len() + settings_bytes(&group.settings)
    });
    let mut groups = service.group_settings().configured_groups().await;
    groups.retain(|group| Some(group) > page.after.as_ref());
    for group in groups {
        consume_budget().await;
        let settings = service.group_settings().explicit(&group)?.values().clone();
        let entry = GroupSettingsResponse { group, settings };
        if builder.offer(entry.group.clone(), entry).is_break() {
            break;
        }
    }
    // After a revocation, groups would have been omitted without an error.
    service.require_session()?;
    let listed = builder.finish();
    let work = entry_work(listed.entries.len());
    Ok(offload_if_large(service, work, || group_definitions_response(listed)).await)
}

pub(crate) async fn list_password_hashes(
    context: &RequestContext,
    page: &Page,
) -> Result<HttpResponse, Problem> {
    let page = Page {
        size: page.size.min(PAGE_HASHES_MAX),
        ..page.clone()
    };
    let after = page.after.as_deref().unwrap_or_default();
    let definitions = context.service.definitions();
    let users = definitions.users_with_hashes(after, page.size + 1)?;
    let work = entry_work(users.len());
    let encode = move || password_hashes_response(users, &page);
    Ok(offload_if_large(&context.service, work, encode).await)
}

pub(crate) async fn restore_user(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    context.service.require_operator()?;
    let body = context.read_json().await?;
    let user: RestoreUserRequest = body.parse()?;
    if user.password_hashes.len() > 2 {
        return Err(Problem::invalid(
            "password_hashes may have only one hash for each of the two SCRAM mechanisms",
        ));
    }
    let parsed = user.password_hashes.iter().map(|text| parse_hash(text));
    let credentials: Option<Vec<_>> = parsed.collect();
    let credentials = credentials.ok_or_else(|| Problem::invalid(HASH_FORMAT))?;
    let (name, role) = ((user.tenant, user.name), user.role.to_engine());
    let definitions = context.service.definitions();
    definitions
        .restore_user(name, role, credentials, user.external_login)
        .await?;
    Ok(HttpResponse::no_content())
}

pub(crate) async fn compare_password(
    context: &mut RequestContext,
    user: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let ComparePasswordRequest { password } = body.parse()?;
    let definitions = context.service.definitions();
    let is_current = definitions.is_current_password(user, password).await?;
    Ok(HttpResponse::json(200, &PasswordComparison { is_current }))
}
