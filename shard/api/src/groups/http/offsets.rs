//! `POST /v1/groups/{group}/offsets:commit` and `offsets:reset`.

use std::collections::BTreeMap;

use corelog_api::groups::{self as api, PartitionOffset};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::{GroupType, Isolation, Topic};
use corelog_engine::rejection::{DetailedRejection, GroupKind, Rejection};
use corelog_engine::request::{
    Commit, DescribeGroup, FindOffset, FoundOffset, GroupState, OffsetFetch, OffsetToCommit,
    PartitionDescription,
};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_net::http::changes::{Report, require_counted};
use corelog_net::http::offsets::{commit_response, validate_commit};
use corelog_net::http::reset::{
    ResetOffset, ResetRequest, ResetTarget, check_consumers, check_source, creation_warning,
    lease_warning, offset_query, out_of_range, position_warning, reset_out_of_range,
    reset_response, resolve_target, validate_reset,
};
use corelog_net::http::{HttpResponse, Problem, RetainedRange};
use corelog_runtime::tenants::{collect_yielding, consume_budget};
use hyper::header::IF_MATCH;

use super::backlog::{Prefixes, count_unprocessed};
use super::consequences;
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::share;

/// Commits the group's offsets.
pub(crate) async fn commit_offsets(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.service.require_group(GroupAccess::Read, group)?;
    let request = context.parse(validate_commit).await?;
    context
        .reserve_offsets(group, request.offsets.len())
        .await?;
    let service = &context.service;
    let mut commit = Commit {
        fence: request.fence.clone(),
        offsets: Vec::new(),
        is_reset: false,
    };
    let mut partitions = Vec::with_capacity(request.offsets.len());
    for entry in &request.offsets {
        consume_budget().await;
        let partition =
            service
                .partitions()
                .find_for(TopicAccess::Read, &entry.topic, entry.partition.get());
        partitions.push(partition);
        commit
            .offsets
            .extend(partition.map(|partition| OffsetToCommit {
                partition,
                offset: entry.offset.into(),
                leader_epoch: None,
                metadata: entry.metadata.clone(),
            }));
    }
    // A broker to which the commit is forwarded then checks each topic once.
    commit.offsets.sort_by_key(|entry| entry.partition);
    let results = BTreeMap::from_iter(service.offsets().commit_within_log(group, commit).await?);
    let result = |id| *results.get(&id).ok_or(Rejection::CoordinatorUnavailable)?;
    let outcomes: Vec<_> = partitions.iter().map(|id| id.and_then(result)).collect();
    let work = entry_work(outcomes.len());
    Ok(offload_if_large(service, work, move || commit_response(&request, &outcomes)).await)
}

/// Resets the group's offsets to an offset, a timestamp or those of another group. For a consumer group, this is atomic
/// across the requested partitions.
pub(crate) async fn reset_offsets(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = context.parse(validate_reset).await?;
    if let Some(if_match) = context.header(IF_MATCH) {
        let tag = context.service.topics().read(&request.topic, Topic::tag)?;
        require_counted(Some(if_match), tag, &format!("topic {}", request.topic))?;
    }
    match reset(context, group, &request).await? {
        Reset::OutOfRange(retained) => {
            let work = entry_work(retained.len());
            let encode = move || reset_out_of_range(&request, &retained);
            Ok(offload_if_large(&context.service, work, encode).await)
        }
        Reset::Resolved {
            offsets,
            warnings,
            counted,
        } => {
            let (skipped, report) = counted.unzip();
            let text = report.and_then(|report| report.finish().warning);
            Ok(reset_response(&request, &offsets, skipped, text, warnings))
        }
    }
}

/// Says what a reset would discard or revive, and replaces a target that moves with the offsets that it has now.
pub(crate) async fn count_reset(
    context: &RequestContext,
    group: &str,
    body: api::ResetRequest,
) -> Result<Report, Problem> {
    let service = &context.service;
    service.require_group(GroupAccess::Read, group)?;
    let tag = (service.topics()).read_for(TopicAccess::Read, &body.topic, Topic::tag)?;
    let request = ResetRequest {
        dry_run: true,
        ..validate_reset(body.clone())?
    };
    let (offsets, mut report) = match reset(context, group, &request).await? {
        Reset::OutOfRange(retained) => {
            return Err(out_of_range(&request.target).with_retained(&retained));
        }
        Reset::Resolved {
            offsets, counted, ..
        } => (offsets, counted.unwrap_or_default().1),
    };
    report.confine_to(tag);
    if matches!(request.target, ResetTarget::Latest | ResetTarget::TimeMs(_)) {
        let counted = offsets.iter().map(|target| PartitionOffset {
            partition: target.partition,
            offset: target.offset,
        });
        report.replace_body(&api::ResetRequest {
            to: ResetTarget::Offsets(counted.collect()),
            partitions: None,
            ..body
        });
    }
    Ok(report)
}

