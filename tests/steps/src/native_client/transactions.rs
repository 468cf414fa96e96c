//! Transactions with the native client.

use std::ops::Range;

use corelog_client::core::{
    ConsumerSettings, Isolation, ProducerRecord, ProducerSettings, StartAt,
};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientSettings, Consumer, Runtime, Transaction, TransactionError, TransactionSettings,
    TransactionalProducer,
};

use crate::native_client::block_on;
use crate::native_client::{TOPIC, number};

pub async fn connect<R: Runtime>(address: &str) -> Client<R> {
    let client = Client::connect(address, ClientSettings::default());
    client.await.unwrap()
}

pub async fn init<R: Runtime>(
    address: &str,
    settings: TransactionSettings,
) -> TransactionalProducer<R> {
    let client = connect(address).await;
    let producer = TransactionalProducer::init(client, ProducerSettings::default(), settings);
    producer.await.unwrap()
}

pub async fn consumer<R: Runtime>(address: &str, isolation: Isolation) -> Consumer<R> {
    let settings = ConsumerSettings {
        isolation,
        max_wait_ms: 20,
        ..ConsumerSettings::default()
    };
    Consumer::new(connect(address).await, settings)
}

pub async fn send<R: Runtime>(
    transaction: &Transaction<'_, R>,
    topic: &str,
    numbers: impl IntoIterator<Item = u32>,
) -> Result<(), TransactionError> {
    for text in numbers.into_iter().map(|number| number.to_string()) {
        let record = ProducerRecord {
            key: Some(text.as_bytes()),
            value: Some(text.as_bytes()),
            ..ProducerRecord::to(topic)
        };
        transaction.send(&record).await?;
    }
    Ok(())
}

/// Begins a transaction and waits until the numbers are stored.
pub async fn begin<R: Runtime>(
    producer: &mut TransactionalProducer<R>,
    numbers: Range<u32>,
) -> Transaction<'_, R> {
    let transaction = producer.begin().await.unwrap();
    send(&transaction, TOPIC, numbers).await.unwrap();
    transaction.flush().await;
    transaction
}

/// Reads a topic up to the end that the isolation level allows.
pub async fn read_all<R: Runtime>(address: &str, topic: &str, isolation: Isolation) -> Vec<u32> {
    let mut consumer = consumer::<R>(address, isolation).await;
    let mut numbers = Vec::new();
    (consumer.assign_topic(topic, StartAt::Earliest).await).unwrap();
    while !consumer.is_at_end() {
        let batch = consumer.next(20).await.unwrap();
        numbers.extend(batch.iter().flat_map(|batch| &batch.records).map(number));
    }
    assert!(consumer.lags().all(|(_, _, lag)| lag == 0));
    numbers.sort_unstable();
    numbers
}

/// Stores numbers in the topic `orders`, and leaves their transaction open.
pub fn leave_open(address: &str, id: &str, numbers: Range<u32>) {
    block_on(async {
        let mut producer = init::<Tokio>(address, TransactionSettings::new(id)).await;
        drop(begin(&mut producer, numbers).await);
    });
}
