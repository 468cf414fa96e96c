//! The server-side assignors (KIP-848).
//!
//! Topics with the same subscribers form a pool, whose partitions are interchangeable. A run takes
//! O((partitions + subscriptions) log partitions) time.
//!
//! Invariants:
//! 1. Every partition is assigned to exactly one subscriber of its topic.
//! 2. If all members have the same subscription, a partition moves only if the balance requires it.

use alloc::collections::{BTreeMap, BinaryHeap};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use minicbor::{Decode, Encode};

use super::Partitions;
use crate::ids::{PartitionId, PartitionIndex, TopicId};

/// Maximum number of passes over the pools. With different subscriptions, balancing one pool can
/// unbalance another.
const PASSES_MAX: usize = 8;

/// A partition assignment strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Assignor {
    /// Balances the total number of partitions per member.
    #[n(0)]
    Uniform,
    /// Balances each topic. Topics with the same subscribers and partition count are assigned
    /// identically, so that a member can join their records.
    #[n(1)]
    Range,
}

impl Assignor {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range]
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }

    /// Returns one assignment per entry of `previous`. Each topic has an id, a partition count and its
    /// subscribers, which are ascending indexes into `previous`.
    pub(super) fn assign<'a>(
        self,
        topics: impl Iterator<Item = (TopicId, u32, &'a [usize])>,
        previous: &[&Partitions],
    ) -> Vec<Partitions> {
        let mut owners = BTreeMap::new();
        for (member, partitions) in previous.iter().enumerate() {
            owners.extend(partitions.iter().map(|id| (*id, member)));
        }
        // Pools with few subscribers come first, because they leave the least choice.
        let mut partitions: BTreeMap<_, Vec<PartitionId>> = BTreeMap::new();
        for (topic, count, subscribers) in topics {
            let key = (
                subscribers.len(),
                subscribers,
                (self == Self::Range).then_some(count),
            );
            let ids = (0..count).map(|index| PartitionId {
                topic,
                partition: PartitionIndex(index),
            });
            partitions.entry(key).or_default().extend(ids);
        }
        let mut loads = vec![0; previous.len()];
        let mut pools = Vec::new();
        for (&(_, subscribers, _), ids) in &mut partitions {
            ids.sort_unstable_by_key(|id| (id.partition, id.topic));
            let mut units = Vec::new();
            for unit in ids.chunk_by(|a, b| self == Self::Range && a.partition == b.partition) {
                let owner = unit
                    .iter()
                    .find_map(|id| subscribers.binary_search(owners.get(id)?).ok());
                if let Some(owner) = owner {
                    loads[subscribers[owner]] += 1;
                }
                units.push(Unit {
                    partitions: unit,
                    owner,
                });
            }
            pools.push(Pool { subscribers, units });
        }
        for _ in 0..PASSES_MAX {
            if pools
                .iter_mut()
                .map(|pool| pool.balance(self, &mut loads))
                .sum::<usize>()
                == 0
            {
                break;
            }
        }
        let mut targets = vec![Partitions::new(); previous.len()];
        for pool in pools {
            for Unit { partitions, owner } in pool.units {
                targets[pool.subscribers[owner.expect("a topic has no subscriber")]]
                    .extend(partitions);
            }
        }
        targets
    }
}

/// Partitions that are assigned together.
struct Unit<'a> {
    partitions: &'a [PartitionId],
    /// An index into [`Pool::subscribers`].
    owner: Option<usize>,
}

struct Pool<'a> {
    subscribers: &'a [usize],
    units: Vec<Unit<'a>>,
}

