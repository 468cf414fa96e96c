//! Repair of corrupt batches from peers, and reopening of failed logs.

use alloc::vec::Vec;

use super::cluster::{Cluster, log_of, orders};
use super::harness::{Broker, ORDERS, partition};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::drive::DriveIndex;
use crate::effect::Report;
use crate::ids::{LeaderEpoch, Offset, PartitionId, TopicId};
use crate::limits::CONCURRENT_RECOVERIES_MAX;
use crate::log::LogPhase;
use crate::metadata::MetadataRecord;
use crate::partition::protocol::ReplicaReport;
use crate::rejection::Rejection;
use crate::request::Request;

const SEGMENT: LogFile = LogFile::Segment(Offset::ZERO);

fn is_batch_write(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Write { file, .. } if matches!(file.file, LogFile::Segment(_)))
}

/// A cluster without a tail cache that stores the given number of batches.
fn uncached_cluster(batches: i32) -> Cluster {
    let mut cluster = Cluster::with(3, &[(ORDERS, "orders")], |settings| {
        settings.tail_cache_bytes = 0;
    });
    for sequence in 0..batches {
        cluster.publish(1, sequence).unwrap();
    }
    cluster
}

/// Creates a numbered topic that broker 1 leads, and returns its partition.
fn create_topic(cluster: &mut Cluster, number: u8) -> PartitionId {
    let topic = TopicId([number; 16]);
    cluster.create_topic(topic, &std::format!("topic-{number}"), &[1, 2, 3]);
    partition(topic, 0)
}

/// Lets a write to each of these logs of broker 1 fail, and then stalls its disks.
fn fill_disks(cluster: &mut Cluster, failing: &[PartitionId]) {
    for id in failing {
        cluster.disk(1, *id).fail_next = Some((is_batch_write, DiskError::Full));
        cluster.send_publish(1, *id, 0);
    }
    cluster.run();
    cluster.stall(1, true);
}

fn segment_of(cluster: &mut Cluster, broker: u32) -> std::vec::Vec<u8> {
    let disk = cluster.disk(broker, orders());
    disk.file_mut(SEGMENT).bytes.clone()
}

#[test]
fn corrupt_batch_on_leader_is_repaired_from_follower() {
    let mut cluster = uncached_cluster(20);
    let original = segment_of(&mut cluster, 1);
    // Corrupt a record, a length and an offset, so that repair cannot rely on batch headers.
    for position in [70, 400, 700] {
        cluster.disk(1, orders()).file_mut(SEGMENT).bytes[position] ^= 1;
    }
    let rejection = cluster.fetch(1, 0).unwrap_err();
    assert_eq!(rejection.rejection, Rejection::StorageError);
    cluster.advance_ms(2_000);
    let fetched = cluster.fetch(1, 0).unwrap();
    assert!(!fetched.batches.is_empty());
    let repaired = segment_of(&mut cluster, 1);
    let end = repaired.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    assert!(
        repaired[..end] == original[..end],
        "the segment differs after repair"
    );
    let is_repair_report =
        |(_, report): &(u32, Report)| matches!(report, Report::BatchRepaired(..));
    assert!(cluster.reports.iter().any(is_repair_report));
    assert!(cluster.core(1).counters().batches_repaired > 0);
    assert!(cluster.log_failure_reports().is_empty());
    cluster.publish(1, 20).unwrap();
}

#[test]
fn corruption_below_the_log_start_does_not_block_later_batches() {
    // The corrupt ranges, in half batches: within the deleted batches, across the log start, and to the end.
    for halves in [0..1, 4..9, 18..19, 16..25, 2..40] {
        let mut cluster = uncached_cluster(20);
        cluster.send(1, Request::DeleteRecords(orders(), Some(Offset(10))));
        cluster.advance_ms(1_000);
        let original = segment_of(&mut cluster, 1);
        let sizes = corelog_batch::batches(original.clone().into()).map_while(Result::ok);
        let sizes = std::vec::Vec::from_iter(sizes.map(|batch| batch.1.len()));
        let position = |half: usize| sizes[..half / 2].iter().sum::<usize>() + half % 2 * 40;
        let range = position(halves.start)..position(halves.end);
        cluster.disk(1, orders()).file_mut(SEGMENT).bytes[range].fill(0);
        cluster.fetch(1, 10).unwrap_err();
        cluster.advance_ms(10_000);
        let fetched = cluster.fetch(1, 10).unwrap().batches.concat();
        assert!(
            fetched == original[position(20)..position(40)],
            "{halves:?}"
        );
        assert!(cluster.log_failure_reports().is_empty());
    }
}

