//! The producer table as bytes, to stand beside the log offset that it belongs to.
//!
//! Version 1 did not tell where a producer's unbroken sequences begin. Version 3 also says what lies before the
//! remembered batches, which only matters to a log that may be cut.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::{Older, ProducerState, ProducerTable, RememberedBatch, UNBROKEN_MAX};
use crate::identity::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use crate::limits::{PRODUCER_BATCHES, PRODUCERS_PER_PARTITION_MAX};

const MAGIC: [u8; 4] = *b"clpr";
const HEAD_BYTES: usize = 4 + 2 + 4;
const PRODUCER_HEAD_BYTES: usize = 8 + 2 + 8 + 1;
const REMEMBERED_BYTES: usize = 4 + 4 + 4 + 8;

/// The newest version that is read.
const VERSION_KNOWN: u16 = SnapshotForm::Replicated as u16;

/// What a snapshot holds. The number is its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum SnapshotForm {
    /// The remembered batches: enough for a log that nobody else has.
    Alone = 2,
    /// What lies before them, too.
    Replicated = 3,
}

/// A snapshot that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotError {
    /// It is of a newer format than this build reads.
    NewerVersion(u16),
    /// Its bytes are not a snapshot.
    Malformed(&'static str),
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewerVersion(version) => write!(
                f,
                "producer table of version {version}, and this build knows up to {VERSION_KNOWN}"
            ),
            Self::Malformed(what) => write!(f, "no producer table: {what}"),
        }
    }
}

impl ProducerTable {
    /// The table as bytes. Whoever stores it adds a checksum.
    pub fn snapshot(&self, form: SnapshotForm) -> Bytes {
        // Only the longer form has the next sequence of a producer whose tracked batches were all truncated.
        let mut states = self.producers.values();
        let form = match states.any(|state| state.batches.is_empty()) {
            true => SnapshotForm::Replicated,
            false => form,
        };
        let mut out = Vec::with_capacity(HEAD_BYTES + self.producers.len() * 64);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&(form as u16).to_be_bytes());
        out.extend_from_slice(&(self.producers.len() as u32).to_be_bytes());
        for (id, state) in &self.producers {
            out.extend_from_slice(&id.get().to_be_bytes());
            out.extend_from_slice(&state.epoch.get().to_be_bytes());
            out.extend_from_slice(&state.appended_ms.to_be_bytes());
            out.extend_from_slice(&state.unbroken_from.get().to_be_bytes());
            out.push(state.batches.len() as u8);
            for batch in &state.batches {
                out.extend_from_slice(&batch.first_sequence.get().to_be_bytes());
                out.extend_from_slice(&batch.last_sequence.get().to_be_bytes());
                out.extend_from_slice(&batch.leader_epoch.get().to_be_bytes());
                out.extend_from_slice(&batch.first_offset.get().to_be_bytes());
            }
            if form == SnapshotForm::Replicated {
                out.push(u8::from(state.older.is_some()));
                if let Some(older) = state.older {
                    out.extend_from_slice(&older.next.get().to_be_bytes());
                    out.extend_from_slice(&older.end.get().to_be_bytes());
                }
            }
        }
        Bytes::from(out)
    }

    /// The table from [`ProducerTable::snapshot`]'s bytes.
    ///
    /// # Errors
    /// If the bytes are of a newer version, or not a snapshot.
    pub fn restore(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let mut input = Input { rest: bytes };
        if input.take::<4>()? != MAGIC {
            return Err(SnapshotError::Malformed("not a producer snapshot"));
        }
        let version = u16::from_be_bytes(input.take()?);
        if version > VERSION_KNOWN {
            return Err(SnapshotError::NewerVersion(version));
        }
        let count = u32::from_be_bytes(input.take()?) as usize;
        if count > PRODUCERS_PER_PARTITION_MAX || count > input.rest.len() / PRODUCER_HEAD_BYTES {
            return Err(SnapshotError::Malformed(
                "more producers than bytes for them",
            ));
        }
        let mut table = Self::default();
        for _ in 0..count {
            let (id, state) = input.producer(version)?;
            table.producers.insert(id, state);
        }
        if !input.rest.is_empty() {
            return Err(SnapshotError::Malformed("bytes behind the last producer"));
        }
        table.reindex();
        Ok(table)
    }
}

struct Input<'a> {
    rest: &'a [u8],
}

