//! The format of `calibration.toml`, which holds the results of `corelog tune calibrate`.
//!
//! `tune plan` and `tune report` read the results, and `serve` reads the tuned settings. Raw runs
//! are stored with the derived values so that they can be reanalyzed later.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::bounds::{require_non_negative, require_positive, require_range};

/// The file format version. Files with a newer version are rejected.
pub const CALIBRATION_FORMAT: u32 = 1;

/// Minimum number of cells needed to fit the cost model.
pub const CELLS_MIN: usize = 4;

/// The default `max.request.size` of Kafka clients.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// The size of a record batch without records.
pub const BATCH_HEADER_BYTES: u64 = 61;
/// Approximate encoded size of a record without its key and value.
pub const RECORD_OVERHEAD_BYTES: u64 = 10;
/// Size of the keys that the load generator uses.
pub const KEY_BYTES: u64 = 16;

/// The results of one calibration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Calibration {
    /// [`CALIBRATION_FORMAT`] at the time of writing.
    pub format: u32,
    /// Creation time in UTC, such as `2026-12-19T08:30:00Z`.
    pub created_at: String,
    /// Version of the broker that was measured.
    pub corelog_version: String,
    /// The highest p99 ack latency at which a rate counts as sustained, in microseconds.
    pub target_ack_p99_us: u64,
    /// The machine that was measured.
    pub machine: Machine,
    /// The brokers that were measured.
    pub brokers: Brokers,
    /// Tuned settings for `serve`.
    pub serve: ServeSettings,
    /// The results, with one cell per grid point.
    pub cells: Vec<Cell>,
}

/// A description of the calibrated machine, used when comparing calibrations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Number of usable CPUs.
    pub cpus: u32,
    /// CPU model name.
    pub cpu_model: String,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Kernel release.
    pub kernel: String,
}

/// The brokers under test.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Brokers {
    /// Number of brokers.
    pub count: u32,
    /// Cores per broker.
    pub cores: u32,
    /// The durability guarantee of an acknowledgment.
    pub durability: String,
    /// The id of the cluster, or `None` if the calibration started its own brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
}

/// Tuned broker settings, named as in the broker configuration. `None` leaves a setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServeSettings {
    /// Tail cache size per core, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tail_cache_bytes_per_core: Option<u64>,
    /// Time that a core busy-polls before it sleeps, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub busy_poll_us: Option<u64>,
    /// Maximum number of durable writes in flight per partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes_in_flight_per_partition: Option<u64>,
    /// Maximum size of a durable write, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_bytes_max: Option<u64>,
    /// While a partition has a write in flight, further appends are coalesced until they reach this
    /// many bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_coalesce_bytes: Option<u64>,
    /// Maximum bytes of in-flight requests per connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_bytes_per_connection: Option<u64>,
    /// The trials from which these settings were selected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<Trial>,
}

impl ServeSettings {
    /// Returns the name and value of each setting that is present.
    pub fn values(&self) -> Vec<(&'static str, u64)> {
        let all = [
            ("tail_cache_bytes_per_core", self.tail_cache_bytes_per_core),
            ("busy_poll_us", self.busy_poll_us),
            (
                "writes_in_flight_per_partition",
                self.writes_in_flight_per_partition,
            ),
            ("write_bytes_max", self.write_bytes_max),
            ("write_coalesce_bytes", self.write_coalesce_bytes),
            (
                "request_bytes_per_connection",
                self.request_bytes_per_connection,
            ),
        ];
        let set = all
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        set.collect()
    }
}

/// The runs for one candidate value of a setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// The setting's name.
    pub setting: String,
    /// The candidate value.
    pub value: u64,
    /// All runs, in chronological order.
    pub runs: Vec<Run>,
}

