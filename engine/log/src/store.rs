//! The parts of a log on which all of its operations are built.
//!
//! Invariants:
//! 1. No batch is written while the state on disk carries the clean-shutdown mark.

use corelog_base::ids::Offset;
use corelog_base::invariants::{Checker, invariant};

use super::io::LogIo;
use super::obsolete::ObsoleteFiles;
use super::segment_set::SegmentSet;
use super::state_file::StateFile;
use super::status::Status;
use super::task::{AppendTask, Task};
use super::{DiskQueue, LogSettings};

/// The base layer of a log. Each field enforces its own invariants, and none depends on the
/// operations (reads, checkpoints, truncation and so on) that borrow the store.
#[derive(Debug)]
pub(super) struct Store {
    pub settings: LogSettings,
    pub status: Status,
    pub io: LogIo,
    pub state: StateFile,
    pub segments: SegmentSet,
    pub obsolete: ObsoleteFiles,
    /// Whether the directory had a segment file when the log was opened.
    pub has_found_segments: bool,
}

impl Store {
    /// Issues the next write of the state file, if one is due.
    pub fn flush_state(&mut self, queue: &mut dyn DiskQueue) {
        let durable_end = self.segments.durable_end();
        self.state.flush(durable_end, &mut self.io, queue);
    }

    /// The offset below which all segments are closed, and no recovery scans them.
    pub fn rewritable_end(&self) -> Offset {
        let durable = self.state.durable().checkpoint_segment;
        durable.min(self.state.latest().checkpoint.segment)
    }

    /// Starts a new segment at the log end.
    pub fn roll(&mut self) {
        self.state.mark_dirty();
        self.segments.roll();
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.state.check_invariants(checker);
        self.segments.check_invariants(self.status.phase(), checker);
        let is_appending = self
            .io
            .any(|task| matches!(task, Task::Append(AppendTask::Write(_))));
        invariant!(
            1,
            !(is_appending && self.state.durable().clean),
            "partition {} has a write in flight",
            self.io.partition()
        );
    }
}
