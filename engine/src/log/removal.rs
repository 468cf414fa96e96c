//! Removes the log of a deleted topic, or a log that has lost durable state.

use super::Log;
use super::operations::DiskQueue;
use super::progress::LogPhase;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};

/// The next step of a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    /// No removal was requested.
    None,
    /// Remove the state file, then the directory.
    State,
    /// Remove the directory.
    Directory,
}

impl Log {
    /// Removes the log of a deleted topic once no I/O is in flight, and reports `Removed`. Allowed
    /// in every phase. The caller must not start other operations afterward.
    pub fn remove(&mut self, queue: &mut DiskQueue<'_>) {
        if self.removal == Removal::None {
            self.removal = Removal::Directory;
        }
        self.recovery = None;
        self.advance(queue);
    }

    /// Removes a log that has lost durable state or was marked lost, and reports `Removed`. The
    /// state file is durably removed first, so files left by a crash cannot be recovered as the
    /// original log.
    ///
    /// Allowed in every phase, including `Corrupt` and `Failed`. The phase becomes `Corrupt`, no
    /// other progress is reported, and the caller must not start other operations.
    pub fn discard(&mut self, queue: &mut DiskQueue<'_>) {
        if self.phase == LogPhase::Removed {
            return;
        }
        self.removal = Removal::State;
        self.recovery = None;
        self.phase = LogPhase::Corrupt;
        self.waits_for_space = false;
        self.advance(queue);
    }

    /// Advances the removal by one step.
    pub(super) fn advance_removal(&mut self, queue: &mut DiskQueue<'_>) {
        if !self.tasks.is_empty() || self.phase == LogPhase::Removed || self.waits_for_space {
            return;
        }
        let partition = self.partition;
        let (task, request) = match self.removal {
            Removal::None => return,
            Removal::State => (
                Task::RemoveState,
                DiskRequest::Remove {
                    partition,
                    files: alloc::vec![LogFile::State],
                },
            ),
            Removal::Directory => (
                Task::RemoveDirectory,
                DiskRequest::RemoveDirectory { partition },
            ),
        };
        self.submit(queue, PlannedRequest::background(task, request));
    }
}
