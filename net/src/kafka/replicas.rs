//! Who leads and who keeps partitions: ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments.
//!
//! What these calls ask becomes wishes of an operator, as `/v1/cluster/changes` makes them. A reassignment is answered
//! once it is recorded; the copying goes on by itself.

use corelog_engine::controller::{Wish, validate_reassignment};
use corelog_engine::identity::{BrokerId, PartitionId};
use corelog_engine::metadata::{Image, Partition, Refusal, Replica};
use corelog_engine::rejection::Rejection;
use corelog_wire::{
    ErrorCode, OngoingPartitionReassignment, PartitionElectionResult,
    ReassignablePartitionResponse, WireString,
};

use super::{error_code, node_id};

/// A code, and what is to be said beside it.
pub type Outcome = Result<(), (ErrorCode, String)>;

/// What was refused, as clients hear it.
pub fn refused(refusal: Refusal) -> (ErrorCode, String) {
    (error_code(refusal.rejection), refusal.detail)
}

/// How leaders are to be chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionKind {
    /// The first of a partition's replicas leads it.
    Preferred,
    /// Anyone leads, at the risk of losing records.
    Unclean,
}

impl ElectionKind {
    /// By its number on the wire.
    ///
    /// # Errors
    /// [`Rejection::InvalidRequest`].
    pub const fn from_code(code: i8) -> Result<Self, Rejection> {
        match code {
            0 => Ok(Self::Preferred),
            1 => Ok(Self::Unclean),
            _ => Err(Rejection::InvalidRequest),
        }
    }
}

/// What an election of that kind asks of the control plane.
///
/// # Errors
/// `ELECTION_NOT_NEEDED` where the partition has the leader already, `PREFERRED_LEADER_NOT_AVAILABLE` if that one's
/// broker is down, and `ELIGIBLE_LEADERS_NOT_AVAILABLE` for an unclean election: what may be lost has to be said.
pub fn election(
    image: &Image,
    id: PartitionId,
    kind: ElectionKind,
) -> Result<Wish, (ErrorCode, String)> {
    let partition = image.partition(id).ok_or_else(unknown)?;
    let lives = |replica: &&Replica| {
        let broker = image.broker(replica.broker);
        broker.is_some_and(|broker| !broker.fenced)
    };
    let leader = image.leader_in_office(partition).filter(lives);
    let not_needed = |what: &str| (ErrorCode::ELECTION_NOT_NEEDED, what.to_owned());
    match kind {
        ElectionKind::Unclean if leader.is_some() => Err(not_needed("the partition has a leader")),
        ElectionKind::Unclean => Err((
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "too few replicas are there to lose nothing; `corelog cluster unsafe-recover` goes on with what is left, \
             and says what may be lost"
                .to_owned(),
        )),
        ElectionKind::Preferred => {
            let mut replicas = partition.replicas.iter();
            let preferred = replicas.find(|one| one.votes.established && !one.struck);
            let preferred = preferred.ok_or_else(unknown)?;
            if leader.is_some_and(|leader| leader.log_id == preferred.log_id) {
                return Err(not_needed("the preferred leader leads already"));
            }
            if !lives(&preferred) {
                return Err((
                    ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
                    format!("broker {} is down", preferred.broker),
                ));
            }
            Ok(Wish::MoveLeader {
                partition: id,
                to: preferred.broker,
            })
        }
    }
}

fn unknown() -> (ErrorCode, String) {
    let rejection = Rejection::UnknownTopicOrPartition;
    (error_code(rejection), rejection.text().to_owned())
}

/// The outcome of an election, for one partition.
pub fn elected(partition_id: i32, outcome: Outcome) -> PartitionElectionResult {
    let (error_code, error_message) = told(outcome);
    PartitionElectionResult {
        partition_id,
        error_code,
        error_message,
    }
}

/// The outcome of a reassignment, for one partition.
pub fn reassigned(partition_index: i32, outcome: Outcome) -> ReassignablePartitionResponse {
    let (error_code, error_message) = told(outcome);
    ReassignablePartitionResponse {
        partition_index,
        error_code,
        error_message,
    }
}

fn told(outcome: Outcome) -> (ErrorCode, Option<WireString>) {
    match outcome {
        Ok(()) => (ErrorCode::NONE, None),
        Err((code, message)) => (code, Some(WireString::from(message.as_str()))),
    }
}

/// The admin command that assigns a partition to `wanted`, or cancels its reassignment if `wanted` is `None`.
///
/// # Errors
/// Those of [`validate_reassignment`]; `NO_REASSIGNMENT_IN_PROGRESS` if there is nothing to cancel;
/// `INVALID_REPLICATION_FACTOR` if the number of replicas changes without `may_resize` (KIP-860).
pub fn reassignment(
    image: &Image,
    id: PartitionId,
    wanted: Option<&[i32]>,
    may_resize: bool,
) -> Result<Wish, (ErrorCode, String)> {
    let Some(wanted) = wanted else {
        return match is_reassigning(image.partition(id).ok_or_else(unknown)?) {
            true => Ok(Wish::CancelMoves { partition: id }),
            false => Err((
                ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                "the partition has no reassignment in progress".to_owned(),
            )),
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
    let replicas: Vec<_> = wanted.iter().map(broker).collect::<Result<_, _>>()?;
    let current = validate_reassignment(image, id, &replicas)
        .map_err(refused)?
        .places();
    if !may_resize && current != replicas.len() {
        return Err((
            ErrorCode::INVALID_REPLICATION_FACTOR,
            format!(
                "the request does not allow changing the replication factor from {current} to {}",
                replicas.len()
            ),
        ));
    }
    Ok(Wish::Reassign {
        partition: id,
        replicas,
    })
}

fn is_reassigning(partition: &Partition) -> bool {
    let mut replicas = partition.replicas.iter();
    replicas.any(|one| partition.is_leaving(one) || (!one.votes.any() && !one.struck))
}

fn voters(partition: &Partition) -> Vec<BrokerId> {
    let replicas = partition.replicas.iter().filter(|one| one.votes.any());
    sorted(replicas.map(|one| one.broker))
}

fn sorted(brokers: impl Iterator<Item = BrokerId>) -> Vec<BrokerId> {
    let mut brokers: Vec<BrokerId> = brokers.collect();
    brokers.sort_unstable();
    brokers.dedup();
    brokers
}

fn difference(of: &[BrokerId], without: &[BrokerId]) -> Vec<BrokerId> {
    let left = of.iter().filter(|broker| !without.contains(broker));
    left.copied().collect()
}

/// A partition that is on its way to other brokers; `None` if it stays where it is.
pub fn ongoing(
    partition: &Partition,
    partition_index: i32,
) -> Option<OngoingPartitionReassignment> {
    if !is_reassigning(partition) {
        return None;
    }
    let (now, then) = (voters(partition), partition.target_brokers());
    let ids = |brokers: Vec<BrokerId>| brokers.into_iter().map(node_id).collect();
    Some(OngoingPartitionReassignment {
        partition_index,
        adding_replicas: ids(difference(&then, &now)),
        removing_replicas: ids(difference(&now, &then)),
        replicas: ids(sorted(now.into_iter().chain(then))),
    })
}
