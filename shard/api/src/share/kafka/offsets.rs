//! The start offsets of share groups: DescribeShareGroupOffsets, AlterShareGroupOffsets and
//! DeleteShareGroupOffsets (KIP-932).

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::GroupType;
use corelog_engine::operation::DescribePartition;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{DescribeGroup, GroupState};
use corelog_engine::share::{Contract, DescribeShare, ShareStatus, SubscriptionKind};
use corelog_engine::tenant::{GroupAccess, TopicAccess};
use corelog_net::kafka::group_heartbeats::{coordinator_error, require_type};
use corelog_net::kafka::{duplicate_entry, error_code_and_message, unique_by};
use corelog_net::operations::groups::check_within_log;
use corelog_runtime::tenants::{collect_yielding, consume_budget};
use corelog_wire::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterShareOffsetsTopic,
    AlteredShareOffsetsPartition, AlteredShareOffsetsTopic, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DeletedShareOffsetsTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, DescribeShareOffsetsGroup, DescribeShareOffsetsTopic,
    DescribedShareOffsetsGroup, DescribedShareOffsetsPartition, DescribedShareOffsetsTopic,
    GroupWork, Uuid,
};

use crate::fetch::service::ReadPosition;
use crate::kafka::call::Call;
use crate::service::{Routing, Service};

/// Once this many partitions of a topic have messages, the lag of the others may include offsets without one.
const SEARCHED_BACKLOGS_MAX: usize = 16;

/// DescribeShareGroupOffsets.
pub(crate) async fn describe(
    call: &Call,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let service = call.service.with_routing(Routing::Cluster);
    let mut response = DescribeShareGroupOffsetsResponse::default();
    for group in unique_by(&request.groups, |group| group.group_id.clone()) {
        consume_budget().await;
        let mut entry = DescribedShareOffsetsGroup {
            group_id: group.group_id.clone(),
            ..Default::default()
        };
        match requested_topics(&service, group) {
            Ok(_) if group.topics.as_ref().is_some_and(Vec::is_empty) => {
                for work in describe_work(&service, &group.group_id).await {
                    entry.work.push(call.reserve_for(work).await);
                }
            }
            Ok(topics) => {
                let shadowed = shadowed_topics(&service, &group.group_id);
                for topic in topics {
                    let topic = describe_topic(&service, &group.group_id, topic, &shadowed).await;
                    entry.topics.push(call.reserve_for(topic).await);
                }
            }
            Err(rejection) => {
                (entry.error_code, entry.error_message) = coordinator_error(rejection.into())
            }
        }
        response.groups.push(entry);
    }
    response
}

/// What a switchover must know beyond the offsets of a group.
async fn describe_work(service: &Service, group: &str) -> Vec<GroupWork> {
    let tenant = service.viewed_tenant_id();
    let logs = service.lag().share_statuses(tenant, group).await;
    let to_wire = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let topics = service.lag().work(group, &logs).await.into_iter();
    let entries = topics.map(|(topic, work)| GroupWork {
        topic_name: topic.into(),
        dead_letters: to_wire(work.dead_letters),
        leased: to_wire(work.leased),
        gaps: to_wire(work.gaps),
        is_incomplete: work.is_incomplete,
    });
    entries.collect()
}

fn requested_topics(
    service: &Service,
    group: &DescribeShareOffsetsGroup,
) -> Result<Vec<DescribeShareOffsetsTopic>, Rejection> {
    let logs = service.subscriptions().retry_logs(&group.group_id)?;
    let subscribed = logs
        .chunk_by(|a, b| a.source.topic == b.source.topic)
        .filter_map(|run| {
            Some(DescribeShareOffsetsTopic {
                topic_name: service.catalog(|catalog| {
                    Some(
                        catalog
                            .topic(run[0].source.topic)
                            .ok()?
                            .name
                            .as_str()
                            .into(),
                    )
                })?,
                partitions: run
                    .iter()
                    .map(|log| log.source.partition.get().cast_signed())
                    .collect(),
            })
        });
    Ok(group.topics.clone().unwrap_or_else(|| subscribed.collect()))
}

