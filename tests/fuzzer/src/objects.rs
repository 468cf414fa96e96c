//! Fuzz targets for the objects of the remote tier, their names, and the ids of uploads.

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::objects::PayloadRef;
use corelog_engine::tier::format::{
    Block, Extent, Kind, Manifest, ObjectName, SegmentIndex, decode, encode,
};

use super::batches::upload_id;
use super::metadata::{IMAGE_LIMITS, MAGIC_BYTES, repair_frame};
use super::{MemoryLimits, Target, record_coverage, record_result};

pub(super) const PARTITION: PartitionId = PartitionId {
    topic: TopicId::ZERO,
    partition: PartitionIndex::ZERO,
};

pub(super) const TARGETS: &[Target] = &[
    Target {
        name: "remote_objects",
        run: objects,
        samples: object_samples,
        dictionary: &[],
        repair: Some(|bytes| repair_frame(bytes, MAGIC_BYTES)),
        memory_limits: IMAGE_LIMITS,
    },
    Target {
        name: "object_names",
        run: names,
        samples: || {
            let path = extent().name(Kind::Index).path(PARTITION);
            vec![path.into_bytes(), upload_id().into_bytes()]
        },
        dictionary: &[b".manifest", b".page", b".log", b".producers", b"-", b"+"],
        repair: None,
        memory_limits: MemoryLimits::DEFAULT,
    },
];

/// Decodes the input as each type of object. A decoded value must survive a round trip.
fn objects(bytes: &[u8]) {
    macro_rules! round_trip {
        ($($object:ty),*) => {$(
            let decoded = decode::<$object>(bytes);
            record_result(&decoded);
            if let Ok(object) = decoded {
                assert_eq!(decode(&encode(&object)), Ok(object));
            }
        )*};
    }
    round_trip!(Manifest, Vec<Extent>, SegmentIndex);
}

/// A parsed path or upload id must survive a round trip, and a reference must be valid JSON.
fn names(bytes: &[u8]) {
    let name = ObjectName::parse(&String::from_utf8_lossy(bytes));
    let reference = PayloadRef::from_upload_id(bytes);
    record_coverage((name.map(|name| name.kind as u8), reference.is_some()));
    assert_eq!(
        name.and_then(|name| ObjectName::parse(&name.path(PARTITION))),
        name
    );
    if let Some(reference) = reference {
        let json = reference.to_json();
        assert!(
            serde_json::from_str::<serde_json::Value>(&json).is_ok(),
            "{json}"
        );
        assert_eq!(
            PayloadRef::from_upload_id(reference.upload_id().as_bytes()),
            Some(reference)
        );
    }
}

fn extent() -> Extent {
    Extent {
        end: Offset(100),
        attempt: u64::MAX,
        bytes: 4_096,
        max_timestamp_ms: 1_700_000_000_000,
        ..Extent::default()
    }
}

fn object_samples() -> Vec<Vec<u8>> {
    let manifest = Manifest {
        pages: vec![extent()],
        segments: vec![extent(); 2],
        ..Manifest::default()
    };
    let index = SegmentIndex {
        blocks: vec![Block::default(); 2],
        epochs: vec![Default::default()],
        has_producers: true,
        aborted: [Default::default()].into(),
    };
    let samples = [
        encode(&manifest),
        encode(&manifest.segments),
        encode(&index),
    ];
    samples.map(Vec::from).into()
}
