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
use serde_json::json;

/// Fetches all partitions without a session, as librdkafka does.
struct Consumer {
    kafka: Connection,
    offsets: Vec<i64>,
    /// A partition that each fetch names twice.
    repeated: Option<i32>,
}

impl Consumer {
    fn new(broker: &Broker, partitions: usize) -> Self {
        Self {
            kafka: broker.kafka().unwrap(),
            offsets: vec![0; partitions],
            repeated: None,
        }
    }

    /// Returns the partitions that have records. Each batch must have one record.
    fn fetch(&mut self, min_bytes: i32, max_wait_ms: i32) -> Vec<i32> {
        let partitions = (0..self.offsets.len() as i32)
            .chain(self.repeated)
            .map(|partition| FetchPartition {
                partition,
                fetch_offset: self.offsets[partition as usize],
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
        timeout_ms: wait::TIMEOUT.as_millis() as i32,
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
        let mut producer = broker.kafka().unwrap();
        let batch = record(BatchOptions::default());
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
    let mut producer = broker.kafka().unwrap();
    let batch = record(BatchOptions::default());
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
    let mut producer = broker.kafka().unwrap();
    let batch = record(BatchOptions::default());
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
fn min_bytes_applies_to_the_whole_response_of_a_parked_fetch() {
    let broker = start(4, 4);
    let mut producer = broker.kafka().unwrap();
    let batch = record(BatchOptions::default());
    let mut consumer = Consumer::new(&broker, 4);
    // A fetch that names a partition twice cannot be watched.
    consumer.repeated = Some(3);
    thread::scope(|scope| {
        let fetch = scope.spawn(|| consumer.fetch(3_000, 20_000));
        for partition in [0, 1, 2] {
            publish(&mut producer, [partition], &batch);
            wait_for_reads(&broker, 4 * (partition as u64 + 1));
        }
        assert_eq!(fetch.join().unwrap(), [0, 1, 2]);
    });
}

#[test]
fn pipelined_requests_keep_their_order_on_every_core() {
    pipeline_requests(&start(8, 24));
}

#[test]
fn full_inbox_keeps_the_order_of_each_producer() {
    let broker =
        Broker::start_with(|options| (options.cores, options.inbox_bulk_messages) = (8, 2));
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 24).unwrap();
    // An inbox fills only if its core happens to fall behind.
    wait::until("an inbox was full", || {
        pipeline_requests(&broker);
        broker.counter("corelog_inbox_waits_total").unwrap() > 0
    });
}

#[test]
fn full_inbox_keeps_the_order_of_forwarded_publishes() {
    const MESSAGES: usize = 4_000;
    let cluster =
        Cluster::start_zones_with(|options| (options.cores, options.inbox_bulk_messages) = (2, 1));
    let mut http = cluster.brokers[0].http().unwrap();
    let topic =
        json!({ "name": TOPIC, "partitions": 6, "settings": { "max.message.bytes": "2048" } });
    http.post("/v1/topics", &topic).unwrap();
    // With a second tenant, a group has at most 64 batches, so the request sends many to each core.
    http.post("/v1/tenants", &json!({ "name": "second" }))
        .unwrap();
    cluster.wait_fully_replicated();
    let keys = Vec::from_iter((0..MESSAGES).map(|number| format!("key-{}", number % 50)));
    let payloads = Vec::from_iter((0..MESSAGES).map(|number| format!("{number:01100}")));
    let messages = keys
        .iter()
        .zip(&payloads)
        .map(|(key, payload)| json!({ "message_key": key, "payload": payload }));
    let request = json!({ "messages": Vec::from_iter(messages) });
    let path = format!("/v1/topics/{TOPIC}/messages:publish");
    let remote_waits = || -> u64 {
        let remote = cluster.brokers[1..].iter();
        remote
            .map(|broker| broker.counter("corelog_inbox_waits_total").unwrap())
            .sum()
    };
    let mut next_offsets = [0; 6];
    while remote_waits() == 0 {
        assert!(next_offsets[0] < 100 * MESSAGES, "no inbox was full");
        for result in http.post(&path, &request).unwrap()["messages"]
            .as_array()
            .unwrap()
        {
            let next = &mut next_offsets[result["partition"].as_u64().unwrap() as usize];
            assert_eq!(result["offset"], *next, "{result}");
            *next += 1;
        }
    }
}

#[test]
fn lone_forwarded_requests_never_wait() {
    let cluster = Cluster::start_zones_with(|options| options.settings.commit_window_us = 50_000);
    let mut http = cluster.brokers[0].http().unwrap();
    message_api::create_topic(&mut http, TOPIC, 24).unwrap();
    cluster.wait_fully_replicated();
    let keys = Vec::from_iter((0..100).map(|number| format!("key-{number}")));
    let messages = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "value")));
    for _ in 0..100 {
        message_api::publish(&mut http, TOPIC, &messages).unwrap();
    }
    for broker in &cluster.brokers {
        assert_eq!(broker.counter("corelog_commit_windows_total").unwrap(), 0);
    }
}

#[test]
fn http_fetch_without_offsets_starts_at_the_log_start() {
    let broker = start(2, 2);
    let mut producer = broker.kafka().unwrap();
    let batch = record(BatchOptions::default());
    (0..3).for_each(|_| drop(publish(&mut producer, [0, 1], &batch)));
    let mut http = broker.http().unwrap();
    let offsets = json!([{ "partition": 0, "offset": 2 }, { "partition": 1, "offset": 3 }]);
    http.post(
        &format!("/v1/topics/{TOPIC}/messages:delete"),
        &json!({ "offsets": offsets }),
    )
    .unwrap();
    for max_wait_ms in [0, 20_000, 20_000] {
        let request = json!({ "topic": TOPIC, "max_wait_ms": max_wait_ms });
        let response = http
            .post("/v1/groups/readers/messages:fetch", &request)
            .unwrap();
        let offsets_in = |list: &str| {
            Vec::from_iter(
                response[list]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|entry| entry["offset"].as_u64().unwrap()),
            )
        };
        assert_eq!(
            (offsets_in("messages"), offsets_in("next_offsets")),
            (vec![2], vec![3, 3]),
            "{response}"
        );
    }
}

