//! DescribeMirror, GrowMirror and AppendMirror, with which `corelog mirror` copies topics between clusters.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::batch_validation::PublishRejection;
use corelog_engine::controller::{MirroredPartitions, TopicChange};
use corelog_engine::encoding;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::Topic;
use corelog_engine::metadata::placement::KeyPlacement;
use corelog_engine::operation::ToLeader;
use corelog_engine::partition::mirror::MirrorPosition;
use corelog_engine::partition::query::DescribeMirror;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::{error_code, error_code_and_message};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    AppendMirrorRequest, AppendMirrorResponse, AppendedMirrorPartition, DescribeMirrorRequest,
    DescribeMirrorResponse, DescribedMirrorPartition, DescribedMirrorSetting, DescribedMirrorTopic,
    GrowMirrorRequest, GrowMirrorResponse, Uuid,
};

use crate::kafka::call::Call;
use crate::produce::service::ProduceTarget;
use crate::service::{Routing, Service};

/// Largest encoded slot map, in bytes. A map at the limits of its table and its cutovers is smaller.
const SLOT_MAP_BYTES_MAX: usize = 4 << 20;

pub(crate) async fn describe(
    call: &Call,
    request: DescribeMirrorRequest,
) -> DescribeMirrorResponse {
    let service = call.service.with_routing(Routing::ClusterWithoutRetries);
    let mut response = DescribeMirrorResponse::default();
    let mut sources = Vec::new();
    for name in BTreeSet::from_iter(request.topics.iter().map(|topic| topic.as_str())) {
        let described = find(&service, name, request.is_placement_only);
        let (error_code, error_message) = error_code_and_message(&described);
        let (topic, source) = described.unwrap_or_default();
        sources.push(source);
        let topic = DescribedMirrorTopic {
            name: name.into(),
            error_code,
            error_message,
            ..topic
        };
        response.topics.push(call.reserve_for(topic).await);
    }
    let queries = response.topics.iter().flat_map(|topic| {
        (0..topic.partitions.len() as u32).map(|index| {
            Ok(ToLeader(
                PartitionId {
                    topic: TopicId(topic.topic_id.0),
                    partition: PartitionIndex(index),
                },
                DescribeMirror,
            ))
        })
    });
    let mut positions = service.partitions().call_each(queries).await.into_iter();
    for (topic, source) in response.topics.iter_mut().zip(sources) {
        for (partition, position) in topic.partitions.iter_mut().zip(&mut positions) {
            match position.and_then(|position| position.ok_or(Rejection::OffsetNotAvailable)) {
                Ok(position) => set_position(partition, &position, source),
                Err(rejection) => partition.error_code = error_code(rejection),
            }
        }
    }
    response
}

/// The part of a description that is in the metadata, and the source of the topic.
fn find(
    service: &Service,
    name: &str,
    is_placement_only: bool,
) -> Result<(DescribedMirrorTopic, Option<TopicId>), DetailedRejection> {
    service.topics().read(name, |_| ())?;
    service
        .topics()
        .read_for(TopicAccess::DescribeConfigs, name, |topic| {
            let described = if is_placement_only {
                describe_placement(topic)
            } else {
                describe_topic(topic)
            };
            (described, topic.settings.mirror_source())
        })
}

fn describe_placement(topic: &Topic) -> DescribedMirrorTopic {
    DescribedMirrorTopic {
        topic_id: Uuid(topic.id.0),
        key_placement: topic.settings.placement.map_or(0, KeyPlacement::code),
        ..DescribedMirrorTopic::default()
    }
}

fn describe_topic(topic: &Topic) -> DescribedMirrorTopic {
    let settings = topic.settings.describe(topic.partitioner).into_iter();
    let settings = settings.map(|setting| DescribedMirrorSetting {
        name: setting.name.into(),
        value: setting.value.into(),
        is_default: setting.is_default,
    });
    let map = topic.slot_map.as_deref();
    // The offsets of one source increase with the slot epoch.
    let cutovers = map.into_iter().flat_map(|map| map.retained_cutovers());
    let cutovers =
        BTreeMap::from_iter(cutovers.filter_map(|cutover| Some((cutover.source, cutover.offset?))));
    let partitions = (0..topic.partition_count()).map(|index| DescribedMirrorPartition {
        cutover_offset: cutovers.get(&index).unwrap_or(&Offset::ZERO).to_wire(),
        ..DescribedMirrorPartition::default()
    });
    DescribedMirrorTopic {
        settings: settings.collect(),
        slot_version: map.map_or(-1, |map| {
            (i64::from(map.epoch()) << 32) | i64::from(map.table().seed())
        }),
        slot_map: (map.filter(|map| map.is_complete()))
            .map(|map| encoding::encode(map, 0).into())
            .unwrap_or_default(),
        partitions: partitions.collect(),
        ..describe_placement(topic)
    }
}

