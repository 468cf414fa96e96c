//! Metrics for each drive.

use std::fmt;

use corelog_engine::disk::DiskLevel;
use corelog_engine::disk_space::SpaceReport;
use corelog_engine::drive::DriveState;
use corelog_engine::health::DriveHealth;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use crate::mesh::DriveReport;

/// The label of the most severe condition of a drive.
fn condition(drive: &DriveHealth) -> &'static str {
    match (drive.state, drive.space.map(|space| space.level)) {
        (DriveState::Failed, _) => "failed",
        (DriveState::Stalled, _) => "stalled",
        (_, Some(DiskLevel::Full)) => "full",
        (_, Some(DiskLevel::Low)) => "low",
        _ if drive.is_draining => "draining",
        _ => "online",
    }
}

fn labels(drive: &DriveHealth) -> Labels {
    vec![("drive", drive.path.clone())]
}

impl Snapshot {
    pub(super) fn drive_space(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let drives = &self.health.drives;
        let each = |value: fn(SpaceReport) -> Option<u64>| {
            drives
                .iter()
                .filter_map(move |drive| Some((labels(drive), value(drive.space?)?)))
        };
        let total = |value: fn(SpaceReport) -> u64| {
            let values = drives.iter().filter_map(|drive| drive.space.map(value));
            values
                .reduce(u64::saturating_add)
                .map(|sum| (Labels::new(), sum))
        };
        out.gauges(
            "corelog_disk_free_bytes",
            "Space available to the broker on all drives",
            total(|space| space.free_bytes),
        )?;
        out.gauges(
            "corelog_disk_capacity_bytes",
            "Size of the file systems of all drives",
            total(|space| space.capacity_bytes),
        )?;
        out.gauges(
            "corelog_drive_free_bytes",
            "Space available to the broker on the drive",
            each(|space| Some(space.free_bytes)),
        )?;
        out.gauges(
            "corelog_drive_incoming_bytes",
            "Bytes that the current move to the drive has copied",
            drives
                .iter()
                .map(|drive| (labels(drive), drive.incoming_bytes)),
        )?;
        out.gauges(
            "corelog_drive_capacity_bytes",
            "Size of the drive's file system",
            each(|space| Some(space.capacity_bytes)),
        )?;
        out.gauges(
            "corelog_drive_low_threshold_bytes",
            "Free space below which the drive is low",
            each(|space| Some(space.thresholds.low_free_bytes)),
        )?;
        out.gauges(
            "corelog_drive_full_threshold_bytes",
            "Free space below which the drive is full",
            each(|space| Some(space.thresholds.full_free_bytes)),
        )?;
        out.gauges(
            "corelog_drive_full_in_seconds",
            "Predicted time until the drive is full; absent unless its free space shrinks",
            each(|space| Some(space.full_in_ms? / 1_000)),
        )
    }

    pub(super) fn drive_activity(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let drives = &self.health.drives;
        let states = drives.iter().map(|drive| {
            let mut labels = labels(drive);
            labels.push(("state", String::from(condition(drive))));
            (labels, 1)
        });
        out.gauges(
            "corelog_drive_state",
            "1 for the first of `failed`, `stalled`, `full`, `low`, `draining` and `online` that applies",
            states,
        )?;
        out.counters(
            "corelog_drive_moves",
            "Replicas that moved to another drive of this broker",
            self.by_core(|core| core.counters.drive_moves),
        )?;
        if !self.has_all_cores() {
            return Ok(());
        }
        // Another drive may be mounted at the last path of a failed one.
        let has_own_path = |(index, drive): &(usize, &DriveHealth)| {
            drives[..*index]
                .iter()
                .all(|other| other.path != drive.path)
        };
        let each = |value: fn(&DriveReport) -> u64| {
            drives
                .iter()
                .enumerate()
                .filter(has_own_path)
                .map(move |(index, drive)| {
                    let reports = self
                        .cores
                        .iter()
                        .filter_map(|(_, core)| core.drives.get(index));
                    (labels(drive), reports.map(value).sum::<u64>())
                })
        };
        out.gauges(
            "corelog_drive_replicas",
            "Replicas on the drive",
            each(|drive| drive.replicas.len() as u64),
        )?;
        out.gauges(
            "corelog_drive_incoming_replicas",
            "Replicas that are moving to the drive",
            each(|drive| drive.incoming.len() as u64),
        )?;
        out.gauges(
            "corelog_drive_operations",
            "Operations on the drive that are in flight or queued",
            each(|drive| (drive.operations.in_flight + drive.operations.waiting) as u64),
        )?;
        out.counters(
            "corelog_drive_written_bytes",
            "Bytes that the cores wrote to the drive",
            each(|drive| drive.written_bytes),
        )?;
        out.counters(
            "corelog_drive_errors",
            "Operations on the drive that failed",
            each(|drive| drive.errors),
        )
    }
}
