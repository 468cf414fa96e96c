//! A test harness that runs a log on a [`Disk`] and tracks its expected contents.

use std::collections::BTreeMap;
use std::vec::Vec;

use bytes::{Bytes, BytesMut};
use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::{LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, TopicId};
use corelog_base::invariants::Checker;
use corelog_base::time::{Monotonic, Now, Wall};
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, Codec};

use super::disk::Disk;
use super::rng::Rng;
use crate::{
    BatchBuffer, BatchChunks, DiskQueue, EpochStart, FoundRecord, Log, LogError, LogPhase,
    LogProgress, LogSettings, ReadId, ReadStatus, Recovered, RequestList, TimeQuery, VerifiedBatch,
};

pub const PARTITION: PartitionId = PartitionId {
    topic: TopicId([7; 16]),
    partition: PartitionIndex(3),
};
pub const LOG_ID: LogId = LogId([9; 16]);

pub fn settings() -> LogSettings {
    LogSettings {
        retention_ms: None,
        ..LogSettings::default()
    }
}

/// A batch with one record per timestamp.
pub fn batch_of(codec: Codec, timestamps: &[i64], value: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: 8 << 20,
        ..BatchOptions::default()
    });
    for timestamp in timestamps {
        builder.append(*timestamp, None, Some(value), &[]).unwrap();
    }
    builder.build().unwrap().freeze()
}

/// A batch with one record of `value_bytes`.
pub fn batch(value_bytes: usize, fill: u8) -> Bytes {
    batch_of(Codec::None, &[1_000], &std::vec![fill; value_bytes])
}

/// Assigns offsets and an epoch to `batches`, as a leader does.
pub fn stamp_batches(
    first: Offset,
    epoch: LeaderEpoch,
    batches: &[Bytes],
) -> Vec<(BatchHeader, Bytes)> {
    let mut next = first.to_wire();
    let stamped = batches.iter().map(|batch| {
        let mut bytes = BytesMut::from(batch.as_ref());
        corelog_batch::stamp(&mut bytes, next, epoch.to_wire());
        let header = corelog_batch::verify_stored_batch(&bytes).unwrap();
        next = header.next_offset();
        (header, bytes.freeze())
    });
    stamped.collect()
}

/// Runs `action` on the log from `setup`, simulates a power loss, and passes the recovered log and
/// the previously reported progress to `check`.
///
/// Repeats for every number of completed requests, with several seeds. Half of the seeds crash
/// again during recovery.
pub fn crash_at_every_step(
    setup: impl Fn() -> Harness,
    action: impl Fn(&mut Harness),
    check: impl Fn(Harness, &[LogProgress]),
) {
    for seed in 0..8 {
        for steps in 0.. {
            let mut rng = Rng::new(seed * 1_000 + steps);
            let mut harness = setup();
            harness.progress.clear();
            action(&mut harness);
            let mut done = 0;
            while done < steps && !harness.disk.pending.is_empty() {
                let index = rng.below(harness.disk.pending.len() as u64) as usize;
                let required = Vec::from_iter(harness.log.required_files());
                harness.complete(index);
                for file in required.into_iter().chain(harness.log.required_files()) {
                    assert!(harness.disk.file(file).is_some(), "{file:?} is missing");
                }
                for file in harness.log.required_files() {
                    let bytes = &harness.disk.file(file).unwrap().bytes;
                    let read = |position: u64, length: usize| {
                        Some(
                            bytes
                                .iter()
                                .skip(position as usize)
                                .take(length)
                                .copied()
                                .collect(),
                        )
                    };
                    let expected = harness.log.expected_file(file);
                    assert_eq!(
                        expected.mismatch(bytes.len() as u64, read),
                        None,
                        "{file:?}"
                    );
                }
                done += 1;
            }
            let reported = std::mem::take(&mut harness.progress);
            harness.disk.crash(&mut rng);
            let mut harness = harness.reopen();
            if seed % 2 == 1 {
                for _ in 0..rng.below(8) {
                    if !harness.disk.pending.is_empty() {
                        harness.complete(0);
                    }
                }
                harness.disk.crash(&mut rng);
                harness = harness.reopen();
            }
            harness.run();
            harness.durable = harness.log.durable_end();
            check(harness, &reported);
            if done < steps {
                break;
            }
        }
    }
}

