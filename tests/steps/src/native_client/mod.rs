//! Publishing and consuming numbers with the native client.

pub mod incremental;
pub mod payloads;
pub mod producer;
pub mod transactions;

use std::collections::BTreeMap;
use std::ops::Range;

use corelog_client::batch::Record;
use corelog_client::core::ProducerRecord;
use corelog_client::transport::{Client, ClientSettings, Consumer, NewTopic, Producer, Runtime};

use crate::deployment::TestBroker;

pub const TOPIC: &str = "orders";
pub const PARTITIONS: i32 = 3;
pub const WAIT_MS: u64 = 20_000;

pub async fn create_topic<R: Runtime>(broker: &impl TestBroker) {
    let topic = NewTopic::new(TOPIC, PARTITIONS);
    connect::<R>(broker)
        .await
        .create_topic(&topic)
        .await
        .unwrap();
}

pub async fn connect<R: Runtime>(broker: &impl TestBroker) -> Client<R> {
    let settings = ClientSettings::default();
    Client::connect(&broker.kafka_address(), settings)
        .await
        .unwrap()
}

pub async fn publish<R: Runtime>(producer: &Producer<R>, numbers: Range<u32>) {
    publish_to(TOPIC, producer, numbers).await;
}

/// Publishes numbers and waits until all are stored.
pub async fn publish_to<R: Runtime>(topic: &str, producer: &Producer<R>, numbers: Range<u32>) {
    let mut deliveries = Vec::new();
    for number in numbers {
        let key = (number % 7).to_string();
        let value = number.to_string();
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

pub fn number(record: &Record) -> u32 {
    let value = record.value.as_deref().unwrap();
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

pub fn sorted(numbers: BTreeMap<i32, Vec<u32>>) -> Vec<u32> {
    let mut sorted: Vec<u32> = numbers.into_values().flatten().collect();
    sorted.sort_unstable();
    sorted
}

/// Runs `future` on a new tokio runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap().block_on(future)
}
