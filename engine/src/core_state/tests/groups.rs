//! The loading and the snapshots of the group coordinators of one core, and the limits that they share.

use super::harness::{BILLS, Broker, OFFSETS, ORDERS, partition};
use crate::ids::Offset;
use crate::rejection::Rejection;
use crate::request::{Commit, GroupAction, GroupRequest, OffsetToCommit, Request};

pub(super) fn commit(metadata: &str) -> Request {
    Request::Group(GroupRequest {
        tenant: None,
        coordinator: partition(OFFSETS, 0),
        group: "readers".into(),
        action: GroupAction::Commit(Commit {
            fence: None,
            offsets: std::vec![OffsetToCommit {
                partition: partition(BILLS, 0),
                offset: Offset(1).into(),
                leader_epoch: None,
                metadata: metadata.into(),
            }],
            is_reset: false,
        }),
    })
}

#[test]
fn group_memory_limit_is_shared_by_coordinators_of_a_core() {
    let mut broker = Broker::with(|settings| settings.group.bytes_max = 6_000);
    let metadata = "x".repeat(3_000);
    broker
        .commit_with_metadata(0, partition(BILLS, 0), &metadata)
        .unwrap();
    // This commit would fit if the limit were per coordinator.
    let rejected = broker.commit_with_metadata(1, partition(BILLS, 0), &metadata);
    assert_eq!(rejected.unwrap_err(), Rejection::Overloaded);
    broker
        .commit_with_metadata(1, partition(BILLS, 0), "short")
        .unwrap();
    // The limit still applies after a restart, and stored offsets remain readable.
    broker.restart(|_| {});
    let rejected = broker.commit_with_metadata(1, partition(ORDERS, 0), &metadata);
    assert_eq!(rejected.unwrap_err(), Rejection::Overloaded);
    assert_eq!(broker.committed(0).unwrap(), [BILLS]);
    // Memory that one coordinator releases is available to the other.
    broker.delete_group(0).unwrap();
    broker
        .commit_with_metadata(1, partition(ORDERS, 0), &metadata)
        .unwrap();
}

#[test]
fn group_count_limit_is_shared_by_coordinators_of_a_core() {
    let mut broker = Broker::with(|settings| settings.config.groups_per_core_max = 1);
    broker.commit_offset(0, partition(BILLS, 0)).unwrap();
    let rejected = broker.commit_offset(1, partition(BILLS, 0));
    assert_eq!(rejected.unwrap_err(), Rejection::Overloaded);
    broker.delete_group(0).unwrap();
    broker.commit_offset(1, partition(BILLS, 0)).unwrap();
}

#[test]
fn recovered_offset_is_not_served_until_its_log_is_initialized() {
    let mut broker = Broker::new();
    broker.drops_initializations = true;
    let commit = broker.send(commit(""));
    broker.run();
    assert!(broker.take_response(commit).is_none());
    broker.restart(|_| {});
    assert_eq!(broker.committed(0), Err(Rejection::CoordinatorLoading));

    broker.drops_initializations = false;
    for _ in 0..5 {
        broker.advance_ms(1_000);
    }
    assert_eq!(broker.committed(0).unwrap(), [BILLS]);
}

#[test]
fn offsets_survive_a_crash_at_any_step_of_a_snapshot() {
    let mut truncated = 0;
    for steps in 0..30 {
        let mut broker = Broker::with(|settings| {
            settings.group.snapshot_interval_bytes = 1_000;
            settings.group.snapshot_part_bytes = 1;
        });
        broker.commit_offset(0, partition(ORDERS, 0)).unwrap();
        broker.commit_offset(0, partition(BILLS, 0)).unwrap();
        // This commit makes a snapshot due.
        broker.send(commit(&"x".repeat(1_000)));
        (0..steps).for_each(|_| _ = broker.run_once());
        let log = broker.core.describe(partition(OFFSETS, 0)).unwrap();
        truncated += u32::from(log.log_start_offset > Offset::ZERO);
        broker.restart(|_| {});
        assert_eq!(broker.committed(0).unwrap(), [ORDERS, BILLS]);
    }
    assert!((1..30).contains(&truncated), "{truncated}");
}
