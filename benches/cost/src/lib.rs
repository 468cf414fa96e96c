//! Counts what a record costs in a cluster of any size, without such a cluster (`docs/performance.md`).
//!
//! The production engine, the Kafka codec and the replication codec run on a virtual clock. A disk completes each request
//! in 50 µs, a network round trip takes 0.5 ms, and computation takes no time. Cores therefore never fall behind, so that only
//! deliberate waiting combines work. The same [`Scenario`] always gives the same [`Report`].
//!
//! `core` stands in for the shard. Sockets, the reactor and quotas are not part of the counts, and the buffers of disk writes only of the copies.
//!
//! A [`Situation`] instead counts what the delivery of a message to an ordered share group costs.
//!
//! Any error or lost record is a defect, and panics.
#![allow(clippy::unwrap_used, clippy::panic)]

mod clients;
mod cluster;
mod core;
mod delivery;
mod disk;
mod meter;
mod report;
mod shapes;

use cluster::Cluster;
pub use delivery::{DeliveryReport, SITUATIONS, Situation};
use meter::Profile;
pub use report::{Counts, Report};
pub use shapes::{SHAPES, Shape};

/// The size of a record's value, in bytes.
pub const RECORD_BYTES: usize = 1_000;

/// The topic of all clients.
const TOPIC: &str = "records";

/// A cluster in three zones, and its load.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Scenario {
    /// The number of brokers.
    #[arg(long, default_value_t = 9)]
    pub brokers: u32,
    /// The cores of each broker.
    #[arg(long, default_value_t = 8)]
    pub cores: u16,
    /// The partitions of the topic.
    #[arg(long, default_value_t = 128)]
    pub partitions: u32,
    /// Keyed 1 KB records per second, from all producers together.
    #[arg(long, default_value_t = 1_000_000)]
    pub rate: u64,
    /// The number of idempotent producers.
    #[arg(long, default_value_t = 16)]
    pub producers: u32,
    /// How long a producer collects records, in microseconds.
    #[arg(long, default_value_t = 5_000)]
    pub linger_us: u64,
    /// The members of the consumer group. They fetch without sessions, and commit no offsets.
    #[arg(long, default_value_t = 16)]
    pub consumers: u32,
    /// The broker setting `commit_window_us`.
    #[arg(long, default_value_t = 4_000)]
    pub commit_window_us: u64,
    /// The records before the measurement.
    #[arg(long, default_value_t = 200_000)]
    pub warm_up_records: u64,
    /// The records during the measurement.
    #[arg(long, default_value_t = 200_000)]
    pub records: u64,
}

impl Scenario {
    /// Measures the scenario, and verifies that the consumers receive every record in order.
    pub fn run(&self) -> Report {
        let mut cluster = self.warm_up();
        let report = cluster.measure(self.duration_us(self.records), Profile::Off);
        cluster.drain_and_verify();
        report
    }

    /// Under `valgrind --tool=callgrind --instr-atstart=no --collect-atstart=no`, dumps the instructions of all cores, and then
    /// those of the busiest core in a second period. Returns the reports of both.
    pub fn profile(&self) -> [Report; 2] {
        let mut cluster = self.warm_up();
        let duration_us = self.duration_us(self.records);
        meter::start_instrumentation();
        let all = cluster.measure(duration_us, Profile::AllCores);
        meter::dump_profile();
        let busiest = cluster.measure(duration_us, Profile::Core(all.busiest_core));
        meter::dump_profile();
        [all, busiest]
    }

    fn warm_up(&self) -> Cluster {
        let mut cluster = Cluster::start(*self);
        cluster.run_for(self.duration_us(self.warm_up_records));
        cluster
    }

    fn duration_us(&self, records: u64) -> u64 {
        records * 1_000_000 / self.rate
    }
}
