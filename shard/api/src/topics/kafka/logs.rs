//! Local log administration: DescribeLogDirs, AlterReplicaLogDirs, DescribeProducers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use corelog_engine::drive::DriveState;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::operation::ToLeader;
use corelog_engine::partition::query::{DescribeOpenTransactions, DescribeProducers};
use corelog_engine::producer::ActiveProducer;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::logs::describe_log_dir;
use corelog_net::kafka::transactions::producer_to_wire;
use corelog_net::kafka::{duplicate_entry, error_code, error_code_and_message};
use corelog_net::peer::drives::DriveCommand;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeProducersRequest, DescribeProducersResponse, DescribeProducersResponsePartition,
    DescribeProducersResponseTopic, ErrorCode, ProducerDescription, WireString,
};
use futures_lite::future::zip;

use crate::kafka::call::Call;
use crate::service::Routing;

/// Maximum number of producers in one response.
const PRODUCERS_MAX: usize = 100_000;

/// DescribeLogDirs (KIP-113, KIP-827): returns the data directories and the replicas of the node that the client
/// connected to. A draining drive is cordoned (KIP-1066).
pub(crate) async fn describe(
    call: &Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let mut response = DescribeLogDirsResponse::default();
    call.reserve_read().await;
    let described = call.service.drives().describe_logs().await;
    if let Err(error) = &described {
        response.error_code = error_code(error.rejection);
    }
    for (drive, content) in described.unwrap_or_default() {
        let topics = content.logs.iter().map(|(id, _)| id.topic);
        let checked = call.service.catalog_of(TopicAccess::Describe, topics).await;
        let requested = request.topics.as_deref();
        let mut log_dir = checked.read(|catalog| {
            describe_log_dir(
                &drive.path,
                catalog,
                requested,
                content.logs,
                &content.incoming,
            )
        });
        log_dir.is_cordoned = drive.is_draining;
        if let Some(space) = drive.space {
            let to_i64 = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
            log_dir.total_bytes = to_i64(space.capacity_bytes);
            log_dir.usable_bytes = to_i64(space.free_bytes);
        }
        if drive.state == DriveState::Failed {
            log_dir.error_code = error_code(Rejection::StorageError);
            log_dir.topics.clear();
        }
        response.results.push(log_dir);
    }
    response
}

/// AlterReplicaLogDirs (KIP-113). As in Kafka, the last entry for a partition counts, and it has one result.
pub(crate) async fn alter_directories(
    call: &Call,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let service = call.service.with_routing(Routing::Broker);
    let allowed = service.require_operator().map_err(error_code);
    let settings = call.shard.settings();
    let mut targets: BTreeMap<&str, BTreeMap<i32, Option<&str>>> = BTreeMap::new();
    for directory in &request.dirs {
        consume_budget().await;
        let path = directory.path.as_str();
        let is_known = settings
            .drives
            .iter()
            .any(|drive| drive.path == Path::new(path));
        for topic in &directory.topics {
            let partitions = targets.entry(topic.topic.as_str()).or_default();
            for index in &topic.partitions {
                consume_budget().await;
                partitions.insert(*index, is_known.then_some(path));
            }
        }
    }
    targets.retain(|_, partitions| !partitions.is_empty());
    let start_move = async |topic: &WireString, index: i32, path: Option<&str>| {
        allowed?;
        let path = path.ok_or(ErrorCode::LOG_DIR_NOT_FOUND)?;
        let id = service
            .partitions()
            .find(topic, index)
            .map_err(error_code)?;
        let result = service
            .drives()
            .change(settings.broker, path, DriveCommand::Receive(id))
            .await;
        result.map_err(|error| match error.rejection {
            // Kafka's tools repeat the request until a reassignment has created the replica.
            Rejection::UnknownTopicOrPartition => ErrorCode::REPLICA_NOT_AVAILABLE,
            rejection => error_code(rejection),
        })
    };
    let mut response = AlterReplicaLogDirsResponse::default();
    for (topic, paths) in targets {
        let topic_name = WireString::from(topic);
        let mut partitions = Vec::with_capacity(paths.len());
        for (partition_index, path) in paths {
            consume_budget().await;
            let result = start_move(&topic_name, partition_index, path).await;
            partitions.push(AlterReplicaLogDirPartitionResult {
                partition_index,
                error_code: result.err().unwrap_or(ErrorCode::NONE),
            });
        }
        response.results.push(AlterReplicaLogDirTopicResult {
            topic_name,
            partitions,
        });
    }
    response
}

/// DescribeProducers (KIP-664). Queries the partitions sequentially to bound memory use.
pub(crate) async fn describe_producers(
    call: &Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut response = DescribeProducersResponse::default();
    let mut remaining = PRODUCERS_MAX;
    let mut seen = BTreeSet::new();
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for index in topic.partition_indexes {
            let found =
                match call
                    .service
                    .partitions()
                    .find_for(TopicAccess::Read, &topic.name, index)
                {
                    Ok(id) if !seen.insert(id) => Err(duplicate_entry()),
                    Ok(id) => active_producers(call, id).await.map_err(Into::into),
                    Err(rejection @ Rejection::UnknownTopicOrPartition) => {
                        check_topic_name(&topic.name).and(Err(rejection.into()))
                    }
                    Err(rejection) => Err(rejection.into()),
                };
            let found = match found {
                Ok(found) if found.len() > remaining => Err(DetailedRejection::new(
                    Rejection::InvalidRequest,
                    format!(
                        "response exceeds the limit of {PRODUCERS_MAX} producers; request fewer partitions"
                    ),
                )),
                found => found,
            };
            remaining -= found.as_ref().map_or(0, Vec::len);
            partitions.push(call.reserve_for(producers_result(index, found)).await);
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
    id: PartitionId,
) -> Result<Vec<ProducerDescription>, Rejection> {
    if !call.service.serves(id) {
        return Err(Rejection::NotLeader);
    }
    // A client may ask any replica. A follower answers with the state of its leader.
    let service = call.service.with_routing(Routing::ClusterWithoutRetries);
    call.reserve_read().await;
    let partitions = service.partitions();
    let (active, open) = zip(
        partitions.call(ToLeader(id, DescribeProducers)),
        partitions.call(ToLeader(id, DescribeOpenTransactions)),
    )
    .await;
    let open = BTreeMap::from_iter(
        open?
            .iter()
            .map(|transaction| (transaction.producer.id, transaction.first_offset)),
    );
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
            current_txn_start_offset: open
                .get(&active.producer.id)
                .map_or(-1, |offset| offset.to_wire()),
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
