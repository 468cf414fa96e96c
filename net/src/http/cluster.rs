//! `/v1/cluster`: broker status, and admin operations on replica placement and leadership.

use std::collections::BTreeMap;

use corelog_api::cluster as api;
use corelog_engine::controller::{
    AdminCommand, leaders_outside_zone, misplaced_replicas, missing_replicas,
};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::recovery::Recovery;
use corelog_engine::metadata::{Address, Broker, BrokerMode, Image, Partition, Topic};
use corelog_engine::rejection::Rejection;

use super::HttpResponse;
use super::redundancy::Redundancy;
use crate::endpoint::Endpoint;
use crate::kafka::EXTERNAL_LISTENER;

pub use corelog_api::cluster::{BrokerState, ClusterChange, PartitionCounts, RecoveryRecord};

/// Counts the partitions of `image` by their state in `view`.
pub fn count_partitions(image: &Image, view: &ClusterView) -> PartitionCounts {
    let missing = missing_replicas(image);
    let mut counts = PartitionCounts {
        misplaced_replicas: misplaced_replicas(image) as u64,
        misplaced_leaders: leaders_outside_zone(image) as u64,
        ..PartitionCounts::default()
    };
    for (id, partition) in image.partitions() {
        counts.partitions += 1;
        if view.is_changing_leader(image, id, partition) {
            counts.changing_leader += 1;
        } else if view.active_leader(image, id, partition).is_none() {
            counts.leaderless += 1;
        }
        let has_missing_replicas = missing.contains(&id);
        let is_under_replicated =
            has_missing_replicas || is_below_factor(image, view, id, partition);
        counts.under_replicated += u64::from(is_under_replicated);
        counts.raising_replication += u64::from(image.replication_target(id.topic).is_some());
    }
    counts
}

/// Whether fewer replicas are in sync than the partition has or is to get.
pub(super) fn is_below_factor(
    image: &Image,
    view: &ClusterView,
    id: PartitionId,
    partition: &Partition,
) -> bool {
    let replicas = partition.replicas.iter();
    let in_sync = replicas.filter(|replica| view.is_in_sync(image, id, partition, replica));
    let target = image.replication_target(id.topic).map_or(0, usize::from);
    in_sync.count() < partition.replication_factor().max(target)
}

/// The one state that the API, the command line, the console and the metrics show for broker `id`.
pub fn broker_state(
    image: &Image,
    view: &ClusterView,
    id: BrokerId,
    broker: &Broker,
) -> BrokerState {
    match broker.mode {
        _ if broker.is_decommissioned() => BrokerState::Removed,
        _ if broker.fenced => BrokerState::Down,
        _ if !view.is_online(image, id) => BrokerState::Unreachable,
        _ if broker.stopping => BrokerState::Stopping,
        BrokerMode::Decommissioning => BrokerState::Decommissioning,
        BrokerMode::Drained => BrokerState::Drained,
        _ if broker.demotion.is_some() => BrokerState::Demoted,
        BrokerMode::Cordoned => BrokerState::Cordoned,
        BrokerMode::Active => BrokerState::Up,
    }
}

