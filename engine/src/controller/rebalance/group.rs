//! Chooses the moves among brokers that can replace each other.
//!
//! Each broker has a fair share of the replicas and the load, by its cores, and of the bytes, by its disk. The *cost* is the sum
//! of the squared deviations from these shares. A step takes the two brokers that differ most, and moves the replica whose
//! usage has the proportions of their difference. All three deviations then shrink together, and nothing has to move back.
//!
//! Invariants:
//! 1. A move lowers the cost by a margin, so measurement noise does not justify the reverse move.
//! 2. A replica moves at most once.
//! 3. A broker receives no more than it has space and replica slots for.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::array::from_fn;
use core::num::NonZeroU64;

use super::report::{ReplicaMove, Usage};
use crate::ids::{BrokerId, PartitionId, TopicId};

/// Replicas, bytes and load.
type Vector = [f64; 3];

/// Deviations are relative to the mean share, but at least to these amounts, so that a nearly empty or idle cluster is even.
const SCALE_MIN: Vector = [1.0, 64e6, 5e6];

/// The replicas that a step examines, evenly spaced by size.
const SAMPLES: usize = 32;

/// A large replica leaves one part in this many of a disk for others.
const MARGIN_DIVISOR: u64 = 20;

/// See invariant 1.
const MARGIN: f64 = 1.25;

/// A follower is preferred, because a leader must also hand over.
const LEADER_PREFERENCE: f64 = 0.9;

/// The lowest preference, for a move that takes a topic's last replica to a broker with many.
const TOPIC_PREFERENCE_MIN: f64 = 0.1;

fn vector(usage: Usage) -> Vector {
    [usage.replicas, usage.bytes, usage.load].map(|amount| amount as f64)
}

fn dot(left: Vector, right: Vector) -> f64 {
    left[0] * right[0] + left[1] * right[1] + left[2] * right[2]
}

/// A replica that may move.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub partition: PartitionId,
    pub usage: Usage,
    pub is_leader: bool,
    /// Whether another broker of the group may have a replica of the partition.
    pub shares_zone: bool,
}

/// A broker, with the planned moves applied.
#[derive(Clone, Debug)]
pub(super) struct Member {
    broker: BrokerId,
    /// The broker's capacity. A [`Group`] scales it so that the mean is one.
    weights: Vector,
    /// The replicas and bytes that the broker can still receive.
    room: Usage,
    /// `None` if the broker has not reported its disks.
    capacity_bytes: Option<NonZeroU64>,
    usage: Usage,
    topics: BTreeMap<TopicId, u32>,
    candidates: Vec<Candidate>,
    /// Its partitions that share a zone, of which it must not get a second replica.
    shared: BTreeSet<PartitionId>,
}

impl Member {
    pub fn new(broker: BrokerId, cores: u16, capacity_bytes: u64, room: Usage) -> Self {
        let cores = f64::from(cores.max(1));
        Self {
            broker,
            weights: [cores, capacity_bytes.max(1) as f64, cores],
            room,
            capacity_bytes: NonZeroU64::new(capacity_bytes),
            usage: Usage::default(),
            topics: BTreeMap::new(),
            candidates: Vec::new(),
            shared: BTreeSet::new(),
        }
    }

    pub fn add(&mut self, replica: Candidate, may_move: bool) {
        self.usage.add(replica.usage);
        *self.topics.entry(replica.partition.topic).or_default() += 1;
        self.candidates.extend(may_move.then_some(replica));
        if replica.shares_zone {
            self.shared.insert(replica.partition);
        }
    }

    /// Sets space aside for the rest of a copy in progress.
    pub fn expect_bytes(&mut self, bytes: u64) {
        self.room.bytes = self.room.bytes.saturating_sub(bytes);
    }

    /// The space that the broker lacks for this many bytes. They must leave as much again, up to a part of the disk, so
    /// that large logs do not take the space that the small ones need.
    pub fn missing_bytes(&self, bytes: u64) -> u64 {
        let margin_max = self.capacity_bytes.map_or(0, NonZeroU64::get) / MARGIN_DIVISOR;
        let needed = bytes.saturating_add(bytes.min(margin_max));
        needed.max(1).saturating_sub(self.room.bytes)
    }

