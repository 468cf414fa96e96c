//! Validation rules for produced and stored batches.
#![allow(clippy::unwrap_used, clippy::panic)]

use bytes::Bytes;
use corelog_batch::{
    Attributes, BatchBuilder, BatchError, BatchErrorKind, BatchHeader, BatchLimits, BatchOptions,
    CRC_COVERS_FROM, Codec, HEADER_BYTES, HeaderRef, RecordError, batches, decompress, record_refs,
    scan_records, verify_producer_batch, verify_stored_batch,
};

fn batch_with_records(records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..records {
        builder.append(1_000, Some(b"k"), Some(b"v"), &[]).unwrap();
    }
    builder.build().unwrap().to_vec()
}

/// Returns a copy of the batch with a modified header and a recomputed CRC.
fn modify_header(batch: &[u8], change: impl FnOnce(&mut BatchHeader)) -> Vec<u8> {
    let mut header = BatchHeader::parse(batch).unwrap();
    change(&mut header);
    with_header(&header, &batch[HEADER_BYTES..])
}

fn with_header(header: &BatchHeader, body: &[u8]) -> Vec<u8> {
    let mut header = BatchHeader {
        length: i32::try_from(HEADER_BYTES - 12 + body.len()).unwrap(),
        ..*header
    };
    let mut batch = [&header.to_bytes()[..], body].concat();
    header.crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
    batch
}

fn verify_produced(batch: &[u8]) -> Result<BatchHeader, BatchError> {
    verify_producer_batch(batch, &BatchLimits::default())
}

fn assert_rejected(change: impl FnOnce(&mut BatchHeader), kind: BatchErrorKind) -> BatchError {
    let error = verify_produced(&modify_header(&batch_with_records(3), change)).unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
    error
}

#[test]
fn broker_only_attributes_are_rejected_from_producers() {
    for bit in [5, 6] {
        assert_rejected(
            |h| h.attributes = Attributes(1 << bit),
            BatchErrorKind::InvalidRecord,
        );
    }
    assert_rejected(
        |h| h.attributes = Attributes(1 << 3),
        BatchErrorKind::InvalidTimestamp,
    );
}

#[test]
fn unknown_codec_is_reported() {
    for code in 5..8 {
        let error = assert_rejected(
            |h| h.attributes = Attributes(code),
            BatchErrorKind::UnsupportedCompression,
        );
        assert_eq!(error, BatchError::UnknownCodec { code: code as u8 });
    }
}

#[test]
fn count_and_last_offset_delta_must_agree_in_a_producer_batch() {
    for (record_count, last_offset_delta) in [
        (0, -1),
        (0, 0),
        (-1, -2),
        (2, 2),
        (3, 1),
        (i32::MIN, i32::MAX),
        (1, i32::MAX),
    ] {
        assert_rejected(
            |h| (h.record_count, h.last_offset_delta) = (record_count, last_offset_delta),
            BatchErrorKind::InvalidRecord,
        );
    }
}

#[test]
fn small_batch_with_huge_record_count_is_rejected() {
    let error = assert_rejected(
        |h| {
            h.attributes = Attributes::with_codec(Codec::Zstd);
            h.record_count = i32::MAX;
            h.last_offset_delta = i32::MAX - 1;
        },
        BatchErrorKind::MessageTooLarge,
    );
    assert!(matches!(error, BatchError::TooManyRecords { .. }));
    assert_rejected(
        |h| (h.record_count, h.last_offset_delta) = (1_000, 999),
        BatchErrorKind::InvalidRecord,
    );
}

#[test]
fn oversized_batch_is_rejected_from_its_header() {
    let batch = batch_with_records(3);
    let limits = BatchLimits {
        batch_bytes_max: batch.len() - 1,
        ..BatchLimits::default()
    };
    for input in [&batch[..], &batch[..HEADER_BYTES]] {
        let error = verify_producer_batch(input, &limits).unwrap_err();
        assert_eq!(error.kind(), BatchErrorKind::MessageTooLarge);
    }
    let limits = BatchLimits {
        batch_bytes_max: batch.len(),
        ..limits
    };
    assert!(verify_producer_batch(&batch, &limits).is_ok());
}

