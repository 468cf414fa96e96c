//! The room on the disk, in levels.

use std::io;
use std::path::Path;
use std::time::Duration;

use corelog_control::ControlError;
use corelog_engine::disk::DiskLevel;
use tokio::sync::watch;

use super::SupportOptions;
use crate::data_directory::DataDirectory;
use crate::mesh::{CoreSenders, ToCore};

/// How often it is looked at.
const SPACE_CHECK: Duration = Duration::from_millis(500);

/// Close to the full threshold, free space is checked often enough for this write rate, in bytes per
/// millisecond. The reserve of a small volume would not last for [`SPACE_CHECK`].
const WRITE_BYTES_PER_MS: u64 = 2 << 20;

/// The shortest interval between two checks.
const SPACE_CHECK_MIN: Duration = Duration::from_millis(20);

/// A folder that is missed so often in a row is gone.
const GONE_LOOKS: u32 = 3;

/// Tells every core how much room there is, whenever that changes.
pub(super) async fn watch_space(
    options: SupportOptions,
    cores: CoreSenders,
    watched: watch::Sender<DiskLevel>,
) {
    let mut level = DiskLevel::Normal;
    let mut preallocation = 0;
    loop {
        let free = free_bytes(&options.data_dir);
        let found = match free {
            Ok(free) => level_of(free, level, &options),
            // Unreadable is not empty: stay where we are.
            Err(_) => level,
        };
        if found != level {
            level = found;
            tracing::warn!(level = ?level, "the room on the disk has changed");
            watched.send_replace(level);
            for core in &cores {
                let _ = core.send(ToCore::DiskLevel(level)).await;
            }
        }
        let mut interval = SPACE_CHECK;
        if let Ok(free) = free {
            let limit = options.resources.preallocation_limit(free) / cores.len().max(1) as u64;
            if std::mem::replace(&mut preallocation, limit) != limit {
                for core in &cores {
                    let _ = core.send(ToCore::PreallocationLimit(limit)).await;
                }
            }
            if let Some(headroom) = free.checked_sub(options.resources.disk_full_bytes) {
                interval = Duration::from_millis(headroom / WRITE_BYTES_PER_MS);
            }
        }
        tokio::time::sleep(interval.clamp(SPACE_CHECK_MIN, SPACE_CHECK)).await;
    }
}

/// Comes back when the data folder was removed under the broker. Its open files take writes all the same, and nobody finds them again.
pub(super) async fn folder_gone(data_dir: &Path) -> ControlError {
    let mut missed = 0;
    while missed < GONE_LOOKS {
        missed = match DataDirectory::is_gone(data_dir) {
            true => missed + 1,
            false => 0,
        };
        tokio::time::sleep(SPACE_CHECK).await;
    }
    ControlError::Storage(format!(
        "{} was removed under the broker",
        data_dir.display()
    ))
}

/// A level is left only once there is a tenth more room than it takes to enter it.
fn level_of(free: u64, present: DiskLevel, options: &SupportOptions) -> DiskLevel {
    let below = |threshold: u64, level: DiskLevel| {
        let slack = if present >= level { threshold / 10 } else { 0 };
        free < threshold.saturating_add(slack)
    };
    if below(options.resources.disk_full_bytes, DiskLevel::Full) {
        DiskLevel::Full
    } else if below(options.resources.disk_low_bytes, DiskLevel::Low) {
        DiskLevel::Low
    } else {
        DiskLevel::Normal
    }
}

fn free_bytes(path: &Path) -> io::Result<u64> {
    crate::uring::directory::space_now(path).map(|space| space.available_bytes)
}
