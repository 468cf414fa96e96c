//! The consequences of quotas and cluster settings. A limit only refuses new work, except that abandoned groups give way to it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use corelog_api::changes::ConsequenceKind::Unprotect;
use corelog_api::config::ChangeConfigRequest;
use corelog_engine::ids::{BrokerId, TenantId};
use corelog_engine::metadata::{ClusterConfigChange, ClusterSetting, GroupType};
use corelog_engine::quota::is_nearly_used_up;
use corelog_engine::request::GroupListing;
use corelog_engine::tenant::{Quota, QuotaChanges, QuotaScope, Quotas, Tenant, TenantPatch};
use corelog_net::http::Problem;
use corelog_net::http::changes::{Report, Scope};
use corelog_net::text::counted;
use corelog_runtime::tenants::consume_budget;

use super::effects::{Effect, of_cluster_setting, of_quota};
use super::messages::GROUPS_MAX;
use crate::groups::http::backlog::Backlog;
use crate::http::context::RequestContext;
use crate::service::Service;

/// A tenant whose usage may have reached a lowered limit.
struct Reached {
    tenant: String,
    /// The name of the quota or the setting.
    limit: &'static str,
}

pub(super) async fn of_config(
    context: &RequestContext,
    request: ChangeConfigRequest,
) -> Result<Report, Problem> {
    let service = &context.service;
    service.require_operator()?;
    let change = ClusterConfigChange {
        broker: request.broker.map(BrokerId),
        replaces: false,
        values: Vec::from_iter(request.settings),
    };
    let change = change.normalized()?;
    service
        .cluster()
        .change_config(change.clone(), true)
        .await?;
    let described = service.cluster().describe_config(None)?;
    let mut reached = Vec::new();
    for (name, value) in &change.values {
        let setting = ClusterSetting::named(name);
        let Some(setting) = setting.filter(|found| of_cluster_setting(*found) == Effect::Limit)
        else {
            continue;
        };
        let current = &described[setting as usize];
        let fallback = current.overridden.first().map(|(_, value)| value);
        let new = value.as_ref().or(fallback).unwrap_or(&current.value);
        let [old, new] = [&current.value, new].map(|text| text.parse().unwrap_or(usize::MAX));
        if new < old {
            reached.extend(with_groups(service, setting, new).await?);
        }
    }
    Ok(of_reached(context, reached).await)
}

/// The tenants that have groups, unless `limit` is on their number and the whole cluster has fewer.
async fn with_groups(
    service: &Service,
    setting: ClusterSetting,
    limit: usize,
) -> Result<Vec<Reached>, Problem> {
    let mut tenants = BTreeSet::<TenantId>::new();
    let mut count = 0;
    for groups in service.groups().of_all_tenants().await {
        let groups = groups?;
        count += groups.len();
        tenants.extend(groups.into_iter().map(|(tenant, _)| tenant));
    }
    let is_reached = setting != ClusterSetting::GroupsPerCoreMax || count >= limit;
    let reached = service.tenants().list(|tenant| {
        (is_reached && tenants.contains(&tenant.id)).then(|| Reached {
            tenant: tenant.name.clone(),
            limit: setting.name(),
        })
    })?;
    Ok(reached.into_iter().flatten().collect())
}

pub(super) async fn of_tenant(
    context: &RequestContext,
    name: &str,
    patch: TenantPatch,
) -> Result<Report, Problem> {
    let tenants = context.service.tenants();
    tenants.alter(name, patch.clone(), true).await?;
    let rules = tenants
        .quota_rules(|scope, quotas| (*scope == QuotaScope::Tenants).then(|| quotas.clone()))?;
    let rule: Quotas = rules.into_iter().flatten().next().unwrap_or_default();
    let changes = patch.quotas.iter();
    let limits = changes.map(|(quota, limit)| (*quota, limit.or(rule.get(quota).copied())));
    let lowered = tenants.read(Some(name), |tenant| Lowered::of(tenant, limits))?;
    Ok(of_lowered(context, vec![lowered]).await)
}

pub(super) async fn of_rule(
    context: &RequestContext,
    scope: QuotaScope,
    quotas: QuotaChanges,
) -> Result<Report, Problem> {
    let tenants = context.service.tenants();
    let applies_to_tenants = scope == QuotaScope::Tenants;
    tenants
        .alter_quota_rule(scope, quotas.clone(), true)
        .await?;
    if !applies_to_tenants {
        return Ok(Report::default());
    }
    let lowered = tenants.list(|tenant| {
        let limits = quotas.iter().map(|(quota, limit)| (*quota, *limit));
        let inherited = limits.filter(|(quota, _)| !tenant.own_quotas.contains_key(quota));
        Lowered::of(tenant, inherited)
    })?;
    Ok(of_lowered(context, lowered).await)
}

