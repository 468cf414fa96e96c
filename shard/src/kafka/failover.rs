//! Delays Metadata and FindCoordinator responses while a requested partition is failing over
//! ([`corelog_engine::failover`]).

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_engine::admission::Action;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{Image, Topic};
use corelog_runtime::sleep;
use corelog_wire::{FindCoordinatorRequest, MetadataRequest};

use super::call::{Call, Pending};
use super::cluster::{self, KEY_LIST_FROM, topic_key};
use crate::counters::Counter;

/// How often a delayed request checks the metadata image.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A request whose response names partition leaders.
pub(super) trait LeaderLookup: 'static {
    /// The partitions in the response, without duplicates.
    fn partitions(&self, call: &Call, image: &Image) -> Vec<PartitionId>;

    /// Responds from the current metadata image.
    fn respond(self, call: Call) -> Pending;
}

/// Responds once no requested partition is failing over, or when the failover window ends.
pub(super) fn after_failover(call: Call, request: impl LeaderLookup) -> Pending {
    let shard = &call.shard;
    let Some(deadline) = shard.failovers.borrow().deadline(shard.now().monotonic) else {
        return request.respond(call);
    };
    // Runs at the head of the connection's queue, so a connection holds one list of partitions at a time.
    Pending::deferred(async move {
        let shard = &call.shard;
        let mut pending = shard.image(|image| request.partitions(&call, image));
        let is_pending = |id: &PartitionId| {
            let now = shard.now().monotonic;
            now < deadline
                && shard.image(|image| shard.failovers.borrow().is_pending(image, *id, now))
        };
        pending.retain(is_pending);
        if !pending.is_empty() {
            shard.counters.increment(Counter::FailoverWait);
        }
        for id in &pending {
            while is_pending(id) && !shard.is_stopping() {
                sleep(POLL_INTERVAL).await;
            }
        }
        match request.respond(call) {
            Pending::Ready(response) => response,
            Pending::Deferred(response) => response.await,
        }
    })
}

impl LeaderLookup for MetadataRequest {
    fn partitions(&self, call: &Call, image: &Image) -> Vec<PartitionId> {
        let mut topics: Vec<&Topic> = if self.requests_all_topics(call.version) {
            image.topics_of(call.tenant()).collect()
        } else {
            let requested = self.topics.iter().flatten();
            requested
                .filter_map(|topic| topic_key(topic).find(image, call.tenant()).ok())
                .collect()
        };
        let mut seen = BTreeSet::new();
        topics.retain(|topic| {
            seen.insert(topic.id) && call.authorize(Action::ReadTopic(&topic.name)).is_ok()
        });
        topics
            .into_iter()
            .flat_map(Topic::iter)
            .map(|(id, _)| id)
            .collect()
    }

    fn respond(self, call: Call) -> Pending {
        cluster::metadata(call, self)
    }
}

impl LeaderLookup for FindCoordinatorRequest {
    fn partitions(&self, call: &Call, image: &Image) -> Vec<PartitionId> {
        let single = (call.version < KEY_LIST_FROM).then_some(&self.key);
        let groups = self.coordinator_keys.iter().chain(single);
        let allowed = groups.filter(|group| call.authorize(Action::UseGroup(group)).is_ok());
        let partitions: BTreeSet<_> = allowed
            .filter_map(|group| image.group_coordinator(group))
            .collect();
        partitions.into_iter().collect()
    }

    fn respond(self, call: Call) -> Pending {
        cluster::find_coordinator(call, self)
    }
}
