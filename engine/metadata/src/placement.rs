//! The partitioner that places the keys of a topic, and the check that producers use it (`docs/partitions.md`).
//!
//! Kafka clients disagree about the default hash. A topic with `corelog.partitioner=auto` therefore keeps the set of
//! *candidates* that agree with every key stored so far. A leader appends a batch only if all candidates put all its keys in
//! that partition. If only some do, the leader first narrows the set to those.
//!
//! Invariants:
//! 1. While a topic checks keys, its candidates only shrink. A leader with an old image therefore checks against a superset,
//!    and accepts no batch that a current leader would reject.
//! 2. The candidates are part of the topic's tag, so of two changes that start from the same set, only the first applies.
//! 3. Every hash is reduced modulo the partition count, and a cutover multiplies that count. A key therefore moves from its
//!    source to one of that source's new partitions, whichever candidate remains.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use corelog_base::ids::TopicId;
use corelog_base::mutations::{Rule, holds};
use corelog_base::partitioner::{KeyHashes, PartitionerConflict};
use corelog_batch::{KeyHash, SlotTable};
use minicbor::{Decode, Encode};

use super::{Image, KeyHistory, MetadataRecord, Partitioner, Topic};
use crate::slot_map::{KeyRouting, SlotMap};

pub use crate::settings::KeyPlacement;
pub use crate::slot_map::KeyRule;

impl Topic {
    /// The candidates, if the topic has a [`KeyPlacement`] and checks keys with it.
    pub fn checked_hashes(&self) -> Option<KeyHashes> {
        self.settings.placement?;
        self.settings.enforced_hashes(self.slot_map.is_some())
    }

    /// How the broker places and checks keys. `None` if it places them with murmur2 and checks nothing.
    pub fn key_routing(&self) -> Option<KeyRouting> {
        let map = self.slot_map.as_deref();
        let placement = match self.settings.placement {
            Some(placement) if self.partitioner != Partitioner::Routed => placement,
            _ => return map.map(SlotMap::routing),
        };
        let hash = placement.candidates().unwrap_or_default().preferred();
        let table = SlotTable::murmur2(NonZeroU32::new(self.partition_count())?).with_hash(hash);
        let rule = match self.checked_hashes() {
            Some(candidates) => KeyRule::Hashes {
                candidates,
                earlier_counts: map.into_iter().flat_map(SlotMap::earlier_counts).collect(),
            },
            None => KeyRule::Unchecked,
        };
        Some(KeyRouting {
            epoch: map.map_or(0, SlotMap::epoch),
            table: Arc::new(table),
            rule,
        })
    }

    /// The partitions that may have messages with `key`, including those from before the topic grew. `None` if any may.
    pub fn partitions_of_key(&self, key: &[u8]) -> Option<BTreeSet<u32>> {
        match (self.partitioner, &self.slot_map, &self.key_history) {
            (Partitioner::Routed, Some(map), _) => {
                let lineage = map.lineage(map.table().partition_of(key));
                Some(lineage.into_iter().collect())
            }
            (Partitioner::Murmur2, _, Some(history)) => history.partitions_of(key),
            _ => None,
        }
    }

    /// Whether the topic has no contract, and added partitions may have moved its keys without a cutover.
    pub fn may_have_moved_keys(&self) -> bool {
        !self.settings.has_key_contract()
            && self.slot_map.is_none()
            && self.key_history.as_ref().is_none_or(KeyHistory::has_grown)
    }

    /// The record that reduces the candidates to `remaining`, unless the topic changes first (invariant 2).
    pub fn narrowing(&self, remaining: KeyHashes) -> MetadataRecord {
        let mut settings = self.settings.clone();
        settings.placement = Some(KeyPlacement::Auto(remaining));
        MetadataRecord::TopicChanged {
            topic: self.id,
            expected: self.tag(),
            settings,
            added: Vec::new(),
        }
    }
}

impl Image {
    /// The routing that dead letters follow in `topic`. A topic that has one keeps it.
    pub fn dead_letter_routing(&self, topic: TopicId) -> Option<KeyRouting> {
        if !holds(Rule::DeadLetterPlaced) {
            return None;
        }
        self.topic(topic)?.key_routing()
    }
}

impl KeyRouting {
    /// Whether a leader may accept `key` in `partition`.
    pub fn permits(&self, key: &[u8], partition: u32) -> bool {
        let count = self.table.partitions();
        match &self.rule {
            KeyRule::Table => self.table.partition_of(key) == partition,
            KeyRule::Hashes { candidates, .. } => candidates
                .iter()
                .any(|hash| hash.scatters(key) || hash.of(key) % count == partition),
            KeyRule::Unchecked => true,
        }
    }

