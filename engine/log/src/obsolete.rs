//! The removal of obsolete files. A failed removal is retried after the next tick.

use alloc::vec::Vec;

use corelog_base::disk::LogFile;

use super::DiskQueue;
use super::io::LogIo;
use super::task::Task;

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
