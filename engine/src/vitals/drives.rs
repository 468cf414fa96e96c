//! Compares the drives of one broker with each other.
//!
//! Invariant: the fastest drive is never slow. It stands for the broker, which is therefore demoted only if all its drives are sick.

use alloc::vec::Vec;

use super::{DiskProbe, Reading, SAMPLE_INTERVAL_MS, SLOW_DISK_MS, Vitals, Window, is_outlier};
use crate::drive::DriveIndex;

/// Consecutive samples after which a drive becomes slow (3 s).
const CONFIRMATION_SAMPLES: u32 = 6;

/// Consecutive samples after which it no longer is (30 s).
const RECOVERY_SAMPLES: u32 = 60;

/// A broker that reads this much in one interval (32 MiB/s) delays its probes itself, as any other would with that load.
const BUSY_READ_BYTES: u64 = 16 << 20;

/// The probes of one drive in one interval.
#[derive(Clone, Copy, Debug)]
pub struct DriveSample {
    /// The durable write.
    pub write: DiskProbe,
    /// The direct read.
    pub read: DiskProbe,
    /// The bytes that the broker has read from storage meanwhile.
    pub read_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct ProbeHistory {
    window: Window,
    ms: Reading,
    pending_ms: u32,
    has_failed: bool,
}

impl ProbeHistory {
    fn record(&mut self, probe: DiskProbe) {
        let (completed_ms, pending_ms) = match probe {
            DiskProbe::Completed(duration_ms) => (duration_ms, 0),
            DiskProbe::Failed => (self.window.0[0], self.pending_ms),
            DiskProbe::Pending => (0, self.pending_ms.saturating_add(SAMPLE_INTERVAL_MS)),
        };
        self.pending_ms = pending_ms;
        self.ms = self.window.push(completed_ms.max(pending_ms));
        self.has_failed = probe == DiskProbe::Failed;
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct DriveHistory {
    write: ProbeHistory,
    read: ProbeHistory,
    is_slow: bool,
    /// The consecutive samples that contradict `is_slow`.
    contrary_samples: u32,
}

impl DriveHistory {
    fn record(&mut self, sample: DriveSample) {
        self.write.record(sample.write);
        // No queue explains a read that takes several seconds.
        let is_hung = self.read.pending_ms >= CONFIRMATION_SAMPLES * SAMPLE_INTERVAL_MS;
        let mut window = self.read.window;
        self.read.record(sample.read);
        if sample.read_bytes >= BUSY_READ_BYTES && !is_hung {
            self.read.ms = window.push(0);
            self.read.window = window;
        }
    }

    /// Sorts the fastest drive first.
    fn rank(&self) -> (bool, u32) {
        let typical_ms = self.write.ms.typical.max(self.read.ms.typical);
        // One late write is noise.
        let hung_ms = self.write.pending_ms.saturating_sub(SAMPLE_INTERVAL_MS);
        (self.write.has_failed, typical_ms.max(hung_ms))
    }

    fn compare_with(&mut self, fastest: &Self) {
        let probes = [(self.write, fastest.write), (self.read, fastest.read)];
        let seems_slow = probes.iter().any(|(own, other)| {
            !own.has_failed
                && !other.has_failed
                && is_outlier(own.ms.typical, other.ms.high, SLOW_DISK_MS, self.is_slow)
        });
        let required = if self.is_slow {
            RECOVERY_SAMPLES
        } else {
            CONFIRMATION_SAMPLES
        };
        self.contrary_samples += 1;
        if seems_slow == self.is_slow || self.contrary_samples >= required {
            self.is_slow = seems_slow;
            self.contrary_samples = 0;
        }
    }
}

/// The recent samples of each drive that is online.
#[derive(Debug, Default)]
pub(super) struct DriveHistories(Vec<Option<DriveHistory>>);

impl DriveHistories {
    /// Returns vitals with only the values of the disk.
    pub fn record(&mut self, samples: &[Option<DriveSample>]) -> Vitals {
        self.0.resize(samples.len(), None);
        for (history, sample) in self.0.iter_mut().zip(samples) {
            match sample {
                Some(sample) => history.get_or_insert_default().record(*sample),
                None => *history = None,
            }
        }
        // A drive that is recovering must not end that early by being a little faster than the others.
        let fastest = self.0.iter_mut().flatten().min_by_key(|drive| {
            let (has_failed, ms) = drive.rank();
            (has_failed, ms.max(SLOW_DISK_MS), drive.is_slow, ms)
        });
        let Some(fastest) = fastest else {
            return Vitals {
                has_failed_probe: true,
                ..Vitals::default()
            };
        };
        fastest.is_slow = false;
        fastest.contrary_samples = 0;
        let fastest = *fastest;
        for drive in self.0.iter_mut().flatten() {
            drive.compare_with(&fastest);
        }
        let is_slow = |index: &DriveIndex| self.0[index.get()].is_some_and(|drive| drive.is_slow);
        Vitals {
            disk_ms: fastest.write.ms,
            disk_pending_ms: fastest.write.pending_ms,
            has_failed_probe: fastest.write.has_failed,
            read_ms: (!fastest.read.has_failed).then_some(fastest.read.ms),
            slow_drives: DriveIndex::all(samples.len()).filter(is_slow).collect(),
            ..Vitals::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DiskProbe::{Completed, Pending};
    use super::*;

    const FAST: DriveSample = DriveSample {
        write: Completed(1),
        read: Completed(1),
        read_bytes: 0,
    };
    const SLOW_WRITES: DriveSample = DriveSample {
        write: Completed(200),
        ..FAST
    };
    const SLOW_READS: DriveSample = DriveSample {
        read: Completed(200),
        ..FAST
    };
    const HUNG_READS: DriveSample = DriveSample {
        read: Pending,
        ..FAST
    };

    fn run(drives: &mut DriveHistories, seconds: u32, samples: [DriveSample; 2]) -> Vitals {
        for _ in 1..2 * seconds {
            drives.record(&samples.map(Some));
        }
        drives.record(&samples.map(Some))
    }

    #[test]
    fn one_sick_drive_is_slow_and_leaves_the_broker_healthy() {
        for sick in [
            SLOW_WRITES,
            SLOW_READS,
            HUNG_READS,
            DriveSample {
                write: Pending,
                ..FAST
            },
        ] {
            let drives = &mut DriveHistories::default();
            let healthy = run(drives, 5, [FAST; 2]);
            assert_eq!(run(drives, 4, [sick, FAST]), healthy);
            let expected = Vitals {
                slow_drives: [DriveIndex(0)].into(),
                ..healthy.clone()
            };
            assert_eq!(run(drives, 3, [sick, FAST]), expected);
            assert_eq!(run(drives, 30, [FAST; 2]), expected);
            assert_eq!(run(drives, 5, [FAST; 2]), healthy);
        }
    }

    #[test]
    fn slowness_of_all_online_drives_is_that_of_the_broker() {
        let drives = &mut DriveHistories::default();
        let equal = run(drives, 20, [SLOW_WRITES; 2]);
        assert_eq!((equal.disk_ms.typical, equal.slow_drives.len()), (200, 0));
        assert_eq!(
            run(drives, 10, [SLOW_WRITES, FAST]).slow_drives,
            [DriveIndex(0)]
        );
        assert_eq!(drives.record(&[Some(SLOW_WRITES), None]), equal);
    }

    #[test]
    fn replay_explains_slow_reads_but_not_a_hung_one() {
        for (sample, slow) in [(SLOW_READS, 0), (HUNG_READS, 1)] {
            let busy = DriveSample {
                read_bytes: BUSY_READ_BYTES,
                ..sample
            };
            let vitals = run(&mut DriveHistories::default(), 20, [busy, FAST]);
            assert_eq!(vitals.slow_drives.len(), slow);
        }
    }
}
