//! What the logs of this broker hold: DescribeLogDirs, AlterReplicaLogDirs, DescribeProducers.

use std::path::Path;

use corelog_engine::admission::Action;
use corelog_engine::identity::PartitionId;
use corelog_engine::metadata::Refusal;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{ActiveProducer, Request, Response};
use corelog_net::kafka::logs::{log_folder, producers as described_producers};
use corelog_net::kafka::{TopicKey, error_code, partition_of};
use corelog_wire::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeProducersRequest, DescribeProducersResponse, DescribeProducersResponseTopic, ErrorCode,
    WireString,
};

use super::call::{Call, Pending, expect};
use crate::uring::directory;

/// Most producers in one answer.
const PRODUCERS_MAX: usize = 100_000;

/// DescribeLogDirs: the data directory, with what the node that is asked keeps of it.
pub(super) fn describe(call: Call, request: DescribeLogDirsRequest) -> Pending {
    if let Err(rejection) = call.authorize(Action::UseCluster) {
        return call.ready(&DescribeLogDirsResponse {
            error_code: error_code(rejection),
            ..DescribeLogDirsResponse::default()
        });
    }
    Pending::later(async move {
        let settings = call.shard.settings();
        let reports = call.shard.report_all().await;
        let mut folder = call.shard.image(|image| {
            let is_asked = |id| {
                let own = image.replica(id, settings.broker);
                own.is_some_and(|own| call.serves(own.core))
            };
            let logs = reports.into_iter().flat_map(|report| report.partitions);
            log_folder(
                &settings.data_dir.to_string_lossy(),
                image,
                call.tenant(),
                request.topics.as_deref(),
                logs.filter(|(id, _)| is_asked(*id)),
            )
        });
        match directory::space(&settings.data_dir).await {
            Ok(space) => {
                let wire = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
                folder.total_bytes = wire(space.total_bytes);
                folder.usable_bytes = wire(space.available_bytes);
            }
            Err(_) => folder.error_code = error_code(Rejection::StorageError),
        }
        call.answer(&DescribeLogDirsResponse {
            results: vec![folder],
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

/// DescribeProducers: one partition after the other, so that what is gathered stays bounded.
pub(super) fn producers(call: Call, request: DescribeProducersRequest) -> Pending {
    Pending::later(async move {
        let mut response = DescribeProducersResponse::default();
        let mut room = PRODUCERS_MAX;
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for index in topic.partition_indexes {
                let found = match find(&call, &topic.name, index).await {
                    Ok(found) if found.len() > room => Err(Refusal::new(
                        Rejection::InvalidRequest,
                        format!(
                            "an answer names {PRODUCERS_MAX} producers at most: ask for fewer partitions at a time"
                        ),
                    )),
                    Ok(found) => Ok(found),
                    Err(rejection) => Err(rejection.into()),
                };
                room -= found.as_ref().map_or(0, Vec::len);
                partitions.push(described_producers(index, found));
            }
            response.topics.push(DescribeProducersResponseTopic {
                name: topic.name,
                partitions,
            });
        }
        call.answer(&response)
    })
}

async fn find(
    call: &Call,
    name: &WireString,
    index: i32,
) -> Result<Vec<ActiveProducer>, Rejection> {
    call.authorize(Action::ReadTopic(name))?;
    let id = partition_id(call, name, index)?;
    let answer = call.ask(id, Request::DescribeProducers(id)).await;
    expect(answer, |response| match response {
        Response::Producers(producers) => Some(producers),
        _ => None,
    })
}

fn partition_id(call: &Call, name: &WireString, index: i32) -> Result<PartitionId, Rejection> {
    call.shard.image(|image| {
        let topic = TopicKey::Name(name.clone()).find(image, call.tenant())?;
        partition_of(topic, index)
    })
}
