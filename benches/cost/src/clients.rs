//! The Kafka producers and the members of the consumer group.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;

use bytes::{Buf, Bytes};
use corelog_batch::{
    BatchBuilder, BatchOptions, HEADER_BYTES, batches, partition_for_key, record_refs,
};
use corelog_engine::ids::BrokerId;
use corelog_engine::time::Now;
use corelog_tuning::Latencies;
use corelog_tuning::workload::RecordGenerator;
use corelog_wire::frame::{decode_response, encode_request};
use corelog_wire::{
    DecodeLimits, FetchPartition, FetchRequest, FetchTopic, PartitionProduceData, ProduceRequest,
    Request, TopicProduceData,
};

use crate::{RECORD_BYTES, Scenario, TOPIC};

const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 12;
const KEYS: u64 = 1_000_000;
const LENGTH_BYTES: usize = 4;

/// A client's connection to a broker. Producers have the indexes before those of the consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    pub client: u32,
    pub broker: BrokerId,
}

/// A request without its length prefix.
pub struct Frame {
    pub connection: Connection,
    pub bytes: Bytes,
}

/// The acknowledgments since the start of a measurement.
#[derive(Default)]
pub struct Acknowledged {
    pub records: u64,
    pub batches: u64,
    pub batch_bytes: u64,
    pub latencies: Latencies,
}

struct SentRequest {
    id: i32,
    sent_at_us: u64,
    records: u64,
    batches: u64,
    batch_bytes: u64,
    is_answered: bool,
}

pub struct Clients {
    scenario: Scenario,
    /// By partition.
    leaders: Vec<BrokerId>,
    generator: RecordGenerator,
    /// The number of records that each producer has sent.
    sent: Vec<u64>,
    /// The generator's sequences that the consumers must receive next, by producer and partition.
    unread: Vec<Vec<VecDeque<u64>>>,
    /// The consumers' next offset in each partition.
    positions: Vec<i64>,
    /// The number of times that each producer has sent.
    flushes: Vec<u64>,
    /// The next Kafka sequence, by producer and partition.
    sequences: Vec<Vec<i32>>,
    in_flight: BTreeMap<Connection, VecDeque<SentRequest>>,
    last_id: i32,
    pub acknowledged: Acknowledged,
}

impl Clients {
    pub fn new(scenario: Scenario, leaders: Vec<BrokerId>) -> Self {
        let producers = scenario.producers as usize;
        let partitions = leaders.len();
        Self {
            scenario,
            leaders,
            generator: RecordGenerator::new(RECORD_BYTES, KEYS, 0.0),
            sent: vec![0; producers],
            unread: vec![vec![VecDeque::new(); partitions]; producers],
            positions: vec![0; partitions],
            flushes: vec![0; producers],
            sequences: vec![vec![0; partitions]; producers],
            in_flight: BTreeMap::new(),
            last_id: 0,
            acknowledged: Acknowledged::default(),
        }
    }

    /// Returns one request for each leader of the records that a producer has collected in its linger time.
    pub fn flush(&mut self, producer: u32, now: Now) -> Vec<Frame> {
        let index = producer as usize;
        let scenario = self.scenario;
        self.flushes[index] += 1;
        let due = self.flushes[index] * scenario.linger_us * scenario.rate
            / 1_000_000
            / u64::from(scenario.producers);
        let mut by_leader: BTreeMap<BrokerId, BTreeMap<usize, Vec<u64>>> = BTreeMap::new();
        let partitions = NonZeroU32::new(scenario.partitions).unwrap();
        for record in std::mem::replace(&mut self.sent[index], due)..due {
            let key = self.generator.key(producer, record).unwrap();
            let partition = partition_for_key(&key, partitions) as usize;
            let of_leader = by_leader.entry(self.leaders[partition]).or_default();
            of_leader.entry(partition).or_default().push(record);
            if scenario.consumers > 0 {
                self.unread[index][partition].push_back(record);
            }
        }
        let mut frames = Vec::new();
        for (broker, by_partition) in by_leader {
            let mut batch_bytes = 0;
            let data = by_partition.iter().map(|(partition, records)| {
                let batch = self.batch(producer, *partition, records, now);
                batch_bytes += batch.len() as u64;
                PartitionProduceData {
                    index: *partition as i32,
                    records: batch.into(),
                }
            });
            let request = ProduceRequest {
                acks: -1,
                timeout_ms: 30_000,
                topic_data: vec![TopicProduceData {
                    name: TOPIC.into(),
                    partition_data: data.collect(),
                    ..TopicProduceData::default()
                }],
                ..ProduceRequest::default()
            };
            let connection = Connection {
                client: producer,
                broker,
            };
            frames.push(self.encode(connection, PRODUCE_VERSION, &request));
            self.in_flight
                .entry(connection)
                .or_default()
                .push_back(SentRequest {
                    id: self.last_id,
                    sent_at_us: now.monotonic.0,
                    batches: by_partition.len() as u64,
                    batch_bytes,
                    records: by_partition.values().flatten().count() as u64,
                    is_answered: false,
                });
        }
        frames
    }

