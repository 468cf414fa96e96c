//! What generator threads report to their coordinator.

use std::collections::BTreeMap;

use corelog_analysis::acceptance::PhaseKind;
use corelog_tools::Error;
use corelog_tuning::Latencies;
use corelog_tuning::workload::spans::Span;
use serde::{Deserialize, Serialize};

/// Maximum spans in memory, at 40 bytes each. A rebalance adds at most one per producer and partition.
const SPANS_MAX: usize = 8 << 20;

/// The results since the previous sample. Samples of any threads and periods can be merged.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Threads that became ready to start.
    pub ready: u32,
    /// Threads whose last record got its outcome.
    pub drained: u32,
    /// Threads that ended, and whose results are complete.
    pub finished: u32,
    pub producers: usize,
    pub requests: u64,
    pub acknowledged: u64,
    /// Records that were rejected, unconfirmed or never sent.
    pub errors: u64,
    pub first_error: Option<String>,
    pub consumed: u64,
    pub corrupt: u64,
    /// By the phase that scheduled the record.
    pub ack: BTreeMap<PhaseKind, Latencies>,
    pub end_to_end: BTreeMap<PhaseKind, Latencies>,
    pub partitions: BTreeMap<i32, PartitionProgress>,
    /// By the index of the thread.
    pub threads: BTreeMap<u32, ThreadUsage>,
    pub acknowledged_spans: Vec<Span>,
    pub read_spans: Vec<Span>,
}

/// The offsets after the last acknowledged and the last consumed record.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct PartitionProgress {
    pub acknowledged: i64,
    pub consumed: i64,
}

/// How a thread spent its time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ThreadUsage {
    pub elapsed_s: f64,
    pub cpu_s: f64,
    /// The time that it was runnable without a CPU.
    pub waiting_s: f64,
}

impl ThreadUsage {
    pub fn add(&mut self, other: Self) {
        self.elapsed_s += other.elapsed_s;
        self.cpu_s += other.cpu_s;
        self.waiting_s += other.waiting_s;
    }

    /// The share of the time that the thread had work, from 0 to 1.
    pub fn demand(&self) -> f64 {
        ((self.cpu_s + self.waiting_s) / self.elapsed_s).min(1.0)
    }
}

impl Sample {
    /// Merges everything but the spans.
    pub fn add(&mut self, other: &Self) {
        self.ready += other.ready;
        self.drained += other.drained;
        self.finished += other.finished;
        self.producers += other.producers;
        self.requests += other.requests;
        self.acknowledged += other.acknowledged;
        self.errors += other.errors;
        self.consumed += other.consumed;
        self.corrupt += other.corrupt;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
        for (phase, latencies) in &other.ack {
            self.ack.entry(*phase).or_default().add(latencies);
        }
        for (phase, latencies) in &other.end_to_end {
            self.end_to_end.entry(*phase).or_default().add(latencies);
        }
        for (partition, progress) in &other.partitions {
            let merged = self.partitions.entry(*partition).or_default();
            merged.acknowledged = merged.acknowledged.max(progress.acknowledged);
            merged.consumed = merged.consumed.max(progress.consumed);
        }
        for (thread, usage) in &other.threads {
            self.threads.entry(*thread).or_default().add(*usage);
        }
    }

    /// Merges everything. Fails if there are too many spans.
    pub fn merge(&mut self, other: &Self) -> Result<(), Error> {
        if self.spans() + other.spans() > SPANS_MAX {
            return Err(Error::new(format!(
                "verification failed: the records have more than {SPANS_MAX} gaps, reorderings and redeliveries; check the broker logs"
            )));
        }
        self.add(other);
        self.acknowledged_spans.extend(&other.acknowledged_spans);
        self.read_spans.extend(&other.read_spans);
        Ok(())
    }

    /// Takes the results, with up to `spans_max` spans of each kind.
    pub fn take(&mut self, spans_max: usize) -> Self {
        let mut taken = std::mem::take(self);
        let excess = |spans: &mut Vec<Span>| spans.split_off(spans.len().min(spans_max));
        self.acknowledged_spans = excess(&mut taken.acknowledged_spans);
        self.read_spans = excess(&mut taken.read_spans);
        if self.spans() > 0 {
            self.finished = std::mem::take(&mut taken.finished);
        }
        taken
    }

    /// The acknowledgment latencies of all phases.
    pub fn all_acks(&self) -> Latencies {
        let mut all = Latencies::new();
        self.ack.values().for_each(|latencies| all.add(latencies));
        all
    }

    /// Records that were acknowledged and not yet consumed.
    pub fn lag(&self) -> u64 {
        let lag = |progress: &PartitionProgress| {
            u64::try_from(progress.acknowledged - progress.consumed).unwrap_or(0)
        };
        self.partitions.values().map(lag).sum()
    }

    fn spans(&self) -> usize {
        self.acknowledged_spans.len() + self.read_spans.len()
    }
}

#[cfg(test)]
mod tests {
    use corelog_tuning::workload::spans::{SpanRecorder, Stream};

    use super::*;

    #[test]
    fn percentiles_are_those_of_the_records_of_all_agents() {
        let mut total = Sample::default();
        for (latency_us, records) in [(1_000, 5_000_000_000), (900_000, 10_000_000)] {
            let mut sample = Sample::default();
            sample
                .ack
                .entry(PhaseKind::Peak)
                .or_default()
                .record_n(latency_us, records);
            let sent = serde_json::to_vec(&sample).unwrap();
            total.add(&serde_json::from_slice(&sent).unwrap());
        }
        let merged = total.all_acks();
        assert_eq!(merged.count(), 5_010_000_000);
        assert_eq!(
            [0.99, 0.999].map(|quantile| merged.at_quantile(quantile) / 1_000),
            [1, 900]
        );
    }

    #[test]
    fn thread_is_finished_only_with_its_last_span() {
        let mut sample = Sample {
            finished: 1,
            ..Sample::default()
        };
        let mut recorder = SpanRecorder::default();
        for partition in 0..3 {
            recorder.record_acknowledged(
                Stream {
                    partition,
                    producer: 0,
                },
                0,
                &mut Vec::new(),
            );
        }
        recorder.finish(&mut sample.acknowledged_spans);
        let taken = [sample.take(2), sample.take(2)];
        assert_eq!(
            taken.map(|part| (part.spans(), part.finished)),
            [(2, 0), (1, 1)]
        );
    }
}
