//! The load of the failover tests: [`Scenario::probes`], run by the verified workload.

use std::time::{Duration, Instant};

use corelog_analysis::scenario::{Scenario, ScenarioResult};
use corelog_load::scenario::Background;

#[track_caller]
pub fn assert_passed(report: &ScenarioResult, context: &str) {
    let violations = report.verdict.violations.join("\n");
    assert!(report.verdict.passed, "{context}:\n{violations}");
}

/// A producer for each partition of an empty topic, which sends one record at a time.
pub struct Load {
    background: Background,
    topic: String,
}

impl Load {
    #[track_caller]
    pub fn start(addresses: &[String], topic: &str, partitions: i32) -> Self {
        let scenario = Scenario::probes(partitions.cast_unsigned());
        Self {
            background: Background::start(scenario, topic, addresses, &[]).unwrap(),
            topic: topic.to_owned(),
        }
    }

    /// Waits until every partition has acknowledged another record.
    #[track_caller]
    pub fn wait_for_progress(&self) {
        self.background.wait_for_progress().unwrap();
    }

    /// Waits for progress, and stops the producers. Every acknowledged record must be stored at its
    /// offset, exactly once and in order.
    #[track_caller]
    pub fn check(self) -> Vec<ProducerHistory> {
        self.wait_for_progress();
        assert_passed(&self.background.finish().unwrap(), &self.topic);
        let times = self.background.ack_times().into_iter();
        times.map(|times| ProducerHistory { times }).collect()
    }
}

/// The time of each acknowledgement of one partition.
#[derive(Debug)]
pub struct ProducerHistory {
    times: Vec<Instant>,
}

impl ProducerHistory {
    /// The longest time without an acknowledgement.
    pub fn longest_gap(&self) -> Duration {
        let pairs = self.times.iter().zip(self.times.iter().skip(1));
        pairs
            .map(|(previous, next)| next.duration_since(*previous))
            .max()
            .unwrap_or_default()
    }

    /// The longest time without an acknowledgement from `start` until the first acknowledgement at
    /// or after `end`, or until `end` if there is none.
    pub fn longest_gap_between(&self, start: Instant, end: Instant) -> Duration {
        let from = self.times.partition_point(|time| *time < start);
        let to = self.times.partition_point(|time| *time < end);
        let times = self.times.iter().skip(from).take(to - from + 1);
        let mut last = start;
        let mut longest = Duration::ZERO;
        for time in times {
            longest = longest.max(time.duration_since(last));
            last = *time;
        }
        longest.max(end.saturating_duration_since(last))
    }

    /// The number of records acknowledged in `start..end`.
    pub fn count_between(&self, start: Instant, end: Instant) -> usize {
        let before = |instant| self.times.partition_point(|time| *time < instant);
        before(end).saturating_sub(before(start))
    }

    /// The time from `instant` to the next acknowledgement.
    pub fn time_to_next_acknowledgement(&self, instant: Instant) -> Option<Duration> {
        let next = self.times.partition_point(|time| *time < instant);
        Some(self.times.get(next)?.duration_since(instant))
    }
}
