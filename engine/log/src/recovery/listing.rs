//! Compares the files in a partition directory with the state file.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::Offset;

use crate::cursor::Cursor;
use crate::progress::LogResult;
use crate::segment::Segment;
use crate::state::DurableState;
use crate::store::Store;

/// The files of the directory, with their sizes in bytes.
#[derive(Debug, Default)]
pub(super) struct Listing {
    files: BTreeMap<LogFile, u64>,
}

impl Listing {
    pub fn new(files: Vec<(LogFile, u64)>) -> Self {
        let files = files.into_iter().collect();
        Self { files }
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub fn size(&self, file: LogFile) -> Option<u64> {
        self.files.get(&file).copied()
    }

    /// Records a file that recovery creates or truncates.
    pub fn set_size(&mut self, file: LogFile, bytes: u64) {
        self.files.insert(file, bytes);
    }

    /// The base offsets and sizes of all segment files, in order.
    pub fn segments(&self) -> Vec<(Offset, u64)> {
        let segments = self.files.iter().filter_map(|(file, bytes)| match file {
            LogFile::Segment(base) => Some((*base, *bytes)),
            _ => None,
        });
        segments.collect()
    }

    /// The base offset of a committed rewrite.
    pub fn staged_seal(&self) -> Option<Offset> {
        self.files.keys().find_map(|file| match file {
            LogFile::StagedSeal(base) => Some(*base),
            _ => None,
        })
    }

    /// Records the effect of a removal or rename that recovery issues.
    pub fn apply(&mut self, request: &DiskRequest) {
        match request {
            DiskRequest::Remove { files, .. } => {
                files.iter().for_each(|file| _ = self.files.remove(file))
            }
            DiskRequest::Rename { file, to } => {
                let bytes = self.files.remove(&file.file);
                self.files.extend(bytes.map(|bytes| (*to, bytes)));
            }
            _ => unreachable!("{request:?} does not change the listing"),
        }
    }

    /// Omits the segments below the log start, whose removal a crash interrupted.
    pub fn retained_segments(&self, state: &DurableState) -> Vec<(Offset, u64)> {
        let mut segments = self.segments();
        while let [(first, _), (next, _), ..] = segments[..]
            && next <= state.start
            && first < state.checkpoint.segment
        {
            segments.remove(0);
        }
        segments
    }

    /// Removes and returns the files that belong neither to `state` nor to the sorted `segments`.
    pub fn take_unreferenced(
        &mut self,
        state: &DurableState,
        segments: &[(Offset, u64)],
    ) -> Vec<LogFile> {
        let find = |base: &Offset| segments.binary_search_by_key(base, |(base, _)| *base);
        let is_kept = |file: &LogFile| match file {
            LogFile::State => true,
            LogFile::StagedSegment(_) | LogFile::StagedSeal(_) => false,
            LogFile::Journal(_) | LogFile::JournalMarker => false,
            LogFile::Producers(_) => state.checkpoint.snapshot_file() == Some(*file),
            LogFile::Segment(base) | LogFile::OffsetIndex(base) | LogFile::TimeIndex(base) => {
                find(base).is_ok()
            }
            // The last segment becomes active, so its seal is obsolete.
            LogFile::Seal(base) => find(base).is_ok_and(|index| index + 1 < segments.len()),
        };
        let files = self.files.keys().copied();
        let unreferenced = files.filter(|file| !is_kept(file)).collect();
        self.files.retain(|file, _| is_kept(file));
        unreferenced
    }
}

/// Verifies that the segments contain the log start and the checkpoint. Only a log that is not
/// `initialized` may have no segment.
pub(super) fn check_segments(initialized: bool, store: &Store) -> LogResult {
    let state = store.state.latest();
    let segments = &store.segments;
    let checkpoint = state.checkpoint.cursor();
    let first = segments.first_base();
    let has_records = checkpoint.offset.max(state.durable_end) > Offset::ZERO;
    let corrupt = |at, reason: &str| Err(store.io.corrupt_batch(at, reason));
    match segments.get(checkpoint.base).map(Segment::bytes) {
        None if first.is_none() && !initialized && !has_records => Ok(()),
        None => corrupt(checkpoint, "segment containing the checkpoint is missing"),
        Some(bytes) if bytes < checkpoint.position => {
            let reason = format!("segment ends before the checkpoint, after {bytes} bytes");
            corrupt(checkpoint, &reason)
        }
        Some(_) if state.clean && segments.after(checkpoint.base).is_some() => corrupt(
            checkpoint,
            "unexpected segment after the clean-shutdown checkpoint",
        ),
        Some(_) if first.is_some_and(|first| first > state.start) => corrupt(
            Cursor::start_of(state.start),
            "segment containing the log start is missing",
        ),
        Some(_) => Ok(()),
    }
}
