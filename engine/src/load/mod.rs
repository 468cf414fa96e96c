//! Measures the write load of each replica, and finds the keys that cause most of it.
//!
//! Every replica counts its appends in consecutive windows. A follower therefore knows the load of
//! its partition before it becomes the leader. Brokers exchange a [`BrokerLoad`] in the health poll,
//! for leader balancing and replica placement.
//!
//! Invariants:
//! 1. A measurement affects only reporting and placement, never a commit or a response to a publish.
//! 2. An idle replica holds no memory, and a [`BrokerLoad`] lists at most [`LEADERS_REPORTED_MAX`] leaders and as many followers.

mod hot_keys;
mod log_sizes;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use minicbor::{Decode, Encode};

pub use self::hot_keys::HotKey;
use self::hot_keys::KeySketch;
pub use self::log_sizes::{ClusterDisks, ClusterSizes, DiskSpace, LogSize, LogSizes};
use crate::batch_validation::VerifiedBatches;
use crate::ids::{BrokerId, PartitionId};
use crate::pacer::Pacer;
use crate::time::Monotonic;

/// The minimum length of a measurement window, in milliseconds.
pub const WINDOW_MS: u64 = 10_000;

/// The maximum length of [`BrokerLoad::leaders`] and of [`BrokerLoad::followers`].
pub const LEADERS_REPORTED_MAX: usize = 256;

/// The load that a record adds to its size, so that small records are not free.
const RECORD_LOAD_BYTES: u64 = 100;

/// Partitions below this load are not worth a move.
const REPORTED_LOAD_MIN: u64 = 10_000;

/// An amount of appended data, or its rate per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Traffic {
    /// Records.
    #[n(0)]
    pub records: u64,
    /// Bytes as stored, that is, after compression.
    #[n(1)]
    pub bytes: u64,
}

impl Traffic {
    /// The *load*: the bytes, plus 100 for each record.
    pub fn load(self) -> u64 {
        let overhead = self.records.saturating_mul(RECORD_LOAD_BYTES);
        self.bytes.saturating_add(overhead)
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.records = self.records.saturating_add(other.records);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// `value * numerator / denominator`, saturating. A denominator of zero counts as one.
fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// The write load of one replica.
#[derive(Debug, Default)]
pub(crate) struct LoadMeter(Option<Box<Windows>>);

#[derive(Debug, Default)]
struct Windows {
    started_at: Monotonic,
    current: Traffic,
    sketch: KeySketch,
    /// The traffic per second in the last complete window.
    rate: Traffic,
    /// The hot keys of the last complete window.
    hot_keys: Vec<HotKey>,
}

impl LoadMeter {
    fn windows(&mut self, now: Monotonic) -> &mut Windows {
        self.0.get_or_insert_with(|| {
            Box::new(Windows {
                started_at: now,
                ..Windows::default()
            })
        })
    }

    /// Counts an append.
    pub fn record(&mut self, records: u64, bytes: usize, now: Monotonic) {
        let bytes = bytes as u64;
        self.windows(now).current.add(Traffic { records, bytes });
    }

    /// Counts the keys of a fraction of the batches. `pacer` bounds the work of all replicas of the
    /// core. `has_user_keys` is called only for a selected batch.
    pub fn sample_keys(
        &mut self,
        batches: &VerifiedBatches,
        has_user_keys: impl Fn() -> bool,
        pacer: &mut Pacer,
        now: Monotonic,
    ) {
        let sketch = &mut self.windows(now).sketch;
        for batch in batches.batches() {
            if sketch.selects(batch) && pacer.is_ready(now) && has_user_keys() {
                let work_bytes = sketch.sample(batch, batches.bytes());
                pacer.charge(work_bytes, hot_keys::WORK_BYTES_PER_S, now);
            }
        }
    }

    /// Ends the current window if it is complete.
    pub fn tick(&mut self, now: Monotonic) {
        let Some(windows) = &mut self.0 else { return };
        let elapsed_ms = now.ms_since(windows.started_at);
        if elapsed_ms < WINDOW_MS {
            return;
        }
        let Traffic { records, bytes } = core::mem::take(&mut windows.current);
        if records == 0 {
            self.0 = None;
            return;
        }
        windows.started_at = now;
        windows.rate = Traffic {
            records: scale(records, 1_000, elapsed_ms),
            bytes: scale(bytes, 1_000, elapsed_ms),
        };
        windows.hot_keys = windows.sketch.take_hot_keys(windows.rate);
    }

    /// The load per second in the last complete window.
    pub fn load(&self) -> u64 {
        self.0.as_ref().map_or(0, |meter| meter.rate.load())
    }

    /// The bytes per second in the last complete window.
    pub fn bytes_per_s(&self) -> u64 {
        self.0.as_ref().map_or(0, |meter| meter.rate.bytes)
    }

    /// The hot keys of the last complete window, the hottest first.
    pub fn hot_keys(&self) -> &[HotKey] {
        self.0.as_ref().map_or(&[], |meter| &meter.hot_keys)
    }
}

/// The latest report of each broker.
pub type ClusterLoad = BTreeMap<BrokerId, BrokerLoad>;

/// The write load of a broker, or of one of its cores. All values are a [`Traffic::load`] per second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BrokerLoad {
    /// The load of all replicas on each core, in core order.
    #[n(0)]
    pub cores: Vec<u64>,
    /// The load of the partitions that the broker leads, except retry logs, which follow their sources.
    #[n(2)]
    pub led: u64,
    /// The busiest of those partitions, the busiest first. Only the controller receives them.
    #[n(3)]
    pub leaders: Vec<(PartitionId, u64)>,
    /// The busiest followers of topics that are not internal, the busiest first. Only the controller receives them.
    #[n(4)]
    pub followers: Vec<FollowerLoad>,
    /// The percentage of their rate that copies from and to the broker should yield, because publishes on one of its cores are slow.
    #[n(6)]
    pub copy_yield_percent: Option<u8>,
    /// The space of the broker's drives, once it is measured.
    #[n(7)]
    pub disk: Option<DiskSpace>,
}

/// A follower that could move to another core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FollowerLoad {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The load per second.
    #[n(1)]
    pub load: u64,
}

