//! `/v1/attention`: applies the rules of [`Findings`] to the figures that the health check and the metrics use.
//!
//! Invariant: a caller learns only of the groups, topics and tenants that it may describe.

use std::time::Duration;

use corelog_engine::tenant::{Action, Tenant, TenantAccess};
use corelog_net::http::attention::{Findings, GroupFigures};
use corelog_net::http::cluster_health::ClusterHealth;
use corelog_net::http::{HttpResponse, Problem};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::{clock, timeout};

use super::group_lags::{GroupMetrics, Logs, lags_of, visible_groups};
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::service::{Routing, Service};

/// The time for each step that asks other brokers. One that hangs must not withhold the findings about itself.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists what needs attention. Operators and monitors get the health of the cluster and the findings of all tenants.
pub(crate) async fn list_findings(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let service = &context.service.with_routing(Routing::ClusterWithoutRetries);
    let mut findings = Findings::default();
    if service.sees_all_tenants() {
        let broker = context.shard.settings().broker;
        let view = context.shard.cluster_view();
        let health = service
            .cluster()
            .describe(|image| ClusterHealth::evaluate(broker, image, &view))?;
        findings.check_health(health);
        super::alerts::add_findings(&view, &mut findings);
    }
    check_groups(service, &mut findings).await;
    check_quotas(service, &mut findings).await?;
    // Without valid credentials, everything would have been omitted without an error. After the control lease, an operator still
    // gets the health, and the groups are reported as not examined.
    if !service.sees_all_tenants() {
        service.require_session()?;
    }
    let work = entry_work(findings.count());
    Ok(offload_if_large(service, work, move || findings.response()).await)
}

/// The figures of the groups that the principal may describe.
pub(super) async fn examine_groups(service: &Service) -> ExaminedGroups {
    let listed = timeout(STEP_TIMEOUT, visible_groups(service)).await;
    let (groups, is_complete) = listed.unwrap_or_default();
    let lags = lags_of(service, groups, Logs::new(), STEP_TIMEOUT).await;
    let mut dead_letters = vec![0; lags.series.len()];
    let count_dead_letters = async {
        for (count, series) in dead_letters.iter_mut().zip(&lags.series) {
            let Some(share) = series.share.as_ref().filter(|share| share.unredriven > 0) else {
                continue;
            };
            consume_budget().await;
            let names = (&*series.tenant, &*series.group, &*series.topic);
            let paused_keys = share.paused_keys.saturating_sub(share.gaps);
            *count = service
                .lag()
                .open_dead_letters(
                    names,
                    share.unredriven,
                    paused_keys.saturating_add(share.skipped),
                )
                .await;
        }
    };
    let is_counted = timeout(STEP_TIMEOUT, count_dead_letters).await.is_some();
    let has_failed = lags.omitted_groups > lags.excess_groups;
    ExaminedGroups {
        has_unavailable: !is_complete
            || !is_counted
            || has_failed
            || service.require_session().is_err(),
        has_excess: lags.excess_groups > 0,
        series: lags.series,
        dead_letters,
    }
}

/// The result of [`examine_groups`].
pub(super) struct ExaminedGroups {
    series: Vec<GroupMetrics>,
    /// See [`GroupFigures::dead_letters`].
    dead_letters: Vec<u64>,
    /// Whether groups are missing because their state could not be read.
    pub has_unavailable: bool,
    /// Whether groups are missing because there are too many.
    pub has_excess: bool,
}

impl ExaminedGroups {
    pub fn figures(&self, service: &Service) -> impl Iterator<Item = GroupFigures<'_>> {
        let counted = self.series.iter().zip(&self.dead_letters);
        counted.map(|(series, &dead_letters)| GroupFigures {
            dead_letters,
            ..figures_of(service, series)
        })
    }
}

async fn check_groups(service: &Service, findings: &mut Findings) {
    let groups = examine_groups(service).await;
    for entry in groups.figures(service) {
        consume_budget().await;
        findings.check_group(&entry);
    }
    if groups.has_unavailable {
        findings.note_unavailable_groups();
    }
    if groups.has_excess {
        findings.note_excess_groups();
    }
}

fn figures_of<'a>(service: &Service, series: &'a GroupMetrics) -> GroupFigures<'a> {
    let figures = GroupFigures {
        tenant: &series.tenant,
        group: &series.group,
        topic: &series.topic,
        is_foreign: series.tenant != service.principal().tenant,
        records: series.records,
        backlog: series.backlog.clone(),
        age_ms: series.age_ms,
        net_rate: series.net_rate,
        retention_percent: series.retention_percent,
        held_bytes: series.held_bytes,
        refuses_publishes: series.refuses_publishes,
        lost_records: series.unresolved_records,
        total_lost_records: series.expired_records,
        passed_loss_age_ms: series
            .gave_way_at_ms
            .map(|at_ms| clock::now().wall.0.saturating_sub(at_ms)),
        is_evicted: series.is_evicted,
        ..GroupFigures::default()
    };
    match &series.share {
        Some(share) => GroupFigures {
            held_keys: share.held_keys,
            passed_loss_age_ms: share
                .passed_loss_at_ms
                .map(|at_ms| clock::now().wall.0.saturating_sub(at_ms)),
            gaps: share.gaps,
            paused_keys: share.paused_keys.saturating_sub(share.gaps),
            stalls: &share.stalls,
            sets_aside_too_much: share.refuses_publishes,
            ..figures
        },
        None => figures,
    }
}

async fn check_quotas(service: &Service, findings: &mut Findings) -> Result<(), Problem> {
    let limits = |tenant: &Tenant| (tenant.id, tenant.name.clone(), tenant.quotas.clone());
    let tenants = if service.sees_all_tenants() {
        service.cluster().describe(|image| {
            let tenants = image.registry().tenants();
            Vec::from_iter(
                tenants
                    .filter(|tenant| !tenant.quotas.is_empty())
                    .map(limits),
            )
        })?
    } else if service.permits(Action::Tenant(
        TenantAccess::Describe,
        &service.principal().tenant,
    )) {
        vec![service.tenants().read(None, limits)?]
    } else {
        Vec::new()
    };
    for (id, name, quotas) in tenants {
        consume_budget().await;
        findings.check_quotas(&name, &quotas, &service.tenants().usage(id));
    }
    Ok(())
}
