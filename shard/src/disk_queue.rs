//! Schedules the disk operations of one core on one drive.
//!
//! Invariants:
//! 1. At most [`IN_FLIGHT_MAX`] operations are in flight, so that the cores do not fill the device
//!    queue. A submission to a full queue is offloaded to a kernel worker or blocks the core.
//! 2. Background work uses at most half of these slots and has the lowest priority, so that
//!    deletion and recovery never make a publish wait for a slot.
//! 3. At most one large read is in flight, and the next one waits for the durable writes that were
//!    in flight when it started. The kernel prioritizes reads: two continuous 2 MiB reads raised
//!    the latency of 100 kB durable writes from 0.5 ms to 26 ms.
//! 4. The engine bounds the queue length: it issues a few operations per partition, plus reads
//!    within the memory budget.
//! 5. While several tenants use the disk, foreground operations are split into chunks of at most one
//!    window (`shared_disk_window_bytes`). A tenant that has used its share starts a chunk only while
//!    less than a window is in flight. The backlog therefore waits here, where it is ordered by
//!    weight, and not in the device. The limit of one large read then applies per tenant.
//! 6. At most [`CREATIONS_IN_FLIGHT_MAX`] new logs create their first file at once. The later steps of
//!    those logs and the writes of other topics would otherwise wait behind thousands of creations.

use std::collections::{BTreeMap, VecDeque};

use corelog_engine::disk::{DiskRequest, LogFile, OperationId, Preallocation};
use corelog_engine::fairness::{Contention, FairQueue, QueueUsage, Share};
use corelog_engine::ids::TenantId;
use corelog_engine::time::Monotonic;
use corelog_runtime::{BLOCK_BYTES, DirectBuffer};

/// Maximum operations in flight per core.
pub const IN_FLIGHT_MAX: usize = 128;
/// Maximum background operations in flight.
const BACKGROUND_IN_FLIGHT_MAX: usize = IN_FLIGHT_MAX / 2;
/// Maximum directory removals in flight: half of the blocking pool's threads.
const REMOVALS_IN_FLIGHT_MAX: usize = 4;
/// Maximum creations of state files in flight. They share the sync of their topic's directory.
const CREATIONS_IN_FLIGHT_MAX: usize = IN_FLIGHT_MAX / 4;
/// Maximum large reads in flight.
const LARGE_READS_IN_FLIGHT_MAX: usize = 1;
/// Minimum size of a large read, in bytes.
const LARGE_READ_BYTES: usize = 256 << 10;
/// An operation is charged at least this many bytes.
const COST_BYTES_MIN: usize = 16 << 10;
/// A tenant that uses less than its share saves up to this many windows.
const CREDIT_WINDOWS: usize = 32;
/// Tenants with credit start chunks while fewer than this many windows are in flight.
const CREDIT_IN_FLIGHT_WINDOWS: usize = 4;
/// Under contention, these slots are left for tenants with credit.
const CREDIT_SLOTS: usize = IN_FLIGHT_MAX / 4;
/// How long a tenant counts as a user of the disk, in milliseconds. Submitted I/O cannot be preempted,
/// so the window must already apply when the next request of a quiet tenant arrives.
const ACTIVE_MS: u64 = 5_000;
/// How often a core reports a tenant that uses the disk to the other cores, in milliseconds. A
/// different tenant is reported after a tenth of this time.
const REPORT_INTERVAL_MS: u64 = 1_000;

/// The last report that was sent, and its time.
#[derive(Debug, Default)]
struct ReportLimit(Option<(Share, Monotonic)>);

impl ReportLimit {
    fn admit(&mut self, share: Share, now: Monotonic) -> bool {
        let is_due = self.0.is_none_or(|(last, at)| {
            now.ms_since(at) >= REPORT_INTERVAL_MS / if last == share { 1 } else { 10 }
        });
        if is_due {
            self.0 = Some((share, now));
        }
        is_due
    }
}

