//! Raft membership changes.
//!
//! Every broker replicates the metadata log, and one, three or five of them vote. An even number of
//! voters tolerates no more failures than the odd number below it, so the first brokers to join
//! become voters and learners are promoted in pairs. A broker that was decommissioned and stopped
//! is removed; it rejoins if it starts again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Raft};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::rpc::Response;
use crate::types::TypeConfig;
use crate::validation::Acknowledged;

/// A joining broker may be promoted immediately if it catches up within this time. Otherwise it is
/// promoted later.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum lag, in entries, at which a learner counts as caught up.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Performs membership changes one at a time.
#[derive(Clone)]
pub(crate) struct Members {
    raft: Raft<TypeConfig>,
    voters_max: usize,
    change_lock: Arc<Mutex<()>>,
    acknowledged: Acknowledged,
}

type ChangeError = RaftError<u64, ClientWriteError<u64, BasicNode>>;

impl Members {
    pub(crate) fn new(
        raft: Raft<TypeConfig>,
        voters_max: usize,
        acknowledged: Acknowledged,
    ) -> Self {
        Self {
            raft,
            voters_max,
            change_lock: Arc::default(),
            acknowledged,
        }
    }

    /// Removes a broker that has lost its state, so that it neither votes twice in a term nor
    /// counts toward the quorum for entries it has lost. Requires a quorum of the other voters.
    pub(crate) async fn remove(&self, broker: u64) -> Response {
        let _guard = self.change_lock.lock().await;
        if let Err(error) = self.raft.ensure_linearizable().await {
            return match error {
                RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to)) => {
                    Response::NotLeader(to.leader_node.map(|node| node.addr))
                }
                error => Response::Failed(error.to_string()),
            };
        }
        let ids = BTreeSet::from([broker]);
        let change = match (
            self.nodes().contains_key(&broker),
            self.voters().contains(&broker),
        ) {
            (false, _) => return Response::Removed,
            (true, true) => ChangeMembers::RemoveVoters(ids),
            (true, false) => ChangeMembers::RemoveNodes(ids),
        };
        match self.raft.change_membership(change, false).await {
            Ok(_) => Response::Removed,
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    /// Adds a broker as a learner, or updates its address. It is promoted only if voters are
    /// missing and it has caught up, because a quorum that depends on an unreachable member could
    /// never commit again.
    pub(crate) async fn join(&self, broker: u64, address: String) -> Response {
        let joined = async {
            self.add_or_update(broker, BasicNode::new(address)).await?;
            if self.voters_missing() > 0 {
                let _ = timeout(CATCH_UP_TIMEOUT, self.wait_for_learners()).await;
            }
            self.add_voters().await
        };
        match joined.await {
            Ok(()) => Response::Joined,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Response::NotLeader(to.leader_node.map(|node| node.addr))
            }
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    async fn add_or_update(&self, broker: u64, node: BasicNode) -> Result<(), ChangeError> {
        let _guard = self.change_lock.lock().await;
        match self.nodes().get(&broker) {
            // Do not wait for replication under the lock: a learner that crashed would block all
            // other changes.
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
        let target = target_voter_count(self.nodes().len(), self.voters_max);
        target.saturating_sub(self.voters().len())
    }

    async fn add_voters(&self) -> Result<(), ChangeError> {
        let _guard = self.change_lock.lock().await;
        let (missing, learners) = (self.voters_missing(), self.caught_up_learners());
        if missing > 0 && learners.len() >= missing {
            let next = learners.into_iter().take(missing).collect();
            let change = ChangeMembers::AddVoterIds(next);
            self.raft.change_membership(change, true).await?;
        }
        Ok(())
    }

    /// Waits until enough learners have caught up to replace the missing voters.
    async fn wait_for_learners(&self) {
        let mut metrics = self.raft.metrics();
        while self.caught_up_learners().len() < self.voters_missing() {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// The learners within [`LAG_ENTRIES_MAX`] entries of the log end. Empty unless this member is
    /// the leader.
    fn caught_up_learners(&self) -> BTreeSet<u64> {
        let voters = self.voters();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let end = metrics.last_log_index.unwrap_or(0);
        let matched = metrics.replication.iter().flatten();
        let caught_up = matched.filter(|(_, log)| {
            log.is_some_and(|log| log.index.saturating_add(LAG_ENTRIES_MAX) >= end)
        });
        let caught_up = caught_up.map(|(id, _)| *id);
        caught_up.filter(|id| !voters.contains(id)).collect()
    }

    /// Applies the result of [`choose_voters`] and removes decommissioned brokers. Succeeds only on
    /// the leader.
    pub(crate) async fn rebalance_voters(&self, brokers: &[Candidate]) {
        let Ok(_guard) = self.change_lock.try_lock() else {
            return;
        };
        let (nodes, voters) = (self.nodes(), self.voters());
        let known = brokers
            .iter()
            .filter(|candidate| nodes.contains_key(&candidate.broker));
        let known: Vec<&Candidate> = known.collect();
        // The choice depends on the zones of all voters, and a voter has none until it has
        // registered.
        if !voters
            .iter()
            .all(|id| known.iter().any(|candidate| candidate.broker == *id))
        {
            return;
        }
        let (decommissioned, staying): (Vec<&Candidate>, Vec<&Candidate>) =
            known.into_iter().partition(|candidate| candidate.has_left);
        let target = choose_voters(&staying, &voters, self.voters_max);
        if target.is_empty() {
            return;
        }
        let learners = self.caught_up_learners();
        let is_ready = |id: &u64| voters.contains(id) || learners.contains(id);
        if !target.iter().all(is_ready) {
            return;
        }
        // The previous leader may have failed during joint consensus.
        if target != voters || self.is_joint_consensus() {
            tracing::info!(?voters, ?target, "changing the voters of the control plane");
            let changed = self.raft.change_membership(target, true).await;
            if let Err(error) = changed {
                tracing::debug!(%error, "failed to change the voters");
                return;
            }
        }
        let decommissioned: BTreeSet<u64> = decommissioned
            .iter()
            .map(|candidate| candidate.broker)
            .collect();
        if !decommissioned.is_empty() {
            let change = ChangeMembers::RemoveNodes(decommissioned.clone());
            match self.raft.change_membership(change, true).await {
                Ok(_) => {
                    tracing::info!(brokers = ?decommissioned, "removed decommissioned brokers from the cluster")
                }
                Err(error) => tracing::debug!(%error, "failed to remove decommissioned brokers"),
            }
        }
    }

    fn is_joint_consensus(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        membership.get_joint_config().len() > 1
    }

    /// The address of each member.
    pub(crate) fn nodes(&self) -> BTreeMap<u64, BasicNode> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership_config.nodes();
        nodes.map(|(id, node)| (*id, node.clone())).collect()
    }

    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.voter_ids().collect()
    }
}

/// A broker that may be chosen as a voter.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The broker id.
    pub broker: u64,
    /// The broker's zone.
    pub zone: String,
    /// Whether the broker is unfenced.
    pub is_live: bool,
    /// Whether the broker is decommissioned, hosts no replicas and has stopped.
    pub has_left: bool,
}

/// Chooses the voters. Prefers live brokers, then the zones with the fewest voters, so that a zone
/// failure affects as few as possible, and then current voters.
fn choose_voters(
    candidates: &[&Candidate],
    voters: &BTreeSet<u64>,
    voters_max: usize,
) -> BTreeSet<u64> {
    let count = target_voter_count(candidates.len(), voters_max);
    let mut chosen: Vec<&Candidate> = Vec::new();
    while chosen.len() < count {
        let remaining = candidates
            .iter()
            .filter(|candidate| !chosen.iter().any(|voter| voter.broker == candidate.broker));
        let next = remaining.min_by_key(|candidate| {
            let in_zone = chosen
                .iter()
                .filter(|voter| voter.zone == candidate.zone)
                .count();
            (
                !candidate.is_live,
                in_zone,
                !voters.contains(&candidate.broker),
                candidate.broker,
            )
        });
        match next {
            Some(next) => chosen.push(next),
            None => break,
        }
    }
    chosen.iter().map(|voter| voter.broker).collect()
}

/// The largest odd number that exceeds neither `brokers` nor `voters_max`, or zero if there is
/// none.
fn target_voter_count(brokers: usize, voters_max: usize) -> usize {
    let limit = brokers.min(voters_max);
    limit - usize::from(limit.is_multiple_of(2) && limit > 0)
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
    fn voters_are_spread_over_zones() {
        // The initial voters cover only two zones.
        assert_eq!(chosen(&brokers("aabbcc", &[]), &[1, 2, 3]), [1, 3, 5]);
        // Voters that cannot be improved are kept.
        assert_eq!(chosen(&brokers("aabbcc", &[]), &[2, 4, 6]), [2, 4, 6]);
        assert_eq!(chosen(&brokers("abc", &[2]), &[1, 2, 3]), [1, 2, 3]);
    }

    #[test]
    fn dead_voter_is_replaced_from_the_same_zone() {
        assert_eq!(chosen(&brokers("aabbcc", &[4]), &[2, 4, 6]), [2, 3, 6]);
        // If a whole zone is down, another zone gets two voters.
        assert_eq!(chosen(&brokers("abcabc", &[2, 5]), &[1, 2, 3]), [1, 3, 4]);
    }

    #[test]
    fn voter_count_is_odd() {
        let target: Vec<usize> = (0..8)
            .map(|brokers| target_voter_count(brokers, 5))
            .collect();
        assert_eq!(target, [0, 1, 1, 3, 3, 5, 5, 5]);
        assert_eq!(target_voter_count(9, 3), 3);
    }
}