#[test]
fn waiting_http_fetch_reads_added_partitions_once_they_have_leaders() {
    let cluster = Cluster::start_zones_with(|options| options.cores = 2);
    let broker = &cluster.brokers[0];
    let mut http = broker.http().unwrap();
    message_api::create_topic(&mut http, TOPIC, 3).unwrap();
    cluster.wait_fully_replicated();
    let reads = || broker.counter("corelog_fetches_total").unwrap();
    thread::scope(|scope| {
        let before = reads();
        let fetch = scope.spawn(|| {
            // The client gives up before the wait ends, so only the record can complete the fetch.
            let mut http = broker.http().unwrap();
            http.set_read_timeout(wait::TIMEOUT).unwrap();
            let max_wait_ms = 2 * wait::TIMEOUT.as_millis() as u64;
            message_api::fetch(&mut http, "readers", TOPIC, 10, max_wait_ms)
        });
        let growth = json!({ "partitions": 24 }).to_string();
        // The fetch may have started before or after the growth, and must wait in both cases.
        let response = http
            .request("PATCH", &format!("/v1/topics/{TOPIC}"), growth.as_bytes())
            .unwrap();
        assert_eq!(response.status, 200);
        wait::for_state(reads, |reads| *reads > before);
        cluster.wait_fully_replicated();
        let message = json!({ "messages": [{ "partition": 23, "payload": "value" }] });
        http.post(&format!("/v1/topics/{TOPIC}/messages:publish"), &message)
            .unwrap();
        assert_eq!(fetch.join().unwrap().unwrap().len(), 1);
    });
}

/// Sends requests for all 24 partitions from several producers, without waiting for responses.
fn pipeline_requests(broker: &Broker) {
    const REQUESTS: i32 = 200;
    /// A response waits for all earlier requests, so their number must not grow with the length of the test.
    const PIPELINE_DEPTH: i32 = 25;
    let connect = || {
        let kafka = broker.kafka().unwrap();
        kafka.set_read_timeout(wait::TIMEOUT).unwrap();
        kafka
    };
    let plain = record(BatchOptions::default());
    // The creation of a topic waits only a few seconds for its leaders.
    wait::until("all partitions accept records", || {
        let response = connect().request(&produce_request(0..24, &plain), 9);
        let results = response.unwrap().responses.remove(0).partition_responses;
        results.iter().all(|result| result.error_code.is_none())
    });
    let mut expected = publish(&mut connect(), 0..24, &plain);
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let mut kafka = connect();
                let (producer_id, producer_epoch) = kafka.init_producer().unwrap();
                for sequence in 0..REQUESTS {
                    let batch = record(BatchOptions {
                        producer_id,
                        producer_epoch,
                        base_sequence: sequence,
                        ..BatchOptions::default()
                    });
                    if (sequence + 1) % PIPELINE_DEPTH == 0 {
                        publish(&mut kafka, 0..24, &batch);
                    } else {
                        // A batch that was overtaken would be rejected, which closes the connection.
                        let request = ProduceRequest {
                            acks: 0,
                            ..produce_request(0..24, &batch)
                        };
                        kafka.send(&request, 9).unwrap();
                    }
                }
            });
        }
    });
    for offset in &mut expected {
        *offset += 1 + 8 * i64::from(REQUESTS);
    }
    assert_eq!(publish(&mut connect(), 0..24, &plain), expected);
}

#[test]
fn only_a_new_cluster_uses_coordinator_partitions() {
    let mut broker = Broker::start_with(|options| options.settings.coordinator_partitions = 40);
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 1).unwrap();
    let groups = Vec::from_iter((0..80).map(|number| format!("group-{number}")));
    for group in &groups {
        wait::for_state(
            || broker.kafka().unwrap().commit(group, TOPIC, 0, 0).is_ok(),
            |is_stored| *is_stored,
        );
    }
    assert_eq!(broker.counter("corelog_logs").unwrap(), 40 + 1);
    broker.restart_with(|options| options.settings.coordinator_partitions = 3);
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
    let cluster = Cluster::start_zones_with(|options| options.cores = CORES);
    let broker = &cluster.brokers[0];
    message_api::create_topic(&mut broker.http().unwrap(), TOPIC, 24).unwrap();
    cluster.wait_fully_replicated();
    let keys = Vec::from_iter((0..200).map(|number| format!("key-{number}")));
    let messages = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "value")));
    let mut connections = Vec::from_iter((0..4 * CORES).map(|_| broker.http().unwrap()));
    for http in &mut connections {
        message_api::publish(http, TOPIC, &messages).unwrap();
    }
    // Each core needs two, and would need eight without relays. The margin is for attempts that time out.
    let opened = broker
        .counter("corelog_forwarding_connections_total")
        .unwrap();
    assert!(
        (2..=3 * CORES as u64).contains(&opened),
        "{opened} connections"
    );
}

#[test]
fn http_fetch_of_one_record_visits_one_core_of_the_cluster() {
    const FETCHES: u64 = 30;
    let cluster = Cluster::start_zones_with(|options| options.cores = 4);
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
    let visits = reads() - before;
    let renewals = started_at.elapsed().as_secs() / 5;
    assert!(visits <= FETCHES + renewals * 12, "{visits} visits");
}
