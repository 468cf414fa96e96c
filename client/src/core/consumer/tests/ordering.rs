//! Property test: records are delivered once and in order under any interleaving of pauses, seeks,
//! disconnects and late responses.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const PARTITIONS: i32 = 3;
/// Small enough to force eviction from paused partitions.
const BUFFERED_BYTES_MAX: usize = 150;

/// An operation on the consumer. Partitions are identified by index.
#[derive(Clone, Copy, Debug)]
enum Step {
    Fetch,
    /// Responds to the oldest request with this many records.
    Respond(i64),
    Disconnect,
    Read,
    Pause(i32),
    Resume(i32),
    Seek(i32, i64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Fetch),
        3 => (0..4_i64).prop_map(Step::Respond),
        1 => Just(Step::Disconnect),
        3 => Just(Step::Read),
        1 => (0..PARTITIONS).prop_map(Step::Pause),
        1 => (0..PARTITIONS).prop_map(Step::Resume),
        1 => (0..PARTITIONS, 0..50_i64).prop_map(|(partition, offset)| Step::Seek(partition, offset)),
    ]
}

/// Gives each partition a different leader, so that requests overlap.
pub fn metadata_with_distinct_leaders() -> Metadata {
    let make_broker = |node_id| MetadataResponseBroker {
        node_id,
        port: 9092,
        ..MetadataResponseBroker::default()
    };
    let make_partition = |partition_index| MetadataResponsePartition {
        partition_index,
        leader_id: partition_index,
        ..MetadataResponsePartition::default()
    };
    let mut metadata = Metadata::default();
    metadata.apply(&MetadataResponse {
        brokers: (0..PARTITIONS).map(make_broker).collect(),
        topics: vec![MetadataResponseTopic {
            name: Some("t".into()),
            partitions: (0..PARTITIONS).map(make_partition).collect(),
            ..MetadataResponseTopic::default()
        }],
        ..MetadataResponse::default()
    });
    metadata
}

proptest! {
    #[test]
    fn records_are_delivered_once_and_in_order(steps in prop::collection::vec(step(), 0..200)) {
        let metadata = metadata_with_distinct_leaders();
        let settings = ConsumerSettings {
            buffered_bytes_max: BUFFERED_BYTES_MAX,
            ..ConsumerSettings::default()
        };
        let mut consumer = ConsumerCore::new(settings, 0);
        let mut expected = BTreeMap::new();
        let mut paused = [false; PARTITIONS as usize];
        for partition in 0..PARTITIONS {
            consumer.assign("t", partition, StartAt::Offset(0));
            expected.insert(partition, 0);
        }
        let mut sent: VecDeque<OutgoingFetch<FetchRequest>> = VecDeque::new();
        let mut now_ms = 0;
        for step in steps {
            now_ms += 1_000;
            match step {
                Step::Fetch => sent.extend(consumer.next_fetch(&metadata, now_ms, always_ready)),
                Step::Respond(records) => {
                    let Some(fetch) = sent.pop_front() else { continue };
                    let requested = &fetch.request.topics[0].partitions[0];
                    let batch = (records > 0).then(|| batch(requested.fetch_offset, records, false));
                    let batches = Vec::from_iter(batch);
                    let response = fetch_response(requested.partition, ErrorCode::NONE, &batches);
                    consumer.on_fetch(fetch.id, response, now_ms);
                }
                Step::Disconnect => {
                    if let Some(fetch) = sent.pop_front() {
                        consumer.on_failed(fetch.id, now_ms);
                    }
                }
                Step::Read => {
                    let Some(batch) = consumer.next_records().unwrap() else { continue };
                    prop_assert!(!paused[batch.partition as usize]);
                    for record in &batch.records {
                        let next = expected.get_mut(&batch.partition).unwrap();
                        prop_assert_eq!(record.offset(&batch.header), *next);
                        *next += 1;
                    }
                }
                Step::Pause(partition) => {
                    consumer.pause("t", partition).unwrap();
                    paused[partition as usize] = true;
                }
                Step::Resume(partition) => {
                    consumer.resume("t", partition).unwrap();
                    paused[partition as usize] = false;
                }
                Step::Seek(partition, offset) => {
                    consumer.seek("t", partition, StartAt::Offset(offset)).unwrap();
                    expected.insert(partition, offset);
                }
            }
        }
    }
}
