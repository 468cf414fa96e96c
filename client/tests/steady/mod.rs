//! A steady-state producer workload: 1,000-byte records in 64 kB batches.

mod sink;

use std::collections::VecDeque;

use corelog_client::core::{Metadata, Outcome, ProducerCore, ProducerRecord, ProducerSettings};
use corelog_client::tokio::{Client, Producer};
use corelog_client::transport::ClientSettings;
use corelog_client::wire::{
    MetadataResponse, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};

pub const RECORD_BYTES: usize = 1_000;
const TOPIC: &str = "t";

fn settings() -> ProducerSettings {
    ProducerSettings {
        batch_bytes_max: 64_000,
        ..ProducerSettings::default()
    }
}

fn record(value: &[u8]) -> ProducerRecord<'_> {
    ProducerRecord {
        key: Some(b"customer-7"),
        value: Some(value),
        ..ProducerRecord::to(TOPIC)
    }
}

/// Drives the producer state machine without I/O.
pub struct Core {
    producer: ProducerCore,
    metadata: Metadata,
    response: ProduceResponse,
    now_ms: u64,
}

impl Core {
    pub fn new() -> Self {
        let mut producer = ProducerCore::new(settings(), 7);
        producer.set_topic(TOPIC, 1.try_into().unwrap());
        producer.producer_id_request().unwrap();
        producer.on_producer_id(Ok((1, 0)));
        let mut metadata = Metadata::default();
        metadata.apply(&MetadataResponse {
            brokers: vec![sink::broker(9092)],
            topics: vec![sink::topic(TOPIC)],
            ..MetadataResponse::default()
        });
        let response = ProduceResponse {
            responses: vec![TopicProduceResponse {
                name: TOPIC.into(),
                partition_responses: vec![PartitionProduceResponse::default()],
                ..TopicProduceResponse::default()
            }],
            ..ProduceResponse::default()
        };
        Self {
            producer,
            metadata,
            response,
            now_ms: 0,
        }
    }

    /// Publishes `records` records and acknowledges all batches except the last.
    pub fn publish(&mut self, records: u64) {
        let value = [7; RECORD_BYTES];
        for tag in 0..records {
            self.producer
                .publish(&record(&value), tag, self.now_ms)
                .unwrap();
            if !self.producer.take_new_batch_flag() {
                continue;
            }
            while let Some(send) = self.producer.next_request(&self.metadata, self.now_ms) {
                self.producer
                    .on_response(send.id, &self.response, self.now_ms);
            }
            while let Some(batch) = self.producer.next_outcome() {
                assert!(matches!(batch.outcome, Outcome::Stored { .. }));
                assert!(batch.records().all(|record| record.result.is_ok()));
            }
        }
    }
}

/// Starts a producer connected to a sink broker that runs on other threads.
pub async fn start() -> Producer {
    let address = sink::start().unwrap();
    let client = Client::connect(&address, ClientSettings::default());
    Producer::start(client.await.unwrap(), settings())
}

/// Publishes `records` records and awaits every delivery.
pub async fn publish(producer: &Producer, records: u64) {
    /// Limits the number of deliveries that have not been awaited.
    const PENDING_MAX: usize = 10_000;
    let value = [7; RECORD_BYTES];
    let mut deliveries = VecDeque::with_capacity(PENDING_MAX + 1);
    for _ in 0..records {
        deliveries.push_back(producer.enqueue(&record(&value)).await.unwrap());
        if deliveries.len() > PENDING_MAX {
            deliveries.pop_front().unwrap().await.unwrap();
        }
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}
