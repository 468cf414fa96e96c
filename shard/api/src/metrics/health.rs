//! Metrics for the controller quorum, broker availability and the log.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use corelog_api::Open;
use corelog_api::cluster::BrokerState;
use corelog_engine::cluster_clock::ClockStatus;
use corelog_engine::health::{ClusterView, DriveHealth};
use corelog_engine::metadata::DemotionCause;
use corelog_engine::metadata::RebalanceState;
use corelog_engine::rejection::Rejection;
use corelog_net::http::cluster::broker_state;
use corelog_runtime::timeout;

use super::exposition::Exposition;
use crate::log_limiter::{dropped_total, suppressed_total};
use crate::service::Service;
use crate::shard::Shard;

/// A support thread that hangs must not block the scrape.
const DRIVES_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct HealthMetrics {
    pub(super) view: Arc<ClusterView>,
    pub(super) is_controller: bool,
    pub(super) sickness: Option<DemotionCause>,
    pub(super) clock: ClockStatus,
    pub(super) brokers: usize,
    pub(super) offline_brokers: usize,
    pub(super) rebalance: RebalanceState,
    /// `None` until this broker has registered.
    pub(super) state: Option<BrokerState>,
    pub(super) feature_level: u32,
    pub(super) is_upgrade_pending: bool,
    pub(super) stored_settings: usize,
    pub(super) drives: Vec<DriveHealth>,
    pub(super) dropped_audit_entries: Vec<(&'static str, u64)>,
}

impl HealthMetrics {
    pub(super) async fn collect(shard: &Shard, service: &Service) -> Result<Self, Rejection> {
        let drives = timeout(DRIVES_TIMEOUT, service.drives().local()).await;
        let view = shard.cluster_view();
        let local = shard.settings().broker;
        let hung_disk = view.hung_disks.get(&local).map(|_| DemotionCause::HungDisk);
        service.cluster().describe(|image| {
            let brokers = || {
                image
                    .brokers()
                    .filter(|(_, broker)| !broker.is_decommissioned())
            };
            Self {
                is_controller: view.controller == Some(shard.settings().broker),
                sickness: view.demoted.get(&local).copied().or(hung_disk),
                clock: view.clocks.get(&local).copied().unwrap_or_default(),
                state: image
                    .broker(local)
                    .map(|broker| broker_state(image, &view, local, broker)),
                brokers: brokers().count(),
                rebalance: image.rebalance(),
                offline_brokers: brokers()
                    .filter(|(id, _)| !view.is_online(image, *id))
                    .count(),
                feature_level: image.feature_level().0,
                is_upgrade_pending: image.next_feature_level().is_some(),
                stored_settings: image.config_of(shard.settings().broker).stored_count(),
                drives: drives.and_then(Result::ok).unwrap_or_default(),
                dropped_audit_entries: shard.audit.dropped().into(),
                view,
            }
        })
    }

    fn encode_vitals(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let vitals = self.view.vitals.as_ref();
        out.gauges(
            "corelog_broker_sick",
            "1 if this broker is demoted or its disk hangs, for `hung_disk`, `slow_disk`, `stalled_core` or `lossy_network`",
            [(
                vec![(
                    "cause",
                    String::from(self.sickness.map_or("none", DemotionCause::label)),
                )],
                u64::from(self.sickness.is_some()),
            )],
        )?;
        out.thousandths(
            "corelog_disk_probe_seconds",
            "Median duration of a durable write of one block",
            vitals
                .filter(|vitals| !vitals.has_failed_probe)
                .map(|vitals| (Vec::new(), vitals.disk_ms.typical)),
        )?;
        out.thousandths(
            "corelog_disk_read_probe_seconds",
            "Median duration of a direct read of one block",
            vitals
                .and_then(|vitals| vitals.read_ms)
                .map(|ms| (Vec::new(), ms.typical)),
        )?;
        out.gauges(
            "corelog_slow_drives",
            "Drives that are much slower than the fastest one of this broker",
            vitals.map(|vitals| (Vec::new(), vitals.slow_drives.len() as u64)),
        )?;
        out.thousandths(
            "corelog_stall_seconds",
            "Median of the longest stall of the process or a core in each half second",
            vitals.map(|vitals| (Vec::new(), vitals.stall_ms.typical)),
        )?;
        let links = vitals.iter().flat_map(|vitals| &vitals.loss_permille);
        out.thousandths(
            "corelog_link_loss_ratio",
            "Median share of the TCP segments to another broker that were lost",
            links.map(|(peer, loss)| (vec![("peer", peer.to_string())], loss.typical)),
        )
    }

    pub(super) fn encode(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let view = &self.view;
        let gauges = [
            (
                "corelog_quorum_available",
                "1 if this broker is in contact with a controller that has a quorum",
                Some(u64::from(view.controller.is_some())),
            ),
            (
                "corelog_quorum_voters",
                "Voters in the controller quorum",
                Some(view.voters.len() as u64),
            ),
            (
                "corelog_quorum_reachable_voters",
                "Voters that respond to this broker",
                Some(view.reachable_voters as u64),
            ),
            (
                "corelog_cluster_restart_hazards",
                "Conditions under which the next restart or reconnection of a broker would fail",
                Some((view.hazards.len() + view.differing_settings.len()) as u64),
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
                "corelog_cluster_feature_level",
                "Feature level of the cluster",
                Some(u64::from(self.feature_level)),
            ),
            (
                "corelog_cluster_upgrade_pending",
                "1 if all brokers are upgraded and the upgrade is not finalized",
                Some(u64::from(self.is_upgrade_pending)),
            ),
            (
                "corelog_stored_settings",
                "Settings whose value this broker takes from the metadata",
                Some(self.stored_settings as u64),
            ),
            (
                "corelog_rebalance_running",
                "1 while replicas move to even out the brokers",
                Some(u64::from(self.rebalance == RebalanceState::Running)),
            ),
            (
                "corelog_rebalance_cancelled",
                "1 while a cancellation suspends automatic rebalancing",
                Some(u64::from(self.rebalance == RebalanceState::Cancelled)),
            ),
        ];
        for (name, help, value) in gauges {
            out.gauges(name, help, value.map(|value| (Vec::new(), value)))?;
        }
        out.gauges(
            "corelog_broker_state",
            "1, with the state that the cluster's status shows for this broker",
            self.state
                .map(|state| (vec![("state", Open::Known(state).to_string())], 1_u64)),
        )?;
        self.encode_vitals(out)?;
        out.thousandths(
            "corelog_clock_skew_seconds",
            "How far the system clock is ahead of the cluster time; 0 within one second",
            [(Vec::new(), self.clock.skew_ms)],
        )?;
        out.gauges(
            "corelog_clock_expiry_lag_seconds",
            "Forward steps of the time that do not count toward the age of data yet",
            [(Vec::new(), self.clock.expiry_lag_ms / 1_000)],
        )?;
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
        )?;
        out.counters(
            "corelog_dropped_log_lines",
            "Log lines lost because standard error was blocked or a write to it failed",
            [(Vec::new(), dropped_total())],
        )
    }
}
