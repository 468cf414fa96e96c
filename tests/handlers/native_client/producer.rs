//! Tests the producer's guarantees against a real broker.

use std::num::NonZeroU32;

use corelog_client::batch::partition_for_key;
use corelog_client::core::{
    ConsumerSettings, Durability, EnqueueError, MESSAGE_ID_HEADER, ProducerRecord,
    ProducerSettings, PublishError, PublishFailure, StartAt,
};
use corelog_client::transport::{Consumer, Runtime};
use corelog_fixture::Broker;
use corelog_steps::native_client::producer::{join_all, publish_number, read_all, start_producer};
use corelog_steps::native_client::{PARTITIONS, TOPIC, WAIT_MS, connect, create_topic};

use crate::runtimes::on_both_runtimes;

on_both_runtimes!(receipt_identifies_the_stored_record(
    corelog_fixture::Broker::start()
));
async fn receipt_identifies_the_stored_record<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let producer = start_producer::<R>(&broker, ProducerSettings::default()).await;
    let record = ProducerRecord {
        key: Some(b"customer-7"),
        value: Some(b"one tea"),
        ..ProducerRecord::to(TOPIC)
    };
    let receipt = producer.publish(&record).await.unwrap();
    assert_eq!(receipt.durability, Durability::OneDisk);
    let partitions = NonZeroU32::new(PARTITIONS as u32).unwrap();
    let partition = partition_for_key(b"customer-7", partitions) as i32;
    assert_eq!((receipt.partition, receipt.offset), (partition, Some(0)));

    let mut consumer = Consumer::new(connect::<R>(&broker).await, ConsumerSettings::default());
    let assigned = consumer.assign(TOPIC, partition, StartAt::Earliest);
    assigned.await.unwrap();
    let batch = consumer.next(WAIT_MS).await.unwrap().unwrap();
    let headers = &batch.records[0].headers;
    let id = headers
        .iter()
        .find(|header| header.key == MESSAGE_ID_HEADER);
    let id = id.unwrap().value.unwrap();
    assert_eq!(id, receipt.message_id.unwrap().to_string().as_bytes());
}

on_both_runtimes!(many_tasks_share_a_small_buffer(
    corelog_fixture::Broker::start()
));
async fn many_tasks_share_a_small_buffer<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let settings = ProducerSettings {
        buffered_bytes_max: 2_000,
        batch_bytes_max: 1_000,
        ..ProducerSettings::default()
    };
    let producer = start_producer::<R>(&broker, settings).await;
    let publishes = (0..500).map(|number| publish_number(producer.clone(), number));
    for published in join_all(publishes).await {
        published.unwrap();
    }
    assert_eq!(producer.buffered_bytes(), 0);
    assert_eq!(read_all::<R>(&broker, 500).await, Vec::from_iter(0..500));
}

on_both_runtimes!(full_buffer_and_unknown_topic_return_specific_errors(
    corelog_fixture::Broker::start()
));
async fn full_buffer_and_unknown_topic_return_specific_errors<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let settings = ProducerSettings {
        buffered_bytes_max: 1_000,
        ..ProducerSettings::default()
    };
    let producer = start_producer::<R>(&broker, settings).await;
    publish_number(producer.clone(), 0).await.unwrap();
    let record = ProducerRecord {
        value: Some(&[0; 300]),
        ..ProducerRecord::to(TOPIC)
    };
    let mut rejection = None;
    let mut deliveries = Vec::new();
    while rejection.is_none() {
        match producer.try_enqueue(&record) {
            Ok(delivery) => deliveries.push(delivery),
            Err(error) => rejection = Some(error),
        }
    }
    assert!(matches!(rejection, Some(EnqueueError::BufferFull { .. })));
    assert!(!deliveries.is_empty());
    for published in join_all(deliveries.into_iter()).await {
        published.unwrap();
    }
    let unknown_topic_record = ProducerRecord::to("nowhere");
    let unknown = PublishFailure::NotEnqueued(EnqueueError::UnknownTopic);
    let rejected = producer.publish(&unknown_topic_record).await;
    assert_eq!(rejected, Err(PublishError::Failed(unknown)));
}

on_both_runtimes!(enqueued_records_are_sent_after_producer_is_dropped(
    corelog_fixture::Broker::start()
));
async fn enqueued_records_are_sent_after_producer_is_dropped<R: Runtime>(broker: Broker) {
    create_topic::<R>(&broker).await;
    let settings = ProducerSettings {
        linger_ms: 200,
        ..ProducerSettings::default()
    };
    let producer = start_producer::<R>(&broker, settings).await;
    for number in 0..100_u32 {
        let value = number.to_string();
        let record = ProducerRecord {
            value: Some(value.as_bytes()),
            ..ProducerRecord::to(TOPIC)
        };
        drop(producer.enqueue(&record).await.unwrap());
    }
    drop(producer);
    assert_eq!(read_all::<R>(&broker, 100).await, Vec::from_iter(0..100));
}
