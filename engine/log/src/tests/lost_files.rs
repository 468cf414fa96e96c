//! Recovery notices missing and replaced files, and the salvage keeps what remains.

use std::format;
use std::vec::Vec;

use corelog_base::disk::{DiskError, DiskRequest, LogFile};
use corelog_base::ids::{IncarnationId, LeaderEpoch, Offset};
use corelog_base::time::{Monotonic, Now, Wall};

use super::disk::{Disk, File, Files};
use super::harness::{Harness, LOG_ID, PARTITION, batch, settings};
use crate::seal::Seal;
use crate::{LogPhase, LogSettings, OfflineLog, Salvaged};

/// The base offsets of the segments of [`filled`], and its end offset.
const BASES: [u64; 4] = [0, 4, 8, 12];
const END: u64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Removed,
    Emptied,
    Zeroed,
    Truncated,
    Foreign,
    Garbage,
}

const DAMAGES: [Damage; 6] = [
    Damage::Removed,
    Damage::Emptied,
    Damage::Zeroed,
    Damage::Truncated,
    Damage::Foreign,
    Damage::Garbage,
];

fn small_segments() -> LogSettings {
    LogSettings {
        segment_bytes_max: 4_500,
        ..settings()
    }
}

fn append(harness: &mut Harness, count: u64, value_bytes: usize) {
    for _ in 0..count {
        harness.append(&[batch(value_bytes, 1)]);
        harness.run();
    }
}

fn filled(value_bytes: usize, is_clean: bool) -> Harness {
    let mut harness = Harness::new(small_segments());
    append(&mut harness, END, value_bytes);
    if is_clean {
        harness.stop(b"producers");
    } else {
        harness.checkpoint(b"producers");
    }
    assert_eq!(harness.segments(), BASES);
    harness
}

fn files(harness: &mut Harness) -> &mut Files {
    harness.disk.files.as_mut().unwrap()
}

fn damage(harness: &mut Harness, file: LogFile, damage: Damage) {
    let bytes = files(harness).remove(&file).unwrap().bytes;
    let replacement = match damage {
        Damage::Removed => return,
        Damage::Emptied => Vec::new(),
        Damage::Garbage => std::vec![0xa5; bytes.len()],
        Damage::Zeroed => std::vec![0; bytes.len()],
        Damage::Truncated => bytes[..bytes.len().min(3_000) / 2].to_vec(),
        Damage::Foreign => filled(950, true).disk.file_mut(file).bytes.clone(),
    };
    files(harness).insert(file, File::new(replacement));
}

/// Runs the salvage, whose requests fail after the first `requests_max`.
fn salvage(disk: &mut Disk, mut requests_max: usize) -> Result<Salvaged, DiskError> {
    let mut perform = |request: DiskRequest| {
        requests_max = requests_max.checked_sub(1).ok_or(DiskError::Full)?;
        disk.perform(&request)
    };
    let mut log = OfflineLog {
        partition: PARTITION,
        log_id: LOG_ID,
        creator: IncarnationId::ZERO,
        floor: Offset::ZERO,
        remote_end: Default::default(),
        epoch_max: LeaderEpoch(9),
        now: Now::new(Monotonic(0), Wall(1_000_000)),
        disk: &mut perform,
    };
    log.rebuild()
}

/// Asserts that the log recovers with every offset up to [`END`] except `lost`, and accepts appends.
fn assert_salvaged(harness: Harness, lost: std::ops::Range<u64>) {
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.recovered().end, Offset(END));
    let kept = harness.appended.iter();
    let kept = kept.filter(|(offset, _)| !lost.contains(offset));
    let expected = Vec::from_iter(kept.map(|(_, batch)| batch.clone()));
    let mut stored = harness.read_all(0).unwrap();
    stored.retain(|batch| batch.len() > corelog_batch::HEADER_BYTES);
    assert!(stored == expected, "lost {lost:?}");
    harness.begin_epoch(10);
    append(&mut harness, 1, 1_000);
    assert_eq!(harness.reopen_and_run().recovered().end, Offset(END + 1));
}

#[test]
fn damaged_segment_fails_recovery_and_salvage_keeps_the_other_offsets() {
    for is_clean in [false, true] {
        for base in BASES {
            for kind in DAMAGES {
                let mut harness = filled(1_000, is_clean);
                damage(&mut harness, LogFile::Segment(Offset(base)), kind);
                let mut harness = harness.reopen_and_run();
                assert!(harness.is_corrupt(), "{base} {kind:?}, clean: {is_clean}");
                let name = format!("{base:020}.log");
                assert!(format!("{}", harness.error()).contains(&name));
                let lost = base + u64::from(kind == Damage::Truncated)..END.min(base + 4);
                let salvaged = salvage(&mut harness.disk, usize::MAX).unwrap();
                assert_eq!(salvaged.lost.len(), 1);
                assert_eq!(salvaged.lost[0], Offset(lost.start)..Offset(lost.end));
                assert_salvaged(harness, lost);
            }
        }
    }
}

#[test]
fn segment_that_is_missing_with_the_seals_fails_recovery() {
    let mut harness = filled(1_000, true);
    let is_lost = |file: &LogFile| matches!(file, LogFile::Seal(_) | LogFile::Segment(Offset(4)));
    harness.disk.remove_files(is_lost);
    assert!(harness.reopen_and_run().is_corrupt());
}

