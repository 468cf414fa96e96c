//! Resetting and discarding logs.

use bytes::Bytes;
use corelog_base::disk::{DiskError, DiskRequest, LogFile};
use corelog_base::ids::{LeaderEpoch, Offset};

use super::harness::{Harness, batch, crash_at_every_step, settings};
use crate::{EpochStart, LogError, LogPhase, LogProgress, LogSettings, LogStart, ReadStatus};

/// Twelve batches in two segments or more, a checkpoint at the end, and a promise of epoch 9.
fn old_log() -> Harness {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 20_000,
        ..settings()
    });
    for fill in 0..12 {
        if fill % 5 == 0 {
            harness.begin_epoch(1 + u32::from(fill) / 5);
        }
        harness.append(&[batch(3_000, fill)]);
        harness.run();
    }
    harness.checkpoint(b"old");
    harness.promise(9);
    harness.run();
    harness
}

fn reset(harness: &mut Harness, start: u64, snapshot: &'static [u8]) {
    let start = LogStart {
        offset: Offset(start),
        epoch: Some(LeaderEpoch(6)),
    };
    let history = [EpochStart {
        epoch: LeaderEpoch(7),
        first_offset: start.offset,
    }];
    let snapshot = Bytes::from_static(snapshot);
    harness.call(|log, _, queue| log.reset(start, &history, snapshot, 77, queue));
}

/// Asserts that the log is empty at `start` and accepts replicated batches.
fn assert_reset(harness: &mut Harness, start: u64) {
    assert_eq!(harness.log.start(), Offset(start));
    assert_eq!(harness.log.end(), Offset(start));
    assert_eq!(harness.log.log_start_offset().epoch, Some(LeaderEpoch(6)));
    assert_eq!(harness.history(), [(7, start)]);
    assert_eq!(harness.segments(), [start]);
    harness.appended.clear();
    harness.append_epoch_entry(9, start);
    harness.append_replicated(&[batch(10, 1), batch(30_000, 2)]);
    harness.run();
    assert_eq!(harness.durable, Offset(start + 2));
    harness.assert_contents_from(start);
}

#[test]
fn reset_log_is_empty_and_accepts_appends() {
    let mut harness = old_log();
    let segments = harness.segments();
    reset(&mut harness, 100, b"new");
    assert_eq!(harness.log.phase(), LogPhase::Truncating);
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    assert!(harness.progress.contains(&LogProgress::Reset(Offset(100))));
    assert_eq!(harness.log.last_append_ms(), 77);
    assert!(harness.log.is_settled());
    assert_reset(&mut harness, 100);
    let files = harness.disk.files.as_ref().unwrap();
    assert!(
        !segments
            .iter()
            .any(|base| files.contains_key(&LogFile::Segment(Offset(*base))))
    );
    assert!(!files.contains_key(&LogFile::Producers(Offset(12))));
    let mut harness = harness.reopen_and_run();
    let recovered = harness.recovered();
    assert_eq!(
        recovered.producers_snapshot,
        Some(Bytes::from_static(b"new"))
    );
    assert_eq!(recovered.snapshot_offset, Offset(100));
    assert_eq!(harness.scanned.len(), 2);
    harness.assert_contents_from(100);
}

#[test]
fn reset_log_keeps_preceding_epoch() {
    let mut harness = old_log();
    reset(&mut harness, 100, b"new");
    harness.run();
    for epoch in [7, 6] {
        harness.remove_epochs(&[epoch]);
        harness.run();
        assert_eq!(harness.history(), [(6, 100)]);
    }
}