/// One grid point: a workload and the highest rate at which it met the latency target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    /// The measured workload.
    #[serde(flatten)]
    pub workload: Workload,
    /// The highest sustained rate, in records per second.
    pub records_per_s: Interval,
    /// Median ack latency at that rate, in microseconds.
    pub ack_p50_us: u64,
    /// p99 ack latency at that rate, in microseconds.
    pub ack_p99_us: u64,
    /// Total broker CPU seconds per 10^9 bytes of record values.
    pub broker_cpu_s_per_gb: f64,
    /// The bottleneck: `disk`, `cores`, `generator` or `latency`.
    pub limited_by: String,
    /// All runs, in chronological order.
    pub runs: Vec<Run>,
}

impl Cell {
    /// The number of completed rate searches.
    pub fn repetitions(&self) -> u32 {
        self.runs.last().map_or(0, |run| run.repetition)
    }
}

/// The load parameters that determine broker throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// Size of each record value, in bytes.
    pub record_bytes: u64,
    /// Maximum batch size, in bytes.
    pub batch_bytes: u64,
    /// Number of producers, each with its own connection.
    pub producers: u32,
    /// Number of distinct keys, or 0 for unkeyed records.
    pub keys: u64,
    /// Number of partitions.
    pub partitions: u32,
}

impl Workload {
    /// Records with many keys, which leave a producer only one record for each partition's batch.
    pub const MANY_KEYS: Self = Self {
        record_bytes: 1_000,
        batch_bytes: 1_100,
        producers: 16,
        keys: 2_000,
        partitions: 128,
    };

    /// Records of a single key, in batches of the Kafka client's default size.
    pub const HOT_KEY: Self = Self {
        record_bytes: 1_000,
        batch_bytes: 16_000,
        producers: 16,
        keys: 1,
        partitions: 1,
    };

    /// Workloads that plans use directly. They are too far from the grid to interpolate toward them.
    pub const KEYED: [Self; 2] = [Self::MANY_KEYS, Self::HOT_KEY];

    /// The batches in one produce request. Like a Kafka client, a producer of many keys sends one for each partition.
    pub fn batches_per_request(&self) -> u16 {
        if self.has_many_keys() {
            let fitting = REQUEST_BYTES_MAX / self.batch_bytes.max(BATCH_HEADER_BYTES);
            fitting.clamp(1, self.partitions.into()) as u16
        } else {
            1
        }
    }

    /// Whether the records are spread at least as widely as in [`Self::MANY_KEYS`]. Such workloads share requests, steps
    /// and journal writes among partitions, so their costs are fitted separately.
    pub fn has_many_keys(&self) -> bool {
        self.keys >= Self::MANY_KEYS.keys && self.partitions >= Self::MANY_KEYS.partitions
    }

    /// The same producers, keys and partitions, with batches of `records` keyed records of `record_bytes`.
    #[must_use]
    pub fn with_batches(self, record_bytes: u64, records: u64) -> Self {
        let encoded_bytes = record_bytes + KEY_BYTES + RECORD_OVERHEAD_BYTES;
        Self {
            record_bytes,
            batch_bytes: (BATCH_HEADER_BYTES + records * encoded_bytes).next_multiple_of(20),
            ..self
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "records of {} bytes in batches of {} bytes, {} producers, {} partitions, ",
            self.record_bytes, self.batch_bytes, self.producers, self.partitions
        )?;
        match self.keys {
            0 => f.write_str("no keys"),
            keys => write!(f, "{keys} keys"),
        }
    }
}

/// The median of repeated measurements, with a prediction interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// The median.
    pub median: f64,
    /// Lower bound expected when the measurement is repeated.
    pub low: f64,
    /// Upper bound expected when the measurement is repeated.
    pub high: f64,
}