    /// Checks keys that the broker has placed, possibly with an older routing. Unless this one puts them in `partition` too,
    /// they count as moved, so that a chance match with another candidate narrows nothing.
    pub fn check_placed<'k>(
        self,
        partition: u32,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> KeyCheck {
        let mut checker = KeyChecker::new(self, partition, None);
        checker.observe(keys);
        let mut check = checker.result();
        if let Some(hashes) = &mut check.hashes
            && !hashes.fitting.contains(hashes.candidates.preferred())
        {
            hashes.fitting = KeyHashes::NONE;
            hashes.fitted_earlier = hashes.candidates;
            check.has_foreign_key = true;
        }
        check
    }
}

/// The result of comparing the keys of a publish with a slot table, on the core that received the publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyCheck {
    /// The slot epoch of the table.
    #[n(0)]
    pub epoch: u32,
    /// Whether a key belongs to another partition.
    #[n(1)]
    pub has_foreign_key: bool,
    /// Set if the topic has candidate partitioners.
    #[n(2)]
    pub hashes: Option<HashCheck>,
    /// How long the producer needs to learn of a cutover and to send the batches that it has partitioned before, in
    /// milliseconds. It is 0 for one that moves its rejected records to their new partitions.
    #[cbor(skip)]
    pub grace_ms: u16,
}

impl KeyCheck {
    /// Whether the keys belonged to the partition until the latest cutover, and no longer do.
    pub fn is_stale(self) -> bool {
        let fitted = |hashes: HashCheck| !hashes.fitted_previous.is_empty();
        self.has_foreign_key && self.hashes.is_some_and(fitted)
    }
}

/// The hashes that explain the keys of a publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HashCheck {
    /// The topic's candidates, according to the core that received the publish.
    #[n(0)]
    pub candidates: KeyHashes,
    /// The hashes that put every key in the publish's partition.
    #[n(1)]
    pub fitting: KeyHashes,
    /// The candidates that did so before a cutover.
    #[n(2)]
    pub fitted_earlier: KeyHashes,
    /// The default hash of the producer's client library. Empty if it is unknown.
    #[n(3)]
    pub client_default: KeyHashes,
    /// The candidates that put every key in the publish's partition right before the latest cutover.
    #[cbor(skip)]
    pub fitted_previous: KeyHashes,
}

/// A leader's decision about the keys of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The partition owns the keys.
    Accept,
    /// The partition owns the keys once only these candidates remain.
    Narrow(KeyHashes),
    /// The partition is paused, or the keys were checked with other metadata than the leader's.
    Undecided,
    /// A key has moved to another partition.
    Moved,
    /// The producer uses another partitioner.
    Conflict(PartitionerConflict),
}

impl HashCheck {
    /// Decides the publish for a leader whose image has `candidates`.
    pub fn verdict(self, candidates: KeyHashes) -> Verdict {
        let agreeing = self.fitting.intersection(candidates);
        if agreeing == candidates {
            return Verdict::Accept;
        }
        // A producer that has not seen a cutover can match another candidate by chance. Narrowing to that one would reject
        // the producer forever. The keys cannot tell the two cases apart, so the client's default decides.
        let mut defaults = self.client_default.intersection(candidates).iter();
        let presumed = defaults.next().unwrap_or(candidates.preferred());
        let is_outdated = !agreeing.contains(presumed) && self.fitted_earlier.contains(presumed);
        if !agreeing.is_empty() && !is_outdated {
            return Verdict::Narrow(agreeing);
        }
        // The broker may have placed the keys itself, with a hash that is no longer a candidate.
        if self.candidates != candidates {
            return Verdict::Undecided;
        }
        let fitting_default = self.fitting.intersection(self.client_default);
        let producer = if !fitting_default.is_empty() {
            fitting_default
        } else if self.fitted_earlier.is_empty() {
            self.fitting
        } else {
            return Verdict::Moved;
        };
        Verdict::Conflict(PartitionerConflict {
            topic: candidates,
            producer,
        })
    }
}

/// Compares the keys of one publish with a [`KeyRouting`].
#[derive(Debug)]
pub struct KeyChecker {
    routing: KeyRouting,
    partition: u32,
    /// The lowest partition count at which the partition existed, unless that is the current one.
    earlier_count: Option<NonZeroU32>,
    /// The partition count before the latest cutover, if the partition existed then.
    previous_count: Option<NonZeroU32>,
    check: KeyCheck,
}