impl Pool<'_> {
    /// Assigns all units, and returns the number that moved. `loads` counts each member's units in all pools.
    fn balance(&mut self, assignor: Assignor, loads: &mut [usize]) -> usize {
        let mut owned = vec![0; self.subscribers.len()];
        for owner in self.units.iter().filter_map(|unit| unit.owner) {
            owned[owner] += 1;
            loads[self.subscribers[owner]] -= 1;
        }
        // Each unit counts toward the least loaded subscriber. A tie favors one that would otherwise lose a unit.
        let rank = |index: usize, quota: usize| {
            let total = loads[self.subscribers[index]] + quota;
            let load = if assignor == Assignor::Range {
                quota
            } else {
                total
            };
            Reverse((load, quota >= owned[index], total, index))
        };
        let mut quotas = vec![0; owned.len()];
        let mut queue: BinaryHeap<_> = (0..owned.len()).map(|index| rank(index, 0)).collect();
        for _ in &self.units {
            if let Some(mut first) = queue.peek_mut() {
                let Reverse((.., index)) = *first;
                quotas[index] += 1;
                *first = rank(index, quotas[index]);
            }
        }
        for (member, quota) in self.subscribers.iter().zip(&quotas) {
            loads[*member] += quota;
        }
        for Unit { owner, .. } in &mut self.units {
            match *owner {
                Some(index) if quotas[index] > 0 => quotas[index] -= 1,
                _ => *owner = None,
            }
        }
        let mut receivers = quotas
            .iter()
            .enumerate()
            .flat_map(|(index, quota)| core::iter::repeat_n(index, *quota));
        for Unit { owner, .. } in &mut self.units {
            *owner = owner.or_else(|| receivers.next());
        }
        quotas.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assign(
        assignor: Assignor,
        topics: &[(u32, Vec<usize>)],
        previous: &[Partitions],
    ) -> Vec<Partitions> {
        let input = (0..)
            .zip(topics)
            .map(|(id, (count, members))| (TopicId([id; 16]), *count, &members[..]));
        let targets = assignor.assign(input, &previous.iter().collect::<Vec<_>>());
        let total = topics.iter().map(|topic| topic.0 as usize).sum::<usize>();
        assert_eq!(targets.iter().flatten().count(), total);
        assert_eq!(
            targets
                .iter()
                .flatten()
                .copied()
                .collect::<Partitions>()
                .len(),
            total
        );
        for (member, target) in targets.iter().enumerate() {
            assert!(
                target
                    .iter()
                    .all(|id| topics[usize::from(id.topic.0[0])].1.contains(&member))
            );
        }
        targets
    }

    #[test]
    fn uniform_compensates_for_narrow_subscriptions() {
        let topics = [(4, vec![0]), (4, vec![0, 1]), (4, vec![0, 1, 2])];
        let targets = assign(Assignor::Uniform, &topics, &vec![Partitions::new(); 3]);
        assert!(targets.iter().all(|target| target.len() == 4));
    }

    proptest! {
        #[test]
        fn joins_keep_the_balance_and_move_partitions_only_to_the_new_member(count in 1..30_u32, is_range: bool) {
            let assignor = if is_range { Assignor::Range } else { Assignor::Uniform };
            let mut previous = Vec::new();
            for members in 1..8 {
                previous.push(Partitions::new());
                let targets = assign(assignor, &vec![(count, (0..members).collect()); 2], &previous);
                assert!((0..members - 1).all(|member| targets[member].is_subset(&previous[member])));
                let spread = if is_range { 2 } else { 1 };
                assert!(targets.iter().all(|a| targets.iter().all(|b| a.len() <= b.len() + spread)));
                if is_range {
                    for target in &targets {
                        let indexes: Vec<_> = target.iter().map(|id| id.partition).collect();
                        assert_eq!(indexes[..indexes.len() / 2], indexes[indexes.len() / 2..]);
                    }
                }
                previous = targets;
            }
        }

        #[test]
        fn changing_subscriptions_are_covered(
            rounds in prop::collection::vec((any::<bool>(), prop::collection::vec((1..9_u32, 1..32_u32), 0..5)), 4),
        ) {
            let mut previous = vec![Partitions::new(); 5];
            for (is_range, topics) in rounds {
                let members = |mask: u32| (0..5).filter(|bit| mask >> bit & 1 == 1).collect::<Vec<usize>>();
                let topics: Vec<_> = topics.into_iter().map(|(count, mask)| (count, members(mask))).collect();
                previous = assign(if is_range { Assignor::Range } else { Assignor::Uniform }, &topics, &previous);
            }
        }
    }
}
