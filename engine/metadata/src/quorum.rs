//! Chooses the brokers that vote in the controller quorum.
//!
//! An even number of voters tolerates no more failures than the odd number below it, so a cluster has one, three or five.
//!
//! Invariants:
//! 1. A broker gains a vote only if it is running, has the metadata log and is not being decommissioned.
//! 2. A broker that is down keeps its vote only if no running broker can have it. During a planned restart, it also keeps a vote
//!    that would go to a zone with more voters. That zone may be restarted next, before the vote has returned.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::ids::BrokerId;

use crate::image::Image;
use crate::settings::ClusterSetting;

/// The number of voters of a cluster that has enough brokers.
pub fn voters_max(image: &Image) -> usize {
    image
        .config()
        .get(ClusterSetting::ControllerVoters)
        .unwrap_or(3)
}

/// A member of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// The broker id.
    pub id: BrokerId,
    /// The broker's zone.
    pub zone: &'a str,
    /// Whether it votes now.
    pub is_voter: bool,
    /// Whether it is unfenced.
    pub is_live: bool,
    /// Whether it has recently shut down in a controlled way.
    pub is_restarting: bool,
    /// Whether it has nearly all of the metadata log, and is neither stopping, drained nor demoted.
    pub is_ready: bool,
    /// Whether it is being decommissioned.
    pub is_leaving: bool,
    /// Whether it hosts replicas. A leaving broker counts toward the size of the cluster until it has none.
    pub has_replicas: bool,
}

impl Candidate<'_> {
    fn is_lost(&self) -> bool {
        !self.is_live && (self.is_leaving || !self.is_restarting)
    }

    fn is_eligible(&self) -> bool {
        self.is_voter || (self.is_live && self.is_ready && !self.is_leaving)
    }
}

/// Chooses up to `voters_max` voters. In order, it prefers running or restarting brokers, those that stay in the cluster,
/// zones with fewer voters, running brokers, current voters, and the `controller`.
/// The result is empty only if no candidate is eligible.
pub fn choose_voters(
    candidates: &[Candidate<'_>],
    controller: BrokerId,
    voters_max: usize,
) -> BTreeSet<BrokerId> {
    let mut eligible: Vec<_> = candidates
        .iter()
        .filter(|member| member.is_eligible())
        .collect();
    let counted = candidates
        .iter()
        .filter(|member| !member.is_leaving || member.has_replicas);
    let current = candidates.iter().filter(|member| member.is_voter).count();
    // A learner that is not ready postpones the growth of the quorum, but does not shrink it.
    let attainable = voter_count(eligible.len(), voters_max).max(current);
    let count = voter_count(counted.count(), voters_max).min(attainable);
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    while chosen.len() < count {
        let next = eligible.iter().enumerate().min_by_key(|(_, member)| {
            let in_zone = chosen.iter().filter(|voter| voter.zone == member.zone);
            (
                member.is_lost(),
                member.is_leaving,
                in_zone.count(),
                !member.is_live,
                !member.is_voter,
                member.id != controller,
                member.id,
            )
        });
        let Some((index, _)) = next else { break };
        chosen.push(eligible.swap_remove(index));
    }
    debug_assert!(
        chosen.iter().all(|voter| !voter.is_lost()) || eligible.iter().all(|other| !other.is_live),
        "invariant 2: chose {chosen:?} over {eligible:?}"
    );
    chosen.iter().map(|voter| voter.id).collect()
}

/// The largest odd number that exceeds neither `brokers` nor `voters_max`, and at least one.
pub fn voter_count(brokers: usize, voters_max: usize) -> usize {
    brokers.min(voters_max).saturating_sub(1) | 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Running, empty brokers with ids from 1, one for each letter of `zones`.
    fn brokers(zones: &'static str, voters: &[u32]) -> Vec<Candidate<'static>> {
        let broker = |(id, zone)| Candidate {
            id: BrokerId(id),
            zone,
            is_voter: voters.contains(&id),
            is_live: true,
            is_restarting: false,
            is_ready: true,
            is_leaving: false,
            has_replicas: false,
        };
        (1..)
            .zip(zones.matches(char::is_alphabetic))
            .map(broker)
            .collect()
    }

    fn chosen(candidates: &[Candidate<'_>], voters_max: usize) -> Vec<u32> {
        let voters = choose_voters(candidates, BrokerId(1), voters_max);
        voters.into_iter().map(BrokerId::get).collect()
    }

    #[test]
    fn voters_are_spread_over_zones() {
        assert_eq!(chosen(&brokers("aabbcc", &[1, 2, 3]), 3), [1, 3, 5]);
        assert_eq!(chosen(&brokers("aabbcc", &[2, 4, 6]), 3), [2, 4, 6]);
        assert_eq!(
            chosen(&brokers("aaabbbccc", &[1, 2, 3]), 5),
            [1, 2, 4, 5, 7]
        );
    }

    #[test]
    fn dead_voter_is_replaced_from_the_same_zone() {
        let mut all = brokers("abcabc", &[1, 2, 3]);
        all[1].is_live = false;
        assert_eq!(chosen(&all[..3], 3), [1, 2, 3]);
        assert_eq!(chosen(&all, 3), [1, 3, 5]);
        // If a whole zone is down, another zone gets two voters.
        all[4].is_live = false;
        assert_eq!(chosen(&all, 3), [1, 3, 4]);
    }

    #[test]
    fn planned_restart_moves_a_vote_only_if_the_zones_stay_even() {
        let mut all = brokers("abcabc", &[1, 2, 3]);
        all[1].is_live = false;
        all[1].is_restarting = true;
        assert_eq!(chosen(&all, 3), [1, 3, 5]);
        all[4].is_live = false;
        all[4].is_restarting = true;
        assert_eq!(chosen(&all, 3), [1, 2, 3]);
        all[1].is_leaving = true;
        assert_eq!(chosen(&all, 3), [1, 3, 4]);
    }

    #[test]
    fn leaving_broker_keeps_its_vote_until_a_successor_is_ready() {
        let mut all = brokers("abcc", &[1, 2, 3]);
        all[2].is_leaving = true;
        assert_eq!(chosen(&all, 3), [1, 2, 4]);
        all[3].is_ready = false;
        assert_eq!(chosen(&all, 3), [1, 2, 3]);
    }

    /// Every state of five brokers, of which the first three vote.
    #[test]
    fn choice_is_stable_and_promotes_only_brokers_that_run_and_stay() {
        for bits in 0..1_u32 << 11 {
            let voters_max = if bits >> 10 == 1 { 5 } else { 3 };
            let mut all = brokers("abcab", &[1, 2, 3]);
            for (index, member) in all.iter_mut().enumerate() {
                member.is_live = bits & (1 << index) != 0;
                member.is_leaving = bits & (32 << index) != 0;
            }
            let voters = chosen(&all, voters_max);
            assert_eq!(voters.len() % 2, 1, "{all:?}");
            for member in &mut all {
                let is_chosen = voters.contains(&member.id.get());
                assert!(!is_chosen || member.is_voter || (member.is_live && !member.is_leaving));
                member.is_voter = is_chosen;
            }
            assert_eq!(chosen(&all, voters_max), voters, "{all:?}");
        }
    }

    #[test]
    fn voter_count_is_odd() {
        let counts: Vec<usize> = (1..8).map(|brokers| voter_count(brokers, 5)).collect();
        assert_eq!(counts, [1, 1, 3, 3, 5, 5, 5]);
        assert_eq!(voter_count(9, 3), 3);
    }
}