fn set_position(
    partition: &mut DescribedMirrorPartition,
    position: &MirrorPosition,
    source: Option<TopicId>,
) {
    let log = &position.log;
    partition.log_start_offset = log.log_start_offset.to_wire();
    partition.high_watermark = log.high_watermark.to_wire();
    partition.log_end_offset = log.log_end_offset.to_wire();
    partition.is_settled = position.is_settled(source);
    // The tiers overlap, so the size of the local one is extrapolated.
    let offsets_from = |start: Offset| log.log_end_offset.get().saturating_sub(start.get()) as f64;
    let local_start = log
        .remote
        .map_or(log.log_start_offset, |remote| remote.local_start);
    let ratio = offsets_from(log.log_start_offset) / offsets_from(local_start).max(1.0);
    let remote_bytes = log.remote.map_or(0, |remote| remote.bytes);
    partition.size = (log.log_bytes as f64 * ratio).max(remote_bytes as f64) as i64;
}

pub(crate) async fn grow(call: &Call, request: GrowMirrorRequest) -> GrowMirrorResponse {
    let grown = async {
        let service = &call.service;
        let topic = service
            .topics()
            .read_for(TopicAccess::Alter, &request.topic, |topic| topic.id)?;
        let invalid = || DetailedRejection::new(Rejection::InvalidRequest, "invalid slot map");
        let slots = match request.slot_map.len() {
            0 => None,
            1..=SLOT_MAP_BYTES_MAX => {
                Some(encoding::decode(&request.slot_map).map_err(|_| invalid())?)
            }
            _ => return Err(invalid()),
        };
        let placement = KeyPlacement::from_code(request.key_placement);
        if placement.is_none() && request.key_placement != 0 {
            let detail = "the source has a partitioner that this cluster does not support";
            return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
        }
        let change = TopicChange {
            topic,
            partitions: Some(request.partitions.max(0).unsigned_abs()),
            mirrored: Some(MirroredPartitions {
                source: TopicId(request.source_id.0),
                slots,
                placement,
            }),
            ..TopicChange::default()
        };
        service.topics().alter(change).await
    };
    let (error_code, error_message) = error_code_and_message(&grown.await);
    GrowMirrorResponse {
        error_code,
        error_message,
        ..GrowMirrorResponse::default()
    }
}

pub(crate) async fn append(call: &Call, request: AppendMirrorRequest) -> AppendMirrorResponse {
    let timeout_ms = request.timeout_ms.max(1).unsigned_abs().into();
    let mut admitted = match call.throttle.rejection {
        Some(rejection) => Err(call.service.meter().count(rejection)),
        None => call.service.publisher().begin(
            call.arrived_at,
            call.shard.now().monotonic,
            timeout_ms,
            false,
        ),
    };
    let mut submitted = Vec::with_capacity(request.partitions.len());
    for append in request.partitions {
        consume_budget().await;
        let pending = async {
            let produce = admitted.as_mut().map_err(|rejection| *rejection)?;
            let target = ProduceTarget::for_mirror(
                &call.service,
                &append.topic,
                TopicId(append.source_id.0),
            )?;
            let partition = target.partition(append.partition)?;
            produce
                .submit(&target, partition, append.records.to_bytes(), false)
                .await
        };
        submitted.push(pending.await);
    }
    if let Ok(produce) = &mut admitted {
        produce.dispatch().await;
        produce.until_answered().await;
    }
    let mut response = AppendMirrorResponse::default();
    for pending in submitted {
        consume_budget().await;
        let outcome: Result<_, PublishRejection> = match (pending, &admitted) {
            (Ok(pending), Ok(produce)) => produce.result(pending).map_err(Into::into),
            (Err(error), _) => Err(error),
            (_, Err(rejection)) => Err((*rejection).into()),
        };
        let outcome =
            outcome.map_err(|error| DetailedRejection::new(error.rejection, error.to_string()));
        let (error_code, error_message) = error_code_and_message(&outcome);
        response.partitions.push(AppendedMirrorPartition {
            error_code,
            error_message,
        });
    }
    response
}