    pub fn has_reported_disks(&self) -> bool {
        self.capacity_bytes.is_some()
    }

    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// A copy that has only the totals, with this number of replicas.
    pub fn summary(&self, replicas: u32) -> Self {
        Self {
            usage: Usage {
                replicas: replicas.into(),
                ..self.usage
            },
            topics: BTreeMap::new(),
            candidates: Vec::new(),
            shared: BTreeSet::new(),
            ..*self
        }
    }

    /// Adds a new replica to the totals.
    pub fn reserve(&mut self, usage: Usage) {
        self.usage.add(usage);
        self.room.subtract(usage);
    }

    fn replicas_of(&self, topic: TopicId) -> f64 {
        f64::from(self.topics.get(&topic).copied().unwrap_or(0)) / self.weights[0]
    }
}

/// The brokers of one zone and pool.
#[derive(Debug)]
pub(super) struct Group {
    members: Vec<Member>,
    /// The number of members whose candidates are sorted.
    sorted: usize,
    mean: Vector,
    scale: Vector,
    /// The deviation that is not worth a move.
    tolerance: f64,
    /// The sources and targets for which no move was found. They are tried again once all others are done.
    exhausted: BTreeSet<(usize, usize)>,
    moves: usize,
    moves_at_last_retry: usize,
}

impl Group {
    pub fn new(mut members: Vec<Member>, tolerance: f64) -> Self {
        let mean_of = |value: fn(&Member) -> Vector| -> Vector {
            from_fn(|axis| {
                members
                    .iter()
                    .map(|member| value(member)[axis])
                    .sum::<f64>()
                    / members.len() as f64
            })
        };
        let mean = mean_of(|member| vector(member.usage));
        let weights = mean_of(|member| member.weights);
        let scale: Vector = from_fn(|axis| mean[axis].max(SCALE_MIN[axis]));
        for member in &mut members {
            member.weights = from_fn(|axis| member.weights[axis] / weights[axis]);
        }
        Self {
            members,
            sorted: 0,
            mean,
            scale,
            tolerance,
            exhausted: BTreeSet::new(),
            moves: 0,
            moves_at_last_retry: 0,
        }
    }

    /// Sorts the candidates of one more broker by size, and returns their number, but at least one. All must be sorted before the first move.
    pub fn sort_next(&mut self) -> Option<usize> {
        let candidates = &mut self.members.get_mut(self.sorted)?.candidates;
        let inverse = self.scale.map(|amount| 1.0 / amount);
        // Positive numbers have the order of their bits.
        candidates.sort_by_cached_key(|replica| dot(vector(replica.usage), inverse).to_bits());
        self.sorted += 1;
        Some(candidates.len().max(1))
    }

    /// The broker on which a new replica raises the cost least. If none has space for it, the one that lacks the fewest bytes.
    pub fn best_target(&self, usage: Usage) -> Option<BrokerId> {
        let step: Vector = from_fn(|axis| vector(usage)[axis] / self.scale[axis]);
        let shortage = |member: &Member| member.missing_bytes(usage.bytes);
        let increase = |member: &Member| {
            let weighted = from_fn(|axis| step[axis] / member.weights[axis]);
            2.0 * dot(self.deviation(member), step) + dot(weighted, step)
        };
        let best = self.members.iter().min_by(|left, right| {
            let by_cost = increase(left).total_cmp(&increase(right));
            shortage(left).cmp(&shortage(right)).then(by_cost)
        });
        best.map(|member| member.broker)
    }

    /// The distance from the broker's fair share, as a fraction of it.
    fn deviation(&self, member: &Member) -> Vector {
        let usage = vector(member.usage);
        from_fn(|axis| (usage[axis] / member.weights[axis] - self.mean[axis]) / self.scale[axis])
    }

    fn deviations(&self) -> impl Iterator<Item = f64> {
        self.members
            .iter()
            .flat_map(|member| self.deviation(member))
    }

