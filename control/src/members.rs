//! Who belongs to the group.
//!
//! Every broker follows the log. One, three or five of them vote: an even number would stop with as few losses as the
//! odd one below it. Those that came first vote, and others take their turn only in pairs. Whoever was emptied for good
//! and switched off belongs to it no more; should it start again, it joins anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Raft};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::exchange::Reply;
use crate::types::Group;
use crate::validation::Acknowledged;

/// Somebody who joins may get a vote at once if he has the log within this time. Else he gets it later.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(2);

/// So many entries behind the end one has the log.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Changes the group, one change after another.
#[derive(Clone)]
pub(crate) struct Members {
    raft: Raft<Group>,
    voters_max: usize,
    changing: Arc<Mutex<()>>,
    acknowledged: Acknowledged,
}

type ChangeError = RaftError<u64, ClientWriteError<u64, BasicNode>>;

impl Members {
    pub(crate) fn new(raft: Raft<Group>, voters_max: usize, acknowledged: Acknowledged) -> Self {
        Self {
            raft,
            voters_max,
            changing: Arc::default(),
            acknowledged,
        }
    }

    /// A broker that has lost its memory is no member any more: it must not vote again where it has voted before, nor
    /// count for entries that it had. The others have to be enough for that.
    pub(crate) async fn forget(&self, broker: u64) -> Reply {
        let _one = self.changing.lock().await;
        if let Err(error) = self.raft.ensure_linearizable().await {
            return match error {
                RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to)) => {
                    Reply::ElsewhereLed(to.leader_node.map(|node| node.addr))
                }
                error => Reply::Failed(error.to_string()),
            };
        }
        let own = BTreeSet::from([broker]);
        let change = match (
            self.nodes().contains_key(&broker),
            self.voters().contains(&broker),
        ) {
            (false, _) => return Reply::Forgotten,
            (true, true) => ChangeMembers::RemoveVoters(own),
            (true, false) => ChangeMembers::RemoveNodes(own),
        };
        match self.raft.change_membership(change, false).await {
            Ok(_) => Reply::Forgotten,
            Err(error) => Reply::Failed(error.to_string()),
        }
    }

    /// A broker belongs to the group from now on, and is reached there. It votes as soon as that is of use and it has the log:
    /// a group that needs somebody whom nobody has reached yet can decide nothing any more.
    pub(crate) async fn join(&self, broker: u64, address: String) -> Reply {
        let joined = async {
            self.take_in(broker, BasicNode::new(address)).await?;
            if self.voters_missing() > 0 {
                let _ = timeout(CATCH_UP_PATIENCE, self.have_caught_up()).await;
            }
            self.add_voters().await
        };
        match joined.await {
            Ok(()) => Reply::Joined,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Reply::ElsewhereLed(to.leader_node.map(|node| node.addr))
            }
            Err(error) => Reply::Failed(error.to_string()),
        }
    }

    async fn take_in(&self, broker: u64, node: BasicNode) -> Result<(), ChangeError> {
        let _one = self.changing.lock().await;
        match self.nodes().get(&broker) {
            // Its log is sent meanwhile: waiting for that here would keep out all others if it dies.
            None => {
                self.acknowledged.reset(broker);
                self.raft.add_learner(broker, node, false).await?;
            }
            Some(known) if *known != node => {
                let moved = ChangeMembers::SetNodes(BTreeMap::from([(broker, node)]));
                self.raft.change_membership(moved, true).await?;
            }
            Some(_) => {}
        }
        Ok(())
    }

    fn voters_missing(&self) -> usize {
        let wanted = voters_wanted(self.nodes().len(), self.voters_max);
        wanted.saturating_sub(self.voters().len())
    }

    async fn add_voters(&self) -> Result<(), ChangeError> {
        let _one = self.changing.lock().await;
        let (missing, learners) = (self.voters_missing(), self.learners_with_log());
        if missing > 0 && learners.len() >= missing {
            let next = learners.into_iter().take(missing).collect();
            let more = ChangeMembers::AddVoterIds(next);
            self.raft.change_membership(more, true).await?;
        }
        Ok(())
    }

    /// Comes back once enough learners have the log to vote.
    async fn have_caught_up(&self) {
        let mut metrics = self.raft.metrics();
        while self.learners_with_log().len() < self.voters_missing() {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Members without a vote that hold all of the log but its last entries, as far as this one knows, which leads.
    fn learners_with_log(&self) -> BTreeSet<u64> {
        let voters = self.voters();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let end = metrics.last_log_index.unwrap_or(0);
        let matched = metrics.replication.iter().flatten();
        let near = matched.filter(|(_, log)| {
            log.is_some_and(|log| log.index.saturating_add(LAG_ENTRIES_MAX) >= end)
        });
        let near = near.map(|(id, _)| *id);
        near.filter(|id| !voters.contains(id)).collect()
    }

    /// Lets others vote where that is better, see [`choose_voters`], and those go who have left for good. Only whoever
    /// leads the group can.
    pub(crate) async fn spread_voters(&self, brokers: &[Candidate]) {
        let Ok(_one) = self.changing.try_lock() else {
            return;
        };
        let (nodes, voters) = (self.nodes(), self.voters());
        let known = brokers.iter().filter(|it| nodes.contains_key(&it.broker));
        let known: Vec<&Candidate> = known.collect();
        // Whoever has not started yet has no zone on record: another one's vote cannot be judged without it.
        if !voters
            .iter()
            .all(|id| known.iter().any(|it| it.broker == *id))
        {
            return;
        }
        let (left, staying): (Vec<&Candidate>, Vec<&Candidate>) =
            known.into_iter().partition(|it| it.has_left);
        let wanted = choose_voters(&staying, &voters, self.voters_max);
        if wanted.is_empty() {
            return;
        }
        let learners = self.learners_with_log();
        let is_ready = |id: &u64| voters.contains(id) || learners.contains(id);
        if !wanted.iter().all(is_ready) {
            return;
        }
        // Whoever led before may have died between the two steps of a change.
        if wanted != voters || self.is_between_sets() {
            tracing::info!(?voters, ?wanted, "others decide who leads what");
            let changed = self.raft.change_membership(wanted, true).await;
            if let Err(error) = changed {
                tracing::debug!(%error, "those who decide stay the same");
                return;
            }
        }
        let left: BTreeSet<u64> = left.iter().map(|it| it.broker).collect();
        if !left.is_empty() {
            let gone = ChangeMembers::RemoveNodes(left.clone());
            match self.raft.change_membership(gone, true).await {
                Ok(_) => {
                    tracing::info!(brokers = ?left, "decommissioned brokers belong to the cluster no more")
                }
                Err(error) => tracing::debug!(%error, "decommissioned brokers stay"),
            }
        }
    }

    fn is_between_sets(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        membership.get_joint_config().len() > 1
    }

    /// Where every member is reached.
    pub(crate) fn nodes(&self) -> BTreeMap<u64, BasicNode> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership_config.nodes();
        nodes.map(|(id, node)| (*id, node.clone())).collect()
    }

    /// Who votes.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.voter_ids().collect()
    }
}

