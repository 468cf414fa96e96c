//! Leadership and replica placement: ElectLeaders, AlterPartitionReassignments and
//! ListPartitionReassignments.
//!
//! Requests are converted to the same admin commands as `/v1/cluster/changes`. The response to a
//! reassignment is sent once it is recorded in the metadata. Data is copied in the background.

use corelog_engine::controller::{AdminCommand, validate_reassignment};
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_engine::metadata::{Image, Partition, Replica};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_wire::{
    ErrorCode, OngoingPartitionReassignment, PartitionElectionResult,
    ReassignablePartitionResponse, WireString,
};

use super::{error_code, node_id};

/// Success, or a Kafka error code with a message.
pub type Outcome = Result<(), (ErrorCode, String)>;

/// Converts an engine error to a Kafka error code and message.
pub fn to_kafka_error(rejection: DetailedRejection) -> (ErrorCode, String) {
    (error_code(rejection.rejection), rejection.detail)
}

/// The election type of an ElectLeaders request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionKind {
    /// Elects the first replica of the partition.
    Preferred,
    /// Elects any replica, at the risk of losing records.
    Unclean,
}

impl ElectionKind {
    /// Decodes the `election_type` field.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`] for an unknown type.
    pub const fn from_code(code: i8) -> Result<Self, Rejection> {
        match code {
            0 => Ok(Self::Preferred),
            1 => Ok(Self::Unclean),
            _ => Err(Rejection::InvalidRequest),
        }
    }
}

/// Returns the admin command that performs the election.
///
/// # Errors
/// `ELECTION_NOT_NEEDED` if the partition already has a suitable leader;
/// `PREFERRED_LEADER_NOT_AVAILABLE` if the preferred leader's broker is down;
/// `ELIGIBLE_LEADERS_NOT_AVAILABLE` for an unclean election, because an operator must accept the
/// data loss explicitly.
pub fn election_command(
    image: &Image,
    id: PartitionId,
    kind: ElectionKind,
) -> Result<AdminCommand, (ErrorCode, String)> {
    let partition = image.partition(id).ok_or_else(unknown_partition)?;
    let is_live = |replica: &&Replica| {
        let broker = image.broker(replica.broker);
        broker.is_some_and(|broker| !broker.fenced)
    };
    let leader = image.active_leader(partition).filter(is_live);
    let not_needed = |detail: &str| (ErrorCode::ELECTION_NOT_NEEDED, detail.to_owned());
    match kind {
        ElectionKind::Unclean if leader.is_some() => {
            Err(not_needed("the partition already has a leader"))
        }
        ElectionKind::Unclean => Err((
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "too few replicas are available to elect a leader without data loss; use `corelog \
             cluster unsafe-recover` to review the possible loss and recover from the surviving \
             replicas"
                .to_owned(),
        )),
        ElectionKind::Preferred => {
            let mut replicas = partition.replicas.iter();
            let preferred =
                replicas.find(|replica| replica.votes.established && !replica.marked_lost);
            let preferred = preferred.ok_or_else(unknown_partition)?;
            if leader.is_some_and(|leader| leader.log_id == preferred.log_id) {
                return Err(not_needed("the preferred replica is already the leader"));
            }
            if !is_live(&preferred) {
                return Err((
                    ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
                    format!("broker {} is down", preferred.broker),
                ));
            }
            Ok(AdminCommand::MoveLeader {
                partition: id,
                to: preferred.broker,
            })
        }
    }
}

fn unknown_partition() -> (ErrorCode, String) {
    let rejection = Rejection::UnknownTopicOrPartition;
    (error_code(rejection), rejection.text().to_owned())
}

/// Builds the ElectLeaders result for a partition.
pub fn election_result(partition_id: i32, outcome: Outcome) -> PartitionElectionResult {
    let (error_code, error_message) = code_and_message(outcome);
    PartitionElectionResult {
        partition_id,
        error_code,
        error_message,
    }
}

/// Builds the AlterPartitionReassignments result for a partition.
pub fn reassignment_result(
    partition_index: i32,
    outcome: Outcome,
) -> ReassignablePartitionResponse {
    let (error_code, error_message) = code_and_message(outcome);
    ReassignablePartitionResponse {
        partition_index,
        error_code,
        error_message,
    }
}

