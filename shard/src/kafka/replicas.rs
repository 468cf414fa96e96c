//! Who leads and who keeps partitions: ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments.

use corelog_engine::admission::{Action, Load};
use corelog_engine::controller::Wish;
use corelog_engine::identity::PartitionId;
use corelog_engine::metadata::{Image, Refusal, Topic};
use corelog_engine::rejection::Rejection;
use corelog_net::kafka::replicas::{
    ElectionKind, Outcome, elected, election, ongoing, reassigned, reassignment, refused,
};
use corelog_net::kafka::{error_code, partition_of};
use corelog_wire::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ErrorCode, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, OngoingTopicReassignment, ReassignableTopicResponse,
    ReplicaElectionResult, WireString,
};

use super::call::{Call, Pending};
use crate::uring::spawn_local;

/// Most wishes that are under way at once for one request.
const WISHES_AT_ONCE_MAX: usize = 64;

/// One partition of a request, and what it asks of the control plane or why it does not.
type Wished = (i32, Result<Wish, (ErrorCode, String)>);

impl Call {
    fn may_change_cluster(&self) -> Result<(), Rejection> {
        self.authorize(Action::UseCluster)?;
        self.admit(Load::Other)
    }

    fn find(&self, image: &Image, topic: &str, index: i32) -> Result<PartitionId, Refusal> {
        let unknown = Rejection::UnknownTopicOrPartition;
        let topic = image.topic_named(self.tenant(), topic).ok_or(unknown);
        let found = topic.and_then(|topic| partition_of(topic, index));
        found.map_err(|rejection| Refusal::new(rejection, rejection.text()))
    }

    /// Has all of them done, some at a time.
    async fn bring_about(&self, wished: Vec<Wished>) -> Vec<(i32, Outcome)> {
        let mut outcomes = Vec::with_capacity(wished.len());
        let mut wished = wished.into_iter();
        loop {
            let some = wished.by_ref().take(WISHES_AT_ONCE_MAX);
            let under_way = some.map(|(index, command)| {
                let shard = std::rc::Rc::clone(&self.shard);
                let task = spawn_local(async move {
                    let command = command?;
                    // A standalone broker has no controller, and its only valid assignment is the current one.
                    if shard.settings().peers.is_none() && matches!(command, Wish::Reassign { .. })
                    {
                        return Ok(());
                    }
                    shard.change_cluster(command).await.map_err(refused)
                });
                (index, task)
            });
            let under_way: Vec<_> = under_way.collect();
            if under_way.is_empty() {
                return outcomes;
            }
            for (index, task) in under_way {
                outcomes.push((index, task.await));
            }
        }
    }
}

/// ElectLeaders: the preferred leaders, where others lead.
pub(super) fn elect_leaders(call: Call, request: ElectLeadersRequest) -> Pending {
    let allowed = call.may_change_cluster();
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
    let wished: Vec<(WireString, Vec<Wished>)> = call.shard.image(|image| {
        let wish = |topic: &str, index: i32| -> Wished {
            let found = call.find(image, topic, index).map_err(refused);
            let wish = found.and_then(|id| election(image, id, kind));
            (index, wish)
        };
        match &request.topic_partitions {
            Some(topics) => {
                let wishes = topics.iter().map(|topic| {
                    let indexes = topic.partitions.iter();
                    let wishes = indexes.map(|&index| wish(&topic.topic, index));
                    (topic.topic.clone(), wishes.collect())
                });
                wishes.collect()
            }
            // Whoever asks for all hears of those alone that get another leader.
            None => every_topic(&call, image, |topic| {
                let wishes = indexes(topic).map(|index| wish(&topic.name, index));
                let is_needed = |(_, wish): &Wished| match wish {
                    Ok(_) => true,
                    Err((code, _)) => *code != ErrorCode::ELECTION_NOT_NEEDED,
                };
                wishes.filter(is_needed).collect()
            }),
        }
    });
    Pending::later(async move {
        let mut response = ElectLeadersResponse::default();
        for (topic, wished) in wished {
            let outcomes = call.bring_about(wished).await;
            let results = outcomes
                .into_iter()
                .map(|(index, outcome)| elected(index, outcome));
            response
                .replica_election_results
                .push(ReplicaElectionResult {
                    topic,
                    partition_result: results.collect(),
                });
        }
        call.answer(&response)
    })
}

