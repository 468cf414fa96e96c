//! `/health/live` and `/health/ready`.

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::CoreIndex;
use corelog_net::http::cluster_health::quorum_problem;
use corelog_net::http::{HttpResponse, health_response};
use corelog_runtime::channel::reply;
use corelog_runtime::timeout;

use crate::mesh::{CoreReport, ToCore};
use crate::shard::Shard;

/// A core that does not report its status within this time counts as not ready.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Always 200: responding at all shows that the process is live.
pub(super) fn live() -> HttpResponse {
    health_response(Ok(()))
}

/// 200 while the broker has a controller, all logs are open and the disk is not full.
pub(super) async fn ready(shard: &Rc<Shard>) -> HttpResponse {
    let reports = collect_reports(shard).await;
    let reports: Vec<CoreReport> = reports.into_iter().map(|(_, report)| report).collect();
    let cores = usize::from(shard.settings().cores);
    let problem = quorum_problem(&shard.cluster_view());
    match problem.or_else(|| not_ready_reason(&reports, cores, shard.is_stopping())) {
        None => health_response(Ok(())),
        Some(reason) => health_response(Err(&reason)),
    }
}

/// Collects the status of every core that responds within [`REPORT_TIMEOUT`].
pub(super) async fn collect_reports(shard: &Rc<Shard>) -> Vec<(CoreIndex, CoreReport)> {
    let mut pending = Vec::new();
    for (index, inbox) in (0_u16..).zip(shard.core_senders()) {
        let (sender, receiver) = reply();
        if index != shard.core().get() && inbox.try_send(ToCore::Report(sender)).is_ok() {
            pending.push((CoreIndex(index), receiver));
        }
    }
    let mut reports = vec![(shard.core(), shard.report())];
    let receive_all = async {
        for (index, receiver) in pending {
            if let Ok(report) = receiver.await {
                reports.push((index, report));
            }
        }
    };
    // On timeout, return the reports received so far.
    let _ = timeout(REPORT_TIMEOUT, receive_all).await;
    reports.sort_by_key(|(index, _)| *index);
    reports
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
