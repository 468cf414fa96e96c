//! Segment rolling, closing and sealing, and checkpoints.

use bytes::Bytes;
use corelog_base::disk::{DiskError, DiskRequest, LogFile};
use corelog_base::ids::Offset;

use super::harness::{Harness, batch, settings};
use crate::seal::Seal;
use crate::{LogError, LogPhase, LogProgress, LogSettings};

fn small_segments() -> LogSettings {
    LogSettings {
        segment_bytes_max: 30_000,
        ..settings()
    }
}

fn fill(harness: &mut Harness, batches: u8) {
    for fill in 0..batches {
        harness.append(&[batch(5_000 + usize::from(fill), fill)]);
        harness.run();
    }
}

fn is_replace(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Replace { .. })
}

fn complete_all_but_replacements(harness: &mut Harness) {
    while !harness
        .disk
        .pending
        .iter()
        .all(|operation| is_replace(&operation.1))
    {
        harness.complete_where(|request| !is_replace(request));
    }
}

fn assert_sealed(harness: &Harness) {
    let segments = harness.segments();
    for pair in segments.windows(2) {
        let [base, next] = [Offset(pair[0]), Offset(pair[1])];
        let file = &harness.disk.file(LogFile::Segment(base)).unwrap().bytes;
        let expected: std::vec::Vec<u8> = harness
            .appended
            .range(base.get()..next.get())
            .flat_map(|(_, batch)| batch.to_vec())
            .collect();
        assert!(
            *file == expected,
            "closed segment must contain exactly its batches"
        );
        let seal = &harness.disk.file(LogFile::Seal(base)).unwrap().bytes;
        let seal = Seal::decode(seal).unwrap();
        assert_eq!((seal.base, seal.end), (base, next));
        assert_eq!(seal.length_bytes, file.len() as u64);
        assert_eq!(seal.crc, crc32c::crc32c(file));
    }
}

#[test]
fn closed_segment_contains_only_batches_and_matches_seal() {
    let mut harness = Harness::new(small_segments());
    fill(&mut harness, 30);
    assert!(harness.segments().len() > 4);
    assert_sealed(&harness);
    harness.assert_contents_from(0);
}

#[test]
fn seals_are_correct_after_crash_and_checkpoint() {
    let mut harness = Harness::new(small_segments());
    for round in 0..6 {
        fill(&mut harness, 7);
        if round % 2 == 0 {
            harness.checkpoint(b"table");
        }
        harness = harness.reopen_and_run();
    }
    fill(&mut harness, 7);
    assert_sealed(&harness);
    harness.assert_contents_from(0);
}

#[test]
fn segment_rolls_by_age() {
    let mut harness = Harness::new(LogSettings {
        segment_ms: 1_000,
        ..settings()
    });
    harness.append(&[batch(10, 1)]);
    harness.run();
    harness.now_ms += 999;
    harness.call(|log, now, queue| log.tick(now, queue));
    harness.run();
    assert_eq!(harness.segments(), [0]);
    harness.now_ms += 1;
    harness.call(|log, now, queue| log.tick(now, queue));
    harness.run();
    assert_eq!(harness.segments(), [0, 1]);
    // An empty segment does not roll.
    harness.now_ms += 10_000;
    harness.call(|log, now, queue| log.tick(now, queue));
    harness.run();
    assert_eq!(harness.segments(), [0, 1]);
    harness.append(&[batch(10, 2)]);
    harness.run();
    harness.assert_contents_from(0);
}

#[test]
fn jitter_rolls_segments_early_by_varying_amounts() {
    let mut harness = Harness::new(LogSettings {
        segment_ms: 1_000,
        segment_jitter_ms: 500,
        ..settings()
    });
    let ages = [1, 2, 3, 4].map(|segments| {
        harness.append(&[batch(10, 1)]);
        harness.run();
        let started_ms = harness.now_ms;
        while harness.segments().len() == segments {
            harness.now_ms += 10;
            harness.call(|log, now, queue| log.tick(now, queue));
            harness.run();
        }
        harness.now_ms - started_ms
    });
    assert!(
        ages.iter().all(|age| (500..=1_000).contains(age)),
        "{ages:?}"
    );
    assert!(ages.iter().any(|age| *age != ages[0]), "{ages:?}");
}

