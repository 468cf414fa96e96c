//! Matches acknowledged and consumed batches by partition and offset. They may arrive in either
//! order.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use corelog_tuning::Latencies;

/// Maximum unmatched batches. Further batches are not measured and count as unseen.
const UNMATCHED_MAX: usize = 1 << 20;

/// Records that share a due time.
#[derive(Clone, Copy, Debug)]
pub struct DueRecords {
    pub due: Instant,
    pub records: u64,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct BatchPosition {
    partition: i32,
    base_offset: i64,
}

/// The tracker of the consumer and all producer threads.
#[derive(Clone, Debug, Default)]
pub struct SharedTracker(Arc<Mutex<RoundTripTracker>>);

impl SharedTracker {
    pub fn lock(&self) -> MutexGuard<'_, RoundTripTracker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Matches acknowledged and consumed batches.
#[derive(Debug, Default)]
pub struct RoundTripTracker {
    unmatched: HashMap<BatchPosition, UnmatchedBatch>,
    pub latencies: Latencies,
    /// Measured records that are acknowledged but not yet consumed.
    pub unseen_records: u64,
}

impl RoundTripTracker {
    /// Records the acknowledgment of a batch. `due` covers only the records within the measurement.
    pub fn on_acknowledged(&mut self, partition: i32, base_offset: i64, due: Vec<DueRecords>) {
        self.unseen_records += due.iter().map(|due| due.records).sum::<u64>();
        let is_full = self.unmatched.len() >= UNMATCHED_MAX;
        match self.unmatched.entry(BatchPosition {
            partition,
            base_offset,
        }) {
            Entry::Occupied(entry) => {
                if let UnmatchedBatch::Consumed(at) = entry.remove() {
                    self.record(&due, at);
                }
            }
            Entry::Vacant(entry) if !is_full => {
                entry.insert(UnmatchedBatch::Acknowledged(due));
            }
            Entry::Vacant(_) => {}
        }
    }

    /// Records that the consumer received a batch.
    pub fn on_consumed(&mut self, partition: i32, base_offset: i64, at: Instant) {
        let is_full = self.unmatched.len() >= UNMATCHED_MAX;
        match self.unmatched.entry(BatchPosition {
            partition,
            base_offset,
        }) {
            Entry::Occupied(entry) => {
                if let UnmatchedBatch::Acknowledged(due) = entry.remove() {
                    self.record(&due, at);
                }
            }
            Entry::Vacant(entry) if !is_full => {
                entry.insert(UnmatchedBatch::Consumed(at));
            }
            Entry::Vacant(_) => {}
        }
    }

    fn record(&mut self, due: &[DueRecords], at: Instant) {
        for DueRecords { due, records } in due {
            let latency = at.saturating_duration_since(*due).as_micros();
            let latency_us = u64::try_from(latency).unwrap_or(u64::MAX);
            self.latencies.record_n(latency_us, *records);
            self.unseen_records = self.unseen_records.saturating_sub(*records);
        }
    }
}

/// A batch that has been either acknowledged or consumed, but not both.
#[derive(Debug)]
enum UnmatchedBatch {
    Acknowledged(Vec<DueRecords>),
    Consumed(Instant),
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn batch_is_measured_once_acknowledged_and_consumed_in_either_order() {
        let mut tracker = RoundTripTracker::default();
        let due = Instant::now();
        let at = due + Duration::from_millis(5);
        tracker.on_acknowledged(0, 10, vec![DueRecords { due, records: 3 }]);
        assert_eq!((tracker.unseen_records, tracker.latencies.count()), (3, 0));
        tracker.on_consumed(0, 10, at);
        tracker.on_consumed(1, 10, at);
        tracker.on_acknowledged(1, 10, vec![DueRecords { due, records: 2 }]);
        assert_eq!((tracker.unseen_records, tracker.latencies.count()), (0, 5));
        assert_eq!(tracker.latencies.at_quantile(0.5) / 10, 500);
        assert!(tracker.unmatched.is_empty());
    }

    #[test]
    fn warm_up_records_are_not_measured() {
        let mut tracker = RoundTripTracker::default();
        tracker.on_acknowledged(0, 0, Vec::new());
        tracker.on_consumed(0, 0, Instant::now());
        assert_eq!((tracker.latencies.count(), tracker.unmatched.len()), (0, 0));
    }
}
