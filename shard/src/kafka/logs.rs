//! Local log administration: DescribeLogDirs, AlterReplicaLogDirs, DescribeProducers.

use std::path::Path;

use corelog_engine::admission::Action;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::DetailedRejection;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{ActiveProducer, Request, Response};
use corelog_net::kafka::logs::{describe_log_dir, describe_producers as described_producers};
use corelog_net::kafka::{TopicKey, error_code, resolve_partition};
use corelog_runtime::directory;
use corelog_wire::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeProducersRequest, DescribeProducersResponse, DescribeProducersResponseTopic, ErrorCode,
    WireString,
};

use super::call::{Call, Pending, expect_response};

/// Maximum number of producers in one response.
const PRODUCERS_MAX: usize = 100_000;

/// DescribeLogDirs: returns the data directory and the replicas of the node that the client
/// connected to.
pub(super) fn describe(call: Call, request: DescribeLogDirsRequest) -> Pending {
    if let Err(rejection) = call.authorize(Action::UseCluster) {
        return call.ready(&DescribeLogDirsResponse {
            error_code: error_code(rejection),
            ..DescribeLogDirsResponse::default()
        });
    }
    Pending::deferred(async move {
        let settings = call.shard.settings();
        let reports = call.shard.report_all().await;
        let mut log_dir = call.shard.image(|image| {
            let is_served = |id| {
                let replica = image.replica(id, settings.broker);
                replica.is_some_and(|replica| call.serves(replica.core))
            };
            let logs = reports.into_iter().flat_map(|report| report.partitions);
            describe_log_dir(
                &settings.data_dir.to_string_lossy(),
                image,
                call.tenant(),
                request.topics.as_deref(),
                logs.filter(|(id, _)| is_served(*id)),
            )
        });
        match directory::space(&settings.data_dir).await {
            Ok(space) => {
                let to_i64 = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
                log_dir.total_bytes = to_i64(space.total_bytes);
                log_dir.usable_bytes = to_i64(space.available_bytes);
            }
            Err(_) => log_dir.error_code = error_code(Rejection::StorageError),
        }
        call.respond(&DescribeLogDirsResponse {
            results: vec![log_dir],
            ..DescribeLogDirsResponse::default()
        })
    })
}

/// AlterReplicaLogDirs (KIP-113). A broker has one log directory, so a valid request changes nothing.
pub(super) fn alter_directories(call: Call, request: AlterReplicaLogDirsRequest) -> Pending {
    let check = |path: &str, topic: &WireString, index| {
        call.authorize(Action::UseCluster).map_err(error_code)?;
        if Path::new(path) != call.shard.settings().data_dir {
            return Err(ErrorCode::LOG_DIR_NOT_FOUND);
        }
        let id = partition_id(&call, topic, index).map_err(error_code)?;
        call.shard
            .owner_of(id)
            .ok_or(ErrorCode::REPLICA_NOT_AVAILABLE)
    };
    let mut response = AlterReplicaLogDirsResponse::default();
    for directory in &request.dirs {
        for topic in &directory.topics {
            let result = |&partition_index| AlterReplicaLogDirPartitionResult {
                partition_index,
                error_code: check(&directory.path, &topic.topic, partition_index)
                    .err()
                    .unwrap_or(ErrorCode::NONE),
            };
            response.results.push(AlterReplicaLogDirTopicResult {
                topic_name: topic.topic.clone(),
                partitions: topic.partitions.iter().map(result).collect(),
            });
        }
    }
    call.ready(&response)
}

/// DescribeProducers (KIP-664). Queries the partitions sequentially to bound memory use.
pub(super) fn describe_producers(call: Call, request: DescribeProducersRequest) -> Pending {
    Pending::deferred(async move {
        let mut response = DescribeProducersResponse::default();
        let mut remaining = PRODUCERS_MAX;
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for index in topic.partition_indexes {
                let found = match active_producers(&call, &topic.name, index).await {
                    Ok(found) if found.len() > remaining => Err(DetailedRejection::new(
                        Rejection::InvalidRequest,
                        format!(
                            "response exceeds the limit of {PRODUCERS_MAX} producers; request fewer partitions"
                        ),
                    )),
                    Ok(found) => Ok(found),
                    Err(rejection) => Err(rejection.into()),
                };
                remaining -= found.as_ref().map_or(0, Vec::len);
                partitions.push(described_producers(index, found));
            }
            response.topics.push(DescribeProducersResponseTopic {
                name: topic.name,
                partitions,
            });
        }
        call.respond(&response)
    })
}

async fn active_producers(
    call: &Call,
    name: &WireString,
    index: i32,
) -> Result<Vec<ActiveProducer>, Rejection> {
    call.authorize(Action::ReadTopic(name))?;
    let id = partition_id(call, name, index)?;
    let result = call.submit(id, Request::DescribeProducers(id)).await;
    expect_response(result, |response| match response {
        Response::Producers(producers) => Some(producers),
        _ => None,
    })
}

fn partition_id(call: &Call, name: &WireString, index: i32) -> Result<PartitionId, Rejection> {
    call.shard.image(|image| {
        let topic = TopicKey::Name(name.clone()).find(image, call.tenant())?;
        resolve_partition(topic, index)
    })
}
