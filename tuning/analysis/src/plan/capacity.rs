//! Partition and broker capacity, either supplied by the user or predicted from a calibration.

use corelog_tuning::calibration::{CELLS_MIN, Calibration, Cell, Interval, Workload};
use corelog_tuning::quantity::{Unit, format_number, pluralize};

use super::demand::Demand;
use super::item::Bound;
use crate::prediction::predict;
use crate::search::disturbance_warning;

/// The bottleneck of a cell in which the load generator saturated before the brokers.
const GENERATOR: &str = "generator";
/// Replication factor of the calibration topic when there are enough brokers.
const REPLICAS_MAX: u32 = 3;

/// From this many keys, a plan assumes that batches are as small as in [`Workload::MANY_KEYS`].
const MANY_KEYS_MIN: u64 = 1_000;

/// The capacities that a plan is based on. An `Err` explains why a capacity is unknown.
#[derive(Clone, Debug)]
pub struct Capacity {
    /// The capacity of one partition.
    pub partition: Result<PartitionCapacity, String>,
    /// The combined capacity of the calibrated brokers.
    pub brokers: Result<ClusterCapacity, String>,
    /// What is known about the producers.
    pub profile: ProducerProfile,
    /// Without a calibration, the cores follow from the counted cost of a record.
    pub is_calibrated: bool,
}

/// The maximum throughput of one partition.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionCapacity {
    /// The limit in record value bytes per second, if known.
    pub bytes_per_s: Option<Interval>,
    /// The limit in records per second, if known.
    pub records_per_s: Option<Interval>,
    /// The bottleneck of the measurement, or `None` for user-supplied rates.
    pub limited_by: Option<String>,
    /// The kind of bound that applies to partition counts derived from this capacity.
    pub bound: Bound,
    /// Caveats to show in the plan.
    pub notes: Vec<String>,
    /// The measured limit for the records of one key, in records per second, if it applies to the demand.
    pub key_records_per_s: Option<Interval>,
}

/// The combined throughput of the calibrated brokers.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterCapacity {
    /// Records per second.
    pub records_per_s: Interval,
    /// Number of brokers.
    pub count: u32,
    /// Cores per broker.
    pub cores: u32,
    /// The bottleneck of the measurement.
    pub limited_by: String,
    /// Replication factor during calibration. The work per record grows with the replication
    /// factor.
    pub measured_replicas: u32,
    /// Whether the rate was measured with one record per batch.
    pub has_small_batches: bool,
}

/// Producer parameters. Unset fields default to those of the best measured workload.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProducerProfile {
    /// Maximum batch size, in bytes.
    pub batch_bytes: Option<u64>,
    /// Number of producers, each with its own connection.
    pub producers: Option<u32>,
    /// Number of distinct keys, or 0 for unkeyed records.
    pub keys: Option<u64>,
}

impl Capacity {
    /// Creates a capacity from user-supplied per-partition rates.
    pub fn from_rates(bytes_per_s: Option<f64>, records_per_s: Option<f64>) -> Self {
        let exact = |value: f64| Interval {
            median: value,
            low: value,
            high: value,
        };
        let unknown = match (bytes_per_s, records_per_s) {
            (Some(_), None) => Some("records"),
            (None, Some(_)) => Some("bytes"),
            _ => None,
        };
        let note = unknown.map(|unit| {
            format!("partition throughput in {unit} per second was not specified and may be the tighter limit")
        });
        let partition = match (bytes_per_s, records_per_s) {
            (None, None) => Err(
                "partition throughput is unknown; pass --calibration, or --partition-mb-per-s \
                 and --partition-records-per-s"
                    .to_owned(),
            ),
            _ => Ok(PartitionCapacity {
                bytes_per_s: bytes_per_s.map(exact),
                records_per_s: records_per_s.map(exact),
                limited_by: None,
                bound: Bound::Exact,
                notes: note.into_iter().collect(),
                key_records_per_s: None,
            }),
        };
        Self {
            partition,
            brokers: Err("broker throughput is unknown; pass --calibration".to_owned()),
            profile: ProducerProfile::default(),
            is_calibrated: false,
        }
    }

