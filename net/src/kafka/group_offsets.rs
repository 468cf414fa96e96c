//! Committed offsets of consumer groups: OffsetCommit and OffsetFetch.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::catalog::{Catalog, TopicRef, resolve_partition};
use corelog_engine::ids::{GroupOffset, LeaderEpoch, PartitionId, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, CommittedOffset, MemberFence, OffsetToCommit, PartitionResults,
};
use corelog_engine::tenant::TopicAccess;
use corelog_wire::{
    ErrorCode, OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics, Uuid, WireString,
};

use super::groups::{group_error_code, member_fence, result_code};
use super::{TopicKey, unique_by};

/// First version of both requests that identifies topics by id.
const TOPIC_IDS_MIN_VERSION: i16 = 10;
/// First version of OffsetFetch that supports multiple groups (KIP-709).
const BATCHED_GROUPS_MIN_VERSION: i16 = 8;

/// A partition number from the request and the result of resolving it.
type ResolvedPartition = (i32, Result<PartitionId, Rejection>);

type StoredOffsets = BTreeMap<PartitionId, Result<CommittedOffset, Rejection>>;

/// A resolved OffsetCommit request, with the state needed to build the response in request order.
#[derive(Debug)]
pub struct CommitPlan {
    /// The request for the group coordinator.
    pub commit: Commit,
    topics: Vec<(TopicKey, Vec<ResolvedPartition>)>,
}

impl CommitPlan {
    /// Resolves a request.
    pub fn from_request(request: &OffsetCommitRequest, version: i16, catalog: Catalog<'_>) -> Self {
        let is_member = request.generation_id_or_member_epoch >= 0
            || !request.member_id.is_empty()
            || request.group_instance_id.is_some();
        let fence = is_member.then(|| {
            member_fence(
                request.generation_id_or_member_epoch,
                &request.member_id,
                &request.group_instance_id,
            )
        });
        let mut plan = Self {
            commit: Commit {
                fence,
                offsets: Vec::new(),
                is_reset: false,
            },
            topics: Vec::with_capacity(request.topics.len()),
        };
        for topic in &request.topics {
            let key = TopicKey::new(
                &topic.name,
                topic.topic_id,
                version >= TOPIC_IDS_MIN_VERSION,
            );
            let found = catalog.topic_for(TopicAccess::Read, &key);
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let resolved = found
                    .and_then(|topic| resolve_partition(topic, partition.partition_index))
                    .map(|id| offset_to_commit(id, partition));
                let id = resolved
                    .as_ref()
                    .map(|offset| offset.partition)
                    .map_err(|rejection| *rejection);
                partitions.push((partition.partition_index, id));
                plan.commit.offsets.extend(resolved.ok());
            }
            plan.topics.push((key, partitions));
        }
        plan
    }

    /// Moves the coordinator request out of the plan.
    pub fn take_commit(&mut self) -> Commit {
        Commit {
            fence: self.commit.fence.take(),
            offsets: std::mem::take(&mut self.commit.offsets),
            is_reset: false,
        }
    }

    /// Builds the response from the coordinator's result.
    pub fn response(self, result: &Result<PartitionResults, Rejection>) -> OffsetCommitResponse {
        let outcomes: BTreeMap<_, _> = result.iter().flatten().copied().collect();
        let rejection = result
            .as_ref()
            .err()
            .copied()
            .unwrap_or(Rejection::CoordinatorUnavailable);
        let outcome = |id: &PartitionId| outcomes.get(id).copied().unwrap_or(Err(rejection));
        let partition = |(partition_index, resolved): ResolvedPartition| {
            let outcome = resolved.and_then(|id| outcome(&id));
            OffsetCommitResponsePartition {
                partition_index,
                error_code: result_code(outcome),
            }
        };
        let topic =
            |(key, partitions): (TopicKey, Vec<ResolvedPartition>)| OffsetCommitResponseTopic {
                name: key.name(),
                topic_id: key.id(),
                partitions: partitions.into_iter().map(partition).collect(),
            };
        OffsetCommitResponse {
            topics: self.topics.into_iter().map(topic).collect(),
            ..OffsetCommitResponse::default()
        }
    }
}

/// The topics that [`CommitPlan::from_request`] looks up.
pub fn committed_topics(
    request: &OffsetCommitRequest,
    version: i16,
) -> impl Iterator<Item = TopicRef<'_>> {
    request.topics.iter().map(move |topic| {
        if version >= TOPIC_IDS_MIN_VERSION {
            TopicRef::Id(TopicId(topic.topic_id.0))
        } else {
            TopicRef::Name(&topic.name)
        }
    })
}

/// Builds an OffsetCommit response with the same error for every partition.
pub fn commit_error_response(
    request: &OffsetCommitRequest,
    rejection: Rejection,
) -> OffsetCommitResponse {
    let partition =
        |partition: &corelog_wire::OffsetCommitRequestPartition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: group_error_code(rejection),
        };
    let topic = |topic: &corelog_wire::OffsetCommitRequestTopic| OffsetCommitResponseTopic {
        name: topic.name.detached(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(partition).collect(),
    };
    OffsetCommitResponse {
        topics: request.topics.iter().map(topic).collect(),
        ..OffsetCommitResponse::default()
    }
}

