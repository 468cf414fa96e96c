//! Schedules the disk operations of one core.
//!
//! Invariants:
//! 1. At most [`IN_FLIGHT_MAX`] operations are in flight, so that the cores do not fill the device
//!    queue. A submission to a full queue is offloaded to a kernel worker or blocks the core.
//! 2. Background work uses at most half of these slots and has the lowest priority, so that
//!    deletion and recovery never make a publish wait for a slot.
//! 3. At most one large read is in flight, and the next one waits for the durable writes that were
//!    in flight when it started. The kernel prioritizes reads: two continuous 2 MiB reads raised
//!    the latency of 100 kB durable writes from 0.5 ms to 26 ms (docs/performance.md).
//! 4. The engine bounds the queue length: it issues a few operations per partition, plus reads
//!    within the memory budget.

use std::collections::VecDeque;

use corelog_engine::disk::{DiskRequest, OperationId};

/// Maximum operations in flight per core.
pub const IN_FLIGHT_MAX: usize = 128;
/// Maximum background operations in flight.
const BACKGROUND_IN_FLIGHT_MAX: usize = IN_FLIGHT_MAX / 2;
/// Maximum directory removals in flight: half of the blocking pool's threads.
const REMOVALS_IN_FLIGHT_MAX: usize = 4;
/// Maximum large reads in flight.
const LARGE_READS_IN_FLIGHT_MAX: usize = 1;
/// Minimum size of a large read, in bytes.
const LARGE_READ_BYTES: usize = 256 << 10;

/// A queued disk operation.
#[derive(Debug)]
pub struct DiskOperation {
    /// The ID reported with the completion.
    pub operation: OperationId,
    /// The request to execute.
    pub request: DiskRequest,
    /// Whether the operation has background priority.
    pub background: bool,
}

/// The scheduling class of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoClass {
    /// Latency-sensitive writes and small reads.
    Foreground,
    /// Catch-up reads.
    LargeRead,
    /// Directory removals. Each occupies a blocking thread, which creating and opening files also
    /// need.
    Removal,
    /// Operations that no request waits for.
    Background,
}

impl DiskOperation {
    /// Returns the scheduling class.
    pub fn class(&self) -> IoClass {
        match self.request {
            // Appends that reach the new range stall until it is allocated.
            DiskRequest::Extend { .. } => IoClass::Foreground,
            DiskRequest::RemoveDirectory { .. } => IoClass::Removal,
            _ if self.background => IoClass::Background,
            DiskRequest::Read { length_bytes, .. } if length_bytes >= LARGE_READ_BYTES => {
                IoClass::LargeRead
            }
            _ => IoClass::Foreground,
        }
    }
}

/// The operations of one class.
#[derive(Debug, Default)]
struct ClassQueue {
    in_flight: usize,
    waiting: VecDeque<DiskOperation>,
}

/// The disk scheduler of one core.
#[derive(Debug, Default)]
pub struct DiskQueue {
    foreground: ClassQueue,
    large_reads: ClassQueue,
    removals: ClassQueue,
    background: ClassQueue,
    /// Foreground operations that must complete before the next large read starts.
    foreground_remaining: usize,
}

impl DiskQueue {
    /// Queues an operation. The caller must then start the operations that
    /// [`DiskQueue::start_next`] returns.
    pub fn push(&mut self, work: DiskOperation) {
        self.queue(work.class()).waiting.push_back(work);
    }

    /// Dequeues the next operation that the limits allow, and counts it as in flight.
    pub fn start_next(&mut self) -> Option<DiskOperation> {
        if self.in_flight() == IN_FLIGHT_MAX {
            return None;
        }
        if let Some(work) = self.foreground.start_next(IN_FLIGHT_MAX) {
            return Some(work);
        }
        if (self.foreground.in_flight == 0 || self.foreground_remaining == 0)
            && let Some(work) = self.large_reads.start_next(LARGE_READS_IN_FLIGHT_MAX)
        {
            self.foreground_remaining = self.foreground.in_flight;
            return Some(work);
        }
        let removal = self.removals.start_next(REMOVALS_IN_FLIGHT_MAX);
        removal.or_else(|| self.background.start_next(BACKGROUND_IN_FLIGHT_MAX))
    }

    /// Records the completion of an operation.
    ///
    /// # Panics
    /// If no operation of `class` is in flight.
    pub fn finish(&mut self, class: IoClass) {
        let queue = self.queue(class);
        assert!(
            queue.in_flight > 0,
            "invariant 1: finished an operation that was not started"
        );
        queue.in_flight -= 1;
        if class == IoClass::Foreground {
            self.foreground_remaining = self.foreground_remaining.saturating_sub(1);
        }
    }

    /// Returns the numbers of in-flight and queued operations.
    pub fn depths(&self) -> (usize, usize) {
        let queues = [
            &self.foreground,
            &self.large_reads,
            &self.removals,
            &self.background,
        ];
        let waiting = queues.iter().map(|queue| queue.waiting.len()).sum();
        (self.in_flight(), waiting)
    }

