//! A log on the virtual disk.

use corelog_batch::BatchHeader;
use corelog_engine::disk::DiskRequest;
use corelog_engine::ids::{LogId, PartitionId, PartitionIndex, TopicId};
use corelog_engine::log::{
    BatchChunks, DiskQueue, Log, LogError, LogProgress, LogSettings, ReadId, ReadStatus,
    RequestList, StepBytes,
};
use corelog_engine::time::{Monotonic, Now, Wall};

use crate::disk::{self, Disk};

pub(super) const PARTITION: PartitionId = PartitionId {
    topic: TopicId([7; 16]),
    partition: PartitionIndex(3),
};
pub(super) const LOG_ID: LogId = LogId([9; 16]);
/// A log that issues this many consecutive disk requests is considered stuck in a loop.
const REQUESTS_MAX: usize = 20_000;
/// A request that grows a file beyond this size indicates a bug in the log.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The files of a partition, or `None` if its directory does not exist.
pub(super) type Files = Option<disk::Files>;

/// Uses small segments and frequent checkpoints so that a short log has every kind of file.
pub(super) fn settings() -> LogSettings {
    LogSettings {
        segment_bytes_max: 6_000,
        checkpoint_bytes: 4_000,
        retention_ms: None,
        extend_bytes: StepBytes {
            min: 64 << 10,
            max: 64 << 10,
        },
        reserve_bytes: StepBytes {
            min: 64 << 10,
            max: 64 << 10,
        },
        ..LogSettings::default()
    }
}

/// A log, its files and the progress events it has emitted.
pub(super) struct LogHarness {
    pub disk: Disk,
    pub log: Log,
    pub progress: Vec<LogProgress>,
    queue: RequestList,
    seconds: u64,
}

impl LogHarness {
    /// Opens a log and runs recovery.
    pub fn open(files: Files, initialized: bool) -> Self {
        let mut queue = RequestList::default();
        let log = Log::open(PARTITION, LOG_ID, initialized, settings(), &mut queue);
        let mut harness = Self {
            disk: Disk::with_files(files),
            log,
            progress: Vec::new(),
            queue,
            seconds: 1_000,
        };
        harness.enqueue();
        harness.run();
        harness
    }

    fn now(&self) -> Now {
        Now::new(
            Monotonic(self.seconds * 1_000_000),
            Wall(self.seconds * 1_000),
        )
    }

    /// Calls the log and queues its disk requests.
    pub fn call<T>(&mut self, call: impl FnOnce(&mut Log, Now, &mut dyn DiskQueue) -> T) -> T {
        let now = self.now();
        let result = call(&mut self.log, now, &mut self.queue);
        self.log.drain_progress(&mut self.progress);
        self.enqueue();
        result
    }

    fn enqueue(&mut self) {
        for issued in self.queue.requests.drain(..) {
            self.disk.enqueue(issued.operation, issued.request);
        }
    }

    /// Executes disk requests until the queue is empty.
    pub fn run(&mut self) {
        let performed = self.run_at_most(REQUESTS_MAX);
        assert!(
            performed < REQUESTS_MAX,
            "the log does not stop issuing disk requests"
        );
    }

    /// Executes up to `requests_max` disk requests and returns their number.
    pub fn run_at_most(&mut self, requests_max: usize) -> usize {
        for performed in 0..requests_max {
            let Some((_, request)) = self.disk.pending.first() else {
                return performed;
            };
            assert_bounded(request);
            let (operation, result) = self.disk.complete(0);
            assert_eq!(self.queue.operations.finish(operation), Some(PARTITION));
            let mut progress = Vec::new();
            self.seconds += 1;
            self.call(|log, now, queue| {
                let mut on_scanned = |_: &BatchHeader, _: &[u8]| {};
                log.on_disk(
                    operation,
                    result,
                    now,
                    &mut on_scanned,
                    queue,
                    &mut progress,
                );
            });
            self.progress.extend(progress);
        }
        requests_max
    }

    /// Runs a read to completion and returns its result.
    pub fn read_result(
        &mut self,
        started: ReadStatus<BatchChunks>,
    ) -> Result<BatchChunks, LogError> {
        let read_id = match started {
            ReadStatus::Ready(chunks) => return Ok(chunks),
            ReadStatus::Pending(id) => id,
        };
        self.run();
        let found = self.progress.iter().find_map(|event| match event {
            LogProgress::Read(id, result) if *id == read_id => Some(result.clone()),
            _ => None,
        });
        assert!(found.is_some(), "read {read_id:?} did not complete");
        found.unwrap_or(Ok(BatchChunks::new()))
    }

    /// Whether a timestamp lookup has completed.
    pub fn has_lookup_result(&self, read_id: ReadId) -> bool {
        let is_match =
            |event: &LogProgress| matches!(event, LogProgress::Found(id, _) if *id == read_id);
        self.progress.iter().any(is_match)
    }
}

fn assert_bounded(request: &DiskRequest) {
    let bytes = match request {
        DiskRequest::Create { zeroed_bytes, .. } => *zeroed_bytes,
        DiskRequest::Write { position, .. } => position.get(),
        DiskRequest::Extend { to, .. } => to.get(),
        DiskRequest::Truncate { length_bytes, .. } => *length_bytes,
        _ => 0,
    };
    assert!(
        bytes <= FILE_BYTES_MAX,
        "file position {bytes} is too large for a small log"
    );
}
