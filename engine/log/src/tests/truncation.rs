//! Truncation, including crashes at each step.

use std::vec::Vec;

use corelog_base::disk::LogFile;
use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_batch::Codec;

use super::harness::{Harness, batch, batch_of, crash_at_every_step, settings};
use super::rng::Rng;
use crate::{LogError, LogPhase, LogProgress, LogSettings, ReadStatus};

fn populated_log(rng: &mut Rng) -> Harness {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 20_000,
        ..settings()
    });
    for round in 0..25 {
        if round % 8 == 0 {
            harness.begin_epoch(1 + round as u32);
        }
        let timestamps: Vec<i64> = (0..1 + rng.below(3) as i64).collect();
        let value = std::vec![round as u8; rng.below(3_000) as usize];
        harness.append(&[batch_of(Codec::None, &timestamps, &value)]);
        if rng.one_in(2) {
            harness.run();
        }
        if rng.one_in(10) {
            harness.checkpoint(b"table");
        }
    }
    harness
}

/// Twelve batches in several segments, with a checkpoint at their end.
fn checkpointed_log() -> Harness {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 10_000,
        ..settings()
    });
    for fill in 0..12 {
        harness.append(&[batch(3_000, fill)]);
        harness.run();
    }
    harness.checkpoint(b"table at 12");
    harness
}

/// The batch boundary at or below `offset`.
fn boundary(harness: &Harness, offset: u64) -> u64 {
    *harness.appended.range(..=offset).next_back().unwrap().0
}

#[test]
fn truncation_is_durable() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut harness = populated_log(&mut rng);
        let to = rng.below(harness.log.end().get());
        let expected = boundary(&harness, to);
        harness.truncate(to);
        harness.run();
        harness.durable = Offset(0);
        assert!(
            harness
                .progress
                .contains(&LogProgress::Truncated(Offset(expected)))
        );
        assert_eq!(harness.log.end(), Offset(expected), "seed {seed}");
        assert_eq!(harness.log.durable_end(), Offset(expected));
        harness.appended.split_off(&expected);
        harness.assert_contents_from(0);
        harness.begin_epoch(100);
        harness.append(&[batch(2_000, 7), batch(10, 8)]);
        harness.run();
        harness.assert_contents_from(0);
        harness.checkpoint(b"table");
        let mut harness = harness.reopen_and_run();
        assert_eq!(harness.log.phase(), LogPhase::Ready);
        assert_eq!(harness.log.end(), Offset(expected + 2), "seed {seed}");
        harness.assert_contents_from(0);
    }
}

#[test]
fn crash_during_truncation_leaves_old_or_new_end() {
    for seed in 0..200 {
        let mut rng = Rng::new(1_000 + seed);
        let mut harness = populated_log(&mut rng);
        harness.run();
        let end = harness.log.end().get();
        let to = boundary(&harness, rng.below(end));
        harness.truncate(to);
        harness.durable = Offset(0);
        for _ in 0..rng.below(14) {
            if !harness.disk.pending.is_empty() {
                let index = rng.below(harness.disk.pending.len() as u64) as usize;
                harness.complete(index);
            }
        }
        let is_reported = harness
            .progress
            .contains(&LogProgress::Truncated(Offset(to)));
        harness.disk.crash(&mut rng);
        let mut harness = harness.reopen();
        if rng.one_in(2) {
            for _ in 0..rng.below(8) {
                if !harness.disk.pending.is_empty() {
                    harness.complete(0);
                }
            }
            harness.disk.crash(&mut rng);
            harness = harness.reopen();
        }
        harness.run();
        assert_eq!(
            harness.log.phase(),
            LogPhase::Ready,
            "seed {seed}: {:?}",
            harness.progress
        );
        let found = harness.log.end().get();
        assert!(found == to || (found == end && !is_reported), "seed {seed}");
        let active = Offset(*harness.segments().last().unwrap());
        let seal = harness.disk.file(LogFile::Seal(active));
        assert!(seal.is_none(), "seed {seed}: the active segment is sealed");
        harness.appended.split_off(&found);
        harness.assert_contents_from(0);
        harness.begin_epoch(100);
        harness.append(&[batch(3_000, 1)]);
        harness.run();
        let mut harness = harness.reopen_and_run();
        assert_eq!(harness.log.end().get(), found + 1, "seed {seed}");
        harness.assert_contents_from(0);
    }
}