#[test]
fn salvage_with_a_clock_that_is_behind_dates_no_segment_earlier() {
    // The clock of `salvage` is before the first of these times.
    let append_ms = |offset: u64| 2_000_000 + offset;
    for loses_state in [false, true] {
        let mut harness = Harness::new(small_segments());
        for offset in 0..END {
            harness.now_ms = append_ms(offset);
            append(&mut harness, 1, 1_000);
        }
        harness.stop(b"producers");
        damage(&mut harness, LogFile::Segment(Offset(4)), Damage::Removed);
        damage(&mut harness, LogFile::Seal(Offset(4)), Damage::Removed);
        if loses_state {
            damage(&mut harness, LogFile::State, Damage::Removed);
        }
        salvage(&mut harness.disk, usize::MAX).unwrap();

        let latest_ms = append_ms(if loses_state { 11 } else { END - 1 });
        let sealed_ms = BASES.map(|base| {
            let file = harness.disk.file_mut(LogFile::Seal(Offset(base)));
            Seal::decode(&file.bytes).unwrap().last_append_ms
        });
        assert_eq!(
            sealed_ms,
            [append_ms(3), latest_ms, append_ms(11), latest_ms]
        );
        assert_eq!(harness.reopen_and_run().log.last_append_ms(), latest_ms);
    }
}

#[test]
fn damaged_auxiliary_file_is_no_loss() {
    let base = Offset(4);
    let auxiliary = [
        LogFile::Seal(base),
        LogFile::OffsetIndex(base),
        LogFile::TimeIndex(base),
        LogFile::Producers(Offset(END)),
    ];
    for file in auxiliary {
        // A seal for the same offsets with another length cannot be told from a replaced segment.
        for kind in DAMAGES.into_iter().filter(|kind| *kind != Damage::Foreign) {
            let mut harness = filled(1_000, true);
            damage(&mut harness, file, kind);
            let mut harness = harness.reopen_and_run();
            assert_eq!(harness.log.phase(), LogPhase::Ready, "{file:?} {kind:?}");
            harness.assert_contents_from(0);
        }
    }
}

#[test]
fn new_segment_is_missed_before_any_checkpoint() {
    for kind in [Damage::Removed, Damage::Emptied, Damage::Zeroed] {
        let mut harness = Harness::new(small_segments());
        append(&mut harness, 5, 1_000);
        damage(&mut harness, LogFile::Segment(Offset(4)), kind);
        assert!(harness.reopen_and_run().is_corrupt(), "{kind:?}");
    }
}

#[test]
fn older_active_segment_is_noticed_after_a_minute_or_a_shutdown() {
    for is_clean in [false, true] {
        let mut harness = Harness::new(settings());
        let segment = LogFile::Segment(Offset::ZERO);
        append(&mut harness, 2, 1_000);
        let older = harness.disk.file_mut(segment).clone();
        append(&mut harness, 2, 1_000);
        if is_clean {
            harness.stop(b"");
        }
        for _ in 0..2 {
            harness.call(|log, now, queue| log.tick(now, queue));
            harness.run();
            harness.now_ms += 60_000;
        }
        files(&mut harness).insert(segment, older);
        assert!(harness.reopen_and_run().is_corrupt(), "clean: {is_clean}");
    }
}

#[test]
fn older_state_file_hides_no_records() {
    for is_clean in [false, true] {
        let mut harness = Harness::new(small_segments());
        append(&mut harness, END - 2, 1_000);
        if is_clean {
            harness.stop(b"");
        }
        let older = harness.disk.file_mut(LogFile::State).clone();
        let mut harness = harness.reopen_and_run();
        harness.begin_epoch(2);
        append(&mut harness, 2, 1_000);
        files(&mut harness).insert(LogFile::State, older);
        let mut harness = harness.reopen_and_run();
        assert!(harness.is_corrupt(), "clean: {is_clean}");
        assert_eq!(salvage(&mut harness.disk, usize::MAX).unwrap().lost, []);
        assert_salvaged(harness, 0..0);
    }
}

#[test]
fn records_that_end_with_zeros_are_no_loss() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(1_000, 0), batch(1_000, 0)]);
    harness.stop(b"");
    assert_eq!(harness.reopen_and_run().recovered().end, Offset(2));
}

#[test]
fn interrupted_salvage_can_be_repeated() {
    for requests in 0.. {
        let mut harness = filled(1_000, false);
        damage(&mut harness, LogFile::State, Damage::Removed);
        damage(&mut harness, LogFile::Segment(Offset(4)), Damage::Truncated);
        let is_complete = salvage(&mut harness.disk, requests).is_ok();
        salvage(&mut harness.disk, usize::MAX).unwrap();
        assert_salvaged(harness, 5..8);
        if is_complete {
            return;
        }
    }
}

#[test]
fn segment_with_other_offsets_is_a_loss_but_a_corrupt_header_is_not() {
    let first = LogFile::Segment(Offset(0));
    let second = LogFile::Segment(Offset(4));
    let mut harness = filled(1_000, true);
    harness.disk.file_mut(second).bytes[7] ^= 1;
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    let copy = harness.disk.file_mut(first).clone();
    files(&mut harness).insert(second, copy);
    assert!(harness.reopen_and_run().is_corrupt());
}
