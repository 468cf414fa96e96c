//! `POST /v1/groups/{group}/offsets:commit` and `offsets:reset`.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, FindOffset, FoundOffset, GroupAction, GroupResponse, OffsetFetch, OffsetToCommit,
    PartitionDescription, Request, Response,
};
use corelog_net::http::offsets::{CommitBody, check_within_log, commit_response};
use corelog_net::http::reset::{
    ResetBody, ResetOffset, ResetRequest, reset_out_of_range, reset_response,
};
use corelog_net::http::{HttpResponse, Problem, RetainedRange, parse_body};

use super::context::RequestContext;
use crate::counters::{Counter, PastEndOutcome};

/// Commits the group's offsets.
pub(super) async fn commit(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let request = parse_body::<CommitBody>(&body)?.validate()?;
    let topics: BTreeSet<&String> = request.offsets.iter().map(|entry| &entry.topic).collect();
    for topic in topics {
        context.authorize(Action::ReadTopic(topic))?;
    }
    let mut outcomes = Vec::with_capacity(request.offsets.len());
    let mut known = Vec::new();
    for entry in &request.offsets {
        let partition = context.partition(&entry.topic, entry.partition);
        known.extend(partition.ok());
        outcomes.push(partition.map(drop));
    }
    let log_state = context.describe_partitions(&known).await;
    let mut request_indexes = BTreeMap::new();
    let mut to_store = Vec::with_capacity(known.len());
    let entry = request.offsets.iter().zip(&mut outcomes).enumerate();
    let entry = entry.filter(|(_, (_, outcome))| outcome.is_ok());
    for ((index, (entry, outcome)), (partition, log_state)) in
        entry.zip(known.into_iter().zip(log_state))
    {
        *outcome = log_state
            .and_then(|log_state| check_within_log(entry.offset, log_state.log_end_offset));
        if matches!(outcome, Err(Rejection::CommitPastEnd(_))) {
            let counter = Counter::CommitPastEnd(PastEndOutcome::Rejected);
            context.shard.counters.increment(counter);
        }
        if outcome.is_ok() {
            request_indexes.insert(partition, index);
            to_store.push(OffsetToCommit {
                partition,
                offset: entry.offset,
                leader_epoch: None,
                metadata: entry.metadata.clone(),
            });
        }
    }
    if to_store.is_empty() {
        return Ok(commit_response(&request, &outcomes));
    }
    let commit = GroupAction::Commit(Commit {
        fence: request.fence.clone(),
        offsets: to_store,
    });
    let GroupResponse::Committed(stored) = context.request_group(group, commit).await? else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    for (partition, result) in stored {
        if let Some(outcome) = request_indexes
            .get(&partition)
            .and_then(|index| outcomes.get_mut(*index))
        {
            *outcome = result;
        }
    }
    Ok(commit_response(&request, &outcomes))
}

/// Resets the group's offsets to an offset or a timestamp, atomically across the requested
/// partitions.
pub(super) async fn reset(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let request = parse_body::<ResetBody>(&body)?.validate()?;
    context.authorize(Action::ReadTopic(&request.topic))?;
    let partitions = partitions_to_reset(context, &request)?;
    let described = context.request_group(group, GroupAction::Describe).await?;
    let has_members =
        matches!(&described, GroupResponse::Described(group) if !group.members.is_empty());
    if has_members {
        return Err(Rejection::NonEmptyGroup.into());
    }
    let log_state = context.describe_partitions(&partitions).await;
    let log_state: Vec<PartitionDescription> =
        log_state.into_iter().collect::<Result<_, Rejection>>()?;
    let found = find_offsets(context, &request, &partitions).await?;
    let mut targets = Vec::with_capacity(partitions.len());
    let mut retained = Vec::new();
    for ((partition, log_state), found) in partitions.iter().zip(&log_state).zip(&found) {
        match request.target.resolve(log_state, found.as_ref()) {
            Ok(offset) => targets.push((*partition, offset)),
            Err(_) => retained.push(RetainedRange {
                topic: request.topic.clone(),
                partition: partition.partition.get(),
                log_start_offset: log_state.log_start_offset.get(),
                high_watermark: log_state.high_watermark.get(),
            }),
        }
    }
    if !retained.is_empty() {
        return Err(reset_out_of_range(&request, &retained));
    }
    let previous = previous_offsets(context, group, &partitions).await?;
    if !request.dry_run {
        commit_targets(context, group, &targets).await?;
    }
    let to_reset_offset = |(partition, offset): &(PartitionId, Offset)| ResetOffset {
        partition: partition.partition.get(),
        previous_offset: previous.get(partition).map(|offset| offset.get()),
        offset: offset.get(),
    };
    let offsets: Vec<ResetOffset> = targets.iter().map(to_reset_offset).collect();
    Ok(reset_response(&request, &offsets))
}

