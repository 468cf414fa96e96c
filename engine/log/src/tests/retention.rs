//! Retention and the log start.

use bytes::Bytes;
use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::Offset;
use corelog_batch::Codec;

use super::disk::File;
use super::harness::{Harness, batch, batch_of, settings};
use crate::seal::Seal;
use crate::{LogProgress, LogSettings, ReadStatus};

const DAY_MS: u64 = 24 * 3_600_000;

fn apply_retention(harness: &mut Harness) {
    for _ in 0..20 {
        harness.call(|log, now, queue| log.apply_retention(now, queue));
        harness.run();
        if harness.log.checkpoint_due() {
            harness.checkpoint(b"table");
        }
    }
}

fn populated_log(settings: LogSettings) -> Harness {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 20_000,
        ..settings
    });
    for fill in 0..20 {
        harness.append(&[batch(6_000, fill)]);
        harness.run();
    }
    harness.checkpoint(b"table");
    harness
}

#[test]
fn future_timestamp_does_not_block_retention() {
    let mut harness = Harness::new(LogSettings {
        segment_ms: DAY_MS,
        retention_ms: Some(7 * DAY_MS),
        ..settings()
    });
    // The year 2100, microseconds mistaken for milliseconds, and eight days ago.
    let timestamps = [
        4_102_444_800_000,
        1_700_000_000_000_000,
        1_000_000 - 8 * DAY_MS as i64,
    ];
    for timestamp in timestamps {
        harness.append(&[batch_of(Codec::None, &[timestamp.max(0)], b"v")]);
        harness.run();
    }
    apply_retention(&mut harness);
    assert_eq!(
        harness.log.start(),
        Offset(0),
        "an old timestamp must not trigger deletion"
    );
    harness.now_ms += 8 * DAY_MS;
    apply_retention(&mut harness);
    assert_eq!(harness.log.start(), Offset(3));
    assert_eq!(harness.segments(), [3]);
    // Offsets are never reused.
    let appended = harness.append(&[batch(10, 1)]);
    assert_eq!(appended.first_offset, Offset(3));
    harness.run();
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.start(), Offset(3));
    assert_eq!(harness.log.end(), Offset(4));
    harness.assert_contents_from(3);
}

#[test]
fn size_retention_keeps_at_least_retention_bytes() {
    let mut harness = populated_log(LogSettings {
        retention_bytes: Some(50_000),
        ..settings()
    });
    apply_retention(&mut harness);
    assert!(harness.log.start() > Offset(0));
    assert!(harness.log.bytes() >= 50_000);
    assert!(harness.log.bytes() < 50_000 + 20_000);
    let start = harness.log.start().get();
    assert_eq!(harness.segments()[0], start);
    harness.assert_contents_from(start);
}

#[test]
fn retention_after_restart_uses_seals() {
    let mut harness = populated_log(LogSettings {
        retention_ms: Some(DAY_MS),
        segment_ms: 100 * DAY_MS,
        ..settings()
    });
    harness.now_ms += DAY_MS - 1;
    harness.append(&[batch(10, 1)]);
    harness.run();
    harness.stop(b"table");
    let mut harness = harness.reopen_and_run();
    apply_retention(&mut harness);
    assert_eq!(harness.log.start(), Offset(0));
    harness.now_ms += 2;
    apply_retention(&mut harness);
    let start = harness.log.start();
    assert!(start > Offset(0) && start < Offset(21));
}

/// Returns a stopped log with a retention of ten days, and the time of day 0. The segment at each offset has the record of that day.
fn six_daily_segments() -> (Harness, u64) {
    let mut harness = Harness::new(LogSettings {
        retention_ms: Some(10 * DAY_MS),
        segment_ms: DAY_MS / 2,
        ..settings()
    });
    let first_day_ms = harness.now_ms;
    for day in 0..6 {
        harness.now_ms = first_day_ms + day * DAY_MS;
        harness.append(&[batch(10, 1)]);
        harness.run();
    }
    harness.stop(b"table");
    assert_eq!(harness.segments(), [0, 1, 2, 3, 4, 5]);
    (harness, first_day_ms)
}

