//! Handling and isolation of corrupt files.

use super::harness::{BILLS, Broker, OFFSETS, ORDERS, partition};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::effect::Report;
use crate::ids::Offset;
use crate::log::LogPhase;
use crate::rejection::Rejection;

const SEGMENT: LogFile = LogFile::Segment(Offset(0));

/// A broker whose first partition has three records and a checkpoint after them.
fn with_snapshot() -> Broker {
    let mut broker = Broker::new();
    for sequence in 0..3 {
        broker.publish(partition(ORDERS, 0), sequence).unwrap();
    }
    broker.publish(partition(ORDERS, 1), 0).unwrap();
    broker.stop_and_restart(|_| {});
    broker
}

fn is_rebuilt(broker: &Broker) -> bool {
    let is_rebuild_report = |report: &Report| {
        matches!(report, Report::ProducersRebuilt(partition_id, reason)
            if *partition_id == partition(ORDERS, 0) && reason.contains(".producers"))
    };
    broker.reports.iter().any(is_rebuild_report)
        && broker.core.counters().producer_tables_rebuilt == 1
}

#[test]
fn corruption_that_a_fetch_finds_is_counted_and_reported_once_a_minute() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::with(|settings| settings.tail_cache_bytes = 0);
    broker.publish(orders, 0).unwrap();
    broker.flip_bit(orders, SEGMENT, 65);
    let names_file = |report: &&Report| matches!(report, Report::ReadFailed(id, reason) if *id == orders && reason.contains(".log"));
    for (wait_ms, errors, reports) in [(0, 1, 1), (1_000, 2, 1), (60_000, 3, 2)] {
        broker.advance_ms(wait_ms);
        assert_eq!(broker.fetch(orders, 0), Err(Rejection::StorageError));
        assert_eq!(broker.core.counters().store.scrub_errors, errors);
        assert_eq!(broker.reports.iter().filter(names_file).count(), reports);
    }
}

#[test]
fn each_corrupt_segment_is_reported_within_the_minute() {
    let orders = partition(ORDERS, 0);
    let mut broker = Broker::with(|settings| settings.tail_cache_bytes = 0);
    broker.configure(ORDERS, &[("segment.bytes", "65536")]);
    let now_ms = broker.now().wall.0 as i64;
    for _ in 0..3 {
        broker.append(orders, &[now_ms], 40_000).unwrap();
    }
    for offset in 0..2 {
        let segment = LogFile::Segment(Offset(offset));
        broker.flip_bit(orders, segment, 100);
        assert_eq!(broker.fetch(orders, offset), Err(Rejection::StorageError));
        let names_file = |report: &Report| matches!(report, Report::ReadFailed(_, reason) if reason.contains(&segment.name()));
        assert!(broker.reports.iter().any(names_file), "{segment:?}");
    }
}

#[test]
fn lost_producer_snapshot_is_rebuilt_from_log() {
    let orders = partition(ORDERS, 0);
    type Corrupt = fn(&mut Broker, LogFile);
    let corruptions: [Corrupt; 4] = [
        |broker, file| broker.flip_bit(partition(ORDERS, 0), file, 40),
        |broker, file| {
            let disk = broker.disks.get_mut(&partition(ORDERS, 0)).unwrap();
            disk.file_mut(file).bytes.clear();
        },
        |broker, file| {
            let disk = broker.disks.get_mut(&partition(ORDERS, 0)).unwrap();
            disk.files.as_mut().unwrap().remove(&file);
        },
        |broker, _| {
            let disk = broker.disks.get_mut(&partition(ORDERS, 0)).unwrap();
            let is_match = |request: &DiskRequest| {
                matches!(request, DiskRequest::Read { file, .. }
                    if matches!(file.file, LogFile::Producers(_)))
            };
            disk.fail_next = Some((is_match, DiskError::Failed("EIO".into())));
        },
    ];
    for corrupt in corruptions {
        for is_clean in [true, false] {
            let mut broker = with_snapshot();
            if !is_clean {
                broker.publish(orders, 3).unwrap();
            }
            let file = broker.producers_file(orders);
            broker.restart(|broker| corrupt(broker, file));
            assert!(is_rebuilt(&broker), "{:?}", broker.reports);
            let last = if is_clean { 2 } else { 3 };
            // Duplicates and gaps are still detected, and the next sequence is accepted.
            let duplicate = broker.publish(orders, last).unwrap();
            assert_eq!(
                (duplicate.is_duplicate, duplicate.first_offset),
                (true, Offset(last as u64))
            );
            let gap = broker.publish(orders, last + 2);
            assert!(matches!(gap, Err(Rejection::OutOfOrderSequence(Some(_)))));
            // A new snapshot is written even without an append, so the next start needs no rebuild.
            broker.advance_ms(3_000);
            broker.restart(|_| {});
            assert_eq!(broker.core.counters().producer_tables_rebuilt, 0);
            assert!(broker.publish(orders, last).unwrap().is_duplicate);
            assert!(!broker.publish(orders, last + 1).unwrap().is_duplicate);
            assert!(broker.fetch(orders, 0).unwrap() > 0);
        }
    }
}