/// Builds the response to `GET /v1/cluster`.
pub fn cluster_response(image: &Image, cluster: &str, view: &ClusterView) -> HttpResponse {
    let format_address = |address: &Address| Endpoint::from(address).to_string();
    // Without a controller, the image still names the leaders from before the outage.
    let active_leaders = view
        .controller
        .is_none()
        .then(|| count_active_leaders(image, view));
    let redundancy = Redundancy::evaluate(image, view);
    let brokers = image.brokers().map(|(id, broker)| api::Broker {
        id: id.get(),
        zone: broker.zone.clone(),
        pool: broker.pool.clone(),
        state: broker_state(image, view, id, broker).into(),
        kafka: broker.address("kafka").map(format_address),
        external_kafka: broker.address(EXTERNAL_LISTENER).map(format_address),
        http: broker.address("http").map(format_address),
        cores: broker.cores(),
        replicas: broker.replica_count(),
        leader_count: match (&active_leaders, view.is_online(image, id)) {
            (None, true) => Some(broker.leader_count()),
            (None, false) => Some(0),
            (Some(counts), true) => Some(counts.get(&id).copied().unwrap_or(0)),
            (Some(_), false) => None,
        },
        decommission_waits_for: broker
            .is_decommissioning()
            .then(|| decommission_waits(image, view, id)),
        disk_full_in_ms: view
            .drives_of(id)
            .iter()
            .filter_map(|drive| drive.space?.full_in_ms)
            .min(),
        stop_blockers: redundancy.stop_blockers(id),
        feature_level_max: broker.feature_levels.max.0,
    });
    let body = api::Cluster {
        cluster: cluster.to_owned(),
        controller_id: view.controller.map(BrokerId::get),
        feature_level: image.feature_level().0,
        voters: view.voters.iter().map(|id| id.get()).collect(),
        brokers: brokers.collect(),
        recoveries: image.recoveries().iter().map(recovery_record).collect(),
        partitions: count_partitions(image, view),
    };
    HttpResponse::json(200, &body)
}

fn count_active_leaders(image: &Image, view: &ClusterView) -> BTreeMap<BrokerId, u32> {
    let mut counts = BTreeMap::new();
    for (id, partition) in image.partitions() {
        if let Some(leader) = view.active_leader(image, id, partition) {
            *counts.entry(leader).or_default() += 1;
        }
    }
    counts
}

/// What must happen before the decommissioned broker `id` can be switched off.
fn decommission_waits(image: &Image, view: &ClusterView, id: BrokerId) -> Vec<String> {
    let mut waits = Vec::new();
    if image
        .broker(id)
        .is_some_and(|broker| broker.replica_count() > 0)
    {
        waits.push(describe_remaining_replicas(image, view, id));
    }
    if view.voters.contains(&id) {
        waits.push(describe_vote_wait(image, view));
    } else if view.is_changing_members {
        waits.push(String::from("the new controller voters to be committed"));
    }
    let is_removed = image.broker(id).is_some_and(Broker::is_decommissioned);
    if view.controller.is_none() && !is_removed {
        waits.push(String::from("a controller to be elected"));
    } else if view.controller == Some(id) {
        waits.push(String::from("another broker to become the controller"));
    }
    waits
}

fn describe_vote_wait(image: &Image, view: &ClusterView) -> String {
    let wait = "another running broker to take over its controller vote";
    let mut spares = image
        .brokers()
        .filter(|(id, broker)| !view.voters.contains(id) && !broker.is_decommissioning());
    match spares.find(|(_, broker)| broker.mode == BrokerMode::Drained || broker.demotion.is_some())
    {
        Some((id, broker)) if broker.mode == BrokerMode::Drained => {
            format!("{wait} (broker {id} is drained; run `corelog cluster drain {id} --cancel`)")
        }
        Some((id, _)) => format!("{wait} (broker {id} is demoted; see `corelog cluster health`)"),
        None => wait.into(),
    }
}

fn describe_remaining_replicas(image: &Image, view: &ClusterView, broker: BrokerId) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (id, partition) in image.partitions() {
        let replicas = || partition.replicas.iter();
        for replica in replicas().filter(|replica| replica.broker == broker) {
            let state = match replicas().find(|other| other.replaces == Some(replica.log_id)) {
                _ if view.active_leader(image, id, partition).is_none() => "without a leader",
                Some(successor) if view.is_online(image, successor.broker) => "being copied",
                Some(_) => "assigned to a broker that is down",
                None if replica.retiring => "kept until the other replicas are in sync",
                None => "without a destination yet",
            };
            *counts.entry(state).or_default() += 1;
        }
    }
    let mut states: Vec<_> = counts
        .iter()
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    let waiting = view.placement.waiting.iter();
    states.extend(waiting.filter_map(|group| Some(group.shortage?.to_string())));
    format!("its replicas to move ({})", states.join(", "))
}

