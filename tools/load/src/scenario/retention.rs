//! Bounds on the log start offset that time-based retention implies.
//!
//! A record is appended after it is scheduled and before it is acknowledged. The first time bounds how early the record
//! may be deleted, and the second bounds how late. Both hold on a machine of any speed. Times are seconds since the start
//! of the run.

use std::ops::Range;

use corelog_analysis::scenario::TopicSpec;

/// The number of samples per partition and retention period, which sets the precision of the bounds.
const SAMPLES_PER_PERIOD: f64 = 50.0;

/// Consecutive acknowledged records of one partition.
#[derive(Clone, Copy, Debug)]
struct Sample {
    end: i64,
    first_scheduled_s: f64,
    acknowledged_by_s: f64,
}

#[derive(Clone, Debug, Default)]
struct History {
    samples: Vec<Sample>,
    log_start_offset: i64,
    observed_s: f64,
}

/// Checks the log start offsets of a topic against its `retention.ms` and `segment.ms`.
#[derive(Clone, Debug)]
pub struct Retention {
    retention_s: f64,
    segment_s: f64,
    partitions: Vec<History>,
}

impl Retention {
    /// Returns `None` unless the topic sets `retention.ms` and has no size limit.
    pub fn for_topic(topic: &TopicSpec) -> Option<Self> {
        let setting = |name: &str| topic.settings.get(name)?.parse::<u64>().ok();
        let seconds = |name| setting(name).map(|ms| ms as f64 / 1e3);
        setting("retention.bytes").is_none().then_some(Self {
            retention_s: seconds("retention.ms")?,
            segment_s: seconds("segment.ms").unwrap_or(f64::INFINITY),
            partitions: vec![History::default(); topic.partitions as usize],
        })
    }

    /// Notes that the records up to `offset` were acknowledged by `now_s`. The new ones were scheduled from `scheduled_s` on.
    pub fn acknowledge(&mut self, partition: usize, offset: i64, scheduled_s: f64, now_s: f64) {
        let Some(History { samples, .. }) = self.partitions.get_mut(partition) else {
            return;
        };
        let end = offset.saturating_add(1);
        match samples.last_mut() {
            Some(last) if now_s <= last.acknowledged_by_s => {
                last.end = last.end.max(end);
                last.first_scheduled_s = last.first_scheduled_s.min(scheduled_s);
            }
            _ => samples.push(Sample {
                end,
                first_scheduled_s: scheduled_s,
                acknowledged_by_s: now_s + self.retention_s / SAMPLES_PER_PERIOD,
            }),
        }
    }

    /// Records a log start offset that the leader reported before `now_s`.
    pub fn observe(&mut self, partition: usize, log_start_offset: i64, now_s: f64) {
        if let Some(history) = self.partitions.get_mut(partition)
            && log_start_offset > history.log_start_offset
        {
            history.log_start_offset = log_start_offset;
            history.observed_s = now_s;
        }
    }

    /// The highest log start offset that was observed.
    pub fn log_start(&self, partition: usize) -> i64 {
        let history = self.partitions.get(partition);
        history.map_or(0, |history| history.log_start_offset)
    }

    /// The number of `offsets` that have been deleted and whose retention had ended by `at_s`.
    pub fn expired(&self, partition: usize, offsets: Range<i64>, at_s: f64) -> u64 {
        self.partitions.get(partition).map_or(0, |history| {
            let deletable = self.deletable_end(history, at_s.min(history.observed_s));
            count(offsets.start..offsets.end.min(history.log_start_offset).min(deletable))
        })
    }

    /// The number of records whose segment had expired by `at_s` and that are still stored.
    pub fn overdue(&self, at_s: f64) -> u64 {
        let before_s = at_s - self.retention_s - self.segment_s;
        let overdue = |history: &History| {
            count(
                history.log_start_offset
                    ..history.end_of(|sample| sample.acknowledged_by_s <= before_s),
            )
        };
        self.partitions.iter().map(overdue).sum()
    }

    /// The number of acknowledged records that were deleted before their retention had ended.
    pub fn deleted_early(&self) -> u64 {
        let early = |history: &History| {
            let deleted_end = history.log_start_offset.min(history.end_of(|_| true));
            count(self.deletable_end(history, history.observed_s)..deleted_end)
        };
        self.partitions.iter().map(early).sum()
    }

    fn deletable_end(&self, history: &History, at_s: f64) -> i64 {
        history.end_of(|sample| sample.first_scheduled_s + self.retention_s <= at_s)
    }
}

impl History {
    fn end_of(&self, matches: impl FnMut(&&Sample) -> bool) -> i64 {
        self.samples
            .iter()
            .filter(matches)
            .map(|sample| sample.end)
            .max()
            .unwrap_or(0)
    }
}

fn count(offsets: Range<i64>) -> u64 {
    offsets
        .end
        .saturating_sub(offsets.start)
        .max(0)
        .cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two partitions with one record per second for 100 s, 10 s of retention and 5 s segments.
    fn retention(log_starts: [i64; 2]) -> Retention {
        let settings = [("retention.ms", "10000"), ("segment.ms", "5000")];
        let settings = settings
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        let mut retention = Retention::for_topic(&TopicSpec {
            partitions: 2,
            settings,
        })
        .unwrap();
        for (partition, log_start_offset) in log_starts.into_iter().enumerate() {
            for offset in 0..100 {
                retention.acknowledge(partition, offset, offset as f64, offset as f64 + 0.5);
            }
            retention.observe(partition, log_start_offset, 100.0);
        }
        retention
    }

    #[test]
    fn every_partition_must_delete_neither_late_nor_early() {
        for (log_starts, expected) in [([85, 91], (0, 0)), ([85, 5], (80, 0)), ([95, 85], (0, 4))] {
            let retention = retention(log_starts);
            assert_eq!(
                (retention.overdue(100.0), retention.deleted_early()),
                expected
            );
        }
    }

    #[test]
    fn skipped_records_count_as_expired_only_if_they_were_old_and_deleted() {
        let retention = retention([85, 25]);
        assert_eq!(retention.expired(0, 20..30, 50.0), 10);
        assert_eq!(retention.expired(0, 20..30, 29.0), 0);
        assert_eq!(retention.expired(1, 20..30, 50.0), 5);
    }
}
