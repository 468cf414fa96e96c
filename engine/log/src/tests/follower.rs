//! Log guarantees that followers, promises and elections depend on.

use bytes::Bytes;
use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::{LeaderEpoch, Offset};

use super::harness::{Harness, batch, crash_at_every_step, replicate, settings, stamp_batches};
use crate::{LogPhase, LogProgress, LogSettings};

fn is_state_write(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Write { file, .. } if file.file == LogFile::State)
}

/// A follower in epoch 5 that holds three batches of epoch 2.
fn follower() -> Harness {
    let mut harness = Harness::new(settings());
    harness.call(|log, _, queue| log.initialize(queue));
    harness.promise(5);
    harness.run();
    harness.append_epoch_entry(2, 0);
    harness.append_replicated(&[batch(100, 1), batch(5_000, 2), batch(100, 3)]);
    harness.run();
    harness
}

#[test]
fn replicated_batches_keep_offsets_and_epochs() {
    let mut harness = follower();
    assert_eq!(harness.durable, Offset(3));
    harness.append_epoch_entry(4, 3);
    harness.run();
    harness.append_replicated(&[batch(70_000, 4), batch(10, 5)]);
    harness.run();
    harness.assert_contents_from(0);
    assert_eq!(harness.log.epoch_of(Offset(2)), Some(LeaderEpoch(2)));
    assert_eq!(harness.log.epoch_of(Offset(3)), Some(LeaderEpoch(4)));
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.end(), Offset(5));
    assert_eq!(harness.history(), [(2, 0), (4, 3)]);
    harness.assert_contents_from(0);
}

#[test]
fn append_time_follows_leader_and_never_decreases() {
    let mut harness = follower();
    let mut append = |append_time_ms: u64, fill: u8| {
        let stamped = stamp_batches(harness.log.end(), LeaderEpoch(2), &[batch(10, fill)]);
        harness.call(|log, now, _| replicate(log, stamped, append_time_ms, now));
        harness.log.last_append_ms()
    };
    assert_eq!(append(9_000_000, 1), 9_000_000);
    assert_eq!(append(8_000_000, 2), 9_000_000);
    assert_eq!(append(9_500_000, 3), 9_500_000);
}

#[test]
#[should_panic(expected = "batch does not start at the log end")]
fn replicated_batch_after_gap_panics() {
    let mut harness = follower();
    let stamped = stamp_batches(Offset(4), LeaderEpoch(2), &[batch(10, 1)]);
    harness.call(|log, now, _| replicate(log, stamped, 0, now));
}

#[test]
#[should_panic(expected = "does not match the epoch history")]
fn replicated_batch_of_unknown_epoch_panics() {
    let mut harness = follower();
    let stamped = stamp_batches(Offset(3), LeaderEpoch(4), &[batch(10, 1)]);
    harness.call(|log, now, _| replicate(log, stamped, 0, now));
}

#[test]
#[should_panic(expected = "before the preceding records are durable")]
fn epoch_entry_requires_durable_preceding_records() {
    let mut harness = follower();
    harness.append_replicated(&[batch(10, 4)]);
    harness.append_epoch_entry(4, 4);
}

#[test]
#[should_panic(expected = "epoch that still has records")]
fn removing_epoch_with_records_panics() {
    let mut harness = follower();
    harness.remove_epochs(&[2]);
}

#[test]
fn epoch_entry_is_durable_before_its_batches() {
    let mut harness = follower();
    harness.append_epoch_entry(4, 3);
    harness.append_replicated(&[batch(10, 4)]);
    assert_eq!(harness.log.durable_epoch(), Some(LeaderEpoch(2)));
    assert_eq!(harness.disk.pending.len(), 1);
    assert!(is_state_write(&harness.disk.pending[0].1));
    harness.complete(0);
    let reported = LogProgress::StateDurable(Some(LeaderEpoch(4)));
    assert_eq!(harness.progress.last(), Some(&reported));
    assert_eq!(harness.log.durable_epoch(), Some(LeaderEpoch(4)));
    assert_eq!(harness.durable, Offset(3));
}

#[test]
fn durable_epoch_entry_survives_crashes() {
    let action = |harness: &mut Harness| {
        harness.append_epoch_entry(4, 3);
        harness.append_replicated(&[batch(3_000, 4), batch(10, 5)]);
    };
    crash_at_every_step(follower, action, |mut harness, reported| {
        assert_eq!(harness.log.phase(), LogPhase::Ready);
        let is_reported = reported.contains(&LogProgress::StateDurable(Some(LeaderEpoch(4))));
        let is_present = harness.history() == [(2, 0), (4, 3)];
        assert!(is_present || (!is_reported && harness.history() == [(2, 0)]));
        assert!(is_present || harness.log.end() == Offset(3));
        harness.assert_contents_from(0);
    });
}

