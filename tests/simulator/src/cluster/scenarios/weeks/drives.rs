//! Gives each broker a drive with room for a few hundred kilobytes, and reports its free space as a broker's support thread does.
//!
//! A drive has the committed batches of its replicas from their log starts. Segments are far larger than these drives, so the
//! files themselves would never shrink.

use std::collections::BTreeMap;

use corelog_engine::disk::DiskLevel;
use corelog_engine::disk_space::{SpaceReport, SpaceSettings, SpaceTracker};
use corelog_engine::drive::{DriveIndex, DriveState, DriveStatus};
use corelog_engine::effect::Event;
use corelog_engine::health::{ClusterView, DriveHealth};
use corelog_engine::ids::{BrokerId, DriveId};
use corelog_engine::time::Monotonic;

use crate::cluster::world::World;
use crate::violation::CheckResult;

/// The reserve is not scaled down like the rest, because a retry log needs a few messages of it whatever the size of the drive.
const RESERVE_BYTES: u64 = 1 << 20;

const SMALL_BYTES: u64 = RESERVE_BYTES + (280 << 10);
const LARGE_BYTES: u64 = 1 << 30;

/// A small drive is nearly low at 160 KiB of data, low at 220 KiB and full at 280 KiB.
const THRESHOLDS: SpaceSettings = SpaceSettings {
    low_free_bytes: Some(RESERVE_BYTES + (60 << 10)),
    full_free_bytes: Some(RESERVE_BYTES),
};

#[derive(Debug)]
struct Drive {
    capacity_bytes: u64,
    tracker: SpaceTracker,
    report: Option<SpaceReport>,
}

#[derive(Debug)]
pub(super) struct SmallDrives(BTreeMap<BrokerId, Drive>);

impl SmallDrives {
    /// At least one drive is small.
    pub fn new(world: &mut World) -> Self {
        let brokers = world.broker_ids();
        let small = world.rng.pick(&brokers);
        let drive = |id| {
            let is_small = id == small || world.rng.one_in(2);
            let drive = Drive {
                capacity_bytes: if is_small { SMALL_BYTES } else { LARGE_BYTES },
                tracker: SpaceTracker::new(THRESHOLDS, Monotonic(0)),
                report: None,
            };
            (id, drive)
        };
        Self(brokers.into_iter().map(drive).collect())
    }

    /// Ends the shortage at the next measurement.
    pub fn enlarge(&mut self) {
        for drive in self.0.values_mut() {
            drive.capacity_bytes = LARGE_BYTES;
        }
    }

    fn reports(&self) -> impl Iterator<Item = SpaceReport> {
        self.0.values().filter_map(|drive| drive.report)
    }

    /// Whether a drive is nearly low, or worse.
    pub fn is_short(&self) -> bool {
        self.reports().any(|report| report.is_nearly_low())
    }

    pub fn worst_level(&self) -> DiskLevel {
        let levels = self.reports().map(|report| report.level);
        levels.max().unwrap_or_default()
    }

    /// Measures the drives of the running brokers, and passes the results to their cores.
    pub fn measure(&mut self, world: &mut World) -> CheckResult {
        let mut view = ClusterView::default();
        for (&id, drive) in &mut self.0 {
            if let Some(used_bytes) = used_bytes(world, id) {
                let free_bytes = drive.capacity_bytes.saturating_sub(used_bytes);
                let now = Monotonic(world.now_us);
                let report = (drive.tracker).record(now, drive.capacity_bytes, free_bytes, 0);
                drive.report = Some(report);
                report_to_cores(world, id, &report)?;
            }
            let health = DriveHealth {
                id: DriveId::ZERO,
                path: String::new(),
                state: DriveState::Online,
                is_draining: false,
                space: drive.report,
                incoming_bytes: 0,
            };
            view.drives.insert(id, vec![health]);
        }
        let processes = world.brokers.iter_mut();
        for process in processes.filter_map(|broker| broker.incarnation.as_mut()) {
            for core in &mut process.cores {
                core.state.follow_cluster_view(&view);
            }
        }
        Ok(())
    }
}

/// `None` until the broker has opened its logs.
fn used_bytes(world: &World, id: BrokerId) -> Option<u64> {
    let cores = world.broker(id).running_cores();
    if cores.is_empty() || !cores.iter().all(|core| core.state.is_ready()) {
        return None;
    }
    let replicas = cores.iter().flat_map(|core| core.state.replicas());
    let batches = replicas.flat_map(|replica| {
        let log = replica.log();
        let committed = (world.invariants).committed_from(replica.partition(), log.start().get());
        committed.take_while(|committed| committed.batch.end <= log.end().get())
    });
    Some(
        batches
            .map(|committed| committed.batch.bytes.len() as u64)
            .sum(),
    )
}

fn report_to_cores(world: &mut World, id: BrokerId, report: &SpaceReport) -> CheckResult {
    let status = DriveStatus {
        level: report.level,
        reserve_bytes: report.reserve_bytes(),
        capacity_bytes: report.capacity_bytes,
        ..DriveStatus::default()
    };
    if std::mem::replace(&mut world.broker_mut(id).drives[0], status) == status {
        return Ok(());
    }
    world.step_cores(id, || Event::Drive(DriveIndex(0), status))
}