fn offset_to_commit(
    partition: PartitionId,
    request: &corelog_wire::OffsetCommitRequestPartition,
) -> OffsetToCommit {
    let metadata = request.committed_metadata.as_ref();
    OffsetToCommit {
        partition,
        offset: GroupOffset(request.committed_offset),
        leader_epoch: LeaderEpoch::from_wire(request.committed_leader_epoch),
        metadata: metadata.map(|text| text.to_string()).unwrap_or_default(),
    }
}

/// One group of an OffsetFetch.
#[derive(Debug)]
pub struct OffsetFetchPlan {
    /// The group.
    pub group: WireString,
    /// The member and its epoch, if a member of a consumer group sent the request (KIP-848).
    pub fence: Option<MemberFence>,
    /// The partitions whose offsets an open transaction may change.
    pub unstable: Vec<PartitionId>,
    /// The requested partitions by topic, or `None` for all.
    topics: Option<Vec<(TopicKey, Vec<i32>)>>,
    uses_topic_ids: bool,
}

/// Returns one plan per distinct group. Versions up to 7 have exactly one group.
pub fn offset_fetch_plans(request: &OffsetFetchRequest, version: i16) -> Vec<OffsetFetchPlan> {
    let uses_topic_ids = version >= TOPIC_IDS_MIN_VERSION;
    if version < BATCHED_GROUPS_MIN_VERSION {
        let topic = |topic: &corelog_wire::OffsetFetchRequestTopic| {
            (
                TopicKey::Name(topic.name.detached()),
                topic.partition_indexes.clone(),
            )
        };
        let topics = request.topics.as_ref();
        return vec![OffsetFetchPlan {
            group: request.group_id.detached(),
            fence: None,
            unstable: Vec::new(),
            topics: topics.map(|topics| topics.iter().map(topic).collect()),
            uses_topic_ids,
        }];
    }
    let topic = |topic: &corelog_wire::OffsetFetchRequestTopics| {
        let key = TopicKey::new(&topic.name, topic.topic_id, uses_topic_ids);
        (key, topic.partition_indexes.clone())
    };
    let group = |group: &corelog_wire::OffsetFetchRequestGroup| OffsetFetchPlan {
        group: group.group_id.detached(),
        fence: match &group.member_id {
            Some(id) if group.member_epoch >= 0 => {
                Some(member_fence(group.member_epoch, id, &None))
            }
            _ => None,
        },
        unstable: Vec::new(),
        topics: group
            .topics
            .as_ref()
            .map(|topics| topics.iter().map(topic).collect()),
        uses_topic_ids,
    };
    unique_by(&request.groups, |group| group.group_id.clone())
        .map(group)
        .collect()
}

impl OffsetFetchPlan {
    /// The requested topics.
    pub fn topic_keys(&self) -> impl Iterator<Item = &TopicKey> {
        self.topics.iter().flatten().map(|(key, _)| key)
    }

    /// Returns the partitions to query, or `None` for all. Unknown topics have no committed offsets
    /// and are omitted without an error.
    pub fn partitions(&self, catalog: Catalog<'_>) -> Option<Vec<PartitionId>> {
        let topics = self.topics.as_ref()?;
        let known = topics.iter().filter_map(|(key, indexes)| {
            let topic = catalog.unaudited().topic(key).ok()?;
            Some(
                indexes
                    .iter()
                    .filter_map(|index| resolve_partition(topic, *index).ok()),
            )
        });
        // The coordinator copies the metadata string for each entry.
        let mut seen = BTreeSet::new();
        Some(known.flatten().filter(|id| seen.insert(*id)).collect())
    }

    /// Builds the result for this group in the format of version 8 and later.
    pub fn response(
        self,
        catalog: Catalog<'_>,
        result: Result<Vec<CommittedOffset>, Rejection>,
    ) -> OffsetFetchResponseGroup {
        let mut response = OffsetFetchResponseGroup {
            group_id: self.group,
            ..OffsetFetchResponseGroup::default()
        };
        let stored = match result {
            Ok(stored) => stored,
            // A share group has no committed offsets.
            Err(Rejection::WrongGroupType(_)) => Vec::new(),
            Err(rejection) => {
                response.error_code = group_error_code(rejection);
                return response;
            }
        };
        let stable = stored
            .into_iter()
            .map(|committed| (committed.partition, Ok(committed)));
        let unstable = self
            .unstable
            .into_iter()
            .map(|id| (id, Err(Rejection::UnstableOffsetCommit)));
        let stored = stable.chain(unstable).collect();
        response.topics = match self.topics {
            Some(topics) => requested_offsets(topics, catalog, stored),
            None => all_offsets(catalog, stored, self.uses_topic_ids),
        };
        response
    }
}

