//! Replication progress of the metadata log, as the Raft leader sees it.

use std::time::Duration;

use openraft::Raft;
use serde::{Deserialize, Serialize};

use crate::error::ControlError;
use crate::handshake::ConnectionKind;
use crate::network::Network;
use crate::rpc::{Request, Response};
use crate::types::TypeConfig;

/// Timeout for the leader to confirm its leadership with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the metadata quorum. Offsets count log entries and are exclusive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QuorumDescription {
    /// The broker id of the leader.
    pub leader: u64,
    /// The leader's Raft term.
    pub term: u64,
    /// The end of the entries that the leader has committed and applied.
    pub high_watermark: u64,
    /// All voters and learners, ordered by broker id.
    pub members: Vec<QuorumMember>,
}

/// One member of the metadata quorum.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QuorumMember {
    /// The broker id.
    pub broker: u64,
    /// Whether the member is a voter rather than a learner.
    pub is_voter: bool,
    /// The end of the member's log, or `None` if the member has not responded to this leader.
    pub log_end_offset: Option<u64>,
}

/// Describes the quorum if this member leads it and a majority confirms that.
pub(crate) async fn describe_as_leader(raft: &Raft<TypeConfig>) -> Option<QuorumDescription> {
    let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, raft.ensure_linearizable());
    confirmed.await.ok()?.ok()?;
    let metrics = raft.metrics().borrow().clone();
    let matched = metrics.replication?;
    let membership = metrics.membership_config;
    let members = membership.nodes().map(|(&broker, _)| QuorumMember {
        broker,
        is_voter: membership.voter_ids().any(|voter| voter == broker),
        log_end_offset: matched
            .get(&broker)
            .and_then(|last| Some(last.as_ref()?.index + 1)),
    });
    Some(QuorumDescription {
        leader: metrics.id,
        term: metrics.current_term,
        high_watermark: metrics.last_applied.map_or(0, |last| last.index + 1),
        members: members.collect(),
    })
}

/// Describes the quorum, forwarding the request to the leader if necessary.
pub(crate) async fn describe(
    raft: &Raft<TypeConfig>,
    network: &Network,
) -> Result<QuorumDescription, ControlError> {
    let metrics = raft.metrics().borrow().clone();
    let described = async {
        let leader = metrics.current_leader?;
        if leader == metrics.id {
            return describe_as_leader(raft).await;
        }
        let node = metrics.membership_config.membership().get_node(&leader)?;
        let client = network.client(&node.addr, ConnectionKind::Messages)?;
        match client
            .call(&Request::DescribeQuorum, 2 * CONFIRM_TIMEOUT)
            .await
        {
            Ok(Response::Quorum(described)) => described,
            _ => None,
        }
    };
    let no_leader = || ControlError::Unreachable("no controller has a quorum".into());
    described.await.ok_or_else(no_leader)
}