/// A queued disk operation.
#[derive(Debug)]
pub struct DiskOperation {
    /// The ID reported with the completion.
    pub operation: OperationId,
    /// The request to execute.
    pub request: DiskRequest,
    /// Whether the operation has background priority.
    pub background: bool,
    /// The tenant of the partition.
    pub share: Share,
    /// The blocks that earlier chunks of a read have returned.
    pub read_buffer: Option<DirectBuffer>,
}

/// The part of an operation that is in flight.
#[derive(Clone, Copy, Debug)]
pub struct Chunk {
    /// The class of the operation.
    pub class: IoClass,
    /// The bytes to transfer.
    pub bytes: usize,
    tenant: TenantId,
    /// The part of the window that the chunk occupies.
    window_bytes: usize,
}

/// The numbers of operations in a [`DiskQueue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueDepths {
    /// Operations that have started.
    pub in_flight: usize,
    /// Operations that wait for their turn.
    pub waiting: usize,
}

/// The scheduling class of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoClass {
    /// Latency-sensitive writes and small reads.
    Foreground,
    /// Catch-up reads.
    LargeRead,
    /// The creation of the state file, which is the first step of a new log.
    Creation,
    /// Directory removals. Each occupies a blocking thread, which creating and opening files also
    /// need.
    Removal,
    /// Operations that no request waits for.
    Background,
}

impl DiskOperation {
    /// The bytes that remain to be read or written.
    pub fn remaining_bytes(&self) -> usize {
        match self.request {
            DiskRequest::Read {
                position,
                length_bytes,
                ..
            } => {
                let done = self.read_buffer.as_ref().map_or(0, DirectBuffer::len);
                length_bytes.saturating_add(position.get() as usize % BLOCK_BYTES) - done
            }
            DiskRequest::Extend {
                from,
                to,
                mode: Preallocation::ZeroFilled,
                ..
            } => (to.get() - from.get()) as usize,
            _ => self.request.write_bytes(),
        }
    }

    /// Returns the scheduling class.
    pub fn class(&self) -> IoClass {
        match self.request {
            // Appends that reach the new range stall until it is allocated.
            DiskRequest::Extend { .. } => IoClass::Foreground,
            DiskRequest::RemoveDirectory { .. } => IoClass::Removal,
            DiskRequest::Create { file, .. } if file.file == LogFile::State => IoClass::Creation,
            _ if self.background => IoClass::Background,
            DiskRequest::Read { length_bytes, .. } if length_bytes >= LARGE_READ_BYTES => {
                IoClass::LargeRead
            }
            _ => IoClass::Foreground,
        }
    }
}

/// The operations of a class with its own concurrency limit.
#[derive(Debug, Default)]
struct ClassQueue {
    started: usize,
    waiting: FairQueue<DiskOperation>,
}

/// The disk scheduler of one core.
#[derive(Debug)]
pub struct DiskQueue {
    /// Foreground operations, and started large reads and creations.
    ready: FairQueue<DiskOperation>,
    /// At most one read per tenant.
    large_reads: ClassQueue,
    /// The further reads of each tenant that has one in `large_reads`.
    later_reads: BTreeMap<TenantId, VecDeque<DiskOperation>>,
    creations: ClassQueue,
    removals: ClassQueue,
    background: ClassQueue,
    in_flight: usize,
    foreground_in_flight: usize,
    /// Foreground operations that must complete before the next large read starts.
    foreground_remaining: usize,
    window_bytes: usize,
    in_flight_bytes: usize,
    contention: Contention<ACTIVE_MS>,
    is_contended: bool,
    reports: ReportLimit,
    relays: ReportLimit,
}

impl DiskQueue {
    /// Creates an empty queue. See invariant 5 for `window_bytes`.
    pub fn new(window_bytes: usize) -> Self {
        Self {
            ready: FairQueue::new((CREDIT_WINDOWS * window_bytes) as u64),
            large_reads: ClassQueue::default(),
            later_reads: BTreeMap::new(),
            creations: ClassQueue::default(),
            removals: ClassQueue::default(),
            background: ClassQueue::default(),
            in_flight: 0,
            foreground_in_flight: 0,
            foreground_remaining: 0,
            window_bytes: window_bytes.max(1).next_multiple_of(BLOCK_BYTES),
            in_flight_bytes: 0,
            contention: Contention::default(),
            is_contended: false,
            reports: ReportLimit::default(),
            relays: ReportLimit::default(),
        }
    }

