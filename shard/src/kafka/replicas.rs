//! Leadership and replica placement: ElectLeaders, AlterPartitionReassignments,
//! ListPartitionReassignments.

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{DetailedRejection, Image, Topic};
use corelog_engine::rejection::Rejection;
use corelog_net::kafka::replicas::{
    ElectionKind, Outcome, election_command, election_result, ongoing_reassignment,
    reassignment_command, reassignment_result, to_kafka_error,
};
use corelog_net::kafka::{error_code, resolve_partition};
use corelog_runtime::spawn_local;
use corelog_wire::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ErrorCode, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, OngoingTopicReassignment, ReassignableTopicResponse,
    ReplicaElectionResult, WireString,
};

use super::call::{Call, Pending};

/// Maximum in-flight admin commands per request.
const IN_FLIGHT_COMMANDS_MAX: usize = 64;

/// A partition index with its admin command or validation error.
type PartitionCommand = (i32, Result<AdminCommand, (ErrorCode, String)>);

impl Call {
    fn check_cluster_access(&self) -> Result<(), Rejection> {
        self.authorize(Action::UseCluster)?;
        self.admit(RequestClass::Other)
    }

    fn find_partition(
        &self,
        image: &Image,
        topic: &str,
        index: i32,
    ) -> Result<PartitionId, DetailedRejection> {
        let unknown = Rejection::UnknownTopicOrPartition;
        let topic = image.topic_named(self.tenant(), topic).ok_or(unknown);
        let found = topic.and_then(|topic| resolve_partition(topic, index));
        found.map_err(|rejection| DetailedRejection::new(rejection, rejection.text()))
    }

    /// Executes the commands, at most [`IN_FLIGHT_COMMANDS_MAX`] at a time.
    async fn execute_commands(&self, planned: Vec<PartitionCommand>) -> Vec<(i32, Outcome)> {
        let mut outcomes = Vec::with_capacity(planned.len());
        let mut planned = planned.into_iter();
        loop {
            let chunk = planned.by_ref().take(IN_FLIGHT_COMMANDS_MAX);
            let in_flight = chunk.map(|(index, command)| {
                let shard = std::rc::Rc::clone(&self.shard);
                let task = spawn_local(async move {
                    let command = command?;
                    // A standalone broker has no controller, and its only valid assignment is the current one.
                    if shard.settings().peers.is_none()
                        && matches!(command, AdminCommand::Reassign { .. })
                    {
                        return Ok(());
                    }
                    shard
                        .run_admin_command(command)
                        .await
                        .map_err(to_kafka_error)
                });
                (index, task)
            });
            let in_flight: Vec<_> = in_flight.collect();
            if in_flight.is_empty() {
                return outcomes;
            }
            for (index, task) in in_flight {
                outcomes.push((index, task.await));
            }
        }
    }
}

/// ElectLeaders: moves leadership to the preferred replicas.
pub(super) fn elect_leaders(call: Call, request: ElectLeadersRequest) -> Pending {
    let allowed = call.check_cluster_access();
    let kind = allowed.and_then(|()| ElectionKind::from_code(request.election_type));
    let kind = match kind {
        Ok(kind) => kind,
        Err(rejection) => {
            return call.ready(&ElectLeadersResponse {
                error_code: error_code(rejection),
                ..ElectLeadersResponse::default()
            });
        }
    };
    let planned: Vec<(WireString, Vec<PartitionCommand>)> = call.shard.image(|image| {
        let command = |topic: &str, index: i32| -> PartitionCommand {
            let found = call
                .find_partition(image, topic, index)
                .map_err(to_kafka_error);
            let command = found.and_then(|id| election_command(image, id, kind));
            (index, command)
        };
        match &request.topic_partitions {
            Some(topics) => {
                let commands = topics.iter().map(|topic| {
                    let indexes = topic.partitions.iter();
                    let commands = indexes.map(|&index| command(&topic.topic, index));
                    (topic.topic.clone(), commands.collect())
                });
                commands.collect()
            }
            // A request for all partitions omits those that need no election from the response.
            None => collect_by_topic(&call, image, |topic| {
                let commands = indexes(topic).map(|index| command(&topic.name, index));
                let is_needed = |(_, command): &PartitionCommand| match command {
                    Ok(_) => true,
                    Err((code, _)) => *code != ErrorCode::ELECTION_NOT_NEEDED,
                };
                commands.filter(is_needed).collect()
            }),
        }
    });
    Pending::deferred(async move {
        let mut response = ElectLeadersResponse::default();
        for (topic, planned) in planned {
            let outcomes = call.execute_commands(planned).await;
            let results = outcomes
                .into_iter()
                .map(|(index, outcome)| election_result(index, outcome));
            response
                .replica_election_results
                .push(ReplicaElectionResult {
                    topic,
                    partition_result: results.collect(),
                });
        }
        call.respond(&response)
    })
}

