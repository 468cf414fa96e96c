//! Delays responses that name a leader while a requested partition is failing over
//! ([`corelog_engine::failover`]).
//!
//! The waits run at the head of the connection's queue, so a connection holds one list of partitions at a time.

use std::collections::BTreeSet;

use corelog_engine::failover::WINDOW_MS;
use corelog_engine::metadata::Leadership;
use corelog_engine::time::Monotonic;
use corelog_net::kafka::cluster::CoordinatorKind;
use corelog_net::kafka::{Node, TopicKey};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::WireString;

use crate::kafka::call::Call;

/// Waits until no partition of the topics is failing over, or until the failover window ends.
pub(crate) async fn wait_for_topics(call: &Call, topics: impl Iterator<Item = TopicKey>) {
    let Some(deadline) = call.service.cluster().failover_deadline() else {
        return;
    };
    let mut partitions = Vec::new();
    for key in topics {
        consume_budget().await;
        call.service.catalog(|catalog| {
            if let Ok(topic) = catalog.unaudited().topic(&key) {
                partitions.extend(topic.iter().map(|(id, _)| id));
            }
        });
    }
    call.service
        .cluster()
        .wait_for_failover(partitions, deadline)
        .await;
}

/// Like [`wait_for_topics`], for the coordinators of groups or transactional ids.
pub(crate) async fn wait_for_coordinators(call: &Call, kind: CoordinatorKind, keys: &[WireString]) {
    let Some(deadline) = call.service.cluster().failover_deadline() else {
        return;
    };
    let mut partitions = BTreeSet::new();
    for key in keys {
        consume_budget().await;
        partitions.extend(match kind {
            CoordinatorKind::Group => call.service.coordinator(key).ok(),
            CoordinatorKind::Transaction => call.service.transactions().coordinator(key),
            CoordinatorKind::Other => None,
        });
    }
    let partitions = partitions.into_iter().collect();
    call.service
        .cluster()
        .wait_for_failover(partitions, deadline)
        .await;
}

/// Delays a NOT_LEADER_OR_FOLLOWER until the next leader is ready, for at most the failover window after `since`. Clients follow
/// a hint with a newer epoch immediately, and otherwise back off.
pub(crate) async fn wait_for_leader(call: &Call, topic: &TopicKey, index: i32, since: Monotonic) {
    if !call.service.is_standalone()
        && let Ok(id) = call.service.partitions().find(topic, index)
    {
        let cluster = call.service.cluster();
        // Boxing keeps the state of this rare case out of every request's future.
        Box::pin(cluster.wait_for_leader_change(id, since.plus_ms(WINDOW_MS))).await;
    }
}

/// Returns the partition's leader node and leader epoch.
pub(crate) fn current_leader(call: &Call, topic: &TopicKey, index: i32) -> Option<(Node, i32)> {
    let partition = call.service.partitions().find(topic, index).ok()?;
    call.service.catalog(|catalog| {
        let placement = catalog.placement();
        let metadata = placement.partition(partition)?;
        let replica = placement.replica(partition, metadata.leader)?;
        let node = call
            .addressing
            .node(placement, replica.broker, replica.core)?;
        // During an election, the latest epoch belongs to the next leader. If it were reported with
        // the old leader, clients would ignore the new leader's update.
        let epoch = match metadata.leadership {
            Leadership::Vacant => metadata.established_epoch,
            Leadership::Held { .. } => metadata.leader_epoch,
        };
        Some((node, epoch.to_wire()))
    })
}
