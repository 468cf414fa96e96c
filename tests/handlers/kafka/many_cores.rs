//! The work of a request depends on its data, and not on the number of cores.

use std::thread;
use std::time::Instant;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::{Broker, Cluster};
use corelog_harness::kafka::Connection;
use corelog_harness::{message_api, wait};
use corelog_steps::kafka::TOPIC;
use corelog_wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, PartitionProduceData, ProduceRequest,
    TopicProduceData,
};

/// Fetches all partitions without a session, as librdkafka does.
struct Consumer {
    kafka: Connection,
    offsets: Vec<i64>,
}

impl Consumer {
    fn new(broker: &Broker, partitions: usize) -> Self {
        Self {
            kafka: broker.kafka().unwrap(),
            offsets: vec![0; partitions],
        }
    }

    /// Returns the partitions that have records. Each batch must have one record.
    fn fetch(&mut self, min_bytes: i32, max_wait_ms: i32) -> Vec<i32> {
        let partitions = (0..)
            .zip(&self.offsets)
            .map(|(partition, offset)| FetchPartition {
                partition,
                fetch_offset: *offset,
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            });
        let request = FetchRequest {
            max_wait_ms,
            min_bytes,
            max_bytes: 4 << 20,
            topics: vec![FetchTopic {
                topic: TOPIC.into(),
                partitions: partitions.collect(),
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let mut with_records = Vec::new();
        for data in self
            .kafka
            .request(&request, 11)
            .unwrap()
            .responses
            .remove(0)
            .partitions
        {
            assert_eq!(data.error_code, ErrorCode::NONE);
            let batches = corelog_batch::batches(data.records.to_bytes()).count();
            self.offsets[data.partition_index as usize] += batches as i64;
            with_records.extend((batches > 0).then_some(data.partition_index));
        }
        with_records.sort_unstable();
        with_records
    }
}

fn start(cores: usize, partitions: u32) -> Broker {
    let broker = Broker::start_with(|options| options.cores = cores);
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, partitions).unwrap();
    broker
}

fn record(options: BatchOptions) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    builder.append(1, None, Some(&[7; 1_000]), &[]).unwrap();
    builder.build().unwrap().freeze()
}

fn produce_request(partitions: impl IntoIterator<Item = i32>, batch: &Bytes) -> ProduceRequest {
    let data = |index| PartitionProduceData {
        index,
        records: batch.clone().into(),
    };
    ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: TOPIC.into(),
            partition_data: partitions.into_iter().map(data).collect(),
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    }
}

/// Publishes one record to each partition, and returns their offsets.
fn publish(
    kafka: &mut Connection,
    partitions: impl IntoIterator<Item = i32>,
    batch: &Bytes,
) -> Vec<i64> {
    let mut response = kafka
        .request(&produce_request(partitions, batch), 9)
        .unwrap();
    let results = response.responses.remove(0).partition_responses.into_iter();
    results
        .inspect(|result| assert_eq!(result.error_code, ErrorCode::NONE))
        .map(|result| result.base_offset)
        .collect()
}

fn wait_for_reads(broker: &Broker, count: u64) {
    wait::for_state(
        || broker.counter("corelog_fetches_total").unwrap(),
        |reads| *reads >= count,
    );
}

#[test]
fn fetch_of_one_record_visits_one_core() {
    const FETCHES: u64 = 40;
    for cores in [4, 64] {
        let broker = start(cores, 128);
        let (mut producer, batch) = (broker.kafka().unwrap(), record(BatchOptions::default()));
        let mut consumer = Consumer::new(&broker, 128);
        let started_at = Instant::now();
        publish(&mut producer, [0], &batch);
        assert_eq!(consumer.fetch(1, 20_000), [0]);
        let before = broker.counter("corelog_fetches_total").unwrap();
        for partition in 1..=FETCHES as i32 {
            publish(&mut producer, [partition], &batch);
            assert_eq!(consumer.fetch(1, 20_000), [partition]);
        }
        let visits = broker.counter("corelog_fetches_total").unwrap() - before;
        // All cores are read again every five seconds.
        let renewals = started_at.elapsed().as_secs() / 5;
        assert!(
            visits <= FETCHES + renewals * cores as u64,
            "{visits} visits of {cores} cores"
        );
    }
}

#[test]
fn min_bytes_applies_to_the_whole_response() {
    let broker = start(4, 4);
    let (mut producer, batch) = (broker.kafka().unwrap(), record(BatchOptions::default()));
    let mut consumer = Consumer::new(&broker, 4);
    thread::scope(|scope| {
        let fetch = scope.spawn(|| consumer.fetch(3_000, 20_000));
        wait_for_reads(&broker, 4);
        // Each record is more than one core's share of the minimum.
        for partition in [0, 1, 2] {
            publish(&mut producer, [partition], &batch);
        }
        assert_eq!(fetch.join().unwrap(), [0, 1, 2]);
    });
}

