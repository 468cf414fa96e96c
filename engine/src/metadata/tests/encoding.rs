//! Encoding round trips and the rejection of malformed input.

use alloc::vec::Vec;

use proptest::prelude::*;

use super::generators::{history, record};
use super::{create, image_with_broker, request, sequential_ids};
use crate::ids::{BrokerId, ClusterId, ProducerId, TopicId};
use crate::metadata::identity_file::DataDirectoryIdentity;
use crate::metadata::{DecodeError, Image, MetadataRecord};

fn image_of(records: &[MetadataRecord]) -> Image {
    let mut image = Image::new();
    for record in records {
        let _ = image.apply(record);
    }
    image
}

proptest! {
    #[test]
    fn record_round_trips(record in record()) {
        prop_assert_eq!(MetadataRecord::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn concatenated_records_round_trip(records in history()) {
        let bytes: Vec<u8> = records.iter().flat_map(MetadataRecord::encode).collect();
        let mut rest = bytes.as_slice();
        for record in records {
            let (first, remaining) = MetadataRecord::decode_first(rest).unwrap();
            prop_assert_eq!(first, record);
            rest = remaining;
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn truncated_record_is_rejected(record in record()) {
        let bytes = record.encode();
        for end in 0..bytes.len() {
            prop_assert!(MetadataRecord::decode(&bytes[..end]).is_err());
        }
    }

    #[test]
    fn record_with_flipped_bit_is_rejected(record in record(), at in any::<usize>()) {
        let mut bytes = record.encode();
        let bit = at % (bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(MetadataRecord::decode(&bytes).is_err());
    }

    #[test]
    fn arbitrary_body_with_valid_checksum_round_trips_or_is_rejected(
        kind in 0_u8..21, body in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let bytes = frame(kind, 1, &body);
        if let Ok(record) = MetadataRecord::decode(&bytes) {
            let reencoded = record.encode();
            match reencoded[1] {
                1 => prop_assert_eq!(reencoded, bytes),
                // A record of an older version is re-encoded in the newest version.
                _ => prop_assert_eq!(MetadataRecord::decode(&reencoded), Ok(record)),
            }
        }
    }

    #[test]
    fn snapshot_round_trips(records in history()) {
        let image = image_of(&records);
        let bytes = image.encode_snapshot();
        let decoded = Image::decode_snapshot(&bytes).unwrap();
        prop_assert_eq!(&decoded, &image);
        prop_assert_eq!(decoded.encode_snapshot(), bytes);
    }

    #[test]
    fn corrupt_snapshot_is_rejected(records in history(), at in any::<usize>()) {
        let mut bytes = image_of(&records).encode_snapshot();
        let at = at % bytes.len();
        prop_assert!(Image::decode_snapshot(&bytes[..at]).is_err());
        bytes[at] ^= 0x10;
        prop_assert!(Image::decode_snapshot(&bytes).is_err());
    }

    #[test]
    fn restored_image_applies_records_like_original(records in history(), split in 0_usize..60) {
        let (before, after) = records.split_at(split.min(records.len()));
        let mut original = image_of(before);
        let mut restored = Image::decode_snapshot(&original.encode_snapshot()).unwrap();
        for record in after {
            prop_assert_eq!(original.apply(record), restored.apply(record));
        }
        prop_assert_eq!(original, restored);
    }
}

fn frame(kind: u8, version: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = alloc::vec![kind, version];
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), body);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

#[test]
fn newer_record_version_or_kind_is_reported() {
    let newer = MetadataRecord::decode(&frame(6, 3, &[0; 40])).unwrap_err();
    assert_eq!(
        newer,
        DecodeError::UnsupportedVersion {
            context: "metadata record TopicDeleted",
            version: 3,
            supported: 2
        }
    );
    let unknown = MetadataRecord::decode(&frame(200, 1, &[])).unwrap_err();
    assert_eq!(unknown, DecodeError::UnknownKind(200));
    let level = MetadataRecord::decode(&frame(1, 1, &9_u16.to_le_bytes())).unwrap_err();
    assert!(matches!(
        level,
        DecodeError::UnsupportedVersion { version: 9, .. }
    ));
}

#[test]
fn oversized_count_is_rejected_before_allocation() {
    let mut body = alloc::vec![0; 16 + 4];
    body.extend_from_slice(&u32::MAX.to_le_bytes());
    let result = MetadataRecord::decode(&frame(8, 1, &body));
    assert!(matches!(result, Err(DecodeError::Truncated(_))));
}

#[test]
fn newer_snapshot_version_is_reported() {
    let mut bytes = Image::new().encode_snapshot();
    bytes[8] = 99;
    let error = Image::decode_snapshot(&bytes).unwrap_err();
    assert!(matches!(
        error,
        DecodeError::UnsupportedVersion { version: 99, .. }
    ));
}

#[test]
fn ten_thousand_partitions_fit_a_record_and_a_snapshot() {
    let mut image = image_with_broker(8);
    let mut ids = sequential_ids();
    create(&mut image, &request("wide", 10_000), &mut ids);
    let decoded = Image::decode_snapshot(&image.encode_snapshot()).unwrap();
    assert_eq!(decoded, image);
    assert_eq!(decoded.partitions().count(), 10_000);
}

fn identity() -> DataDirectoryIdentity {
    DataDirectoryIdentity {
        cluster: ClusterId([7; 16]),
        broker: BrokerId(3),
        created_at_ms: 1_700_000_000_000,
    }
}

#[test]
fn identity_file_round_trips() {
    let bytes = identity().encode();
    assert_eq!(bytes.len(), 52);
    assert_eq!(DataDirectoryIdentity::decode(&bytes), Ok(identity()));
}

#[test]
fn truncated_or_corrupt_identity_file_is_rejected() {
    let bytes = identity().encode();
    for end in 0..bytes.len() {
        assert!(DataDirectoryIdentity::decode(&bytes[..end]).is_err());
    }
    for bit in 0..bytes.len() * 8 {
        let mut corrupt = bytes.clone();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        assert!(
            DataDirectoryIdentity::decode(&corrupt).is_err(),
            "bit {bit}"
        );
    }
    let mut long = bytes;
    long.push(0);
    assert!(DataDirectoryIdentity::decode(&long).is_err());
}

#[test]
fn newer_data_directory_version_is_reported_regardless_of_contents() {
    let mut bytes = identity().encode();
    bytes[8] = 2;
    bytes.extend_from_slice(&[1; 100]);
    let error = DataDirectoryIdentity::decode(&bytes).unwrap_err();
    assert_eq!(
        error,
        DecodeError::UnsupportedVersion {
            context: "the data directory",
            version: 2,
            supported: 1
        }
    );
}

/// Pins the version 1 encoding. Changing it would make existing metadata unreadable.
#[test]
fn version_one_encoding_is_stable() {
    let record = MetadataRecord::ProducerIdBlockGranted {
        broker: BrokerId(1),
        first: ProducerId(2_000),
        count: 1_000,
    };
    let mut expected = alloc::vec![10, 1, 20, 0, 0, 0];
    let body = [
        1, 0, 0, 0, 0xd0, 0x07, 0, 0, 0, 0, 0, 0, 0xe8, 0x03, 0, 0, 0, 0, 0, 0,
    ];
    let crc = crc32c::crc32c_append(crc32c::crc32c(&expected), &body);
    expected.extend_from_slice(&crc.to_le_bytes());
    expected.extend_from_slice(&body);
    assert_eq!(record.encode(), expected);
    let deleted = MetadataRecord::TopicDeleted {
        topic: TopicId([5; 16]),
        expected: None,
    };
    assert_eq!(deleted.encode().get(10..), Some([5; 16].as_slice()));
}
