//! Large payloads in the native client.

use std::cell::RefCell;
use std::fs;
use std::future::pending;
use std::io::Cursor;
use std::time::{Duration, Instant};

use corelog_client::core::{
    ConsumerSettings, Credentials, FetchError, Isolation, Mechanism, Message, PayloadErrorKind,
    ProducerRecord, ProducerSettings, StartAt,
};
use corelog_client::tokio::Tokio;
use corelog_client::transport::{
    Client, ClientError, ClientSettings, Consumer, Producer, Runtime, ShareConsumer,
    TransactionSettings, TransactionalProducer, Worker,
};
use corelog_client::wire::ErrorCode;
use corelog_harness::wait;
use corelog_steps::native_client::payloads::{
    WAIT_MS, commit, connect, first_value, member, next, producer, publish, record, share_settings,
};
use corelog_steps::payloads::{LARGE_BYTES, assert_refers_to, sample};
use corelog_steps::security::{OPERATOR, password};
use serde_json::json;

use super::Fixture;
use crate::runtimes::{on_both_runtimes, on_tokio};
use crate::security::Setup;

#[test]
fn large_values_and_tombstones_are_part_of_a_transaction() {
    let fixture = Fixture::start(Setup::standalone());
    on_tokio(async {
        let client = connect::<Tokio>(&fixture).await;
        let id = TransactionSettings::new("a");
        let producer = TransactionalProducer::init(client, ProducerSettings::default(), id);
        let mut producer = producer.await.unwrap();
        let values = [1, 2].map(|seed| sample(LARGE_BYTES, seed));
        let aborted = producer.begin().await.unwrap();
        let stored = aborted.enqueue(&record(&values[0])).await.unwrap();
        stored.await.unwrap();
        aborted.abort().await.unwrap();
        let committed = producer.begin().await.unwrap();
        committed.send(&record(&values[1])).await.unwrap();
        committed.send(&ProducerRecord::to("videos")).await.unwrap();
        committed.commit().await.unwrap();

        let settings = ConsumerSettings {
            isolation: Isolation::ReadCommitted,
            ..ConsumerSettings::default()
        };
        let mut consumer = Consumer::<Tokio>::new(connect(&fixture).await, settings);
        (consumer.assign_topic("videos", StartAt::Earliest).await).unwrap();
        assert!(next(&mut consumer).await.records[0].value.as_deref() == Some(&values[1]));
        let batch = next(&mut consumer).await;
        assert!(batch.is_tombstone(&batch.records[0]));
    });
}

on_both_runtimes!(small_and_large_values_keep_their_order());
async fn small_and_large_values_keep_their_order<R: Runtime>() {
    let fixture = Fixture::start(Setup::standalone());
    let settings =
        json!({ "settings": { "corelog.order": "key", "corelog.inline.max.bytes": "100000" } });
    fixture
        .secured
        .change("PATCH", "/v1/topics/videos", &settings);
    let sizes = [10, 3 << 20, 100_001, 0, 100_000, LARGE_BYTES, 5];
    let bodies = Vec::from_iter(
        sizes
            .into_iter()
            .zip(0..)
            .map(|(size, seed)| sample(size, seed)),
    );
    publish::<R>(&fixture, &Vec::from_iter(bodies.iter().map(Vec::as_slice))).await;
    assert_eq!(fixture.objects().len(), 3);

    // A download continues across polls that are too short for it.
    let mut consumer = member::<R>(&fixture, "readers", true).await;
    let mut records = Vec::new();
    let deadline = Instant::now() + wait::TIMEOUT;
    while records.len() < bodies.len() && Instant::now() < deadline {
        records.extend(
            consumer
                .next(1)
                .await
                .unwrap()
                .into_iter()
                .flat_map(|batch| batch.records),
        );
    }
    assert!(
        records
            .iter()
            .map(|record| record.value.as_ref().unwrap())
            .eq(&bodies)
    );
    assert_eq!(commit(&fixture, &mut consumer, "readers").await, Some(7));

    let values = RefCell::new(Vec::new());
    let handler = async |message: Message| {
        values.borrow_mut().push(message.value.unwrap());
        Ok(())
    };
    let consumer = ShareConsumer::<R>::new(connect(&fixture).await, share_settings("workers"));
    Worker::new(consumer, 4)
        .messages_max(7)
        .run(&handler, pending())
        .await
        .unwrap();
    assert!(values.take() == bodies);

    // A loaded record has no reserved header, so it can be forwarded.
    let headers = Vec::from_iter(records[1].headers.refs());
    let forwarded = ProducerRecord {
        headers: &headers,
        ..record(&bodies[1])
    };
    let producer = producer::<R>(&fixture).await;
    let small = record(b"later");
    let other_key = ProducerRecord {
        key: Some(b"b"),
        ..small
    };
    // Only the record with another key may overtake the upload.
    let receipts = tokio::join!(
        producer.publish(&forwarded),
        producer.publish(&small),
        producer.publish(&other_key)
    );
    let offsets = <[_; 3]>::from(receipts).map(|receipt| receipt.unwrap().offset);
    assert_eq!(offsets, [Some(8), Some(9), Some(7)]);
}