/// The outcome of a reset or of its dry run.
enum Reset {
    /// Nothing was reset, because these partitions do not retain their target.
    OutOfRange(Vec<RetainedRange>),
    Resolved {
        offsets: Vec<ResetOffset>,
        warnings: Vec<String>,
        /// In a dry run, the number of skipped messages, and all consequences.
        counted: Option<(u64, Report)>,
    },
}

async fn reset(
    context: &RequestContext,
    group: &str,
    request: &ResetRequest,
) -> Result<Reset, Problem> {
    let partitions = partitions_to_reset(context, request).await?;
    context.reserve_offsets(group, partitions.len()).await?;
    let described = context.service.groups().call(group, DescribeGroup).await?;
    let is_share_group = described.group_type == GroupType::Share;
    if request.share && !is_share_group && described.state != GroupState::Dead {
        return Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)).into());
    }
    let mut warnings = Vec::from_iter(check_consumers(&described)?);
    // A position is read before the end of its log, which it could otherwise have passed.
    let positions = match &request.target {
        ResetTarget::Group(source) => {
            Some(find_positions(context, source, &request.topic, &partitions, &mut warnings).await?)
        }
        // They are sorted like the partitions.
        ResetTarget::Offsets(offsets) => {
            let given = offsets
                .iter()
                .map(|entry| found_at(Some(Offset(entry.offset))));
            Some(given.collect())
        }
        _ => None,
    };
    let log_state = context.service.partitions().describe(&partitions).await;
    let mut log_state: Vec<PartitionDescription> =
        log_state.into_iter().collect::<Result<_, Rejection>>()?;
    if request.isolation == Isolation::ReadCommitted {
        for log in &mut log_state {
            log.high_watermark = log.stable_end();
        }
    }
    let found = match positions {
        Some(positions) => positions,
        None => find_offsets(context, request, &partitions).await?,
    };
    if let ResetTarget::Group(source) = &request.target {
        let is_retained = |(found, log): &(&Option<FoundOffset>, &PartitionDescription)| {
            let position = found.and_then(|found| found.offset);
            let is_empty = log.high_watermark == Offset::ZERO;
            is_empty || position.is_some_and(|offset| offset >= log.log_start_offset)
        };
        let retained = found.iter().zip(&log_state).filter(is_retained).count();
        warnings.extend(position_warning(source, partitions.len() - retained));
    }
    let mut targets = Vec::with_capacity(partitions.len());
    let mut retained = Vec::new();
    for ((partition, log_state), found) in partitions.iter().zip(&log_state).zip(&found) {
        match resolve_target(&request.target, log_state, found.as_ref()) {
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
        return Ok(Reset::OutOfRange(retained));
    }
    let previous = if is_share_group || request.share {
        let (previous, leased) =
            share::http::reset(&context.service, group, &targets, request.dry_run).await?;
        warnings.extend(lease_warning(leased));
        previous
    } else {
        warnings.extend(creation_warning(&described, request.dry_run));
        let previous = previous_offsets(context, group, &partitions).await?;
        if !request.dry_run {
            commit_targets(context, group, &targets).await?;
        }
        previous
    };
    let to_reset_offset = |(partition, offset): &(PartitionId, Offset)| ResetOffset {
        partition: partition.partition.get(),
        previous_offset: previous.get(partition).map(|offset| offset.get()),
        offset: offset.get(),
    };
    let offsets: Vec<ResetOffset> = targets.iter().map(to_reset_offset).collect();
    let counted = if request.dry_run {
        let service = &context.service;
        let prefixes = passed_prefixes(&targets, &log_state);
        let skipped = count_unprocessed(service, group, &prefixes).await?;
        let report = consequences::of_reset(service, (group, &request.topic), &targets, skipped);
        Some((skipped, report.await))
    } else {
        None
    };
    Ok(Reset::Resolved {
        offsets,
        warnings,
        counted,
    })
}