fn code_and_message(outcome: Outcome) -> (ErrorCode, Option<WireString>) {
    match outcome {
        Ok(()) => (ErrorCode::NONE, None),
        Err((code, message)) => (code, Some(WireString::from(message.as_str()))),
    }
}

/// How far a reassignment may change the number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resize {
    /// The number must stay the same (KIP-860).
    Forbidden,
    /// Any number that the topic's durability allows.
    Allowed,
    /// Also one replica, for which the topic's default durability becomes `one-disk`.
    LowersDurability,
}

/// Returns the admin command that assigns a partition to `target`, or cancels its reassignment if
/// `target` is `None`.
///
/// # Errors
/// Those of [`validate_reassignment`]; `NO_REASSIGNMENT_IN_PROGRESS` if there is nothing to cancel;
/// `INVALID_REPLICATION_FACTOR` if the number of replicas changes despite [`Resize::Forbidden`].
pub fn reassignment_command(
    image: &Image,
    id: PartitionId,
    target: Option<&[i32]>,
    resize: Resize,
) -> Result<AdminCommand, (ErrorCode, String)> {
    let Some(target) = target else {
        return if is_reassigning(image.partition(id).ok_or_else(unknown_partition)?) {
            Ok(AdminCommand::CancelMoves { partition: id })
        } else {
            Err((
                ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                "the partition has no reassignment in progress".to_owned(),
            ))
        };
    };
    let broker = |&node: &i32| {
        let error = |_| {
            (
                ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                format!("broker id {node} is negative"),
            )
        };
        u32::try_from(node).map(BrokerId).map_err(error)
    };
    let replicas: Vec<_> = target.iter().map(broker).collect::<Result<_, _>>()?;
    let lowers_durability = resize == Resize::LowersDurability;
    let current = validate_reassignment(image, id, &replicas, lowers_durability)
        .map_err(to_kafka_error)?
        .replication_factor();
    if resize == Resize::Forbidden && current != replicas.len() {
        return Err((
            ErrorCode::INVALID_REPLICATION_FACTOR,
            format!(
                "the request does not allow changing the replication factor from {current} to {}",
                replicas.len()
            ),
        ));
    }
    Ok(AdminCommand::Reassign {
        partition: id,
        replicas,
        lowers_durability,
    })
}

fn is_reassigning(partition: &Partition) -> bool {
    let mut replicas = partition.replicas.iter();
    replicas.any(|replica| {
        partition.is_leaving(replica) || (!replica.votes.any() && !replica.marked_lost)
    })
}

fn voters(partition: &Partition) -> Vec<BrokerId> {
    let replicas = partition
        .replicas
        .iter()
        .filter(|replica| replica.votes.any());
    sorted_unique(replicas.map(|replica| replica.broker))
}

fn sorted_unique(brokers: impl Iterator<Item = BrokerId>) -> Vec<BrokerId> {
    let mut brokers: Vec<BrokerId> = brokers.collect();
    brokers.sort_unstable();
    brokers.dedup();
    brokers
}

fn difference(brokers: &[BrokerId], excluded: &[BrokerId]) -> Vec<BrokerId> {
    let remaining = brokers.iter().filter(|broker| !excluded.contains(broker));
    remaining.copied().collect()
}

/// Describes the partition's reassignment, or returns `None` if none is in progress.
pub fn ongoing_reassignment(
    partition: &Partition,
    partition_index: i32,
) -> Option<OngoingPartitionReassignment> {
    if !is_reassigning(partition) {
        return None;
    }
    let current = voters(partition);
    let target = partition.target_brokers();
    let ids = |brokers: Vec<BrokerId>| brokers.into_iter().map(node_id).collect();
    Some(OngoingPartitionReassignment {
        partition_index,
        adding_replicas: ids(difference(&target, &current)),
        removing_replicas: ids(difference(&current, &target)),
        replicas: ids(sorted_unique(current.into_iter().chain(target))),
    })
}
