//! Fuzz targets for produced and stored record batches: validation, decompression and record
//! decoding.

use std::io::Write;

use bytes::Bytes;
use corelog_batch::headers::{DELAY_MS, OBJECT, UPLOAD_ID};
use corelog_batch::payload::{ObjectId, PayloadRef};
use corelog_batch::{
    Attributes, BatchBuilder, BatchHeader, BatchLimits, BatchOptions, CRC_COVERS_FROM, Codec,
    DecompressStatus, Decompressor, HEADER_BYTES, HeaderRef, LENGTH_PREFIX_BYTES, batches,
    decompress, record_refs, records, scan_records, stamp, verify_all, verify_producer_batch,
    verify_stored_batch,
};
use corelog_engine::batch_validation::{BatchValidator, Progress, PublishRules};
use corelog_engine::limits::BATCH_DECOMPRESSED_BYTES_MAX;

use super::{MemoryLimits, Target, record_coverage, record_result};

/// Output limit of the per-codec targets. Small enough that the decompression bombs exceed it.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;
/// LZ4 blocks of up to 4 MiB are decompressed in full regardless of the output limit.
const DECOMPRESSION_LIMITS: MemoryLimits = MemoryLimits {
    allocation_bytes_max: 9 << 20,
    ..MemoryLimits::DEFAULT
};

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "batch_check",
        run: check,
        samples: all_samples,
        dictionary: &[],
        repair: Some(repair),
        memory_limits: MemoryLimits::DEFAULT,
    },
    codec_target("batch_none", || samples(Codec::None)),
    codec_target("batch_gzip", || samples(Codec::Gzip)),
    codec_target("batch_snappy", || samples(Codec::Snappy)),
    codec_target("batch_lz4", || samples(Codec::Lz4)),
    codec_target("batch_zstd", || samples(Codec::Zstd)),
    Target {
        name: "batch_validation",
        run: validate,
        samples: all_samples,
        dictionary: &[UPLOAD_ID.as_bytes(), OBJECT.as_bytes(), DELAY_MS.as_bytes()],
        repair: Some(repair),
        // A batch may decompress up to the engine's limit, and doubling a buffer briefly holds both
        // copies.
        memory_limits: MemoryLimits {
            peak_bytes_max: 3 * BATCH_DECOMPRESSED_BYTES_MAX,
            allocation_bytes_max: 2 * BATCH_DECOMPRESSED_BYTES_MAX,
            ..MemoryLimits::DEFAULT
        },
    },
];

const fn codec_target(name: &'static str, samples: fn() -> Vec<Vec<u8>>) -> Target {
    Target {
        name,
        run: decompress_and_read,
        samples,
        dictionary: &[
            b"\x1f\x8b\x08",
            b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01",
            &[0x04, 0x22, 0x4d, 0x18, 0x40, 0x70, 0xdf],
            &[0x28, 0xb5, 0x2f, 0xfd],
            &[0x28, 0xb5, 0x2f, 0xfd, 0xa4],
        ],
        repair: Some(repair),
        memory_limits: DECOMPRESSION_LIMITS,
    }
}

/// Splits the input into batches and runs both verifiers. An accepted batch must match its header.
fn check(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let produced = verify_producer_batch(&bytes, &BatchLimits::default());
    let stored = verify_stored_batch(&bytes);
    record_result(&produced);
    record_result(&stored);
    if let Ok(header) = &produced {
        assert_eq!(header.batch_bytes(), bytes.len());
        let mut stamped = bytes.to_vec();
        stamp(&mut stamped, 17, 3);
        let read = verify_stored_batch(&stamped).map(|header| header.base_offset);
        assert_eq!(read, Ok(17), "an accepted batch can be stored");
    }
    let mut split_bytes = 0;
    for batch in batches(bytes.clone()) {
        record_result(&batch);
        if let Ok((header, batch)) = batch {
            assert_eq!(header.batch_bytes(), batch.len());
            split_bytes += batch.len();
        }
    }
    assert!(split_bytes <= bytes.len());
}