    fn in_flight(&self) -> usize {
        let others = self.removals.in_flight + self.background.in_flight;
        self.foreground.in_flight + self.large_reads.in_flight + others
    }

    fn queue(&mut self, class: IoClass) -> &mut ClassQueue {
        match class {
            IoClass::Foreground => &mut self.foreground,
            IoClass::LargeRead => &mut self.large_reads,
            IoClass::Removal => &mut self.removals,
            IoClass::Background => &mut self.background,
        }
    }
}

impl ClassQueue {
    fn start_next(&mut self, in_flight_max: usize) -> Option<DiskOperation> {
        if self.in_flight >= in_flight_max {
            return None;
        }
        let work = self.waiting.pop_front()?;
        self.in_flight += 1;
        Some(work)
    }
}

#[cfg(test)]
mod tests {
    use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};

    use super::*;

    fn work(operation: u64, background: bool) -> DiskOperation {
        let partition = PartitionId {
            topic: TopicId([1; 16]),
            partition: PartitionIndex(0),
        };
        DiskOperation {
            operation: OperationId(operation),
            request: DiskRequest::Yield { partition },
            background,
        }
    }

    fn started(queue: &mut DiskQueue) -> Vec<u64> {
        std::iter::from_fn(|| queue.start_next())
            .map(|work| work.operation.0)
            .collect()
    }

    #[test]
    fn in_flight_limit_holds_and_queued_operations_start_in_order() {
        let mut queue = DiskQueue::default();
        let max = IN_FLIGHT_MAX as u64;
        for operation in 0..max + 3 {
            queue.push(work(operation, false));
        }
        assert_eq!(started(&mut queue), (0..max).collect::<Vec<_>>());
        assert_eq!(queue.depths(), (IN_FLIGHT_MAX, 3));
        queue.finish(IoClass::Foreground);
        queue.finish(IoClass::Foreground);
        assert_eq!(started(&mut queue), [max, max + 1]);
    }

    #[test]
    fn background_work_gets_half_the_slots_and_lowest_priority() {
        let mut queue = DiskQueue::default();
        for operation in 0..IN_FLIGHT_MAX as u64 {
            queue.push(work(operation, true));
        }
        assert_eq!(started(&mut queue).len(), BACKGROUND_IN_FLIGHT_MAX);
        queue.push(work(1_000, true));
        queue.push(work(1_001, false));
        assert_eq!(started(&mut queue), [1_001]);
        queue.finish(IoClass::Background);
        queue.push(work(1_002, false));
        // A background slot is free again, but the foreground operation still starts first.
        assert_eq!(
            started(&mut queue),
            [1_002, BACKGROUND_IN_FLIGHT_MAX as u64]
        );
    }

    #[test]
    fn large_reads_alternate_with_foreground_operations() {
        let mut queue = DiskQueue::default();
        let read = |operation: u64, length_bytes: usize| {
            let mut work = work(operation, false);
            let file = corelog_engine::disk::FileId {
                partition: work.request.partition(),
                file: corelog_engine::disk::LogFile::State,
            };
            work.request = DiskRequest::Read {
                file,
                position: corelog_engine::ids::Position(0),
                length_bytes,
            };
            work
        };
        for operation in 0..4 {
            queue.push(read(operation, 1 << 20));
        }
        queue.push(read(4, 4_096));
        queue.push(work(5, false));
        assert_eq!(started(&mut queue), [4, 5, 0]);
        queue.finish(IoClass::LargeRead);
        assert!(
            started(&mut queue).is_empty(),
            "two foreground operations are still in flight"
        );
        queue.finish(IoClass::Foreground);
        assert!(
            started(&mut queue).is_empty(),
            "one foreground operation is still in flight"
        );
        queue.finish(IoClass::Foreground);
        assert_eq!(started(&mut queue), [1]);
        queue.finish(IoClass::LargeRead);
        assert_eq!(
            started(&mut queue),
            [2],
            "no foreground operation is in flight"
        );
    }

    #[test]
    fn topic_deletion_does_not_block_preallocation() {
        let mut queue = DiskQueue::default();
        let partition = work(0, true).request.partition();
        for operation in 0..100 {
            let mut removal = work(operation, true);
            removal.request = DiskRequest::RemoveDirectory { partition };
            queue.push(removal);
        }
        assert_eq!(started(&mut queue).len(), REMOVALS_IN_FLIGHT_MAX);
        let mut growth = work(1_000, true);
        growth.request = DiskRequest::Extend {
            file: corelog_engine::disk::FileId {
                partition,
                file: corelog_engine::disk::LogFile::State,
            },
            from: corelog_engine::ids::Position(0),
            to: corelog_engine::ids::Position(4_096),
            mode: corelog_engine::disk::Preallocation::Reserved,
        };
        queue.push(growth);
        queue.push(work(1_001, true));
        assert_eq!(started(&mut queue), [1_000, 1_001]);
    }

    #[test]
    #[should_panic(expected = "invariant 1")]
    fn finish_without_start_panics() {
        DiskQueue::default().finish(IoClass::Foreground);
    }
}