/// The topics of which a group receives only the messages of shadow redrives.
fn shadowed_topics(service: &Service, group: &str) -> BTreeSet<TopicId> {
    let subscriptions = service.subscriptions().list(group).into_iter().flatten();
    subscriptions
        .filter(|subscribed| subscribed.kind == SubscriptionKind::Shadow)
        .map(|subscribed| subscribed.source)
        .collect()
}

async fn describe_topic(
    service: &Service,
    group: &str,
    topic: DescribeShareOffsetsTopic,
    shadowed: &BTreeSet<TopicId>,
) -> DescribedShareOffsetsTopic {
    let lookups = topic.partitions.iter().map(|index| {
        match service.partitions().find(&topic.topic_name, *index) {
            Ok(source) => Ok(service
                .subscriptions()
                .retry_log(group, source)
                .map(|log| (source, log))),
            // As in Kafka, an unknown partition has no offset and no error.
            Err(Rejection::UnknownTopicOrPartition) => Ok(None),
            Err(rejection) => Err(rejection),
        }
    });
    let lookups = collect_yielding(lookups).await;
    let logs: BTreeMap<PartitionId, PartitionId> =
        lookups.iter().flatten().flatten().copied().collect();
    let statuses = service
        .share_groups()
        .call_each(logs.values().map(|log| (*log, DescribeShare)))
        .await;
    let sources = service.partitions().describe(logs.keys()).await;
    let is_shadow = logs.keys().any(|source| shadowed.contains(&source.topic));
    // Only under this contract can a moved key be finished while earlier messages of its source are not.
    let order = (logs.values().next()).and_then(|log| service.subscriptions().order(log.topic));
    let passes_keys = order.is_some_and(|order| order.contract == Contract::PauseKey);
    let has_cutovers = logs
        .keys()
        .next()
        .is_some_and(|source| service.subscriptions().has_cutovers(source.topic));
    let may_repeat_skipped =
        !is_shadow && may_repeat_skipped(statuses.iter().flatten(), passes_keys && has_cutovers);
    let mut states: BTreeMap<_, _> = logs.keys().zip(statuses.into_iter().zip(sources)).collect();
    let mut positions = Vec::new();
    for (&&partition, state) in &mut states {
        consume_budget().await;
        let (Ok(status), Ok(source)) = state else {
            continue;
        };
        // A shadow group receives only redrives, so the source is not part of its lag.
        if is_shadow {
            status.read_offset = source.high_watermark;
        }
        let offset = status.read_offset.max(source.log_start_offset);
        if offset < source.high_watermark {
            let isolation = service.lag().isolation(group, partition);
            positions.push(ReadPosition {
                partition,
                offset,
                isolation,
            });
        }
    }
    for (partition, next) in service
        .lag()
        .next_messages(&positions, SEARCHED_BACKLOGS_MAX)
        .await
    {
        if let Some((Ok(status), _)) = states.get_mut(&partition) {
            status.read_offset = next.offset;
        }
    }
    let partitions = topic
        .partitions
        .iter()
        .zip(lookups)
        .map(|(&partition_index, lookup)| {
            let mut entry = DescribedShareOffsetsPartition {
                partition_index,
                ..Default::default()
            };
            match lookup.map(|found| found.and_then(|(source, _)| states.get(&source))) {
                Ok(None) => {}
                Ok(Some((Ok(status), source))) => {
                    entry.start_offset = status.start_offset.to_wire();
                    entry.is_shadow = is_shadow;
                    entry.has_pending_dead_letters = status.dead_letters_pending > 0;
                    entry.has_deleted_messages = has_parked_messages(status)
                        && !source
                            .as_ref()
                            .is_ok_and(|source| source.log_start_offset <= status.start_offset);
                    if let Ok(source) = source {
                        entry.leader_epoch = source.leader_epoch.to_wire();
                        entry.lag = i64::try_from(status.lag(source)).unwrap_or(i64::MAX);
                    }
                }
                Ok(Some(&(Err(rejection), _))) | Err(rejection) => {
                    (entry.error_code, entry.error_message) = coordinator_error(rejection.into())
                }
            }
            entry
        });
    DescribedShareOffsetsTopic {
        partitions: collect_yielding(partitions).await,
        topic_id: topic_id(service, &topic.topic_name),
        topic_name: topic.topic_name,
        may_repeat_skipped,
    }
}

