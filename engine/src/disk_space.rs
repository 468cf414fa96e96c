//! The stages of disk pressure on one volume, and the predicted time until it is full.
//!
//! Invariants:
//! 1. A configured threshold never changes, and the full threshold never exceeds the low one.
//! 2. The write rate raises a derived threshold only up to a small share of the volume, so no burst makes a mostly
//!    free volume reject anything.
//! 3. The thresholds do not fall while the volume is full. Otherwise the rejections would lower the write rate, which
//!    would end the rejections.

use alloc::collections::VecDeque;

use minicbor::{Decode, Encode};

use crate::disk::{DiskLevel, DriveIndex};
use crate::ids::BrokerId;
use crate::quota::DiskPressure;
use crate::time::Monotonic;

/// The space below the full threshold should last for this many seconds of writes.
const RESERVE_S: u64 = 20;

/// The stages between the two thresholds should last for this many seconds of writes.
const STAGES_S: u64 = 300;

/// The time constant of the average write rate.
const RATE_AVERAGE_MS: u64 = 30_000;

/// The time constant with which the thresholds follow a falling write rate.
const RATE_DECAY_MS: u64 = 300_000;

/// The prediction keeps the least free space of each period of this length.
const PERIOD_MS: u64 = 10_000;

/// The prediction needs two minutes of history.
const PERIODS_MIN: usize = 12;

/// The prediction uses at most ten minutes of history.
const PERIODS_MAX: usize = 60;

/// A later time is not predicted, because minutes of history say nothing about it.
const FULL_IN_MS_MAX: u64 = 7 * 24 * 3_600_000;

/// A volume that will be full within this many seconds is a health problem.
const FILLS_SOON_S: u64 = 600;

/// A volume is full with a hundredth of its inodes free, but within these bounds. It is low with four times as many.
const RESERVE_INODES: core::ops::RangeInclusive<u64> = 16..=4_096;

/// The free space below which a disk is at each level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DiskThresholds {
    /// The threshold of [`DiskLevel::Low`].
    #[n(0)]
    pub low_free_bytes: u64,
    /// The threshold of [`DiskLevel::Full`].
    #[n(1)]
    pub full_free_bytes: u64,
}

impl DiskThresholds {
    /// The restrictions on tenants, which tighten after each third of the way from low to full.
    pub fn pressure(self, free_bytes: u64) -> DiskPressure {
        let third = self.low_free_bytes.saturating_sub(self.full_free_bytes) / 3;
        if free_bytes < self.full_free_bytes + third {
            DiskPressure::RejectOverQuota
        } else if free_bytes < self.full_free_bytes + 2 * third {
            DiskPressure::NoBursts
        } else {
            DiskPressure::None
        }
    }

    /// The level that follows `current`. Leaving a level requires 10% more free space than its
    /// threshold, so that the level does not oscillate.
    pub fn level(self, current: DiskLevel, free_bytes: u64) -> DiskLevel {
        let is_below = |threshold: u64, level: DiskLevel| {
            let hysteresis = if current >= level { threshold / 10 } else { 0 };
            free_bytes < threshold.saturating_add(hysteresis)
        };
        if is_below(self.full_free_bytes, DiskLevel::Full) {
            DiskLevel::Full
        } else if is_below(self.low_free_bytes, DiskLevel::Low) {
            DiskLevel::Low
        } else {
            DiskLevel::Normal
        }
    }
}

/// The configured thresholds, of which the full one must not be the higher. `None` derives one for each volume.
#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceSettings {
    /// See [`DiskThresholds::low_free_bytes`].
    pub low_free_bytes: Option<u64>,
    /// See [`DiskThresholds::full_free_bytes`].
    pub full_free_bytes: Option<u64>,
}

impl SpaceSettings {
    /// The thresholds of a volume with this size and write rate.
    pub fn thresholds(self, capacity_bytes: u64, write_bytes_per_s: u64) -> DiskThresholds {
        let bytes_min = (capacity_bytes / 20).clamp(8 << 20, 1 << 30);
        let space_for = |seconds: u64, bytes_max: u64| {
            let written = write_bytes_per_s.saturating_mul(seconds);
            written.clamp(bytes_max / 4, bytes_max).max(bytes_min)
        };
        let reserve = space_for(RESERVE_S, capacity_bytes / 100);
        let reserve = self
            .low_free_bytes
            .map_or(reserve, |low| reserve.min(low / 2));
        let full_free_bytes = self.full_free_bytes.unwrap_or(reserve);
        let stages = space_for(STAGES_S, capacity_bytes / 25);
        DiskThresholds {
            low_free_bytes: self
                .low_free_bytes
                .unwrap_or(full_free_bytes.saturating_add(stages)),
            full_free_bytes,
        }
    }
}

