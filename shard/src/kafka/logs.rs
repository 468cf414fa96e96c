//! Local log administration: DescribeLogDirs, AlterReplicaLogDirs, DescribeProducers.

use std::collections::BTreeMap;
use std::path::Path;

use corelog_engine::metadata::DetailedRejection;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::partition::query::{DescribeOpenTransactions, DescribeProducers};
use corelog_engine::producer::ActiveProducer;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::logs::describe_log_dir;
use corelog_net::kafka::transactions::producer_to_wire;
use corelog_net::kafka::{error_code, error_code_and_message};
use corelog_runtime::directory;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeProducersRequest, DescribeProducersResponse, DescribeProducersResponsePartition,
    DescribeProducersResponseTopic, ErrorCode, ProducerDescription, WireString,
};
use futures_lite::future::zip;

use super::call::Call;
use crate::service::Routing;

/// Maximum number of producers in one response.
const PRODUCERS_MAX: usize = 100_000;

/// DescribeLogDirs: returns the data directory and the replicas of the node that the client
/// connected to.
pub(super) async fn describe(
    call: &Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let settings = call.shard.settings();
    let logs = match call.service.describe_logs().await {
        Ok(logs) => logs,
        Err(rejection) => {
            return DescribeLogDirsResponse {
                error_code: error_code(rejection),
                ..DescribeLogDirsResponse::default()
            };
        }
    };
    let path = settings.data_dir.to_string_lossy();
    let mut log_dir = call
        .service
        .catalog(|catalog| describe_log_dir(&path, catalog, request.topics.as_deref(), logs));
    match directory::space(&settings.data_dir).await {
        // The free space would reveal how much other tenants store.
        Ok(_) if !call.service.is_operator() => {}
        Ok(space) => {
            let to_i64 = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
            log_dir.total_bytes = to_i64(space.total_bytes);
            log_dir.usable_bytes = to_i64(space.available_bytes);
        }
        Err(_) => log_dir.error_code = error_code(Rejection::StorageError),
    }
    DescribeLogDirsResponse {
        results: vec![log_dir],
        ..DescribeLogDirsResponse::default()
    }
}

/// AlterReplicaLogDirs (KIP-113). A broker has one log directory, so a valid request changes nothing.
pub(super) fn alter_directories(
    call: &Call,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let service = call.service.with_routing(Routing::Broker);
    let check = |path: &str, topic: &WireString, index: i32| {
        let is_data_dir =
            service.plan_commands(|_, _| Path::new(path) == call.shard.settings().data_dir);
        if !is_data_dir.map_err(error_code)? {
            return Err(ErrorCode::LOG_DIR_NOT_FOUND);
        }
        let id = service.partition(topic, index).map_err(error_code)?;
        service
            .serves(id)
            .then_some(())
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
    response
}

/// DescribeProducers (KIP-664). Queries the partitions sequentially to bound memory use.
pub(super) async fn describe_producers(
    call: &Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut response = DescribeProducersResponse::default();
    let mut remaining = PRODUCERS_MAX;
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in topic.partition_indexes {
            consume_budget().await;
            let found = match active_producers(call, &topic.name, index).await {
                Err(rejection @ Rejection::UnknownTopicOrPartition) => {
                    check_topic_name(&topic.name).and(Err(rejection.into()))
                }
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
            partitions.push(producers_result(index, found));
        }
        response.topics.push(DescribeProducersResponseTopic {
            name: topic.name,
            partitions,
        });
    }
    response
}

async fn active_producers(
    call: &Call,
    name: &WireString,
    index: i32,
) -> Result<Vec<ProducerDescription>, Rejection> {
    let id = call.service.partition_for(TopicAccess::Read, name, index)?;
    let (active, open) = zip(
        call.service.call(DescribeProducers(id)),
        call.service.call(DescribeOpenTransactions(id)),
    )
    .await;
    let open = BTreeMap::from_iter(open?.iter().map(|it| (it.producer.id, it.first_offset)));
    let describe = |active: ActiveProducer| {
        let (producer_id, epoch) = producer_to_wire(active.producer);
        ProducerDescription {
            producer_id,
            producer_epoch: epoch.into(),
            last_sequence: active
                .last_sequence
                .map_or(-1, |last| i32::try_from(last.get()).unwrap_or(i32::MAX)),
            last_timestamp: i64::try_from(active.appended_ms).unwrap_or(i64::MAX),
            coordinator_epoch: -1,
            current_txn_start_offset: open.get(&active.producer.id).map_or(-1, |it| it.to_wire()),
        }
    };
    Ok(active?.into_iter().map(describe).collect())
}

/// Builds the DescribeProducers result for a partition.
fn producers_result(
    partition_index: i32,
    outcome: Result<Vec<ProducerDescription>, DetailedRejection>,
) -> DescribeProducersResponsePartition {
    let (error_code, error_message) = error_code_and_message(&outcome);
    DescribeProducersResponsePartition {
        partition_index,
        error_code,
        error_message,
        active_producers: outcome.unwrap_or_default(),
    }
}