/// The part of each log below its target.
fn passed_prefixes(targets: &[(PartitionId, Offset)], logs: &[PartitionDescription]) -> Prefixes {
    let prefixes = targets.iter().zip(logs).map(|(&(partition, target), log)| {
        let prefix = PartitionDescription {
            high_watermark: target,
            ..*log
        };
        (partition, prefix)
    });
    prefixes.collect()
}

async fn partitions_to_reset(
    context: &RequestContext,
    request: &ResetRequest,
) -> Result<Vec<PartitionId>, DetailedRejection> {
    let service = &context.service;
    let topic = &request.topic;
    let find = |index: &PartitionIndex| service.partitions().require(topic, index.get());
    match &request.partitions {
        Some(selected) => {
            // Any further index would follow one that does not exist.
            let count = service
                .topics()
                .read(topic, |topic| topic.partition_count())?;
            let up_to_first_unknown = selected.iter().take(count as usize + 1);
            collect_yielding(up_to_first_unknown.map(find))
                .await
                .into_iter()
                .collect()
        }
        None => service
            .topics()
            .read(topic, |topic| topic.iter().map(|(id, _)| id).collect()),
    }
}

/// Looks up each partition's offset for the target timestamp. All entries are `None` if the target
/// is not a timestamp.
async fn find_offsets(
    context: &RequestContext,
    request: &ResetRequest,
    partitions: &[PartitionId],
) -> Result<Vec<Option<FoundOffset>>, Problem> {
    let Some(query) = offset_query(&request.target) else {
        return Ok(vec![None; partitions.len()]);
    };
    let lookups = partitions.iter().map(|&partition| FindOffset {
        partition,
        query,
        leader_epoch: None,
        isolation: request.isolation,
        reader: None,
    });
    let results = context
        .service
        .partitions()
        .call_each(lookups.map(Ok))
        .await;
    results.into_iter().map(|found| Ok(Some(found?))).collect()
}

/// The position of the group `source` in each partition of `topic`. It must have one in at least one of them.
async fn find_positions(
    context: &RequestContext,
    source: &str,
    topic: &str,
    partitions: &[PartitionId],
    warnings: &mut Vec<String>,
) -> Result<Vec<Option<FoundOffset>>, Problem> {
    let described = context.service.groups().call(source, DescribeGroup).await?;
    let (positions, leased) = if described.group_type == GroupType::Share {
        share::http::oldest_unfinished(&context.service, source, partitions).await?
    } else {
        (previous_offsets(context, source, partitions).await?, 0)
    };
    warnings.extend(check_source(source, &described, leased)?);
    if positions.is_empty() {
        let detail = format!(
            "no offsets were reset: group {source} has no position in topic {topic}; `corelog group list` shows the groups"
        );
        return Err(Problem::rejected(Rejection::GroupIdNotFound).with_detail(detail));
    }
    let found = |partition| found_at(positions.get(partition).copied());
    Ok(partitions.iter().map(found).collect())
}

/// A position that was not looked up in the log.
const fn found_at(offset: Option<Offset>) -> Option<FoundOffset> {
    Some(FoundOffset {
        offset,
        timestamp_ms: None,
        leader_epoch: None,
    })
}

async fn previous_offsets(
    context: &RequestContext,
    group: &str,
    partitions: &[PartitionId],
) -> Result<BTreeMap<PartitionId, Offset>, Problem> {
    let action = OffsetFetch {
        fence: None,
        partitions: Some(partitions.to_vec()),
        requires_stable: false,
    };
    let offsets = context.service.groups().call(group, action).await?;
    let offsets = offsets.into_iter();
    Ok(offsets
        .filter_map(|stored| Some((stored.partition, stored.offset.position()?)))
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
        offset: (*offset).into(),
        leader_epoch: None,
        metadata: String::new(),
    };
    let commit = Commit {
        fence: None,
        offsets: targets.iter().map(to_store).collect(),
        is_reset: true,
    };
    let stored = context.service.offsets().reset(group, commit).await;
    match stored {
        Ok(stored) => {
            for (_, result) in stored {
                result?;
            }
            Ok(())
        }
        // A member joined after the check that the group is empty.
        Err(Rejection::UnknownMember) => Err(Rejection::NonEmptyGroup.into()),
        Err(rejection) => Err(rejection.into()),
    }
}