fn indexes(topic: &Topic) -> impl Iterator<Item = i32> {
    (0..).take(topic.partitions.len())
}

/// Something of every topic that the caller knows; topics without any are left out.
fn every_topic<T>(
    call: &Call,
    image: &Image,
    of: impl Fn(&Topic) -> Vec<T>,
) -> Vec<(WireString, Vec<T>)> {
    let topics = image.topics_of(call.tenant());
    let named = topics.map(|topic| (WireString::from(topic.name.as_str()), of(topic)));
    named.filter(|(_, some)| !some.is_empty()).collect()
}

/// AlterPartitionReassignments: answered once what is to come is recorded.
pub(super) fn reassign(call: Call, request: AlterPartitionReassignmentsRequest) -> Pending {
    if let Err(rejection) = call.may_change_cluster() {
        return call.ready(&AlterPartitionReassignmentsResponse {
            error_code: error_code(rejection),
            error_message: Some(WireString::from_static(rejection.text())),
            ..AlterPartitionReassignmentsResponse::default()
        });
    }
    let may_resize = request.allow_replication_factor_change;
    let wished: Vec<(WireString, Vec<Wished>)> = call.shard.image(|image| {
        let topics = request.topics.iter().map(|topic| {
            let wishes = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let found = call.find(image, &topic.name, index).map_err(refused);
                let addressing = call.addressing();
                let wanted = partition.replicas.iter().flatten();
                let wanted: Vec<i32> = wanted.map(|node| addressing.broker(*node)).collect();
                let wanted = partition.replicas.as_ref().map(|_| wanted.as_slice());
                let wishes = found.and_then(|id| reassignment(image, id, wanted, may_resize));
                (index, wishes)
            });
            (topic.name.clone(), wishes.collect())
        });
        topics.collect()
    });
    Pending::later(async move {
        let mut response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: may_resize,
            ..AlterPartitionReassignmentsResponse::default()
        };
        for (name, wished) in wished {
            let outcomes = call.bring_about(wished).await;
            let partitions = outcomes
                .into_iter()
                .map(|(index, outcome)| reassigned(index, outcome));
            response.responses.push(ReassignableTopicResponse {
                name,
                partitions: partitions.collect(),
            });
        }
        call.answer(&response)
    })
}

/// ListPartitionReassignments.
pub(super) fn list(call: Call, request: ListPartitionReassignmentsRequest) -> Pending {
    if let Err(rejection) = call.may_change_cluster() {
        return call.ready(&ListPartitionReassignmentsResponse {
            error_code: error_code(rejection),
            error_message: Some(WireString::from_static(rejection.text())),
            ..ListPartitionReassignmentsResponse::default()
        });
    }
    let topics = call.shard.image(|image| {
        let of_topic = |topic: &Topic| -> Vec<_> {
            let partitions = topic.partitions.iter().zip(0..);
            let moving = partitions.filter_map(|(partition, index)| ongoing(partition, index));
            let is_asked = |index: i32| match &request.topics {
                None => true,
                Some(topics) => {
                    let mut asked = topics.iter().filter(|one| *one.name == *topic.name);
                    asked.any(|one| one.partition_indexes.contains(&index))
                }
            };
            moving.filter(|one| is_asked(one.partition_index)).collect()
        };
        every_topic(&call, image, of_topic)
    });
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| OngoingTopicReassignment { name, partitions });
    call.ready(&ListPartitionReassignmentsResponse {
        topics: topics.collect(),
        ..ListPartitionReassignmentsResponse::default()
    })
}
