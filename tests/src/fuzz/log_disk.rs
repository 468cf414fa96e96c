//! A log backed by in-memory files.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_engine::disk::{
    DiskError, DiskReply, DiskRequest, DiskResult, FileId, LogFile, OperationId,
};
use corelog_engine::effect::{Effect, Effects};
use corelog_engine::ids::{LogId, PartitionId, PartitionIndex, TopicId};
use corelog_engine::limits::BLOCK_BYTES;
use corelog_engine::log::{
    BatchChunks, DiskQueue, Log, LogError, LogProgress, LogSettings, OperationIds, ReadId,
    ReadStatus,
};
use corelog_engine::time::{Monotonic, Now, Wall};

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
pub(super) type Files = Option<BTreeMap<LogFile, Vec<u8>>>;

/// Uses small segments and frequent checkpoints so that a short log has every kind of file.
pub(super) fn settings() -> LogSettings {
    LogSettings {
        segment_bytes_max: 6_000,
        checkpoint_bytes: 4_000,
        retention_ms: None,
        extend_bytes: (64 << 10, 64 << 10),
        reserve_bytes: (64 << 10, 64 << 10),
        ..LogSettings::default()
    }
}

/// A log, its files and the progress events it has emitted.
pub(super) struct LogHarness {
    pub files: Files,
    pub log: Log,
    pub progress: Vec<LogProgress>,
    ids: OperationIds,
    pending: VecDeque<(OperationId, DiskRequest)>,
    seconds: u64,
}

impl LogHarness {
    /// Opens a log and runs recovery.
    pub fn open(files: Files, initialized: bool) -> Self {
        let mut ids = OperationIds::new();
        let mut effects = Effects::new();
        let mut queue = DiskQueue {
            operations: &mut ids,
            effects: &mut effects,
        };
        let log = Log::open(PARTITION, LOG_ID, initialized, settings(), &mut queue);
        let mut harness = Self {
            files,
            log,
            progress: Vec::new(),
            ids,
            pending: VecDeque::new(),
            seconds: 1_000,
        };
        harness.enqueue(effects);
        harness.run();
        harness
    }

    fn now(&self) -> Now {
        Now {
            monotonic: Monotonic(self.seconds * 1_000_000),
            wall: Wall(self.seconds * 1_000),
        }
    }

    /// Calls the log and queues its disk requests.
    pub fn call<T>(&mut self, call: impl FnOnce(&mut Log, Now, &mut DiskQueue<'_>) -> T) -> T {
        let now = self.now();
        let mut effects = Effects::new();
        let mut queue = DiskQueue {
            operations: &mut self.ids,
            effects: &mut effects,
        };
        let result = call(&mut self.log, now, &mut queue);
        self.log.drain_progress(&mut self.progress);
        self.enqueue(effects);
        result
    }

    fn enqueue(&mut self, effects: Effects) {
        for effect in effects {
            match effect {
                Effect::Disk {
                    operation, request, ..
                } => self.pending.push_back((operation, request)),
                other => unreachable!("the log emitted a non-disk effect: {other:?}"),
            }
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
            let Some((operation, request)) = self.pending.pop_front() else {
                return performed;
            };
            let result = perform(&mut self.files, &request);
            assert_eq!(self.ids.finish(operation), Some(PARTITION));
            let mut progress = Vec::new();
            self.seconds += 1;
            self.call(|log, now, queue| {
                let mut on_scanned = |_: &BatchHeader| {};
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

fn perform(files: &mut Files, request: &DiskRequest) -> DiskResult {
    match request {
        DiskRequest::List { .. } => {
            let list = files.as_ref().map(|files| {
                let sizes = files
                    .iter()
                    .map(|(name, bytes)| (*name, bytes.len() as u64));
                sizes.collect()
            });
            return Ok(DiskReply::Files(list));
        }
        DiskRequest::Create { file, zeroed_bytes } => {
            let existing = files.get_or_insert_default();
            if existing.contains_key(&file.file) {
                return Err(DiskError::Failed("exists".to_owned()));
            }
            existing.insert(file.file, vec![0; bounded(*zeroed_bytes)]);
        }
        DiskRequest::Read {
            file,
            position,
            length_bytes,
        } => {
            let bytes = open(files, file)?;
            let start = usize::try_from(position.get())
                .unwrap_or(usize::MAX)
                .min(bytes.len());
            let end = start.saturating_add(*length_bytes).min(bytes.len());
            return Ok(DiskReply::Bytes(Bytes::copy_from_slice(&bytes[start..end])));
        }
        DiskRequest::Write {
            file,
            position,
            parts,
        } => {
            let mut content = parts.concat();
            content.resize(content.len().next_multiple_of(BLOCK_BYTES), 0);
            let start = bounded(position.get());
            write(open(files, file)?, start, &content);
        }
        DiskRequest::Extend { file, from, to, .. } => {
            let (from, to) = (bounded(from.get()), bounded(to.get()));
            write(open(files, file)?, from, &vec![0; to - from]);
        }
        DiskRequest::Sync { file } => drop(open(files, file)?),
        DiskRequest::Truncate { file, length_bytes } => {
            open(files, file)?.resize(bounded(*length_bytes), 0);
        }
        DiskRequest::Replace { file, content } => {
            let existing = files.as_mut().ok_or(DiskError::Missing)?;
            existing.insert(file.file, content.to_vec());
        }
        DiskRequest::Remove { files: removed, .. } => {
            if let Some(existing) = files {
                existing.retain(|name, _| !removed.contains(name));
            }
        }
        DiskRequest::RemoveDirectory { .. } => *files = None,
        DiskRequest::Yield { .. } => {}
    }
    Ok(DiskReply::Done)
}

fn open<'f>(files: &'f mut Files, file: &FileId) -> Result<&'f mut Vec<u8>, DiskError> {
    let existing = files.as_mut().and_then(|files| files.get_mut(&file.file));
    existing.ok_or(DiskError::Missing)
}

fn bounded(bytes: u64) -> usize {
    assert!(
        bytes <= FILE_BYTES_MAX,
        "file position {bytes} is too large for a small log"
    );
    bytes as usize
}

fn write(bytes: &mut Vec<u8>, start: usize, content: &[u8]) {
    let end = start + content.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[start..end].copy_from_slice(content);
}