#[test]
fn removed_epochs_stay_removed_after_crash() {
    let setup = || {
        let mut harness = follower();
        harness.append_epoch_entry(3, 3);
        harness.run();
        harness.append_epoch_entry(4, 3);
        harness.run();
        harness
    };
    let action = |harness: &mut Harness| {
        // Epoch 1 is not in the history and is ignored.
        harness.remove_epochs(&[1, 4]);
        harness.append_epoch_entry(5, 3);
        harness.append_replicated(&[batch(10, 1)]);
    };
    crash_at_every_step(setup, action, |mut harness, reported| {
        assert_eq!(harness.log.phase(), LogPhase::Ready);
        let after = [(2, 0), (3, 3), (5, 3)];
        if reported.contains(&LogProgress::StateDurable(Some(LeaderEpoch(5)))) {
            assert_eq!(harness.history(), after);
        }
        let is_allowed = [&after[..], &after[..2], &[(2, 0), (3, 3), (4, 3)]]
            .iter()
            .any(|history| harness.history() == *history);
        assert!(is_allowed, "{:?}", harness.history());
        harness.assert_contents_from(0);
    });
}

#[test]
fn empty_log_keeps_previous_epoch_after_removal() {
    let mut harness = follower();
    for epoch in [3, 4] {
        harness.append_epoch_entry(epoch, 3);
        harness.run();
    }
    harness.call(|log, _, queue| log.delete_before(Offset(3), queue));
    harness.run();
    harness.remove_epochs(&[4]);
    harness.run();
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.history(), [(2, 0), (3, 3)]);
    assert_eq!(harness.log.durable_epoch(), Some(LeaderEpoch(3)));
    harness.remove_epochs(&[3]);
    assert_eq!(harness.history(), [(2, 0)]);
    assert_eq!(harness.log.last_record_epoch(), Some(LeaderEpoch(2)));
}

#[test]
fn epoch_being_removed_is_not_reported_durable() {
    let mut harness = follower();
    harness.append_epoch_entry(4, 3);
    harness.run();
    harness.remove_epochs(&[4]);
    assert_eq!(harness.log.durable_epoch(), None);
    harness.run();
    assert_eq!(harness.log.durable_epoch(), Some(LeaderEpoch(2)));
}

#[test]
fn log_with_pending_writes_is_not_settled() {
    let actions: [fn(&mut Harness); 6] = [
        |harness| harness.append_replicated(&[batch(10, 1)]),
        |harness| harness.promise(9),
        |harness| harness.append_epoch_entry(5, 3),
        |harness| harness.truncate(1),
        // Appends that need no state write.
        |harness| {
            harness.append_replicated(&[batch(60_000, 1)]);
            harness.append_replicated(&[batch(10, 2)]);
        },
        |harness| {
            harness.promise(7);
            harness.append_replicated(&[batch(10, 1)]);
        },
    ];
    for action in actions {
        let mut harness = follower();
        assert!(harness.log.is_settled());
        action(&mut harness);
        // In any completion order, a settled log has only mirror writes and preallocation pending.
        while !harness.log.is_settled() {
            let last = harness.disk.pending.len() - 1;
            harness.complete(last);
        }
        let is_optional = harness.disk.pending.iter().all(|(_, request)| {
            is_state_write(request) || matches!(request, DiskRequest::Extend { .. })
        });
        assert!(is_optional, "{:?}", harness.disk.pending);
        // The election response must be the same before and after a crash.
        let election_state = |harness: &Harness| {
            let log = &harness.log;
            (
                log.durable_promise(),
                log.durable_epoch(),
                log.durable_end(),
            )
        };
        let before = election_state(&harness);
        harness.disk.pending.clear();
        let mut harness = harness.reopen_and_run();
        assert_eq!(election_state(&harness), before);
        harness.assert_contents_from(0);
    }
}

#[test]
fn failed_log_is_never_settled() {
    let mut harness = follower();
    harness.promise(8);
    harness.disk.fail_next = Some((
        is_state_write,
        corelog_base::disk::DiskError::Failed("EIO".into()),
    ));
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Failed);
    assert!(!harness.log.is_settled());
    assert_eq!(harness.log.durable_promise(), LeaderEpoch(5));
}

#[test]
fn promise_succeeds_on_full_disk() {
    let mut harness = follower();
    harness.disk.is_full = true;
    harness.promise(8);
    harness.run();
    assert!(
        harness
            .progress
            .contains(&LogProgress::Promised(LeaderEpoch(8)))
    );
    // Recovery needs no free space either.
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.durable_promise(), LeaderEpoch(8));
    harness.promise(9);
    harness.run();
    assert!(
        harness
            .progress
            .contains(&LogProgress::Promised(LeaderEpoch(9)))
    );
    assert!(harness.log.is_settled());
}

#[test]
fn promise_after_clean_shutdown_survives_crashes() {
    let setup = || {
        let mut harness = follower();
        harness.stop(b"table");
        harness.reopen_and_run()
    };
    assert!(setup().recovered().clean);
    let action = |harness: &mut Harness| harness.promise(8);
    crash_at_every_step(setup, action, |mut harness, reported| {
        let promised = harness.log.durable_promise();
        let is_reported = reported.contains(&LogProgress::Promised(LeaderEpoch(8)));
        assert!(promised == LeaderEpoch(8) || (!is_reported && promised == LeaderEpoch(5)));
        assert_eq!(harness.log.end(), Offset(3));
        harness.assert_contents_from(0);
    });
}

