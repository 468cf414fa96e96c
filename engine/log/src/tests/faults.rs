//! Disk faults and the behavior of corrupt logs.

use std::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::{DiskError, DiskRequest, LogFile};
use corelog_base::ids::Offset;
use corelog_base::limits::BLOCK_BYTES;

use super::harness::{Harness, batch, settings};
use crate::{LogError, LogPhase, LogProgress, LogSettings, StepBytes};

const FIRST: LogFile = LogFile::Segment(Offset(0));

fn is_data_write(request: &DiskRequest) -> bool {
    matches!(request, DiskRequest::Write { file, .. } if matches!(file.file, LogFile::Segment(_)))
}

/// A batch whose CRC-32C is zero. The CRC is affine in the bits of the value, so four bytes of it can
/// be solved for.
fn batch_with_zero_crc() -> Bytes {
    let crc_of = |word: u32| {
        let value = [&[7; 20][..], &word.to_be_bytes()].concat();
        let batch = super::harness::batch_of(corelog_batch::Codec::None, &[1_000], &value);
        crc32c::crc32c(&batch[corelog_batch::CRC_COVERS_FROM..])
    };
    let constant = crc_of(0);
    let mut rows: Vec<(u32, u32)> = (0..32)
        .map(|bit| (crc_of(1 << bit) ^ constant, 1 << bit))
        .collect();
    let mut remaining = constant;
    let mut word = 0_u32;
    for bit in (0..32).rev() {
        let Some(at) = rows.iter().position(|(crc, _)| crc >> bit & 1 == 1) else {
            continue;
        };
        let (pivot, bits) = rows.swap_remove(at);
        for row in &mut rows {
            if row.0 >> bit & 1 == 1 {
                *row = (row.0 ^ pivot, row.1 ^ bits);
            }
        }
        if remaining >> bit & 1 == 1 {
            remaining ^= pivot;
            word ^= bits;
        }
    }
    assert_eq!(remaining, 0);
    let value = [&[7; 20][..], &word.to_be_bytes()].concat();
    super::harness::batch_of(corelog_batch::Codec::None, &[1_000], &value)
}

#[test]
fn zero_crc_batch_is_still_readable() {
    let zero = batch_with_zero_crc();
    assert_eq!(&zero[17..21], &[0; 4]);
    let mut harness = Harness::new(settings());
    harness.append(&[batch(10, 1), zero, batch(10, 2)]);
    harness.run();
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.end(), Offset(3));
    harness.assert_contents_from(0);
}

#[test]
fn zeros_are_never_written_over_data() {
    // The test disk panics if an extension overlaps written data.
    let mut harness = Harness::new(LogSettings {
        extend_bytes: StepBytes {
            min: BLOCK_BYTES as u64,
            max: 64 << 10,
        },
        ..settings()
    });
    for round in 0..60 {
        harness.append(&[batch(3_000 + round * 37, round as u8)]);
        harness.run();
        if round % 10 == 9 {
            let end = harness.log.end().get();
            harness.truncate(end - 3);
            harness.durable = Offset(end - 3);
            harness.run();
            harness.appended.split_off(&(end - 3));
        }
    }
    let extensions = harness
        .disk
        .requests
        .iter()
        .filter(|request| matches!(request, DiskRequest::Extend { .. }));
    assert!(extensions.count() > 3);
    harness.assert_contents_from(0);
    let mut harness = harness.reopen_and_run();
    harness.assert_contents_from(0);
}

#[test]
fn recovery_truncates_after_last_contiguous_batch() {
    let mut harness = Harness::new(settings());
    let appended = harness.append(&[batch(900, 1)]);
    harness.run();
    harness.append(&[batch(900, 2), batch(900, 3)]);
    harness.run();
    let batch_bytes = appended.batches[0].len();
    // Simulate a crash that persisted the third batch but not the second.
    let torn = batch_bytes..2 * batch_bytes;
    harness.disk.file_mut(FIRST).bytes[torn].fill(0);
    harness.durable = Offset(0);
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.end(), Offset(1));
    assert!(harness.recovered().truncated_bytes > batch_bytes as u64);
    let trailing = harness.disk.file(FIRST).unwrap().bytes.get(batch_bytes..);
    assert!(trailing.is_none_or(|bytes| bytes.iter().all(|byte| *byte == 0)));
    // Appending a batch of the same size must not resurrect the stale third batch.
    harness.appended.split_off(&1);
    harness.append(&[batch(900, 4)]);
    harness.run();
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.end(), Offset(2));
    harness.assert_contents_from(0);
}

