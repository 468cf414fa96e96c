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

use corelog_base::ids::{IncarnationId, LogId};
use minicbor::{Decode, Encode};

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
