//! Rebuilds a log that has lost files and has no other replica, from the batches that remain.
//!
//! It runs while the broker is stopped, one request at a time. Each segment keeps its valid prefix.
//! Placeholders take the offsets that are known to be lost, so that none of them is assigned again.
//!
//! Invariants:
//! 1. The state file is written last, and repeating an interrupted rebuild completes it.
//! 2. The new log ends at or above every offset that a remaining file records.
//! 3. No placeholder takes an offset that the object store has, because reads prefer the local log.
//! 4. A new seal or checkpoint is not older than any that remains, so a clock that is behind does not shorten retention.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::disk::{DiskError, DiskReply, DiskRequest, DiskResult, FileId, LogFile};
use corelog_base::ids::{IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, Position};
use corelog_base::limits::SCAN_READ_BYTES;
use corelog_base::time::Now;
use corelog_batch::NO_TIMESTAMP;
use corelog_batch::compaction::{empty_batch, placeholder};

use super::batch_check::{BatchCheck, add_batch_crc, next_offset};
use super::cursor::{Chunk, Cursor};
use super::seal::{SEAL_FILE_BYTES, Seal};
use super::segment::Segment;
use super::state::{Checkpoint, DurableState, STATE_FILE_BYTES, Slots, read_slots};
use super::{IssuedRequest, Log, LogError, LogProgress, LogSettings, RequestList};
use crate::EpochStart;
use crate::epoch::Preceding;

/// Keeps a placeholder within the offsets that a batch and an index can hold.
const PLACEHOLDER_OFFSETS_MAX: u64 = 1 << 30;

/// An initialized log that no core has open.
pub struct OfflineLog<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// The log id in the metadata.
    pub log_id: LogId,
    /// The creator in the metadata.
    pub creator: IncarnationId,
    /// The offset that the log had reached, according to its [`super::LogFloor`].
    pub floor: Offset,
    /// The last record that the object store has.
    pub remote_end: Preceding,
    /// A batch of a later epoch cannot belong to this log.
    pub epoch_max: LeaderEpoch,
    /// The current time. A rebuild advances it to the latest append time that it finds.
    pub now: Now,
    /// Performs a request and returns its result.
    pub disk: &'a mut dyn FnMut(DiskRequest) -> DiskResult,
}

/// The result of [`OfflineLog::rebuild`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// The offsets whose records are known to be lost, in order.
    pub lost: Vec<Range<Offset>>,
    /// The new log end offset. Records from here on, if there were any, are lost too.
    pub end: Offset,
}

/// The valid prefix of a segment.
struct Prefix {
    seal: Seal,
    epochs: Vec<EpochStart>,
    is_compacted: bool,
}

