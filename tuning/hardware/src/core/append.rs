//! Measures the CPU cost of appends, using only the engine's log and the broker's disk code.

use std::io;
use std::path::Path;

use corelog_analysis::core_cost::CpuUsage;
use corelog_engine::disk::DiskRequest;
use corelog_engine::ids::{LeaderEpoch, LogId, PartitionId, PartitionIndex, TopicId};
use corelog_engine::log::{
    DiskQueue, IssuedRequest, Log, LogError, LogProgress, LogSettings, RequestList,
};
use corelog_runtime::clock;
use corelog_shard::disk::Disk;

use super::{Sample, verify};

/// Batches appended before the first is durable, so that writes are coalesced as they are under
/// load.
const CONCURRENT_APPENDS: u64 = 4;

/// Maximum bytes written per sample.
const LOG_BYTES_MAX: u64 = 256 << 20;

/// Open file limit, sufficient for a log with one segment.
const FILES_OPEN: usize = 16;

const EPOCH: LeaderEpoch = LeaderEpoch(1);

const PARTITION: PartitionId = PartitionId {
    topic: TopicId([1; 16]),
    partition: PartitionIndex::ZERO,
};

/// Repeatedly appends the batch to a new log in `directory`, then removes the log.
///
/// Measures the CPU time of the whole process, which includes the kernel worker threads that
/// perform some of the writes.
pub(super) async fn append(sample: &Sample, directory: &Path) -> io::Result<CpuUsage> {
    let mut log = LogOnDisk::open(directory).await?;
    let mut cost = CpuUsage::default();
    let end_us = clock::monotonic().0 + sample.stage_ms * 1_000;
    while clock::monotonic().0 < end_us && log.log.bytes() < LOG_BYTES_MAX {
        let mut verified = Vec::new();
        for _ in 0..CONCURRENT_APPENDS {
            // Each batch needs its own allocation, like a received one, because its header is
            // updated in place.
            verified.push(verify(&bytes::Bytes::copy_from_slice(&sample.batch))?);
        }
        let started_ns = clock::process_cpu_ns();
        for batches in verified {
            log.call(|log, queue| {
                log.append(batches.into_buffer(), EPOCH, clock::now());
                log.flush(queue)
            });
        }
        log.flush().await?;
        cost.cpu_ns += clock::process_cpu_ns() - started_ns;
        cost.batches += CONCURRENT_APPENDS;
    }
    let removal = DiskRequest::RemoveDirectory {
        partition: PARTITION,
        keeps_files: false,
    };
    log.disk.perform(removal).await.map_err(disk_error)?;
    Ok(cost)
}

/// A log whose disk requests are executed one at a time, in the order in which it issues them.
struct LogOnDisk {
    log: Log,
    disk: Disk,
    queue: RequestList,
}

impl LogOnDisk {
    async fn open(directory: &Path) -> io::Result<Self> {
        let mut queue = RequestList::default();
        let settings = LogSettings::default();
        let initialized = false;
        let log = Log::open(PARTITION, LogId([1; 16]), initialized, settings, &mut queue);
        let mut log = Self {
            log,
            disk: Disk::new(directory, FILES_OPEN),
            queue,
        };
        log.flush().await?;
        log.call(|log, queue| log.begin_epoch(EPOCH, queue));
        log.flush().await?;
        Ok(log)
    }

    /// Calls the log and queues its disk requests.
    fn call<T>(&mut self, call: impl FnOnce(&mut Log, &mut dyn DiskQueue) -> T) -> T {
        call(&mut self.log, &mut self.queue)
    }

    /// Executes the log's disk requests until all appends are durable.
    async fn flush(&mut self) -> io::Result<()> {
        let mut progress = Vec::new();
        while !self.queue.requests.is_empty() {
            let IssuedRequest {
                operation, request, ..
            } = self.queue.requests.remove(0);
            let result = self.disk.perform(request).await;
            self.queue.operations.finish(operation);
            self.call(|log, queue| {
                let now = clock::now();
                log.on_disk(operation, result, now, &mut |_, _| {}, queue, &mut progress);
            });
            for event in progress.drain(..) {
                if let LogProgress::Failed(error) = event {
                    return Err(log_error(&error));
                }
            }
        }
        Ok(())
    }
}

fn log_error(error: &LogError) -> io::Error {
    io::Error::other(error.to_string())
}

fn disk_error(error: corelog_engine::disk::DiskError) -> io::Error {
    io::Error::other(error.to_string())
}
