//! Metrics for the controller quorum, broker availability, disk space and the log.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::health::ClusterView;
use corelog_engine::rejection::Rejection;
use corelog_runtime::core::blocking;
use corelog_runtime::directory::{Space, space_blocking};
use corelog_runtime::timeout;

use super::exposition::Exposition;
use crate::log_limiter::suppressed_total;
use crate::service::Service;
use crate::shard::Shard;

/// A file system that hangs must not block the scrape.
const SPACE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct HealthMetrics {
    pub(super) view: Arc<ClusterView>,
    pub(super) is_controller: bool,
    pub(super) brokers: usize,
    pub(super) offline_brokers: usize,
    pub(super) space: Option<Space>,
    pub(super) dropped_audit_entries: Vec<(&'static str, u64)>,
}

impl HealthMetrics {
    pub(super) async fn collect(shard: &Shard, service: &Service) -> Result<Self, Rejection> {
        let directory = shard.settings().data_dir.clone();
        let space = timeout(SPACE_TIMEOUT, blocking(move || space_blocking(&directory))).await;
        let view = shard.cluster_view();
        service.cluster().describe(|image| {
            let brokers = || {
                image
                    .brokers()
                    .filter(|(_, broker)| !broker.is_decommissioned())
            };
            Self {
                is_controller: view.controller == Some(shard.settings().broker),
                brokers: brokers().count(),
                offline_brokers: brokers()
                    .filter(|(id, _)| !view.is_online(image, *id))
                    .count(),
                space: space.and_then(Result::ok),
                dropped_audit_entries: shard.audit.dropped().into(),
                view,
            }
        })
    }

    pub(super) fn encode(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let (view, space) = (&self.view, self.space.as_ref());
        let gauges = [
            (
                "corelog_quorum_available",
                "1 if this broker is in contact with a controller that has a quorum",
                Some(u64::from(view.controller.is_some())),
            ),
            (
                "corelog_quorum_voters",
                "Voters in the controller quorum",
                Some(view.voters as u64),
            ),
            (
                "corelog_quorum_reachable_voters",
                "Voters that respond to this broker",
                Some(view.reachable_voters as u64),
            ),
            (
                "corelog_controller_active",
                "1 if this broker is the controller",
                Some(u64::from(self.is_controller)),
            ),
            (
                "corelog_controller_id",
                "Broker id of the controller; absent if there is none",
                view.controller.map(|id| u64::from(id.get())),
            ),
            (
                "corelog_cluster_brokers",
                "Brokers in the cluster",
                Some(self.brokers as u64),
            ),
            (
                "corelog_cluster_offline_brokers",
                "Brokers that are down",
                Some(self.offline_brokers as u64),
            ),
            (
                "corelog_disk_free_bytes",
                "Space available to the broker in its data directory",
                space.map(|space| space.available_bytes),
            ),
            (
                "corelog_disk_capacity_bytes",
                "Size of the file system that holds the data directory",
                space.map(|space| space.total_bytes),
            ),
        ];
        for (name, help, value) in gauges {
            out.gauges(name, help, value.map(|value| (Vec::new(), value)))?;
        }
        out.counters(
            "corelog_audit_entries_dropped",
            "Audit entries lost because a queue was full or a write failed",
            self.dropped_audit_entries
                .iter()
                .map(|(log, count)| (vec![("log", String::from(*log))], *count)),
        )?;
        out.counters(
            "corelog_suppressed_log_lines",
            "Log lines dropped by the rate limit",
            [(Vec::new(), suppressed_total())],
        )
    }
}
