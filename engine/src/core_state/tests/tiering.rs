//! Tiered storage on one broker, with a store in memory.

use std::string::String;
use std::vec::Vec;

use corelog_batch::{BatchBuilder, BatchOptions, Codec};

use super::harness::{Broker, ORDERS, partition};
use crate::batch_validation::VerifiedBatches;
use crate::disk::DiskLevel;
use crate::effect::Event;
use crate::ids::{Offset, PartitionId};
use crate::metadata::{OffsetQuery, RemoteLog};
use crate::rejection::Rejection;
use crate::request::{Fetch, FetchPartition, FindOffset, Request, Response};
use crate::tier::TopicState;
use crate::tier::format::{SegmentIndex, decode, deletion_marker};

const LOG: PartitionId = partition(ORDERS, 0);
/// A segment has three batches of three records.
const VALUE_BYTES: usize = 6_000;

fn tiered() -> Broker {
    let mut broker = Broker::with(|settings| {
        settings.store.block_bytes = 1;
        settings.store.part_bytes = 30_000;
        settings.store.page_segments = 3;
        settings.config.object_grace_ms = 4_000;
    });
    broker.configure(
        ORDERS,
        &[
            ("remote.storage.enable", "true"),
            ("segment.bytes", "65536"),
            ("local.retention.bytes", "1"),
        ],
    );
    broker
}

/// Timestamps are not monotonic, and the largest is early in the log.
fn timestamp_ms(offset: u64) -> i64 {
    match offset {
        13 => 5_000,
        _ => (offset * 10 + offset * 37 % 50) as i64,
    }
}

fn append(broker: &mut Broker, batches: u64) {
    for _ in 0..batches {
        let first = broker.core.describe(LOG).unwrap().log_end_offset.0;
        let timestamps = [0, 1, 2].map(|delta| timestamp_ms(first + delta));
        broker.append(LOG, &timestamps, VALUE_BYTES).unwrap();
    }
}

fn remote(broker: &Broker) -> RemoteLog {
    broker.core.image().remote_log(LOG).unwrap()
}

fn local_start(broker: &Broker) -> u64 {
    let remote = broker.core.describe(LOG).unwrap().remote;
    remote.unwrap().local_start.0
}

/// Reads to the end, and returns the base offsets of the batches.
fn replay(broker: &mut Broker, mut offset: u64) -> Result<Vec<u64>, Rejection> {
    let mut bases = Vec::new();
    while offset < broker.core.describe(LOG).unwrap().high_watermark.0 {
        for (header, _) in broker.read(LOG, offset, 40_000)? {
            bases.push(header.base_offset as u64);
            offset = header.next_offset() as u64;
        }
    }
    Ok(bases)
}

fn bases(offsets: core::ops::Range<u64>) -> Result<Vec<u64>, Rejection> {
    Ok(offsets.step_by(3).collect())
}

fn find(broker: &mut Broker, query: OffsetQuery) -> Option<u64> {
    let request = Request::FindOffset(FindOffset {
        partition: LOG,
        query,
        leader_epoch: None,
        isolation: Default::default(),
        reader: None,
    });
    match broker.call(request) {
        Ok(Response::OffsetFound(found)) => found.offset.map(Offset::get),
        other => panic!("{other:?}"),
    }
}

fn delete_before(broker: &mut Broker, offset: u64) {
    let response = broker.call(Request::DeleteRecords(LOG, Some(Offset(offset))));
    assert!(matches!(response, Ok(Response::RecordsDeleted(start)) if start.0 == offset));
}

fn paths(broker: &Broker, extension: &str) -> Vec<String> {
    let paths = broker
        .objects
        .keys()
        .filter(|path| path.ends_with(extension));
    paths.cloned().collect()
}

/// The state that a restore would read.
fn stored_state(broker: &Broker) -> TopicState {
    let newest = paths(broker, ".state").pop().unwrap();
    decode(&broker.objects[&newest]).unwrap()
}

