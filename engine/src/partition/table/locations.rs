//! The drive of each partition directory of one core, and the choice of a drive for a new one.

use alloc::vec::Vec;
use core::ops::{Bound, RangeInclusive};

use crate::disk::journal_drive;
use crate::drive::{DriveIndex, DriveSettings, DriveState, DriveStatus};
use crate::ids::{CoreIndex, PartitionId};
use crate::partition_map::PartitionMap;

/// The resolution of free space and load in the weight of a drive.
const STEPS: u64 = 16;

/// Write rates are compared with at least this one, in bytes per second, so that noise on idle drives has no effect.
const BUSY_BYTES_PER_S: u64 = 64 << 20;

/// The factor by which a core prefers the drives on its NUMA node.
const NEAR_WEIGHT: u64 = 3;

#[derive(Debug)]
pub(super) struct Locations {
    /// Empty if there is only one drive.
    drives: PartitionMap<DriveIndex>,
    /// The number of directories on each drive.
    counts: Vec<u64>,
    near: Vec<DriveIndex>,
    core: CoreIndex,
}

impl Locations {
    pub fn new(settings: &DriveSettings, core: CoreIndex) -> Self {
        let mut locations = Self {
            drives: PartitionMap::default(),
            counts: alloc::vec![0; settings.statuses.len()],
            near: settings.near.clone(),
            core,
        };
        for (id, drive) in &settings.locations {
            locations.set(*id, *drive);
        }
        locations
    }

    #[inline]
    pub fn get(&self, id: PartitionId) -> Option<DriveIndex> {
        if self.counts.len() == 1 {
            return Some(DriveIndex(0));
        }
        journal_drive(&id).or_else(|| self.drives.get(&id).copied())
    }

    pub fn set(&mut self, id: PartitionId, drive: DriveIndex) {
        if self.counts.len() > 1 {
            self.remove(id);
            self.drives.insert(id, drive);
            self.counts[drive.get()] += 1;
        }
    }

    pub fn remove(&mut self, id: PartitionId) {
        if let Some(drive) = self.drives.remove(&id) {
            self.counts[drive.get()] -= 1;
        }
    }

    /// Removes the partitions in `range` for which `is_unused` holds.
    pub fn remove_in(
        &mut self,
        range: RangeInclusive<PartitionId>,
        is_unused: impl Fn(PartitionId) -> bool,
    ) {
        let mut from = Bound::Included(*range.start());
        let to = Bound::Included(*range.end());
        while let Some(id) = self.drives.first_in((from, to)) {
            from = Bound::Excluded(id);
            if is_unused(id) {
                self.remove(id);
            }
        }
    }

    /// The partitions on a drive.
    pub fn on(&self, drive: DriveIndex) -> Vec<PartitionId> {
        let matching = self.drives.iter().filter(|(_, other)| **other == drive);
        matching.map(|(id, _)| id).collect()
    }

    /// Returns the drive of a log that is about to open. One that `must_exist` and was not found may be on a failed drive.
    pub fn assign(
        &mut self,
        id: PartitionId,
        must_exist: bool,
        statuses: &[DriveStatus],
    ) -> DriveIndex {
        if let Some(drive) = self.get(id) {
            return drive;
        }
        let may_have_log =
            |drive: &DriveIndex| must_exist && statuses[drive.get()].state == DriveState::Failed;
        let failed = DriveIndex::all(statuses.len()).find(may_have_log);
        let drive = failed
            .or_else(|| self.choose(statuses, |_| true))
            .unwrap_or_default();
        self.set(id, drive);
        drive
    }

    /// Chooses among the eligible drives in the best condition, so that each has directories in proportion to its weight. That is
    /// its free space, reduced by up to half for its load.
    pub fn choose(
        &self,
        statuses: &[DriveStatus],
        is_eligible: impl Fn(&DriveStatus) -> bool,
    ) -> Option<DriveIndex> {
        let count = statuses.len() as u64;
        let drives = DriveIndex::all(statuses.len()).zip(statuses);
        let eligible = drives.filter(|(_, status)| is_eligible(status));
        let mut spare_max = STEPS;
        let mut load_max = BUSY_BYTES_PER_S;
        for status in statuses.iter().filter(|status| status.accepts_replicas()) {
            spare_max = spare_max.max(status.spare_bytes);
            load_max = load_max.max(status.write_bytes_per_s);
        }
        let best = eligible.min_by_key(|(drive, status)| {
            let space = (status.spare_bytes / (spare_max / STEPS)).clamp(1, STEPS);
            let idleness = 2 * STEPS - (status.write_bytes_per_s / (load_max / STEPS)).min(STEPS);
            let nearness = if self.near.contains(drive) {
                NEAR_WEIGHT
            } else {
                1
            };
            // Each core starts at another drive. Otherwise the first replicas of all cores would share one.
            let turn = (u64::from(drive.0) + u64::from(self.core.get())) % count;
            let position = 2 * (self.counts[drive.get()] * count + turn) + 1;
            let condition = (
                status.state == DriveState::Failed,
                status.state == DriveState::Stalled,
                status.level,
                status.is_draining,
                status.is_slow,
            );
            (condition, (position << 24) / (space * idleness * nearness))
        });
        best.map(|(drive, _)| drive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::DiskLevel;
    use crate::ids::{PartitionIndex, TopicId};

    /// The replicas on each of three drives, after each of the `cores` has placed `replicas`.
    fn place(cores: u16, replicas: u32, change: impl Fn(&mut DriveSettings)) -> [u32; 3] {
        let status = DriveStatus {
            spare_bytes: 1 << 40,
            ..DriveStatus::default()
        };
        let mut settings = DriveSettings {
            statuses: alloc::vec![status; 3],
            ..DriveSettings::default()
        };
        change(&mut settings);
        let mut counts = [0; 3];
        for core in 0..cores {
            let mut locations = Locations::new(&settings, CoreIndex(core));
            for partition in (0..replicas).map(PartitionIndex) {
                let id = PartitionId {
                    topic: TopicId([1; 16]),
                    partition,
                };
                counts[locations.assign(id, false, &settings.statuses).get()] += 1;
            }
        }
        counts
    }

    #[test]
    fn cores_with_one_replica_each_use_all_drives() {
        assert_eq!(
            place(96, 1, |drives| drives.statuses[1].spare_bytes += 1 << 36),
            [32; 3]
        );
    }

    #[test]
    fn placement_follows_space_load_and_node() {
        assert_eq!(
            place(1, 100, |drives| drives.statuses[0].spare_bytes *= 2),
            [50, 25, 25]
        );
        assert_eq!(
            place(1, 100, |drives| drives.statuses[0].write_bytes_per_s =
                1 << 30),
            [20, 40, 40]
        );
        assert_eq!(
            place(1, 100, |drives| drives.near.push(DriveIndex(1))),
            [20, 60, 20]
        );
    }

    #[test]
    fn placement_avoids_impaired_drives() {
        let faults: [fn(&mut DriveStatus); 4] = [
            |status| status.state = DriveState::Failed,
            |status| status.state = DriveState::Stalled,
            |status| status.level = DiskLevel::Low,
            |status| status.is_draining = true,
        ];
        for fault in faults {
            assert_eq!(
                place(1, 10, |drives| fault(&mut drives.statuses[0])),
                [0, 5, 5]
            );
        }
    }
}