/// The contribution of one replica to a [`BrokerLoad`].
#[derive(Clone, Copy, Debug)]
pub struct ReplicaLoad {
    /// The partition.
    pub partition: PartitionId,
    /// The load per second.
    pub load: u64,
    /// How the controller could move the load.
    pub role: ReportedRole,
}

/// The role of a replica in a [`BrokerLoad`].
#[derive(Clone, Copy, Debug)]
pub enum ReportedRole {
    /// A leader that counts toward [`BrokerLoad::led`].
    Leader,
    /// A follower that could move to another core.
    Follower,
    /// A replica that only adds to the load of its core.
    Other,
}

impl BrokerLoad {
    /// The report of one core. Idle replicas may be omitted.
    pub fn of_core(replicas: impl Iterator<Item = ReplicaLoad>) -> Self {
        let mut report = Self::default();
        let mut total = 0_u64;
        for ReplicaLoad {
            partition,
            load,
            role,
        } in replicas
        {
            total = total.saturating_add(load);
            let is_worth_a_move = load >= REPORTED_LOAD_MIN;
            match role {
                ReportedRole::Leader => {
                    report.led = report.led.saturating_add(load);
                    report
                        .leaders
                        .extend(is_worth_a_move.then_some((partition, load)));
                }
                ReportedRole::Follower if is_worth_a_move => {
                    report.followers.push(FollowerLoad { partition, load });
                }
                ReportedRole::Follower | ReportedRole::Other => {}
            }
        }
        report.cores.push(total);
        report.keep_busiest();
        report
    }

    /// Adds the report of the next core.
    pub fn append(&mut self, core: Self) {
        self.copy_yield_percent = self.copy_yield_percent.max(core.copy_yield_percent);
        self.cores.extend(core.cores);
        self.led = self.led.saturating_add(core.led);
        self.leaders.extend(core.leaders);
        self.followers.extend(core.followers);
        self.keep_busiest();
    }

    fn keep_busiest(&mut self) {
        self.leaders.sort_by_key(|&(id, load)| (Reverse(load), id));
        self.leaders.truncate(LEADERS_REPORTED_MAX);
        self.followers
            .sort_by_key(|follower| (Reverse(follower.load), follower.partition));
        self.followers.truncate(LEADERS_REPORTED_MAX);
    }

    /// The load of a partition that the broker leads. If a full list omits it, this is an upper bound.
    pub fn of_leader(&self, id: PartitionId) -> u64 {
        let listed = self.leaders.iter().find(|(listed, _)| *listed == id);
        let entry = listed.or(self.leaders.get(LEADERS_REPORTED_MAX - 1));
        entry.map_or(0, |(_, load)| *load)
    }
}