#[test]
fn truncation_rewinds_history_and_checkpoint() {
    let mut harness = Harness::new(settings());
    for epoch in [2, 4, 6] {
        harness.begin_epoch(epoch);
        harness.append(&[batch(100, 1), batch(100, 2)]);
        harness.run();
    }
    harness.checkpoint(b"table");
    harness.truncate(3);
    harness.durable = Offset(3);
    harness.run();
    assert_eq!(harness.log.epoch(), Some(LeaderEpoch(4)));
    assert_eq!(harness.log.promised(), LeaderEpoch(6));
    let harness = harness.reopen_and_run();
    let recovered = harness.recovered();
    assert_eq!(recovered.end, Offset(3));
    assert_eq!(recovered.epoch, Some(LeaderEpoch(4)));
    assert_eq!(recovered.producers_snapshot, None);
    assert_eq!(recovered.snapshot_offset, Offset(0));
    assert_eq!(harness.scanned.len(), 3);
}

#[test]
fn truncation_at_log_end_is_a_noop() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(100, 1)]);
    harness.run();
    let before = harness.disk.requests.len();
    harness.truncate(1);
    assert!(
        harness
            .progress
            .contains(&LogProgress::Truncated(Offset(1)))
    );
    assert_eq!(harness.disk.requests.len(), before);
}

#[test]
fn lowest_concurrent_truncation_wins() {
    for first in [24, 12, 3] {
        for steps in 0..30 {
            let mut harness = populated_log(&mut Rng::new(7));
            harness.run();
            let first = boundary(&harness, first);
            let second = boundary(&harness, first / 2);
            harness.progress.clear();
            harness.truncate(first);
            for _ in 0..steps {
                if !harness.disk.pending.is_empty() {
                    harness.complete(0);
                }
            }
            let is_done = harness.log.phase() == LogPhase::Ready;
            harness.truncate(second);
            // A higher target has no effect.
            harness.truncate(first);
            harness.run();
            assert_eq!(harness.log.phase(), LogPhase::Ready);
            assert_eq!(harness.log.end(), Offset(second));
            let truncations = harness.progress.iter();
            let truncations =
                truncations.filter(|event| matches!(event, LogProgress::Truncated(_)));
            assert_eq!(truncations.count(), if is_done { 2 } else { 1 });
            harness.assert_contents_from(0);
            let mut harness = harness.reopen_and_run();
            assert_eq!(harness.log.end(), Offset(second));
            harness.assert_contents_from(0);
        }
    }
}

#[test]
fn staged_batches_below_truncation_offset_are_written() {
    // The first segment's last batches wait for a shared block, and the second segment does not
    // exist yet.
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 10_000,
        ..settings()
    });
    for fill in 0..20 {
        harness.append(&[batch(900, fill)]);
    }
    let durable = harness.log.durable_end();
    let to = 13;
    assert_eq!(durable, Offset(0));
    harness.truncate(to);
    harness.run();
    assert_eq!(harness.log.durable_end(), Offset(to));
    harness.assert_contents_from(0);
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.end(), Offset(to));
    harness.assert_contents_from(0);
}

#[test]
fn truncation_below_checkpoint_rebuilds_producers() {
    crash_at_every_step(
        checkpointed_log,
        |harness| harness.truncate(7),
        |mut harness, reported| {
            assert_eq!(harness.log.phase(), LogPhase::Ready);
            let recovered = harness.recovered();
            assert_eq!(recovered.snapshot_lost, None);
            if harness.log.end() == Offset(12) {
                assert!(!reported.contains(&LogProgress::Truncated(Offset(7))));
                assert_eq!(recovered.producers_snapshot.unwrap(), "table at 12");
            } else {
                assert_eq!(harness.log.end(), Offset(7));
                assert_eq!(recovered.producers_snapshot, None);
                let offsets: Vec<i64> = harness
                    .scanned
                    .iter()
                    .map(|header| header.base_offset)
                    .collect();
                // A crash during recovery restarts the scan with a new `Log`, so no offset repeats.
                assert_eq!(offsets, [0, 1, 2, 3, 4, 5, 6]);
            }
            harness.assert_contents_from(0);
        },
    );
    // The snapshot that covers the truncated batches is removed too.
    let mut harness = checkpointed_log();
    harness.truncate(7);
    harness.run();
    let files = harness.disk.files.as_ref().unwrap();
    assert!(
        !files
            .keys()
            .any(|file| matches!(file, LogFile::Producers(_)))
    );
    assert!(harness.log.checkpoint_due());
}

