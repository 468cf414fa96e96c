//! Passes the Raft leadership to another voter (Ongaro's thesis, 2014, 3.10: "Leadership transfer extension").
//!
//! openraft's followers do not vote during the leader's lease unless they campaign themselves. The leader therefore asks every
//! suitable voter to campaign, and [`crate::early_election`] staggers them.

use std::time::Duration;

use corelog_base::ids::BrokerId;
use corelog_metadata::{Broker, FeatureLevel, Image};
use openraft::{BasicNode, RaftMetrics};
use tokio::task::JoinSet;

use crate::handshake::ConnectionKind;
use crate::network::Network;
use crate::rpc::Request;

/// A voter that lacks more entries would depose the leader without being able to succeed it.
pub(crate) const LAG_ENTRIES_MAX: u64 = 8;

/// Covers all rounds of a campaign.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_secs(5);

/// The voters that may succeed this member. Empty unless it is the leader. They lack at most `lag_max` entries.
pub(crate) fn successors(
    metrics: &RaftMetrics<u64, BasicNode>,
    image: &Image,
    lag_max: u64,
) -> Vec<(u64, BasicNode)> {
    let is_supported = image.feature_level() >= FeatureLevel::OPERATIONS;
    let Some(matched) = metrics.replication.as_ref().filter(|_| is_supported) else {
        return Vec::new();
    };
    let broker = |id: u64| image.broker(BrokerId(u32::try_from(id).ok()?));
    let own_exclusion = broker(metrics.id).and_then(Broker::leader_exclusion);
    let is_preferable = |other: &Broker| {
        let exclusion = other.leader_exclusion();
        !other.fenced && (exclusion.is_none() || exclusion < own_exclusion)
    };
    let is_current = |id: &u64| {
        let last = matched.get(id).copied().flatten();
        last.map(|last| last.index.saturating_add(lag_max)) >= metrics.last_log_index
    };
    let membership = metrics.membership_config.membership();
    membership
        .voter_ids()
        .filter(|id| *id != metrics.id && is_current(id) && broker(*id).is_some_and(is_preferable))
        .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
        .collect()
}

/// Asks the voters to campaign, and waits until they have.
pub(crate) async fn request_campaigns(network: &Network, voters: Vec<(u64, BasicNode)>) {
    let mut calls = JoinSet::new();
    for (id, node) in voters {
        if let Some(client) = network.member_client(id, &node, ConnectionKind::Consensus) {
            tracing::info!(broker = id, "asking a voter to take over as controller");
            calls.spawn(async move { client.call(&Request::Campaign, CAMPAIGN_TIMEOUT).await });
        }
    }
    while calls.join_next().await.is_some() {}
}
