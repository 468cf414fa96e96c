//! Encoding round trips and the rejection of malformed input.

use alloc::vec::Vec;

use proptest::prelude::*;

use super::generators::{history, record};
use super::{create, image_with_broker, request, sequential_ids};
use crate::encoding::encode;
use crate::ids::{
    BrokerId, ClusterId, CoreIndex, LeaderEpoch, LogId, PartitionId, PartitionIndex, ProducerId,
    TopicId,
};
use crate::metadata::identity_file::DataDirectoryIdentity;
use crate::metadata::{
    ApplyError, DecodeError, FeatureLevel, FeatureRange, Image, MetadataRecord, ReplicaAssignment,
    Topic,
};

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
        record in record(), edits in prop::collection::vec(any::<(usize, u8)>(), 0..4),
    ) {
        let mut body = encode(&record, 0);
        for (at, byte) in edits {
            let at = at % body.len();
            body[at] = byte;
        }
        if let Ok(record) = MetadataRecord::decode(&frame(record.min_feature_level().0, &body)) {
            prop_assert_eq!(MetadataRecord::decode(&record.encode()), Ok(record));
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

fn frame(level: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = level.to_le_bytes().to_vec();
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), body);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// Decodes the variant number `kind` with the given fields, as another build might write them.
fn decode_fields(
    kind: u8,
    fields: impl minicbor::Encode<()>,
) -> Result<MetadataRecord, DecodeError> {
    MetadataRecord::decode(&frame(1, &encode(&(kind, fields), 0)))
}

#[test]
fn older_and_newer_builds_may_write_fewer_or_more_fields() {
    let partition = PartitionId {
        topic: TopicId([5; 16]),
        partition: PartitionIndex(0),
    };
    let log_id = LogId([6; 16]);
    let replica = ReplicaAssignment {
        broker: BrokerId(1),
        log_id,
        core: CoreIndex(0),
    };
    let added = Ok(MetadataRecord::ReplicaAdded {
        partition,
        replica,
        replaces: None,
    });
    assert_eq!(decode_fields(14, (partition, replica)), added);
    assert_eq!(
        decode_fields(14, (partition, replica, None::<u32>, ["added"])),
        added
    );
    assert!(matches!(
        decode_fields(14, ()),
        Err(DecodeError::Invalid(..))
    ));
}

#[test]
fn record_of_a_newer_level_is_rejected_without_decoding_its_body() {
    let required = FeatureLevel(FeatureRange::WITH_TEST_LEVEL.max.0 + 1);
    let record = MetadataRecord::decode(&frame(required.0, b"unknown")).unwrap();
    let current = FeatureLevel::INITIAL;
    assert_eq!(
        Image::new().apply(&record),
        Err(ApplyError::FeatureLevelTooLow { required, current })
    );
    assert!(matches!(
        decode_fields(200, ()),
        Err(DecodeError::Invalid(..))
    ));
}

#[test]
fn oversized_count_is_rejected_before_allocation() {
    // `ElectionsStarted` with `u32::MAX` elections, and with an indefinite number.
    let result = MetadataRecord::decode(&frame(1, &[0x82, 11, 0x81, 0x9a, 255, 255, 255, 255]));
    assert!(matches!(result, Err(DecodeError::Truncated(_))));
    let result = MetadataRecord::decode(&frame(1, &[0x82, 11, 0x81, 0x9f, 255]));
    assert!(matches!(result, Err(DecodeError::Invalid(..))));
}

#[test]
fn strings_numbers_and_lists_are_bounded() {
    let register = |zone_bytes, cores: u16, addresses| {
        let addresses = alloc::vec![("kafka", "host", 1); addresses];
        decode_fields(2, [(1, "z".repeat(zone_bytes), cores, addresses, (1, 1))]).is_ok()
    };
    assert!(register(1_024, 1_024, 16));
    assert!(!register(1_025, 1, 1) && !register(1, 1_025, 1) && !register(1, 1, 17));
}

#[test]
fn snapshot_that_violates_an_invariant_is_rejected() {
    fn topic(image: &mut Image) -> &mut Topic {
        image.fields_for_tests().topics.values_mut().next().unwrap()
    }
    let violations: [fn(&mut Image); 8] = [
        |image| *image.fields_for_tests().next_producer_id = ProducerId(1 << 63),
        |image| topic(image).id = TopicId::ZERO,
        |image| topic(image).name = "second".into(),
        |image| topic(image).slots = 0,
        |image| topic(image).partitions.clear(),
        |image| topic(image).partitions[0].leader = BrokerId(9),
        |image| topic(image).partitions[0].leader_epoch = LeaderEpoch(1 << 31),
        |image| topic(image).partitions[0].replicas[0].core = CoreIndex(1),
    ];
    for violate in violations {
        let mut image = image_with_broker(1);
        let mut ids = sequential_ids();
        create(&mut image, &request("first", 1), &mut ids);
        create(&mut image, &request("second", 1), &mut ids);
        violate(&mut image);
        let result = Image::decode_snapshot(&image.encode_snapshot());
        assert!(matches!(result, Err(DecodeError::Invalid(..))), "{image:?}");
    }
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
        drive: None,
        cluster: ClusterId([7; 16]),
        broker: BrokerId(3),
        created_at_ms: 1_700_000_000_000,
        store: None,
    }
}

#[test]
fn identity_file_round_trips() {
    let bytes = identity().encode();
    assert_eq!(bytes.len(), 48);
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
fn other_data_directory_version_is_reported_regardless_of_contents() {
    for version in [1, 2, 3, 4, 5, 6, 7, 9] {
        let mut bytes = identity().encode();
        bytes[8] = version;
        bytes.extend_from_slice(&[1; 100]);
        let error = DecodeError::UnsupportedVersion {
            context: "the identity file",
            version: version.into(),
            supported: 8..=8,
        };
        assert_eq!(DataDirectoryIdentity::decode(&bytes), Err(error));
    }
}
