//! The work that a core's replicas have deferred: events, log polls, protocol steps and timers.
//!
//! Invariants:
//! 1. No event, poll or protocol step is left over at the end of a step.

use alloc::collections::{BTreeSet, VecDeque};
use core::cmp::Ordering;

use crate::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use crate::invariants::invariant;
use crate::log::{BatchChunks, FoundRecord, LogError, ReadId};
use crate::producer::BatchStart;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// A change in a replica that concerns other subsystems of the core. Events are delivered in
/// order, within the same step, but the replica may have changed again by then.
#[derive(Debug)]
pub(crate) enum PartitionEvent {
    /// The caches should shrink until this many bytes fit in the memory budget.
    MemoryNeeded(usize),
    /// The high watermark may have advanced.
    HighWatermark,
    /// A pending batch of an idempotent producer failed.
    BatchFailed(BatchStart, Rejection),
    /// An append to an internal log was committed up to this offset, or failed.
    StateLogAppend(Result<Offset, Rejection>),
    /// A read that another subsystem started has completed.
    Read(ReadId, Result<BatchChunks, LogError>),
    /// A timestamp lookup completed.
    Found(ReadId, Result<Option<FoundRecord>, LogError>),
    /// The replica is the leader, and its high watermark is current.
    LeaderReady,
    /// The replica lost leadership.
    SteppedDown,
    /// The log failed, and accepts no appends until it is reopened.
    LogFailed,
    /// A corrupt segment was repaired.
    Repaired,
    /// The log should be compacted.
    CompactionDue,
    /// The compaction horizon waits for the positions of the partition's share groups.
    ShareCursorNeeded,
    /// Retention waits for the positions of the partition's groups.
    SurveyDue,
    /// A compaction pass may be able to continue.
    RewriteAdvanced,
    /// Segments were replaced, so cached batches may be obsolete.
    Rewritten,
    /// The replica was closed. Its in-flight reads will not complete.
    Closed,
}

/// A sorted set that is emptied in every step. Most insertions are at its end, where they cost less than in a tree.
#[derive(Debug, Default)]
struct WorkSet(VecDeque<(u128, u32)>);

impl WorkSet {
    #[inline]
    fn insert(&mut self, id: PartitionId) {
        // Integers have the same order as the id, and compare faster.
        let key = (u128::from_be_bytes(id.topic.0), id.partition.0);
        match self.0.back().map(|last| last.cmp(&key)) {
            None | Some(Ordering::Less) => self.0.push_back(key),
            Some(Ordering::Equal) => {}
            Some(Ordering::Greater) => {
                if let Err(index) = self.0.binary_search(&key) {
                    self.0.insert(index, key);
                }
            }
        }
    }

    fn pop_first(&mut self) -> Option<PartitionId> {
        let (topic, partition) = self.0.pop_front()?;
        Some(PartitionId {
            topic: TopicId(topic.to_be_bytes()),
            partition: PartitionIndex(partition),
        })
    }
}

/// Work queues by partition. An entry can outlive the replica that added it.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    events: VecDeque<(PartitionId, PartitionEvent)>,
    /// Logs used in this step, which may have completed an operation without disk I/O.
    logs_to_poll: WorkSet,
    /// Replicas that may be able to make progress in this step.
    dirty: WorkSet,
    timers: BTreeSet<(Monotonic, PartitionId)>,
    /// Replicas with pending publishes or deletions, which can time out.
    waiting: BTreeSet<PartitionId>,
    pending_deletions: usize,
}

impl Scheduler {
    #[inline]
    pub(super) fn notify(&mut self, id: PartitionId, event: PartitionEvent) {
        self.events.push_back((id, event));
    }

    #[inline]
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    #[inline]
    pub fn next_event(&mut self) -> Option<(PartitionId, PartitionEvent)> {
        self.events.pop_front()
    }

    pub fn schedule_poll(&mut self, id: PartitionId) {
        self.logs_to_poll.insert(id);
    }

    pub fn next_poll(&mut self) -> Option<PartitionId> {
        self.logs_to_poll.pop_first()
    }

    pub fn mark_dirty(&mut self, id: PartitionId) {
        self.dirty.insert(id);
    }

    pub fn next_dirty(&mut self) -> Option<PartitionId> {
        self.dirty.pop_first()
    }

    pub(super) fn arm_timer(&mut self, id: PartitionId, due: Monotonic) {
        self.timers.insert((due, id));
    }

    pub(super) fn cancel_timer(&mut self, id: PartitionId, due: Monotonic) {
        self.timers.remove(&(due, id));
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub(super) fn next_expired(&mut self, now: Monotonic) -> Option<PartitionId> {
        self.next_deadline().filter(|due| *due <= now)?;
        self.timers.pop_first().map(|(_, id)| id)
    }

    pub(super) fn set_waiting(&mut self, id: PartitionId, is_waiting: bool) {
        if is_waiting {
            self.waiting.insert(id)
        } else {
            self.waiting.remove(&id)
        };
    }

    pub(super) fn on_deletion_started(&mut self, id: PartitionId) {
        self.pending_deletions += 1;
        self.set_waiting(id, true);
    }

    pub(super) fn on_deletion_completed(&mut self) {
        self.pending_deletions -= 1;
    }

    /// The number of DeleteRecords requests that await a response, across all replicas.
    pub fn pending_deletions(&self) -> usize {
        self.pending_deletions
    }

    /// The replicas with pending publishes or deletions. All of them are open.
    pub fn waiting(&self) -> &BTreeSet<PartitionId> {
        &self.waiting
    }

    pub(super) fn has_timer(&self, id: PartitionId, due: Monotonic) -> bool {
        self.timers.contains(&(due, id))
    }

    pub fn check_invariants(&self) {
        invariant!(
            1,
            self.events.is_empty(),
            "{:?} are not delivered",
            self.events
        );
        invariant!(
            1,
            self.logs_to_poll.0.is_empty(),
            "{:?} are not polled",
            self.logs_to_poll
        );
        invariant!(
            1,
            self.dirty.0.is_empty(),
            "{:?} have not advanced",
            self.dirty
        );
    }
}
