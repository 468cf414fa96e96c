//! Finds the partitioner of a topic's producers when it starts to check keys ([`crate::metadata::placement`]).
//!
//! The next publish would otherwise decide, and may be a test message from a tool that uses another partitioner.

use alloc::format;
use core::num::NonZeroU32;

use corelog_batch::KeyHash;

use crate::partitioner::KeyHashes;
use crate::rejection::{DetailedRejection, Rejection};

/// A sample of the keys that a topic has stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredKeys {
    total: u32,
    /// For each of [`KeyHash::ALL`], the number of keys that are in the partition that it chooses.
    fitting: [u32; KeyHash::ALL.len()],
}

impl StoredKeys {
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

    /// The only one of `candidates` that fits all keys, or all candidates if there are no keys.
    pub(super) fn select(self, candidates: KeyHashes) -> Result<KeyHashes, DetailedRejection> {
        let total = self.total;
        if total == 0 {
            return Ok(candidates);
        }
        let fitting = |hash: KeyHash| self.fitting[hash as usize];
        let mut complete = candidates.iter().filter(|hash| fitting(*hash) == total);
        if let (Some(hash), None) = (complete.next(), complete.next()) {
            return Ok(KeyHashes::only(hash));
        }
        let describe =
            |hash: KeyHash| format!("{} fit {} ({})", fitting(hash), hash.name(), hash.client());
        let detail = format!(
            "the stored records do not show which partitioner the producers use: of {total} recent keys, {}; set \
             corelog.partitioner to theirs before or in this change, or to client for a custom one. HTTP and corelog's \
             own clients follow any of the three",
            KeyHash::ALL.map(describe).join(", ")
        );
        Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
    }
}