#[test]
fn intact_seal_keeps_its_time_before_an_older_one() {
    let (mut harness, first_day_ms) = six_daily_segments();
    let file = harness.disk.file_mut(LogFile::Seal(Offset(1)));
    let older = Seal {
        last_append_ms: 0,
        ..Seal::decode(&file.bytes).unwrap()
    };
    *file = File::new(older.encode().to_vec());

    let mut harness = harness.reopen_and_run();
    // Compaction and uploads also read the seals of segments that have not expired.
    for base in [0, 1] {
        harness.call(|log, _, queue| log.closed_segment(Offset(base), queue));
        harness.run();
    }
    for (age_ms, start) in [(10 * DAY_MS, 0), (10 * DAY_MS + 1, 2)] {
        harness.now_ms = first_day_ms + age_ms;
        apply_retention(&mut harness);
        assert_eq!(harness.log.start(), Offset(start));
    }
}

#[test]
fn segments_without_seals_expire_with_the_next_one() {
    for lost in [1, 2, 5] {
        let (mut harness, first_day_ms) = six_daily_segments();
        let files = harness.disk.files.as_mut().unwrap();
        files.retain(|file, _| !matches!(file, LogFile::Seal(base) if base.get() < lost));

        let expiry_ms = first_day_ms + (lost + 10) * DAY_MS;
        for now_ms in [expiry_ms, expiry_ms + 1] {
            harness = harness.reopen_and_run();
            harness.now_ms = now_ms;
            apply_retention(&mut harness);
            let expected = if now_ms > expiry_ms { lost + 1 } else { 0 };
            assert_eq!(harness.log.start(), Offset(expected), "{lost} lost seals");
            harness.stop(b"table");
        }
    }
}

#[test]
fn log_start_is_durable_before_files_are_removed() {
    let mut harness = populated_log(settings());
    let segments = harness.segments();
    let start = Offset(segments[3]);
    harness.call(|log, _, queue| log.delete_before(start, queue));
    assert_eq!(harness.disk.pending.len(), 1);
    assert!(matches!(
        &harness.disk.pending[0].1,
        DiskRequest::Write { file, .. } if file.file == LogFile::State
    ));
    harness.complete(0);
    assert!(harness.progress.contains(&LogProgress::LogStart(start)));
    harness.run();
    assert_eq!(harness.segments(), segments[3..]);
    harness.assert_contents_from(start.get());
}

#[test]
fn log_start_within_a_batch_serves_that_batch() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch_of(Codec::None, &[1, 2, 3, 4], b"v")]);
    harness.run();
    harness.call(|log, _, queue| log.delete_before(Offset(2), queue));
    harness.run();
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.start(), Offset(2));
    let chunks = harness.read(2, 10).unwrap();
    assert_eq!(chunks, [harness.appended[&0].clone()]);
}

#[test]
fn pending_read_pins_its_segment() {
    let mut harness = populated_log(settings());
    let end = harness.log.end();
    let ReadStatus::Pending(id) = harness.call(|log, _, queue| log.read(Offset(0), 1, end, queue))
    else {
        panic!("expected a disk read");
    };
    let read = harness.disk.pending.len() - 1;
    let segments = harness.segments();
    let start = Offset(segments[2]);
    harness.call(|log, _, queue| log.delete_before(start, queue));
    // Complete all requests except the read.
    while harness.disk.pending.len() > read + 1 {
        harness.complete(read + 1);
    }
    assert_eq!(harness.segments(), segments);
    harness.run();
    assert!(harness.read_result(id).unwrap().is_ok());
    assert_eq!(harness.segments(), segments[2..]);
}

#[test]
fn offsets_continue_after_deleting_all_records() {
    let mut harness = populated_log(settings());
    let end = harness.log.end();
    harness.call(|log, _, queue| log.delete_before(end, queue));
    let appended = harness.append(&[batch(10, 1)]);
    assert_eq!(appended.first_offset, end);
    harness.run();
    harness.call(|log, _, queue| log.checkpoint(Bytes::new(), queue));
    harness.run();
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.start(), end);
    assert_eq!(harness.log.end(), end.plus(1));
    harness.assert_contents_from(end.get());
}

#[test]
fn segment_is_kept_until_checkpoint_passes_it() {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 20_000,
        ..settings()
    });
    for fill in 0..12 {
        harness.append(&[batch(6_000, fill)]);
        harness.run();
    }
    let segments = harness.segments();
    let start = Offset(segments[2]);
    harness.call(|log, _, queue| log.delete_before(start, queue));
    harness.run();
    assert_eq!(harness.segments(), segments);
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.start(), start);
    harness.assert_contents_from(start.get());
    harness.checkpoint(b"table");
    assert_eq!(harness.segments(), segments[2..]);
    let mut harness = harness.reopen_and_run();
    harness.assert_contents_from(start.get());
}
