//! Removal of obsolete files and of whole logs. A failed removal is retried after the next tick.

use alloc::vec::Vec;

use corelog_base::disk::LogFile;

use super::io::{LogIo, Reply};
use super::progress::LogResult;
use super::store::Store;
use super::task::Task;
use super::{DiskQueue, LogPhase, LogProgress};

/// Files that the log no longer references. If a crash loses the queue, recovery finds them again.
#[derive(Debug, Default)]
pub(super) struct ObsoleteFiles {
    queued: Vec<LogFile>,
    in_flight: Vec<LogFile>,
}

impl ObsoleteFiles {
    pub fn extend(&mut self, files: impl IntoIterator<Item = LogFile>) {
        self.queued.extend(files);
    }

    /// Cancels the removal of a file that is about to be written again.
    pub fn keep(&mut self, file: LogFile) {
        assert!(!self.is_removing(file), "{file:?} is already being removed");
        self.queued.retain(|queued| *queued != file);
    }

    /// Empties the queue. The caller must remove the returned files.
    pub fn take(&mut self) -> Vec<LogFile> {
        core::mem::take(&mut self.queued)
    }

    pub fn is_removing(&self, file: LogFile) -> bool {
        self.in_flight.contains(&file)
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Starts removing the queued files.
    pub fn flush(&mut self, io: &mut LogIo, queue: &mut dyn DiskQueue) {
        assert!(self.is_idle(), "concurrent removals of obsolete files");
        if !self.queued.is_empty() {
            self.in_flight = self.take();
            io.remove(queue, Task::RemoveObsolete, self.in_flight.clone());
        }
    }

    pub fn on_removed(&mut self, succeeded: bool, io: &mut LogIo) {
        let files = core::mem::take(&mut self.in_flight);
        if !succeeded {
            io.back_off();
            self.extend(files);
        }
    }
}

/// The next step in removing the log of a deleted topic, or a log that has lost durable state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    /// Remove the state file, then the directory.
    State,
    /// Remove the directory.
    Directory,
}

impl Removal {
    /// Issues this step once no other request is in flight.
    pub fn advance(self, store: &mut Store, queue: &mut dyn DiskQueue) {
        let (io, task) = (&mut store.io, Task::Removal(self));
        if io.is_idle() && !io.is_backing_off() && store.status.phase() != LogPhase::Removed {
            match self {
                Self::State => io.remove(queue, task, alloc::vec![LogFile::State]),
                Self::Directory => io.remove_directory(queue, task),
            }
        }
    }

    /// Handles the completion of this step, and returns the step that follows it, if any.
    pub fn on_disk(self, result: LogResult<Reply>, store: &mut Store) -> Option<Self> {
        match (self, result) {
            (Self::State, Ok(_)) => return Some(Self::Directory),
            // The directory does not exist.
            (Self::State, Err(error)) if error.is_missing_file() => return Some(Self::Directory),
            (Self::Directory, Ok(_)) => {
                store.status.enter(LogPhase::Removed);
                store.status.report(LogProgress::Removed);
            }
            (_, Err(_)) => store.io.back_off(),
        }
        None
    }
}
