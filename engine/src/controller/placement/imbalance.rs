//! The imbalance of some brokers or cores: the sum of the squares of their deviations from their fair shares.
//!
//! A broker's fair share of the replicas and the load is proportional to its cores, and that of the bytes to its disk. The
//! shares of leaders, and those of the cores of one broker, are equal.
//!
//! Invariant: a move lowers the imbalance by a margin, so measurement noise does not justify the reverse move.

use core::array::from_fn;

use super::usage::{BrokerUsage, Usage};

/// Replicas, bytes and load.
pub type Vector = [f64; 3];

/// Deviations are relative to the mean share, but at least to these amounts, so that a nearly empty or idle cluster is even.
const SCALE_MIN: Vector = [1.0, 64e6, 5e6];

/// The move of a replica must gain this multiple of what it overshoots.
const MARGIN: f64 = 1.25;

/// Smaller differences between the loads of two brokers or cores are ignored.
const LOAD_DIFFERENCE_MIN: u64 = 1_000_000;

/// A broker that leads `n` partitions may lead up to `1 + n / LEADER_TOLERANCE_DIVISOR` more than another.
const LEADER_TOLERANCE_DIVISOR: i64 = 20;

fn vector(usage: Usage) -> Vector {
    [usage.replicas, usage.bytes, usage.load].map(|amount| amount as f64)
}

fn capacity(broker: &BrokerUsage) -> Vector {
    let cores = f64::from(broker.cores.max(1));
    [cores, broker.disk.capacity_bytes.max(1) as f64, cores]
}

fn dot(left: Vector, right: Vector) -> f64 {
    left[0] * right[0] + left[1] * right[1] + left[2] * right[2]
}

/// The fair shares of a set of brokers.
#[derive(Clone, Copy, Debug)]
pub struct Shares {
    mean_usage: Vector,
    mean_capacity: Vector,
    scale: Vector,
}

impl Shares {
    pub fn new(brokers: &[BrokerUsage]) -> Self {
        let mean_of = |value: fn(&BrokerUsage) -> Vector| -> Vector {
            from_fn(|axis| {
                let sum: f64 = brokers.iter().map(|broker| value(broker)[axis]).sum();
                sum / brokers.len() as f64
            })
        };
        let mean_usage = mean_of(|broker| vector(broker.used));
        Self {
            mean_usage,
            mean_capacity: mean_of(capacity),
            scale: from_fn(|axis| mean_usage[axis].max(SCALE_MIN[axis])),
        }
    }

    /// The broker's share as a multiple of the mean.
    pub fn weights(&self, broker: &BrokerUsage) -> Vector {
        let capacity = capacity(broker);
        from_fn(|axis| capacity[axis] / self.mean_capacity[axis])
    }

    /// The distance from the broker's fair share, as a fraction of it.
    pub fn deviation(&self, broker: &BrokerUsage) -> Vector {
        let used = vector(broker.used);
        let weights = self.weights(broker);
        from_fn(|axis| (used[axis] / weights[axis] - self.mean_usage[axis]) / self.scale[axis])
    }

    /// `usage` in the units of a deviation.
    fn step(&self, usage: Usage) -> Vector {
        let usage = vector(usage);
        from_fn(|axis| usage[axis] / self.scale[axis])
    }

    /// A positive number by which replicas can be sorted from small to large.
    pub fn size(&self, usage: Usage) -> f64 {
        self.step(usage).iter().sum()
    }

    /// By how much a new replica on `broker` raises the imbalance.
    pub(super) fn increase(&self, broker: &BrokerUsage, usage: Usage) -> f64 {
        let step = self.step(usage);
        let weights = self.weights(broker);
        let weighted = from_fn(|axis| step[axis] / weights[axis]);
        2.0 * dot(self.deviation(broker), step) + dot(weighted, step)
    }

    /// Returns a function that rates the move of a replica from `source` to `target`, or returns `None` if it gains nothing.
    ///
    /// The rating is the gain relative to the replica's size. It is highest for a replica whose usage has the proportions of
    /// the brokers' difference. All three deviations then shrink together, and nothing has to move back.
    pub fn rate_moves(
        self,
        source: &BrokerUsage,
        target: &BrokerUsage,
    ) -> impl Fn(Usage) -> Option<f64> + use<> {
        let [high, low] = [source, target].map(|broker| self.deviation(broker));
        let gap: Vector = from_fn(|axis| high[axis] - low[axis]);
        let [from, to] = [source, target].map(|broker| self.weights(broker));
        let leverage: Vector = from_fn(|axis| 1.0 / from[axis] + 1.0 / to[axis]);
        move |usage| {
            let step = self.step(usage);
            let gain = 2.0 * dot(gap, step) - MARGIN * dot(step.map(|part| part * part), leverage);
            (gain > 0.0).then(|| gain * gain / dot(step, step))
        }
    }
}

/// Whether a broker with `high` leaders should pass one to a broker with `low`.
pub(super) fn are_leaders_uneven(high: i64, low: i64) -> bool {
    high - low > 1 + high / LEADER_TOLERANCE_DIVISOR
}

/// The difference to the load `high` from which load moves.
pub(super) fn load_tolerance(high: u64) -> u64 {
    LOAD_DIFFERENCE_MIN.max(high / 4)
}

/// Whether the load `high` exceeds `low` by enough to matter.
pub fn are_loads_uneven(high: u64, low: u64) -> bool {
    high.saturating_sub(low) >= load_tolerance(high)
}

/// Half of the fall in the imbalance if `load` moves from `high` to `low`, or `None` if that is not worth a move.
pub fn load_gain(high: u64, low: u64, load: u64) -> Option<u128> {
    let margin = high.checked_sub(low)?.checked_sub(load)?;
    let is_worthwhile = are_loads_uneven(high, low) && margin >= high / 8;
    is_worthwhile.then(|| u128::from(load) * u128::from(margin))
}