/// The audit record of a recovery.
pub fn recovery_record(recovery: &Recovery) -> RecoveryRecord {
    let request = &recovery.request;
    RecoveryRecord {
        time_ms: request.time.0,
        operator: request.operator.clone(),
        reason: request.reason.clone(),
        previous_cluster: request.previous_cluster.to_string(),
        cluster: request.cluster.to_string(),
        survivors: request.survivors.iter().map(|id| id.get()).collect(),
        lost_brokers: recovery.lost_brokers.iter().map(|id| id.get()).collect(),
        metadata_index: recovery.metadata_index,
        unclean_partitions: recovery.unclean_partitions,
        offline_partitions: recovery.offline_partitions,
    }
}

/// Converts a change to a controller command. `topic` is the metadata for [`ClusterChange::partition`].
///
/// # Errors
/// [`Rejection::UnknownTopicOrPartition`].
pub fn admin_command(
    change: &ClusterChange,
    topic: Option<&Topic>,
) -> Result<AdminCommand, Rejection> {
    let resolve_partition = |index: u32| {
        let unknown = Rejection::UnknownTopicOrPartition;
        let topic = topic.ok_or(unknown)?;
        let partition = PartitionIndex(index);
        topic.partition(partition).ok_or(unknown)?;
        Ok(PartitionId {
            topic: topic.id,
            partition,
        })
    };
    let broker = BrokerId;
    Ok(match change {
        ClusterChange::MoveLeader { partition, to, .. } => AdminCommand::MoveLeader {
            partition: resolve_partition(*partition)?,
            to: broker(*to),
        },
        ClusterChange::MoveReplica {
            partition,
            from,
            to,
            ..
        } => AdminCommand::MoveReplica {
            partition: resolve_partition(*partition)?,
            from: broker(*from),
            to: broker(*to),
        },
        ClusterChange::AddReplica { partition, to, .. } => AdminCommand::AddReplica {
            partition: resolve_partition(*partition)?,
            to: broker(*to),
        },
        ClusterChange::Reassign {
            partition,
            replicas,
            ..
        } => AdminCommand::Reassign {
            partition: resolve_partition(*partition)?,
            replicas: replicas.iter().copied().map(broker).collect(),
            lowers_durability: false,
        },
        ClusterChange::Unpin { partition, .. } => {
            AdminCommand::Unpin(resolve_partition(*partition)?)
        }
        ClusterChange::CancelMoves { partition, .. } => AdminCommand::CancelMoves {
            partition: resolve_partition(*partition)?,
        },
        ClusterChange::Cordon { broker: id } | ClusterChange::CancelCordon { broker: id } => {
            AdminCommand::Cordon {
                broker: broker(*id),
                cordoned: matches!(change, ClusterChange::Cordon { .. }),
            }
        }
        ClusterChange::Drain { broker: id } | ClusterChange::CancelDrain { broker: id } => {
            AdminCommand::Drain {
                broker: broker(*id),
                drained: matches!(change, ClusterChange::Drain { .. }),
            }
        }
        ClusterChange::SetPool { broker: id, pool } => AdminCommand::SetPool {
            broker: broker(*id),
            pool: pool.clone(),
        },
        ClusterChange::Rebalance {} => AdminCommand::Rebalance,
        ClusterChange::CancelRebalance {} => AdminCommand::CancelRebalance,
        ClusterChange::RaiseReplication {
            replication_factor, ..
        } => AdminCommand::RaiseReplication {
            topic: resolve_partition(0)?.topic,
            factor: *replication_factor,
        },
        ClusterChange::Decommission { broker: id } => AdminCommand::Decommission(broker(*id)),
        ClusterChange::CancelDecommission { broker: id } => {
            AdminCommand::CancelDecommission(broker(*id))
        }
        ClusterChange::UnsafeRecover {
            partition,
            survivors,
            accept_loss_from,
            ..
        } => AdminCommand::UnsafeRecover {
            partition: resolve_partition(*partition)?,
            survivors: survivors.iter().copied().map(broker).collect(),
            accept_loss_from: Offset(*accept_loss_from),
        },
    })
}
