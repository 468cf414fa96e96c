//! Replication progress of the metadata log, as the Raft leader sees it.

use std::time::Duration;

use openraft::Raft;

use crate::error::ControlError;
use crate::handshake::ConnectionKind;
use crate::network::Network;
use crate::rpc::{QuorumDescription, QuorumMember, Request, Response};
use crate::types::TypeConfig;

/// Timeout for the leader to confirm its leadership with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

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