#[test]
fn idempotent_batch_requires_epoch_and_sequence() {
    for (producer_id, producer_epoch, base_sequence) in [(5, -1, 0), (5, 0, -1), (-2, 0, 0)] {
        assert_rejected(
            |h| {
                h.producer_id = producer_id;
                h.producer_epoch = producer_epoch;
                h.base_sequence = base_sequence;
            },
            BatchErrorKind::InvalidRecord,
        );
    }
    assert_rejected(
        |h| h.attributes = Attributes::default().with_transactional(true),
        BatchErrorKind::InvalidRecord,
    );
    let accepted = modify_header(&batch_with_records(3), |h| {
        h.producer_id = 5;
        h.producer_epoch = 0;
        h.base_sequence = 0;
        h.attributes = Attributes::default().with_transactional(true);
    });
    assert!(
        verify_produced(&accepted)
            .unwrap()
            .attributes
            .is_transactional()
    );
}

#[test]
fn sequence_zero_without_producer_id_is_accepted() {
    let batch = modify_header(&batch_with_records(1), |h| {
        h.producer_epoch = 0;
        h.base_sequence = 0;
    });
    assert!(!verify_produced(&batch).unwrap().has_producer_id());
}

#[test]
fn missing_max_timestamp_is_accepted_and_computed() {
    let batch = Bytes::from(modify_header(&batch_with_records(2), |h| {
        h.max_timestamp_ms = -1
    }));
    let header = verify_produced(&batch).unwrap();
    let scan = scan_records(&header, &decompress(&batch, 1_000).unwrap()).unwrap();
    assert_eq!(scan.max_timestamp_ms, 1_000);
    for timestamp_ms in [-2, i64::MIN] {
        assert_rejected(
            |h| h.max_timestamp_ms = timestamp_ms,
            BatchErrorKind::InvalidTimestamp,
        );
        assert_rejected(
            |h| h.base_timestamp_ms = timestamp_ms,
            BatchErrorKind::InvalidTimestamp,
        );
    }
}

#[test]
fn legacy_formats_are_rejected_with_their_magic() {
    for magic in [0, 1] {
        let mut batch = batch_with_records(1);
        batch[16] = magic;
        let error = verify_produced(&batch).unwrap_err();
        assert_eq!(error.kind(), BatchErrorKind::InvalidRecord);
        assert!(
            error
                .to_string()
                .contains(&format!("unsupported magic {magic}"))
        );
        let split = batches(Bytes::from(batch)).next().unwrap();
        assert!(
            !split.unwrap_err().is_incomplete(),
            "invalid magic must not be reported as an incomplete batch"
        );
    }
}

#[test]
fn stored_compacted_and_control_batches_are_accepted() {
    let empty = with_header(
        &BatchHeader {
            base_offset: 40,
            record_count: 0,
            last_offset_delta: 9,
            ..BatchHeader::parse(&batch_with_records(1)).unwrap()
        },
        &[],
    );
    let header = verify_stored_batch(&empty).unwrap();
    assert_eq!(
        header.next_offset(),
        50,
        "an empty batch must advance the offset"
    );
    let body = decompress(&Bytes::from(empty.clone()), 0).unwrap();
    assert_eq!(record_refs(&header, &body).count(), 0);
    assert!(verify_produced(&empty).is_err());

    let control = modify_header(&batch_with_records(1), |h| {
        h.attributes = Attributes::default().with_control(true);
    });
    assert!(
        verify_stored_batch(&control)
            .unwrap()
            .attributes
            .is_control()
    );

    let gaps = modify_header(&batch_with_records(2), |h| h.last_offset_delta = 5);
    let header = verify_stored_batch(&gaps).unwrap();
    assert_eq!((header.record_count, header.next_offset()), (2, 6));
}

#[test]
fn stored_batch_with_invalid_count_or_offset_is_rejected() {
    let stored = |change: fn(&mut BatchHeader)| {
        verify_stored_batch(&modify_header(&batch_with_records(3), change))
    };
    assert!(stored(|h| h.record_count = -1).is_err());
    assert!(stored(|h| h.last_offset_delta = -1).is_err());
    assert!(stored(|h| h.last_offset_delta = 1).is_err());
    assert!(stored(|h| (h.record_count, h.last_offset_delta) = (i32::MIN, 0)).is_err());
    assert!(stored(|h| h.base_offset = -1).is_err());
    assert!(stored(|h| h.base_offset = i64::MAX - 2).is_err());
    assert!(stored(|h| h.base_offset = i64::MAX - 3).is_ok());
    assert!(stored(|h| h.producer_id = -2).is_err());
}

