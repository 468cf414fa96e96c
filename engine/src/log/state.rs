//! The state file, which holds the state that must be lost together with the log or not at all.
//!
//! The file has two slots of [`SLOT_BYTES`], which are written alternately and durably. Each holds
//! a framed [`DurableState`] and a sequence number. The valid slot with the higher number is
//! current.
//!
//! Invariants:
//! 1. The current slot is never overwritten.
//! 2. A durable state is mirrored to the other slot, so an idle log tolerates corruption of one
//!    slot.
//! 3. In the history, epochs strictly increase and first offsets never decrease. It holds at most
//!    [`HISTORY_ENTRIES_MAX`] entries, and the oldest are evicted first.

use alloc::vec::Vec;

use bytes::{Buf, BufMut};

use super::frame::{self, FRAME_HEADER_BYTES, Format, FrameError};
use crate::ids::{IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, TopicId};
use crate::limits::{BLOCK_BYTES, HISTORY_ENTRIES_MAX};
use crate::partition::protocol::{EpochStart, LogStart};

/// Size of one slot.
pub(super) const SLOT_BYTES: usize = 4 * BLOCK_BYTES;
/// Bytes of both slots.
pub(super) const STATE_FILE_BYTES: usize = 2 * SLOT_BYTES;

/// A larger sequence number is unreachable in practice and could overflow, so it is treated as
/// corruption.
const SEQUENCE_MAX: u64 = 1 << 60;

const FORMAT: Format = Format {
    magic: *b"corelogS",
    version: 3,
    name: "log state",
};
const ENTRY_BYTES: usize = 12;
const FIXED_BYTES_MAX: usize = 256;
const _: () = assert!(
    FRAME_HEADER_BYTES + FIXED_BYTES_MAX + HISTORY_ENTRIES_MAX * ENTRY_BYTES <= SLOT_BYTES,
    "a full history must fit into a slot"
);

/// The point from which recovery scans. All earlier data is durable and validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// The first offset that recovery scans.
    pub offset: Offset,
    /// Base offset of the segment that was active at the checkpoint.
    pub segment: Offset,
    /// Byte position in that segment.
    pub position: u64,
    /// CRC-32C of the segment up to `position`, if known.
    pub crc: Option<u32>,
    /// Append time of the last batch before the checkpoint, in milliseconds.
    pub last_append_ms: u64,
    /// Append time of the segment's first batch, in milliseconds; zero if it has none.
    pub first_append_ms: u64,
    /// Whether there is a producer snapshot of this offset.
    pub has_snapshot: bool,
}

/// The contents of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DurableState {
    pub partition: PartitionId,
    pub log_id: LogId,
    /// The broker incarnation that created the log. Zero before version 3.
    pub creator: IncarnationId,
    /// The clean-shutdown mark: the log was stopped at its checkpoint and has not been modified
    /// since.
    pub clean: bool,
    pub promised: LeaderEpoch,
    pub checkpoint: Checkpoint,
    /// The oldest retained offset.
    pub start: Offset,
    /// The epoch of the record before `start`.
    pub start_epoch: Option<LeaderEpoch>,
    /// The durable end when this was written.
    pub durable_end: Offset,
    /// Target of a truncation in progress, which recovery completes after a crash.
    pub truncate_to: Option<Offset>,
    /// A reset to `start` is in progress, which recovery completes after a crash. Only this file
    /// and the checkpoint's producer snapshot are valid. Since version 2.
    pub resetting: bool,
    pub history: Vec<EpochStart>,
}

impl DurableState {
    /// The state of a log without any batch.
    pub fn new(partition: PartitionId, log_id: LogId) -> Self {
        Self {
            partition,
            log_id,
            creator: IncarnationId::ZERO,
            clean: false,
            promised: LeaderEpoch::ZERO,
            checkpoint: Checkpoint::default(),
            start: Offset::ZERO,
            start_epoch: None,
            durable_end: Offset::ZERO,
            truncate_to: None,
            resetting: false,
            history: Vec::new(),
        }
    }

    /// The log start offset and the epoch of the preceding record.
    pub fn log_start_offset(&self) -> LogStart {
        LogStart {
            offset: self.start,
            epoch: self.start_epoch,
        }
    }

