//! Who leads and who keeps partitions, as Kafka's tools ask it.

use corelog_engine::controller::Wish;
use corelog_engine::identity::{BrokerId, PartitionId};
use corelog_wire::ErrorCode;

use super::Cluster;
use crate::kafka::replicas::{ElectionKind, election, ongoing, reassignment};

/// The admin command or the error code.
fn asked(outcome: Result<Wish, (ErrorCode, String)>) -> Result<Wish, ErrorCode> {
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
fn a_reassignment_that_cannot_be_is_refused_by_name() {
    let (cluster, id) = cluster();
    let want = |brokers, may_resize| asked(reassignment(&cluster.image, id, brokers, may_resize));
    for (wanted, code) in [
        (&[3, 3][..], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[5, 6], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[3, 9], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[-1], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[], ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        (&[3], ErrorCode::INVALID_REPLICATION_FACTOR),
    ] {
        assert_eq!(want(Some(wanted), true), Err(code), "{wanted:?}");
    }
    let resized = want(Some(&[3, 4, 5]), false);
    assert_eq!(resized, Err(ErrorCode::INVALID_REPLICATION_FACTOR));
    let nothing = want(None, true);
    assert_eq!(nothing, Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
}

#[test]
fn what_is_on_its_way_is_listed_and_can_be_called_off() {
    let (mut cluster, id) = cluster();
    let index = id.partition.get() as i32;
    assert_eq!(ongoing(cluster.image.partition(id).unwrap(), index), None);
    cluster.add_learner(id, 6, Some(5));
    let moving = ongoing(cluster.image.partition(id).unwrap(), index).unwrap();
    assert_eq!(moving.replicas, [3, 5, 6]);
    assert_eq!(
        (moving.adding_replicas, moving.removing_replicas),
        (vec![6], vec![5])
    );
    let want = |brokers| asked(reassignment(&cluster.image, id, brokers, true));
    assert_eq!(want(None), Ok(Wish::CancelMoves { partition: id }));
}

#[test]
fn the_first_replica_is_the_preferred_leader() {
    let (cluster, id) = cluster();
    let not_needed = election(&cluster.image, id, ElectionKind::Preferred).unwrap_err();
    assert_eq!(not_needed.0, ErrorCode::ELECTION_NOT_NEEDED);
    let unclean = election(&cluster.image, id, ElectionKind::Unclean).unwrap_err();
    assert_eq!(unclean.0, ErrorCode::ELECTION_NOT_NEEDED);
    assert_eq!(cluster.image.partition(id).unwrap().leader, BrokerId(3));
}