#[test]
fn zero_crc_batch_is_still_readable() {
    // A record's last header value ends the batch, so its four bytes can be chosen to give any CRC.
    let with_tail = |tail: u32| {
        let tail = tail.to_le_bytes();
        let header = HeaderRef {
            key: b"h",
            value: Some(&tail),
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, Some(b"v"), &[header]).unwrap();
        builder.build().unwrap().to_vec()
    };
    let crc_of = |tail: u32| BatchHeader::parse(&with_tail(tail)).unwrap().crc;
    let tail = tail_for_zero_crc(crc_of);
    let batch = Bytes::from(with_tail(tail));
    let header = verify_produced(&batch).unwrap();
    assert_eq!(header.crc, 0);
    assert_eq!(verify_stored_batch(&batch), Ok(header));
    let (_, split) = batches(batch.clone()).next().unwrap().unwrap();
    assert_eq!(split, batch);
    assert!(scan_records(&header, &decompress(&batch, 1_000).unwrap()).is_ok());
}

/// A CRC is affine in the bits of the tail, so Gaussian elimination finds the tail that makes it zero.
fn tail_for_zero_crc(crc_of: impl Fn(u32) -> u32) -> u32 {
    let constant = crc_of(0);
    let mut rows: Vec<(u32, u32)> = (0..32)
        .map(|bit| (crc_of(1 << bit) ^ constant, 1 << bit))
        .collect();
    let mut target = constant;
    let mut tail = 0;
    for bit in (0..32).rev() {
        let pivot = rows
            .iter()
            .position(|(crc, _)| crc >> bit & 1 == 1)
            .unwrap();
        let (pivot_crc, pivot_tail) = rows.swap_remove(pivot);
        for (crc, tail) in &mut rows {
            if *crc >> bit & 1 == 1 {
                *crc ^= pivot_crc;
                *tail ^= pivot_tail;
            }
        }
        if target >> bit & 1 == 1 {
            target ^= pivot_crc;
            tail ^= pivot_tail;
        }
    }
    tail
}

#[test]
fn malformed_record_is_reported_with_its_index() {
    // length, attributes, timestamp delta, offset delta, key, value, header count
    let good: [u8; 7] = [12, 0, 0, 0, 1, 1, 0];
    let offset_delta = |delta| RecordError::OffsetDelta {
        delta,
        valid: (1, 1),
    };
    let cases: [(&[u8], RecordError); 10] = [
        (&[14, 0, 0, 2, 1, 1, 0], RecordError::Truncated),
        (&[1, 0, 0, 2, 1, 1, 0], RecordError::Length(-1)),
        (&[12, 0, 0, 2, 3, 1, 0], RecordError::Length(-2)),
        (&[12, 0, 0, 2, 1, 40, 0], RecordError::Length(20)),
        (&[12, 0, 0, 2, 1, 1, 1], RecordError::HeaderCount(-1)),
        (&[12, 0, 0, 2, 1, 1, 2], RecordError::HeaderCount(1)),
        (&[16, 0, 0, 2, 1, 1, 2, 1, 1], RecordError::HeaderKey),
        (&[14, 0, 0, 2, 1, 1, 0, 0], RecordError::BytesAfterFields(1)),
        (&[12, 0, 0, 0, 1, 1, 0], offset_delta(0)),
        (&[12, 0, 0, 4, 1, 1, 0], offset_delta(2)),
    ];
    let header = BatchHeader::parse(&batch_with_records(2)).unwrap();
    for (second, cause) in cases {
        let body = [&good[..], second].concat();
        let mut records = record_refs(&header, &body);
        assert!(records.next().unwrap().is_ok());
        let error = records.next().unwrap().unwrap_err();
        assert_eq!(error, BatchError::Record { index: 1, cause });
        assert!(records.next().is_none(), "an error ends the iteration");
    }
    let third = [&good[..], &[12, 0, 0, 2, 1, 1, 0], &[0]].concat();
    assert_eq!(
        scan_records(&header, &third),
        Err(BatchError::Record {
            index: 2,
            cause: RecordError::BytesAfterLastRecord(1)
        })
    );
    assert_eq!(
        scan_records(&header, &good),
        Err(BatchError::Record {
            index: 1,
            cause: RecordError::Truncated
        })
    );
}
