//! Timestamp lookups, compared with a linear scan.

use std::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::{DiskRequest, LogFile};
use corelog_base::ids::Offset;
use corelog_base::limits::{INDEX_INTERVAL_BYTES, LOOKUP_STEP_BYTES, SCAN_READ_BYTES};
use corelog_batch::{BatchBuilder, BatchOptions, Codec};

use super::harness::{Harness, batch_of, settings};
use super::rng::Rng;
use crate::index::SparseIndex;
use crate::{LogSettings, TimeQuery};

/// The offset and timestamp of every record from the log start to the durable end.
fn linear_scan(harness: &Harness) -> Vec<(u64, i64)> {
    let start = harness.log.start().get();
    let end = harness.log.durable_end().get();
    let mut records = Vec::new();
    for batch in harness.appended.values() {
        let header = corelog_batch::BatchHeader::parse(batch).unwrap();
        let body = corelog_batch::decompress(batch, 1 << 20).unwrap();
        for record in corelog_batch::record_refs(&header, &body) {
            let record = record.unwrap();
            let offset = record.offset(&header) as u64;
            if offset >= start && offset < end {
                records.push((offset, record.timestamp_ms(&header)));
            }
        }
    }
    records
}

fn assert_equal_to_scan(harness: &mut Harness, timestamps: impl Iterator<Item = i64>) {
    let records = linear_scan(harness);
    for timestamp in timestamps {
        let expected = records.iter().find(|(_, other)| *other >= timestamp);
        let found = harness.find(TimeQuery::AtOrAfterMs(timestamp)).unwrap();
        let found = found.map(|found| (found.offset.get(), found.timestamp_ms));
        assert_eq!(found, expected.copied(), "timestamp {timestamp}");
    }
    let largest = records
        .iter()
        .map(|(_, timestamp)| *timestamp)
        .max()
        .unwrap();
    let expected = records.iter().find(|(_, timestamp)| *timestamp == largest);
    let found = harness.find(TimeQuery::Largest).unwrap().unwrap();
    assert_eq!((found.offset.get(), found.timestamp_ms), *expected.unwrap());
}

#[test]
fn time_lookup_matches_linear_scan() {
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut harness = Harness::new(LogSettings {
            segment_bytes_max: 90_000,
            ..settings()
        });
        for round in 0..120 {
            let codec = Codec::ALL[rng.below(5) as usize];
            let records = 1 + rng.below(5);
            let timestamps: Vec<i64> = (0..records)
                .map(|_| round * 10 + rng.below(200) as i64)
                .collect();
            let value: Vec<u8> = (0..rng.below(6_000))
                .map(|_| rng.below(256) as u8)
                .collect();
            harness.append(&[batch_of(codec, &timestamps, &value)]);
        }
        harness.run();
        assert_equal_to_scan(&mut harness, (-1..1_500).step_by(37));
        harness.stop(b"");
        let mut harness = harness.reopen_and_run();
        assert_equal_to_scan(&mut harness, (-1..1_500).step_by(53));
        // Move the log start, possibly into the middle of a batch.
        let start = harness.log.end().get() / 3;
        harness.call(|log, _, queue| log.delete_before(Offset(start), queue));
        harness.run();
        assert_equal_to_scan(&mut harness, (-1..1_500).step_by(41));
    }
}

#[test]
fn maximum_inside_compressed_batch_is_found() {
    for codec in Codec::ALL {
        let mut harness = Harness::new(settings());
        harness.append(&[
            batch_of(codec, &[10, 11, 12], b"a"),
            batch_of(codec, &[13, 90, 20], b"b"),
            batch_of(codec, &[21, 22], b"c"),
        ]);
        harness.run();
        let found = harness.find(TimeQuery::AtOrAfterMs(50)).unwrap().unwrap();
        assert_eq!((found.offset, found.timestamp_ms), (Offset(4), 90));
        let found = harness.find(TimeQuery::AtOrAfterMs(0)).unwrap().unwrap();
        assert_eq!(found.offset, Offset(0));
        assert_eq!(harness.find(TimeQuery::AtOrAfterMs(91)).unwrap(), None);
        let found = harness.find(TimeQuery::Largest).unwrap().unwrap();
        assert_eq!(found.offset, Offset(4));
    }
}

#[test]
fn lookup_in_empty_log_returns_none() {
    let mut harness = Harness::new(settings());
    assert_eq!(harness.find(TimeQuery::AtOrAfterMs(0)).unwrap(), None);
    assert_eq!(harness.find(TimeQuery::Largest).unwrap(), None);
}

/// A batch that expands to about `decompressed_bytes`. The last record has timestamp 90, and all
/// others 10.
fn compression_bomb(codec: Codec, decompressed_bytes: usize) -> Bytes {
    let value = std::vec![7; 200 << 10];
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        batch_bytes_max: decompressed_bytes + (2 << 20),
        ..BatchOptions::default()
    });
    for _ in 0..decompressed_bytes / value.len() {
        builder.append(10, None, Some(&value), &[]).unwrap();
    }
    builder.append(90, None, Some(b"last"), &[]).unwrap();
    builder.build().unwrap().freeze()
}

