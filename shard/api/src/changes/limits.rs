//! The consequences of quotas and cluster settings. A limit only refuses new work, except that abandoned groups give way to it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use corelog_api::changes::ConsequenceKind::Unprotect;
use corelog_api::config::ChangeConfigRequest;
use corelog_engine::ids::{BrokerId, TenantId};
use corelog_engine::metadata::{ClusterConfigChange, ClusterSetting, GroupType};
use corelog_engine::request::{GroupListing, GroupState};
use corelog_engine::tenant::{Quota, QuotaChanges, QuotaScope, Quotas, Tenant, TenantPatch};
use corelog_net::http::Problem;
use corelog_net::http::changes::{Report, Scope};
use corelog_net::text::counted;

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
    let reached = lowered.reached(&context.service);
    Ok(of_reached(context, Vec::from_iter(reached)).await)
}

pub(super) async fn of_rule(
    context: &RequestContext,
    scope: QuotaScope,
    quotas: QuotaChanges,
) -> Result<Report, Problem> {
    let service = &context.service;
    let tenants = service.tenants();
    // The rules for client ids have only rates.
    tenants
        .alter_quota_rule(scope, quotas.clone(), true)
        .await?;
    let lowered = tenants.list(|tenant| {
        let limits = quotas.iter().map(|(quota, limit)| (*quota, *limit));
        let inherited = limits.filter(|(quota, _)| !tenant.own_quotas.contains_key(quota));
        Lowered::of(tenant, inherited)
    })?;
    let reached = lowered
        .into_iter()
        .filter_map(|tenant| tenant.reached(service));
    Ok(of_reached(context, reached.collect()).await)
}

/// The quotas of a tenant that a change lowers, and to which groups give way.
struct Lowered {
    id: TenantId,
    tenant: String,
    limits: Vec<(Quota, u64)>,
}

impl Lowered {
    fn of(tenant: &Tenant, limits: impl Iterator<Item = (Quota, Option<u64>)>) -> Self {
        let limits = limits.filter_map(|(quota, limit)| Some((quota, limit?)));
        let lowered = limits.filter(|(quota, limit)| {
            of_quota(*quota) == Effect::Limit
                && tenant.quotas.get(quota).is_none_or(|old| limit < old)
        });
        Self {
            id: tenant.id,
            tenant: tenant.name.clone(),
            limits: lowered.collect(),
        }
    }

    /// `None` if the usage is known to be below all of them.
    fn reached(self, service: &Service) -> Option<Reached> {
        self.limits.first()?;
        let usage = service.tenants().usage(self.id);
        let is_reached =
            |(quota, limit): &(Quota, u64)| usage.get(quota).is_none_or(|now| now.used >= *limit);
        let (quota, _) = self.limits.into_iter().find(is_reached)?;
        Some(Reached {
            tenant: self.tenant,
            limit: quota.name(),
        })
    }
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
        let (groups, are_all) = abandoned_groups(&owner, remaining).await;
        is_complete &= are_all;
        remaining -= groups.len();
        for group in &groups {
            let backlog = Backlog::if_known(context, &owner, group, None).await;
            is_complete &= backlog.is_some();
            let messages = backlog.as_ref().map_or(0, Backlog::messages);
            if messages > 0 {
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
    if !is_complete {
        let text = "abandoned groups that could not be checked give way to the lower limit, and can lose their messages";
        report.add(Unprotect, Scope::default(), None, text.to_owned());
    }
    report
}

/// Up to `count_max` abandoned groups of the viewed tenant, and whether those are all.
async fn abandoned_groups(owner: &Service, count_max: usize) -> (Vec<String>, bool) {
    let mut groups = Vec::new();
    let mut are_all = true;
    let visit = async |listing: GroupListing| {
        if listing.group_type != GroupType::Share && listing.state == GroupState::Empty {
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
