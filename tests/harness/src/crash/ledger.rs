//! Records the history that clients observe: acknowledged publishes, reads and offset commits.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use corelog_tuning::workload::{DeliveryTracker, RecordId};

/// Partition and offset.
pub type RecordLocation = (i32, i64);

/// A group's commits on one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Commits {
    /// The last acknowledged offset, if any.
    pub acknowledged: Option<i64>,
    /// The highest offset sent.
    pub attempted: i64,
}

/// All client observations so far.
#[derive(Clone, Debug)]
pub struct History {
    /// Whether a record may disappear once a later one has its key.
    pub is_compacted: bool,
    /// Every record ever sent.
    pub attempted: DeliveryTracker,
    /// Records whose publish was acknowledged.
    pub stored: BTreeMap<RecordLocation, RecordId>,
    /// Records returned to a consumer.
    pub seen: BTreeMap<RecordLocation, RecordId>,
    /// Commits by partition.
    pub commits: BTreeMap<i32, Commits>,
    /// Descriptions of the violations detected so far.
    pub violations: Vec<String>,
}

/// A [`History`] shared by the workload threads.
#[derive(Debug)]
pub struct Ledger(Mutex<History>);

impl Ledger {
    /// Creates an empty ledger for producers and partitions with indexes below these counts.
    pub fn new(producers: usize, partitions: usize) -> Self {
        Self(Mutex::new(History {
            is_compacted: false,
            attempted: DeliveryTracker::new(producers, partitions, 1),
            stored: BTreeMap::new(),
            seen: BTreeMap::new(),
            commits: BTreeMap::new(),
            violations: Vec::new(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a snapshot of the history.
    pub fn history(&self) -> History {
        self.lock().clone()
    }

    /// Permits compaction to remove superseded records.
    pub fn permit_compaction(&self) {
        self.lock().is_compacted = true;
    }

    /// The number of acknowledged records.
    pub fn stored_count(&self) -> usize {
        self.lock().stored.len()
    }

    /// Allocates the next record of a producer, which is about to be sent.
    pub fn next_record(&self, producer: u32) -> RecordId {
        let sequence = self.lock().attempted.next_sequence(producer as usize);
        RecordId { producer, sequence }
    }

    /// Registers acknowledged records, starting at `offset`.
    pub fn record_acknowledgement(&self, partition: i32, offset: i64, records: &[RecordId]) {
        let mut history = self.lock();
        for (offset, record) in (offset..).zip(records) {
            if let Some(other) = history.stored.insert((partition, offset), *record)
                && other != *record
            {
                let message =
                    format!("offset {offset} of partition {partition} was assigned twice");
                history.violations.push(message);
            }
        }
    }

    /// Registers a record returned to a consumer.
    pub fn record_read(&self, location: RecordLocation, record: RecordId) {
        let mut history = self.lock();
        let previous = history.seen.insert(location, record);
        if previous.is_some_and(|previous| previous != record) {
            let message = format!("the record at {location:?} changed between reads");
            history.violations.push(message);
        }
    }

    /// The offset after the last record read from a partition.
    pub fn seen_end(&self, partition: i32) -> i64 {
        let history = self.lock();
        let range = (partition, 0)..(partition + 1, 0);
        let last = history.seen.range(range).next_back();
        last.map_or(0, |((_, offset), _)| offset + 1)
    }

    /// Registers an offset commit that is about to be sent or was acknowledged.
    pub fn record_commit(&self, partition: i32, offset: i64, is_acknowledged: bool) {
        let mut history = self.lock();
        let commits = history.commits.entry(partition).or_default();
        commits.attempted = commits.attempted.max(offset);
        if is_acknowledged {
            commits.acknowledged = Some(offset);
        }
    }

    /// Registers a violation.
    pub fn record_violation(&self, message: String) {
        self.lock().violations.push(message);
    }
}