#[test]
fn stop_during_truncation_discards_stale_snapshot() {
    for steps in 0..12 {
        let mut harness = populated_log(&mut Rng::new(5));
        harness.run();
        let to = boundary(&harness, 9);
        harness.truncate(to);
        for _ in 0..steps {
            if !harness.disk.pending.is_empty() {
                harness.complete(0);
            }
        }
        let was_truncating = harness.log.phase() == LogPhase::Truncating;
        harness.stop(b"too new");
        let mut harness = harness.reopen_and_run();
        assert_eq!(harness.log.end(), Offset(to));
        assert_eq!(harness.recovered().clean, !was_truncating);
        let table = harness.recovered().producers_snapshot;
        assert!(!was_truncating || table.is_none_or(|table| table == "table"));
        harness.assert_contents_from(0);
    }
}

#[test]
fn log_can_be_removed_during_truncation() {
    for steps in 0..10 {
        let mut harness = populated_log(&mut Rng::new(6));
        harness.run();
        harness.truncate(2);
        for _ in 0..steps {
            if !harness.disk.pending.is_empty() {
                harness.complete(0);
            }
        }
        harness.call(|log, _, queue| match steps % 2 {
            0 => log.remove(queue),
            _ => log.discard(queue),
        });
        harness.run();
        assert_eq!(harness.log.phase(), LogPhase::Removed);
        assert!(harness.disk.files.is_none());
    }
}

#[test]
fn truncation_ignores_corruption_in_removed_range() {
    let mut harness = Harness::new(settings());
    let appended = harness.append(&[batch(3_000, 1), batch(3_000, 2), batch(3_000, 3)]);
    harness.run();
    let second = appended.batches[0].len();
    let segment = harness.disk.file_mut(LogFile::Segment(Offset(0)));
    segment.bytes[second..second + 200].fill(9);
    harness.truncate(1);
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    assert_eq!(harness.log.end(), Offset(1));
    harness.assert_contents_from(0);
}

#[test]
fn pending_read_of_truncated_range_fails() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(3_000, 1), batch(3_000, 2), batch(3_000, 3)]);
    harness.run();
    let end = harness.log.durable_end();
    let pending = [0, 2].map(|offset| {
        let started = harness.call(|log, _, queue| log.read(Offset(offset), 10, end, queue));
        let ReadStatus::Pending(id) = started else {
            panic!("expected a disk read");
        };
        id
    });
    harness.truncate(1);
    while harness.disk.pending.len() > 2 {
        harness.complete(2);
    }
    assert_eq!(
        harness.read_result(pending[1]),
        Some(Err(LogError::Truncated { offset: Offset(1) }))
    );
    harness.run();
    assert!(harness.read_result(pending[0]).unwrap().is_ok());
}

#[test]
fn crash_during_truncation_keeps_the_producers_of_deleted_segments() {
    let setup = || {
        let mut harness = checkpointed_log();
        harness.call(|log, _, queue| log.delete_before(Offset(4), queue));
        harness.run();
        harness
    };
    let table_at = |offset: Offset| bytes::Bytes::from(std::format!("table at {offset}"));
    crash_at_every_step(
        setup,
        |harness| harness.call(|log, _, queue| log.truncate(Offset(7), table_at, queue)),
        |harness, _| {
            let recovered = harness.recovered();
            assert!((Offset(1)..=recovered.end).contains(&recovered.snapshot_offset));
            assert_eq!(
                recovered.producers_snapshot,
                Some(table_at(recovered.snapshot_offset))
            );
        },
    );
}

#[test]
fn truncation_without_space_for_its_snapshot_leaves_the_log_usable() {
    let mut harness = checkpointed_log();
    harness.run();
    let truncate = |harness: &mut Harness| {
        harness.call(|log, _, queue| log.truncate(Offset(7), |_| "table".into(), queue));
        harness.run();
        assert_eq!(harness.log.phase(), LogPhase::Ready);
    };
    harness.disk.is_full = true;
    truncate(&mut harness);
    assert!(harness.progress.contains(&LogProgress::NoSpace));
    assert_eq!(harness.log.end(), Offset(12));
    harness.assert_contents_from(0);

    harness.disk.is_full = false;
    truncate(&mut harness);
    assert_eq!(harness.log.end(), Offset(7));
    harness.assert_contents_from(0);
}
