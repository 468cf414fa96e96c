//! Tests for leader election and partition reassignment requests.

use corelog_engine::controller::AdminCommand;
use corelog_engine::ids::{BrokerId, PartitionId};
use corelog_wire::ErrorCode;

use super::Cluster;
use crate::kafka::replicas::{
    ElectionKind, Resize, election_command, ongoing_reassignment, reassignment_command,
};

/// The admin command or the error code.
fn command_or_code(
    outcome: Result<AdminCommand, (ErrorCode, String)>,
) -> Result<AdminCommand, ErrorCode> {
    outcome.map_err(|(code, message)| {
        assert!(!message.is_empty());
        code
    })
}

/// Brokers 3, 4 and 5 in zones a, b and c, and 6 in c; a partition on 3 and 5.
fn cluster() -> (Cluster, PartitionId) {
    let mut cluster = Cluster::new();
    for (broker, zone) in [(4, "b"), (5, "c"), (6, "c")] {
        cluster.add_broker(broker, zone);
    }
    let partition = cluster.create_on("t", &[3, 5]);
    (cluster, partition)
}

#[test]
fn invalid_reassignments_return_specific_errors() {
    let (cluster, id) = cluster();
    let reassign = |brokers, resize| {
        command_or_code(reassignment_command(&cluster.image, id, brokers, resize))
    };
    for (target, code) in [
        (&[3, 3][..], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[5, 6], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[3, 9], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[-1], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[3], ErrorCode::INVALID_REPLICATION_FACTOR),
    ] {
        assert_eq!(
            reassign(Some(target), Resize::Allowed),
            Err(code),
            "{target:?}"
        );
    }
    let resized = reassign(Some(&[3, 4, 5]), Resize::Forbidden);
    assert_eq!(resized, Err(ErrorCode::INVALID_REPLICATION_FACTOR));
    let canceled = reassign(None, Resize::Allowed);
    assert_eq!(canceled, Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
}

#[test]
fn ongoing_reassignment_is_listed_and_cancelable() {
    let (mut cluster, id) = cluster();
    let index = id.partition.get() as i32;
    assert_eq!(
        ongoing_reassignment(cluster.image.partition(id).unwrap(), index),
        None
    );
    cluster.add_learner(id, 6, Some(5));
    let moving = ongoing_reassignment(cluster.image.partition(id).unwrap(), index).unwrap();
    assert_eq!(moving.replicas, [3, 5, 6]);
    assert_eq!(
        (moving.adding_replicas, moving.removing_replicas),
        (vec![6], vec![5])
    );
    let reassign = |brokers| {
        command_or_code(reassignment_command(
            &cluster.image,
            id,
            brokers,
            Resize::Allowed,
        ))
    };
    assert_eq!(
        reassign(None),
        Ok(AdminCommand::CancelMoves { partition: id })
    );
}

#[test]
fn first_replica_is_preferred_leader() {
    let (cluster, id) = cluster();
    let not_needed = election_command(&cluster.image, id, ElectionKind::Preferred).unwrap_err();
    assert_eq!(not_needed.0, ErrorCode::ELECTION_NOT_NEEDED);
    let unclean = election_command(&cluster.image, id, ElectionKind::Unclean).unwrap_err();
    assert_eq!(unclean.0, ErrorCode::ELECTION_NOT_NEEDED);
    assert_eq!(cluster.image.partition(id).unwrap().leader, BrokerId(3));
}
