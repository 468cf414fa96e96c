//! Closes full segments in the background: trims the file, then writes the indexes and the seal.
//!
//! A closed segment is a plain Kafka log segment. The checkpoint does not pass a segment until its
//! seal is durable, so after a crash recovery rescans the segment and closes it again.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;

use super::DiskQueue;
use super::io::LogIo;
use super::seal::Seal;
use super::segment::Segment;
use super::segment_set::SegmentSet;
use super::store::Store;
use super::task::Task;

/// Writes pause while this many segments wait for their seals. Small segments fill faster than they are closed, and the
/// backlog keeps its indexes in memory and delays checkpoints, retention and a shutdown.
pub(super) const CLOSING_SEGMENTS_MAX: u8 = 32;

/// Closes one segment at a time, oldest first.
#[derive(Debug, Default)]
pub(super) struct Sealer {
    pending: Option<Box<PendingClose>>,
}

/// A close in progress, with the files that remain to be written in reverse order.
#[derive(Debug)]
struct PendingClose {
    base: Offset,
    remaining: Vec<(LogFile, Bytes)>,
}

impl Sealer {
    pub fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// The segment whose files are being written.
    pub fn segment(&self) -> Option<Offset> {
        self.pending.as_ref().map(|pending| pending.base)
    }

    /// The segment that cannot be closed until its index or checksum is known.
    pub fn awaited_index(segments: &SegmentSet) -> Option<Offset> {
        let segment = segments.first_closing()?;
        let is_known = segment.index().is_some() && segment.crc().is_some();
        (!is_known && !segment.skips_seal()).then_some(segment.base())
    }

    /// Continues the current close. Otherwise starts the next one, if `may_start` is set.
    pub fn advance(&mut self, may_start: bool, store: &mut Store, queue: &mut dyn DiskQueue) {
        let io = &mut store.io;
        let segments = &store.segments;
        if !store.state.allows_changes() || io.is_running(Task::Close) {
            return;
        }
        if let Some(pending) = &mut self.pending {
            let (file, content) = pending.remaining.pop().expect("close has already finished");
            io.replace(queue, Task::Close, file, content);
        } else if may_start
            && !io.is_backing_off()
            // A checkpoint that started while the segment was open may still be writing its index files.
            && !io.is_running(Task::CheckpointFile)
            && let Some(segment) = segments.first_closing()
            && let Some(remaining) = closing_files(segment, segments)
        {
            let base = segment.base();
            let length_bytes = segment.bytes();
            self.pending = Some(Box::new(PendingClose { base, remaining }));
            io.truncate(queue, Task::Close, base, length_bytes);
        }
    }

    /// Handles the completion of one request. Returns whether the segment is now sealed.
    pub fn on_written(&mut self, segments: &mut SegmentSet, cached_indexes_max: u16) -> bool {
        let pending = self.pending.as_ref().expect("no close in progress");
        if !pending.remaining.is_empty() {
            return false;
        }
        // Retention does not wait for the seal of a segment that was found to be corrupt.
        if let Some(segment) = segments.get_mut(pending.base) {
            segment.on_sealed();
        }
        segments.evict_indexes(cached_indexes_max);
        self.pending = None;
        true
    }

    /// Abandons the current close. It is restarted if the segment still needs a seal.
    pub fn cancel(&mut self, io: &LogIo) {
        assert!(!io.is_running(Task::Close), "close canceled during a write");
        self.pending = None;
    }
}

/// The files that close `segment`, in reverse order, or `None` until its index and checksum are known.
fn closing_files(segment: &Segment, segments: &SegmentSet) -> Option<Vec<(LogFile, Bytes)>> {
    let (Some(index), Some(crc)) = (segment.index(), segment.crc()) else {
        return segment.skips_seal().then(Vec::new);
    };
    let base = segment.base();
    let length_bytes = segment.bytes();
    let (offsets, times) = index.encode(length_bytes);
    let seal = Seal {
        base,
        end: segments.durable_end_of(base).offset,
        length_bytes,
        crc,
        last_append_ms: segment
            .last_append_ms()
            .unwrap_or(segments.last_append_ms()),
        max_timestamp_ms: index.max_timestamp_ms(),
    };
    Some(alloc::vec![
        (LogFile::Seal(base), seal.encode()),
        (LogFile::TimeIndex(base), times),
        (LogFile::OffsetIndex(base), offsets),
    ])
}
