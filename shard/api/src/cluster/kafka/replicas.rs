//! Leadership and replica placement: ElectLeaders, AlterPartitionReassignments,
//! ListPartitionReassignments.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;

use corelog_engine::catalog::Catalog;
use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{Image, Topic};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::kafka::error_code;
use corelog_net::kafka::replicas::{
    ElectionKind, Resize, election_command, election_result, ongoing_reassignment,
    reassignment_command, reassignment_result, to_kafka_error,
};
use corelog_wire::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ErrorCode, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, OngoingTopicReassignment, ReassignableTopic,
    ReassignableTopicResponse, ReplicaElectionResult, WireString,
};

use crate::kafka::call::Call;

/// A topic with its partition numbers, and the admin command or validation error for each.
type TopicCommands = (
    WireString,
    (Vec<i32>, Vec<Result<AdminCommand, (ErrorCode, String)>>),
);

fn find_partition(
    call: &Call,
    topic: &str,
    index: i32,
) -> Result<PartitionId, (ErrorCode, String)> {
    let found = call.service.partitions().find(topic, index);
    found.map_err(|rejection| to_kafka_error(rejection.into()))
}

/// ElectLeaders: moves leadership to the preferred replicas.
pub(crate) async fn elect_leaders(
    call: &Call,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let mut response = ElectLeadersResponse::default();
    let planned = ElectionKind::from_code(request.election_type).and_then(|kind| {
        call.service
            .cluster()
            .plan_commands(|catalog, image| plan_elections(call, catalog, image, &request, kind))
    });
    if let Err(rejection) = planned {
        response.error_code = error_code(rejection);
    }
    for (topic, (indexes, commands)) in planned.unwrap_or_default() {
        let outcomes = call
            .service
            .cluster()
            .run_commands(commands, to_kafka_error)
            .await;
        let results =
            zip(indexes, outcomes).map(|(index, outcome)| election_result(index, outcome));
        response
            .replica_election_results
            .push(ReplicaElectionResult {
                topic,
                partition_result: results.collect(),
            });
    }
    response
}

fn plan_elections(
    call: &Call,
    catalog: Catalog<'_>,
    image: &Image,
    request: &ElectLeadersRequest,
    kind: ElectionKind,
) -> Vec<TopicCommands> {
    let elect = |id| election_command(image, id, kind);
    if let Some(topics) = &request.topic_partitions {
        let planned = topics.iter().map(|topic| {
            let command = |&index| {
                (
                    index,
                    find_partition(call, &topic.topic, index).and_then(elect),
                )
            };
            (
                topic.topic.clone(),
                topic.partitions.iter().map(command).unzip(),
            )
        });
        return planned.collect();
    }
    // A request for all partitions omits those that need no election from the response.
    let planned = catalog.administered_topics().map(|topic| -> TopicCommands {
        let commands = (0..).zip(topic.iter().map(|(id, _)| elect(id)));
        let needed = commands
            .filter(|(_, command)| !matches!(command, Err((ErrorCode::ELECTION_NOT_NEEDED, _))));
        ((*catalog.name(topic)).into(), needed.unzip())
    });
    planned
        .filter(|(_, (indexes, _))| !indexes.is_empty())
        .collect()
}

/// AlterPartitionReassignments (KIP-455): responds once the target assignment is committed to the
/// metadata.
pub(crate) async fn reassign(
    call: &Call,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = request.allow_replication_factor_change;
    let planned = call.service.cluster().plan_commands(|_, image| {
        let plan = |topic| plan_reassignments(call, image, topic, may_resize);
        Vec::from_iter(request.topics.iter().map(plan))
    });
    let mut response = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_resize,
        ..AlterPartitionReassignmentsResponse::default()
    };
    if let Err(rejection) = planned {
        response.error_code = error_code(rejection);
        response.error_message = Some(WireString::from_static(rejection.text()));
    }
    for (name, (indexes, commands)) in planned.unwrap_or_default() {
        let outcomes = if call.service.is_standalone() {
            // The only valid assignment on a standalone broker is the current one.
            commands
                .into_iter()
                .map(|command| command.map(drop))
                .collect()
        } else {
            call.service
                .cluster()
                .run_commands(commands, to_kafka_error)
                .await
        };
        let results =
            zip(indexes, outcomes).map(|(index, outcome)| reassignment_result(index, outcome));
        response.responses.push(ReassignableTopicResponse {
            name,
            partitions: results.collect(),
        });
    }
    response
}

