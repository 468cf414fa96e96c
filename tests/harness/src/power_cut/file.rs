//! A file's visible contents, durable contents and unsynced changes.
//!
//! Invariants:
//! 1. `unsynced` holds, oldest first, every change that `current` has and `durable` lacks, except
//!    those dropped by a failed sync. As on Linux, a later successful sync does not persist those.
//! 2. A durable write supersedes every older unsynced write to the same range, even after a power
//!    cut.

use bytes::Bytes;

use super::content::Content;
use super::rng::SplitMix64;

/// The unit of atomic writes.
pub const SECTOR_BYTES: u64 = 512;

/// A file change that is not durable yet.
#[derive(Clone, Debug)]
pub enum Change {
    /// A data write.
    Write {
        /// Start of the write, in bytes.
        offset: u64,
        /// The data.
        bytes: Bytes,
    },
    /// A new length.
    Length(u64),
    /// A range of zeros.
    Zero {
        /// Start of the range, in bytes.
        offset: u64,
        /// Length of the range, in bytes.
        length: u64,
    },
}

impl Change {
    fn apply(&self, content: &mut Content) {
        match self {
            Change::Write { offset, bytes } => content.write(*offset, bytes),
            Change::Length(length) => content.set_length(*length),
            Change::Zero { offset, length } => content.zero(*offset, *length),
        }
    }
}

/// A regular file.
#[derive(Clone, Debug, Default)]
pub struct File {
    current: Content,
    durable: Content,
    unsynced: Vec<Change>,
}

impl File {
    /// Creates a file whose contents are already durable.
    pub fn from_durable(bytes: &[u8]) -> Self {
        let mut durable = Content::default();
        durable.write(0, bytes);
        Self {
            current: durable.clone(),
            durable,
            unsynced: Vec::new(),
        }
    }

    /// The contents visible to readers.
    pub fn current(&self) -> &Content {
        &self.current
    }

    /// The contents guaranteed to survive a power cut.
    pub fn durable(&self) -> &Content {
        &self.durable
    }

    /// The number of changes that a power cut could lose.
    pub fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    /// Applies a change without making it durable.
    pub fn apply_change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }

    /// Performs an immediately durable write, as with `O_DSYNC`.
    ///
    /// Older writes to other ranges stay unsynced. However, an unsynced length change or zeroed
    /// range becomes durable together with all earlier changes, because the length is needed to
    /// read the write back.
    pub fn write_durably(&mut self, offset: u64, bytes: &[u8]) {
        let metadata_end = self
            .unsynced
            .iter()
            .rposition(|change| !matches!(change, Change::Write { .. }))
            .map_or(0, |last| last + 1);
        for change in self.unsynced.drain(..metadata_end) {
            change.apply(&mut self.durable);
        }
        let end = offset + bytes.len() as u64;
        let older = std::mem::take(&mut self.unsynced);
        self.unsynced = older
            .into_iter()
            .flat_map(|change| subtract_range(change, offset, end))
            .collect();
        self.durable.write(offset, bytes);
        self.current.write(offset, bytes);
    }

    /// Makes every change durable.
    pub fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            change.apply(&mut self.durable);
        }
    }

    /// Simulates a failed sync on Linux: the unsynced changes stay visible but never become
    /// durable.
    pub fn fail_sync(&mut self) {
        self.unsynced.clear();
    }

    /// Reverts to the durable contents. With `rng`, some unsynced changes and `in_flight` writes
    /// survive, intact or torn at sector boundaries.
    pub fn lose_power(&mut self, in_flight: Vec<Change>, rng: Option<&mut SplitMix64>) {
        let mut unsynced = std::mem::take(&mut self.unsynced);
        unsynced.extend(in_flight);
        if let Some(rng) = rng {
            for change in unsynced {
                persist_randomly(&change, &mut self.durable, rng);
            }
        }
        self.current = self.durable.clone();
    }
}

/// Returns the parts of a write that are outside `start..end`.
fn subtract_range(change: Change, start: u64, end: u64) -> Vec<Change> {
    let Change::Write { offset, bytes } = change else {
        return vec![change];
    };
    let write_end = offset + bytes.len() as u64;
    let mut parts = Vec::new();
    if offset < start {
        let length = (start.min(write_end) - offset) as usize;
        parts.push(Change::Write {
            offset,
            bytes: bytes.slice(..length),
        });
    }
    if write_end > end {
        let from = end.max(offset);
        parts.push(Change::Write {
            offset: from,
            bytes: bytes.slice((from - offset) as usize..),
        });
    }
    parts
}

/// Persists an unsynced change fully, partially or not at all.
fn persist_randomly(change: &Change, durable: &mut Content, rng: &mut SplitMix64) {
    let outcome = rng.below(4);
    if outcome == 0 {
        return;
    }
    let Change::Write { offset, bytes } = change else {
        change.apply(durable);
        return;
    };
    if outcome == 1 {
        change.apply(durable);
        return;
    }
    let end = offset + bytes.len() as u64;
    let sectors = offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
    // Outcome 2 keeps a prefix of the sectors. Outcome 3 keeps a random subset.
    let prefix_end = sectors.start + rng.below(sectors.end - sectors.start + 1);
    for sector in sectors {
        let kept = match outcome {
            2 => sector < prefix_end,
            _ => rng.below(2) == 0,
        };
        if kept {
            let from = (sector * SECTOR_BYTES).max(*offset);
            let to = ((sector + 1) * SECTOR_BYTES).min(end);
            durable.write(
                from,
                &bytes[(from - offset) as usize..(to - offset) as usize],
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(offset: u64, bytes: &[u8]) -> Change {
        Change::Write {
            offset,
            bytes: Bytes::copy_from_slice(bytes),
        }
    }

    #[test]
    fn durable_write_supersedes_older_unsynced_write_after_power_cut() {
        for seed in 0..64 {
            let mut file = File::default();
            file.apply_change(write(0, &[1; 2048]));
            file.write_durably(512, &[2; 512]);
            file.lose_power(Vec::new(), Some(&mut SplitMix64::new(seed)));
            assert_eq!(file.current().read(512, 512), [2; 512], "seed {seed}");
        }
    }

    #[test]
    fn changes_dropped_by_failed_sync_are_not_persisted_by_later_sync() {
        let mut file = File::default();
        file.apply_change(write(0, b"lost"));
        file.fail_sync();
        assert_eq!(file.current().read(0, 4), b"lost");
        file.sync();
        file.lose_power(Vec::new(), None);
        assert_eq!(file.current().length(), 0);
    }

    #[test]
    fn unsynced_writes_can_be_lost_kept_and_torn_at_sectors() {
        let mut lost = 0;
        let mut kept = 0;
        let mut torn = 0;
        for seed in 0..200 {
            let mut file = File::from_durable(&[1; 2048]);
            file.apply_change(write(0, &[2; 2048]));
            file.lose_power(Vec::new(), Some(&mut SplitMix64::new(seed)));
            let after = file.current().read(0, 2048);
            for sector in after.chunks(512) {
                assert!(sector.iter().all(|byte| *byte == sector[0]));
            }
            match after.iter().filter(|byte| **byte == 2).count() {
                0 => lost += 1,
                2048 => kept += 1,
                _ => torn += 1,
            }
        }
        assert!(lost > 10 && kept > 10 && torn > 10, "{lost} {kept} {torn}");
    }
}