impl KeyChecker {
    /// A checker for a publish to `partition`. `client_default` is the default hash of the producer's library.
    pub fn new(routing: KeyRouting, partition: u32, client_default: Option<KeyHash>) -> Self {
        let mut check = KeyCheck {
            epoch: routing.epoch,
            ..KeyCheck::default()
        };
        let mut earlier_count = None;
        let mut previous_count = None;
        if let KeyRule::Hashes {
            candidates,
            earlier_counts,
        } = &routing.rule
        {
            let count = earlier_counts.iter().find(|count| **count > partition);
            earlier_count = count.copied().and_then(NonZeroU32::new);
            let count = earlier_counts.last().filter(|count| **count > partition);
            previous_count = count.copied().and_then(NonZeroU32::new);
            check.hashes = Some(HashCheck {
                candidates: *candidates,
                fitting: KeyHashes::ALL,
                fitted_earlier: earlier_count.map_or(KeyHashes::NONE, |_| *candidates),
                client_default: client_default.map_or(KeyHashes::NONE, KeyHashes::only),
                fitted_previous: previous_count.map_or(KeyHashes::NONE, |_| *candidates),
            });
        }
        Self {
            routing,
            partition,
            earlier_count,
            previous_count,
            check,
        }
    }

    /// A hash is dropped at its first mismatch, so a batch costs about one hash per key.
    pub fn observe<'k>(&mut self, mut keys: impl Iterator<Item = &'k [u8]>) {
        let count = self.routing.table.partitions();
        let partition = self.partition;
        if count == NonZeroU32::MIN || matches!(self.routing.rule, KeyRule::Unchecked) {
            return;
        }
        let Some(hashes) = &mut self.check.hashes else {
            self.check.has_foreign_key |= keys.any(|key| !self.routing.permits(key, partition));
            return;
        };
        for key in keys {
            let remaining = KeyHashes(hashes.fitting.0 | hashes.fitted_earlier.0);
            for hash in remaining.iter().filter(|hash| !hash.scatters(key)) {
                let value = hash.of(key);
                if value % count != partition {
                    hashes.fitting.remove(hash);
                }
                if (self.earlier_count).is_some_and(|earlier| value % earlier != partition) {
                    hashes.fitted_earlier.remove(hash);
                }
                if (self.previous_count).is_some_and(|previous| value % previous != partition) {
                    hashes.fitted_previous.remove(hash);
                }
            }
        }
        self.check.has_foreign_key = hashes.fitting.intersection(hashes.candidates).is_empty();
    }

    /// What the keys that were observed so far have shown.
    pub fn result(&self) -> KeyCheck {
        self.check
    }
}

/// The latest conflict that a partition's leader has rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecentConflict {
    /// The conflict.
    #[n(0)]
    pub conflict: PartitionerConflict,
    /// The time of the rejection, in milliseconds since the Unix epoch.
    #[n(1)]
    pub time_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let encode = |placement: KeyPlacement| corelog_base::encoding::encode(&placement, 0);
        let fnv1a = KeyHashes::only(KeyHash::Fnv1a);
        assert_eq!(
            encode(KeyPlacement::Auto(KeyHashes::ALL)),
            [0x82, 0, 0x81, 7]
        );
        assert_eq!(encode(KeyPlacement::Named(fnv1a)), [0x82, 1, 0x81, 4]);
        assert_eq!(encode(KeyPlacement::Client), [0x82, 2, 0x80]);
    }

    #[test]
    fn keys_that_the_broker_has_placed_narrow_only_toward_its_own_hash() {
        let routing = KeyRouting {
            epoch: 0,
            table: Arc::new(SlotTable::murmur2(NonZeroU32::MIN.saturating_add(1))),
            rule: KeyRule::Hashes {
                candidates: KeyHashes::ALL,
                earlier_counts: Vec::new(),
            },
        };
        for key in (0_u32..64).map(u32::to_le_bytes) {
            let check = routing.clone().check_placed(0, [&key[..]].into_iter());
            let verdict = check.hashes.map(|hashes| hashes.verdict(KeyHashes::ALL));
            let has_moved = routing.table.partition_of(&key) != 0;
            assert_eq!(verdict == Some(Verdict::Moved), has_moved);
        }
    }

    #[test]
    fn batch_that_may_predate_a_cutover_narrows_only_toward_the_default_of_its_client() {
        let murmur2 = KeyHashes::only(KeyHash::Murmur2);
        let crc32 = KeyHashes::only(KeyHash::Crc32);
        let verdict = |fitting, client_default| {
            let check = HashCheck {
                candidates: KeyHashes::ALL,
                fitting,
                fitted_earlier: KeyHashes::ALL,
                client_default,
                fitted_previous: KeyHashes::ALL,
            };
            check.verdict(KeyHashes::ALL)
        };
        assert_eq!(verdict(murmur2, crc32), Verdict::Moved);
        assert_eq!(verdict(crc32, crc32), Verdict::Narrow(crc32));
        assert_eq!(verdict(crc32, KeyHashes::NONE), Verdict::Moved);
        assert_eq!(verdict(murmur2, KeyHashes::NONE), Verdict::Narrow(murmur2));
    }
}
