//! The journals of one core, one for each drive.
//!
//! Invariant: a journal sees only the requests for its own drive, so no log depends on another drive.

use alloc::vec::Vec;

use corelog_base::disk::{DiskResult, OperationId, journal_directory_on};
use corelog_base::drive::{DRIVES_MAX, DriveIndex};
use corelog_base::ids::{CoreIndex, PartitionId};
use corelog_base::invariants::Checker;
use corelog_base::time::Monotonic;

use super::{BLOCK, Journal, JournalCounters, JournalSettings};
use crate::{DiskQueue, ExpectedFile, IssuedRequest, OperationIds};

/// The journals of one core. Its methods are those of [`Journal`].
#[derive(Debug)]
pub struct Journals(Vec<Journal>);

impl Journals {
    /// Divides the size in `settings` among the drives, because it also bounds the core's memory.
    pub fn new(mut settings: JournalSettings, core: CoreIndex, drives: usize) -> Self {
        if drives > 1 {
            settings.bytes = (settings.bytes / drives as u64).next_multiple_of(2 * BLOCK);
        }
        let create = |drive: DriveIndex| {
            let salt = settings.salt ^ u64::from(drive.0);
            Journal {
                directory: journal_directory_on(core, drive),
                ..Journal::new(JournalSettings { salt, ..settings }, core)
            }
        };
        Self(DriveIndex::all(drives).map(create).collect())
    }

    /// Disables the journal of a failed drive, whose files stay as after a crash. The requests that it holds never complete.
    pub fn abandon(&mut self, drive: DriveIndex) {
        let journal = &mut self.0[drive.get()];
        let settings = JournalSettings {
            bytes: 0,
            ..journal.settings
        };
        *journal = Journal {
            counters: journal.counters,
            directory: journal.directory,
            ..Journal::new(settings, CoreIndex(0))
        };
    }

    /// Removes the bytes that only a journal has from what the log of `partition` expects of a file.
    pub fn exclude_unflushed(&self, partition: PartitionId, expected: &mut ExpectedFile) {
        let ExpectedFile::Segment { base, bytes, .. } = expected else {
            return;
        };
        for journaled in self
            .0
            .iter()
            .filter_map(|journal| journal.partitions.get(&partition))
        {
            if !journaled.tail.is_empty() && journaled.tail.base == *base {
                *bytes = journaled.tail.start.min(*bytes);
            }
        }
    }

    /// See [`Journal::intercept`]. `drive_of` locates a directory.
    pub fn intercept(
        &mut self,
        first: usize,
        is_enabled: bool,
        is_shared: bool,
        now: Monotonic,
        drive_of: &dyn Fn(PartitionId) -> DriveIndex,
        queue: &mut dyn DiskQueue,
    ) {
        if let [only] = &mut self.0[..] {
            return only.intercept(first, is_enabled, is_shared, now, queue);
        }
        let mut is_used = [false; DRIVES_MAX];
        let mut tiny_appends = [0; DRIVES_MAX];
        queue.take_from(first, &mut |operations, issued| {
            let drive = drive_of(issued.request.partition()).get();
            let append = operations.small_append(issued.operation);
            tiny_appends[drive] += usize::from(append.is_some_and(|append| append.is_tiny));
            is_used[drive] = true;
            false
        });
        for (drive, journal) in DriveIndex::all(DRIVES_MAX).zip(&mut self.0) {
            if is_used[drive.get()] || !is_enabled {
                queue
                    .operations()
                    .set_tiny_appends(tiny_appends[drive.get()]);
                let mut own = DriveQueue {
                    queue: &mut *queue,
                    drive,
                    drive_of,
                };
                journal.intercept(first, is_enabled, is_shared, now, &mut own);
            }
        }
    }

    /// See [`Journal::on_disk`].
    #[inline]
    pub fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        now: Monotonic,
        queue: &mut dyn DiskQueue,
    ) {
        let is_owner = |index: &usize| {
            let journal = &self.0[*index];
            journal.tasks.contains_key(&operation) || journal.appends.contains(&operation)
        };
        // Any journal passes on a result that none has a use for.
        let owner = (1..self.0.len()).find(is_owner).unwrap_or(0);
        self.0[owner].on_disk(operation, result, now, queue);
    }

    /// See [`Journal::next_completion`].
    #[inline]
    pub fn next_completion(&mut self, now: Monotonic) -> Option<(OperationId, DiskResult)> {
        self.0
            .iter_mut()
            .find_map(|journal| journal.next_completion(now))
    }

    /// See [`Journal::has_completions`].
    #[inline]
    pub fn has_completions(&self) -> bool {
        self.0.iter().any(Journal::has_completions)
    }

    /// See [`Journal::advance`].
    #[inline]
    pub fn advance(&mut self, now: Monotonic, queue: &mut dyn DiskQueue) {
        for journal in &mut self.0 {
            journal.advance(now, queue);
        }
    }

    /// The totals of all journals.
    #[inline]
    pub fn counters(&self) -> JournalCounters {
        let mut total = self.0[0].counters;
        for Journal { counters, .. } in &self.0[1..] {
            total.appends += counters.appends;
            total.writes += counters.writes;
            total.flushes += counters.flushes;
            total.overflows += counters.overflows;
            total.failures += counters.failures;
        }
        total
    }

    /// See [`Journal::unflushed_bytes`].
    pub fn unflushed_bytes(&self) -> usize {
        self.0.iter().map(Journal::unflushed_bytes).sum()
    }

    /// See [`Journal::is_idle`].
    pub fn is_idle(&self) -> bool {
        self.0.iter().all(Journal::is_idle)
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        for journal in &self.0 {
            journal.check_invariants(checker);
        }
    }
}

/// The requests of a queue that concern one drive.
struct DriveQueue<'a> {
    queue: &'a mut dyn DiskQueue,
    drive: DriveIndex,
    drive_of: &'a dyn Fn(PartitionId) -> DriveIndex,
}

impl DiskQueue for DriveQueue<'_> {
    fn operations(&mut self) -> &mut OperationIds {
        self.queue.operations()
    }

    fn emit(&mut self, issued: IssuedRequest) {
        self.queue.emit(issued);
    }

    fn take_from(
        &mut self,
        first: usize,
        is_taken: &mut dyn FnMut(&OperationIds, &mut IssuedRequest) -> bool,
    ) {
        self.queue.take_from(first, &mut |operations, issued| {
            (self.drive_of)(issued.request.partition()) == self.drive
                && is_taken(operations, issued)
        });
    }
}
