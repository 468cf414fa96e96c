//! Tests that a request stores no more than a later request may read.

use super::*;
use crate::limits::{GROUP_OFFSET_METADATA_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};

/// Commits offset 1 with `metadata_bytes` of metadata to each partition, and returns the results.
fn commit_partitions(
    harness: &mut Harness,
    indexes: impl Iterator<Item = u32>,
    metadata_bytes: usize,
) -> Vec<Result<(), Rejection>> {
    let mut offsets = Vec::new();
    for index in indexes {
        let GroupAction::Commit(mut single) = commit(None, partition(1, index), 1) else {
            unreachable!();
        };
        single.offsets[0].metadata = "m".repeat(metadata_bytes);
        offsets.append(&mut single.offsets);
    }
    let action = GroupAction::Commit(Commit {
        fence: None,
        offsets,
    });
    match harness.call("g", action) {
        Ok(GroupResponse::Committed(results)) => {
            results.into_iter().map(|(_, result)| result).collect()
        }
        other => panic!("unexpected response {other:?}"),
    }
}

#[test]
fn repeated_partition_is_stored_once() {
    let mut harness = Harness::new();
    let results = commit_partitions(&mut harness, [0, 1, 0, 1, 0].into_iter(), 0);
    assert_eq!(results, [Ok(()); 5]);
    assert_eq!(harness.log.last().unwrap().len(), 2);

    let deletion = GroupAction::DeleteOffsets(vec![partition(1, 0); 5]);
    harness.call("g", deletion).unwrap();
    assert_eq!(harness.log.last().unwrap().len(), 1);
    assert_eq!(harness.offsets("g"), [(partition(1, 1), 1)]);
}

#[test]
fn offset_metadata_of_a_group_is_bounded() {
    const LONGEST: usize = OFFSET_METADATA_BYTES_MAX;
    let count = (GROUP_OFFSET_METADATA_BYTES_MAX / LONGEST) as u32;
    let mut harness = Harness::new();
    for first in (0..count).step_by(512) {
        let results = commit_partitions(&mut harness, first..first + 512, LONGEST);
        assert!(results.iter().all(Result::is_ok));
    }
    harness.restart();
    let mut commit_one =
        |index, bytes| commit_partitions(&mut harness, [index].into_iter(), bytes)[0];
    assert_eq!(commit_one(count, 1), Err(Rejection::OffsetMetadataTooLarge));
    assert_eq!(commit_one(count, 0), Ok(()));
    assert_eq!(commit_one(0, LONGEST), Ok(()));
    assert_eq!(commit_one(0, 0), Ok(()));
    assert_eq!(commit_one(count, LONGEST), Ok(()));
}