fn partitions_to_reset(
    context: &RequestContext,
    request: &ResetRequest,
) -> Result<Vec<PartitionId>, Problem> {
    let topic = context.topic(&request.topic)?;
    let id = |partition| PartitionId {
        topic: topic.id,
        partition,
    };
    let Some(selected) = &request.partitions else {
        return Ok((0..topic.partitions).map(PartitionIndex).map(id).collect());
    };
    if selected
        .iter()
        .any(|partition| partition.get() >= topic.partitions)
    {
        return Err(Rejection::UnknownTopicOrPartition.into());
    }
    Ok(selected.iter().copied().map(id).collect())
}

/// Looks up each partition's offset for the target timestamp. All entries are `None` if the target
/// is not a timestamp.
async fn find_offsets(
    context: &RequestContext,
    request: &ResetRequest,
    partitions: &[PartitionId],
) -> Result<Vec<Option<FoundOffset>>, Problem> {
    let Some(query) = request.target.query() else {
        return Ok(vec![None; partitions.len()]);
    };
    let responses = context.request_each(partitions, |partition| {
        Request::FindOffset(FindOffset {
            partition,
            query,
            leader_epoch: None,
        })
    });
    let mut found = Vec::with_capacity(partitions.len());
    for response in responses.await {
        match response? {
            Response::OffsetFound(offset) => found.push(Some(offset)),
            _ => return Err(Rejection::NotLeader.into()),
        }
    }
    Ok(found)
}

async fn previous_offsets(
    context: &RequestContext,
    group: &str,
    partitions: &[PartitionId],
) -> Result<BTreeMap<PartitionId, Offset>, Problem> {
    let action = GroupAction::FetchOffsets(OffsetFetch {
        fence: None,
        partitions: Some(partitions.to_vec()),
    });
    let GroupResponse::Offsets(offsets) = context.request_group(group, action).await? else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    let offsets = offsets.into_iter();
    Ok(offsets
        .map(|stored| (stored.partition, stored.offset))
        .collect())
}

/// Commits the offsets atomically: one commit is one append.
async fn commit_targets(
    context: &RequestContext,
    group: &str,
    targets: &[(PartitionId, Offset)],
) -> Result<(), Problem> {
    let to_store = |(partition, offset): &(PartitionId, Offset)| OffsetToCommit {
        partition: *partition,
        offset: *offset,
        leader_epoch: None,
        metadata: String::new(),
    };
    let commit = GroupAction::Commit(Commit {
        fence: None,
        offsets: targets.iter().map(to_store).collect(),
    });
    let stored = context.request_group(group, commit).await;
    match stored {
        Ok(GroupResponse::Committed(stored)) => {
            for (_, result) in stored {
                result?;
            }
            Ok(())
        }
        // A member joined after the check that the group is empty.
        Err(Rejection::UnknownMember) => Err(Rejection::NonEmptyGroup.into()),
        Err(rejection) => Err(rejection.into()),
        Ok(_) => Err(Rejection::CoordinatorUnavailable.into()),
    }
}
