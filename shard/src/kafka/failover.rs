//! Delays Metadata and FindCoordinator responses while a requested partition is failing over
//! ([`corelog_engine::failover`]).

use std::collections::BTreeSet;

use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::Topic;
use corelog_net::kafka::cluster::CoordinatorKind;
use corelog_wire::{FindCoordinatorRequest, MetadataRequest};

use super::call::{Call, Pending};
use super::cluster::{self, KEY_LIST_FROM, topic_key};

/// A request whose response names partition leaders.
pub(super) trait LeaderLookup: 'static {
    /// The partitions in the response, without duplicates.
    fn partitions(&self, call: &Call) -> Vec<PartitionId>;

    /// Responds from the current metadata image.
    fn respond(self, call: Call) -> Pending;
}

/// Responds once no requested partition is failing over, or when the failover window ends.
pub(super) fn after_failover(call: Call, request: impl LeaderLookup) -> Pending {
    let Some(deadline) = call.service.failover_deadline() else {
        return request.respond(call);
    };
    // Runs at the head of the connection's queue, so a connection holds one list of partitions at a time.
    Pending::deferred(async move {
        let partitions = request.partitions(&call);
        call.service.wait_for_failover(partitions, deadline).await;
        match request.respond(call) {
            Pending::Ready(response) => response,
            Pending::Deferred(response) => response.await,
        }
    })
}

impl LeaderLookup for MetadataRequest {
    fn partitions(&self, call: &Call) -> Vec<PartitionId> {
        call.service.catalog(|catalog| {
            let mut topics: Vec<&Topic> = if self.requests_all_topics(call.version) {
                catalog.topics().collect()
            } else {
                let keys = self.topics.iter().flatten().map(topic_key);
                keys.filter_map(|key| catalog.unaudited().topic(&key).ok())
                    .collect()
            };
            let mut seen = BTreeSet::new();
            topics.retain(|topic| seen.insert(topic.id));
            let partitions = topics.into_iter().flat_map(Topic::iter);
            partitions.map(|(id, _)| id).collect()
        })
    }

    fn respond(self, call: Call) -> Pending {
        cluster::metadata(call, self)
    }
}

impl LeaderLookup for FindCoordinatorRequest {
    fn partitions(&self, call: &Call) -> Vec<PartitionId> {
        let single = (call.version < KEY_LIST_FROM).then_some(&self.key);
        let keys = self.coordinator_keys.iter().chain(single);
        let partitions: BTreeSet<_> = keys
            .filter_map(|key| match CoordinatorKind::from_code(self.key_type) {
                CoordinatorKind::Group => call.service.coordinator(key).ok(),
                CoordinatorKind::Transaction => call.service.transaction_coordinator(key),
                CoordinatorKind::Other => None,
            })
            .collect();
        partitions.into_iter().collect()
    }

    fn respond(self, call: Call) -> Pending {
        cluster::find_coordinator(call, self)
    }
}