#[test]
fn state_records_the_deletion_of_the_remote_tier() {
    let other = partition(ORDERS, 1);
    for start in [3, 0] {
        let mut broker = tiered();
        broker.configure(ORDERS, &[("local.retention.bytes", "-2")]);
        for _ in 0..7 {
            broker.append(other, &[0; 3], VALUE_BYTES).unwrap();
        }
        broker.advance_ms(4_000);
        broker
            .call(Request::DeleteRecords(other, Some(Offset(start))))
            .unwrap();
        // Partition 0 first writes the state with the new settings and the old remote log.
        broker.drops_proposals = true;
        broker.configure(
            ORDERS,
            &[
                ("remote.log.delete.on.disable", "true"),
                ("remote.storage.enable", "false"),
            ],
        );
        broker.advance_ms(4_000);
        assert!(stored_state(&broker).logs[1].has_records());
        broker.drops_proposals = false;
        broker.advance_ms(30_000);
        assert!(
            !stored_state(&broker).logs[1].has_records(),
            "start {start}"
        );
    }
}

#[test]
fn state_records_an_upload_to_an_emptied_remote_log() {
    let mut broker = tiered();
    append(&mut broker, 1);
    broker.advance_ms(4_000);
    delete_before(&mut broker, 3);
    broker.advance_ms(10_000);
    assert!(!stored_state(&broker).logs[0].has_records());
    append(&mut broker, 4);
    broker.advance_ms(10_000);
    assert!(stored_state(&broker).lacks_manifest(0, &RemoteLog::default()));
}

#[test]
fn change_of_an_idle_topic_reaches_the_store_after_an_outage_and_a_restart() {
    let mut broker = tiered();
    append(&mut broker, 4);
    broker.advance_ms(4_000);
    broker.is_store_down = true;
    broker.configure(ORDERS, &[("retention.ms", "-1")]);
    broker.advance_ms(4_000);
    assert!(
        stored_state(&broker)
            .description
            .settings
            .retention_ms
            .is_some()
    );
    broker.restart(|broker| broker.is_store_down = false);
    broker.advance_ms(8_000);
    assert_eq!(
        stored_state(&broker).description.settings.retention_ms,
        None
    );

    let written = paths(&broker, ".state");
    assert_eq!(written.len(), 1);
    broker.advance_ms(20_000);
    assert_eq!(paths(&broker, ".state"), written);
}

#[test]
fn state_does_not_wait_for_a_slow_upload() {
    let mut broker = Broker::with(|settings| {
        settings.store.block_bytes = 1;
        settings.config.remote_upload_bytes_per_s_per_core = 100;
    });
    broker.configure(
        ORDERS,
        &[
            ("remote.storage.enable", "true"),
            ("segment.bytes", "65536"),
        ],
    );
    append(&mut broker, 4);
    broker.advance_ms(4_000);
    broker.configure(ORDERS, &[("retention.ms", "-1")]);
    broker.advance_ms(2_000);
    assert_eq!(
        stored_state(&broker).description.settings.retention_ms,
        None
    );
    assert_eq!(remote(&broker).manifest, None);
}

#[test]
fn slow_writes_of_a_changing_state_do_not_stop_uploads() {
    let other = partition(ORDERS, 1);
    let mut broker = tiered();
    // A state is written and read back, which then takes longer than the pause between two states.
    broker.store_delay_ms = 4_000;
    for second in 1..=240 {
        if second == 20 {
            append(&mut broker, 4);
        }
        broker.append(other, &[0], 1).unwrap();
        let deletion = Request::DeleteRecords(other, Some(Offset(second)));
        broker.call(deletion).unwrap();
        broker.advance_ms(1_000);
    }
    assert!(remote(&broker).has_records());
    assert!(stored_state(&broker).logs[1].start.0 > 200);
}

#[test]
fn missing_or_corrupt_state_is_written_again() {
    let mut broker = Broker::with(|settings| {
        settings.config.object_grace_ms = 4_000;
        settings.config.object_sweep_interval_ms = 5_000;
    });
    broker.configure(ORDERS, &[("remote.storage.enable", "true")]);
    broker.advance_ms(4_000);
    broker.objects.clear();
    broker.advance_ms(15_000);
    let written = paths(&broker, ".state");
    assert_eq!(written.len(), 1);
    broker.advance_ms(15_000);
    assert_eq!(paths(&broker, ".state"), written);

    broker.objects.insert(written[0].clone(), "corrupt".into());
    broker.advance_ms(15_000);
    assert_eq!(paths(&broker, ".state").len(), 1);
    assert!(stored_state(&broker).description.settings.is_tiered());
}