#[test]
fn repair_tries_next_peer_if_first_is_also_corrupt() {
    let mut cluster = uncached_cluster(20);
    for broker in [1, 2] {
        cluster.disk(broker, orders()).file_mut(SEGMENT).bytes[70] ^= 1;
    }
    cluster.fetch(1, 0).unwrap_err();
    cluster.advance_ms(10_000);
    assert!(!cluster.fetch(1, 0).unwrap().batches.is_empty());
    // Broker 2 detected its own corruption while serving the repair request.
    assert!(cluster.core(2).counters().batches_repaired > 0);
}

#[test]
fn unreplicated_log_is_reopened_after_write_failure() {
    let mut broker = Broker::new();
    let orders = partition(ORDERS, 0);
    broker.publish(orders, 0).unwrap();
    let disk = broker.disks.get_mut(&orders).unwrap();
    disk.fail_next = Some((is_batch_write, DiskError::Full));
    assert_eq!(
        broker.publish(orders, 1).unwrap_err(),
        Rejection::StorageFull
    );
    // Durable records remain readable.
    assert!(broker.fetch(orders, 0).unwrap() > 0);
    broker.advance_ms(3_000);
    broker.publish(orders, 1).unwrap();
    assert_eq!(broker.core.counters().logs_reopened, 1);
}

#[test]
fn publish_whose_write_finds_the_disk_full_has_an_unknown_outcome() {
    let mut cluster = Cluster::new();
    cluster.publish(1, 0).unwrap();
    cluster.disk(1, orders()).fail_next = Some((is_batch_write, DiskError::Full));
    assert_eq!(cluster.publish(1, 1).unwrap_err(), Rejection::StorageError);
    assert_eq!(cluster.log(2).0, 2);
}

/// The controller may have missed the earlier reports, for example because it had the same full disk.
#[test]
fn failed_leaders_keep_reporting_while_their_logs_cannot_recover() {
    let mut cluster = Cluster::empty(3, |_| {});
    let count = CONCURRENT_RECOVERIES_MAX as u8 + 1;
    let failing = Vec::from_iter((1..=count).map(|number| create_topic(&mut cluster, number)));
    cluster.advance_ms(1_000);
    fill_disks(&mut cluster, &failing);
    cluster.advance_ms(3_000);
    assert!(cluster.core(1).counters().logs_reopened > 0);
    cluster.controller_reports.clear();
    cluster.advance_ms(2_000);
    for id in &failing {
        let epoch = LeaderEpoch(0);
        let stuck = (1, log_of(id.topic, 1), ReplicaReport::Stuck { epoch });
        assert!(cluster.controller_reports.contains(&stuck), "{id}");
    }
    // Their recoveries leave room for that of a new log.
    let new = create_topic(&mut cluster, count + 1);
    cluster.advance_ms(100);
    assert_eq!(cluster.replica(1, new).log().phase(), LogPhase::Recovering);
    cluster.stall(1, false);
    cluster.advance_ms(1_000);
    for id in failing {
        assert_eq!(cluster.replica(1, id).log().phase(), LogPhase::Ready);
    }
}