#[test]
fn lost_producer_snapshot_is_rewritten_at_shutdown() {
    let orders = partition(ORDERS, 0);
    let mut broker = with_snapshot();
    let file = broker.producers_file(orders);
    broker.restart(|broker| broker.flip_bit(orders, file, 40));
    assert!(is_rebuilt(&broker));
    broker.stop_and_restart(|_| {});
    assert_eq!(broker.core.counters().producer_tables_rebuilt, 0);
    assert!(broker.publish(orders, 2).unwrap().is_duplicate);
}

#[test]
fn corrupt_log_returns_storage_error_and_can_be_deleted() {
    let orders = partition(ORDERS, 0);
    let mut broker = with_snapshot();
    let file = broker.producers_file(orders);
    broker.restart(|broker| {
        // Corrupt both sources of producer state.
        broker.flip_bit(orders, file, 40);
        broker.flip_bit(orders, SEGMENT, 100);
    });
    assert_eq!(
        broker.publish(orders, 3).unwrap_err(),
        Rejection::StorageError
    );
    assert_eq!(
        broker.fetch(orders, 0).unwrap_err(),
        Rejection::StorageError
    );
    assert_eq!(broker.core.counters().log_failures, 1);
    assert!(broker.core.is_ready());
    // Other partitions remain available.
    broker.publish(partition(ORDERS, 1), 1).unwrap();
    broker.publish(partition(BILLS, 0), 0).unwrap();
    assert!(broker.fetch(partition(ORDERS, 1), 0).unwrap() > 0);
    broker.delete_topic(ORDERS);
    broker.run();
    assert_eq!(broker.files(orders), None);
    assert_eq!(
        broker.publish(orders, 3).unwrap_err(),
        Rejection::UnknownTopicOrPartition
    );
}

#[test]
fn unsupported_producer_snapshot_stops_only_its_log() {
    // The checksum is valid, so this is not disk corruption and a rebuild might not give the same
    // state.
    let orders = partition(ORDERS, 0);
    let mut broker = with_snapshot();
    let file = broker.producers_file(orders);
    broker.restart(|broker| {
        let bytes = &mut broker.disks.get_mut(&orders).unwrap().file_mut(file).bytes;
        // The table's version follows the frame header, the offset and the magic number.
        bytes[20 + 8 + 4 + 1] = 9;
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..]);
        bytes[16..20].copy_from_slice(&crc.to_be_bytes());
    });
    assert_eq!(
        broker.publish(orders, 3).unwrap_err(),
        Rejection::StorageError
    );
    assert_eq!(
        broker.fetch(orders, 0).unwrap_err(),
        Rejection::StorageError
    );
    let stopped = broker.reports.iter().any(|report| {
        matches!(report, Report::LogStopped(partition_id, reason) if *partition_id == orders && reason.contains("version 9"))
    });
    assert!(stopped, "{:?}", broker.reports);
    assert_eq!(broker.core.counters().log_failures, 1);
    assert!(broker.core.is_ready());
    broker.delete_topic(ORDERS);
    broker.run();
    assert_eq!(broker.files(orders), None);
}

