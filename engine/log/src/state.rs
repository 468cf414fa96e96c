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

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::BufMut;
use corelog_base::disk::LogFile;
use corelog_base::ids::{
    IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, TopicId,
};
use corelog_base::invariants::{Checker, invariant};
use corelog_base::limits::{BLOCK_BYTES, HISTORY_ENTRIES_MAX};

use super::cursor::Cursor;
use super::frame::{self, FRAME_HEADER_BYTES, Format, FrameError};
use crate::{EpochEnd, EpochStart, LogStart};

/// Size of one slot.
pub(super) const SLOT_BYTES: usize = 4 * BLOCK_BYTES;
/// Bytes of both slots.
pub(super) const STATE_FILE_BYTES: usize = 2 * SLOT_BYTES;

/// A larger sequence number is unreachable in practice and could overflow, so it is treated as
/// corruption.
const SEQUENCE_MAX: u64 = 1 << 60;
/// Offsets and epochs are signed in the Kafka protocol.
const OFFSET_MAX: u64 = i64::MAX as u64;
const EPOCH_MAX: u32 = i32::MAX as u32;
/// A segment's indexes count offsets and positions from its base in 32 bits.
const INDEX_DELTA_MAX: u64 = u32::MAX as u64;

const FORMAT: Format = Format {
    magic: *b"corelogS",
    version: 5,
    name: "log state",
};
/// Maximum length of [`Compacted::tombstones`].
const TOMBSTONE_TIMES_MAX: usize = 8;
const ENTRY_BYTES: usize = 12;
const FIXED_BYTES_MAX: usize = 512;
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

impl Checkpoint {
    /// A checkpoint at the start of the segment at `base`, without a producer snapshot.
    pub fn start_of(base: Offset, last_append_ms: u64) -> Self {
        Self {
            offset: base,
            segment: base,
            crc: Some(0),
            last_append_ms,
            ..Self::default()
        }
    }

    pub fn cursor(&self) -> Cursor {
        Cursor::new(self.segment, self.offset, self.position)
    }

    pub fn snapshot_file(&self) -> Option<LogFile> {
        self.has_snapshot.then_some(LogFile::Producers(self.offset))
    }
}

/// A compaction pass that found tombstones or transaction markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TombstonePass {
    /// The clean offset after the pass.
    pub end: Offset,
    /// When the horizon reached `end`, in milliseconds, or [`Compacted::UNTIMED`].
    pub reached_ms: u64,
}

/// The progress of compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Below this offset, no record is aborted or superseded by another one below it.
    pub clean_offset: Offset,
    /// The clean offset that a started compaction will reach. Records that others below it supersede may already be gone.
    pub goal: Offset,
    /// Set if a batch could not be rewritten. It may have records that others from this offset supersede.
    pub incomplete_from: Option<Offset>,
    /// An entry is removed with the tombstones below it.
    pub tombstones: Vec<TombstonePass>,
}

impl Compacted {
    /// The time of an entry of [`Self::tombstones`] that the horizon has not reached.
    pub const UNTIMED: u64 = u64::MAX;

    /// Records that the clean offset has passed tombstones. If the list is full, the newest earlier ones are kept longer.
    pub fn add_tombstones(&mut self) {
        self.tombstones.truncate(TOMBSTONE_TIMES_MAX - 1);
        self.tombstones.push(TombstonePass {
            end: self.clean_offset,
            reached_ms: Self::UNTIMED,
        });
    }

    pub(super) fn truncate(&mut self, end: Offset) {
        self.clean_offset = self.clean_offset.min(end);
        self.goal = self.goal.min(end);
        for pass in &mut self.tombstones {
            pass.end = end.min(pass.end);
        }
    }

    fn encode(&self, body: &mut Vec<u8>) {
        body.put_u64(self.clean_offset.get());
        body.put_u64(self.goal.get());
        body.put_u64(self.incomplete_from.map_or(u64::MAX, Offset::get));
        body.put_u32(self.tombstones.len() as u32);
        for pass in &self.tombstones {
            body.put_u64(pass.end.get());
            body.put_u64(pass.reached_ms);
        }
    }

    fn decode(body: &mut Fields<'_>) -> Result<Self, String> {
        let clean_offset = body.offset("clean offset")?;
        let mut tombstones = Vec::new();
        let goal = body.offset("compaction goal")?;
        let incomplete_from = Some(Offset(body.u64("incomplete offset", u64::MAX)?))
            .filter(|offset| offset.get() != u64::MAX);
        let count = body.u32("tombstone time count")? as usize;
        for _ in 0..at_most("tombstone time count", count, TOMBSTONE_TIMES_MAX)? {
            let offset = body.u64("tombstone offset", clean_offset.get())?;
            tombstones.push(TombstonePass {
                end: Offset(offset),
                reached_ms: body.u64("tombstone time", u64::MAX)?,
            });
        }
        Ok(Self {
            clean_offset,
            goal,
            incomplete_from,
            tombstones,
        })
    }
}