/// Decompresses a batch and reads every record. The output limit must hold for any stream.
fn decompress_and_read(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let Ok(header) = verify_stored_batch(&bytes) else {
        // A reader may decompress a batch without verifying its checksum.
        let decompressed =
            Decompressor::new(&bytes, 1_000).and_then(|mut decompressor| decompressor.advance(100));
        return record_result(&decompressed);
    };
    let decompressed = decompress(&bytes, DECOMPRESSED_BYTES_MAX);
    record_result(&decompressed);
    assert_eq!(
        decompress_incrementally(&bytes),
        decompressed,
        "incremental and one-shot decompression differ"
    );
    let Ok(body) = decompressed else { return };
    assert!(body.len() <= DECOMPRESSED_BYTES_MAX);
    let scanned = scan_records(&header, &body);
    record_result(&scanned);
    let owned = records(&header, body.clone())
        .take_while(Result::is_ok)
        .count();
    let borrowed = record_refs(&header, &body)
        .take_while(Result::is_ok)
        .count();
    assert_eq!(owned, borrowed, "both readers see the same records");
    if scanned.is_ok() {
        assert_eq!(i32::try_from(owned), Ok(header.record_count));
    }
    for record in records(&header, body.clone()).flatten() {
        assert_eq!(record.headers.iter().count(), record.headers.len());
    }
    record_result(&verify_all(bytes, DECOMPRESSED_BYTES_MAX));
}

fn decompress_incrementally(batch: &Bytes) -> Result<Bytes, corelog_batch::BatchError> {
    let mut decompressor = Decompressor::new(batch, DECOMPRESSED_BYTES_MAX)?;
    loop {
        if let DecompressStatus::Done(body) = decompressor.advance(10_000)? {
            return Ok(body);
        }
    }
}

/// Runs produce validation. Every accepted batch must be storable and readable by consumers, and
/// contain exactly the references that the broker pins.
fn validate(bytes: &[u8]) {
    let rules = PublishRules {
        decompressed_record_bytes_max: 256 << 10,
        batches_max: 16,
        timestamps_ms: (0, 1_000_003_600_000),
        ..PublishRules::PERMISSIVE
    };
    let mut validator = BatchValidator::new(Bytes::copy_from_slice(bytes), rules);
    let accepted = loop {
        match validator.step(64 << 10) {
            Ok(Progress::More) => {}
            Ok(Progress::Done(accepted)) => break accepted,
            Err(rejection) => return record_coverage(std::mem::discriminant(&rejection.rejection)),
        }
    };
    record_coverage(accepted.batches().len());
    let mut references = Vec::new();
    for span in accepted.batches() {
        let batch = accepted.bytes().slice(span.start..span.end);
        let body = decompress(&batch, BATCH_DECOMPRESSED_BYTES_MAX).unwrap_or_default();
        let records = record_refs(&span.header, &body).map_while(Result::ok);
        references.extend(records.filter_map(|record| PayloadRef::from_headers(record.headers)));
        let mut batch = batch.to_vec();
        stamp(&mut batch, 1_000, 1);
        let walked = verify_all(Bytes::from(batch), BATCH_DECOMPRESSED_BYTES_MAX);
        assert!(
            walked.is_ok(),
            "an accepted batch is unreadable: {walked:?}"
        );
    }
    record_coverage(references.len());
    assert_eq!(references, accepted.references());
}

/// Fixes the length and checksum of each batch whose boundaries can be determined.
pub(super) fn repair(bytes: &mut Vec<u8>) {
    let mut start = 0;
    while bytes.len() - start >= HEADER_BYTES {
        let rest = bytes.len() - start;
        let claimed =
            BatchHeader::parse(&bytes[start..]).map_or(rest, |header| header.batch_bytes());
        let length = if (HEADER_BYTES..=rest).contains(&claimed) {
            claimed
        } else {
            rest
        };
        repair_one(&mut bytes[start..start + length]);
        start += length;
    }
}