    /// Adds an epoch entry, unless `epoch` is already the newest.
    ///
    /// # Panics
    /// If the entry would be out of order (invariant 3).
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch, first_offset: Offset) {
        if let Some(last) = self.history.last() {
            if last.epoch == epoch {
                return;
            }
            assert!(
                last.epoch < epoch,
                "epoch entry is not newer than the last entry"
            );
            assert!(
                last.first_offset <= first_offset,
                "epoch entry starts before the previous entry"
            );
        }
        if self.history.len() >= HISTORY_ENTRIES_MAX {
            self.history.remove(0);
        }
        self.history.push(EpochStart {
            epoch,
            first_offset,
        });
    }

    /// Removes the epoch entries that start above `end`.
    pub fn truncate_history(&mut self, end: Offset) {
        self.history.retain(|entry| entry.first_offset <= end);
    }

    /// Removes `epochs` from the history. A log that was reset may have no entry older than its log
    /// start. If no remaining entry covers the log start, one is inserted with the epoch of the
    /// preceding record.
    pub fn remove_epochs(&mut self, epochs: &[LeaderEpoch]) {
        self.history.retain(|entry| !epochs.contains(&entry.epoch));
        let first = self.history.first();
        let is_covered = first.is_some_and(|first| first.first_offset <= self.start);
        let before = self
            .start_epoch
            .filter(|epoch| !is_covered && first.is_none_or(|first| *epoch < first.epoch));
        if let Some(epoch) = before {
            let first_offset = self.start;
            self.history.insert(
                0,
                EpochStart {
                    epoch,
                    first_offset,
                },
            );
        }
    }

    /// The epoch of the record at `offset`; `None` if history does not reach back to it.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self
            .history
            .partition_point(|entry| entry.first_offset <= offset);
        Some(self.history.get(after.checked_sub(1)?)?.epoch)
    }

    /// Advances the log start and prunes the epoch history.
    ///
    /// The newest entry below `start` and all entries at `start` are kept, because later records
    /// may still be truncated and their epochs removed one by one. The epoch before that newest
    /// entry is kept too: `start` may be inside the entry's first batch, and a follower resets to
    /// the beginning of that batch.
    pub fn advance_start(&mut self, start: Offset) {
        assert!(self.start <= start, "log start must not decrease");
        if start > self.start {
            self.start_epoch = self.epoch_at(Offset(start.get() - 1)).or(self.start_epoch);
        }
        self.start = start;
        let below = |offset: Offset| {
            let history = &self.history;
            let after = history.partition_point(|entry| entry.first_offset < offset);
            after.checked_sub(1)
        };
        let newest = below(start).and_then(|index| self.history.get(index));
        let kept = newest.and_then(|newest| below(newest.first_offset).or(below(start)));
        self.history.drain(..kept.unwrap_or(0));
    }

    /// Encodes one slot.
    pub fn encode(&self, sequence: u64) -> Vec<u8> {
        let mut body = Vec::with_capacity(FIXED_BYTES_MAX + self.history.len() * ENTRY_BYTES);
        body.put_u64(sequence);
        body.put_slice(self.partition.topic.bytes());
        body.put_u32(self.partition.partition.get());
        body.put_slice(self.log_id.bytes());
        body.put_slice(self.creator.bytes());
        body.put_u8(u8::from(self.clean));
        body.put_u32(self.promised.get());
        body.put_u64(self.checkpoint.offset.get());
        body.put_u64(self.checkpoint.segment.get());
        body.put_u64(self.checkpoint.position);
        put_optional_u32(&mut body, self.checkpoint.crc);
        body.put_u64(self.checkpoint.last_append_ms);
        body.put_u64(self.checkpoint.first_append_ms);
        body.put_u8(u8::from(self.checkpoint.has_snapshot));
        body.put_u64(self.start.get());
        put_optional_u32(&mut body, self.start_epoch.map(LeaderEpoch::get));
        body.put_u64(self.durable_end.get());
        body.put_u64(self.truncate_to.map_or(u64::MAX, Offset::get));
        body.put_u8(u8::from(self.resetting));
        body.put_u32(self.history.len() as u32);
        for entry in &self.history {
            body.put_u32(entry.epoch.get());
            body.put_u64(entry.first_offset.get());
        }
        frame::encode(&FORMAT, &body)
    }

    /// Decodes one slot into its sequence number and state.
    pub fn decode(slot: &[u8]) -> Result<(u64, Self), FrameError> {
        let (version, body) = frame::decode_versioned(&FORMAT, slot)?;
        Self::decode_body(version, body)
            .ok_or_else(|| FrameError::Invalid("log state: invalid fields".into()))
    }

    fn decode_body(version: u16, mut body: &[u8]) -> Option<(u64, Self)> {
        let body = &mut body;
        let sequence = body.try_get_u64().ok()?;
        if sequence > SEQUENCE_MAX {
            return None;
        }
        let topic = TopicId(get_id(body)?);
        let partition = PartitionIndex(body.try_get_u32().ok()?);
        let log_id = LogId(get_id(body)?);
        let creator = match version {
            1 | 2 => IncarnationId::ZERO,
            _ => IncarnationId(get_id(body)?),
        };
        let clean = get_bool(body)?;
        let promised = get_epoch(body)?;
        let checkpoint = Checkpoint {
            offset: get_offset(body)?,
            segment: get_offset(body)?,
            position: body.try_get_u64().ok()?,
            crc: get_optional_u32(body)?,
            last_append_ms: body.try_get_u64().ok()?,
            first_append_ms: body.try_get_u64().ok()?,
            has_snapshot: get_bool(body)?,
        };
        // A segment's indexes count offsets and positions from its base in 32 bits.
        let in_segment = checkpoint
            .offset
            .get()
            .checked_sub(checkpoint.segment.get())?;
        if in_segment > u64::from(u32::MAX) || checkpoint.position > u64::from(u32::MAX) {
            return None;
        }
        let start = get_offset(body)?;
        let start_epoch = match get_optional_u32(body)? {
            Some(epoch) => Some(checked_epoch(epoch)?),
            None => None,
        };
        let durable_end = get_offset(body)?;
        let truncate_to = match body.try_get_u64().ok()? {
            u64::MAX => None,
            offset => Some(Offset(offset).checked()?),
        };
        let resetting = version >= 2 && get_bool(body)?;
        let is_empty_log = checkpoint.position == 0
            && checkpoint.offset == start
            && checkpoint.segment == start
            && truncate_to.is_none();
        if resetting && !is_empty_log {
            return None;
        }
        let count = body.try_get_u32().ok()? as usize;
        if count > HISTORY_ENTRIES_MAX || body.remaining() != count * ENTRY_BYTES {
            return None;
        }
        let mut history: Vec<EpochStart> = Vec::with_capacity(count);
        for _ in 0..count {
            let entry = EpochStart {
                epoch: get_epoch(body)?,
                first_offset: get_offset(body)?,
            };
            let in_order = history.last().is_none_or(|last| {
                last.epoch < entry.epoch && last.first_offset <= entry.first_offset
            });
            if !in_order {
                return None;
            }
            history.push(entry);
        }
        // An epoch is always promised before it is added to the history.
        let is_promised = history.last().is_none_or(|last| last.epoch <= promised);
        if checkpoint.segment > checkpoint.offset || !is_promised {
            return None;
        }
        let state = Self {
            partition: PartitionId { topic, partition },
            log_id,
            creator,
            clean,
            promised,
            checkpoint,
            start,
            start_epoch,
            durable_end,
            truncate_to,
            resetting,
            history,
        };
        Some((sequence, state))
    }
}

