//! Chooses the moves among brokers that can replace each other.
//!
//! A step takes the two brokers that are furthest apart, and moves the replica that [`Shares::rate_moves`] rates highest.
//!
//! Invariants:
//! 1. A replica moves at most once.
//! 2. A broker receives no more than it has space and replica slots for.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::report::ReplicaMove;
use crate::controller::placement::{BrokerUsage, Shares, Usage, Vector};
use crate::ids::{BrokerId, PartitionId, TopicId};

/// The replicas that a step examines, evenly spaced by size.
const SAMPLES: usize = 32;

/// A follower is preferred, because a leader must also hand over.
const LEADER_PREFERENCE: f64 = 0.9;

/// The lowest preference, for a move that takes a topic's last replica to a broker with many.
const TOPIC_PREFERENCE_MIN: f64 = 0.1;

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
    pub usage: BrokerUsage,
    /// The number of replicas that the broker can still receive.
    room: u64,
    topics: BTreeMap<TopicId, u32>,
    candidates: Vec<Candidate>,
    /// Its partitions that share a zone, of which it must not get a second replica.
    shared: BTreeSet<PartitionId>,
}

impl Member {
    pub fn new(broker: BrokerId, usage: BrokerUsage, room: u32) -> Self {
        Self {
            broker,
            usage,
            room: room.into(),
            topics: BTreeMap::new(),
            candidates: Vec::new(),
            shared: BTreeSet::new(),
        }
    }

    pub fn add(&mut self, replica: Candidate, may_move: bool) {
        self.usage.used.add(replica.usage);
        *self.topics.entry(replica.partition.topic).or_default() += 1;
        self.candidates.extend(may_move.then_some(replica));
        if replica.shares_zone {
            self.shared.insert(replica.partition);
        }
    }
}

/// The brokers of one zone and pool.
#[derive(Debug)]
pub(super) struct Group {
    members: Vec<Member>,
    /// The number of members whose candidates are sorted.
    sorted: usize,
    shares: Shares,
    /// The deviation that is not worth a move.
    tolerance: f64,
    /// The sources and targets for which no move was found. They are tried again once all others are done.
    exhausted: BTreeSet<(usize, usize)>,
    moves: usize,
    moves_at_last_retry: usize,
}

impl Group {
    pub fn new(members: Vec<Member>, tolerance: f64) -> Self {
        let usages = Vec::from_iter(members.iter().map(|member| member.usage));
        Self {
            members,
            sorted: 0,
            shares: Shares::new(&usages),
            tolerance,
            exhausted: BTreeSet::new(),
            moves: 0,
            moves_at_last_retry: 0,
        }
    }

    /// Sorts the candidates of one more broker by size, and returns their number, but at least one. All must be sorted before the first move.
    pub fn sort_next(&mut self) -> Option<usize> {
        let candidates = &mut self.members.get_mut(self.sorted)?.candidates;
        // Positive numbers have the order of their bits.
        candidates.sort_by_cached_key(|replica| self.shares.size(replica.usage).to_bits());
        self.sorted += 1;
        Some(candidates.len().max(1))
    }

    fn deviation(&self, member: &Member) -> Vector {
        self.shares.deviation(&member.usage)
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
        let rate = self.shares.rate_moves(&source.usage, &target.usage);
        let merit = |replica: &Candidate| {
            let fits = target.usage.missing_bytes(replica.usage.bytes) == 0
                && replica.usage.replicas <= target.room
                && !target.shared.contains(&replica.partition);
            if !fits {
                return None;
            }
            Some(rate(replica.usage)? * self.preference(replica, source, target))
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
        source.usage.used.subtract(replica.usage);
        source
            .topics
            .entry(replica.partition.topic)
            .and_modify(|count| *count -= 1);
        let target = &mut self.members[to];
        target.add(replica, false);
        target.usage.expect_bytes(replica.usage.bytes);
        target.room -= replica.usage.replicas;
        self.moves += 1;
        ReplicaMove {
            partition: replica.partition,
            from: self.members[from].broker,
            to: self.members[to].broker,
            usage: replica.usage,
        }
    }

    /// Favors a move that also spreads its topic, because the partitions of a topic grow and get busy together.
    fn preference(&self, replica: &Candidate, source: &Member, target: &Member) -> f64 {
        let [here, there] = [source, target].map(|member| {
            let replicas = member
                .topics
                .get(&replica.partition.topic)
                .copied()
                .unwrap_or(0);
            let [weight, ..] = self.shares.weights(&member.usage);
            f64::from(replicas) / weight
        });
        let spread = (1.0 + (here - there - 1.0) / (here + there)).max(TOPIC_PREFERENCE_MIN);
        if replica.is_leader {
            spread * LEADER_PREFERENCE
        } else {
            spread
        }
    }
}
