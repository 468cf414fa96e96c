//! Starts a Raft election as soon as the leader's process is known to have exited, instead of after the election timeout.
//!
//! Raft is safe whenever an election starts, so this affects availability only. If it elects no leader, the timeout still does.

use std::io::ErrorKind;
use std::time::Duration;

use corelog_base::ids::BrokerId;
use openraft::Raft;
use tokio::time::{Instant, sleep_until, timeout};

use crate::handshake::ConnectionKind;
use crate::rpc_client::{Identity, connect};
use crate::types::TypeConfig;

/// Timeout for the connection attempt that confirms the exit.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// When voters campaign: the start of each round and the delay between voters in order of id, in milliseconds.
///
/// openraft rejects vote requests during the old leader's lease, but a candidate has given up that lease, and within a term it
/// yields to a higher id. The last voter therefore wins the first round unless its log is behind. The second round leaves each
/// voter time to win on its own.
const ROUNDS_MS: [(u64, u64); 2] = [(0, 15), (130, 100)];

/// Campaigns if `disconnected` is the current leader and no longer accepts connections.
pub(crate) async fn replace_exited_leader(
    raft: &Raft<TypeConfig>,
    identity: &Identity,
    disconnected: BrokerId,
) {
    let leader = u64::from(disconnected.get());
    let before = raft.metrics().borrow().clone();
    let membership = before.membership_config.membership();
    let rank = membership
        .voter_ids()
        .filter(|id| *id != leader)
        .position(|id| id == before.id);
    let (Some(rank), Some(node)) = (rank, membership.get_node(&leader)) else {
        return;
    };
    if before.current_leader != Some(leader) || !has_exited(&node.addr, identity).await {
        return;
    }
    tracing::info!(
        broker = leader,
        "controller has exited; starting an election"
    );
    let start = Instant::now();
    for (round_ms, stagger_ms) in ROUNDS_MS {
        sleep_until(start + Duration::from_millis(round_ms + stagger_ms * rank as u64)).await;
        let vote = raft.metrics().borrow().vote;
        let has_successor = vote.is_committed() && vote != before.vote;
        if has_successor || raft.trigger().elect().await.is_err() {
            return;
        }
    }
}

/// One broken connection is not enough evidence: a needless campaign would depose a healthy leader.
async fn has_exited(address: &str, identity: &Identity) -> bool {
    let probe = timeout(
        PROBE_TIMEOUT,
        connect(address, identity, ConnectionKind::Consensus),
    )
    .await;
    // The listener of an exiting process resets the connections in its backlog.
    matches!(probe, Ok(Err(error)) if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset))
}
