//! Serializes the producer table as a snapshot for a given log offset.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::{BatchMetadata, OlderBatches, ProducerState, ProducerTable, RecentMessages};
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use crate::limits::{PRODUCER_BATCHES, PRODUCERS_PER_PARTITION_MAX};
use crate::producer::TransactionTable;

const MAGIC: [u8; 4] = *b"clpr";
const HEADER_BYTES: usize = 4 + 2 + 4;
const PRODUCER_HEADER_BYTES: usize = 8 + 2 + 8 + 4 + 1 + 1;
const OLDER_BATCHES_BYTES: usize = 4 + 8;
const BATCH_METADATA_BYTES: usize = 4 + 4 + 4 + 8;

/// Upper bound of the size of a snapshot, in bytes.
pub const SNAPSHOT_BYTES_MAX: usize = HEADER_BYTES
    + PRODUCERS_PER_PARTITION_MAX
        * (PRODUCER_HEADER_BYTES + OLDER_BATCHES_BYTES + PRODUCER_BATCHES * BATCH_METADATA_BYTES)
    + 1
    + 4
    + RecentMessages::ENCODED_BYTES_MAX
    + TransactionTable::ENCODED_BYTES_MAX;
const _: () = assert!(SNAPSHOT_BYTES_MAX <= crate::log::PRODUCERS_BYTES_MAX);

const VERSION: u16 = 5;

/// The bits of the byte that announces the optional sections.
const HAS_TRANSACTIONS: u8 = 1;
const HAS_RECENT_MESSAGES: u8 = 2;

/// A snapshot could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotError {
    /// The snapshot has another format version than this build.
    UnsupportedVersion(u16),
    /// The snapshot is malformed.
    Malformed {
        /// The violated rule, with the offending value.
        reason: String,
        /// The number of bytes decoded when the error was detected.
        position: usize,
    },
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnsupportedVersion(version) => write!(
                f,
                "unsupported producer snapshot version {version}; this build supports version {VERSION}"
            ),
            Self::Malformed { reason, position } => write!(
                f,
                "malformed producer snapshot at byte {position}: {reason}"
            ),
        }
    }
}