/// One run of a workload at one rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The rate search that this run belongs to, numbered from 1.
    #[serde(default)]
    pub repetition: u32,
    /// Offered rate in records per second, or 0 for a closed-loop run bounded only by the in-flight
    /// limit.
    pub scheduled_records_per_s: f64,
    /// Records acknowledged per second.
    pub records_per_s: f64,
    /// Median ack latency, in microseconds.
    pub ack_p50_us: u64,
    /// p99 ack latency, in microseconds.
    pub ack_p99_us: u64,
    /// p99.9 ack latency, in microseconds.
    pub ack_p999_us: u64,
    /// Total broker CPU seconds per 10^9 bytes of record values.
    pub broker_cpu_s_per_gb: f64,
    /// Number of records that were rejected, lost or never sent.
    #[serde(default)]
    pub errors: u64,
    /// Resource utilization during the run.
    #[serde(default)]
    pub utilization: Utilization,
}

/// The fraction of a run, from 0 to 1, during which each resource was busy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Utilization {
    /// The brokers' cores, or the busiest one of an existing cluster.
    pub cores: f64,
    /// The data disk.
    pub disk: f64,
    /// The busiest thread of the load generator.
    pub generator: f64,
    /// CPU time used by unrelated processes or stolen by the hypervisor, across all CPUs.
    pub others: f64,
}

impl Calibration {
    /// The cells from which workloads with one batch per request are predicted.
    pub fn grid_cells(&self) -> impl Iterator<Item = &Cell> {
        let cells = self.cells.iter();
        cells.filter(|cell| !cell.workload.has_many_keys() && cell.workload != Workload::HOT_KEY)
    }

    /// The cells with [many keys](Workload::has_many_keys) and the most partitions.
    pub fn keyed_cells(&self) -> impl Iterator<Item = &Cell> {
        let cells = self
            .cells
            .iter()
            .filter(|cell| cell.workload.has_many_keys());
        let spread = |cell: &Cell| (cell.workload.partitions, cell.workload.producers);
        let widest = cells.clone().map(spread).max();
        cells.filter(move |cell| Some(spread(cell)) == widest)
    }

    /// Describes the first condition in which `other` differs, such as "a different machine". The
    /// results of two calibrations can be combined only if there is none.
    pub fn difference_from(&self, other: &Self) -> Option<&'static str> {
        if self.brokers.cluster_id != other.brokers.cluster_id {
            Some("a different cluster")
        } else if self.machine != other.machine {
            Some("a different machine")
        } else if self.corelog_version != other.corelog_version {
            Some("a different corelog version")
        } else if self.target_ack_p99_us != other.target_ack_p99_us {
            Some("a different latency target")
        } else if self.brokers.count != other.brokers.count
            || self.brokers.cores != other.brokers.cores
        {
            Some("a different broker or core count")
        } else {
            None
        }
    }

    /// Checks that all values are finite and non-negative, divisors are nonzero, and interval bounds
    /// are ordered.
    ///
    /// # Errors
    /// Returns a message with the first invalid field and its value.
    pub fn validate(&self) -> Result<(), String> {
        require_positive("brokers.count", self.brokers.count.into())?;
        require_positive("brokers.cores", self.brokers.cores.into())?;
        self.cells.iter().zip(1..).try_for_each(|(cell, number)| {
            validate_cell(cell)
                .map_err(|error| format!("cell {number} contains invalid values: {error}"))
        })
    }
}

fn validate_cell(cell: &Cell) -> Result<(), String> {
    let Interval { median, low, high } = cell.records_per_s;
    require_positive("records_per_s.low", low)?;
    require_positive("records_per_s.high", high)?;
    require_range("records_per_s.median", median, low..=high)?;
    require_positive("record_bytes", cell.workload.record_bytes as f64)?;
    require_positive("batch_bytes", cell.workload.batch_bytes as f64)?;
    require_positive("producers", cell.workload.producers.into())?;
    require_positive("partitions", cell.workload.partitions.into())?;
    for run in &cell.runs {
        require_non_negative("runs.scheduled_records_per_s", run.scheduled_records_per_s)?;
        require_non_negative("runs.records_per_s", run.records_per_s)?;
        require_non_negative("runs.broker_cpu_s_per_gb", run.broker_cpu_s_per_gb)?;
    }
    require_non_negative("broker_cpu_s_per_gb", cell.broker_cpu_s_per_gb)
}
