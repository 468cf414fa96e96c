//! Finds the partitioner of a topic's producers when it starts to check keys ([`crate::metadata::placement`]).
//!
//! The next publish would otherwise decide, and may be a test message from a tool that uses another partitioner.
//!
//! Also refuses a contract for a topic that still has keys from before it grew without a cutover.

use alloc::format;
use core::num::NonZeroU32;

use corelog_batch::KeyHash;

use crate::partitioner::KeyHashes;
use crate::rejection::{DetailedRejection, Rejection};

/// What the records of a topic show about the placement of its keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredKeys {
    /// The keys at the end of the partitions.
    pub newest: KeySample,
    /// The keys at their start. Empty unless [`crate::metadata::Topic::may_have_moved_keys`].
    pub oldest: KeySample,
    /// Whether the topic has had records, and all have been deleted.
    pub is_emptied: bool,
}

impl StoredKeys {
    /// Those of `hashes` that place the oldest keys where they are stored, so that no later message can overtake them.
    pub(super) fn check_unmoved(self, hashes: KeyHashes) -> Result<KeyHashes, DetailedRejection> {
        let fitting = self.oldest.fitting_all().intersection(hashes);
        if !fitting.is_empty() {
            return Ok(fitting);
        }
        let detail = format!(
            "cannot set corelog.order, because the oldest records are not in the partitions that {hashes} chooses for \
             their keys, as after partitions were added, so later messages could overtake them; retry once retention has \
             deleted them, or let all groups finish them, add corelog.partitioner=client to this change, and name the \
             producers' partitioner in a second one"
        );
        Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
    }

    /// The only one of `candidates` that fits the keys, or all of them if the producers have shown no keys yet.
    pub(super) fn select(self, candidates: KeyHashes) -> Result<KeyHashes, DetailedRejection> {
        let candidates = self.check_unmoved(candidates)?;
        let newest = self.newest;
        let fitting = newest.fitting_all().intersection(candidates);
        if fitting.iter().count() == 1 || (newest.total == 0 && !self.is_emptied) {
            return Ok(fitting);
        }
        let describe = |hash: KeyHash| {
            let count = newest.fitting[hash as usize];
            format!("{count} fit {} ({})", hash.name(), hash.client())
        };
        let reason = if self.is_emptied {
            "all have been deleted".into()
        } else {
            let counts = KeyHash::ALL.map(describe).join(", ");
            format!("of {} recent keys, {counts}", newest.total)
        };
        let detail = format!(
            "the stored records do not show which partitioner the producers use: {reason}; set corelog.partitioner to \
             theirs (murmur2, crc32 or fnv1a) before or in this change, or to client for a custom one. HTTP and corelog's \
             own clients follow any of the three"
        );
        Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
    }
}

/// A sample of the keys that a topic has stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeySample {
    total: u32,
    /// For each of [`KeyHash::ALL`], the number of keys that are in the partition that it chooses.
    fitting: [u32; KeyHash::ALL.len()],
}

impl KeySample {
    /// Adds a key that is stored in `partition` of a topic with `partitions`.
    pub fn add(&mut self, key: &[u8], partition: u32, partitions: NonZeroU32) {
        if KeyHash::ALL.iter().any(|hash| hash.scatters(key)) {
            return;
        }
        self.total += 1;
        for (count, hash) in self.fitting.iter_mut().zip(KeyHash::ALL) {
            *count += u32::from(hash.of(key) % partitions == partition);
        }
    }

    /// The hashes that place every key where it is stored.
    fn fitting_all(self) -> KeyHashes {
        let mut hashes = KeyHashes::ALL;
        for (count, hash) in self.fitting.into_iter().zip(KeyHash::ALL) {
            if count < self.total {
                hashes.remove(hash);
            }
        }
        hashes
    }
}
