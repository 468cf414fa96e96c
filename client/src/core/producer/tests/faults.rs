//! Property tests: each record gets exactly one accurate outcome under network and broker faults.

use corelog_batch::{RecordRef, decompress, record_refs};
use proptest::prelude::*;

use super::*;

/// A model broker that implements the sequence checks of KIP-98.
#[derive(Default)]
struct ScriptedBroker {
    /// The publish ids of the stored records, by partition.
    stored: BTreeMap<i32, Vec<u64>>,
    /// Ids of the messages stored.
    message_ids: BTreeSet<String>,
    /// Epoch and next sequence, by partition and producer.
    producers: BTreeMap<(i32, i64), (i16, i32)>,
}

impl ScriptedBroker {
    fn serve(&mut self, send: &OutgoingProduce, error: Option<ErrorCode>) -> ProduceResponse {
        let data = &send.request.topic_data[0].partition_data;
        let partition_responses = data
            .iter()
            .map(|data| PartitionProduceResponse {
                index: data.index,
                error_code: error.unwrap_or_else(|| self.append(data)),
                ..PartitionProduceResponse::default()
            })
            .collect();
        ProduceResponse {
            responses: vec![TopicProduceResponse {
                name: "t".into(),
                partition_responses,
                ..TopicProduceResponse::default()
            }],
            ..ProduceResponse::default()
        }
    }

    fn append(&mut self, data: &PartitionProduceData) -> ErrorCode {
        let batch = data.records.to_bytes();
        let header = verify_producer_batch(&batch, &BatchLimits::default()).unwrap();
        let producer = (data.index, header.producer_id);
        let (epoch, next) = self.producers.entry(producer).or_default();
        if header.producer_epoch < *epoch {
            return ErrorCode::INVALID_PRODUCER_EPOCH;
        }
        if header.producer_epoch > *epoch {
            if header.base_sequence > 0 {
                return ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
            }
            *epoch = header.producer_epoch;
            *next = 0;
        }
        if header.base_sequence < *next {
            return ErrorCode::DUPLICATE_SEQUENCE_NUMBER;
        }
        if header.base_sequence > *next {
            return ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
        }
        *next += header.record_count;
        let body = decompress(&batch, 1 << 20).unwrap();
        let stored = self.stored.entry(data.index).or_default();
        for record in record_refs(&header, &body) {
            let record = record.unwrap();
            let value = record.value.unwrap();
            stored.push(u64::from_be_bytes(value.try_into().unwrap()));
            let is_new = self.message_ids.insert(message_id(&record));
            assert!(is_new, "duplicate message id");
        }
        ErrorCode::NONE
    }
}

fn message_id(record: &RecordRef<'_>) -> String {
    let mut headers = record.headers.clone();
    let id = headers.find(|header| header.key == MESSAGE_ID_HEADER.as_bytes());
    String::from_utf8(id.unwrap().value.unwrap().to_vec()).unwrap()
}

#[derive(Clone, Copy, Debug)]
enum Behavior {
    Success,
    RetriableError,
    FatalError,
    /// The connection stays open without a response. The request may have been processed.
    NoResponse {
        processed: bool,
    },
    ResponseLost,
    RequestLost,
}

impl Behavior {
    fn any(include_severe: bool) -> impl Strategy<Value = Self> {
        let severe_weight = u32::from(include_severe);
        prop_oneof![
            8 => Just(Self::Success),
            2 => Just(Self::RetriableError),
            2 => Just(Self::ResponseLost),
            2 => Just(Self::RequestLost),
            severe_weight => Just(Self::FatalError),
            severe_weight => any::<bool>().prop_map(|processed| Self::NoResponse { processed }),
        ]
    }
}

/// A producer connected to a model broker through scripted faults.
struct Harness<'a> {
    producer: ProducerCore,
    metadata: Metadata,
    broker: ScriptedBroker,
    behaviors: &'a mut dyn Iterator<Item = Behavior>,
    outcomes: Vec<RecordOutcome>,
    now_ms: u64,
}

impl<'a> Harness<'a> {
    fn new(settings: ProducerSettings, behaviors: &'a mut dyn Iterator<Item = Behavior>) -> Self {
        Self {
            producer: producer(settings),
            metadata: metadata(),
            broker: ScriptedBroker::default(),
            behaviors,
            outcomes: Vec::new(),
            now_ms: 0,
        }
    }

    /// Publishes a record whose value is its publish id.
    fn publish(&mut self, partition: i32, timeout_ms: Option<u64>) -> PublishId {
        let number = self.producer.published_count();
        let record = ProducerRecord {
            partition: Some(partition),
            value: Some(&number.to_be_bytes()),
            timeout_ms,
            ..ProducerRecord::to("t")
        };
        self.producer
            .publish(&record, number * 3, self.now_ms)
            .unwrap()
    }