#[test]
fn repeated_promise_is_reported_again() {
    let mut harness = follower();
    for epoch in [5, 3] {
        harness.progress.clear();
        harness.promise(epoch);
        let reported = LogProgress::Promised(LeaderEpoch(5));
        assert!(harness.progress.contains(&reported));
    }
}

#[test]
fn initialization_persists_adopted_promise() {
    let setup = || {
        let mut harness = Harness::new(settings());
        harness.call(|log, _, _| log.adopt_promise(LeaderEpoch(7)));
        harness
    };
    let harness = setup();
    assert!(harness.disk.files.is_none());
    assert_eq!(harness.log.promised(), LeaderEpoch(7));
    assert_eq!(harness.log.durable_promise(), LeaderEpoch(0));
    assert!(!harness.log.is_settled());
    let action = |harness: &mut Harness| harness.call(|log, _, queue| log.initialize(queue));
    crash_at_every_step(setup, action, |mut harness, reported| {
        assert_eq!(harness.log.phase(), LogPhase::Ready);
        let is_initialized = reported.contains(&LogProgress::Initialized);
        assert!(harness.log.is_initialized() || !is_initialized);
        if is_initialized {
            assert_eq!(harness.log.durable_promise(), LeaderEpoch(7));
        }
        // An existing state file takes precedence over an adopted promise.
        let promised = harness.log.promised();
        assert!([0, 7].contains(&promised.get()));
        harness.call(|log, _, _| log.adopt_promise(LeaderEpoch(9)));
        harness.call(|log, _, queue| log.initialize(queue));
        harness.run();
        assert!(harness.log.is_initialized() && harness.log.is_settled());
        let adopted = if promised.get() == 0 { 9 } else { 7 };
        assert_eq!(harness.log.durable_promise(), LeaderEpoch(adopted));
        let before = harness.disk.requests.len();
        harness.call(|log, _, queue| log.initialize(queue));
        assert_eq!(harness.disk.requests.len(), before);
    });
}

#[test]
fn corruption_below_durable_epoch_entry_is_data_loss() {
    let mut harness = follower();
    harness.append_epoch_entry(4, 3);
    harness.run();
    let last = harness.appended[&2].len();
    let end: usize = harness.appended.values().map(Bytes::len).sum();
    let segment = harness.disk.file_mut(LogFile::Segment(Offset(0)));
    segment.bytes[end - last + 70] ^= 1;
    assert!(harness.reopen_and_run().is_corrupt());
}

#[test]
fn retention_deletes_only_committed_records() {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 10_000,
        retention_bytes: Some(0),
        ..settings()
    });
    for fill in 0..12 {
        harness.append(&[batch(6_000, fill)]);
        harness.run();
    }
    harness.checkpoint(b"");
    let retain = |harness: &mut Harness, high_watermark: u64| {
        harness.call(|log, now, queue| {
            log.apply_retention_within(
                crate::RetentionBounds::below(Offset(high_watermark)),
                now,
                queue,
            )
        });
        harness.run();
        harness.log.start()
    };
    assert_eq!(retain(&mut harness, 5), Offset(5));
    assert_eq!(retain(&mut harness, 5), Offset(5));
    assert_eq!(retain(&mut harness, 12), Offset(11));
}

#[test]
fn old_batches_roll_by_their_append_times() {
    let mut harness = follower();
    let first_ms = harness.now_ms;
    let age_ms = settings().segment_ms;
    harness.now_ms += 10 * age_ms;
    let tick = |harness: &mut Harness| {
        harness.call(|log, now, queue| log.tick(now, queue));
        harness.run();
    };
    tick(&mut harness);
    assert_eq!(harness.segments(), [0, 3]);
    for elapsed_ms in [0, 1, age_ms - 1, age_ms, age_ms + 1] {
        let batches = [batch(10, 1), batch(10, 2)];
        let stamped = stamp_batches(harness.log.end(), LeaderEpoch(2), &batches);
        harness.call(|log, now, _| replicate(log, stamped, first_ms + elapsed_ms, now));
        tick(&mut harness);
    }
    assert_eq!(harness.segments(), [0, 3, 9]);

    // Without further batches, the local clock ends the segment.
    harness.now_ms += age_ms;
    tick(&mut harness);
    assert_eq!(harness.segments(), [0, 3, 9, 13]);

    // A new leader does not wait for that.
    let stamped = stamp_batches(harness.log.end(), LeaderEpoch(2), &[batch(10, 1)]);
    harness.call(|log, now, _| replicate(log, stamped, first_ms, now));
    tick(&mut harness);
    harness.call(|log, _, queue| log.begin_epoch(LeaderEpoch(5), queue));
    tick(&mut harness);
    assert_eq!(harness.segments(), [0, 3, 9, 13, 14]);
}
