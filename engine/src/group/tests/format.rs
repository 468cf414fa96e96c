//! Tests of the record format, including malformed input.

use proptest::prelude::*;

use super::super::record::{Key, RecordedGroup, RecordedMember, StoredOffset};
use super::*;
use crate::group::id::GroupId;
use crate::ids::LeaderEpoch;

fn sample() -> RecordedGroup {
    RecordedGroup {
        generation: Generation(300),
        protocol_type: "consumer".to_string(),
        protocol: "range".to_string(),
        leader: Some("a".to_string()),
        empty_since_ms: None,
        members: vec![RecordedMember {
            member_id: "a".to_string(),
            instance_id: Some("i".to_string()),
            client_id: "c".to_string(),
            client_host: "h".to_string(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: u32::MAX,
            protocols: vec![("range".to_string(), Bytes::from_static(b"metadata"))],
            assignment: Bytes::from_static(b"assignment"),
        }],
    }
}

#[test]
fn records_round_trip() {
    assert_eq!(RecordedGroup::decode(&sample().encode()).unwrap(), sample());
    let empty = RecordedGroup {
        empty_since_ms: Some(0),
        ..RecordedGroup::default()
    };
    assert_eq!(RecordedGroup::decode(&empty.encode()).unwrap(), empty);
    for offset in [i64::MIN, -2, -1, 0, i64::MAX] {
        let stored = StoredOffset {
            is_copied: false,
            offset: crate::ids::GroupOffset(offset),
            leader_epoch: Some(LeaderEpoch(0)),
            metadata: "note".to_string(),
            commit_time_ms: u64::MAX,
        };
        assert_eq!(StoredOffset::decode(&stored.encode()).unwrap(), stored);
    }
    let keys = [
        Key::Group(GroupId::new(TenantId::ZERO, "g")),
        Key::Offset(GroupId::new(TenantId::ZERO, "g"), partition(3, u32::MAX)),
        Key::Generation(GroupId::new(TenantId::ZERO, "")),
        Key::Group(GroupId::new(TenantId(1), "g")),
        Key::Offset(GroupId::new(TenantId(300), "g"), partition(3, 0)),
        Key::Generation(GroupId::new(TenantId(u32::MAX), "g")),
        Key::Starts(GroupId::new(TenantId(7), "g")),
        Key::Subscription(GroupId::new(TenantId(7), "g"), topic_id(9)),
        Key::Topic(topic_id(9)),
        Key::SnapshotBegin,
        Key::SnapshotEnd,
    ];
    for key in keys {
        for in_snapshot in [false, true] {
            assert_eq!(
                Key::decode(&key.encode(in_snapshot)).unwrap(),
                (key.clone(), in_snapshot)
            );
        }
    }
}

#[test]
fn newer_version_error_names_record_kind_and_version() {
    let mut harness = Harness::new();
    harness.coordinator = Coordinator::new(harness.settings.clone(), harness.config, harness.now);
    let key = Key::Group(GroupId::new(TenantId::ZERO, "g")).encode(false);
    let mut value = sample().encode().to_vec();
    value[1] = 3;
    let error = harness
        .coordinator
        .replay(&key, Some(&value.into()))
        .unwrap_err();
    let newer = ReplayError::NewerVersion {
        kind: "group record",
        version: 3,
    };
    assert_eq!(error, newer);
    assert!(error.to_string().contains("group record version 3"));
    let mut key = key.to_vec();
    key[1] = 7;
    let error = harness.coordinator.replay(&key.into(), None).unwrap_err();
    assert!(matches!(
        error,
        ReplayError::NewerVersion { version: 7, .. }
    ));
}

#[test]
fn truncated_or_overlong_record_is_rejected() {
    let bytes = sample().encode();
    for end in 0..bytes.len() {
        assert!(RecordedGroup::decode(&bytes.slice(..end)).is_err(), "{end}");
    }
    let mut longer = bytes.to_vec();
    longer.push(0);
    assert!(RecordedGroup::decode(&longer.into()).is_err());
}

#[test]
fn oversized_count_is_rejected_before_allocation() {
    let mut bytes = vec![0xC8, 1, 1, 0, 0, 0, 0];
    bytes.extend_from_slice(&[0xFF, 0xFF, 0xFF, 0xFF, 0x0F]);
    assert!(RecordedGroup::decode(&bytes.into()).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decoders_do_not_panic_on_arbitrary_input(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..200),
        position in 0_usize..100,
        flip in 1_u8..,
    ) {
        let mut valid = sample().encode().to_vec();
        let at = position % valid.len();
        valid[at] ^= flip;
        let _flipped = RecordedGroup::decode(&valid.into());
        let _random = Key::decode(&bytes.clone().into());
        if bytes.len() > 2 {
            bytes[0] = 0xC8;
            bytes[1] = 1;
        }
        let bytes = Bytes::from(bytes);
        let _group = RecordedGroup::decode(&bytes);
        let _offset = StoredOffset::decode(&bytes);
    }
}
