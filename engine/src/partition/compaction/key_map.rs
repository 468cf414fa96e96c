//! The latest offset of each key in the uncompacted part of a log.
//!
//! Keys are identified by their 128-bit SipHash under a random key, so a collision, which would remove
//! a live record, is improbable and cannot be provoked.
//!
//! Invariant: the map consists of small tables of bounded size, so growing one takes little time.

use alloc::vec::Vec;

use hashbrown::HashTable;
use siphasher::sip128::SipHasher13;

use crate::ids::Offset;

/// The capacity of a table with 8,192 buckets.
const TABLE_KEYS_MAX: usize = 7_168;
/// Memory per key in a full table: 21 bytes per bucket, of which seven in eight are used.
const KEY_BYTES: usize = 24;

#[derive(Debug)]
struct Entry {
    digest: [u32; 4],
    offset_delta: u32,
}

#[derive(Debug)]
pub(super) struct KeyMap {
    hasher: SipHasher13,
    base: Offset,
    tables: Vec<HashTable<Entry>>,
    table_keys_max: usize,
}

impl KeyMap {
    /// Creates a map for the offsets from `base` that grows to about `bytes_max`, and holds at least one key.
    pub fn new(base: Offset, bytes_max: usize, secret: &[u8; 16]) -> Self {
        let keys_max = (bytes_max / KEY_BYTES).max(1);
        Self {
            hasher: SipHasher13::new_with_key(secret),
            base,
            tables: (0..(keys_max / TABLE_KEYS_MAX).max(1))
                .map(|_| HashTable::new())
                .collect(),
            table_keys_max: keys_max.min(TABLE_KEYS_MAX),
        }
    }

    /// Sets the latest offset of `key`. Returns the bytes that it moved to grow, or `None` if the map is full.
    pub fn insert(&mut self, key: &[u8], offset: Offset) -> Option<usize> {
        let offset_delta = u32::try_from(offset.get() - self.base.get()).ok()?;
        let (index, digest) = self.locate(key);
        let table = &mut self.tables[index];
        if let Some(entry) = table.find_mut(hash(&digest), |entry| entry.digest == digest) {
            entry.offset_delta = offset_delta;
            return Some(0);
        } else if table.len() == self.table_keys_max {
            return None;
        }
        let moved = if table.len() == table.capacity() {
            table.len()
        } else {
            0
        };
        table.insert_unique(
            hash(&digest),
            Entry {
                digest,
                offset_delta,
            },
            |entry| hash(&entry.digest),
        );
        Some(moved * KEY_BYTES)
    }

    pub fn get(&self, key: &[u8]) -> Option<Offset> {
        let (index, digest) = self.locate(key);
        let entry = self.tables[index].find(hash(&digest), |entry| entry.digest == digest)?;
        Some(self.base.plus(u64::from(entry.offset_delta)))
    }

    fn locate(&self, key: &[u8]) -> (usize, [u32; 4]) {
        let digest = self.hasher.hash(key).as_u128();
        let digest = [0, 32, 64, 96].map(|shift| (digest >> shift) as u32);
        (digest[2] as usize % self.tables.len(), digest)
    }
}

fn hash(digest: &[u32; 4]) -> u64 {
    u64::from(digest[0]) << 32 | u64::from(digest[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_map_is_within_its_limit_and_still_updates_its_keys() {
        let bytes_max = 2 << 20;
        let mut map = KeyMap::new(Offset(5), bytes_max, &[1; 16]);
        let fits = |key: &u64| map.insert(&key.to_le_bytes(), Offset(5 + key)).is_some();
        let keys = (0..).take_while(fits).count();
        assert!(keys * KEY_BYTES > bytes_max * 9 / 10, "{keys}");
        assert!(
            map.tables
                .iter()
                .map(HashTable::allocation_size)
                .sum::<usize>()
                <= bytes_max
        );
        assert_eq!(map.get(&7_u64.to_le_bytes()), Some(Offset(12)));
        assert_eq!(map.insert(&7_u64.to_le_bytes(), Offset(1 << 20)), Some(0));
        assert_eq!(map.get(&7_u64.to_le_bytes()), Some(Offset(1 << 20)));
        assert_eq!(map.insert(&7_u64.to_le_bytes(), Offset(1 << 40)), None);
        assert_eq!(map.get(b"other"), None);
    }
}
