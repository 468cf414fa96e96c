//! Fuzz targets for the records of retry logs, the transaction log and the object catalog.
//!
//! Their types are private to the engine. The samples are tuples, which have the same CBOR encoding.

use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions};
use corelog_engine::encoding::encode;
use corelog_engine::ids::TopicId;
use corelog_engine::objects::{self, ObjectState};
use corelog_engine::share::{Message, OutboxState, RedrivesState, SharePartition, ShareTotals};
use corelog_engine::transaction::{self, TransactionState};

use super::metadata::IMAGE_LIMITS;
use super::{Target, record_result};

/// Separates the records of an input. No CBOR item starts with it.
const SEPARATOR: u8 = 0xfe;
const PARTITION: (TopicId, u32) = (TopicId::ZERO, 1);

pub(super) const TARGETS: &[Target] = &[
    target(
        "retry_log",
        |bytes| record_result(&SharePartition::decode_for_tests(bytes)),
        retry_samples,
    ),
    target(
        "transaction_log",
        |bytes| record_result(&replay(bytes, transaction::replay_for_tests)),
        || vec![transaction_sample()],
    ),
    target(
        "object_catalog",
        |bytes| record_result(&replay(bytes, objects::replay_for_tests)),
        || vec![object_sample()],
    ),
];

const fn target(name: &'static str, run: fn(&[u8]), samples: fn() -> Vec<Vec<u8>>) -> Target {
    Target {
        name,
        run,
        samples,
        dictionary: &[&[SEPARATOR]],
        repair: None,
        memory_limits: IMAGE_LIMITS,
    }
}

/// Passes the records of the input to `apply` in one batch.
fn replay(
    bytes: &[u8],
    apply: fn(&BatchHeader, &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in bytes.split(|byte| *byte == SEPARATOR) {
        let _ = builder.append(0, None, Some(value), &[]);
    }
    let batch = builder.build().map_err(|error| error.to_string())?;
    let header = BatchHeader::parse(&batch).map_err(|error| error.to_string())?;
    apply(&header, &batch)
}

/// The progress, a leased run, a parked message, a chunk, the start of a snapshot, and the sets of format 2.
fn retry_samples() -> Vec<Vec<u8>> {
    const FORMAT_VERSION: u8 = 1;
    let lease = (
        1, None::<u8>, 1, 1_000, 30_000, 30_000, false, None::<u8>, None::<u8>, false,
    );
    let message = Message {
        key: Some("key".into()),
        value: Some("value".into()),
        ..Message::default()
    };
    let mut samples = vec![
        encode(
            &(
                0,
                [(
                    9,
                    2,
                    1,
                    ShareTotals::default(),
                    false,
                    0,
                    900,
                    0,
                    0,
                    false,
                    None::<u8>,
                    None::<u8>,
                    1,
                    false,
                )],
            ),
            1,
        ),
        encode(&(1, (5, (2, 0, 100, 1_000, false, (1, [lease]), false))), 1),
        encode(&(3, (7, 1, 2_000, message)), 1),
        encode(&(7, (7, 3, (12, 2, 400, 8, 1_000))), 1),
        encode(&(16, (OutboxState::default(), RedrivesState::default())), 1),
    ];
    for sample in &mut samples {
        sample[0] = FORMAT_VERSION;
    }
    let offsets = [11, 3, 4];
    let sets = [
        encode(&(22, [(offsets, [7, 8], 100, 1_000)]), 0),
        encode(&(23, (lease, offsets)), 0),
        encode(&(24, (1, (1, 0, offsets))), 0),
    ];
    samples.extend(sets.map(|entry| [&[2], &entry[..]].concat()));
    samples
}

/// A transaction that starts, gains a participant and is removed.
fn transaction_sample() -> Vec<u8> {
    let key = (0, "id");
    let producer = (7, 0);
    let state = TransactionState::Ongoing;
    let participants = [(PARTITION, None::<&str>)];
    let transaction = (
        producer,
        producer,
        60_000,
        state,
        1,
        producer,
        1_000,
        1_000,
        participants,
        7,
    );
    let records = [
        encode(&(0, (key, transaction)), 0),
        encode(&(1, (key, [(PARTITION, "group")])), 0),
        encode(&(0, [key]), 0),
    ];
    records.join(&SEPARATOR)
}

/// An object that is pinned and then removed.
fn object_sample() -> Vec<u8> {
    let id = TopicId([3; 16]);
    let pin = (PARTITION, (1, 1), (3, 4), 5, false, false);
    let object = (
        0,
        TopicId::ZERO,
        4_096,
        None::<u8>,
        0,
        1_000,
        ObjectState::Pinned,
        [pin],
    );
    [encode(&(id, object), 0), encode(&[id], 0)].join(&SEPARATOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_accepted() {
        for sample in retry_samples() {
            assert_eq!(SharePartition::decode_for_tests(&sample), Ok(()));
        }
        assert_eq!(
            replay(&transaction_sample(), transaction::replay_for_tests),
            Ok(())
        );
        assert_eq!(replay(&object_sample(), objects::replay_for_tests), Ok(()));
    }
}
