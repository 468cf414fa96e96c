//! `/health/live` and `/health/ready`.

use corelog_engine::disk::DiskLevel;
use corelog_net::http::cluster_health::quorum_problem;
use corelog_net::http::{HttpResponse, health_response};

use crate::mesh::CoreReport;
use crate::service::Service;
use crate::shard::Shard;

/// Always 200: responding at all shows that the process is live.
pub(super) fn live() -> HttpResponse {
    health_response(Ok(()))
}

/// 200 while the broker has a controller, all logs are open and the disk is not full.
pub(super) async fn ready(shard: &Shard, service: &Service) -> HttpResponse {
    let reports = service.core_reports().await;
    let reports: Vec<CoreReport> = reports.into_iter().map(|(_, report)| report).collect();
    let cores = usize::from(shard.settings().cores);
    let problem = quorum_problem(&shard.cluster_view());
    match problem.or_else(|| not_ready_reason(&reports, cores, shard.is_stopping())) {
        None => health_response(Ok(())),
        // The reason includes counts over all tenants.
        Some(_) if !service.is_operator() => health_response(Err("the broker is not ready")),
        Some(reason) => health_response(Err(&reason)),
    }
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
        let (opened, logs) = (sum(|report| report.opened.0), sum(|report| report.opened.1));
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

    fn report(is_ready: bool, opened: (usize, usize)) -> CoreReport {
        CoreReport {
            io_backend: crate::IoBackend::IoUring,
            shard_counters: Default::default(),
            is_ready,
            opened,
            counters: Default::default(),
            budget_bytes: (0, 0),
            tail_cache_bytes: 0,
            producer_state_bytes: (0, 0),
            preallocated_bytes: 0,
            connections_max: 0,
            connections: (0, 0),
            partitions: HashMap::new(),
            follower_lag: 0,
            tenant_cpu: Vec::new(),
            tenant_disk: Vec::new(),
            disk_operations: (0, 0),
            disk_level: DiskLevel::Normal,
        }
    }

    #[test]
    fn unready_core_fails_readiness_and_reports_progress() {
        let reports = [report(true, (3, 3)), report(false, (1, 4))];
        assert_eq!(
            not_ready_reason(&reports, 2, false).unwrap(),
            "4 of 7 logs are open"
        );
        let reports = [report(true, (3, 3)), report(false, (4, 4))];
        assert!(
            not_ready_reason(&reports, 2, false)
                .unwrap()
                .contains("loading")
        );
        let reports = [report(true, (3, 3)), report(true, (4, 4))];
        assert_eq!(not_ready_reason(&reports, 2, false), None);
    }

    #[test]
    fn unresponsive_core_full_disk_or_shutdown_fails_readiness() {
        let mut reports = [report(true, (3, 3))];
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