#[test]
fn zeros_at_the_end_of_a_file_are_not_a_batch() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(100, 1)]);
    harness.run();
    assert!(harness.disk.file(FIRST).unwrap().bytes.len() >= 64 << 10);
    for _ in 0..3 {
        harness = harness.reopen_and_run();
        assert_eq!(harness.recovered().truncated_bytes, 0);
        harness.append(&[batch(100, 2)]);
        harness.run();
    }
    let mut harness = harness.reopen_and_run();
    assert_eq!(harness.log.end(), Offset(4));
    harness.assert_contents_from(0);
}

#[test]
fn failed_write_is_fatal() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(100, 1)]);
    harness.run();
    harness.append(&[batch(100, 2)]);
    harness.disk.fail_next = Some((is_data_write, DiskError::Failed("EIO".into())));
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Failed);
    assert!(matches!(
        harness.error(),
        LogError::Disk { operation: "write", path, error: DiskError::Failed(_) } if path.ends_with("0.log")
    ));
    assert_eq!(harness.log.durable_end(), Offset(1));
    // No more writes are issued, however much time passes.
    let before = harness.disk.requests.len();
    harness.now_ms += 1 << 40;
    harness.call(|log, now, queue| log.tick(now, queue));
    harness.call(|log, now, queue| log.apply_retention(now, queue));
    harness.call(|log, _, queue| log.stop(Bytes::new(), queue));
    assert_eq!(harness.disk.requests.len(), before);
    assert_eq!(harness.log.phase(), LogPhase::Failed);
    // Durable records remain readable.
    assert_eq!(harness.read_all(0).unwrap().len(), 1);
}

#[test]
fn write_after_failed_write_is_not_acknowledged() {
    let mut harness = Harness::new(LogSettings {
        parallel_bytes_min: 1,
        ..settings()
    });
    harness.append(&[batch(100, 1)]);
    harness.run();
    harness.append(&[batch(20_000, 2)]);
    harness.append(&[batch(20_000, 3)]);
    let waiting: Vec<bool> = harness
        .disk
        .pending
        .iter()
        .map(|(_, request)| is_data_write(request))
        .collect();
    assert_eq!(waiting.iter().filter(|is_data| **is_data).count(), 2);
    harness.disk.fail_next = Some((is_data_write, DiskError::Failed("EIO".into())));
    harness.run();
    assert_eq!(harness.durable, Offset(1));
}

#[test]
fn full_disk_is_fatal_for_writes_but_not_preallocation() {
    let is_extension = |request: &DiskRequest| matches!(request, DiskRequest::Extend { .. });
    let mut harness = Harness::new(LogSettings {
        extend_bytes: StepBytes {
            min: BLOCK_BYTES as u64,
            max: 1 << 20,
        },
        ..settings()
    });
    harness.disk.fail_next = Some((is_extension, DiskError::Full));
    for round in 0..30 {
        harness.append(&[batch(3_000, round)]);
        harness.run();
    }
    assert!(harness.progress.contains(&LogProgress::NoSpace));
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    assert_eq!(harness.log.durable_end(), Offset(30));
    harness.append(&[batch(100, 1)]);
    harness.disk.fail_next = Some((is_data_write, DiskError::Full));
    harness.run();
    assert_eq!(harness.log.phase(), LogPhase::Failed);
    assert!(harness.error().is_disk_full());
    // All acknowledged records are served after a restart.
    let mut harness = harness.reopen_and_run();
    assert!(harness.log.end() >= Offset(30));
    harness.assert_contents_from(0);
}

#[test]
fn new_segment_is_durable_before_it_is_written() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(100, 1)]);
    let next = |harness: &Harness| harness.disk.pending[0].1.clone();
    assert_eq!(harness.disk.pending.len(), 1);
    assert!(
        matches!(next(&harness), DiskRequest::Create { file, .. } if file.file == LogFile::State)
    );
    harness.complete(0);
    assert_eq!(harness.disk.pending.len(), 1);
    assert!(
        matches!(next(&harness), DiskRequest::Write { file, .. } if file.file == LogFile::State)
    );
    harness.complete(0);
    harness.complete_where(
        |request| matches!(request, DiskRequest::Create { file, .. } if file.file == FIRST),
    );
    assert!(harness.progress.contains(&LogProgress::Initialized));
    assert_eq!(harness.durable, Offset(0));
    harness.complete_where(is_data_write);
    assert_eq!(harness.durable, Offset(1));
}

#[test]
fn no_files_are_created_before_first_append() {
    let mut harness = Harness::new(settings());
    harness.begin_epoch(3);
    harness.call(|log, now, queue| log.tick(now, queue));
    harness.checkpoint(b"table");
    harness.stop(b"table");
    assert!(harness.disk.files.is_none());
}