#[test]
fn corrupt_offsets_partition_disables_only_its_coordinator() {
    let mut broker = Broker::new();
    broker.publish(partition(BILLS, 0), 0).unwrap();
    for coordinator in 0..2 {
        broker
            .commit_offset(coordinator, partition(BILLS, 0))
            .unwrap();
    }
    // A corrupt state file fails recovery, and a corrupt segment fails coordinator loading.
    for file in [LogFile::State, SEGMENT] {
        broker.stop_and_restart(|broker| {
            let corrupted = partition(OFFSETS, 0);
            let bytes = &mut broker
                .disks
                .get_mut(&corrupted)
                .unwrap()
                .file_mut(file)
                .bytes;
            let middle = bytes.len() / 2;
            for position in [70, middle + 70] {
                if let Some(byte) = bytes.get_mut(position) {
                    *byte ^= 1;
                }
            }
        });
        let rejected = broker.committed(0).unwrap_err();
        assert_eq!(rejected, Rejection::CoordinatorUnavailable, "{file:?}");
        let rejected = broker.commit_offset(0, partition(BILLS, 0)).unwrap_err();
        assert_eq!(rejected, Rejection::CoordinatorUnavailable, "{file:?}");
        assert_eq!(broker.committed(1).unwrap(), [BILLS]);
        broker.commit_offset(1, partition(BILLS, 0)).unwrap();
        assert!(broker.core.is_ready());
        if file == LogFile::State {
            let phase = |broker: &Broker| {
                let mut replicas = broker.core.replicas();
                let found = replicas.find(|replica| replica.partition() == partition(OFFSETS, 0));
                found.map(|replica| replica.log().phase())
            };
            assert_eq!(phase(&broker), Some(LogPhase::Corrupt));
            // Undo the corruption.
            broker.restart(|broker| {
                let corrupted = partition(OFFSETS, 0);
                let bytes = &mut broker
                    .disks
                    .get_mut(&corrupted)
                    .unwrap()
                    .file_mut(file)
                    .bytes;
                let middle = bytes.len() / 2;
                for position in [70, middle + 70] {
                    if let Some(byte) = bytes.get_mut(position) {
                        *byte ^= 1;
                    }
                }
            });
            assert_eq!(broker.committed(0).unwrap(), [BILLS]);
        }
    }
}

#[test]
fn group_coordinator_is_unavailable_until_a_failed_read_succeeds() {
    let mut broker = Broker::new();
    let log = partition(OFFSETS, 0);
    broker.commit_offset(0, partition(BILLS, 0)).unwrap();
    broker.restart_with_failed_read(log);
    assert_eq!(broker.committed(0), Err(Rejection::CoordinatorUnavailable));
    assert!(broker.core.is_ready() && !broker.core.has_reopened());

    broker.fail_next_read(log);
    broker.advance_ms(1_000);
    assert_eq!(broker.committed(0), Err(Rejection::CoordinatorUnavailable));

    broker.advance_ms(1_000);
    assert_eq!(broker.committed(0).unwrap(), [BILLS]);
    assert_eq!(broker.core.counters().log_failures, 1);
}

#[test]
fn offsets_of_topic_deleted_during_downtime_are_purged_on_load() {
    let mut broker = Broker::new();
    for topic in [ORDERS, BILLS] {
        broker.publish(partition(topic, 0), 0).unwrap();
        for coordinator in 0..2 {
            broker
                .commit_offset(coordinator, partition(topic, 0))
                .unwrap();
        }
    }
    assert_eq!(broker.committed(0).unwrap(), [ORDERS, BILLS]);
    // The core stops before it applies the deletion.
    broker.restart(|broker| broker.delete_topic_in_image(ORDERS));
    for coordinator in 0..2 {
        assert_eq!(broker.committed(coordinator).unwrap(), [BILLS]);
    }
    // The purge is recorded in the log and survives a restart.
    broker.restart(|_| {});
    for coordinator in 0..2 {
        assert_eq!(broker.committed(coordinator).unwrap(), [BILLS]);
    }
}

#[test]
fn failed_directory_removal_is_retried() {
    let orders = partition(ORDERS, 0);
    let mut broker = with_snapshot();
    let is_match = |request: &DiskRequest| matches!(request, DiskRequest::RemoveDirectory { .. });
    let disk = broker.disks.get_mut(&orders).unwrap();
    disk.fail_next = Some((is_match, DiskError::Failed("EIO".into())));
    assert!(!broker.core.is_topic_removed(ORDERS));
    broker.delete_topic(ORDERS);
    assert!(!broker.core.is_topic_removed(ORDERS));
    broker.run();
    assert!(broker.files(orders).is_some());
    assert!(!broker.core.is_topic_removed(ORDERS));
    broker.advance_ms(2_000);
    assert_eq!(broker.files(orders), None);
    assert!(broker.core.is_topic_removed(ORDERS));
}