#[test]
fn failed_logs_of_one_drive_do_not_delay_the_reopening_of_those_of_another() {
    let mut cluster = Cluster::with_two_drives();
    for number in 1..=2 * CONCURRENT_RECOVERIES_MAX as u8 {
        create_topic(&mut cluster, number);
    }
    cluster.advance_ms(1_000);
    let logs_on = |drive| {
        let drives = cluster.core(1).replica_drives();
        drives.filter_map(move |(id, other)| (other == drive).then_some(id))
    };
    let crowded = Vec::from_iter(logs_on(DriveIndex(0)));
    assert_eq!(crowded.len(), CONCURRENT_RECOVERIES_MAX);
    // Logs that are due at the same time are considered in the order of their ids.
    let last = logs_on(DriveIndex(1)).max().unwrap();
    fill_disks(&mut cluster, &[crowded, std::vec![last]].concat());
    cluster.advance_ms(3_000);
    assert_eq!(cluster.replica(1, last).log().phase(), LogPhase::Recovering);
    // Failed logs get half of the recoveries, and each drive gets half of those.
    let share = CONCURRENT_RECOVERIES_MAX as u64 / 4;
    assert_eq!(cluster.core(1).counters().logs_reopened, share + 1);
}

#[test]
fn failed_log_that_is_lost_while_it_is_queued_is_removed() {
    let mut cluster = uncached_cluster(1);
    cluster.advance_ms(1_000);
    cluster.disk(3, orders()).fail_next = Some((is_batch_write, DiskError::Full));
    cluster.publish(1, 1).unwrap();
    // The recoveries of new logs occupy all slots.
    cluster.stall(3, true);
    for number in 0..CONCURRENT_RECOVERIES_MAX as u8 {
        create_topic(&mut cluster, 100 + number);
    }
    cluster.advance_ms(3_000);
    assert_eq!(cluster.core(3).counters().logs_reopened, 1);
    cluster.commit(MetadataRecord::LogMarkedLost {
        partition: orders(),
        log_id: log_of(ORDERS, 3),
        keeps_last_voter: false,
    });
    cluster.stall(3, false);
    cluster.advance_ms(1_000);
    assert!(cluster.disk(3, orders()).files.is_none());
    assert!(cluster.core(3).has_reopened());
}

#[test]
fn logs_that_are_lost_while_their_broker_starts_are_removed() {
    let mut cluster = Cluster::empty(3, |_| {});
    let numbers = 1..=CONCURRENT_RECOVERIES_MAX as u8 + 1;
    let ids = Vec::from_iter(numbers.map(|number| create_topic(&mut cluster, number)));
    cluster.advance_ms(1_000);
    for id in &ids {
        cluster.send_publish(1, *id, 0);
    }
    cluster.advance_ms(1_000);
    cluster.stall(3, true);
    cluster.restart(3);
    for id in ids.iter().rev() {
        assert!(cluster.disk(3, *id).files.is_some());
        cluster.commit(MetadataRecord::LogMarkedLost {
            partition: *id,
            log_id: log_of(id.topic, 3),
            keeps_last_voter: false,
        });
    }
    cluster.stall(3, false);
    cluster.advance_ms(1_000);
    for id in ids {
        assert!(cluster.disk(3, id).files.is_none(), "{id}");
    }
}

#[test]
fn leader_does_not_resume_epoch_after_write_failure() {
    let mut cluster = uncached_cluster(3);
    cluster.disk(1, orders()).fail_next = Some((is_batch_write, DiskError::Failed("worn".into())));
    let id = cluster.send_publish(1, orders(), 3);
    cluster.run();
    assert!(cluster.published(1, id).unwrap().is_err());
    cluster.advance_ms(3_000);
    assert_eq!(cluster.replica(1, orders()).log().phase(), LogPhase::Ready);
    cluster.publish(1, 4).unwrap_err();
    let has_resigned = |(_, log, report): &(u32, _, ReplicaReport)| {
        *log == log_of(ORDERS, 1) && matches!(report, ReplicaReport::Resigned { .. })
    };
    assert!(cluster.controller_reports.iter().any(has_resigned));
    cluster.elect(orders());
    cluster.advance_ms(1_000);
    let is_leader = |broker: &u32| cluster.replica(*broker, orders()).check_leader().is_ok();
    let leader = (1..=3).find(is_leader).unwrap();
    cluster.publish(leader, 3).unwrap();
}