#[test]
fn state_after_a_recovery_is_newer_than_the_lost_changes() {
    let mut broker = tiered();
    broker.advance_ms(2_000);
    let old = broker.core.image().clone();
    broker.configure(ORDERS, &[("retention.ms", "60000")]);
    broker.configure(ORDERS, &[("retention.ms", "70000")]);
    broker.advance_ms(2_000);
    let lost = stored_state(&broker).description.revision;
    broker.restart(|broker| broker.recover_from(old));
    broker.advance_ms(4_000);
    assert!(stored_state(&broker).description.revision > lost);
}

#[test]
fn index_stays_small_with_the_smallest_block_size() {
    let mut broker = tiered();
    broker.configure(ORDERS, &[("segment.bytes", "400000")]);
    while paths(&broker, ".index").is_empty() {
        for _ in 0..1_000 {
            broker.append(LOG, &[1], 1).unwrap();
        }
        broker.advance_ms(2_000);
    }
    let path = paths(&broker, ".index").remove(0);
    let index: SegmentIndex = decode(&broker.objects[&path]).unwrap();
    let batches = index.blocks.last().unwrap().end.0 as usize;
    assert!(index.blocks.len() < batches * 3 / 4, "{batches} batches");
}

#[test]
fn lookups_across_both_tiers_equal_a_linear_scan() {
    let mut broker = tiered();
    append(&mut broker, 34);
    broker.advance_ms(5_000);
    assert_eq!((remote(&broker).end.0, local_start(&broker)), (99, 99));
    assert_eq!(paths(&broker, ".page").len(), 3);
    assert_eq!(find(&mut broker, OffsetQuery::LatestTiered), Some(98));
    for start in [0, 4, 13, 14, 31, 80] {
        delete_before(&mut broker, start);
        assert_eq!(find(&mut broker, OffsetQuery::Earliest), Some(start));
        assert_eq!(find(&mut broker, OffsetQuery::EarliestLocal), Some(99));
        assert_eq!(replay(&mut broker, start), bases(start / 3 * 3..102));
        for time_ms in (0..1_100).step_by(7).chain([5_000, 5_001]) {
            let expected = (start..102).find(|offset| timestamp_ms(*offset) >= time_ms as i64);
            let found = find(&mut broker, OffsetQuery::AtOrAfterMs(time_ms));
            assert_eq!(found, expected, "start {start}, time {time_ms}");
        }
        let largest = (start..102)
            .rev()
            .max_by_key(|offset| timestamp_ms(*offset));
        assert_eq!(find(&mut broker, OffsetQuery::MaxTimestamp), largest);
        broker.advance_ms(3_000);
    }
    let below = replay(&mut broker, 79);
    assert!(matches!(below, Err(Rejection::OffsetOutOfRange(_))));
    assert_eq!(paths(&broker, ".index").len(), 3);
    assert_eq!(paths(&broker, ".manifest").len(), 1);
}

#[test]
fn fetch_that_outlasts_its_wait_fails_only_if_the_store_is_silent() {
    for has_responded in [true, false] {
        let mut broker = tiered();
        append(&mut broker, 7);
        broker.advance_ms(40_000);
        let id = broker.send_fetch(LOG, 0, 1);
        broker.stall_ms(1);
        if has_responded {
            broker.run_once();
        }
        broker.stall_ms(5_000);
        let expected = has_responded
            .then_some(0)
            .ok_or(Rejection::ObjectStoreUnavailable);
        assert_eq!(broker.fetched(id), Some(expected));
        assert_eq!(replay(&mut broker, 0), bases(0..21));
    }
}

#[test]
fn wide_fetch_is_not_repeated_after_each_load() {
    let mut broker = tiered();
    append(&mut broker, 7);
    // The cache drops the objects that the uploads have left in it.
    broker.advance_ms(40_000);
    assert!(local_start(&broker) > 0);
    let entry = FetchPartition {
        partition: LOG,
        offset: Offset::ZERO,
        bytes_max: 1,
        leader_epoch: None,
        last_fetched_epoch: None,
        skips_deleted: false,
    };
    let id = broker.send(Request::Fetch(Fetch {
        partitions: std::vec![entry; 1_000],
        bytes_min: 1,
        bytes_max: 1,
        wait_until: broker.now().monotonic,
        client_zone: None,
        isolation: Default::default(),
        reader: None,
        session: None,
        watcher: None,
    }));
    broker.run();
    assert_eq!(broker.fetched(id), None);
    assert!(broker.core.next_wake() <= broker.now().monotonic.plus_ms(10));
    broker.advance_ms(600);
    assert!(matches!(broker.fetched(id), Some(Ok(1..))));
}

