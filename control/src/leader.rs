//! Tracks the leader of the Raft group.

use std::time::Duration;

use corelog_base::ids::BrokerId;
use openraft::{BasicNode, Raft, RaftMetrics};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::types::TypeConfig;

/// A leader that no quorum has acknowledged for this many milliseconds stops reporting itself as
/// leader. By then the other voters have elected a successor if they can.
const QUORUM_TIMEOUT_MS: u64 = 2_000;

fn has_other_voters(metrics: &RaftMetrics<u64, BasicNode>) -> bool {
    metrics.membership_config.voter_ids().nth(1).is_some()
}

/// The Raft leader as known to this member. Returns `None` on a leader that has lost contact with
/// its quorum: it cannot commit, and a successor may have been elected.
pub(crate) fn leader(metrics: &RaftMetrics<u64, BasicNode>) -> Option<BrokerId> {
    let is_leader = metrics.current_leader == Some(metrics.id);
    let since_ack_ms = metrics.millis_since_quorum_ack.unwrap_or(0);
    if is_leader && has_other_voters(metrics) && since_ack_ms > QUORUM_TIMEOUT_MS {
        return None;
    }
    let leader = metrics.current_leader?;
    u32::try_from(leader).ok().map(BrokerId)
}

/// Publishes every leader change to `leader_tx`.
pub(crate) async fn watch_leader(
    raft: Raft<TypeConfig>,
    leader_tx: watch::Sender<Option<BrokerId>>,
) {
    let mut metrics = raft.metrics();
    let quorum_timeout = Duration::from_millis(QUORUM_TIMEOUT_MS);
    loop {
        let leader = leader(&metrics.borrow_and_update());
        leader_tx.send_if_modified(|known| {
            let has_changed = *known != leader;
            *known = leader;
            has_changed
        });
        // A healthy leader updates its metrics continuously. Otherwise it has stalled, for example
        // on a full disk.
        match timeout(quorum_timeout, metrics.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                let is_leader = {
                    let metrics = metrics.borrow();
                    metrics.current_leader == Some(metrics.id) && has_other_voters(&metrics)
                };
                if is_leader {
                    leader_tx.send_if_modified(|known| known.take().is_some());
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}