/// The result of one or more appends, with a buffer for each batch.
pub struct Appended {
    pub first_offset: Offset,
    pub end_offset: Offset,
    pub append_time_ms: u64,
    pub batches: Vec<Bytes>,
}

pub struct Harness {
    pub disk: Disk,
    pub log: Log,
    queue: RequestList,
    pub now_ms: u64,
    pub settings: LogSettings,
    /// Whether the metadata would record the log as initialized.
    pub initialized: bool,
    pub progress: Vec<LogProgress>,
    pub scanned: Vec<BatchHeader>,
    /// Batches by base offset, as stamped.
    pub appended: BTreeMap<u64, Bytes>,
    /// Everything below this was reported durable.
    pub durable: Offset,
}

impl Harness {
    pub fn new(settings: LogSettings) -> Self {
        let mut harness = Self::open(Disk::default(), settings, false);
        harness.run();
        harness
    }

    pub fn open(mut disk: Disk, settings: LogSettings, initialized: bool) -> Self {
        let mut queue = RequestList::default();
        let log = Log::open(PARTITION, LOG_ID, initialized, settings, &mut queue);
        queue
            .requests
            .drain(..)
            .for_each(|issued| disk.submit(issued));
        Self {
            disk,
            log,
            queue,
            now_ms: 1_000_000,
            settings,
            initialized,
            progress: Vec::new(),
            scanned: Vec::new(),
            appended: BTreeMap::new(),
            durable: Offset::ZERO,
        }
    }

    pub fn now(&self) -> Now {
        Now::new(Monotonic(self.now_ms * 1_000), Wall(self.now_ms))
    }

    /// Calls the log and submits the resulting disk requests.
    pub fn call<T>(&mut self, call: impl FnOnce(&mut Log, Now, &mut dyn DiskQueue) -> T) -> T {
        let now = self.now();
        let result = call(&mut self.log, now, &mut self.queue);
        self.log.check_invariants(&mut Checker::default());
        for issued in self.queue.requests.drain(..) {
            self.disk.submit(issued);
        }
        let mut progress = Vec::new();
        self.log.drain_progress(&mut progress);
        self.record_progress(progress);
        result
    }

    /// Completes one pending request.
    pub fn complete(&mut self, index: usize) {
        let was_settled = self.log.is_settled();
        let events_before = self.progress.len();
        let (operation, result) = self.disk.complete(index);
        assert_eq!(self.queue.operations.finish(operation), Some(PARTITION));
        let mut progress = Vec::new();
        let mut scanned = Vec::new();
        self.call(|log, now, queue| {
            let mut on_scanned = |header: &BatchHeader, _: &[u8]| scanned.push(*header);
            log.on_disk(
                operation,
                result,
                now,
                &mut on_scanned,
                queue,
                &mut progress,
            );
        });
        self.scanned.extend(scanned);
        self.record_progress(progress);
        assert!(
            was_settled || !self.log.is_settled() || self.progress.len() > events_before,
            "log became settled without reporting progress"
        );
    }

    fn record_progress(&mut self, progress: Vec<LogProgress>) {
        for event in progress {
            match &event {
                LogProgress::DurableEnd(end) => {
                    assert!(*end > self.durable, "reported durable end did not increase");
                    self.durable = *end;
                }
                LogProgress::Initialized => self.initialized = true,
                LogProgress::Truncated(end) => {
                    self.durable = self.durable.min(*end);
                    self.appended.split_off(&end.get());
                }
                LogProgress::Reset(start) => {
                    self.durable = *start;
                    self.appended.clear();
                }
                _ => {}
            }
            self.progress.push(event);
        }
    }

    /// Completes requests, oldest first, until none is pending.
    pub fn run(&mut self) {
        for _ in 0..1_000_000 {
            if self.disk.pending.is_empty() {
                return;
            }
            self.complete(0);
        }
        panic!("log never became idle");
    }

    pub fn complete_where(&mut self, predicate: impl Fn(&DiskRequest) -> bool) {
        let index = self
            .disk
            .pending
            .iter()
            .position(|(_, request)| predicate(request));
        self.complete(index.unwrap());
    }