impl ProducerTable {
    /// Encodes the table. The caller adds a checksum when storing it.
    pub fn snapshot(&self) -> Bytes {
        let mut out = Vec::with_capacity(HEADER_BYTES + self.producers.len() * 64);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&VERSION.to_be_bytes());
        out.extend_from_slice(&(self.producers.len() as u32).to_be_bytes());
        for (id, state) in &self.producers {
            out.extend_from_slice(&id.get().to_be_bytes());
            out.extend_from_slice(&state.epoch.get().to_be_bytes());
            out.extend_from_slice(&state.appended_ms.to_be_bytes());
            out.extend_from_slice(&state.contiguous_from.get().to_be_bytes());
            out.push(state.batches.len() as u8);
            for batch in &state.batches {
                out.extend_from_slice(&batch.first_sequence.get().to_be_bytes());
                out.extend_from_slice(&batch.last_sequence.get().to_be_bytes());
                out.extend_from_slice(&batch.leader_epoch.get().to_be_bytes());
                out.extend_from_slice(&batch.first_offset.get().to_be_bytes());
            }
            out.push(u8::from(state.older.is_some()));
            if let Some(older) = state.older {
                out.extend_from_slice(&older.next_sequence.get().to_be_bytes());
                out.extend_from_slice(&older.end_offset.get().to_be_bytes());
            }
        }
        let has_transactions = !self.transactions.is_empty();
        let has_recent = !self.recent.is_empty() || self.recent.has_inherited();
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        out.push(bit(has_transactions, HAS_TRANSACTIONS) | bit(has_recent, HAS_RECENT_MESSAGES));
        if has_recent {
            let encoded = crate::encoding::encode(&self.recent, 0);
            out.extend_from_slice(&(encoded.len() as u32).to_be_bytes());
            out.extend(encoded);
        }
        if has_transactions {
            out.extend(crate::encoding::encode(&self.transactions, 0));
        }
        Bytes::from(out)
    }

    /// Decodes the output of [`ProducerTable::snapshot`].
    ///
    /// # Errors
    /// If the snapshot has another version or is malformed.
    pub fn restore(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let mut input = Input {
            rest: bytes,
            total_bytes: bytes.len(),
        };
        let magic = input.take::<4>()?;
        if magic != MAGIC {
            return Err(input.malformed(format!("invalid magic {magic:02x?}")));
        }
        let version = u16::from_be_bytes(input.take()?);
        if version != VERSION {
            return Err(SnapshotError::UnsupportedVersion(version));
        }
        let count = u32::from_be_bytes(input.take()?) as usize;
        if count > PRODUCERS_PER_PARTITION_MAX || count > input.rest.len() / PRODUCER_HEADER_BYTES {
            return Err(input.malformed(format!("producer count {count} is too large")));
        }
        let mut table = Self::default();
        for _ in 0..count {
            let (id, state) = input.producer()?;
            table.producers.insert(id, state);
        }
        let [sections] = input.take::<1>()?;
        if sections > (HAS_TRANSACTIONS | HAS_RECENT_MESSAGES) {
            return Err(input.malformed(format!("invalid sections {sections}")));
        }
        if sections & HAS_RECENT_MESSAGES != 0 {
            table.recent = input.recent_messages()?;
        }
        if sections & HAS_TRANSACTIONS != 0 {
            let transactions = crate::encoding::decode(core::mem::take(&mut input.rest));
            table.transactions = transactions
                .map_err(|error| input.malformed(format!("invalid transactions: {error}")))?;
            table.transactions.reindex();
            table.transactions.infer_voids();
        }
        if !input.rest.is_empty() {
            return Err(input.malformed(format!("{} trailing bytes", input.rest.len())));
        }
        table.reindex();
        Ok(table)
    }
}

struct Input<'a> {
    rest: &'a [u8],
    total_bytes: usize,
}