#[test]
fn waiting_fetch_returns_all_partitions_of_one_step() {
    let broker = start(1, 40);
    let (mut producer, batch) = (broker.kafka().unwrap(), record(BatchOptions::default()));
    let mut consumer = Consumer::new(&broker, 40);
    let mut most_partitions = 0;
    // The first writes of the logs allocate space, so they complete in different steps.
    for _ in 0..10 {
        thread::scope(|scope| {
            let fetch = scope.spawn(|| consumer.fetch(1, 20_000));
            publish(&mut producer, 0..40, &batch);
            most_partitions = most_partitions.max(fetch.join().unwrap().len());
        });
        consumer.fetch(1, 0);
    }
    assert_eq!(most_partitions, 40);
}

#[test]
fn pipelined_requests_keep_their_order_on_every_core() {
    const REQUESTS: i32 = 200;
    let broker = start(8, 24);
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let mut kafka = broker.kafka().unwrap();
                let (producer_id, producer_epoch) = kafka.init_producer().unwrap();
                let batch = |base_sequence| {
                    record(BatchOptions {
                        producer_id,
                        producer_epoch,
                        base_sequence,
                        ..BatchOptions::default()
                    })
                };
                // A batch that was overtaken would be rejected, which closes the connection.
                for sequence in 0..REQUESTS {
                    let request = ProduceRequest {
                        acks: 0,
                        ..produce_request(0..24, &batch(sequence))
                    };
                    kafka.send(&request, 9).unwrap();
                }
                publish(&mut kafka, 0..24, &batch(REQUESTS));
            });
        }
    });
    let offsets = publish(
        &mut broker.kafka().unwrap(),
        0..24,
        &record(BatchOptions::default()),
    );
    assert_eq!(offsets, [8 * i64::from(REQUESTS + 1); 24]);
}

#[test]
fn only_a_new_cluster_uses_coordinator_partitions() {
    let mut broker = Broker::start_with(|options| options.coordinator_partitions = 40);
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 1).unwrap();
    let groups = Vec::from_iter((0..80).map(|number| format!("group-{number}")));
    for group in &groups {
        wait::for_state(
            || broker.kafka().unwrap().commit(group, TOPIC, 0, 0).is_ok(),
            |is_stored| *is_stored,
        );
    }
    assert_eq!(broker.counter("corelog_logs").unwrap(), 40 + 1);
    broker.restart_with(|options| options.coordinator_partitions = 3);
    for group in &groups {
        wait::for_state(
            || broker.kafka().unwrap().committed(group, TOPIC, 0).ok(),
            |offset| *offset == Some(0),
        );
    }
    assert_eq!(broker.counter("corelog_logs").unwrap(), 40 + 1);
}

#[test]
fn core_forwards_over_one_connection_per_broker() {
    const CORES: usize = 4;
    let cluster = Cluster::start_zones_with_cores(CORES);
    let broker = &cluster.brokers[0];
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 24).unwrap();
    cluster.wait_fully_replicated();
    let peer_handshakes = || -> u64 {
        let metrics = broker
            .http()
            .unwrap()
            .request("GET", "/metrics", b"")
            .unwrap()
            .body;
        let metrics = String::from_utf8(metrics).unwrap();
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("corelog_handshakes_total{listener=\"peer\""));
        lines
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    };
    let before = peer_handshakes();
    let keys = Vec::from_iter((0..200).map(|number| format!("key-{number}")));
    let messages = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "value")));
    let mut connections = Vec::from_iter((0..4 * CORES).map(|_| broker.http().unwrap()));
    for http in &mut connections {
        message_api::publish(http, TOPIC, &messages).unwrap();
    }
    // Direct connections would be four times as many. The margin is for those of the control plane.
    let opened = peer_handshakes() - before;
    assert!(
        (2..=2 * 2 * CORES as u64).contains(&opened),
        "{opened} connections"
    );
}

#[test]
fn http_fetch_of_one_record_visits_one_core_of_the_cluster() {
    const FETCHES: u64 = 30;
    let cluster = Cluster::start_zones_with_cores(4);
    let mut http = cluster.brokers[0].http().unwrap();
    message_api::create_topic(&mut http, TOPIC, 24).unwrap();
    cluster.wait_fully_replicated();
    let reads = || -> u64 {
        cluster
            .brokers
            .iter()
            .map(|broker| broker.counter("corelog_fetches_total").unwrap())
            .sum()
    };
    let mut round = |number: u64| {
        message_api::publish(&mut http, TOPIC, &[(&format!("key-{number}"), "value")]).unwrap();
        let messages = message_api::fetch(&mut http, "readers", TOPIC, 10, 20_000).unwrap();
        assert_eq!(messages.len(), 1);
        message_api::commit(&mut http, "readers", TOPIC, &messages).unwrap();
    };
    let started_at = Instant::now();
    round(0);
    let before = reads();
    (1..=FETCHES).for_each(&mut round);
    let (visits, renewals) = (reads() - before, started_at.elapsed().as_secs() / 5);
    assert!(visits <= FETCHES + renewals * 12, "{visits} visits");
}
