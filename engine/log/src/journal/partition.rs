//! The journal's state of one partition.
//!
//! Invariants:
//! 1. A tail starts at a block boundary, and `bytes` is the size of its parts.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use corelog_base::disk::{DiskError, DiskRequest, LogFile, OperationId};
use corelog_base::ids::Offset;
use corelog_base::invariants::{Checker, invariant_eq};
use corelog_base::limits::BLOCK_BYTES;

/// A partition that has unflushed bytes, records in the journal or blocked requests.
#[derive(Debug, Default)]
pub(super) struct JournaledPartition {
    pub tail: Tail,
    pub is_flushing: bool,
    /// Whether the partition waits for a paced flush.
    pub is_due: bool,
    /// The error of a failed flush, which the log's next write returns.
    pub error: Option<DiskError>,
    /// The base offset of the first segment that has records.
    pub first_base: Offset,
    /// The generation of the last data record, unless that is retired or canceled.
    pub generation: Option<u64>,
    /// The number of records that are queued or being written.
    pub unwritten: usize,
    /// The number of durable cancellations after the last data record.
    pub cancellations: u8,
    pub blocked: Vec<Blocked>,
}

/// An operation of the log that waits for a flush or a cancellation.
#[derive(Debug)]
pub(super) struct Blocked {
    pub operation: OperationId,
    /// `None` for a write that is part of the tail, and that has no record.
    pub request: Option<DiskRequest>,
    pub background: bool,
}

/// The end of a segment that has not been written to its file.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub base: Offset,
    /// The position of `parts`, at a block boundary.
    pub start: u64,
    /// The buffers of the appends, which are shared with the tail cache.
    parts: VecDeque<Bytes>,
    bytes: usize,
}

impl Tail {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn end(&self) -> u64 {
        self.start + self.bytes as u64
    }

    /// The buffers of the bytes before the position `end`.
    pub fn parts(&self, end: u64) -> Vec<Bytes> {
        let mut left = (end - self.start) as usize;
        let mut parts = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            if left == 0 {
                break;
            }
            let length = part.len().min(left);
            parts.push(part.slice(..length));
            left -= length;
        }
        parts
    }

    pub fn push(&mut self, part: Bytes) {
        self.bytes += part.len();
        self.parts.push_back(part);
    }

    pub fn clear(&mut self) {
        self.parts = VecDeque::new();
        self.bytes = 0;
    }

    /// Drops the blocks that a flush up to `end` has completed.
    pub fn on_flushed(&mut self, end: u64) {
        if end == self.end() {
            return self.clear();
        }
        let mut flushed = (end - end % BLOCK_BYTES as u64 - self.start) as usize;
        self.start += flushed as u64;
        self.bytes -= flushed;
        while let Some(part) = self.parts.pop_front_if(|part| part.len() <= flushed) {
            flushed -= part.len();
        }
        self.parts[0].advance(flushed);
    }

    /// The result of a read that lies within the tail.
    pub fn read(&self, request: &DiskRequest) -> Option<Bytes> {
        let &DiskRequest::Read {
            file,
            position,
            length_bytes,
        } = request
        else {
            return None;
        };
        let mut skipped = position.get().checked_sub(self.start)? as usize;
        if file.file != LogFile::Segment(self.base)
            || skipped.checked_add(length_bytes)? > self.bytes
        {
            return None;
        }
        let mut bytes = Vec::with_capacity(length_bytes);
        for part in &self.parts {
            let rest = &part[skipped.min(part.len())..];
            skipped -= part.len() - rest.len();
            bytes.extend_from_slice(&rest[..rest.len().min(length_bytes - bytes.len())]);
        }
        Some(bytes.into())
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        invariant_eq!(1, self.start % BLOCK_BYTES as u64, 0);
        invariant_eq!(
            1,
            self.bytes,
            checker.walk(&self.parts).map(Bytes::len).sum::<usize>()
        );
    }
}

impl JournaledPartition {
    /// Whether a replay might write to the partition.
    pub fn has_records(&self) -> bool {
        self.generation.is_some() || self.unwritten > 0
    }

    pub fn is_empty(&self) -> bool {
        self.tail.is_empty() && !self.has_records() && self.blocked.is_empty()
    }

    /// Whether the tail must be in its file before `request` starts.
    pub fn needs_flush(&self, request: &DiskRequest) -> bool {
        let segment = LogFile::Segment(self.tail.base);
        !self.tail.is_empty()
            && match request {
                DiskRequest::Read {
                    file,
                    position,
                    length_bytes,
                } => {
                    let end = position.get().saturating_add(*length_bytes as u64);
                    file.file == segment && end > self.tail.start
                }
                // A rewrite covers only segments below the checkpoint.
                DiskRequest::Write { file, .. }
                    if matches!(file.file, LogFile::StagedSegment(_)) =>
                {
                    false
                }
                // The state file then never refers to bytes that only the journal has.
                DiskRequest::Write { .. } | DiskRequest::Sync { .. } => true,
                _ => self.invalidates_records(request),
            }
    }

    /// Whether other bytes may take the place of recorded ones after `request`.
    pub fn invalidates_records(&self, request: &DiskRequest) -> bool {
        let is_recorded =
            |file: &LogFile| matches!(file, LogFile::Segment(base) if *base >= self.first_base);
        match request {
            // Recovery starts with a listing, and determines the log end again.
            DiskRequest::List { .. } | DiskRequest::RemoveDirectory { .. } => true,
            // Another core writes to the log next.
            DiskRequest::Release { .. } => true,
            DiskRequest::Truncate { file, .. } | DiskRequest::Replace { file, .. } => {
                is_recorded(&file.file)
            }
            DiskRequest::Rename { file, to } => is_recorded(&file.file) || is_recorded(to),
            DiskRequest::Remove { files, .. } => files.iter().any(is_recorded),
            DiskRequest::Create { .. }
            | DiskRequest::Read { .. }
            | DiskRequest::Write { .. }
            | DiskRequest::Extend { .. }
            | DiskRequest::Sync { .. }
            | DiskRequest::Yield { .. } => false,
        }
    }
}
