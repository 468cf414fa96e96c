//! The default partitioners of Kafka clients.

use std::num::NonZeroU32;

/// The hash of a client's default partitioner. A key belongs to the partition `hash % partitions`.
/// The numbers are stored in the metadata and sent to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyHash {
    /// The hash of Kafka's Java client: [`murmur2`] without its sign bit.
    #[default]
    Murmur2 = 0,
    /// The hash of librdkafka: the unsigned CRC-32 of zlib.
    Crc32 = 1,
    /// The hash of sarama: the absolute value of the 32-bit FNV-1a, read as a signed number.
    Fnv1a = 2,
}

impl KeyHash {
    /// All hashes, ordered by their numbers.
    pub const ALL: [Self; 3] = [Self::Murmur2, Self::Crc32, Self::Fnv1a];

    /// The value of the topic setting `corelog.partitioner`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Fnv1a => "fnv1a",
        }
    }

    /// The client that uses the hash by default.
    pub const fn client(self) -> &'static str {
        match self {
            Self::Murmur2 => "the Java client",
            Self::Crc32 => "librdkafka",
            Self::Fnv1a => "sarama",
        }
    }

    /// The value of librdkafka's `partitioner` setting that selects the hash.
    pub const fn librdkafka_name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2_random",
            Self::Crc32 => "consistent_random",
            Self::Fnv1a => "fnv1a_random",
        }
    }

    /// The default of a client with this software name (KIP-511) or default client id, unless it is murmur2 or unknown.
    pub fn default_of(client: &str) -> Option<Self> {
        if client.ends_with("rdkafka") || client.starts_with("confluent-kafka") {
            Some(Self::Crc32)
        } else {
            client.starts_with("sarama").then_some(Self::Fnv1a)
        }
    }

    /// The hash of `key`.
    pub fn of(self, key: &[u8]) -> u32 {
        match self {
            Self::Murmur2 => to_positive(murmur2(key)),
            Self::Crc32 => crc32fast::hash(key),
            // sarama negates a negative remainder, which gives the same partition.
            Self::Fnv1a => fnv1a(key).cast_signed().unsigned_abs(),
        }
    }

    /// Whether the client sends `key` to a random partition. librdkafka treats an empty key like a missing one.
    pub fn scatters(self, key: &[u8]) -> bool {
        self == Self::Crc32 && key.is_empty()
    }
}

/// The 32-bit FNV-1a hash. The `fnv` crate has only the 64-bit one.
fn fnv1a(key: &[u8]) -> u32 {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;
    let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(PRIME);
    key.iter().fold(OFFSET_BASIS, mix)
}

/// Kafka's variant of MurmurHash2 (32 bits, seed `0x9747b28c`), as in `org.apache.kafka.common.utils.Utils`.
pub fn murmur2(key: &[u8]) -> i32 {
    murmur2_with_seed(key, 0x9747_b28c)
}

pub(crate) fn murmur2_with_seed(key: &[u8], seed: u32) -> i32 {
    const M: u32 = 0x5bd1_e995;
    const R: u32 = 24;

    // Java uses 32-bit lengths, which are sufficient for any key.
    let mut hash = seed ^ (key.len() as u32);
    let (words, tail) = key.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> R;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !tail.is_empty() {
        for (index, byte) in tail.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^= hash >> 15;
    hash as i32
}

/// Clears the sign bit, like Kafka's `Utils.toPositive`. This differs from the absolute value.
pub fn to_positive(hash: i32) -> u32 {
    (hash as u32) & 0x7fff_ffff
}

/// Returns the partition index for `key`, in `0..partitions`.
pub fn partition_for_key(key: &[u8], partitions: NonZeroU32) -> u32 {
    to_positive(murmur2(key)) % partitions
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    /// Test vectors from the Java client.
    const TEST_VECTORS: [(&str, i32); 6] = [
        ("21", -973_932_308),
        ("foobar", -790_332_482),
        ("a-little-bit-long-string", -985_981_536),
        ("a-little-bit-longer-string", -1_486_304_829),
        (
            "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8",
            -58_897_971,
        ),
        ("abc", 479_470_107),
    ];

    #[test]
    fn hashes_match_kafka_clients() {
        for (key, hash) in TEST_VECTORS {
            assert_eq!(murmur2(key.as_bytes()), hash, "{key}");
        }
    }

    #[test]
    fn crc32_is_unsigned_and_fnv1a_is_an_absolute_value() {
        assert_eq!(KeyHash::Crc32.of(b"123456789"), 0xcbf4_3926);
        assert_eq!(fnv1a(b"foobar"), 0xbf9c_f968);
        assert_eq!(KeyHash::Fnv1a.of(b"foobar"), 0x4063_0698);
    }

    #[test]
    fn to_positive_clears_the_sign_bit() {
        assert_eq!(to_positive(-1), 0x7fff_ffff);
        assert_eq!(to_positive(i32::MIN), 0);
        let partitions = NonZeroU32::new(10).unwrap();
        assert_eq!(
            partition_for_key(b"21", partitions),
            ((-973_932_308_i64) & 0x7fff_ffff) as u32 % 10
        );
    }

    #[test]
    fn slot_routing_matches_direct_partitioning() {
        for partitions in [1_u32, 3, 7, 100] {
            for key in 0..1_000_u32 {
                let key = key.to_le_bytes();
                let slot = partition_for_key(&key, NonZeroU32::new(64 * partitions).unwrap());
                let direct = partition_for_key(&key, NonZeroU32::new(partitions).unwrap());
                assert_eq!(slot % partitions, direct);
            }
        }
    }
}
