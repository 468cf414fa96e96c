//! `/v1/cluster/drives`: the drives of all brokers.

use corelog_api::drives as api;
pub use corelog_api::drives::{DriveChange, DriveQuery};
use corelog_engine::disk::DiskLevel;
use corelog_engine::disk_space::SpaceReport;
use corelog_engine::drive::DriveState;
use corelog_engine::health::DriveHealth;
use corelog_engine::ids::BrokerId;

use super::HttpResponse;
use crate::peer::drives::{DriveContent, DriveResult};

/// Builds the response to `GET /v1/cluster/drives`.
pub fn list_response(results: Vec<(BrokerId, DriveResult)>) -> HttpResponse {
    let mut list = api::DriveList {
        drives: Vec::new(),
        missing_brokers: Vec::new(),
    };
    for (broker, result) in results {
        let describe = |(health, content)| describe_drive(broker, health, content);
        match result {
            Ok(drives) => list.drives.extend(drives.into_iter().map(describe)),
            Err(_) => list.missing_brokers.push(broker.get()),
        }
    }
    HttpResponse::json(200, &list)
}

fn describe_drive(broker: BrokerId, health: DriveHealth, mut content: DriveContent) -> api::Drive {
    let state = match health.state {
        DriveState::Online => api::DriveState::Online,
        DriveState::Stalled => api::DriveState::Stalled,
        DriveState::Failed => api::DriveState::Failed,
    };
    content.partitions.sort_unstable();
    api::Drive {
        broker: broker.get(),
        id: health.id.to_string(),
        path: health.path,
        state: state.into(),
        draining: health.is_draining,
        space: health.space.map(describe_space),
        replicas: content.replicas,
        log_bytes: content.log_bytes,
        incoming_replicas: content.incoming,
        incoming_bytes: health.incoming_bytes,
        partitions: content.partitions,
    }
}

fn describe_space(space: SpaceReport) -> api::DriveSpace {
    let level = match space.level {
        DiskLevel::Normal => api::SpaceLevel::Normal,
        DiskLevel::Low => api::SpaceLevel::Low,
        DiskLevel::Full => api::SpaceLevel::Full,
    };
    api::DriveSpace {
        level: level.into(),
        capacity_bytes: space.capacity_bytes,
        free_bytes: space.free_bytes,
        low_free_bytes: space.thresholds.low_free_bytes,
        full_free_bytes: space.thresholds.full_free_bytes,
        write_bytes_per_s: space.write_bytes_per_s,
        full_in_ms: space.full_in_ms,
    }
}

/// What is wrong with a drive. The level of a broker's only drive is reported as a problem of the broker.
pub(super) fn drive_problem(drive: &DriveHealth, is_only_drive: bool) -> Option<String> {
    let space = match drive.state {
        DriveState::Failed => {
            return Some(format!(
                "has failed; to replace it, restart the broker with removed_drives = [\"{}\"], \
                 which gives up any of its replicas that were not rebuilt",
                drive.id
            ));
        }
        DriveState::Stalled => return Some(String::from("does not respond")),
        DriveState::Online => drive.space?,
    };
    let is_urgent = space.fills_soon() || space.level == DiskLevel::Low;
    match (space.level, space.full_in_ms) {
        (_, Some(ms)) if is_urgent => {
            Some(format!("will be full in about {} min", ms.div_ceil(60_000)))
        }
        (DiskLevel::Normal, _) => None,
        _ if is_only_drive => None,
        (DiskLevel::Full, _) if space.lacks_inodes => {
            Some(String::from("is full: it is out of inodes"))
        }
        (DiskLevel::Full, _) => Some(String::from("is full")),
        (DiskLevel::Low, _) if space.lacks_inodes => Some(String::from("is low on inodes")),
        (DiskLevel::Low, _) => Some(String::from("is low on space")),
    }
}

#[cfg(test)]
mod tests {
    use corelog_engine::ids::DriveId;

    use super::*;

    #[test]
    fn prediction_is_a_problem_only_when_the_drive_is_low_or_fills_soon() {
        let problem = |level, minutes: u64| {
            let space = SpaceReport {
                level,
                full_in_ms: Some(minutes * 60_000),
                write_bytes_per_s: 1,
                ..SpaceReport::default()
            };
            let drive = DriveHealth {
                incoming_bytes: 0,
                id: DriveId::ZERO,
                path: String::new(),
                state: DriveState::Online,
                is_draining: false,
                space: Some(space),
            };
            drive_problem(&drive, true).unwrap_or_default()
        };
        assert_eq!(problem(DiskLevel::Normal, 30), "");
        assert_eq!(problem(DiskLevel::Normal, 9), "will be full in about 9 min");
        assert_eq!(problem(DiskLevel::Low, 30), "will be full in about 30 min");
    }
}