#[test]
fn corrupt_batch_fails_only_its_own_read() {
    let mut harness = Harness::new(settings());
    let appended = harness.append(&[batch(100_000, 1), batch(100_000, 2), batch(100_000, 3)]);
    harness.run();
    let second = appended.batches[0].len() + 5_000;
    harness.disk.file_mut(FIRST).bytes[second] ^= 1;
    let error = harness.read(1, 1_000).unwrap_err();
    let LogError::Corruption(corruption) = error else {
        panic!("{error:?}");
    };
    assert_eq!(corruption.file.file, FIRST);
    assert_eq!(corruption.position.get(), appended.batches[0].len() as u64);
    assert_eq!(harness.read(0, 1_000).unwrap().len(), 1);
    assert_eq!(harness.read(2, 1_000).unwrap().len(), 1);
    assert_eq!(harness.log.phase(), LogPhase::Ready);
    harness.append(&[batch(10, 4)]);
    harness.run();
    assert_eq!(harness.durable, Offset(4));
}

/// Returns a reopened log with three batches, and the position of the second batch.
fn three_batches(value_bytes: usize) -> (Harness, usize) {
    let mut harness = Harness::new(settings());
    let appended = harness.append(&[1, 2, 3].map(|fill| batch(value_bytes, fill)));
    harness.run();
    harness.stop(b"");
    (harness.reopen_and_run(), appended.batches[0].len())
}

#[test]
fn corrupt_batch_is_not_mistaken_for_wrong_index() {
    // Corrupt the body, without and with an index file, then the offset and length fields.
    for (value_bytes, corrupt_byte, bit) in [
        (100_000, 5_000, 1),
        (600_000, 5_000, 1),
        (600_000, 7, 1),
        (600_000, 9, 16),
    ] {
        let (mut harness, second) = three_batches(value_bytes);
        harness.disk.file_mut(FIRST).bytes[second + corrupt_byte] ^= bit;
        for _ in 0..2 {
            harness.read(1, 1_000).unwrap_err();
        }
        assert_eq!(harness.read(0, 1_000).unwrap().len(), 1, "{corrupt_byte}");
        assert_eq!(harness.read(2, 1_000).unwrap().len(), 1, "{corrupt_byte}");
        harness.append(&[batch(100_000, 4)]);
        harness.run();
        assert_eq!(harness.read(3, 1_000).unwrap().len(), 1, "{corrupt_byte}");
    }
}

#[test]
fn log_ending_below_durable_end_is_corrupt() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(100, 1), batch(100, 2)]);
    harness.run();
    harness.checkpoint(b"");
    harness.append(&[batch(100, 3)]);
    harness.run();
    // A later state write carries the durable end.
    harness.begin_epoch(2);
    harness.run();
    let batch_bytes = batch(100, 1).len();
    let third = 2 * batch_bytes + 70;
    harness.disk.file_mut(FIRST).bytes[third] ^= 1;
    let harness = harness.reopen_and_run();
    assert!(harness.is_corrupt());
}

#[test]
fn segment_ending_below_checkpoint_is_corrupt() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(10_000, 1)]);
    harness.run();
    harness.stop(b"");
    harness.disk.file_mut(FIRST).bytes.truncate(8_192);
    let harness = harness.reopen_and_run();
    assert!(harness.is_corrupt());
}

#[test]
fn missing_segment_is_corruption() {
    for stop in [false, true] {
        let mut harness = Harness::new(settings());
        harness.append(&[batch(100, 1)]);
        harness.run();
        if stop {
            harness.stop(b"");
        }
        harness.disk.files.as_mut().unwrap().remove(&FIRST);
        let harness = harness.reopen_and_run();
        assert!(harness.is_corrupt());
        assert!(harness.disk.pending.is_empty());
    }
}

#[test]
fn log_is_usable_after_crash_during_first_append() {
    for completed in 0..4 {
        let mut harness = Harness::new(settings());
        harness.append(&[batch(100, 1)]);
        for _ in 0..completed {
            harness.complete(0);
        }
        assert!(!harness.initialized || completed == 3);
        let mut harness = harness.reopen_and_run();
        assert_eq!(harness.log.phase(), LogPhase::Ready, "{completed}");
        assert_eq!(harness.log.end(), Offset(0));
        harness.append(&[batch(100, 2)]);
        harness.run();
        assert_eq!(harness.durable, Offset(1));
        harness.assert_contents_from(0);
    }
}

#[test]
fn recovery_rejects_batch_with_wrong_offset_or_epoch() {
    // The CRC does not cover offset and epoch. They are checked by continuity and against the
    // history.
    for (at, flipped) in [(7, 1_u8), (15, 1)] {
        let mut harness = Harness::new(settings());
        let appended = harness.append(&[batch(100, 1)]);
        harness.run();
        harness.append(&[batch(100, 2), batch(100, 3)]);
        harness.run();
        let second = appended.batches[0].len();
        harness.disk.file_mut(FIRST).bytes[second + at] ^= flipped;
        let harness = harness.reopen_and_run();
        assert_eq!(harness.log.end(), Offset(1));
    }
}