    fn step(&mut self) {
        let mut sends = Vec::new();
        while let Some(send) = self.producer.next_request(&self.metadata, self.now_ms) {
            sends.push(send);
        }
        // A disconnect also loses all later requests on that connection.
        let mut disconnected: Vec<i32> = Vec::new();
        for send in sends {
            let behavior = if disconnected.contains(&send.broker) {
                Behavior::RequestLost
            } else {
                self.behaviors.next().unwrap_or(Behavior::Success)
            };
            match behavior {
                Behavior::Success | Behavior::RetriableError | Behavior::FatalError => {
                    let code = match behavior {
                        Behavior::RetriableError => Some(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                        Behavior::FatalError => Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
                        _ => None,
                    };
                    let response = self.broker.serve(&send, code);
                    self.producer.on_response(send.id, &response, self.now_ms);
                }
                Behavior::NoResponse { processed } => {
                    if processed {
                        self.broker.serve(&send, None);
                    }
                }
                Behavior::ResponseLost | Behavior::RequestLost => {
                    if matches!(behavior, Behavior::ResponseLost) {
                        self.broker.serve(&send, None);
                    }
                    disconnected.push(send.broker);
                    self.producer.on_send_failed(send.id, true, self.now_ms);
                }
            }
        }
        while let Some(batch) = self.producer.next_outcome() {
            self.outcomes.extend(batch.records());
        }
        self.now_ms += 5;
        assert!(self.now_ms < 100_000, "the producer did not drain");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn records_are_stored_once_and_in_order_despite_faults(
        partitions in proptest::collection::vec(0..PARTITIONS as i32, 1..60),
        behaviors in proptest::collection::vec(Behavior::any(false), 0..60),
        burst in 1..8_usize,
    ) {
        let settings = ProducerSettings { batch_bytes_max: 200, ..no_linger() };
        let mut behaviors = behaviors.into_iter();
        let mut harness = Harness::new(settings, &mut behaviors);
        let mut published: BTreeMap<i32, Vec<u64>> = BTreeMap::new();
        let mut records = partitions.into_iter();
        while records.len() > 0 || !harness.producer.is_drained() {
            for partition in records.by_ref().take(burst) {
                let id = harness.publish(partition, None);
                published.entry(partition).or_default().push(id.0);
            }
            harness.step();
        }
        prop_assert!(harness.outcomes.iter().all(|outcome| outcome.result.is_ok()), "{:?}", harness.outcomes);
        prop_assert_eq!(harness.outcomes.len() as u64, harness.producer.published_count());
        prop_assert_eq!(harness.broker.stored, published);
        prop_assert_eq!(harness.producer.buffered_bytes(), 0);
    }

    /// Adds non-retriable errors, unresponsive brokers and short per-record timeouts.
    #[test]
    fn every_record_gets_one_accurate_outcome_by_its_deadline(
        records in proptest::collection::vec(
            (0..PARTITIONS as i32, proptest::option::of(20..200_u64)),
            1..60,
        ),
        behaviors in proptest::collection::vec(Behavior::any(true), 0..60),
        burst in 1..8_usize,
    ) {
        let settings = ProducerSettings {
            batch_bytes_max: 200,
            delivery_timeout_ms: 1_000,
            ..no_linger()
        };
        let mut behaviors = behaviors.into_iter();
        let mut harness = Harness::new(settings, &mut behaviors);
        let mut deadlines_ms = Vec::new();
        let mut records = records.into_iter();
        while records.len() > 0 || !harness.producer.is_drained() {
            for (partition, timeout_ms) in records.by_ref().take(burst) {
                harness.publish(partition, timeout_ms);
                deadlines_ms.push(harness.now_ms + timeout_ms.unwrap_or(1_000));
            }
            let now_ms = harness.now_ms;
            let seen_count = harness.outcomes.len();
            harness.step();
            for outcome in &harness.outcomes[seen_count..] {
                prop_assert!(deadlines_ms[outcome.id.0 as usize] + 5 > now_ms, "{outcome:?} at {now_ms}");
            }
        }
        prop_assert_eq!(harness.producer.buffered_bytes(), 0);
        let mut outcome = harness.outcomes;
        outcome.sort_by_key(|outcome| outcome.id);
        let ids: Vec<u64> = outcome.iter().map(|outcome| outcome.id.0).collect();
        prop_assert_eq!(ids, (0..harness.producer.published_count()).collect::<Vec<_>>());
        let mut stored: Vec<u64> = harness.broker.stored.into_values().flatten().collect();
        stored.sort_unstable();
        prop_assert!(stored.is_sorted_by(|previous, next| previous < next), "duplicate records: {stored:?}");
        for outcome in outcome {
            prop_assert_eq!(outcome.tag, outcome.id.0 * 3);
            let is_stored = stored.binary_search(&outcome.id.0).is_ok();
            match outcome.result {
                Ok(receipt) => {
                    prop_assert!(is_stored);
                    let id = receipt.message_id.unwrap();
                    prop_assert_eq!(id, MessageId::generate(SEED, outcome.id.0));
                    prop_assert!(harness.broker.message_ids.contains(&id.to_string()));
                }
                Err(PublishError::Failed(failure)) => prop_assert!(!is_stored, "{failure}"),
                Err(PublishError::Unknown(_)) => {}
            }
        }
    }
}