fn has_parked_messages(status: &ShareStatus) -> bool {
    status.start_offset < status.source_cursor
        || status.delayed > 0
        || status.retrying > 0
        || status.paused_keys > 0
}

/// Whether a mirror's copy of a group, which has only the start offsets of its partitions, may deliver a skipped message.
fn may_repeat_skipped<'a>(
    mut statuses: impl Iterator<Item = &'a ShareStatus> + Clone,
    rewinds_added_partitions: bool,
) -> bool {
    // The return to the start of an added partition also undoes a reset.
    let undoes_skips = rewinds_added_partitions
        && statuses.clone().any(|status| status.totals.skipped > 0)
        && statuses.clone().any(may_be_overtaken);
    undoes_skips
        || statuses.any(|status| {
            let totals = &status.totals;
            // A delayed message can be canceled before the group has read it.
            totals.may_have_skipped_from(status.read_offset)
                || (totals.may_have_skipped_from(status.start_offset) && may_be_overtaken(status))
        })
}

/// Whether messages after the oldest unfinished one may be finished, here or in an added partition.
fn may_be_overtaken(status: &ShareStatus) -> bool {
    let read = status
        .read_offset
        .get()
        .saturating_sub(status.start_offset.get());
    read > status.unfinished || has_parked_messages(status)
}

/// AlterShareGroupOffsets. Creates the group and its subscriptions if necessary.
pub(crate) async fn alter(
    call: &Call,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let mut response = AlterShareGroupOffsetsResponse::default();
    let admitted = async {
        require_empty(&call.service, GroupAccess::Read, &request.group_id).await?;
        let sources = request
            .topics
            .iter()
            .map(|topic| (topic.topic_name.as_str(), topic.mirror_source.as_str()));
        call.service.fenced(sources.collect()).await
    };
    let service = match admitted.await {
        Ok(service) => service.with_routing(Routing::Cluster),
        Err(error) => {
            (response.error_code, response.error_message) = coordinator_error(error);
            return response;
        }
    };
    let mut seen = BTreeSet::new();
    for topic in request.topics {
        consume_budget().await;
        // Subscribing looks up every partition of the topic, however few the entry lists.
        let results = if seen.insert(topic.topic_name.clone()) {
            alter_topic(&service, &request.group_id, &topic).await
        } else {
            vec![Err(duplicate_entry()); topic.partitions.len()]
        };
        let partitions = topic
            .partitions
            .iter()
            .zip(results)
            .map(|(partition, result)| {
                let (error_code, error_message) = error_code_and_message(&result);
                AlteredShareOffsetsPartition {
                    partition_index: partition.partition_index,
                    error_code,
                    error_message,
                }
            });
        response.responses.push(AlteredShareOffsetsTopic {
            partitions: partitions.collect(),
            topic_id: topic_id(&service, &topic.topic_name),
            topic_name: topic.topic_name,
        });
    }
    response
}