#[test]
fn only_a_topic_that_opts_in_gets_references_even_if_its_settings_are_hidden() {
    let fixture = Fixture::start(Setup::standalone());
    let secured = &fixture.secured;
    secured.create_topic(OPERATOR, "default", 1);
    secured.create_user("default", "bob", "user");
    secured.allow("default", "bob", "write", "topic", "*");
    let body = sample(LARGE_BYTES, 1);
    on_tokio(async {
        let settings = ClientSettings {
            credentials: Some(Credentials::new(Mechanism::Plain, "bob", &password("bob"))),
            ..ClientSettings::default()
        };
        let client = Client::<Tokio>::connect(&secured.bootstrap(), settings).await;
        let producer = Producer::start(client.unwrap(), ProducerSettings::default());
        let publish = async |topic, value: &[u8]| {
            let record = ProducerRecord {
                topic,
                ..record(value)
            };
            producer.publish(&record).await
        };
        publish("default", &body).await.unwrap();
        for size in [2 << 20, 33 << 20] {
            let error = publish("default", &vec![0; size]).await.unwrap_err();
            let error = error.to_string();
            assert!(error.contains("set corelog.inline.max.bytes"), "{error}");
        }
        assert!(fixture.objects().is_empty());
        publish("videos", &body).await.unwrap();
    });
    assert!(first_value(&fixture, "default") == body);
    assert_refers_to(&fixture.message("videos", 0), &body);
}

#[test]
fn values_stay_inline_without_a_store() {
    let fixture = Fixture::start_with_own_store(Setup::zones());
    let body = sample(LARGE_BYTES, 1);
    on_tokio(async {
        let producer = producer::<Tokio>(&fixture).await;
        producer.publish(&record(&body)).await.unwrap();
        let error = producer
            .publish(&record(&vec![0; 2 << 20]))
            .await
            .unwrap_err();
        assert_eq!(
            ClientError::from(error).code(),
            Some(ErrorCode::MESSAGE_TOO_LARGE)
        );
        let error = producer
            .publish(&record(&vec![0; 33 << 20]))
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("set `object_store_url`"),
            "{error}"
        );
    });
    assert!(first_value(&fixture, "videos") == body);
}

on_both_runtimes!(damaged_object_is_not_committed_or_acknowledged());
async fn damaged_object_is_not_committed_or_acknowledged<R: Runtime>() {
    let fixture = Fixture::start(Setup::standalone());
    let body = sample(LARGE_BYTES, 1);
    publish::<R>(&fixture, &[b"first", &body, b"last"]).await;
    let object = fixture.objects().remove(0);
    let kind = |error| match error {
        ClientError::Fetch(FetchError::Payload {
            offset: 1, error, ..
        }) => error.kind(),
        error => panic!("{error}"),
    };
    let mut loading = member::<R>(&fixture, "a", true).await;
    let mut streaming = member::<R>(&fixture, "b", false).await;
    fs::write(&object, sample(LARGE_BYTES, 2)).unwrap();
    assert_eq!(next(&mut loading).await.next_offset, 1);
    assert_eq!(
        kind(loading.next(WAIT_MS).await.unwrap_err()),
        PayloadErrorKind::Corrupt
    );
    assert_eq!(commit(&fixture, &mut loading, "a").await, Some(1));

    let batch = next(&mut streaming).await;
    let mut size = 0;
    let count = |chunk: &[u8]| {
        size += chunk.len();
        Ok(())
    };
    let error = streaming
        .read_payload(&batch, &batch.records[1], count)
        .await
        .unwrap_err();
    assert!(kind(error) == PayloadErrorKind::Corrupt && size < LARGE_BYTES);
    assert_eq!(commit(&fixture, &mut streaming, "b").await, Some(1));

    fs::write(&object, &body[1..]).unwrap();
    let batch = next(&mut streaming).await;
    let error = streaming
        .read_payload(&batch, &batch.records[0], |_| Ok(()))
        .await
        .unwrap_err();
    assert!(!error.is_retriable(), "{error}");
    fs::remove_file(&object).unwrap();
    let error = streaming
        .read_payload(&batch, &batch.records[0], |_| Ok(()))
        .await
        .unwrap_err();
    assert_eq!(kind(error), PayloadErrorKind::Missing);

    let mut workers = ShareConsumer::<R>::new(connect(&fixture).await, share_settings("workers"));
    let deadline = Instant::now() + wait::TIMEOUT;
    while workers.counts().nacked == 0 && Instant::now() < deadline {
        for message in workers.fetch(3, 50).await.unwrap() {
            assert_ne!(message.offset, 1);
            workers.ack(&message);
        }
    }
    fs::write(&object, &body).unwrap();
    let retried = workers.fetch(1, WAIT_MS).await.unwrap().remove(0);
    assert!(
        retried.last_error().unwrap().contains("failed to read") && retried.value.unwrap() == body
    );
    loading.seek("videos", 0, StartAt::Offset(1)).unwrap();
    assert!(next(&mut loading).await.records[0].value.as_ref().unwrap() == &body);
}

#[test]
fn upload_that_outlasts_its_session_is_repeated() {
    let fixture = Fixture::start(Setup::standalone().cores(1));
    let set_lifetime = |ms: &str| {
        let change = json!({ "settings": { "object_url_ttl_ms": ms } });
        fixture
            .secured
            .change("PATCH", "/v1/cluster/config", &change);
    };
    set_lifetime("2000");
    let body = sample(LARGE_BYTES, 1);
    let mut is_first = true;
    let stall = |sent, size| {
        if sent == size && std::mem::take(&mut is_first) {
            set_lifetime("900000");
            // The client reads the real clock, which the fixture cannot advance.
            let expired_at = Instant::now() + Duration::from_millis(2_100);
            wait::until("the session expires", || Instant::now() > expired_at);
        }
    };
    on_tokio(async {
        let producer = producer::<Tokio>(&fixture).await;
        let record = ProducerRecord::to("videos");
        let delivery = producer
            .enqueue_from(&record, Cursor::new(&body), stall)
            .await;
        delivery.unwrap().await.unwrap();
    });
    assert!(first_value(&fixture, "videos") == body);
}
