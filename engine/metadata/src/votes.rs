//! Voter sets, quorums and leadership of a partition (`docs/replication.md`).
//!
//! A partition has up to three voter sets at a time:
//!
//! - The **established** set contains the voters of the newest epoch whose epoch entry is known to
//!   be committed.
//! - The **assigned** set is a different set that has been assigned a leader since then, or else
//!   the established set. A different set is *pending* until another epoch is established, even if
//!   the established set gets a leader again, because records that it committed may exist only on
//!   its voters.
//! - The **elected** set contains the voters of the newest epoch, whether or not it has a leader.
//!   The leader counts their acknowledgments.

use corelog_base::ids::{BrokerId, IncarnationId, LogId};
use corelog_base::mutations::{Rule, holds};
use minicbor::{Decode, Encode};

use super::image::{Partition, Replica};
use super::{Broker, Image};

/// A replica's membership in the voter sets. A replica in no set is a learner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Votes {
    /// In the established set.
    #[n(0)]
    pub established: bool,
    /// In the assigned set.
    #[n(1)]
    pub assigned: bool,
    /// In the elected set.
    #[n(2)]
    pub elected: bool,
}

impl Votes {
    /// Membership in all sets, which every voter has while no change is in progress.
    pub const ALL: Self = Self {
        established: true,
        assigned: true,
        elected: true,
    };

    /// Whether the replica is in any voter set.
    pub fn any(self) -> bool {
        self.established || self.assigned || self.elected
    }

    /// Whether the two replicas share a voter set.
    pub(super) fn intersects(self, other: Self) -> bool {
        (self.established && other.established)
            || (self.assigned && other.assigned)
            || (self.elected && other.elected)
    }
}

/// Selects one of a partition's voter sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterSet {
    /// The voters of the newest epoch whose epoch entry is known to be committed.
    Established,
    /// The pending set if there is one, otherwise the established set.
    Assigned,
    /// The voters of the newest epoch.
    Elected,
}

/// The leader assignment of a partition's newest epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Leadership {
    /// The election is in progress.
    #[default]
    #[n(0)]
    Vacant,
    /// A leader is assigned. It loses leadership if its broker restarts.
    #[n(1)]
    Held {
        /// The leader's log.
        #[n(0)]
        log_id: LogId,
        /// The broker incarnation to which leadership was assigned.
        #[n(1)]
        incarnation: IncarnationId,
    },
}

/// The number of voters that must store a batch to commit it: two of three, two of two, or one of
/// one.
pub const fn commit_quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The number of voters that must promise a new epoch before it gets a leader. Every fence quorum
/// intersects every commit quorum.
pub const fn fence_quorum(voters: usize) -> usize {
    voters + 1 - commit_quorum(voters)
}

/// Whether an election needs a fence quorum of that set.
fn needs_quorum_of(set: VoterSet) -> bool {
    match set {
        VoterSet::Established => holds(Rule::FenceOfEstablished),
        VoterSet::Assigned => holds(Rule::FenceOfPending),
        VoterSet::Elected => false,
    }
}

impl Partition {
    /// The voters of one set.
    pub fn voters(&self, set: VoterSet) -> impl Iterator<Item = &Replica> + Clone {
        self.replicas.iter().filter(move |replica| match set {
            VoterSet::Established => replica.votes.established,
            VoterSet::Assigned => replica.votes.assigned,
            VoterSet::Elected => replica.votes.elected,
        })
    }

    /// Whether the assigned set differs from the established set. No third set may be elected while
    /// it does.
    pub fn is_pending(&self) -> bool {
        self.replicas
            .iter()
            .any(|replica| replica.votes.established != replica.votes.assigned)
    }

    /// Whether the election in progress promotes a learner that has been marked lost. Such an
    /// election must restart. If it completed, its set would become pending and block the change
    /// that replaces the lost log.
    pub fn is_election_invalidated(&self) -> bool {
        let mut replicas = self.replicas.iter();
        self.leadership == Leadership::Vacant
            && replicas.any(|replica| {
                let Votes {
                    established,
                    assigned,
                    elected,
                } = replica.votes;
                replica.marked_lost && elected && !established && !assigned
            })
    }