/// The quotas of a tenant that a change lowers.
struct Lowered {
    id: TenantId,
    tenant: String,
    limits: Vec<(Quota, u64)>,
}

impl Lowered {
    fn of(tenant: &Tenant, limits: impl Iterator<Item = (Quota, Option<u64>)>) -> Self {
        let limits = limits.filter_map(|(quota, limit)| Some((quota, limit?)));
        let lowered =
            limits.filter(|(quota, limit)| tenant.quotas.get(quota).is_none_or(|old| limit < old));
        Self {
            id: tenant.id,
            tenant: tenant.name.clone(),
            limits: lowered.collect(),
        }
    }
}

/// Compares the usage of each tenant with its lowered quotas.
async fn of_lowered(context: &RequestContext, tenants: Vec<Lowered>) -> Report {
    let mut reached = Vec::new();
    let mut notes = Vec::new();
    for Lowered { id, tenant, limits } in tenants {
        consume_budget().await;
        if limits.is_empty() {
            continue;
        }
        let usage = context.service.tenants().usage(id);
        let used = |quota: &Quota| usage.get(quota).map(|usage| usage.used);
        for (quota, limit) in &limits {
            if let Some(used) = used(quota).filter(|used| used > limit && notes.len() < GROUPS_MAX)
            {
                notes.push(format!(
                    "tenant {tenant} already uses {used} of the quota {}, so requests that need more are delayed or refused",
                    quota.name()
                ));
            }
        }
        let displacing = limits.iter().find(|(quota, limit)| {
            of_quota(*quota) == Effect::Limit
                && used(quota).is_none_or(|used| is_nearly_used_up(used, *limit))
        });
        reached.extend(displacing.map(|(quota, _)| Reached {
            tenant,
            limit: quota.name(),
        }));
    }
    let mut report = of_reached(context, reached).await;
    notes.into_iter().for_each(|note| report.note(note));
    report
}

/// Counts the messages of the abandoned groups of these tenants.
async fn of_reached(context: &RequestContext, reached: Vec<Reached>) -> Report {
    let mut report = Report::default();
    let mut is_complete = reached.len() <= GROUPS_MAX;
    let mut remaining = GROUPS_MAX;
    for Reached { tenant, limit } in reached.iter().take(GROUPS_MAX) {
        // The tenant may have been deleted since.
        let Ok(owner) = context.service.viewing(Some(tenant)) else {
            continue;
        };
        let (groups, are_all) = consumer_groups(&owner, remaining).await;
        is_complete &= are_all;
        remaining -= groups.len();
        for group in &groups {
            match abandoned_messages(context, &owner, group).await {
                None => is_complete = false,
                Some(0) => {}
                Some(messages) => {
                    let text = format!(
                        "the abandoned group {group:.80} of tenant {tenant} gives way to {limit}, and can lose up to {} that it has not processed",
                        counted(messages, "message")
                    );
                    let scope = Scope {
                        topic: None,
                        group: Some(group),
                    };
                    report.add(Unprotect, scope, Some(messages), text);
                }
            }
        }
    }
    if !is_complete {
        let text = "not all groups could be checked; an abandoned one gives way to the lower limit, and can lose its messages";
        report.add(Unprotect, Scope::default(), None, text.to_owned());
    }
    report
}

/// Up to `count_max` consumer groups of the viewed tenant, and whether those are all. A share group never gives way.
async fn consumer_groups(owner: &Service, count_max: usize) -> (Vec<String>, bool) {
    let mut groups = Vec::new();
    let mut are_all = true;
    let visit = async |listing: GroupListing| {
        if listing.group_type != GroupType::Share {
            if groups.len() == count_max {
                are_all = false;
                return ControlFlow::Break(());
            }
            groups.push(listing.group);
        }
        ControlFlow::Continue(())
    };
    let listed = owner.groups().list("", visit).await;
    (groups, are_all && listed.is_ok())
}

/// The unprocessed messages in the topics that a group has abandoned. `None` if that is unknown.
async fn abandoned_messages(context: &RequestContext, owner: &Service, group: &str) -> Option<u64> {
    let subscribed = owner
        .offsets()
        .subscribed_positions(owner.viewed_tenant_id(), group);
    let mut abandoned = subscribed.await.ok()?.topics;
    abandoned.retain(|topic| topic.is_abandoned && !topic.is_evicted);
    if abandoned.is_empty() {
        return Some(0);
    }
    let backlog = Backlog::if_known(context, owner, group, None)
        .await?
        .by_topic();
    let counts = abandoned
        .iter()
        .filter_map(|found| backlog.get(&found.topic));
    Some(counts.copied().fold(0, u64::saturating_add))
}
