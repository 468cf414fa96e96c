//! Tunes broker settings one at a time by running a few candidate values against a fixed workload.
//!
//! Candidates are listed in order of preference. The first candidate whose throughput is within the
//! noise of the best one is selected.

use corelog_tuning::calibration::{Run, ServeSettings, Trial, Workload};

/// Runs per candidate value, interleaved with the other candidates.
const ROUNDS: usize = 3;
/// Relative differences below this always count as noise.
const NOISE_MIN: f64 = 0.03;
/// The noise threshold for medians, as a multiple of the range of one candidate's runs.
const NOISE_RANGE_FACTOR: f64 = 1.5;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The workload for setting trials. Its batches are large enough to keep the disk busy and small
/// enough for per-batch costs to matter.
pub const TRIAL_WORKLOAD: Workload = Workload {
    record_bytes: 1_000,
    batch_bytes: 100_000,
    producers: 8,
    keys: 0,
    partitions: 8,
};

/// A setting and its candidate values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tunable {
    /// The setting's name.
    pub setting: &'static str,
    /// The value used without a calibration.
    pub default: u64,
    /// The candidate values, in order of preference.
    pub values: &'static [u64],
    /// Maximum in-flight requests per producer during the trials.
    pub in_flight: u16,
}

/// The settings, in tuning order. Each trial uses the values selected for earlier settings.
pub const TUNABLES: [Tunable; 6] = [
    Tunable {
        setting: "writes_in_flight_per_partition",
        default: 4,
        values: &[4, 2, 8],
        in_flight: 4,
    },
    Tunable {
        setting: "write_coalesce_bytes",
        default: 256 * KIB,
        values: &[256 * KIB, 64 * KIB, MIB],
        in_flight: 4,
    },
    Tunable {
        setting: "write_bytes_max",
        default: 8 * MIB,
        values: &[8 * MIB, MIB],
        in_flight: 4,
    },
    Tunable {
        setting: "busy_poll_us",
        default: 0,
        values: &[0, 50],
        in_flight: 4,
    },
    // This limit matters only when clients pipeline many requests.
    Tunable {
        setting: "request_bytes_per_connection",
        default: 32 * MIB,
        values: &[32 * MIB, 4 * MIB],
        in_flight: 64,
    },
    // Prefer the larger cache if it costs no throughput, because consumers can then lag further
    // without causing disk reads.
    Tunable {
        setting: "tail_cache_bytes_per_core",
        default: 256 * MIB,
        values: &[512 * MIB, 256 * MIB],
        in_flight: 4,
    },
];

/// Returns the next setting and value to run, or `None` when all trials are complete.
pub fn next_trial(trials: &[Trial]) -> Option<(Tunable, u64)> {
    TUNABLES.into_iter().find_map(|tunable| {
        let completed = |value: u64| runs(trials, &tunable, value).len();
        let value = tunable
            .values
            .iter()
            .copied()
            .min_by_key(|value| completed(*value))?;
        (completed(value) < ROUNDS).then_some((tunable, value))
    })
}

/// The number of remaining trial runs.
pub fn trials_left(trials: &[Trial]) -> usize {
    let remaining = TUNABLES.iter().flat_map(|tunable| {
        let completed = |value: &u64| runs(trials, tunable, *value).len();
        tunable
            .values
            .iter()
            .map(move |value| ROUNDS.saturating_sub(completed(value)))
    });
    remaining.sum()
}

/// Returns the selected values that differ from their defaults, for all settings with complete
/// trials.
pub fn select_settings(trials: Vec<Trial>) -> ServeSettings {
    let selected = |setting: &str| {
        let tunable = TUNABLES.iter().find(|tunable| tunable.setting == setting)?;
        let selected = select_value(&trials, tunable)?;
        (selected != tunable.default).then_some(selected)
    };
    ServeSettings {
        tail_cache_bytes_per_core: selected("tail_cache_bytes_per_core"),
        busy_poll_us: selected("busy_poll_us"),
        writes_in_flight_per_partition: selected("writes_in_flight_per_partition"),
        write_bytes_max: selected("write_bytes_max"),
        write_coalesce_bytes: selected("write_coalesce_bytes"),
        request_bytes_per_connection: selected("request_bytes_per_connection"),
        trials,
    }
}

fn runs<'a>(trials: &'a [Trial], tunable: &Tunable, value: u64) -> &'a [Run] {
    let is_match = |trial: &&Trial| trial.setting == tunable.setting && trial.value == value;
    trials
        .iter()
        .find(is_match)
        .map_or(&[], |trial| &trial.runs)
}

/// Returns the value to use, or `None` until every candidate has enough runs.
fn select_value(trials: &[Trial], tunable: &Tunable) -> Option<u64> {
    let mut medians = Vec::new();
    let mut noise = NOISE_MIN;
    for value in tunable.values {
        let runs = runs(trials, tunable, *value);
        let mut rates: Vec<f64> = runs.iter().map(|run| run.records_per_s).collect();
        rates.sort_by(f64::total_cmp);
        if rates.len() < ROUNDS {
            return None;
        }
        let first = rates.first()?;
        let last = rates.last()?;
        let median = *rates.get(rates.len() / 2)?;
        noise = noise.max(NOISE_RANGE_FACTOR * (last - first) / median.max(1.0));
        medians.push((*value, median));
    }
    let best = medians
        .iter()
        .map(|(_, median)| *median)
        .fold(0.0, f64::max);
    let good_enough = medians
        .into_iter()
        .find(|(_, median)| *median >= best / (1.0 + noise));
    good_enough.map(|(value, _)| value)
}
