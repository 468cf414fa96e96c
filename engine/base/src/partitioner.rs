//! Sets of key hashes, and the error for a producer that uses another hash than its topic.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use corelog_batch::KeyHash;
use minicbor::{Decode, Encode};

/// A set of [`KeyHash`] values. Bit `n` stands for the hash with the number `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct KeyHashes(pub u8);

impl KeyHashes {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// All known hashes.
    pub const ALL: Self = Self((1 << KeyHash::ALL.len()) - 1);

    /// The set that has only `hash`.
    pub const fn only(hash: KeyHash) -> Self {
        Self(1 << hash as u8)
    }

    /// Whether `hash` is a member.
    pub const fn contains(self, hash: KeyHash) -> bool {
        self.0 & Self::only(hash).0 != 0
    }

    /// Whether the set has no member.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The members of both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The members, in the order of [`KeyHash::ALL`].
    pub fn iter(self) -> impl Iterator<Item = KeyHash> {
        let all = KeyHash::ALL.into_iter();
        all.filter(move |hash| self.contains(*hash))
    }

    /// The member with which the broker and the native client place keys.
    pub fn preferred(self) -> KeyHash {
        self.iter().next().unwrap_or_default()
    }

    /// Removes `hash` from the set.
    pub fn remove(&mut self, hash: KeyHash) {
        self.0 &= !Self::only(hash).0;
    }
}

impl fmt::Display for KeyHashes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(KeyHash::name)).join(" or "))
    }
}

/// A producer whose partitioner differs from the topic's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PartitionerConflict {
    /// The topic's candidates.
    #[n(0)]
    pub topic: KeyHashes,
    /// The hashes that explain the rejected batch. Empty for a custom partitioner.
    #[n(1)]
    pub producer: KeyHashes,
}

impl PartitionerConflict {
    /// The names of the partitioners that a producer can seem to use.
    pub const SUSPECTS: [&str; 4] = [
        KeyHash::Murmur2.name(),
        KeyHash::Crc32.name(),
        KeyHash::Fnv1a.name(),
        "custom",
    ];

    /// The index in [`Self::SUSPECTS`] of the partitioner that the producer seems to use.
    pub fn suspect(self) -> usize {
        let first = self.producer.iter().next();
        first.map_or(KeyHash::ALL.len(), |hash| hash as usize)
    }
}

impl fmt::Display for PartitionerConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let producer = match self.producer.iter().next() {
            Some(hash) => format!("{} (the default of {})", hash.name(), hash.client()),
            None => String::from("a custom partitioner or explicit partitions"),
        };
        let expected = self.topic.preferred();
        write!(
            f,
            "a key belongs to another partition, so the batch was not stored: the topic places keys with {}, but the \
             producer seems to use {producer}; make it use {} (in librdkafka, partitioner={}), or turn off the check with \
             corelog.partitioner=client",
            self.topic,
            expected.name(),
            expected.librdkafka_name()
        )
    }
}