#[test]
fn crash_during_reset_leaves_old_or_new_log() {
    let first_of_second_segment = old_log().segments()[1];
    // Within the old log, at a segment's base offset, at the checkpoint, and past the end.
    for start in [3, first_of_second_segment, 12, 100] {
        for snapshot in [&b"new"[..], b""] {
            let action = |harness: &mut Harness| reset(harness, start, snapshot);
            crash_at_every_step(old_log, action, |mut harness, reported| {
                assert_eq!(
                    harness.log.phase(),
                    LogPhase::Ready,
                    "{:?}",
                    harness.progress
                );
                assert_eq!(harness.log.promised(), LeaderEpoch(9));
                let recovered = harness.recovered();
                assert_eq!(recovered.snapshot_lost, None);
                if harness.log.start() == Offset(start) {
                    let expected = (!snapshot.is_empty()).then_some(Bytes::from_static(snapshot));
                    assert_eq!(recovered.producers_snapshot, expected);
                    assert_eq!(recovered.snapshot_offset, Offset(start));
                    return assert_reset(&mut harness, start);
                }
                assert!(!reported.contains(&LogProgress::Reset(Offset(start))));
                assert_eq!(harness.log.start(), Offset(0));
                assert_eq!(harness.log.end(), Offset(12));
                assert_eq!(harness.history(), [(1, 0), (2, 5), (3, 10)]);
                harness.assert_contents_from(0);
                // The old log recovers its producers from its own snapshot or from a full scan.
                match recovered.producers_snapshot {
                    Some(table) => assert_eq!(table, "old"),
                    None => assert_eq!(
                        (recovered.snapshot_offset, harness.scanned.len()),
                        (Offset(0), 12)
                    ),
                }
            });
        }
    }
}

#[test]
fn uninitialized_log_can_be_reset() {
    let setup = || {
        let mut harness = Harness::new(settings());
        harness.call(|log, _, _| log.adopt_promise(LeaderEpoch(9)));
        harness
    };
    let action = |harness: &mut Harness| reset(harness, 40, b"new");
    crash_at_every_step(setup, action, |mut harness, reported| {
        assert_eq!(harness.log.phase(), LogPhase::Ready);
        let is_reported = reported.contains(&LogProgress::Reset(Offset(40)));
        assert!(harness.initialized || !is_reported);
        if harness.log.start() == Offset(40) {
            assert_eq!(harness.log.durable_promise(), LeaderEpoch(9));
            return assert_reset(&mut harness, 40);
        }
        assert!(!is_reported);
        assert_eq!((harness.log.end(), harness.history().len()), (Offset(0), 0));
        harness.call(|log, _, _| log.adopt_promise(LeaderEpoch(9)));
        reset(&mut harness, 40, b"new");
        harness.run();
        assert_reset(&mut harness, 40);
    });
}

#[test]
fn reset_on_full_disk_keeps_old_log_and_can_be_retried() {
    let mut harness = old_log();
    harness.disk.is_full = true;
    reset(&mut harness, 100, b"new");
    harness.run();
    assert!(harness.progress.contains(&LogProgress::NoSpace));
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    assert!(harness.log.is_settled());
    assert_eq!(harness.log.end(), Offset(12));
    harness.assert_contents_from(0);
    harness.disk.is_full = false;
    reset(&mut harness, 100, b"new");
    harness.run();
    assert_reset(&mut harness, 100);
}

#[test]
fn reset_fails_pending_reads() {
    let mut harness = old_log();
    let ReadStatus::Pending(id) =
        harness.call(|log, _, queue| log.read(Offset(1), 10, Offset(9), queue))
    else {
        panic!("expected a disk read");
    };
    reset(&mut harness, 100, b"new");
    while harness.disk.pending.len() > 1 {
        harness.complete(1);
    }
    assert_eq!(
        harness.read_result(id),
        Some(Err(LogError::Truncated { offset: Offset(0) }))
    );
    harness.run();
    assert!(harness.log.is_settled());
    assert_eq!(harness.log.phase(), LogPhase::Ready);
}

#[test]
fn stop_during_reset_completes() {
    for steps in 0..12 {
        let mut harness = old_log();
        reset(&mut harness, 100, b"new");
        for _ in 0..steps {
            if !harness.disk.pending.is_empty() {
                harness.complete(0);
            }
        }
        // The owner's current producer table does not belong to the old log.
        harness.stop(b"new");
        let mut harness = harness.reopen_and_run();
        assert_eq!(harness.log.phase(), LogPhase::Ready);
        let table = harness.recovered().producers_snapshot;
        if harness.log.start() == Offset(100) {
            assert_eq!(table.unwrap(), "new");
        } else {
            assert_eq!(table.unwrap(), "old");
            harness.assert_contents_from(0);
        }
    }
}

