//! Reads with valid, missing, corrupt and incorrect indexes.

use std::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::Offset;
use corelog_base::limits::INDEX_INTERVAL_BYTES;
use corelog_batch::Codec;

use super::harness::{Harness, batch, batch_of, settings};
use crate::index::SparseIndex;
use crate::{LogError, LogSettings, ReadStatus};

fn populated_log(segment_bytes_max: u64) -> Harness {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max,
        ..settings()
    });
    for round in 0..200_u32 {
        let timestamps: Vec<i64> = (0..1 + i64::from(round % 4)).collect();
        let value = std::vec![round as u8; 100 + (round as usize * 97) % 4_000];
        harness.append(&[batch_of(Codec::None, &timestamps, &value)]);
        harness.run();
    }
    harness
}

#[test]
fn offset_in_the_middle_of_a_batch_serves_the_batch() {
    let mut harness = populated_log(60_000);
    for offset in 0..harness.log.end().get() {
        let chunks = harness.read(offset, 1).unwrap();
        let (base, expected) = harness.appended.range(..=offset).next_back().unwrap();
        assert_eq!(
            chunks,
            std::slice::from_ref(expected),
            "offset {offset}, batch {base}"
        );
    }
}

#[test]
fn reads_return_complete_batches_within_limits() {
    let mut harness = populated_log(60_000);
    let end = harness.log.end();
    assert_eq!(harness.read(end.get(), 1_000).unwrap(), Vec::<Bytes>::new());
    for (offset, bytes_max, up_to) in [(0, 5_000, 40), (3, 20_000, 37), (100, 1, 103)] {
        let started =
            harness.call(|log, _, queue| log.read(Offset(offset), bytes_max, Offset(up_to), queue));
        let bytes = harness.wait_for_read(started).unwrap().concat();
        let mut total = 0;
        for parsed in corelog_batch::batches(bytes.into()) {
            let (header, batch) = parsed.unwrap();
            assert!(header.next_offset() as u64 <= up_to);
            assert!(total == 0 || total + batch.len() <= bytes_max);
            total += batch.len();
        }
        assert!(total > 0 || up_to == 103);
    }
}

#[test]
fn oversized_first_batch_is_returned() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(10, 1), batch(3 << 20, 2), batch(10, 3)]);
    harness.run();
    assert_eq!(
        harness.read(1, 100).unwrap()[0].len(),
        harness.appended[&1].len()
    );
}

#[test]
fn log_is_readable_after_restart_with_or_without_checkpoint() {
    for checkpoint in [false, true] {
        let mut harness = populated_log(150_000);
        if checkpoint {
            harness.checkpoint(b"table");
        }
        let mut harness = harness.reopen_and_run();
        harness.assert_contents_from(0);
        for offset in (0..harness.log.end().get()).rev() {
            assert_eq!(harness.read(offset, 1).unwrap().len(), 1);
        }
    }
}

#[test]
fn read_below_checkpoint_uses_index_file() {
    let mut harness = Harness::new(settings());
    for round in 0..40 {
        harness.append(&[batch(100_000, round)]);
        harness.run();
    }
    harness.stop(b"");
    let index = LogFile::OffsetIndex(Offset(0));
    assert!(harness.disk.file(index).is_some());
    let mut harness = harness.reopen_and_run();
    let before = harness.disk.requests.len();
    assert_eq!(
        harness.read(20, 1).unwrap(),
        [harness.appended[&20].clone()]
    );
    assert!(harness.disk.requests.len() - before <= 4);
    harness.append(&[batch(100_000, 99)]);
    harness.run();
    harness.assert_contents_from(0);
    // Without the index file, the segment is scanned.
    harness.stop(b"");
    harness.disk.files.as_mut().unwrap().remove(&index);
    let mut harness = harness.reopen_and_run();
    assert_eq!(
        harness.read(20, 1).unwrap(),
        [harness.appended[&20].clone()]
    );
    harness.assert_contents_from(0);
}