    /// Predicts the capacity for `demand` from a calibration.
    pub fn from_calibration(
        calibration: &Calibration,
        demand: &Demand,
        profile: ProducerProfile,
    ) -> Self {
        let target_s = calibration.target_ack_p99_us as f64 / 1e6;
        if target_s > demand.ack_p99_s * (1.0 + 1e-9) {
            let reason = format!(
                "the calibration used a p99 ack latency target of {} ms, but the plan requires \
                 {} ms; recalibrate with that target",
                format_number(target_s * 1e3),
                format_number(demand.ack_p99_s * 1e3)
            );
            return Self {
                partition: Err(reason.clone()),
                brokers: Err(reason),
                profile,
                is_calibrated: true,
            };
        }
        Self {
            partition: partition(calibration, demand, profile),
            brokers: brokers(calibration, demand, profile),
            profile,
            is_calibrated: true,
        }
    }
}

fn partition(
    calibration: &Calibration,
    demand: &Demand,
    profile: ProducerProfile,
) -> Result<PartitionCapacity, String> {
    // The number of keys does not matter within one partition, but their bytes could leave the measured range.
    let any_keys = ProducerProfile {
        keys: None,
        ..profile
    };
    let workload = workload(calibration, demand, any_keys, |partitions| partitions == 1);
    // A keyed calibration measures one partition with one record size. Its rate in records is then assumed for smaller
    // records, and its rate in bytes for larger ones.
    let mut measured = calibration.cells.iter().map(|cell| cell.workload);
    let workload = workload
        .or_else(|| measured.find(|workload| *workload == Workload::HOT_KEY))
        .ok_or("the calibration has no single-partition workload")?;
    let prediction = predict(calibration, &workload);
    let prediction = prediction.map_err(|reason| reason.to_string())?;
    let records_per_s = prediction.records_per_s;
    let limited_by = prediction.limited_by;
    let measured_replicas = calibration.brokers.count.min(REPLICAS_MAX);
    let bytes = |records: f64| records * workload.record_bytes as f64;
    let Caveats { bound, mut notes } = bound(measured_replicas, demand.replicas, &limited_by);
    notes.insert(0, describe(&workload));
    notes.extend(disturbance_warning(calibration));
    Ok(PartitionCapacity {
        bytes_per_s: Some(Interval {
            median: bytes(records_per_s.median),
            low: bytes(records_per_s.low),
            high: bytes(records_per_s.high),
        }),
        records_per_s: Some(records_per_s),
        limited_by: Some(limited_by),
        bound,
        notes,
        key_records_per_s: keyed_cell(calibration, Workload::HOT_KEY, demand, profile)
            .map(|cell| cell.records_per_s),
    })
}

fn brokers(
    calibration: &Calibration,
    demand: &Demand,
    profile: ProducerProfile,
) -> Result<ClusterCapacity, String> {
    let keyed = many_keys_workload(calibration, demand, profile);
    let most = calibration
        .grid_cells()
        .map(|cell| cell.workload.partitions)
        .max();
    let workload = keyed
        .or_else(|| {
            workload(calibration, demand, profile, |partitions| {
                Some(partitions) == most
            })
        })
        .ok_or(
            "the calibration has no comparable workload; resume it with `corelog tune calibrate`",
        )?;
    let prediction = predict(calibration, &workload);
    let prediction = prediction.map_err(|reason| reason.to_string())?;
    let records_per_s = prediction.records_per_s;
    let limited_by = prediction.limited_by;
    Ok(ClusterCapacity {
        has_small_batches: keyed.is_some() && profile.batch_bytes.is_none(),
        records_per_s,
        count: calibration.brokers.count.max(1),
        cores: calibration.brokers.cores.max(1),
        limited_by,
        measured_replicas: calibration.brokers.count.min(REPLICAS_MAX),
    })
}

/// The workload with many keys that stands for the demand, if it has that many or if nothing else was measured. Unless the
/// profile gives a batch size, each batch has one record.
fn many_keys_workload(
    calibration: &Calibration,
    demand: &Demand,
    profile: ProducerProfile,
) -> Option<Workload> {
    if profile.keys < Some(MANY_KEYS_MIN) && calibration.grid_cells().next().is_some() {
        return None;
    }
    let measured = calibration.keyed_cells().next()?.workload;
    if calibration.keyed_cells().count() < CELLS_MIN {
        return keyed_cell(calibration, measured, demand, profile).map(|cell| cell.workload);
    }
    let workload = measured.with_batches(demand.record_bytes as u64, 1);
    Some(Workload {
        batch_bytes: profile.batch_bytes.unwrap_or(workload.batch_bytes),
        ..workload
    })
}

