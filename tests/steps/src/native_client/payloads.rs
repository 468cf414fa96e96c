//! Large payloads in the topic `videos`, with the native client as the operator.

use bytes::Bytes;
use corelog_client::core::{
    ConsumedRecords, ConsumerSettings, Credentials, GroupSettings, Mechanism, ProducerRecord,
    ProducerSettings, ShareSettings, StartAt,
};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{Client, ClientSettings, Consumer, Producer, Runtime};
use corelog_harness::wait;

use crate::deployment::Deployment;
use crate::native_client::block_on;
use crate::payloads::Fixture;
use crate::security::{OPERATOR, password};

pub const WAIT_MS: u64 = wait::TIMEOUT.as_millis() as u64;

pub async fn connect_with<R: Runtime>(
    fixture: &Fixture<impl Deployment>,
    settings: ClientSettings,
) -> Client<R> {
    let credentials = Some(Credentials::new(
        Mechanism::Plain,
        OPERATOR,
        &password(OPERATOR),
    ));
    Client::connect(
        &fixture.secured.bootstrap(),
        ClientSettings {
            credentials,
            ..settings
        },
    )
    .await
    .unwrap()
}

pub async fn connect<R: Runtime>(fixture: &Fixture<impl Deployment>) -> Client<R> {
    connect_with(fixture, ClientSettings::default()).await
}

pub async fn producer<R: Runtime>(fixture: &Fixture<impl Deployment>) -> Producer<R> {
    Producer::start(connect(fixture).await, ProducerSettings::default())
}

pub fn record(value: &[u8]) -> ProducerRecord<'_> {
    ProducerRecord {
        key: Some(b"a"),
        value: Some(value),
        ..ProducerRecord::to("videos")
    }
}

/// Enqueues the values without waiting in between, so that they share batches.
pub async fn publish<R: Runtime>(fixture: &Fixture<impl Deployment>, values: &[&[u8]]) {
    let settings = ProducerSettings {
        linger_ms: WAIT_MS,
        ..ProducerSettings::default()
    };
    let producer = Producer::<R>::start(connect(fixture).await, settings);
    let mut deliveries = Vec::new();
    for value in values {
        deliveries.push(producer.enqueue(&record(value)).await.unwrap());
    }
    producer.flush().await;
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

pub async fn member<R: Runtime>(
    fixture: &Fixture<impl Deployment>,
    group: &str,
    load_payloads: bool,
) -> Consumer<R> {
    let settings = ConsumerSettings {
        load_payloads,
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(connect(fixture).await, settings);
    consumer.join(GroupSettings::new(group, &["videos"]), StartAt::Earliest);
    consumer
}

pub fn share_settings(group: &str) -> ShareSettings {
    ShareSettings {
        start: Some(StartAt::Earliest),
        ..ShareSettings::new(group, &["videos"])
    }
}

pub async fn next<R: Runtime>(consumer: &mut Consumer<R>) -> ConsumedRecords {
    let batch = consumer.next(WAIT_MS).await.unwrap();
    batch.unwrap_or_else(|| panic!("{:?}", consumer.stall_reason()))
}

/// Commits, and returns the offset that the coordinator has stored.
pub async fn commit<R: Runtime>(
    fixture: &Fixture<impl Deployment>,
    consumer: &mut Consumer<R>,
    group: &str,
) -> Option<i64> {
    consumer.commit().await.unwrap();
    connect::<R>(fixture)
        .await
        .describe_group(group)
        .await
        .unwrap()
        .1[0]
        .committed
}

/// The value at the start of a topic.
pub fn first_value(fixture: &Fixture<impl Deployment>, topic: &str) -> Bytes {
    block_on(async {
        let mut consumer =
            Consumer::<Tokio>::new(connect(fixture).await, ConsumerSettings::default());
        consumer
            .assign_topic(topic, StartAt::Earliest)
            .await
            .unwrap();
        next(&mut consumer).await.records.remove(0).value.unwrap()
    })
}
