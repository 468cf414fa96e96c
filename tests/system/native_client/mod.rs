//! The native client against a real broker. Each test is written once and runs on both of the client's runtimes.

mod admin_requests;
mod examples;
mod groups;
pub mod kafka;
mod producer;
mod topic_settings;
pub mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use corelog_client::batch::Record;
use corelog_client::core::{
    ConsumerSettings, GroupSettings, ProducerRecord, ProducerSettings, StartAt,
};
use corelog_client::monoio::Monoio;
use corelog_client::transport::{
    Client, ClientSettings, Consumer, NewTopic, Producer, Runtime, wall_ms,
};
use corelog_harness::broker::{Broker, Options, free_ports};

use crate::runtimes::{on_both_runtimes, on_monoio};

pub const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;
const WAIT_MS: u64 = 20_000;

fn start_broker() -> Broker {
    Broker::start(Options::default()).unwrap()
}

/// Starts a broker that advertises each core as a node, and returns the bootstrap address. A node
/// serves only its own partitions, so misrouted requests fail.
fn start_with_virtual_nodes() -> (Broker, String) {
    let [port, _] = free_ports().unwrap();
    let arguments = ["--virtual-nodes", "2", "--virtual-nodes-port"].map(str::to_owned);
    let options = Options {
        cores: 2,
        arguments: arguments.into_iter().chain([port.to_string()]).collect(),
        ..Options::default()
    };
    (Broker::start(options).unwrap(), format!("127.0.0.1:{port}"))
}

async fn create_topic<R: Runtime>(broker: &Broker) {
    let topic = NewTopic::new(TOPIC, PARTITIONS);
    connect::<R>(broker)
        .await
        .create_topic(&topic)
        .await
        .unwrap();
}

async fn connect<R: Runtime>(broker: &Broker) -> Client<R> {
    let settings = ClientSettings::default();
    Client::connect(&broker.kafka_address(), settings)
        .await
        .unwrap()
}

pub async fn publish<R: Runtime>(producer: &Producer<R>, numbers: Range<u32>) {
    publish_to(TOPIC, producer, numbers).await;
}

/// Publishes numbers and waits until all are stored.
async fn publish_to<R: Runtime>(topic: &str, producer: &Producer<R>, numbers: Range<u32>) {
    let mut deliveries = Vec::new();
    for number in numbers {
        let (key, value) = ((number % 7).to_string(), number.to_string());
        let record = ProducerRecord {
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            ..ProducerRecord::to(topic)
        };
        deliveries.push(producer.enqueue(&record).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

/// Consumes `count` numbers and groups them by partition, in arrival order.
pub async fn results<R: Runtime>(
    consumer: &mut Consumer<R>,
    count: usize,
) -> BTreeMap<i32, Vec<u32>> {
    let mut numbers: BTreeMap<i32, Vec<u32>> = BTreeMap::new();
    while numbers.values().map(Vec::len).sum::<usize>() < count {
        let batch = consumer.next(WAIT_MS).await.unwrap().unwrap();
        let partition_numbers = numbers.entry(batch.partition).or_default();
        partition_numbers.extend(batch.records.iter().map(number));
    }
    numbers
}

fn number(record: &Record) -> u32 {
    let value = record.value.as_deref().unwrap();
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

pub fn sorted(numbers: BTreeMap<i32, Vec<u32>>) -> Vec<u32> {
    let mut sorted: Vec<u32> = numbers.into_values().flatten().collect();
    sorted.sort_unstable();
    sorted
}

on_both_runtimes!(published_records_are_consumed_in_order(
    crate::native_client::start_broker()
));
async fn published_records_are_consumed_in_order<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    publish(&producer, 0..5_000).await;
    let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    let numbers = results(&mut consumer, 5_000).await;
    assert!(numbers.values().all(|numbers| numbers.is_sorted()));
    assert_eq!(sorted(numbers), Vec::from_iter(0..5_000));
}

on_both_runtimes!(group_resumes_from_committed_offsets(
    crate::native_client::start_broker()
));
async fn group_resumes_from_committed_offsets<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    for round in 0..2 {
        let numbers = round * 1_000..(round + 1) * 1_000;
        publish(&producer, numbers.clone()).await;
        let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
        consumer.join(GroupSettings::new("billing", &[TOPIC]), StartAt::Earliest);
        assert_eq!(
            sorted(results(&mut consumer, 1_000).await),
            Vec::from_iter(numbers)
        );
        consumer.commit().await.unwrap();
        consumer.leave().await.unwrap();
    }
}

on_both_runtimes!(negative_committed_offset_is_no_position(
    crate::native_client::start_broker()
));
async fn negative_committed_offset_is_no_position<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    publish(&producer, 0..100).await;
    let mut kafka = broker.kafka().unwrap();
    for (partition, offset) in (0..PARTITIONS).zip([-1, -2, i64::MIN]) {
        kafka.commit("billing", TOPIC, partition, offset).unwrap();
    }
    let mut client = connect::<R>(&broker).await;
    assert!(client.stable_offsets("billing").await.unwrap().is_empty());
    let (_, positions) = client.describe_group("billing").await.unwrap();
    assert!(
        positions
            .iter()
            .all(|position| position.committed.is_none())
    );

    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    consumer.join(GroupSettings::new("billing", &[TOPIC]), StartAt::Earliest);
    let consumed = sorted(results(&mut consumer, 100).await);
    assert_eq!(consumed, Vec::from_iter(0..100));
}

on_both_runtimes!(client_reconnects_after_broker_kill(
    crate::native_client::start_broker()
));
async fn client_reconnects_after_broker_kill<R: Runtime>(mut broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    for round in 0..3 {
        let numbers = round * 100..(round + 1) * 100;
        publish(&producer, numbers.clone()).await;
        assert_eq!(
            sorted(results(&mut consumer, 100).await),
            Vec::from_iter(numbers)
        );
        broker.kill9().unwrap();
        broker.restart().unwrap();
    }
}

on_both_runtimes!(consumer_seeks_pauses_and_resumes(
    crate::native_client::start_broker()
));
async fn consumer_seeks_pauses_and_resumes<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    publish(&producer, 0..700).await;
    let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    let mut numbers = results(&mut consumer, 700).await;
    let partition = *numbers.keys().next().unwrap();
    let partition_numbers = numbers.remove(&partition).unwrap();

    consumer.seek(TOPIC, partition, StartAt::Earliest).unwrap();
    let replayed = results(&mut consumer, partition_numbers.len()).await;
    assert_eq!(
        replayed,
        BTreeMap::from([(partition, partition_numbers.clone())])
    );
    consumer.seek(TOPIC, partition, StartAt::Offset(5)).unwrap();
    let replayed = results(&mut consumer, partition_numbers.len() - 5).await;
    assert_eq!(replayed[&partition], partition_numbers[5..]);

    consumer.pause(TOPIC, partition).unwrap();
    let before_ms = wall_ms();
    publish(&producer, 700..1_400).await;
    let other_count = numbers.values().map(Vec::len).sum();
    let others = results(&mut consumer, other_count).await;
    assert!(!others.contains_key(&partition));
    assert!(consumer.next(200).await.unwrap().is_none());
    consumer.resume(TOPIC, partition).unwrap();
    let later = results(&mut consumer, partition_numbers.len()).await;
    assert_eq!(sorted(later.clone()).len() + sorted(others).len(), 700);

    consumer
        .seek(TOPIC, partition, StartAt::Time(before_ms))
        .unwrap();
    assert_eq!(results(&mut consumer, partition_numbers.len()).await, later);
    consumer.seek(TOPIC, partition, StartAt::Latest).unwrap();
    assert!(consumer.next(200).await.unwrap().is_none());
}