impl Input<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let Some((head, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(SnapshotError::Malformed("cut short"));
        };
        self.rest = rest;
        Ok(*head)
    }

    fn offset(&mut self) -> Result<Offset, SnapshotError> {
        let value = u64::from_be_bytes(self.take()?);
        if value > i64::MAX as u64 {
            return Err(SnapshotError::Malformed("an offset out of range"));
        }
        Ok(Offset(value))
    }

    fn sequence(&mut self) -> Result<Sequence, SnapshotError> {
        let value = u32::try_from(i32::from_be_bytes(self.take()?));
        value
            .map(Sequence)
            .map_err(|_| SnapshotError::Malformed("a negative sequence"))
    }

    fn producer(&mut self, version: u16) -> Result<(ProducerId, ProducerState), SnapshotError> {
        let id = ProducerId(u64::from_be_bytes(self.take()?));
        let epoch = ProducerEpoch(u16::from_be_bytes(self.take()?));
        let appended_ms = u64::from_be_bytes(self.take()?);
        let unbroken_from = match version {
            1 => None,
            _ => Some(self.sequence()?),
        };
        let [count] = self.take::<1>()?;
        let count = usize::from(count);
        if count > PRODUCER_BATCHES || count > self.rest.len() / REMEMBERED_BYTES {
            return Err(SnapshotError::Malformed("more batches than are remembered"));
        }
        let mut batches = VecDeque::with_capacity(PRODUCER_BATCHES);
        for _ in 0..count {
            let batch = RememberedBatch {
                first_sequence: self.sequence()?,
                last_sequence: self.sequence()?,
                leader_epoch: LeaderEpoch(u32::from_be_bytes(self.take()?)),
                first_offset: self.offset()?,
            };
            let span = batch.first_sequence.distance_to(batch.last_sequence);
            if batch.first_offset.get() + u64::from(span) >= i64::MAX as u64 {
                return Err(SnapshotError::Malformed("an end offset out of range"));
            }
            batches.push_back(batch);
        }
        let newest = batches
            .back()
            .map(|batch: &RememberedBatch| batch.last_sequence);
        let as_far_as_can_be = newest.unwrap_or_default().back(UNBROKEN_MAX);
        let state = ProducerState {
            epoch,
            appended_ms,
            unbroken_from: unbroken_from.unwrap_or(as_far_as_can_be),
            batches,
            older: match version >= SnapshotForm::Replicated as u16 {
                true => self.older()?,
                false => None,
            },
        };
        Ok((id, state))
    }

    fn older(&mut self) -> Result<Option<Older>, SnapshotError> {
        match self.take::<1>()? {
            [0] => Ok(None),
            [1] => Ok(Some(Older {
                next: self.sequence()?,
                end: self.offset()?,
            })),
            _ => Err(SnapshotError::Malformed("neither yes nor no")),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// One producer with one batch of sequences 5 to 7, as a broker alone wrote it.
    fn written(version: u16) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&version.to_be_bytes());
        bytes.extend_from_slice(&1_u32.to_be_bytes());
        bytes.extend_from_slice(&7_u64.to_be_bytes());
        bytes.extend_from_slice(&2_u16.to_be_bytes());
        bytes.extend_from_slice(&1_000_u64.to_be_bytes());
        if version > 1 {
            bytes.extend_from_slice(&3_u32.to_be_bytes());
        }
        bytes.push(1);
        for number in [5_u32, 7, 4] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.extend_from_slice(&90_u64.to_be_bytes());
        bytes
    }

    #[test]
    fn batch_with_a_sequence_or_end_offset_out_of_range_is_rejected() {
        for (from_end, value) in [
            (REMEMBERED_BYTES, &[0xff][..]),
            (8, &i64::MAX.to_be_bytes()),
        ] {
            let mut bytes = written(2);
            let at = bytes.len() - from_end;
            bytes[at..at + value.len()].copy_from_slice(value);
            assert!(ProducerTable::restore(&bytes).is_err());
        }
    }

    #[test]
    fn tables_of_every_version_on_disks_are_read() {
        let first = ProducerTable::restore(&written(1)).unwrap();
        let second = ProducerTable::restore(&written(2)).unwrap();
        let of = |table: &ProducerTable| table.producers[&ProducerId(7)].clone();
        assert_eq!(of(&first).unbroken_from, Sequence(7).back(UNBROKEN_MAX));
        assert_eq!(of(&second).unbroken_from, Sequence(3));
        for state in [of(&first), of(&second)] {
            assert_eq!((state.epoch, state.appended_ms), (ProducerEpoch(2), 1_000));
            assert_eq!(state.older, None);
            assert_eq!(
                state.batches,
                [RememberedBatch {
                    first_sequence: Sequence(5),
                    last_sequence: Sequence(7),
                    leader_epoch: LeaderEpoch(4),
                    first_offset: Offset(90),
                }]
            );
        }
        assert_eq!(second.snapshot(SnapshotForm::Alone), written(2));
        assert_eq!(
            ProducerTable::restore(&written(4)),
            Err(SnapshotError::NewerVersion(4))
        );
    }
}