/// The contents of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DurableState {
    pub partition: PartitionId,
    pub log_id: LogId,
    /// The broker incarnation that created the log. Zero if it is unknown.
    pub creator: IncarnationId,
    /// The clean-shutdown mark: the log was stopped at its checkpoint and has not been modified
    /// since.
    pub clean: bool,
    pub promised: LeaderEpoch,
    pub checkpoint: Checkpoint,
    /// The oldest retained offset.
    pub start: Offset,
    /// The epoch of the record before `start`, unless there is none or its entry was evicted.
    pub start_epoch: Option<LeaderEpoch>,
    /// The durable end when this was written.
    pub durable_end: Offset,
    /// Target of a truncation in progress, which recovery completes after a crash.
    pub truncate_to: Option<Offset>,
    /// A reset to `start` is in progress, which recovery completes after a crash. Only this file
    /// and the checkpoint's producer snapshot are valid.
    pub resetting: bool,
    pub history: Vec<EpochStart>,
    /// Set once the log may contain a batch that compaction has changed.
    pub compacted: Option<Box<Compacted>>,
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
            compacted: None,
        }
    }

    /// The log start offset and the epoch of the preceding record.
    pub fn log_start_offset(&self) -> LogStart {
        LogStart {
            offset: self.start,
            epoch: self.start_epoch,
        }
    }

    pub fn clean_offset(&self) -> Offset {
        self.compacted
            .as_ref()
            .map_or(Offset::ZERO, |compacted| compacted.clean_offset)
    }

    /// Whether a truncation or reset is in progress.
    pub fn has_intent(&self) -> bool {
        self.truncate_to.is_some() || self.resetting
    }

    /// The epoch of the newest history entry.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.history.last().map(|entry| entry.epoch)
    }

    /// The newest epoch at or below `epoch` and its end offset, in a log that ends at `end`.
    pub fn end_of_epoch(&self, epoch: LeaderEpoch, end: Offset) -> Option<EpochEnd> {
        let after = self.history.partition_point(|entry| entry.epoch <= epoch);
        let found = self.history[..after].last()?;
        let next = self.history.get(after);
        Some(EpochEnd {
            epoch: found.epoch,
            end: next.map_or(end, |next| next.first_offset),
        })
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
            self.start_epoch = self.epoch_at(Offset(start.get() - 1));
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
        body.put_u8(u8::from(self.compacted.is_some()));
        if let Some(compacted) = &self.compacted {
            compacted.encode(&mut body);
        }
        frame::encode(&FORMAT, &body)
    }

    /// Decodes one slot into its sequence number and state.
    pub fn decode(slot: &[u8]) -> Result<(u64, Self), FrameError> {
        Self::decode_body(Fields(frame::decode(&FORMAT, slot)?))
            .map_err(|reason| FrameError::Invalid(format!("{}: {reason}", FORMAT.name)))
    }

    fn decode_body(mut body: Fields<'_>) -> Result<(u64, Self), String> {
        let sequence = body.u64("sequence number", SEQUENCE_MAX)?;
        let mut state = Self {
            partition: PartitionId {
                topic: TopicId(body.take("topic id")?),
                partition: PartitionIndex(body.u32("partition")?),
            },
            log_id: LogId(body.take("log id")?),
            creator: IncarnationId(body.take("creator")?),
            clean: body.flag("clean-shutdown mark")?,
            promised: body.epoch("promised epoch")?,
            checkpoint: Checkpoint {
                offset: body.offset("checkpoint offset")?,
                segment: body.offset("checkpoint segment")?,
                position: body.u64("checkpoint position", INDEX_DELTA_MAX)?,
                crc: body.optional_u32("checkpoint CRC")?,
                last_append_ms: body.u64("last append time", u64::MAX)?,
                first_append_ms: body.u64("first append time", u64::MAX)?,
                has_snapshot: body.flag("snapshot flag")?,
            },
            start: body.offset("log start")?,
            start_epoch: match body.optional_u32("start epoch")? {
                Some(epoch) => Some(LeaderEpoch(at_most("start epoch", epoch, EPOCH_MAX)?)),
                None => None,
            },
            durable_end: body.offset("durable end")?,
            truncate_to: match body.u64("truncation target", u64::MAX)? {
                u64::MAX => None,
                offset => Some(Offset(at_most("truncation target", offset, OFFSET_MAX)?)),
            },
            resetting: body.flag("reset flag")?,
            history: Vec::new(),
            compacted: None,
        };
        let count = body.u32("epoch count")? as usize;
        for _ in 0..at_most("epoch count", count, HISTORY_ENTRIES_MAX)? {
            state.history.push(EpochStart {
                epoch: body.epoch("epoch")?,
                first_offset: body.offset("epoch start offset")?,
            });
        }
        if body.flag("compaction flag")? {
            state.compacted = Some(Box::new(Compacted::decode(&mut body)?));
        }
        at_most("number of trailing bytes", body.0.len(), 0)?;
        state.validate()?;
        Ok((sequence, state))
    }

    /// Checks the relations between the fields of a decoded state.
    fn validate(&self) -> Result<(), String> {
        let checkpoint = self.checkpoint.cursor();
        let start = self.start;
        let target = self.truncate_to;
        let base = checkpoint.base.get();
        let offset = checkpoint.offset.get();
        at_most("checkpoint segment", base, offset)?;
        at_most("checkpoint offset", offset, base + INDEX_DELTA_MAX)?;
        if self.resetting && (checkpoint != Cursor::start_of(start) || target.is_some()) {
            return Err(format!(
                "reset to offset {start} has checkpoint {checkpoint:?} and truncation {target:?}"
            ));
        }
        for (entry, next) in self.history.iter().zip(self.history.iter().skip(1)) {
            if entry.epoch >= next.epoch || entry.first_offset > next.first_offset {
                return Err(format!("epochs are out of order: {entry:?}, {next:?}"));
            }
        }
        // An epoch is always promised before it is added to the history.
        let newest = self.epoch().unwrap_or_default();
        at_most("newest epoch", newest, self.promised).map(drop)
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        for (entry, next) in self.history.iter().zip(checker.walk(&self.history).skip(1)) {
            let is_ordered = entry.epoch < next.epoch && entry.first_offset <= next.first_offset;
            invariant!(3, is_ordered, "{entry:?} precedes {next:?}");
        }
    }
}