#[test]
fn remote_lookups_decompress_a_large_batch_in_steps() {
    let mut broker = tiered();
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Zstd,
        batch_bytes_max: usize::MAX,
        ..BatchOptions::default()
    });
    for timestamp_ms in [6_000, 9_000, 7_000, 8_000] {
        let value = std::vec![0; 1 << 20];
        builder
            .append(timestamp_ms, None, Some(&value), &[])
            .unwrap();
    }
    let batch = VerifiedBatches::from_internal(builder.build().unwrap().freeze());
    broker.publish_batches(LOG, batch).unwrap();
    append(&mut broker, 7);
    broker.advance_ms(5_000);
    delete_before(&mut broker, 2);
    assert!(local_start(&broker) > 4);
    let queries = [OffsetQuery::AtOrAfterMs(6_000), OffsetQuery::MaxTimestamp];
    let requests = queries.map(|query| {
        broker.send(Request::FindOffset(FindOffset {
            partition: LOG,
            query,
            leader_epoch: None,
            isolation: Default::default(),
            reader: None,
        }))
    });
    broker.advance_ms(1_000);
    assert!(
        requests
            .iter()
            .all(|id| broker.take_response(*id).is_none())
    );
    broker.advance_ms(15_000);
    for (id, expected) in requests.into_iter().zip([2, 3]) {
        match broker.take_response(id) {
            Some(Ok(Response::OffsetFound(found))) => {
                assert_eq!(found.offset, Some(Offset(expected)))
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn delete_records_inside_a_local_batch_does_not_stop_uploads() {
    let mut broker = tiered();
    broker.is_store_down = true;
    append(&mut broker, 7);
    broker.advance_ms(2_000);
    delete_before(&mut broker, 10);
    broker.is_store_down = false;
    broker.advance_ms(8_000);
    assert_eq!((remote(&broker).start.0, local_start(&broker)), (10, 18));
    assert_eq!(replay(&mut broker, 10), bases(9..21));
}

#[test]
fn outage_deletes_nothing_and_rejects_publishes_when_the_disk_is_low() {
    let mut broker = tiered();
    broker.is_store_down = true;
    append(&mut broker, 10);
    broker.advance_ms(10_000);
    assert_eq!(local_start(&broker), 0);
    broker.step(Event::disk_level(DiskLevel::Low));
    assert_eq!(broker.append(LOG, &[1], 1), Err(Rejection::UploadBacklog));
    broker.is_store_down = false;
    broker.advance_ms(8_000);
    append(&mut broker, 1);
    assert_eq!(replay(&mut broker, 0), bases(0..33));
}

#[test]
fn retention_covers_both_tiers() {
    let mut broker = tiered();
    broker.configure(ORDERS, &[("retention.bytes", "200000")]);
    append(&mut broker, 31);
    broker.advance_ms(8_000);
    assert_eq!(replay(&mut broker, 54), bases(54..93));
    assert_eq!(find(&mut broker, OffsetQuery::Earliest), Some(54));
    broker.configure(ORDERS, &[("retention.ms", "1000")]);
    broker.advance_ms(8_000);
    assert_eq!(find(&mut broker, OffsetQuery::Earliest), Some(93));
    assert_eq!(paths(&broker, ""), paths(&broker, ".state"));
    assert_eq!(stored_state(&broker).logs[0].start, Offset(93));
}

#[test]
fn damaged_part_is_an_error_and_not_a_gap() {
    for damage in [
        |bytes: &mut Vec<u8>| bytes[7] ^= 1,
        |bytes: &mut Vec<u8>| bytes.truncate(100),
        Vec::clear,
    ] {
        let mut broker = tiered();
        append(&mut broker, 7);
        broker.advance_ms(4_000);
        let path = paths(&broker, ".log").remove(0);
        damage(broker.objects.get_mut(&path).unwrap());
        broker.objects.retain(|_, bytes| !bytes.is_empty());
        assert_eq!(replay(&mut broker, 0), Err(Rejection::ObjectLost));
        assert_eq!(replay(&mut broker, 9), bases(9..21));
        assert!(broker.core.counters().store.reads_lost > 0);
    }
}

#[test]
fn upload_without_a_commit_is_repeated_and_swept_on_an_idle_partition() {
    let mut broker = tiered();
    broker.advance_ms(1_000);
    broker.drops_proposals = true;
    append(&mut broker, 4);
    broker.advance_ms(4_000);
    let orphans = paths(&broker, "");
    assert!(!orphans.is_empty() && local_start(&broker) == 0);
    broker.restart(|broker| broker.drops_proposals = false);
    broker.advance_ms(8_000);
    assert_eq!(local_start(&broker), 9);
    assert!(
        orphans
            .iter()
            .all(|path| !broker.objects.contains_key(path))
    );
    assert_eq!(replay(&mut broker, 0), bases(0..12));
}

#[test]
fn disabling_or_deleting_removes_the_remote_tier() {
    for deletes in [false, true] {
        let mut broker = tiered();
        append(&mut broker, 7);
        broker.advance_ms(4_000);
        if deletes {
            broker.delete_topic(ORDERS)
        } else {
            broker.configure(ORDERS, &[("remote.storage.enable", "false")])
        }
        broker.advance_ms(10_000);
        assert_eq!(paths(&broker, "").len(), usize::from(!deletes));
        assert_eq!(broker.core.image().deleted_remote_topics().count(), 0);
        if !deletes {
            assert_eq!(find(&mut broker, OffsetQuery::Earliest), Some(18));
            assert!(!stored_state(&broker).description.settings.is_tiered());
        }
    }
}

#[test]
fn deleted_topic_is_marked_while_it_has_other_objects() {
    let mut broker = tiered();
    append(&mut broker, 7);
    broker.advance_ms(4_000);
    broker.rejects_deletions = true;
    broker.delete_topic(ORDERS);
    broker.advance_ms(2_000);
    assert!(broker.objects.contains_key(&deletion_marker(ORDERS)));
    broker.rejects_deletions = false;
    broker.advance_ms(10_000);
    assert_eq!(paths(&broker, ""), [""; 0]);
}

#[test]
fn recovery_from_old_metadata_adopts_the_newest_manifest() {
    let mut broker = tiered();
    append(&mut broker, 4);
    broker.advance_ms(4_000);
    let old = broker.core.image().clone();
    append(&mut broker, 9);
    broker.advance_ms(4_000);
    broker.restart(|broker| broker.recover_from(old));
    assert_eq!(replay(&mut broker, 20), Err(Rejection::OffsetNotAvailable));
    broker.advance_ms(8_000);
    assert_eq!(replay(&mut broker, 0), bases(0..39));
}

#[test]
fn segment_that_cannot_be_uploaded_does_not_stop_retention() {
    let mut broker = tiered();
    append(&mut broker, 4);
    broker.advance_ms(4_000);
    append(&mut broker, 3);
    broker.flip_bit(LOG, crate::disk::LogFile::Segment(Offset(9)), 100);
    broker.advance_ms(4_000);
    assert_eq!(remote(&broker).end.0, 9);
    broker.configure(ORDERS, &[("retention.ms", "1000")]);
    broker.advance_ms(15_000);
    assert_eq!(find(&mut broker, OffsetQuery::Earliest), Some(21));
}

#[test]
fn survivor_of_a_loss_continues_after_the_remote_log() {
    let mut broker = tiered();
    append(&mut broker, 4);
    broker.advance_ms(4_000);
    let old = broker.core.image().clone();
    let files = broker.disks[&LOG].files.clone();
    append(&mut broker, 9);
    broker.advance_ms(4_000);
    broker.restart(|broker| {
        broker.disks.get_mut(&LOG).unwrap().files = files;
        broker.recover_from(old);
        broker.accept_loss(LOG);
    });
    assert_eq!(
        broker.append(LOG, &[1], 1),
        Err(Rejection::ObjectStoreUnavailable)
    );
    broker.advance_ms(4_000);
    append(&mut broker, 1);
    assert_eq!(replay(&mut broker, 0), bases(0..39));
}

#[test]
fn abort_of_a_restore_cannot_delete_the_objects_of_a_topic() {
    let mut image = crate::metadata::Image::clone(tiered().core.image());
    let abort = crate::metadata::MetadataRecord::RestoreAborted(ORDERS);
    assert_eq!(
        image.apply(&abort),
        Err(crate::metadata::ApplyError::TopicIdTaken(ORDERS))
    );
    assert_eq!(image.deleted_remote_topics().count(), 0);
}