impl Input<'_> {
    fn malformed(&self, reason: String) -> SnapshotError {
        let position = self.total_bytes - self.rest.len();
        SnapshotError::Malformed { reason, position }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let Some((head, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(self.malformed(format!("input ends in a field of {N} bytes")));
        };
        self.rest = rest;
        Ok(*head)
    }

    fn offset(&mut self) -> Result<Offset, SnapshotError> {
        let value = u64::from_be_bytes(self.take()?);
        if value > i64::MAX as u64 {
            return Err(self.malformed(format!("offset {value} is out of range")));
        }
        Ok(Offset(value))
    }

    fn sequence(&mut self) -> Result<Sequence, SnapshotError> {
        let value = i32::from_be_bytes(self.take()?);
        u32::try_from(value)
            .map(Sequence)
            .map_err(|_| self.malformed(format!("sequence {value} is negative")))
    }

    fn recent_messages(&mut self) -> Result<RecentMessages, SnapshotError> {
        let bytes = u32::from_be_bytes(self.take()?) as usize;
        let Some((encoded, rest)) = self.rest.split_at_checked(bytes) else {
            return Err(self.malformed(format!("input ends in {bytes} bytes of recent messages")));
        };
        let mut recent: RecentMessages = crate::encoding::decode(encoded)
            .map_err(|error| self.malformed(format!("invalid recent messages: {error}")))?;
        if !recent.is_ordered() {
            return Err(self.malformed("the recent messages are out of order".into()));
        }
        recent.reindex();
        self.rest = rest;
        Ok(recent)
    }

    fn producer(&mut self) -> Result<(ProducerId, ProducerState), SnapshotError> {
        let id = ProducerId(u64::from_be_bytes(self.take()?));
        let epoch = ProducerEpoch(u16::from_be_bytes(self.take()?));
        let appended_ms = u64::from_be_bytes(self.take()?);
        let contiguous_from = self.sequence()?;
        let [count] = self.take::<1>()?;
        let count = usize::from(count);
        if count > PRODUCER_BATCHES || count > self.rest.len() / BATCH_METADATA_BYTES {
            return Err(self.malformed(format!("batch count {count} is too large")));
        }
        let mut batches = VecDeque::with_capacity(PRODUCER_BATCHES);
        for _ in 0..count {
            let batch = BatchMetadata {
                first_sequence: self.sequence()?,
                last_sequence: self.sequence()?,
                leader_epoch: LeaderEpoch(u32::from_be_bytes(self.take()?)),
                first_offset: self.offset()?,
            };
            let span = batch.first_sequence.distance_to(batch.last_sequence);
            if batch.first_offset.get() + u64::from(span) >= i64::MAX as u64 {
                return Err(self.malformed(format!("end offset of {batch:?} is out of range")));
            }
            batches.push_back(batch);
        }
        let state = ProducerState {
            epoch,
            appended_ms,
            contiguous_from,
            batches,
            older: self.older()?,
        };
        Ok((id, state))
    }

    fn older(&mut self) -> Result<Option<OlderBatches>, SnapshotError> {
        if !self.flag()? {
            return Ok(None);
        }
        Ok(Some(OlderBatches {
            next_sequence: self.sequence()?,
            end_offset: self.offset()?,
        }))
    }

    fn flag(&mut self) -> Result<bool, SnapshotError> {
        match self.take::<1>()? {
            [0] => Ok(false),
            [1] => Ok(true),
            [flag] => Err(self.malformed(format!("invalid presence flag {flag}"))),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Encodes one producer with one batch of sequences 5 to 7.
    fn encoded_snapshot(version: u16) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&version.to_be_bytes());
        bytes.extend_from_slice(&1_u32.to_be_bytes());
        bytes.extend_from_slice(&7_u64.to_be_bytes());
        bytes.extend_from_slice(&2_u16.to_be_bytes());
        bytes.extend_from_slice(&1_000_u64.to_be_bytes());
        bytes.extend_from_slice(&3_u32.to_be_bytes());
        bytes.push(1);
        for number in [5_u32, 7, 4] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.extend_from_slice(&90_u64.to_be_bytes());
        bytes.extend_from_slice(&[0, 0]);
        bytes
    }

    #[test]
    fn batch_with_a_sequence_or_end_offset_out_of_range_is_rejected() {
        for (from_end, value) in [
            (BATCH_METADATA_BYTES, &[0xff][..]),
            (8, &i64::MAX.to_be_bytes()),
        ] {
            let mut bytes = encoded_snapshot(VERSION);
            let at = bytes.len() - 2 - from_end;
            bytes[at..at + value.len()].copy_from_slice(value);
            assert!(ProducerTable::restore(&bytes).is_err());
        }
    }

    #[test]
    fn only_the_current_version_is_read() {
        let table = ProducerTable::restore(&encoded_snapshot(VERSION)).unwrap();
        let state = &table.producers[&ProducerId(7)];
        assert_eq!(state.contiguous_from, Sequence(3));
        assert_eq!((state.epoch, state.appended_ms), (ProducerEpoch(2), 1_000));
        assert_eq!(state.older, None);
        assert_eq!(
            state.batches,
            [BatchMetadata {
                first_sequence: Sequence(5),
                last_sequence: Sequence(7),
                leader_epoch: LeaderEpoch(4),
                first_offset: Offset(90)
            }]
        );
        assert_eq!(table.snapshot(), encoded_snapshot(VERSION));
        for version in [VERSION - 1, VERSION + 1] {
            assert_eq!(
                ProducerTable::restore(&encoded_snapshot(version)),
                Err(SnapshotError::UnsupportedVersion(version))
            );
        }
    }
}
