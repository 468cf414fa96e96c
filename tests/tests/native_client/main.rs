//! The native client against a real broker. Each test is written once and runs on both of the client's runtimes.
#![allow(clippy::unwrap_used, clippy::panic)]

mod admin_requests;
mod examples;
mod groups;
mod kafka;
mod publishing;
#[path = "../../../client/tests/runtimes/mod.rs"]
mod runtimes;
mod secured;
mod topic_settings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use corelog_client::batch::Record;
use corelog_client::core::{
    ConsumerSettings, GroupSettings, ProducerSettings, RecordToPublish, StartAt,
};
use corelog_client::monoio::Monoio;
use corelog_client::transport::{
    Client, ClientSettings, Consumer, NewTopic, Producer, Runtime, wall_ms,
};
use corelog_tests::broker::{Broker, Options, free_ports};

use runtimes::{on_both_runtimes, on_monoio};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;
const WAIT_MS: u64 = 20_000;

/// What each test begins with.
fn start() -> Broker {
    Broker::start(Options::default()).unwrap()
}

/// A broker each core of which is a node to those who begin at this address. A node answers for its own partitions
/// only, so whoever asks another one for them gets nowhere.
fn start_with_cores_as_nodes() -> (Broker, String) {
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

async fn publish<R: Runtime>(producer: &Producer<R>, numbers: Range<u32>) {
    publish_to(TOPIC, producer, numbers).await;
}

/// Publishes numbers and waits until all are stored.
async fn publish_to<R: Runtime>(topic: &str, producer: &Producer<R>, numbers: Range<u32>) {
    let mut deliveries = Vec::new();
    for number in numbers {
        let (key, value) = ((number % 7).to_string(), number.to_string());
        let record = RecordToPublish {
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            ..RecordToPublish::to(topic)
        };
        deliveries.push(producer.enqueue(&record).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

/// Reads `count` numbers, by partition in the order in which they came.
async fn read<R: Runtime>(consumer: &mut Consumer<R>, count: usize) -> BTreeMap<i32, Vec<u32>> {
    let mut numbers: BTreeMap<i32, Vec<u32>> = BTreeMap::new();
    while numbers.values().map(Vec::len).sum::<usize>() < count {
        let batch = consumer.next(WAIT_MS).await.unwrap().unwrap();
        let of_partition = numbers.entry(batch.partition).or_default();
        of_partition.extend(batch.records.iter().map(number));
    }
    numbers
}

fn number(record: &Record) -> u32 {
    let value = record.value.as_deref().unwrap();
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

fn all(numbers: BTreeMap<i32, Vec<u32>>) -> Vec<u32> {
    let mut all: Vec<u32> = numbers.into_values().flatten().collect();
    all.sort_unstable();
    all
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    what_one_client_publishes_another_reads_in_order(crate::start())
);
async fn what_one_client_publishes_another_reads_in_order<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    publish(&producer, 0..5_000).await;
    let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    let numbers = read(&mut consumer, 5_000).await;
    assert!(numbers.values().all(|numbers| numbers.is_sorted()));
    assert_eq!(all(numbers), Vec::from_iter(0..5_000));
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    a_group_goes_on_where_it_stopped(crate::start())
);
async fn a_group_goes_on_where_it_stopped<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    for round in 0..2 {
        let numbers = round * 1_000..(round + 1) * 1_000;
        publish(&producer, numbers.clone()).await;
        let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
        consumer.join(GroupSettings::new("billing", &[TOPIC]), StartAt::Earliest);
        assert_eq!(
            all(read(&mut consumer, 1_000).await),
            Vec::from_iter(numbers)
        );
        consumer.commit().await.unwrap();
        consumer.leave().await.unwrap();
    }
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    a_client_goes_on_when_its_broker_was_killed(crate::start())
);
async fn a_client_goes_on_when_its_broker_was_killed<R: Runtime>(mut broker: Broker) {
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
        assert_eq!(all(read(&mut consumer, 100).await), Vec::from_iter(numbers));
        broker.kill9().unwrap();
        broker.restart().unwrap();
    }
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    a_consumer_goes_where_it_is_told(crate::start())
);
async fn a_consumer_goes_where_it_is_told<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = Producer::start(connect::<R>(&broker).await, ProducerSettings::default());
    publish(&producer, 0..700).await;
    let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    let mut numbers = read(&mut consumer, 700).await;
    let partition = *numbers.keys().next().unwrap();
    let of_partition = numbers.remove(&partition).unwrap();

    consumer.seek(TOPIC, partition, StartAt::Earliest).unwrap();
    let again = read(&mut consumer, of_partition.len()).await;
    assert_eq!(again, BTreeMap::from([(partition, of_partition.clone())]));
    consumer.seek(TOPIC, partition, StartAt::Offset(5)).unwrap();
    let again = read(&mut consumer, of_partition.len() - 5).await;
    assert_eq!(again[&partition], of_partition[5..]);

    consumer.pause(TOPIC, partition).unwrap();
    let before_ms = wall_ms();
    publish(&producer, 700..1_400).await;
    let of_others = numbers.values().map(Vec::len).sum();
    let others = read(&mut consumer, of_others).await;
    assert!(!others.contains_key(&partition));
    assert!(consumer.next(200).await.unwrap().is_none());
    consumer.resume(TOPIC, partition).unwrap();
    let later = read(&mut consumer, of_partition.len()).await;
    assert_eq!(all(later.clone()).len() + all(others).len(), 700);

    consumer
        .seek(TOPIC, partition, StartAt::Time(before_ms))
        .unwrap();
    assert_eq!(read(&mut consumer, of_partition.len()).await, later);
    consumer.seek(TOPIC, partition, StartAt::Latest).unwrap();
    assert!(consumer.next(200).await.unwrap().is_none());
}

on_both_runtimes!(
    #[ignore = "needs the built program: ./test --only client"]
    a_client_of_the_cores_asks_each_for_its_own(crate::start_with_cores_as_nodes())
);
async fn a_client_of_the_cores_asks_each_for_its_own<R: Runtime>(
    (broker, address): (Broker, String),
) {
    create_topic::<R>(&broker).await;
    let client = || Client::<R>::connect(&address, ClientSettings::default());
    let producer = Producer::start(client().await.unwrap(), ProducerSettings::default());
    publish(&producer, 0..1_000).await;
    let mut client = client().await.unwrap();
    let topic = client.topic(TOPIC).await.unwrap();
    let leaders = topic.partitions.values().filter_map(|it| it.leader);
    assert_eq!(BTreeSet::from_iter(leaders).len(), 2, "each core is a node");
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    consumer
        .assign_topic(TOPIC, StartAt::Earliest)
        .await
        .unwrap();
    assert_eq!(
        all(read(&mut consumer, 1_000).await),
        Vec::from_iter(0..1_000)
    );
}

#[test]
#[ignore = "needs the built program: ./test --only client"]
fn each_core_of_a_program_has_a_client_of_its_own() {
    const CORES: u32 = 3;
    const EACH: u32 = 2_000;
    let broker = start();
    on_monoio(create_topic::<Monoio>(&broker));
    let publishes = |core: u32| {
        let broker = &broker;
        move || {
            on_monoio(async move {
                let client = connect::<Monoio>(broker).await;
                let producer = Producer::start(client, ProducerSettings::default());
                publish(&producer, core * EACH..(core + 1) * EACH).await;
            });
        }
    };
    std::thread::scope(|scope| {
        for core in 0..CORES {
            scope.spawn(publishes(core));
        }
    });
    let read_by_each = std::thread::scope(|scope| {
        let cores: Vec<_> = (0..PARTITIONS)
            .map(|partition| {
                let broker = &broker;
                scope.spawn(move || on_monoio(read_partition(broker, partition)))
            })
            .collect();
        let read = cores.into_iter().map(|core| core.join().unwrap());
        read.collect::<Vec<_>>()
    });
    let mut numbers = read_by_each.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..CORES * EACH));
}

/// All that a partition holds.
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