fn plan_reassignments(
    call: &Call,
    image: &Image,
    topic: &ReassignableTopic,
    may_resize: bool,
) -> TopicCommands {
    let resize = if !may_resize {
        Resize::Forbidden
    } else if asks_for_one_replica(call, image, topic) {
        Resize::LowersDurability
    } else {
        Resize::Allowed
    };
    let commands = topic.partitions.iter().map(|partition| {
        let broker = |node: &i32| call.addressing.broker(*node);
        let nodes = partition.replicas.as_ref();
        let target: Option<Vec<i32>> = nodes.map(|nodes| nodes.iter().map(broker).collect());
        let index = partition.partition_index;
        let command = find_partition(call, &topic.name, index)
            .and_then(|id| reassignment_command(image, id, target.as_deref(), resize));
        (index, command)
    });
    let (indexes, mut commands): (Vec<_>, Vec<_>) = commands.unzip();
    // The durability belongs to the whole topic, so one invalid assignment rejects all that would lower it.
    if resize == Resize::LowersDurability
        && let Some(error) = commands.iter().find(|command| command.is_err()).cloned()
    {
        commands.fill(error);
    }
    (topic.name.clone(), (indexes, commands))
}

/// Whether the request assigns one replica to each partition of a topic whose durability requires more. Kafka has no
/// replication factor other than these assignments, so its tools cannot state more clearly that they want one replica.
fn asks_for_one_replica(call: &Call, image: &Image, requested: &ReassignableTopic) -> bool {
    let first = find_partition(call, &requested.name, 0).ok();
    let Some(topic) = first.and_then(|id| image.topic(id.topic)) else {
        return false;
    };
    let mut indexes = BTreeSet::new();
    for partition in &requested.partitions {
        if partition.replicas.as_ref().map(Vec::len) != Some(1) {
            return false;
        }
        indexes.insert(partition.partition_index);
    }
    indexes.len() == topic.partitions.len() && topic.settings.durability.min_replicas() > 1
}

/// ListPartitionReassignments.
pub(crate) async fn list(
    call: &Call,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut response = ListPartitionReassignmentsResponse::default();
    if let Err(rejection) = call.service.catalog_for(Action::DescribeReplicas, |_| ()) {
        response.error_code = error_code(rejection);
        response.error_message = Some(WireString::from_static(rejection.text()));
        return response;
    }
    let mut requested: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for topic in request.topics.iter().flatten() {
        let indexes = requested.entry(topic.name.as_str()).or_default();
        indexes.extend(&topic.partition_indexes);
    }
    let is_requested = |name: &str, index: i32| {
        request.topics.is_none()
            || requested
                .get(name)
                .is_some_and(|indexes| indexes.contains(&index))
    };
    let reassignments = |name: &str, topic: &Topic| {
        let partitions: Vec<_> = zip(&topic.partitions, 0..)
            .filter_map(|(partition, index)| ongoing_reassignment(partition, index))
            .filter(|entry| is_requested(name, entry.partition_index))
            .collect();
        let name = name.into();
        (!partitions.is_empty()).then_some(OngoingTopicReassignment { name, partitions })
    };
    let visible = call
        .service
        .catalog_of(TopicAccess::Describe, call.service.topics().ids());
    response.topics = visible.await.read(|catalog| {
        let topics = catalog.administered_topics();
        topics
            .filter_map(|topic| reassignments(&catalog.name(topic), topic))
            .collect()
    });
    response
}