trait RangeChecked: Sized {
    fn checked(self) -> Option<Self>;
}

impl RangeChecked for Offset {
    /// Offsets are at most `i64::MAX`.
    fn checked(self) -> Option<Self> {
        (self.0 <= i64::MAX as u64).then_some(self)
    }
}

fn get_id(body: &mut &[u8]) -> Option<[u8; 16]> {
    let (id, rest) = body.split_first_chunk::<16>()?;
    *body = rest;
    Some(*id)
}

fn get_bool(body: &mut &[u8]) -> Option<bool> {
    match body.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn get_offset(body: &mut &[u8]) -> Option<Offset> {
    Offset(body.try_get_u64().ok()?).checked()
}

fn put_optional_u32(body: &mut Vec<u8>, value: Option<u32>) {
    body.put_u8(u8::from(value.is_some()));
    body.put_u32(value.unwrap_or(0));
}

/// Converts `number` to an epoch if it fits the wire format.
fn checked_epoch(number: u32) -> Option<LeaderEpoch> {
    LeaderEpoch::from_wire(i32::try_from(number).ok()?)
}

fn get_epoch(body: &mut &[u8]) -> Option<LeaderEpoch> {
    checked_epoch(body.try_get_u32().ok()?)
}

fn get_optional_u32(body: &mut &[u8]) -> Option<Option<u32>> {
    let is_present = get_bool(body)?;
    let value = body.try_get_u32().ok()?;
    Some(is_present.then_some(value))
}

/// The result of decoding both slots of a state file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Slots {
    /// Neither was ever written.
    Blank,
    /// The current state, its sequence number and its slot.
    State {
        state: DurableState,
        sequence: u64,
        slot: usize,
    },
    /// One slot is corrupt and the other is blank. The first write was torn, or was corrupted
    /// later.
    Torn(FrameError),
    /// Both slots are corrupt, or one has an unsupported version.
    Invalid(FrameError),
}

/// Reads a state file, which may be shorter than both slots.
pub(super) fn read_slots(file: &[u8]) -> Slots {
    let slot_bytes = |slot: usize| {
        let start = (slot * SLOT_BYTES).min(file.len());
        let end = ((slot + 1) * SLOT_BYTES).min(file.len());
        file.get(start..end).unwrap_or_default()
    };
    let read = [0, 1].map(|slot| DurableState::decode(slot_bytes(slot)));
    let mut newest: Option<(u64, DurableState, usize)> = None;
    let mut error = None;
    let mut blank = 0;
    for (slot, result) in read.into_iter().enumerate() {
        match result {
            Ok((sequence, state)) => {
                if newest.as_ref().is_none_or(|(other, ..)| *other < sequence) {
                    newest = Some((sequence, state, slot));
                }
            }
            // A newer build has written this file, so the other slot may be stale.
            Err(error @ FrameError::UnsupportedVersion(_)) => return Slots::Invalid(error),
            Err(FrameError::Blank) => blank += 1,
            Err(invalid) => error = Some(invalid),
        }
    }
    match (newest, error) {
        (Some((sequence, state, slot)), _) => Slots::State {
            state,
            sequence,
            slot,
        },
        (None, Some(error)) if blank == 1 => Slots::Torn(error),
        (None, Some(error)) => Slots::Invalid(error),
        (None, None) => Slots::Blank,
    }
}