/// The cell of a keyed workload, if its record size is within 10% of the demand's and the profile
/// specifies no other producers.
fn keyed_cell<'a>(
    calibration: &'a Calibration,
    workload: Workload,
    demand: &Demand,
    profile: ProducerProfile,
) -> Option<&'a Cell> {
    let applies = (0.9..=1.1).contains(&(demand.record_bytes / workload.record_bytes as f64))
        && profile
            .batch_bytes
            .is_none_or(|bytes| bytes == workload.batch_bytes)
        && profile
            .producers
            .is_none_or(|producers| producers == workload.producers);
    let mut cells = calibration.cells.iter();
    cells.find(|cell| applies && cell.workload == workload)
}

/// How far a count that was derived from a measurement can be trusted.
#[derive(Clone, Debug)]
pub struct Caveats {
    /// The direction in which the count may err.
    pub bound: Bound,
    /// The reasons, to show in the plan.
    pub notes: Vec<String>,
}

/// Returns the bound and caveats for a count derived from a measured rate, given the replication
/// factor and bottleneck of the measurement.
pub fn bound(measured_replicas: u32, replicas: u32, limited_by: &str) -> Caveats {
    let mut bound = Bound::Exact;
    let mut reasons = Vec::new();
    if measured_replicas != replicas {
        let (replica_bound, consequence) = if measured_replicas < replicas {
            (Bound::AtLeast, "more may be needed")
        } else {
            (Bound::AtMost, "fewer may suffice")
        };
        bound = replica_bound;
        reasons.push(format!(
            "measured with {}, but the plan requires {replicas}: {consequence}",
            pluralize(measured_replicas.into(), "replica", "replicas")
        ));
    }
    if limited_by == GENERATOR {
        bound = bound.combine(Bound::AtMost);
        reasons.push(
            "the measurement was limited by the load generator, not the brokers: fewer may suffice"
                .to_owned(),
        );
    }
    Caveats {
        bound,
        notes: reasons,
    }
}

/// Builds the workload to predict. Unspecified parameters come from the fastest cell with the
/// nearest record size.
fn workload(
    calibration: &Calibration,
    demand: &Demand,
    profile: ProducerProfile,
    partitions: impl Fn(u32) -> bool,
) -> Option<Workload> {
    let distance = |cell: &Cell| {
        let measured = cell.workload.record_bytes.max(1) as f64;
        (measured / demand.record_bytes).ln().abs()
    };
    let matches_profile = |cell: &&Cell| {
        let Workload {
            batch_bytes,
            producers,
            keys,
            ..
        } = cell.workload;
        partitions(cell.workload.partitions)
            && profile
                .batch_bytes
                .is_none_or(|requested| requested == batch_bytes)
            && profile
                .producers
                .is_none_or(|requested| requested == producers)
            && profile.keys.is_none_or(|requested| requested == keys)
    };
    let rate = |cell: &Cell| cell.records_per_s.median * cell.workload.record_bytes as f64;
    let nearest = |left: &&Cell, right: &&Cell| {
        let by_distance = distance(left).total_cmp(&distance(right));
        by_distance.then_with(|| rate(right).total_cmp(&rate(left)))
    };
    let all = || calibration.grid_cells();
    let with_partitions = |cell: &&Cell| partitions(cell.workload.partitions);
    let cell = all()
        .filter(matches_profile)
        .min_by(nearest)
        .or_else(|| all().filter(with_partitions).min_by(nearest))?;
    Some(Workload {
        record_bytes: demand.record_bytes as u64,
        batch_bytes: profile.batch_bytes.unwrap_or(cell.workload.batch_bytes),
        producers: profile.producers.unwrap_or(cell.workload.producers),
        keys: profile.keys.unwrap_or(cell.workload.keys),
        partitions: cell.workload.partitions,
    })
}

fn describe(workload: &Workload) -> String {
    format!(
        "with batches of up to {}, {} and {}",
        Unit::Bytes.format(workload.batch_bytes as f64),
        pluralize(workload.producers.into(), "producer", "producers"),
        pluralize(workload.keys, "key", "keys")
    )
}