/// The fields of a slot that remain to be decoded. Each error names its field.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self, name: &str) -> Result<[u8; N], String> {
        let split = self.0.split_first_chunk();
        let (field, rest) = split.ok_or_else(|| format!("{name} is missing"))?;
        self.0 = rest;
        Ok(*field)
    }

    fn flag(&mut self, name: &str) -> Result<bool, String> {
        Ok(at_most(name, u8::from_be_bytes(self.take(name)?), 1)? == 1)
    }

    fn u32(&mut self, name: &str) -> Result<u32, String> {
        self.take(name).map(u32::from_be_bytes)
    }

    fn optional_u32(&mut self, name: &str) -> Result<Option<u32>, String> {
        Ok(self.flag(name)?.then_some(self.u32(name)?))
    }

    fn u64(&mut self, name: &str, max: u64) -> Result<u64, String> {
        at_most(name, u64::from_be_bytes(self.take(name)?), max)
    }

    fn offset(&mut self, name: &str) -> Result<Offset, String> {
        self.u64(name, OFFSET_MAX).map(Offset)
    }

    fn epoch(&mut self, name: &str) -> Result<LeaderEpoch, String> {
        at_most(name, self.u32(name)?, EPOCH_MAX).map(LeaderEpoch)
    }
}

fn at_most<T: Ord + core::fmt::Display>(name: &str, value: T, max: T) -> Result<T, String> {
    if value > max {
        return Err(format!("{name} is {value}, expected at most {max}"));
    }
    Ok(value)
}

fn put_optional_u32(body: &mut Vec<u8>, value: Option<u32>) {
    body.put_u8(u8::from(value.is_some()));
    body.put_u32(value.unwrap_or(0));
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

/// The log id and the creator in the contents of a state file, unless it is blank or corrupt.
pub fn stored_identity(file: &[u8]) -> Option<(LogId, IncarnationId)> {
    match read_slots(file) {
        Slots::State { state, .. } => Some((state.log_id, state.creator)),
        Slots::Blank | Slots::Torn(_) | Slots::Invalid(_) => None,
    }
}

/// Reads a state file, which may be shorter than both slots.
pub(super) fn read_slots(file: &[u8]) -> Slots {
    let slot_bytes = |slot: usize| {
        let start = (slot * SLOT_BYTES).min(file.len());
        let end = ((slot + 1) * SLOT_BYTES).min(file.len());
        file.get(start..end).unwrap_or_default()
    };
    let read = [0, 1].map(|slot| DurableState::decode(slot_bytes(slot)));
    let mut newest = None;
    let mut error = None;
    let mut blank = 0;
    for (slot, result) in read.into_iter().enumerate() {
        match result {
            Ok((sequence, state)) => {
                if !matches!(newest, Some(Slots::State { sequence: other, .. }) if other >= sequence)
                {
                    newest = Some(Slots::State {
                        state,
                        sequence,
                        slot,
                    });
                }
            }
            // Another build has written this file, so the other slot may be stale.
            Err(error @ FrameError::UnsupportedVersion(_)) => return Slots::Invalid(error),
            Err(FrameError::Blank) => blank += 1,
            Err(invalid) => error = Some(invalid),
        }
    }
    match (newest, error) {
        (Some(newest), _) => newest,
        (None, Some(error)) if blank == 1 => Slots::Torn(error),
        (None, Some(error)) => Slots::Invalid(error),
        (None, None) => Slots::Blank,
    }
}