fn indexes(topic: &Topic) -> impl Iterator<Item = i32> {
    (0..).take(topic.partitions.len())
}

/// Applies `select` to each topic of the caller's tenant and omits topics with an empty result.
fn collect_by_topic<T>(
    call: &Call,
    image: &Image,
    select: impl Fn(&Topic) -> Vec<T>,
) -> Vec<(WireString, Vec<T>)> {
    let topics = image.topics_of(call.tenant());
    let by_topic = topics.map(|topic| (WireString::from(topic.name.as_str()), select(topic)));
    by_topic.filter(|(_, items)| !items.is_empty()).collect()
}

/// AlterPartitionReassignments (KIP-455): responds once the target assignment is committed to the
/// metadata.
pub(super) fn reassign(call: Call, request: AlterPartitionReassignmentsRequest) -> Pending {
    if let Err(rejection) = call.check_cluster_access() {
        return call.ready(&AlterPartitionReassignmentsResponse {
            error_code: error_code(rejection),
            error_message: Some(WireString::from_static(rejection.text())),
            ..AlterPartitionReassignmentsResponse::default()
        });
    }
    let may_resize = request.allow_replication_factor_change;
    let planned: Vec<(WireString, Vec<PartitionCommand>)> = call.shard.image(|image| {
        let topics = request.topics.iter().map(|topic| {
            let commands = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let found = call
                    .find_partition(image, &topic.name, index)
                    .map_err(to_kafka_error);
                let addressing = call.addressing();
                let target_replicas = partition.replicas.iter().flatten();
                let target_replicas: Vec<i32> = target_replicas
                    .map(|node| addressing.broker(*node))
                    .collect();
                let target_replicas = partition
                    .replicas
                    .as_ref()
                    .map(|_| target_replicas.as_slice());
                let commands = found
                    .and_then(|id| reassignment_command(image, id, target_replicas, may_resize));
                (index, commands)
            });
            (topic.name.clone(), commands.collect())
        });
        topics.collect()
    });
    Pending::deferred(async move {
        let mut response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: may_resize,
            ..AlterPartitionReassignmentsResponse::default()
        };
        for (name, planned) in planned {
            let outcomes = call.execute_commands(planned).await;
            let partitions = outcomes
                .into_iter()
                .map(|(index, outcome)| reassignment_result(index, outcome));
            response.responses.push(ReassignableTopicResponse {
                name,
                partitions: partitions.collect(),
            });
        }
        call.respond(&response)
    })
}

/// ListPartitionReassignments.
pub(super) fn list(call: Call, request: ListPartitionReassignmentsRequest) -> Pending {
    if let Err(rejection) = call.check_cluster_access() {
        return call.ready(&ListPartitionReassignmentsResponse {
            error_code: error_code(rejection),
            error_message: Some(WireString::from_static(rejection.text())),
            ..ListPartitionReassignmentsResponse::default()
        });
    }
    let topics = call.shard.image(|image| {
        let topic_reassignments = |topic: &Topic| -> Vec<_> {
            let partitions = topic.partitions.iter().zip(0..);
            let reassignments =
                partitions.filter_map(|(partition, index)| ongoing_reassignment(partition, index));
            let is_requested = |index: i32| match &request.topics {
                None => true,
                Some(topics) => {
                    let mut requested = topics.iter().filter(|entry| *entry.name == *topic.name);
                    requested.any(|entry| entry.partition_indexes.contains(&index))
                }
            };
            reassignments
                .filter(|entry| is_requested(entry.partition_index))
                .collect()
        };
        collect_by_topic(&call, image, topic_reassignments)
    });
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| OngoingTopicReassignment { name, partitions });
    call.ready(&ListPartitionReassignmentsResponse {
        topics: topics.collect(),
        ..ListPartitionReassignmentsResponse::default()
    })
}
