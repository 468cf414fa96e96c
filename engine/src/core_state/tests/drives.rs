//! Cores with several drives.

use std::collections::BTreeMap;
use std::vec::Vec;

use super::cluster::{Cluster, log_of, orders};
use super::harness::ORDERS;
use crate::core_state::{CoreSettings, CoreState};
use crate::disk::{DiskError, DiskRequest};
use crate::drive::{DriveIndex, DriveState, DriveStatus, TransferOutcome, TransferStep};
use crate::effect::{Effects, Event};
use crate::ids::{CoreIndex, IncarnationId, LeaderEpoch};
use crate::limits::CONCURRENT_RECOVERIES_MAX;
use crate::metadata::MetadataRecord;
use crate::partition::protocol::ReplicaReport;
use crate::tests::metadata::{BROKER, create, image_with_broker, request, sequential_ids};
use crate::time::Now;

#[test]
fn only_replica_is_created_again_on_a_working_drive() {
    let failed = DriveIndex(0);
    let working = DriveIndex(1);
    let mut image = image_with_broker(1);
    create(&mut image, &request("orders", 1), &mut sequential_ids());
    let (id, _) = image.partitions().next().unwrap();
    let mut settings = CoreSettings::new(BROKER, CoreIndex(0));
    settings.incarnation = IncarnationId([1; 16]);
    settings.drives.statuses = std::vec![DriveStatus::default(); 2];
    settings.drives.statuses[failed.get()].state = DriveState::Failed;
    let core = CoreState::new(settings, image, Now::default(), &mut Effects::new());
    assert_eq!(Vec::from_iter(core.replica_drives()), [(id, working)]);
}

#[test]
fn replica_that_waits_for_its_recovery_counts_on_its_drive() {
    let mut image = image_with_broker(1);
    let count = CONCURRENT_RECOVERIES_MAX + 1;
    create(
        &mut image,
        &request("orders", count as i32),
        &mut sequential_ids(),
    );
    let mut settings = CoreSettings::new(BROKER, CoreIndex(0));
    settings.incarnation = IncarnationId([1; 16]);
    settings.drives.statuses = std::vec![DriveStatus::default(); 2];
    let locations = BTreeMap::from_iter(image.partitions().map(|(id, _)| (id, DriveIndex(1))));
    settings.drives.locations = locations.clone();
    let core = CoreState::new(settings, image, Now::default(), &mut Effects::new());
    assert_eq!(BTreeMap::from_iter(core.replica_drives()), locations);
}

/// A cluster whose leader, broker 1, has closed its log and waits for the commit of a move.
fn cluster_with_closed_leader() -> Cluster {
    let mut cluster = Cluster::with_two_drives();
    cluster.create_topic(ORDERS, "orders", &[1, 2, 3]);
    cluster.advance_ms(1_000);
    cluster.publish(1, 0).unwrap();
    let core = cluster.core_mut(1);
    core.request_drive_move(orders(), DriveIndex(1)).unwrap();
    let last_step = |cluster: &Cluster| cluster.transfers.last().unwrap().1.step;
    cluster.advance_ms(2_000);
    assert_eq!(last_step(&cluster), TransferStep::Copy);
    cluster.step(1, Event::Transferred(TransferOutcome::Done));

    // The controller misses both the request for a handover and the first resignation.
    cluster.advance_ms(4_000);
    assert_eq!(last_step(&cluster), TransferStep::Commit);
    cluster
}

#[test]
fn log_that_is_lost_while_it_is_closed_for_a_move_is_set_aside() {
    let mut cluster = cluster_with_closed_leader();
    cluster.commit(MetadataRecord::LogMarkedLost {
        partition: orders(),
        log_id: log_of(ORDERS, 1),
        keeps_last_voter: false,
    });
    let deletes_files = |request: &DiskRequest| match request {
        DiskRequest::RemoveDirectory { keeps_files, .. } => !keeps_files,
        _ => false,
    };
    cluster.disk(1, orders()).fail_next = Some((deletes_files, DiskError::Full));
    cluster.step(1, Event::Transferred(TransferOutcome::Done));
    cluster.advance_ms(1_000);
    let disk = cluster.disk(1, orders());
    assert!(disk.fail_next.is_some(), "the files were to be deleted");
    assert!(disk.files.is_none());
}

#[test]
fn leader_keeps_resigning_while_it_is_closed_for_a_move() {
    let mut cluster = cluster_with_closed_leader();
    cluster.controller_reports.clear();
    cluster.advance_ms(2_000);
    let epoch = LeaderEpoch(0);
    let resigned = (1, log_of(ORDERS, 1), ReplicaReport::Resigned { epoch });
    assert!(cluster.controller_reports.contains(&resigned));

    cluster.elect(orders());
    cluster.controller_reports.clear();
    cluster.advance_ms(2_000);
    let mut reports = cluster.controller_reports.iter();
    assert!(reports.all(|(broker, ..)| *broker != 1));
}
