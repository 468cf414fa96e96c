//! The removal of a whole log. A failed removal is retried after the next tick.

use corelog_base::disk::LogFile;

use super::io::Reply;
use super::progress::LogResult;
use super::store::Store;
use super::task::{Removal, Task};
use super::{DiskQueue, LogPhase, LogProgress};

impl Removal {
    /// Issues this step once no other request is in flight.
    pub fn advance(self, store: &mut Store, queue: &mut dyn DiskQueue) {
        let io = &mut store.io;
        let task = Task::Removal(self);
        if io.is_idle() && !io.is_backing_off() && store.status.phase() != LogPhase::Removed {
            match self {
                Self::State => io.remove(queue, task, alloc::vec![LogFile::State]),
                Self::Directory => io.remove_directory(queue, task, false),
                Self::SetAside => io.remove_directory(queue, task, true),
            }
        }
    }

    /// Handles the completion of this step, and returns the step that follows it, if any.
    pub fn on_disk(self, result: LogResult<Reply>, store: &mut Store) -> Option<Self> {
        match (self, result) {
            (Self::State, Ok(_)) => return Some(Self::Directory),
            // The directory does not exist.
            (Self::State, Err(error)) if error.is_missing_file() => return Some(Self::Directory),
            (Self::Directory | Self::SetAside, Ok(_)) => {
                store.status.enter(LogPhase::Removed);
                store.status.report(LogProgress::Removed);
            }
            (_, Err(_)) => store.io.back_off(),
        }
        None
    }
}