impl OfflineLog<'_> {
    /// Recovers the log as a starting broker does, and returns its end offset.
    ///
    /// # Errors
    /// [`LogError::Corruption`] if the log needs [`OfflineLog::rebuild`].
    pub fn recover(&mut self) -> Result<Offset, LogError> {
        let queue = &mut RequestList::default();
        let settings = LogSettings::default();
        let log = Log::open(self.partition, self.log_id, true, settings, queue);
        let mut log = log.with_floor(self.floor);
        loop {
            let IssuedRequest {
                operation, request, ..
            } = queue.requests.remove(0);
            let result = (self.disk)(request);
            let mut progress = Vec::new();
            let ignore_batch = &mut |_: &_, _: &[u8]| {};
            log.on_disk(
                operation,
                result,
                self.now,
                ignore_batch,
                queue,
                &mut progress,
            );
            for event in progress {
                match event {
                    LogProgress::Recovered(recovered) => return Ok(recovered.end),
                    LogProgress::Failed(error) => return Err(error),
                    _ => {}
                }
            }
        }
    }

    /// Rewrites the log so that it recovers.
    ///
    /// # Errors
    /// If a request fails. An unreadable file is never treated as lost.
    pub fn rebuild(&mut self) -> Result<Salvaged, DiskError> {
        let partition = self.partition;
        let files = match (self.disk)(DiskRequest::List { partition })? {
            DiskReply::Files(Some(files)) => files,
            _ => Vec::new(),
        };
        let old = self.read_state()?;
        let mut bases = Vec::new();
        let mut known_end = old.as_ref().map_or(Offset::ZERO, |old| {
            old.durable_end.max(old.checkpoint.offset).max(old.start)
        });
        known_end = known_end.max(self.floor).max(self.remote_end.offset);
        if let Some(old) = &old {
            self.advance_clock(old.checkpoint.last_append_ms);
        }
        for (file, _) in &files {
            match *file {
                LogFile::Segment(base) => bases.push(base),
                LogFile::Producers(offset) => known_end = known_end.max(offset),
                LogFile::Seal(base) => {
                    if let Some(seal) = self.read_seal(base)? {
                        known_end = known_end.max(seal.end);
                        self.advance_clock(seal.last_append_ms);
                    }
                }
                _ => {}
            }
        }
        let mut state = DurableState::new(partition, self.log_id);
        state.start = bases.first().copied().unwrap_or_default();
        let mut state = DurableState {
            creator: self.creator,
            clean: false,
            truncate_to: None,
            resetting: false,
            history: Vec::new(),
            ..old.clone().unwrap_or(state)
        };
        let mut first = bases
            .first()
            .map_or(state.start, |base| state.start.min(*base));
        let mut salvaged = Salvaged {
            lost: Vec::new(),
            end: first,
        };
        // The directory may be missing, and only a creation makes it.
        if files.is_empty() {
            self.create(LogFile::State)?;
        }
        for (index, &base) in bases.iter().enumerate() {
            first = first.max(self.skip_remote_gap(base, &mut state, &mut salvaged));
            self.fill(base, &mut state, &mut salvaged)?;
            let next = bases.get(index + 1).copied();
            salvaged.end = self.keep_prefix(base, next, old.as_ref(), &mut state)?;
        }
        first = first.max(self.skip_remote_gap(known_end, &mut state, &mut salvaged));
        self.fill(known_end, &mut state, &mut salvaged)?;
        let is_stale = |file: &LogFile| match *file {
            LogFile::Producers(_) | LogFile::StagedSegment(_) | LogFile::StagedSeal(_) => true,
            LogFile::Segment(base)
            | LogFile::Seal(base)
            | LogFile::OffsetIndex(base)
            | LogFile::TimeIndex(base) => base < first,
            _ => false,
        };
        self.remove(
            files
                .iter()
                .map(|(file, _)| *file)
                .filter(is_stale)
                .collect(),
        )?;
        self.create(LogFile::Segment(salvaged.end))?;
        self.write_state(state, first..salvaged.end)?;
        Ok(salvaged)
    }

    /// Invariant 4.
    fn advance_clock(&mut self, time_ms: u64) {
        self.now.wall.0 = self.now.wall.0.max(time_ms);
    }

    /// The state on disk, if it is valid and belongs to this log.
    fn read_state(&mut self) -> Result<Option<DurableState>, DiskError> {
        let chunk = self.read(LogFile::State, 0, STATE_FILE_BYTES)?;
        Ok(match read_slots(&chunk.bytes) {
            Slots::State { state, .. } if state.log_id == self.log_id => Some(state),
            _ => None,
        })
    }

    fn read_seal(&mut self, base: Offset) -> Result<Option<Seal>, DiskError> {
        let chunk = self.read(LogFile::Seal(base), 0, SEAL_FILE_BYTES)?;
        Ok(Seal::decode(&chunk.bytes).filter(|seal| seal.base == base))
    }

    fn write_state(
        &mut self,
        mut state: DurableState,
        offsets: Range<Offset>,
    ) -> Result<(), DiskError> {
        state.promised = state.promised.max(state.epoch().unwrap_or_default());
        state.durable_end = offsets.end;
        state.checkpoint = Checkpoint {
            // Recovery rebuilds the producers and transactions if the snapshot is missing.
            has_snapshot: !offsets.is_empty(),
            ..Checkpoint::start_of(offsets.end, self.now.wall.0)
        };
        let mut content = state.encode(1);
        content.resize(STATE_FILE_BYTES, 0);
        self.replace(LogFile::State, content.into())
    }

    /// Closes the segment at `base` after its valid batches, and returns their end offset.
    fn keep_prefix(
        &mut self,
        base: Offset,
        next: Option<Offset>,
        old: Option<&DurableState>,
        state: &mut DurableState,
    ) -> Result<Offset, DiskError> {
        let sealed = self.read_seal(base)?;
        let checkpoint = old.map(|old| old.checkpoint);
        let prefix = self.scan(base, next, checkpoint, state.epoch())?;
        let is_own = |prefix: &Prefix| {
            let found = prefix.seal;
            let differs =
                |seal: Seal| seal.end == found.end && seal.length_bytes != found.length_bytes;
            found.end > base && !sealed.is_some_and(differs)
        };
        let Some(mut prefix) = prefix.filter(is_own) else {
            self.remove(Segment::files(base))?;
            return Ok(base);
        };
        for entry in prefix.epochs {
            state.begin_epoch(entry.epoch, entry.first_offset);
        }
        if prefix.is_compacted {
            state.compacted.get_or_insert_default();
        }
        let length_bytes = prefix.seal.length_bytes;
        let segment = LogFile::Segment(base);
        if !self.read(segment, length_bytes, 1)?.bytes.is_empty() {
            let file = self.file(segment);
            (self.disk)(DiskRequest::Truncate { file, length_bytes })?;
        }
        if let Some(sealed) = sealed {
            prefix.seal.last_append_ms = sealed.last_append_ms;
        }
        if sealed != Some(prefix.seal) {
            self.seal(prefix.seal)?;
        }
        Ok(prefix.seal.end)
    }

    /// Validates the batches of a segment. Returns `None` if they belong to another log, because
    /// they contradict the `next` segment or the checkpoint.
    fn scan(
        &mut self,
        base: Offset,
        next: Option<Offset>,
        checkpoint: Option<Checkpoint>,
        mut epoch: Option<LeaderEpoch>,
    ) -> Result<Option<Prefix>, DiskError> {
        let mut prefix = Prefix {
            seal: self.empty_seal(base),
            epochs: Vec::new(),
            is_compacted: false,
        };
        let mut cursor = Cursor::start_of(base);
        let mut chunk = Chunk::default();
        loop {
            let (header, bytes) = match chunk.check(cursor, None, u64::MAX) {
                BatchCheck::Valid(header, bytes) => (header, bytes),
                BatchCheck::Incomplete(bytes) => {
                    chunk =
                        self.read(cursor.file(), cursor.position, bytes.max(SCAN_READ_BYTES))?;
                    continue;
                }
                BatchCheck::Invalid(_) => return Ok(Some(prefix)),
            };
            if next.is_some_and(|next| next_offset(&header) > next) {
                return Ok(None);
            }
            // A placeholder below the log start may have no epoch.
            if let Some(found) = LeaderEpoch::from_wire(header.leader_epoch) {
                if epoch.is_some_and(|previous| found < previous) || found > self.epoch_max {
                    return Ok(Some(prefix));
                }
                if epoch.replace(found) != Some(found) {
                    prefix.epochs.push(EpochStart {
                        epoch: found,
                        first_offset: cursor.offset,
                    });
                }
            }
            let seal = &mut prefix.seal;
            seal.crc = add_batch_crc(seal.crc, &chunk.at(cursor)[..bytes], header.crc);
            seal.max_timestamp_ms = seal.max_timestamp_ms.max(header.max_timestamp_ms);
            prefix.is_compacted |= header.record_count <= header.last_offset_delta;
            cursor.skip(&header);
            seal.end = cursor.offset;
            seal.length_bytes = cursor.position;
            let contradicts = |checkpoint: Checkpoint| {
                checkpoint.segment == base
                    && (checkpoint.offset == cursor.offset)
                        != (checkpoint.position == cursor.position)
            };
            if checkpoint.is_some_and(contradicts) {
                return Ok(None);
            }
        }
    }

    /// Restarts the local log after the part of a gap up to `end` that the object store has (invariant 3). Returns the
    /// offset below which local segments must be removed.
    fn skip_remote_gap(
        &self,
        end: Offset,
        state: &mut DurableState,
        salvaged: &mut Salvaged,
    ) -> Offset {
        let start = end.min(self.remote_end.offset);
        if start <= salvaged.end {
            return Offset::ZERO;
        }
        if let Some(epoch) = self.remote_end.epoch
            && start == self.remote_end.offset
            && state.epoch().is_none_or(|latest| epoch > latest)
        {
            state.begin_epoch(epoch, start);
        }
        if start > state.start {
            state.start_epoch = state.epoch();
            state.start = start;
        }
        salvaged.end = start;
        start
    }

    /// Extends the log to `end` with placeholders, each in a segment of its own.
    fn fill(
        &mut self,
        end: Offset,
        state: &mut DurableState,
        salvaged: &mut Salvaged,
    ) -> Result<(), DiskError> {
        let lost = salvaged.end.max(state.start)..end;
        match salvaged.lost.last_mut() {
            _ if lost.is_empty() => {}
            Some(previous) if previous.end == lost.start => previous.end = end,
            _ => salvaged.lost.push(lost),
        }
        while salvaged.end < end {
            let base = salvaged.end;
            let count = (end.get() - base.get()).min(PLACEHOLDER_OFFSETS_MAX);
            let epoch = state.epoch().unwrap_or_default();
            let batch = empty_batch(&placeholder(
                base.to_wire(),
                count as i32 - 1,
                epoch.to_wire(),
            ));
            salvaged.end = base.plus(count);
            let seal = Seal {
                end: salvaged.end,
                length_bytes: batch.len() as u64,
                crc: crc32c::crc32c(&batch),
                ..self.empty_seal(base)
            };
            self.replace(LogFile::Segment(base), batch)?;
            self.seal(seal)?;
            state.begin_epoch(epoch, base);
            state.compacted.get_or_insert_default();
        }
        Ok(())
    }

    fn empty_seal(&self, base: Offset) -> Seal {
        Seal {
            base,
            end: base,
            length_bytes: 0,
            crc: 0,
            last_append_ms: self.now.wall.0,
            max_timestamp_ms: NO_TIMESTAMP,
        }
    }

    /// Replaces a segment's seal. Its indexes are rebuilt when a read needs them.
    fn seal(&mut self, seal: Seal) -> Result<(), DiskError> {
        let base = seal.base;
        self.remove(vec![LogFile::OffsetIndex(base), LogFile::TimeIndex(base)])?;
        self.replace(LogFile::Seal(base), seal.encode())
    }

    fn file(&self, file: LogFile) -> FileId {
        let partition = self.partition;
        FileId { partition, file }
    }

    /// A missing file reads as empty.
    fn read(
        &mut self,
        file: LogFile,
        position: u64,
        length_bytes: usize,
    ) -> Result<Chunk, DiskError> {
        let request = DiskRequest::Read {
            file: self.file(file),
            position: Position(position),
            length_bytes,
        };
        let bytes = match (self.disk)(request) {
            Ok(DiskReply::Bytes(bytes)) => bytes,
            Ok(_) => return Err(DiskError::Failed("a read returned no data".to_string())),
            Err(DiskError::Missing) => Bytes::new(),
            Err(error) => return Err(error),
        };
        Ok(Chunk {
            position,
            is_end_of_file: bytes.len() < length_bytes,
            bytes,
        })
    }

    fn create(&mut self, file: LogFile) -> Result<(), DiskError> {
        let file = self.file(file);
        let zeroed_bytes = 0;
        (self.disk)(DiskRequest::Create { file, zeroed_bytes }).map(drop)
    }

    fn replace(&mut self, file: LogFile, content: Bytes) -> Result<(), DiskError> {
        let file = self.file(file);
        (self.disk)(DiskRequest::Replace { file, content }).map(drop)
    }

    fn remove(&mut self, files: Vec<LogFile>) -> Result<(), DiskError> {
        let partition = self.partition;
        (self.disk)(DiskRequest::Remove { partition, files }).map(drop)
    }
}