    pub fn append(&mut self, batches: &[Bytes]) -> Appended {
        let mut combined: Option<Appended> = None;
        for batch in batches {
            let appended = self.append_verified(buffer(batch.clone()));
            combined = Some(match combined {
                None => appended,
                Some(mut combined) => {
                    combined.end_offset = appended.end_offset;
                    combined.batches.extend(appended.batches);
                    combined
                }
            });
        }
        combined.unwrap()
    }

    pub fn append_verified(&mut self, batches: BatchBuffer) -> Appended {
        if self.log.epoch().is_none() {
            self.begin_epoch(1);
        }
        let epoch = self.log.epoch().unwrap();
        let appended = self.call(|log, now, queue| {
            let appended = log.append(batches, epoch, now);
            log.flush(queue);
            appended
        });
        let batches = corelog_batch::batches(appended.bytes).map(|batch| batch.unwrap().1);
        let appended = Appended {
            first_offset: appended.first_offset,
            end_offset: appended.end_offset,
            append_time_ms: appended.append_time_ms,
            batches: batches.collect(),
        };
        for batch in &appended.batches {
            let header = corelog_batch::verify_stored_batch(batch).unwrap();
            self.appended
                .insert(header.base_offset as u64, batch.clone());
        }
        appended
    }

    /// Appends copies of a leader's batches, in the epoch of the newest history entry.
    pub fn append_replicated(&mut self, batches: &[Bytes]) {
        let epoch = self.log.epoch().unwrap();
        let stamped = stamp_batches(self.log.end(), epoch, batches);
        for (header, bytes) in &stamped {
            self.appended
                .insert(header.base_offset as u64, bytes.clone());
        }
        let append_time_ms = self.now_ms;
        self.call(|log, now, queue| {
            replicate(log, stamped, append_time_ms, now);
            log.flush(queue)
        });
    }

    pub fn promise(&mut self, epoch: u32) {
        self.call(|log, _, queue| log.promise(LeaderEpoch(epoch), queue));
    }

    pub fn append_epoch_entry(&mut self, epoch: u32, first_offset: u64) {
        let entry = EpochStart {
            epoch: LeaderEpoch(epoch),
            first_offset: Offset(first_offset),
        };
        self.call(|log, _, queue| log.append_epoch_entry(entry, queue));
    }

    pub fn remove_epochs(&mut self, epochs: &[u32]) {
        let epochs: Vec<LeaderEpoch> = epochs.iter().copied().map(LeaderEpoch).collect();
        self.call(|log, _, queue| log.remove_epochs(&epochs, queue));
    }

    pub fn truncate(&mut self, to: u64) {
        self.call(|log, _, queue| log.truncate(Offset(to), |_| Bytes::new(), queue));
    }

    /// Epochs and first offsets.
    pub fn history(&self) -> Vec<(u32, u64)> {
        let entries = self.log.history();
        entries
            .map(|entry| (entry.epoch.get(), entry.first_offset.get()))
            .collect()
    }

    pub fn begin_epoch(&mut self, epoch: u32) {
        self.call(|log, _, queue| log.begin_epoch(LeaderEpoch(epoch), queue));
    }

    pub fn stop(&mut self, snapshot: &'static [u8]) {
        self.call(|log, _, queue| log.stop(Bytes::from_static(snapshot), queue));
        self.run();
        assert_eq!(self.log.phase(), LogPhase::Stopped);
    }

    pub fn checkpoint(&mut self, snapshot: &'static [u8]) {
        self.call(|log, _, queue| log.checkpoint(Bytes::from_static(snapshot), queue));
        self.run();
    }

    /// Simulates a process exit and reopens the log on the same disk.
    pub fn reopen(mut self) -> Self {
        self.disk.pending.clear();
        let disk = std::mem::take(&mut self.disk);
        let mut next = Self::open(disk, self.settings, self.initialized);
        next.now_ms = self.now_ms;
        next.appended = self.appended;
        next.durable = self.durable;
        next
    }

    pub fn reopen_and_run(self) -> Self {
        let mut next = self.reopen();
        next.run();
        next
    }