    fn batch(&mut self, producer: u32, partition: usize, records: &[u64], now: Now) -> Bytes {
        let sequence = &mut self.sequences[producer as usize][partition];
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: producer.into(),
            producer_epoch: 0,
            base_sequence: *sequence,
            ..BatchOptions::default()
        });
        *sequence += records.len() as i32;
        let mut value = Vec::new();
        for record in records {
            let key = self.generator.key(producer, *record).unwrap();
            self.generator.write(producer, *record, &mut value);
            builder
                .append(now.wall.0 as i64, Some(&key), Some(&value), &[])
                .unwrap();
        }
        builder.build().unwrap().freeze()
    }

    /// The first request of each consumer to each of its leaders.
    pub fn start_consumers(&mut self) -> Vec<Frame> {
        let Scenario {
            producers,
            consumers,
            brokers,
            ..
        } = self.scenario;
        let mut frames = Vec::new();
        for client in producers..producers + consumers {
            frames.extend((1..=brokers).filter_map(|id| {
                self.fetch(Connection {
                    client,
                    broker: BrokerId(id),
                })
            }));
        }
        frames
    }

    /// The next fetch of a connection. Each consumer has a range of the partitions.
    fn fetch(&mut self, connection: Connection) -> Option<Frame> {
        let member = (connection.client - self.scenario.producers) as usize;
        let first_of = |member| member * self.leaders.len() / self.scenario.consumers as usize;
        let led = (first_of(member)..first_of(member + 1))
            .filter(|index| self.leaders[*index] == connection.broker);
        let partitions = Vec::from_iter(led.map(|index| FetchPartition {
            partition: index as i32,
            fetch_offset: self.positions[index],
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        }));
        if partitions.is_empty() {
            return None;
        }
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 50 << 20,
            topics: vec![FetchTopic {
                topic: TOPIC.into(),
                partitions,
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        Some(self.encode(connection, FETCH_VERSION, &request))
    }

    fn encode(&mut self, connection: Connection, version: i16, request: &impl Request) -> Frame {
        self.last_id += 1;
        let mut bytes = encode_request(self.last_id, None, version, request)
            .unwrap()
            .into_bytes();
        bytes.advance(LENGTH_BYTES);
        Frame { connection, bytes }
    }

    /// Handles a response with its length prefix, and returns a consumer's next request.
    pub fn on_response(
        &mut self,
        connection: Connection,
        mut frame: Bytes,
        now: Now,
    ) -> Option<Frame> {
        frame.advance(LENGTH_BYTES);
        if connection.client < self.scenario.producers {
            self.on_produce_response(connection, frame, now);
            return None;
        }
        self.on_fetch_response(frame);
        self.fetch(connection)
    }

    fn on_produce_response(&mut self, connection: Connection, frame: Bytes, now: Now) {
        let (id, response) =
            decode_response::<ProduceRequest>(frame, PRODUCE_VERSION, DecodeLimits::RESPONSE)
                .unwrap();
        for partition in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
        {
            assert!(partition.error_code.is_none(), "{partition:?}");
        }
        let in_flight = self.in_flight.get_mut(&connection).unwrap();
        in_flight
            .iter_mut()
            .find(|sent| sent.id == id)
            .unwrap()
            .is_answered = true;
        // A broker sends the responses of a connection in order.
        while let Some(sent) = in_flight.pop_front_if(|sent| sent.is_answered) {
            let records = sent.records;
            self.acknowledged.records += records;
            self.acknowledged.batches += sent.batches;
            self.acknowledged.batch_bytes += sent.batch_bytes;
            self.acknowledged
                .latencies
                .record_n(now.monotonic.0 - sent.sent_at_us, records);
        }
    }

    fn on_fetch_response(&mut self, frame: Bytes) {
        let (_, response) =
            decode_response::<FetchRequest>(frame, FETCH_VERSION, DecodeLimits::RESPONSE).unwrap();
        for data in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            assert!(data.error_code.is_none(), "{data:?}");
            for (header, batch) in batches(data.records.to_bytes()).map(Result::unwrap) {
                for record in record_refs(&header, &batch[HEADER_BYTES..]).map(Result::unwrap) {
                    let partition = data.partition_index as usize;
                    let id = self.generator.read(record.value.unwrap()).unwrap();
                    let expected = self.unread[id.producer as usize][partition].pop_front();
                    assert_eq!(Some(id.sequence), expected, "partition {partition}");
                    self.positions[partition] = record.offset(&header) + 1;
                }
            }
        }
    }

    /// Checks that every record was acknowledged, and read if there are consumers.
    pub fn verify(&self) {
        assert!(
            self.in_flight.values().all(VecDeque::is_empty),
            "a produce request has no response"
        );
        assert!(
            self.unread.iter().flatten().all(VecDeque::is_empty),
            "acknowledged records were not delivered"
        );
    }
}
