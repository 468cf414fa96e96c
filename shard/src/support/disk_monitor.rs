//! Monitors free disk space and the existence of the data directory.

use std::path::Path;
use std::time::Duration;

use corelog_control::ControlError;
use corelog_engine::broker::DiskThresholds;
use corelog_engine::disk::DiskLevel;
use corelog_engine::load::DiskSpace;
use corelog_runtime::directory::space_blocking;
use tokio::sync::watch;

use super::SupportOptions;
use super::health_monitor::HealthMonitor;
use crate::data_directory::DataDirectory;
use crate::mesh::{CoreSenders, ToCore};

/// The regular interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Close to the full threshold, free space is checked often enough for this write rate, in bytes per
/// millisecond. The reserve of a small volume would not last for [`CHECK_INTERVAL`].
const WRITE_BYTES_PER_MS: u64 = 2 << 20;

/// The shortest interval between two checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Consecutive failed checks after which the data directory counts as removed.
const MISSING_CHECKS_MAX: u32 = 3;

/// Notifies every core when the disk level or the preallocation limit changes.
pub(super) async fn watch_space(
    options: SupportOptions,
    cores: CoreSenders,
    level_sender: watch::Sender<DiskLevel>,
    health: HealthMonitor,
) {
    let mut level = DiskLevel::Normal;
    let mut preallocation = 0;
    let thresholds = DiskThresholds {
        low_free_bytes: options.resources.disk_low_free_bytes,
        full_free_bytes: options.resources.disk_full_free_bytes,
    };
    loop {
        let mut interval = CHECK_INTERVAL;
        // A failed check does not mean that the disk is full, so it keeps the current level.
        if let Ok(space) = space_blocking(&options.data_dir) {
            let free = space.available_bytes;
            health
                .quotas
                .state()
                .set_disk_pressure(thresholds.pressure(free));
            health.disk_space.send_replace(DiskSpace {
                capacity_bytes: space.total_bytes,
                spare_bytes: free.saturating_sub(thresholds.low_free_bytes),
            });
            let new_level = thresholds.level(level, free);
            if std::mem::replace(&mut level, new_level) != new_level {
                tracing::warn!(
                    ?level,
                    free_bytes = free,
                    disk_low_free_bytes = thresholds.low_free_bytes,
                    disk_full_free_bytes = thresholds.full_free_bytes,
                    "free disk space level changed"
                );
                level_sender.send_replace(level);
                for core in &cores {
                    let _ = core.send(ToCore::DiskLevel(level)).await;
                }
            }
            let limit = options.resources.preallocation_limit(free) / cores.len().max(1) as u64;
            if std::mem::replace(&mut preallocation, limit) != limit {
                for core in &cores {
                    let _ = core.send(ToCore::PreallocationLimit(limit)).await;
                }
            }
            if let Some(headroom) = free.checked_sub(options.resources.disk_full_free_bytes) {
                interval = Duration::from_millis(headroom / WRITE_BYTES_PER_MS);
            }
        }
        tokio::time::sleep(interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL)).await;
    }
}

/// Completes when the data directory has been removed. Writes to its open files would still
/// succeed, but their data would be lost.
pub(super) async fn wait_for_directory_removal(data_dir: &Path) -> ControlError {
    let mut missed = 0;
    while missed < MISSING_CHECKS_MAX {
        missed = if DataDirectory::is_removed(data_dir) {
            missed + 1
        } else {
            0
        };
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    ControlError::Storage(format!(
        "{} was removed while the broker was running",
        data_dir.display()
    ))
}