#[test]
fn reads_tolerate_invalid_indexes() {
    let corruptions: [fn(&mut Harness, Offset); 4] = [
        |harness, base| harness.disk.file_mut(LogFile::OffsetIndex(base)).bytes[30] ^= 1,
        |harness, base| {
            harness
                .disk
                .file_mut(LogFile::TimeIndex(base))
                .bytes
                .clear()
        },
        |harness, base| {
            let files = harness.disk.files.as_mut().unwrap();
            files.remove(&LogFile::OffsetIndex(base));
        },
        |harness, base| {
            // A valid checksum over incorrect entries.
            let mut index = SparseIndex::new(base);
            index.add_batch(base, 0, 0, INDEX_INTERVAL_BYTES);
            for entry in 1..6 {
                index.add_batch(
                    base.plus(entry * 7),
                    entry * 17_001,
                    0,
                    INDEX_INTERVAL_BYTES,
                );
            }
            let (offsets, times) = index.encode(1 << 30);
            harness.disk.file_mut(LogFile::OffsetIndex(base)).bytes = offsets.to_vec();
            harness.disk.file_mut(LogFile::TimeIndex(base)).bytes = times.to_vec();
        },
    ];
    for corrupt in corruptions {
        let mut harness = populated_log(100_000);
        harness.stop(b"");
        let segments = harness.segments();
        assert!(segments.len() > 3);
        for base in &segments[..segments.len() - 1] {
            corrupt(&mut harness, Offset(*base));
        }
        let mut harness = harness.reopen_and_run();
        for offset in (0..harness.log.end().get()).step_by(3) {
            let (_, expected) = harness.appended.range(..=offset).next_back().unwrap();
            let expected = expected.clone();
            assert_eq!(harness.read(offset, 1).unwrap(), [expected]);
        }
        harness.assert_contents_from(0);
    }
}

#[test]
fn concurrent_reads_all_complete() {
    let mut harness = populated_log(60_000);
    let end = harness.log.end();
    let mut pending = Vec::new();
    for offset in (0..end.get()).step_by(5) {
        let started = harness.call(|log, _, queue| log.read(Offset(offset), 1, end, queue));
        match started {
            ReadStatus::Pending(id) => pending.push((offset, id)),
            ReadStatus::Ready(_) => panic!("expected a disk read"),
        }
    }
    harness.run();
    for (offset, id) in pending {
        let (_, expected) = harness.appended.range(..=offset).next_back().unwrap();
        let chunks = harness.read_result(id).unwrap().unwrap();
        assert_eq!(chunks, std::slice::from_ref(expected));
    }
}

#[test]
fn bounded_read_ignores_the_size_of_skipped_batches() {
    let mut harness = Harness::new(settings());
    harness.append(&[batch(2 << 20, 1), batch(10, 2)]);
    harness.stop(b"");
    // The index is only a hint, so it may lack an entry after the large batch.
    let mut index = SparseIndex::new(Offset(0));
    index.add_batch(Offset(0), 0, 1_000, INDEX_INTERVAL_BYTES);
    let (offsets, times) = index.encode(1 << 30);
    harness.disk.file_mut(LogFile::OffsetIndex(Offset(0))).bytes = offsets.to_vec();
    harness.disk.file_mut(LogFile::TimeIndex(Offset(0))).bytes = times.to_vec();
    let mut harness = harness.reopen_and_run();
    let bytes = harness.appended[&0].len();
    let bytes_max = 1_000;
    let [large, small] = [Offset(0), Offset(1)].map(|offset| {
        let started =
            harness.call(|log, _, queue| log.read_bounded(offset, bytes_max, Offset(2), queue));
        harness.wait_for_read(started)
    });
    let header = corelog_batch::BatchHeader::parse(&harness.appended[&0])
        .ok()
        .map(alloc::boxed::Box::new);
    assert_eq!(
        large,
        Err(LogError::Oversized {
            bytes,
            bytes_max,
            header
        })
    );
    assert_eq!(small.unwrap(), [harness.appended[&1].clone()]);
}