    /// Queues an operation. The caller must then start the operations that
    /// [`DiskQueue::start_next`] returns. Returns whether to report the operation's tenant to the
    /// other cores, which use the same device.
    pub fn push(&mut self, work: DiskOperation, now: Monotonic) -> bool {
        let share = work.share;
        let background = work.background;
        let tenant = share.tenant;
        match work.class() {
            IoClass::Foreground => self.ready.push_back(tenant, work),
            IoClass::LargeRead => match self.later_reads.get_mut(&tenant) {
                Some(later) => later.push_back(work),
                None => {
                    self.later_reads.insert(tenant, VecDeque::new());
                    self.large_reads.waiting.push_back(tenant, work);
                }
            },
            IoClass::Creation => self.creations.waiting.push_back(tenant, work),
            IoClass::Removal => self.removals.waiting.push_back(tenant, work),
            IoClass::Background => self.background.waiting.push_back(tenant, work),
        }
        let share = if background { Share::SYSTEM } else { share };
        self.record_activity(share, now);
        self.check_invariants();
        share != Share::SYSTEM && self.reports.admit(share, now)
    }

    /// Whether the core that collects all reports must pass this one on to the others.
    pub fn must_relay(&mut self, share: Share, now: Monotonic) -> bool {
        self.relays.admit(share, now)
    }

    /// Records that a tenant uses the disk, on this core or another.
    pub fn record_activity(&mut self, share: Share, now: Monotonic) {
        self.contention.record(share, now);
        self.is_contended = self.contention.is_contended(now);
    }

    /// Dequeues the next operation that the limits allow, and counts a chunk of it as in flight.
    pub fn start_next(&mut self) -> Option<(DiskOperation, Chunk)> {
        if self.in_flight == IN_FLIGHT_MAX {
            return None;
        }
        let large_reads_max = if self.is_contended {
            IN_FLIGHT_MAX
        } else {
            LARGE_READS_IN_FLIGHT_MAX
        };
        // Under contention, `ready` may never be empty, and it orders the read by weight anyway.
        if (self.is_contended || self.ready.is_empty())
            && (self.foreground_in_flight == 0 || self.foreground_remaining == 0)
            && let Some(work) = self.large_reads.start_next(large_reads_max)
        {
            self.foreground_remaining = self.foreground_in_flight;
            self.ready.push_back(work.share.tenant, work);
        }
        while let Some(work) = self.creations.start_next(CREATIONS_IN_FLIGHT_MAX) {
            self.ready.push_back(work.share.tenant, work);
        }
        let started = self.start_ready().or_else(|| self.start_background())?;
        self.in_flight += 1;
        self.check_invariants();
        Some(started)
    }

    fn start_ready(&mut self) -> Option<(DiskOperation, Chunk)> {
        let work = match self.in_flight_bytes / self.window_bytes {
            _ if !self.is_contended => self.ready.pop(),
            0 if self.in_flight < IN_FLIGHT_MAX - CREDIT_SLOTS => self.ready.pop(),
            0..CREDIT_IN_FLIGHT_WINDOWS => self.ready.pop_with_credit(),
            _ => None,
        }?;
        let class = work.class();
        let mut bytes = work.remaining_bytes();
        if self.is_contended {
            bytes = bytes.min(self.window_bytes);
        }
        let cost = bytes.max(COST_BYTES_MIN);
        self.ready.charge(work.share, cost as u64);
        // File system operations mostly wait for a blocking thread, while the device could be idle.
        let window_bytes = if bytes == 0 { 0 } else { cost };
        self.in_flight_bytes += window_bytes;
        self.foreground_in_flight += usize::from(class == IoClass::Foreground);
        let chunk = Chunk {
            class,
            bytes,
            tenant: work.share.tenant,
            window_bytes,
        };
        Some((work, chunk))
    }