/// Like [`repair`], for exactly one batch.
pub(super) fn repair_one(batch: &mut [u8]) {
    let length = i32::try_from(batch.len() - LENGTH_PREFIX_BYTES).unwrap_or(i32::MAX);
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[16] = corelog_batch::MAGIC as u8;
    let crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// A batch of a few records with keys, nulls and headers.
pub(super) fn batch(codec: Codec, record_count: u8, producer: Option<(i64, i32)>) -> Vec<u8> {
    let mut options = BatchOptions {
        codec,
        ..BatchOptions::default()
    };
    if let Some((producer_id, base_sequence)) = producer {
        options.producer_id = producer_id;
        options.producer_epoch = 0;
        options.base_sequence = base_sequence;
    }
    let mut builder = BatchBuilder::new(options);
    let header = HeaderRef {
        key: b"name",
        value: Some(b"value"),
    };
    for index in 0..record_count {
        let value = [index; 40];
        let key = (index % 3 != 0).then_some(&b"key"[..]);
        let value = (index % 5 != 4).then_some(&value[..]);
        let _ = builder.append(1_000 + i64::from(index), key, value, &[header]);
    }
    builder
        .build()
        .map(|batch| batch.to_vec())
        .unwrap_or_default()
}

/// A batch of an inline record and a record that has an upload id in the header `name`.
fn with_upload(codec: Codec, name: &str) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..BatchOptions::default()
    });
    let upload_id = upload_id();
    let header = HeaderRef {
        key: name.as_bytes(),
        value: Some(upload_id.as_bytes()),
    };
    let _ = builder.append(1_000, None, Some(b"inline"), &[]);
    let _ = builder.append(1_001, Some(b"key"), None, &[header]);
    builder.build().map(Vec::from).unwrap_or_default()
}

/// Builds a batch with the given raw body.
fn with_body(codec: Codec, body: &[u8]) -> Vec<u8> {
    let mut batch = batch(codec, 1, None);
    batch.truncate(HEADER_BYTES);
    batch[21..23].copy_from_slice(&Attributes::with_codec(codec).0.to_be_bytes());
    batch.extend_from_slice(body);
    repair_one(&mut batch);
    batch
}

fn samples(codec: Codec) -> Vec<Vec<u8>> {
    let mut samples = vec![
        batch(codec, 1, None),
        batch(codec, 20, None),
        batch(codec, 3, Some((7, 0))),
    ];
    samples.extend(
        decompression_bombs(codec)
            .iter()
            .map(|bomb| with_body(codec, bomb)),
    );
    samples
}

fn all_samples() -> Vec<Vec<u8>> {
    let mut samples: Vec<_> = Codec::ALL.into_iter().flat_map(samples).collect();
    samples.push([batch(Codec::None, 2, None), batch(Codec::Gzip, 3, None)].concat());
    let uploads = [Codec::None, Codec::Lz4].map(|codec| with_upload(codec, UPLOAD_ID));
    samples.extend([uploads.concat(), with_upload(Codec::None, OBJECT)]);
    samples.extend(uploads);
    samples
}

/// Small bodies that decompress to far more than the limit.
fn decompression_bombs(codec: Codec) -> Vec<Vec<u8>> {
    let zeros = vec![0; 8 * DECOMPRESSED_BYTES_MAX];
    let compressed = match codec {
        Codec::None => Ok(Vec::new()),
        Codec::Gzip => {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
            encoder.write_all(&zeros).and_then(|()| encoder.finish())
        }
        Codec::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            let written = encoder.write_all(&zeros);
            written.and_then(|()| encoder.finish().map_err(std::io::Error::other))
        }
        Codec::Zstd => zstd::stream::encode_all(&zeros[..], 19),
        Codec::Snappy => snap::raw::Encoder::new()
            .compress_vec(&zeros)
            .map_err(std::io::Error::other),
    };
    let Ok(bomb) = compressed else {
        return Vec::new();
    };
    let framed = match codec {
        Codec::Snappy => {
            let mut body = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
            let block = snap::raw::Encoder::new().compress_vec(&zeros[..32_768]);
            let block = block.unwrap_or_default();
            for _ in 0..100 {
                body.extend_from_slice(&(block.len() as u32).to_be_bytes());
                body.extend_from_slice(&block);
            }
            Some(body)
        }
        _ => None,
    };
    [Some(bomb), framed].into_iter().flatten().collect()
}

/// A valid upload id.
pub(super) fn upload_id() -> String {
    let reference = PayloadRef {
        id: ObjectId([3; 16]),
        size: 1 << 20,
        sha256: [7; 32],
        encryption: "aws:kms".into(),
    };
    reference.upload_id()
}
