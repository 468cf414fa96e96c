//! The results of a measurement.

use std::fmt;

use crate::RECORD_BYTES;

/// The replicas of each partition.
const REPLICAS: f64 = 3.0;

/// The work of one or more cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Requests that write to a disk, including zero-filling and checkpoints.
    pub disk_writes: u64,
    /// The bytes of those requests, in whole blocks, and the growth of what the journal has yet to write to the segments.
    pub disk_bytes: u64,
    /// The bytes that were read from a disk, in whole blocks.
    pub disk_read_bytes: u64,
    /// The bytes that retry logs have fetched from any log.
    pub fetched_bytes: u64,
    /// The requests of retry logs to each other.
    pub share_calls: u64,
    /// Replication messages sent.
    pub peer_messages: u64,
    /// Messages sent to other cores of the same broker, including responses.
    pub core_messages: u64,
    /// The times that a core stopped sleeping.
    pub wakeups: u64,
    /// Heap allocations.
    pub allocations: u64,
    /// The bytes of large copies in user space, including those into the buffers of disk writes.
    pub copied_bytes: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.disk_writes += other.disk_writes;
        self.disk_bytes += other.disk_bytes;
        self.disk_read_bytes += other.disk_read_bytes;
        self.fetched_bytes += other.fetched_bytes;
        self.share_calls += other.share_calls;
        self.peer_messages += other.peer_messages;
        self.core_messages += other.core_messages;
        self.wakeups += other.wakeups;
        self.allocations += other.allocations;
        self.copied_bytes += other.copied_bytes;
    }

    /// Each count with its name.
    pub fn named(&self) -> [(&'static str, u64); 7] {
        [
            ("disk writes", self.disk_writes),
            ("disk bytes", self.disk_bytes),
            ("peer messages", self.peer_messages),
            ("core messages", self.core_messages),
            ("wakeups", self.wakeups),
            ("allocations", self.allocations),
            ("copied bytes", self.copied_bytes),
        ]
    }
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The records that were acknowledged.
    pub records: u64,
    /// The batches of those records.
    pub batches: u64,
    /// Their size.
    pub batch_bytes: u64,
    /// The virtual duration, in microseconds.
    pub duration_us: u64,
    /// The 99th percentile of the time from a produce request to its response, in microseconds.
    pub ack_p99_us: u64,
    /// The most bytes that a broker has written in 100 ms, in percent of its mean.
    pub peak_write_percent: u64,
    /// The sum over all cores.
    pub total: Counts,
    /// The number of cores that hold a replica.
    pub cores_with_replicas: usize,
    /// The sum over those cores.
    pub with_replicas: Counts,
    /// The position of the core with the most allocations among all cores of the cluster.
    pub busiest_core: usize,
    /// The counts of that core.
    pub busiest: Counts,
}

impl Report {
    /// Divides a count by the number of records and replicas.
    pub fn per_replica(&self, count: u64) -> f64 {
        count as f64 / self.records as f64 / REPLICAS
    }

    /// The bytes written to disk for each byte of a record's value, per replica.
    pub fn write_amplification(&self) -> f64 {
        self.per_replica(self.total.disk_bytes) / RECORD_BYTES as f64
    }

    /// The bytes copied in user space for each byte of a batch, per replica.
    pub fn copies(&self) -> f64 {
        self.total.copied_bytes as f64 / self.batch_bytes as f64 / REPLICAS
    }

    /// The allocations of the busiest core, relative to the mean of the cores that hold a replica.
    pub fn imbalance(&self) -> f64 {
        let mean = self.with_replicas.allocations as f64 / self.cores_with_replicas as f64;
        self.busiest.allocations as f64 / mean
    }

    /// Divides a count by the duration in seconds.
    pub fn per_second(&self, count: u64) -> f64 {
        count as f64 * 1e6 / self.duration_us as f64
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} records in {} batches; ack p99 {:.1} ms; the busiest core allocates {:.2} times the mean; \
             {:.2} copies; the writes of 100 ms peak at {}% of their mean",
            self.records,
            self.batches,
            self.ack_p99_us as f64 / 1e3,
            self.imbalance(),
            self.copies(),
            self.peak_write_percent
        )?;
        write!(
            f,
            "{:<14} {:>22} {:>24}",
            "", "per record and replica", "busiest core, per second"
        )?;
        for ((name, total), (_, busiest)) in
            self.total.named().into_iter().zip(self.busiest.named())
        {
            let total = self.per_replica(total);
            let busiest = self.per_second(busiest);
            write!(f, "\n{name:<14} {total:>22.3} {busiest:>24.0}")?;
        }
        Ok(())
    }
}
