//! The voters, quorums and leader of a partition ([`crate::votes`]).

use corelog_base::ids::{BrokerId, LogId};
use corelog_base::mutations::{Rule, holds};

use crate::{Broker, Image, Leadership, Partition, Replica, VoterSet, Votes, fence_quorum};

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
        let is_recovering = self
            .loss_epoch
            .is_some_and(|lost_in| lost_in > self.established_epoch);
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

    /// Whether `log` is the leader of the newest epoch. Its broker may have restarted since.
    pub fn is_led_by(&self, log: LogId) -> bool {
        matches!(self.leadership, Leadership::Held { log_id, .. } if log_id == log)
    }

    /// Whether another broker than `broker` has a voter that is not marked as lost.
    pub fn has_voter_besides(&self, broker: BrokerId) -> bool {
        let mut others = self.replicas.iter().filter(|other| other.broker != broker);
        others.any(|other| other.votes.any() && !other.marked_lost)
    }

    /// Whether a log on `broker` is marked as lost, and has not been replaced yet.
    pub fn has_lost_replica_on(&self, broker: BrokerId) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.broker == broker && replica.marked_lost)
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
