//! OffsetDelete (KIP-496): deletes committed offsets of a consumer group.
//!
//! Offsets of subscribed topics cannot be deleted. Subscriptions are part of the member metadata,
//! which is opaque to the engine. The group is therefore described first, and the deletion applies
//! only if the group has not changed since.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::catalog::{Catalog, resolve_partition};
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::{GroupKind, Rejection};
use corelog_engine::request::{DeleteOffsets, GroupDescription, GroupState, PartitionResults};
use corelog_engine::tenant::TopicAccess;
use corelog_wire::consumer_protocol::subscription_topics;
use corelog_wire::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic, WireString,
};

use super::TopicKey;
use super::groups::{group_error_code, result_code};

/// The protocol type of consumer groups.
const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// A partition number from the request and the result of resolving it.
type ResolvedPartition = (i32, Result<PartitionId, Rejection>);

/// The offsets to delete and the per-partition errors found so far.
#[derive(Debug)]
pub struct OffsetDeletePlan {
    topics: Vec<(WireString, Vec<ResolvedPartition>)>,
}

impl OffsetDeletePlan {
    /// Resolves a request.
    pub fn from_request(request: &OffsetDeleteRequest, catalog: Catalog<'_>) -> Self {
        let topic = |topic: &corelog_wire::OffsetDeleteRequestTopic| {
            let key = TopicKey::Name(topic.name.detached());
            let found = catalog.topic_for(TopicAccess::Read, &key);
            let resolve = |partition: &corelog_wire::OffsetDeleteRequestPartition| {
                let index = partition.partition_index;
                (
                    index,
                    found.and_then(|topic| resolve_partition(topic, index)),
                )
            };
            (key.name(), topic.partitions.iter().map(resolve).collect())
        };
        Self {
            topics: request.topics.iter().map(topic).collect(),
        }
    }

    /// Builds the coordinator request from the group's description. Partitions of subscribed topics
    /// are marked as rejected.
    ///
    /// # Errors
    /// A request-level error if the group does not exist, is a share group, is preparing a rebalance,
    /// or has members whose subscriptions cannot be decoded.
    pub fn action(&mut self, group: &GroupDescription) -> Result<DeleteOffsets, Rejection> {
        if group.group_type == GroupType::Share {
            return Err(Rejection::WrongGroupType(Some(GroupKind::Share)));
        }
        let generation = match group.state {
            GroupState::Dead => return Err(Rejection::GroupIdNotFound),
            GroupState::PreparingRebalance => return Err(Rejection::RebalanceInProgress),
            GroupState::Empty => None,
            GroupState::CompletingRebalance
            | GroupState::Stable
            | GroupState::Assigning
            | GroupState::Reconciling => {
                let requested = self.topics.iter().map(|(name, _)| name.as_str());
                let subscribed = subscribed_topics(group, &requested.collect())?;
                for (name, entries) in &mut self.topics {
                    if subscribed.contains(name.as_str()) {
                        for (_, resolved) in entries {
                            *resolved = resolved.and(Err(Rejection::GroupSubscribedToTopic));
                        }
                    }
                }
                Some(group.generation)
            }
        };
        let entries = self.topics.iter().flat_map(|(_, entries)| entries);
        let partitions = entries.filter_map(|(_, resolved)| resolved.ok());
        Ok(DeleteOffsets(partitions.collect(), generation))
    }

    /// Builds the response from the coordinator's result.
    pub fn response(self, results: PartitionResults) -> OffsetDeleteResponse {
        let outcomes = BTreeMap::from_iter(results);
        let partition = |(partition_index, resolved): ResolvedPartition| {
            let unknown = Err(Rejection::CoordinatorUnavailable);
            let outcome = resolved.and_then(|id| outcomes.get(&id).copied().unwrap_or(unknown));
            OffsetDeleteResponsePartition {
                partition_index,
                error_code: result_code(outcome),
            }
        };
        let topic =
            |(name, entries): (WireString, Vec<ResolvedPartition>)| OffsetDeleteResponseTopic {
                name,
                partitions: entries.into_iter().map(partition).collect(),
            };
        OffsetDeleteResponse {
            topics: self.topics.into_iter().map(topic).collect(),
            ..OffsetDeleteResponse::default()
        }
    }
}

/// Builds a response with a request-level error.
pub fn error_response(rejection: Rejection) -> OffsetDeleteResponse {
    OffsetDeleteResponse {
        error_code: group_error_code(rejection),
        ..OffsetDeleteResponse::default()
    }
}

/// The topics among `requested` that a group's members have subscribed to.
fn subscribed_topics(
    group: &GroupDescription,
    requested: &BTreeSet<&str>,
) -> Result<BTreeSet<String>, Rejection> {
    if group.protocol_type != CONSUMER_PROTOCOL_TYPE {
        return Err(Rejection::NonEmptyGroup);
    }
    let mut subscribed = BTreeSet::new();
    for member in &group.members {
        for name in subscription_topics(&member.metadata).map_err(|_| Rejection::NonEmptyGroup)? {
            let name = name.map_err(|_| Rejection::NonEmptyGroup)?;
            if requested.contains(name.as_str()) {
                subscribed.insert(name);
            }
        }
    }
    Ok(subscribed)
}
