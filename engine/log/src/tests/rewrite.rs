//! The replacement of closed segments.

use std::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::{DiskError, DiskRequest, LogFile};
use corelog_base::ids::Offset;
use corelog_batch::BatchHeader;
use corelog_batch::compaction::{empty_batch, placeholder};

use super::harness::{Harness, batch, crash_at_every_step, settings};
use super::rng::Rng;
use crate::{LogPhase, LogProgress, LogSettings, ReadStatus, RewriteStatus, TimeQuery};

const RETAINED: [u64; 2] = [1, 7];
const RUN_END: u64 = 9;

/// A log with 13 batches in segments of three, which were appended a second apart.
fn populated() -> Harness {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 100_000,
        ..settings()
    });
    for fill in 0..13 {
        harness.now_ms += 1_000;
        harness.append(&[batch(30_000, fill)]);
        harness.run();
    }
    harness.checkpoint(b"");
    harness
}

/// Starts to replace the first three segments, without completing any request.
fn rewrite(harness: &mut Harness) {
    harness.call(|log, _, queue| log.start_rewrite(Offset::ZERO, queue));
    for offset in 0..RUN_END {
        let batch = if RETAINED.contains(&offset) {
            harness.appended[&offset].clone()
        } else {
            gap(offset, 1)
        };
        let header = BatchHeader::parse(&batch).unwrap();
        assert!(harness.call(|log, _, queue| log.rewrite_batch(&header, &batch, queue)));
    }
    harness.call(|log, _, queue| log.commit_rewrite(queue));
}

fn gap(first: u64, offsets: i32) -> Bytes {
    empty_batch(&placeholder(first as i64, offsets - 1, 1))
}

/// Asserts that the log has either the old segments or the new one, and returns whether it has the latter.
fn is_rewritten(harness: &mut Harness) -> bool {
    let files = harness.disk.files.as_ref().unwrap();
    assert!(
        !files
            .keys()
            .any(|file| matches!(file, LogFile::StagedSegment(_) | LogFile::StagedSeal(_)))
    );
    if harness.segments().contains(&3) {
        harness.assert_contents_from(0);
        return false;
    }
    let kept = |offset| harness.appended[&offset].clone();
    let mut expected = std::vec![gap(0, 1), kept(1), gap(2, 5), kept(7), gap(8, 1)];
    expected.extend((RUN_END..harness.log.end().0).map(kept));
    assert!(harness.read_all(0).unwrap() == expected);
    assert!(harness.log.is_compacted());
    true
}

#[test]
fn swap_is_atomic_and_keeps_the_append_time() {
    crash_at_every_step(populated, rewrite, |mut harness, reported| {
        let is_rewritten = is_rewritten(&mut harness);
        assert!(is_rewritten || !reported.contains(&LogProgress::Rewritten(Offset(RUN_END))));
        harness.call(|log, _, queue| log.closed_segment(Offset::ZERO, queue));
        harness.run();
        let end = if is_rewritten { RUN_END } else { 3 };
        let first = harness.call(|log, _, queue| log.closed_segment(Offset::ZERO, queue));
        let first = first.unwrap();
        assert_eq!(first.end, Offset(end));
        assert_eq!(first.last_append_ms, 1_000_000 + 1_000 * end);
    });
}

#[test]
fn reads_and_lookups_are_served_throughout_a_swap() {
    for seed in 0..60 {
        let mut harness = populated();
        let mut rng = Rng::new(seed);
        let mut reads = Vec::new();
        if seed % 2 == 0 {
            harness = harness.reopen_and_run();
        }
        rewrite(&mut harness);
        while !harness.disk.pending.is_empty() {
            if reads.len() < 40 && rng.one_in(2) {
                let offset = Offset(rng.pick(&RETAINED));
                let end = harness.log.end();
                harness.call(|log, _, queue| log.find_by_timestamp(TimeQuery::Largest, end, queue));
                reads.push((
                    offset,
                    harness.call(|log, _, queue| log.read(offset, 1, end, queue)),
                ));
            }
            harness.complete(rng.below(harness.disk.pending.len() as u64) as usize);
        }
        let is_found = |progress: &&LogProgress| matches!(progress, LogProgress::Found(_, Ok(Some(progress))) if progress.offset.0 <= 1);
        assert_eq!(
            harness.progress.iter().filter(is_found).count(),
            reads.len()
        );
        for (offset, status) in reads {
            assert!(
                harness.wait_for_read(status).unwrap() == [harness.appended[&offset.0].clone()]
            );
        }
        assert!(is_rewritten(&mut harness));
    }
}

#[test]
fn truncation_and_stop_cancel_a_rewrite_or_wait_for_its_swap() {
    for (steps, truncates) in (0..16).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut harness = populated();
        rewrite(&mut harness);
        for _ in 0..steps {
            if !harness.disk.pending.is_empty() {
                harness.complete(0);
            }
        }
        if truncates {
            harness.truncate(7);
            harness.run();
            harness = harness.reopen_and_run();
            assert_eq!(harness.log.end(), Offset(7));
            assert!(harness.read_all(0).unwrap().contains(&harness.appended[&1]));
        } else {
            harness.stop(b"");
            harness = harness.reopen_and_run();
            assert!(harness.recovered().clean);
            is_rewritten(&mut harness);
        }
    }
}

#[test]
fn full_disk_fails_only_the_rewrite() {
    let failing: [fn(&DiskRequest) -> bool; 3] = [
        |request| matches!(request, DiskRequest::Create { .. }),
        |request| matches!(request, DiskRequest::Write { file, .. } if file.file != LogFile::State),
        |request| matches!(request, DiskRequest::Replace { .. }),
    ];
    for is_failing in failing {
        let mut harness = populated();
        harness.disk.fail_next = Some((is_failing, DiskError::Full));
        rewrite(&mut harness);
        harness.run();
        assert!(
            matches!(harness.log.rewrite_status(), RewriteStatus::Failed(error) if error.is_disk_full())
        );
        assert!(harness.log.phase() == LogPhase::Ready && !is_rewritten(&mut harness));
        rewrite(&mut harness);
        harness.run();
        assert!(is_rewritten(&mut harness));
    }
}

#[test]
fn failed_swap_rejects_reads_until_recovery_completes_it() {
    let mut harness = populated();
    let is_rename = |request: &DiskRequest| matches!(request, DiskRequest::Rename { .. });
    harness.disk.fail_next = Some((is_rename, DiskError::Failed("worn".into())));
    rewrite(&mut harness);
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Failed);
    let status = harness.call(|log, _, queue| log.read(Offset(1), 1, Offset(2), queue));
    assert!(matches!(status, ReadStatus::Pending(_)) && harness.wait_for_read(status).is_err());
    assert!(is_rewritten(&mut harness.reopen_and_run()));
}
