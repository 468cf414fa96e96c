//! Measures the free space of each drive, and applies the resulting stages of disk pressure.

use std::time::Duration;

use corelog_engine::disk::DiskLevel;
use corelog_engine::disk_space::{SpaceReport, SpaceTracker};
use corelog_engine::drive::{DriveIndex, DriveState};
use corelog_engine::health::DriveHealth;
use corelog_engine::load::DiskSpace;
use corelog_runtime::clock;
use corelog_runtime::directory::space_blocking;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::drives::Drives;
use super::quotas::QuotaDriver;
use crate::data_directory::ballast;
use crate::mesh::DriveUse;
use crate::resources::Resources;

/// The regular interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Close to the full threshold, free space is checked often enough for this write rate, in bytes per
/// millisecond. The reserve of a small volume would not last for [`CHECK_INTERVAL`].
const WRITE_BYTES_PER_MS: u64 = 2 << 20;

/// The shortest interval between two checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// A handle to the latest measurements, which are in the order of the drives.
#[derive(Clone)]
pub(super) struct SpaceMonitor {
    drives: Drives,
    reports: watch::Sender<Vec<Option<SpaceReport>>>,
    written_bytes: watch::Sender<Vec<u64>>,
}

impl SpaceMonitor {
    pub fn new(drives: Drives) -> Self {
        Self {
            reports: watch::Sender::new(vec![None; drives.list().len()]),
            written_bytes: watch::Sender::new(vec![0; drives.list().len()]),
            drives,
        }
    }

    /// Records the writes of the cores, and applies the pressure of each drive to its tenants.
    pub fn record_use(&self, cores: &[DriveUse], quotas: &QuotaDriver) {
        let reports = self.reports.borrow().clone();
        let tenants = cores.iter().flat_map(|core| &core.tenants);
        let pressures =
            tenants.filter_map(|(drive, tenant)| Some((*tenant, reports[drive.get()]?.pressure)));
        quotas.state().set_drive_pressure(pressures);
        self.written_bytes.send_modify(|totals| {
            for (drive, total) in totals.iter_mut().enumerate() {
                *total = cores
                    .iter()
                    .filter_map(|core| core.written_bytes.get(drive))
                    .sum();
            }
        });
    }

    /// The current state of all drives.
    pub fn describe(&self) -> Vec<DriveHealth> {
        let drives = self.drives.list().iter().zip(self.drives.statuses());
        drives
            .zip(self.reports.borrow().iter())
            .zip(self.drives.incoming_bytes())
            .map(|(((drive, status), report), incoming_bytes)| DriveHealth {
                id: drive.id,
                path: drive.path.to_string_lossy().into_owned(),
                state: status.state,
                is_draining: status.is_draining,
                space: if status.state == DriveState::Failed {
                    None
                } else {
                    *report
                },
                incoming_bytes,
            })
            .collect()
    }

    /// The space of the drives that may receive replicas.
    pub fn total(&self) -> DiskSpace {
        let mut total = DiskSpace::default();
        let usable = self.usable();
        // Replicas first move between the drives of the broker.
        let is_full = usable.iter().all(|report| report.level == DiskLevel::Full);
        for report in usable {
            if is_full {
                total.excess_bytes = total.excess_bytes.saturating_add(report.excess_bytes());
            }
            total.capacity_bytes = total.capacity_bytes.saturating_add(report.capacity_bytes);
            total.spare_bytes = total.spare_bytes.saturating_add(report.spare_bytes());
        }
        total
    }

    /// The online drives. Those that are draining count only if there is no other.
    fn usable(&self) -> Vec<SpaceReport> {
        let mut drives = self.describe();
        drives.retain(|drive| drive.state == DriveState::Online);
        if drives.iter().any(|drive| !drive.is_draining) {
            drives.retain(|drive| !drive.is_draining);
        }
        drives.iter().filter_map(|drive| drive.space).collect()
    }

    /// Measures until the runtime stops. The restrictions on the whole broker are those of its best drive.
    pub async fn run(
        self,
        resources: Resources,
        cores: usize,
        quotas: QuotaDriver,
        level: watch::Sender<DiskLevel>,
    ) {
        let count = self.drives.list().len();
        let apply = |index: DriveIndex, report: SpaceReport| {
            self.reports
                .send_modify(|reports| reports[index.get()] = Some(report));
            let usable = self.usable();
            if let Some(best) = usable
                .iter()
                .min_by_key(|drive| (drive.level, drive.pressure))
            {
                quotas.state().set_disk_pressure(best.pressure);
                level.send_replace(best.level);
            }
            let preallocation = resources.preallocation_limit(count, report.spare_bytes());
            self.drives.update(index, |status| {
                status.level = report.level;
                status.spare_bytes = report.spare_bytes();
                status.reserve_bytes = report.reserve_bytes();
                status.capacity_bytes = report.capacity_bytes;
                let used_bytes = report.capacity_bytes.saturating_sub(report.free_bytes);
                status.used_percent = used_bytes / report.capacity_bytes.div_ceil(100).max(1);
                status.write_bytes_per_s = report.write_bytes_per_s;
                status.preallocation_bytes = Some(preallocation / cores.max(1) as u64);
            });
        };
        join_all(DriveIndex::all(count).map(|index| self.watch(index, &resources, apply))).await;
    }

    async fn watch(
        &self,
        index: DriveIndex,
        resources: &Resources,
        apply: impl Fn(DriveIndex, SpaceReport),
    ) {
        let mut tracker = SpaceTracker::new(resources.disk_settings, clock::monotonic());
        let mut level = DiskLevel::Normal;
        loop {
            let mut interval = CHECK_INTERVAL;
            // A failed check does not mean that the disk is full, so it keeps the current level.
            if let Ok(space) = self.drives.run(index, space_blocking).await {
                tracker.record_inodes(space.total_inodes, space.available_inodes);
                let written_bytes = self.written_bytes.borrow()[index.get()];
                let report = tracker.record(
                    clock::monotonic(),
                    space.total_bytes,
                    space.available_bytes,
                    written_bytes,
                );
                if std::mem::replace(&mut level, report.level) != report.level {
                    tracing::warn!(
                        ?level,
                        free_bytes = report.free_bytes,
                        free_inodes = space.available_inodes,
                        lacks = if report.lacks_inodes { "inodes" } else { "bytes" },
                        disk_low_free_bytes = report.thresholds.low_free_bytes,
                        disk_full_free_bytes = report.thresholds.full_free_bytes,
                        drive = %self.drives.list()[index.get()].path.display(),
                        "free disk space level changed"
                    );
                }
                apply(index, report);
                let adjusted = self
                    .drives
                    .run(index, move |root| Ok(ballast::adjust(root, space)));
                if let Ok(Err(error)) = adjusted.await {
                    tracing::debug!(%error, "failed to adjust the reserved space");
                }
                // Retries and redrives use the reserve of a full drive, and must stop before its end.
                if let headroom @ 1.. = report.headroom_bytes().max(report.reserve_bytes()) {
                    interval = Duration::from_millis(headroom / WRITE_BYTES_PER_MS);
                }
            }
            tokio::time::sleep(interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL)).await;
        }
    }
}