async fn alter_topic(
    service: &Service,
    group: &str,
    topic: &AlterShareOffsetsTopic,
) -> Vec<Result<(), DetailedRejection>> {
    let lookups = topic.partitions.iter().map(|partition| {
        service.partitions().find_for(
            TopicAccess::Read,
            &topic.topic_name,
            partition.partition_index,
        )
    });
    let sources = collect_yielding(lookups).await;
    let logs = service
        .partitions()
        .call_each(sources.iter().map(|source| source.map(DescribePartition)))
        .await;
    let checked =
        topic
            .partitions
            .iter()
            .zip(&sources)
            .zip(logs)
            .map(|((partition, source), log)| {
                let source = (*source)?;
                let log = log?;
                let offset = Offset::from_wire(partition.start_offset)
                    .ok_or(Rejection::OffsetOutOfRange(None))?;
                check_within_log(offset, log.high_watermark)?;
                Ok((source.partition, offset.max(log.log_start_offset)))
            });
    let checked: Vec<Result<(PartitionIndex, Offset), Rejection>> = checked.collect();
    // An added partition that is reset without its source would deliver the later messages of a moved key first.
    let failure = sources
        .iter()
        .zip(&checked)
        .find_map(|(source, result)| source.ok().zip(result.err()));
    if let Some((failed, error)) = failure
        && service.subscriptions().has_cutovers(failed.topic)
    {
        let detail = format!(
            "no partition was reset, because the topic has moved keys and partition {} failed: {error}",
            failed.partition
        );
        return vec![Err(DetailedRejection::new(error, detail)); checked.len()];
    }
    let offsets: BTreeMap<PartitionIndex, Offset> = checked.iter().flatten().copied().collect();
    let mut errors: BTreeMap<PartitionIndex, DetailedRejection> = BTreeMap::new();
    if !offsets.is_empty()
        && let Some(source) = sources.iter().flatten().next()
    {
        match service
            .subscriptions()
            .subscribe(group, source.topic, SubscriptionKind::Share, &offsets)
            .await
        {
            Ok(topic) => {
                let failed = service
                    .share_groups()
                    .reset(topic, &offsets)
                    .await
                    .into_iter();
                errors.extend(failed.map(|(index, error)| (index, error.into())));
            }
            Err(error) => errors.extend(offsets.keys().map(|index| (*index, error.clone()))),
        }
    }
    checked
        .into_iter()
        .map(|result| {
            let (partition, _) = result?;
            match errors.get(&partition) {
                Some(error) => Err(error.clone()),
                None => Ok(()),
            }
        })
        .collect()
}

/// DeleteShareGroupOffsets. Deletes subscriptions, including their parked messages.
pub(crate) async fn delete(
    call: &Call,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let service = &call.service;
    let group = request.group_id.as_str();
    let mut response = DeleteShareGroupOffsetsResponse::default();
    if let Err(error) = require_empty(service, GroupAccess::Delete, group).await {
        (response.error_code, response.error_message) = coordinator_error(error);
        return response;
    }
    for topic in unique_by(&request.topics, |topic| topic.topic_name.clone()) {
        let name = &topic.topic_name;
        consume_budget().await;
        let deletion = async {
            let source = service
                .topics()
                .read_for(TopicAccess::Read, name, |topic| topic.id)?;
            if service.subscriptions().retry_topic(group, source).is_none() {
                let detail = format!("the group has no offsets for topic {name}");
                return Err(DetailedRejection::new(
                    Rejection::UnknownTopicOrPartition,
                    detail,
                ));
            }
            service.subscriptions().unsubscribe(group, source).await
        };
        let (error_code, error_message) = error_code_and_message(&deletion.await);
        response.responses.push(DeletedShareOffsetsTopic {
            topic_name: name.clone(),
            topic_id: topic_id(service, name),
            error_code,
            error_message,
        });
    }
    response
}

/// Checks that a group is a share group without members. Only a deletion requires it to exist.
async fn require_empty(
    service: &Service,
    access: GroupAccess,
    group: &str,
) -> Result<(), DetailedRejection> {
    service.require_group(access, group)?;
    let described = service.groups().call(group, DescribeGroup).await?;
    if described.state != GroupState::Dead || access == GroupAccess::Delete {
        require_type(&described, GroupType::Share)?;
    }
    // A worker that is listed may still run, and would subscribe again.
    let has_worker = access == GroupAccess::Delete && !described.members.is_empty();
    if has_worker || described.has_blocking_members() {
        Err(Rejection::NonEmptyGroup.into())
    } else {
        Ok(())
    }
}

/// The id of a topic that the principal may describe, or zero.
fn topic_id(service: &Service, name: &str) -> Uuid {
    service.catalog(|catalog| {
        catalog
            .unaudited()
            .topic(name)
            .map_or(Uuid::ZERO, |topic| Uuid(topic.id.0))
    })
}