fn requested_offsets(
    topics: Vec<(TopicKey, Vec<i32>)>,
    catalog: Catalog<'_>,
    mut by_partition: StoredOffsets,
) -> Vec<OffsetFetchResponseTopics> {
    // A repeated partition is reported once, so repetition cannot multiply its metadata string.
    let mut seen: BTreeMap<TopicKey, BTreeSet<i32>> = BTreeMap::new();
    let topic = |(key, mut indexes): (TopicKey, Vec<i32>)| {
        let seen = seen.entry(key.clone()).or_default();
        indexes.retain(|index| seen.insert(*index));
        let found = catalog.topic(&key);
        let partition = |index: i32| {
            let id = found.and_then(|topic| resolve_partition(topic, index)).ok();
            let mut partition = offset_partition(index, id.and_then(|id| by_partition.remove(&id)));
            // An unknown name merely has no offsets.
            if let Err(rejection) = &found
                && *rejection != Rejection::UnknownTopicOrPartition
            {
                partition.error_code = group_error_code(*rejection);
            }
            partition
        };
        OffsetFetchResponseTopics {
            name: key.name(),
            topic_id: key.id(),
            partitions: indexes.into_iter().map(partition).collect(),
        }
    };
    topics.into_iter().map(topic).collect()
}

fn all_offsets(
    catalog: Catalog<'_>,
    stored: StoredOffsets,
    uses_topic_ids: bool,
) -> Vec<OffsetFetchResponseTopics> {
    let mut topics = BTreeMap::new();
    for (id, offset) in stored {
        let index = i32::try_from(id.partition.0).unwrap_or(i32::MAX);
        topics
            .entry(id.topic)
            .or_insert_with(Vec::new)
            .push(offset_partition(index, Some(offset)));
    }
    let results = topics.into_iter().filter_map(|(id, partitions)| {
        // Skip deleted topics: their names are unknown, and their offsets will be removed shortly.
        let topic = catalog.topic(id).ok()?;
        Some(OffsetFetchResponseTopics {
            name: if uses_topic_ids {
                WireString::default()
            } else {
                WireString::from(topic.name.as_str())
            },
            topic_id: if uses_topic_ids {
                Uuid(*id.bytes())
            } else {
                Uuid::ZERO
            },
            partitions,
        })
    });
    results.collect()
}

fn offset_partition(
    partition_index: i32,
    stored: Option<Result<CommittedOffset, Rejection>>,
) -> OffsetFetchResponsePartitions {
    let mut partition = OffsetFetchResponsePartitions {
        partition_index,
        metadata: Some(WireString::default()),
        ..OffsetFetchResponsePartitions::default()
    };
    match stored {
        Some(Ok(stored)) => {
            partition.committed_offset = stored.offset.0;
            partition.committed_leader_epoch = stored.leader_epoch.map_or(-1, LeaderEpoch::to_wire);
            partition.metadata = Some(WireString::from(stored.metadata));
        }
        Some(Err(rejection)) => partition.error_code = group_error_code(rejection),
        None => {}
    }
    partition
}

/// Builds the OffsetFetch response in the format of `version`.
pub fn offset_fetch_response(
    groups: Vec<OffsetFetchResponseGroup>,
    plans: &[OffsetFetchTopics],
    version: i16,
) -> OffsetFetchResponse {
    if version >= BATCHED_GROUPS_MIN_VERSION {
        return OffsetFetchResponse {
            groups,
            ..OffsetFetchResponse::default()
        };
    }
    let Some(group) = groups.into_iter().next() else {
        return OffsetFetchResponse::default();
    };
    let mut topics: Vec<OffsetFetchResponseTopic> =
        group.topics.into_iter().map(to_legacy_topic).collect();
    // Version 1 has no top-level error code, so the error is reported for each partition.
    if version < 2 && !group.error_code.is_none() {
        topics = plans
            .iter()
            .flat_map(|requested| requested.error_results(group.error_code))
            .collect();
    }
    OffsetFetchResponse {
        topics,
        error_code: group.error_code,
        ..OffsetFetchResponse::default()
    }
}

fn to_legacy_topic(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partition = |partition: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    };
    OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    }
}

/// The partitions requested for one group, retained to report a group-level error per partition.
#[derive(Clone, Debug)]
pub struct OffsetFetchTopics(Vec<(WireString, Vec<i32>)>);

impl OffsetFetchPlan {
    /// Returns the requested topics and partitions.
    pub fn requested_topics(&self) -> OffsetFetchTopics {
        let topics = self.topics.iter().flatten();
        OffsetFetchTopics(
            topics
                .map(|(key, indexes)| (key.name(), indexes.clone()))
                .collect(),
        )
    }
}

impl OffsetFetchTopics {
    fn error_results(&self, error_code: ErrorCode) -> Vec<OffsetFetchResponseTopic> {
        let topic = |(name, indexes): &(WireString, Vec<i32>)| OffsetFetchResponseTopic {
            name: name.clone(),
            partitions: indexes
                .iter()
                .map(|&partition_index| OffsetFetchResponsePartition {
                    partition_index,
                    error_code,
                    ..OffsetFetchResponsePartition::default()
                })
                .collect(),
        };
        self.0.iter().map(topic).collect()
    }
}