/// The state of a volume at its latest measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SpaceReport {
    /// The size of the file system.
    #[n(0)]
    pub capacity_bytes: u64,
    /// The space that is available to the broker.
    #[n(1)]
    pub free_bytes: u64,
    /// The current thresholds.
    #[n(2)]
    pub thresholds: DiskThresholds,
    /// The level of the free space.
    #[n(3)]
    pub level: DiskLevel,
    /// The stage between the levels low and full.
    #[n(4)]
    pub pressure: DiskPressure,
    /// The average rate of the broker's writes.
    #[n(5)]
    pub write_bytes_per_s: u64,
    /// The predicted time until the level is full. `None` if it is full already, or if the free space does not shrink.
    #[n(6)]
    pub full_in_ms: Option<u64>,
    /// Whether the free inodes, and not the free bytes, determine the level.
    #[n(7)]
    pub lacks_inodes: bool,
}

impl SpaceReport {
    /// The free bytes above the low threshold. Zero unless the level is normal.
    pub fn spare_bytes(&self) -> u64 {
        match self.level {
            DiskLevel::Normal => self
                .free_bytes
                .saturating_sub(self.thresholds.low_free_bytes),
            DiskLevel::Low | DiskLevel::Full => 0,
        }
    }

    /// The free bytes of a full volume. Zero unless it is full.
    pub fn reserve_bytes(&self) -> u64 {
        match self.level {
            DiskLevel::Full => self.free_bytes,
            DiskLevel::Normal | DiskLevel::Low => 0,
        }
    }

    /// Whether the volume is low, or as close to that as the low threshold is to the full one.
    pub fn is_nearly_low(&self) -> bool {
        let DiskThresholds {
            low_free_bytes,
            full_free_bytes,
        } = self.thresholds;
        self.spare_bytes() <= low_free_bytes.saturating_sub(full_free_bytes)
    }

    /// The bytes that a full volume must free to reach the low threshold. Zero unless it is full.
    pub fn excess_bytes(&self) -> u64 {
        match self.level {
            DiskLevel::Full => self
                .thresholds
                .low_free_bytes
                .saturating_sub(self.free_bytes)
                .max(1),
            DiskLevel::Normal | DiskLevel::Low => 0,
        }
    }

    /// The free bytes above the full threshold.
    pub fn headroom_bytes(&self) -> u64 {
        self.free_bytes
            .saturating_sub(self.thresholds.full_free_bytes)
    }

    /// Whether the volume will be full within ten minutes, and the broker still writes fast enough for that.
    pub fn fills_soon(&self) -> bool {
        self.full_in_ms.is_some_and(|ms| ms < FILLS_SOON_S * 1_000)
            && self.headroom_bytes() / FILLS_SOON_S < self.write_bytes_per_s
    }
}

/// A drive for which [`SpaceReport::is_nearly_low`] holds.
#[derive(Clone, Copy, Debug)]
pub struct NearlyLowDrive {
    /// Its broker.
    pub broker: BrokerId,
    /// Its index there.
    pub drive: DriveIndex,
    /// See [`SpaceReport::spare_bytes`].
    pub spare_bytes: u64,
}

/// Follows the free space and the write rate of one volume.
#[derive(Debug)]
pub struct SpaceTracker {
    settings: SpaceSettings,
    report: SpaceReport,
    byte_level: DiskLevel,
    inode_level: DiskLevel,
    measured_at: Monotonic,
    written_bytes: u64,
    /// The rate that the thresholds allow for. It rises with the average, and falls slowly.
    peak_bytes_per_s: u64,
    /// The start and the least free bytes of each recent period. The last one is incomplete.
    periods: VecDeque<(Monotonic, u64)>,
}

impl SpaceTracker {
    /// Creates the tracker of a volume to which nothing was written before `now`.
    pub fn new(settings: SpaceSettings, now: Monotonic) -> Self {
        Self {
            settings,
            report: SpaceReport::default(),
            byte_level: DiskLevel::Normal,
            inode_level: DiskLevel::Normal,
            measured_at: now,
            written_bytes: 0,
            peak_bytes_per_s: 0,
            periods: VecDeque::new(),
        }
    }