    /// Whether the replicas selected by `has_promised` form the fence quorums needed to assign a
    /// leader. If so, no older leader can commit, and at least one of these replicas has every
    /// committed record.
    pub fn has_fence_quorum(&self, has_promised: impl Fn(&Replica) -> bool) -> bool {
        // Quorum intersection does not hold after an unsafe recovery. All survivors must therefore
        // be compared until a new epoch is established.
        let is_recovering = self.loss_epoch > Some(self.established_epoch);
        [VoterSet::Established, VoterSet::Assigned]
            .into_iter()
            .filter(|set| needs_quorum_of(*set))
            .all(|set| {
                let voters = self.voters(set).count();
                let promised = self.voters(set).filter(|voter| has_promised(voter)).count();
                if is_recovering && set == VoterSet::Established {
                    promised == voters
                } else {
                    promised >= fence_quorum(voters)
                }
            })
    }

    /// The replica with the given log id.
    pub fn replica_of(&self, log_id: LogId) -> Option<&Replica> {
        self.replicas
            .iter()
            .find(|replica| replica.log_id == log_id)
    }

    /// Whether another broker than `broker` has a voter that is not marked as lost.
    pub fn has_voter_besides(&self, broker: BrokerId) -> bool {
        let mut others = self.replicas.iter().filter(|other| other.broker != broker);
        others.any(|other| other.votes.any() && !other.marked_lost)
    }

    /// Whether the partition's only voter is on `broker`.
    pub fn has_sole_voter_on(&self, broker: BrokerId) -> bool {
        self.sole_voter_on(broker).is_some()
    }

    /// The partition's only voter, if it is intact and on `broker`. Starting that broker then
    /// starts a new epoch without an election, because no other replica has to promise it.
    pub fn sole_voter_on(&self, broker: BrokerId) -> Option<&Replica> {
        let mut voters = self.replicas.iter().filter(|replica| replica.votes.any());
        let first = voters.next()?;
        let is_eligible = first.broker == broker && first.votes == Votes::ALL && !first.marked_lost;
        (is_eligible && voters.next().is_none()).then_some(first)
    }
}

impl Image {
    /// The partition's assigned leader, unless it has since been marked lost or its broker has
    /// restarted.
    pub fn active_leader<'a>(&self, partition: &'a Partition) -> Option<&'a Replica> {
        let Leadership::Held {
            log_id,
            incarnation,
        } = partition.leadership
        else {
            return None;
        };
        let replica = partition
            .replica_of(log_id)
            .filter(|replica| !replica.marked_lost)?;
        let is_current_incarnation = |broker: &Broker| broker.incarnation == Some(incarnation);
        self.broker(replica.broker)
            .is_some_and(is_current_incarnation)
            .then_some(replica)
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::encoding::{decode, encode};

    use super::*;

    #[test]
    fn fence_and_commit_quorums_intersect() {
        assert_eq!(fence_quorum(0), 0);
        for voters in 1..=7 {
            assert!(commit_quorum(voters) + fence_quorum(voters) > voters);
            assert!(fence_quorum(voters) >= 1 && commit_quorum(voters) <= voters);
        }
        assert_eq!((commit_quorum(3), fence_quorum(3)), (2, 2));
        assert_eq!((commit_quorum(2), fence_quorum(2)), (2, 1));
        assert_eq!((commit_quorum(1), fence_quorum(1)), (1, 1));
    }

    #[test]
    fn votes_round_trip() {
        for bits in 0..8 {
            let [established, assigned, elected] = [1, 2, 4].map(|bit| bits & bit != 0);
            let votes = Votes {
                established,
                assigned,
                elected,
            };
            assert_eq!(decode(&encode(&votes, 0)).ok(), Some(votes));
        }
    }
}