fn has_state(harness: &Harness) -> bool {
    harness.disk.file(LogFile::State).is_some()
}

#[test]
fn partially_discarded_log_is_never_recovered() {
    let action = |harness: &mut Harness| {
        harness.append(&[batch(100, 1), batch(30_000, 2)]);
        harness.call(|log, _, queue| log.discard(queue));
        assert_eq!(harness.log.phase(), LogPhase::Corrupt);
        assert!(!harness.log.is_settled());
    };
    crash_at_every_step(old_log, action, |harness, reported| {
        // In-flight writes may complete, but are not reported.
        assert!(reported.iter().all(|event| *event == LogProgress::Removed));
        if has_state(&harness) {
            assert!(reported.is_empty());
            assert_eq!(harness.log.phase(), LogPhase::Ready);
            return;
        }
        // The metadata records the log as initialized.
        assert!(harness.is_corrupt());
        let mut harness = harness;
        harness.call(|log, _, queue| log.discard(queue));
        harness.run();
        assert_eq!(harness.log.phase(), LogPhase::Removed);
        assert!(harness.disk.files.is_none());
        // A replacement log starts empty.
        harness.initialized = false;
        let mut harness = harness.reopen_and_run();
        assert_eq!(harness.log.promised(), LeaderEpoch(0));
        harness.appended.clear();
        harness.append(&[batch(10, 1)]);
        harness.run();
        harness.assert_contents_from(0);
    });
}

#[test]
fn discard_removes_state_file_first() {
    let mut harness = old_log();
    harness.call(|log, _, queue| log.discard(queue));
    while harness.log.phase() != LogPhase::Removed {
        assert_eq!(harness.disk.pending.len(), 1);
        let is_directory = matches!(
            harness.disk.pending[0].1,
            DiskRequest::RemoveDirectory { .. }
        );
        assert_eq!(is_directory, !has_state(&harness));
        harness.complete(0);
    }
}

#[test]
fn corrupt_failed_or_recovering_log_can_be_discarded() {
    let setups: [fn() -> Harness; 4] = [
        || {
            let mut harness = old_log();
            harness.disk.file_mut(LogFile::State).bytes.fill(7);
            harness.reopen_and_run()
        },
        || {
            let mut harness = old_log();
            harness.disk.files = None;
            harness.reopen_and_run()
        },
        || {
            let mut harness = old_log();
            harness.append(&[batch(10, 1)]);
            harness.disk.fail_next = Some((|_| true, DiskError::Failed("EIO".into())));
            harness.run();
            harness
        },
        || {
            let mut harness = old_log().reopen();
            harness.complete(0);
            harness
        },
    ];
    for setup in setups {
        let mut harness = setup();
        assert_ne!(harness.log.phase(), LogPhase::Ready);
        // A failed removal is retried.
        harness.disk.fail_next = Some((
            |request| matches!(request, DiskRequest::Remove { .. }),
            DiskError::Failed("EROFS".into()),
        ));
        harness.call(|log, _, queue| log.discard(queue));
        harness.run();
        harness.call(|log, now, queue| log.tick(now, queue));
        harness.run();
        assert!(harness.progress.contains(&LogProgress::Removed));
        assert!(harness.disk.files.is_none());
    }
}

#[test]
fn truncation_to_reset_offset_keeps_producers() {
    // No replica retains these producers' batches, so the snapshot is their only record.
    let mut harness = old_log();
    reset(&mut harness, 100, b"new");
    harness.run();
    harness.append_epoch_entry(9, 100);
    harness.append_replicated(&[batch(10, 1)]);
    harness.run();
    harness.checkpoint(b"later");
    harness.run();
    harness.truncate(100);
    harness.run();
    assert!(harness.log.checkpoint_due());
    harness.checkpoint(b"new");
    harness.run();
    let harness = harness.reopen_and_run();
    let recovered = harness.recovered();
    assert_eq!(
        recovered.producers_snapshot,
        Some(Bytes::from_static(b"new"))
    );
}