    /// Records the inodes of the volume, for the next [`Self::record`]. A `total` of zero means that there is no limit.
    pub fn record_inodes(&mut self, total: u64, free: u64) {
        let reserve = match total {
            0 => 0,
            _ => (total / 100).clamp(*RESERVE_INODES.start(), *RESERVE_INODES.end()),
        };
        let thresholds = DiskThresholds {
            low_free_bytes: 4 * reserve,
            full_free_bytes: reserve,
        };
        self.inode_level = thresholds.level(self.inode_level, free);
    }

    /// Records a measurement. `written_bytes` is the total since the tracker was created.
    pub fn record(
        &mut self,
        now: Monotonic,
        capacity_bytes: u64,
        free_bytes: u64,
        written_bytes: u64,
    ) -> SpaceReport {
        let write_bytes_per_s = self.record_writes(now, written_bytes);
        self.record_free_space(now, free_bytes);
        let thresholds = self
            .settings
            .thresholds(capacity_bytes, self.peak_bytes_per_s);
        // Like a level, a stage is left only with a margin.
        let margin = thresholds
            .low_free_bytes
            .saturating_sub(thresholds.full_free_bytes)
            / 20;
        let kept = thresholds
            .pressure(free_bytes.saturating_sub(margin))
            .min(self.report.pressure);
        self.byte_level = thresholds.level(self.byte_level, free_bytes);
        self.report = SpaceReport {
            capacity_bytes,
            free_bytes,
            thresholds,
            level: self.byte_level.max(self.inode_level),
            lacks_inodes: self.inode_level > self.byte_level,
            pressure: thresholds.pressure(free_bytes).max(kept),
            write_bytes_per_s,
            full_in_ms: None,
        };
        self.report.full_in_ms = self.predict();
        self.report
    }

    /// Returns the new average rate.
    fn record_writes(&mut self, now: Monotonic, total_bytes: u64) -> u64 {
        let elapsed_ms = now.ms_since(core::mem::replace(&mut self.measured_at, now));
        let bytes = total_bytes.saturating_sub(self.written_bytes);
        self.written_bytes += bytes;
        let average = |rate: u64, bytes: u64, over_ms: u64| {
            let sum = rate
                .saturating_mul(over_ms)
                .saturating_add(bytes.saturating_mul(1_000));
            sum / (over_ms + elapsed_ms)
        };
        let rate = average(self.report.write_bytes_per_s, bytes, RATE_AVERAGE_MS);
        if self.report.level != DiskLevel::Full {
            self.peak_bytes_per_s = average(self.peak_bytes_per_s, 0, RATE_DECAY_MS).max(rate);
        }
        rate
    }

    fn record_free_space(&mut self, now: Monotonic, free_bytes: u64) {
        match self.periods.back_mut() {
            Some((start, least)) if now.ms_since(*start) < PERIOD_MS => {
                *least = free_bytes.min(*least)
            }
            _ => self.periods.push_back((now, free_bytes)),
        }
        if self.periods.len() > PERIODS_MAX + 1 {
            self.periods.pop_front();
        }
    }

