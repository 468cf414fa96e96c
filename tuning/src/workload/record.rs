//! Generates self-identifying records, so that a consumer can recognize each record and detect
//! corruption.

/// Number of distinct start positions in the filler buffer from which values are sliced.
const FILLER_BYTES: usize = 4_096;
/// Size of the producer index and sequence number at the start of each value.
const HEADER_BYTES: usize = 12;

/// The identity of a record, which its value starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordId {
    /// The index of the producer.
    pub producer: u32,
    /// Distinguishes the records of the producer, and increases with each.
    pub sequence: u64,
}

/// Generates and verifies the records of a workload.
#[derive(Clone, Debug)]
pub struct RecordGenerator {
    record_bytes: usize,
    has_varying_sizes: bool,
    keys: u64,
    hot_key_share: f64,
    filler: Vec<u8>,
}

impl RecordGenerator {
    /// Creates a generator for values of `record_bytes`, raised to at least
    /// 12 bytes. `keys` is the number of distinct keys, or 0 for
    /// unkeyed records. The fraction `hot_key_share` of the records uses the first key.
    pub fn new(record_bytes: usize, keys: u64, hot_key_share: f64) -> Self {
        let mut word = 1;
        let filler = (0..FILLER_BYTES + record_bytes).map(|_| {
            word = splitmix64(word);
            word as u8
        });
        Self {
            record_bytes: record_bytes.max(HEADER_BYTES),
            has_varying_sizes: false,
            keys,
            hot_key_share,
            filler: filler.collect(),
        }
    }

    /// Distributes the sizes of the values evenly between 12 bytes and the configured size.
    pub fn with_varying_sizes(self) -> Self {
        Self {
            has_varying_sizes: true,
            ..self
        }
    }

    /// The size of the largest value, in bytes.
    pub fn record_bytes(&self) -> usize {
        self.record_bytes
    }

    /// Replaces the contents of `value` with the value of the given record.
    pub fn write(&self, producer: u32, sequence: u64, value: &mut Vec<u8>) {
        value.clear();
        value.extend(producer.to_le_bytes());
        value.extend(sequence.to_le_bytes());
        value.extend_from_slice(self.filler_for(producer, sequence));
    }

    /// The value of the given record.
    pub fn value(&self, RecordId { producer, sequence }: RecordId) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.record_bytes);
        self.write(producer, sequence, &mut value);
        value
    }

    /// Decodes the producer and sequence of a value. Returns `None` if the value is corrupt.
    pub fn read(&self, value: &[u8]) -> Option<RecordId> {
        let (producer, rest) = value.split_first_chunk()?;
        let (sequence, filler) = rest.split_first_chunk()?;
        let producer = u32::from_le_bytes(*producer);
        let sequence = u64::from_le_bytes(*sequence);
        (filler == self.filler_for(producer, sequence)).then_some(RecordId { producer, sequence })
    }

    /// The key of this record, if records have keys.
    pub fn key(&self, producer: u32, sequence: u64) -> Option<[u8; 8]> {
        let hash = splitmix64(sequence ^ (u64::from(producer) << 40));
        let is_hot = (hash >> 32) as f64 / (1_u64 << 32) as f64 <= self.hot_key_share;
        let key = match self.keys {
            0 => return None,
            _ if is_hot && self.hot_key_share > 0.0 => 0,
            keys => hash % keys,
        };
        Some(key.to_be_bytes())
    }

    fn filler_for(&self, producer: u32, sequence: u64) -> &[u8] {
        let start = (sequence as usize).wrapping_add(producer as usize) % FILLER_BYTES;
        let mut bytes = self.record_bytes - HEADER_BYTES;
        if self.has_varying_sizes {
            bytes = splitmix64(sequence ^ u64::from(producer)) as usize % (bytes + 1);
        }
        self.filler.get(start..start + bytes).unwrap_or_default()
    }
}

/// The SplitMix64 mixing function.
pub fn splitmix64(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
