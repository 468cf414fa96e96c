//! What generator threads report to their coordinator.

use std::collections::BTreeMap;
use std::time::Instant;

use corelog_tools::Error;
use corelog_tuning::Latencies;
use corelog_tuning::workload::Ledger;
use serde::{Deserialize, Serialize};

/// Maximum entries of a ledger, at 64 bytes each. A rebalance adds at most one per producer and partition.
const ENTRIES_MAX: usize = 8 << 20;
/// Maximum distinct error messages. Further errors are counted under `others`.
const MESSAGES_MAX: usize = 20;

/// The results since the previous sample. Samples of any threads and periods can be merged.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Threads that became ready to start.
    pub ready: u32,
    /// Threads that ended, and whose results are complete.
    pub finished: u32,
    pub producers: usize,
    /// Producers that had nothing more to do in a phase, by its index.
    pub idle_producers: BTreeMap<usize, u32>,
    pub requests: u64,
    pub acknowledged: u64,
    /// Records that were rejected, unconfirmed or never sent.
    pub errors: u64,
    /// The change in the number of records that are due and have no outcome.
    pub outstanding: i64,
    pub first_error: Option<String>,
    /// The errors of all clients, with the number of records that each affected.
    pub messages: BTreeMap<String, u64>,
    /// The error codes that producers received, which they report when they end.
    pub produce_errors: BTreeMap<i16, u64>,
    pub lost_responses: u64,
    /// By the phase that scheduled the record.
    pub ack: BTreeMap<usize, Latencies>,
    pub partitions: BTreeMap<i32, AcknowledgedOffsets>,
    /// By the index of the group.
    pub groups: BTreeMap<usize, GroupSample>,
    /// By the index of the thread.
    pub threads: BTreeMap<u32, ThreadUsage>,
    pub ledger: Ledger,
    /// The partition and the time of each acknowledgment of a probe, which agents do not run.
    #[serde(skip)]
    pub ack_times: Vec<(i32, Instant)>,
}

/// The records that one partition acknowledged.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AcknowledgedOffsets {
    /// The offset after the last one.
    pub end: i64,
    /// The earliest send time, in seconds since the start of the schedule.
    pub first_due_s: f64,
}

/// What the members of one group did.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupSample {
    /// Members that received their first records.
    pub active_members: u32,
    pub consumed: u64,
    pub stale_commits: u64,
    /// The offset after the last consumed record, by partition.
    pub positions: BTreeMap<i32, i64>,
    /// The offsets whose commit over HTTP was acknowledged, by partition.
    pub committed: BTreeMap<i32, i64>,
    /// By the phase that scheduled the record.
    pub end_to_end: BTreeMap<usize, Latencies>,
}

impl GroupSample {
    fn add(&mut self, other: &Self) {
        self.active_members += other.active_members;
        self.consumed += other.consumed;
        self.stale_commits += other.stale_commits;
        raise_offsets(&mut self.positions, &other.positions);
        raise_offsets(&mut self.committed, &other.committed);
        add_latencies(&mut self.end_to_end, &other.end_to_end);
    }
}

fn raise_offsets(offsets: &mut BTreeMap<i32, i64>, others: &BTreeMap<i32, i64>) {
    for (partition, other) in others {
        let offset = offsets.entry(*partition).or_default();
        *offset = (*offset).max(*other);
    }
}