    /// Compares the least free space in the two halves of the history. Retention frees space in steps, so the slope
    /// between two measurements would predict that a volume in a steady state fills up.
    fn predict(&self) -> Option<u64> {
        let complete = self.periods.len().saturating_sub(1);
        if complete < PERIODS_MIN || self.report.level == DiskLevel::Full {
            return None;
        }
        let middle = complete / 2;
        let least = |range| self.periods.range(range).map(|(_, bytes)| *bytes).min();
        let used_bytes = least(0..middle)?.checked_sub(least(middle..complete)?)?;
        let (from, _) = self.periods[middle];
        let (to, _) = self.periods[complete];
        let scaled = u128::from(self.report.headroom_bytes()) * u128::from(to.ms_since(from));
        let full_in_ms = u64::try_from(scaled.checked_div(used_bytes.into())?).ok()?;
        (full_in_ms <= FULL_IN_MS_MAX).then_some(full_in_ms)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    const GB: u64 = 1_000_000_000;
    const CAPACITY: u64 = 4_000 * GB;

    /// One report per second. `volume` maps the second to the free and the written gigabytes.
    fn run(seconds: u64, volume: impl Fn(u64) -> (u64, u64)) -> Vec<SpaceReport> {
        let mut tracker = SpaceTracker::new(SpaceSettings::default(), Monotonic(0));
        let measure = |second| {
            let (free, written) = volume(second);
            tracker.record(
                Monotonic(second * 1_000_000),
                CAPACITY,
                free * GB,
                written * GB,
            )
        };
        (0..=seconds).map(measure).collect()
    }

    #[test]
    fn thresholds_follow_the_size_and_the_rate_up_to_a_share_of_the_volume() {
        let derive = |capacity, rate| {
            let thresholds = SpaceSettings::default().thresholds(capacity, rate);
            (thresholds.full_free_bytes, thresholds.low_free_bytes)
        };
        assert_eq!(derive(CAPACITY, 0), (10 * GB, 50 * GB));
        assert_eq!(derive(CAPACITY, GB), (20 * GB, 180 * GB));
        assert_eq!(derive(CAPACITY, u64::MAX), (40 * GB, 200 * GB));
        assert_eq!(derive(GB, u64::MAX), (GB / 20, GB / 10));
    }

    #[test]
    fn lack_of_inodes_sets_the_level() {
        let mut tracker = SpaceTracker::new(SpaceSettings::default(), Monotonic(0));
        for (total, free, level) in [
            (0, 0, DiskLevel::Normal),
            (10_000, 399, DiskLevel::Low),
            (10_000, 99, DiskLevel::Full),
            (10_000, 440, DiskLevel::Normal),
        ] {
            tracker.record_inodes(total, free);
            let report = tracker.record(Monotonic(0), 1 << 40, 1 << 39, 0);
            assert_eq!(report.level, level);
            assert_eq!(report.lacks_inodes, level != DiskLevel::Normal);
            assert_eq!(report.spare_bytes() == 0, report.lacks_inodes);
        }
    }

    #[test]
    fn disk_level_has_hysteresis() {
        use DiskLevel::{Full, Low, Normal};
        let thresholds = DiskThresholds {
            low_free_bytes: 200,
            full_free_bytes: 100,
        };
        let mut level = Normal;
        let levels = [200, 199, 99, 109, 110, 219, 220].map(|free_bytes| {
            level = thresholds.level(level, free_bytes);
            level
        });
        assert_eq!(levels, [Normal, Low, Full, Full, Low, Low, Normal]);
    }

    #[test]
    fn configured_thresholds_ignore_the_rate() {
        let settings = SpaceSettings {
            low_free_bytes: Some(7),
            full_free_bytes: Some(5),
        };
        let thresholds = settings.thresholds(CAPACITY, GB);
        assert_eq!(
            (thresholds.full_free_bytes, thresholds.low_free_bytes),
            (5, 7)
        );
    }

    #[test]
    fn each_stage_lasts_most_of_a_minute_at_a_gigabyte_per_second() {
        let reports = run(1_000, |second| (1_000 - second, second));
        let stages = reports.chunk_by(|a, b| (a.level, a.pressure) == (b.level, b.pressure));
        let seconds = Vec::from_iter(stages.map(<[_]>::len));
        assert_eq!(seconds.len(), 5);
        assert!(seconds[1..4].iter().all(|stage| *stage > 50), "{seconds:?}");
        assert_eq!(reports[60].full_in_ms, None);
        assert_eq!(reports[300].full_in_ms.map(|ms| ms / 1_000), Some(680));
        assert!(!reports[300].fills_soon() && reports[400].fills_soon());
    }

    #[test]
    fn full_volume_stays_full_when_the_writes_stop() {
        let reports = run(5_000, |second| (300 - second.min(285), second.min(285)));
        assert!(
            reports[285..]
                .iter()
                .all(|report| report.level == DiskLevel::Full)
        );
    }

    #[test]
    fn low_level_of_a_burst_ends_by_itself() {
        let reports = run(2_000, |second| (150, second.min(60)));
        let mut levels = Vec::from_iter(reports.iter().map(|report| report.level));
        levels.dedup();
        assert_eq!(
            levels,
            [DiskLevel::Normal, DiskLevel::Low, DiskLevel::Normal]
        );
    }

    #[test]
    fn stage_does_not_oscillate_at_its_threshold() {
        let reports = run(10, |second| (36 + second % 2, 0));
        assert!(
            reports
                .iter()
                .all(|report| report.pressure == DiskPressure::NoBursts)
        );
    }

    #[test]
    fn volume_that_retention_keeps_level_is_not_predicted_to_fill() {
        let reports = run(3_000, |second| (600 - second % 128, second));
        assert!(
            reports[300..]
                .iter()
                .all(|report| report.full_in_ms.is_none())
        );
    }
}