    pub fn exceeds(&self, limit: f64) -> bool {
        self.deviations().any(|deviation| deviation.abs() > limit)
    }

    pub fn cost(&self) -> f64 {
        self.deviations()
            .map(|deviation| deviation * deviation)
            .sum()
    }

    /// Plans one more move.
    pub fn next_move(&mut self) -> Option<ReplicaMove> {
        loop {
            let Some((from, to)) = self.most_uneven_pair() else {
                if core::mem::replace(&mut self.moves_at_last_retry, self.moves) == self.moves {
                    return None;
                }
                self.exhausted.clear();
                continue;
            };
            match self.best_candidate(&self.members[from], &self.members[to]) {
                Some(index) => return Some(self.apply(from, to, index)),
                None => _ = self.exhausted.insert((from, to)),
            }
        }
    }

    fn most_uneven_pair(&self) -> Option<(usize, usize)> {
        let deviations = Vec::from_iter(self.members.iter().map(|member| self.deviation(member)));
        let mut widest = 0.0;
        let mut pair = None;
        for (from, high) in deviations.iter().enumerate() {
            for (to, low) in deviations.iter().enumerate() {
                let mut width = 0.0;
                for (high, low) in high.iter().zip(low) {
                    if high > low && high.max(-low) > self.tolerance {
                        width += high - low;
                    }
                }
                if width > widest && !self.exhausted.contains(&(from, to)) {
                    widest = width;
                    pair = Some((from, to));
                }
            }
        }
        pair
    }

    fn best_candidate(&self, source: &Member, target: &Member) -> Option<usize> {
        let high = self.deviation(source);
        let low = self.deviation(target);
        let gap: Vector = from_fn(|axis| high[axis] - low[axis]);
        let leverage: Vector =
            from_fn(|axis| 1.0 / source.weights[axis] + 1.0 / target.weights[axis]);
        let merit = |replica: &Candidate| {
            let usage = vector(replica.usage);
            let step: Vector = from_fn(|axis| usage[axis] / self.scale[axis]);
            let gain = 2.0 * dot(gap, step) - MARGIN * dot(step.map(|part| part * part), leverage);
            let fits = target.missing_bytes(replica.usage.bytes) == 0
                && replica.usage.replicas <= target.room.replicas
                && !target.shared.contains(&replica.partition);
            (fits && gain > 0.0)
                .then(|| gain * gain / dot(step, step) * preference(replica, source, target))
        };
        let count = source.candidates.len();
        let stride = count.div_ceil(SAMPLES).max(1);
        // A few replicas often have most of the usage, and even spacing would miss them.
        let largest = (0..=count.checked_ilog2()?).map(|exponent| count - (1 << exponent));
        let samples = (self.moves % stride..count).step_by(stride).chain(largest);
        let merits = samples.filter_map(|index| Some((merit(&source.candidates[index])?, index)));
        let best = merits.max_by(|(left, _), (right, _)| left.total_cmp(right));
        best.map(|(_, index)| index)
    }

    fn apply(&mut self, from: usize, to: usize, index: usize) -> ReplicaMove {
        let source = &mut self.members[from];
        let replica = source.candidates.remove(index);
        source.usage.subtract(replica.usage);
        source
            .topics
            .entry(replica.partition.topic)
            .and_modify(|count| *count -= 1);
        let target = &mut self.members[to];
        target.add(replica, false);
        target.room.subtract(replica.usage);
        self.moves += 1;
        ReplicaMove {
            partition: replica.partition,
            from: self.members[from].broker,
            to: self.members[to].broker,
            usage: replica.usage,
        }
    }
}

/// Favors a move that also spreads its topic, because the partitions of a topic grow and get busy together.
fn preference(replica: &Candidate, source: &Member, target: &Member) -> f64 {
    let [here, there] = [source, target].map(|member| member.replicas_of(replica.partition.topic));
    let spread = (1.0 + (here - there - 1.0) / (here + there)).max(TOPIC_PREFERENCE_MIN);
    if replica.is_leader {
        spread * LEADER_PREFERENCE
    } else {
        spread
    }
}