fn yields(harness: &Harness) -> usize {
    let is_yield = |request: &&DiskRequest| matches!(request, DiskRequest::Yield { .. });
    harness.disk.requests.iter().filter(is_yield).count()
}

#[test]
fn lookup_yields_during_decompression() {
    let decompressed_bytes = 24 << 20;
    for codec in [Codec::Gzip, Codec::Zstd] {
        let mut harness = Harness::new(settings());
        harness.append(&[
            compression_bomb(codec, decompressed_bytes),
            batch_of(codec, &[91], b"c"),
        ]);
        harness.run();
        assert!(harness.appended[&0].len() < 1 << 20);
        let found = harness.find(TimeQuery::AtOrAfterMs(50)).unwrap().unwrap();
        let last = (decompressed_bytes / (200 << 10)) as u64;
        assert_eq!((found.offset, found.timestamp_ms), (Offset(last), 90));
        let yields = yields(&harness);
        assert!(
            yields >= decompressed_bytes / (2 * LOOKUP_STEP_BYTES),
            "{yields} yields"
        );
        assert_eq!(
            harness.find(TimeQuery::Largest).unwrap().unwrap().offset,
            Offset(last + 1)
        );
    }
}

#[test]
fn lookup_yields_while_scanning_small_records() {
    let mut timestamps = std::vec![10; 60_000];
    timestamps.push(90);
    let mut harness = Harness::new(settings());
    harness.append(&[batch_of(Codec::None, &timestamps, b"")]);
    harness.run();
    let found = harness.find(TimeQuery::AtOrAfterMs(50)).unwrap().unwrap();
    assert_eq!(found.offset, Offset(60_000));
    assert!(yields(&harness) >= 6, "{} yields", yields(&harness));
}

#[test]
fn large_index_range_is_read_in_bounded_chunks() {
    let mut harness = Harness::new(LogSettings {
        segment_bytes_max: 6 << 20,
        ..settings()
    });
    let value = std::vec![1; 100_000];
    for timestamp in 0..100 {
        harness.append(&[batch_of(Codec::None, &[timestamp], &value)]);
        harness.run();
    }
    harness.stop(b"");
    // A single entry for the entire first segment, with a valid checksum.
    let bytes = harness
        .disk
        .file(LogFile::Segment(Offset(0)))
        .unwrap()
        .bytes
        .len() as u64;
    let mut index = SparseIndex::new(Offset(0));
    index.add_batch(Offset(0), 0, 1_000, INDEX_INTERVAL_BYTES);
    let (offsets, times) = index.encode(bytes);
    harness.disk.file_mut(LogFile::OffsetIndex(Offset(0))).bytes = offsets.to_vec();
    harness.disk.file_mut(LogFile::TimeIndex(Offset(0))).bytes = times.to_vec();
    let mut harness = harness.reopen_and_run();
    assert_equal_to_scan(&mut harness, [0, 30, 55, 99].into_iter());
    let reads = harness
        .disk
        .requests
        .iter()
        .filter_map(|request| match request {
            DiskRequest::Read {
                file, length_bytes, ..
            } if matches!(file.file, LogFile::Segment(_)) => Some(*length_bytes),
            _ => None,
        });
    assert_eq!(reads.max(), Some(SCAN_READ_BYTES));
}

#[test]
fn batches_appended_during_index_rebuild_are_found() {
    let base = Offset(0);
    let value = std::vec![1; 20_000];
    let mut harness = Harness::new(settings());
    for _ in 0..100 {
        harness.append(&[batch_of(Codec::None, &[10], &value)]);
    }
    harness.run();
    harness.stop(b"");
    // A valid checksum over an entry that points into a batch.
    let mut index = SparseIndex::new(base);
    index.add_batch(base, 0, 10, INDEX_INTERVAL_BYTES);
    index.add_batch(Offset(50), 500_001, 10, INDEX_INTERVAL_BYTES);
    let (offsets, times) = index.encode(1 << 30);
    harness.disk.file_mut(LogFile::OffsetIndex(base)).bytes = offsets.to_vec();
    harness.disk.file_mut(LogFile::TimeIndex(base)).bytes = times.to_vec();
    let mut harness = harness.reopen_and_run();
    for offset in [50, 51] {
        let _ = harness.call(|log, _, queue| log.read(Offset(offset), 1, Offset(100), queue));
    }
    // Only reads complete, so batches are staged both before and after the index is rejected.
    let is_read = |request: &DiskRequest| matches!(request, DiskRequest::Read { .. });
    let mut timestamp = 100;
    while harness
        .disk
        .pending
        .iter()
        .any(|(_, request)| is_read(request))
    {
        harness.append(&[batch_of(Codec::None, &[timestamp], &value)]);
        harness.complete_where(is_read);
        timestamp += 1;
    }
    harness.run();
    assert_equal_to_scan(&mut harness, 100..timestamp);
    harness.assert_contents_from(0);
}