/// A broker that could vote.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// Its number.
    pub broker: u64,
    /// Its zone.
    pub zone: String,
    /// Whether it lives.
    pub is_live: bool,
    /// Whether it was decommissioned, keeps nothing and is switched off.
    pub has_left: bool,
}

/// Who is to vote: living ones first, in as many zones as there are, so that the loss of one zone takes as few as possible;
/// of equal ones those who vote already.
fn choose_voters(
    candidates: &[&Candidate],
    voters: &BTreeSet<u64>,
    voters_max: usize,
) -> BTreeSet<u64> {
    let count = voters_wanted(candidates.len(), voters_max);
    let mut chosen: Vec<&Candidate> = Vec::new();
    while chosen.len() < count {
        let left = candidates
            .iter()
            .filter(|it| !chosen.iter().any(|one| one.broker == it.broker));
        let next = left.min_by_key(|it| {
            let in_zone = chosen.iter().filter(|one| one.zone == it.zone).count();
            (
                !it.is_live,
                in_zone,
                !voters.contains(&it.broker),
                it.broker,
            )
        });
        match next {
            Some(next) => chosen.push(next),
            None => break,
        }
    }
    chosen.iter().map(|it| it.broker).collect()
}

/// How many of so many brokers vote: the largest odd number, up to the most that may.
fn voters_wanted(brokers: usize, voters_max: usize) -> usize {
    let most = brokers.min(voters_max);
    most - usize::from(most.is_multiple_of(2) && most > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(zones: &str, dead: &[u64]) -> Vec<Candidate> {
        let broker = |(broker, zone): (u64, char)| Candidate {
            broker,
            zone: zone.to_string(),
            is_live: !dead.contains(&broker),
            has_left: false,
        };
        (1..).zip(zones.chars()).map(broker).collect()
    }

    fn chosen(candidates: &[Candidate], voters: &[u64]) -> Vec<u64> {
        let candidates: Vec<&Candidate> = candidates.iter().collect();
        let voters = voters.iter().copied().collect();
        choose_voters(&candidates, &voters, 3).into_iter().collect()
    }

    #[test]
    fn each_zone_votes_once_where_there_are_enough() {
        // Those that came first stand in two zones.
        assert_eq!(chosen(&brokers("aabbcc", &[]), &[1, 2, 3]), [1, 3, 5]);
        // Nothing changes without need.
        assert_eq!(chosen(&brokers("aabbcc", &[]), &[2, 4, 6]), [2, 4, 6]);
        assert_eq!(chosen(&brokers("abc", &[2]), &[1, 2, 3]), [1, 2, 3]);
    }

    #[test]
    fn a_dead_voter_is_replaced_by_one_of_its_zone() {
        assert_eq!(chosen(&brokers("aabbcc", &[4]), &[2, 4, 6]), [2, 3, 6]);
        // With its zone gone another one has two.
        assert_eq!(chosen(&brokers("abcabc", &[2, 5]), &[1, 2, 3]), [1, 3, 4]);
    }

    #[test]
    fn an_odd_number_votes() {
        let wanted: Vec<usize> = (0..8).map(|brokers| voters_wanted(brokers, 5)).collect();
        assert_eq!(wanted, [0, 1, 1, 3, 3, 5, 5, 5]);
        assert_eq!(voters_wanted(9, 3), 3);
    }
}
