//! `/health/live` and `/health/ready`.

use std::cell::Cell;
use std::rc::Rc;

use corelog_engine::disk::DiskLevel;
use corelog_engine::time::Monotonic;
use corelog_net::http::redundancy::quorum_problem;
use corelog_net::http::{HttpResponse, Problem, health_response};

use crate::http::context::RequestContext;
use crate::mesh::CoreReport;
use crate::semaphore::Semaphore;
use crate::service::Service;
use crate::shard::Shard;

/// How long the result of a readiness check is reused for clients other than operators and monitors. A check visits
/// every partition, and needs no credentials.
const READINESS_CACHE_MS: u64 = 200;

thread_local! {
    /// Whether the broker was ready, and when that result expires.
    static READINESS: Cell<(bool, Monotonic)> = Cell::default();
    static READINESS_PERMIT: Rc<Semaphore> = Semaphore::new(1);
}

/// Always 200: responding at all shows that the process is live.
pub(crate) async fn live(_: &RequestContext) -> Result<HttpResponse, Problem> {
    Ok(health_response(Ok(())))
}

/// 200 while the broker has a controller, all logs are open and the disk is not full.
pub(crate) async fn ready(context: &RequestContext) -> Result<HttpResponse, Problem> {
    Ok(readiness(&context.shard, &context.service).await)
}

async fn readiness(shard: &Shard, service: &Service) -> HttpResponse {
    if shard.lacks_operator() {
        return health_response(Err(
            "the cluster has no operator; set initial_operator_password_file",
        ));
    }
    if service.sees_all_tenants() {
        let problem = readiness_problem(shard, service).await;
        return health_response(problem.as_deref().map_or(Ok(()), Err));
    }
    let _permit = READINESS_PERMIT.with(Rc::clone).acquire().await;
    let (mut is_ready, expires) = READINESS.get();
    if shard.now().monotonic >= expires {
        is_ready = readiness_problem(shard, service).await.is_none();
        READINESS.set((is_ready, shard.now().monotonic.plus_ms(READINESS_CACHE_MS)));
    }
    // The reason includes counts over all tenants.
    health_response(is_ready.then_some(()).ok_or("the broker is not ready"))
}

async fn readiness_problem(shard: &Shard, service: &Service) -> Option<String> {
    // A slow broker stays ready. A whole zone can be demoted for minutes, which would exhaust a disruption budget.
    let view = shard.cluster_view();
    let broker = shard.settings().broker;
    if view.has_hung_disk(broker) {
        return view.sickness(broker);
    }
    let reports = service.cluster().core_reports().await;
    let reports: Vec<CoreReport> = reports.into_iter().map(|(_, report)| report).collect();
    let cores = usize::from(shard.settings().cores);
    let problem = quorum_problem(&shard.cluster_view());
    problem.or_else(|| not_ready_reason(&reports, cores, shard.is_leaving()))
}

fn not_ready_reason(reports: &[CoreReport], cores: usize, is_stopping: bool) -> Option<String> {
    if is_stopping {
        return Some(String::from("the broker is stopping"));
    }
    if reports.len() < cores {
        return Some(format!("{} of {cores} cores responded", reports.len()));
    }
    if !reports.iter().all(|report| report.is_ready) {
        let sum = |count: fn(&CoreReport) -> usize| reports.iter().map(count).sum::<usize>();
        let opened = sum(|report| report.open_logs);
        let logs = sum(|report| report.logs);
        return Some(if opened < logs {
            format!("{opened} of {logs} logs are open")
        } else {
            format!("all {logs} logs are open; group coordinators are loading")
        });
    }
    if reports
        .iter()
        .any(|report| report.disk_level == DiskLevel::Full)
    {
        return Some(String::from(
            "the disk is full: publishes are rejected, reads are still served",
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn report(is_ready: bool, open_logs: usize, logs: usize) -> CoreReport {
        CoreReport {
            io_backend: corelog_runtime::IoBackend::IoUring,
            shard_counters: Default::default(),
            is_ready,
            open_logs,
            logs,
            counters: Default::default(),
            budget_used_bytes: 0,
            budget_bytes: 0,
            tail_cache_bytes: 0,
            hot_keys: Vec::new(),
            load: 0,
            leader_load: 0,
            producer_state_bytes: 0,
            producer_state_bytes_max: 0,
            preallocated_bytes: 0,
            connections_max: 0,
            kafka_connections: 0,
            http_connections: 0,
            partitions: HashMap::new(),
            activity: HashMap::new(),
            share_stalls: Vec::new(),
            share_memory_bytes: 0,
            open_transactions: 0,
            oldest_transaction_ms: 0,
            io_totals: Default::default(),
            busy_us: 0,
            tenant_cpu: Vec::new(),
            tenant_disk: Vec::new(),
            drives: Vec::new(),
            disk_operations: corelog_shard::disk_queue::QueueDepths {
                in_flight: 0,
                waiting: 0,
            },
            disk_level: DiskLevel::Normal,
        }
    }

    #[test]
    fn unready_core_fails_readiness_and_reports_progress() {
        let reports = [report(true, 3, 3), report(false, 1, 4)];
        assert_eq!(
            not_ready_reason(&reports, 2, false).unwrap(),
            "4 of 7 logs are open"
        );
        let reports = [report(true, 3, 3), report(false, 4, 4)];
        assert!(
            not_ready_reason(&reports, 2, false)
                .unwrap()
                .contains("loading")
        );
        let reports = [report(true, 3, 3), report(true, 4, 4)];
        assert_eq!(not_ready_reason(&reports, 2, false), None);
    }

    #[test]
    fn unresponsive_core_full_disk_or_shutdown_fails_readiness() {
        let mut reports = [report(true, 3, 3)];
        assert_eq!(
            not_ready_reason(&reports, 2, false).unwrap(),
            "1 of 2 cores responded"
        );
        assert!(
            not_ready_reason(&reports, 1, true)
                .unwrap()
                .contains("stopping")
        );
        reports[0].disk_level = DiskLevel::Low;
        assert_eq!(not_ready_reason(&reports, 1, false), None);
        reports[0].disk_level = DiskLevel::Full;
        assert!(
            not_ready_reason(&reports, 1, false)
                .unwrap()
                .contains("full")
        );
    }
}