#[test]
fn recovery_reads_only_above_the_checkpoint() {
    let mut harness = Harness::new(small_segments());
    fill(&mut harness, 20);
    assert!(harness.log.checkpoint_due());
    harness.checkpoint(b"first");
    assert!(!harness.log.checkpoint_due());
    assert!(
        harness
            .progress
            .contains(&LogProgress::Checkpointed(Offset(20)))
    );
    let last = harness.append(&[batch(50, 1)]);
    harness.run();
    let mut harness = harness.reopen_and_run();
    let recovered = harness.recovered();
    assert_eq!(recovered.scanned_bytes, last.batches[0].len() as u64);
    assert_eq!(recovered.snapshot_offset, Offset(20));
    assert_eq!(
        recovered.producers_snapshot,
        Some(Bytes::from_static(b"first"))
    );
    assert_eq!(harness.scanned.len(), 1);
    assert_eq!(harness.scanned[0].base_offset, 20);
    // The previous snapshot is removed once the next one is durable.
    harness.checkpoint(b"second");
    let has_snapshot = |harness: &Harness, offset| {
        let file = LogFile::Producers(Offset(offset));
        harness.disk.file(file).is_some()
    };
    assert!(!has_snapshot(&harness, 20) && has_snapshot(&harness, 21));
    // An empty table needs no file.
    harness.append(&[batch(50, 2)]);
    harness.checkpoint(b"");
    assert!(!has_snapshot(&harness, 21) && !has_snapshot(&harness, 22));
    let harness = harness.reopen_and_run();
    assert_eq!(harness.recovered().producers_snapshot, None);
    assert_eq!(harness.recovered().snapshot_offset, Offset(22));
}

#[test]
fn shutdown_does_not_take_a_superseded_snapshot_for_its_own() {
    let is_snapshot = |request: &DiskRequest, offset| match request {
        DiskRequest::Replace { file, .. } => file.file == LogFile::Producers(Offset(offset)),
        _ => false,
    };
    let run_except_snapshot = |harness: &mut Harness, offset| {
        let is_other = |(_, request): &(_, DiskRequest)| !is_snapshot(request, offset);
        while let Some(index) = harness.disk.pending.iter().position(is_other) {
            harness.complete(index);
        }
        assert_eq!(harness.disk.pending.len(), 1);
    };
    let mut harness = Harness::new(settings());
    fill(&mut harness, 1);
    harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"first"), queue));
    harness.append(&[batch(100, 1)]);
    run_except_snapshot(&mut harness, 1);
    harness.call(|log, _, queue| log.stop(Bytes::from_static(b"second"), queue));
    run_except_snapshot(&mut harness, 2);
    // The process crashes before the second snapshot is written.
    harness.disk.pending.clear();
    assert!(harness.reopen_and_run().recovered().snapshot_lost.is_none());
}

#[test]
fn checkpoint_never_exceeds_durable_end() {
    let mut harness = Harness::new(settings());
    fill(&mut harness, 1);
    harness.append(&[batch(100, 1)]);
    harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"table"), queue));
    let writes_state = harness.disk.pending.iter().any(|(_, request)| {
        matches!(request, DiskRequest::Write { file, .. } if file.file == LogFile::State)
    });
    assert!(!writes_state, "the batch is not durable yet");
    harness.run();
    assert!(
        harness
            .progress
            .contains(&LogProgress::Checkpointed(Offset(2)))
    );
}

#[test]
fn corrupt_or_missing_snapshot_is_rebuilt_from_log() {
    for remove in [false, true] {
        let mut harness = Harness::new(small_segments());
        fill(&mut harness, 12);
        harness.stop(b"table");
        assert!(harness.segments().len() > 2);
        let file = LogFile::Producers(Offset(12));
        if remove {
            harness.disk.files.as_mut().unwrap().remove(&file);
        } else {
            harness.disk.file_mut(file).bytes[30] ^= 1;
        }
        let mut harness = harness.reopen_and_run();
        let recovered = harness.recovered();
        assert!(recovered.clean);
        assert_eq!(recovered.producers_snapshot, None);
        assert!(matches!(
            &recovered.snapshot_lost,
            Some(LogError::Corruption(cause)) if cause.file.file == file
        ));
        assert_eq!(recovered.snapshot_offset, Offset(0));
        let scanned = harness.scanned.iter().map(|header| header.base_offset);
        assert!(scanned.eq(0..12));
        harness.assert_contents_from(0);
        // After a crash, either the table is rebuilt again or a new snapshot exists.
        assert!(harness.log.checkpoint_due());
        harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"again"), queue));
        for _ in 0..20 {
            if harness.disk.pending.is_empty() {
                break;
            }
            harness = harness.reopen_and_run();
            let recovered = harness.recovered();
            assert!(recovered.snapshot_lost.is_some() || recovered.producers_snapshot.is_some());
            harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"again"), queue));
            harness.complete(0);
        }
        harness.run();
        let harness = harness.reopen_and_run();
        assert_eq!(
            harness.recovered().producers_snapshot,
            Some(Bytes::from_static(b"again"))
        );
        assert_eq!(harness.recovered().snapshot_offset, Offset(12));
    }
}