    pub fn recovered(&self) -> Recovered {
        let recovered = self.progress.iter().find_map(|event| match event {
            LogProgress::Recovered(recovered) => Some(recovered.clone()),
            _ => None,
        });
        recovered.unwrap_or_else(|| panic!("not recovered: {:?}", self.progress))
    }

    pub fn error(&self) -> LogError {
        let error = self.progress.iter().find_map(|event| match event {
            LogProgress::Failed(error) => Some(error.clone()),
            _ => None,
        });
        error.unwrap_or_else(|| panic!("log did not fail: {:?}", self.progress))
    }

    pub fn is_corrupt(&self) -> bool {
        matches!(self.error(), LogError::Corruption(_)) && self.log.phase() == LogPhase::Corrupt
    }

    pub fn wait_for_read(
        &mut self,
        status: ReadStatus<BatchChunks>,
    ) -> Result<BatchChunks, LogError> {
        match status {
            ReadStatus::Ready(chunks) => Ok(chunks),
            ReadStatus::Pending(id) => {
                self.run();
                self.read_result(id).unwrap()
            }
        }
    }

    pub fn read_result(&self, read_id: ReadId) -> Option<Result<BatchChunks, LogError>> {
        self.progress.iter().find_map(|event| match event {
            LogProgress::Read(id, result) if *id == read_id => Some(result.clone()),
            _ => None,
        })
    }

    pub fn read(&mut self, offset: u64, bytes_max: usize) -> Result<BatchChunks, LogError> {
        let up_to = self.log.durable_end();
        let status = self.call(|log, _, queue| log.read(Offset(offset), bytes_max, up_to, queue));
        self.wait_for_read(status)
    }

    /// Every batch from `offset` to the durable end.
    pub fn read_all(&mut self, offset: u64) -> Result<Vec<Bytes>, LogError> {
        let mut batches = Vec::new();
        let mut offset = offset;
        while Offset(offset) < self.log.durable_end() {
            let chunks = self.read(offset, 100_000)?;
            assert!(!chunks.is_empty(), "empty read at offset {offset}");
            for chunk in chunks {
                for parsed in corelog_batch::batches(chunk) {
                    let (header, batch) = parsed.unwrap();
                    offset = header.next_offset() as u64;
                    batches.push(batch);
                }
            }
        }
        Ok(batches)
    }

    pub fn find(&mut self, query: TimeQuery) -> Result<Option<FoundRecord>, LogError> {
        let up_to = self.log.durable_end();
        match self.call(|log, _, queue| log.find_by_timestamp(query, up_to, queue)) {
            ReadStatus::Ready(found) => Ok(found),
            ReadStatus::Pending(read_id) => {
                self.run();
                let result = self.progress.iter().find_map(|event| match event {
                    LogProgress::Found(id, result) if *id == read_id => Some(result.clone()),
                    _ => None,
                });
                result.unwrap()
            }
        }
    }

    /// Asserts that the log matches the appended batches from `offset`, byte for byte.
    pub fn assert_contents_from(&mut self, offset: u64) {
        let batches = self.read_all(offset).unwrap();
        let expected: Vec<Bytes> = self
            .appended
            .range(offset..self.log.durable_end().get())
            .map(|(_, batch)| batch.clone())
            .collect();
        assert!(
            batches == expected,
            "log contents differ from the appended batches"
        );
    }

    pub fn segments(&self) -> Vec<u64> {
        let files = self.disk.files.as_ref().unwrap();
        files
            .keys()
            .filter_map(|file| match file {
                LogFile::Segment(base) => Some(base.get()),
                _ => None,
            })
            .collect()
    }
}

/// Stages batches as a follower does.
pub fn replicate(log: &mut Log, batches: Vec<(BatchHeader, Bytes)>, append_time_ms: u64, now: Now) {
    for (header, bytes) in batches {
        log.append_replicated(&header, bytes, append_time_ms, now);
    }
}

/// The input of an append of these concatenated batches.
pub fn buffer(bytes: Bytes) -> BatchBuffer {
    let mut batches = Vec::new();
    let mut start = 0;
    while start < bytes.len() {
        let header = BatchHeader::parse(&bytes[start..]).unwrap();
        let end = start + header.batch_bytes();
        batches.push(VerifiedBatch { header, start, end });
        start = end;
    }
    BatchBuffer { bytes, batches }
}