on_both_runtimes!(client_routes_requests_to_virtual_nodes(
    crate::native_client::start_with_virtual_nodes()
));
async fn client_routes_requests_to_virtual_nodes<R: Runtime>((broker, address): (Broker, String)) {
    create_topic::<R>(&broker).await;
    let client = || Client::<R>::connect(&address, ClientSettings::default());
    let producer = Producer::start(client().await.unwrap(), ProducerSettings::default());
    publish(&producer, 0..1_000).await;
    let mut client = client().await.unwrap();
    let topic = client.topic(TOPIC).await.unwrap();
    let leaders = topic
        .partitions
        .values()
        .filter_map(|partition| partition.leader);
    assert_eq!(
        BTreeSet::from_iter(leaders).len(),
        2,
        "each core must be a separate node"
    );
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    assert_eq!(
        sorted(results(&mut consumer, 1_000).await),
        Vec::from_iter(0..1_000)
    );
}

#[test]
fn thread_per_core_clients_publish_and_consume() {
    const CORES: u32 = 3;
    const RECORDS_PER_CORE: u32 = 2_000;
    let broker = start_broker();
    on_monoio(create_topic::<Monoio>(&broker));
    let publisher = |core: u32| {
        let broker = &broker;
        move || {
            on_monoio(async move {
                let client = connect::<Monoio>(broker).await;
                let producer = Producer::start(client, ProducerSettings::default());
                publish(
                    &producer,
                    core * RECORDS_PER_CORE..(core + 1) * RECORDS_PER_CORE,
                )
                .await;
            });
        }
    };
    std::thread::scope(|scope| {
        for core in 0..CORES {
            scope.spawn(publisher(core));
        }
    });
    let per_core = std::thread::scope(|scope| {
        let cores: Vec<_> = (0..PARTITIONS)
            .map(|partition| {
                let broker = &broker;
                scope.spawn(move || on_monoio(read_partition(broker, partition)))
            })
            .collect();
        let results = cores.into_iter().map(|core| core.join().unwrap());
        results.collect::<Vec<_>>()
    });
    let mut numbers = per_core.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..CORES * RECORDS_PER_CORE));
}

/// Reads a partition from start to end.
async fn read_partition(broker: &Broker, partition: i32) -> Vec<u32> {
    let client = connect::<Monoio>(broker).await;
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    consumer
        .assign(TOPIC, partition, StartAt::Earliest)
        .await
        .unwrap();
    let mut numbers = Vec::new();
    while !consumer.is_at_end() || numbers.is_empty() {
        if let Some(batch) = consumer.next(WAIT_MS).await.unwrap() {
            numbers.extend(batch.records.iter().map(number));
        }
    }
    numbers
}