#[test]
fn newer_snapshot_version_is_reported_as_unsupported() {
    let mut harness = Harness::new(settings());
    fill(&mut harness, 2);
    harness.stop(b"table");
    let bytes = &mut harness.disk.file_mut(LogFile::Producers(Offset(2))).bytes;
    bytes[9] = 2;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..16]), &bytes[20..]);
    bytes[16..20].copy_from_slice(&crc.to_be_bytes());
    let harness = harness.reopen_and_run();
    // No data is lost, so the log must not be discarded.
    assert!(matches!(harness.error(), LogError::Unsupported(_)));
    assert_eq!(harness.log.phase(), LogPhase::Corrupt);
    assert!(alloc::format!("{}", harness.error()).contains("version 2"));
}

#[test]
fn corrupt_segment_and_snapshot_fail_recovery() {
    let mut harness = Harness::new(small_segments());
    fill(&mut harness, 12);
    harness.stop(b"table");
    let second = harness.segments()[1];
    harness
        .disk
        .file_mut(LogFile::Segment(Offset(second)))
        .bytes[100] ^= 1;
    // A corrupt segment alone fails only the reads of that segment.
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    harness.disk.file_mut(LogFile::Producers(Offset(12))).bytes[30] ^= 1;
    let harness = harness.reopen_and_run();
    assert!(harness.is_corrupt());
    let error = alloc::format!("{}", harness.error());
    assert!(
        error.contains(".log") && error.contains(".producers"),
        "{error}"
    );
}

#[test]
fn full_disk_keeps_previous_checkpoint() {
    let mut harness = Harness::new(settings());
    fill(&mut harness, 2);
    harness.checkpoint(b"old");
    fill(&mut harness, 1);
    harness.disk.fail_next = Some((is_replace, DiskError::Full));
    harness.checkpoint(b"new");
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    let harness = harness.reopen_and_run();
    let recovered = harness.recovered();
    assert_eq!(recovered.snapshot_offset, Offset(2));
    assert_eq!(
        recovered.producers_snapshot,
        Some(Bytes::from_static(b"old"))
    );
    assert_eq!(recovered.end, Offset(3));
}

#[test]
fn log_can_stop_on_full_disk() {
    let mut harness = Harness::new(small_segments());
    harness.disk.fail_next = Some((is_replace, DiskError::Full));
    fill(&mut harness, 8);
    harness.call(|log, _, queue| log.stop(Bytes::from_static(b"table"), queue));
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Stopped);
    let mut harness = harness.reopen_and_run();
    assert!(!harness.recovered().clean);
    harness.assert_contents_from(0);
}

#[test]
fn removed_log_leaves_no_files() {
    let mut harness = Harness::new(settings());
    fill(&mut harness, 2);
    harness.append(&[batch(100, 1)]);
    harness.call(|log, _, queue| log.remove(queue));
    harness.run();
    assert!(harness.progress.contains(&LogProgress::Removed));
    assert!(harness.disk.files.is_none());
}

#[test]
fn checkpoint_waits_for_segment_creation() {
    let mut harness = Harness::new(LogSettings {
        segment_ms: 1_000,
        ..settings()
    });
    harness.append(&[batch(10, 1)]);
    harness.run();
    harness.now_ms += 1_000;
    harness.call(|log, now, queue| log.tick(now, queue));
    harness.call(|log, _, queue| log.checkpoint(Bytes::from_static(b"table"), queue));
    let is_create = |request: &DiskRequest| matches!(request, DiskRequest::Create { .. });
    // Complete all requests except the segment creation.
    while let Some(index) = harness
        .disk
        .pending
        .iter()
        .position(|(_, request)| !is_create(request))
    {
        harness.complete(index);
    }
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    harness.assert_contents_from(0);
}

#[test]
fn idle_log_is_small() {
    // Ten thousand idle logs must use little memory.
    assert!(core::mem::size_of::<crate::Log>() <= 1_024);
}

#[test]
fn segment_is_not_closed_while_a_checkpoint_writes_its_index() {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 2 << 20,
        ..settings()
    });
    harness.append(&[batch(700_000, 1), batch(700_000, 2)]);
    harness.run();
    harness.call(|log, _, queue| log.checkpoint(Bytes::new(), queue));
    assert!(
        harness
            .disk
            .pending
            .iter()
            .any(|operation| is_replace(&operation.1))
    );

    harness.append(&[batch(800_000, 3)]);
    complete_all_but_replacements(&mut harness);
    harness.run();
    assert_eq!(harness.segments(), [0, 2]);
    assert_sealed(&harness);
}

#[test]
fn writes_wait_for_a_backlog_of_seals() {
    let mut harness = Harness::new(small_segments());
    for fill in 0..100 {
        harness.append(&[batch(20_000, fill)]);
    }
    complete_all_but_replacements(&mut harness);
    assert_eq!(harness.log.durable_end(), Offset(32));
    harness.run();
    assert_eq!(harness.log.durable_end(), Offset(100));
    assert_sealed(&harness);
}