    fn start_background(&mut self) -> Option<(DiskOperation, Chunk)> {
        let removal = self.removals.start_next(REMOVALS_IN_FLIGHT_MAX);
        let work = removal.or_else(|| self.background.start_next(BACKGROUND_IN_FLIGHT_MAX))?;
        let chunk = Chunk {
            class: work.class(),
            bytes: work.remaining_bytes(),
            tenant: work.share.tenant,
            window_bytes: 0,
        };
        Some((work, chunk))
    }

    /// Records the completion of a chunk, and queues the `rest` of its operation.
    ///
    /// # Panics
    /// If no chunk is in flight.
    pub fn finish(&mut self, chunk: Chunk, rest: Option<DiskOperation>) {
        assert!(
            self.in_flight > 0,
            "invariant 1: finished an operation that was not started"
        );
        self.in_flight -= 1;
        self.in_flight_bytes -= chunk.window_bytes;
        match chunk.class {
            IoClass::Foreground => {
                self.foreground_in_flight -= 1;
                self.foreground_remaining = self.foreground_remaining.saturating_sub(1);
            }
            IoClass::LargeRead if rest.is_some() => {}
            IoClass::LargeRead => {
                self.large_reads.started -= 1;
                match self
                    .later_reads
                    .get_mut(&chunk.tenant)
                    .and_then(VecDeque::pop_front)
                {
                    Some(work) => self.large_reads.waiting.push_back(chunk.tenant, work),
                    None => drop(self.later_reads.remove(&chunk.tenant)),
                }
            }
            IoClass::Creation => self.creations.started -= 1,
            IoClass::Removal => self.removals.started -= 1,
            IoClass::Background => self.background.started -= 1,
        }
        if let Some(work) = rest {
            self.ready.push_front(work.share.tenant, work);
        }
        self.check_invariants();
    }

    /// Returns the numbers of in-flight and queued operations.
    pub fn depths(&self) -> QueueDepths {
        let queues = [
            &self.large_reads,
            &self.creations,
            &self.removals,
            &self.background,
        ];
        let waiting: usize = queues.iter().map(|queue| queue.waiting.len()).sum();
        let later: usize = self.later_reads.values().map(VecDeque::len).sum();
        QueueDepths {
            in_flight: self.in_flight,
            waiting: self.ready.len() + waiting + later,
        }
    }

    /// Each tenant with the bytes charged to it and its number of queued foreground operations.
    pub fn usage(&self) -> Vec<QueueUsage> {
        self.ready.usage().collect()
    }

    /// Asserts the invariants of the module in debug builds.
    fn check_invariants(&self) {
        debug_assert!(
            self.in_flight <= IN_FLIGHT_MAX,
            "invariant 1: too many operations in flight"
        );
        debug_assert!(
            self.foreground_in_flight + self.background.started + self.removals.started
                <= self.in_flight,
            "invariant 1: a started operation is not counted"
        );
        debug_assert!(
            self.background.started <= BACKGROUND_IN_FLIGHT_MAX
                && self.removals.started <= REMOVALS_IN_FLIGHT_MAX,
            "invariant 2: too much background work in flight"
        );
        debug_assert!(
            self.foreground_remaining <= self.foreground_in_flight,
            "invariant 3: a large read waits for a write that is not in flight"
        );
        debug_assert_eq!(
            self.large_reads.started + self.large_reads.waiting.len(),
            self.later_reads.len(),
            "invariant 5: each tenant with large reads must have exactly one scheduled"
        );
        debug_assert!(
            self.creations.started <= CREATIONS_IN_FLIGHT_MAX,
            "invariant 6: too many creations in flight"
        );
    }
}

impl ClassQueue {
    #[inline(always)]
    fn start_next(&mut self, started_max: usize) -> Option<DiskOperation> {
        if self.waiting.is_empty() || self.started >= started_max {
            return None;
        }
        let work = self.waiting.pop()?;
        self.waiting.charge(
            work.share,
            work.remaining_bytes().max(COST_BYTES_MIN) as u64,
        );
        self.started += 1;
        Some(work)
    }
}

#[cfg(test)]
mod tests;