fn add_latencies(phases: &mut BTreeMap<usize, Latencies>, others: &BTreeMap<usize, Latencies>) {
    for (phase, latencies) in others {
        phases.entry(*phase).or_default().add(latencies);
    }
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
    pub fn group(&mut self, group: usize) -> &mut GroupSample {
        self.groups.entry(group).or_default()
    }

    /// The offset after the last record that a group consumed from a partition.
    pub fn position(&self, group: usize, partition: i32) -> i64 {
        let group = self.groups.get(&group);
        let position = group.and_then(|group| group.positions.get(&partition));
        position.copied().unwrap_or(0)
    }

    /// Notes the offset of an acknowledged record, and its send time.
    pub fn record_offset(&mut self, partition: i32, offset: i64, due_s: f64) {
        let new = AcknowledgedOffsets {
            end: offset + 1,
            first_due_s: due_s,
        };
        let merged = self.partitions.entry(partition).or_insert(new);
        merged.end = merged.end.max(new.end);
        merged.first_due_s = merged.first_due_s.min(due_s);
    }

    /// Notes an error that left `records` without an acknowledgment.
    pub fn record_error(&mut self, message: String, records: u64) {
        self.errors += records;
        self.count_message(message, records);
    }

    fn count_message(&mut self, mut message: String, records: u64) {
        if self.messages.len() >= MESSAGES_MAX && !self.messages.contains_key(&message) {
            message = "others".to_owned();
        }
        *self.messages.entry(message).or_default() += records;
    }

    /// Merges everything but the ledger and the times.
    pub fn add(&mut self, other: &Self) {
        self.ready += other.ready;
        self.finished += other.finished;
        self.producers += other.producers;
        self.requests += other.requests;
        self.acknowledged += other.acknowledged;
        self.errors += other.errors;
        self.outstanding += other.outstanding;
        self.lost_responses += other.lost_responses;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
        for (message, records) in &other.messages {
            self.count_message(message.clone(), *records);
        }
        for (code, count) in &other.produce_errors {
            *self.produce_errors.entry(*code).or_default() += count;
        }
        for (phase, producers) in &other.idle_producers {
            *self.idle_producers.entry(*phase).or_default() += producers;
        }
        add_latencies(&mut self.ack, &other.ack);
        for (partition, offsets) in &other.partitions {
            self.record_offset(*partition, offsets.end - 1, offsets.first_due_s);
        }
        for (index, group) in &other.groups {
            self.group(*index).add(group);
        }
        for (thread, usage) in &other.threads {
            self.threads.entry(*thread).or_default().add(*usage);
        }
    }

    /// Merges everything. Fails if the ledger is too long.
    pub fn merge(&mut self, other: &Self) -> Result<(), Error> {
        if self.ledger.entries.len() + other.ledger.entries.len() > ENTRIES_MAX {
            return Err(Error::new(format!(
                "verification failed: the records have more than {ENTRIES_MAX} gaps, reorderings and redeliveries; check the broker logs"
            )));
        }
        self.add(other);
        self.ledger.entries.extend_from_slice(&other.ledger.entries);
        self.ack_times.extend(&other.ack_times);
        Ok(())
    }

    /// Takes the results, with up to `entries_max` entries of the ledger.
    pub fn take(&mut self, entries_max: usize) -> Self {
        let mut taken = std::mem::take(self);
        if taken.ledger.entries.len() > entries_max {
            self.ledger.entries = taken.ledger.entries.split_off(entries_max);
            // These tell the coordinator that it has all entries.
            self.finished = std::mem::take(&mut taken.finished);
            self.idle_producers = std::mem::take(&mut taken.idle_producers);
        }
        taken
    }

    /// The acknowledgment latencies of all phases.
    pub fn all_acks(&self) -> Latencies {
        let mut all = Latencies::new();
        self.ack.values().for_each(|latencies| all.add(latencies));
        all
    }
}

#[cfg(test)]
mod tests {
    use corelog_tuning::workload::{Entry, Reader};

    use super::*;

    #[test]
    fn percentiles_are_those_of_the_records_of_all_agents() {
        let mut total = Sample::default();
        for (latency_us, records) in [(1_000, 5_000_000_000), (900_000, 10_000_000)] {
            let mut sample = Sample::default();
            sample
                .ack
                .entry(0)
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
    fn thread_is_finished_only_with_its_last_entry() {
        let mut sample = Sample {
            finished: 1,
            ..Sample::default()
        };
        sample.ledger.entries = vec![Entry::Late(Reader::Audit, 0, 0); 3];
        let taken = [sample.take(2), sample.take(2)];
        assert_eq!(
            taken.map(|part| (part.ledger.entries.len(), part.finished)),
            [(2, 0), (1, 1)]
        );
    }
}
