//! Spaces the elections that complete replica moves and repairs, on each broker.
//!
//! Copies get equal shares of a broker's rate, so those of similar logs end together. Each ends with an election and the deletion
//! of a log, and publishes would wait for the syncs of all of them. After the loss of a journal or a drive, thousands of small logs catch up
//! together, and each would be without a leader until the elections before it had ended.
//!
//! Invariant: no election is delayed by more than the maximum of its [`Spacing`].

use alloc::collections::BTreeMap;

use crate::ids::BrokerId;
use crate::time::Monotonic;

/// The least time between two elections on a broker, in microseconds. The controller and the drives do not grow with the cores.
const INTERVAL_US_MIN: u64 = 500;

/// The pace of one kind of election.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spacing {
    /// The time between two elections on a broker with one core.
    interval_us: u64,
    delay_ms_max: u64,
}

impl Spacing {
    pub(super) const MOVE: Self = Self {
        interval_us: 60_000,
        delay_ms_max: 3_000,
    };

    /// A partition has no spare voter while it waits, so repairs are faster. Their number is not limited like that of moves.
    pub(super) const REPAIR: Self = Self {
        interval_us: 10_000,
        delay_ms_max: 20_000,
    };
}

/// The next free time of each broker that has an election scheduled.
#[derive(Debug, Default)]
pub(super) struct PromotionPace(BTreeMap<BrokerId, Monotonic>);

impl PromotionPace {
    /// Returns when an election may start among the replicas on `brokers`, which come with their numbers of cores.
    pub(super) fn reserve(
        &mut self,
        brokers: impl Iterator<Item = (BrokerId, u16)> + Clone,
        spacing: Spacing,
        now: Monotonic,
    ) -> Monotonic {
        self.0.retain(|_, free_at| *free_at > now);
        let free_at = brokers
            .clone()
            .filter_map(|(id, _)| self.0.get(&id).copied());
        let starts_at = free_at
            .max()
            .unwrap_or(now)
            .min(now.plus_ms(spacing.delay_ms_max));
        for (id, cores) in brokers {
            let interval_us = (spacing.interval_us / u64::from(cores.max(1))).max(INTERVAL_US_MIN);
            let free_at = self.0.entry(id).or_default();
            *free_at = Monotonic(starts_at.0 + interval_us).max(*free_at);
        }
        starts_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simultaneous_elections_are_spaced_up_to_the_longest_delay() {
        let mut pace = PromotionPace::default();
        let now = Monotonic(1_000_000);
        let mut reserve = |now| {
            pace.reserve(
                [(BrokerId(1), 2), (BrokerId(2), 8)].into_iter(),
                Spacing::MOVE,
                now,
            )
        };
        let delays: [u64; 200] = core::array::from_fn(|_| reserve(now).ms_since(now));
        assert_eq!(delays[..3], [0, 30, 60]);
        assert_eq!(delays[199], Spacing::MOVE.delay_ms_max);
        let later = now.plus_ms(2 * Spacing::MOVE.delay_ms_max);
        assert_eq!(reserve(later), later);
    }
}
