//! Fuzz targets for metadata records, metadata snapshots, the data directory identity file and
//! producer snapshots.

use bytes::Bytes;
use corelog_batch::{BatchHeader, Codec};
use corelog_engine::ids::{BrokerId, ClusterId, DriveId, LeaderEpoch, Offset};
use corelog_engine::metadata::identity_file::{DataDirectoryIdentity, DriveList, DriveMember};
use corelog_engine::metadata::{FeatureRange, Image, MetadataRecord};
use corelog_engine::producer::ProducerTable;

use super::{MemoryLimits, Target, golden_samples, record_coverage, record_result};

const GOLDEN: &str = include_str!("../../../engine/src/tests/metadata/golden.txt");
pub(super) const MAGIC_BYTES: usize = 8;
/// A partition is larger in memory than on disk, and maps allocate whole nodes.
pub(super) const IMAGE_LIMITS: MemoryLimits = MemoryLimits {
    allocation_per_input_byte: 64,
    ..MemoryLimits::DEFAULT
};

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "metadata_records",
        run: records,
        samples: record_samples,
        dictionary: &[],
        repair: Some(repair_records),
        memory_limits: IMAGE_LIMITS,
    },
    Target {
        name: "metadata_snapshot",
        run: snapshot,
        samples: || golden_samples(GOLDEN, "snapshot"),
        dictionary: &[],
        repair: Some(|bytes| repair_frame(bytes, MAGIC_BYTES)),
        memory_limits: IMAGE_LIMITS,
    },
    Target {
        name: "identity",
        run: identity,
        samples: || vec![identity_sample(), drive_list_sample()],
        dictionary: &[],
        repair: Some(|bytes| repair_frame(bytes, MAGIC_BYTES)),
        memory_limits: MemoryLimits::DEFAULT,
    },
    Target {
        name: "producer_snapshot",
        run: producers,
        samples: producer_samples,
        dictionary: &[b"clpr"],
        repair: None,
        memory_limits: IMAGE_LIMITS,
    },
];

/// Applies a stream of records. Whether or not they are accepted, the image must survive a snapshot
/// round trip.
fn records(bytes: &[u8]) {
    let mut image = Image::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        let decoded = MetadataRecord::decode_first(rest);
        record_result(&decoded);
        let Ok((record, remainder)) = decoded else {
            break;
        };
        assert_eq!(MetadataRecord::decode(&record.encode()), Ok(record.clone()));
        let applied = image.apply(&record);
        record_coverage(std::mem::discriminant(&record));
        record_result(&applied);
        // The control plane stops here.
        if image.feature_level() > FeatureRange::WITH_TEST_LEVEL.max {
            return;
        }
        rest = remainder;
    }
    let encoded = image.encode_snapshot();
    assert_eq!(Image::decode_snapshot(&encoded), Ok(image));
}

fn snapshot(bytes: &[u8]) {
    let decoded = Image::decode_snapshot(bytes);
    record_result(&decoded);
    if let Ok(image) = decoded {
        record_coverage(image.topics().count());
        let round_tripped = Image::decode_snapshot(&image.encode_snapshot());
        assert_eq!(round_tripped, Ok(image));
    }
}

/// Decodes the input as a list of drives and as an identity file.
fn identity(bytes: &[u8]) {
    if let Ok(list) = DriveList::decode(bytes) {
        record_coverage(list.members.len());
        assert_eq!(DriveList::decode(&list.encode()), Ok(list));
    }
    let decoded = DataDirectoryIdentity::decode(bytes);
    record_result(&decoded);
    if let Ok(identity) = decoded {
        assert_eq!(
            DataDirectoryIdentity::decode(&identity.encode()),
            Ok(identity)
        );
    }
}

/// Any restored table must support sequence checks, merging, truncation and expiry.
fn producers(bytes: &[u8]) {
    let restored = ProducerTable::restore(bytes);
    record_result(&restored);
    let Ok(mut table) = restored else { return };
    record_coverage(table.len());
    let round_tripped = ProducerTable::restore(&table.snapshot());
    assert!(round_tripped.is_ok_and(|round_tripped| round_tripped.len() == table.len()));
    for (producer, sequence) in [(7, 0), (7, 3), (8, i32::MAX)] {
        let batch = super::batches::batch(Codec::None, 3, Some((producer, sequence)));
        if let Ok(header) = BatchHeader::parse(&batch) {
            record_coverage(std::mem::discriminant(&table.check(&header)));
        }
    }
    let mut other = ProducerTable::default();
    other.merge(table.clone());
    table.truncate(Offset(10));
    table.expire(990);
}

fn repair_records(bytes: &mut Vec<u8>) {
    let mut rest = bytes.as_mut_slice();
    while let [_, _, _, _, a, b, c, d, ..] = *rest {
        let length = rest
            .len()
            .min(12 + u32::from_le_bytes([a, b, c, d]) as usize);
        let (frame, tail) = rest.split_at_mut(length);
        repair_frame(frame, 0);
        rest = tail;
    }
}

/// Sets the length and the checksum, which follow the magic and the version.
pub(super) fn repair_frame(frame: &mut [u8], magic_bytes: usize) {
    if let Some((header, body)) = frame.split_at_mut_checked(magic_bytes + 12) {
        let (fields, crc) = header.split_at_mut(magic_bytes + 8);
        fields[magic_bytes + 4..].copy_from_slice(&(body.len() as u32).to_le_bytes());
        crc.copy_from_slice(&crc32c::crc32c_append(crc32c::crc32c(fields), body).to_le_bytes());
    }
}

fn identity_sample() -> Vec<u8> {
    let identity = DataDirectoryIdentity {
        drive: None,
        cluster: ClusterId([3; 16]),
        broker: BrokerId(1),
        created_at_ms: 1_700_000_000_000,
        store: None,
    };
    identity.encode()
}

fn drive_list_sample() -> Vec<u8> {
    let member = DriveMember {
        id: DriveId([4; 16]),
        path: "/data".to_owned(),
        is_failed: false,
        is_draining: true,
        is_released: false,
    };
    let list = DriveList {
        drive: member.id,
        generation: 1,
        members: vec![member],
    };
    list.encode()
}

/// Every kind of record, and the history that they form together.
fn record_samples() -> Vec<Vec<u8>> {
    let mut samples = golden_samples(GOLDEN, "record");
    samples.push(samples.concat());
    samples
}

fn producer_samples() -> Vec<Vec<u8>> {
    vec![
        ProducerTable::default().snapshot().to_vec(),
        producer_table().snapshot().to_vec(),
    ]
}

/// Three producers with a few batches each.
fn producer_table() -> ProducerTable {
    let mut table = ProducerTable::default();
    let mut offset = 0;
    for sequence in 0..4 {
        for producer in 7..10 {
            let batch = super::batches::batch(Codec::None, 3, Some((producer, sequence * 3)));
            let Ok(header) = BatchHeader::parse(&batch) else {
                continue;
            };
            table.record(&header, Offset(offset), LeaderEpoch(1), 1_000 + offset);
            offset += 3;
        }
    }
    table
}

/// The producer snapshot used by the log scenarios.
pub(super) fn producers_snapshot() -> Bytes {
    producer_table().snapshot()
}
